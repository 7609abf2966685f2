//! Begins a new log in place of a closed one, at an LSN that no member's log has reached. The old segments
//! are kept as evidence. All data that is to survive must be in slot snapshots before this module is called.
//!
//! The new segment is created before the first old segment is moved. Until the last old segment has been
//! moved, a starting node finds that records are missing between the old and the new segments, and refuses to
//! run. If a crash interrupts the operation, repeating the same call completes it.

use std::io;
use std::path::{Path, PathBuf};

use holdfast_ids::{BootId, Lsn};

use crate::log::format::{SegmentHeader, Watermark};
use crate::log::segment::{ActiveSegment, lsn_of_name};
use crate::log::truncate::unused_directory;
use crate::platform::files;

/// The new log begins at a multiple of this many bytes. Other members of the shard may have records after the
/// old log's end, but these end far below the new beginning. So no member takes the new log for the
/// continuation of its own.
const FIRST_LSN_MULTIPLE: u64 = 1 << 40;
/// Size of the first segment. The next ones have the configured size.
const SEGMENT_BYTES: u64 = 1 << 20;

/// LSN at which the new log begins when the old one ended at `end`.
pub fn first_lsn_after(end: Lsn) -> Lsn {
    Lsn((end.0 / FIRST_LSN_MULTIPLE + 1) * FIRST_LSN_MULTIPLE)
}

/// Whether a log that begins at this LSN was begun by [`start_over`]. The chance that another log has a
/// segment that begins at such an LSN is one in a trillion.
pub fn was_started_over(first_lsn: Lsn) -> bool {
    first_lsn > Lsn::ZERO && first_lsn.0.is_multiple_of(FIRST_LSN_MULTIPLE)
}

/// Begins the log in `directory` with an empty segment that has this header. Moves all earlier segments to a
/// new directory in `quarantined`, which is returned; `None` when there were none.
///
/// # Errors
/// When the operating system reports an error. The same call then continues where this one stopped.
pub fn start_over(
    directory: &Path,
    header: &SegmentHeader,
    boot: BootId,
    quarantined: &Path,
) -> io::Result<Option<PathBuf>> {
    files::create_dir_all(directory)?;
    let mut old = files::list(directory)?;
    old.retain(|name| lsn_of_name(name).is_some_and(|lsn| lsn != header.first_lsn));
    old.sort();
    let watermark = Watermark { counter: 1, durable_lsn: header.first_lsn, boot };
    ActiveSegment::create(directory, header, &watermark, SEGMENT_BYTES, None)?;
    if old.is_empty() {
        return Ok(None);
    }
    let kept = unused_directory(quarantined, "damaged-log")?;
    for name in &old {
        files::rename(&directory.join(name), &kept.join(name))?;
    }
    files::sync_directory(&kept)?;
    files::sync_directory(directory)?;
    Ok(Some(kept))
}
