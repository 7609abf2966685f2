//! What the slots hold after the log was truncated.

use super::*;

#[test]
fn a_truncation_removes_later_changes_unless_a_snapshot_has_them() {
    let temp = tempfile::tempdir().unwrap();
    let store = open(temp.path());
    store.log().start_epoch(Epoch(1), store.node_id(), 1).unwrap();
    set(&store, "kept", "1");
    store.log().write_up_to(store.log().end().lsn).unwrap();
    let (at, digest) = (store.log().end().lsn, store.digest());
    set(&store, "kept", "2");
    set(&store, "taken back", "3");
    let reply_period = store.log().positions().reply_period();
    assert!(store.can_truncate_at(at));
    let reloads = store.slots().reloads();
    let kept = store.truncate_at(at).unwrap();
    assert!(store.slots().were_reloaded_since(reloads));
    assert!(kept.is_dir() && store.log().positions().reply_period() > reply_period);
    assert_eq!((store.digest(), store.log().end().lsn), (digest, at));
    set(&store, "kept", "4");
    store.checkpoint().unwrap();
    // A checkpoint may run between `can_truncate_at` and `truncate_at`, so `truncate_at` has to check again.
    let (digest, end) = (store.digest(), store.log().end().lsn);
    assert!(matches!(store.truncate_at(at), Err(RebuildError::Snapshotted { .. })));
    assert!(matches!(store.truncate_at(end.advance(1)), Err(RebuildError::PastEnd(_))));
    assert_eq!((store.digest(), store.log().end().lsn), (digest, end), "a refused truncation changed data");
}

#[test]
fn a_truncation_loads_only_the_slots_that_it_changes_from_snapshot_and_log() {
    let temp = tempfile::tempdir().unwrap();
    let store = open(temp.path());
    for key in ["{cut}imaged", "spared"] {
        set(&store, key, "1");
    }
    store.checkpoint().unwrap();
    set(&store, "{cut}logged", "2");
    let (at, digest) = (set(&store, "logged elsewhere", "3"), store.digest());
    set(&store, "{cut}imaged", "taken back");
    set(&store, "new", "taken back");
    // Neither slot snapshots nor records have a key's frequency, so loading the key would reset it.
    let spared = SlotId::from_key(b"spared");
    store.slots().with(spared, |slot| slot.keyspace(DatabaseId::ZERO).set_frequency(b"spared", 200));
    store.truncate_at(at).unwrap();
    assert_eq!((store.digest(), store.slots().key_count()), (digest, 4));
    let frequency =
        store.slots().with(spared, |slot| slot.keyspace(DatabaseId::ZERO).frequency(b"spared", 1));
    assert!(frequency > Some(100), "a slot was loaded again although the truncation did not change it");
    assert_eq!(store.checkpoint().unwrap().slots, 2);
    drop(store);
    assert_eq!(open(temp.path()).digest(), digest);
}

#[test]
fn a_scan_that_skips_empty_slots_waits_for_the_deletions_that_are_still_in_the_log() {
    let temp = tempfile::tempdir().unwrap();
    let (store, mut scratch) = (open(temp.path()), Scratch::default());
    let (at, id) = (set(&store, "key", "1"), SlotId::from_key(b"key"));
    let first_slot = || {
        let mut scratch = Scratch::default();
        let data = store.lock(&[], 1, &mut scratch);
        (data.next_slot_with_keys(0), data.commit().unwrap())
    };
    let mut data = store.lock(&[id], 1, &mut scratch);
    data.flush_slot(id).unwrap();
    data.count_memory([id].into_iter());
    assert_eq!(first_slot(), (Some(id), Lsn::ZERO), "a deletion showed before its command had ended");
    let deleted = data.commit().unwrap();
    assert_eq!(first_slot(), (None, deleted));
    store.truncate_at(at).unwrap();
    assert_eq!(first_slot(), (Some(id), at));
}

#[test]
fn giving_up_one_record_reads_little_of_a_long_log() {
    let read_bytes = || -> u64 {
        let counts = std::fs::read_to_string("/proc/thread-self/io").unwrap();
        counts.lines().find_map(|line| line.strip_prefix("rchar: ")?.parse().ok()).unwrap()
    };
    let temp = tempfile::tempdir().unwrap();
    let mut config = StoreConfig { load_threads: 1, ..StoreConfig::default() };
    config.log.segment_size = 1 << 20;
    let (store, value) = (Store::open(temp.path(), config).unwrap().0, "v".repeat(1000));
    for number in 0..40_000 {
        let end = set(&store, &format!("{{{}}}{number}", number % 500), &value);
        store.log().write_up_to(end).unwrap();
    }
    let (at, digest) = (store.log().end().lsn, store.digest());
    set(&store, "{7}", "taken back");
    let before = read_bytes();
    store.truncate_at(at).unwrap();
    let read = read_bytes() - before;
    assert!(read < at.0 / 20, "{read} of {at} bytes were read");
    assert_eq!(store.digest(), digest);
}
