//! Rolls back the uncommitted changes of a transaction or script. Old values are not kept for this purpose,
//! because keeping them would slow down every command. Instead, the changed slots are reloaded from their
//! slot snapshots and the log. A rollback reads these snapshots and records twice.
//!
//! A checkpoint may run meanwhile. The checkpoint cannot release a record that a locked slot still needs,
//! because it has to lock the slot to mark it as snapshotted. But it can replace the slot's snapshot, and
//! release log that contains no record of the slot. The slot's sequence numbers are checked to make sure that
//! no record is missing.

use std::collections::BTreeMap;

use holdfast_ids::{Lsn, SlotId, SlotSequence};

use super::state::Store;
use super::truncate::RebuildError;
use crate::checkpoint::load::{SlotSnapshotVisitor, load_one};
use crate::checkpoint::slot_snapshot_format::{Entry, SlotSnapshotStamp};
use crate::checkpoint::slot_snapshots::load_entry;
use crate::log::{ReadError, RecordKind, RecordView};
use crate::node_state::SlotSnapshotOf;
use crate::platform::locks::Mutex;
use crate::slots::{LockedSlots, ReplayError, Slot};

impl Store {
    /// Rolls back all changes of `data`, whose slots stay locked. Clients that watch keys of the changed
    /// slots are notified of a change, and copies of these slots that are in progress are restarted.
    ///
    /// # Errors
    /// When a snapshot or the log cannot be read. `data` keeps its changes then.
    ///
    /// # Panics
    /// When data that were just read and checked cannot be loaded. The slots are then unusable.
    pub fn roll_back(&self, data: &mut LockedSlots<'_>) -> Result<(), RebuildError> {
        data.undo_changes(|changed| {
            // Verify the snapshots and the log first, and then load them in place, because a second copy of
            // the slots might not fit into memory.
            let oldest = changed.values().filter_map(|slot| slot.unsnapshotted_from()).min();
            let from = oldest.unwrap_or(Lsn(u64::MAX));
            self.check_history(changed, from)?;
            if let Err(error) = self.load_again(changed, from) {
                panic!(
                    "cannot roll back a transaction or script, because reloading its slots failed: {error}"
                );
            }
            Ok(())
        })
    }

    /// Checks that snapshots and log have every record of these slots.
    fn check_history(&self, slots: &BTreeMap<SlotId, &mut Slot>, from: Lsn) -> Result<(), RebuildError> {
        let mut reached = BTreeMap::new();
        for &id in slots.keys() {
            let stamp = FindsSequence::default();
            self.load_snapshot(id, &stamp)?;
            reached.insert(id, stamp.0.into_inner());
        }
        self.for_each_record(&|id| slots.contains_key(&id), from, |record| {
            let header = &record.header;
            if let Some(known) = reached.get_mut(&header.slot).filter(|known| known.next() == header.sequence)
            {
                *known = header.sequence;
            }
            Ok(())
        })?;
        match slots.iter().find(|(id, slot)| reached[*id] != slot.sequence()) {
            None => Ok(()),
            Some((&id, slot)) => {
                let known = reached[&id];
                let found = slot.sequence();
                let lsn = slot.newest_lsn();
                Err(ReplayError::Gap { slot: id, known, found, lsn }.into())
            }
        }
    }

    fn load_again(&self, slots: &mut BTreeMap<SlotId, &mut Slot>, from: Lsn) -> Result<(), RebuildError> {
        // Empty all slots first. Otherwise a value that has moved between two of them would be in memory
        // twice.
        slots.values_mut().for_each(|slot| slot.begin_load(SlotSequence::ZERO, Lsn::ZERO));
        for (&id, slot) in slots.iter_mut() {
            self.load_snapshot(id, &LoadsSlot(Mutex::new(slot)))?;
        }
        let ids: Vec<SlotId> = slots.keys().copied().collect();
        self.for_each_record(&|id| ids.binary_search(&id).is_ok(), from, |record| {
            match slots.get_mut(&record.header.slot) {
                Some(slot) => slot.replay(record).map(drop),
                None => Ok(()),
            }
        })
    }

    /// Reads the slot's newest snapshot, if it has one.
    pub(super) fn load_snapshot(
        &self,
        id: SlotId,
        visitor: &impl SlotSnapshotVisitor,
    ) -> Result<(), RebuildError> {
        loop {
            let row = self.manifest().row(SlotSnapshotOf::Slot(id));
            match load_one(self.manifest(), SlotSnapshotOf::Slot(id), visitor) {
                // A checkpoint has replaced the slot snapshot and removed its file, so try again.
                Err(_) if self.manifest().row(SlotSnapshotOf::Slot(id)) != row => {}
                result => return Ok(result.map(drop)?),
            }
        }
    }

    /// Visits the wanted slots' mutation records from `from` on that the snapshots may lack, including those
    /// still in the log's buffer.
    fn for_each_record(
        &self,
        is_wanted: &dyn Fn(SlotId) -> bool,
        from: Lsn,
        mut visit: impl FnMut(&RecordView<'_>) -> Result<(), ReplayError>,
    ) -> Result<(), RebuildError> {
        let mut visit = |record: &RecordView<'_>| -> Result<(), RebuildError> {
            let is_visited = record.header.kind == RecordKind::Mutations && is_wanted(record.header.slot);
            if is_visited { Ok(visit(record)?) } else { Ok(()) }
        };
        // Read buffered records from memory. Writing them out first could fail: a full disk is one of the
        // reasons for rolling back.
        let unwritten = self.log.unwritten();
        let mut from = from.max(self.manifest().covered_lsn());
        while let Err(error) = self.log.for_each_record_of(is_wanted, from..unwritten.from, &mut visit) {
            let RebuildError::Read(ReadError::TooOld { first, .. }) = error else { return Err(error) };
            from = first;
        }
        unwritten.for_each(&mut visit)
    }
}

