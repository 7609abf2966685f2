//! Connects the components of a node that replicate its shard's log.

use std::sync::Arc;

use holdfast_net::links::SharedIdentity;
use holdfast_net::links::address_book::AddressBook;
use holdfast_net::platform;
use holdfast_storage::store::Store;
use tokio::sync::{mpsc, watch};

use super::member::ShardMember;
use super::receiver::ReceiverContext;
use super::replicas::Replicas;
use super::role::{HoldWrites, RoleAction, RoleDone, RoleKeeper};
use super::sender::{Mastership, Sender};
use super::sync_mark::SyncMark;
use crate::repair::source::LogByteSource;
use crate::status::Status;

/// What the log stream needs to know of its node.
pub struct StreamConfig {
    /// The identity that the node presents in handshakes.
    pub me: SharedIdentity,
    /// The addresses of the other nodes.
    pub book: AddressBook,
    /// Where the server sees the state of the connections.
    pub status: Arc<Status>,
    /// A connection is closed when the other node has been silent for this long.
    pub timeout_ms: u64,
    /// If one write or sync takes longer than this, the node reports that its log cannot be written.
    pub disk_timeout_ms: u64,
    /// The port of the node's clients.
    pub data_port: u16,
}

/// The parts that copy the shard's log.
pub struct ShardStream {
    /// This node as a member of its shard.
    pub member: Arc<ShardMember>,
    /// What this node knows of its replicas.
    pub replicas: Arc<Replicas>,
    /// Keeps the data directory's record of the sync policy consistent with `appendfsync`.
    pub sync_mark: SyncMark,
    /// Serves replicas, and members that ask for log bytes.
    pub sender: Arc<Sender>,
    /// Asks other members for log bytes that are damaged here.
    pub byte_source: Arc<LogByteSource>,
    /// The shard whose master this node is.
    pub mastership: watch::Receiver<Option<Mastership>>,
    /// Actions for the task that makes this node master or replica.
    pub actions: mpsc::UnboundedSender<RoleAction>,
}

impl ShardStream {
    /// Connects the parts and starts the task that carries out actions; call it within the runtime of the
    /// streams. Returns the reports of that task, too. No command may change slots before this node is
    /// master.
    pub fn start(
        store: Arc<Store>,
        config: StreamConfig,
        hold_writes: HoldWrites,
    ) -> (Self, mpsc::UnboundedReceiver<RoleDone>) {
        let StreamConfig { me, book, status, timeout_ms, disk_timeout_ms, data_port } = config;
        let member = ShardMember::new(store.clone(), platform::now_ms(), disk_timeout_ms);
        let replicas = Replicas::new(store.clone(), status.clone(), book.clone());
        let watched = replicas.clone();
        let waking = member.clone();
        platform::spawn(async move { watched.watch_pace(&waking.changed).await });
        let sync_mark = SyncMark::new(store.clone(), replicas.clone());
        let byte_source = LogByteSource::new(me.clone(), book.clone(), store);
        let (mastership_sender, mastership) = watch::channel(None);
        let sender = Sender::new(
            member.clone(),
            replicas.clone(),
            book.clone(),
            mastership.clone(),
            byte_source.clone(),
            timeout_ms,
        );
        let context = ReceiverContext::new(me, member.clone(), status, book, timeout_ms, data_port);
        let (actions, done) = RoleKeeper::start(context, replicas.clone(), mastership_sender, hold_writes);
        (Self { member, replicas, sync_mark, sender, byte_source, mastership, actions }, done)
    }
}
