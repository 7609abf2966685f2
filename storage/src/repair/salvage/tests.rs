//! Tests of the salvage of damaged logs: losses are reported, and everything else is recovered.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::FileExt;

use holdfast_test_support::files::flip;

use super::*;
use crate::log::format::Watermark;
use crate::log::{RecordView, VisitError, reader};
use crate::mutation::{Expiry, Mutation, decode_body};
use crate::repair::at_start::{Extent, repair_log};
use crate::repair::member_log::MemberLog;
use crate::slots::Scratch;
use crate::store::testing::{self, set};
use crate::store::{Store, StoreConfig, StoreError};

const KEYS: usize = 300;

fn config() -> StoreConfig {
    StoreConfig { retain_bytes: u64::MAX, ..testing::with_segments(64 << 10, 0) }
}

fn open(root: &Path) -> Result<Arc<Store>, StoreError> {
    Store::open(root, config()).map(|(store, _)| store)
}

fn write(store: &Store, round: &str) {
    for number in 0..KEYS {
        set(store, &format!("key:{number}"), &round.repeat(500));
    }
    store.log().write_up_to(store.log().end().lsn).unwrap();
    store.log().sync().unwrap();
}

/// Writes every key in three rounds.
fn filled(root: &Path) -> Arc<Store> {
    let store = open(root).unwrap();
    ["a", "b", "c"].iter().for_each(|round| write(&store, round));
    store
}

/// File and offset of the record that gave the key its value in this round (from 0 on).
fn place_of(root: &Path, key: &str, round: usize) -> (PathBuf, u64) {
    let mut lsns = Vec::new();
    let mut find = |record: &RecordView<'_>| -> Result<(), VisitError> {
        decode_body(record.body, |mutation| {
            if mutation.key() == Some(key.as_bytes()) {
                lsns.push(record.lsn);
            }
        })?;
        Ok(())
    };
    let found = reader::read(&root.join("wal"), Lsn::ZERO, &mut find).unwrap();
    let segment = found.segments.iter().rfind(|segment| segment.header.first_lsn <= lsns[round]).unwrap();
    (segment.path.clone(), crate::log::segment::offset_of(lsns[round], segment.header.first_lsn))
}

/// The last letter of a key's value.
fn value(store: &Store, key: &str) -> Option<u8> {
    store.slots().with(SlotId::from_key(key.as_bytes()), |slot| {
        let mut found = None;
        for (_, keys) in slot.databases() {
            keys.for_each(|name, value, _| {
                if name == key.as_bytes() {
                    let mut bytes = Vec::new();
                    crate::types::value_format::encode(value, &mut bytes);
                    found = bytes.last().copied();
                }
            });
        }
        found
    })
}

fn assert_all_but(store: &Store, lost: &str, left: Option<u8>) {
    for number in 0..KEYS {
        let key = format!("key:{number}");
        let expected = if key == lost { left } else { Some(b'c') };
        assert_eq!(value(store, &key), expected, "{key}");
    }
}

#[test]
fn a_slot_ends_before_its_missing_record_and_all_others_are_complete() {
    let temp = tempfile::tempdir().unwrap();
    drop(filled(temp.path()));
    let (path, offset) = place_of(temp.path(), "key:7", 1);
    flip(&path, offset + 200);
    assert!(open(temp.path()).unwrap_err().damage().is_some());
    let salvage = Salvage::examine(temp.path(), 1, RecordsAfterGap::LeaveOut).unwrap();
    let losses = salvage.losses().clone();
    let slot = SlotId::from_key(b"key:7");
    let [place] = &losses.places[..] else { panic!("{losses:?}") };
    assert_eq!((place.lost.path.clone(), place.lost.offset), (path, offset));
    assert_eq!(place.slots, BTreeSet::from([slot]));
    assert!(place.keys.named.contains(&b"key:7"[..]) && place.written_ms.0.is_some(), "{place:?}");
    assert_eq!(losses.slots.keys().collect::<Vec<_>>(), [&slot]);
    assert_eq!(losses.slots[&slot].left_out, 1, "only the record of the third value is left out");
    assert_eq!((salvage.keys(), &losses.in_part), (KEYS as u64, &Keys::default()));
    drop(salvage);
    assert!(open(temp.path()).unwrap_err().damage().is_some(), "`examine` changed the data");

    let kept =
        Salvage::examine(temp.path(), 1, RecordsAfterGap::LeaveOut).unwrap().accept().unwrap().unwrap();
    assert!(fs::read_dir(&kept).unwrap().count() > 3, "the old log is kept");
    let store = open(temp.path()).unwrap();
    assert_all_but(&store, "key:7", Some(b'a'));
    assert!(!store.directory().is_log_complete(), "the node must ask the other members first");
    // The epoch is far above the old one, so that fencing tokens, which contain it, are not repeated.
    assert!(store.log().epoch() >= Epoch(super::EPOCHS_LEFT_OUT) && !store.has_abandoned_log());
    // The node accepts writes and restarts.
    set(&store, "key:7", "d");
    store.log().write_up_to(store.log().end().lsn).unwrap();
    drop(store);
    let store = open(temp.path()).unwrap();
    assert_all_but(&store, "key:7", Some(b'd'));
}

