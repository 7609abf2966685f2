//! Reads a log offline, without changing anything. The node may be stopped or running. `holdfast wal` uses
//! this module. [`super::recovery`] reads the records, and this module handles the changes that a running
//! node makes meanwhile.
//!
//! [`super::recovery`]: crate::log::recovery

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use holdfast_ids::{BootId, LogPoint, Lsn, SlotId, SlotSequence};

use super::error::{OpenError, VisitError};
use super::format::{RecordKind, RecordView};
use super::recovery::{FoundLog, RecordVisitor, find_segments, read_all};
use super::segment::lsn_of_name;
use super::segment_scan::{FoundSegment, SegmentScan};
use crate::platform::{files, machine};

/// Maximum number of attempts to list the segments while a running node rotates or releases them.
const LIST_TRIES_MAX: usize = 20;

/// Opens the segments of a directory for reading. Their records are not read yet.
///
/// # Errors
/// As [`find_segments`].
pub fn open_segments(directory: &Path) -> Result<FoundLog, OpenError> {
    open_covered(directory, Lsn::ZERO)
}

/// As [`open_segments`], when slot snapshots cover the log below `covered`.
fn open_covered(directory: &Path, covered: Lsn) -> Result<FoundLog, OpenError> {
    let covered = LogPoint { lsn: covered, ..LogPoint::default() };
    let boot = machine::boot_id_of_log(directory);
    let boot = BootId(boot.map_err(|source| OpenError::Io { path: directory.to_owned(), source })?);
    let mut tries = 1;
    loop {
        match find_segments(directory, None, false, covered, boot) {
            // The segment was released after the directory was listed.
            Err(OpenError::Io { source, .. })
                if source.kind() == io::ErrorKind::NotFound && tries < LIST_TRIES_MAX =>
            {
                // If the directory itself does not exist, trying again is useless.
                files::list(directory)
                    .map_err(|source| OpenError::Io { path: directory.to_owned(), source })?;
            }
            // The last segment was sealed after the directory was listed. By now the next one exists.
            Ok(found) if ends_sealed(&found) && tries < LIST_TRIES_MAX && has_later(&found, directory)? => {}
            result => return result,
        }
        tries += 1;
    }
}

fn ends_sealed(found: &FoundLog) -> bool {
    found.segments.last().is_some_and(|segment| segment.sealed_end.is_some())
}

fn has_later(found: &FoundLog, directory: &Path) -> Result<bool, OpenError> {
    let names =
        files::list(directory).map_err(|source| OpenError::Io { path: directory.to_owned(), source })?;
    let newest = found.segments.last().map(|segment| segment.header.first_lsn);
    Ok(names.iter().filter_map(|name| lsn_of_name(name)).max() > newest)
}

/// Passes all records at or above `from` to `visitor`. Returns what was found, including where and why the
/// log ends. On a running node, that is close to where the log ended when this call began.
///
/// # Errors
/// When the log is damaged (the error names the place), or when the visitor returns an error.
pub fn read(directory: &Path, from: Lsn, visitor: &mut dyn RecordVisitor) -> Result<FoundLog, OpenError> {
    read_all(open_segments(directory)?, from, visitor)
}

/// Whether a node can start with this log when slot snapshots hold everything below `covered`.
///
/// # Errors
/// When a part of the log that the snapshots do not cover is damaged or missing. The error names the first
/// such place.
pub fn can_start_from(directory: &Path, covered: Lsn) -> Result<bool, OpenError> {
    let mut ignore = |_: &RecordView<'_>| -> Result<(), VisitError> { Ok(()) };
    let found = read_all(open_covered(directory, covered)?, covered, &mut ignore)?;
    let begins_in_time = found.segments.first().is_some_and(|first| first.header.first_lsn <= covered);
    Ok(begins_in_time && found.end_lsn >= covered)
}

/// A part of a log that cannot be read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LostPart {
    /// The segment.
    pub path: PathBuf,
    /// File offset at which the part begins.
    pub offset: u64,
    /// LSN at which the part begins.
    pub from_lsn: Lsn,
    /// LSN of the next valid record, or of the end of the log or segment.
    pub to_lsn: Lsn,
    /// What is wrong there.
    pub what: String,
}

/// Receives the contents of a damaged log when reading continues past the damage.
pub trait PastDamageVisitor {
    /// Called for each record. The record is valid, but records before it may be missing.
    ///
    /// # Errors
    /// When the record cannot be used. Reading stops there.
    fn record(&mut self, record: &RecordView<'_>) -> Result<(), VisitError>;

    /// Called for each part that cannot be read, with the segment that contains the part, and up to a
    /// megabyte of the part's first bytes. `beginning` is empty if the part is missing altogether.
    fn lost(&mut self, lost: LostPart, segment: &FoundSegment, beginning: &[u8]);
}

/// As [`read`], but continues after damage and missing segments, and reports each of them to `lost`. Every
/// record that `visitor` gets is valid, but records between two of them may be missing. A tail that was never
/// known to be on disk is reported as lost, too.
///
/// # Errors
/// When a segment's header is damaged, a file cannot be read, or the visitor returns an error.
pub fn read_past_damage(
    directory: &Path,
    from: Lsn,
    visitor: &mut dyn RecordVisitor,
    lost: &mut dyn FnMut(LostPart),
) -> Result<FoundLog, OpenError> {
    struct Both<'a> {
        from: Lsn,
        visitor: &'a mut dyn RecordVisitor,
        lost: &'a mut dyn FnMut(LostPart),
    }
    impl PastDamageVisitor for Both<'_> {
        fn record(&mut self, record: &RecordView<'_>) -> Result<(), VisitError> {
            if record.lsn >= self.from { self.visitor.record(record) } else { Ok(()) }
        }

