//! The checkpoint pass: stores a slot snapshot of each dirty slot, and determines up to which LSN the
//! snapshots cover the log.
//!
//! For each snapshot file, the steps on disk happen in this order: the file is written and synced, the log
//! becomes durable and committed as far as any snapshot in the file reaches, the file gets its final name,
//! and the manifest becomes durable. After the last file, the covered LSN is durably raised in the
//! directory's header. Only then may the caller remove the log below that LSN.
//!
//! **What is covered.** Let H be the end of the log that had been applied to the slots when the pass began.
//! There are three kinds of slots:
//! * If a slot was clean when the pass began, an older snapshot contains all its records below H.
//! * If a slot was dirty when the pass began, this pass makes its snapshot later, so the new snapshot
//!   contains all its records below H.
//! * If a slot became dirty after the pass began, its snapshot lacks only records at or above H.
//!
//! So every record below H is in a snapshot. H becomes the covered LSN once the log is durable and committed
//! up to H. Without this wait, a truncation of the log could remove records that count as covered. The
//! covered LSN never decreases, and a failed pass leaves it unchanged.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use holdfast_ids::{Lsn, SlotId};

use crate::checkpoint::manifest::{Manifest, ManifestError};
use crate::checkpoint::pace::{Pace, PassRate, PassThrottle};
use crate::checkpoint::rewrite;
use crate::checkpoint::slot_snapshot_files::{SlotSnapshotFileError, SlotSnapshotFileWriter};
use crate::checkpoint::slot_snapshot_format::{Compression, SlotSnapshotBuilder};
use crate::node_state::{SlotSnapshotOf, SlotSnapshotRow};
use crate::platform::clock;
use crate::platform::sabotage::{self, Switch};

/// Compresses and stores the part of an unfinished slot snapshot that exists so far, so that no snapshot has
/// to be in memory as a whole.
pub type StoreChunks<'s> = &'s mut dyn FnMut(&mut SlotSnapshotBuilder) -> Result<(), SlotSnapshotFileError>;

/// Provides the snapshots for a pass. Implemented by the owner of slots and log.
pub trait SlotSource {
    /// The LSN up to which the log has been applied to the slots: the slots contain the changes of every
    /// record that ends at or below this LSN.
    fn applied_lsn(&self) -> Lsn;

    /// Returns how many bytes were added to the log since it ended at `since`, and the maximum that may be
    /// added while a pass runs. When the log grows faster than that allows, the pass no longer pauses for
    /// commands.
    fn log_growth(&self, _since: Lsn) -> (u64, u64) {
        (0, u64::MAX)
    }

    /// The slots with records that no snapshot covers, in the order in which they get snapshots. Called once,
    /// after [`Self::applied_lsn`].
    fn dirty_slots(&self) -> Vec<SlotId>;

    /// Returns a number of bytes if the disk is full. The checkpoint then works in stages: each time it has
    /// written this many bytes of slot snapshots, the part of the log that they cover is released.
    fn stage_bytes(&self) -> Option<u64> {
        None
    }

    /// The LSN up to which snapshots cover all records, given that the `_missing` slots have no new snapshot
    /// yet. Records after the log's end at the start of the pass are not considered.
    fn covered_without(&self, _missing: &[SlotId]) -> Lsn {
        Lsn::ZERO
    }

    /// Called during the pass when every record below `covered` is in a slot snapshot, durably.
    fn on_covered(&self, _covered: Lsn) {}

    /// Begins the slot's snapshot, and pushes the slot's keys as of that point in time, under the slot's
    /// lock. A large slot is copied in steps that each hold the lock for a short time, with a call of `store`
    /// between the steps. The stamp's LSN is the end of the slot's newest record, or of the group to which
    /// that record belongs. The snapshot may be restarted several times; only the last attempt is kept.
    ///
    /// # Errors
    /// When `store` fails.
    fn copy_slot(
        &self,
        slot: SlotId,
        snapshot: &mut SlotSnapshotBuilder,
        store: StoreChunks<'_>,
    ) -> Result<(), SlotSnapshotFileError>;

    /// Checks that the disk has space for more slot snapshots; called before each snapshot.
    ///
    /// # Errors
    /// When there is no space to spare, because the log needs the remaining space. The error gives the
    /// reason.
    fn has_disk_space(&self) -> Result<(), String> {
        Ok(())
    }

