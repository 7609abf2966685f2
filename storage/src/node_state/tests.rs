//! Tests of the node's small state.

use std::collections::BTreeMap;
use std::fs;

use holdfast_ids::{Epoch, Lsn, SlotId, SlotSequence};
use holdfast_test_support::samples;

use super::*;

fn slot(number: u16) -> SlotSnapshotOf {
    SlotSnapshotOf::Slot(SlotId::new(number).unwrap())
}

fn row(file: u64, offset: u64) -> SlotSnapshotRow {
    SlotSnapshotRow {
        file,
        offset,
        length: 100,
        epoch: Epoch(2),
        sequence: SlotSequence(5),
        lsn: Lsn(6),
        keys: 7,
    }
}

fn rows(count: u16) -> SlotSnapshotRows {
    let mut rows: BTreeMap<_, _> = (0..count).map(|n| (slot(n), row(1, u64::from(n) * 100))).collect();
    rows.insert(slot(16_383), row(2, 64));
    SlotSnapshotRows { rows, newest_file: 2, generation: 1 }
}

fn state_with(path: &Path, all: &SlotSnapshotRows) {
    let (state, found) = NodeState::open(path).unwrap();
    assert_eq!(found, SlotSnapshotRows::default());
    state.put_snapshots(all, all.rows.keys().copied()).unwrap();
}

#[test]
fn records_have_the_bytes_of_the_samples() {
    let all = rows(2);
    let groups = [0, 127].map(|group: u16| (group, all.encode_group(group).unwrap()));
    let mut read = SlotSnapshotRows { rows: BTreeMap::new(), ..all };
    groups.iter().for_each(|(group, bytes)| read.take_group(&group.to_be_bytes(), bytes).unwrap());
    assert_eq!(read, all);
    let mut written = vec![("stamp".to_owned(), all.stamp().to_vec())];
    written.extend(groups.map(|(group, bytes)| (format!("group {group}"), bytes)));
    samples::check("node-state", &written);
}

#[test]
fn rows_come_back_after_reopening() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state");
    let mut all = rows(300);
    state_with(&path, &all);
    let (state, found) = NodeState::open(&path).unwrap();
    assert_eq!(found, all);

    all.rows.remove(&slot(17));
    all.rows.insert(slot(18), row(3, 64));
    (all.newest_file, all.generation) = (3, 2);
    state.put_snapshots(&all, [slot(17), slot(18)]).unwrap();
    drop(state);
    assert_eq!(NodeState::open(&path).unwrap().1, all);
}

#[test]
fn a_lost_or_changed_row_is_an_error() {
    type Tamper = fn(&sled::Tree);
    let tamper: [(&str, Tamper); 4] = [
        ("removed", |tree| drop(tree.remove(0u16.to_be_bytes()).unwrap())),
        ("older", |tree| {
            let mut older = rows(10);
            older.rows.insert(slot(3), row(1, 999));
            drop(tree.insert(0u16.to_be_bytes(), older.encode_group(0).unwrap()).unwrap());
        }),
        ("no row", |tree| drop(tree.insert(0u16.to_be_bytes(), b"x").unwrap())),
        ("no stamp", |tree| drop(tree.remove(STAMP_KEY).unwrap())),
    ];
    for (name, tamper) in tamper {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        state_with(&path, &rows(10));
        wait_for_lock(&path).unwrap();
        let db = sled::Config::new().path(&path).segment_size(SEGMENT_SIZE).open().unwrap();
        tamper(&db.open_tree("images").unwrap());
        drop(db);
        let error = NodeState::open(&path).err().expect(name);
        assert!(matches!(error, NodeStateError::Inconsistent { .. }), "{name}: {error}");
    }
}

#[test]
fn sled_panicking_at_open_is_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state");
    state_with(&path, &rows(3000));
    // Damages bytes all over the file, so that sled meets some of them whatever it reads.
    let db = path.join("db");
    let mut bytes = fs::read(&db).unwrap();
    bytes.iter_mut().step_by(97).for_each(|byte| *byte ^= 0x55);
    fs::write(&db, bytes).unwrap();
    let outcome = NodeState::open(&path);
    // sled may also take the damaged file for an empty state. It never returns other rows than those that
    // were written.
    if let Ok((_, found)) = outcome {
        assert_eq!(found, SlotSnapshotRows::default());
    }
}

#[test]
fn after_a_panic_every_call_returns_the_same_error() {
    let dir = tempfile::tempdir().unwrap();
    let (state, _) = NodeState::open(&dir.path().join("state")).unwrap();
    let error = state.run::<()>("try", |_| panic!("as sled does")).unwrap_err();
    assert!(error.to_string().ends_with("try: sled panicked: as sled does"), "{error}");
    assert_eq!(state.put_snapshots(&rows(1), []).unwrap_err().to_string(), error.to_string());
}
