//! Masters and replicas of one shard over real sockets on free ports of 127.0.0.1. The test sends the actions
//! in place of the cluster core.

mod in_sync;
mod repair;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_cluster::WriteAck;
use holdfast_cluster::gossip::view::View;
use holdfast_cluster::interface::actions::Role;
use holdfast_cluster::registry::Registry;
use holdfast_cluster::registry::change::{NodeAddress, NodeRecord};
use holdfast_cluster::registry::shard_config::ShardConfig;
use holdfast_ids::{DatabaseId, Epoch, Incarnation, Lsn, NodeId, ShardId, SlotId, Zone};
use holdfast_net::links::address_book::AddressBook;
use holdfast_net::links::connect::{BusConnection, connect};
use holdfast_net::links::{ConnectionEvent, Links, SharedIdentity};
use holdfast_net::platform::{self, TcpListener};
use holdfast_net::wire::frame::FrameKind;
use holdfast_net::wire::hello::Identity;
use holdfast_net::wire::log_stream::{CopyProgress, Message};
use holdfast_storage::log::{FsyncPolicy, LogConfig};
use holdfast_storage::mutation::{Expiry, Mutation};
use holdfast_storage::slots::Scratch;
use holdfast_storage::store::{Store, StoreConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;

use super::member::ShardMember;
use super::replicas::{ReplicaProgress, Replicas, ReplicationRole};
use super::role::{RoleAction, RoleDone};
use super::shard_stream::{ShardStream, StreamConfig};
use crate::repair::source::LogByteSource;
use crate::status::Status;
use crate::status::replication::LinkState;

const NODE_TIMEOUT_MS: u64 = 1000;
const SHARD: ShardId = ShardId([77; 20]);
/// How long a test waits for what must happen. Less than the minute that stands for "never" in these tests.
const TIMEOUT_MS: u64 = 50_000;

async fn wait_until(what: &str, is_so: impl Fn() -> bool) {
    let waiting = async {
        while !is_so() {
            platform::sleep_ms(5).await;
        }
    };
    platform::within_ms(TIMEOUT_MS, waiting).await.unwrap_or_else(|| panic!("not in time: {what}"));
}

/// Opens a store with small segments. `retain_bytes` of log are kept for replicas that are away.
fn store_at(path: &Path, retain_bytes: u64) -> Arc<Store> {
    let log = LogConfig {
        segment_size: 64 << 10,
        fsync: FsyncPolicy::No,
        spare_segments: 1,
        ..LogConfig::default()
    };
    Store::open(path, StoreConfig { log, load_threads: 1, checkpoint_log_size: 0, retain_bytes }).unwrap().0
}

struct Node {
    id: NodeId,
    record: NodeRecord,
    me: SharedIdentity,
    store: Arc<Store>,
    member: Arc<ShardMember>,
    status: Arc<Status>,
    book: AddressBook,
    replicas: Arc<Replicas>,
    byte_source: Arc<LogByteSource>,
    actions: mpsc::UnboundedSender<RoleAction>,
    done: mpsc::UnboundedReceiver<RoleDone>,
    /// Clients' writes are held for a handover.
    holds_writes: Arc<AtomicBool>,
    _links: Links,
    _directory: tempfile::TempDir,
}

async fn node(number: u8, retain_bytes: u64) -> Node {
    let directory = tempfile::tempdir().unwrap();
    let store = store_at(directory.path(), retain_bytes);
    let id = NodeId([number; 20]);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let bus_port = listener.local_addr().unwrap().port();
    let me = SharedIdentity::new(Identity::new(id, "secret"));
    let (to_events, mut events) = mpsc::channel(100);
    let links = Links::open(me.clone(), AddressBook::default(), vec![listener], to_events);
    let book = AddressBook::default();
    let status = Status::new(Arc::new(View::initial(id, &Arc::new(Registry::default()))));
    let config = StreamConfig {
        me: me.clone(),
        book: book.clone(),
        status: status.clone(),
        timeout_ms: NODE_TIMEOUT_MS,
        disk_timeout_ms: u64::MAX,
        data_port: 1,
    };
    let holds_writes = Arc::new(AtomicBool::default());
    let held = holds_writes.clone();
    let hold_writes = Arc::new(move |hold| held.store(hold, Ordering::Relaxed));
    let (stream, done) = ShardStream::start(store.clone(), config, hold_writes);
    let sender = stream.sender.clone();
    tokio::spawn(async move {
        while let Some(event) = events.recv().await {
            if let ConnectionEvent::Connected { connection, from, .. } = event {
                tokio::spawn(sender.clone().serve(*connection, from));
            }
        }
    });
    let address =
        NodeAddress { ip: "127.0.0.1".into(), hostname: String::new(), port: 1, bus_port, replica_set: None };
    let (zone, incarnation) = (Zone::default(), Incarnation(1));
    let record = NodeRecord { id, address, zone, shard: SHARD, incarnation, no_failover: false };
    Node {
        id,
        record,
        me,
        store,
        status,
        book,
        member: stream.member,
        replicas: stream.replicas,
        byte_source: stream.byte_source,
        actions: stream.actions,
        done,
        holds_writes,
        _links: links,
        _directory: directory,
    }
}

impl Node {
    async fn run_action(&mut self, action: RoleAction) {
        self.actions.send(action).unwrap();
        platform::within_ms(TIMEOUT_MS, self.done.recv()).await.expect("the action is carried out").unwrap();
    }

    async fn becomes_master(&mut self, epoch: u64) {
        self.run_action(RoleAction::Role {
            shard: SHARD,
            epoch: Epoch(epoch),
            role: Role::Master,
            tokens: Default::default(),
        })
        .await;
    }

    async fn follows(&mut self, master: &Node, epoch: u64) {
        self.book.learn([&master.record, &self.record]);
        master.book.learn([&master.record, &self.record]);
        let role = Role::Replica { master: master.id };
        self.run_action(RoleAction::Role {
            shard: SHARD,
            epoch: Epoch(epoch),
            role,
            tokens: Default::default(),
        })
        .await;
    }

    fn set(&self, key: &str, value: &str) {
        let mut scratch = Scratch::default();
        let mut slots = self.store.lock(&[SlotId::from_key(key.as_bytes())], 1, &mut scratch);
        assert!(slots.may_change(), "this node is not the master");
        let (key, value) = (key.as_bytes().into(), value.as_bytes().into());
        slots.mutate(&Mutation::SetString { key, value, expiry: Expiry::Clear }).unwrap();
        let lsn = slots.commit().unwrap();
        self.store.log().write_up_to(lsn).unwrap();
    }

    fn fill(&self, keys: std::ops::Range<u32>) {
        keys.for_each(|number| self.set(&format!("key{number}"), &format!("{number:0200}")));
    }

    fn end(&self) -> Lsn {
        self.store.log().end().lsn
    }

    fn link(&self) -> Option<LinkState> {
        self.status.master_link().map(|link| link.state)
    }

    /// Waits until this node has the master's data and the master knows it.
    async fn catches_up_with(&self, master: &Node) {
        wait_until("the replica catches up", || {
            let at_end = self.end() == master.end() && self.store.is_complete();
            let known = master
                .status
                .replicas()
                .iter()
                .any(|r| r.node == self.id && r.online && r.applied_lsn == master.end());
            at_end && known && self.link() == Some(LinkState::Streaming)
        })
        .await;
        assert_eq!(self.store.digest(), master.store.digest());
    }

    /// A connection to the master on which the test sends messages in this node's name.
    async fn raw_connection_to(&self, master: &Node) -> BusConnection {
        let identity = self.me.identity();
        let address = master.book.bus_of(master.id).unwrap();
        connect(&identity, address, FrameKind::LogStream, Some(master.id)).await.unwrap().0
    }
}

fn follow_with_empty_log(fence: u64, copy: Option<CopyProgress>) -> Message<'static> {
    let (shard, history) = (SHARD.0.to_vec(), Vec::new());
    Message::Follow { shard, history, first_lsn: 0, end_epoch: 0, end_lsn: 0, fence, copy, data_port: 1 }
}

