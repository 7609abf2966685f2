//! The status of this node and its cluster. The driver and the tasks that copy data update the status, and
//! the server reads it through the [`Handle`](crate::handle::Handle). This module makes no decisions. Modules
//! in layer order, lowest first.

/// The connections between a master and its replicas.
pub mod replication;
/// The slot migrations in which this node takes part, or took part.
pub mod migrations;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use arc_swap::{ArcSwap, Cache};
use holdfast_cluster::gossip::view::{Routes, View};
use holdfast_cluster::interface::events::{Event, SlowWrites};
use holdfast_cluster::slots::migration_queue::MigrationQueue;
use holdfast_ids::NodeId;
use holdfast_net::links::connection_list::Link;
use holdfast_net::platform;
use holdfast_storage::platform::locks::Mutex;
use tokio::sync::{Notify, watch};

use migrations::MigrationList;
use replication::{CatchUps, MasterLink, ReplicaInfo};

/// At most this many events are kept.
const EVENTS_MAX: usize = 100;

/// Status of this node and its cluster.
pub struct Status {
    /// The slot migrations.
    pub migrations: MigrationList,
    /// This master's queued migrations.
    pub queue: watch::Sender<MigrationQueue>,
    view: ArcSwap<View>,
    routes: Arc<ArcSwap<Routes>>,
    is_replica: AtomicBool,
    lease_until_ms: AtomicU64,
    /// The time until which this node's ACL users are known to be current, in the time of `platform::now_ms`.
    pub(crate) users_known_until_ms: AtomicU64,
    hangs: AtomicBool,
    restores_indexes: AtomicBool,
    memory_left: AtomicU64,
    replicas: Mutex<Vec<ReplicaInfo>>,
    slow_writes: Mutex<Option<SlowWrites>>,
    /// See [`holdfast_cluster::in_sync::evidence::CommitDelays::sent_bytes_per_second`].
    pub(crate) sent_bytes_per_second: AtomicU64,
    /// Bytes that slot migrations have sent since `sent_bytes_per_second` was last set.
    pub(crate) migrated_bytes: AtomicU64,
    /// This node does not serve yet, because it knows only one other node's clock and disagrees with that
    /// clock.
    pub(crate) awaits_third_clock: AtomicBool,
    /// See [`crate::Handle::can_master_search`].
    pub(crate) can_master_search: AtomicBool,
    catch_ups: Mutex<CatchUps>,
    /// Bytes of the messages that this node has sent to its replicas, and received from its master.
    pub(crate) stream_sent_bytes: AtomicU64,
    pub(crate) stream_received_bytes: AtomicU64,
    /// When this node last heard from its master (`platform::now_ms`).
    pub(crate) master_heard_ms: AtomicU64,
    /// This replica has stopped replicating, because its master's log was written by a newer version of
    /// holdfast.
    pub(crate) needs_newer: AtomicBool,
    master_link: Mutex<Option<MasterLink>>,
    links: Mutex<Vec<Link>>,
    refused_nodes: AtomicUsize,
    voting: Mutex<Arc<BTreeSet<NodeId>>>,
    failure_reports: Mutex<BTreeMap<NodeId, usize>>,
    /// The last events with their times (wall clock, ms), newest first.
    events: Mutex<VecDeque<(u64, Event)>>,
    replicas_changed: Notify,
    /// Notified when a slot is served by another node, or when this node's role changes.
    role_changes: watch::Sender<()>,
    view_changes: watch::Sender<()>,
}

impl Status {
    /// Creates the status with the view that is known before the driver runs.
    pub fn new(view: Arc<View>) -> Arc<Self> {
        let is_replica = view.myself().is_some_and(|me| me.replica_of.is_some());
        Arc::new(Self {
            migrations: MigrationList::default(),
            queue: watch::Sender::default(),
            routes: Arc::new(ArcSwap::new(view.routes.clone())),
            view: ArcSwap::new(view),
            is_replica: AtomicBool::new(is_replica),
            lease_until_ms: AtomicU64::new(0),
            users_known_until_ms: AtomicU64::new(0),
            hangs: AtomicBool::new(false),
            restores_indexes: AtomicBool::new(false),
            memory_left: AtomicU64::new(u64::MAX),
            replicas: Mutex::default(),
            slow_writes: Mutex::default(),
            sent_bytes_per_second: AtomicU64::new(0),
            migrated_bytes: AtomicU64::new(0),
            awaits_third_clock: AtomicBool::new(false),
            can_master_search: AtomicBool::new(false),
            catch_ups: Mutex::default(),
            stream_sent_bytes: AtomicU64::new(0),
            stream_received_bytes: AtomicU64::new(0),
            needs_newer: AtomicBool::new(false),
            master_heard_ms: AtomicU64::new(0),
            master_link: Mutex::default(),
            links: Mutex::default(),
            refused_nodes: AtomicUsize::new(0),
            voting: Mutex::default(),
            failure_reports: Mutex::default(),
            events: Mutex::default(),
            replicas_changed: Notify::new(),
            role_changes: watch::Sender::new(()),
            view_changes: watch::Sender::new(()),
        })
    }

