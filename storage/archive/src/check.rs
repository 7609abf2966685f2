//! A master's check of its shard's archive. The check lists all objects, deletes expired ones, re-reads some,
//! and reports missing ones. A check may take longer than `archive-delay`, so it is independent of the node's
//! state and can run on its own thread. `upload/checks.rs` acts on the findings.

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_ids::Lsn;
use holdfast_storage::log::{EpochHistory, is_forgotten};

use crate::branches::heads;
use crate::contents::{Complete, SlotSnapshotObject, Tip, epoch_before};
use crate::error::{Result, damaged, if_valid};
use crate::names::{IndexName, Object, SetupName, TimelineId};
use crate::objects::Objects;
use crate::prune::{Pruned, prune_listed};
use crate::timeline::{ShardListing, Timeline};
use crate::validity::{Garbled, Item, KnownIndexes};

/// Only the newest corrupt objects are remembered, up to this number, because their names are uploaded every
/// minute.
const GARBLED_MAX: usize = 500;

/// State carried from one check to the next.
#[derive(Clone, Default)]
pub(crate) struct Memory {
    /// Counts the objects that were re-read, starting at a random number. The counter selects the next object
    /// to read.
    pub(crate) turn: u64,
    /// The budget for re-reading objects, in requests and in bytes. The last object may exceed the budget of
    /// bytes.
    pub(crate) requests: u64,
    pub(crate) bytes: i64,
    pub(crate) indexes: KnownIndexes,
}

/// One check, with a snapshot of the master's view of its timeline.
pub struct Check {
    pub(crate) objects: Arc<dyn Objects>,
    pub(crate) own: TimelineId,
    pub(crate) complete: Complete,
    pub(crate) archived: Lsn,
    pub(crate) history: EpochHistory,
    /// The newest index.
    pub(crate) index: (IndexName, Vec<SlotSnapshotObject>),
    pub(crate) now_ms: u64,
    pub(crate) prunes: bool,
    /// The operator requested this check, so all objects are read.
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
    /// The end positions of the shard's other timelines. The next field has the numbers of those timelines
    /// that have no successor.
    pub(crate) others: Vec<Tip>,
    pub(crate) rivals: Vec<u64>,
    /// Predecessors of this timeline that are gone, although their points in time should still be restorable.
    pub(crate) missed: Vec<Tip>,
    /// Another timeline claims to follow this timeline, or another master has written log into this timeline.
    pub(crate) is_succeeded: bool,
    pub(crate) has_foreign_log: bool,
    pub(crate) garbled: BTreeSet<String>,
    /// Names of the damaged `complete` objects of other timelines.
    pub(crate) unreadable: Vec<String>,
    /// Log of this timeline that is missing.
    pub(crate) holes: Vec<(Lsn, Lsn)>,
    /// The slot snapshots of the newest index that are missing.
    pub(crate) lost_snapshots: Vec<SlotSnapshotObject>,
    /// The newest stored copy of the users and the configuration. The next field says whether the copy that
    /// the master wrote last is missing.
    pub(crate) setup: Option<SetupName>,
    pub(crate) lacks_setup: bool,
    /// Why the newest point in time cannot be restored from the newest index.
    pub(crate) damage: Option<String>,
    pub(crate) restorable_from_ms: Option<u64>,
    pub(crate) lost_until_ms: Option<u64>,
}

