//! Reads the records of one slot from a log. A sealed segment has an index of its records by slot, so its
//! other records are not read. The newest segment has no index yet, and is read whole.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Result;
use holdfast_ids::{Epoch, Lsn, SlotId};
use holdfast_storage::log::format::{FOOTER_SIZE, RECORD_SIZE_MAX, Seal, decode_record};
use holdfast_storage::log::recovery::read_all;
use holdfast_storage::log::segment_scan::FoundSegment;
use holdfast_storage::log::{
    OpenError, RECORD_HEADER_SIZE, RecordKind, RecordView, SEGMENT_HEADER_SIZE, VisitError, record_length,
};
use holdfast_storage::mutation::Fragment;
use holdfast_storage::platform::files::File;
use holdfast_storage::slots::writers::{ChangeReader, NOTE_LASTS_MS, Writer, WriterNumber};

use super::read_log::{self, Pass, with_advice};
use crate::progress::WalkProgress;

/// The search for a writer's note goes back through the log in steps of about this many bytes.
const STEP_BYTES: u64 = 256 << 10;

/// A callback for each record, with the means to find the record's writer.
type Visit<'v> = &'v mut dyn FnMut(&RecordView<'_>, &mut WriterSearch) -> Result<(), VisitError>;

/// Visits the records of `slot`, the beginnings of epochs, and the log's first record, which tells since when
/// the log exists. Returns the end of the log.
pub(super) fn read(directory: &Path, slot: SlotId, pass: Pass, visit: Visit<'_>) -> Result<Lsn> {
    let mut found = read_log::open(directory)?;
    let mut progress = pass.shows_bar.then(|| WalkProgress::through(&found));
    let mut search = WriterSearch::default();
    for segment in &found.segments {
        search.segments.insert(segment.header.first_lsn, (segment.file.clone(), segment.path.clone()));
    }
    let first_lsn = found.segments.first().map(|first| first.header.first_lsn);
    let (durable, mut indexed) = (found.watermark.durable_lsn, 0);
    let mut read_indexed = || -> Result<(), OpenError> {
        // Beyond the durable watermark, a segment may end in a group of records that was never completed.
        // Such a segment is left to `read_all`, which also reports a missing segment.
        while let [segment, next, ..] = &found.segments[indexed..]
            && segment.sealed_end == Some(next.header.first_lsn)
            && next.header.first_lsn <= durable
            && let Some(seal) = seal_of(segment)?
        {
            let lsns = segment.header.first_lsn..seal.end_lsn;
            let lsn_at =
                |offset: &u32| lsns.start.advance(u64::from(*offset).saturating_sub(SEGMENT_HEADER_SIZE));
            search.note_steps(&lsns, seal.index.iter().flat_map(|(_, offsets)| offsets).map(lsn_at));
            let own = seal.index.iter().filter(|(number, _)| *number == slot.number());
            let epoch_starts = next.header.history.iter().map(|(_, start)| *start);
            let mut wanted = Vec::from_iter(own.flat_map(|(_, offsets)| offsets).map(lsn_at));
            wanted.extend(epoch_starts.chain(first_lsn).filter(|lsn| lsns.contains(lsn)));
            wanted.retain(|lsn| *lsn >= pass.from);
            wanted.sort_unstable();
            wanted.dedup();
            for lsn in wanted {
                progress.iter_mut().for_each(|progress| progress.reached(lsn));
                let (path, offset) = (|| segment.path.clone(), segment.offset_of(lsn));
                let bytes = bytes_of_record(segment, lsn..lsns.end)?;
                let record = decode_record(&bytes, lsn).map_err(|fault| {
                    let (slot, what) = (slot.to_string(), fault.to_string());
                    OpenError::Corrupt { path: path(), offset, lsn, slot, what, durable }
                })?;
                visit(&record, &mut search).map_err(|source| OpenError::Visitor {
                    path: path(),
                    offset,
                    source,
                })?;
            }
            indexed += 1;
        }
        Ok(())
    };
    read_indexed().map_err(|error| with_advice(directory, error))?;
    found.segments.drain(..indexed);
    let mut next_step = Lsn::ZERO;
    let mut each = |record: &RecordView<'_>| -> Result<(), VisitError> {
        progress.iter_mut().for_each(|progress| progress.reached(record.lsn));
        if record.lsn >= next_step {
            search.steps.push(record.lsn);
            next_step = record.lsn.advance(STEP_BYTES);
        }
        let is_wanted = record.header.slot == slot
            || record.header.kind == RecordKind::EpochStart
            || Some(record.lsn) == first_lsn;
        if is_wanted && record.lsn >= pass.from { visit(record, &mut search) } else { Ok(()) }
    };
    Ok(read_all(found, Lsn::ZERO, &mut each).map_err(|error| with_advice(directory, error))?.end_lsn)
}

