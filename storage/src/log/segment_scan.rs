//! Reads the records of one segment from its file, with limited memory, however damaged the segment is.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use holdfast_ids::{Lsn, ShardId};

use super::error::OpenError;
use super::format::{
    FOOTER_SIZE, FOUND_RECORD_MAX, RECORD_HEADER_SIZE, RECORD_SIZE_MAX, RecordFault, RecordHeader,
    RecordView, SEGMENT_HEADER_SIZE, Seal, SegmentHeader, Watermark, claimed_header, claimed_wall_clock_ms,
    decode_record, next_valid_record, record_slot, view_checked_record,
};
use super::segment::{ActiveSegment, SealedSegment, offset_of};
use crate::platform::files::File;

/// Number of bytes read at once.
const READ_BYTES: usize = 1 << 20;
/// A block of zeros. Comparing read bytes with it is much faster than testing each byte for zero.
static ZEROS: [u8; 64 << 10] = [0; 64 << 10];
/// Number of bytes searched for a valid record in one step.
const SEARCHED_BYTES: usize = 4 << 20;

/// A segment as found on disk.
#[derive(Debug)]
pub struct FoundSegment {
    /// Path of the segment's file.
    pub path: PathBuf,
    /// The open file; writable unless the log is read offline.
    pub file: Arc<File>,
    /// What its header says.
    pub header: SegmentHeader,
    /// The newer of the two durable watermarks in the header.
    pub watermark: Watermark,
    /// LSN at which the records end according to the segment's seal; `None` when it has no valid one.
    pub sealed_end: Option<Lsn>,
    /// Length of the file in bytes.
    pub length: u64,
    /// LSN up to which records have been read.
    pub end_lsn: Lsn,
    /// Number of valid records up to `end_lsn`. It is set when the records have been read.
    pub records: u64,
}

impl FoundSegment {
    /// File offset of this LSN.
    pub fn offset_of(&self, lsn: Lsn) -> u64 {
        offset_of(lsn, self.header.first_lsn)
    }

    /// The segment's seal with its index; `None` when it has no valid one. It is read from the file each
    /// time: the indexes of a long log together may take more memory than the node has.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub(crate) fn read_seal(&self) -> io::Result<Option<Seal>> {
        let seal = read_seal(&self.file, self.length)?.map(|(seal, _)| seal);
        Ok(seal.filter(|seal| self.sealed_end == Some(seal.end_lsn)))
    }
}

/// Whether the file ends in a seal whose index and footer are valid. Uses less memory than [`read_seal`].
pub(crate) fn ends_in_valid_seal(file: &File, length: u64) -> io::Result<bool> {
    const BYTES_AT_ONCE: u64 = 64 << 10;
    let mut footer = [0; FOOTER_SIZE];
    let Some(footer_at) = length.checked_sub(FOOTER_SIZE as u64) else { return Ok(false) };
    file.read_exact_at(&mut footer, footer_at)?;
    let Some((index_at, index_length)) = Seal::locate(&footer) else { return Ok(false) };
    if index_at.checked_add(u64::from(index_length)) != Some(footer_at) {
        return Ok(false);
    }
    let mut crc = crc32fast::Hasher::new();
    let mut at = index_at;
    let mut piece = Vec::new();
    while at < footer_at {
        piece.resize(BYTES_AT_ONCE.min(footer_at - at) as usize, 0);
        file.read_exact_at(&mut piece, at)?;
        crc.update(&piece);
        at += piece.len() as u64;
    }
    let (summed, sum) = footer.split_at(FOOTER_SIZE - 4);
    crc.update(summed);
    Ok(crc.finalize().to_le_bytes() == *sum)
}

/// The seal at the end of the file, and the file offset of its index. `None` when there is no valid seal.
pub(crate) fn read_seal(file: &File, length: u64) -> io::Result<Option<(Seal, u64)>> {
    if length < SEGMENT_HEADER_SIZE + FOOTER_SIZE as u64 {
        return Ok(None);
    }
    let mut footer = [0; FOOTER_SIZE];
    file.read_exact_at(&mut footer, length - FOOTER_SIZE as u64)?;
    let Some((index_at, index_length)) = Seal::locate(&footer) else { return Ok(None) };
    if index_at.checked_add(u64::from(index_length)).and_then(|end| end.checked_add(FOOTER_SIZE as u64))
        != Some(length)
    {
        return Ok(None);
    }
    let mut bytes = vec![0; index_length as usize + FOOTER_SIZE];
    file.read_exact_at(&mut bytes, index_at)?;
    Ok(Seal::decode(&bytes).map(|seal| (seal, index_at)))
}

