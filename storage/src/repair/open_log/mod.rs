//! Repairs a damaged full segment of an open log. A complete new file is written beside the damaged one. It
//! consists of the valid bytes of the damaged file and of bytes from another member of the shard, whose log
//! contains the same bytes. The new file is verified from beginning to end and synced before it takes the
//! damaged file's name. A copy of the damaged file is kept.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use holdfast_ids::Lsn;

use super::check_segment::{as_found_segment, valid_seal};
use super::damage::{DamagedPart, SegmentDamage};
use super::kept_copy::KeptCopy;
use super::sources::{ByteSource, RepairError, verify};
use crate::log::Log;
use crate::log::format::{EpochHistory, SEGMENT_HEADER_SIZE, SegmentHeader, Watermark};
use crate::log::segment::{ActiveSegment, REPAIR_SUFFIX, SealedSegment, offset_of};
use crate::log::segment_scan::SegmentScan;
use crate::platform::files::{self, File};

const BYTES_AT_ONCE: u64 = 1 << 20;

/// Replaces the segment's file by a repaired one. Returns the path of the copy of the damaged file.
///
/// # Errors
/// When the bytes cannot be fetched, are not what the segment contained, or the disk fails. The segment is
/// unchanged then.
pub fn repair_segment(
    log: &Log,
    segment: &SealedSegment,
    damage: &[SegmentDamage],
    from: &mut dyn ByteSource,
) -> Result<PathBuf, RepairError> {
    let io_error = |source| RepairError::Io { path: segment.path.clone(), source };
    let history = log.epoch_history();
    let mut lost: Vec<Range<Lsn>> = damage
        .iter()
        .filter_map(|damage| match &damage.part {
            DamagedPart::Records(lost) => Some(lost.clone()),
            DamagedPart::Header | DamagedPart::Watermark | DamagedPart::Seal => None,
        })
        .collect();
    lost.sort_unstable_by_key(|lost| lost.start);
    let path = segment.path.with_extension(&REPAIR_SUFFIX[1..]);
    if files::exists(&path).map_err(io_error)? {
        files::remove_file(&path).map_err(io_error)?;
    }
    let file = Arc::new(files::create_new(&path).map_err(io_error)?);
    let repaired = SealedSegment { path: path.clone(), file, ..segment.clone() };
    let done = write_repaired(log, segment, &repaired, &lost, &history, from)
        .and_then(|()| replace_damaged(log, segment, &repaired));
    if done.is_err()
        && let Err(error) = files::remove_file(&path)
    {
        tracing::warn!(path = %path.display(), %error, "a half-repaired segment could not be removed; the next start removes it");
    }
    done
}

fn write_repaired(
    log: &Log,
    segment: &SealedSegment,
    repaired: &SealedSegment,
    lost: &[Range<Lsn>],
    history: &EpochHistory,
    from: &mut dyn ByteSource,
) -> Result<(), RepairError> {
    let io_error = |source| RepairError::Io { path: segment.path.clone(), source };
    let block = header_of(log, segment, history).map_err(io_error)?;
    repaired.file.write_all_at(&block, 0).map_err(io_error)?;
    let mut at = segment.first_lsn;
    for lost in lost {
        copy(&segment.file, &repaired.file, segment.first_lsn, at..lost.start).map_err(io_error)?;
        let bytes = from.fetch(lost.clone());
        let bytes = bytes.map_err(|why| RepairError::NoBytes { lost: lost.clone(), why })?;
        verify(&bytes, lost, history)?;
        let offset = offset_of(lost.start, segment.first_lsn);
        repaired.file.write_all_at(&bytes, offset).map_err(io_error)?;
        at = lost.end;
    }
    copy(&segment.file, &repaired.file, segment.first_lsn, at..segment.end_lsn).map_err(io_error)?;
    seal_repaired(segment, repaired)?;
    repaired.file.sync_all().map_err(io_error)
}

/// The old header block if it is valid; otherwise a new one, rebuilt from the open log's state.
fn header_of(log: &Log, segment: &SealedSegment, history: &EpochHistory) -> io::Result<Vec<u8>> {
    let mut block = vec![0; SEGMENT_HEADER_SIZE as usize];
    let filled = segment.file.read_up_to_at(&mut block, 0)?;
    let known = SegmentHeader::decode(&block[..filled]).ok();
    let known =
        known.filter(|(header, _)| header.first_lsn == segment.first_lsn && header.shard == log.owner());
    if known.is_some() && filled == block.len() && Watermark::faults(&block).is_empty() {
        // Nothing in the block is damaged, so both watermarks are kept as they are.
        return Ok(block);
    }
    let (header, watermark) = known.unwrap_or_else(|| {
        let before = |start: Lsn| start < segment.first_lsn || start == Lsn::ZERO;
        let history = history.iter().copied().filter(|&(_, start)| before(start)).collect();
        let header = SegmentHeader { shard: log.owner(), first_lsn: segment.first_lsn, history };
        (header, Watermark { counter: 1, durable_lsn: segment.first_lsn, boot: log.boot() })
    });
    Ok(header.encode(&watermark))
}

/// Reads every record of the new file, writes its index, and compares the index with that of the damaged
/// file, if that one is valid.
fn seal_repaired(segment: &SealedSegment, repaired: &SealedSegment) -> Result<(), RepairError> {
    let io_error = |source| RepairError::Io { path: repaired.path.clone(), source };
    let found = as_found_segment(repaired, offset_of(repaired.end_lsn, repaired.first_lsn));
    let mut active = ActiveSegment::reopened(
        repaired.path.clone(),
        repaired.file.clone(),
        repaired.first_lsn,
        found.length,
    );
    let mut scan = SegmentScan::new(&found);
    while active.end_lsn < repaired.end_lsn {
        match scan.next().map_err(|error| io_error(io::Error::other(error)))? {
            Ok(record) => active.note_record(record.header.slot.number(), record.bytes.len()),
            Err(fault) => return Err(RepairError::Wrong { lsn: active.end_lsn, why: fault.to_string() }),
        }
    }
    active.seal().map_err(io_error)?;
    if let Some(before) = valid_seal(segment).map_err(io_error)?
        && valid_seal(repaired).map_err(io_error)?.as_ref() != Some(&before)
    {
        let why = "the positions of the records differ from those in the segment's index".into();
        return Err(RepairError::Wrong { lsn: segment.first_lsn, why });
    }
    Ok(())
}

fn replace_damaged(
    log: &Log,
    segment: &SealedSegment,
    repaired: &SealedSegment,
) -> Result<PathBuf, RepairError> {
    let io_error = |source| RepairError::Io { path: segment.path.clone(), source };
    let kept = KeptCopy::of(log.directory(), segment).map_err(io_error)?;
    let is_replaced = log.replace_segment(segment, repaired).map_err(io_error)?;
    if is_replaced { Ok(kept.keep()) } else { Err(RepairError::Gone) }
}

fn copy(from: &File, to: &File, first_lsn: Lsn, range: Range<Lsn>) -> io::Result<()> {
    let mut offset = offset_of(range.start, first_lsn);
    let end = offset_of(range.end, first_lsn);
    let mut buffer = Vec::new();
    while offset < end {
        buffer.resize(BYTES_AT_ONCE.min(end - offset) as usize, 0);
        from.read_exact_at(&mut buffer, offset)?;
        to.write_all_at(&buffer, offset)?;
        offset += buffer.len() as u64;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