    /// Waits until the log is durable and committed up to `lsn`.
    ///
    /// # Errors
    /// When the log will never be durable and committed that far. The pass then ends, and the slot snapshots
    /// that it stored before stay valid.
    fn wait_until_safe(&self, lsn: Lsn) -> Result<(), String>;

    /// Called when the slot's snapshot is durable.
    fn on_snapshotted(&self, slot: SlotId, row: &SlotSnapshotRow);
}

/// Settings of a pass.
#[derive(Clone, Copy, Debug)]
pub struct PassSettings {
    /// Once a file has reached this size in bytes, the next slot snapshot goes into a new file.
    pub file_size: u64,
    /// Whether slot snapshots are compressed.
    pub compression: Compression,
}

impl Default for PassSettings {
    fn default() -> Self {
        Self { file_size: 256 << 20, compression: Compression::Lz4 }
    }
}

/// Why a pass ended early. The log must be kept then; the next pass begins with the slots that are still
/// dirty.
#[derive(Debug, thiserror::Error)]
pub enum PassError {
    /// Another pass is running.
    #[error("a checkpoint is in progress already")]
    Running,
    /// A copy of the master's data is not complete.
    #[error("cannot take a checkpoint while the data are being copied from the master")]
    Incomplete,
    /// A slot snapshot file could not be written.
    #[error(transparent)]
    File(#[from] SlotSnapshotFileError),
    /// The disk has no space to spare.
    #[error("no room for slot snapshots: {0}")]
    NoDiskSpace(String),
    /// The manifest could not be made durable.
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    /// The log will not become durable and committed as far as the slot snapshots reach.
    #[error("checkpoint aborted: the log up to LSN {lsn} could not be synced and committed: {reason}")]
    LogNotSafe {
        /// The LSN up to which the log has to be durable and committed.
        lsn: Lsn,
        /// Why the log will not get that far.
        reason: String,
    },
    /// The shard is electing a master, or has a new one. Nothing is wrong with this node.
    #[error("checkpoint aborted: the shard's master is changing")]
    MasterChanges,
}

/// The result of a pass.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct PassReport {
    /// Every record of the log below this LSN is in a slot snapshot, so the log below may be removed.
    pub covered_lsn: Lsn,
    /// Number of slots that were snapshotted.
    pub slots: u64,
    /// Number of keys in these slot snapshots.
    pub keys: u64,
    /// Bytes of these slot snapshots.
    pub bytes: u64,
    /// Number of files with these slot snapshots.
    pub files: u64,
    /// Number of files with mostly outdated slot snapshots, whose current snapshots were moved to other
    /// files.
    pub rewritten_files: u64,
    /// Duration of the pass.
    pub took_ms: u64,
}

/// Stats for INFO. Each value is correct by itself, but the values may be from different points in time.
#[derive(Default, Debug)]
pub struct PassProgress {
    running: AtomicBool,
    slots_total: AtomicU64,
    slots_done: AtomicU64,
    passes_done: AtomicU64,
    passes_failed: AtomicU64,
    last_took_ms: AtomicU64,
    /// When the running or newest pass began, on the monotonic clock.
    began_ms: AtomicU64,
}

impl PassProgress {
    /// Whether a pass is running.
    pub fn is_running(&self) -> bool {
        self.running.load(Ordering::Relaxed)
    }

    /// For how long the running pass has run.
    pub fn running_ms(&self) -> Option<u64> {
        self.is_running().then(|| clock::monotonic_ms().saturating_sub(self.began_ms.load(Ordering::Relaxed)))
    }

    /// Number of slots that the running or newest pass has to snapshot, and number of those it has
    /// snapshotted.
    pub fn slots(&self) -> (u64, u64) {
        (self.slots_total.load(Ordering::Relaxed), self.slots_done.load(Ordering::Relaxed))
    }

    /// Number of passes since the start that succeeded, and that failed.
    pub fn passes(&self) -> (u64, u64) {
        (self.passes_done.load(Ordering::Relaxed), self.passes_failed.load(Ordering::Relaxed))
    }

    /// Duration of the newest pass in milliseconds.
    pub fn last_took_ms(&self) -> u64 {
        self.last_took_ms.load(Ordering::Relaxed)
    }
}

/// Runs passes over a manifest, one at a time.
pub struct Checkpointer {
    manifest: Arc<Manifest>,
    settings: PassSettings,
    progress: PassProgress,
    pace: Pace,
}

