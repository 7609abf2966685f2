//! A master's check of its shard's archive: it lists all of it, deletes what is too old, reads some objects
//! again, and says what is missing. It may take longer than `archive-delay`, so it needs nothing of the node
//! and can run on a thread of its own. `upload/mend.rs` acts on what it finds.

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_ids::Lsn;
use holdfast_storage::log::EpochHistory;

use crate::contents::{Complete, ImageObject, Tip, epoch_before};
use crate::error::{Result, damaged, if_sound};
use crate::names::{IndexName, Object, SetupName, StretchId};
use crate::objects::Objects;
use crate::prune::{Pruned, prune_listed};
use crate::soundness::{Garbled, Item, KnownIndexes};
use crate::stretch::{ShardListing, Stretch};
use crate::timeline::heads;

/// So many garbled objects are remembered, the newest ones. Their names are uploaded every minute.
const GARBLED_MAX: usize = 500;

/// What one check hands on to the next.
#[derive(Clone, Default)]
pub(crate) struct Memory {
    /// Counts the objects that were read again, from a random number on, and so chooses the next one.
    pub(crate) turn: u64,
    /// So many requests may be made to read objects again, and so many bytes read. The last object may
    /// overdraw the bytes.
    pub(crate) requests: u64,
    pub(crate) bytes: i64,
    pub(crate) indexes: KnownIndexes,
}

/// One check, with the master's view of the stretch when it was begun.
pub struct Check {
    pub(crate) objects: Arc<dyn Objects>,
    pub(crate) own: StretchId,
    pub(crate) complete: Complete,
    pub(crate) archived: Lsn,
    pub(crate) history: EpochHistory,
    /// The newest index.
    pub(crate) index: (IndexName, Vec<ImageObject>),
    pub(crate) now_ms: u64,
    pub(crate) prunes: bool,
    /// The operator has asked for it: all objects are read.
    pub(crate) is_repair: bool,
    pub(crate) memory: Memory,
}

/// What a check has found.
#[derive(Default)]
pub struct Findings {
    pub(crate) is_repair: bool,
    pub(crate) memory: Memory,
    /// Number of listed objects.
    pub(crate) listed: usize,
    pub(crate) pruned: Pruned,
    /// The shard's other stretches, and the numbers of those that are heads.
    pub(crate) others: Vec<Tip>,
    pub(crate) rivals: Vec<u64>,
    /// The stretches that this one follows and that are gone, though their moments are promised.
    pub(crate) missed: Vec<Tip>,
    /// Another stretch says that it follows this one, or this one has log of another master.
    pub(crate) is_succeeded: bool,
    pub(crate) has_foreign_log: bool,
    pub(crate) garbled: BTreeSet<String>,
    /// Damaged objects `complete` of other stretches.
    pub(crate) unreadable: Vec<String>,
    /// Log of this stretch that is missing.
    pub(crate) holes: Vec<(Lsn, Lsn)>,
    /// The images of the newest index that are missing.
    pub(crate) lost_images: Vec<ImageObject>,
    /// The newest setup that is there, and whether the one is missing that the master has written last.
    pub(crate) setup: Option<SetupName>,
    pub(crate) lacks_setup: bool,
    /// Why the newest index does not give the newest moment.
    pub(crate) damage: Option<String>,
    pub(crate) restorable_from_ms: Option<u64>,
    pub(crate) lost_until_ms: Option<u64>,
}

