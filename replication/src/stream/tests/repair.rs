//! Repairs damage in one member's log with bytes from another member, over real sockets. If no member has the
//! bytes, the replica that needs them gets a full copy.

use std::fs;
use std::os::unix::fs::FileExt;

use holdfast_cluster::registry::change::Change;
use holdfast_ids::ClusterId;
use holdfast_raft::offline::OfflineGroup;
use holdfast_storage::data_dir::DataDir;
use holdfast_storage::log::Log;
use holdfast_storage::store::Damage;

use super::*;
use crate::repair::answer::answer;
use crate::repair::at_start::open_store;
use crate::repair::question::LogDescription;

pub(super) fn flip_in_sealed(log: &Log, segment: usize) -> (std::path::PathBuf, Vec<u8>) {
    let path = log.sealed_segments()[segment].path.clone();
    let whole = fs::read(&path).unwrap();
    let file = fs::File::options().write(true).open(&path).unwrap();
    file.write_all_at(&[whole[4096 + 3000] ^ 1], 4096 + 3000).unwrap();
    (path, whole)
}

impl Node {
    fn set_other_members(&self, others: &[&Node]) {
        self.book.learn(others.iter().map(|other| &other.record));
        self.byte_source.set_others(others.iter().map(|other| other.id).collect());
    }

    /// A full pass of the scrub, as the server's housekeeping does it.
    async fn scrub(&self) {
        let (store, byte_source) = (self.store.clone(), self.byte_source.clone());
        let pass = move || while !store.scrub(1 << 20, &mut byte_source.blocking()).1 {};
        platform::spawn_blocking(pass).await.unwrap();
    }
}

async fn pair() -> (Node, Node) {
    let (mut master, mut replica) = (node(1, 1 << 30).await, node(2, 1 << 30).await);
    master.becomes_master(1).await;
    master.fill(0..2000);
    replica.follows(&master, 1).await;
    replica.catches_up_with(&master).await;
    // Sync, so that full segments are sealed now rather than later by the log's threads.
    master.store.log().sync().unwrap();
    replica.store.log().sync().unwrap();
    assert!(
        master.store.log().sealed_segments().len() > 3 && replica.store.log().sealed_segments().len() > 3
    );
    (master, replica)
}

#[tokio::test(flavor = "current_thread")]
async fn damage_is_repaired_with_another_members_bytes() {
    let (master, replica) = pair().await;
    for (damaged, whole) in [(&replica, &master), (&master, &replica)] {
        let (path, bytes) = flip_in_sealed(damaged.store.log(), 1);
        damaged.scrub().await;
        assert_eq!(damaged.store.scrub_stats().repaired, 0, "there is no member to ask yet");
        damaged.set_other_members(&[whole]);
        damaged.scrub().await;
        let stats = damaged.store.scrub_stats();
        assert_eq!((stats.repaired, stats.unrepaired), (1, 0), "{stats:?}");
        assert!(fs::read(path).unwrap() == bytes);
    }
}

#[tokio::test(flavor = "current_thread")]
async fn members_are_asked_until_one_has_the_bytes() {
    let (master, replica) = pair().await;
    let stranger = node(3, 1 << 30).await;
    let gone = node(4, 1 << 30).await;
    flip_in_sealed(replica.store.log(), 2);
    replica.set_other_members(&[&gone, &stranger, &master]);
    drop(gone);
    replica.scrub().await;
    assert_eq!(replica.store.scrub_stats().repaired, 1);
}

#[tokio::test(flavor = "current_thread")]
async fn bytes_that_are_damaged_at_both_members_stay_damaged() {
    let (master, replica) = pair().await;
    let (path, _) = flip_in_sealed(replica.store.log(), 1);
    flip_in_sealed(master.store.log(), 1);
    let damaged = fs::read(&path).unwrap();
    replica.set_other_members(&[&master]);
    replica.scrub().await;
    let stats = replica.store.scrub_stats();
    assert_eq!((stats.repaired, stats.unrepaired), (0, 1), "{stats:?}");
    assert!(fs::read(&path).unwrap() == damaged);
}

