//! Which writes a master acknowledges while its in-sync set changes, and which changes it asks the metadata
//! group for. The test plays the replicas.

use holdfast_cluster::in_sync::evidence::{Blame, Verdict};
use holdfast_cluster::in_sync::keeper::InSyncChange;
use holdfast_cluster::in_sync::{LagLimits, MINIMUM_WAIT_MS};
use holdfast_cluster::registry::shard_config::ShardConfig;
use holdfast_ids::SlotSequence;
use holdfast_storage::slots::Slot;

use super::repair::flip_in_sealed;
use super::*;

const LAG_MAX_MS: u64 = 100;
/// A replica that has streamed for this time may join the set.
const STEADY_MS: u64 = 350;

fn limits(lag_max_ms: u64, away_max_ms: u64) -> LagLimits {
    LagLimits { lag_max_ms, away_max_ms, slow_wait_ms: 600_000, last_wait_ms: 600_000, replicas_min: 0 }
}

fn ids(numbers: &[u8]) -> BTreeSet<NodeId> {
    numbers.iter().map(|number| NodeId([*number; 20])).collect()
}

fn progress_at(written: Lsn) -> ReplicaProgress {
    ReplicaProgress { written, applied: written, ..ReplicaProgress::default() }
}

/// The shard config of the shard whose master is node 1.
fn shard_config(in_sync: &[u8], generation: u64) -> ShardConfig {
    let shard_config = ShardConfig::new(NodeId([1; 20]), Epoch(1));
    ShardConfig { in_sync: ids(in_sync), generation, ..shard_config }
}

/// Node 1 as master of epoch 1 with `write-ack in-sync`.
async fn master_of(replicas: &[u8], in_sync: &[u8]) -> Node {
    let mut master = node(1, 1 << 30).await;
    master.replicas.set_write_ack(WriteAck::InSync);
    master.replicas.set_members(ids(replicas), &shard_config(in_sync, 1));
    master.becomes_master(1).await;
    master
}

/// A master as from `master_of`, with some data, and node 2 as its in-sync replica. Both have the same data.
async fn master_and_replica() -> (Node, Node) {
    let master = master_of(&[2], &[1, 2]).await;
    let mut replica = node(2, 1 << 30).await;
    master.fill(0..10);
    replica.follows(&master, 1).await;
    replica.catches_up_with(&master).await;
    (master, replica)
}

impl Node {
    /// Plans the next change of the in-sync set, with evidence against every replica that is late.
    fn plan(&self, limits: &LagLimits) -> Option<InSyncChange> {
        self.plan_with(limits, Blame::Proven)
    }

    fn plan_with(&self, limits: &LagLimits, blame: Blame) -> Option<InSyncChange> {
        let verdict = Verdict { blame, ..Verdict::default() };
        self.replicas.plan_in_sync_change(limits, &ids(&[2, 3]).into_iter().map(|id| (id, verdict)).collect())
    }

    /// Writes a key and syncs it. Returns whether the write still waits.
    fn does_write_wait(&self) -> bool {
        self.set("key", "value");
        self.store.log().sync().unwrap();
        self.committed() < self.end()
    }

    fn committed(&self) -> Lsn {
        self.store.log().positions().committed_lsn()
    }

    fn durable(&self) -> Lsn {
        self.store.log().positions().durable_lsn()
    }

    async fn closes_for_reset(&self) {
        let (done, are_closed) = tokio::sync::oneshot::channel();
        self.actions.send(RoleAction::CloseSlots { done }).unwrap();
        are_closed.await.unwrap();
    }
}

#[tokio::test(flavor = "current_thread")]
async fn at_the_start_of_an_epoch_no_replica_that_lacks_acknowledged_writes_joins_the_set() {
    let mut master = master_of(&[2, 3], &[1, 2]).await;
    master.fill(0..10);
    master.becomes_master(2).await;
    // Replica 2 has everything and is not back yet. Replica 3 lacks the last writes, and connects first.
    let late = NodeId([3; 20]);
    let connection = master.replicas.begin_streaming(late, Lsn(200));
    platform::sleep_ms(STEADY_MS).await;
    assert_eq!(master.committed(), Lsn::ZERO, "2 is waited for");
    assert_eq!(master.plan(&limits(60_000, 60_000)), None);
    master.replicas.on_ack(late, connection, progress_at(master.end()));
    let wanted = master.plan(&limits(60_000, 60_000)).expect("it has caught up");
    assert_eq!((wanted.from, wanted.to), (ids(&[1, 2]), ids(&[1, 2, 3])));
}

