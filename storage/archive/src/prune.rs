//! Deletes what no moment within `archive-keep` needs. Indexes go first, so that an interrupted pass leaves
//! none whose objects are missing.

use std::collections::BTreeSet;

use holdfast_ids::ShardId;
use holdfast_storage::platform::sabotage::{self, Switch};

use crate::contents::{self, Complete};
use crate::error::Result;
use crate::names::{self, Object, StretchId};
use crate::objects::Objects;
use crate::stretch::{self, CLOCKS_DIFFER_MS_MAX, Stretch};

/// An index uses images of the one before it, and no older ones. When two masters have overlapped, either may
/// be that one. So the images of this many of the oldest indexes are kept.
const INDEXES_READ: usize = 3;

/// What a pass has left.
#[derive(Clone, Copy, Debug)]
pub struct Pruned {
    /// Number of objects that it has deleted.
    pub deleted: u64,
    /// The first moment from which on nothing is missing, ms since 1970.
    pub restorable_from_ms: Option<u64>,
    /// Objects that the newest moment needs are missing.
    pub is_damaged: bool,
}

/// Deletes what is not needed for the last `keep_ms` before `now_ms`: in the shard whose master writes the
/// stretch `own`, of shards that have left the cluster, and marks. With `None` it only looks.
///
/// # Errors
/// When the storage fails, or an index that decides what stays is damaged.
pub fn prune(objects: &dyn Objects, own: StretchId, now_ms: u64, keep_ms: Option<u64>) -> Result<Pruned> {
    let listed = objects.list(&names::complete_folder(own.cluster), "")?;
    let own_name = own.name(Object::Complete);
    let complete: Complete = contents::read(objects, &own_name)?;
    // A master whose clock is years ahead would delete everything. The storage has a clock of its own.
    let written_ms =
        listed.iter().find(|object| object.name == own_name).and_then(|object| object.written_ms);
    let horizon_ms =
        keep_ms.map_or(0, |keep_ms| now_ms.min(written_ms.unwrap_or(now_ms)).saturating_sub(keep_ms));
    let mut pruned = Pruned { deleted: 0, restorable_from_ms: None, is_damaged: true };
    let gone =
        complete.shards.iter().filter(|(_, since_ms)| since_ms.is_some_and(|since_ms| since_ms < horizon_ms));
    let is_listed = |shard: &ShardId| listed.iter().any(|object| object.name.contains(&shard.to_string()));
    let shards: BTreeSet<ShardId> =
        gone.map(|(shard, _)| ShardId(*shard)).filter(is_listed).chain([own.shard]).collect();
    for shard in shards {
        for mut stretch in stretch::of_listing(&objects.list(&format!("{}/{shard}", own.cluster), "")?) {
            let name = stretch.id.name(Object::Complete);
            stretch.complete =
                objects.get(&name, None)?.map(|bytes| contents::decode(&name, &bytes)).transpose()?;
            let unneeded = match stretch.id == own {
                true => {
                    pruned.is_damaged = !has_newest_moment(objects, &stretch)?;
                    older_objects(objects, &mut stretch, horizon_ms.saturating_sub(CLOCKS_DIFFER_MS_MAX))?
                }
                false if stretch.last_ms().max(stretch.id.number) < horizon_ms => all_objects(&stretch),
                false => Vec::new(),
            };
            for object in unneeded {
                objects.delete(&stretch.id.name(object))?;
                pruned.deleted += 1;
            }
            if stretch.id == own {
                pruned.restorable_from_ms = stretch.unbroken_since_ms();
            }
        }
    }
    for mark in objects.list(&names::marks_folder(own.cluster), "")? {
        if mark.written_ms.is_some_and(|written_ms| written_ms < horizon_ms) {
            objects.delete(&mark.name)?;
            pruned.deleted += 1;
        }
    }
    Ok(pruned)
}

fn has_newest_moment(objects: &dyn Objects, stretch: &Stretch) -> Result<bool> {
    let Some(&name) = stretch.indexes.last() else { return Ok(false) };
    let checked = stretch.read_index(objects, name).and_then(|index| stretch.check_images(&index));
    match checked.and_then(|()| stretch.between(name.from, stretch.end())) {
        Err(crate::ArchiveError::Damaged { .. }) => Ok(false),
        checked => checked.map(|_| true),
    }
}

fn all_objects(stretch: &Stretch) -> Vec<Object> {
    let indexes = stretch.all_indexes.iter().map(|name| Object::Index(*name));
    let images = stretch
        .images
        .keys()
        .map(|&(from, pass, number)| Object::Images(holdfast_ids::Lsn(from), pass, number));
    indexes
        .chain(images)
        .chain(stretch.logs.iter().map(|name| Object::Log(*name)))
        .chain([Object::Complete])
        .collect()
}

/// The objects that only moments before `horizon_ms` need. Their indexes are taken out of the stretch.
fn older_objects(objects: &dyn Objects, stretch: &mut Stretch, horizon_ms: u64) -> Result<Vec<Object>> {
    let older = stretch.indexes.iter().take_while(|index| index.at_ms <= horizon_ms).count();
    let Some(first_kept) = older.checked_sub(1) else { return Ok(Vec::new()) };
    stretch.indexes.drain(..first_kept);
    let oldest = stretch.indexes[0];
    let from = stretch.indexes.iter().map(|index| index.from).min().unwrap_or(oldest.from);
    let mut named = BTreeSet::new();
    for &name in
        stretch.indexes.iter().take(INDEXES_READ).filter(|_| !sabotage::is_on(Switch::NeededImagesDeleted))
    {
        named.extend(stretch.read_index(objects, name)?.objects.iter().map(|object| object.numbers));
    }
    let mut unneeded = all_objects(stretch);
    unneeded.retain(|object| match *object {
        Object::Index(name) => name < oldest,
        Object::Images(made_from, pass, number) => {
            made_from < from && !named.contains(&(made_from.0, pass, number))
        }
        // The piece that ends there stays: a new master compares it with its log.
        Object::Log(name) => name.end < from,
        Object::Complete => false,
    });
    Ok(unneeded)
}
