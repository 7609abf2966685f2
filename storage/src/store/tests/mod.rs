//! Tests of stores, partly with a master and a replica: full copies, also interrupted ones, and the barrier
//! that stops commands when a node loses its slots.

mod later_version;
mod long_command;
mod long_read;
mod scrub;
mod shared_scratch;
mod truncation;
mod whole_value;

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use holdfast_ids::{CommitLimit, DatabaseId, Epoch, Lsn, ShardId, SlotId, SlotSequence};
use holdfast_test_support::wait::wait_until;

use super::checkpoint_source::Source;
use super::testing::{config, open, set};
use super::*;
use crate::checkpoint::pass::{PassError, SlotSource};
use crate::checkpoint::receive::SlotSnapshotReceiver;
use crate::checkpoint::slot_snapshot_format::{ChunkHeader, Compression, SlotSnapshotBuilder};
use crate::data_dir::DataDir;
use crate::log::AppendError;
use crate::log::tests::record_of;
use crate::mutation::{DeleteReason, Expiry, Mutation, SmallList};
use crate::platform::files::faults::{self, Operation};
use crate::slots::{MigrationPhase, Refusal, Scratch, Slot, Slots};

fn snapshots(store: &Store) -> Vec<Vec<u8>> {
    let mut builder = SlotSnapshotBuilder::new(Compression::Lz4);
    let mut chunks = Vec::new();
    for slot in SlotId::all() {
        if store.slots().with(slot, |slot| slot.sequence() == SlotSequence::ZERO) {
            continue;
        }
        let keep = &mut |piece: Vec<u8>| {
            chunks.extend(split_chunks(&piece));
            true
        };
        store.send_snapshot(slot, &mut builder, keep).unwrap();
    }
    chunks
}

fn split_chunks(mut piece: &[u8]) -> Vec<Vec<u8>> {
    let mut chunks = Vec::new();
    while !piece.is_empty() {
        let length = ChunkHeader::decode(piece).unwrap().chunk_length() as usize;
        chunks.push(piece[..length].to_vec());
        piece = &piece[length..];
    }
    chunks
}

/// Fills the master and copies all slot snapshots to the replica, durably. The replica still lacks the log
/// after the snapshots.
fn copied(master: &Store, replica: &Store) -> Lsn {
    let (start, mut receiver) = received(master, replica);
    replica.finish_snapshots(&mut receiver).unwrap();
    start
}

/// As [`copied`], but the slot snapshots are not durable yet.
fn received(master: &Store, replica: &Store) -> (Lsn, SlotSnapshotReceiver) {
    for number in 0..500 {
        set(master, &format!("key{number}"), &format!("value{number}"));
    }
    master.log().write_up_to(master.log().end().lsn).unwrap();
    let start = master.log().positions().written_lsn();
    replica
        .restart_as_empty_member(replica.node_id(), master.shard_id(), start, master.log().epoch_history())
        .unwrap();
    let mut receiver = replica.snapshot_receiver();
    // Writes more than the full copy's starting point covers: these values are in some of the slot snapshots,
    // and also in the log after that point.
    for number in 0..50 {
        set(master, &format!("key{number}"), "newer");
    }
    for chunk in snapshots(master) {
        replica.receive_snapshot(&mut receiver, &chunk).unwrap();
    }
    (start, receiver)
}

#[test]
fn a_full_copy_and_the_log_after_it_give_the_masters_data_also_after_a_restart() {
    let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (master, replica) = (open(one.path()), open(two.path()));
    set(&replica, "foreign", "goes away");
    let start = copied(&master, &replica);
    set(&master, "last", "word");
    master.log().write_up_to(master.log().end().lsn).unwrap();
    let mut bytes = Vec::new();
    let end = master.log().read_chunk(start, 1 << 20, &mut bytes).unwrap();
    assert_eq!(end, master.log().end().lsn);
    replica.append_received(start, &bytes).unwrap();
    assert!(!replica.is_complete());
    assert!(matches!(replica.checkpoint(), Err(PassError::Incomplete)));
    replica.log().sync().unwrap();
    replica.mark_complete().unwrap();
    assert_eq!(replica.digest(), master.digest());
    assert!(replica.slots().key_count() == master.slots().key_count());
    drop(replica);
    let replica = open(two.path());
    assert!(replica.is_complete());
    assert_eq!((replica.digest(), replica.log().end().lsn), (master.digest(), end));
    replica.checkpoint().unwrap();
    drop(replica);
    assert_eq!(open(two.path()).digest(), master.digest());
}

