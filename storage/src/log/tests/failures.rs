//! Two failures at once, operations that fail half-way, and files that a crash or an operator left behind.

use std::sync::atomic::Ordering;

use holdfast_test_support::wait::wait_until;

use super::super::format::{finish_crcs, record_length};
use super::super::reader::{self, SequenceCheck, SequenceGap};
use super::super::segment_scan::SegmentScan;
use super::*;

fn names_ending(directory: &Path, ending: &str) -> Vec<String> {
    let mut names = files::list(directory).unwrap();
    names.retain(|name| name.ends_with(ending));
    names
}

/// Appends `count` records of slot 5.
fn fill(log: &Log, count: usize) {
    for _ in 0..count {
        append(log, 5, b"some bytes to fill segments with");
    }
}

/// A group of `count` records of different slots.
fn group(count: u16, body: &[u8]) -> Vec<u8> {
    (0..count)
        .flat_map(|slot| record(slot, 1, if slot + 1 < count { MORE_FOLLOWS } else { 0 }, body))
        .collect()
}

#[test]
fn a_full_disk_does_not_reset_a_failed_fsync() {
    let directory = tempfile::tempdir().unwrap();
    let (log, ..) = open(directory.path()).unwrap();
    append(&log, 1, b"x");
    faults::fail(directory.path(), Operation::Sync, libc::EIO);
    assert!(log.sync().is_err());
    faults::clear(directory.path());
    let full = std::io::Error::from_raw_os_error(libc::ENOSPC);
    assert!(matches!(log.handle_io_error("writing the log", &full), AppendError::Poisoned(_)));
    assert!(log.is_poisoned());
    log.retry_after_full_disk();
    assert!(log.is_poisoned());
}

#[test]
fn a_group_is_never_split_over_segments_or_chunks() {
    let directory = tempfile::tempdir().unwrap();
    let (log, ..) = open(directory.path()).unwrap();
    let mut bounds = vec![Lsn::ZERO];
    for _ in 0..40 {
        let end = log.append(&mut group(5, &[7; 300])).unwrap();
        log.write_up_to(end).unwrap();
        bounds.push(end);
    }
    // One group is longer than a segment.
    let end = log.append(&mut group(100, &[7; 300])).unwrap();
    log.write_up_to(end).unwrap();
    bounds.push(end);
    let mut at = Lsn::ZERO;
    while at < end {
        let mut chunk = Vec::new();
        at = log.read_chunk(at, 100, &mut chunk).unwrap();
        assert!(bounds.contains(&at), "a chunk ends inside a group, at {at}");
    }
    let found = reader::open_segments(directory.path()).unwrap();
    assert!(found.segments.len() > 2);
    assert!(found.segments.iter().all(|segment| bounds.contains(&segment.header.first_lsn)));
}

#[test]
fn a_replica_refuses_an_incomplete_group() {
    let directory = tempfile::tempdir().unwrap();
    let (log, ..) = open(directory.path()).unwrap();
    let mut whole = group(2, b"x");
    format::finish_crcs(&mut whole, Lsn::ZERO);
    let half = &whole[..whole.len() / 2];
    assert!(matches!(log.append_from_master(Lsn::ZERO, half), Err(AppendError::OpenGroup { .. })));
    assert_eq!(log.end().lsn, Lsn::ZERO);
    assert_eq!(log.append_from_master(Lsn::ZERO, &whole).unwrap(), log.end().lsn);
}

#[test]
fn a_replica_with_a_full_disk_accepts_each_chunk_completely_or_not_at_all() {
    let directory = tempfile::tempdir().unwrap();
    let (log, ..) = open(directory.path()).unwrap();
    let mut first = record(1, 1, 0, b"first");
    format::finish_crcs(&mut first, Lsn::ZERO);
    faults::fail(directory.path(), Operation::Write, libc::ENOSPC);
    let end = log.append_from_master(Lsn::ZERO, &first).unwrap();
    assert_eq!((log.end().lsn, log.positions().written_lsn()), (end, Lsn::ZERO));
    let mut second = record(1, 2, 0, b"second");
    format::finish_crcs(&mut second, end);
    assert!(matches!(log.append_from_master(end, &second), Err(AppendError::NoSpace)));
    assert_eq!(log.end().lsn, end);
    faults::clear(directory.path());
    wait_until("healed", || log.health() == LogHealth::Good && log.positions().written_lsn() == end);
    log.append_from_master(end, &second).unwrap();
    drop(log);
    assert_eq!(open(directory.path()).unwrap().2.len(), 2);
}

