//! [`Log`]: an open log, its settings and stats. The log's operations are implemented in the sibling modules.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

use holdfast_ids::{BootId, Epoch, LogPoint, Lsn, ShardId, TokenBase};

use super::format::{EpochHistory, SealBuffers};
use super::operation_timer::OperationTimer;
use super::positions::Positions;
use super::reserve::Reserve;
use super::sync_state::{FsyncPolicy, SyncState};
use super::writer::{Pending, Writer};
use crate::platform::locks::Mutex;
use crate::platform::threads::JoinHandle;

/// Settings of a log.
#[derive(Clone, Debug)]
pub struct LogConfig {
    /// Size of a segment file in bytes.
    pub segment_size: u64,
    /// When written records are made durable (`appendfsync`).
    pub fsync: FsyncPolicy,
    /// How many released segments are kept, so that new segments can overwrite them.
    pub spare_segments: usize,
    /// The kernel's current boot id, which goes into the durable watermarks.
    pub boot: BootId,
    /// Size of a record in bytes beyond which a command's changes continue in another record.
    pub record_size: usize,
    /// Groups of records up to this many bytes are kept in memory, and are read and sent in one piece.
    pub group_size: usize,
    /// If set, a slow sync makes the log sync periodically even while it is idle, so that the value of
    /// [`Log::slow_sync_ms`] stays up to date.
    pub measures_slow_disk: bool,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            segment_size: 64 << 20,
            fsync: FsyncPolicy::default(),
            spare_segments: 2,
            boot: BootId::default(),
            record_size: 2 << 20,
            group_size: 4 << 20,
            measures_slow_disk: false,
        }
    }
}

/// Stats for INFO.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogStats {
    /// Number of segment files, including the active one.
    pub segments: u64,
    /// Bytes of all records that the log still has.
    pub bytes: u64,
    /// Number of syncs since the log was opened.
    pub fsyncs: u64,
    /// How long the last sync took, in microseconds.
    pub last_fsync_us: u64,
    /// Number of syncs since the log was opened that took longer than two seconds.
    pub slow_fsyncs: u64,
    /// Bytes of records that are appended and not written yet.
    pub unwritten_bytes: u64,
    /// Number of records with data changes that were appended since the log was opened. A request produces
    /// one record for each slot that it changes.
    pub changes: u64,
}

/// A log, open for appending. Workers, replication and checkpoints share it.
pub struct Log {
    pub(super) directory: PathBuf,
    pub(super) segment_size: AtomicU64,
    pub(super) spare_segments: usize,
    pub(super) boot: BootId,
    pub(super) record_size: usize,
    pub(super) group_size: usize,
    pub(super) pending: Mutex<Pending>,
    pub(super) writer: Mutex<Writer>,
    /// Held while files of sealed segments are removed or replaced. Must be taken before any other lock.
    pub(super) removing: Mutex<()>,
    pub(super) commit: Arc<SyncState>,
    pub(super) seal_buffers: Mutex<SealBuffers>,
    pub(super) positions: Positions,
    pub(super) epoch: AtomicU64,
    /// The base value from which the fencing tokens of `HF.LOCK` are computed, and the epoch in which that
    /// base is valid.
    pub(super) token_base: Mutex<(Epoch, TokenBase)>,
    pub(super) health: AtomicU8,
    /// See [`Log::refuse_until_free`].
    pub(super) wanted_free_bytes: AtomicU64,
    /// See [`Log::claim_space`].
    pub(super) claimed_bytes: Arc<AtomicU64>,
    pub(super) failure: Mutex<String>,
    /// The node is stopping: the log writes nothing more.
    pub(super) is_closed: AtomicBool,
    pub(super) writing: OperationTimer,
    pub(super) syncing: OperationTimer,
    pub(super) reserve: Reserve,
    pub(super) syncer: Mutex<Option<JoinHandle<()>>>,
}

impl std::fmt::Debug for Log {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "log in {}: {:?}", self.directory.display(), self.positions)
    }
}

impl Log {
    /// How long the disk has been busy with the current write or sync, in ms; 0 when there is none. A disk
    /// that hangs gives no other sign.
    pub fn busy_ms(&self) -> u64 {
        self.writing.running_ms().max(self.syncing.running_ms())
    }

    /// How long the current write has been running, in ms; 0 if no write is running.
    pub fn running_write_ms(&self) -> u64 {
        self.writing.running_ms()
    }

    /// The total time of the slow syncs that acknowledgements have waited for since the log was opened, in
    /// ms. The syncs of `appendfsync everysec` do not count, because they delay no write.
    pub fn awaited_slow_syncs_ms(&self) -> u64 {
        self.commit.awaited_slow_syncs_ms.load(Ordering::Relaxed)
    }

