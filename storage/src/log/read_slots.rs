//! Reads the records of a few slots without reading the rest of the log: each segment has an index of its
//! records by slot.

use std::ops::Range;

use holdfast_ids::{Lsn, SlotId};

use super::error::ReadError;
use super::format::{RecordView, SEGMENT_HEADER_SIZE, view_checked_record};
use super::segment_scan::read_seal;
use super::state::Log;

/// Maximum number of bytes that are read at once, unless a single record is longer.
const CHUNK_BYTES: u64 = 1 << 20;
/// Number of bytes that are read from the start of a record, which is enough for most records. If two wanted
/// records are at most this far apart, the bytes between them are read too.
const RECORD_BYTES: u64 = 512;

impl Log {
    /// Calls `visit` with each record of the wanted slots that begins within `range`, in order. `range` must
    /// begin at a record, and must have been written.
    ///
    /// # Errors
    /// As [`Self::read_records`], and the first error of `visit`.
    pub(crate) fn for_each_record_of<E: From<ReadError>>(
        &self,
        is_wanted: &dyn Fn(SlotId) -> bool,
        range: Range<Lsn>,
        visit: &mut dyn FnMut(&RecordView<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut from = range.start;
        let mut chunk = Vec::new();
        while from < range.end {
            let (spans, segment_end) = self.spans_of(is_wanted, from)?;
            for span in spans {
                let mut at = span.start;
                let end = span.end.min(range.end);
                while at < end {
                    chunk.clear();
                    self.read_records(at, end.since(at).min(CHUNK_BYTES) as usize, &mut chunk)?;
                    let mut rest = &chunk[..];
                    while !rest.is_empty() && at < end {
                        let record = view_checked_record(rest, at);
                        if is_wanted(record.header.slot) {
                            visit(&record)?;
                        }
                        (at, rest) = (record.end(), &rest[record.bytes.len()..]);
                    }
                }
            }
            from = segment_end;
        }
        Ok(())
    }

    /// Returns the ranges of a segment, from `from` on, in which records of the wanted slots begin, and the
    /// end of the segment. If the segment has no readable index, the whole segment is returned.
    fn spans_of(
        &self,
        is_wanted: &dyn Fn(SlotId) -> bool,
        from: Lsn,
    ) -> Result<(Vec<Range<Lsn>>, Lsn), ReadError> {
        let is_wanted = |slot: u16| SlotId::new(slot).is_some_and(is_wanted);
        let writer = self.writer.lock();
        let (segment, offsets) = match writer.sealed.iter().find(|segment| from < segment.end_lsn).cloned() {
            None => {
                let records = writer.active.index.pieces().flat_map(|(slots, at)| slots.iter().zip(at));
                let offsets = records.filter(|(slot, _)| is_wanted(**slot)).map(|(_, offset)| *offset);
                (writer.active.first_lsn..writer.active.end_lsn, Some(offsets.collect::<Vec<u32>>()))
            }
            Some(segment) => {
                drop(writer);
                // An I/O error that concerns the records is reported when they are read.
                let seal = segment.file.len().and_then(|length| read_seal(&segment.file, length));
                let seal = seal.ok().flatten().filter(|(seal, _)| seal.end_lsn == segment.end_lsn);
                let offsets = seal.map(|(seal, _)| {
                    let wanted = seal.index.into_iter().filter(|(slot, _)| is_wanted(*slot));
                    let mut offsets: Vec<u32> = wanted.flat_map(|(_, offsets)| offsets).collect();
                    offsets.sort_unstable();
                    offsets
                });
                (segment.first_lsn..segment.end_lsn, offsets)
            }
        };
        if from < segment.start {
            return Err(ReadError::TooOld { first: segment.start, wanted: from });
        } else if from >= segment.end {
            return Err(ReadError::Beyond { end: segment.end, wanted: from });
        }
        // A segment's index does not contain records at file offsets beyond 4 GiB.
        let is_indexed = u32::try_from(SEGMENT_HEADER_SIZE + segment.end.since(segment.start)).is_ok();
        let Some(offsets) = offsets.filter(|_| is_indexed) else {
            return Ok((std::iter::once(from..segment.end).collect(), segment.end));
        };
        let starts = offsets.iter().map(|&at| segment.start.advance(u64::from(at) - SEGMENT_HEADER_SIZE));
        let mut spans: Vec<Range<Lsn>> = Vec::new();
        for start in starts.filter(|start| *start >= from) {
            let end = start.advance(RECORD_BYTES).min(segment.end);
            match spans.last_mut() {
                Some(last) if start <= last.end => last.end = end,
                _ => spans.push(start..end),
            }
        }
        Ok((spans, segment.end))
    }
}
