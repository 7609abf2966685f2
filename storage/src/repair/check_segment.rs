//! Looks for damage in a full segment of an open log: in the header, the durable watermarks, every record and
//! the seal. It only reads, one slice at a time, and does not hold the log's locks. A segment that is
//! released or truncated meanwhile does not count as damaged. The result says what is damaged and which bytes
//! are lost.

use std::io;

use holdfast_ids::Lsn;

use super::damage::{DamagedPart, SegmentDamage};
use crate::log::Log;
use crate::log::format::{
    FOOTER_SIZE, HeaderFault, SEGMENT_HEADER_SIZE, Seal, SegmentHeader, Watermark, decode_record,
};
use crate::log::segment::{SealedSegment, offset_of};
use crate::log::segment_scan::{FoundSegment, SegmentScan, ends_in_valid_seal, read_seal};

/// The result of checking one slice of a segment.
#[derive(Debug)]
pub struct CheckedSlice {
    /// LSN at which the next slice begins.
    pub next: Lsn,
    /// Number of bytes that were read.
    pub bytes: u64,
    /// The damage that was found.
    pub damage: Vec<SegmentDamage>,
}

/// Verifies about `max_bytes` of a segment, from `from` on. The first slice also verifies the header, the
/// watermarks and the seal.
///
/// # Errors
/// When the file cannot be read.
pub fn check_slice(
    log: &Log,
    segment: &SealedSegment,
    from: Lsn,
    max_bytes: u64,
) -> io::Result<CheckedSlice> {
    assert!(from >= segment.first_lsn && from <= segment.end_lsn, "LSN {from} is in another segment");
    // Drop the segment from the page cache, because cached reads would not reveal damage on the disk.
    segment.file.forget_cached(offset_of(from, segment.first_lsn), max_bytes);
    let mut slice = CheckedSlice { next: from, bytes: 0, damage: Vec::new() };
    let checked = check(log, segment, max_bytes, &mut slice);
    if !log.still_has(segment) {
        // The segment was released (and perhaps overwritten) or truncated during the check, so the bytes that
        // were read do not belong to it.
        return Ok(CheckedSlice { next: segment.end_lsn, bytes: slice.bytes, damage: Vec::new() });
    }
    checked.map(|()| slice)
}

fn check(log: &Log, segment: &SealedSegment, max_bytes: u64, slice: &mut CheckedSlice) -> io::Result<()> {
    let damaged = |offset, part, slot, what: String| SegmentDamage {
        path: segment.path.clone(),
        offset,
        part,
        slot,
        what,
    };
    let from = slice.next;
    if from == segment.first_lsn {
        segment.file.forget_cached(0, SEGMENT_HEADER_SIZE);
        let mut block = vec![0; SEGMENT_HEADER_SIZE as usize];
        let filled = segment.file.read_up_to_at(&mut block, 0)?;
        slice.bytes += filled as u64;
        match check_header(log, segment, &block[..filled]) {
            Err(fault) => slice.damage.push(damaged(0, DamagedPart::Header, None, fault.to_string())),
            Ok(()) => {
                let faults = Watermark::faults(&block).into_iter();
                slice.damage.extend(
                    faults.map(|(offset, fault)| {
                        damaged(offset, DamagedPart::Watermark, None, fault.to_string())
                    }),
                );
            }
        }
        if let Err((offset, what)) = check_seal(segment)? {
            slice.damage.push(damaged(offset, DamagedPart::Seal, None, what.into()));
        }
    }
    let found = as_found_segment(segment, segment.file.len()?);
    let mut scan = SegmentScan::starting_at(&found, from);
    let fault = loop {
        let at = scan.lsn();
        if at >= segment.end_lsn || at.since(from) >= max_bytes {
            break None;
        }
        if let Err(fault) = scan.next().map_err(io::Error::other)? {
            break Some((at, fault));
        }
    };
    slice.next = scan.lsn();
    slice.bytes += slice.next.since(from);
    if let Some((at, fault)) = fault {
        let (slot, next) = end_of_damage(segment, at)?;
        slice.next = next;
        let offset = offset_of(at, segment.first_lsn);
        slice.damage.push(damaged(offset, DamagedPart::Records(at..next), slot, fault.to_string()));
    }
    Ok(())
}

