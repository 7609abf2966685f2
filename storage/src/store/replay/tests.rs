//! Tests that several threads apply a log to the same state, and with the same errors, as one thread.

use std::path::Path;

use holdfast_ids::{Epoch, ShardId, SlotId, SlotSequence};

use super::*;
use crate::log::{FsyncPolicy, Log, LogConfig, OpenError, RecordHeader, RecordKind, encode_record};
use crate::mutation::{BodyBuilder, ListEnd, Mutation, SmallList};

const OWNER: ShardId = ShardId([7; 20]);

fn open(path: &Path, visitor: &mut dyn RecordVisitor) -> Result<std::sync::Arc<Log>, OpenError> {
    let config = LogConfig { segment_size: 1 << 20, fsync: FsyncPolicy::No, ..LogConfig::default() };
    Log::open(path, OWNER, &config, Lsn::ZERO, Lsn::ZERO, visitor).map(|(log, _)| log)
}

fn open_alone(path: &Path) -> (Slots, Result<u64, OpenError>) {
    let (slots, mut applied) = (Slots::default(), 0);
    let mut visitor = |record: &RecordView<'_>| -> Result<(), VisitError> {
        applied += u64::from(slots.apply_record(record)?);
        Ok(())
    };
    let opened = open(path, &mut visitor).map(drop);
    (slots, opened.map(|()| applied))
}

fn open_on_threads(path: &Path, count: usize) -> (Slots, Result<u64, OpenError>) {
    let slots = Slots::default();
    let applied =
        on_threads(&slots, count, |replay| open(path, replay).map(|_| replay.applied())).expect("threads");
    (slots, applied)
}

fn digests(slots: &Slots) -> Vec<u64> {
    SlotId::all().map(|id| slots.with(id, |slot| slot.digest())).collect()
}

/// Appends a record that pushes to a list of the slot, so that any change of the order changes the list.
fn push(log: &Log, slot: u16, sequence: u64, number: u64) -> Lsn {
    let header = RecordHeader {
        kind: RecordKind::Mutations,
        flags: 0,
        slot: SlotId::new(slot).expect("a slot"),
        epoch: Epoch::ZERO,
        sequence: SlotSequence(sequence),
        wall_clock_ms: 1,
    };
    let value = format!("value {number:060}").into_bytes();
    let key = b"list".as_slice().into();
    let mut body = BodyBuilder::default();
    body.push(&Mutation::ListPush { key, end: ListEnd::Right, values: SmallList::of(vec![value.into()]) });
    let mut bytes = Vec::new();
    encode_record(&mut bytes, &header, body.finish());
    log.append(&mut bytes).expect("the log takes the record")
}

/// Fills a log with `records` records over 50 slots. The records at `skips` leave out a sequence number of
/// their slot. Returns the LSNs of those records.
fn fill(path: &Path, records: u64, skips: &[u64]) -> Vec<Lsn> {
    let log = open(path, &mut |_: &RecordView<'_>| -> Result<(), VisitError> { Ok(()) }).expect("a new log");
    let mut sequences = [0; 50];
    let mut places = Vec::new();
    let mut rng = fastrand::Rng::with_seed(11);
    for number in 0..records {
        let slot = rng.usize(..50);
        sequences[slot] += 1;
        if skips.contains(&number) {
            sequences[slot] += 1;
            places.push(log.end().lsn);
        }
        push(&log, slot as u16 * 321, sequences[slot], number);
    }
    log.write_up_to(log.end().lsn).expect("written");
    places
}

#[test]
fn any_number_of_threads_gives_the_state_that_one_gives() {
    let directory = tempfile::tempdir().expect("a directory");
    fill(directory.path(), 30_000, &[]);
    let (alone, applied) = open_alone(directory.path());
    assert_eq!(applied.expect("valid"), 30_000);
    for count in [0, 1, 2, 7] {
        let (slots, applied) = open_on_threads(directory.path(), count);
        assert_eq!(applied.expect("valid"), 30_000, "{count}");
        assert!(digests(&slots) == digests(&alone), "{count}");
        assert_eq!(slots.key_count(), alone.key_count());
        assert_eq!(slots.memory_bytes(), alone.memory_bytes());
    }
}

#[test]
fn the_error_names_the_earliest_record_that_cannot_be_applied() {
    for skips in [&[29_999][..], &[20_000, 20_001, 20_002, 20_003], &[100, 25_000], &[15_000, 15_400, 28_000]]
    {
        let directory = tempfile::tempdir().expect("a directory");
        let places = fill(directory.path(), 30_000, skips);
        let refused = open_alone(directory.path()).1.expect_err("a record is missing").to_string();
        assert!(refused.contains(&format!("at LSN {} ", places[0])), "{refused}");
        for count in [1, 2, 7] {
            let error = open_on_threads(directory.path(), count).1.expect_err("a record is missing");
            assert_eq!(error.to_string(), refused, "{count}");
        }
    }
}

#[test]
fn a_record_that_cannot_be_applied_is_reported_before_later_damage() {
    use std::os::unix::fs::FileExt;
    let directory = tempfile::tempdir().expect("a directory");
    fill(directory.path(), 30_000, &[5]);
    let segments = crate::log::reader::open_segments(directory.path()).expect("segments").segments;
    let sealed = segments.iter().find(|segment| segment.sealed_end.is_some()).expect("one is sealed");
    let file = std::fs::OpenOptions::new().write(true).open(&sealed.path).expect("it is there");
    file.write_all_at(&[0xff; 64], sealed.length / 2).expect("written");
    for count in [1, 3] {
        let error = open_on_threads(directory.path(), count).1.expect_err("refused");
        assert!(matches!(&error, OpenError::Visitor { path, .. } if *path == sealed.path), "{error}");
    }
}

/// It may delete a value that must not be in memory beside the later ones.
#[test]
fn a_lone_record_is_applied_before_much_later_log_of_other_slots() {
    let (slots, temp) = (Slots::default(), tempfile::tempdir().unwrap());
    let log = open(temp.path(), &mut |_: &RecordView<'_>| Ok(())).unwrap();
    push(&log, 9000, 1, 0);
    let end = (1..)
        .map(|sequence| push(&log, 0, sequence, 0))
        .find(|end| end.0 > IDLE_BYTES + 2 * BATCH_BYTES as u64)
        .unwrap();
    log.write_up_to(end).unwrap();
    let applied = on_threads(&slots, 1, |replay| {
        let push = &mut |record: &RecordView<'_>| replay.record(record);
        log.for_each_record_of(&|_| true, Lsn::ZERO..end, push).unwrap();
        slots.with(SlotId::new(9000).unwrap(), |slot| slot.sequence())
    });
    assert_eq!(applied.unwrap(), SlotSequence(1));
}
