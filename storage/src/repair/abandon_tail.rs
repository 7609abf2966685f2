//! Discards the tail of a closed log when no other member of the shard holds that tail. This happens when the
//! node was replaced as master before any other member had received those records. If the records are
//! damaged, no member can repair them, so the log could otherwise never be opened.
//!
//! Only the durable watermarks change: afterwards they say that the log was durable up to the given LSN. So
//! the next start treats bad bytes above that LSN as a torn tail, and removes them. The valid records before
//! the bad bytes stay until the new master tells this node to truncate its log.

use std::path::{Path, PathBuf};

use holdfast_ids::{BootId, Lsn, ShardId};

use super::damaged_segments::{io_error, open_damaged_segments, scan_error};
use super::kept_copy::KeptCopy;
use super::sources::RepairError;
use crate::log::format::{MORE_FOLLOWS, Watermark};
use crate::log::segment::SealedSegment;
use crate::log::segment_scan::SegmentScan;
use crate::platform::files;

/// The LSN at which a log can end if everything from `from` on is discarded. This is `from` itself or, if
/// `from` is inside a group of records, the beginning of that group. The reason is that a node refuses to
/// start with a log that was durable up to the middle of a group. (A group is always in one segment.)
///
/// # Errors
/// When a segment cannot be read, or belongs to another log.
pub fn end_before(directory: &Path, owner: ShardId, from: Lsn) -> Result<Lsn, RepairError> {
    let segments = open_damaged_segments(directory, owner)?;
    let mut found = segments.iter().map(|segment| &segment.found);
    let Some(found) = found.rfind(|found| found.header.first_lsn <= from) else { return Ok(from) };
    let mut scan = SegmentScan::new(found);
    let mut group = None;
    while scan.lsn() < from {
        let at = scan.lsn();
        let next = scan.next().map_err(|error| scan_error(&found.path, error))?;
        if let Ok(flags) = next.map(|record| record.header.flags) {
            group = group.or(Some(at)).filter(|_| flags & MORE_FOLLOWS != 0);
        } else if scan.skip_damage().map_err(|error| scan_error(&found.path, error))?.is_none() {
            // The log ends here, because nothing more was written. (In other cases the log may continue after
            // damage, if slot snapshots cover the damaged part.)
            break;
        }
    }
    Ok(group.unwrap_or(from))
}

/// Discards everything from `from` on in the log in `directory`; [`end_before`] says where a log can end.
/// Keeps a copy of the segment that contains the `damaged` record, and returns the copy's path. If a crash
/// interrupts this function, the next start finds the damage again.
///
/// # Errors
/// When a segment cannot be read or written, or belongs to another log.
pub fn abandon_tail(
    directory: &Path,
    owner: ShardId,
    from: Lsn,
    damaged: Lsn,
) -> Result<Option<PathBuf>, RepairError> {
    let segments = open_damaged_segments(directory, owner)?;
    let segments: Vec<_> = segments.into_iter().map(|segment| segment.found).collect();
    let kept = match segments.iter().rfind(|segment| segment.header.first_lsn <= damaged) {
        None => None,
        Some(found) => {
            let path = found.path.clone();
            let file = found.file.clone();
            let first_lsn = found.header.first_lsn;
            let end_lsn = found.end_lsn;
            let segment = SealedSegment { path, first_lsn, end_lsn, file };
            Some(KeptCopy::of(directory, &segment).map_err(io_error(&found.path))?.keep())
        }
    };
    // Rewrite every segment's watermark without a boot id. If a watermark had the current boot id, the next
    // start would also require the records after that watermark to be valid.
    for segment in &segments {
        let file = files::open_read_write(&segment.path).map_err(io_error(&segment.path))?;
        // Both watermarks are written, because a start falls back to the older one when the newer one cannot
        // be read.
        for step in 1..=2 {
            let durable_lsn = segment.watermark.durable_lsn.min(from);
            let watermark =
                Watermark { counter: segment.watermark.counter + step, durable_lsn, boot: BootId::default() };
            file.write_all_at(&watermark.encode(), watermark.offset()).map_err(io_error(&segment.path))?;
            file.sync_data().map_err(io_error(&segment.path))?;
        }
    }
    Ok(kept)
}