/// Fills a slot with 8 MB, in values of 64 KiB that cannot be compressed.
fn fill_a_slot(store: &Store) {
    (0..128).for_each(|number| fill_key(store, number));
}

fn fill_key(store: &Store, number: u64) {
    let mut rng = fastrand::Rng::with_seed(number);
    let value: String = (0..64 << 10).map(|_| rng.alphanumeric()).collect();
    set(store, &format!("{{a}}{number}"), &value);
    store.log().write_up_to(store.log().end().lsn).unwrap();
}

#[test]
fn a_large_slots_snapshot_is_sent_in_pieces_and_begins_anew_when_the_slot_is_emptied() {
    let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (master, replica) = (open(one.path()), open(two.path()));
    let slot = SlotId::from_key(b"{a}");
    fill_a_slot(&master);
    let start = master.log().end().lsn;
    replica
        .restart_as_empty_member(replica.node_id(), master.shard_id(), start, master.log().epoch_history())
        .unwrap();
    let mut receiver = replica.snapshot_receiver();
    let (mut pieces, mut largest) = (0, 0);
    let mut builder = SlotSnapshotBuilder::new(Compression::Lz4);
    let take = &mut |piece: Vec<u8>| {
        for chunk in split_chunks(&piece) {
            replica.receive_snapshot(&mut receiver, &chunk).unwrap();
        }
        (pieces, largest) = (pieces + 1, piece.len().max(largest));
        if pieces == 3 {
            let mut scratch = Scratch::default();
            let mut slots = master.lock(&[slot], 1, &mut scratch);
            slots.flush_slot(slot).unwrap();
            slots.commit().unwrap();
            fill_a_slot(&master);
            set(&master, "{a}newer", "value");
        }
        true
    };
    master.send_snapshot(slot, &mut builder, take).unwrap();
    assert!(pieces > 8 && largest <= 2 << 20, "{pieces} pieces of up to {largest} bytes");
    assert_eq!(replica.slot_digest(slot), master.slot_digest(slot));
    replica.finish_snapshots(&mut receiver).unwrap();
    let refuse = &mut |_| false;
    assert!(matches!(master.send_snapshot(slot, &mut builder, refuse), Err(SendSlotSnapshotError::Unwanted)));
}

#[test]
fn a_copy_interrupted_by_a_crash_is_discarded_at_the_next_start() {
    let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (master, replica) = (open(one.path()), open(two.path()));
    copied(&master, &replica);
    assert!(replica.slots().key_count() > 0);
    drop(replica);
    let replica = open(two.path());
    assert!(!replica.is_complete());
    assert_eq!((replica.slots().key_count(), replica.log().end().lsn), (0, Lsn::ZERO));
    assert_eq!(replica.shard_id(), master.shard_id());
}

#[test]
fn a_node_that_becomes_master_with_an_unfinished_copy_keeps_its_data_after_a_restart() {
    for are_snapshots_durable in [false, true] {
        let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (master, replica) = (open(one.path()), open(two.path()));
        let (_, mut receiver) = received(&master, &replica);
        if are_snapshots_durable {
            replica.finish_snapshots(&mut receiver).unwrap();
        }
        drop(receiver);
        replica.keep_unfinished_copy().unwrap();
        replica.log().start_epoch(Epoch(7), replica.node_id(), 1).unwrap();
        set(&replica, "key1", "of the new master");
        replica.log().write_up_to(replica.log().end().lsn).unwrap();
        let (digest, keys) = (replica.digest(), replica.slots().key_count());
        drop(replica);
        let replica = open(two.path());
        assert!(replica.is_complete() && keys == 500);
        assert_eq!((replica.digest(), replica.slots().key_count()), (digest, keys));
    }
}