/// Reads the records of one segment in order, with limited memory.
pub struct SegmentScan<'s> {
    segment: &'s FoundSegment,
    /// File offset of `buffer[0]`.
    buffer_at: u64,
    buffer: Vec<u8>,
    /// Index into `buffer` of the next record.
    next: usize,
    /// Upper limit for the file offset at which the records end.
    records_end: u64,
    /// Records are known to have been written up to this file offset, so zeros below it are damage.
    written_end: u64,
}

impl<'s> SegmentScan<'s> {
    /// Begins with the first record.
    pub fn new(segment: &'s FoundSegment) -> Self {
        Self::starting_at(segment, segment.header.first_lsn)
    }

    /// Begins with the record at `lsn`.
    pub fn starting_at(segment: &'s FoundSegment, lsn: Lsn) -> Self {
        let sealed_end = segment.sealed_end.map(|end| segment.offset_of(end));
        let records_end = sealed_end.unwrap_or(segment.length).min(segment.length);
        Self {
            segment,
            buffer_at: segment.offset_of(lsn),
            buffer: Vec::new(),
            next: 0,
            records_end,
            written_end: 0,
        }
    }

    /// Limits the scan to the records before `next`, the LSN at which the next segment begins. The limit
    /// applies even if this segment has no valid seal, or has records beyond that LSN.
    pub(super) fn before(mut self, next: Option<Lsn>) -> Self {
        let first_lsn = self.segment.header.first_lsn;
        if let Some(next) = next.filter(|next| *next >= first_lsn) {
            self.records_end = self.records_end.min(self.segment.offset_of(next));
        }
        self
    }

    /// Makes zeros below this LSN count as damage, and not as unused space.
    pub(super) fn written_up_to(mut self, lsn: Lsn) -> Self {
        self.written_end = self.segment.offset_of(lsn).min(self.records_end);
        self
    }

    /// LSN of the next record.
    pub fn lsn(&self) -> Lsn {
        self.segment.header.first_lsn.advance(self.buffer_at + self.next as u64 - SEGMENT_HEADER_SIZE)
    }

