//! Reads a log from its files, at startup and offline, and decides where the log ends. The table at the top
//! of `recovery/rows.rs` decides whether bad bytes are a torn tail or damage.

/// The decision between a torn tail and damage.
mod rows;
/// The part of a log that is discarded at startup because slot snapshots contain its data.
mod covered;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_ids::{BootId, LogPoint, Lsn, ShardId};

use super::error::{OpenError, VisitError};
use super::format::{
    EpochHistory, HeaderFault, MORE_FOLLOWS, RecordKind, RecordView, SEGMENT_HEADER_SIZE, SegmentHeader,
    Watermark, decode_record, view_checked_record,
};
use super::segment::{lsn_of_name, offset_of};
use super::segment_scan::{FoundSegment, SegmentScan, end_of_valid_records, read_seal};
use crate::platform::files;
use covered::Damage;
pub use covered::{Discarded, EPOCH_START_SIZE};
use rows::{Next, OpenGroup, Place, Row};

/// Receives the records of a log that is read, for example to restart a node or to check the log. It gets
/// whole groups only, in order.
pub trait RecordVisitor {
    /// Called for each record.
    ///
    /// # Errors
    /// When the record cannot be used. Reading stops there.
    fn record(&mut self, record: &RecordView<'_>) -> Result<(), VisitError>;

    /// Called when no more records will come: the log has ended, something is wrong with it, or the visitor
    /// has returned an error. A visitor that applies records some time after it gets them reports here
    /// whether that has succeeded.
    ///
    /// # Errors
    /// When a record that the visitor has accepted cannot be used. This error takes precedence over one that
    /// was found in the log after that record.
    fn finish(&mut self) -> Result<(), RejectedRecord> {
        Ok(())
    }
}

/// A record that a visitor had accepted and then could not use.
#[derive(Debug)]
pub struct RejectedRecord {
    /// LSN at which the record begins.
    pub lsn: Lsn,
    /// Why it cannot be used.
    pub source: VisitError,
}

impl<F: FnMut(&RecordView<'_>) -> Result<(), VisitError>> RecordVisitor for F {
    fn record(&mut self, record: &RecordView<'_>) -> Result<(), VisitError> {
        self(record)
    }
}

/// A log as found on disk.
#[derive(Debug, Default)]
pub struct FoundLog {
    /// The segments in order.
    pub segments: Vec<FoundSegment>,
    /// The highest durable watermark of all segments.
    pub watermark: Watermark,
    /// LSN up to which the log is valid.
    pub end_lsn: Lsn,
    /// The epochs of the log.
    pub history: EpochHistory,
    /// Why the log ends here; `None` when only unused space follows.
    pub torn: Option<String>,
    /// End of the records, valid or not, that follow `end_lsn` in the newest segment (rows B, C and F of the
    /// table in `rows.rs`). These records are quarantined. Equal to `end_lsn` if nothing follows, or only old
    /// bytes of a recycled file.
    pub cut_end: Lsn,
    /// There are valid records between `end_lsn` and `cut_end`.
    pub has_valid_records_after_end: bool,
    /// The id of the machine's current boot.
    pub boot: BootId,
    /// Files of segments after the end of the log, which are to be quarantined (rows C and G of the table in
    /// `rows.rs`).
    pub segments_after_end: Vec<PathBuf>,
    /// Slot snapshots contain all data below this point's LSN. The newest snapshot was made in this point's
    /// epoch.
    pub covered: LogPoint,
    /// The beginning of the log that is to be discarded (row J of the table in `rows.rs`).
    pub discarded: Discarded,
}

fn io_error(path: &Path) -> impl FnOnce(std::io::Error) -> OpenError + '_ {
    move |source| OpenError::Io { path: path.to_owned(), source }
}

