//! [`Store`]: the open data of a node. Its operations are in the modules that follow.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_ids::{Lsn, NodeId, ShardId, SlotId};

use super::data_state::{DataState, SharedDataState};
use super::disk_use::NewestDecision;
use super::open_group::OpenGroup;
use super::waiting_records::{UnappliedFrom, WaitingRecords};
use crate::checkpoint::manifest::Manifest;
use crate::checkpoint::pass::Checkpointer;
use crate::data_dir::{DataDir, quarantine_limit};
use crate::log::{AppendError, Log, LogConfig, LogHealth, QUARANTINE};
use crate::platform::files;
use crate::platform::locks::{LongMutex, Mutex};
use crate::repair::scrub::{Scrub, ScrubStats};
use crate::slots::{LockedSlots, Scratch, Slots};

/// Settings of a store.
#[derive(Clone, Debug)]
pub struct StoreConfig {
    /// Settings of the log.
    pub log: LogConfig,
    /// Number of threads that load slot snapshots, and then the log, at a start.
    pub load_threads: usize,
    /// `checkpoint-log-size`: bytes of log after which a checkpoint is due; 0: no automatic checkpoints.
    pub checkpoint_log_size: u64,
    /// `wal-retain-size`: bytes of log that are kept for replicas that were away.
    pub retain_bytes: u64,
}

impl Default for StoreConfig {
    fn default() -> Self {
        Self {
            log: LogConfig::default(),
            load_threads: 2,
            checkpoint_log_size: 256 << 20,
            retain_bytes: 256 << 20,
        }
    }
}

/// The lowest LSNs that replicas still need of the log.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct NeededByReplicas {
    /// The lowest LSN that a full copy needs; without that log the copy would have to restart. The log from
    /// here on is kept until it is several times as long as the data.
    pub for_full_copy: Option<Lsn>,
    /// Needed by other replicas. The log from here on is kept within `wal-retain-size`.
    pub for_lagging_replicas: Option<Lsn>,
}

/// What the archive needs of the log.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct NeededByArchive {
    /// The first LSN that has not been archived yet.
    pub(super) from: Option<Lsn>,
    /// `archive-backlog`, bytes.
    pub(super) backlog_bytes: u64,
    /// At the last checkpoint, only the archive and standbys needed the log below this LSN.
    pub(super) only_user_below: Lsn,
}

/// The pause before the next checkpoint, after one has failed.
#[derive(Default)]
pub(super) struct CheckpointPause {
    pub(super) length_ms: u64,
    /// When the pause ends, on the monotonic clock.
    pub(super) until_ms: u64,
    /// The log's disk was full when the pause began.
    pub(super) is_full: bool,
}

/// Records from a master that the slots do not have yet.
#[derive(Default)]
pub(super) struct Received {
    /// The first records of a group that has not been received completely. These records are not in the log
    /// yet.
    pub(super) open_group: Option<OpenGroup>,
    /// Records that are in the log, and wait for a slot.
    pub(super) waiting: WaitingRecords,
}

/// The open data of a node.
pub struct Store {
    pub(super) directory: Arc<DataDir>,
    pub(super) slots: Slots,
    pub(super) log: Arc<Log>,
    pub(super) checkpointer: Checkpointer,
    pub(super) config: StoreConfig,
    pub(super) checkpoint_log_size: AtomicU64,
    pub(super) retain_bytes: AtomicU64,
    pub(super) needed_by_replicas: Mutex<NeededByReplicas>,
    pub(super) needed_by_psync_replicas: Mutex<NeededByReplicas>,
    pub(super) needed_by_sessions: Mutex<Option<Lsn>>,
    pub(super) needed_by_archive: Mutex<NeededByArchive>,
    /// The first LSN that a standby lacks, and `standby-backlog` in bytes.
    pub(super) needed_by_standby: Mutex<(Option<Lsn>, u64)>,
    /// Held during a checkpoint, and while the data are replaced: a checkpoint must not make slot snapshots
    /// of data that are being removed.
    pub(super) maintaining: LongMutex<()>,
    pub(super) last_checkpoint_at_ms: AtomicU64,
    pub(super) failed_checkpoints: AtomicU64,
    /// Number of keys that were loaded at startup, and number of records that were replayed then.
    pub(super) keys_at_start: u64,
    pub(super) changes_at_start: u64,
    /// The total number of changes at the time when the newest complete checkpoint began. The number includes
    /// the changes that were replayed at startup.
    pub(super) changes_at_checkpoint: AtomicU64,
    /// The pause after a checkpoint that failed.
    pub(super) checkpoint_pause: Mutex<CheckpointPause>,
    /// Whether writes wait for a checkpoint that frees disk space.
    pub(super) disk_decision: NewestDecision,
    pub(super) scrub: LongMutex<Scrub>,
    /// A copy of the scrub's stats for INFO, so that INFO does not wait for a step of the scrub.
    pub(super) scrub_stats: Mutex<ScrubStats>,
    /// Held while received records are written to the log, and until they are in the slots or noted as
    /// waiting.
    pub(super) receiving: LongMutex<Received>,
    /// Held while waiting records are applied. Taken after `maintaining` and before `receiving`.
    pub(super) applying: LongMutex<()>,
    /// The LSN of the first received record that is not applied yet. This is a part of the state in
    /// `receiving` that can be read without its lock.
    pub(super) unapplied_from: UnappliedFrom,
    /// Whether log and slots have the shard's complete data. The directory's header says it, too; this copy
    /// is read for every command.
    pub(super) state: SharedDataState,
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "store in {}", self.directory.root().display())
    }
}