fn read_at(file: &File, path: &Path, offset: u64, length: u64) -> Result<Vec<u8>, OpenError> {
    let mut bytes = vec![0; length as usize];
    let read = file.read_exact_at(&mut bytes, offset);
    read.map(|()| bytes).map_err(|source| OpenError::Io { path: path.to_owned(), source })
}

/// The seal of a sealed segment. `None` if its index cannot be used.
fn seal_of(segment: &FoundSegment) -> Result<Option<Seal>, OpenError> {
    // An index does not contain the records at file offsets beyond 4 GiB.
    if u32::try_from(segment.length).is_err() {
        return Ok(None);
    }
    let read_from =
        |offset| read_at(&segment.file, &segment.path, offset, segment.length.saturating_sub(offset));
    let footer = read_from(segment.length.saturating_sub(FOOTER_SIZE as u64))?;
    let Some((index_at, _)) = Seal::locate(&footer) else { return Ok(None) };
    Ok(Seal::decode(&read_from(index_at)?).filter(|seal| segment.sealed_end == Some(seal.end_lsn)))
}

/// The unchecked bytes of the record that begins at the start of `within`.
fn bytes_of_record(segment: &FoundSegment, within: Range<Lsn>) -> Result<Vec<u8>, OpenError> {
    let read = |length: usize| {
        let length = within.end.since(within.start).min(length as u64);
        read_at(&segment.file, &segment.path, segment.offset_of(within.start), length)
    };
    let claimed = record_length(&read(RECORD_HEADER_SIZE)?).unwrap_or_default();
    read(claimed.clamp(RECORD_HEADER_SIZE, RECORD_SIZE_MAX))
}

/// A note that says which client a writer number stands for.
#[derive(Clone)]
struct Note {
    writer: Arc<Writer>,
    at_ms: u64,
}

/// What is known about a writer number.
struct Searched {
    number: WriterNumber,
    epoch: Epoch,
    /// `note` is the newest note before this LSN.
    up_to: Lsn,
    note: Option<Note>,
}

/// Finds the client that has written a record. A record has only its writer's number. The note that names the
/// client can be in a record of any slot, up to [`NOTE_LASTS_MS`] earlier, and no index lists the notes. So
/// the log is searched backwards, but only for the records that are shown.
#[derive(Default)]
pub(super) struct WriterSearch {
    /// The file of each segment, by its first LSN.
    segments: BTreeMap<Lsn, (Arc<File>, PathBuf)>,
    /// The LSNs of some records, ascending. A search can begin only where a record is known to begin.
    steps: Vec<Lsn>,
    searched: Vec<Searched>,
    /// The first LSN at which a search was stopped by damage.
    pub damage: Option<Lsn>,
}