    // ---- the cluster ----

    /// Publishes a newer view.
    pub fn publish(&self, view: Arc<View>) {
        let is_replica = view.myself().is_some_and(|me| me.replica_of.is_some());
        let before = self.routes.swap(view.routes.clone());
        let was_replica = self.is_replica.swap(is_replica, Ordering::AcqRel);
        let has_moved = was_replica != is_replica || *before != *view.routes;
        self.view.store(view);
        self.view_changes.send_replace(());
        if has_moved {
            self.role_changes.send_replace(());
        }
    }

    /// Records an event, and drops the oldest one beyond `EVENTS_MAX`.
    pub fn note_event(&self, event: Event) {
        let mut events = self.events.lock();
        events.truncate(EVENTS_MAX - 1);
        events.push_front((holdfast_storage::platform::clock::wall_clock_ms(), event));
    }

    /// The last events with their times (wall clock, ms), newest first.
    pub fn events(&self) -> Vec<(u64, Event)> {
        self.events.lock().iter().cloned().collect()
    }

    /// The newest view.
    pub fn view(&self) -> Arc<View> {
        self.view.load_full()
    }

    /// Whether the cluster has another node than this one.
    pub fn has_other_nodes(&self) -> bool {
        let view = self.view.load();
        view.nodes.iter().any(|node| node.record.id != view.routes.me)
    }

    /// The part of the view that every command reads, with a cache for the caller.
    pub fn routes(&self) -> Cache<Arc<ArcSwap<Routes>>, Arc<Routes>> {
        Cache::new(self.routes.clone())
    }

    /// Notifies when a slot is served by another node or by none, and when this node's role changes.
    pub fn role_changes(&self) -> watch::Receiver<()> {
        self.role_changes.subscribe()
    }

    /// Notifies of every newer view.
    pub fn view_changes(&self) -> watch::Receiver<()> {
        self.view_changes.subscribe()
    }

    /// Whether this node is a replica.
    pub fn is_replica(&self) -> bool {
        self.is_replica.load(Ordering::Acquire)
    }

    /// Until when this node may serve as master, in the time of
    /// [`platform::now_ms`].
    pub fn lease_until_ms(&self) -> u64 {
        self.lease_until_ms.load(Ordering::Acquire)
    }

    /// Sets until when this node may serve as master.
    pub fn set_lease_until(&self, until_ms: u64) {
        self.lease_until_ms.store(until_ms, Ordering::Release);
    }

    /// Whether a thread of this node that serves clients hangs.
    pub fn hangs(&self) -> bool {
        self.hangs.load(Ordering::Relaxed)
    }

    /// Sets whether a thread of this node that serves clients hangs.
    pub fn set_hangs(&self, hangs: bool) {
        self.hangs.store(hangs, Ordering::Relaxed);
    }

    /// See [`holdfast_cluster::gossip::message::LinkReport::restores_indexes`].
    pub(crate) fn restores_indexes(&self) -> bool {
        self.restores_indexes.load(Ordering::Relaxed)
    }

    pub(crate) fn set_restores_indexes(&self, restores_indexes: bool) {
        self.restores_indexes.store(restores_indexes, Ordering::Relaxed);
    }

    /// Whether a node can write its log to its disk, as the node last reported. Returns true if the node has
    /// never reported.
    pub fn has_good_disk(&self, node: NodeId) -> bool {
        let view = self.view.load();
        let reported = view.node(node).and_then(|node| node.liveness.positions);
        reported.is_none_or(|positions| !positions.disk_fails)
    }

