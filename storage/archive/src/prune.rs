//! Deletes objects that are not needed to restore any point in time within `archive-keep`. Backups are kept
//! unless they have an expiry time.

use std::collections::BTreeSet;

use holdfast_ids::{ClusterId, ShardId};
use holdfast_storage::platform::sabotage::{self, Switch};

use crate::branches::heads;
use crate::contents::{self, Complete, RestorePoint};
use crate::error::{ArchiveError, Result, if_valid};
use crate::names::{self, Object, PASSES_PER_MS, TimelineId};
use crate::objects::Objects;
use crate::timeline::{CLOCKS_DIFFER_MS_MAX, ShardListing, Timeline};

/// Number of oldest indexes whose slot snapshots are kept. An index reuses snapshots only from its
/// predecessor, but when two masters have overlapped, either one's index may be that predecessor.
const INDEXES_READ: usize = 3;

/// The result of one run of deleting expired objects.
#[derive(Clone, Copy, Default, Debug)]
pub struct Pruned {
    /// Number of objects that it has deleted.
    pub deleted: u64,
    /// Points in time before this time may be gone, ms since 1970.
    pub horizon_ms: u64,
}

/// Deletes objects that are not needed for the last `keep_ms` before `now_ms`. This covers the shard of the
/// timeline `own`, shards that have left the cluster, and restore points.
///
/// # Errors
/// When the storage fails, or the timeline's `complete` object is damaged.
pub fn prune(objects: &dyn Objects, own: TimelineId, now_ms: u64, keep_ms: u64) -> Result<Pruned> {
    let mut listing = ShardListing::read(objects, own.cluster, own.shard)?;
    let mut pruned = Pruned::default();
    prune_listed(objects, own, &mut listing.timelines, now_ms, keep_ms, &mut pruned).map(|()| pruned)
}

/// As [`prune`], with the shard's timelines already listed. Deleted objects are removed from them. `pruned`
/// is correct even after an error.
pub(crate) fn prune_listed(
    objects: &dyn Objects,
    own: TimelineId,
    timelines: &mut Vec<Timeline>,
    now_ms: u64,
    keep_ms: u64,
    pruned: &mut Pruned,
) -> Result<()> {
    // Never prune while the shard has another timeline without a successor, because this node may be a test
    // copy with a shorter `archive-keep`.
    if heads(&*timelines).iter().any(|head| head.id != own) {
        return Ok(());
    }
    let listed = objects.list(&names::complete_folder(own.cluster), "")?;
    let own_name = own.name(Object::Complete);
    let complete: Complete = contents::read(objects, &own_name)?;
    // Do not use a time later than the storage's own clock. Otherwise a master whose clock is years ahead
    // would delete everything.
    let written_ms =
        listed.iter().find(|object| object.name == own_name).and_then(|object| object.written_ms);
    let now_ms = now_ms.min(written_ms.unwrap_or(now_ms));
    pruned.horizon_ms = now_ms.saturating_sub(keep_ms);
    prune_shard(objects, Some(own), timelines, now_ms, pruned)?;
    let is_listed = |shard: ShardId| listed.iter().any(|object| object.name.contains(&shard.to_string()));
    for &(shard, since_ms) in &complete.shards {
        let (shard, Some(since_ms)) = (ShardId(shard), since_ms) else { continue };
        if shard != own.shard && is_listed(shard) {
            let mut timelines = ShardListing::read(objects, own.cluster, shard)?.timelines;
            // Keep the last timeline if the shard lost its slots recently: its master may still be uploading.
            let last = timelines.last().map(|last| last.id).filter(|_| since_ms >= pruned.horizon_ms);
            prune_shard(objects, last, &mut timelines, now_ms, pruned)?;
        }
    }
    prune_restore_points(objects, own.cluster, now_ms, pruned)
}

/// Deletes one shard's expired objects. The timeline `living` is never deleted as a whole.
fn prune_shard(
    objects: &dyn Objects,
    living: Option<TimelineId>,
    timelines: &mut Vec<Timeline>,
    now_ms: u64,
    pruned: &mut Pruned,
) -> Result<()> {
    let horizon_ms = pruned.horizon_ms;
    let mut over = Vec::new();
    for timeline in &mut *timelines {
        let unneeded =
            if Some(timeline.id) != living && timeline.last_ms().max(timeline.id.number) < horizon_ms {
                over.push(timeline.id);
                timeline.objects().chain([Object::Complete]).collect()
            } else {
                older_objects(objects, timeline, horizon_ms.saturating_sub(CLOCKS_DIFFER_MS_MAX), now_ms)?
            };
        timeline.forget(unneeded.iter().copied());
        for object in unneeded {
            objects.delete(&timeline.id.name(object))?;
            pruned.deleted += 1;
        }
    }
    let folder = timelines.first().map(|first| format!("{}/{}", first.id.cluster, first.id.shard));
    timelines.retain(|timeline| !over.contains(&timeline.id));
    folder.map_or(Ok(()), |folder| objects.delete_unfinished(&folder, horizon_ms))
}

