//! Where recovery ends the log, at the borders of its rules. The watermarks are set by hand.

use super::super::format::Watermark;
use super::super::recovery::{FoundLog, find_segments, has_reached, is_half_made, read_all};
use super::*;

const OTHER_BOOT: BootId = BootId([2; 16]);

/// A log of two segments that ends with a group of three records. Returns the LSN of each record.
fn sample() -> (TempDir, Vec<Lsn>) {
    let directory = tempfile::tempdir().unwrap();
    let (log, ..) = open(directory.path()).unwrap();
    while log.stats().segments < 2 {
        append(&log, 5, &[7; 900]);
    }
    for _ in 0..2 {
        append(&log, 5, b"more");
    }
    let mut group = [MORE_FOLLOWS, MORE_FOLLOWS, 0].map(|flags| record(1, 1, flags, b"part")).concat();
    log.write_up_to(log.append(&mut group).unwrap()).unwrap();
    log.sync().unwrap();
    drop(log);
    let seen = open(copy_of(directory.path()).path()).unwrap().2;
    (copy_of(directory.path()), seen.into_iter().map(|(lsn, ..)| lsn).collect())
}

fn find(directory: &Path, boot: BootId) -> FoundLog {
    find_segments(directory, Some(OWNER), true, LogPoint::default(), boot).unwrap()
}

fn read(found: FoundLog) -> Result<FoundLog, OpenError> {
    read_all(found, Lsn::ZERO, &mut |_: &RecordView<'_>| Ok(()))
}

fn set_watermarks(directory: &Path, durable_lsn: Lsn) {
    for segment in find(directory, OTHER_BOOT).segments {
        for counter in [100, 101] {
            let watermark = Watermark { counter, durable_lsn, boot: config().boot };
            segment.file.write_all_at(&watermark.encode(), watermark.offset()).unwrap();
        }
    }
}

fn damage(directory: &Path, lsn: Lsn) {
    let found = find(directory, OTHER_BOOT);
    let segment = found.segments.iter().rfind(|it| it.header.first_lsn <= lsn).unwrap();
    segment.file.write_all_at(b"?", segment.offset_of(lsn) + RECORD_HEADER_SIZE as u64).unwrap();
}

#[test]
fn an_open_group_ends_the_log_unless_it_began_below_the_watermark() {
    let (directory, lsns) = sample();
    let (directory, &[.., start, second, last]) = (directory.path(), &lsns[..]) else { unreachable!() };
    damage(directory, last);
    set_watermarks(directory, start);
    let found = read(find(directory, OTHER_BOOT)).unwrap();
    let records: u64 = found.segments.iter().map(|it| it.records).sum();
    assert_eq!((found.end_lsn, found.segments.len(), records), (start, 2, lsns.len() as u64 - 3));
    assert!(!found.has_valid_records_after_end);
    set_watermarks(directory, second);
    let error = read(find(directory, OTHER_BOOT)).unwrap_err();
    let newest = newest_segment(directory);
    assert!(matches!(&error, OpenError::Corrupt { lsn, path, .. } if (*lsn, path) == (start, &newest)));
}

#[test]
fn a_bad_record_above_the_watermark_in_an_older_segment_is_damage_until_the_machine_boots() {
    for index in [0, 3] {
        let (directory, lsns) = sample();
        set_watermarks(directory.path(), Lsn::ZERO);
        damage(directory.path(), lsns[index]);
        let error = read(find(directory.path(), config().boot)).unwrap_err();
        assert!(matches!(error, OpenError::Corrupt { lsn, .. } if lsn == lsns[index]), "{error}");
        let found = read(find(directory.path(), OTHER_BOOT)).unwrap();
        assert_eq!((found.end_lsn, found.segments_after_end.len()), (lsns[index], 1));
        assert!(found.has_valid_records_after_end);
    }
}

#[test]
fn a_seal_counts_only_where_the_records_end() {
    let (directory, _) = sample();
    let found = find(directory.path(), OTHER_BOOT);
    let [sealed, newest] = &found.segments[..] else { unreachable!() };
    // As in a recycled file.
    let (bytes, at) = (std::fs::read(&sealed.path).unwrap(), sealed.offset_of(sealed.sealed_end.unwrap()));
    newest.file.set_len(at).unwrap();
    newest.file.write_all_at(&bytes[at as usize..], at).unwrap();
    assert_eq!(find(directory.path(), OTHER_BOOT).segments[1].sealed_end, None);
}

#[test]
fn a_bad_header_was_never_finished_only_if_nothing_shows_that_it_was_in_use() {
    let (directory, _) = sample();
    let (before, first_lsn) = (find(directory.path(), OTHER_BOOT).segments.remove(1), Lsn(5000));
    let header = |durable: u64| {
        let watermark = Watermark { counter: 1, durable_lsn: Lsn(durable), boot: config().boot };
        SegmentHeader { shard: OWNER, first_lsn, history: Vec::new() }.encode_without_first_sector(&watermark)
    };
    let blocks = [vec![0; 100], header(4000), header(5000), header(5001), header(4000)[..2000].to_vec()];
    let are_half_made = blocks.map(|block| is_half_made(&block, first_lsn, &before, OTHER_BOOT));
    assert_eq!(are_half_made, [true, true, true, false, false]);
}

#[test]
fn the_log_resumes_after_damage_only_where_it_was_durable_and_within_the_segment() {
    let (directory, _) = sample();
    let sealed = find(directory.path(), OTHER_BOOT).segments.remove(0);
    let end = sealed.sealed_end.unwrap();
    assert!(has_reached(&sealed, end, end));
    assert!(!has_reached(&sealed, end, Lsn(end.0 - 1)));
    assert!(!has_reached(&sealed, end.advance(1), end.advance(1)));
}

#[test]
fn a_damaged_header_is_made_again_only_if_the_log_was_durable_as_far_as_the_snapshots() {
    let (directory, lsns) = sample();
    let (directory, &[.., durable, later, _]) = (directory.path(), &lsns[..]) else { unreachable!() };
    set_watermarks(directory, durable);
    let newest = find(directory, OTHER_BOOT).segments.remove(1);
    for at in [20, 1537] {
        newest.file.write_all_at(b"?", at).unwrap();
    }
    let find =
        |lsn| find_segments(directory, Some(OWNER), true, LogPoint { epoch: Epoch::ZERO, lsn }, OTHER_BOOT);
    assert!(matches!(find(later), Err(OpenError::Header { .. })));
    let header = find(durable).unwrap().segments.remove(0).header;
    assert_eq!(header.history, [(Epoch::ZERO, Lsn(header.first_lsn.0 - 1))], "no other log matches this");
}
