//! Decides when checkpoints are made, and which part of the log is released afterwards.

use std::io;
use std::sync::atomic::Ordering;

use holdfast_ids::Lsn;

use super::checkpoint_source::Source;
use super::state::{CheckpointPause, Store};
use crate::checkpoint::pass::{PassError, PassReport};
use crate::log::LogHealth;
use crate::log::retention::{LogUsers, oldest_to_keep};
use crate::platform::{clock, files};

/// Maximum number of bytes of log that are kept for a full copy, per byte of data.
const COPY_LOG_PER_DATA: u64 = 4;

/// Stats of checkpoints for INFO.
#[derive(Clone, Copy, Debug, Default)]
pub struct CheckpointStats {
    /// A checkpoint is running.
    pub running: bool,
    /// How many checkpoints have failed since the last one that was completed.
    pub failed: u64,
    /// When the newest checkpoint was completed, wall clock, ms; the node's start when there was none.
    pub last_at_ms: u64,
    /// Duration of the newest checkpoint.
    pub last_took_ms: u64,
    /// Everything in the log below this LSN is in slot snapshots.
    pub covered_lsn: Lsn,
    /// Bytes of log that slot snapshots do not cover.
    pub log_bytes_since: u64,
    /// How many checkpoints were completed since the start.
    pub completed: u64,
    /// For how long the running checkpoint has run.
    pub running_ms: Option<u64>,
}

impl Store {
    /// Makes a checkpoint: snapshots of all slots that have changed. Then removes the log below them, except
    /// for what replicas need.
    ///
    /// # Errors
    /// When a checkpoint is running already, or something cannot be made durable. Nothing is removed from the
    /// log then.
    pub fn checkpoint(&self) -> Result<PassReport, PassError> {
        let _maintaining = self.maintaining.try_lock().ok_or(PassError::Running)?;
        if !self.is_complete() {
            return Err(PassError::Incomplete);
        }
        let is_full = self.log.health() == LogHealth::NoSpace;
        // The checkpoint will free space on the log's disk, so it may use the reserve that is kept for a full
        // disk.
        let lent = is_full.then(|| self.log.lend_reserve());
        if let Some(Err(error)) = &lent {
            tracing::warn!(%error, "the reserve of disk space could not be used for a checkpoint");
        }
        let changes = self.changes();
        let source = Source::new(self);
        let result = self.checkpointer.run(&source);
        drop(lent);
        match result {
            Err(PassError::LogNotSafe { .. }) if source.has_met_failover() => {
                return Err(PassError::MasterChanges);
            }
            Ok(_) => self.failed_checkpoints.store(0, Ordering::Relaxed),
            Err(_) => _ = self.failed_checkpoints.fetch_add(1, Ordering::Relaxed),
        }
        self.pause_checkpoints(result.is_err());
        if result.is_err() {
            self.decide_on_writes_anew();
        }
        let report = result?;
        self.changes_at_checkpoint.store(changes, Ordering::Relaxed);
        self.last_checkpoint_at_ms.store(clock::wall_clock_ms(), Ordering::Relaxed);
        let horizon = self.oldest_to_keep(report.covered_lsn);
        match self.log.release_below(horizon) {
            Ok(released) => tracing::info!(
                slots = report.slots,
                keys = report.keys,
                bytes = report.bytes,
                took_ms = report.took_ms,
                covered_lsn = report.covered_lsn.0,
                released_segments = released,
                "checkpoint complete"
            ),
            Err(error) => tracing::warn!(%error, "segments that are no longer needed could not be removed"),
        }
        self.decide_on_writes_anew();
        Ok(report)
    }

    /// Removes the log below `covered`, except for what replicas need, while a checkpoint still runs.
    pub(super) fn release_log(&self, covered: Lsn) {
        if let Err(error) = self.log.release_below(self.oldest_to_keep(covered)) {
            tracing::warn!(%error, "segments that are no longer needed could not be removed");
        }
    }

    /// Sets the pause before the next checkpoint. After each failure the pause doubles, from 5 s up to 5
    /// minutes, because without free space the next checkpoint would fail again at once.
    fn pause_checkpoints(&self, has_failed: bool) {
        const PAUSE_MS: std::ops::RangeInclusive<u64> = 5000..=300_000;
        let mut pause = self.checkpoint_pause.lock();
        let length_ms =
            if has_failed { (pause.length_ms * 2).clamp(*PAUSE_MS.start(), *PAUSE_MS.end()) } else { 0 };
        let is_full = self.log.health() == LogHealth::NoSpace;
        *pause = CheckpointPause { length_ms, until_ms: clock::monotonic_ms() + length_ms, is_full };
    }