/// Opens all segments of a directory without reading their records. Slot snapshots that can be read hold
/// everything below `covered`. `boot` is the machine's present boot: everything that was written since it
/// began can be read, whether it was synced or not.
///
/// # Errors
/// When a header is damaged (except in rows G and J of the table in `rows.rs`), was written by a newer
/// version, or belongs to another shard.
pub fn find_segments(
    directory: &Path,
    owner: Option<ShardId>,
    writable: bool,
    covered: LogPoint,
    boot: BootId,
) -> Result<FoundLog, OpenError> {
    let mut found = FoundLog { covered, boot, ..FoundLog::default() };
    let names = files::list(directory).map_err(io_error(directory))?;
    let mut names: Vec<String> = names.into_iter().filter(|name| lsn_of_name(name).is_some()).collect();
    names.sort();
    let last = names.len().saturating_sub(1);
    // The segment with the first record that no slot snapshot covers; `None` when no snapshot covers
    // anything.
    let first_needed =
        names.iter().rposition(|name| covered.lsn > Lsn::ZERO && lsn_of_name(name) <= Some(covered.lsn));
    let mut damaged_header = None;
    for (index, name) in names.into_iter().enumerate() {
        let path = directory.join(&name);
        let open = if writable { files::open_read_write } else { files::open_read };
        let file = open(&path).map_err(io_error(&path))?;
        let length = file.len().map_err(io_error(&path))?;
        let mut block = vec![0; SEGMENT_HEADER_SIZE as usize];
        let filled = file.read_up_to_at(&mut block, 0).map_err(io_error(&path))?;
        let (header, watermark) = match SegmentHeader::decode(&block[..filled]) {
            Ok(decoded) => decoded,
            Err(HeaderFault::Damaged(_))
                if index == last
                    && let Some(before) = found.segments.last()
                    && let Some(first_lsn) = lsn_of_name(&name)
                    && is_half_made(&block[..filled], first_lsn, before, boot) =>
            {
                found.segments_after_end.push(path);
                continue;
            }
            Err(source @ HeaderFault::Damaged(_)) if Some(index) <= first_needed => {
                let fault = OpenError::Header { path: path.clone(), source };
                found.discarded.note(fault.to_string());
                found.discarded.segments.extend(found.segments.drain(..).map(|segment| segment.path));
                if Some(index) < first_needed {
                    found.discarded.segments.push(path);
                    continue;
                }
                // Only the watermarks say how far the log was durable, so they must be readable. The rest of
                // the header can be rebuilt.
                let Some(watermark) = Watermark::newest_in(&block[..filled]) else { return Err(fault) };
                damaged_header = Some(fault);
                let first_lsn = lsn_of_name(&name).unwrap_or_default();
                (covered::header_again(&block[..filled], first_lsn, owner), watermark)
            }
            Err(source) => return Err(OpenError::Header { path, source }),
        };
        if let Some(owner) = owner
            && header.shard != owner
        {
            return Err(OpenError::Foreign { path, found: header.shard, owner });
        }
        if Some(header.first_lsn) != lsn_of_name(&name) {
            let source = HeaderFault::Damaged("its first LSN differs from its file name");
            return Err(OpenError::Header { path, source });
        }
        // A recycled file may still end in the seal of its earlier use, which has other LSNs.
        let seal = read_seal(&file, length).map_err(io_error(&path))?;
        let seal = seal.filter(|(seal, at)| {
            seal.end_lsn >= header.first_lsn && offset_of(seal.end_lsn, header.first_lsn) == *at
        });
        let sealed_end = seal.map(|(seal, _)| seal.end_lsn);
        if (watermark.durable_lsn, watermark.counter) > (found.watermark.durable_lsn, found.watermark.counter)
        {
            found.watermark = watermark;
        }
        let end_lsn = header.first_lsn;
        found.segments.push(FoundSegment {
            path,
            file: Arc::new(file),
            header,
            watermark,
            sealed_end,
            length,
            end_lsn,
            records: 0,
        });
    }
    if let Some(fault) = damaged_header {
        if found.watermark.durable_lsn < covered.lsn {
            return Err(fault);
        }
        found.discarded.is_first_damaged = true;
    }
    Ok(found)
}