#[test]
fn segments_that_were_released_before_an_error_are_used_again() {
    let directory = tempfile::tempdir().unwrap();
    let (log, ..) = open(directory.path()).unwrap();
    fill(&log, 1000);
    let end = log.sync().unwrap();
    let second = log.sealed_segments()[1].first_lsn;
    let in_the_way = directory.path().join(format!("{}.spare", segment::file_name(second)));
    std::fs::create_dir_all(in_the_way.join("x")).unwrap();
    assert!(log.release_below(end).is_err());
    assert_eq!(log.first_lsn(), second);
    for name in names_ending(directory.path(), ".spare") {
        let path = directory.path().join(name);
        let is_known = log.writer.lock().spares.contains(&path);
        assert!(is_known || path == in_the_way, "{} is forgotten", path.display());
    }
}

#[test]
fn names_that_cannot_be_made_durable_poison_the_log() {
    let directory = tempfile::tempdir().unwrap();
    let (log, ..) = open(directory.path()).unwrap();
    fill(&log, 1000);
    let end = log.sync().unwrap();
    faults::fail(directory.path(), Operation::SyncNames, libc::EIO);
    assert!(log.release_below(end).is_err());
    faults::clear(directory.path());
    assert!(log.is_poisoned() && log.writer.lock().spares.is_empty());
}

#[test]
fn a_segment_that_cannot_be_released_leaves_no_gap() {
    let directory = tempfile::tempdir().unwrap();
    let (log, ..) = open(directory.path()).unwrap();
    fill(&log, 1000);
    let end = log.sync().unwrap();
    // A directory takes the name that the first segment would get as a spare.
    let in_the_way = directory.path().join(format!("{}.spare", segment::file_name(Lsn::ZERO)));
    std::fs::create_dir_all(in_the_way.join("x")).unwrap();
    assert!(log.release_below(end).is_err());
    assert_eq!(log.first_lsn(), Lsn::ZERO);
    assert!(log.read_chunk(Lsn::ZERO, 100, &mut Vec::new()).is_ok());
    std::fs::remove_dir_all(&in_the_way).unwrap();
    assert!(log.release_below(end).unwrap() > 2);
    assert!(matches!(log.read_chunk(Lsn::ZERO, 100, &mut Vec::new()), Err(ReadError::TooOld { .. })));
    let first = log.first_lsn();
    drop(log);
    Log::open(directory.path(), OWNER, &config(), Lsn::ZERO, first, &mut |_: &RecordView<'_>| Ok(()))
        .unwrap();
}

#[test]
fn leftovers_of_a_crash_while_a_segment_is_created_are_removed() {
    let directory = tempfile::tempdir().unwrap();
    let half_made = directory.path().join("00000000000000000000.wal.new");
    std::fs::write(&half_made, vec![0; 5000]).unwrap();
    let (log, recovery, _) = open(directory.path()).unwrap();
    assert!(recovery.is_new);
    assert!(!half_made.exists());
    append(&log, 1, b"x");
    drop(log);
    std::fs::write(directory.path().join("00000000000000000041.wal.new"), []).unwrap();
    assert_eq!(open(directory.path()).unwrap().2.len(), 1);
    assert!(names_ending(directory.path(), ".new").is_empty());
}

#[test]
fn a_record_of_a_newer_version_is_refused_and_not_removed() {
    let directory = tempfile::tempdir().unwrap();
    let (log, ..) = open(directory.path()).unwrap();
    let place = append(&log, 1, b"known");
    append(&log, 2, b"unknown");
    drop(log);
    let mut bytes = std::fs::read(newest_segment(directory.path())).unwrap();
    let unknown = &mut bytes[offset_of(place, Lsn::ZERO) as usize..];
    let length = record_length(unknown).unwrap();
    unknown[8] = 200;
    let crc = crc32fast::hash(&unknown[8..length]);
    unknown[4..8].copy_from_slice(&crc.to_le_bytes());
    finish_crcs(&mut unknown[..length], place);
    std::fs::write(newest_segment(directory.path()), bytes).unwrap();
    let before = std::fs::read(newest_segment(directory.path())).unwrap();
    let error = open(directory.path()).unwrap_err();
    assert!(
        matches!(error, OpenError::NewerRecord { lsn, offset, .. } if lsn == place && offset == offset_of(place, Lsn::ZERO)),
        "{error}"
    );
    assert!(std::fs::read(newest_segment(directory.path())).unwrap() == before, "nothing was changed");
}

#[test]
fn a_log_without_its_newest_segment_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let (log, ..) = open(directory.path()).unwrap();
    fill(&log, 500);
    log.sync().unwrap();
    drop(log);
    std::fs::remove_file(newest_segment(directory.path())).unwrap();
    let error = open(directory.path()).unwrap_err();
    assert!(
        matches!(&error, OpenError::MissingNewest { path, .. } if *path == newest_segment(directory.path())),
        "{error}"
    );
}

