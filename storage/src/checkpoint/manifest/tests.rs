//! Tests of the manifest: that it survives restarts, and is rebuilt when it is damaged.

use std::fs;

use holdfast_ids::{Epoch, ShardId, SlotId, SlotSequence};

use super::*;
use crate::checkpoint::slot_snapshot_format::{Compression, SlotSnapshotBuilder, SlotSnapshotKind};

fn slot(number: u16) -> SlotSnapshotOf {
    SlotSnapshotOf::Slot(SlotId::new(number).unwrap())
}

/// Publishes a file with snapshots of these slots as of `sequence`, without adding them to the manifest.
fn publish(
    manifest: &Manifest,
    slots: &[u16],
    sequence: u64,
) -> (Vec<(SlotSnapshotOf, SlotSnapshotRow)>, u64) {
    publish_of(ShardId([7; 20]), manifest, slots, sequence)
}

fn publish_of(
    shard: ShardId,
    manifest: &Manifest,
    slots: &[u16],
    sequence: u64,
) -> (Vec<(SlotSnapshotOf, SlotSnapshotRow)>, u64) {
    let mut writer = manifest.create_file().unwrap();
    let mut builder = SlotSnapshotBuilder::new(Compression::None);
    let mut changes = Vec::new();
    for &number in slots {
        builder.begin(SlotSnapshotStamp {
            kind: SlotSnapshotKind::Slot,
            shard,
            slot: SlotId::new(number).unwrap(),
            epoch: Epoch(1),
            sequence: SlotSequence(sequence),
            lsn: Lsn(sequence * 10),
            value_version: 1,
        });
        builder.push(b"key", None, &[0; 100]);
        let (stamp, snapshot, size) = builder.finish();
        changes.push((stamp.of(), writer.append_rest(stamp, writer.len(), snapshot, size).unwrap()));
    }
    let number = writer.number();
    writer.sync().unwrap();
    writer.publish().unwrap();
    (changes, number)
}

fn store(manifest: &Manifest, slots: &[u16], sequence: u64) {
    let (changes, file) = publish(manifest, slots, sequence);
    manifest.commit(&changes, file).unwrap();
    manifest.raise_covered_lsn(Lsn(sequence)).unwrap();
}

fn sequences(manifest: &Manifest) -> Vec<(SlotSnapshotOf, u64)> {
    manifest.rows().rows.iter().map(|(of, row)| (*of, row.sequence.0)).collect()
}

fn quarantine(dir: &DataDir) -> usize {
    fs::read_dir(dir.quarantine_dir()).unwrap().count()
}

fn new_manifest() -> (tempfile::TempDir, Arc<DataDir>, Manifest) {
    let temp = tempfile::tempdir().unwrap();
    let dir = Arc::new(DataDir::open_or_create(temp.path(), None).unwrap());
    let manifest = Manifest::open(dir.clone()).unwrap();
    (temp, dir, manifest)
}

#[test]
fn rows_survive_a_restart_and_files_without_rows_are_removed() {
    let (_temp, dir, manifest) = new_manifest();
    store(&manifest, &[1, 2], 5);
    store(&manifest, &[2, 3], 6);
    store(&manifest, &[1], 7);
    assert_eq!(sequences(&manifest), [(slot(1), 7), (slot(2), 6), (slot(3), 6)]);
    assert_eq!(fs::read_dir(dir.snapshots()).unwrap().count(), 2);
    let rows = manifest.rows();
    drop(manifest);
    let manifest = Manifest::open(dir.clone()).unwrap();
    assert_eq!(manifest.rows(), rows);
    assert_eq!(manifest.covered_lsn(), Lsn(7));
    assert_eq!(manifest.create_file().unwrap().number(), 4);
    assert_eq!(quarantine(&dir), 0);
}

#[test]
fn a_manifest_behind_its_files_is_brought_up_to_date() {
    let (_temp, dir, manifest) = new_manifest();
    store(&manifest, &[1, 2], 5);
    publish(&manifest, &[2], 6);
    drop(manifest);
    for _ in 0..2 {
        let manifest = Manifest::open(dir.clone()).unwrap();
        assert_eq!(sequences(&manifest), [(slot(1), 5), (slot(2), 6)]);
        assert_eq!(manifest.covered_lsn(), Lsn(5));
        assert_eq!(quarantine(&dir), 0);
    }
}

