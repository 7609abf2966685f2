//! Switches from a full segment to the next one, without waiting for the disk while the writer lock is held.
//!
//! A segment must be durable, including its file name, before anything in it counts as durable. The log's
//! thread prepares the next segment while the active one still has space. The writer then only fills in the
//! LSN at which the segment begins, renames the file, and goes on writing. The *rotation* is unfinished until
//! the log's thread has made the new segment durable, in these steps:
//!
//! 1. It calls fdatasync for the full segment and the new one, and syncs the directory. From now on the new
//!    segment survives a power cut.
//! 2. It seals the full segment durably. From now on a missing or damaged next segment is damage, and not the
//!    result of a crash (rows G and I of [`super::recovery`]).
//! 3. Only then are watermarks written into the new segment, and the durable position moves into it.
//!
//! At most one rotation is unfinished. If no segment has been prepared, the writer does all of these steps
//! itself, and waits for the disk.
//!
//! [`super::recovery`]: crate::log::recovery

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::error::AppendError;
use super::format::{SEGMENT_HEADER_SIZE, SegmentHeader};
use super::reserve::is_full;
use super::segment::{ActiveSegment, PreparedSegment, SHORT_BYTES};
use super::state::Log;
use super::sync_state::FsyncPolicy;
use super::writer::{UnfinishedRotation, Writer};
use crate::platform::files::{self, File};
use crate::platform::{clock, threads};

impl Log {
    /// Ends the active segment and begins the next one, with space for a group of records of this length. An
    /// active segment that is empty is enlarged instead: the next one would begin at the same LSN, and so
    /// have the same name.
    pub(super) fn rotate(&self, writer: &mut Writer, group_length: u64) -> io::Result<()> {
        // If the log's files have been deleted, the log must not fail, because a backup could then no longer
        // read the data that is in memory. Instead, the log refuses new writes, and appends the writes in
        // progress to the file that is still open.
        let is_gone =
            |done: &io::Result<()>| done.as_ref().is_err_and(|it| it.kind() == io::ErrorKind::NotFound);
        for _ in 0..2 {
            if !writer.active.file.is_at(&writer.active.path)? {
                break;
            }
            match self.begin_next_segment(writer, group_length) {
                done if is_gone(&done) => writer.spares.clear(),
                done => return done,
            }
        }
        self.note_deleted(&writer.active.path);
        writer.active.reserve_space(writer.active.end_offset() + group_length.max(SHORT_BYTES))
    }

    /// Makes the names of the segments durable, unless their directory was deleted.
    pub(super) fn sync_directory(&self) -> io::Result<()> {
        match files::sync_directory(&self.directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.note_deleted(&self.directory),
            synced => synced?,
        }
        Ok(())
    }

    fn begin_next_segment(&self, writer: &mut Writer, group_length: u64) -> io::Result<()> {
        // On a full disk, a short segment is enough for the records that wait in memory. After that, a
        // checkpoint can free old segments.
        let least = SEGMENT_HEADER_SIZE + group_length.max(SHORT_BYTES);
        let size = self.segment_size.load(Ordering::Relaxed).max(SEGMENT_HEADER_SIZE + group_length);
        if writer.active.end_lsn == writer.active.first_lsn {
            return writer.active.reserve_space(size).or_else(|error| {
                if is_full(&error) { writer.active.reserve_space(least) } else { Err(error) }
            });
        }
        let header = writer.header_of_next();
        writer.next_is_requested = false;
        writer.preparing_failed = false;
        match writer.prepared.take_if(|prepared| prepared.suits(&header, size)) {
            Some(prepared) => {
                assert!(writer.rotation.is_none(), "a segment is prepared when the one before it is durable");
                let watermark = prepared.watermark;
                let next = ActiveSegment::from_prepared(&self.directory, prepared, &header)?;
                let full = std::mem::replace(&mut writer.active, next);
                writer.unsynced.push(full.file.clone());
                writer.sealed.push_back(full.as_sealed());
                writer.rotation = Some(UnfinishedRotation { full, watermark });
                // Wakes the log's thread, which makes this segment durable and then prepares the next one.
                self.commit.request_sync();
                Ok(())
            }
            None => self.rotate_and_wait(writer, &header, size, least),
        }
    }