#[tokio::test(flavor = "current_thread")]
async fn a_replica_is_not_late_while_it_gets_a_long_group_and_keeps_none_of_that_time_afterwards() {
    let (master, [fast, slow]) = (master_of(&[2, 3], &[1, 2, 3]).await, [2, 3].map(|it| NodeId([it; 20])));
    let connections = [fast, slow].map(|node| master.replicas.begin_streaming(node, master.end()));
    for is_long in [true, false] {
        master.fill(0..1000);
        master.replicas.on_ack(fast, connections[0], progress_at(master.end()));
        (0..100_000)
            .filter(|_| is_long)
            .for_each(|_| master.replicas.on_send_piece(slow, Lsn::ZERO..master.end()));
        platform::sleep_ms(2 * LAG_MAX_MS).await;
        assert_eq!(master.plan(&limits(LAG_MAX_MS, 60_000)).is_none(), is_long);
        master.replicas.on_ack(slow, connections[1], progress_at(master.end()));
    }
}

#[tokio::test(flavor = "current_thread")]
async fn the_only_replica_is_not_stalled_while_it_reports_pieces_of_a_long_group() {
    for reports_piece in [true, false] {
        let master = master_of(&[2], &[1, 2]).await;
        let replica = NodeId([2; 20]);
        let start = master.end();
        let connection = master.replicas.begin_streaming(replica, start);
        master.fill(0..10);
        let piece_end = start.advance(1 << 20);
        master.replicas.on_send(replica, piece_end);
        master.replicas.on_send_piece(replica, start..piece_end);
        master.replicas.on_heartbeat(replica, connection, if reports_piece { piece_end } else { Lsn::ZERO });
        master.plan(&LagLimits { slow_wait_ms: 50, ..limits(60_000, 60_000) });
        platform::sleep_ms(600).await;
        assert_eq!(master.replicas.delays()[0].stalled_ms == 0, reports_piece);
    }
}

#[tokio::test(flavor = "current_thread")]
async fn a_replica_is_not_idle_while_a_single_message_trickles_in() {
    let (mut master, mut replica) = (master_of(&[2], &[1, 2]).await, node(2, 1 << 30).await);
    master.record.address.bus_port = slow_proxy_to(&master, 50).await;
    replica.follows(&master, 1).await;
    replica.catches_up_with(&master).await;
    master.plan(&LagLimits { slow_wait_ms: 50, ..limits(60_000, 60_000) });
    master.set("large", &"x".repeat(200_000));
    let is_receiving = || master.replicas.delays().iter().any(|delay| delay.idle_ms < delay.stalled_ms);
    wait_until("the replica reports a part of the message", is_receiving).await;
}

#[tokio::test(flavor = "current_thread")]
async fn a_master_that_cannot_read_what_an_in_sync_replica_needs_reports_a_failed_disk() {
    let master = master_of(&[2], &[1, 2]).await;
    let mut replica = node(2, 1 << 30).await;
    master.fill(0..2000);
    flip_in_sealed(master.store.log(), 1);
    replica.follows(&master, 1).await;
    let disk_fails = || master.member.positions(platform::now_ms()).disk_fails;
    assert!(platform::within_ms(30_000, platform::wait_until(10, disk_fails)).await.is_some());
    platform::sleep_ms(500).await;
    assert!(
        replica.store.is_complete() && replica.store.log().first_lsn() == Lsn::ZERO,
        "it got a full copy"
    );
}

#[tokio::test(flavor = "current_thread")]
async fn an_impossible_acknowledgement_is_ignored_and_a_lower_one_replaces_a_higher_one() {
    let master = master_of(&[2], &[1, 2]).await;
    let replica = NodeId([2; 20]);
    master.fill(0..10);
    let connection = master.replicas.begin_streaming(replica, Lsn::ZERO);
    let impossible = ReplicaProgress { durable: master.end().advance(1), ..progress_at(master.end()) };
    master.replicas.on_ack(replica, connection, impossible);
    assert_eq!(master.committed(), Lsn::ZERO);
    master.replicas.on_ack(replica, connection, progress_at(master.end()));
    assert_eq!(master.committed(), master.end());
    master.replicas.on_ack(replica, connection, progress_at(Lsn(100)));
    assert_eq!(master.committed(), Lsn(100));
}

