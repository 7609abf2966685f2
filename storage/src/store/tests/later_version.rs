//! What a later version has written is no damage: each reader stops, says so, and keeps what it has.

use std::fmt::Display;
use std::path::Path;

use holdfast_ids::{Lsn, NEEDS_NEWER, SlotId, SlotSequence};
use holdfast_test_support::files::files;

use crate::log::format::{RECORD_HEADER_SIZE, finish_crcs};
use crate::log::segment::offset_of;
use crate::log::{RecordHeader, RecordKind, encode_record};
use crate::migration::changes_keys;
use crate::repair::at_start::{Extent, repair_log};
use crate::repair::member_log::MemberLog;
use crate::repair::salvage::{RecordsAfterGap, Salvage};
use crate::slots::Scratch;
use crate::standby::format::Step;
use crate::standby::steps;
use crate::store::testing::{config, open, set};
use crate::store::{ReceiveError, Store};

/// Kinds and bodies of records for the key `k`: a new opcode, a new field, a new type of value, a new kind.
const LATER: [(u8, &[u8]); 4] = [
    (1, b"\x91\x92\x78\xc4\x01k"),
    (1, b"\x91\x93\x06\xc4\x01k\x01"),
    (1, b"\x91\x94\x09\xc4\x01k\xc4\x02\x01\x63\x00"),
    (200, b"\x90"),
];

fn record((kind, body): (u8, &[u8]), lsn: Lsn) -> Vec<u8> {
    let (slot, sequence, mut bytes) = (SlotId::from_key(b"k"), SlotSequence(2), Vec::new());
    let header = RecordHeader {
        kind: RecordKind::Mutations,
        flags: 0,
        slot,
        epoch: Default::default(),
        sequence,
        wall_clock_ms: 1,
    };
    encode_record(&mut bytes, &header, body);
    bytes[8] = kind;
    let crc = crc32fast::hash(&bytes[8..]);
    bytes[4..8].copy_from_slice(&crc.to_le_bytes());
    finish_crcs(&mut bytes, lsn);
    bytes
}

#[track_caller]
fn assert_needs_newer<T>(result: Result<T, impl Display>) {
    let text = result.err().expect("it is refused").to_string();
    assert!(text.ends_with(NEEDS_NEWER), "{text}");
}

/// Gives the file these bytes, and checks that neither a start nor a salvage changes them.
#[track_caller]
fn assert_refused_and_kept(root: &Path, path: &Path, bytes: &[u8]) {
    std::fs::write(path, bytes).unwrap();
    assert_needs_newer(
        Store::open(root, config()).inspect_err(|error| assert_eq!(error.damage(), None, "{error}")),
    );
    assert_needs_newer(Salvage::examine(root, 1, RecordsAfterGap::LeaveOut));
    assert!(std::fs::read(path).unwrap() == bytes);
}

#[test]
fn a_later_record_stops_a_start_a_salvage_and_a_repair() {
    for later in LATER {
        let (root, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let store = open(root.path());
        let (lsn, shard) = (set(&store, "k", "known"), store.shard_id());
        // So the later record is below the durable watermark, where a bad one counts as damage.
        let filler = record((1, b"\x91\x92\x06\xc4\x01k"), lsn);
        store.append_received(lsn, &filler).unwrap();
        store.log().sync().unwrap();
        drop(store);
        holdfast_test_support::files::copy(&root.path().join("wal"), other.path());
        let (path, record) = (files(&root.path().join("wal"), ".wal").remove(0), record(later, lsn));
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[offset_of(lsn, Lsn::ZERO) as usize..][..record.len()].copy_from_slice(&record);
        assert_refused_and_kept(root.path(), &path, &bytes);
        repair_log(root.path(), Extent::WholeLog, &mut MemberLog::open(other.path(), shard).unwrap()).ok();
        assert!(std::fs::read(&path).unwrap() == bytes);
    }
}

#[test]
fn a_replica_logs_no_later_record_and_a_standby_skips_none() {
    let root = tempfile::tempdir().unwrap();
    let (store, slot) = (open(root.path()), SlotId::from_key(b"k"));
    let end = set(&store, "k", "known");
    for later in LATER {
        let mut bytes = record(later, end);
        assert_needs_newer(
            store
                .append_received(end, &bytes)
                .inspect_err(|it| assert!(matches!(it, ReceiveError::Newer(..)))),
        );
        bytes[RECORD_HEADER_SIZE - 1] ^= 1;
        assert!(matches!(store.append_received(end, &bytes), Err(ReceiveError::Append(_))), "that is damage");
        assert_eq!((store.log().end().lsn, store.slots().key_count()), (end, 1));
    }
    // A migration applies records with the same function.
    for (_, body) in &LATER[..3] {
        let (mut batch, mut scratch) = (Vec::new(), Scratch::for_import());
        Step::Apply.push(&mut batch, slot.number(), &[body]);
        let mut data = store.lock(&[slot], 1, &mut scratch);
        assert_needs_newer(steps::apply(&mut data, &batch, None).inspect_err(|it| assert!(it.is_newer())));
        assert!(changes_keys(body) && !data.has_changes());
        data.commit().unwrap();
    }
}

#[test]
fn a_later_snapshot_stops_a_start_and_a_salvage_with_or_without_the_index() {
    // In the only chunk: its version, flags, kind and format of values, and the type of its value.
    for at in [4, 5, 8, 9, 96 + 5] {
        let root = tempfile::tempdir().unwrap();
        let store = open(root.path());
        set(&store, "k", "known");
        store.checkpoint().unwrap();
        drop(store);
        let path = files(&root.path().join("images"), ".img").remove(0);
        let mut bytes = std::fs::read(&path).unwrap();
        let start = bytes.windows(4).position(|it| it == b"HFSI").unwrap();
        let chunk = &mut bytes[start..];
        chunk[at] |= 0x40;
        for (checked, crc_at) in [(96..chunk.len(), 88), (0..92, 92)] {
            let crc = crc32fast::hash(&chunk[checked]);
            chunk[crc_at..][..4].copy_from_slice(&crc.to_le_bytes());
        }
        assert_refused_and_kept(root.path(), &path, &bytes);
        assert_needs_newer(crate::checkpoint::manifest::verify(
            &crate::data_dir::DataDir::open_read_only(root.path()).unwrap(),
        ));
        std::fs::remove_dir_all(root.path().join("state")).unwrap();
        assert_refused_and_kept(root.path(), &path, &bytes);
    }
}
