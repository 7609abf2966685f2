//! Tracks whether the log accepts records. The log recovers from a full disk, but after certain other errors
//! it accepts no more records.

use std::io;
use std::sync::atomic::Ordering;

use holdfast_ids::Cause;

use super::error::{AppendError, LogHealth};
use super::long_group::SpaceClaim;
use super::reserve::{LentReserve, is_full};
use super::state::Log;
use crate::platform::files;

/// Values of [`Log`]'s field `health`.
pub(super) const GOOD: u8 = 0;
pub(super) const NO_SPACE: u8 = 1;
pub(super) const POISONED: u8 = 2;
const DELETED: u8 = 3;

impl Log {
    /// Whether the log accepts records.
    #[inline]
    pub fn health(&self) -> LogHealth {
        match self.health.load(Ordering::Acquire) {
            GOOD => LogHealth::Good,
            NO_SPACE => LogHealth::NoSpace,
            _ => self.poisoned(),
        }
    }

    #[cold]
    fn poisoned(&self) -> LogHealth {
        if self.is_poisoned() { LogHealth::Poisoned(self.failure.lock().clone()) } else { LogHealth::Deleted }
    }

    /// The segments with their open files, oldest first. The last is the active one.
    pub(crate) fn open_segments(&self) -> Vec<super::segment::SealedSegment> {
        let writer = self.writer.lock();
        writer.sealed.iter().cloned().chain([writer.active.as_sealed()]).collect()
    }

    /// Whether something other than the log has truncated the active segment's file. Later writes extend the
    /// file again and leave a hole, so the only sign of the truncation is that the space reserved after the
    /// records is missing.
    pub(crate) fn is_active_segment_cut(&self) -> io::Result<bool> {
        let (file, reserved) = {
            let active = &self.writer.lock().active;
            (active.file.clone(), active.reserved)
        };
        Ok(file.len()? < reserved)
    }

    /// Refuses all further writes because the file or directory `missing` has been deleted. Without it, a
    /// restart could not find these writes.
    pub fn note_deleted(&self, missing: &std::path::Path) {
        let next = |health| matches!(health, GOOD | NO_SPACE).then_some(DELETED);
        if self.health.try_update(Ordering::AcqRel, Ordering::Acquire, next).is_ok() {
            tracing::error!(cause = %Cause::FilesDeleted, missing = %missing.display(), "this node's files were deleted. DO NOT stop it before another node or a backup has its data");
        }
    }

    /// Whether the log has failed permanently, that is, until a restart.
    pub fn is_poisoned(&self) -> bool {
        self.health.load(Ordering::Acquire) == POISONED
    }

    /// Leaves the full-disk state if there is enough free space for the log's reserve and for more writes. A
    /// log that has failed permanently stays failed.
    pub(super) fn accept_writes_if_space(&self) {
        if self.health.load(Ordering::Acquire) != NO_SPACE
            || !self.complete_reserve()
            || !self.has_enough_free_space()
        {
            return;
        }
        if self.health.compare_exchange(NO_SPACE, GOOD, Ordering::AcqRel, Ordering::Acquire).is_ok() {
            tracing::info!("the log's disk has space again; writes are accepted");
        }
    }

    /// Retries writing the records that could not be written because the disk was full. If necessary, frees
    /// the reserved space and the spare segments first. Returns whether the log accepts records again. If no
    /// records were waiting, only the next write can show whether there is space.
    pub(super) fn retry_after_full_disk(&self) -> bool {
        let end = self.end().lsn;
        let mut is_written = self.write_up_to(end).is_ok();
        if !is_written && self.reserve.release().is_ok() {
            is_written = self.write_up_to(end).is_ok();
        }
        // One large value may need more than the reserve, so free everything that the log can do without.
        if !is_written && (self.remove_prepared() | self.remove_spares()) {
            is_written = self.write_up_to(end).is_ok();
        }
        if is_written {
            self.accept_writes_if_space();
        }
        if is_written && self.health.load(Ordering::Acquire) == NO_SPACE && self.remove_spares() {
            self.accept_writes_if_space();
        }
        is_written && self.health.load(Ordering::Acquire) == GOOD
    }

    /// Removes the spares (released segments kept for reuse), which are the first files to be deleted when
    /// the disk is full. Returns whether there were any.
    fn remove_spares(&self) -> bool {
        let spares = std::mem::take(&mut self.writer.lock().spares);
        for spare in &spares {
            if let Err(error) = files::remove_file(spare) {
                tracing::warn!(%error, "an old log segment that was kept for reuse could not be removed; \
                 the next start removes it");
            }
        }
        !spares.is_empty()
    }

    /// Removes the spares (released segments kept for reuse) and the file prepared as the next segment. These
    /// files may still contain data of released segments.
    pub(crate) fn remove_recycled(&self) {
        self.remove_spares();
        self.remove_prepared();
    }

    /// The released segments that are kept to be overwritten.
    pub(crate) fn spares(&self) -> Vec<std::path::PathBuf> {
        self.writer.lock().spares.clone()
    }