#[tokio::test(flavor = "current_thread")]
async fn acknowledgements_before_the_replica_truncated_its_log_are_ignored() {
    let master = master_of(&[2], &[1, 2]).await;
    let replica = NodeId([2; 20]);
    master.fill(0..10);
    let connection = master.replicas.begin_truncating(replica, Lsn(100));
    master.replicas.on_ack(replica, connection, progress_at(master.end()));
    assert!(master.committed() < master.end(), "that is the end of its old log");
    master.replicas.on_ack(replica, connection, progress_at(Lsn(100)));
    master.replicas.on_ack(replica, connection, progress_at(master.end()));
    assert_eq!(master.committed(), master.end());
}

#[tokio::test(flavor = "current_thread")]
async fn after_a_change_to_in_sync_nothing_is_acknowledged_before_the_shard_config_says_so() {
    let (master, _replica) = master_and_replica().await;
    let wanted = || master.plan(&limits(60_000, 60_000)).map(|wanted| wanted.write_ack);
    wait_until("the replica has everything", || master.committed() == master.end()).await;
    master.replicas.set_write_ack(WriteAck::Local);
    assert_eq!(wanted(), Some(Some(WriteAck::Local)), "any member may lead from then on");
    let shard_config = |write_ack, generation| ShardConfig { write_ack, ..shard_config(&[1, 2], generation) };
    master.replicas.set_members(ids(&[2]), &shard_config(WriteAck::Local, 2));
    assert_eq!(wanted(), None);
    master.replicas.set_write_ack(WriteAck::InSync);
    let before = master.committed();
    master.set("key", "waits");
    platform::sleep_ms(STEADY_MS).await;
    assert!(master.committed() <= before, "an election could still promote a member without it");
    assert_eq!(wanted(), Some(Some(WriteAck::InSync)));
    master.replicas.set_members(ids(&[2]), &shard_config(WriteAck::InSync, 3));
    wait_until("it is acknowledged", || master.committed() == master.end()).await;
}

#[tokio::test(flavor = "current_thread")]
async fn a_disconnected_replica_is_dropped_from_the_set_without_any_write() {
    let master = master_of(&[2], &[1, 2]).await;
    let replica = NodeId([2; 20]);
    let connection = master.replicas.begin_streaming(replica, master.end());
    master.replicas.on_ack(replica, connection, progress_at(master.end()));
    master.replicas.on_disconnect(replica, connection);
    assert_eq!(master.plan(&limits(60_000, 200)), None);
    wait_until("the set without it is asked for", || {
        master.plan(&limits(60_000, 200)).is_some_and(|wanted| wanted.to == ids(&[1]))
    })
    .await;
}

#[tokio::test(flavor = "current_thread")]
async fn a_write_does_not_wait_for_ever_for_a_replica_that_died_while_joining_the_set() {
    let master = master_of(&[2], &[1]).await;
    let replica = NodeId([2; 20]);
    let connection = master.replicas.begin_streaming(replica, master.end());
    master.replicas.on_ack(replica, connection, progress_at(master.end()));
    platform::sleep_ms(STEADY_MS).await;
    let wanted = master.plan(&limits(LAG_MAX_MS, 60_000)).expect("it has caught up");
    assert_eq!(wanted.to, ids(&[1, 2]));
    // The outcome of the change is not known, and the replica has disconnected.
    master.replicas.on_disconnect(replica, connection);
    master.set("key", "waits");
    platform::sleep_ms(2 * LAG_MAX_MS).await;
    assert!(master.committed() < master.end(), "it may be in the set");
    let wanted = master.plan(&limits(LAG_MAX_MS, 60_000)).expect("the same set again, so that it is known");
    assert_eq!((wanted.from, wanted.to), (ids(&[1]), ids(&[1])));
    master.replicas.set_members(ids(&[2]), &shard_config(&[1], 2));
    wait_until("the write is on the disk", || master.committed() == master.end()).await;
}

