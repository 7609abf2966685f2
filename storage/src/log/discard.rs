//! Quarantines the beginning of a log when that part has damage or a gap, but slot snapshots cover all of it
//! (row J of `recovery/rows.rs`). No data is lost, but a replica that still needs records from this part gets
//! a full copy.
//!
//! If the damage reaches into the segment that contains the first record that is still needed, the needed
//! records are copied into a new segment, which begins where the snapshots end. Once the new segment has its
//! final file name, the next start continues from that segment, regardless of what is left of the older
//! files. So an interruption does no harm.

use std::io;
use std::path::Path;
use std::sync::Arc;

use holdfast_ids::Lsn;

use super::format::{SEGMENT_HEADER_SIZE, SegmentHeader};
use super::recovery::FoundLog;
use super::segment::{REPAIR_SUFFIX, SealedSegment, copy_all, copy_range, file_name};
use super::segment_scan::{FoundSegment, rescan};
use super::truncate::{QUARANTINE, unused_directory};
use crate::platform::files;

/// Quarantines the files that [`FoundLog::discarded`] names, and begins a new first segment if the first one
/// is damaged.
///
/// # Errors
/// When the operating system reports an error. The next start of the node then completes the work.
pub(super) fn discard_beginning(directory: &Path, found: &mut FoundLog) -> io::Result<()> {
    let Some(why) = found.discarded.why.clone() else { return Ok(()) };
    let is_first_damaged = found.discarded.is_first_damaged;
    let begins_at = if is_first_damaged { found.covered.lsn } else { found.segments[0].header.first_lsn };
    let name = format!("damaged-before-{:020}", begins_at.0);
    let quarantined = unused_directory(&directory.join(QUARANTINE), &name)?;
    if is_first_damaged {
        let path = directory.join(file_name(begins_at));
        let new = path.with_extension(&REPAIR_SUFFIX[1..]);
        let written =
            keep_replaced(found, &path, &quarantined).and_then(|()| write_segment(found, begins_at, &new));
        let segment = match written {
            Ok(segment) => FoundSegment { path, ..segment },
            Err(error) => {
                // Remove the quarantine directory again. Otherwise every failed start would use more space on
                // a full disk.
                files::remove_directory(&quarantined)?;
                if files::exists(&new)? {
                    files::remove_file(&new)?;
                }
                return Err(error);
            }
        };
        files::rename(&new, &segment.path)?;
        files::sync_directory(directory)?;
        let damaged = std::mem::replace(&mut found.segments[0], segment);
        if damaged.path != found.segments[0].path {
            found.discarded.segments.push(damaged.path);
        }
    }
    for path in &found.discarded.segments {
        files::rename(path, &quarantined.join(path.file_name().unwrap_or_default()))?;
    }
    files::sync_directory(&quarantined)?;
    files::sync_directory(directory)?;
    tracing::warn!(
        damage = why,
        begins_at_lsn = begins_at.0,
        quarantine = %quarantined.display(),
        "quarantining a damaged part of the log: nothing is lost, because the slot snapshots contain the same changes. The log now begins after the damaged part"
    );
    Ok(())
}

/// Makes a durable copy of the damaged segment in the directory `quarantined`. This is done only if the
/// segment's file is at `path`, where the new segment will overwrite it.
fn keep_replaced(found: &FoundLog, path: &Path, quarantined: &Path) -> io::Result<()> {
    let damaged = &found.segments[0];
    if damaged.path == path {
        let copy = files::create_new(&quarantined.join(path.file_name().unwrap_or_default()))?;
        copy_all(&damaged.file, &copy)?;
        copy.sync_all()?;
        files::sync_directory(quarantined)?;
    }
    Ok(())
}

/// Writes a new segment to the file `new` and makes it durable. The new segment begins at `first_lsn`, and
/// contains the records of the old first segment from that LSN on.
fn write_segment(found: &FoundLog, first_lsn: Lsn, new: &Path) -> io::Result<FoundSegment> {
    let damaged = &found.segments[0];
    let history = found.history.iter().copied().filter(|&(_, start)| start < first_lsn).collect();
    let header = SegmentHeader { shard: damaged.header.shard, first_lsn, history };
    if files::exists(new)? {
        files::remove_file(new)?;
    }
    let file = Arc::new(files::create_new(new)?);
    file.write_all_at(&header.encode(&found.watermark), 0)?;
    let end_lsn = damaged.end_lsn;
    let needed = damaged.offset_of(first_lsn)..damaged.offset_of(end_lsn);
    copy_range(&damaged.file, needed, &file, SEGMENT_HEADER_SIZE)?;
    // Keep the seal (the index and footer of a full segment). Without the seal, the loss of the next segment
    // would look like the end of the log.
    let sealed_end = damaged.sealed_end.filter(|_| found.segments.len() > 1);
    let path = new.to_owned();
    if sealed_end.is_some() {
        let records = SealedSegment { path: path.clone(), first_lsn, end_lsn, file: file.clone() };
        rescan(&records, end_lsn)?.seal()?;
    }
    file.sync_all()?;
    let length = file.len()?;
    let records = damaged.records;
    Ok(FoundSegment { path, file, header, watermark: found.watermark, sealed_end, length, end_lsn, records })
}