/// A visitor that only verifies a slot snapshot's checksums, and keeps its sequence.
#[derive(Default)]
struct FindsSequence(Mutex<SlotSequence>);

impl SlotSnapshotVisitor for FindsSequence {
    fn on_snapshot(&self, stamp: &SlotSnapshotStamp, _keys: u64) {
        *self.0.lock() = stamp.sequence;
    }

    fn on_entry(&self, _stamp: &SlotSnapshotStamp, _entry: Entry<'_>) -> Result<(), String> {
        Ok(())
    }
}

/// Loads a snapshot into a slot that the caller has locked.
struct LoadsSlot<'s>(Mutex<&'s mut Slot>);

impl SlotSnapshotVisitor for LoadsSlot<'_> {
    fn on_snapshot(&self, stamp: &SlotSnapshotStamp, keys: u64) {
        let mut slot = self.0.lock();
        slot.begin_load(stamp.sequence, stamp.lsn);
        slot.reserve_for_keys(keys as usize);
    }

    fn on_entry(&self, _stamp: &SlotSnapshotStamp, entry: Entry<'_>) -> Result<(), String> {
        load_entry(&mut self.0.lock(), entry).map_err(|error| error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;
    use crate::mutation::Mutation;
    use crate::slots::Scratch;
    use crate::store::testing::open;

    const KEYS: [&[u8]; 3] = [b"imaged", b"logged", b"new"];

    fn push(data: &mut LockedSlots<'_>, key: &[u8], number: u64) {
        let member = format!("{number:0500}");
        data.mutate(&Mutation::SetAdd {
            key: key.into(),
            members: [member.as_bytes().into()].into_iter().collect(),
        })
        .unwrap();
    }

    fn commit(store: &Store, key: &[u8], number: u64) {
        let mut scratch = Scratch::default();
        let mut data = store.lock(&[SlotId::from_key(key)], 1, &mut scratch);
        push(&mut data, key, number);
        data.commit().unwrap();
    }

    /// What has to be the same after a rollback.
    fn state(store: &Store) -> impl PartialEq + std::fmt::Debug + use<> {
        let of = |slot: &mut Slot| (slot.digest(), slot.sequence(), slot.newest_lsn());
        (KEYS.map(|key| store.slots.with(SlotId::from_key(key), of)), store.slots.key_count())
    }

    fn change_all_and_roll_back(store: &Store) -> Result<(), RebuildError> {
        let mut scratch = Scratch::default();
        let mut data = store.lock_for_script(&[], 1, &mut scratch);
        for key in KEYS {
            assert!(data.hold(SlotId::from_key(key)));
            data.flush_slot(SlotId::from_key(key)).unwrap();
            push(&mut data, key, u64::MAX);
        }
        data.count_memory(KEYS.map(SlotId::from_key).into_iter());
        let result = store.roll_back(&mut data);
        assert_eq!(data.has_changes(), result.is_err());
        data.commit().unwrap();
        result
    }

    #[test]
    fn slots_come_back_from_snapshots_the_log_and_records_that_are_not_written_yet() {
        let temp = tempfile::tempdir().unwrap();
        let store = open(temp.path());
        commit(&store, KEYS[0], 0);
        store.checkpoint().unwrap();
        commit(&store, KEYS[1], 1);
        store.log.write_up_to(store.log.end().lsn).unwrap();
        commit(&store, KEYS[1], 2);
        let (before, end) = (state(&store), store.log.end());
        change_all_and_roll_back(&store).unwrap();
        assert_eq!((state(&store), store.log.end()), (before, end));
        // The next checkpoint still knows which slots it needs.
        assert_eq!(store.checkpoint().unwrap().slots, 1);
    }

    #[test]
    fn checkpoints_may_replace_snapshots_and_release_log_meanwhile() {
        let temp = tempfile::tempdir().unwrap();
        let (store, is_done) = (open(temp.path()), AtomicBool::new(false));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    store.checkpoint().unwrap();
                }
            });
            let is_right = (0..150).all(|round| {
                commit(&store, KEYS[round as usize % 2], round);
                (0..40).for_each(|number| commit(&store, b"elsewhere", 40 * round + number));
                let before = state(&store);
                change_all_and_roll_back(&store).is_ok() && state(&store) == before
            });
            is_done.store(true, Ordering::Relaxed);
            assert!(is_right);
        });
    }

    #[test]
    fn with_a_damaged_snapshot_the_slots_stay_as_they_are() {
        let temp = tempfile::tempdir().unwrap();
        let store = open(temp.path());
        commit(&store, KEYS[0], 0);
        store.checkpoint().unwrap();
        let row = store.manifest().row(SlotSnapshotOf::Slot(SlotId::from_key(KEYS[0]))).unwrap();
        let path = crate::checkpoint::slot_snapshot_files::path_of(store.manifest().directory(), row.file);
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[(row.offset + row.length - 1) as usize] ^= 1;
        std::fs::write(path, bytes).unwrap();
        assert!(change_all_and_roll_back(&store).is_err());
        assert_eq!(store.slots.key_count(), 3);
    }
}