impl Store {
    /// The node's slots.
    pub fn slots(&self) -> &Slots {
        &self.slots
    }

    /// The log of the node's shard.
    pub fn log(&self) -> &Arc<Log> {
        &self.log
    }

    /// The node's data directory.
    pub fn directory(&self) -> &Arc<DataDir> {
        &self.directory
    }

    /// The index of the slot snapshots.
    pub fn manifest(&self) -> &Arc<Manifest> {
        self.checkpointer.manifest()
    }

    /// The node's id.
    pub fn node_id(&self) -> NodeId {
        self.directory.identity().node
    }

    /// The shard to which the data belong.
    pub fn shard_id(&self) -> ShardId {
        self.directory.identity().shard
    }

    /// Locks slots for one command. `ids` must be ascending, without duplicates.
    pub fn lock<'a>(&'a self, ids: &[SlotId], now_ms: u64, scratch: &'a mut Scratch) -> LockedSlots<'a> {
        self.slots.lock(ids, now_ms, &self.log, scratch)
    }

    /// Locks slots for a script, which may lock more slots while it runs ([`LockedSlots::hold`]).
    pub fn lock_for_script<'a>(
        &'a self,
        ids: &[SlotId],
        now_ms: u64,
        scratch: &'a mut Scratch,
    ) -> LockedSlots<'a> {
        self.slots.lock_for_script(ids, now_ms, &self.log, scratch)
    }

    /// Locks a slot for the migration code ([`crate::migration`]).
    pub(crate) fn lock_moving<'a>(
        &'a self,
        id: SlotId,
        now_ms: u64,
        scratch: &'a mut Scratch,
    ) -> LockedSlots<'a> {
        self.slots.lock_moving(id, now_ms, &self.log, scratch)
    }

    /// Whether log and slot snapshots have the shard's complete data.
    pub fn is_complete(&self) -> bool {
        self.state.get() == DataState::Complete
    }

    /// Whether the slot snapshots were damaged at the start and have not been replaced yet
    /// ([`Store::open_damaged`]).
    pub fn is_damaged(&self) -> bool {
        self.state.get() == DataState::Damaged
    }

    /// Changes `checkpoint-log-size` and `wal-retain-size` (CONFIG SET).
    pub fn set_log_limits(&self, checkpoint_log_size: u64, retain_bytes: u64) {
        self.checkpoint_log_size.store(checkpoint_log_size, Ordering::Relaxed);
        self.retain_bytes.store(retain_bytes, Ordering::Relaxed);
    }

    /// Sets which part of the log the replicas still need.
    pub fn set_needed_by_replicas(&self, needed: NeededByReplicas) {
        *self.needed_by_replicas.lock() = needed;
    }

    /// Keeps the log from this LSN on, within `wal-retain-size`, because its session notes may be needed
    /// after an election.
    pub fn set_needed_by_sessions(&self, lsn: Lsn) {
        *self.needed_by_sessions.lock() = Some(lsn);
    }

    /// Sets which part of the log the psync replicas (Redis or Valkey servers that replicate this node) still
    /// need.
    pub fn set_needed_by_psync_replicas(&self, needed: NeededByReplicas) {
        *self.needed_by_psync_replicas.lock() = needed;
    }

    /// Sets the first LSN that the archive lacks, and the most bytes of log that are kept for the archive.
    pub fn set_needed_by_archive(&self, from: Option<Lsn>, backlog_bytes: u64) {
        let mut needed = self.needed_by_archive.lock();
        needed.from = from;
        needed.backlog_bytes = backlog_bytes;
    }

    /// Sets the first LSN that a standby lacks, and the most bytes of log that are kept for standbys.
    pub fn set_needed_by_standby(&self, from: Option<Lsn>, backlog_bytes: u64) {
        *self.needed_by_standby.lock() = (from, backlog_bytes);
    }

    /// All records that end at or below this LSN are applied to the slots. A master applies a record before
    /// it appends it. A replica appends first, but sets `unapplied_from` before it appends. This call never
    /// waits for the disk.
    pub fn applied_lsn(&self) -> Lsn {
        // Read the log's end first: if it includes unapplied records, `unapplied_from` has already been set.
        let end = self.log.end().lsn;
        end.min(self.unapplied_from.get())
    }

    /// Whether log and slots agree now: not while received records are being applied, or while the log is
    /// being truncated.
    #[cfg(feature = "simulation")]
    pub fn is_at_rest(&self) -> bool {
        self.receiving.try_lock().is_some_and(|received| received.waiting.is_empty())
    }

    /// Digest of all slots. Equal data have equal digests.
    pub fn digest(&self) -> u64 {
        SlotId::all().fold(0, |sum: u64, id| {
            sum.wrapping_add(self.slot_digest(id).rotate_left(u32::from(id.number()) % 64))
        })
    }

    /// Digest of one slot.
    pub fn slot_digest(&self, slot: SlotId) -> u64 {
        self.slots.with(slot, |slot| slot.digest())
    }

    /// Number of quarantined log tails and old logs.
    ///
    /// # Errors
    /// When the directory cannot be read.
    pub fn quarantine_count(&self) -> std::io::Result<usize> {
        let path = self.log.directory().join(QUARANTINE);
        if files::exists(&path)? { Ok(files::list(&path)?.len()) } else { Ok(0) }
    }

    /// The folders with quarantined data. Deleted values may stay there indefinitely.
    ///
    /// # Errors
    /// When a folder cannot be read.
    pub fn quarantined_folders(&self) -> std::io::Result<Vec<String>> {
        let mut folders = Vec::new();
        for path in [self.log.directory().join(QUARANTINE), self.directory().quarantine_dir()] {
            if files::exists(&path)? && !files::list(&path)?.is_empty() {
                folders.push(path.display().to_string());
            }
        }
        Ok(folders)
    }

    /// Limits the disk space of the data quarantined by truncations, full copies and repairs of segments.
    pub(super) fn limit_quarantine(&self) {
        if self.directory.fork_note().is_some() {
            return;
        }
        let folder = self.log.directory().join(QUARANTINE);
        if let Err(error) =
            quarantine_limit::keep_within(&folder, "", self.retain_bytes.load(Ordering::Relaxed))
        {
            tracing::warn!(folder = %folder.display(), %error, "the oldest quarantined data could not be removed");
        }
    }

    /// Fails when memory may be ahead of the log. Call it after reading the slots: a slot can hold an
    /// unlogged change only after the log has failed.
    pub(super) fn check_log(&self) -> Result<(), AppendError> {
        match self.log.health() {
            LogHealth::Poisoned(reason) => Err(AppendError::Poisoned(reason)),
            LogHealth::Good | LogHealth::NoSpace | LogHealth::Deleted => Ok(()),
        }
    }

    /// Bytes of log between two checkpoints: the configured size, or half the size of all snapshots if that
    /// is more. Random writes change nearly every slot, so a checkpoint rewrites nearly all snapshots. This
    /// minimum limits the rewriting to two bytes for each byte that is logged. A restart then reads the
    /// snapshots, a log of half their size, and whatever was logged during a checkpoint.
    pub(super) fn log_bytes_per_checkpoint(&self) -> u64 {
        self.checkpoint_log_size.load(Ordering::Relaxed).max(self.manifest().snapshot_bytes() / 2)
    }
}