#[tokio::test(flavor = "current_thread")]
async fn log_bytes_of_another_shard_or_beyond_the_common_point_are_refused() {
    let (mut master, replica) = pair().await;
    let same = replica.end();
    // From here on the master's log has another history.
    drop(replica.actions);
    master.becomes_master(2).await;
    master.fill(0..100);
    let of = |shard, from| {
        answer(&master.store, None, replica_question(&replica.store, shard, from))
            .map(|mut all| all.remove(0))
    };
    assert!(of(ShardId([1; 20]), Lsn::ZERO).is_err());
    let Ok(Message::LogBytes { at: 0, bytes }) = of(SHARD, Lsn::ZERO) else {
        panic!("the beginning is the same")
    };
    assert!(!bytes.is_empty());
    assert!(of(SHARD, same).is_err(), "the other epoch's records");
    let as_master = |epoch, from| {
        answer(&master.store, Some(Epoch(epoch)), replica_question(&replica.store, SHARD, from))
    };
    assert!(as_master(1, same).is_err(), "of the same epoch both may have acknowledged something");
    let replaced = Message::OtherHistory { epoch: 2, same: same.0 };
    assert_eq!(as_master(2, same).ok(), Some(vec![replaced]));
    // The last record before that point is sent, and nothing after it.
    let mut last = Vec::new();
    let mut at = Lsn::ZERO;
    while at < same {
        last.clear();
        let from = at;
        at = master.store.log().read_chunk(at, 0, &mut last).unwrap();
        if at == same {
            let Ok(Message::LogBytes { bytes, .. }) = of(SHARD, from) else { panic!("it is the same") };
            assert_eq!(bytes, last);
        }
    }
}

#[tokio::test(flavor = "current_thread")]
async fn only_a_master_with_a_lease_says_that_a_log_has_another_history() {
    let (mut master, replica) = pair().await;
    let same = replica.end();
    master.becomes_master(2).await;
    let question = replica_question(&replica.store, SHARD, same).encode().unwrap();
    for (lease_until_ms, is_sure) in [(0, false), (u64::MAX, true)] {
        master.status.set_lease_until(lease_until_ms);
        let mut connection = replica.raw_connection_to(&master).await;
        connection.writer.send(&question).await.unwrap();
        let answer = next(&mut connection).await.unwrap();
        assert_eq!(matches!(answer, Message::OtherHistory { .. }), is_sure, "{answer:?}");
    }
}

fn replica_question(store: &Store, shard: ShardId, from: Lsn) -> Message<'static> {
    let LogDescription { span, .. } = LogDescription::of(store);
    Message::AskLog {
        shard: shard.0.to_vec(),
        history: span.history.iter().map(|(epoch, lsn)| (epoch.0, lsn.0)).collect(),
        first_lsn: span.first_lsn.0,
        end_epoch: span.end.epoch.0,
        end_lsn: span.end.lsn.0,
        from: from.0,
    }
}

