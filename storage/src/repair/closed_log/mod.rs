//! Repairs a log that cannot be opened because it is damaged below the durable watermark. The damaged records
//! are replaced by those of another member of the shard. The log is read in the same way as at startup, with
//! the same rules for distinguishing damage from a torn tail (the rows of [`crate::log::recovery`]). A torn
//! tail is left for the next start to handle, and so is damage to records that slot snapshots cover (row J).
//!
//! The length of a damaged record cannot be trusted, and the segment that was being written has no index. So
//! the other member's records are used to find where the valid part of this log continues. It continues at
//! the first of their record boundaries at which this log contains a valid record. A repaired segment is a
//! complete new file, which is synced before it replaces the damaged file. A copy of the damaged file is
//! kept.

use std::path::{Path, PathBuf};

use holdfast_ids::{Epoch, LogPoint, Lsn, ShardId};

use super::damage::{DamagedPart, SegmentDamage};
use super::damaged_segments::{
    SegmentFile, io_error, known_history, open_damaged_segments, scan_error, written_end,
};
use super::kept_copy::KeptCopy;
use super::sources::{ClosedLog, RecordSource, RepairError, verify};
use crate::log::format::{
    EpochHistory, RECORD_HEADER_SIZE, RecordHeader, RecordKind, SegmentHeader, Watermark, decode_record,
    record_length,
};
use crate::log::recovery::{EPOCH_START_SIZE, has_reached, note_epoch};
use crate::log::segment::{REPAIR_SUFFIX, SealedSegment, copy_all, offset_of};
use crate::log::segment_scan::{FoundSegment, SegmentScan};
use crate::platform::files::{self, File};

/// What was repaired.
#[derive(Debug, Default)]
pub struct RepairReport {
    /// The damage that was found and repaired.
    pub places: Vec<SegmentDamage>,
    /// Paths of the copies of the damaged files.
    pub kept: Vec<PathBuf>,
    /// The newest durable watermark was lost, so that only older watermarks say how far the log was durable.
    pub watermark_is_lost: bool,
}

/// Repairs every damaged segment of the closed log in `directory`. Damage below `covered` is not repaired,
/// because slot snapshots contain the effect of those records, and the next start does not need them. The
/// other members may also have deleted those records already.
///
/// # Errors
/// When records cannot be fetched, are not what the log contained, or the disk fails. Segments repaired
/// before that stay repaired; the others are unchanged.
pub fn repair_closed_log(
    directory: &Path,
    owner: ShardId,
    covered: Lsn,
    from: &mut dyn RecordSource,
) -> Result<RepairReport, RepairError> {
    let segments = open_damaged_segments(directory, owner)?;
    let mut repaired = RepairReport::default();
    let Some(first) = segments.first() else { return Ok(repaired) };
    let durable = written_end(directory, &segments)?;
    let history = known_history(&segments)?;
    let epoch = history.last().map_or(Epoch::ZERO, |&(epoch, _)| epoch);
    let log = ClosedLog {
        owner,
        history,
        first_lsn: first.found.header.first_lsn,
        end: LogPoint { epoch, lsn: durable },
    };
    for (index, segment) in segments.iter().enumerate() {
        let next = segments.get(index + 1).map(|next| next.found.header.first_lsn);
        if next.is_some_and(|next| next <= covered) {
            continue;
        }
        let places =
            SegmentRepair { directory, segment, next, covered, log: &log }.run(from, &mut repaired.kept)?;
        let lost_watermark = segment.header_fault.is_some()
            && next.is_none()
            && Watermark::newest_in(&segment.block).is_none();
        repaired.watermark_is_lost |= lost_watermark;
        repaired.places.extend(places);
    }
    Ok(repaired)
}

/// A segment of the log, damaged or not.
struct SegmentRepair<'a> {
    directory: &'a Path,
    segment: &'a SegmentFile,
    /// LSN at which the next segment begins; `None` for the last segment.
    next: Option<Lsn>,
    /// Slot snapshots hold everything below this LSN.
    covered: Lsn,
    log: &'a ClosedLog,
}

