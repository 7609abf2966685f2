//! A full copy of a master's data: sending it, receiving it, and the state of the node's data meanwhile.

use holdfast_ids::{Epoch, Incarnation, Lsn, NodeId, ShardId, SlotId, SlotSequence};

use super::checkpoint_source::Source;
use super::data_state::DataState;
use super::error::StoreError;
use super::state::Store;
use crate::apply::ApplyError;
use crate::checkpoint::manifest::ManifestError;
use crate::checkpoint::receive::{ReceiveError, SlotSnapshotReceiver};
use crate::checkpoint::slot_snapshot_format::{
    ChunkHeader, SlotSnapshotBuilder, SlotSnapshotError, SlotSnapshotKind,
};
use crate::checkpoint::slot_snapshots::load_entry;
use crate::data_dir::DataDirError;
use crate::log::{AppendError, EpochHistory};
use crate::platform::threads;
use crate::repair::scrub::Scrub;
use crate::repair::start_over::was_started_over;

/// Describes a chunk that [`Store::receive_snapshot`] has loaded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReceivedSlotSnapshot {
    /// The chunk's slot.
    pub slot: SlotId,
    /// End of the newest record in the slot's snapshot.
    pub lsn: Lsn,
    /// This was the last chunk of the slot's snapshot.
    pub last: bool,
}