impl WriterSearch {
    /// Adds steps for a segment, given the LSNs of its records in any order.
    fn note_steps(&mut self, segment: &Range<Lsn>, records: impl Iterator<Item = Lsn>) {
        let mut firsts = vec![segment.end; segment.end.since(segment.start).div_ceil(STEP_BYTES) as usize];
        for lsn in records {
            if let Some(first) = firsts.get_mut((lsn.since(segment.start) / STEP_BYTES) as usize) {
                *first = lsn.min(*first);
            }
        }
        self.steps.extend(firsts.into_iter().filter(|first| *first < segment.end));
    }

    /// The client that has written `record`. Records must be given in the order of the log.
    pub fn writer_of(&mut self, record: &RecordView<'_>) -> Result<Option<Arc<Writer>>, OpenError> {
        let header = &record.header;
        let number = WriterNumber::of(header);
        if number == WriterNumber::default() || number.is_migration() {
            return Ok(None);
        }
        let known = self.searched.iter().position(|known| known.number == number);
        let known = known.map(|at| self.searched.swap_remove(at)).filter(|known| known.epoch == header.epoch);
        let (mut up_to, mut note) = known.map_or((Lsn::ZERO, None), |known| (known.up_to, known.note));
        // A master gives a number to another client no earlier than twice `NOTE_LASTS_MS` after the number's
        // last note. The exception is the last number, which clients share.
        let is_current = |note: &Note| {
            header.wall_clock_ms.abs_diff(note.at_ms) <= 2 * NOTE_LASTS_MS
                && number != WriterNumber::for_client(WriterNumber::CLIENTS - 1)
        };
        if let Some(own) = note_in(record) {
            (up_to, note) = (record.lsn, Some(own));
        } else if !note.as_ref().is_some_and(is_current) {
            note = self.newest_note(record, up_to, note)?;
            up_to = record.lsn;
        }
        let writer = note.as_ref().map(|note| note.writer.clone());
        self.searched.push(Searched { number, epoch: header.epoch, up_to, note });
        Ok(writer)
    }

    /// The newest note for the writer of `record`. `older` is the newest note before the LSN `from`.
    fn newest_note(
        &mut self,
        record: &RecordView<'_>,
        from: Lsn,
        older: Option<Note>,
    ) -> Result<Option<Note>, OpenError> {
        let number = WriterNumber::of(&record.header);
        let mut end = record.lsn;
        while end > from {
            let step = self.steps[..self.steps.partition_point(|step| *step < end)].last();
            let Some((step, (first_lsn, (file, path)))) = step.zip(self.segments.range(..end).next_back())
            else {
                return Ok(None);
            };
            let start = from.max(*step).max(*first_lsn);
            let bytes = read_at(file, path, SEGMENT_HEADER_SIZE + start.since(*first_lsn), end.since(start))?;
            let mut at = start;
            let mut newest = None;
            let mut is_too_old = true;
            while at < end {
                let Ok(earlier) = decode_record(&bytes[at.since(start) as usize..], at) else {
                    // The damaged record may be the note, so an older note could name the wrong client.
                    self.damage.get_or_insert(at);
                    return Ok(None);
                };
                let is_same_epoch = earlier.header.epoch == record.header.epoch;
                if is_same_epoch && WriterNumber::of(&earlier.header) == number {
                    newest = note_in(&earlier).or(newest);
                }
                // Twice the time, because timestamps are not strictly in the order of the log.
                let age_ms = record.header.wall_clock_ms.saturating_sub(earlier.header.wall_clock_ms);
                is_too_old &= !is_same_epoch || age_ms > 2 * NOTE_LASTS_MS;
                at = earlier.end();
            }
            if newest.is_some() || is_too_old {
                return Ok(newest);
            }
            end = start;
        }
        Ok(older)
    }
}

/// The note in this record. A record whose body cannot be decoded has no note that could be used.
fn note_in(record: &RecordView<'_>) -> Option<Note> {
    if Fragment::of(record.body).is_some() {
        return None;
    }
    let writer = ChangeReader::default().read(record).ok()?.writer?;
    Some(Note { writer, at_ms: record.header.wall_clock_ms })
}
