//! Copies of damaged files, which are quarantined in the log's `quarantine` folder as evidence.

use std::io;
use std::path::{Path, PathBuf};

use crate::log::QUARANTINE;
use crate::log::segment::{SealedSegment, copy_all};
use crate::log::truncate::unused_directory;
use crate::platform::files;

/// A copy of a damaged file. The damaged file stays in place until the repaired file replaces it atomically.
/// If the replacement does not happen, the copy is removed again.
pub(super) struct KeptCopy {
    /// A directory that contains only this copy.
    directory: PathBuf,
    path: PathBuf,
    is_needed: bool,
}

impl KeptCopy {
    /// Copies the file of a segment, durably. `log` is the log's directory.
    pub(super) fn of(log: &Path, segment: &SealedSegment) -> io::Result<Self> {
        let name = format!("damaged-{:020}", segment.first_lsn.0);
        let directory = unused_directory(&log.join(QUARANTINE), &name)?;
        let path = directory.join(segment.path.file_name().unwrap_or_default());
        let kept = Self { directory, path, is_needed: false };
        let copy = files::create_new(&kept.path)?;
        copy_all(&segment.file, &copy)?;
        copy.sync_all()?;
        files::sync_directory(&kept.directory)?;
        Ok(kept)
    }

    /// The damaged file has been replaced, so the copy stays. Returns its path.
    pub(super) fn keep(mut self) -> PathBuf {
        self.is_needed = true;
        std::mem::take(&mut self.path)
    }
}

impl Drop for KeptCopy {
    fn drop(&mut self) {
        if !self.is_needed
            && let Err(error) = files::remove_directory(&self.directory)
        {
            tracing::warn!(directory = %self.directory.display(), %error, "an unneeded copy of a file could not be removed; the original is still in place");
        }
    }
}
