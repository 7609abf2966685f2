//! Damage in a part of the log that slot snapshots hold (row J): the log is opened without that part. Damage
//! behind it is refused.

use super::super::segment::{REPAIR_SUFFIX, file_name, lsn_of_name};
use super::*;

/// A log of several segments and two epochs that is durable to its end, and the LSN of each record.
fn sample() -> (TempDir, Vec<Lsn>) {
    let directory = tempfile::tempdir().unwrap();
    let (log, ..) = open(directory.path()).unwrap();
    for epoch in 1..=2u8 {
        log.start_epoch(Epoch(epoch.into()), NodeId([2; 20]), 1).unwrap();
        for _ in 0..30 {
            append(&log, 5, &[epoch; 900]);
        }
    }
    // Seals the last full segment, too.
    log.sync().unwrap();
    drop(log);
    let (_, _, seen) = open(directory.path()).unwrap();
    (directory, seen.into_iter().map(|(lsn, ..)| lsn).collect())
}

/// Opens the log like a start whose slot snapshots, made in epoch 2, hold everything below `covered`.
fn open_covered(directory: &Path, covered: Lsn) -> Result<(Arc<Log>, Recovery, Vec<Lsn>), OpenError> {
    let mut seen = Vec::new();
    let mut visitor = |record: &RecordView<'_>| -> Result<(), VisitError> {
        seen.push(record.lsn);
        Ok(())
    };
    let covered = LogPoint { epoch: Epoch(2), lsn: covered };
    let (log, recovery) = Log::open_covered(directory, OWNER, &config(), covered, &mut visitor)?;
    Ok((log, recovery, seen))
}

/// LSNs at which the log's segments begin.
fn beginnings(directory: &Path) -> Vec<Lsn> {
    files::list(directory).unwrap().iter().filter_map(|name| lsn_of_name(name)).collect()
}

fn change(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = std::fs::read(path).unwrap();
    change(&mut bytes);
    std::fs::write(path, bytes).unwrap();
}

/// Flips a bit in the record at `lsn`.
fn flip(directory: &Path, lsn: Lsn) {
    let first = beginnings(directory).into_iter().rfind(|first| *first <= lsn).unwrap();
    let at = offset_of(lsn, first) as usize + 50;
    change(&directory.join(file_name(first)), |bytes| bytes[at] ^= 1);
}

#[test]
fn damage_below_the_snapshots_end_is_given_up_and_damage_behind_it_is_refused() {
    let (whole, lsns) = sample();
    let (log, recovery, _) = open(whole.path()).unwrap();
    let (end, history) = (recovery.end, log.epoch_history());
    drop(log);
    assert!(beginnings(whole.path()).len() >= 4 && lsns.len() == 62);
    // The records 0 and 31 begin the epochs.
    for damaged in [0, 1, 17, 31, 45, 61] {
        for needed in [1, 14, 31, 32, 46, 62] {
            let copy = copy_of(whole.path());
            flip(copy.path(), lsns[damaged]);
            let covered = lsns.get(needed).copied().unwrap_or(end);
            let opened = open_covered(copy.path(), covered);
            if damaged >= needed {
                assert!(matches!(opened, Err(OpenError::Corrupt { lsn, .. }) if lsn == lsns[damaged]));
                continue;
            }
            let (log, recovery, seen) = opened.unwrap();
            let case = format!("record {damaged}, slot snapshots up to {needed}");
            assert_eq!((&seen[..], recovery.end), (&lsns[needed..], end), "{case}");
            assert!(recovery.discarded.is_some() && log.first_lsn() <= covered, "{case}");
            assert_eq!(log.end(), LogPoint { epoch: Epoch(2), lsn: end }, "{case}");
            // If the very end is lost, another epoch may have begun there.
            let is_end_lost = damaged + 1 == lsns.len();
            assert_eq!(log.epoch_history() != history, is_end_lost, "{case}: replicas would copy everything");
            let next = append(&log, 6, b"more");
            drop(log);
            let (log, recovery, seen) = open_covered(copy.path(), covered).unwrap();
            assert_eq!((recovery.discarded, seen.len()), (None, lsns.len() - needed + 1), "{case}");
            assert_eq!(log.end().lsn, next, "{case}");
        }
    }
}

#[test]
fn an_epoch_whose_beginning_is_lost_with_other_records_does_not_seem_to_begin_where_another_log_may_agree() {
    let (directory, lsns) = sample();
    // Record 31 begins the second epoch.
    for damaged in [31, 32] {
        flip(directory.path(), lsns[damaged]);
    }
    let (log, ..) = open_covered(directory.path(), lsns[33]).unwrap();
    let &(epoch, start) = log.epoch_history().last().unwrap();
    assert!(epoch == Epoch(2) && !lsns.contains(&start), "{start}");
}