#[test]
fn a_snapshot_of_another_shard_or_a_damaged_one_is_refused() {
    let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (master, replica) = (open(one.path()), open(two.path()));
    set(&master, "key", "value");
    let mut chunk = snapshots(&master).remove(0);
    let mut receiver = replica.snapshot_receiver();
    assert!(matches!(replica.receive_snapshot(&mut receiver, &chunk), Err(CopyError::Foreign { .. })));
    replica.restart_as_empty_member(replica.node_id(), master.shard_id(), Lsn::ZERO, Vec::new()).unwrap();
    let last = chunk.len() - 1;
    chunk[last] ^= 1;
    assert!(matches!(replica.receive_snapshot(&mut receiver, &chunk), Err(CopyError::Receive(_))));
    chunk[last] ^= 1;
    assert!(replica.receive_snapshot(&mut receiver, &chunk).unwrap().last);
}

#[test]
fn snapshots_hold_only_changes_that_the_replicas_have() {
    let temp = tempfile::tempdir().unwrap();
    let store = open(temp.path());
    let positions = store.log().positions();
    set(&store, "key", "on the replicas");
    store.checkpoint().unwrap();
    let (committed, snapshots) = (store.log().end().lsn, store.manifest().rows().rows);
    positions.set_commit_limit(CommitLimit::Written { others: committed });
    set(&store, "key", "only here");
    std::thread::scope(|scope| {
        let checkpoint = scope.spawn(|| store.checkpoint());
        wait_until("the checkpoint has begun", || store.checkpoint_stats().running);
        // During this time the checkpoint must not write slot snapshots.
        std::thread::sleep(Duration::from_millis(50));
        assert_eq!(store.manifest().rows().rows, snapshots, "the checkpoint did not wait for the replicas");
        positions.set_commit_limit(CommitLimit::default());
        assert_eq!(checkpoint.join().unwrap().unwrap().covered_lsn, store.log().end().lsn);
    });
    positions.set_commit_limit(CommitLimit::Written { others: committed });
    let snapshots = store.manifest().rows().rows;
    set(&store, "key", "a failover takes this back");
    std::thread::scope(|scope| {
        let checkpoint = scope.spawn(|| store.checkpoint());
        wait_until("the checkpoint has begun", || store.checkpoint_stats().running);
        positions.drop_waiting_replies();
        positions.set_commit_limit(CommitLimit::default());
        assert!(matches!(checkpoint.join().unwrap(), Err(PassError::MasterChanges)));
    });
    assert!(!store.has_checkpoint_failed(), "a failover is no failure of this node");
    assert_eq!(store.manifest().rows().rows, snapshots);
}

#[test]
fn a_log_that_ends_below_what_snapshots_hold_is_refused() {
    let temp = tempfile::tempdir().unwrap();
    let store = open(temp.path());
    set(&store, "key", "old");
    store.log().sync().unwrap();
    let segment = crate::log::tests::newest_segment(store.log().directory());
    let old = std::fs::read(&segment).unwrap();
    set(&store, "key", "new");
    store.checkpoint().unwrap();
    drop(store);
    let new = std::fs::read(&segment).unwrap();
    // The old segment stands for a restored backup, or for a disk that lost data that it had synced.
    std::fs::write(&segment, old).unwrap();
    let error = Store::open(temp.path(), config()).unwrap_err();
    assert!(matches!(error, StoreError::LogEndsEarly { .. }), "{error}");
    std::fs::write(&segment, new).unwrap();
    assert_eq!(open(temp.path()).slots().key_count(), 1);
}

#[test]
fn truncated_tails_do_not_fill_the_disk() {
    let temp = tempfile::tempdir().unwrap();
    let store = open(temp.path());
    let mut kept = Vec::new();
    for number in 0..4 {
        let at = store.log().end().lsn;
        set(&store, &format!("{number}"), "cut");
        kept.push(store.truncate_at(at).unwrap());
        // The oldest is found by its timestamp, which has a resolution of some milliseconds.
        std::thread::sleep(Duration::from_millis(5));
    }
    assert_eq!(store.quarantine_count().unwrap(), 1, "wal-retain-size is 0 here");
    assert!(kept[3].exists());
}