#[test]
fn a_log_truncated_by_several_segments_can_be_opened_again() {
    let directory = tempfile::tempdir().unwrap();
    let (log, ..) = open(directory.path()).unwrap();
    let ends: Vec<Lsn> = (0..1500).map(|_| append(&log, 5, b"some bytes to fill segments with")).collect();
    log.sync().unwrap();
    log.truncate(ends[200]).unwrap();
    drop(log);
    let (log, _, seen) = open(directory.path()).unwrap();
    assert_eq!((seen.len(), log.end().lsn), (201, ends[200]));
    // The same at a segment's very first record.
    fill(&log, 500);
    let first = reader::open_segments(directory.path()).unwrap().segments.last().unwrap().header.first_lsn;
    log.truncate(first).unwrap();
    drop(log);
    assert_eq!(open(directory.path()).unwrap().0.end().lsn, first);
}

#[test]
fn a_replaced_log_keeps_no_spare_segments() {
    let directory = tempfile::tempdir().unwrap();
    let (log, ..) = open(directory.path()).unwrap();
    fill(&log, 1000);
    let end = log.sync().unwrap();
    log.release_below(end).unwrap();
    assert!(!names_ending(directory.path(), ".spare").is_empty());
    log.reset(OWNER, Lsn::ZERO, Vec::new()).unwrap();
    assert!(names_ending(directory.path(), ".spare").is_empty());
}

#[test]
fn a_kept_tail_contains_records_that_were_not_written_yet() {
    let directory = tempfile::tempdir().unwrap();
    let (log, ..) = open(directory.path()).unwrap();
    let cut = append(&log, 1, b"kept");
    log.append(&mut record(1, 2, 0, b"pending")).unwrap();
    let kept = log.truncate_keeping_tail(cut).unwrap();
    let mut bodies = Vec::new();
    let mut visitor = |record: &RecordView<'_>| -> Result<(), VisitError> {
        bodies.push(record.body.to_vec());
        Ok(())
    };
    reader::read(&kept, cut, &mut visitor).unwrap();
    assert_eq!(bodies, [b"pending"]);
}

#[test]
fn a_short_tail_is_kept_without_most_of_its_segment_and_the_seal_lacks_it() {
    let directory = tempfile::tempdir().unwrap();
    let (log, ..) = open(directory.path()).unwrap();
    log.set_segment_size(16 << 20);
    // The first record does not fit into the segment that the log began with.
    let ends: Vec<Lsn> = (0..100).map(|_| append(&log, 1, &[7; 100_000])).collect();
    let kept = log.truncate_keeping_tail(ends[97]).unwrap();
    let mut tail = Vec::new();
    let mut visitor = |record: &RecordView<'_>| -> Result<(), VisitError> {
        tail.push(record.end());
        Ok(())
    };
    reader::read(&kept, Lsn::ZERO, &mut visitor).unwrap();
    assert!((3..50).contains(&tail.len()) && ends.ends_with(&tail), "{} records", tail.len());

    append(&log, 2, b"new history");
    for _ in 0..100 {
        append(&log, 3, &[7; 100_000]);
    }
    log.sync().unwrap();
    let sealed = || {
        let mut segments = reader::open_segments(directory.path()).unwrap().segments.into_iter();
        segments.find(|segment| segment.sealed_end > Some(ends[97]))
    };
    wait_until("the seal", || sealed().is_some());
    let cut_segment = sealed().unwrap();
    let (first_lsn, seal) = (cut_segment.header.first_lsn, cut_segment.read_seal().unwrap().unwrap());
    let offset = |lsn: &Lsn| offset_of(*lsn, first_lsn) as u32;
    assert_eq!((seal.index[0].0, seal.index[0].1.last()), (1, Some(&offset(&ends[96]))));
    assert_eq!(seal.index[1], (2, vec![offset(&ends[97])]));
}

