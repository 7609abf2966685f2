//! Makes and loads slot snapshots. A snapshot is made while the slot serves commands: in one step if the slot
//! is small, and in several steps if it is large. Snapshots are loaded into slots at startup and during a
//! full copy.

use std::borrow::Cow;

use holdfast_ids::{Epoch, ShardId, SlotId};

use crate::apply::ApplyError;
use crate::checkpoint::load::SlotSnapshotVisitor;
use crate::checkpoint::slot_snapshot_format::{
    Entry, SlotSnapshotBuilder, SlotSnapshotKind, SlotSnapshotStamp,
};
use crate::platform::heap;
use crate::slots::copy::{CopyNumber, Kept, Stepped};
use crate::slots::{Slot, Slots};
use crate::types::limits::MAXMEMORY;
use crate::types::value_format;

/// A slot that has at most this many bytes of data is copied in one step.
pub(crate) const COPY_WHOLE_BYTES: usize = 128 << 10;
/// A larger slot is copied in steps of this many bytes; its lock is released between the steps.
pub(crate) const COPY_STEP_BYTES: usize = 64 << 10;
/// When a command would have to save old data for a running slot snapshot, the snapshot may be restarted
/// instead, but at most this many times. The limit ensures that the snapshot finishes.
const GIVING_WAY_MAX: u32 = 2;

/// Makes snapshots of slots.
pub(crate) struct SlotSnapshots<'s> {
    pub(crate) slots: &'s Slots,
    pub(crate) shard: ShardId,
    /// Returns the log's epoch; called under the slot's lock.
    pub(crate) epoch: &'s dyn Fn() -> Epoch,
}

/// A guard that ends the copying of a slot when it is dropped, even if the copy is incomplete.
struct EndCopy<'s>(&'s Slots, SlotId, CopyNumber);

impl Drop for EndCopy<'_> {
    fn drop(&mut self) {
        self.0.with(self.1, |slot| slot.end_copy(self.2));
    }
}

impl SlotSnapshots<'_> {
    fn stamp(&self, id: SlotId, slot: &Slot) -> SlotSnapshotStamp {
        SlotSnapshotStamp {
            kind: SlotSnapshotKind::Slot,
            shard: self.shard,
            slot: id,
            epoch: (self.epoch)(),
            sequence: slot.sequence(),
            lsn: slot.newest_lsn(),
            value_version: value_format::version_at(self.slots.format_level()),
        }
    }

    /// As [`crate::checkpoint::pass::SlotSource::copy_slot`], for any type of error that `store` returns.
    pub(crate) fn copy<E>(
        &self,
        id: SlotId,
        snapshot: &mut SlotSnapshotBuilder,
        store: &mut dyn FnMut(&mut SlotSnapshotBuilder) -> Result<(), E>,
    ) -> Result<(), E> {
        let is_large = |slot: &Slot| slot.data_bytes() > COPY_WHOLE_BYTES;
        let is_whole = self.slots.with(id, |slot| {
            if is_large(slot) {
                return false;
            }
            snapshot.begin(self.stamp(id, slot));
            let mut bytes = Vec::new();
            for (database, keys) in slot.databases().filter(|(_, keys)| !keys.is_empty()) {
                snapshot.select(database);
                keys.for_each_key(|found| {
                    bytes.clear();
                    found.encode(&mut bytes);
                    snapshot.push(found.key(), found.expiry_ms(), &bytes);
                });
            }
            true
        });
        if is_whole { Ok(()) } else { self.copy_in_steps(id, MAXMEMORY.get(), snapshot, store) }
    }

    fn copy_in_steps<E>(
        &self,
        id: SlotId,
        maxmemory: usize,
        snapshot: &mut SlotSnapshotBuilder,
        store: &mut dyn FnMut(&mut SlotSnapshotBuilder) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            let copy = self.slots.with(id, |slot| {
                snapshot.begin(self.stamp(id, slot));
                let copy = slot.begin_copy();
                if attempts <= GIVING_WAY_MAX {
                    slot.let_copy_give_way(copy);
                }
                copy
            });
            let _end = EndCopy(self.slots, id, copy);
            let allowed = maxmemory.max(self.slots.memory_bytes() as usize);
            loop {
                let mut part = Vec::new();
                let stepped = self.slots.with_fairly(id, |slot| {
                    if let grown @ 1.. = (self.slots.memory_bytes() as usize).saturating_sub(allowed) {
                        slot.make_copies_leave_room(grown, maxmemory);
                    }
                    slot.copy_more(copy, COPY_STEP_BYTES, &mut |database, key, expiry_ms, value, is_more| {
                        snapshot.select(database);
                        snapshot.begin_entry(key, expiry_ms, value.len(), is_more);
                        match value {
                            Cow::Borrowed(small) => snapshot.extend(small),
                            // A step of the copy emits an owned value only as its last output.
                            Cow::Owned(bytes) => part = bytes,
                        }
                    })
                });
                // Many or all of the slot's keys were removed in the meantime, which aborted the copy. So
                // restart the snapshot.
                let Some(Stepped { is_done, .. }) = stepped else { break };
                store_part(part, snapshot, store)?;
                if is_done {
                    return Ok(());
                }
            }
        }
    }
}