#[test]
fn when_the_slots_are_closed_every_admitted_command_is_in_the_log() {
    let temp = tempfile::tempdir().unwrap();
    let store = open(temp.path());
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for thread in 0..3 {
            let (store, stop) = (&store, &stop);
            scope.spawn(move || {
                let mut scratch = Scratch::default();
                for number in 0.. {
                    if stop.load(Ordering::Relaxed) {
                        return;
                    }
                    let key = format!("{thread}:{number}");
                    let mut slots = store.lock(&[SlotId::from_key(key.as_bytes())], 1, &mut scratch);
                    if slots.may_change() {
                        let (key, value) = (key.as_bytes().into(), b"value".as_slice().into());
                        slots.mutate(&Mutation::SetString { key, value, expiry: Expiry::Clear }).unwrap();
                    }
                    slots.commit().unwrap();
                }
            });
        }
        while store.log().end().lsn == Lsn::ZERO {
            std::thread::yield_now();
        }
        for _ in 0..30 {
            store.slots().close_to_commands();
            let end = store.log().end().lsn;
            for _ in 0..1000 {
                std::hint::spin_loop();
            }
            assert_eq!(store.log().end().lsn, end, "a record was appended while the slots were closed");
            store.slots().open_to_commands();
        }
        stop.store(true, Ordering::Relaxed);
    });
}

/// Only its master's log may change a replica's slots, even if the code that runs commands lets one through
/// by mistake.
#[test]
fn closed_slots_refuse_changes_by_commands() {
    let temp = tempfile::tempdir().unwrap();
    let store = open(temp.path());
    set(&store, "key", "value");
    store.slots().close_to_commands();
    let (digest, end) = (store.digest(), store.log().end());
    let (id, mut scratch) = (SlotId::from_key(b"key"), Scratch::default());
    let mut slots = store.lock(&[id], 1, &mut scratch);
    let delete = Mutation::Delete { key: b"key".as_slice().into(), reason: DeleteReason::Command };
    assert_eq!(slots.mutate(&delete), Err(Refusal::Closed));
    assert_eq!(slots.flush_slot(id), Err(Refusal::Closed));
    assert!(slots.get(b"key").is_some() && !slots.has_changes());
    slots.commit().unwrap();
    assert_eq!((store.digest(), store.log().end()), (digest, end));
}

#[test]
fn a_directory_that_has_lost_its_log_is_refused_and_one_that_never_had_one_is_not() {
    let root = tempfile::tempdir().unwrap();
    // After a crash at the very first start there may be a header and no log.
    drop(DataDir::open_or_create(root.path(), None).unwrap());
    let wal = root.path().join("wal");
    let store = open(root.path());
    set(&store, "key", "value");
    drop(store);
    let away = root.path().join("wal.away");
    std::fs::rename(&wal, &away).unwrap();
    for _ in 0..2 {
        let refused = Store::open(root.path(), config()).map(|_| ()).unwrap_err();
        assert!(matches!(refused, StoreError::LogLost { .. }), "{refused}");
    }
    std::fs::remove_dir_all(&wal).ok();
    std::fs::rename(&away, &wal).unwrap();
    open(root.path());
}

#[test]
fn damaged_snapshots_of_an_unfinished_copy_do_not_matter() {
    for damage in [
        |path: &Path| std::fs::remove_file(path).unwrap(),
        |path: &Path| std::fs::write(path, [7u8; 5000]).unwrap(),
        |path: &Path| std::fs::write(path, b"").unwrap(),
    ] {
        let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (master, replica) = (open(one.path()), open(two.path()));
        copied(&master, &replica);
        let snapshots = replica.directory().snapshots();
        drop(replica);
        let file = std::fs::read_dir(snapshots).unwrap().next().unwrap().unwrap().path();
        damage(&file);
        let store = open(two.path());
        assert!(!store.is_complete() && store.slots().key_count() == 0);
        assert!(store.manifest().rows().rows.is_empty());
    }
}

