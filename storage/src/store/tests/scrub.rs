//! Tests of the scrub of a whole store: it replaces damaged slot snapshots from memory and repairs segments
//! with another member's bytes, and it reports what could not be repaired.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_ids::{Lsn, SlotId};
use holdfast_test_support::files::flip;

use crate::mutation::{Expiry, Mutation};
use crate::repair::sources::no_source;
use crate::slots::Scratch;
use crate::store::testing::{self, set};
use crate::store::*;

fn config() -> StoreConfig {
    StoreConfig { retain_bytes: 1 << 30, ..testing::with_segments(64 << 10, 1) }
}

fn open(path: &Path) -> Arc<Store> {
    Store::open(path, config()).unwrap().0
}

fn fill(store: &Store, round: u32) {
    for number in 0..300u32 {
        let end = set(store, &format!("key{number}"), &format!("{round}-{number}-").repeat(40));
        store.log().write_up_to(end).unwrap();
    }
    // Seals the full segments now; otherwise the log's thread would do it at some later time.
    store.log().sync().unwrap();
}

fn pass(store: &Store) {
    while !store.scrub(10_000, &mut no_source).1 {}
}

fn snapshot_file(store: &Store) -> PathBuf {
    let file = store.manifest().rows().rows.values().next().unwrap().file;
    crate::checkpoint::slot_snapshot_files::path_of(store.manifest().directory(), file)
}

#[test]
fn a_large_snapshot_is_read_in_several_steps() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let mut scratch = Scratch::default();
    let mut slots = store.lock(&[SlotId::from_key(b"{a}")], 1, &mut scratch);
    for number in 0..8 {
        let mut value = vec![0; 1 << 20];
        fastrand::Rng::with_seed(number).fill(&mut value);
        let key = format!("{{a}}{number}").into_bytes().into();
        slots.mutate(&Mutation::SetString { key, value: value.into(), expiry: Expiry::Clear }).unwrap();
    }
    slots.commit().unwrap();
    store.checkpoint().unwrap();
    let snapshot = store.manifest().rows().rows.values().map(|row| row.length).max().unwrap();
    assert!(snapshot > 8 << 20);
    let (mut most, mut is_done) = (0, false);
    while !is_done {
        let bytes;
        (bytes, is_done) = store.scrub(10_000, &mut no_source);
        most = most.max(bytes);
    }
    assert!(most < snapshot / 2, "{most} of {snapshot} bytes in one step");
    let stats = store.scrub_stats();
    assert!(stats.pass_bytes >= snapshot && stats.found == 0, "{stats:?}");
}

#[test]
fn the_scrub_reads_a_valid_store_completely_and_finds_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    fill(&store, 1);
    store.checkpoint().unwrap();
    fill(&store, 2);
    pass(&store);
    let stats = store.scrub_stats();
    let sealed: u64 = store.log().sealed_segments().iter().map(|one| one.end_lsn.since(one.first_lsn)).sum();
    let snapshots: u64 = store.manifest().rows().rows.values().map(|row| row.length).sum();
    assert!(sealed > 0 && snapshots > 0);
    assert!(stats.pass_bytes >= sealed + snapshots, "{stats:?}");
    assert_eq!((stats.passes, stats.found, stats.unrepaired), (1, 0, 0));
}

#[test]
fn a_snapshot_damaged_anywhere_is_replaced_from_memory() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path());
    fill(&store, 1);
    store.checkpoint().unwrap();
    let digest = store.digest();
    let length = fs::metadata(snapshot_file(&store)).unwrap().len();
    // Flips a byte in the file's header, in the first chunk's header, in its body, and at the end of the last
    // chunk.
    for (times, offset) in [3, 64 + 10, 64 + 150, length - 1].into_iter().enumerate() {
        let damaged = snapshot_file(&store);
        flip(&damaged, offset.min(fs::metadata(&damaged).unwrap().len() - 1));
        pass(&store);
        let stats = store.scrub_stats();
        assert!(stats.found > 0, "flip {times}: {stats:?}");
        assert_eq!((stats.repaired, stats.unrepaired), (stats.found, 0), "flip {times}");
        assert!(stats.last_damage.contains(".img"), "{stats:?}");
        assert!(!damaged.exists(), "the damaged file was not removed");
        pass(&store);
        assert_eq!(store.scrub_stats().found, stats.found, "flip {times}: damage was found after the repair");
        drop(store);
        store = open(dir.path());
        assert_eq!(store.digest(), digest, "flip {times}");
    }
}

#[test]
fn without_the_scrub_a_damaged_snapshot_keeps_the_node_from_starting() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    fill(&store, 1);
    store.checkpoint().unwrap();
    flip(&snapshot_file(&store), 64 + 150);
    drop(store);
    assert!(Store::open(dir.path(), config()).is_err());
}

#[test]
fn a_damaged_segment_is_counted_and_repaired_when_another_member_has_it() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    fill(&store, 1);
    let segment = store.log().sealed_segments()[0].clone();
    let whole = fs::read(&segment.path).unwrap();
    flip(&segment.path, 4096 + 300);
    pass(&store);
    let stats = store.scrub_stats();
    assert_eq!((stats.found, stats.repaired, stats.unrepaired), (1, 0, 1), "{stats:?}");
    let mut from = |range: std::ops::Range<Lsn>| {
        let at = |lsn: Lsn| (4096 + lsn.since(segment.first_lsn)) as usize;
        Ok(whole[at(range.start)..at(range.end)].to_vec())
    };
    while !store.scrub(10_000, &mut from).1 {}
    let stats = store.scrub_stats();
    assert_eq!((stats.repaired, stats.unrepaired), (1, 0), "{stats:?}");
    assert_eq!(fs::read(&segment.path).unwrap()[4096..], whole[4096..]);
    assert_eq!(store.quarantine_count().unwrap(), 1);
}