/// Marks the pass as ended when it is dropped, so that another one may start.
struct Running<'a>(&'a PassProgress);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.running.store(false, Ordering::Release);
    }
}

impl Checkpointer {
    /// A checkpointer that adds its slot snapshots to `manifest`.
    pub fn new(manifest: Arc<Manifest>, settings: PassSettings) -> Self {
        Self { manifest, settings, progress: PassProgress::default(), pace: Pace::default() }
    }

    /// The manifest to which this checkpointer adds the slot snapshots.
    pub fn manifest(&self) -> &Arc<Manifest> {
        &self.manifest
    }

    /// Once a file has reached this size in bytes, the next slot snapshot goes into a new file.
    pub(crate) fn file_size(&self) -> u64 {
        self.settings.file_size
    }

    /// The setting that controls whether checkpoint passes pause for commands.
    pub fn pace(&self) -> &Pace {
        &self.pace
    }

    /// Stats of the running or newest pass.
    pub fn progress(&self) -> &PassProgress {
        &self.progress
    }

    /// Stores a snapshot of every slot that is dirty now, then rewrites files of which little is still in
    /// use. This may take long: call it on a thread of its own.
    ///
    /// # Errors
    /// When a pass is running already, or the snapshots, the manifest or the log cannot be made durable. No
    /// log may be removed then.
    pub fn run(&self, source: &impl SlotSource) -> Result<PassReport, PassError> {
        if self.progress.running.swap(true, Ordering::Acquire) {
            return Err(PassError::Running);
        }
        let running = Running(&self.progress);
        let began = clock::monotonic_ms();
        self.progress.began_ms.store(began, Ordering::Relaxed);
        let outcome = self.pass(source);
        let took_ms = clock::monotonic_ms().saturating_sub(began);
        self.progress.last_took_ms.store(took_ms, Ordering::Relaxed);
        match &outcome {
            Ok(_) => &self.progress.passes_done,
            Err(_) => &self.progress.passes_failed,
        }
        .fetch_add(1, Ordering::Relaxed);
        drop(running);
        outcome.map(|report| PassReport { took_ms, ..report })
    }

    fn pass(&self, source: &impl SlotSource) -> Result<PassReport, PassError> {
        let horizon = source.applied_lsn();
        // Wait for the log before writing anything, because the slot snapshots are useless if the log does
        // not become durable and committed.
        wait(source, horizon)?;
        let dirty = source.dirty_slots();
        let progress = &self.progress;
        progress.slots_total.store(dirty.len() as u64, Ordering::Relaxed);
        progress.slots_done.store(0, Ordering::Relaxed);

        let mut report = PassReport::default();
        let mut builder = SlotSnapshotBuilder::new(self.settings.compression);
        let mut open: Option<OpenFile> = None;
        let mut throttle = PassThrottle::new(&self.pace);
        let rate = |slots: u64| {
            let (log_growth, log_growth_max) = source.log_growth(horizon);
            PassRate { slots: (slots, progress.slots().0), log_growth, log_growth_max }
        };
        let stage_bytes = source.stage_bytes();
        let file_size = stage_bytes.unwrap_or(u64::MAX).min(self.settings.file_size);
        for (index, &slot) in dirty.iter().enumerate() {
            source.has_disk_space().map_err(PassError::NoDiskSpace)?;
            let file = match &mut open {
                Some(file) => file,
                None => open.insert(OpenFile::new(self.manifest.create_file()?)),
            };
            let begins_at = file.writer.len();
            source.copy_slot(slot, &mut builder, &mut |snapshot| {
                throttle.rest_if_due(|| rate(report.slots));
                file.store(snapshot, begins_at)
            })?;
            let (stamp, rest, size) = builder.finish();
            assert_eq!(
                stamp.of(),
                SlotSnapshotOf::Slot(slot),
                "a snapshot of another slot than was asked for"
            );
            let row = file.writer.append_rest(stamp, begins_at, rest, size)?;
            file.add_row(stamp.of(), row);
            file.highest_lsn = file.highest_lsn.max(stamp.lsn);
            report.slots += 1;
            report.keys += size.keys;
            report.bytes += size.stored_bytes;
            progress.slots_done.store(report.slots, Ordering::Relaxed);
            throttle.rest_if_due(|| rate(report.slots));
            if file.writer.len() >= file_size
                && let Some(full) = open.take()
            {
                self.finish(full, source, &mut || throttle.rest_if_due(|| rate(report.slots)))?;
                report.files += 1;
                if stage_bytes.is_some() {
                    let covered = horizon.min(source.covered_without(&dirty[index + 1..]));
                    self.manifest.raise_covered_lsn(covered)?;
                    source.on_covered(self.manifest.covered_lsn());
                } else {
                    // Update the header's tally (its summary of the snapshots) now. Otherwise the new slot
                    // snapshots could make up for a lost older file in the sum, and hide the loss.
                    self.manifest.note_tally()?;
                }
            }
        }
        if let Some(last) = open.take() {
            self.finish(last, source, &mut || throttle.rest_if_due(|| rate(report.slots)))?;
            report.files += 1;
        }
        let covered = if sabotage::is_on(Switch::CoveredPastDirty) { source.applied_lsn() } else { horizon };
        wait(source, covered)?;
        self.manifest.raise_covered_lsn(covered)?;
        report.covered_lsn = self.manifest.covered_lsn();
        assert!(report.covered_lsn >= horizon, "the covered LSN has decreased");
        match rewrite::run(&self.manifest, self.settings.file_size) {
            Ok(files) => report.rewritten_files = files,
            // A failure costs only disk space. All slot snapshots exist, so the log below them may be removed
            // nevertheless.
            Err(error) => tracing::warn!(
                %error,
                "mostly unused slot snapshot files could not be compacted; the next checkpoint tries again"
            ),
        }
        Ok(report)
    }