/// The old master may have gone on with records of the first epoch that no other member has.
#[test]
fn an_epoch_does_not_seem_to_go_on_when_the_next_one_and_its_beginning_are_lost() {
    for goes_on in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let (log, ..) = open(directory.path()).unwrap();
        let begin = |epoch| log.start_epoch(Epoch(epoch), NodeId([2; 20]), 1).unwrap();
        begin(1);
        let lost = append(&log, 5, b"value");
        // Nothing was written in the second epoch, so that the slot snapshots are of the first one.
        let covered = LogPoint { epoch: Epoch(1), lsn: begin(2) };
        if goes_on {
            begin(3);
            append(&log, 5, b"newer");
        }
        log.sync().unwrap();
        drop(log);
        drop(open(directory.path()).unwrap());
        flip(directory.path(), lost);
        let mut visitor = |_: &RecordView<'_>| -> Result<(), VisitError> { Ok(()) };
        let (log, _) = Log::open_covered(directory.path(), OWNER, &config(), covered, &mut visitor).unwrap();
        let history = log.epoch_history();
        assert_eq!(log.first_lsn(), covered.lsn);
        assert!(!history.contains(&(Epoch(1), Lsn::ZERO)), "{history:?} agrees with the old master's log");
    }
}

#[test]
fn a_damaged_header_below_the_snapshots_end_is_given_up_unless_it_has_the_only_watermarks() {
    let (whole, lsns) = sample();
    let firsts = beginnings(whole.path());
    let newest = *firsts.last().unwrap();
    let after_newest = lsns.iter().position(|lsn| *lsn == newest).unwrap() + 3;
    for &damaged in &firsts {
        // In the shard's id, in the first LSN, and in the epoch history.
        for at in [20, 38, 1537] {
            for covered in [newest, lsns[after_newest]] {
                let copy = copy_of(whole.path());
                change(&copy.path().join(file_name(damaged)), |bytes| bytes[at] ^= 1);
                assert!(open(copy.path()).is_err());
                let (log, recovery, seen) = open_covered(copy.path(), covered).unwrap();
                let needed: Vec<Lsn> = lsns.iter().copied().filter(|lsn| *lsn >= covered).collect();
                assert_eq!((seen, log.epoch()), (needed, Epoch(2)), "segment {damaged}, byte {at}");
                assert!(recovery.discarded.is_some());
                let kept =
                    copy.path().join(QUARANTINE).join(format!("damaged-before-{:020}", log.first_lsn().0));
                assert!(kept.join(file_name(damaged)).exists(), "the damaged file is kept");
                drop(log);
                assert_eq!(open_covered(copy.path(), covered).unwrap().1.discarded, None);
            }
        }
    }
    let copy = copy_of(whole.path());
    change(&copy.path().join(file_name(newest)), |bytes| bytes[..4096].fill(0x55));
    // Without the watermarks it is not known whether the log went on after the slot snapshots.
    assert!(matches!(open_covered(copy.path(), lsns[after_newest]), Err(OpenError::Header { .. })));
}

#[test]
fn a_start_that_fails_on_a_full_disk_takes_no_space() {
    let (whole, lsns) = sample();
    let newest = *beginnings(whole.path()).last().unwrap();
    for (covered, is_replaced) in [(lsns[4], false), (newest, true)] {
        let copy = copy_of(whole.path());
        if is_replaced {
            change(&copy.path().join(file_name(newest)), |bytes| bytes[20] ^= 1)
        } else {
            flip(copy.path(), lsns[1])
        }
        faults::fail(copy.path(), Operation::Write, libc::ENOSPC);
        assert!(matches!(open_covered(copy.path(), covered), Err(OpenError::Io { .. })));
        faults::clear(copy.path());
        let quarantined = files::list(&copy.path().join(QUARANTINE)).unwrap();
        let new = copy.path().join(file_name(covered).replace(".wal", REPAIR_SUFFIX));
        assert!(quarantined.is_empty() && !new.exists(), "{quarantined:?}");
        assert!(open_covered(copy.path(), covered).unwrap().1.discarded.is_some());
    }
}

#[test]
fn a_segment_may_be_missing_only_below_the_snapshots_end() {
    let (whole, lsns) = sample();
    let firsts = beginnings(whole.path());
    let copy = copy_of(whole.path());
    std::fs::remove_file(copy.path().join(file_name(firsts[1]))).unwrap();
    assert!(matches!(open_covered(copy.path(), lsns[3]), Err(OpenError::Missing { .. })));
    let (log, recovery, _) = open_covered(copy.path(), firsts[2]).unwrap();
    assert!(recovery.discarded.unwrap().contains("the next segment is missing"));
    assert_eq!(log.first_lsn(), firsts[2]);
}

