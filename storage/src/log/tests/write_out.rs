//! Under `everysec` the disk begins to write before the second is over, and the log is still synced every
//! second.

use std::time::Duration;

use holdfast_test_support::wait::wait_until;

use super::*;

fn open_with_everysec(directory: &Path) -> Arc<Log> {
    let config = LogConfig { segment_size: 64 << 20, fsync: FsyncPolicy::EverySecond, ..config() };
    let mut visitor = |_: &RecordView<'_>| -> Result<(), VisitError> { Ok(()) };
    Log::open(directory, OWNER, &config, Lsn::ZERO, Lsn::ZERO, &mut visitor).unwrap().0
}

#[test]
fn a_megabyte_is_written_out_except_for_its_last_page() {
    let directory = tempfile::tempdir().unwrap();
    let log = open_with_everysec(directory.path());
    append(&log, 5, &[7; 1000]);
    let end = append(&log, 5, &vec![7; 1 << 20]);
    wait_until("the disk begins to write", || log.writer.lock().active.writing_out > 0);
    let writer = log.writer.lock();
    assert_eq!(writer.active.writing_out, (SEGMENT_HEADER_SIZE + end.0) / 4096 * 4096);
}

#[test]
fn an_error_while_writing_out_fails_the_log() {
    let directory = tempfile::tempdir().unwrap();
    let log = open_with_everysec(directory.path());
    faults::fail(directory.path(), Operation::WriteOut, libc::EIO);
    append(&log, 5, &vec![7; 1 << 20]);
    wait_until("the log has failed", || log.is_poisoned());
    faults::clear(directory.path());
    assert!(log.append(&mut record(5, 1, 0, b"more")).is_err(), "no more records are accepted");
}

#[test]
fn constant_writing_out_does_not_prevent_syncs() {
    let directory = tempfile::tempdir().unwrap();
    let log = open_with_everysec(directory.path());
    let record = vec![7; 1 << 20];
    let first = append(&log, 5, &record);
    // All records together fill less than half a segment, because a half-full segment causes a sync of its
    // own.
    for _ in 0..25 {
        std::thread::sleep(Duration::from_millis(200));
        // A sync that has begun is enough: a busy disk may take long for it.
        if log.syncing.running_ms() > 0 || log.positions().durable_lsn() >= first {
            return wait_until("the sync has ended", || log.positions().durable_lsn() >= first);
        }
        append(&log, 5, &record);
    }
    panic!("no sync in five seconds");
}