/// Whether a bad header `block` merely never reached the disk as a whole (row G of the table in `rows.rs`),
/// as opposed to being damaged. The previous segment, `before`, is sealed only after the new header is
/// durable, and only then do watermarks cover records in the new segment. So if `before` is sealed, even a
/// block of zeros is damage. It is also damage if the machine has not rebooted since the segment was made.
pub(crate) fn is_half_made(block: &[u8], first_lsn: Lsn, before: &FoundSegment, boot: BootId) -> bool {
    let is_whole = block.len() as u64 == SEGMENT_HEADER_SIZE;
    let counts = |watermark: Watermark| watermark.durable_lsn > first_lsn;
    let is_unused = block.iter().all(|&byte| byte == 0);
    before.sealed_end.is_none()
        && !before.watermark.is_of(boot)
        && (is_unused || is_whole && !Watermark::newest_in(block).is_some_and(counts))
}

/// Reads all records, passes those at or above `from` to `visitor`, and decides where the log ends.
///
/// # Errors
/// In rows D, E, H and I of the table in `rows.rs`, and when the visitor or the operating system reports an
/// error. In row J, `visitor` may get a record twice.
pub fn read_all(found: FoundLog, from: Lsn, visitor: &mut dyn RecordVisitor) -> Result<FoundLog, OpenError> {
    let places: Vec<(Lsn, PathBuf)> =
        found.segments.iter().map(|segment| (segment.header.first_lsn, segment.path.clone())).collect();
    let outcome = read_records(found, from, visitor);
    let Err(RejectedRecord { lsn, source }) = visitor.finish() else { return outcome };
    let (first_lsn, path) =
        places.into_iter().rfind(|(first_lsn, _)| *first_lsn <= lsn).expect("the record is of a segment");
    Err(OpenError::Visitor { path, offset: offset_of(lsn, first_lsn), source })
}