/// A segment that replaces a damaged one must also show by its seal that a next segment exists.
#[test]
fn a_log_that_begins_anew_notices_the_loss_of_its_second_segment() {
    let (whole, lsns) = sample();
    let firsts = beginnings(whole.path());
    flip(whole.path(), lsns[1]);
    drop(open_covered(whole.path(), lsns[4]).unwrap());
    assert_eq!(beginnings(whole.path())[..2], [lsns[4], firsts[1]]);
    for name in &firsts[1..] {
        std::fs::remove_file(whole.path().join(file_name(*name))).unwrap();
    }
    assert!(matches!(open_covered(whole.path(), lsns[4]), Err(OpenError::MissingNewest { .. })));
}

#[test]
fn a_start_that_was_interrupted_while_it_gave_up_a_part_is_completed_by_the_next_one() {
    let (whole, lsns) = sample();
    let firsts = beginnings(whole.path());
    // The damage and the slot snapshots' end are in the third segment.
    let third = lsns.iter().position(|lsn| *lsn == firsts[2]).unwrap();
    let covered = lsns[third + 5];
    let valid = std::fs::read(whole.path().join(file_name(firsts[2]))).unwrap();
    flip(whole.path(), lsns[third + 2]);
    drop(open_covered(whole.path(), covered).unwrap());
    assert_eq!(beginnings(whole.path())[0], covered);
    let quarantined = whole.path().join(QUARANTINE).join(format!("damaged-before-{:020}", covered.0));
    // Crash after the new segment got its final name. Some of the old ones were not quarantined yet.
    for left in [&firsts[..3], &firsts[..2], &firsts[1..3], &firsts[2..3], &firsts[..1]] {
        // The damage may also have been a transient error: then the old segment is valid, and goes on beyond
        // the new one's beginning.
        for is_valid_again in [false, true] {
            let copy = copy_of(whole.path());
            for first in left {
                std::fs::copy(quarantined.join(file_name(*first)), copy.path().join(file_name(*first)))
                    .unwrap();
            }
            if is_valid_again && left.contains(&firsts[2]) {
                std::fs::write(copy.path().join(file_name(firsts[2])), &valid).unwrap();
            }
            let (log, _, mut seen) = open_covered(copy.path(), covered).unwrap();
            seen.sort_unstable();
            seen.dedup();
            assert_eq!((log.first_lsn(), &seen[..]), (covered, &lsns[third + 5..]), "{left:?}");
        }
    }
    // The new segment was not complete.
    let new = file_name(covered).replace(".wal", REPAIR_SUFFIX);
    let copy = copy_of(whole.path());
    std::fs::write(copy.path().join(&new), b"half").unwrap();
    drop(open_covered(copy.path(), covered).unwrap());
    assert!(!copy.path().join(new).exists());
}

/// A client's record may have the same length as the record that begins an epoch.
#[test]
fn damage_of_the_length_of_an_epochs_first_record_begins_no_epoch_that_is_known() {
    let directory = tempfile::tempdir().unwrap();
    let (log, ..) = open(directory.path()).unwrap();
    log.start_epoch(Epoch(2), NodeId([2; 20]), 1).unwrap();
    let short = append(&log, 5, b"first");
    let covered =
        append(&log, 5, &[7; super::super::recovery::EPOCH_START_SIZE as usize - RECORD_HEADER_SIZE]);
    append(&log, 5, b"last");
    log.sync().unwrap();
    drop(log);
    flip(directory.path(), short);
    assert_eq!(open_covered(directory.path(), covered).unwrap().0.epoch_history(), [(Epoch(2), Lsn::ZERO)]);
}

/// Without its header, the segment may have followed any epoch.
#[test]
fn a_lost_beginning_of_an_epoch_is_trusted_only_if_the_epoch_before_it_is_known() {
    for (has_header, has_record_before) in [(true, false), (false, true), (false, false)] {
        let directory = tempfile::tempdir().unwrap();
        let (log, ..) = open(directory.path()).unwrap();
        let begins = if has_record_before { append(&log, 5, b"older") } else { Lsn::ZERO };
        log.start_epoch(Epoch(2), NodeId([2; 20]), 1).unwrap();
        let covered = append(&log, 5, b"imaged");
        append(&log, 5, b"newer");
        log.sync().unwrap();
        drop(log);
        drop(open(directory.path()).unwrap());
        flip(directory.path(), begins);
        change(&directory.path().join(file_name(Lsn::ZERO)), |bytes| bytes[20] ^= u8::from(!has_header));
        let history = open_covered(directory.path(), covered).unwrap().0.epoch_history();
        assert_eq!(history.contains(&(Epoch(2), begins)), has_header || has_record_before, "{history:?}");
    }
}
