//! Truncates the log, and reloads the slots that contain changes from the removed tail.

use std::path::PathBuf;

use holdfast_ids::{Lsn, SlotId};

use super::data_state::DataState;
use super::replay;
use super::state::Store;
use crate::checkpoint::load::{self, LoadError};
use crate::checkpoint::manifest::{Manifest, ManifestError};
use crate::checkpoint::slot_snapshots::LoadIntoSlots;
use crate::data_dir::DataDirError;
use crate::log::{AppendError, ReadError};
use crate::platform::sabotage::{self, Switch};
use crate::platform::threads;
use crate::slots::ReplayError;

/// Why the log was not truncated, or the slots were not loaded again.
#[derive(Debug, thiserror::Error)]
pub enum RebuildError {
    /// Slot snapshots cover a part of the tail that was to be removed, or the log begins after the LSN of the
    /// truncation.
    #[error(
        "the log cannot be truncated at LSN {lsn}: slot snapshots hold changes up to LSN {snapshotted}, or the log begins later"
    )]
    Snapshotted {
        /// Where the log was to be truncated.
        lsn: Lsn,
        /// The newest LSN that the slot snapshots cover.
        snapshotted: Lsn,
    },
    /// The log ends before the LSN at which it was to be truncated.
    #[error("the log cannot be truncated at LSN {0}, because it ends before that LSN")]
    PastEnd(Lsn),
    /// The slot snapshots cannot be loaded.
    #[error(transparent)]
    Load(#[from] LoadError),
    /// Slot snapshots are lost.
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    /// The log cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The log cannot be truncated.
    #[error(transparent)]
    Append(#[from] AppendError),
    /// A record contradicts the slots' state.
    #[error(transparent)]
    Replay(#[from] ReplayError),
    /// The directory's header cannot be written.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// A thread could not be started.
    #[error("cannot start a thread to replay the log: {0}")]
    Thread(#[source] std::io::Error),
}

/// The newest LSN that any slot snapshot covers.
pub(super) fn newest_snapshotted(manifest: &Manifest) -> Lsn {
    let newest = manifest.rows().rows.values().map(|row| row.lsn).max().unwrap_or_default();
    newest.max(manifest.covered_lsn())
}

impl Store {
    /// Whether the log can be truncated at `lsn`: no slot snapshot covers a record after it.
    pub fn can_truncate_at(&self, lsn: Lsn) -> bool {
        lsn >= self.log.first_lsn() && newest_snapshotted(self.manifest()) <= lsn
    }

    /// Truncates the log at `lsn`, quarantines the tail in a directory of its own, and loads the slots again
    /// that the tail has changed. Returns that directory's path.
    ///
    /// # Errors
    /// When the log ends before `lsn`, snapshots cover a part of the tail, or the disk has no space to keep
    /// the tail; in these cases nothing was changed. Also when the snapshots or the log cannot be read or
    /// written; in that case the node must not serve clients.
    pub fn truncate_at(&self, lsn: Lsn) -> Result<PathBuf, RebuildError> {
        let _maintaining = self.maintaining.lock();
        if lsn > self.log.end().lsn {
            return Err(RebuildError::PastEnd(lsn));
        }
        // A checkpoint that ended just now may have made slot snapshots of the tail.
        if !self.can_truncate_at(lsn) && !sabotage::is_on(Switch::TruncatedBelowSlotSnapshots) {
            return Err(RebuildError::Snapshotted { lsn, snapshotted: newest_snapshotted(self.manifest()) });
        }
        let _applying = self.applying.lock();
        let mut received = self.receiving.lock();
        threads::yield_in_simulation();
        // Stop reads before the log changes. Otherwise a read could return a value from the removed tail, and
        // its reply would be sent as soon as the new master's records have reached the same LSN.
        self.slots.reload(|| {
            let kept = self.log.truncate_keeping_tail(lsn)?;
            // A waiting record may have been applied in part, which the slot's state does not reveal.
            let has_applied_all = self.is_complete() && received.waiting.is_empty();
            received.waiting.clear();
            self.limit_quarantine();
            threads::yield_in_simulation();
            if !has_applied_all {
                return self.load_all_again().map(|()| kept);
            }
            let cleared = self.slots.clear_beyond(lsn);
            // If a slot does not know where its records begin, the replay reads all log that no snapshot
            // covers.
            let from =
                cleared.iter().map(|(_, unsnapshotted_from)| unsnapshotted_from.unwrap_or_default()).min();
            let is_cleared = |id| cleared.binary_search_by_key(&id, |(id, _)| *id).is_ok();
            self.load_slots(&is_cleared, from.unwrap_or(lsn)).map(|()| kept)
        })
    }

    /// Applies the remaining received records before this node becomes master. If the slots do not fit the
    /// log, they are loaded again. Call this when nothing more can arrive.
    ///
    /// # Errors
    /// When the log cannot be written.
    ///
    /// # Panics
    /// When snapshots or log cannot be read, or contradict each other. Then the slots are of no use, and
    /// another node has to become master.
    pub fn apply_all(&self) -> Result<(), AppendError> {
        let Err(error) = self.apply_waiting() else { return Ok(()) };
        tracing::warn!(%error, "reloading all slots from the slot snapshots and the log: the data in memory do not match the log");
        let _maintaining = self.maintaining.lock();
        let _applying = self.applying.lock();
        let mut received = self.receiving.lock();
        self.log.write_up_to(self.log.end().lsn)?;
        if let Err(error) = self.rebuild() {
            panic!("the slots cannot be loaded again: {error}");
        }
        received.waiting.clear();
        Ok(())
    }

    /// Accepts outdated data (from before this node's last start) as the shard's data, because no better data
    /// exist. Returns `false` and does nothing if the data are not outdated.
    ///
    /// # Errors
    /// When slot snapshots or log cannot be read, or the header cannot be written. The node must not become
    /// master then.
    pub fn use_outdated(&self) -> Result<bool, RebuildError> {
        let is_outdated = || self.is_damaged() && self.directory.identity().outdated;
        // Check before locking, too, because a checkpoint may hold the lock for a long time.
        let Some(_maintaining) = is_outdated().then(|| self.maintaining.lock()).filter(|_| is_outdated())
        else {
            return Ok(false);
        };
        let _applying = self.applying.lock();
        let _received = self.receiving.lock();
        self.manifest().check_tally()?;
        self.rebuild()?;
        self.directory.accept_outdated()?;
        self.state.change(DataState::Damaged, DataState::Complete);
        Ok(true)
    }

    /// Empties the slots and loads them again from snapshots and log.
    ///
    /// # Errors
    /// When snapshots or log cannot be read. The node must not serve then.
    pub fn rebuild(&self) -> Result<(), RebuildError> {
        self.slots.reload(|| self.load_all_again())
    }

    fn load_all_again(&self) -> Result<(), RebuildError> {
        self.slots.clear();
        self.load_slots(&|_| true, Lsn::ZERO)
    }

    /// Loads empty slots from their snapshots and the log. The snapshots must cover all records of these
    /// slots before `from`.
    fn load_slots(&self, is_wanted: &dyn Fn(SlotId) -> bool, from: Lsn) -> Result<(), RebuildError> {
        load::load_some(self.manifest(), is_wanted, self.config.load_threads, &LoadIntoSlots(&self.slots))?;
        replay::on_threads(&self.slots, self.config.load_threads, |replay| {
            let range = from.max(self.manifest().covered_lsn())..self.log.positions().written_lsn();
            // If a record cannot be applied, `close` returns the error.
            let fed = self.log.for_each_record_of::<RebuildError>(is_wanted, range, &mut |record| {
                replay.push(record);
                Ok(())
            });
            replay.close().map_err(|(_, error)| error)?;
            fed
        })
        .map_err(RebuildError::Thread)??;
        self.slots.notify_replaced();
        Ok(())
    }
}