    /// Reads the next record, or says why there is none.
    ///
    /// # Errors
    /// When the operating system reports an error, or a newer version of holdfast has written the record.
    #[expect(clippy::should_implement_trait, reason = "the record borrows the scan's buffer")]
    pub fn next(&mut self) -> Result<Result<RecordView<'_>, RecordFault>, OpenError> {
        let lsn = self.lsn();
        let mut needed = 0;
        loop {
            match decode_record(&self.buffer[self.next..], lsn) {
                Ok(record) => {
                    let length = record.bytes.len();
                    let at = self.next;
                    self.next += length;
                    return Ok(Ok(view_checked_record(&self.buffer[at..at + length], lsn)));
                }
                Err(RecordFault::Short(more)) if more > needed && self.can_grow(more) => {
                    needed = more;
                    self.fill(more)?;
                }
                Err(RecordFault::Empty) if needed == 0 && self.can_grow(1) => {
                    needed = 1;
                    self.fill(RECORD_HEADER_SIZE)?;
                }
                // No caller may mistake a record from a newer version for damage, or for the end of the log.
                Err(source @ RecordFault::Unknown { .. }) => {
                    let path = self.segment.path.clone();
                    let offset = self.segment.offset_of(lsn);
                    return Err(OpenError::NewerRecord { path, offset, lsn, source });
                }
                Err(fault) => return Ok(Err(fault)),
            }
        }
    }

    fn can_grow(&self, needed: usize) -> bool {
        let have = self.buffer.len() - self.next;
        needed <= RECORD_SIZE_MAX
            && have < needed.max(RECORD_HEADER_SIZE)
            && self.buffer_at + (self.buffer.len() as u64) < self.records_end
    }

    fn fill(&mut self, needed: usize) -> Result<(), OpenError> {
        self.buffer.drain(..self.next);
        self.buffer_at += self.next as u64;
        self.next = 0;
        let have = self.buffer.len();
        let room = self.records_end.saturating_sub(self.buffer_at) as usize;
        let wanted = needed.max(READ_BYTES).min(room);
        if wanted > have {
            self.buffer.resize(wanted, 0);
            let offset = self.buffer_at + have as u64;
            let filled = self.segment.file.read_up_to_at(&mut self.buffer[have..], offset);
            let filled =
                filled.map_err(|source| OpenError::Io { path: self.segment.path.clone(), source })?;
            self.buffer.truncate(have + filled);
        }
        Ok(())
    }

    /// Whether anything but zeros is in the buffer where the next record would be.
    pub(super) fn has_nonzero_bytes(&self) -> bool {
        self.buffer[self.next..].chunks(ZEROS.len()).any(|bytes| *bytes != ZEROS[..bytes.len()])
    }

    /// Skips the zeros that come next. Returns whether anything follows them.
    fn skip_zeros(&mut self) -> Result<bool, OpenError> {
        /// The first bytes of a record may be zeros, too.
        const KEPT_BYTES: usize = 4;
        while !self.has_nonzero_bytes() {
            self.next = self.buffer.len().saturating_sub(KEPT_BYTES).max(self.next);
            self.fill(READ_BYTES)?;
            if self.buffer.len() <= KEPT_BYTES {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The end LSN of the bad record at the scan's position, if it seems to have been written after the
    /// record with the header `before`. `None` if the bytes are zeros, or left over from an earlier use of
    /// the file.
    pub(super) fn end_of_bad_record(&self, before: Option<&RecordHeader>) -> Option<Lsn> {
        /// How much earlier a record's timestamp may be than that of the previous record. This can happen
        /// because workers read the clock before they append.
        const CLOCK_MS: u64 = 1000;
        /// The longest plausible time between two records.
        const PAUSE_MS_MAX: u64 = 10 * 365 * 86_400_000;
        let bytes = &self.buffer[self.next..];
        let used = bytes.iter().rposition(|byte| *byte != 0)? + 1;
        let fits =
            |length: usize| self.segment.offset_of(self.lsn().advance(length as u64)) <= self.segment.length;
        let claimed = claimed_header(bytes).filter(|(_, length)| fits(*length));
        // Any one header field may be damaged, so either of two signs suffices: a recent timestamp, or only
        // zeros after the record. Leftovers in a recycled file are older, and more data follow them.
        let has_later_time = before.zip(claimed_wall_clock_ms(bytes)).is_some_and(|(before, at_ms)| {
            (before.wall_clock_ms.saturating_sub(CLOCK_MS)..before.wall_clock_ms.saturating_add(PAUSE_MS_MAX))
                .contains(&at_ms)
        });
        let is_last =
            claimed.is_some_and(|(_, length)| before.is_none() || used <= length && length < bytes.len());
        let length = match claimed {
            Some((_, length)) if used + RECORD_HEADER_SIZE > bytes.len() => length,
            Some((_, length)) => length.max(used),
            None => used,
        };
        (has_later_time || is_last).then(|| self.lsn().advance(length as u64))
    }

    fn find_valid_record(&self, offsets: Range<usize>) -> Option<usize> {
        let first_lsn = self.segment.header.first_lsn;
        let buffer_at = self.buffer_at;
        let lsn_at = |at: usize| first_lsn.advance(buffer_at + at as u64 - SEGMENT_HEADER_SIZE);
        next_valid_record(&self.buffer, offsets, lsn_at)
    }

    /// Resumes after a fault at the next valid record or, if there is none, at the end of the written bytes.
    /// Returns the beginning of the skipped bytes; `None` when only zeros follow, because nothing was written
    /// there.
    ///
    /// # Errors
    /// When the operating system reports an error.
    pub(crate) fn skip_damage(&mut self) -> Result<Option<Vec<u8>>, OpenError> {
        // The buffer must hold all offsets that are searched, plus a record that begins at the last of them.
        const BUFFERED_BYTES: usize = SEARCHED_BYTES + FOUND_RECORD_MAX;
        self.fill(BUFFERED_BYTES)?;
        let begins_at = self.buffer_at;
        let mut beginning = self.buffer[..self.buffer.len().min(READ_BYTES)].to_vec();
        let mut written_end = None;
        loop {
            // The search starts at offset 1: offset 0 is the fault itself, or the previous step ended there.
            let is_rest = self.buffer.len() < BUFFERED_BYTES;
            let searched = if is_rest { self.buffer.len() } else { SEARCHED_BYTES };
            if self.has_nonzero_bytes() {
                if let Some(found) = self.find_valid_record(1..searched) {
                    self.next = found;
                    break;
                }
                if let Some(last) = self.buffer[..searched].iter().rposition(|&byte| byte != 0) {
                    written_end = Some(self.buffer_at + last as u64 + 1);
                }
            }
            if is_rest {
                let known_end = (self.written_end > begins_at).then_some(self.written_end);
                written_end = written_end.max(known_end);
                self.buffer_at = written_end.unwrap_or(begins_at);
                self.next = 0;
                self.buffer.clear();
                if written_end.is_none() {
                    return Ok(None);
                }
                break;
            }
            self.next = searched - 1;
            self.fill(BUFFERED_BYTES)?;
        }
        beginning.truncate((self.buffer_at + self.next as u64 - begins_at) as usize);
        Ok(Some(beginning))
    }

    /// Resumes after a fault in a part of the log that slot snapshots cover. Skips to the next valid record
    /// or, if there is none, to the LSN at which the snapshots end. Returns that LSN, at which a new scan can
    /// begin.
    ///
    /// # Errors
    /// When the operating system reports an error.
    pub(crate) fn skip_covered(&mut self, covered: Lsn) -> Result<Lsn, OpenError> {
        let is_more = self.skip_damage()?.is_some();
        Ok(if is_more { self.lsn().min(covered) } else { covered })
    }

    /// The slot of the record that should be here, for messages about damage; `?` when it is not known.
    pub(super) fn expected_slot(&self) -> String {
        // If the seal's index cannot be read, take the slot from the damaged record's header.
        match self.segment.read_seal().ok().flatten() {
            // The index in the seal says which record should be here.
            Some(seal) => {
                let offset = (self.buffer_at + self.next as u64) as u32;
                let named = seal.index.iter().find(|(_, offsets)| offsets.binary_search(&offset).is_ok());
                named.map_or_else(|| "?".into(), |(slot, _)| slot.to_string())
            }
            None => {
                record_slot(&self.buffer[self.next..]).map_or_else(|| "?".into(), |slot| slot.to_string())
            }
        }
    }
}

/// LSN after the last valid record of this segment, ignoring any damage between the records. Returns `from`
/// if there is no valid record at or after `from`.
pub(crate) fn end_of_valid_records(segment: &FoundSegment, from: Lsn) -> Result<Lsn, OpenError> {
    let mut scan = SegmentScan::starting_at(segment, from);
    let mut end = from;
    loop {
        if let Ok(record) = scan.next()? {
            end = record.end();
        } else if !scan.skip_zeros()? || scan.skip_damage()?.is_none() {
            return Ok(end);
        }
    }
}

/// Reads a segment's records up to `end` again to rebuild its index.
pub(super) fn rescan(segment: &SealedSegment, end: Lsn) -> io::Result<ActiveSegment> {
    let length = segment.file.len()?;
    let found = FoundSegment {
        path: segment.path.clone(),
        file: segment.file.clone(),
        header: SegmentHeader {
            shard: ShardId::default(),
            first_lsn: segment.first_lsn,
            history: Vec::new(),
        },
        watermark: Watermark::default(),
        sealed_end: None,
        length,
        end_lsn: end,
        records: 0,
    };
    let mut active =
        ActiveSegment::reopened(segment.path.clone(), segment.file.clone(), segment.first_lsn, length);
    let mut scan = SegmentScan::new(&found);
    while active.end_lsn < end {
        match scan.next().map_err(io::Error::other)? {
            Ok(record) => active.note_record(record.header.slot.number(), record.bytes.len()),
            Err(fault) => {
                let offset = offset_of(active.end_lsn, segment.first_lsn);
                return Err(io::Error::other(format!("{} offset {offset}: {fault}", segment.path.display())));
            }
        }
    }
    if active.end_lsn != end {
        return Err(io::Error::other(format!("{}: LSN {end} is inside a record", segment.path.display())));
    }
    Ok(active)
}
