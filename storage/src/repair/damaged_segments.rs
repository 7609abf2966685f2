//! Opens the segments of a closed log, damaged or not.

use std::io;
use std::path::Path;
use std::sync::Arc;

use holdfast_ids::{BootId, Lsn, ShardId};

use super::sources::RepairError;
use super::start_over::was_started_over;
use crate::log::OpenError;
use crate::log::format::{
    EpochHistory, HISTORY_MAX, HeaderFault, SEGMENT_HEADER_SIZE, SegmentHeader, Watermark,
};
use crate::log::recovery::{is_half_made, note_epoch};
use crate::log::segment::{lsn_of_name, offset_of};
use crate::log::segment_scan::{FoundSegment, SegmentScan, end_of_valid_records, read_seal};
use crate::platform::{files, machine};

/// A segment file. Its header may be damaged.
pub(super) struct SegmentFile {
    pub(super) found: FoundSegment,
    pub(super) header_fault: Option<HeaderFault>,
    /// The header block as it is on the disk.
    pub(super) block: Vec<u8>,
}

/// Opens the segments of a log, damaged or not.
///
/// # Errors
/// When a segment cannot be read, belongs to another log, or was written by a newer version.
pub(super) fn open_damaged_segments(
    directory: &Path,
    owner: ShardId,
) -> Result<Vec<SegmentFile>, RepairError> {
    let mut names = files::list(directory).map_err(io_error(directory))?;
    names.retain(|name| lsn_of_name(name).is_some());
    names.sort();
    let last = names.len().saturating_sub(1);
    let boot = BootId(machine::boot_id_of_log(directory).map_err(io_error(directory))?);
    let mut segments = Vec::new();
    for (index, name) in names.into_iter().enumerate() {
        let path = directory.join(&name);
        let first_lsn = lsn_of_name(&name).unwrap_or_default();
        let file = files::open_read(&path).map_err(io_error(&path))?;
        let length = file.len().map_err(io_error(&path))?;
        let mut block = vec![0; SEGMENT_HEADER_SIZE as usize];
        let filled = file.read_up_to_at(&mut block, 0).map_err(io_error(&path))?;
        block.truncate(filled);
        let is_unfinished = index == last
            && segments
                .last()
                .is_some_and(|before: &SegmentFile| is_half_made(&block, first_lsn, &before.found, boot));
        let (header, watermark, fault) = match SegmentHeader::decode(&block) {
            // Skip the empty segment that an interrupted salvage has left. Other unfinished segments with a
            // valid header contain records.
            Ok(_) if is_unfinished && was_started_over(first_lsn) => continue,
            Err(HeaderFault::Damaged(_)) if is_unfinished => continue, // Row G.
            Ok((header, watermark)) => (header, watermark, None),
            Err(fault @ HeaderFault::Damaged(_)) => (
                SegmentHeader { shard: owner, first_lsn, history: Vec::new() },
                Watermark::default(),
                Some(fault),
            ),
            Err(fault @ HeaderFault::Newer { .. }) => {
                return Err(RepairError::Wrong { lsn: first_lsn, why: fault.to_string() });
            }
        };
        if header.shard != owner || header.first_lsn != first_lsn {
            let why = "the segment belongs to another log".into();
            return Err(RepairError::Wrong { lsn: first_lsn, why });
        }
        let seal = read_seal(&file, length).map_err(io_error(&path))?;
        let sealed_end = seal
            .filter(|(seal, at)| seal.end_lsn >= first_lsn && offset_of(seal.end_lsn, first_lsn) == *at)
            .map(|(seal, _)| seal.end_lsn);
        let file = Arc::new(file);
        let end_lsn = first_lsn;
        let found = FoundSegment { path, file, header, watermark, sealed_end, length, end_lsn, records: 0 };
        segments.push(SegmentFile { found, header_fault: fault, block });
    }
    Ok(segments)
}

/// LSN up to which this log is known to have been written: its newest durable watermark or, if the machine
/// has not rebooted since that watermark, the end of the last valid record. (A start decides by the same
/// rule.)
pub(super) fn written_end(directory: &Path, segments: &[SegmentFile]) -> Result<Lsn, RepairError> {
    let boot = BootId(machine::boot_id_of_log(directory).map_err(io_error(directory))?);
    let watermarks = segments
        .iter()
        .filter(|segment| segment.header_fault.is_none())
        .map(|segment| segment.found.watermark);
    let watermark =
        watermarks.max_by_key(|watermark| (watermark.durable_lsn, watermark.counter)).unwrap_or_default();
    let Some(SegmentFile { found: last, .. }) = segments.last().filter(|_| watermark.is_of(boot)) else {
        return Ok(watermark.durable_lsn);
    };
    let from = watermark.durable_lsn.max(last.header.first_lsn);
    end_of_valid_records(last, from).map_err(|error| scan_error(&last.path, error))
}

/// A header that can be read contains the epochs that began before its segment, unless they are too many.
/// The other epochs are found in the records.
pub(super) fn known_history(segments: &[SegmentFile]) -> Result<EpochHistory, RepairError> {
    let has_all = |segment: &SegmentFile| {
        segment.header_fault.is_none() && segment.found.header.history.len() < HISTORY_MAX
    };
    let mut history = EpochHistory::new();
    for segment in &segments[segments.iter().rposition(has_all).unwrap_or(0)..] {
        if let (None, before @ [(oldest, _), ..]) = (&segment.header_fault, &segment.found.header.history[..])
        {
            history.retain(|(epoch, _)| epoch < oldest);
            history.extend_from_slice(before);
        }
        let mut scan = SegmentScan::new(&segment.found);
        while let Ok(record) = scan.next().map_err(|error| scan_error(&segment.found.path, error))? {
            note_epoch(&mut history, &record);
        }
    }
    Ok(history)
}

pub(super) fn io_error(path: &Path) -> impl FnOnce(io::Error) -> RepairError + '_ {
    move |source| RepairError::Io { path: path.to_owned(), source }
}

pub(super) fn scan_error(path: &Path, error: OpenError) -> RepairError {
    RepairError::Io { path: path.to_owned(), source: io::Error::other(error) }
}