#[tokio::test(flavor = "current_thread")]
async fn a_master_asks_to_be_alone_in_sync_only_when_all_acknowledged_writes_are_on_its_disk() {
    let master = master_of(&[2], &[1, 2]).await;
    let replica = NodeId([2; 20]);
    let connection = master.replicas.begin_streaming(replica, master.end());
    master.fill(0..10);
    master.replicas.on_ack(replica, connection, progress_at(master.end()));
    let acknowledged = master.end();
    assert_eq!(master.committed(), acknowledged);
    assert!(master.durable() < acknowledged, "nothing was synced yet");
    master.replicas.on_disconnect(replica, connection);
    master.set("key", "waits");
    wait_until("it asks to be alone", || {
        let wanted = master.plan(&limits(LAG_MAX_MS, 60_000));
        assert!(
            wanted.is_none() || master.durable() >= acknowledged,
            "it would vouch for what a power cut takes"
        );
        wanted.is_some_and(|wanted| wanted.to == ids(&[1]))
    })
    .await;
}

#[tokio::test(flavor = "current_thread")]
async fn a_replica_that_dropped_its_data_is_untrusted_until_it_has_all_of_them_again() {
    let (mut master, mut replica) = (node(1, 1 << 30).await, node(2, 1 << 30).await);
    master.becomes_master(1).await;
    master.fill(0..100);
    replica.follows(&master, 1).await;
    replica.catches_up_with(&master).await;
    let is_trusted = |replica: &Node| replica.member.positions(platform::now_ms()).trusted;
    wait_until("it has everything", || is_trusted(&replica)).await;
    replica.run_action(RoleAction::Fence { shard: SHARD, epoch: Epoch(2) }).await;
    replica.store.restart_as_empty_member(replica.id, SHARD, Lsn::ZERO, Vec::new()).unwrap();
    // The store is marked complete like this when the master's log is streamed from its beginning.
    replica.store.mark_complete().unwrap();
    assert!(!is_trusted(&replica), "it could win an election with a part of the data");
    replica.follows(&master, 2).await;
    master.becomes_master(2).await;
    replica.catches_up_with(&master).await;
    wait_until("it has everything again", || is_trusted(&replica)).await;
}

#[tokio::test(flavor = "current_thread")]
async fn a_master_with_appendfsync_always_asks_its_replica_to_sync_each_chunk() {
    let (master, replica) = (master_of(&[2], &[1, 2]).await, node(2, 1 << 30).await);
    master.store.log().set_fsync_policy(FsyncPolicy::Always);
    master.book.learn([&master.record]);
    let mut connection = replica.raw_connection_to(&master).await;
    let follow = follow_with_empty_log(1, None);
    connection.writer.send(&follow.encode().unwrap()).await.unwrap();
    while !matches!(next(&mut connection).await.expect("the log"), Message::Chunk { .. }) {}
    assert_eq!(next(&mut connection).await, Some(Message::Sync { epoch: 1 }));
}

#[tokio::test(flavor = "current_thread")]
async fn a_member_that_an_election_fences_syncs_its_log_at_once() {
    let mut member = node(1, 1 << 30).await;
    let began_ms = platform::now_ms();
    for epoch in [1, 3, 5, 7] {
        member.becomes_master(epoch).await;
        member.fill(0..10);
        member.run_action(RoleAction::Fence { shard: SHARD, epoch: Epoch(epoch + 1) }).await;
        wait_until("its log is synced", || member.durable() == member.end()).await;
    }
    // Without an election the log is synced a second after the last sync.
    assert!(platform::now_ms() - began_ms < 2500);
}

#[tokio::test(flavor = "current_thread")]
async fn a_leaving_replica_is_dropped_as_soon_as_the_masters_disk_has_all_acknowledged_writes() {
    let (master, replica) = master_and_replica().await;
    let acknowledged = master.end();
    assert_eq!((master.committed(), master.plan(&limits(60_000, 60_000))), (acknowledged, None));
    replica.member.leave_requested.notify_waiters();
    wait_until("the master asks for the set without it", || {
        let wanted = master.plan(&limits(60_000, 60_000));
        assert!(wanted.is_none() || master.durable() >= acknowledged);
        wanted.is_some_and(|wanted| wanted.to == ids(&[1]))
    })
    .await;
}

#[tokio::test(flavor = "current_thread")]
async fn writes_held_for_a_handover_count_as_acknowledged() {
    let mut master = master_of(&[2], &[1, 2]).await;
    master.fill(0..10);
    assert!(master.replicas.acknowledged_lsn() < master.end(), "2 has nothing yet");
    master.run_action(RoleAction::Pause { epoch: Epoch(2) }).await;
    assert_eq!(master.replicas.acknowledged_lsn(), master.end());
}