#[test]
fn a_node_that_has_lost_some_snapshot_files_can_copy_everything() {
    for cut_at in [Some(70), None] {
        let root = tempfile::tempdir().unwrap();
        let store = open(root.path());
        for key in ["one", "other"] {
            set(&store, key, "value");
            store.checkpoint().unwrap();
        }
        let (snapshots, end) = (store.directory().snapshots(), store.log().end());
        drop(store);
        let newest = std::fs::read_dir(&snapshots).unwrap().map(|entry| entry.unwrap().path()).max().unwrap();
        match cut_at {
            Some(length) => {
                std::fs::File::options().write(true).open(newest).unwrap().set_len(length).unwrap()
            }
            None => std::fs::remove_file(newest).unwrap(),
        }
        // Until the copy begins, every start finds the loss.
        let open_damaged = || {
            let error = Store::open(root.path(), config()).unwrap_err();
            assert_eq!(error.damage(), Some(Damage::SlotSnapshots), "{error}");
            assert!(error.to_string().contains("snapshot of slot "), "{error}");
            Store::open_damaged(root.path(), config(), &error).unwrap().0
        };
        for _ in 0..2 {
            let store = open_damaged();
            assert!(store.is_damaged() && !store.is_complete());
            assert_eq!(store.log().end(), end, "the log says how far this node was");
        }

        // A file system that is not mounted looks like this. The node must not write a full copy to the empty
        // mount point.
        let away = root.path().join("images.away");
        std::fs::rename(&snapshots, &away).unwrap();
        let error = Store::open(root.path(), config()).unwrap_err();
        assert!(error.damage().is_none() && error.to_string().contains("mounted"), "{error}");
        std::fs::remove_dir(&snapshots).unwrap();
        std::fs::rename(&away, &snapshots).unwrap();

        let store = open_damaged();
        store.restart_as_empty_member(store.node_id(), store.shard_id(), Lsn(5000), Vec::new()).unwrap();
        store.finish_snapshots(&mut store.snapshot_receiver()).unwrap();
        store.mark_complete().unwrap();
        drop(store);
        assert!(open(root.path()).is_complete());
    }
}

#[test]
fn the_data_of_a_node_that_leaves_its_shard_are_kept_as_a_directory_of_their_own() {
    let root = tempfile::tempdir().unwrap();
    let store = open(root.path());
    set(&store, "imaged", "value");
    store.checkpoint().unwrap();
    set(&store, "logged", "value");
    store.log().write_up_to(store.log().end().lsn).unwrap();
    let digest = store.digest();
    for _ in 0..2 {
        store.leave_shard(store.node_id(), ShardId([7; 20])).unwrap();
        store.mark_complete().unwrap();
        assert_eq!(store.slots().key_count(), 0);
    }
    let quarantined = store.directory().quarantine_dir();
    drop(store);
    assert_eq!(
        std::fs::read_dir(&quarantined).unwrap().count(),
        1,
        "the second time there was nothing to keep"
    );
    assert_eq!(open(&quarantined.join("node")).digest(), digest);
}

#[test]
fn outdated_data_are_kept_until_a_copy_replaces_them_and_then_quarantined() {
    let root = tempfile::tempdir().unwrap();
    let store = open(root.path());
    set(&store, "key", "value");
    store.log().write_up_to(store.log().end().lsn).unwrap();
    let digest = store.digest();
    let recorded = store.directory().identity().incarnation.later(5);
    store.follow_later_start(recorded).unwrap();
    assert!(store.is_damaged() && store.directory().identity().incarnation > recorded);
    drop(store);
    let store = Store::open_outdated(root.path(), config()).unwrap().0;
    assert!(store.is_damaged() && !store.directory().is_log_complete());
    drop(store);
    assert_eq!(open(root.path()).digest(), digest, "they can be read without a cluster");
    let store = Store::open_outdated(root.path(), config()).unwrap().0;
    store.restart_as_empty_member(store.node_id(), store.shard_id(), Lsn(5000), Vec::new()).unwrap();
    store.finish_snapshots(&mut store.snapshot_receiver()).unwrap();
    store.mark_complete().unwrap();
    let kept = store.directory().quarantine_dir().join("node");
    drop(store);
    assert!(open(root.path()).is_complete());
    assert_eq!(open(&kept).digest(), digest);
}