        fn lost(&mut self, lost: LostPart, _: &FoundSegment, _: &[u8]) {
            (self.lost)(lost);
        }
    }
    let mut found = open_segments(directory)?;
    if let Some(first) = found.segments.first() {
        found.history.clone_from(&first.header.history);
    }
    found.end_lsn = walk_past_damage(&mut found.segments, &mut Both { from, visitor, lost })?;
    Ok(found)
}

/// LSN up to which the watermarks of these segments say that the log was durable.
pub(crate) fn newest_watermark(segments: &[FoundSegment]) -> Lsn {
    segments.iter().map(|segment| segment.watermark.durable_lsn).max().unwrap_or_default()
}

/// Passes everything that can be read in these segments to `reader`, and reports what cannot be read. Returns
/// the LSN at which the records of the last segment end.
///
/// # Errors
/// When a file cannot be read, or the reader returns an error.
pub(crate) fn walk_past_damage(
    segments: &mut [FoundSegment],
    reader: &mut dyn PastDamageVisitor,
) -> Result<Lsn, OpenError> {
    let starts: Vec<Lsn> = segments.iter().map(|segment| segment.header.first_lsn).collect();
    let durable = newest_watermark(segments);
    let mut end = starts.first().copied().unwrap_or_default();
    for (index, segment) in segments.iter_mut().enumerate() {
        let first_lsn = segment.header.first_lsn;
        if first_lsn > end {
            let path = segment.path.clone();
            let what = "the records before this segment are missing".to_owned();
            reader.lost(LostPart { path, offset: 0, from_lsn: end, to_lsn: first_lsn, what }, segment, &[]);
        }
        let mut scan =
            SegmentScan::new(segment).before(starts.get(index + 1).copied()).written_up_to(durable);
        let mut records = 0;
        loop {
            let at = scan.lsn();
            let fault = match scan.next()? {
                Ok(record) => {
                    let path = &segment.path;
                    let offset = segment.offset_of(at);
                    let refused = |source| OpenError::Visitor { path: path.clone(), offset, source };
                    reader.record(&record).map_err(refused)?;
                    records += 1;
                    continue;
                }
                Err(fault) => fault,
            };
            let Some(beginning) = scan.skip_damage()? else { break };
            let lost = LostPart {
                path: segment.path.clone(),
                offset: segment.offset_of(at),
                from_lsn: at,
                to_lsn: scan.lsn(),
                what: fault.to_string(),
            };
            reader.lost(lost, segment, &beginning);
        }
        end = scan.lsn();
        segment.end_lsn = end;
        segment.records = records;
    }
    Ok(end)
}

/// A record whose sequence number does not directly follow that of the previous record of the same slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "slot {slot}: sequence {found} at LSN {lsn} follows {before}: records between them are missing, or are duplicated"
)]
pub struct SequenceGap {
    /// The slot.
    pub slot: SlotId,
    /// Number of the slot's previous record.
    pub before: SlotSequence,
    /// Number of this record.
    pub found: SlotSequence,
    /// LSN of this record.
    pub lsn: Lsn,
}

/// Checks that the records of each slot are numbered without gaps, starting with the first record that is
/// read.
#[derive(Clone, Debug, Default)]
pub struct SequenceCheck {
    newest: BTreeMap<SlotId, SlotSequence>,
}

impl SequenceCheck {
    /// The newest record number of each slot.
    pub fn newest(&self) -> &BTreeMap<SlotId, SlotSequence> {
        &self.newest
    }
}

impl RecordVisitor for SequenceCheck {
    fn record(&mut self, record: &RecordView<'_>) -> Result<(), VisitError> {
        if record.header.kind != RecordKind::Mutations {
            return Ok(());
        }
        let slot = record.header.slot;
        let found = record.header.sequence;
        let lsn = record.lsn;
        match self.newest.insert(slot, found) {
            Some(before) if found != before.next() => Err(Box::new(SequenceGap { slot, before, found, lsn })),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;
    use crate::log::format::finish_crcs;
    use crate::log::segment::offset_of;
    use crate::log::tests::{append, newest_segment, open, record};

    #[test]
    fn a_record_far_behind_the_damage_is_found() {
        const FAR: u64 = 5 << 20;
        let directory = tempfile::tempdir().unwrap();
        let (log, ..) = open(directory.path()).unwrap();
        let end = append(&log, 1, b"before");
        drop(log);
        let file = std::fs::File::options().write(true).open(newest_segment(directory.path())).unwrap();
        let at = offset_of(end, Lsn::ZERO);
        file.write_all_at(&[7; 100], at).unwrap();
        let mut after = record(1, 2, 0, b"after");
        finish_crcs(&mut after, end.advance(FAR));
        file.write_all_at(&after, at + FAR).unwrap();
        // More than is read at once, so that the search has several steps.
        file.set_len(at + FAR + (30 << 20)).unwrap();

        let (mut bodies, mut lost) = (Vec::new(), Vec::new());
        let mut visitor = |record: &RecordView<'_>| -> Result<(), VisitError> {
            bodies.push(record.body.to_vec());
            Ok(())
        };
        let found = read_past_damage(directory.path(), Lsn::ZERO, &mut visitor, &mut |part| lost.push(part));
        let found = found.unwrap();
        assert_eq!(bodies, [&b"before"[..], b"after"]);
        let [part] = &lost[..] else { panic!("{lost:?}") };
        assert_eq!((part.from_lsn, part.to_lsn), (end, end.advance(FAR)));
        assert_eq!(found.end_lsn, end.advance(FAR + after.len() as u64));
        assert_eq!(found.segments.last().map(|segment| segment.records), Some(2));
    }
}