#[test]
fn a_missing_or_broken_state_is_rebuilt_from_the_snapshots() {
    type Breakage = fn(&Path);
    let breakages: [Breakage; 4] = [
        |state| fs::remove_dir_all(state).unwrap(),
        |state| {
            fs::remove_file(state.join("db")).unwrap();
            fs::create_dir(state.join("db")).unwrap();
        },
        |state| {
            let bytes = fs::read(state.join("db")).unwrap();
            fs::write(state.join("db"), vec![0xa5; bytes.len()]).unwrap();
        },
        |state| {
            let mut bytes = fs::read(state.join("db")).unwrap();
            bytes.iter_mut().step_by(61).for_each(|byte| *byte ^= 0x11);
            fs::write(state.join("db"), bytes).unwrap();
        },
    ];
    for (case, breakage) in breakages.into_iter().enumerate() {
        let temp = tempfile::tempdir().unwrap();
        let dir = Arc::new(DataDir::open_or_create(temp.path(), None).unwrap());
        let manifest = Manifest::open(dir.clone()).unwrap();
        store(&manifest, &(0..500).collect::<Vec<_>>(), 5);
        store(&manifest, &[2, 700], 6);
        let rows = manifest.rows().rows;
        drop(manifest);
        breakage(&dir.state());
        let manifest = Manifest::open(dir.clone()).unwrap();
        assert_eq!(manifest.rows().rows, rows, "case {case}");
        assert_eq!(manifest.covered_lsn(), Lsn(6), "the covered LSN must survive the loss of sled's state");
        if case == 1 {
            assert!(dir.quarantine_dir().join("state.broken-1").is_dir());
        }
        store(&manifest, &[2], 7);
    }
}

/// Closes the manifest, copies its small state to `to`, and opens it again.
fn save_state(manifest: Manifest, to: &Path) -> Manifest {
    let (dir, rows) = (manifest.dir.clone(), manifest.rows());
    drop(manifest);
    NodeState::open(to).unwrap().0.put_snapshots(&rows, rows.rows.keys().copied()).unwrap();
    Manifest::open(dir).unwrap()
}

fn put_back_state(dir: &DataDir, from: &Path) {
    fs::remove_dir_all(dir.state()).unwrap();
    fs::rename(from, dir.state()).unwrap();
}

/// The older state knows the newest file, but only the first portion of its rows.
#[test]
fn a_state_from_the_middle_of_a_file_is_not_believed() {
    // Slot 3 keeps the first file alive; without it, the older state names a file that is gone.
    for (first, is_covered) in [(&[1, 2, 3][..], true), (&[1, 2], true), (&[1, 2], false)] {
        let (temp, older) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let older = older.path().join("state");
        let dir = Arc::new(DataDir::open_or_create(temp.path(), None).unwrap());
        let manifest = Manifest::open(dir.clone()).unwrap();
        store(&manifest, first, 5);
        let (changes, file) = publish(&manifest, &[1, 2], 6);
        manifest.commit(&changes[..1], file).unwrap();
        let manifest = save_state(manifest, &older);
        manifest.commit(&changes[1..], file).unwrap();
        if is_covered {
            manifest.raise_covered_lsn(Lsn(6)).unwrap();
        }
        let rows = manifest.rows().rows;
        drop(manifest);
        put_back_state(&dir, &older);
        assert_eq!(Manifest::open(dir).unwrap().rows().rows, rows, "{first:?}, {is_covered}");
    }
}

/// Every slot still has a snapshot, and the older state fits the files that are left.
#[test]
fn a_lost_file_is_noticed_when_the_state_is_older_or_missing() {
    for is_missing in [false, true] {
        let (temp, older) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let older = older.path().join("state");
        let dir = Arc::new(DataDir::open_or_create(temp.path(), None).unwrap());
        let manifest = Manifest::open(dir.clone()).unwrap();
        store(&manifest, &[1, 2], 5);
        let manifest = save_state(manifest, &older);
        store(&manifest, &[2], 6);
        drop(manifest);
        if is_missing {
            fs::remove_dir_all(dir.state()).unwrap()
        } else {
            put_back_state(&dir, &older)
        }
        fs::remove_file(slot_snapshot_files::path_of(&dir.snapshots(), 2)).unwrap();
        for open_anyway in [Manifest::open_despite_losses, Manifest::open_unusable] {
            let error = Manifest::open(dir.clone()).err().unwrap();
            assert!(matches!(error, ManifestError::SlotSnapshotsLost { .. }), "{error}");
            assert!(open_anyway(dir.clone()).unwrap().check_tally().is_err());
        }
    }
}