    /// Whether the pause after a failed checkpoint is still in effect. It ends early if the disk has become
    /// full meanwhile, because only a checkpoint can free log space.
    fn is_pausing(&self) -> bool {
        let pause = self.checkpoint_pause.lock();
        let is_news = !pause.is_full && self.log.health() == LogHealth::NoSpace;
        clock::monotonic_ms() < pause.until_ms && !is_news
    }

    /// Whether the newest checkpoint has failed, and the next one is not due yet.
    pub(super) fn has_checkpoint_failed(&self) -> bool {
        clock::monotonic_ms() < self.checkpoint_pause.lock().until_ms
    }

    /// Whether automatic checkpoints are enabled.
    pub(super) fn has_checkpoints(&self) -> bool {
        self.checkpoint_log_size.load(Ordering::Relaxed) > 0
    }

    /// Makes checkpoints, including the running one, work at full speed instead of giving way to commands,
    /// because the node is stopping.
    pub fn run_checkpoints_at_full_speed(&self) {
        self.checkpointer.pace().run_at_full_speed();
    }

    /// Removes the part of the log that was kept only for the archive or a standby, if they have received it
    /// by now or the disk is running out of space. Call this every second, on a thread that may block.
    pub fn release_archived_log(&self) {
        let Some(_maintaining) = self.maintaining.try_lock() else { return };
        let below = self.needed_by_archive.lock().only_user_below.min(self.manifest().covered_lsn());
        if self.is_complete() && self.log.first_lsn() < below {
            self.release_log(below);
        }
    }

    /// The first LSN that the archive lacks, and how many bytes are kept for it at most. That is less than
    /// `archive-backlog` when the disk is needed for the log and the slot snapshots of the next two
    /// checkpoints.
    pub fn kept_for_archive(&self) -> (Option<Lsn>, u64) {
        let needed = *self.needed_by_archive.lock();
        self.within_disk(needed.from, needed.backlog_bytes)
    }

    /// As [`Self::kept_for_archive`], for standbys and `standby-backlog`.
    pub fn kept_for_standby(&self) -> (Option<Lsn>, u64) {
        let (from, backlog_bytes) = *self.needed_by_standby.lock();
        self.within_disk(from, backlog_bytes)
    }

    fn within_disk(&self, from: Option<Lsn>, backlog_bytes: u64) -> (Option<Lsn>, u64) {
        if from.is_none() || self.is_disk_short() {
            return (from, 0);
        }
        let wanted =
            2 * (self.slots.data_bytes() + self.log_bytes_per_checkpoint() + 2 * self.log.segment_size());
        let held = self.log.positions().written_lsn().since(self.log.first_lsn());
        // A disk that cannot report its free space has another problem, which the next write will report.
        let free = files::free_bytes(self.log.directory()).unwrap_or(u64::MAX);
        (from, backlog_bytes.min(held.saturating_add(free).saturating_sub(wanted)))
    }

    pub(super) fn oldest_to_keep(&self, checkpoint_lsn: Lsn) -> Lsn {
        let needed = *self.needed_by_replicas.lock();
        let both = [needed, *self.needed_by_psync_replicas.lock()];
        // On a full disk, retain no log for lagging replicas: they can fall back to a full copy, but this
        // node has no other way to free space.
        let is_full = self.log.health() == LogHealth::NoSpace;
        let retain_bytes = if is_full { 0 } else { self.retain_bytes.load(Ordering::Relaxed) };
        let mut users = LogUsers {
            checkpoint_lsn,
            copies: both.iter().filter_map(|needed| needed.for_full_copy).collect(),
            copy_bytes: retain_bytes.saturating_add(COPY_LOG_PER_DATA * self.slots.data_bytes()),
            lagging_replicas: both.iter().filter_map(|needed| needed.for_lagging_replicas).collect(),
            end_lsn: self.log.positions().written_lsn(),
            retain_bytes,
            ..LogUsers::default()
        };
        // The log for sessions must not take the space that writes and the next checkpoints need.
        let for_sessions = *self.needed_by_sessions.lock();
        let (for_sessions, bytes) = self.within_disk(for_sessions, retain_bytes);
        let oldest_allowed = Lsn(users.end_lsn.0.saturating_sub(bytes));
        users.lagging_replicas.extend(for_sessions.map(|lsn| lsn.max(oldest_allowed)));
        self.needed_by_archive.lock().only_user_below = oldest_to_keep(&users);
        (users.archive, users.archive_bytes) = self.kept_for_archive();
        (users.standby, users.standby_bytes) = self.kept_for_standby();
        let oldest = oldest_to_keep(&users);
        if let Some(copied_from) = needed.for_full_copy
            && copied_from < oldest
        {
            tracing::warn!(
                from_lsn = copied_from.0,
                oldest_lsn = oldest.0,
                "no longer retaining the log for a slow full copy to a replica: the log written since the copy began is several \
                 times as large as the data. The copy has to start again"
            );
        }
        oldest
    }

