//! Tests of commands that change more than one record can hold. Their records form a group, which a restart
//! or a replica applies as a whole or not at all.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use holdfast_ids::{DatabaseId, Lsn, SlotId};

use crate::log::{
    Cursor, FsyncPolicy, Log, LogConfig, RECORD_HEADER_SIZE, ReadError, RecordView, record_length,
    whole_records,
};
use crate::mutation::{Bin, Expiry, ListEnd, Mutation, SmallList};
use crate::platform::files::faults;
use crate::slots::{Scratch, Slots};
use crate::store::{Store, StoreConfig};
use crate::types::value_format;

const RECORD_SIZE: usize = 4 << 10;
const GROUP_SIZE: usize = 16 << 10;

fn open(path: &Path) -> Arc<Store> {
    let log = LogConfig {
        segment_size: 64 << 10,
        fsync: FsyncPolicy::No,
        record_size: RECORD_SIZE,
        group_size: GROUP_SIZE,
        ..LogConfig::default()
    };
    let config = StoreConfig { log, load_threads: 1, checkpoint_log_size: 0, retain_bytes: 0 };
    Store::open(path, config).unwrap().0
}

/// Runs a transaction that copies a set of 30 KB three times from one slot to another, and changes a third
/// slot.
fn copy_three_times(store: &Store) {
    let from: Bin<'_> = b"from".into();
    let members: Vec<String> = (0..1000).map(|number| format!("member number {number:012}")).collect();
    let members: SmallList<Bin<'_>> = members.iter().map(|member| member.as_bytes().into()).collect();
    let mut ids: Vec<SlotId> = ["from", "{to}", "other"].map(|key| SlotId::from_key(key.as_bytes())).into();
    ids.sort_unstable();
    let mut scratch = Scratch::default();
    let mut slots = store.lock(&ids, 1, &mut scratch);
    slots.mutate(&Mutation::SetAdd { key: from.clone(), members }).unwrap();
    slots.commit().unwrap();
    let mut slots = store.lock(&ids, 1, &mut scratch);
    let mut value = Vec::new();
    value_format::encode(slots.get(&from).unwrap(), &mut value);
    for number in 0..3 {
        let key = format!("{{to}}{number}").into_bytes().into();
        slots
            .mutate(&Mutation::Restore { key, value: value.clone().into(), expiry: Expiry::At(1 << 40) })
            .unwrap();
    }
    let other = Mutation::SetString { key: b"other".into(), value: b"x".into(), expiry: Expiry::Clear };
    slots.mutate(&other).unwrap();
    let end = slots.commit().unwrap();
    store.log().write_up_to(end).unwrap();
    assert_eq!(store.slots().key_count(), 5);
}

#[test]
fn a_command_longer_than_a_record_survives_a_restart_and_is_removed_completely_by_a_truncation() {
    let temp = tempfile::tempdir().unwrap();
    let store = open(temp.path());
    copy_three_times(&store);
    let (digest, end) = (store.digest(), store.log().end().lsn);
    let mut at = Lsn::ZERO;
    let mut lengths = Vec::new();
    while at < end {
        let mut bytes = Vec::new();
        at = store.log().read_records(at, 1, &mut bytes).unwrap();
        lengths.push(record_length(&bytes).unwrap());
    }
    assert!(lengths.len() > 25 && lengths.iter().all(|&length| length <= RECORD_SIZE), "{lengths:?}");
    drop(store);
    let store = open(temp.path());
    assert_eq!((store.digest(), store.log().end().lsn), (digest, end));
    drop(store);

    // Damages the last record, as a crash during its write would.
    let segment = std::fs::read_dir(temp.path().join("wal")).unwrap().map(|entry| entry.unwrap().path());
    let newest = segment.filter(|path| path.extension().is_some_and(|ending| ending == "wal")).max().unwrap();
    let first: u64 = newest.file_stem().unwrap().to_str().unwrap().parse().unwrap();
    let torn_at = 4096 + end.0 - first - 1;
    let file = std::fs::OpenOptions::new().write(true).open(&newest).unwrap();
    forget_watermarks(&newest);
    std::os::unix::fs::FileExt::write_all_at(&file, &[0xff], torn_at).unwrap();
    let store = open(temp.path());
    assert_eq!(store.slots().key_count(), 1, "a part of the transaction was applied");
}