impl Check {
    /// Makes the check.
    ///
    /// # Errors
    /// When the storage fails. Damage is a finding.
    pub fn run(mut self) -> Result<Findings> {
        let objects = self.objects.clone();
        let ShardListing { mut stretches, mut unreadable, count } =
            ShardListing::read(&*objects, self.own.cluster, self.own.shard)?;
        let mut found = Findings { is_repair: self.is_repair, listed: count, ..Findings::default() };
        // The uploader looks after its own.
        unreadable.retain(|name| *name != self.own.name(Object::Complete));
        if self.is_repair {
            unreadable.drain(..).try_for_each(|name| objects.delete(&name))?;
        }
        found.unreadable = unreadable;
        crate::stretch::describe(&mut stretches, [(self.own, self.complete.clone())].into());
        let tops: Vec<u64> = heads(&stretches).iter().map(|head| head.id.number).collect();
        found.is_succeeded = !tops.contains(&self.own.number);
        found.rivals = tops.into_iter().filter(|number| *number != self.own.number).collect();
        found.others = stretches.iter().filter(|other| other.id != self.own).map(Stretch::tip).collect();
        if let Some(keep_ms) = self.complete.keep_ms.filter(|_| self.prunes)
            && let Err(error) =
                prune_listed(&*objects, self.own, &mut stretches, self.now_ms, keep_ms, &mut found.pruned)
        {
            tracing::warn!(%error, "old objects could not be deleted from the archive; this is tried again in an hour");
        }
        self.complete.given_up_ms = self.complete.given_up_ms.max(found.pruned.horizon_ms);
        for tip in self
            .complete
            .succeeds
            .iter()
            .filter(|tip| found.others.iter().all(|own| own.number != tip.number))
        {
            let lost_ms = self.complete.lost_with(self.own, tip, self.now_ms);
            found.lost_until_ms = found.lost_until_ms.max(lost_ms);
            found.missed.extend(lost_ms.map(|_| *tip));
        }
        let at = stretches.partition_point(|stretch| stretch.id < self.own);
        found.has_foreign_log = self.keep_own_log(&mut stretches[at]);
        let rejected: Vec<StretchId> = stretches[at + 1..].iter().map(|newer| newer.id).collect();
        stretches.retain(|other| !rejected.contains(&other.id) && !found.rivals.contains(&other.id.number));
        found.garbled = self.read_again(&mut stretches)?;
        for stretch in &stretches {
            let since_ms = stretch.whole_since_ms(&*objects, &mut self.memory.indexes)?;
            let lost_ms = stretch.lost_until_ms(&*objects, since_ms, &self.complete, self.now_ms)?;
            found.lost_until_ms = found.lost_until_ms.max(lost_ms);
            if stretch.id == self.own {
                found.restorable_from_ms = since_ms;
                self.find_damage(stretch, &mut found);
            }
        }
        self.memory.indexes.retain(|id, _| stretches.iter().any(|stretch| stretch.id == *id));
        Ok(Findings { memory: self.memory, ..found })
    }

    /// Leaves out what was uploaded since the check was begun, and log that a failover has lost. Returns
    /// whether log of a newer master hides this one's.
    fn keep_own_log(&self, stretch: &mut Stretch) -> bool {
        let own_epoch = |lsn: Lsn| epoch_before(&self.history, lsn);
        let newest = self.history.last().map(|(epoch, _)| *epoch).unwrap_or_default();
        let has_newer = stretch.logs.last().is_some_and(|name| name.epoch > newest);
        let is_later = |object: &Object| match *object {
            Object::Log(name) => name.first >= self.archived || name.epoch < own_epoch(Lsn(name.first.0 + 1)),
            // A master goes on from an older index if the newest one is garbled.
            Object::Index(name) => {
                name > self.index.0 && !self.complete.garbled.contains(&self.own.name(*object))
            }
            Object::Images(..) | Object::Setup(_) | Object::Complete => false,
        };
        let later: Vec<Object> = stretch.objects().filter(is_later).collect();
        stretch.forget(later);
        has_newer || stretch.pieces.iter().any(|piece| piece.name.epoch > own_epoch(Lsn(piece.first.0 + 1)))
    }

    /// Takes the garbled objects out of the stretches, and returns their names.
    fn read_again(&mut self, stretches: &mut [Stretch]) -> Result<BTreeSet<String>> {
        let (mut garbled, mut fresh) = (BTreeSet::new(), Garbled::new());
        if self.is_repair {
            // Also those that were garbled: the operator may have put sound ones back.
            for stretch in &*stretches {
                fresh.extend(stretch.read_all(&self.objects, &mut |_| ())?);
            }
        } else {
            for stretch in stretches.iter_mut().filter(|_| !self.complete.garbled.is_empty()) {
                let names = stretch.objects().map(|object| stretch.id.name(object));
                garbled.extend(names.filter(|name| self.complete.garbled.contains(name)));
                stretch.forget_named(&garbled);
            }
            fresh = self.read_some(stretches)?;
        }
        stretches.iter_mut().for_each(|stretch| stretch.forget_named(fresh.keys()));
        for (object, what) in fresh {
            if !self.complete.garbled.contains(&object) {
                tracing::error!(object, what, "an object of the archive is garbled");
            }
            garbled.insert(object);
        }
        Ok(garbled.into_iter().rev().take(GARBLED_MAX).collect())
    }