#[test]
fn the_other_key_of_a_command_that_is_lost_in_part_is_named() {
    // Either record of the command is damaged, or an earlier one of one of its slots.
    for (damaged, round, other) in [("key:1", 3, "key:2"), ("key:2", 3, "key:1"), ("key:1", 1, "key:2")] {
        let temp = tempfile::tempdir().unwrap();
        let (store, mut scratch) = (filled(temp.path()), Scratch::default());
        let keys = ["key:1", "key:2"].map(|key| (SlotId::from_key(key.as_bytes()), key.as_bytes()));
        let mut slots = keys.map(|(slot, _)| slot);
        slots.sort();
        let mut held = store.lock(&slots, 1, &mut scratch);
        for (slot, key) in keys {
            let (key, value) = (key.into(), vec![b'd'; 500].into());
            held.mutate_in(slot, &Mutation::SetString { key, value, expiry: Expiry::Clear }).unwrap();
        }
        held.commit().unwrap();
        write(&store, "e");
        drop(store);
        let (path, offset) = place_of(temp.path(), damaged, round);
        flip(&path, offset + 200);
        let salvage = Salvage::examine(temp.path(), 1, RecordsAfterGap::LeaveOut).unwrap();
        assert_eq!(salvage.losses().in_part.named, [other.into()].into(), "{damaged} {round}");
    }
}

#[test]
fn records_after_a_lost_one_are_applied_on_request() {
    let temp = tempfile::tempdir().unwrap();
    drop(filled(temp.path()));
    let (path, offset) = place_of(temp.path(), "key:7", 1);
    flip(&path, offset + 200);
    let salvage = Salvage::examine(temp.path(), 1, RecordsAfterGap::Apply).unwrap();
    let losses = salvage.losses();
    assert_eq!(losses.doubtful, BTreeSet::from([SlotId::from_key(b"key:7")]));
    assert!(losses.slots.is_empty() && losses.places.len() == 1, "{losses:?}");
    salvage.accept().unwrap();
    assert_all_but(&open(temp.path()).unwrap(), "", None);
}

#[test]
fn damage_below_a_snapshot_loses_nothing_and_needs_no_salvage() {
    for is_salvaged in [false, true] {
        let temp = tempfile::tempdir().unwrap();
        let store = filled(temp.path());
        let (path, offset) = place_of(temp.path(), "key:299", 2);
        store.checkpoint().unwrap();
        drop(store);
        flip(&path, offset + 200);
        let salvage = Salvage::examine(temp.path(), 1, RecordsAfterGap::LeaveOut).unwrap();
        let losses = salvage.losses();
        assert!(losses.lose_nothing(), "{losses:?}");
        assert!(!losses.harmless.is_empty(), "damage without loss was not reported");
        if is_salvaged {
            salvage.accept().unwrap();
        } else {
            drop(salvage);
        }
        let store = open(temp.path()).unwrap();
        assert_all_but(&store, "", None);
        // The start has noticed it, and the next one finds a valid log.
        assert_eq!(store.scrub_stats().repaired, u64::from(!is_salvaged));
        set(&store, "key:7", "d");
        store.log().write_up_to(store.log().end().lsn).unwrap();
        drop(store);
        let store = open(temp.path()).unwrap();
        assert_eq!(store.scrub_stats().found, 0);
        assert_all_but(&store, "key:7", Some(b'd'));
    }
}