#[test]
fn a_huge_element_takes_short_records_which_a_start_a_migration_and_the_tools_join() {
    let [temp, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (store, target, id) = (open(temp.path()), open(other.path()), SlotId::from_key(b"k"));
    let element = (0..3 * GROUP_SIZE).map(|at| (at % 251) as u8).collect();
    let push = Mutation::ListPush { key: b"k".into(), end: ListEnd::Left, values: SmallList::one(element) };
    let mut scratch = Scratch::default();
    let mut slots = store.lock(&[id], 1, &mut scratch);
    slots.select(DatabaseId(3));
    slots.mutate(&push).unwrap();
    let end = slots.commit().unwrap();
    store.log().write_up_to(end).unwrap();
    let (mut at, mut reader, mut read) =
        (Lsn::ZERO, crate::slots::writers::ChangeReader::default(), Vec::new());
    while at < end {
        let mut bytes = Vec::new();
        store.log().read_records(at, 1, &mut bytes).unwrap();
        let record = crate::log::view_checked_record(&bytes, at);
        at = record.end();
        assert!(
            record.bytes.len() <= RECORD_SIZE && (at == end || crate::migration::changes_keys(record.body))
        );
        read.extend(
            reader
                .read(&record)
                .unwrap()
                .mutations
                .iter()
                .map(|(database, it)| (database.0, format!("{it:?}"))),
        );
        let mut slots = target.lock(&[id], 1, &mut scratch);
        crate::migration::apply_body(&mut slots, id, record.body).unwrap();
        slots.commit().unwrap();
    }
    assert!(read == [(3, format!("{push:?}"))]);
    let digest = |store: &Store| store.slots().with(id, |slot| crate::standby::digest::of_slot(slot));
    let expected = digest(&store);
    drop(store);
    assert_eq!([digest(&target), digest(&open(temp.path()))], [expected; 2]);
}

/// Deletes the durable watermarks, which say that everything is durable. After a kill -9 they would not say
/// so.
fn forget_watermarks(segment: &Path) {
    let wal = segment.parent().unwrap();
    for entry in std::fs::read_dir(wal).unwrap() {
        let path = entry.unwrap().path();
        if path.is_file() {
            let file = std::fs::OpenOptions::new().write(true).open(path).unwrap();
            std::os::unix::fs::FileExt::write_all_at(&file, &[0; 1024], 512).unwrap();
        }
    }
}

#[test]
fn a_replica_applies_no_part_of_a_group_while_a_reader_has_one_of_its_slots_or_excludes_others() {
    let temp = tempfile::tempdir().unwrap();
    let store = open(temp.path());
    copy_three_times(&store);
    let (mut bytes, mut at) = (Vec::new(), Lsn::ZERO);
    while at < store.log().end().lsn {
        at = store.log().read_records(at, RECORD_SIZE, &mut bytes).unwrap();
    }
    let slots = Slots::default();
    let apply = |at: usize| slots.apply_group(&bytes[at..], Lsn(at as u64), Duration::ZERO).unwrap();
    let mut scratch = Scratch::default();
    let mut apply_while_others_are_excluded = |at| {
        let mut reader = slots.lock(&[], 1, store.log(), &mut scratch);
        reader.exclude_others();
        apply(at)
    };
    assert_eq!(apply_while_others_are_excluded(0), None);
    let at = apply(0).expect("the set is applied");
    assert_eq!(apply_while_others_are_excluded(at), None);
    for key in ["{to}", "other"] {
        assert_eq!(slots.with(SlotId::from_key(key.as_bytes()), |_| apply(at)), None, "{key}");
        assert_eq!(slots.key_count(), 1, "{key}");
    }
    assert_eq!(apply(at), Some(bytes.len() - at));
    let digest = |slots: &Slots, id| slots.with(id, |slot| slot.digest());
    assert!(SlotId::all().all(|id| digest(&slots, id) == store.slot_digest(id)));
}

/// A value that is built again is new, so its idle time shows whether it was moved.
#[test]
fn a_replica_moves_a_renamed_value_if_both_slots_stand_before_the_group_and_otherwise_builds_it() {
    #[derive(Clone, Copy, PartialEq, Debug)]
    enum Source {
        Ready,
        Copied,
        Ahead,
    }
    let keys = [&b"one"[..], b"another"];
    let mut ids = keys.map(SlotId::from_key);
    ids.sort_unstable();
    for ([from, to], count) in [(keys, 200), ([keys[1], keys[0]], 200), (keys, 3000)] {
        let temp = tempfile::tempdir().unwrap();
        let (store, mut scratch) = (open(temp.path()), Scratch::default());
        let push = |key: &'static [u8], count: usize| {
            let values = (0..count).map(|number| format!("element {number}").into_bytes().into()).collect();
            Mutation::ListPush { key: key.into(), end: ListEnd::Right, values }
        };
        let mut data = store.lock(&ids, 1, &mut scratch);
        data.mutate_all(&[push(from, count), push(to, 1)]).unwrap();
        let middle = data.commit().unwrap();
        let mut data = store.lock(&ids, 1, &mut scratch);
        data.mutate(&push(from, 1)).unwrap();
        data.rename(from, to).unwrap();
        data.mutate_all(&[push(from, 2), push(to, 3)]).unwrap();
        let end = data.commit().unwrap();
        store.log().write_up_to(end).unwrap();
        let (mut bytes, mut at) = (Vec::new(), Lsn::ZERO);
        while at < end {
            at = store.log().read_records(at, RECORD_SIZE, &mut bytes).unwrap();
        }
        for source in [Source::Ready, Source::Copied, Source::Ahead] {
            let (slots, id) = (Slots::default(), SlotId::from_key(from));
            let apply = |at: usize| {
                at + slots.apply_group(&bytes[at..], Lsn(at as u64), Duration::ZERO).unwrap().unwrap()
            };
            let mut at = 0;
            while slots.key_count() == 0 {
                at = apply(at);
            }
            // Only a value that is moved keeps its frequency.
            slots.with(id, |slot| slot.keyspace(DatabaseId::ZERO).set_frequency(from, 200));
            match source {
                Source::Ready => {}
                Source::Copied => drop(slots.with(id, |slot| slot.begin_copy())),
                Source::Ahead => {
                    let ahead = &mut |record: &RecordView<'_>| {
                        slots.apply_record(record).unwrap();
                        Ok::<_, ReadError>(())
                    };
                    store.log().for_each_record_of(&|slot| slot == id, middle..end, ahead).unwrap();
                }
            }
            while at < bytes.len() {
                at = apply(at);
            }
            assert!(
                ids.iter().all(|id| slots.with(*id, |slot| slot.digest()) == store.slot_digest(*id)),
                "{source:?}"
            );
            let frequency =
                slots.with(SlotId::from_key(to), |slot| slot.keyspace(DatabaseId::ZERO).frequency(to, 1));
            assert_eq!(frequency.unwrap() > 100, source != Source::Ahead, "{source:?}, {count}");
        }
    }
}