async fn next(connection: &mut BusConnection) -> Option<Message<'static>> {
    let body =
        platform::within_ms(TIMEOUT_MS, connection.reader.next()).await.expect("a word in time").unwrap();
    // Leaked, so that the test can keep the message, which borrows from it.
    body.map(|body| Message::decode(body.to_vec().leak()).unwrap())
}

#[tokio::test(flavor = "current_thread")]
async fn a_replica_gets_earlier_and_later_writes() {
    let (mut master, mut replica) = (node(1, 1 << 30).await, node(2, 1 << 30).await);
    master.becomes_master(1).await;
    master.fill(0..200);
    replica.follows(&master, 1).await;
    replica.catches_up_with(&master).await;
    master.fill(100..300);
    replica.catches_up_with(&master).await;
    assert_eq!(replica.store.log().epoch().number(), Epoch(1));
}

/// Opens a port that forwards to the node. The node's answers come back at the given rate.
async fn slow_proxy_to(node: &Node, bytes_per_ms: usize) -> u16 {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (port, to) = (listener.local_addr().unwrap().port(), node.record.address.bus_port);
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let far = tokio::net::TcpStream::connect(("127.0.0.1", to)).await.unwrap();
            let ((mut near_in, mut near_out), (mut far_in, mut far_out)) =
                (near.into_split(), far.into_split());
            tokio::spawn(async move { tokio::io::copy(&mut near_in, &mut far_out).await });
            tokio::spawn(async move {
                let mut bytes = vec![0; 50 * bytes_per_ms];
                while let Ok(count @ 1..) = far_in.read(&mut bytes).await {
                    platform::sleep_ms((count / bytes_per_ms) as u64).await;
                    if near_out.write_all(&bytes[..count]).await.is_err() {
                        return;
                    }
                }
            });
        }
    });
    port
}