#[test]
fn an_interrupted_salvage_can_be_repeated() {
    let temp = tempfile::tempdir().unwrap();
    drop(filled(temp.path()));
    let (path, offset) = place_of(temp.path(), "key:7", 0);
    flip(&path, offset + 200);
    let examine = || Salvage::examine(temp.path(), 1, RecordsAfterGap::LeaveOut).unwrap();
    // Interrupted when the slot snapshots are made, and the log is unchanged.
    let salvage = examine();
    let Salvage { slots, directory, manifest, .. } = &salvage;
    let source = Source { slots, directory, covered: manifest.covered_lsn(), epoch: salvage.epoch };
    Checkpointer::new(salvage.manifest.clone(), PassSettings::default()).run(&source).unwrap();
    let beginning = salvage.beginning;
    drop(salvage);
    assert!(open(temp.path()).is_err());
    // Interrupted when the new segment exists, and some of the old ones were not moved yet.
    let wal = temp.path().join("wal");
    let quarantined = temp.path().join("quarantine");
    let mut old: Vec<_> = fs::read_dir(&wal).unwrap().map(|entry| entry.unwrap().path()).collect();
    old.retain(|path| path.extension().is_some_and(|extension| extension == "wal"));
    old.sort();
    let shard = examine().directory().identity().shard;
    let header = SegmentHeader { shard, first_lsn: beginning, history: Vec::new() };
    start_over(&wal, &header, Default::default(), &quarantined).unwrap();
    let losses = examine().losses().clone();
    assert!(losses.is_interrupted && losses.places.is_empty(), "{losses:?}");
    let kept = quarantined.join("damaged-log");
    // Once the salvage was completed, slot snapshots are known to hold everything, and a start needs no old
    // segment.
    for (left, is_completed) in [(&old[old.len() - 1], false), (&old[0], true)] {
        let name = left.file_name().unwrap();
        fs::rename(kept.join(name), wal.join(name)).unwrap();
        assert_eq!(open(temp.path()).is_ok(), is_completed, "{name:?} is still there");
        examine().accept().unwrap();
        assert_all_but(&open(temp.path()).unwrap(), "key:7", None);
    }
}

#[test]
fn restoring_the_valid_log_after_an_interrupted_salvage_loses_nothing() {
    let temp = tempfile::tempdir().unwrap();
    drop(filled(temp.path()));
    let (path, offset) = place_of(temp.path(), "key:7", 1);
    flip(&path, offset + 200);
    let salvage = Salvage::examine(temp.path(), 1, RecordsAfterGap::LeaveOut).unwrap();
    let Salvage { slots, directory, manifest, .. } = &salvage;
    let source = Source { slots, directory, covered: manifest.covered_lsn(), epoch: salvage.epoch };
    Checkpointer::new(manifest.clone(), PassSettings::default()).run(&source).unwrap();
    drop(salvage);
    let losses = Salvage::examine(temp.path(), 1, RecordsAfterGap::LeaveOut).unwrap().losses().clone();
    assert_eq!(losses.places.len(), 1, "the loss must be reported again: {losses:?}");
    flip(&path, offset + 200);
    assert_all_but(&open(temp.path()).unwrap(), "", None);
}

#[test]
fn without_an_index_the_list_of_damaged_slots_is_not_complete() {
    let temp = tempfile::tempdir().unwrap();
    drop(filled(temp.path()));
    // Damages the newest segment, which has no index yet, from one record into the next.
    let (path, offset) = place_of(temp.path(), "key:298", 2);
    let (next, to) = place_of(temp.path(), "key:299", 2);
    assert_eq!(path, next);
    (offset + 100..to + 100).for_each(|at| flip(&path, at));
    let losses = Salvage::examine(temp.path(), 1, RecordsAfterGap::LeaveOut).unwrap().losses().clone();
    let [place] = &losses.places[..] else { panic!("{losses:?}") };
    assert!(!place.all_slots_known && !place.slots.contains(&SlotId::from_key(b"key:299")), "{place:?}");
}

#[test]
fn durable_records_that_are_zeros_now_or_cut_off_are_lost() {
    let temp = tempfile::tempdir().unwrap();
    drop(filled(temp.path()));
    // The newest segment keeps only its header.
    let (path, _) = place_of(temp.path(), "key:299", 2);
    let mut bytes = fs::read(&path).unwrap();
    bytes[4096..].fill(0);
    for length in [bytes.len(), 4096, 0] {
        fs::write(&path, &bytes[..length]).unwrap();
        assert!(open(temp.path()).unwrap_err().damage().is_some());
        let losses = Salvage::examine(temp.path(), 1, RecordsAfterGap::LeaveOut).unwrap().losses().clone();
        let [place] = &losses.places[..] else { panic!("{losses:?}") };
        assert!(length == 0 || place.lost.from_lsn < place.lost.to_lsn, "{place:?}");
    }
    Salvage::examine(temp.path(), 1, RecordsAfterGap::LeaveOut).unwrap().accept().unwrap();
    assert_eq!(value(&open(temp.path()).unwrap(), "key:299"), Some(b'b'));
}