#[test]
fn a_group_longer_than_a_message_is_applied_when_all_pieces_have_arrived() {
    let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (master, replica) = (open(one.path()), open(two.path()));
    replica.restart_as_empty_member(replica.node_id(), master.shard_id(), Lsn::ZERO, Vec::new()).unwrap();
    copy_three_times(&master);
    let end = master.log().end().lsn;
    // In the first round the connection breaks within a group. In the second round the master begins again at
    // the replica's end.
    for stop_within in [true, false] {
        let (mut at, mut within, mut pieces) = (replica.log().end().lsn, false, 0);
        while at < end && !(stop_within && pieces == 3) {
            let mut bytes = Vec::new();
            let next = if within {
                master.log().read_records(at, RECORD_SIZE, &mut bytes).unwrap()
            } else {
                master.log().read_chunk(at, RECORD_SIZE, &mut bytes).unwrap()
            };
            assert!(bytes.len() <= GROUP_SIZE.max(2 * RECORD_SIZE) + RECORD_HEADER_SIZE);
            let before = replica.log().end().lsn;
            let taken = replica.append_received(at, &bytes).unwrap();
            within = !whole_records(&bytes).1;
            assert_eq!(taken, if within { before } else { next }, "the log has an incomplete group");
            assert_eq!(replica.may_take_long(), within);
            pieces += usize::from(within);
            at = next;
        }
        assert!(pieces >= 3);
    }
    assert_eq!((replica.log().end().lsn, replica.digest()), (end, master.digest()));
}

