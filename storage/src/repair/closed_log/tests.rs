//! Bits that flip while no process has the log open: a start refuses the log, and the records of another
//! member repair it.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use holdfast_ids::NodeId;
use tempfile::TempDir;

use super::*;
use crate::log::format::finish_crcs;
use crate::log::segment::lsn_of_name;
use crate::log::tests::{OWNER, append, config, copy_of, newest_segment, open, record_of};
use crate::log::{Log, OpenError, RecordView, VisitError};
use crate::repair::abandon_tail::abandon_tail;

/// A closed log that is durable to its end, with three epochs and several segments; and an open one with the
/// same bytes and more records.
struct Pair {
    own: TempDir,
    _other: TempDir,
    other: Arc<Log>,
    /// LSN of each record in the closed log.
    places: Vec<Lsn>,
}

fn fill(log: &Log, numbers: std::ops::Range<u16>) {
    for number in numbers {
        append(log, number % 7, &vec![number as u8; 1000]);
    }
}

impl Pair {
    fn new() -> Self {
        Self::with_newest_epoch_of(20)
    }

    fn with_newest_epoch_of(records: u16) -> Self {
        Self::with_failovers(records, 0)
    }

    /// After the three epochs come this many more, each with one record.
    fn with_failovers(records: u16, failovers: u64) -> Self {
        let (own, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let master = NodeId([3; 20]);
        let write = |log: &Log| {
            for epoch in 1..=3u16 {
                log.start_epoch(Epoch(u64::from(epoch)), master, 5).unwrap();
                fill(log, epoch * 20..epoch * 20 + if epoch == 3 { records } else { 20 });
            }
            for epoch in 4..4 + failovers {
                log.start_epoch(Epoch(epoch), master, 5).unwrap();
                fill(log, 0..1);
            }
        };
        write(&open(own.path()).unwrap().0);
        // Opening the log again makes everything durable, and writes a watermark that says so.
        let seen = open(own.path()).unwrap().2;
        let copy = open(other.path()).unwrap().0;
        write(&copy);
        fill(&copy, 100..110);
        Self { own, _other: other, other: copy, places: seen.into_iter().map(|(lsn, ..)| lsn).collect() }
    }

    fn segments(&self) -> Vec<PathBuf> {
        let mut names = files::list(self.own.path()).unwrap();
        names.retain(|name| name.ends_with(".wal"));
        names.into_iter().map(|name| self.own.path().join(name)).collect()
    }

    /// The segment and file offset of a record.
    fn position_of(&self, record: usize) -> (PathBuf, u64) {
        let lsn = self.places[record];
        let first = |path: &PathBuf| lsn_of_name(path.file_name().unwrap().to_str().unwrap()).unwrap();
        let path = self.segments().into_iter().rfind(|path| first(path) <= lsn).unwrap();
        let offset = offset_of(lsn, first(&path));
        (path, offset)
    }

    fn records(&self, from: Lsn) -> Result<Vec<u8>, String> {
        let mut bytes = Vec::new();
        self.other.read_chunk(from, 1500, &mut bytes).map_err(|error| error.to_string())?;
        Ok(bytes)
    }

    fn repair(&self) -> Result<RepairReport, RepairError> {
        repair_closed_log(self.own.path(), OWNER, Lsn::ZERO, &mut |_: &ClosedLog, from: Lsn| {
            self.records(from)
        })
    }

    fn open_error(&self) -> OpenError {
        open(self.own.path()).map(|(_, recovery, seen)| (recovery, seen.len())).unwrap_err()
    }
}

fn flip(path: &PathBuf, offset: u64) {
    let mut bytes = fs::read(path).unwrap();
    bytes[offset as usize] ^= 4;
    fs::write(path, bytes).unwrap();
}

#[test]
fn a_flipped_bit_in_any_record_is_repaired_exactly() {
    let pair = Pair::new();
    assert!(pair.segments().len() >= 4);
    assert!(pair.repair().unwrap().places.is_empty(), "a valid log");
    for record in (0..pair.places.len())
        .filter(|record| record % 5 == 0 || *record > 60 || [1, 21, 42].contains(record))
    {
        let (path, at) = pair.position_of(record);
        let whole = fs::read(&path).unwrap();
        for within in [0, 5, 9, 13, 20, 50] {
            flip(&path, at + within);
            let damaged = fs::read(&path).unwrap();
            let error = pair.open_error();
            assert!(matches!(error, OpenError::Corrupt { .. }), "record {record}, byte {within}: {error}");
            let repaired = pair.repair().unwrap();
            let [place] = &repaired.places[..] else { panic!("record {record}: {repaired:?}") };
            assert_eq!((&place.path, place.offset), (&path, at));
            assert!(place.slot.is_some() && !repaired.watermark_is_lost);
            assert!(fs::read(&repaired.kept[0]).unwrap() == damaged, "the damaged file is kept");
            assert!(fs::read(&path).unwrap() == whole, "record {record}, byte {within}");
        }
    }
    assert_eq!(open(pair.own.path()).unwrap().2.len(), pair.places.len());
}

#[test]
fn the_record_that_began_the_newest_epoch_is_repaired() {
    let pair = Pair::with_newest_epoch_of(2);
    let (path, at) = pair.position_of(42);
    assert_eq!(Some(&path), pair.segments().last(), "no header says when the epoch began");
    let whole = fs::read(&path).unwrap();
    flip(&path, at + 50);
    let mut known = Vec::new();
    let mut source = |log: &ClosedLog, from: Lsn| {
        known.clone_from(&log.history);
        pair.records(from)
    };
    repair_closed_log(pair.own.path(), OWNER, Lsn::ZERO, &mut source).unwrap();
    assert_eq!(known.last(), Some(&(Epoch(3), pair.places[42])), "another member would send nothing");
    assert!(fs::read(&path).unwrap() == whole);
}

#[test]
fn damage_in_several_segments_is_repaired_at_once() {
    let pair = Pair::new();
    let whole: Vec<Vec<u8>> = pair.segments().iter().map(|path| fs::read(path).unwrap()).collect();
    for record in [1, 2, 3, 17, 30, pair.places.len() - 1] {
        let (path, at) = pair.position_of(record);
        flip(&path, at + 300);
    }
    // Only the name of this segment is left.
    fs::write(&pair.segments()[2], vec![0xAA; 900]).unwrap();
    assert!(pair.repair().unwrap().places.len() >= 5);
    for (path, whole) in
        pair.segments().iter().zip(&whole).enumerate().filter(|(at, _)| *at != 2).map(|(_, it)| it)
    {
        assert!(fs::read(path).unwrap()[4096..] == whole[4096..]);
    }
    assert_eq!(open(pair.own.path()).unwrap().2.len(), pair.places.len());
}

#[test]
fn a_damaged_header_is_rebuilt_from_the_other_segments() {
    let pair = Pair::new();
    let history = open(pair.own.path()).unwrap().0.epoch_history();
    for (index, path) in pair.segments().iter().enumerate() {
        for offset in [2, 20, 47, 1537] {
            let whole = fs::read(path).unwrap();
            flip(path, offset);
            assert!(matches!(pair.open_error(), OpenError::Header { .. }));
            let repaired = pair.repair().unwrap();
            assert_eq!(repaired.places[0].part, DamagedPart::Header);
            assert!(!repaired.watermark_is_lost);
            let now = fs::read(path).unwrap();
            assert_eq!(now[..48], whole[..48], "segment {index}, byte {offset}");
            assert!(now[1536..] == whole[1536..], "segment {index}, byte {offset}: history and records");
        }
    }
    let (log, _, seen) = open(pair.own.path()).unwrap();
    assert_eq!((log.epoch_history(), seen.len()), (history, pair.places.len()));
}

#[test]
fn a_record_is_repaired_whose_epoch_the_newest_header_has_forgotten() {
    let pair = Pair::with_failovers(20, 200);
    let (path, offset) = pair.position_of(5);
    flip(&path, offset + 100);
    pair.repair().unwrap();
    let (log, _, seen) = open(pair.own.path()).unwrap();
    assert_eq!((log.epoch_history().len(), seen.len()), (203, pair.places.len()));
}

#[test]
fn a_lost_newest_watermark_is_reported() {
    let pair = Pair::new();
    let last = pair.segments().pop().unwrap();
    let mut bytes = fs::read(&last).unwrap();
    bytes[512..1536].fill(0x55);
    fs::write(&last, bytes).unwrap();
    assert!(pair.repair().unwrap().watermark_is_lost);
    assert_eq!(open(pair.own.path()).unwrap().2.len(), pair.places.len());
}

#[test]
fn a_torn_tail_is_not_damage() {
    let pair = Pair::new();
    let (log, ..) = open(pair.own.path()).unwrap();
    fill(&log, 200..203);
    drop(log);
    let copy = copy_of(pair.own.path());
    let last = newest_segment(copy.path());
    let mut bytes = fs::read(&last).unwrap();
    let end = bytes.iter().rposition(|&byte| byte != 0).unwrap();
    bytes[end] ^= 1;
    fs::write(&last, bytes).unwrap();
    let asked = &mut |_: &ClosedLog, _: Lsn| -> Result<Vec<u8>, String> { panic!("a member was asked") };
    assert!(repair_closed_log(copy.path(), OWNER, Lsn::ZERO, asked).unwrap().places.is_empty());
    assert_eq!(open(copy.path()).unwrap().2.len(), pair.places.len() + 2);
}

#[test]
fn records_from_another_member_are_verified_and_wrong_ones_change_nothing() {
    let pair = Pair::new();
    for record in [4, pair.places.len() - 2] {
        let (path, at) = pair.position_of(record);
        let whole = fs::read(&path).unwrap();
        flip(&path, at + 300);
        let damaged = fs::read(&path).unwrap();
        let (lsn, epoch) = (pair.places[record], pair.other.epoch_history());
        let refused = |from: &mut dyn FnMut(Lsn) -> Result<Vec<u8>, String>| {
            let mut from = |_: &ClosedLog, lsn: Lsn| from(lsn);
            let error = repair_closed_log(pair.own.path(), OWNER, Lsn::ZERO, &mut from).unwrap_err();
            assert!(fs::read(&path).unwrap() == damaged);
            let names = files::list(pair.own.path()).unwrap();
            assert!(names.iter().all(|name| !name.contains("mend")), "{names:?}");
            pair.open_error();
            error
        };
        assert!(matches!(refused(&mut |_| Err("gone".into())), RepairError::NoBytes { .. }));
        assert!(matches!(refused(&mut |_| Ok(Vec::new())), RepairError::NoBytes { .. }));
        assert!(matches!(refused(&mut |_| Ok(vec![7; 2000])), RepairError::Wrong { .. }));
        let flipped = refused(&mut |from| {
            pair.records(from).map(|mut bytes| {
                bytes[700] ^= 1;
                bytes
            })
        });
        assert!(matches!(flipped, RepairError::Wrong { .. }), "{flipped}");
        let elsewhere = refused(&mut |from| pair.records(from.advance(1036)));
        assert!(matches!(elsewhere, RepairError::Wrong { .. }), "{elsewhere}");
        // A valid record, at the right LSN and of the right length, but of another history.
        let foreign = refused(&mut |from| {
            let mut bytes = record_of(Epoch(9), 1, 1, 0, &[1; 1000]);
            finish_crcs(&mut bytes, from);
            Ok(bytes)
        });
        assert!(foreign.to_string().contains("epoch"), "{foreign}, {lsn}, {epoch:?}");
        pair.repair().unwrap();
        assert!(fs::read(&path).unwrap() == whole);
    }
}

#[test]
fn a_tail_that_no_other_member_has_is_kept() {
    let pair = Pair::new();
    let (log, ..) = open(pair.own.path()).unwrap();
    // This record is durable here, and the other log does not have it.
    append(&log, 9, &[9; 77]);
    drop(log);
    drop(open(pair.own.path()).unwrap());
    let (path, at) = pair.position_of(pair.places.len() - 1);
    flip(&path, at + 100);
    let only_what_is_the_same = |_: &ClosedLog, from: Lsn| {
        let mut bytes = pair.records(from)?;
        bytes.truncate(record_length(&bytes).unwrap());
        Ok(bytes)
    };
    let repaired =
        repair_closed_log(pair.own.path(), OWNER, Lsn::ZERO, &mut { only_what_is_the_same }).unwrap();
    assert_eq!(repaired.places.len(), 1);
    let seen = open(pair.own.path()).unwrap().2;
    assert_eq!(seen.len(), pair.places.len() + 1);
    assert_eq!(seen.last().unwrap().2, [9; 77]);
}

#[test]
fn a_log_opens_again_when_the_damaged_end_that_its_shard_does_not_have_is_given_up() {
    let pair = Pair::new();
    // The new master has the same log up to the second of two damaged records in a row.
    let first = (25..).find(|&at| pair.position_of(at).0 == pair.position_of(at + 1).0).unwrap();
    let from = pair.places[first + 1];
    for record in [first, first + 1, 50] {
        let (path, at) = pair.position_of(record);
        flip(&path, at + 300);
    }
    let mut same = |_: &ClosedLog, lsn: Lsn| -> Result<Vec<u8>, String> {
        let mut bytes =
            if lsn < from { pair.records(lsn)? } else { return Err("it has other records".into()) };
        bytes.truncate(from.since(lsn) as usize);
        Ok(bytes)
    };
    assert!(matches!(
        repair_closed_log(pair.own.path(), OWNER, Lsn::ZERO, &mut same),
        Err(RepairError::NoBytes { lost, .. }) if lost.start == from
    ));
    let damaged = fs::read(pair.position_of(first).0).unwrap();
    let kept = abandon_tail(pair.own.path(), OWNER, from, from).unwrap().unwrap();
    assert!(fs::read(kept).unwrap().len() == damaged.len());
    assert_eq!(repair_closed_log(pair.own.path(), OWNER, Lsn::ZERO, &mut same).unwrap().places.len(), 1);
    let (log, _, seen) = open(pair.own.path()).unwrap();
    assert_eq!((log.end().lsn, seen.len()), (from, first + 1));
}

#[test]
fn records_that_slot_snapshots_hold_are_not_asked_for() {
    let pair = Pair::new();
    // The slot snapshots end in the middle of a segment that is damaged on both sides of that place.
    let needed = (25..).find(|&at| pair.position_of(at - 3).0 == pair.position_of(at + 1).0).unwrap();
    let covered = pair.places[needed];
    for record in [3, needed - 3, needed - 1, needed + 1] {
        let (path, at) = pair.position_of(record);
        flip(&path, at + 300);
    }
    let mut other = |_: &ClosedLog, from: Lsn| -> Result<Vec<u8>, String> {
        if from < covered { Err("these records were released".into()) } else { pair.records(from) }
    };
    let repaired = repair_closed_log(pair.own.path(), OWNER, covered, &mut other).unwrap();
    assert_eq!(repaired.places.len(), 1, "{repaired:?}");
    let mut seen = Vec::new();
    let mut visitor = |record: &RecordView<'_>| -> Result<(), VisitError> {
        seen.push(record.lsn);
        Ok(())
    };
    let snapshots = LogPoint { epoch: Epoch(2), lsn: covered };
    Log::open_covered(pair.own.path(), OWNER, &config(), snapshots, &mut visitor).unwrap();
    assert_eq!(seen, pair.places[needed..]);
}