    /// Removes the segment that was prepared as the next one. Returns whether there was one.
    fn remove_prepared(&self) -> bool {
        let mut writer = self.writer.lock();
        let is_there = writer.prepared.is_some();
        if let Err(error) = Self::drop_prepared(&mut writer) {
            tracing::warn!(%error, "an empty log segment that was created in advance could not be \
             removed; the next start removes it");
        }
        is_there
    }

    /// Whether the disk has space for a change of this many bytes. Small changes always fit, because of the
    /// log's reserve. A larger change must fit in addition to the records that wait to be written.
    #[inline]
    pub fn has_space_for(&self, bytes: u64) -> bool {
        bytes <= self.reserve.bytes() / 2 || {
            let waiting = self.end().lsn.0.saturating_sub(self.positions().written_lsn().0);
            files::free_bytes(&self.directory).map_or(true, |free_bytes| free_bytes >= waiting + bytes)
        }
    }

    /// As [`Self::has_space_for`], but also reserves the space: no other command can claim it until the
    /// returned value is dropped.
    pub(crate) fn claim_space(&self, bytes: u64) -> Option<SpaceClaim> {
        let of_others = self.claimed_bytes.fetch_add(bytes, Ordering::AcqRel);
        let claim = SpaceClaim { all: self.claimed_bytes.clone(), bytes };
        (bytes <= self.reserve.bytes() / 2 || self.has_space_for(of_others + bytes)).then_some(claim)
    }

    /// Treats the disk as full until it has `bytes` of free space, because a checkpoint needs that space
    /// before old log segments can be deleted. Passing 0 removes this requirement.
    pub(crate) fn refuse_until_free(&self, bytes: u64) {
        self.wanted_free_bytes.store(bytes, Ordering::Relaxed);
        if bytes > 0 {
            self.handle_io_error(
                "reserving disk space for the next checkpoint",
                &io::ErrorKind::StorageFull.into(),
            );
        }
    }

    /// Whether there is space for more than the next few writes. Without this margin the log would enter and
    /// leave the full-disk state several times a second.
    fn has_enough_free_space(&self) -> bool {
        const BYTES: u64 = 4 << 20;
        let wanted = BYTES.min(self.segment_size()).max(self.wanted_free_bytes.load(Ordering::Relaxed));
        files::free_bytes(&self.directory).map_or(true, |free_bytes| free_bytes >= wanted)
    }

    /// Tries to grow the log's reserve of disk space to its full size. Returns whether the reserve is
    /// complete.
    fn complete_reserve(&self) -> bool {
        self.reserve.refill().unwrap_or_else(|error| {
            tracing::warn!(%error, "the log's reserve of disk space could not be created");
            // The error is not a full disk. The next write will report it.
            true
        })
    }

    /// Refuses writes while the reserve is not complete: without it the log could not recover from a full
    /// disk.
    pub(super) fn refuse_writes_without_reserve(&self) {
        if !self.complete_reserve() {
            self.handle_io_error(
                "creating the log's reserve of disk space",
                &io::ErrorKind::StorageFull.into(),
            );
        }
    }

    /// Handles a failed operation. The log recovers from a full disk; any other error is permanent.
    pub(super) fn handle_io_error(&self, what: &str, error: &io::Error) -> AppendError {
        if is_full(error) {
            if self.health.compare_exchange(GOOD, NO_SPACE, Ordering::AcqRel, Ordering::Acquire).is_ok() {
                tracing::error!(cause = %Cause::DiskFull, %error, "{what}: the disk is full; writes are refused until there is space, but reads are still served");
            }
            // A failed fsync may have poisoned the log meanwhile; that error takes precedence.
            return self.refusal();
        }
        self.fail_for_good(what, error)
    }

    pub(super) fn fail_for_good(&self, what: &str, error: &io::Error) -> AppendError {
        let mut failure = self.failure.lock();
        if self.health.swap(POISONED, Ordering::AcqRel) != POISONED {
            *failure = format!("{what} in {}: {error}", self.directory.display());
            tracing::error!(cause = %Cause::DiskFailed, reason = %failure, "the log has failed for good; nothing is acknowledged any more");
        }
        drop(failure);
        self.positions.wake_all();
        self.refusal()
    }

    pub(super) fn refusal(&self) -> AppendError {
        match self.health() {
            LogHealth::Poisoned(reason) => AppendError::Poisoned(reason),
            deleted @ LogHealth::Deleted => AppendError::Poisoned(deleted.to_string()),
            LogHealth::Good | LogHealth::NoSpace => AppendError::NoSpace,
        }
    }

    /// Frees the log's reserve of disk space, so that a checkpoint can run on a full disk and allow old
    /// segments to be deleted. The log may reserve the space again once the returned guard is dropped.
    ///
    /// # Errors
    /// When the reserve's file cannot be removed.
    pub fn lend_reserve(&self) -> std::io::Result<LentReserve<'_>> {
        self.reserve.lend()
    }
}