impl SegmentRepair<'_> {
    fn run(
        &self,
        from: &mut dyn RecordSource,
        kept: &mut Vec<PathBuf>,
    ) -> Result<Vec<SegmentDamage>, RepairError> {
        let found = &self.segment.found;
        let path = found.path.with_extension(&REPAIR_SUFFIX[1..]);
        let mut repaired = RepairedFile { path: &path, file: None, places: Vec::new() };
        let done = self.patch(&mut repaired, from).and_then(|()| match &repaired.file {
            None => Ok(()),
            Some(file) => self.replace_damaged(file, &path, kept),
        });
        // Removes the new file, unless it has taken the damaged file's name already.
        if done.is_err() && files::exists(&path).map_err(io_error(&path))? {
            files::remove_file(&path).map_err(io_error(&path))?;
        }
        done.map(|()| repaired.places)
    }

    fn patch(&self, repaired: &mut RepairedFile<'_>, from: &mut dyn RecordSource) -> Result<(), RepairError> {
        let found = &self.segment.found;
        let mut log = self.log.clone();
        if let Some(fault) = &self.segment.header_fault {
            let block = self.new_header()?;
            repaired.write(found, 0, &block)?;
            repaired.note(found, 0, DamagedPart::Header, None, fault.to_string());
        }
        // Above the durable watermark, a bad record in any segment is a torn tail, which the next start
        // removes.
        let durable = self.log.end.lsn;
        let end = self.next.unwrap_or(durable);
        let mut at = found.header.first_lsn;
        // `epoch_before` is the epoch of the record or header just before `at`; `None` if that is damaged.
        let newest = found.header.history.last().map_or(Epoch::ZERO, |&(epoch, _)| epoch);
        let mut epoch_before = self.segment.header_fault.is_none().then_some(newest);
        loop {
            let mut scan = SegmentScan::starting_at(found, at);
            let fault = loop {
                at = scan.lsn();
                if self.next.is_some_and(|next| at >= next) {
                    return Ok(());
                }
                match scan.next().map_err(|error| scan_error(&found.path, error))? {
                    Ok(record) => {
                        note_epoch(&mut log.history, &record);
                        epoch_before = Some(record.header.epoch);
                    }
                    Err(fault) => break fault,
                }
            };
            let is_sealed_end = found.sealed_end == Some(at);
            if at >= end || at >= durable || is_sealed_end {
                return Ok(());
            }
            if at < self.covered && has_reached(found, self.covered, durable) {
                at = scan.skip_covered(self.covered).map_err(|error| scan_error(&found.path, error))?;
                epoch_before = None;
                continue;
            }
            if let Some(before) = epoch_before.take() {
                log.history.extend(self.epoch_begun_at(at, before, &log.history)?);
            }
            log.end.epoch = log.history.last().map_or(Epoch::ZERO, |&(epoch, _)| epoch);
            let bytes = self.fetch_lost_records(&log, at, from)?;
            let lost = at..at.advance(bytes.len() as u64);
            repaired.write(found, offset_of(at, found.header.first_lsn), &bytes)?;
            let slot = decode_record(&bytes, at).ok().map(|record| record.header.slot.number());
            let offset = offset_of(at, found.header.first_lsn);
            repaired.note(found, offset, DamagedPart::Records(lost.clone()), slot, fault.to_string());
            at = lost.end;
        }
    }

    /// Fetches the other member's records from `at` on, up to the place where this log has a valid record
    /// again, and verifies them.
    fn fetch_lost_records(
        &self,
        log: &ClosedLog,
        at: Lsn,
        from: &mut dyn RecordSource,
    ) -> Result<Vec<u8>, RepairError> {
        let durable = log.end.lsn;
        let end = self.next.unwrap_or(durable);
        let mut lost: Vec<u8> = Vec::new();
        loop {
            let asked = at.advance(lost.len() as u64);
            let bytes = from.records(log, asked);
            let bytes = bytes.map_err(|why| RepairError::NoBytes { lost: asked..end.max(asked), why })?;
            if bytes.is_empty() {
                let why = "no records were received".into();
                return Err(RepairError::NoBytes { lost: asked..end.max(asked), why });
            }
            let mut next = 0;
            while next < bytes.len() {
                let lsn = asked.advance(next as u64);
                let length = record_length(&bytes[next..]).filter(|&length| length >= RECORD_HEADER_SIZE);
                let record = length.and_then(|length| bytes.get(next..next + length)).ok_or_else(|| {
                    RepairError::Wrong { lsn, why: "the received bytes are not a complete record".into() }
                })?;
                let after = lsn.advance(record.len() as u64);
                if self.next.is_some_and(|next| after > next) {
                    let why = "the received record extends into the next segment".into();
                    return Err(RepairError::Wrong { lsn, why });
                }
                verify(record, &(lsn..after), &log.history)?;
                lost.extend_from_slice(record);
                next += record.len();
                let is_torn_from_here = after >= durable;
                if Some(after) == self.next || self.record_at(after)?.is_some() || is_torn_from_here {
                    return Ok(lost);
                }
            }
        }
    }

    /// If the lost record at `at` began a new epoch (`EpochStart`), returns that epoch and `at`. When
    /// `history` lacks the epoch, it is inferred from the valid record that directly follows. Without this
    /// entry in the history, other members would conclude that the logs diverge at `at`, and would send no
    /// records from that LSN on.
    fn epoch_begun_at(
        &self,
        at: Lsn,
        before: Epoch,
        history: &EpochHistory,
    ) -> Result<Option<(Epoch, Lsn)>, RepairError> {
        let next = self.record_at(at.advance(EPOCH_START_SIZE))?;
        let newest = history.last().map_or(before, |&(epoch, _)| epoch.max(before));
        let next = next.filter(|next| next.kind != RecordKind::EpochStart && next.epoch > newest);
        Ok(next.map(|next| (next.epoch, at)))
    }

    /// The header of the valid record at this LSN, if there is one. The CRC includes the LSN, so that a
    /// record found here belongs here.
    fn record_at(&self, lsn: Lsn) -> Result<Option<RecordHeader>, RepairError> {
        let found = &self.segment.found;
        let offset = offset_of(lsn, found.header.first_lsn);
        let read = |length: usize| {
            let mut bytes = vec![0; length];
            let filled = found.file.read_up_to_at(&mut bytes, offset).map_err(io_error(&found.path))?;
            bytes.truncate(filled);
            Ok::<_, RepairError>(bytes)
        };
        let head = read(RECORD_HEADER_SIZE)?;
        let length = record_length(&head).filter(|&length| {
            length >= RECORD_HEADER_SIZE && (length as u64) <= found.length.saturating_sub(offset)
        });
        let Some(length) = length else { return Ok(None) };
        Ok(decode_record(&read(length)?, lsn).ok().map(|record| record.header))
    }

    /// Rebuilds the header block from the log's epoch history and from the watermarks that can be read.
    fn new_header(&self) -> Result<Vec<u8>, RepairError> {
        let first_lsn = self.segment.found.header.first_lsn;
        let mut history = self.log.history.clone();
        history.retain(|&(_, start)| start < first_lsn);
        if history.is_empty()
            && first_lsn > Lsn::ZERO
            && self.next.is_none()
            && self.log.first_lsn == first_lsn
        {
            let why =
                "the damaged segment is the log's only segment, so the earlier epochs are recorded nowhere else".into();
            return Err(RepairError::Wrong { lsn: first_lsn, why });
        }
        let watermark = Watermark::newest_in(&self.segment.block).unwrap_or(Watermark {
            counter: 1,
            durable_lsn: first_lsn.max(if self.next.is_none() { self.log.end.lsn } else { Lsn::ZERO }),
            boot: Default::default(),
        });
        Ok(SegmentHeader { shard: self.log.owner, first_lsn, history }.encode(&watermark))
    }

    fn replace_damaged(&self, file: &File, path: &Path, kept: &mut Vec<PathBuf>) -> Result<(), RepairError> {
        let found = &self.segment.found;
        file.sync_all().map_err(io_error(path))?;
        let damaged = SealedSegment {
            path: found.path.clone(),
            first_lsn: found.header.first_lsn,
            end_lsn: found.end_lsn,
            file: found.file.clone(),
        };
        let copy = KeptCopy::of(self.directory, &damaged).map_err(io_error(&found.path))?;
        files::rename(path, &found.path).map_err(io_error(path))?;
        kept.push(copy.keep());
        files::sync_directory(self.directory).map_err(io_error(self.directory))
    }
}

/// The new file for a segment. It is created by the first write, as a copy of the damaged file.
struct RepairedFile<'a> {
    path: &'a Path,
    file: Option<File>,
    places: Vec<SegmentDamage>,
}

impl RepairedFile<'_> {
    fn write(&mut self, found: &FoundSegment, offset: u64, bytes: &[u8]) -> Result<(), RepairError> {
        if self.file.is_none() {
            if files::exists(self.path).map_err(io_error(self.path))? {
                files::remove_file(self.path).map_err(io_error(self.path))?;
            }
            let file = self.file.insert(files::create_new(self.path).map_err(io_error(self.path))?);
            copy_all(&found.file, file).map_err(io_error(self.path))?;
        }
        let file = self.file.as_ref().expect("it was made just now");
        file.write_all_at(bytes, offset).map_err(io_error(self.path))
    }

    fn note(
        &mut self,
        found: &FoundSegment,
        offset: u64,
        part: DamagedPart,
        slot: Option<u16>,
        what: String,
    ) {
        self.places.push(SegmentDamage { path: found.path.clone(), offset, part, slot, what });
    }
}

#[cfg(test)]
mod tests;