    /// Ends the active segment if it has records, so that it can be released. The next segment is a new file,
    /// because a recycled one would still hold old data after its last record. Writers wait for the disk
    /// meanwhile.
    ///
    /// # Errors
    /// When the log does not accept writes, or the next segment cannot be created.
    pub(crate) fn end_segment(&self) -> Result<(), AppendError> {
        self.remove_recycled();
        let mut writer = self.lock_end();
        if self.is_poisoned() {
            return Err(self.refusal());
        }
        if self.is_closed.load(Ordering::Acquire) || writer.active.end_lsn == writer.active.first_lsn {
            return Ok(());
        }
        let rotated = self.rotate(&mut writer, 0);
        drop(writer);
        rotated.map_err(|error| self.handle_io_error("beginning a segment", &error))
    }

    fn rotate_and_wait(
        &self,
        writer: &mut Writer,
        header: &SegmentHeader,
        size: u64,
        least: u64,
    ) -> io::Result<()> {
        self.finish_rotation(writer)?;
        let spare = writer.spares.last().cloned();
        let create =
            |size| ActiveSegment::create(&self.directory, header, &writer.watermark, size, spare.as_deref());
        let next = create(size).or_else(|error| if is_full(&error) { create(least) } else { Err(error) })?;
        if spare.is_some() {
            writer.spares.pop();
        }
        let mut full = std::mem::replace(&mut writer.active, next);
        self.seal(&mut full, &mut || ());
        writer.unsynced.push(full.file.clone());
        writer.sealed.push_back(full.into_sealed());
        Ok(())
    }

    /// Finishes the switch to the active segment at once, by making that segment durable. This is for callers
    /// that hold the writer lock and do more than append to the log.
    pub(super) fn finish_rotation(&self, writer: &mut Writer) -> io::Result<()> {
        if writer.rotation.is_none() {
            return Ok(());
        }
        // Even if the kernel reports a lack of space, this is not treated as a full disk: a failed sync must
        // never be tried again.
        writer.active.file.sync_all().map_err(io::Error::other)?;
        self.sync_directory().map_err(io::Error::other)?;
        if let Some(mut full) = writer.take_full_segment() {
            self.seal(&mut full, &mut || ());
            // The next sync makes the seal durable, before anything after it counts as durable.
            writer.unsynced.push(full.file);
        }
        Ok(())
    }

    /// Asks the log's thread to prepare the next segment if the active one is half full.
    pub(super) fn request_next_segment(&self, writer: &mut Writer) {
        if writer.prepared.is_none() && !writer.next_is_requested && is_half_full(&writer.active) {
            writer.next_is_requested = true;
            self.commit.request_sync();
        }
    }

    /// Called after a sync whose files included `active`. If the rotation to that segment is unfinished, this
    /// makes the segment's name durable and seals the segment before it.
    ///
    /// # Errors
    /// When the disk fails. The log then accepts no more records.
    pub(super) fn finish_rotation_after_sync(&self, active: &Arc<File>) -> Result<(), AppendError> {
        let is_it = |writer: &Writer| writer.rotation.is_some() && Arc::ptr_eq(&writer.active.file, active);
        if !is_it(&self.writer.lock()) {
            return Ok(());
        }
        self.sync_directory()
            .map_err(|error| self.fail_for_good("making a segment's name durable", &error))?;
        let mut full = {
            let mut writer = self.writer.lock();
            // The writer may have finished the rotation in the meantime.
            let full = if is_it(&writer) { writer.take_full_segment() } else { None };
            let Some(full) = full else { return Ok(()) };
            writer.sealing = Some(full.file.clone());
            full
        };
        let began_us = clock::monotonic_us();
        self.seal(&mut full, &mut || self.between_seal_steps(began_us));
        let synced = full.file.sync_data();
        self.writer.lock().sealing = None;
        synced.map_err(|error| self.fail_for_good("fsync of a full segment", &error))
    }

