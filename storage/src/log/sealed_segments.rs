//! The list of an open log's full segments, and how their files are released.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_ids::Lsn;

use super::health::GOOD;
use super::segment::{SPARE_SUFFIX, SealedSegment};
use super::state::Log;
use crate::platform::files;

impl Log {
    /// The full segments, oldest first. Segments that are still to be sealed are left out.
    pub fn sealed_segments(&self) -> Vec<SealedSegment> {
        let writer = self.writer.lock();
        writer.sealed.iter().filter(|segment| !writer.is_to_be_sealed(segment)).cloned().collect()
    }

    /// Where each segment begins and ends, oldest first. The last one is the active one.
    pub(crate) fn segment_ranges(&self) -> Vec<(Lsn, Lsn)> {
        let writer = self.writer.lock();
        let sealed = writer.sealed.iter().map(|segment| (segment.first_lsn, segment.end_lsn));
        sealed.chain([(writer.active.first_lsn, writer.active.end_lsn)]).collect()
    }

    /// Whether `segment` is still a segment of the log, with the same file and the same end LSN.
    pub(crate) fn still_has(&self, segment: &SealedSegment) -> bool {
        self.writer.lock().sealed.iter().any(|own| own.is(segment))
    }

    /// Replaces a full segment's file with a repaired file, which must already be synced. Returns `false`
    /// when the segment is no longer part of the log.
    ///
    /// # Errors
    /// When the file cannot be renamed.
    pub(crate) fn replace_segment(
        &self,
        segment: &SealedSegment,
        repaired: &SealedSegment,
    ) -> std::io::Result<bool> {
        let _removing = self.removing.lock();
        let mut writer = self.writer.lock();
        let Some(own) = writer.sealed.iter_mut().find(|own| own.is(segment)) else { return Ok(false) };
        files::rename(&repaired.path, &segment.path)?;
        own.file = repaired.file.clone();
        writer.unsynced.retain(|file| !Arc::ptr_eq(file, &segment.file));
        drop(writer);
        // The segment is repaired even if this sync fails. The failure is reported through the log's health.
        self.sync_names().ok();
        Ok(true)
    }

    /// Deletes or recycles segments that lie wholly below `horizon`, and returns their number. Writers do not
    /// wait for this.
    ///
    /// # Errors
    /// When a file cannot be renamed or removed. In that case the log is intact, and the segments before that
    /// file have been released. Also when the directory cannot be synced, in which case the log has failed.
    pub fn release_below(&self, horizon: Lsn) -> std::io::Result<usize> {
        let _alone = self.removing.lock();
        let mut released = 0;
        let mut spares = Vec::new();
        let mut failure = None;
        while let Some((first, is_spare)) = self.oldest_below(horizon, spares.len()) {
            // Remove the segment from the list only after its file is gone. Otherwise the file could be left
            // behind while later segments are deleted, and the next start would find a gap after it.
            let spare = is_spare.then(|| first.path.with_extension(&SPARE_SUFFIX[1..]));
            let removed = match &spare {
                Some(spare) => files::rename(&first.path, spare),
                None => files::remove_file(&first.path),
            };
            match removed {
                Ok(()) => spares.extend(spare),
                // Another process has deleted the file.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                Err(error) => {
                    failure = Some(error);
                    break;
                }
            }
            let mut writer = self.writer.lock();
            writer.sealed.pop_front();
            writer.unsynced.retain(|file| !Arc::ptr_eq(file, &first.file));
            released += 1;
        }
        if released > 0 {
            self.sync_names()?;
        }
        // Spares (released segments kept for reuse) may be overwritten only after the directory is synced.
        // Otherwise a power cut could restore the old name of an overwritten file, which would then be the
        // log's first segment again.
        self.writer.lock().spares.extend(spares);
        failure.map_or(Ok(released), Err)
    }

    /// Makes the file names in the log's directory durable. A failure is permanent for the log, because a
    /// later sync would report success even if the failed sync has lost directory entries of segments.
    fn sync_names(&self) -> std::io::Result<()> {
        self.sync_directory().inspect_err(|error| {
            let _known_to_all = self.fail_for_good("fsync of the log's directory", error);
        })
    }

    /// The oldest segment, if it lies wholly below `horizon`, and whether its file is kept to be overwritten.
    fn oldest_below(&self, horizon: Lsn, new_spares: usize) -> Option<(SealedSegment, bool)> {
        let writer = self.writer.lock();
        let first = writer.sealed.front()?;
        let is_free = first.end_lsn <= horizon && !writer.is_to_be_sealed(first);
        let has_use = self.health.load(Ordering::Acquire) == GOOD;
        is_free.then(|| (first.clone(), has_use && writer.spares.len() + new_spares < self.spare_segments))
    }
}
