//! Replaces a damaged slot snapshot that was found at startup with one from another member of the shard. That
//! member's log has advanced meanwhile, so the member makes a snapshot of a past state of the slot, namely a
//! state that the damaged node's log reaches.

use holdfast_ids::{Lsn, SlotId};

use super::full_copy::CopyError;
use super::state::Store;
use super::truncate::RebuildError;
use crate::checkpoint::slot_snapshot_files::ChunkPlace;
use crate::checkpoint::slot_snapshot_format::{
    ChunkHeader, Compression, SlotSnapshotBuilder, SlotSnapshotKind,
};
use crate::checkpoint::slot_snapshots::{LoadIntoSlots, SlotSnapshots};
use crate::log::AppendError;
use crate::node_state::SlotSnapshotOf;
use crate::platform::memory::available_memory_bytes;
use crate::repair::check_slot_snapshots::check_snapshot;
use crate::slots::Slots;

/// Maximum size, in bytes of memory, of a slot whose past state is rebuilt. There is a limit because the past
/// state is a second copy of the slot in memory.
const PAST_SLOT_BYTES_MAX: u64 = 256 << 20;

/// Why a slot snapshot was not made, or not taken.
#[derive(Debug, thiserror::Error)]
pub enum ReplaceSlotSnapshotError {
    /// The node lacks the slot's past state, or the memory to make it.
    #[error("{0}")]
    Unavailable(&'static str),
    /// The snapshot belongs to another slot, or does not lie between the damaged snapshot and the end of the
    /// log.
    #[error("the slot snapshot does not match this node's log")]
    Unfit,
    /// The slot's snapshot or records cannot be read.
    #[error(transparent)]
    Rebuild(#[from] RebuildError),
    /// The slot snapshot is damaged, or cannot be stored.
    #[error(transparent)]
    Copy(#[from] CopyError),
    /// The log cannot be synced.
    #[error(transparent)]
    Log(#[from] AppendError),
}

impl Store {
    /// Returns the chunks of a snapshot of the slot as of its committed records below `end`. May wait for the
    /// disk. The result is invalid if the log was truncated meanwhile.
    ///
    /// # Errors
    /// When a checkpoint has replaced that state by a newer one, or the slot is too large.
    pub fn past_snapshot(&self, id: SlotId, end: Lsn) -> Result<Vec<Vec<u8>>, ReplaceSlotSnapshotError> {
        let refuse = |why| Err(ReplaceSlotSnapshotError::Unavailable(why));
        let positions = self.log.positions();
        let slots = Slots::default();
        // Read the covered LSN before the slot snapshot, so that the snapshot includes at least all records
        // below this LSN.
        let covered = self.manifest().covered_lsn();
        let end = end.min(positions.committed_lsn()).min(positions.written_lsn());
        let bytes = self.slots.with(id, |slot| slot.data_bytes()) as u64;
        if !self.is_complete() {
            return refuse("this node's own data are incomplete");
        } else if bytes > PAST_SLOT_BYTES_MAX.min(available_memory_bytes() / 4) {
            return refuse("the slot is too large to keep a second copy in memory");
        }
        self.load_snapshot(id, &LoadIntoSlots(&slots))?;
        if slots.with(id, |slot| slot.newest_lsn()) > end {
            return refuse("this node's snapshot of the slot is newer than the asking node's log");
        }
        self.log.for_each_record_of::<RebuildError>(&|slot| slot == id, covered..end, &mut |record| {
            Ok(slots.apply_record(record).map(drop)?)
        })?;
        let history = self.log.epoch_history();
        let epoch = || history.iter().rfind(|(_, start)| *start < end).map(|it| it.0).unwrap_or_default();
        let mut snapshot = SlotSnapshotBuilder::new(Compression::Lz4);
        let snapshots = SlotSnapshots { slots: &slots, shard: self.shard_id(), epoch: &epoch };
        let Ok(()) = snapshots.copy::<std::convert::Infallible>(id, &mut snapshot, &mut |_| Ok(()));
        let mut rest = snapshot.finish().1;
        let mut chunks = Vec::new();
        while !rest.is_empty() {
            let length = ChunkHeader::decode(rest).map_err(CopyError::Header)?.chunk_length();
            let (chunk, after) = rest.split_at(length as usize);
            chunks.push(chunk.to_vec());
            rest = after;
        }
        Ok(chunks)
    }

    /// The slots whose snapshots cannot be read, at most `count_max`. Reads all snapshots.
    pub fn damaged_snapshots(&self, count_max: usize) -> Vec<SlotId> {
        let rows = self.manifest().rows().rows.into_iter();
        let damaged = rows.filter(|(of, row)| {
            check_snapshot(self.manifest(), *of, row, ChunkPlace::first_of(row), u64::MAX).is_err()
        });
        damaged.map(|(SlotSnapshotOf::Slot(id), _)| id).take(count_max).collect()
    }

    /// Stores the [`Self::past_snapshot`] of another member in place of a slot's snapshot, durably. The slot
    /// is not loaded: a store that was opened as damaged has to be opened again.
    ///
    /// # Errors
    /// When the snapshot is damaged, does not fit, or cannot be stored. The old snapshot stays then.
    pub fn replace_slot_snapshot(
        &self,
        id: SlotId,
        chunks: &[Vec<u8>],
    ) -> Result<(), ReplaceSlotSnapshotError> {
        let first = chunks.first().ok_or(ReplaceSlotSnapshotError::Unfit)?;
        let stamp = ChunkHeader::decode(first).map_err(CopyError::Header)?.stamp;
        let old = self.manifest().row(SlotSnapshotOf::Slot(id)).ok_or(ReplaceSlotSnapshotError::Unfit)?;
        // The new snapshot must not be older than the damaged one. The log may lack the records up to the
        // damaged snapshot, and after a crash the newest snapshot is used.
        let is_new_enough = stamp.sequence >= old.sequence && stamp.freshness() >= old.freshness();
        let is_of_slot =
            (stamp.kind, stamp.shard, stamp.slot) == (SlotSnapshotKind::Slot, self.shard_id(), id);
        if !is_of_slot || !is_new_enough || stamp.lsn > self.log.end().lsn {
            return Err(ReplaceSlotSnapshotError::Unfit);
        }
        // A slot snapshot must not cover records that a power cut can take away.
        self.log.sync()?;
        let mut receiver = self.snapshot_receiver();
        let mut complete = 0;
        for chunk in chunks {
            complete +=
                usize::from(receiver.push_chunk(chunk, |_, _| ()).map_err(CopyError::from)?.is_some());
        }
        if complete != 1 {
            return Err(ReplaceSlotSnapshotError::Unfit);
        }
        receiver.make_durable().map_err(CopyError::from)?;
        // Update the tally of snapshot files now. Otherwise the new file could hide the loss of another file.
        Ok(self.manifest().note_tally().map_err(CopyError::from)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkpoint::slot_snapshot_files::path_of;
    use crate::store::StoreConfig;
    use crate::store::testing::{open, set};

    #[test]
    fn a_damaged_snapshot_is_replaced_by_a_state_between_it_and_the_end_of_the_log() {
        let (temp, id) = (tempfile::tempdir().unwrap(), SlotId::from_key(b"{a}"));
        let [ours, theirs] = ["ours", "theirs"].map(|name| temp.path().join(name));
        let written = |store: &Store, key: &str| {
            let end = set(store, key, "1");
            store.log().write_up_to(end).and_then(|()| store.log().sync()).unwrap();
            end
        };
        let store = open(&ours);
        let too_early = written(&store, "{a}1");
        written(&store, "{a}2");
        let between = written(&store, "{a}3");
        drop(store);
        holdfast_test_support::files::copy(&ours, &theirs);
        let (store, other) = (open(&ours), open(&theirs));
        store.checkpoint().unwrap();
        written(&store, "{a}4");
        written(&other, "{a}4");
        let too_late = written(&other, "{a}5");
        let (row, digest) = (store.manifest().row(SlotSnapshotOf::Slot(id)).unwrap(), store.digest());
        let path = path_of(store.manifest().directory(), row.file);
        drop(store);
        holdfast_test_support::files::flip(&path, row.offset + row.length - 1);
        let error = Store::open(&ours, StoreConfig::default()).err().unwrap();
        let (store, _) = Store::open_damaged(&ours, StoreConfig::default(), &error).unwrap();
        assert_eq!(store.damaged_snapshots(9), [id]);
        let replace = |end| store.replace_slot_snapshot(id, &other.past_snapshot(id, end)?);
        for end in [too_early, too_late] {
            assert!(matches!(replace(end), Err(ReplaceSlotSnapshotError::Unfit)), "{end}");
        }
        let tally = store.directory().identity().snapshots;
        replace(between).unwrap();
        assert!(
            !tally.reaches(store.directory().identity().snapshots),
            "the tally lacks the new slot snapshot"
        );
        other.checkpoint().unwrap();
        assert!(matches!(replace(between), Err(ReplaceSlotSnapshotError::Unavailable(_))));
        drop(store);
        assert_eq!(open(&ours).digest(), digest);
    }
}