    fn seal(&self, full: &mut ActiveSegment, pause: &mut dyn FnMut()) {
        if let Err(error) = full.seal_with_pauses(&mut self.seal_buffers.lock(), pause) {
            // The segment is usable without its index. The offline tool merely reads it more slowly.
            tracing::warn!(path = %full.path.display(), %error, "a full segment could not be sealed with \
             its index and checksum; its records are not affected");
        }
    }

    /// Called between the steps of sealing a segment, which began at `began_us`. Pauses only early in the
    /// sealing, because on a busy machine each pause lasts a whole time slice, and the next sync waits for
    /// the seal. Also records the progress, which shows that the disk does not hang.
    pub(super) fn between_seal_steps(&self, began_us: u64) {
        const PAUSING_US_MAX: u64 = 200_000;
        if clock::monotonic_us().saturating_sub(began_us) < PAUSING_US_MAX {
            self.pause();
        }
        self.syncing.note_progress();
    }

    /// Pauses the log's thread between steps of long work, such as sealing a segment. Sealing half a million
    /// records takes some 30 ms of processor time, perhaps on the processor that serves requests. When this
    /// was done in one piece, requests were stalled for whole scheduler time slices of 4 ms. There is no
    /// pause when replies wait for the next sync.
    pub(super) fn pause(&self) {
        const PAUSE: Duration = Duration::from_micros(300);
        if threads::are_real() && self.commit.policy() != FsyncPolicy::Always && !self.commit.syncs_at_once()
        {
            threads::sleep(PAUSE);
        }
    }

    /// Prepares the next segment when it will be needed soon. If this fails, the log's thread does not try
    /// again, because every sync on a full disk would repeat the failure. The writer then makes the segment
    /// itself when the active one is full.
    pub(super) fn prepare_next(&self) {
        let size = self.segment_size.load(Ordering::Relaxed);
        let (header, watermark, spare) = {
            let mut writer = self.writer.lock();
            if writer.rotation.is_some() || writer.preparing_failed || !is_half_full(&writer.active) {
                return;
            }
            let header = writer.header_of_next();
            if writer.prepared.as_ref().is_some_and(|prepared| prepared.suits(&header, size)) {
                return;
            }
            let unsuited = writer.prepared.take();
            writer.next_is_requested = true;
            let watermark = writer.watermark;
            let spare = writer.spares.pop();
            drop(writer);
            if let Some(unsuited) = unsuited {
                remove(unsuited);
            }
            (header, watermark, spare)
        };
        let made = PreparedSegment::make(
            &self.directory,
            header.shard,
            header.history,
            watermark,
            size,
            spare.as_deref(),
        );
        let mut writer = self.writer.lock();
        match made {
            Ok(prepared) => writer.prepared = Some(prepared),
            Err(error) => {
                // The writer reports a full disk when it needs the segment.
                if !is_full(&error) {
                    tracing::warn!(%error, "the next segment of the log could not be prepared; it will be created when it is needed");
                }
                writer.preparing_failed = true;
                writer.spares.extend(spare);
            }
        }
    }

    /// Deletes the file that was prepared as the next segment, because old records in it could be mistaken
    /// for records of the log's new history.
    pub(super) fn drop_prepared(writer: &mut Writer) -> io::Result<()> {
        writer.prepared.take().map_or(Ok(()), PreparedSegment::remove)
    }
}

fn is_half_full(active: &ActiveSegment) -> bool {
    active.end_offset() > active.reserved / 2
}

fn remove(prepared: PreparedSegment) {
    if let Err(error) = prepared.remove() {
        tracing::warn!(%error, "an unused log segment that was created in advance could not be removed; the next start removes it");
    }
}