fn check_header(log: &Log, segment: &SealedSegment, block: &[u8]) -> Result<(), HeaderFault> {
    let (header, _) = SegmentHeader::decode(block)?;
    if header.first_lsn != segment.first_lsn || header.shard != log.owner() {
        return Err(HeaderFault::Damaged("the data belong to another segment"));
    }
    Ok(())
}

/// A segment may lack its seal after a crash or on a full disk. But if the file ends in a footer, the seal
/// must be valid.
fn check_seal(segment: &SealedSegment) -> io::Result<Result<(), (u64, &'static str)>> {
    let length = segment.file.len()?;
    let end = offset_of(segment.end_lsn, segment.first_lsn);
    if length < end + FOOTER_SIZE as u64 {
        return Ok(if length < end { Err((length, "the file is too short")) } else { Ok(()) });
    }
    segment.file.forget_cached(end, length - end);
    let mut footer = [0; FOOTER_SIZE];
    let at = length - FOOTER_SIZE as u64;
    segment.file.read_exact_at(&mut footer, at)?;
    if Seal::locate(&footer).is_none() {
        return Ok(Ok(()));
    }
    // Decoding the index would take megabytes of memory, and its contents are not needed here.
    if ends_in_valid_seal(&segment.file, length)? {
        Ok(Ok(()))
    } else {
        Ok(Err((at, "the index does not match its footer")))
    }
}

/// Describes the segment as a `FoundSegment`, as recovery would, but takes the end of its records from the
/// open log.
pub(super) fn as_found_segment(segment: &SealedSegment, length: u64) -> FoundSegment {
    FoundSegment {
        path: segment.path.clone(),
        file: segment.file.clone(),
        header: SegmentHeader {
            shard: holdfast_ids::ShardId::default(),
            first_lsn: segment.first_lsn,
            history: Vec::new(),
        },
        watermark: Watermark::default(),
        sealed_end: Some(segment.end_lsn),
        length,
        end_lsn: segment.end_lsn,
        records: 0,
    }
}

/// The seal of the segment; `None` when it has no valid one.
pub(super) fn valid_seal(segment: &SealedSegment) -> io::Result<Option<Seal>> {
    let seal = read_seal(&segment.file, segment.file.len()?)?.map(|(seal, _)| seal);
    Ok(seal.filter(|seal| seal.end_lsn == segment.end_lsn))
}

/// Returns the slot of the record that should be at `damaged`, and the LSN of the first valid record after
/// it. The lengths in damaged records cannot be trusted, but the index at the segment's end says where
/// records begin. Without a valid index everything up to the end counts as lost.
fn end_of_damage(segment: &SealedSegment, damaged: Lsn) -> io::Result<(Option<u16>, Lsn)> {
    let Some(seal) = valid_seal(segment)? else { return Ok((None, segment.end_lsn)) };
    let mut places: Vec<(u64, u16)> = seal
        .index
        .iter()
        .flat_map(|(slot, offsets)| offsets.iter().map(|&offset| (u64::from(offset), *slot)))
        .collect();
    places.sort_unstable();
    let bad_at = offset_of(damaged, segment.first_lsn);
    let first = places.partition_point(|(offset, _)| *offset < bad_at);
    let slot = places.get(first).filter(|(offset, _)| *offset == bad_at).map(|(_, slot)| *slot);
    let end = offset_of(segment.end_lsn, segment.first_lsn);
    let mut bytes = Vec::new();
    for (index, &(offset, _)) in places.iter().enumerate().skip(first) {
        let next = places.get(index + 1).map_or(end, |(next, _)| *next);
        if offset <= bad_at || next <= offset {
            continue;
        }
        let lsn = segment.first_lsn.advance(offset - SEGMENT_HEADER_SIZE);
        bytes.resize((next - offset) as usize, 0);
        if segment.file.read_up_to_at(&mut bytes, offset)? == bytes.len()
            && decode_record(&bytes, lsn).is_ok()
        {
            return Ok((slot, lsn));
        }
    }
    Ok((slot, segment.end_lsn))
}