#[test]
fn without_space_for_the_tail_the_log_is_not_truncated() {
    let directory = tempfile::tempdir().unwrap();
    let (log, ..) = open(directory.path()).unwrap();
    let cut = append(&log, 1, b"one");
    let end = append(&log, 1, b"two");
    faults::fail(&directory.path().join("quarantine"), Operation::Write, libc::ENOSPC);
    assert!(matches!(log.truncate_keeping_tail(cut), Err(AppendError::NoSpace)));
    assert_eq!(log.end().lsn, end);
    assert!(files::list(&directory.path().join("quarantine")).unwrap().is_empty());
    faults::clear(&directory.path().join("quarantine"));
    wait_until("healed", || log.health() == LogHealth::Good);
    log.truncate_keeping_tail(cut).unwrap();
    assert_eq!(log.end().lsn, cut);
}

#[test]
fn the_seal_lists_every_record_by_slot() {
    let directory = tempfile::tempdir().unwrap();
    let (log, ..) = open(directory.path()).unwrap();
    for number in 0..1000u16 {
        append(&log, 9999 - number % 7, b"some bytes to fill segments with");
    }
    drop(log);
    let found = reader::open_segments(directory.path()).unwrap();
    let segment = &found.segments[1];
    let mut scanned = Vec::new();
    let mut scan = SegmentScan::new(segment);
    while let Ok(record) = scan.next().unwrap() {
        let offset = offset_of(record.lsn, segment.header.first_lsn) as u32;
        scanned.push((record.header.slot.number(), offset));
    }
    let seal = segment.read_seal().unwrap().unwrap();
    assert_eq!(seal.records as usize, scanned.len());
    scanned.sort_unstable();
    let indexed: Vec<(u16, u32)> =
        seal.index.iter().flat_map(|(slot, offsets)| offsets.iter().map(|&offset| (*slot, offset))).collect();
    assert_eq!(indexed, scanned);
}

#[test]
fn a_gap_in_a_slots_sequence_is_reported_with_its_position() {
    let directory = tempfile::tempdir().unwrap();
    let (log, ..) = open(directory.path()).unwrap();
    let mut place = Lsn::ZERO;
    for (slot, sequence) in [(1, 4), (2, 1), (1, 5), (2, 2), (1, 7)] {
        place = log.end().lsn;
        log.append(&mut record(slot, sequence, 0, b"x")).unwrap();
    }
    log.write_up_to(log.end().lsn).unwrap();
    let error = reader::read(directory.path(), Lsn::ZERO, &mut SequenceCheck::default()).unwrap_err();
    let OpenError::Visitor { source, offset, .. } = &error else { panic!("{error}") };
    let gap = source.downcast_ref::<SequenceGap>().unwrap();
    assert_eq!((gap.slot.number(), gap.before, gap.found), (1, SlotSequence(5), SlotSequence(7)));
    assert_eq!((gap.lsn, *offset), (place, offset_of(place, Lsn::ZERO)));
    let mut check = SequenceCheck::default();
    assert!(reader::read(directory.path(), place, &mut check).is_ok());
    assert_eq!(check.newest().len(), 1);
}