#[test]
fn records_behind_an_unfinished_rotation_are_recovered() {
    let temp = tempfile::tempdir().unwrap();
    drop(filled(temp.path()));
    let mut ignore = |_: &RecordView<'_>| -> Result<(), VisitError> { Ok(()) };
    let found = reader::read(&temp.path().join("wal"), Lsn::ZERO, &mut ignore).unwrap();
    let [.., full, newest] = &found.segments[..] else { panic!("there are too few segments") };
    // As after a crash: the full segment has no seal yet, and no watermark says that a record of the newest
    // one is durable.
    let file = fs::OpenOptions::new().write(true).open(&full.path).unwrap();
    file.set_len(full.offset_of(newest.header.first_lsn)).unwrap();
    let watermark = Watermark { counter: 1, durable_lsn: full.header.first_lsn, boot: Default::default() };
    let file = fs::OpenOptions::new().write(true).open(&newest.path).unwrap();
    file.write_all_at(&newest.header.encode(&watermark), 0).unwrap();
    let (path, offset) = place_of(temp.path(), "key:7", 1);
    flip(&path, offset + 200);
    Salvage::examine(temp.path(), 1, RecordsAfterGap::LeaveOut).unwrap().accept().unwrap();
    assert_all_but(&open(temp.path()).unwrap(), "key:7", Some(b'a'));
}

#[test]
fn a_lost_header_a_missing_segment_and_a_lost_log_are_reported() {
    let temp = tempfile::tempdir().unwrap();
    drop(filled(temp.path()));
    let (first, _) = place_of(temp.path(), "key:7", 0);
    let (middle, _) = place_of(temp.path(), "key:7", 1);
    flip(&first, 3);
    assert!(open(temp.path()).is_err());
    let losses = Salvage::examine(temp.path(), 1, RecordsAfterGap::LeaveOut).unwrap().losses().clone();
    assert!(losses.places.is_empty() && losses.slots.is_empty(), "only a header is damaged: {losses:?}");
    fs::remove_file(&middle).unwrap();
    let salvage = Salvage::examine(temp.path(), 1, RecordsAfterGap::LeaveOut).unwrap();
    let losses = salvage.losses().clone();
    assert!(losses.places.iter().any(|place| place.lost.what.contains("missing")), "{losses:?}");
    assert!(losses.slots.contains_key(&SlotId::from_key(b"key:7")), "{losses:?}");
    salvage.accept().unwrap();
    let store = open(temp.path()).unwrap();
    assert_eq!(value(&store, "key:7"), Some(b'a'));
    assert_eq!(value(&store, "key:150"), Some(b'c'), "a slot without missing records lost data");
    drop(store);

    fs::remove_dir_all(temp.path().join("wal")).unwrap();
    assert!(matches!(open(temp.path()), Err(StoreError::LogLost { .. })));
    let salvage = Salvage::examine(temp.path(), 1, RecordsAfterGap::LeaveOut).unwrap();
    assert!(salvage.losses().places[0].lost.what.contains("the whole log is missing"));
    salvage.accept().unwrap();
    assert_eq!(value(&open(temp.path()).unwrap(), "key:7"), Some(b'a'));
}

#[test]
fn snapshots_that_are_lost_with_their_index_are_reported() {
    let temp = tempfile::tempdir().unwrap();
    let store = Store::open(temp.path(), config()).unwrap().0;
    write(&store, "a");
    store.checkpoint().unwrap();
    set(&store, "key:7", "b");
    store.checkpoint().unwrap();
    drop(store);
    fs::remove_dir_all(temp.path().join("state")).unwrap();
    fs::remove_file(crate::checkpoint::slot_snapshot_files::path_of(&temp.path().join("images"), 2)).unwrap();
    assert_eq!(open(temp.path()).unwrap_err().damage(), Some(crate::store::Damage::SlotSnapshots));
    let salvage = Salvage::examine(temp.path(), 1, RecordsAfterGap::LeaveOut).unwrap();
    assert!(salvage.losses().unknown_snapshots.is_some() && !salvage.losses().lose_nothing());
    salvage.accept().unwrap();
    assert_eq!(value(&open(temp.path()).unwrap(), "key:150"), Some(b'a'));
}