#[tokio::test(flavor = "current_thread")]
async fn a_failed_reset_opens_no_slots_during_a_handover_or_an_election() {
    let mut master = node(1, 1 << 30).await;
    master.becomes_master(1).await;
    master.run_action(RoleAction::Pause { epoch: Epoch(2) }).await;
    let store = master.store.clone();
    let is_open = || store.slots().are_open_to_commands();
    master.actions.send(RoleAction::Reopen).unwrap();
    platform::sleep_ms(100).await;
    assert!(!is_open(), "another node may lead already");
    master.actions.send(RoleAction::Resume).unwrap();
    wait_until("the handover is over", is_open).await;
    store.slots().close_to_commands();
    master.actions.send(RoleAction::Reopen).unwrap();
    wait_until("the slots open again", is_open).await;
    master.run_action(RoleAction::Fence { shard: SHARD, epoch: Epoch(3) }).await;
    master.actions.send(RoleAction::Reopen).unwrap();
    platform::sleep_ms(100).await;
    assert!(!is_open(), "an election is under way");
}

#[tokio::test(flavor = "current_thread")]
async fn slots_stay_closed_during_a_reset_when_a_handover_ends_and_in_a_new_role() {
    let mut master = node(1, 1 << 30).await;
    master.becomes_master(1).await;
    master.run_action(RoleAction::Pause { epoch: Epoch(2) }).await;
    let store = master.store.clone();
    let is_open = || store.slots().are_open_to_commands();
    master.closes_for_reset().await;
    master.actions.send(RoleAction::Resume).unwrap();
    // Actions are carried out one after the other.
    master.becomes_master(3).await;
    assert!(!is_open(), "the reset would throw away what is written now");
    master.actions.send(RoleAction::Reopen).unwrap();
    wait_until("the reset has failed", is_open).await;
}

#[tokio::test(flavor = "current_thread")]
async fn a_reset_ends_a_handover_that_was_under_way() {
    let mut master = node(1, 1 << 30).await;
    master.becomes_master(1).await;
    master.run_action(RoleAction::Pause { epoch: Epoch(2) }).await;
    let (done, is_done) = tokio::sync::oneshot::channel();
    master.actions.send(RoleAction::Reset { node: master.id, shard: SHARD, done }).unwrap();
    is_done.await.unwrap().unwrap();
    assert!(!master.holds_writes.load(Ordering::Relaxed), "clients would wait for the end of the handover");
    master.becomes_master(1).await;
    let store = master.store.clone();
    let is_open = || store.slots().are_open_to_commands();
    assert!(is_open());
    master.closes_for_reset().await;
    master.actions.send(RoleAction::Reopen).unwrap();
    wait_until("the second reset has failed", is_open).await;
}

#[tokio::test(flavor = "current_thread")]
async fn a_reset_does_not_wait_for_a_checkpoint_that_waits_for_former_members() {
    let master = master_of(&[2], &[1, 2]).await;
    master.set("key", "node 2 does not have this");
    let store = master.store.clone();
    let checkpoint = tokio::task::spawn_blocking(move || store.checkpoint());
    wait_until("the checkpoint has begun", || master.store.checkpoint_stats().running).await;
    // During this time the checkpoint must not end, because it waits for node 2.
    platform::sleep_ms(100).await;
    let (done, is_done) = tokio::sync::oneshot::channel();
    master.actions.send(RoleAction::Reset { node: master.id, shard: SHARD, done }).unwrap();
    let reset = platform::within_ms(5000, is_done).await;
    assert!(matches!(reset, Some(Ok(Ok(())))), "{reset:?}");
    assert!(checkpoint.await.unwrap().is_err(), "its slot snapshots would be of data that are gone");
}

/// Holds a key's slot until the result is dropped. As in a node, the reader has a thread of its own:
/// otherwise all locks that the test takes meanwhile would count as taken under the slot's.
fn begin_long_read(store: &Arc<Store>, key: &[u8]) -> std::sync::mpsc::SyncSender<()> {
    let (store, slot) = (store.clone(), SlotId::from_key(key));
    let (reading, signals) = std::sync::mpsc::sync_channel(0);
    std::thread::spawn(move || {
        let mut scratch = Scratch::default();
        let _read = store.lock(&[slot], 1, &mut scratch);
        signals.iter().for_each(drop);
    });
    reading.send(()).expect("the reader has the slot");
    reading
}