impl Check {
    /// Runs the check.
    ///
    /// # Errors
    /// When the storage fails. Damage is reported in the findings, not as an error.
    pub fn run(mut self) -> Result<Findings> {
        let objects = self.objects.clone();
        let ShardListing { mut timelines, mut unreadable, count } =
            ShardListing::read(&*objects, self.own.cluster, self.own.shard)?;
        let mut found = Findings { is_repair: self.is_repair, listed: count, ..Findings::default() };
        // The uploader itself repairs the `complete` object of its own timeline.
        unreadable.retain(|name| *name != self.own.name(Object::Complete));
        if self.is_repair {
            unreadable.drain(..).try_for_each(|name| objects.delete(&name))?;
        }
        found.unreadable = unreadable;
        crate::timeline::describe(&mut timelines, [(self.own, self.complete.clone())].into());
        let tops: Vec<u64> = heads(&timelines).iter().map(|head| head.id.number).collect();
        found.is_succeeded = !tops.contains(&self.own.number);
        found.rivals = tops.into_iter().filter(|number| *number != self.own.number).collect();
        found.others = timelines.iter().filter(|other| other.id != self.own).map(Timeline::tip).collect();
        if let Some(keep_ms) = self.complete.keep_ms.filter(|_| self.prunes)
            && let Err(error) =
                prune_listed(&*objects, self.own, &mut timelines, self.now_ms, keep_ms, &mut found.pruned)
        {
            tracing::warn!(%error, "old objects could not be deleted from the archive; retrying in an hour");
        }
        self.complete.written_off_ms = self.complete.written_off_ms.max(found.pruned.horizon_ms);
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
        let at = timelines.partition_point(|timeline| timeline.id < self.own);
        found.has_foreign_log = self.keep_own_log(&mut timelines[at]);
        let rejected: Vec<TimelineId> = timelines[at + 1..].iter().map(|newer| newer.id).collect();
        timelines.retain(|other| !rejected.contains(&other.id) && !found.rivals.contains(&other.id.number));
        found.garbled = self.read_again(&mut timelines)?;
        for timeline in &timelines {
            let since_ms = timeline.whole_since_ms(&*objects, &mut self.memory.indexes)?;
            let lost_ms = timeline.lost_until_ms(&*objects, since_ms, &self.complete, self.now_ms)?;
            found.lost_until_ms = found.lost_until_ms.max(lost_ms);
            if timeline.id == self.own {
                found.restorable_from_ms = since_ms;
                self.find_damage(timeline, &mut found);
            }
        }
        self.memory.indexes.retain(|id, _| timelines.iter().any(|timeline| timeline.id == *id));
        Ok(Findings { memory: self.memory, ..found })
    }

    /// Removes from `timeline` the objects uploaded since the check began, and log that a failover has
    /// discarded. Returns whether log of a newer master supersedes this master's log.
    fn keep_own_log(&self, timeline: &mut Timeline) -> bool {
        let own_epoch = |lsn: Lsn| epoch_before(&self.history, lsn);
        let newest = self.history.last().map(|(epoch, _)| *epoch).unwrap_or_default();
        let has_newer = timeline.logs.last().is_some_and(|name| name.epoch > newest);
        let is_later = |object: &Object| match *object {
            Object::Log(name) => name.first >= self.archived || name.epoch < own_epoch(Lsn(name.first.0 + 1)),
            // A master continues from an older index if the newest index is corrupt.
            Object::Index(name) => {
                name > self.index.0 && !self.complete.garbled.contains(&self.own.name(*object))
            }
            Object::Images(..) | Object::Setup(_) | Object::Complete => false,
        };
        let later: Vec<Object> = timeline.objects().filter(is_later).collect();
        timeline.forget(later);
        let mut firsts = timeline.chunks.iter().map(|chunk| (chunk.name.epoch, chunk.first.next()));
        has_newer
            || firsts.any(|(epoch, lsn)| epoch > own_epoch(lsn) && !is_forgotten(&self.history, epoch, lsn))
    }

    /// Removes the corrupt objects from the timelines, and returns their names.
    fn read_again(&mut self, timelines: &mut [Timeline]) -> Result<BTreeSet<String>> {
        let mut garbled = BTreeSet::new();
        let mut fresh = Garbled::new();
        if self.is_repair {
            // This includes objects that were found corrupt before, because the operator may have put valid
            // copies back.
            for timeline in &*timelines {
                fresh.extend(timeline.read_all(&self.objects, &mut |_| ())?);
            }
        } else {
            for timeline in timelines.iter_mut().filter(|_| !self.complete.garbled.is_empty()) {
                let names = timeline.objects().map(|object| timeline.id.name(object));
                garbled.extend(names.filter(|name| self.complete.garbled.contains(name)));
                timeline.forget_named(&garbled);
            }
            fresh = self.read_some(timelines)?;
        }
        timelines.iter_mut().for_each(|timeline| timeline.forget_named(fresh.keys()));
        for (object, what) in fresh {
            if !self.complete.garbled.contains(&object) {
                tracing::error!(
                    object,
                    what,
                    "an object of the archive is garbled: its contents failed verification"
                );
            }
            garbled.insert(object);
        }
        Ok(garbled.into_iter().rev().take(GARBLED_MAX).collect())
    }

