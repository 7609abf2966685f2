//! Runs at the replica: receives a full copy. Slot snapshots are loaded into the slots, and their bytes are
//! written unchanged to snapshot files. The log begins at the LSN at which the copy began. The snapshots are
//! taken at different times, so the data is consistent only once the log has reached the newest snapshot.

use holdfast_ids::{Epoch, Lsn, SLOT_COUNT, ShardId, SlotId};
use holdfast_net::wire::log_stream::CopyProgress;
use holdfast_storage::checkpoint::receive::SlotSnapshotReceiver;
use holdfast_storage::log::{AppendError, EpochHistory};
use holdfast_storage::store::{CopyError, Store, StoreError};

/// At most this many bytes of slot snapshots may be unsynced. Beyond that they are synced before the next
/// snapshot is received.
const PENDING_BYTES_MAX: u64 = 256 << 20;

/// Why a copy cannot continue.
#[derive(Debug, thiserror::Error)]
pub enum CopyInError {
    /// A slot snapshot is invalid, or cannot be stored.
    #[error(transparent)]
    Copy(#[from] CopyError),
    /// The slots do not ascend, so an interrupted copy could not be resumed.
    #[error("the master sent the data of slot {0} out of order")]
    OutOfOrder(SlotId),
    /// The data directory cannot be changed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The log cannot be written or synced.
    #[error(transparent)]
    Log(#[from] AppendError),
}

/// Whether the slot snapshots go beyond the point where this log diverges from the master's. Snapshots hold
/// only committed records, so in that case the shard has lost acknowledged writes.
fn has_discarded_changes(store: &Store, history: &EpochHistory) -> bool {
    let own_epoch = store.log().epoch();
    let next_epoch = history.iter().find(|(epoch, _)| *epoch > own_epoch);
    store.is_complete() && next_epoch.is_some_and(|(_, lsn)| *lsn < store.checkpoint_stats().covered_lsn)
}

/// A full copy that is under way.
pub struct CopyIn {
    epoch: Epoch,
    start_lsn: Lsn,
    next_slot: u16,
    /// Bytes of all slot snapshots that have arrived.
    received_bytes: u64,
    receiver: SlotSnapshotReceiver,
    newest: Lsn,
    has_all_snapshots: bool,
}

impl CopyIn {
    /// Discards all of this node's data, and begins a log that contains only the master's epochs. May wait
    /// for the disk.
    ///
    /// # Errors
    /// When the data directory cannot be changed.
    pub fn begin(
        store: &Store,
        shard: ShardId,
        epoch: Epoch,
        start_lsn: Lsn,
        history: EpochHistory,
    ) -> Result<Self, CopyInError> {
        if store.shard_id() == shard && has_discarded_changes(store, &history) {
            store.quarantine_discarded_data()?;
        }
        store.restart_as_empty_member(store.node_id(), shard, start_lsn, history)?;
        let receiver = store.snapshot_receiver();
        Ok(Self {
            epoch,
            start_lsn,
            next_slot: 0,
            received_bytes: 0,
            receiver,
            newest: start_lsn,
            has_all_snapshots: false,
        })
    }

    /// The point from which the copy can continue after an interruption. Returns `None` once all slot
    /// snapshots have arrived, because then only the log has to be streamed, as usual.
    pub fn progress(&self) -> Option<CopyProgress> {
        (!self.has_all_snapshots).then_some(CopyProgress {
            epoch: self.epoch.0,
            start_lsn: self.start_lsn.0,
            next_slot: self.next_slot,
        })
    }

    /// Bytes of snapshots received, and an estimate of the missing bytes that assumes slots of equal size.
    pub fn received_and_missing_bytes(&self) -> (u64, u64) {
        let received = u64::from(self.next_slot) + 1;
        let missing = u64::from(SLOT_COUNT - self.next_slot);
        (self.received_bytes, self.received_bytes / received * missing)
    }

    /// Whether this copy was begun in `epoch`.
    pub fn is_of(&self, epoch: Epoch) -> bool {
        self.epoch == epoch
    }

    /// Whether the master continues this copy exactly where it was interrupted.
    pub fn is_continued_by(&self, start_lsn: Lsn, resume_slot: u16) -> bool {
        !self.has_all_snapshots
            && self.start_lsn == start_lsn
            && self.next_slot == resume_slot
            && resume_slot > 0
    }

    /// The connection broke: drops the slot snapshot that had arrived only in part.
    pub fn drop_partial_snapshot(&mut self) {
        self.receiver.abandon_snapshot();
    }

    /// Receives a chunk of a slot snapshot. May wait for the disk.
    ///
    /// # Errors
    /// When the chunk is damaged or out of place, or cannot be stored.
    pub fn receive_chunk(&mut self, store: &Store, chunk: &[u8]) -> Result<(), CopyInError> {
        self.received_bytes += chunk.len() as u64;
        let received = store.receive_snapshot(&mut self.receiver, chunk)?;
        if received.last {
            if received.slot.number() < self.next_slot {
                return Err(CopyInError::OutOfOrder(received.slot));
            }
            self.newest = self.newest.max(received.lsn);
            self.next_slot = received.slot.number() + 1;
            if self.receiver.pending_bytes() > PENDING_BYTES_MAX {
                self.receiver.make_durable().map_err(CopyError::from)?;
            }
        }
        Ok(())
    }

    /// Notes that all slot snapshots have arrived, and makes them durable. May wait for the disk.
    ///
    /// # Errors
    /// When the slot snapshots cannot be made durable.
    pub fn end_snapshots(&mut self, store: &Store) -> Result<(), CopyInError> {
        store.finish_snapshots(&mut self.receiver)?;
        self.next_slot = SLOT_COUNT;
        self.has_all_snapshots = true;
        Ok(())
    }

    /// Whether the log, which now ends at `written`, has reached the newest slot snapshot.
    pub fn is_complete_at(&self, written: Lsn) -> bool {
        self.has_all_snapshots && written >= self.newest
    }

    /// Syncs the log, and then durably marks the data as complete. May wait for the disk.
    ///
    /// # Errors
    /// When the log or the mark cannot be made durable.
    pub fn complete(self, store: &Store) -> Result<(), CopyInError> {
        debug_assert!(self.is_complete_at(store.log().end().lsn), "the log has reached every slot snapshot");
        store.log().sync()?;
        store.mark_complete()?;
        Ok(())
    }
}