/// Needs two threads: with one, a replica that blocked on the read would block the test too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_are_acknowledged_while_a_client_of_an_in_sync_replica_reads_for_long() {
    let (master, replica) = master_and_replica().await;
    let read = begin_long_read(&replica.store, b"key1");
    for value in ["new", "newer"] {
        master.set("key1", value);
        wait_until("the write is acknowledged", || master.committed() == master.end()).await;
    }
    let applied = || master.status.replicas().first().map(|replica| replica.applied_lsn);
    assert!(applied() < Some(master.end()), "WAIT would count a replica whose clients do not see the write");
    let reported = || replica.member.positions(platform::now_ms()).applied_lsn;
    assert!(reported() < master.end(), "the replica would take over while it cannot serve");
    drop(read);
    wait_until("the replica has applied it", || replica.store.digest() == master.store.digest()).await;
    wait_until("the master knows that", || applied() == Some(master.end())).await;
    assert_eq!(reported(), master.end());
}

#[tokio::test(flavor = "current_thread")]
async fn what_a_replica_still_receives_while_it_becomes_master_is_applied_before_it_serves() {
    let (master, mut replica) = master_and_replica().await;
    replica.run_action(RoleAction::Fence { shard: SHARD, epoch: Epoch(2) }).await;
    master.set("key1", "new");
    let (at, mut records) = (replica.end(), Vec::new());
    master.store.log().read_chunk(at, 1 << 20, &mut records).unwrap();
    // The connection to the master has ended. Another thread is still processing the last message.
    let (begun, begins) = std::sync::mpsc::channel();
    let (go_on, goes_on) = std::sync::mpsc::channel::<()>();
    let member = replica.member.clone();
    let work = std::thread::spawn(move || {
        member.run_for_master(Epoch(2), |store| {
            begun.send(()).unwrap();
            goes_on.recv().unwrap();
            store.append_received(at, &records)
        })
    });
    begins.recv().unwrap();
    replica
        .actions
        .send(RoleAction::Role {
            shard: SHARD,
            epoch: Epoch(3),
            role: Role::Master,
            tokens: Default::default(),
        })
        .unwrap();
    // By then the receiver has stopped, and raising the fence waits for that thread.
    platform::sleep_ms(200).await;
    let read = begin_long_read(&replica.store, b"key1");
    go_on.send(()).unwrap();
    work.join().unwrap().unwrap().unwrap();
    drop(read);
    platform::within_ms(TIMEOUT_MS, replica.done.recv()).await.expect("it leads").unwrap();
    assert_eq!(replica.store.digest(), master.store.digest());
}

#[tokio::test(flavor = "current_thread")]
async fn a_replica_that_could_not_apply_a_record_becomes_master_with_all_of_its_log() {
    let (master, mut replica) = master_and_replica().await;
    let read = begin_long_read(&replica.store, b"key1");
    master.set("key1", "new");
    master.set("key2", "new");
    wait_until("the replica's log has both", || replica.end() == master.end()).await;
    // The slot of the second key loses its data, so that the record does not fit.
    let lose = |slot: &mut Slot| slot.begin_load(SlotSequence::ZERO, Lsn::ZERO);
    replica.store.slots().with(SlotId::from_key(b"key2"), lose);
    replica
        .actions
        .send(RoleAction::Role {
            shard: SHARD,
            epoch: Epoch(2),
            role: Role::Master,
            tokens: Default::default(),
        })
        .unwrap();
    let is_following = || replica.member.positions(platform::now_ms()).stream_down_ms == 0;
    wait_until("it has stopped following", || !is_following()).await;
    drop(read);
    platform::within_ms(TIMEOUT_MS, replica.done.recv()).await.expect("it leads").unwrap();
    assert_eq!(replica.store.digest(), master.store.digest());
}

