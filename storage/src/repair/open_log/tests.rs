//! Bits that flip in a sealed segment are found wherever they are, and repaired with another member's bytes.

use std::fs;
use std::ops::Range;
use std::path::PathBuf;

use holdfast_ids::Epoch;
use tempfile::TempDir;

use super::super::check_segment::check_slice;
use super::*;
use crate::log::QUARANTINE;
use crate::log::format::finish_crcs;
use crate::log::tests::{append, open, record_of};
use crate::platform::files::faults::{self, Operation};

/// A log with sealed segments, and another log with the same bytes.
struct Pair {
    own: TempDir,
    log: Arc<Log>,
    _other: TempDir,
    other: Arc<Log>,
}

impl Pair {
    fn new() -> Self {
        let (own, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let log = open(own.path()).unwrap().0;
        let copy = open(other.path()).unwrap().0;
        for number in 0..40u16 {
            append(&log, number % 7, &vec![number as u8; 1000]);
            append(&copy, number % 7, &vec![number as u8; 1000]);
        }
        // The sync also seals the full segments.
        log.sync().unwrap();
        assert!(log.sealed_segments().len() >= 2);
        Self { own, log, _other: other, other: copy }
    }

    fn segment(&self) -> PathBuf {
        self.log.sealed_segments()[1].path.clone()
    }

    fn flip(&self, offset: u64) {
        let mut bytes = fs::read(self.segment()).unwrap();
        bytes[offset as usize] ^= 4;
        let file = fs::File::options().write(true).open(self.segment()).unwrap();
        std::os::unix::fs::FileExt::write_all_at(&file, &bytes, 0).unwrap();
    }

    fn find_damage(&self) -> Vec<SegmentDamage> {
        let mut all = Vec::new();
        for segment in self.log.sealed_segments() {
            let mut next = segment.first_lsn;
            while next < segment.end_lsn {
                // The slices are small, so that some damage lies at their borders.
                let slice = check_slice(&self.log, &segment, next, 1500).unwrap();
                assert!(slice.next > next);
                next = slice.next;
                all.extend(slice.damage);
            }
        }
        all
    }

    fn fetch(&self, range: Range<Lsn>) -> Result<Vec<u8>, String> {
        let mut bytes = Vec::new();
        let mut at = range.start;
        while at < range.end {
            let most = range.end.since(at) as usize;
            at = self.other.read_chunk(at, most, &mut bytes).map_err(|error| error.to_string())?;
        }
        Ok(bytes)
    }

    fn kept_copies(&self) -> usize {
        files::list(&self.own.path().join(QUARANTINE)).map_or(0, |names| names.len())
    }

    fn repair(&self) -> Result<PathBuf, RepairError> {
        let damage = self.find_damage();
        repair_segment(&self.log, &self.log.sealed_segments()[1], &damage, &mut |range| self.fetch(range))
    }
}

#[test]
fn every_kind_of_damage_is_found_and_repaired_exactly() {
    let pair = Pair::new();
    let whole = fs::read(pair.segment()).unwrap();
    assert_eq!(pair.find_damage(), []);
    let length = whole.len() as u64;
    let watermark = if whole[512..516] == *b"MARK" { 512 } else { 1024 };
    // There are two watermarks if a sync came while the segment was the active one. Then one of them is still
    // valid.
    let has_both = [512, 1024].iter().all(|&at| whole[at..at + 4] == *b"MARK");
    let of_watermark = if has_both { DamagedPart::Watermark } else { DamagedPart::Header };
    let segment = &pair.log.sealed_segments()[1];
    let first = 4096;
    let second = first + 1036;
    let last = 4096 + segment.end_lsn.since(segment.first_lsn) - 1;
    let records = |from: u64| {
        DamagedPart::Records(
            segment.first_lsn.advance(from - 4096)..segment.first_lsn.advance(from - 4096 + 1036),
        )
    };
    let places = [
        // This case must come first: a repair rewrites a lost watermark, perhaps into the other sector.
        (watermark + 6, of_watermark, None),
        (2, DamagedPart::Header, None),
        (20, DamagedPart::Header, None),
        (1537, DamagedPart::Header, None),
        (first + 1, records(first), true.into()),
        (second + 5, records(second), true.into()),
        (second + 12, records(second), true.into()),
        (second + 500, records(second), true.into()),
        (last, records(last + 1 - 1036), true.into()),
        (length - 50, DamagedPart::Seal, None),
        (length - 20, DamagedPart::Seal, None),
    ];
    for (offset, part, names_slot) in places {
        pair.flip(offset);
        let found = pair.find_damage();
        assert_eq!(found.len(), 1, "flip at {offset}: {found:?}");
        assert_eq!(found[0].part, part, "flip at {offset}");
        assert_eq!(found[0].slot.is_some(), names_slot.unwrap_or(false), "flip at {offset}: {found:?}");
        assert_eq!(found[0].path, pair.segment());
        let damaged = fs::read(pair.segment()).unwrap();
        let kept = pair.repair().unwrap();
        assert_eq!(fs::read(kept).unwrap(), damaged, "the damaged file is kept");
        let repaired = fs::read(pair.segment()).unwrap();
        // The header is not compared, because the repair cannot know what lost watermarks said.
        assert_eq!(repaired[4096..], whole[4096..], "flip at {offset}");
        assert_eq!(pair.find_damage(), []);
        let sealed = &pair.log.sealed_segments()[1];
        let mut chunk = Vec::new();
        pair.log.read_chunk(sealed.first_lsn, 1 << 20, &mut chunk).unwrap();
        assert_eq!(chunk, whole[4096..4096 + chunk.len()], "readers read the repaired file");
    }
    drop(pair.log);
    let (.., seen) = open(pair.own.path()).unwrap();
    assert_eq!(seen.len(), 40, "a start finds everything");
}

#[test]
fn one_of_two_watermarks_is_found_damaged_and_a_restart_still_works() {
    let pair = Pair::new();
    // One of the two sectors is empty unless the segment was synced while it was active.
    pair.flip(512);
    pair.flip(1024);
    let parts: Vec<DamagedPart> = pair.find_damage().into_iter().map(|damage| damage.part).collect();
    assert!(matches!(parts[..], [DamagedPart::Header | DamagedPart::Watermark]), "{parts:?}");
    pair.repair().unwrap();
    assert_eq!(pair.find_damage(), []);
}

#[test]
fn without_a_valid_index_damage_reaches_to_the_end_and_is_repaired() {
    let pair = Pair::new();
    let whole = fs::read(pair.segment()).unwrap();
    pair.flip(4096 + 2000);
    pair.flip(whole.len() as u64 - 10);
    let found = pair.find_damage();
    let end = pair.log.sealed_segments()[1].end_lsn;
    assert!(
        found.iter().any(|damage| matches!(&damage.part, DamagedPart::Records(lost) if lost.end == end)),
        "{found:?}"
    );
    pair.repair().unwrap();
    assert_eq!(fs::read(pair.segment()).unwrap()[4096..], whole[4096..]);
}

#[test]
fn wrong_bytes_from_another_member_are_refused() {
    let pair = Pair::new();
    pair.flip(4096 + 1036 + 600);
    let damaged = fs::read(pair.segment()).unwrap();
    let damage = pair.find_damage();
    let segment = pair.log.sealed_segments()[1].clone();
    let refused = |from: &mut dyn FnMut(Range<Lsn>) -> Result<Vec<u8>, String>| {
        let mut from = from;
        let error = repair_segment(&pair.log, &segment, &damage, &mut from).unwrap_err();
        assert_eq!(fs::read(pair.segment()).unwrap(), damaged);
        let names = files::list(pair.own.path()).unwrap();
        assert!(names.iter().all(|name| !name.contains("mend")), "{names:?}");
        error
    };
    assert!(matches!(refused(&mut |_| Err("gone".into())), RepairError::NoBytes { .. }));
    assert!(matches!(refused(&mut |_| Ok(Vec::new())), RepairError::Wrong { .. }));
    let flipped = refused(&mut |range| {
        let mut bytes = pair.fetch(range)?;
        bytes[700] ^= 1;
        Ok(bytes)
    });
    assert!(matches!(flipped, RepairError::Wrong { .. }));
    // A valid record, at the right LSN and of the right length, but of another history.
    let foreign = refused(&mut |range| {
        let mut bytes = record_of(Epoch(9), 1, 1, 0, &vec![1; range.end.since(range.start) as usize - 36]);
        finish_crcs(&mut bytes, range.start);
        Ok(bytes)
    });
    assert!(foreign.to_string().contains("epoch"), "{foreign}");
    // A record of the right epoch, but its slot differs from the one in the index.
    let elsewhere = refused(&mut |range| {
        let mut bytes =
            record_of(Epoch::ZERO, 600, 1, 0, &vec![1; range.end.since(range.start) as usize - 36]);
        finish_crcs(&mut bytes, range.start);
        Ok(bytes)
    });
    assert!(elsewhere.to_string().contains("index"), "{elsewhere}");
    pair.repair().unwrap();
}

#[test]
fn a_released_segment_counts_as_undamaged_and_is_not_repaired() {
    let pair = Pair::new();
    pair.flip(4096 + 100);
    let segment = pair.log.sealed_segments()[1].clone();
    let damage = pair.find_damage();
    assert_eq!(damage.len(), 1);
    pair.log.release_below(segment.end_lsn).unwrap();
    let slice = check_slice(&pair.log, &segment, segment.first_lsn, 1 << 20).unwrap();
    assert!(slice.damage.is_empty() && slice.next == segment.end_lsn);
    let error = repair_segment(&pair.log, &segment, &damage, &mut |range| pair.fetch(range)).unwrap_err();
    assert!(matches!(error, RepairError::Gone), "{error}");
    assert_eq!(pair.kept_copies(), 0, "a copy of a file that was not replaced is left behind");
}

#[test]
fn a_segment_is_repaired_even_if_its_name_cannot_be_made_durable_but_the_log_fails() {
    let pair = Pair::new();
    let whole = fs::read(pair.segment()).unwrap();
    pair.flip(4096 + 100);
    faults::fail(pair.own.path(), Operation::SyncNames, libc::EIO);
    let kept = pair.repair();
    faults::clear(pair.own.path());
    assert!(kept.unwrap().exists() && fs::read(pair.segment()).unwrap() == whole);
    assert!(pair.find_damage().is_empty() && pair.log.is_poisoned());
}