#[test]
fn a_damaged_snapshot_loses_nothing_while_the_log_has_all_of_the_slot() {
    for keeps_log in [true, false] {
        let temp = tempfile::tempdir().unwrap();
        let mut config = config();
        if keeps_log {
            // With a single segment the log is never shortened by a checkpoint.
            config.log.segment_size = 4 << 20;
        }
        let store = Store::open(temp.path(), config).unwrap().0;
        ["a", "b", "c"].iter().for_each(|round| write(&store, round));
        store.checkpoint().unwrap();
        drop(store);
        let slot = SlotId::from_key(b"key:7");
        let manifest = Manifest::open(Arc::new(DataDir::open_offline(temp.path()).unwrap())).unwrap();
        let row = manifest.rows().rows[&SlotSnapshotOf::Slot(slot)];
        let path = crate::checkpoint::slot_snapshot_files::path_of(manifest.directory(), row.file);
        drop(manifest);
        flip(&path, row.offset + row.length - 1);
        assert_eq!(open(temp.path()).unwrap_err().damage(), Some(crate::store::Damage::SlotSnapshots));
        let salvage = Salvage::examine(temp.path(), 1, RecordsAfterGap::LeaveOut).unwrap();
        let losses = salvage.losses().clone();
        assert_eq!(
            losses.snapshots.keys().copied().collect::<Vec<_>>(),
            if keeps_log { vec![] } else { vec![slot] }
        );
        assert!(losses.places.is_empty() && losses.slots.is_empty(), "{losses:?}");
        salvage.accept().unwrap();
        let store = open(temp.path()).unwrap();
        assert_all_but(&store, if keeps_log { "" } else { "key:7" }, None);
        set(&store, "key:7", "d");
        store.log().write_up_to(store.log().end().lsn).unwrap();
        drop(store);
        assert_all_but(&open(temp.path()).unwrap(), "key:7", Some(b'd'));
    }
}

#[test]
fn a_cut_snapshot_file_costs_only_the_snapshots_behind_the_cut() {
    let temp = tempfile::tempdir().unwrap();
    let store = filled(temp.path());
    store.checkpoint().unwrap();
    drop(store);
    let path = fs::read_dir(temp.path().join("images")).unwrap().next().unwrap().unwrap().path();
    let file = fs::OpenOptions::new().write(true).open(path).unwrap();
    file.set_len(file.metadata().unwrap().len() / 2).unwrap();
    assert!(open(temp.path()).is_err());
    let salvage = Salvage::examine(temp.path(), 1, RecordsAfterGap::LeaveOut).unwrap();
    let lost = salvage.losses().snapshots.len();
    assert!((1..KEYS).contains(&lost), "{lost} slot snapshots are lost");
    salvage.accept().unwrap();
    let store = open(temp.path()).unwrap();
    let left = (0..KEYS).filter(|number| value(&store, &format!("key:{number}")) == Some(b'c')).count();
    assert!((1..KEYS).contains(&left), "{left} keys are left");
}

/// Each of two copies of a log is damaged, but at different places: together they have all records.
#[test]
fn damage_is_repaired_from_another_members_files() {
    let temp = tempfile::tempdir().unwrap();
    let [one, other] = ["one", "other"].map(|name| temp.path().join(name));
    drop(filled(&one));
    let output = std::process::Command::new("cp").arg("-r").args([&one, &other]).output().unwrap();
    assert!(output.status.success());
    for (root, key) in [(&one, "key:7"), (&other, "key:250")] {
        let (path, offset) = place_of(root, key, 1);
        flip(&path, offset + 200);
    }
    for (root, helper) in [(&one, &other), (&other, &one)] {
        assert!(open(root).is_err());
        let shard = DataDir::open_read_only(helper).unwrap().identity().shard;
        let mut log = MemberLog::open(&helper.join("wal"), shard).unwrap();
        let repaired = repair_log(root, Extent::WholeLog, &mut log).unwrap();
        assert_eq!(repaired.places.len(), 1);
        assert_all_but(&open(root).unwrap(), "", None);
    }
}