#[tokio::test(flavor = "current_thread")]
async fn a_replica_that_began_empty_is_too_stale_for_an_election_until_it_has_caught_up() {
    let (_master, replica) = master_and_replica().await;
    let down_ms = || replica.member.positions(platform::now_ms()).stream_down_ms;
    wait_until("it has caught up", || down_ms() == 0).await;
    let (directory, identity) = (replica.store.directory(), replica.store.directory().identity());
    directory.mark_log_incomplete().unwrap();
    assert_eq!(down_ms(), 0, "a log that may only lack its end");
    directory.reset_identity(identity.node, identity.shard).unwrap();
    assert_eq!(down_ms(), u64::MAX);
}

#[tokio::test(flavor = "current_thread")]
async fn a_master_that_has_lost_its_in_sync_replicas_waits_until_one_is_in_the_set_again() {
    let (master, replica) = (master_of(&[2, 3], &[1, 2]).await, NodeId([3; 20]));
    master.replicas.set_members(ids(&[2, 3]), &shard_config(&[1], 2));
    assert_eq!(master.plan(&limits(0, 0)), None);
    assert!(master.does_write_wait());
    let connection = master.replicas.begin_streaming(replica, master.end());
    master.replicas.on_ack(replica, connection, progress_at(master.end()));
    assert_eq!(master.plan(&limits(60_000, 60_000)).map(|change| change.to), Some(ids(&[1, 3])));
    assert!(master.committed() < master.end(), "no election could promote 3 yet");
    master.replicas.set_members(ids(&[2, 3]), &shard_config(&[1, 3], 3));
    assert_eq!(master.committed(), master.end());
}

#[tokio::test(flavor = "current_thread")]
async fn a_master_with_several_replicas_goes_on_alone_only_when_all_are_to_blame() {
    let master = master_of(&[2, 3], &[1]).await;
    master.plan_with(&LagLimits::default(), Blame::Unproven);
    assert!(master.does_write_wait());
    master.plan_with(&LagLimits::default(), Blame::Proven);
    assert!(!master.does_write_wait());
}

#[tokio::test(flavor = "current_thread")]
async fn min_replicas_to_write_holds_a_write_through_an_election_and_keeps_older_data_readable() {
    let (mut master, replica) = (master_of(&[2], &[1, 2]).await, NodeId([2; 20]));
    master.replicas.set_replicas_min(1);
    master.fill(0..10);
    let connection = master.replicas.begin_streaming(replica, master.end());
    master.replicas.on_ack(replica, connection, progress_at(master.end()));
    let acknowledged = master.end();
    assert!(master.does_write_wait());
    master.replicas.set_members(ids(&[2]), &shard_config(&[1], 2));
    assert!(master.does_write_wait() && master.store.log().positions().lacks_replicas());
    master.becomes_master(2).await;
    assert!(master.does_write_wait());
    assert_eq!(master.committed(), acknowledged);
    master.replicas.set_replicas_min(0);
    assert_eq!(master.committed(), master.end());
}

#[tokio::test(flavor = "current_thread")]
async fn a_write_that_has_waited_too_long_for_the_minimum_gets_no_reply_and_then_holds_up_nothing() {
    let master = master_of(&[2], &[1, 2]).await;
    master.replicas.set_replicas_min(1);
    master.replicas.set_members(ids(&[2]), &shard_config(&[1], 2));
    let positions = master.store.log().positions();
    assert!(master.does_write_wait());
    let (reply_period, history_version) = (positions.reply_period(), positions.history_version());
    for now_ms in [0, MINIMUM_WAIT_MS - 1] {
        master.replicas.end_overdue_wait_at(now_ms);
    }
    assert!(master.committed() < master.end() && positions.reply_period() == reply_period);
    master.replicas.end_overdue_wait_at(MINIMUM_WAIT_MS);
    assert!(master.committed() == master.end() && positions.reply_period() > reply_period);
    assert_eq!(positions.history_version(), history_version, "no record was taken back");
    assert!(master.does_write_wait(), "a later write is held again");
}

#[tokio::test(flavor = "current_thread")]
async fn a_new_master_drops_a_needed_replica_that_has_failed_so_that_its_data_can_be_read() {
    let master = master_of(&[2], &[1, 2]).await;
    master.replicas.set_replicas_min(1);
    master.store.log().sync().unwrap();
    let limits = LagLimits { replicas_min: 1, ..limits(LAG_MAX_MS, 60_000) };
    let began_ms = platform::now_ms();
    wait_until("the replica is dropped", || {
        master.plan(&limits).is_some_and(|change| change.to == ids(&[1]))
    })
    .await;
    assert!(platform::now_ms() - began_ms < MINIMUM_WAIT_MS);
}