    /// Whether a node has its shard's whole data and everything that it ever acknowledged, as it last
    /// reported. True if it has never reported.
    pub fn may_be_promoted(&self, node: NodeId) -> bool {
        let view = self.view.load();
        let reported = view.node(node).and_then(|node| node.liveness.positions);
        reported.is_none_or(|positions| positions.whole && positions.trusted)
    }

    /// The metadata group's current voters. They lag a moment behind the registry's voters.
    pub fn voting(&self) -> Arc<BTreeSet<NodeId>> {
        self.voting.lock().clone()
    }

    /// Sets the metadata group's current voters.
    pub fn set_voting(&self, voting: Arc<BTreeSet<NodeId>>) {
        *self.voting.lock() = voting;
    }

    /// How many voters report `node` as failing (CLUSTER COUNT-FAILURE-REPORTS).
    pub fn failure_reports(&self, node: NodeId) -> usize {
        self.failure_reports.lock().get(&node).copied().unwrap_or(0)
    }

    /// Sets the number of failure reports for each node.
    pub fn set_failure_reports(&self, reports: BTreeMap<NodeId, usize>) {
        *self.failure_reports.lock() = reports;
    }

    // ---- the bus ----

    /// The bus's connections.
    pub fn links(&self) -> Vec<Link> {
        self.links.lock().clone()
    }

    /// How many connections the bus has.
    pub fn link_count(&self) -> usize {
        self.links.lock().len()
    }

    /// How many nodes refused this one on the bus or were refused by it, most likely because their
    /// `cluster-secret` differs.
    pub fn refused_nodes(&self) -> usize {
        self.refused_nodes.load(Ordering::Relaxed)
    }

    /// Sets the list of the bus's connections, and the number of nodes that refuse this one or were refused.
    pub fn set_links(&self, links: Vec<Link>, refused_nodes: usize) {
        *self.links.lock() = links;
        self.refused_nodes.store(refused_nodes, Ordering::Relaxed);
    }

    // ---- this node's shard ----

    /// This master's replicas.
    pub fn replicas(&self) -> Vec<ReplicaInfo> {
        self.replicas.lock().clone()
    }

    /// Sets the positions of this master's replicas.
    pub fn set_replicas(&self, replicas: Vec<ReplicaInfo>) {
        *self.replicas.lock() = replicas;
        self.replicas_changed.notify_waiters();
    }

    /// Counts a message that the source of a slot migration sends.
    pub(crate) fn count_migrated_bytes(&self, bytes: usize) {
        self.migrated_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Why this master's writes have been slow lately; `None` if they have not.
    pub fn slow_writes(&self) -> Option<SlowWrites> {
        *self.slow_writes.lock()
    }

    /// Sets the answer of [`Self::slow_writes`].
    pub fn set_slow_writes(&self, slow_writes: Option<SlowWrites>) {
        *self.slow_writes.lock() = slow_writes;
    }

    /// Waits for the next update of the replicas' positions.
    pub async fn replicas_changed(&self) {
        self.replicas_changed.notified().await;
    }

    /// Counts how often this master's replicas caught up by a full copy, and how often by receiving only the
    /// missing log.
    pub fn catch_ups(&self) -> CatchUps {
        *self.catch_ups.lock()
    }

    /// Counts a replica that begins to follow.
    pub fn count_catch_up(&self, count: impl FnOnce(&mut CatchUps)) {
        count(&mut self.catch_ups.lock());
    }

    /// This replica's connection to its master; `None` on a master.
    pub fn master_link(&self) -> Option<MasterLink> {
        let last_io_ms = platform::now_ms().saturating_sub(self.master_heard_ms.load(Ordering::Relaxed));
        self.master_link.lock().clone().map(|link| MasterLink { last_io_ms, ..link })
    }

    /// Sets the state of the connection to the master; `None` on a master.
    pub fn set_master_link(&self, link: Option<MasterLink>) {
        *self.master_link.lock() = link;
    }

    /// Bytes of memory that are free for slots from other masters, as the server last noted.
    pub fn memory_left(&self) -> u64 {
        self.memory_left.load(Ordering::Relaxed)
    }

    /// Notes how much memory is free for slots from other masters.
    pub fn set_memory_left(&self, bytes: u64) {
        self.memory_left.store(bytes, Ordering::Relaxed);
    }
}