    /// How long the current sync has been running, in ms; 0 if no sync is running.
    pub fn running_sync_ms(&self) -> u64 {
        self.syncing.running_ms()
    }

    /// How long syncs take, in ms, if the last two were slow; else 0.
    pub fn slow_sync_ms(&self) -> u64 {
        self.commit.slow_sync_ms(self.syncing.running_ms())
    }

    /// How long the last sync took, in ms. Unlike [`Self::stats`], this never waits for the disk.
    pub fn last_sync_ms(&self) -> u64 {
        let (_, last_sync_us) = self.commit.sync_stats();
        last_sync_us / 1000
    }

    /// How far the log is written, durable and committed.
    pub fn positions(&self) -> &Positions {
        &self.positions
    }

    /// The epoch that new records carry.
    pub fn epoch(&self) -> Epoch {
        Epoch(self.epoch.load(Ordering::Acquire))
    }

    /// The base value from which the fencing tokens of `HF.LOCK` are computed in the log's current epoch. On
    /// a node that is not master, the clock value in the base is out of date.
    pub fn token_base(&self) -> TokenBase {
        let ((given_in, base), epoch) = (*self.token_base.lock(), self.epoch());
        let known = if given_in == epoch { base } else { TokenBase::of(epoch) };
        known.at(base.clock_ms)
    }

    /// Sets the base of fencing tokens for the rest of the log's epoch.
    pub fn set_token_base(&self, base: TokenBase) {
        let mut known = self.token_base.lock();
        *known = (self.epoch(), base.at(known.1.clock_ms));
    }

    /// Advances the clock value in the base of fencing tokens to `clock_ms`. Every later master must begin
    /// with this time or a later one.
    pub fn advance_token_clock(&self, clock_ms: u64) {
        let base = &mut self.token_base.lock().1;
        *base = base.at(clock_ms);
    }

    /// Size of a record in bytes beyond which a command's changes continue in another record.
    pub fn record_size(&self) -> usize {
        self.record_size
    }

    /// See [`LogConfig::group_size`].
    pub(crate) fn group_size(&self) -> usize {
        self.group_size
    }

    /// End of all appended records, written or not, and the log's epoch.
    pub fn end(&self) -> LogPoint {
        let lsn = self.pending.lock().end();
        LogPoint { epoch: self.epoch(), lsn }
    }

    /// LSN at which the oldest segment begins.
    pub fn first_lsn(&self) -> Lsn {
        let writer = self.writer.lock();
        writer.sealed.front().map_or(writer.active.first_lsn, |segment| segment.first_lsn)
    }

    /// The epochs in which the log was written: `(epoch, LSN of its first record)`, ascending.
    pub fn epoch_history(&self) -> EpochHistory {
        self.writer.lock().history.clone()
    }

    /// The shard whose log this is.
    pub fn owner(&self) -> ShardId {
        self.writer.lock().owner
    }

    /// Stats for INFO.
    pub fn stats(&self) -> LogStats {
        let writer = self.writer.lock();
        let first = writer.sealed.front().map_or(writer.active.first_lsn, |segment| segment.first_lsn);
        let (fsyncs, last_fsync_us) = self.commit.sync_stats();
        let pending = self.pending.lock();
        LogStats {
            segments: writer.sealed.len() as u64 + 1,
            bytes: writer.active.end_lsn.since(first),
            fsyncs,
            last_fsync_us,
            slow_fsyncs: self.commit.slow_syncs(),
            unwritten_bytes: pending.end().since(writer.active.end_lsn),
            changes: pending.changes,
        }
    }

    /// Sets the policy that decides when written records are made durable (`CONFIG SET appendfsync`).
    pub fn set_fsync_policy(&self, policy: FsyncPolicy) {
        self.commit.set_policy(policy);
    }

    /// When written records are made durable, as configured.
    pub fn fsync_policy(&self) -> FsyncPolicy {
        self.commit.policy()
    }

    /// With `true`, everything written is made durable at once, whatever `appendfsync` says, until this is
    /// called with `false`.
    pub fn set_sync_at_once(&self, on: bool) {
        self.commit.set_sync_at_once(on);
    }

    /// Size of a segment in bytes.
    pub fn segment_size(&self) -> u64 {
        self.segment_size.load(Ordering::Relaxed)
    }

    /// Changes the size of segments, from the next one on (`CONFIG SET wal-segment-size`).
    pub fn set_segment_size(&self, bytes: u64) {
        self.segment_size.store(bytes, Ordering::Relaxed);
    }

    /// The directory that holds the log.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The kernel's current boot id.
    pub(crate) fn boot(&self) -> BootId {
        self.boot
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        self.commit.stop();
        #[cfg(test)]
        super::tests::note_closed(&self.directory);
    }
}