#[tokio::test(flavor = "current_thread")]
async fn a_higher_min_replicas_to_write_does_not_release_writes_that_the_old_value_holds() {
    let master = master_of(&[2], &[1, 2]).await;
    master.replicas.set_replicas_min(1);
    assert!(master.does_write_wait());
    master.replicas.set_replicas_min(2);
    master.store.log().sync().unwrap();
    master.replicas.set_members(ids(&[2]), &shard_config(&[1], 2));
    assert!(master.committed() < master.end());
}

#[tokio::test(flavor = "current_thread")]
async fn a_higher_min_replicas_to_write_does_not_hold_writes_that_were_admitted_before() {
    let (master, replica) = (master_of(&[2, 3], &[1, 2]).await, NodeId([2; 20]));
    let connection = master.replicas.begin_streaming(replica, master.end());
    assert!(master.does_write_wait());
    master.replicas.set_replicas_min(2);
    assert!(master.does_write_wait(), "this request was running when the value changed");
    master.replicas.on_ack(replica, connection, progress_at(master.end()));
    assert_eq!(master.committed(), master.end());
    // While the set has two replicas, writes are admitted under the new value.
    master.replicas.set_members(ids(&[2, 3]), &shard_config(&[1, 2, 3], 2));
    master.fill(0..1);
    master.replicas.set_members(ids(&[2, 3]), &shard_config(&[1, 2], 3));
    master.replicas.on_ack(replica, connection, progress_at(master.end()));
    assert!(master.committed() < master.end());
    assert!(!master.replicas.is_successor_enough_for(master.end()), "a handover gives only one copy");
}

#[tokio::test(flavor = "current_thread")]
async fn only_a_client_with_an_uncommitted_request_waits_for_a_large_backlog() {
    let (master, replica) = (master_of(&[2], &[1, 2]).await, NodeId([2; 20]));
    let connection = master.replicas.begin_streaming(replica, master.end());
    master.fill(0..1);
    let first = master.end();
    assert!(!master.replicas.must_pipeline_wait(first));
    master.set("large", &"x".repeat(2 << 20));
    assert!(master.replicas.must_pipeline_wait(first));
    master.replicas.on_ack(replica, connection, progress_at(first));
    assert!(!master.replicas.must_pipeline_wait(first) && master.replicas.must_pipeline_wait(master.end()));
}

#[tokio::test(flavor = "current_thread")]
async fn a_replica_whose_log_is_marked_as_synced_counts_only_with_what_is_on_its_disk() {
    let (master, replica) = (master_of(&[2], &[1, 2]).await, NodeId([2; 20]));
    master.fill(0..10);
    let connection = master.replicas.begin_streaming(replica, master.end());
    let unsynced = ReplicaProgress { waits_for_sync: true, ..progress_at(master.end()) };
    master.replicas.on_ack(replica, connection, unsynced);
    assert_eq!(master.committed(), Lsn::ZERO);
    master.replicas.on_ack(replica, connection, ReplicaProgress { durable: master.end(), ..unsynced });
    assert_eq!(master.committed(), master.end());
}

#[tokio::test(flavor = "current_thread")]
async fn a_master_that_starts_alone_in_the_set_adds_only_a_replica_with_complete_data() {
    let (master, replica) = (master_of(&[2, 3], &[1]).await, NodeId([2; 20]));
    let connection = master.replicas.begin_copying(replica, master.end());
    master.fill(0..5);
    let middle = master.end();
    master.fill(5..10);
    master.store.log().sync().unwrap();
    for acked in [Lsn::ZERO, middle, master.end()] {
        assert_eq!(master.plan(&limits(60_000, 60_000)), None);
        master.replicas.on_ack(replica, connection, progress_at(acked));
    }
    assert!(master.committed() < middle);
    assert_eq!(master.plan(&limits(60_000, 60_000)).map(|change| change.to), Some(ids(&[1, 2])));
}

#[tokio::test(flavor = "current_thread")]
async fn a_replica_that_connects_again_has_applied_nothing_until_it_says_so() {
    let (master, _replica) = master_and_replica().await;
    master.replicas.begin_streaming(NodeId([2; 20]), master.end());
    assert_eq!(master.status.replicas()[0].applied_lsn, Lsn::ZERO, "WAIT would count it");
}