#[tokio::test(flavor = "current_thread")]
async fn a_record_that_takes_longer_than_the_node_timeout_to_send_arrives() {
    let (mut master, mut replica) = (node(1, 1 << 30).await, node(2, 1 << 30).await);
    master.becomes_master(1).await;
    master.record.address.bus_port = slow_proxy_to(&master, 1000).await;
    replica.follows(&master, 1).await;
    replica.catches_up_with(&master).await;
    master.set("large", &"x".repeat(2500 * NODE_TIMEOUT_MS as usize));
    replica.catches_up_with(&master).await;
}

#[tokio::test(flavor = "current_thread")]
async fn a_replica_that_was_away_shortly_gets_only_the_missing_part_of_the_log() {
    let (mut master, mut replica) = (node(1, 1 << 30).await, node(2, 1 << 30).await);
    master.becomes_master(1).await;
    let shard_config = ShardConfig::new(master.id, Epoch(1));
    master.replicas.set_members([replica.id].into(), &ShardConfig { generation: 1, ..shard_config });
    master.fill(0..100);
    replica.follows(&master, 1).await;
    replica.catches_up_with(&master).await;
    let first = replica.store.log().first_lsn();
    replica.run_action(RoleAction::Fence { shard: SHARD, epoch: Epoch(2) }).await;
    master.fill(100..2000);
    master.store.checkpoint().unwrap();
    replica.follows(&master, 2).await;
    master.becomes_master(2).await;
    replica.catches_up_with(&master).await;
    assert_eq!(replica.store.log().first_lsn(), first, "the log was not begun anew");
}

#[tokio::test(flavor = "current_thread")]
async fn a_replica_that_was_away_too_long_gets_a_full_copy_during_writes() {
    let (mut master, mut replica) = (node(1, 0).await, node(2, 0).await);
    master.becomes_master(1).await;
    master.fill(0..3000);
    master.store.checkpoint().unwrap();
    assert!(master.store.log().first_lsn() > Lsn::ZERO, "the log's beginning is gone");
    replica.follows(&master, 1).await;
    for round in 0..20 {
        master.fill(round * 10..round * 10 + 50);
        platform::sleep_ms(2).await;
    }
    replica.catches_up_with(&master).await;
    assert!(replica.store.log().first_lsn() > Lsn::ZERO);
    drop(replica.actions);
}

#[tokio::test(flavor = "current_thread")]
async fn the_log_since_a_full_copy_began_is_kept_until_the_replica_has_it() {
    let mut master = node(1, 0).await;
    master.becomes_master(1).await;
    let (replica, start) = (NodeId([2; 20]), master.end());
    let connection = master.replicas.begin_copying(replica, start);
    master.fill(0..3000);
    // All slot snapshots have arrived. The log that was written meanwhile follows.
    let progress_at = |written| ReplicaProgress { written, applied: written, ..ReplicaProgress::default() };
    master.replicas.on_ack(replica, connection, progress_at(Lsn::ZERO));
    master.replicas.on_ack(replica, connection, progress_at(start));
    master.store.checkpoint().unwrap();
    assert!(master.store.log().first_lsn() <= start, "the copy would have to begin anew");
    master.replicas.on_ack(replica, connection, progress_at(master.end()));
    master.fill(0..10);
    master.store.checkpoint().unwrap();
    assert!(master.store.log().first_lsn() > start);
}

#[tokio::test(flavor = "current_thread")]
async fn without_a_cluster_log_is_kept_for_a_replica_that_is_away() {
    let mut master = node(1, 1 << 30).await;
    master.becomes_master(1).await;
    let replica = NodeId([2; 20]);
    let connection = master.replicas.begin_streaming(replica, master.end());
    master.replicas.on_disconnect(replica, connection);
    master.fill(0..3000);
    master.store.checkpoint().unwrap();
    assert_eq!(master.store.log().first_lsn(), Lsn::ZERO);
}