fn prune_restore_points(
    objects: &dyn Objects,
    cluster: ClusterId,
    now_ms: u64,
    pruned: &mut Pruned,
) -> Result<()> {
    for listed in objects.list(&names::restore_points_folder(cluster), "")? {
        if listed.written_ms.is_some_and(|written_ms| written_ms >= pruned.horizon_ms) {
            continue;
        }
        // Keep an unreadable restore point: it may belong to a backup.
        let restore_point = match contents::read::<RestorePoint>(objects, &listed.name) {
            Err(ArchiveError::Damaged { .. } | ArchiveError::Newer(_)) => continue,
            read => read?,
        };
        let is_over = match &restore_point.backup {
            Some(backup) => backup.keep_until_ms.is_some_and(|until_ms| until_ms < now_ms),
            None => restore_point.at_ms < pruned.horizon_ms,
        };
        if !is_over {
            continue;
        }
        let mut unneeded = Vec::new();
        for &(shard, number) in restore_point.backup.iter().flat_map(|backup| &backup.timelines) {
            let id = TimelineId { cluster, shard: ShardId(shard), number, is_backup: true };
            unneeded.extend(objects.list(&id.folder(), "")?);
        }
        // The restore point is deleted last, so that the next pass can finish an interrupted deletion.
        for object in unneeded.iter().chain([&listed]) {
            objects.delete(&object.name)?;
            pruned.deleted += 1;
        }
    }
    Ok(())
}

/// Index of the last entry of `times` before the first one that exceeds `horizon_ms`. A time from a clock
/// that was far ahead is ignored; otherwise nothing would be deleted until that time.
fn last_before(times: impl Iterator<Item = u64>, horizon_ms: u64, now_ms: u64) -> Option<usize> {
    let past = times.enumerate().filter(|(_, at_ms)| *at_ms <= now_ms.saturating_add(CLOCKS_DIFFER_MS_MAX));
    past.take_while(|(_, at_ms)| *at_ms <= horizon_ms).last().map(|(at, _)| at)
}

/// The objects that are needed only to restore points in time before `horizon_ms`.
fn older_objects(
    objects: &dyn Objects,
    timeline: &Timeline,
    horizon_ms: u64,
    now_ms: u64,
) -> Result<Vec<Object>> {
    let first = last_before(timeline.indexes.iter().map(|index| index.at_ms), horizon_ms, now_ms);
    let Some(kept) = first.map(|first| &timeline.indexes[first..]) else { return Ok(Vec::new()) };
    let setup = last_before(timeline.setups.iter().map(|setup| setup.at_ms), kept[0].at_ms, now_ms);
    let setup = setup.and_then(|at| timeline.setups.iter().nth(at));
    let from = kept.iter().map(|index| index.from).min().unwrap_or(kept[0].from);
    let mut named = BTreeSet::new();
    let mut read = 0;
    let mut began_ms = None;
    for &name in kept.iter().filter(|_| !sabotage::is_on(Switch::NeededSlotSnapshotsDeleted)) {
        if read >= INDEXES_READ && name.from > from {
            break;
        }
        if let Some(index) = if_valid(timeline.read_index(objects, name))? {
            named.extend(index.objects.iter().map(|object| object.numbers));
            began_ms.get_or_insert(index.began_ms);
            read += 1;
        }
    }
    if read == 0 && !sabotage::is_on(Switch::NeededSlotSnapshotsDeleted) {
        return Ok(Vec::new());
    }
    let is_unneeded = |object: &Object| match *object {
        Object::Index(name) => name < kept[0],
        // Compare the pass time too: in a shard without writes, all slot snapshots have the same LSN.
        Object::Images(made_from, pass, number) => {
            (made_from, pass / PASSES_PER_MS) < (from, began_ms.unwrap_or_default())
                && !named.contains(&(made_from.0, pass, number))
        }
        Object::Log(name) => name.end <= from,
        Object::Setup(name) => Some(&name) < setup,
        Object::Complete => false,
    };
    Ok(timeline.objects().filter(is_unneeded).collect())
}