fn read_records(
    mut found: FoundLog,
    from: Lsn,
    visitor: &mut dyn RecordVisitor,
) -> Result<FoundLog, OpenError> {
    let Some(first) = found.segments.first() else { return Ok(found) };
    found.history = first.header.history.clone();
    let mut durable = found.watermark.durable_lsn;
    let covered = found.covered.lsn;
    let mut group = GroupBuffer::default();
    // Index of the segment with which the log begins.
    let mut first_needed = 0;
    let mut index = 0;
    let mut start = first.header.first_lsn;
    // The damage that ends at `start`.
    let mut damage = None;
    let mut last_header = None;
    let mut read_again = None;
    let mut end = loop {
        let segment = &found.segments[index];
        let mut end = start;
        let mut records = 0;
        let mut scan = SegmentScan::starting_at(segment, start);
        let fault = loop {
            match scan.next()? {
                Ok(record) => {
                    if found.discarded.is_first_damaged {
                        covered::note_lost_epoch(&mut found.history, &record, damage.take());
                    }
                    note_epoch(&mut found.history, &record);
                    group.add(&record, from, &found.segments, visitor)?;
                    (end, records) = (record.end(), records + 1);
                    last_header = Some(record.header);
                }
                Err(fault) => {
                    let continues =
                        found.segments.get(index + 1).is_some_and(|next| next.header.first_lsn == end);
                    if end >= durable && found.watermark.is_of(found.boot) && !continues {
                        let last = found.segments.last().unwrap_or(segment);
                        let written = end_of_valid_records(last, end.max(last.header.first_lsn))?;
                        if written > end && read_again != Some(end) {
                            // If a node is writing this log, the record may be there by now.
                            read_again = Some(end);
                            scan = SegmentScan::starting_at(segment, end);
                            continue;
                        }
                        if written > end {
                            // Without a reboot no write can have been lost, so treat the log up to `written`
                            // as durable.
                            durable = written;
                        }
                    }
                    break fault;
                }
            }
        };
        let next = found.segments.get(index + 1);
        let next_covered = next.filter(|next| next.header.first_lsn <= covered);
        // If the next segment does not begin at or before the LSN that the slot snapshots cover, the log may
        // resume at that LSN in this segment.
        let continues_here = end < covered && has_reached(segment, covered, durable);
        let place = Place {
            is_sealed_end: segment.sealed_end == Some(end),
            next: match next {
                Some(next) if next.header.first_lsn == end => Next::Here,
                Some(_) => Next::Elsewhere,
                None if found.segments_after_end.is_empty() => Next::Nothing,
                None => Next::HalfMade,
            },
            is_below_watermark: end < durable,
            group: match group.since {
                None => OpenGroup::None,
                Some(start) if start < durable => OpenGroup::BelowWatermark,
                Some(_) => OpenGroup::AboveWatermark,
            },
            is_covered: next_covered.is_some() || continues_here,
        };
        match (place.row(), next) {
            (Row::A, _) => {}
            (Row::J, _) => {
                let what = if place.is_sealed_end {
                    "the next segment is missing".to_owned()
                } else {
                    fault.to_string()
                };
                let path = segment.path.display();
                let offset = segment.offset_of(end);
                found.discarded.note(format!("{path}, offset {offset} (LSN {end}): {what}"));
                group = GroupBuffer::default();
                start = match next_covered {
                    Some(next) => {
                        found.history.clone_from(&next.header.history);
                        index += 1;
                        next.header.first_lsn
                    }
                    None => {
                        let is_history_whole = records > 0 || !found.discarded.is_first_damaged;
                        damage = Some(Damage { begins_at: end, is_history_whole });
                        found.discarded.is_first_damaged = true;
                        // The records between the damage and the LSN that the slot snapshots cover are still
                        // scanned, because they may show where an epoch began.
                        scan.skip_covered(covered)?
                    }
                };
                first_needed = index;
                continue;
            }
            (Row::B | Row::C | Row::F | Row::G, _) => {
                if scan.has_nonzero_bytes() {
                    found.torn = Some(fault.to_string());
                }
                // Without a reboot, no valid records follow the end: they would have been reported as damage
                // above.
                let is_whole = found.watermark.is_of(found.boot);
                let valid_end = if is_whole { end } else { end_of_valid_records(segment, end)? };
                found.has_valid_records_after_end = valid_end > end;
                found.cut_end = valid_end.max(scan.end_of_bad_record(last_header.as_ref()).unwrap_or(end));
                found.segments[index].end_lsn = end;
                found.segments[index].records = records;
                break end;
            }
            (Row::D, _) if place.is_below_watermark => {
                return Err(corrupt(segment, end, scan.expected_slot(), fault.to_string(), durable));
            }
            (Row::D, _) => {
                let start = group.since.unwrap_or(end);
                let segment = &found.segments[segment_with(&found.segments, start)];
                return Err(corrupt(segment, start, "?".into(), GROUP_IS_OPEN.into(), durable));
            }
            (Row::E, Some(next)) => {
                return Err(OpenError::Missing { path: next.path.clone(), end, next: next.header.first_lsn });
            }
            (Row::E | Row::I, _) => {
                return Err(OpenError::MissingNewest { path: segment.path.clone(), end });
            }
        }
        found.segments[index].end_lsn = end;
        found.segments[index].records = records;
        index += 1;
        start = end;
    };
    if let Some(start) = group.since {
        // The last group of records is incomplete (row F of the table in `rows.rs`).
        found.torn = Some(GROUP_IS_OPEN.into());
        end = start;
        index = segment_with(&found.segments, start);
        let last = &mut found.segments[index];
        // The records of the unfinished group are not part of the log, so subtract those in this segment from
        // the segment's record count.
        let next = last.end_lsn;
        last.records -= group.held.iter().filter(|(lsn, _)| *lsn < next).count() as u64;
        last.end_lsn = end;
    }
    // Segments after the log's end are no longer part of the log.
    let segments_after_end = found.segments.split_off(index + 1);
    found.segments_after_end.extend(segments_after_end.into_iter().map(|segment| segment.path));
    found.history.retain(|&(_, start)| start < end || start == Lsn::ZERO);
    found.end_lsn = end;
    found.discarded.segments.extend(found.segments.drain(..first_needed).map(|segment| segment.path));
    if found.discarded.is_first_damaged && end == covered {
        // No record shows the log's current epoch, so take it from the newest slot snapshot.
        covered::note_epoch_before(&mut found.history, found.covered.epoch, covered);
        if damage.is_some() {
            covered::doubt_newest_epoch(&mut found.history, covered);
        }
    }
    Ok(found)
}