#[test]
fn outdated_data_are_used_whole_or_not_at_all_when_the_index_is_lost() {
    for is_file_lost in [false, true] {
        let root = tempfile::tempdir().unwrap();
        let store = open(root.path());
        for key in ["one", "other"] {
            set(&store, key, "value");
            store.checkpoint().unwrap();
        }
        let (digest, directory) = (store.digest(), store.directory());
        let (state, snapshots) = (directory.state(), directory.snapshots());
        store.follow_later_start(holdfast_ids::Incarnation(directory.identity().incarnation.0 + 5)).unwrap();
        drop(store);
        std::fs::remove_dir_all(state).unwrap();
        if is_file_lost {
            std::fs::remove_file(crate::checkpoint::slot_snapshot_files::path_of(&snapshots, 2)).unwrap();
        }
        let store = Store::open_outdated(root.path(), config()).unwrap().0;
        assert_eq!(store.use_outdated().ok().map(|_| store.digest()), (!is_file_lost).then_some(digest));
    }
}

#[test]
fn a_node_whose_log_does_not_fit_its_snapshots_can_copy_everything() {
    let root = tempfile::tempdir().unwrap();
    let store = open(root.path());
    set(&store, "key", "value");
    let slot = SlotId::from_key(b"key").number();
    // The slot's next record would have the sequence 2.
    let end = store.log().append(&mut record_of(store.log().epoch(), slot, 7, 0, b"")).unwrap();
    store.log().write_up_to(end).unwrap();
    drop(store);
    let error = Store::open(root.path(), config()).unwrap_err();
    assert_eq!(error.damage(), Some(Damage::SlotSnapshots), "{error}");
    let store = Store::open_damaged(root.path(), config(), &error).unwrap().0;
    assert!(store.is_damaged() && store.log().end().lsn == end);
}

#[test]
fn no_checkpoint_is_due_while_a_masters_data_are_being_copied() {
    let root = tempfile::tempdir().unwrap();
    let store = Store::open(root.path(), StoreConfig { checkpoint_log_size: 1, ..config() }).unwrap().0;
    assert!(!store.checkpoint_is_due());
    store.restart_as_empty_member(store.node_id(), store.shard_id(), Lsn(5000), Vec::new()).unwrap();
    assert!(!store.checkpoint_is_due(), "a checkpoint is due that would fail");
    store.mark_complete().unwrap();
    assert!(store.checkpoint_is_due());
}

#[test]
fn a_checkpoint_is_due_when_the_log_is_half_as_long_as_all_snapshots() {
    let root = tempfile::tempdir().unwrap();
    let store = Store::open(root.path(), StoreConfig { checkpoint_log_size: 1, ..config() }).unwrap().0;
    fill_a_slot(&store);
    assert!(store.checkpoint_is_due());
    store.checkpoint().unwrap();
    let snapshots = store.manifest().snapshot_bytes();
    assert!(snapshots > 6 << 20, "{snapshots}");
    let (mut log, mut is_due) = (0, false);
    while !is_due {
        fill_key(&store, 0);
        log = store.checkpoint_stats().log_bytes_since;
        is_due = store.checkpoint_is_due();
    }
    assert!(
        log.abs_diff(snapshots / 2) < 128 << 10,
        "due after {log} bytes of log, with {snapshots} of slot snapshots"
    );
}

#[test]
fn a_checkpoint_does_not_rest_while_the_disk_is_full() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    set(&store, "key", "value");
    store.log().write_up_to(store.log().end().lsn).unwrap();
    let has_grown_too_much = || {
        let (growth, growth_max) = Source::new(&store).log_growth(Lsn::ZERO);
        growth > growth_max
    };
    assert!(!has_grown_too_much());
    faults::fail(directory.path(), Operation::Write, libc::ENOSPC);
    set(&store, "key", "newer");
    assert!(matches!(store.log().write_up_to(store.log().end().lsn), Err(AppendError::NoSpace)));
    assert!(has_grown_too_much(), "the pass must not rest, because only it can free log");
    faults::clear(directory.path());
}