    /// Whether another checkpoint is due: the log has grown enough since the last checkpoint, the last
    /// checkpoint has failed, or the disk is full. Never due while a master's data are being copied, or while
    /// nothing is committed because the master is not known: a checkpoint is neither possible nor needed
    /// then.
    pub fn checkpoint_is_due(&self) -> bool {
        let configured = self.checkpoint_log_size.load(Ordering::Relaxed);
        let log_bytes = || self.checkpoint_stats().log_bytes_since;
        self.has_checkpoints()
            && self.is_complete()
            && self.log.positions().committed_lsn() > self.manifest().covered_lsn()
            && !self.checkpointer.progress().is_running()
            && !self.is_pausing()
            && (self.is_disk_short()
                || self.failed_checkpoints.load(Ordering::Relaxed) > 0
                || log_bytes() > configured && log_bytes() > self.log_bytes_per_checkpoint())
    }

    /// Free bytes on the log's disk, and how many of them the next checkpoint needs if it has to write slot
    /// snapshots of all data.
    ///
    /// # Errors
    /// When the operating system does not say how much is free.
    pub fn disk_space(&self) -> io::Result<(u64, u64)> {
        let free_bytes = files::free_bytes(self.log.directory())?;
        Ok((free_bytes, self.slots.data_bytes() + self.bytes_kept_for_log()))
    }

    /// Bytes that a checkpoint leaves free for the log's next segment: the size of all slot snapshots, or of
    /// the segment, whichever is less.
    pub(super) fn bytes_kept_for_log(&self) -> u64 {
        self.log.segment_size().min(self.slots.data_bytes() + (1 << 20))
    }

    fn changes(&self) -> u64 {
        self.changes_at_start + self.log.stats().changes
    }

    /// Number of records with changes since the newest complete checkpoint began.
    pub fn changes_since_checkpoint(&self) -> u64 {
        let snapshotted = self.changes_at_checkpoint.load(Ordering::Relaxed);
        self.changes().saturating_sub(snapshotted)
    }

    /// Number of keys that slot snapshots and log brought back at the start.
    pub fn keys_at_start(&self) -> u64 {
        self.keys_at_start
    }

    /// Stats of checkpoints for INFO.
    pub fn checkpoint_stats(&self) -> CheckpointStats {
        let progress = self.checkpointer.progress();
        let covered_lsn = self.manifest().covered_lsn();
        CheckpointStats {
            running: progress.is_running(),
            failed: self.failed_checkpoints.load(Ordering::Relaxed),
            last_at_ms: self.last_checkpoint_at_ms.load(Ordering::Relaxed),
            last_took_ms: progress.last_took_ms(),
            covered_lsn,
            log_bytes_since: self.log.positions().written_lsn().since(covered_lsn),
            completed: progress.passes().0,
            running_ms: progress.running_ms(),
        }
    }
}

#[cfg(test)]
mod tests {
    use holdfast_ids::SlotId;

    use super::super::StoreConfig;
    use super::*;
    use crate::mutation::{Expiry, Mutation};
    use crate::slots::Scratch;

    #[test]
    fn the_log_for_sessions_is_kept_unless_it_exceeds_the_retained_size_or_the_disk() {
        let directory = tempfile::tempdir().unwrap();
        let mut config = StoreConfig { load_threads: 1, ..StoreConfig::default() };
        config.log.segment_size = 1 << 20;
        let store = Store::open(directory.path(), config).unwrap().0;
        let mut scratch = Scratch::default();
        let mut data = store.lock(&[SlotId::from_key(b"key")], clock::wall_clock_ms(), &mut scratch);
        let (key, value) = (b"key"[..].into(), vec![1; 5000].into());
        data.mutate(&Mutation::SetString { key, value, expiry: Expiry::Clear }).unwrap();
        let end = data.commit().unwrap();
        store.log().write_up_to(end).unwrap();

        assert_eq!(store.oldest_to_keep(end), end);
        store.set_needed_by_sessions(Lsn(100));
        assert_eq!(store.oldest_to_keep(end), Lsn(100));
        store.retain_bytes.store(1000, Ordering::Relaxed);
        assert!(store.oldest_to_keep(end) >= Lsn(end.0 - 1000));
        // No disk has room for the next two checkpoints of this size.
        store.retain_bytes.store(1 << 20, Ordering::Relaxed);
        store.checkpoint_log_size.store(1 << 60, Ordering::Relaxed);
        assert_eq!(store.oldest_to_keep(end), end);
    }
}
