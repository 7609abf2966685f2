//! The durable watermark is written at once by an explicit sync, and a little later when syncs follow each
//! other.

use holdfast_test_support::wait::wait_until;

use super::*;

fn open_with_always(directory: &Path) -> Arc<Log> {
    let config = LogConfig { fsync: FsyncPolicy::Always, ..config() };
    let mut visitor = |_: &RecordView<'_>| -> Result<(), VisitError> { Ok(()) };
    Log::open(directory, OWNER, &config, Lsn::ZERO, Lsn::ZERO, &mut visitor).unwrap().0
}

/// The durable watermark in the newest segment's header block.
fn watermark_on_disk(log: &Log) -> Lsn {
    let mut block = vec![0; SEGMENT_HEADER_SIZE as usize];
    log.writer.lock().active.file.read_exact_at(&mut block, 0).unwrap();
    SegmentHeader::decode(&block).unwrap().1.durable_lsn
}

/// Makes the log believe that a watermark was written just now, however slow this machine is.
fn pretend_watermark_was_just_written(log: &Log) {
    let in_an_hour_us = crate::platform::clock::monotonic_us() + 3_600_000_000;
    log.commit.watermark_at_us.store(in_an_hour_us, std::sync::atomic::Ordering::Relaxed);
}

#[test]
fn syncs_that_follow_each_other_do_not_write_a_watermark_each() {
    let directory = tempfile::tempdir().unwrap();
    let (log, ..) = open(directory.path()).unwrap();
    pretend_watermark_was_just_written(&log);
    let end = append(&log, 5, b"one");
    log.sync_up_to(Lsn(u64::MAX)).unwrap();
    assert_eq!((log.positions().durable_lsn(), watermark_on_disk(&log)), (end, Lsn::ZERO));
    // The log's thread, which does its work once a second, may write the watermark first, but not three times
    // in a row.
    let is_marked_in_time = (0..3).any(|_| {
        let end = append(&log, 5, b"two");
        log.commit.watermark_at_us.store(0, std::sync::atomic::Ordering::Relaxed);
        log.sync_up_to(Lsn(u64::MAX)).unwrap();
        watermark_on_disk(&log) == end
    });
    assert!(is_marked_in_time);
}

#[test]
fn an_explicit_sync_writes_the_watermark_at_once() {
    let directory = tempfile::tempdir().unwrap();
    let (log, ..) = open(directory.path()).unwrap();
    pretend_watermark_was_just_written(&log);
    let end = append(&log, 5, b"one");
    log.sync().unwrap();
    assert_eq!(watermark_on_disk(&log), end);
}

#[test]
fn the_watermark_is_written_soon_after_the_last_sync() {
    let directory = tempfile::tempdir().unwrap();
    let log = open_with_always(directory.path());
    for _ in 0..49 {
        append(&log, 5, b"one");
    }
    let end = append(&log, 5, b"one");
    // A deadline of less than a second would prove nothing on a busy machine, because an idle log does its
    // work once a second anyway. The test only shows that the watermark comes without another write.
    wait_until("the watermark is written", || watermark_on_disk(&log) >= end);
}

#[test]
fn a_delayed_watermark_does_not_cover_truncated_records() {
    let directory = tempfile::tempdir().unwrap();
    let (log, ..) = open(directory.path()).unwrap();
    let kept = append(&log, 5, b"one");
    pretend_watermark_was_just_written(&log);
    append(&log, 5, b"two");
    log.sync_up_to(Lsn(u64::MAX)).unwrap();
    log.truncate(kept).unwrap();
    log.write_watermark_if_behind().unwrap();
    assert_eq!(watermark_on_disk(&log), kept);
    drop(log);
    assert_eq!(open(directory.path()).unwrap().1.end, kept);
}

#[test]
fn a_watermark_that_cannot_be_written_fails_the_log() {
    let directory = tempfile::tempdir().unwrap();
    let (log, ..) = open(directory.path()).unwrap();
    pretend_watermark_was_just_written(&log);
    append(&log, 5, b"one");
    log.sync_up_to(Lsn(u64::MAX)).unwrap();
    faults::fail(directory.path(), Operation::Write, libc::EIO);
    let failed = log.write_watermark_if_behind();
    faults::clear(directory.path());
    assert!(failed.is_err() && log.is_poisoned());
}