/// Appends `part` of a value to the slot snapshot's last entry, which completes the entry. If `part` contains
/// a huge element, its memory is freed gradually while it is stored.
fn store_part<E>(
    mut part: Vec<u8>,
    snapshot: &mut SlotSnapshotBuilder,
    store: &mut dyn FnMut(&mut SlotSnapshotBuilder) -> Result<(), E>,
) -> Result<(), E> {
    const PIECE_BYTES: usize = 2 << 20;
    let mut rest = &mut part[..];
    let mut kept = Kept::default();
    while let Some(piece) = rest.split_off_mut(..PIECE_BYTES) {
        kept.set(rest.len());
        snapshot.extend(piece);
        heap::discard(piece);
        store(snapshot)?;
    }
    snapshot.extend(rest);
    store(snapshot)
}

/// Loads snapshots into the slots.
pub(crate) struct LoadIntoSlots<'s>(pub(crate) &'s Slots);

impl SlotSnapshotVisitor for LoadIntoSlots<'_> {
    fn on_snapshot(&self, stamp: &SlotSnapshotStamp, keys: u64) {
        self.0.begin_load(stamp.slot, stamp.sequence, stamp.lsn);
        // The slot's keys are counted when the snapshot is complete.
        self.0.load(stamp.slot, false, |slot| slot.reserve_for_keys(keys as usize));
    }

    fn on_entry(&self, stamp: &SlotSnapshotStamp, entry: Entry<'_>) -> Result<(), String> {
        let loaded = self.0.load(stamp.slot, false, |slot| load_entry(slot, entry));
        loaded.map_err(|error| error.to_string())
    }

    fn on_end(&self, stamp: &SlotSnapshotStamp) {
        self.0.load(stamp.slot, true, |_| ());
    }
}

pub(crate) fn load_entry(slot: &mut Slot, entry: Entry<'_>) -> Result<(), ApplyError> {
    slot.load_entry(entry.database, entry.key, entry.value, entry.expiry_ms, entry.is_more)
}

#[cfg(test)]
mod tests {
    use holdfast_ids::{DatabaseId, Lsn, SlotSequence};

    use super::*;
    use crate::store::testing::{open, set};

    #[test]
    fn version_1_0_can_read_snapshots_until_the_upgrade_is_finished() {
        let slots = Slots::default();
        let snapshots = SlotSnapshots { slots: &slots, shard: ShardId::default(), epoch: &|| Epoch(1) };
        for (level, version) in
            [(holdfast_ids::FormatLevel::FIRST, 2), (holdfast_ids::FormatLevel::DOCUMENTS, 3)]
        {
            slots.set_format_level(level);
            let stamp = slots.with(SlotId::default(), |slot| snapshots.stamp(SlotId::default(), slot));
            assert_eq!(stamp.value_version, version);
        }
    }

    #[test]
    fn keys_of_a_snapshot_that_was_loaded_in_part_are_counted_neither_now_nor_later() {
        let slots = Slots::default();
        let stamp = SlotSnapshotStamp {
            kind: SlotSnapshotKind::Slot,
            shard: ShardId::default(),
            slot: SlotId::default(),
            epoch: Epoch(1),
            sequence: SlotSequence(1),
            lsn: Lsn(1),
            value_version: 1,
        };
        let mut value = Vec::new();
        value_format::encode(crate::types::ValueRef::String(crate::types::StringRef::Int(5)), &mut value);
        let load = |keys: &[&str]| {
            LoadIntoSlots(&slots).on_snapshot(&stamp, 3);
            for key in keys {
                let entry = Entry {
                    database: DatabaseId::ZERO,
                    key: key.as_bytes(),
                    expiry_ms: None,
                    value: &value,
                    is_more: false,
                };
                LoadIntoSlots(&slots).on_entry(&stamp, entry).unwrap();
            }
        };
        load(&["a", "b"]);
        assert_eq!(slots.key_count(), 0);
        // Loading has ended at a damaged chunk, and begins again.
        load(&["a", "b", "c"]);
        LoadIntoSlots(&slots).on_end(&stamp);
        assert_eq!(slots.key_count(), 3);
        slots.clear();
        assert_eq!((slots.key_count(), slots.memory_bytes()), (0, 0));
    }

    #[test]
    fn a_snapshot_that_keeps_much_begins_anew_when_other_slots_grow_beyond_maxmemory() {
        let temp = tempfile::tempdir().unwrap();
        let (store, beginnings) = (open(temp.path()), std::cell::Cell::new(0));
        let fill = |tag: &str, bytes| {
            (0..1000).for_each(|number| _ = set(&store, &format!("{{{tag}}}{number}"), &"v".repeat(bytes)));
        };
        fill("imaged", 2000);
        let epoch = || Epoch(beginnings.replace(beginnings.get() + 1));
        let snapshots = SlotSnapshots { slots: store.slots(), shard: store.shard_id(), epoch: &epoch };
        let mut changes = vec![("other", 4000), ("imaged", 2000)];
        let mut change = |_: &mut SlotSnapshotBuilder| {
            changes.pop().inspect(|(tag, bytes)| fill(tag, *bytes));
            Ok::<(), ()>(())
        };
        snapshots
            .copy_in_steps(
                SlotId::from_key(b"imaged"),
                3 << 20,
                &mut SlotSnapshotBuilder::default(),
                &mut change,
            )
            .unwrap();
        assert_eq!(beginnings.get(), 2);
    }
}