#[tokio::test(flavor = "current_thread")]
async fn the_tail_of_a_deposed_masters_log_is_truncated_and_kept() {
    let (mut old, mut new) = (node(1, 1 << 30).await, node(2, 1 << 30).await);
    old.becomes_master(1).await;
    old.fill(0..50);
    new.follows(&old, 1).await;
    new.catches_up_with(&old).await;
    new.becomes_master(2).await;
    new.fill(50..60);
    // The old master does not know that it was replaced. No other node gets this write.
    old.set("lost", "tail");
    old.follows(&new, 2).await;
    old.catches_up_with(&new).await;
    assert_eq!(old.store.quarantine_count().unwrap(), 1);
    assert!(
        old.store.slots().with(SlotId::from_key(b"lost"), |slot| slot
            .keyspace(DatabaseId::ZERO)
            .get(b"lost", 1)
            .is_none())
    );
}

#[tokio::test(flavor = "current_thread")]
async fn a_fenced_replica_and_a_master_of_an_older_epoch_refuse_each_other() {
    let (mut master, mut replica) = (node(1, 1 << 30).await, node(2, 1 << 30).await);
    master.becomes_master(1).await;
    master.fill(0..10);
    replica.follows(&master, 1).await;
    replica.catches_up_with(&master).await;
    replica.run_action(RoleAction::Fence { shard: SHARD, epoch: Epoch(2) }).await;
    let end = replica.end();
    master.fill(10..20);
    platform::sleep_ms(300).await;
    assert_eq!(replica.end(), end, "a frame of an older epoch was taken");
    assert_eq!(replica.member.positions(platform::now_ms()).fence, Epoch(2));
    let mut connection = replica.raw_connection_to(&master).await;
    let follow = follow_with_empty_log(2, None);
    connection.writer.send(&follow.encode().unwrap()).await.unwrap();
    let answer = next(&mut connection).await;
    assert!(matches!(&answer, Some(Message::Refused { reason }) if reason.contains("epoch")), "{answer:?}");
}

#[tokio::test(flavor = "current_thread")]
async fn acknowledgements_of_another_epoch_are_ignored() {
    let (mut master, replica) = (node(1, 1 << 30).await, node(2, 1 << 30).await);
    master.becomes_master(3).await;
    master.book.learn([&master.record, &replica.record]);
    let mut connection = replica.raw_connection_to(&master).await;
    let follow = follow_with_empty_log(3, None);
    connection.writer.send(&follow.encode().unwrap()).await.unwrap();
    assert!(matches!(next(&mut connection).await, Some(Message::Heartbeat { epoch: 3, .. })));
    for (epoch, counted) in [(2, 0), (4, 0), (3, 900)] {
        let ack = Message::Ack { epoch, written: 900, durable: 900, applied: 900, waits_for_sync: false };
        connection.writer.send(&ack.encode().unwrap()).await.unwrap();
        wait_until("it is counted", || master.status.replicas()[0].written_lsn >= Lsn(counted)).await;
        // During this time an acknowledgement of another epoch must not be counted.
        platform::sleep_ms(100).await;
        assert_eq!(master.status.replicas()[0].written_lsn, Lsn(counted), "acknowledged under epoch {epoch}");
    }
}

#[tokio::test(flavor = "current_thread")]
async fn an_interrupted_full_copy_continues_at_the_next_slot() {
    let (mut master, replica) = (node(1, 0).await, node(2, 0).await);
    master.becomes_master(1).await;
    master.fill(0..3000);
    master.store.checkpoint().unwrap();
    master.book.learn([&master.record, &replica.record]);
    let follow = |copy| follow_with_empty_log(1, copy);
    let mut connection = replica.raw_connection_to(&master).await;
    connection.writer.send(&follow(None).encode().unwrap()).await.unwrap();
    let Some(Message::CopyBegins { start_lsn, resume_slot: 0, .. }) = next(&mut connection).await else {
        panic!("a copy from the first slot")
    };
    drop(connection);
    let progress = CopyProgress { epoch: 1, start_lsn, next_slot: 16000 };
    let mut connection = replica.raw_connection_to(&master).await;
    connection.writer.send(&follow(Some(progress)).encode().unwrap()).await.unwrap();
    let begins = next(&mut connection).await;
    let goes_on = matches!(begins, Some(Message::CopyBegins { start_lsn: lsn, resume_slot: 16000, .. }) if lsn == start_lsn);
    assert!(goes_on, "{begins:?}");
    while let Some(message) = next(&mut connection).await {
        match message {
            Message::Image { bytes, .. } => {
                let header =
                    holdfast_storage::checkpoint::slot_snapshot_format::ChunkHeader::decode(&bytes).unwrap();
                assert!(header.stamp.slot.number() >= 16000, "a slot that is there already");
            }
            Message::CopyEnds { .. } => return,
            other => panic!("{other:?}"),
        }
    }
    panic!("the copy did not end");
}