/// Renames the set of [`copy_three_times`] along these names in one transaction, and commits it unless it
/// `is_rolled_back`.
fn rename_along(store: &Store, names: &[&str], is_rolled_back: bool) {
    let (all, mut scratch) = (Vec::from_iter(SlotId::all()), Scratch::default());
    let mut data = store.lock(&all, 1, &mut scratch);
    names.windows(2).for_each(|pair| data.rename(pair[0].as_bytes(), pair[1].as_bytes()).unwrap());
    if is_rolled_back {
        store.roll_back(&mut data).unwrap();
    }
    data.commit().unwrap();
}

#[test]
fn a_replica_moves_a_value_that_one_long_group_renames_back_and_forth() {
    let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (master, replica) = (open(one.path()), open(two.path()));
    replica.restart_as_empty_member(replica.node_id(), master.shard_id(), Lsn::ZERO, Vec::new()).unwrap();
    replica.mark_complete().unwrap();
    let mut cursor = Cursor::new(Lsn::ZERO);
    let mut follow = || {
        let end = master.log().end().lsn;
        master.log().write_up_to(end).unwrap();
        while cursor.lsn() < end {
            let piece = cursor.read(master.log(), end, RECORD_SIZE).unwrap();
            replica.append_received(piece.first_lsn, piece.bytes).unwrap();
        }
        replica.apply_waiting().unwrap();
    };
    copy_three_times(&master);
    follow();
    replica.slots().with(SlotId::from_key(b"from"), |slot| {
        slot.keyspace(DatabaseId::ZERO).set_idle_seconds(b"from", 1000)
    });
    rename_along(&master, &["from", "a", "b", "from", "c", "a"], false);
    follow();
    let idle_s = replica
        .slots()
        .with(SlotId::from_key(b"a"), |slot| slot.keyspace(DatabaseId::ZERO).idle_seconds(b"a", 1));
    assert!(idle_s >= Some(1000) && replica.digest() == master.digest());
}

#[test]
fn long_groups_wait_in_order_for_a_full_disk_and_a_rollback_reads_them_meanwhile() {
    // Without `Write` the temporary files can still be written.
    for failing in [faults::Operation::Reserve, faults::Operation::Write] {
        let temp = tempfile::tempdir().unwrap();
        let store = open(temp.path());
        copy_three_times(&store);
        store.log().sync().unwrap();
        faults::fail(temp.path(), failing, libc::ENOSPC);
        for names in [&["other", "x"][..], &["from", "a", "b", "c"], &["x", "y"], &["c", "d"], &["y", "z"]] {
            rename_along(&store, names, false);
            store.log().write_up_to(store.log().end().lsn).ok();
        }
        assert!(store.log().is_writing_long_group());
        let digest = store.digest();
        rename_along(&store, &["d", "c", "z"], true);
        assert_eq!(store.digest(), digest);
        faults::clear(temp.path());
        store.log().close().unwrap();
        drop(store);
        assert_eq!(open(temp.path()).digest(), digest);
    }
}