/// Why a full copy cannot continue.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// The received bytes are not a chunk.
    #[error("received slot snapshot: {0}")]
    Header(#[source] SlotSnapshotError),
    /// The chunk belongs to another shard.
    #[error(
        "the received snapshot of slot {slot} belongs to shard {shard}, but this node is in another \
        shard"
    )]
    Foreign {
        /// The slot.
        slot: SlotId,
        /// The shard.
        shard: ShardId,
    },
    /// The chunk is damaged, or cannot be stored.
    #[error(transparent)]
    Receive(#[from] ReceiveError),
    /// An entry of the chunk cannot be loaded.
    #[error("cannot use the received snapshot of slot {slot}: {source}")]
    Entry {
        /// The slot.
        slot: SlotId,
        /// Why it cannot be loaded.
        source: ApplyError,
    },
    /// The index of the slot snapshots cannot be written.
    #[error(transparent)]
    Manifest(#[from] ManifestError),
}

/// Why a slot's snapshot was not sent completely.
#[derive(Debug, thiserror::Error)]
pub enum SendSlotSnapshotError {
    /// The log does not have all changes that the slot holds.
    #[error(transparent)]
    Log(#[from] AppendError),
    /// The receiver ended the copy.
    #[error("the receiver has ended the copy")]
    Unwanted,
}

impl Store {
    /// Makes a snapshot of one slot as of now, for a replica's full copy. Gives it to `send` in pieces of
    /// whole chunks as they are made, so that neither node has to wait for the whole snapshot of a large
    /// slot. `send` returns whether the receiver wants more. When the slot is emptied meanwhile, its snapshot
    /// begins anew with the first chunk.
    ///
    /// # Errors
    /// When the log has failed, because the slot may then hold changes that are not in the log, and no other
    /// node may see these changes. Also when `send` has returned `false`.
    pub fn send_snapshot(
        &self,
        slot: SlotId,
        builder: &mut SlotSnapshotBuilder,
        send: &mut dyn FnMut(Vec<u8>) -> bool,
    ) -> Result<(), SendSlotSnapshotError> {
        let mut send_chunks = |snapshot: &mut SlotSnapshotBuilder| {
            let (is_first, chunks) = snapshot.take_chunks();
            if chunks.is_empty() {
                return Ok(());
            }
            if is_first {
                // If this process were killed, records that are not written yet would be lost here while the
                // replica had their effect.
                self.log.write_up_to(self.slots.with(slot, |slot| slot.newest_lsn()))?;
                self.check_log()?;
            }
            if send(chunks) { Ok(()) } else { Err(SendSlotSnapshotError::Unwanted) }
        };
        Source::new(self).copy_slot_to(slot, builder, &mut |snapshot| {
            snapshot.pack();
            send_chunks(snapshot)
        })?;
        builder.finish();
        send_chunks(builder)
    }

    /// Removes all data and makes this node, as `node`, an empty member of `shard`, whose log it will receive
    /// from `first_lsn` on. The old log is quarantined in the log's `quarantine` folder. The data count as
    /// incomplete until [`Store::mark_complete`]. After a crash before that, the next start removes the
    /// partial data.
    ///
    /// # Errors
    /// When the directory cannot be changed. The log may be poisoned then.
    pub fn restart_as_empty_member(
        &self,
        node: NodeId,
        shard: ShardId,
        first_lsn: Lsn,
        history: EpochHistory,
    ) -> Result<(), StoreError> {
        // If the directory is outdated, or its history has diverged from the shard's, quarantine all of its
        // data and not only the log. It may hold the only copy of its newest writes.
        let is_forked = self.directory.fork_note().is_some() && self.is_complete();
        let keeps_all = self.directory.identity().outdated || is_forked;
        self.start_over(node, shard, first_lsn, history, keeps_all)
    }

    /// As [`Store::restart_as_empty_member`], for the case that the slot snapshots hold committed changes
    /// that the shard has discarded. The data is quarantined as a separate data directory, because the log
    /// alone may no longer contain these changes.
    ///
    /// # Errors
    /// As [`Store::restart_as_empty_member`].
    pub fn quarantine_discarded_data(&self) -> Result<(), StoreError> {
        self.start_over(self.node_id(), self.shard_id(), Lsn::ZERO, Vec::new(), true)
    }

    /// As [`Store::restart_as_empty_member`], for a node that leaves its shard and its cluster. Its data are
    /// quarantined as a data directory of their own, because they may be the only copy.
    ///
    /// # Errors
    /// As [`Store::restart_as_empty_member`].
    pub fn leave_shard(&self, node: NodeId, shard: ShardId) -> Result<(), StoreError> {
        let has_data = self.is_damaged() || self.slots.key_count() > 0;
        self.start_over(node, shard, Lsn::ZERO, Vec::new(), has_data)
    }

    fn start_over(
        &self,
        node: NodeId,
        shard: ShardId,
        first_lsn: Lsn,
        history: EpochHistory,
        keeps_all: bool,
    ) -> Result<(), StoreError> {
        let _maintaining = self.maintaining.lock();
        let _applying = self.applying.lock();
        let mut received = self.receiving.lock();
        let kept = if keeps_all { Some(self.directory.begin_kept()?) } else { None };
        self.directory.reset_identity(node, shard)?;
        self.state.change(DataState::Complete, DataState::Copying);
        threads::yield_in_simulation();
        if let Some(kept) = &kept {
            kept.take_snapshots(&self.directory)?;
        }
        self.manifest().void_all()?;
        received.waiting.clear();
        self.slots.clear();
        let old_log = self.log.reset(shard, first_lsn, history)?;
        if let Some(kept) = &kept {
            kept.take_log(old_log.as_deref())?;
            tracing::warn!(
                "this node's data are quarantined. To bring keys back: holdfast restore --quarantine {} --into HOST:PORT. Delete the \
                 quarantined files when you no longer need them",
                kept.path().display()
            );
        }
        self.limit_quarantine();
        self.state.change(DataState::Damaged, DataState::ReplacingDamaged);
        Ok(())
    }

    /// Marks the data as outdated, because the cluster knows of a later run of this node (`recorded`) than
    /// the run that wrote these data. The data are treated as damaged from now on.
    ///
    /// # Errors
    /// When the data directory's header cannot be written.
    pub fn follow_later_start(&self, recorded: Incarnation) -> Result<(), DataDirError> {
        self.directory.follow_later_start(recorded)?;
        self.state.change(DataState::Complete, DataState::Damaged);
        Ok(())
    }

    /// Whether a salvage has abandoned the log ([`crate::repair::salvage`]) and the new log is still empty.
    /// In that case, any member of the shard that has a record has more data than this node.
    pub fn has_abandoned_log(&self) -> bool {
        // An empty log ends where it begins, so use its end. The code that talks to other nodes calls this
        // function, and `first_lsn` would make it wait for the disk.
        self.log.epoch() == Epoch::ZERO && was_started_over(self.log.end().lsn)
    }

    /// A receiver for the slot snapshots of a full copy, to be used with [`Store::receive_snapshot`].
    pub fn snapshot_receiver(&self) -> SlotSnapshotReceiver {
        SlotSnapshotReceiver::new(self.manifest().clone())
    }

    /// Loads the next chunk of a full copy into its slot and stores it in the snapshot file.
    ///
    /// # Errors
    /// When the chunk is damaged, of another shard, or cannot be stored. The slot is incomplete then;
    /// snapshots received before it stay valid.
    pub fn receive_snapshot(
        &self,
        receiver: &mut SlotSnapshotReceiver,
        chunk: &[u8],
    ) -> Result<ReceivedSlotSnapshot, CopyError> {
        let header = ChunkHeader::decode(chunk).map_err(CopyError::Header)?;
        let stamp = header.stamp;
        if stamp.kind != SlotSnapshotKind::Slot || stamp.shard != self.shard_id() {
            return Err(CopyError::Foreign { slot: stamp.slot, shard: stamp.shard });
        }
        if header.index == 0 {
            // The sender may begin a snapshot anew, because the slot was emptied meanwhile.
            receiver.abandon_snapshot();
            self.slots.begin_load(stamp.slot, stamp.sequence, stamp.lsn);
        }
        let mut failed = None;
        receiver.push_chunk(chunk, |stamp, entry| {
            let loaded = self.slots.with(stamp.slot, |slot| load_entry(slot, entry));
            failed = failed.take().or(loaded.err());
        })?;
        match failed {
            Some(source) => Err(CopyError::Entry { slot: stamp.slot, source }),
            None => Ok(ReceivedSlotSnapshot { slot: stamp.slot, lsn: stamp.lsn, last: header.last }),
        }
    }

    /// Ends the slot snapshots of a full copy: makes them durable, and notes that they cover everything below
    /// the log's beginning. The data are complete once the log reaches the newest snapshot's LSN.
    ///
    /// # Errors
    /// When they cannot be made durable.
    pub fn finish_snapshots(&self, receiver: &mut SlotSnapshotReceiver) -> Result<(), CopyError> {
        receiver.make_durable()?;
        self.manifest().raise_covered_lsn(self.log.first_lsn())?;
        self.slots.notify_replaced();
        Ok(())
    }

    /// Notes durably that log and slot snapshots have the shard's complete data: there was nothing to copy,
    /// or the copy is complete.
    ///
    /// # Errors
    /// When the note cannot be made durable.
    ///
    /// # Panics
    /// When the snapshots were damaged and have not been replaced. That is a bug: a node with such data must
    /// act neither as master nor as replica.
    pub fn mark_complete(&self) -> Result<(), StoreError> {
        assert!(!self.is_damaged(), "slot snapshots are damaged, so the data cannot be marked as complete");
        self.directory.mark_complete()?;
        if self.state.replace(DataState::Complete) == DataState::ReplacingDamaged {
            self.with_scrub(Scrub::note_snapshots_copied);
        }
        Ok(())
    }

    /// Makes the data of an unfinished copy this node's complete data, durably, because the node is to become
    /// the master with them. Some of the received snapshots are only in memory, and all of them are ahead of
    /// the log. So new snapshots are made of all slots, and the log begins anew after the newest record that
    /// any slot has. After a crash before the end, the next start removes everything.
    ///
    /// # Errors
    /// When the directory cannot be changed or the snapshots cannot be made. The data count as incomplete
    /// then.
    pub fn keep_unfinished_copy(&self) -> Result<(), StoreError> {
        {
            let _maintaining = self.maintaining.lock();
            // Wait for any thread that is still applying the old master's records. A record applied after
            // this point would be missing from the new log.
            let _applying = self.applying.lock();
            let mut received = self.receiving.lock();
            // Records that could not be applied are dropped with the old log.
            received.waiting.clear();
            self.manifest().void_all()?;
            let newest = SlotId::all().map(|id| {
                self.slots.with(id, |slot| {
                    if slot.sequence() > SlotSequence::ZERO {
                        slot.mark_not_snapshotted();
                    }
                    slot.newest_lsn()
                })
            });
            let first_lsn = newest.fold(self.log.end().lsn, Lsn::max);
            // The new log has none of the master's epochs, because no other member's log has the same data at
            // the same LSNs.
            self.log.reset(self.shard_id(), first_lsn, Vec::new())?;
            self.limit_quarantine();
            self.checkpointer.run(&Source::uncommitted(self))?;
        }
        self.mark_complete()
    }
}
