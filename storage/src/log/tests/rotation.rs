//! Going from one segment to the next while the disk does nothing, and everything that can interrupt it.

use super::super::format::{Seal, SealBuffers};
use super::super::reader;
use super::super::segment::lsn_of_name;
use super::*;

/// A log whose next segment is prepared.
fn log_with_prepared_segment() -> (TempDir, Arc<Log>) {
    let directory = tempfile::tempdir().unwrap();
    let (log, ..) = open(directory.path()).unwrap();
    while log.writer.lock().prepared.is_none() {
        append(&log, 5, b"some bytes to fill segments with");
        log.sync().unwrap();
    }
    (directory, log)
}

/// Appends records until the log is in its next segment.
fn rotate_log(log: &Log) {
    let before = log.stats().segments;
    while log.stats().segments == before {
        append(log, 5, b"some bytes to fill segments with");
    }
    append(log, 6, b"in the next one");
}

/// Leaves the newest segment's header as a crash may leave it: only the beginning of its first sector was
/// written.
fn tear_header(directory: &Path) {
    let file = std::fs::File::options().write(true).open(newest_segment(directory)).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, &[0; 492], 20).unwrap();
}

#[test]
fn rotation_does_not_wait_for_the_disk() {
    let (directory, log) = log_with_prepared_segment();
    let no_sync_runs = log.commit.exclusive.lock();
    // From now on every sync fails.
    faults::fail(directory.path(), Operation::Sync, libc::EIO);
    rotate_log(&log);
    assert!(log.writer.lock().rotation.is_some() && !log.is_poisoned());
    faults::clear(directory.path());
    drop(no_sync_runs);
    let end = log.end().lsn;
    assert_eq!(log.sync().unwrap(), end);
    assert!(log.writer.lock().rotation.is_none());
    drop(log);
    let (_, recovery, seen) = open(directory.path()).unwrap();
    assert_eq!((recovery.end, seen.last().unwrap().1), (end, 6));
}

#[test]
fn a_sync_that_fails_on_a_full_disk_is_not_tried_again() {
    let (directory, log) = log_with_prepared_segment();
    let _no_sync_runs = log.commit.exclusive.lock();
    rotate_log(&log);
    faults::fail(directory.path(), Operation::Sync, libc::ENOSPC);
    // This goes on until the new segment is full as well and no next one is prepared.
    let error = loop {
        let end = log.append(&mut record(5, 1, 0, b"some bytes to fill segments with")).unwrap();
        if let Err(error) = log.write_up_to(end) {
            break error;
        }
    };
    faults::clear(directory.path());
    assert!(matches!(error, AppendError::Poisoned(_)), "{error}");
}

#[test]
fn a_process_killed_during_an_unfinished_rotation_loses_nothing() {
    let (directory, log) = log_with_prepared_segment();
    let _no_sync_runs = log.commit.exclusive.lock();
    rotate_log(&log);
    let killed = copy_of(directory.path());
    let (_, recovery, seen) = open(killed.path()).unwrap();
    assert_eq!((recovery.end, seen.last().unwrap().1), (log.end().lsn, 6));
}

#[test]
fn a_process_killed_while_it_seals_the_full_segment_loses_nothing() {
    let (directory, log) = log_with_prepared_segment();
    let _no_sync_runs = log.commit.exclusive.lock();
    rotate_log(&log);
    let (full, first, end) = {
        let writer = log.writer.lock();
        let full = writer.sealed.back().unwrap();
        (full.path.file_name().unwrap().to_owned(), full.first_lsn, full.end_lsn)
    };
    let at = offset_of(end, first);
    let records = [(5, 4096); 200].into_iter().collect();
    let mut seal = Vec::new();
    Seal::encode(&records, end, at, &mut SealBuffers::allocate(), &mut || (), &mut |piece| {
        seal.extend_from_slice(piece);
        Ok::<(), ()>(())
    })
    .unwrap();
    for written in [1, 6, 100, seal.len() - 1, seal.len()] {
        let killed = copy_of(directory.path());
        let file = std::fs::File::options().write(true).open(killed.path().join(&full)).unwrap();
        std::os::unix::fs::FileExt::write_all_at(&file, &seal[..written], at).unwrap();
        let (_, recovery, seen) = open(killed.path()).unwrap();
        assert_eq!((recovery.end, seen.last().unwrap().1), (log.end().lsn, 6), "{written} bytes of the seal");
    }
}

#[test]
fn a_segment_that_cannot_be_prepared_is_created_when_it_is_needed() {
    let directory = tempfile::tempdir().unwrap();
    let (log, ..) = open(directory.path()).unwrap();
    // A directory takes the name of the prepared file.
    std::fs::create_dir(directory.path().join("prepared.wal.new")).unwrap();
    while !log.writer.lock().preparing_failed {
        append(&log, 5, b"some bytes to fill segments with");
        log.sync().unwrap();
        assert_eq!(log.stats().segments, 1);
    }
    std::fs::remove_dir(directory.path().join("prepared.wal.new")).unwrap();
    log.sync().unwrap();
    assert!(log.writer.lock().prepared.is_none(), "a failed preparation is not repeated with every sync");
    rotate_log(&log);
    assert!(!log.writer.lock().preparing_failed);
    let end = log.end().lsn;
    drop(log);
    assert_eq!(open(directory.path()).unwrap().1.end, end);
}