#[test]
fn a_reader_of_a_log_in_use_sees_a_prefix_and_no_damage() {
    let directory = tempfile::tempdir().unwrap();
    let (log, ..) = open(directory.path()).unwrap();
    let stop = std::sync::atomic::AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut number = 0u32;
            while !stop.load(Ordering::Relaxed) && number < 20_000 {
                append(&log, 1, &number.to_le_bytes());
                number += 1;
                if number.is_multiple_of(100) {
                    log.sync().unwrap();
                }
            }
        });
        for _ in 0..20 {
            let mut next = 0u32;
            let mut visitor = |record: &RecordView<'_>| -> Result<(), VisitError> {
                assert_eq!(record.body, next.to_le_bytes());
                next += 1;
                Ok(())
            };
            let result = reader::read(directory.path(), Lsn::ZERO, &mut visitor);
            if let Err(error) = result {
                stop.store(true, Ordering::Relaxed);
                panic!("{error}");
            }
        }
        stop.store(true, Ordering::Relaxed);
    });
}

#[test]
fn a_log_can_be_truncated_on_a_full_disk() {
    let directory = tempfile::tempdir().unwrap();
    let (log, ..) = open(directory.path()).unwrap();
    let cut = append(&log, 1, b"kept");
    append(&log, 1, b"not acknowledged");
    faults::fail(directory.path(), Operation::Reserve, libc::ENOSPC);
    log.truncate(cut).unwrap();
    assert_eq!((log.end().lsn, log.is_poisoned()), (cut, false));
    faults::clear(directory.path());
    wait_until("healed", || log.health() == LogHealth::Good);
    let end = append(&log, 1, b"after");
    drop(log);
    assert_eq!(open(directory.path()).unwrap().0.end().lsn, end);
}

#[test]
fn without_space_for_a_new_log_the_old_one_is_unchanged() {
    let directory = tempfile::tempdir().unwrap();
    let (log, ..) = open(directory.path()).unwrap();
    let end = append(&log, 1, b"old");
    faults::fail(directory.path(), Operation::Reserve, libc::ENOSPC);
    for _ in 0..3 {
        assert!(matches!(log.reset(OWNER, Lsn(5000), Vec::new()), Err(AppendError::NoSpace)));
    }
    let quarantine = || files::list(&directory.path().join("quarantine")).map_or(0, |names| names.len());
    assert_eq!((log.end().lsn, log.is_poisoned(), quarantine()), (end, false, 0));
    faults::clear(directory.path());
    wait_until("healed", || log.health() == LogHealth::Good);
    log.reset(OWNER, Lsn(5000), Vec::new()).unwrap();
    assert_eq!((log.end().lsn, quarantine()), (Lsn(5000), 1));
    // A log that has failed for good is not replaced either: each attempt would leave another directory
    // behind.
    faults::fail(directory.path(), Operation::Sync, libc::EIO);
    log.append(&mut record(1, 1, 0, b"new")).unwrap();
    assert!(log.sync().is_err());
    faults::clear(directory.path());
    assert!(matches!(log.reset(OWNER, Lsn(9000), Vec::new()), Err(AppendError::Poisoned(_))));
    assert_eq!(quarantine(), 1);
}

#[test]
fn records_before_damage_can_still_be_read() {
    let directory = tempfile::tempdir().unwrap();
    let (log, ..) = open(directory.path()).unwrap();
    let ends: Vec<Lsn> = (0..5).map(|slot| append(&log, slot, &[1; 100])).collect();
    let (damaged, path) = (ends[2], newest_segment(directory.path()));
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[offset_of(damaged, Lsn::ZERO) as usize + 50] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    for read in [Log::read_chunk, Log::read_records] {
        let mut read_bytes = Vec::new();
        assert_eq!(read(&log, Lsn::ZERO, 1 << 20, &mut read_bytes).unwrap(), damaged);
        assert_eq!(read_bytes.len() as u64, damaged.since(Lsn::ZERO));
        let error = read(&log, damaged, 1 << 20, &mut read_bytes).unwrap_err();
        let is_there = |at: u64| at == offset_of(damaged, Lsn::ZERO);
        assert!(matches!(error, ReadError::File { offset, .. } if is_there(offset)), "{error}");
        assert_eq!(read_bytes.len() as u64, damaged.since(Lsn::ZERO), "damaged bytes were returned");
    }
}