fn copy_files(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_files(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// Opens the data of `node` in `root` as a start does, with a registry that has `other` as its replica.
fn start_again(root: &Path, node: NodeRecord, other: NodeRecord) -> Arc<Store> {
    let mut registry = Registry::default();
    let (id, replica) = (node.id, other.id);
    let other = NodeRecord { shard: ShardId([1; 20]), ..other };
    for change in [
        Change::Found { cluster: ClusterId([5; 20]), node },
        Change::AddNode { node: other, epoch: Epoch::ZERO, claims: vec![] },
        Change::Replicate { node: replica, master: id, node_is_empty: true },
    ] {
        registry.apply(&change).into_result().unwrap();
    }
    let directory = DataDir::open_offline(root).unwrap();
    directory.set_in_group().unwrap();
    let mut group = OfflineGroup::open(&directory.metadata(), directory.boot()).unwrap();
    group.begin_group(id, &registry).unwrap();
    drop((group, directory));
    let config = StoreConfig { load_threads: 1, ..StoreConfig::default() };
    let alone = Store::open(root, config.clone()).unwrap_err();
    assert_eq!(alone.damage(), Some(Damage::Log), "{alone}");
    open_store(root, &config, &"secret".into(), &Default::default(), &|_| ()).unwrap().0
}

#[tokio::test(flavor = "current_thread")]
async fn a_replica_does_not_wait_for_log_that_its_master_has_released() {
    let (master, replica) = pair().await;
    master.store.log().release_below(master.end()).unwrap();
    let question = || replica_question(&replica.store, SHARD, Lsn::ZERO);
    assert!(
        answer(&master.store, None, question()).is_err(),
        "a replica may lack what others have acknowledged"
    );
    let released = Message::OtherHistory { epoch: 1, same: 0 };
    assert_eq!(answer(&master.store, Some(Epoch(1)), question()).ok(), Some(vec![released]));
}

#[tokio::test(flavor = "current_thread")]
async fn a_replaced_master_gives_up_a_damaged_end_of_its_log_that_no_member_has() {
    let (mut old, mut new) = (node(1, 1 << 30).await, node(2, 1 << 30).await);
    old.becomes_master(1).await;
    old.fill(0..50);
    new.follows(&old, 1).await;
    new.catches_up_with(&old).await;
    let same = old.end();
    new.run_action(RoleAction::Fence { shard: SHARD, epoch: Epoch(2) }).await;
    old.fill(50..100);
    // Sync, so that bad bytes there count as damage and not as a torn tail.
    old.store.log().sync().unwrap();
    new.becomes_master(2).await;
    new.status.set_lease_until(u64::MAX);
    let root = tempfile::tempdir().unwrap();
    copy_files(old._directory.path(), root.path());
    let segment = fs::read_dir(root.path().join("wal")).unwrap().map(|entry| entry.unwrap().path());
    let segment = segment.filter(|path| path.extension().is_some_and(|end| end == "wal")).min().unwrap();
    let damaged = same.advance(old.end().since(same) / 2);
    let file = fs::File::options().write(true).open(segment).unwrap();
    file.write_all_at(&[0xff; 8], 4096 + damaged.0).unwrap();
    let (path, records) = (root.path().to_owned(), (old.record.clone(), new.record.clone()));
    let started = platform::spawn_blocking(move || start_again(&path, records.0, records.1));
    let store = platform::within_ms(30_000, started).await.expect("it does not wait for the bytes").unwrap();
    assert!((same..=damaged).contains(&store.log().end().lsn));
    assert!(!store.directory().is_log_complete(), "it must not lead before it has followed the new master");
    let has = |key: &[u8]| {
        store
            .slots()
            .with(SlotId::from_key(key), |slot| slot.keyspace(DatabaseId::ZERO).get(key, 1).is_some())
    };
    assert!(has(b"key0") && has(b"key49") && !has(b"key99"));
}

#[tokio::test(flavor = "current_thread")]
async fn log_that_a_replica_needs_is_repaired_from_another_replica() {
    let (mut master, mut late) = (node(1, 1 << 30).await, node(3, 1 << 30).await);
    let mut replica = node(2, 1 << 30).await;
    master.becomes_master(1).await;
    master.fill(0..2000);
    replica.follows(&master, 1).await;
    replica.catches_up_with(&master).await;
    let (path, bytes) = flip_in_sealed(master.store.log(), 1);
    master.set_other_members(&[&replica]);
    late.follows(&master, 1).await;
    late.catches_up_with(&master).await;
    assert!(fs::read(path).unwrap() == bytes, "repaired");
    assert_eq!(late.store.log().first_lsn(), Lsn::ZERO, "no full copy was needed");
    assert_eq!(master.store.scrub_stats().repaired, 1);
}

#[tokio::test(flavor = "current_thread")]
async fn a_replica_gets_a_full_copy_if_the_damaged_log_cannot_be_repaired() {
    let (mut master, mut late) = (node(1, 1 << 30).await, node(3, 1 << 30).await);
    master.becomes_master(1).await;
    master.fill(0..2000);
    flip_in_sealed(master.store.log(), 1);
    late.follows(&master, 1).await;
    late.catches_up_with(&master).await;
    assert!(late.store.log().first_lsn() > Lsn::ZERO, "it was copied");
    assert_eq!(master.store.scrub_stats().repaired, 0);
}
