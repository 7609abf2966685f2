//! Tests of the data directory.

use std::fs;

use super::*;

#[test]
fn the_identity_can_be_read_while_the_header_is_being_written() {
    let place = tempfile::tempdir().unwrap();
    let directory = DataDir::open_or_create(place.path(), None).unwrap();
    let was = directory.identity();
    let (begun, begins) = std::sync::mpsc::channel();
    let (end, ends) = std::sync::mpsc::channel::<()>();
    let (told, tells) = std::sync::mpsc::channel();
    std::thread::scope(|scope| {
        let changing = &directory;
        scope.spawn(move || {
            changing.change(|_| {
                begun.send(()).unwrap();
                ends.recv().ok();
            })
        });
        begins.recv().unwrap();
        scope.spawn(|| told.send(directory.identity().incarnation).unwrap());
        let meanwhile = tells.recv_timeout(std::time::Duration::from_secs(10));
        drop(end);
        assert_eq!(
            meanwhile,
            Ok(was.incarnation),
            "the identity cannot be read while the header is being written"
        );
    });
}

#[test]
fn a_copy_counts_like_a_directory_after_a_power_cut() {
    let dir = tempfile::tempdir().unwrap();
    let (root, copy) = (dir.path().join("node"), dir.path().join("copy"));
    drop(DataDir::open_or_create(&root, None).unwrap());
    let copied = std::process::Command::new("cp").arg("-a").args([&root, &copy]).status().unwrap();
    assert!(copied.success());
    assert!(DataDir::open_or_create(&root, None).unwrap().is_log_complete());
    // The copy is not trusted even when it is moved to the original's path.
    std::fs::rename(&root, dir.path().join("away")).unwrap();
    std::fs::rename(&copy, &root).unwrap();
    assert!(!DataDir::open_or_create(&root, None).unwrap().is_log_complete());
}

#[test]
fn every_start_takes_the_next_incarnation_and_keeps_the_identity() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("a/node");
    let first = DataDir::open_or_create(&root, None).unwrap();
    let was = first.identity();
    assert_eq!((was.earlier, first.previous), (EarlierStarts::default(), None));
    assert!(!first.is_same_boot());
    assert!(was.boot != BootId::default() && was.node != NodeId::default());
    drop(first);
    let second = DataDir::open_or_create(&root, Some(was.node)).unwrap();
    let incarnation = second.identity().incarnation;
    assert!(incarnation > was.incarnation);
    assert_eq!(
        second.identity(),
        Identity { incarnation, earlier: EarlierStarts::only(was.incarnation), ..was }
    );
    assert_eq!(second.previous, Some(was));
    assert!(second.is_same_boot());
    assert!(
        [second.wal(), second.snapshots(), second.metadata(), second.quarantine_dir()]
            .iter()
            .all(|path| path.is_dir())
    );
}

#[test]
fn a_start_names_the_starts_since_the_last_recorded_one_and_a_copy_has_another_number() {
    let dir = tempfile::tempdir().unwrap();
    let start = |name: &str| DataDir::open_or_create(&dir.path().join(name), None).unwrap();
    let first = start("node");
    first.note_start_recorded().unwrap();
    let copy = dir.path().join("copy");
    fs::create_dir(&copy).unwrap();
    fs::copy(dir.path().join("node/node"), copy.join("node")).unwrap();
    let first_start = first.identity().incarnation;
    drop(first);
    let second = start("node").identity().incarnation;
    let third = start("node");
    assert_eq!(third.identity().earlier.iter().collect::<Vec<_>>(), [second, first_start]);
    let copied = start("copy").identity();
    assert_eq!(copied.earlier, EarlierStarts::only(first_start));
    assert_ne!(copied.incarnation, second);
}

#[test]
fn a_directory_is_locked_by_one_process_and_the_error_names_it() {
    let dir = tempfile::tempdir().unwrap();
    let held = DataDir::open_or_create(dir.path(), None).unwrap();
    let error = DataDir::open_or_create(dir.path(), None).unwrap_err();
    let pid = format!("is in use by process {}:", std::process::id());
    assert!(error.to_string().contains(&pid), "{error}");
    let looked_at = DataDir::open_read_only(dir.path()).unwrap();
    assert_eq!(looked_at.identity(), held.identity());
    drop(held);
    DataDir::open_or_create(dir.path(), None).unwrap();
}

#[test]
fn the_lock_file_has_only_the_pid_of_the_newest_process() {
    let temp = tempfile::tempdir().unwrap();
    let file = temp.path().join("LOCK");
    std::fs::write(&file, "99999999999999999999\n").unwrap();
    let _directory = DataDir::open_or_create(temp.path(), None).unwrap();
    assert_eq!(std::fs::read_to_string(&file).unwrap(), format!("{}\n", std::process::id()));
}

#[test]
fn a_full_disk_does_not_prevent_the_lock() {
    let temp = tempfile::tempdir().unwrap();
    drop(DataDir::open_or_create(temp.path(), None).unwrap());
    files::faults::fail(temp.path(), files::faults::Operation::Write, libc::ENOSPC);
    let locked = DataDir::open_offline(temp.path());
    files::faults::clear(temp.path());
    assert!(locked.is_ok(), "{locked:?}");
}

#[test]
fn opening_offline_locks_the_directory_and_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    assert!(matches!(DataDir::open_offline(dir.path()), Err(DataDirError::Missing { .. })));
    let identity = DataDir::open_or_create(dir.path(), None).unwrap().identity();
    let offline = DataDir::open_offline(dir.path()).unwrap();
    assert_eq!(offline.identity(), identity);
    assert!(matches!(DataDir::open_or_create(dir.path(), None), Err(DataDirError::Locked { .. })));
    assert!(matches!(DataDir::open_offline(dir.path()), Err(DataDirError::Locked { .. })));
    drop(offline);
    assert_eq!(DataDir::open_read_only(dir.path()).unwrap().identity(), identity);
}