/// The other node's state looks valid here: it reaches the tally, and its rows fit into the newest file.
#[test]
fn the_state_of_another_node_makes_no_start_remove_snapshots() {
    let (temp, other_temp) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let other_dir = Arc::new(DataDir::open_or_create(other_temp.path(), None).unwrap());
    let other = Manifest::open(other_dir.clone()).unwrap();
    store(&other, &[1, 2, 3], 5);
    store(&other, &[1, 2, 3], 6);
    drop(other);
    let dir = Arc::new(DataDir::open_or_create(temp.path(), None).unwrap());
    let manifest = Manifest::open(dir.clone()).unwrap();
    store(&manifest, &[1], 7);
    // Slot 3 is stored twice, to make this file as long as the other node's file.
    store(&manifest, &[2, 3, 3], 8);
    let rows = manifest.rows().rows;
    drop(manifest);
    put_back_state(&dir, &other_dir.state());
    assert_eq!(Manifest::open(dir.clone()).unwrap().rows().rows, rows);
    assert!(slot_snapshot_files::path_of(&dir.snapshots(), 1).exists());
}

#[test]
fn a_snapshot_file_of_another_shard_is_refused() {
    let (_temp, dir, manifest) = new_manifest();
    store(&manifest, &[1], 5);
    publish_of(ShardId([8; 20]), &manifest, &[1], 6);
    drop(manifest);
    let error = Manifest::open(dir.clone()).err().unwrap();
    assert!(error.to_string().contains("another shard"), "{error}");
    assert!(slot_snapshot_files::path_of(&dir.snapshots(), 1).exists());
}

#[test]
fn the_header_has_the_tally_of_snapshots_that_were_moved() {
    let (_temp, dir, manifest) = new_manifest();
    store(&manifest, &[1, 2, 3], 5);
    store(&manifest, &[1, 2], 6);
    assert_eq!(crate::checkpoint::rewrite::run(&manifest, 1 << 20).unwrap(), 1);
    assert_eq!(dir.identity().snapshots, SlotSnapshotTally { slots: 3, file_sum: 2 + 2 + 3 });
}

#[test]
fn a_lost_or_truncated_snapshot_file_is_refused() {
    for (cut, behind) in [(None, false), (Some(100), false), (None, true)] {
        let temp = tempfile::tempdir().unwrap();
        let dir = Arc::new(DataDir::open_or_create(temp.path(), None).unwrap());
        let manifest = Manifest::open(dir.clone()).unwrap();
        store(&manifest, &[1], 5);
        store(&manifest, &[2], 6);
        if behind {
            publish(&manifest, &[3], 7);
        }
        drop(manifest);
        let path = slot_snapshot_files::path_of(&dir.snapshots(), 2);
        match cut {
            None => fs::remove_file(path).unwrap(),
            Some(length) => fs::File::options().write(true).open(path).unwrap().set_len(length).unwrap(),
        }
        let error = Manifest::open(dir.clone()).err().unwrap();
        assert!(matches!(error, ManifestError::SlotSnapshotsLost { .. }), "{error}");
        assert!(
            error.to_string().contains("slot 2") && error.to_string().contains("slot snapshot file 2"),
            "{error}"
        );
        assert_eq!(quarantine(&dir), 0);
    }
}