    /// Reads as many objects as the budget allows. It rotates between the newest slot snapshots, the log
    /// since those snapshots, and everything else. So two thirds of the budget go to objects that are needed
    /// to restore the newest point in time.
    fn read_some(&mut self, timelines: &[Timeline]) -> Result<Garbled> {
        let (newest, snapshots) = &self.index;
        let of_index =
            snapshots.iter().map(|object| Item::SlotSnapshots(*object)).chain([Item::Index(*newest)]);
        let mut kinds = [of_index.map(|item| (self.own, item)).collect(), Vec::new(), Vec::new()];
        for timeline in timelines {
            let logs = timeline.chunks.iter().map(|chunk| (chunk.end, Item::Log(chunk.name)));
            let overlaps =
                timeline.overlaps().into_iter().map(|(one, other)| (other.end, Item::Overlap(one, other)));
            for (end, item) in logs.chain(overlaps) {
                let is_needed = timeline.id == self.own && end > newest.from;
                kinds[if is_needed { 1 } else { 2 }].push((timeline.id, item));
            }
            let older = timeline.indexes.iter().filter(|name| (timeline.id, *name) != (self.own, newest));
            kinds[2].extend(older.map(|name| (timeline.id, Item::Index(*name))));
            kinds[2].extend(timeline.setups.iter().map(|name| (timeline.id, Item::Setup(*name))));
        }
        let kinds: Vec<Vec<_>> = kinds.into_iter().filter(|items| !items.is_empty()).collect();
        let memory = &mut self.memory;
        let mut read = BTreeSet::new();
        let mut garbled = Garbled::new();
        while memory.requests > 0 && memory.bytes > 0 {
            (memory.turn, memory.requests) = (memory.turn + 1, memory.requests - 1);
            let items = &kinds[memory.turn as usize % kinds.len()];
            let round = memory.turn as usize / kinds.len();
            let (id, mut item) = items[round % items.len()];
            // The checksums of an older index's slot snapshots are stored only in that index, so check one of
            // those snapshots whenever the index is read.
            if let Item::Index(name) = item
                && (id, name) != (self.own, *newest)
                && let Some(index) =
                    if_valid(Timeline { id, ..Timeline::default() }.read_index(&*self.objects, name))?
            {
                memory.requests = memory.requests.saturating_sub(1);
                let chosen = (round / items.len()).checked_rem(index.objects.len());
                let Some(chosen) = chosen else { continue };
                item = Item::SlotSnapshots(index.objects[chosen]);
            }
            if read.insert((id, item)) {
                memory.bytes -= item.bytes() as i64;
                garbled.extend(item.read(&*self.objects, id)?);
            }
        }
        Ok(garbled)
    }

    fn find_damage(&self, timeline: &Timeline, found: &mut Findings) {
        let (name, snapshots) = &self.index;
        // Without `archive-keep`, a lifecycle rule of the bucket may delete the oldest log, so missing old
        // log is not damage.
        let oldest = match self.complete.keep_ms {
            Some(_) => timeline.indexes.iter().map(|index| index.from).min(),
            None => timeline.chunks.first().map(|chunk| chunk.first),
        };
        let mut at = oldest.map_or(name.from, |oldest| oldest.min(name.from));
        let parts = timeline.chunks.iter().map(|chunk| (chunk.first, chunk.end));
        for (first, end) in parts.chain([(self.archived, self.archived)]) {
            found.holes.extend((at < first).then_some((at, first)));
            at = at.max(end);
        }
        found.setup = timeline.setups.last().copied();
        found.lacks_setup = timeline.lacks_newest_setup();
        found.lost_snapshots =
            snapshots.iter().copied().filter(|object| !timeline.has_snapshots(object)).collect();
        let lost = if timeline.all_indexes.contains(name) {
            found.lost_snapshots.first().map(|object| object.name(&self.own))
        } else {
            Some(self.own.name(Object::Index(*name)))
        };
        let damage = lost.map(|name| damaged(&name, "the object is missing or garbled"));
        found.damage = damage
            .or_else(|| timeline.between(name.from, self.archived).err())
            .map(|error| error.to_string());
    }
}