/// Whether the log is known to reach `covered` within `segment`, so that it can resume there after damage
/// (row J of the table in `rows.rs`).
pub(crate) fn has_reached(segment: &FoundSegment, covered: Lsn, durable: Lsn) -> bool {
    covered <= durable && segment.sealed_end.is_none_or(|sealed_end| covered <= sealed_end)
}

const GROUP_IS_OPEN: &str = "a group of records lacks its last record";

/// The index of the segment in which the record at this LSN begins.
fn segment_with(segments: &[FoundSegment], lsn: Lsn) -> usize {
    segments.iter().rposition(|segment| segment.header.first_lsn <= lsn).unwrap_or(0)
}

fn corrupt(segment: &FoundSegment, lsn: Lsn, slot: String, what: String, durable: Lsn) -> OpenError {
    let path = segment.path.clone();
    let offset = segment.offset_of(lsn);
    OpenError::Corrupt { path, offset, lsn, slot, what, durable }
}

/// Adds an epoch to the history if this record begins one.
pub(crate) fn note_epoch(history: &mut EpochHistory, record: &RecordView<'_>) {
    if record.header.kind != RecordKind::EpochStart {
        return;
    }
    if history.last().is_none_or(|&(epoch, _)| epoch < record.header.epoch) {
        history.push((record.header.epoch, record.lsn));
    }
}

/// Holds back the records of a group until its last one has been read.
#[derive(Default)]
struct GroupBuffer {
    /// LSN at which the open group begins.
    since: Option<Lsn>,
    /// LSN and length of each record.
    held: Vec<(Lsn, usize)>,
    /// The bytes of the first held records. The remaining records are read from the file a second time.
    bytes: Vec<u8>,
}

impl GroupBuffer {
    const BYTES_MAX: u64 = 4 << 20;

    fn add(
        &mut self,
        record: &RecordView<'_>,
        from: Lsn,
        segments: &[FoundSegment],
        visitor: &mut dyn RecordVisitor,
    ) -> Result<(), OpenError> {
        let segment_of = |lsn: Lsn| &segments[segment_with(segments, lsn)];
        let fail = |lsn: Lsn, source: VisitError| {
            let segment = segment_of(lsn);
            OpenError::Visitor { path: segment.path.clone(), offset: segment.offset_of(lsn), source }
        };
        if record.header.flags & MORE_FOLLOWS != 0 {
            if record.end().since(*self.since.get_or_insert(record.lsn)) <= Self::BYTES_MAX {
                self.bytes.extend_from_slice(record.bytes);
            }
            self.held.push((record.lsn, record.bytes.len()));
            return Ok(());
        }
        if let Some(since) = self.since.take() {
            let mut again = Vec::new();
            for (lsn, length) in self.held.drain(..).filter(|(lsn, _)| *lsn >= from) {
                let offset = lsn.since(since) as usize;
                let earlier = if offset < self.bytes.len() {
                    view_checked_record(&self.bytes[offset..], lsn)
                } else {
                    let segment = segment_of(lsn);
                    again.resize(length, 0);
                    segment
                        .file
                        .read_exact_at(&mut again, segment.offset_of(lsn))
                        .map_err(io_error(&segment.path))?;
                    decode_record(&again, lsn).map_err(|fault| fail(lsn, fault.into()))?
                };
                visitor.record(&earlier).map_err(|source| fail(lsn, source))?;
            }
            self.bytes.clear();
        }
        if record.lsn >= from {
            visitor.record(record).map_err(|source| fail(record.lsn, source))
        } else {
            Ok(())
        }
    }
}