#[test]
fn a_torn_header_is_damage_only_after_the_rotation_is_finished() {
    let (directory, log) = log_with_prepared_segment();
    let no_sync_runs = log.commit.exclusive.lock();
    rotate_log(&log);
    let begins_at = log.writer.lock().active.first_lsn;
    let cut = copy_of(directory.path());
    tear_header(cut.path());
    assert!(
        open(cut.path()).is_err(),
        "without a power cut, a header is written before its file has its name"
    );
    let (_, recovery, _) = open_after_boot(cut.path()).unwrap();
    assert_eq!(recovery.end, begins_at, "everything before the torn segment is there");
    assert!(cut.path().join(truncate::QUARANTINE).exists(), "nothing is dropped silently");

    drop(no_sync_runs);
    log.sync().unwrap();
    let durable = copy_of(directory.path());
    let found = reader::open_segments(durable.path()).unwrap();
    assert!(
        found.segments[found.segments.len() - 2].sealed_end.is_some(),
        "a durable segment follows a seal"
    );
    tear_header(durable.path());
    assert!(matches!(open(durable.path()), Err(OpenError::Header { .. })));

    // Without the seal, as on a full disk, the watermark alone says that the segment was in use.
    let unsealed = &found.segments[found.segments.len() - 2].path;
    let file = std::fs::File::options().write(true).open(unsealed).unwrap();
    let first = lsn_of_name(unsealed.file_name().unwrap().to_str().unwrap()).unwrap();
    file.set_len(offset_of(begins_at, first)).unwrap();
    assert!(matches!(open(durable.path()), Err(OpenError::Header { .. })));
}

#[test]
fn a_newest_segment_whose_header_became_zeros_or_was_cut_off_is_damage() {
    let (directory, log) = log_with_prepared_segment();
    rotate_log(&log);
    log.sync().unwrap();
    drop(log);
    let file =
        |directory: &Path| std::fs::File::options().write(true).open(newest_segment(directory)).unwrap();
    let zeros = copy_of(directory.path());
    std::os::unix::fs::FileExt::write_all_at(&file(zeros.path()), &[0; 4096], 0).unwrap();
    assert!(matches!(open(zeros.path()), Err(OpenError::Header { .. })));
    let empty = copy_of(directory.path());
    file(empty.path()).set_len(0).unwrap();
    assert!(matches!(open(empty.path()), Err(OpenError::Header { .. })));
}

#[test]
fn a_segment_that_is_not_sealed_yet_is_neither_released_nor_scrubbed() {
    let (_directory, log) = log_with_prepared_segment();
    let no_sync_runs = log.commit.exclusive.lock();
    rotate_log(&log);
    let begins_at = log.writer.lock().active.first_lsn;
    assert!(log.sealed_segments().is_empty());
    // On another thread, because this one plays a sync and holds its lock.
    let released = std::thread::scope(|scope| scope.spawn(|| log.release_below(begins_at)).join());
    assert_eq!(released.unwrap().unwrap(), 0);
    log.finish_rotation(&mut log.writer.lock()).unwrap();
    assert_eq!(log.sealed_segments().len(), 1);
    drop(no_sync_runs);
    assert_eq!(log.release_below(begins_at).unwrap(), 1);
}

#[test]
fn the_first_watermark_of_a_segment_does_not_overwrite_its_prepared_watermark() {
    for syncs in 0..4 {
        let (directory, log) = log_with_prepared_segment();
        // Meanwhile watermarks are written into the segment that is still active.
        for _ in 0..syncs {
            log.write_watermark(log.positions().durable_lsn()).unwrap();
        }
        rotate_log(&log);
        log.sync().unwrap();
        let block = std::fs::read(newest_segment(directory.path())).unwrap();
        let (a, b) = (&block[512..1024], &block[1024..1536]);
        assert!(a.iter().any(|&byte| byte != 0) && b.iter().any(|&byte| byte != 0), "{syncs} syncs");
    }
}

#[test]
fn a_segment_prepared_before_a_new_epoch_is_not_used() {
    let (directory, log) = log_with_prepared_segment();
    log.start_epoch(Epoch(3), NodeId([1; 20]), 1).unwrap();
    rotate_log(&log);
    let end = log.end().lsn;
    drop(log);
    let found = reader::open_segments(directory.path()).unwrap();
    assert_eq!(found.segments.last().unwrap().header.history.len(), 1);
    assert_eq!(open(directory.path()).unwrap().1.end, end);
}

#[test]
fn a_reset_log_keeps_no_prepared_segment() {
    let (directory, log) = log_with_prepared_segment();
    log.reset(OWNER, Lsn(1000), Vec::new()).unwrap();
    assert!(log.writer.lock().prepared.is_none());
    let names = files::list(directory.path()).unwrap();
    assert!(!names.iter().any(|name| name.contains("prepared")), "{names:?}");
}

#[test]
fn a_log_whose_files_are_deleted_or_replaced_says_so_and_does_not_fail() {
    for is_replaced in [false, true] {
        let (directory, log) = log_with_prepared_segment();
        let active = newest_segment(directory.path());
        if is_replaced {
            std::fs::copy(&active, directory.path().join("copy")).unwrap();
            std::fs::rename(directory.path().join("copy"), active).unwrap();
        } else {
            std::fs::remove_dir_all(directory.path()).unwrap();
        }
        (0..log.segment_size() / 32).for_each(|_| _ = append(&log, 5, b"some bytes to fill segments with"));
        assert_eq!((log.sync().unwrap(), log.health()), (log.end().lsn, crate::log::LogHealth::Deleted));
    }
}