    /// Reads as much as the credit allows. It takes turns between the newest images, the log since them, and
    /// all else, so that two thirds go to what the newest moment needs.
    fn read_some(&mut self, stretches: &[Stretch]) -> Result<Garbled> {
        let (newest, images) = &self.index;
        let of_index = images.iter().map(|object| Item::Images(*object)).chain([Item::Index(*newest)]);
        let mut kinds = [of_index.map(|item| (self.own, item)).collect(), Vec::new(), Vec::new()];
        for stretch in stretches {
            let logs = stretch.pieces.iter().map(|piece| (piece.end, Item::Log(piece.name)));
            let overlaps =
                stretch.overlaps().into_iter().map(|(one, other)| (other.end, Item::Overlap(one, other)));
            for (end, item) in logs.chain(overlaps) {
                let is_needed = stretch.id == self.own && end > newest.from;
                kinds[if is_needed { 1 } else { 2 }].push((stretch.id, item));
            }
            let older = stretch.indexes.iter().filter(|name| (stretch.id, *name) != (self.own, newest));
            kinds[2].extend(older.map(|name| (stretch.id, Item::Index(*name))));
            kinds[2].extend(stretch.setups.iter().map(|name| (stretch.id, Item::Setup(*name))));
        }
        let kinds: Vec<Vec<_>> = kinds.into_iter().filter(|items| !items.is_empty()).collect();
        let (memory, mut read, mut garbled) = (&mut self.memory, BTreeSet::new(), Garbled::new());
        while memory.requests > 0 && memory.bytes > 0 {
            (memory.turn, memory.requests) = (memory.turn + 1, memory.requests - 1);
            let (items, round) =
                (&kinds[memory.turn as usize % kinds.len()], memory.turn as usize / kinds.len());
            let (id, mut item) = items[round % items.len()];
            // Only an older index knows the checksums of its images. One of them is read with it.
            if let Item::Index(name) = item
                && (id, name) != (self.own, *newest)
                && let Some(index) =
                    if_sound(Stretch { id, ..Stretch::default() }.read_index(&*self.objects, name))?
            {
                memory.requests = memory.requests.saturating_sub(1);
                let chosen = (round / items.len()).checked_rem(index.objects.len());
                let Some(chosen) = chosen else { continue };
                item = Item::Images(index.objects[chosen]);
            }
            if read.insert((id, item)) {
                memory.bytes -= item.bytes() as i64;
                garbled.extend(item.read(&*self.objects, id)?);
            }
        }
        Ok(garbled)
    }

    fn find_damage(&self, stretch: &Stretch, found: &mut Findings) {
        let (name, images) = &self.index;
        // Without `archive-keep` the oldest log is a bucket rule's to delete.
        let oldest = match self.complete.keep_ms {
            Some(_) => stretch.indexes.iter().map(|index| index.from).min(),
            None => stretch.pieces.first().map(|piece| piece.first),
        };
        let mut at = oldest.map_or(name.from, |oldest| oldest.min(name.from));
        let parts = stretch.pieces.iter().map(|piece| (piece.first, piece.end));
        for (first, end) in parts.chain([(self.archived, self.archived)]) {
            found.holes.extend((at < first).then_some((at, first)));
            at = at.max(end);
        }
        (found.setup, found.lacks_setup) = (stretch.setups.last().copied(), stretch.lacks_newest_setup());
        found.lost_images = images.iter().copied().filter(|object| !stretch.has_images(object)).collect();
        let lost = match stretch.all_indexes.contains(name) {
            true => found.lost_images.first().map(|object| object.name(&self.own)),
            false => Some(self.own.name(Object::Index(*name))),
        };
        let damage = lost.map(|name| damaged(&name, "it is missing or garbled"));
        found.damage =
            damage.or_else(|| stretch.between(name.from, self.archived).err()).map(|error| error.to_string());
    }
}