    /// Syncs the slot snapshot file, waits until the log is safe, gives the file its final name, and adds its
    /// rows to the manifest. The rows are written in portions, because writing all of them at once took so
    /// much memory and time that clients noticed it.
    fn finish(
        &self,
        mut file: OpenFile,
        source: &impl SlotSource,
        rest: &mut dyn FnMut(),
    ) -> Result<(), PassError> {
        file.writer.sync()?;
        wait(source, file.highest_lsn)?;
        let number = file.writer.number();
        file.writer.publish()?;
        for rows in &file.rows {
            self.manifest.commit(rows, number)?;
            for (of, row) in rows {
                let SlotSnapshotOf::Slot(slot) = of;
                source.on_snapshotted(*slot, row);
            }
            rest();
        }
        Ok(())
    }
}

fn wait(source: &impl SlotSource, lsn: Lsn) -> Result<(), PassError> {
    source.wait_until_safe(lsn).map_err(|reason| PassError::LogNotSafe { lsn, reason })
}

/// Number of rows that are written together.
const ROWS_AT_ONCE: usize = 2048;

struct OpenFile {
    writer: SlotSnapshotFileWriter,
    /// The rows of the slot snapshots in this file, in portions of [`ROWS_AT_ONCE`].
    rows: Vec<Vec<(SlotSnapshotOf, SlotSnapshotRow)>>,
    highest_lsn: Lsn,
}

impl OpenFile {
    fn new(writer: SlotSnapshotFileWriter) -> Self {
        Self { writer, rows: Vec::new(), highest_lsn: Lsn::ZERO }
    }

    /// Adds the row of a slot snapshot in this file.
    fn add_row(&mut self, of: SlotSnapshotOf, row: SlotSnapshotRow) {
        // Most simulated runs use few slots, but should also test writing the rows in several batches. Only
        // the first batches are small, because each batch requires iterating over all rows.
        let portion = if cfg!(feature = "simulation") && self.rows.len() < 16 { 8 } else { ROWS_AT_ONCE };
        match self.rows.last_mut() {
            Some(rows) if rows.len() < portion => rows.push((of, row)),
            _ => {
                let mut rows = Vec::with_capacity(portion);
                rows.push((of, row));
                self.rows.push(rows);
            }
        }
    }

    /// Stores the existing part of the slot snapshot that begins at `begins_at`.
    fn store(
        &mut self,
        snapshot: &mut SlotSnapshotBuilder,
        begins_at: u64,
    ) -> Result<(), SlotSnapshotFileError> {
        snapshot.pack();
        let (is_first, chunks) = snapshot.take_chunks();
        if is_first {
            // The slot snapshot was restarted, so the part that was stored before is invalid.
            self.writer.truncate(begins_at);
        }
        self.writer.append(&chunks)
    }
}

#[cfg(test)]
mod tests;