#[tokio::test(flavor = "current_thread")]
async fn a_replica_does_not_follow_a_master_that_has_less_data() {
    let (mut master, mut replica) = (node(1, 1 << 30).await, node(2, 1 << 30).await);
    replica.becomes_master(1).await;
    replica.fill(0..10);
    let digest = replica.store.digest();
    // The master has the beginning of the replica's epoch, and none of its writes.
    master.becomes_master(0).await;
    master.store.log().start_epoch(replica.store.log().epoch(), replica.id, 1).unwrap();
    master.becomes_master(1).await;
    replica.follows(&master, 1).await;
    platform::sleep_ms(500).await;
    assert_eq!(replica.store.digest(), digest, "data were thrown away for a master that has less");
    assert_ne!(replica.link(), Some(LinkState::Streaming));
}

#[tokio::test(flavor = "current_thread")]
async fn a_replica_notes_a_fork_and_quarantines_its_side_when_an_epoch_was_used_twice() {
    let (mut master, mut replica) = (node(1, 1 << 30).await, node(2, 1 << 30).await);
    for (member, keys) in [(&mut replica, 0..10), (&mut master, 20..25)] {
        member.becomes_master(1).await;
        member.fill(keys);
    }
    replica.follows(&master, 1).await;
    wait_until("the replica has the master's data", || replica.store.digest() == master.store.digest()).await;
    assert!(
        replica.store.directory().fork_note().is_some() && master.store.directory().fork_note().is_none()
    );
    assert_eq!(replica.store.quarantine_count().unwrap(), 1);
}

#[tokio::test(flavor = "current_thread")]
async fn a_waiting_write_keeps_the_stricter_rule_after_write_ack_local() {
    let master = node(1, 1 << 30).await;
    let replica = NodeId([2; 20]);
    let members = BTreeSet::from([master.id, replica]);
    master.replicas.set_role(ReplicationRole::Master(master.id));
    master.replicas.set_write_ack(WriteAck::InSync);
    let shard_config = ShardConfig::new(master.id, Epoch(1));
    let shard_config = ShardConfig { in_sync: members, generation: 1, ..shard_config };
    master.replicas.set_members(BTreeSet::from([replica]), &shard_config);
    let progress_at = |written| ReplicaProgress { written, applied: written, ..ReplicaProgress::default() };
    let connection = master.replicas.begin_streaming(replica, Lsn::ZERO);
    let committed = || master.store.log().positions().committed_lsn();
    master.store.slots().open_to_commands();
    master.set("key", "waits");
    let waits = master.end();
    master.replicas.set_write_ack(WriteAck::Local);
    assert_eq!(committed(), Lsn::ZERO, "the replica has nothing yet");
    master.set("key", "came after");
    assert_eq!(committed(), Lsn::ZERO, "what came after waits with it");
    master.replicas.on_ack(replica, connection, progress_at(waits));
    assert_eq!(committed(), master.end(), "from now on this node's word is enough");
    master.set("key", "local");
    assert_eq!(committed(), master.end());
    let before = master.end();
    master.replicas.set_write_ack(WriteAck::InSync);
    assert_eq!(committed(), waits, "the stricter rule holds at once");
    master.replicas.on_ack(replica, connection, progress_at(before));
    assert_eq!(committed(), before);
}

#[tokio::test(flavor = "current_thread")]
async fn with_write_ack_local_and_appendfsync_always_synced_writes_are_committed() {
    let master = node(1, 1 << 30).await;
    master.replicas.set_role(ReplicationRole::Master(master.id));
    master.store.slots().open_to_commands();
    master.store.log().set_fsync_policy(FsyncPolicy::Always);
    master.replicas.set_write_ack(WriteAck::Local);
    master.set("key", "value");
    let positions = master.store.log().positions();
    wait_until("it is synced", || {
        let committed = positions.committed_lsn();
        assert!(committed <= positions.durable_lsn());
        committed >= master.end()
    })
    .await;
}