#[test]
fn a_checkpoint_of_a_large_hash_is_of_one_moment_while_commands_change_it() {
    let temp = tempfile::tempdir().unwrap();
    let store = open(temp.path());
    let mut scratch = Scratch::default();
    let mut change = |number: u32| {
        let mut slots = store.lock(&[SlotId::from_key(b"hash")], 1, &mut scratch);
        let field = format!("field {}", number % 20_000).into_bytes();
        let pairs = vec![(field.into(), format!("value {number}").into_bytes().into())];
        slots
            .mutate(&Mutation::HashSet { key: b"hash".as_slice().into(), pairs: SmallList::of(pairs) })
            .unwrap();
        slots.commit().unwrap()
    };
    for number in 0..20_000 {
        change(number);
    }
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let report = store.checkpoint().unwrap();
            assert_eq!(report.keys, 1);
            done.store(true, Ordering::Relaxed);
        });
        let mut number = 20_000;
        while !done.load(Ordering::Relaxed) {
            store.log().write_up_to(change(number)).unwrap();
            number += 1;
        }
    });
    let digest = store.digest();
    drop(store);
    // The restart combines the slot snapshot and the log after it. A record that is in both, or in neither,
    // would change the digest.
    assert_eq!(open(temp.path()).digest(), digest);
}

const DATABASES: [DatabaseId; 2] = [DatabaseId::ZERO, DatabaseId(3)];

/// Compares the totals with what these slots hold. No other slot may hold anything.
fn check_totals(slots: &Slots, used: &[SlotId]) {
    // Read before the slots are visited, because a visit brings the totals up to date.
    let totals = DATABASES.map(|database| (slots.counts_of(database), slots.with_volatile_fields(database)));
    let bytes = slots.memory_bytes();
    let sum = |of: &dyn Fn(&Slot) -> usize| -> u64 {
        used.iter().map(|&id| slots.with(id, |slot| of(slot) as u64)).sum()
    };
    let held = DATABASES.map(|database| {
        let keys = sum(&|slot: &Slot| slot.visible_keys(database).len());
        let volatile = sum(&|slot: &Slot| slot.visible_keys(database).volatile_len());
        ((keys, volatile), sum(&|slot: &Slot| slot.visible_keys(database).with_volatile_fields()))
    });
    assert_eq!((totals, bytes), (held, sum(&Slot::memory_bytes)));
}

#[test]
fn the_totals_follow_changes_of_every_kind() {
    let temp = tempfile::tempdir().unwrap();
    let (store, mut scratch, mut rng) = (open(temp.path()), Scratch::default(), fastrand::Rng::with_seed(1));
    let mut used = [b"a", b"b"].map(|key| SlotId::from_key(key));
    used.sort_unstable();
    for _ in 0..400 {
        let mut slots = store.lock(&used, 1, &mut scratch);
        for _ in 0..rng.usize(1..4) {
            slots.select(DATABASES[rng.usize(..2)]);
            let (tag, number) = (["a", "b"][rng.usize(..2)], rng.u8(..4));
            let (text, hash) = (format!("{{{tag}}}text{number}"), format!("{{{tag}}}hash{number}"));
            let (text, hash) = (text.as_bytes().into(), hash.as_bytes().into());
            let (field, value) = (b"field".as_slice().into(), vec![b'v'; rng.usize(..2_000)].into());
            let (at_ms, reason) = (1 << 40, DeleteReason::Command);
            let mutation = match rng.u8(..12) {
                0..3 => Mutation::SetString { key: text, value, expiry: Expiry::Clear },
                3..5 => Mutation::SetString { key: text, value, expiry: Expiry::At(at_ms) },
                5..7 => Mutation::HashSet { key: hash, pairs: SmallList::one((field, value)) },
                7 => Mutation::FieldsExpireAt { key: hash, at_ms, fields: SmallList::one(field) },
                8 => Mutation::Delete { key: text, reason },
                9 => Mutation::Delete { key: hash, reason },
                10 => {
                    slots.flush_slot(used[0]).unwrap();
                    continue;
                }
                _ => {
                    slots.swap_databases(used[1], DATABASES[0], DATABASES[1]).unwrap();
                    continue;
                }
            };
            slots.mutate(&mutation).unwrap();
        }
        let held = used.iter().map(|&id| slots.visit(id, |keys| keys.len() as u64)).sum::<u64>();
        assert_eq!(slots.key_count(), held, "a command does not see its own changes");
        slots.commit().unwrap();
        check_totals(store.slots(), &used);
    }
    for state in [MigrationPhase::Arriving, MigrationPhase::None] {
        store.slots().set_migration_phase(used[0], state);
        check_totals(store.slots(), &used);
    }
    store.slots().clear();
    assert_eq!((store.slots().key_count(), store.slots().memory_bytes()), (0, 0));
}