#[test]
fn syncs_rotations_and_other_writes_leave_a_long_group_alone_while_it_is_written() {
    let temp = tempfile::tempdir().unwrap();
    let store = open(temp.path());
    store.log().set_fsync_policy(FsyncPolicy::Always);
    let set = |key: &[u8], length: usize| {
        let mut scratch = Scratch::default();
        let mut data = store.lock(&[SlotId::from_key(key)], 1, &mut scratch);
        data.mutate(&Mutation::SetString {
            key: key.into(),
            value: vec![7; length].into(),
            expiry: Expiry::Clear,
        })
        .unwrap();
        store.log().write_up_to(data.commit().unwrap()).unwrap();
    };
    let others: [&(dyn Fn() + Sync); 3] =
        [&|| set(b"short", 1), &|| _ = store.log().sync().unwrap(), &|| store.log().end_segment().unwrap()];
    for other in others {
        std::thread::scope(|scope| {
            let long = scope.spawn(|| (0..3).for_each(|_| set(b"long", 3 << 20)));
            while !long.is_finished() {
                other();
            }
        });
    }
    let digest = store.digest();
    store.log().close().unwrap();
    drop(store);
    assert_eq!(open(temp.path()).digest(), digest);
}

#[test]
fn a_start_reads_the_rest_of_a_long_group_a_second_time() {
    let (temp, mut scratch) = (tempfile::tempdir().unwrap(), Scratch::default());
    let store = open(temp.path());
    let mut data = store.lock(&[SlotId::from_key(b"key")], 1, &mut scratch);
    let value = b"not a power of two".repeat(300_000).into();
    data.mutate(&Mutation::SetString { key: b"key".into(), value, expiry: Expiry::Clear }).unwrap();
    store.log().write_up_to(data.commit().unwrap()).unwrap();
    let digest = store.digest();
    drop(store);
    assert_eq!(open(temp.path()).digest(), digest);
}

#[test]
#[ignore = "takes 5 GB of memory and 3 GB of disk: .ci/stress runs it"]
fn three_copies_of_360_mb_in_one_transaction_survive_a_restart_and_reach_a_replica() {
    let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let open = |path: &Path| Store::open(path, StoreConfig::default()).unwrap().0;
    let (master, replica) = (open(one.path()), open(two.path()));
    replica.restart_as_empty_member(replica.node_id(), master.shard_id(), Lsn::ZERO, Vec::new()).unwrap();
    let mut value = vec![1, 0];
    value.extend((0..360 << 20).map(|number: u32| number.wrapping_mul(0x9e37_79b9).to_le_bytes()[3]));
    let mut scratch = Scratch::default();
    let mut slots = master.lock(&[SlotId::from_key(b"{to}")], 1, &mut scratch);
    for number in 0..3 {
        let key = format!("{{to}}{number}").into_bytes().into();
        let value = value.as_slice().into();
        slots.mutate(&Mutation::Restore { key, value, expiry: Expiry::Clear }).unwrap();
    }
    let end = slots.commit().unwrap();
    drop(value);
    master.log().write_up_to(end).unwrap();
    assert!(end.0 > 1 << 30);
    let (mut at, mut within, mut bytes) = (Lsn::ZERO, false, Vec::new());
    while at < end {
        bytes.clear();
        let read = if within { Log::read_records } else { Log::read_chunk };
        let next = read(master.log(), at, 256 << 10, &mut bytes).unwrap();
        replica.append_received(at, &bytes).unwrap();
        within = !whole_records(&bytes).1;
        at = next;
    }
    replica.apply_waiting().unwrap();
    assert_eq!((replica.log().end().lsn, replica.digest()), (end, master.digest()));
    drop((replica, bytes, scratch));
    let digest = master.digest();
    drop(master);
    assert_eq!(open(one.path()).digest(), digest);
}