#[test]
fn another_nodes_directory_is_refused_and_left_alone() {
    let dir = tempfile::tempdir().unwrap();
    let found = DataDir::open_or_create(dir.path(), None).unwrap().identity();
    let error = DataDir::open_or_create(dir.path(), Some(NodeId([9; 20]))).unwrap_err();
    assert!(matches!(&error, DataDirError::OtherNode { found: node, .. } if *node == found.node), "{error}");
    assert_eq!(DataDir::open_read_only(dir.path()).unwrap().identity(), found);
}

#[test]
fn a_changed_identity_survives() {
    let dir = tempfile::tempdir().unwrap();
    let data = DataDir::open_or_create(dir.path(), None).unwrap();
    data.reset_identity(NodeId([1; 20]), ShardId([2; 20])).unwrap();
    data.raise_covered_lsn(Lsn(9), SlotSnapshotTally { slots: 1, file_sum: 7 }).unwrap();
    data.set_in_group().unwrap();
    data.void_snapshots_below(7).unwrap();
    assert_eq!(data.identity().covered_lsn, Lsn::ZERO);
    data.void_snapshots_below(5).unwrap();
    data.raise_covered_lsn(Lsn(3), SlotSnapshotTally { slots: 1, file_sum: 7 }).unwrap();
    data.raise_covered_lsn(Lsn(2), SlotSnapshotTally { slots: 1, file_sum: 7 }).unwrap();
    let changed = data.identity();
    assert_eq!((changed.node, changed.shard, changed.snapshots_from), (NodeId([1; 20]), ShardId([2; 20]), 7));
    drop(data);
    let again = DataDir::open_or_create(dir.path(), Some(NodeId([1; 20]))).unwrap().identity();
    let earlier = EarlierStarts::only(changed.incarnation);
    assert_eq!(again, Identity { incarnation: again.incarnation, earlier, ..changed });
    assert!(again.in_group);
}

#[test]
fn a_reset_log_is_incomplete_until_it_is_marked_complete_also_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let data = DataDir::open_or_create(dir.path(), None).unwrap();
    assert!(data.is_log_complete(), "nothing was acknowledged yet");
    data.reset_identity(data.identity().node, data.identity().shard).unwrap();
    data.mark_complete().unwrap();
    assert!(!data.is_log_complete());
    drop(data);
    let data = DataDir::open_or_create(dir.path(), None).unwrap();
    assert!(!data.is_log_complete() && !data.is_same_boot());
    data.mark_log_complete().unwrap();
    assert!(data.is_log_complete());
    drop(data);
    assert!(DataDir::open_or_create(dir.path(), None).unwrap().is_log_complete());
}

#[test]
fn data_without_a_header_are_not_taken_for_a_new_node() {
    let dir = tempfile::tempdir().unwrap();
    drop(DataDir::open_or_create(dir.path(), None).unwrap());
    fs::remove_file(dir.path().join("node")).unwrap();
    // The directories are empty, as after a creation that a crash interrupted.
    drop(DataDir::open_or_create(dir.path(), None).unwrap());
    fs::remove_file(dir.path().join("node")).unwrap();
    fs::write(dir.path().join("wal/0"), b"data").unwrap();
    let error = DataDir::open_or_create(dir.path(), None).unwrap_err();
    assert!(matches!(error, DataDirError::HeaderMissing { .. }), "{error}");
    assert!(matches!(DataDir::open_read_only(dir.path()), Err(DataDirError::Missing { .. })));
}

#[test]
fn quarantining_keeps_what_was_quarantined_before() {
    let dir = tempfile::tempdir().unwrap();
    let data = DataDir::open_or_create(dir.path(), None).unwrap();
    for number in 1..3 {
        fs::create_dir(data.state()).unwrap();
        let place = data.quarantine(&data.state(), "state.broken").unwrap();
        assert_eq!(place, data.quarantine_dir().join(format!("state.broken-{number}")));
    }
    assert!(!data.state().exists());
}

/// A member that is behind has accepted the start that another one calls outdated.
#[test]
fn a_start_that_follows_a_later_one_still_names_the_start_that_it_ends() {
    let temp = tempfile::tempdir().unwrap();
    let directory = DataDir::open_or_create(temp.path(), None).unwrap();
    let ended = directory.identity().incarnation;
    let recorded = Incarnation(ended.0 - 1);
    directory.follow_later_start(recorded).unwrap();
    assert_eq!(Vec::from_iter(directory.identity().earlier.iter()), [ended, recorded]);
    let later = Incarnation(directory.identity().incarnation.0 + 1);
    directory.follow_later_start(later).unwrap();
    assert_eq!(directory.identity().earlier, EarlierStarts::only(later));
}

#[test]
fn a_directory_that_lacks_writes_does_not_count_as_synced() {
    let losses: [fn(&DataDir) -> _; 3] = [
        |it| it.follow_later_start(Incarnation(it.identity().incarnation.0 + 1)),
        |it| it.reset_identity(it.identity().node, it.identity().shard),
        DataDir::mark_log_incomplete,
    ];
    for lose in losses {
        let place = tempfile::tempdir().unwrap();
        let directory = DataDir::open_or_create(place.path(), None).unwrap();
        directory.mark_synced(|| Ok::<_, DataDirError>(())).unwrap();
        assert!(directory.identity().synced);
        lose(&directory).unwrap();
        assert!(!directory.identity().synced);
    }
}