/// Without the state, only the tally in the directory's header shows that a file is missing.
#[test]
fn lost_snapshots_are_noticed_when_the_state_is_lost_too() {
    for lost in [&[2][..], &[1, 2]] {
        let temp = tempfile::tempdir().unwrap();
        let dir = Arc::new(DataDir::open_or_create(temp.path(), None).unwrap());
        let manifest = Manifest::open(dir.clone()).unwrap();
        store(&manifest, &[1], 5);
        store(&manifest, &[2], 6);
        drop(manifest);
        fs::remove_dir_all(dir.state()).unwrap();
        lost.iter()
            .for_each(|file| fs::remove_file(slot_snapshot_files::path_of(&dir.snapshots(), *file)).unwrap());
        for _ in 0..2 {
            let error = Manifest::open(dir.clone()).err().unwrap();
            match lost.len() {
                1 => assert!(matches!(error, ManifestError::SlotSnapshotsLost { .. }), "{error}"),
                _ => assert!(matches!(error, ManifestError::AllSlotSnapshotsLost { .. }), "{error}"),
            }
        }
    }
}

#[test]
fn a_rebuild_over_a_damaged_file_is_refused_with_its_place() {
    let (_temp, dir, manifest) = new_manifest();
    store(&manifest, &[1], 5);
    drop(manifest);
    let path = slot_snapshot_files::path_of(&dir.snapshots(), 1);
    let mut bytes = fs::read(&path).unwrap();
    bytes[70] ^= 1;
    fs::write(&path, bytes).unwrap();
    fs::remove_dir_all(dir.state()).unwrap();
    let error = Manifest::open(dir.clone()).err().unwrap();
    assert!(matches!(error, ManifestError::Rebuild { .. }));
    assert!(error.to_string().contains(&format!("{}, offset 64", path.display())), "{error}");

    // The copy that replaces these slot snapshots needs their space.
    let manifest = Manifest::open_unusable(dir.clone()).unwrap();
    assert!(path.exists());
    manifest.void_all().unwrap();
    assert!(!path.exists());
}

#[test]
fn void_snapshots_never_come_back() {
    for survivor in ["nothing", "the state", "the files"] {
        let temp = tempfile::tempdir().unwrap();
        let dir = Arc::new(DataDir::open_or_create(temp.path(), None).unwrap());
        let manifest = Manifest::open(dir.clone()).unwrap();
        store(&manifest, &[1, 2], 5);
        let path = slot_snapshot_files::path_of(&dir.snapshots(), 1);
        let bytes = fs::read(&path).unwrap();
        if survivor == "the state" {
            // As after a crash that came right after the header was written.
            dir.void_snapshots_below(2).unwrap();
        } else {
            manifest.void_all().unwrap();
            assert!(!path.exists() && manifest.rows().rows.is_empty());
            assert_eq!(manifest.covered_lsn(), Lsn::ZERO);
        }
        drop(manifest);
        if survivor == "the files" {
            fs::write(&path, bytes).unwrap();
            fs::remove_dir_all(dir.state()).unwrap();
        }
        let manifest = Manifest::open(dir.clone()).unwrap();
        assert!(manifest.rows().rows.is_empty(), "{survivor}");
        assert!(!path.exists(), "{survivor}");
        store(&manifest, &[3], 1);
        drop(manifest);
        assert_eq!(sequences(&Manifest::open(dir.clone()).unwrap()), [(slot(3), 1)]);
    }
}

#[test]
fn usage_counts_the_newest_snapshots_only() {
    let (_temp, _dir, manifest) = new_manifest();
    store(&manifest, &[1, 2], 5);
    store(&manifest, &[2], 6);
    let usage = manifest.usage().unwrap();
    let snapshot = manifest.rows().rows[&slot(1)].length;
    assert_eq!(usage[&1], FileUsage { length: 64 + 2 * snapshot, live: snapshot });
    assert_eq!(usage[&2], FileUsage { length: 64 + snapshot, live: snapshot });
}

#[test]
fn a_change_of_rows_that_is_not_written_is_reverted() {
    let temp = tempfile::tempdir().unwrap();
    let dir = Arc::new(DataDir::open_or_create(temp.path(), None).unwrap());
    let manifest = Manifest::open(dir).unwrap();
    store(&manifest, &[1, 2], 1);
    let before = manifest.rows();
    let (mut changes, number) = publish(&manifest, &[2, 3], 2);
    // One row is changed twice; the revert has to restore the row from before the first change.
    changes.push(changes[0]);
    let mut rows = before.clone();
    let undo = Undo::change(&mut rows, &changes, number);
    assert_eq!((rows.newest_file, rows.rows.len()), (number, 3));
    undo.revert(&mut rows);
    assert_eq!(rows, before);
}
