//! The server's interface to the cluster: status queries, requests to the driver, published messages, and the
//! repair of the log. Nothing here decides anything.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use arc_swap::{ArcSwap, Cache};
use holdfast_cluster::gossip::view::{Routes, View};
use holdfast_cluster::interface::Settings;
use holdfast_cluster::interface::events::{Event, SlowWrites};
use holdfast_cluster::interface::requests::{AdminRequest, Failover};
use holdfast_cluster::membership::join::Target;
use holdfast_cluster::registry::change::{Change, Outcome, Refusal};
use holdfast_cluster::registry::shard_config::Pending;
use holdfast_cluster::registry::stored_users::UsersChange;
use holdfast_cluster::slots::migration_queue::{MigrationQueue, SlotRequest};
use holdfast_ids::{Lsn, NodeId, SlotId, SlotRange};
use holdfast_net::links::address_book::AddressBook;
use holdfast_net::links::connect::{BusConnection, connect};
use holdfast_net::links::connection_list::Link;
use holdfast_net::links::{SharedIdentity, dial_server};
use holdfast_net::platform;
use holdfast_net::wire::frame::FrameKind;
use holdfast_net::wire::published::Published;
use holdfast_storage::log::Log;
use holdfast_storage::repair::sources::ByteSource;
use tokio::sync::watch;

use crate::pubsub::PubSub;
use crate::repair::source::LogByteSource;
use crate::requests::{Announced, Request, Requests};
use crate::status::Status;
use crate::status::migrations::{Migration, MigrationName, MigrationRequest};
use crate::status::replication::{CatchUps, MasterLink, ReplicaInfo, SyncState};
use crate::stream::replicas::Replicas;

/// CLUSTER FAILOVER answers after this time at the latest.
const FAILOVER_TIMEOUT_MS: u64 = 10_000;
/// Cancelled slot migrations have to end within this time.
const CANCELLING_TIMEOUT_MS: u64 = 10_000;

/// The server's handle to the cluster. It is cheap to clone.
#[derive(Clone)]
pub struct Handle {
    status: Arc<Status>,
    requests: Requests,
    byte_source: Arc<LogByteSource>,
    cluster: ClusterPart,
}

/// The parts of the bus that the handle uses without asking the driver.
#[derive(Clone)]
pub struct ClusterPart {
    /// Tracks the in-sync set, and decides when writes are acknowledged.
    pub replicas: Arc<Replicas>,
    /// Published messages.
    pub pubsub: PubSub,
    /// The identity that this node presents in handshakes.
    pub me: SharedIdentity,
    /// The addresses of the other nodes.
    pub book: AddressBook,
    /// See [`Handle::metadata_log`].
    pub metadata_log: Arc<Log>,
}

impl Handle {
    /// A handle to these parts of the node.
    pub fn new(
        status: Arc<Status>,
        requests: Requests,
        byte_source: Arc<LogByteSource>,
        cluster: ClusterPart,
    ) -> Self {
        Self { status, requests, byte_source, cluster }
    }

    /// The log of the metadata group, for checks of its files.
    pub fn metadata_log(&self) -> Arc<Log> {
        self.cluster.metadata_log.clone()
    }

    // ---- what this node shows ----

    /// The newest view of the cluster.
    pub fn view(&self) -> Arc<View> {
        self.status.view()
    }

    /// The part of the view that every command reads. `load` on the cache returns the newest routes; while
    /// they have not changed it only compares a pointer.
    pub fn routes(&self) -> Cache<Arc<ArcSwap<Routes>>, Arc<Routes>> {
        self.status.routes()
    }

    /// Notifies when a slot is served by another node or by none, and when this node's role changes.
    pub fn role_changes(&self) -> watch::Receiver<()> {
        self.status.role_changes()
    }

    /// Notifies of every newer view, also when only a node's health or address has changed.
    pub fn view_changes(&self) -> watch::Receiver<()> {
        self.status.view_changes()
    }

    /// Recent cluster events with their times (wall clock, ms), newest first.
    pub fn events(&self) -> Vec<(u64, Event)> {
        self.status.events()
    }

    /// Whether a thread of this node hangs, as reported through [`Self::set_hangs`].
    pub fn hangs(&self) -> bool {
        self.status.hangs()
    }

    /// Whether this node currently holds a lease, which is the voters' time-limited permission to serve as
    /// master. If so, no other node can have changed the data that was read before this call.
    pub fn has_lease(&self) -> bool {
        self.had_lease_at(platform::monotonic_ns())
    }

    /// As [`Handle::has_lease`], for the moment at which the caller read the monotonic clock.
    pub fn had_lease_at(&self, monotonic_ns: u64) -> bool {
        platform::ms_of(monotonic_ns) < self.status.lease_until_ms()
    }

    /// Whether this node had every acknowledged change of the ACL users at `monotonic_ns`. The caller must
    /// read the users after this call.
    pub fn knew_users_at(&self, monotonic_ns: u64) -> bool {
        platform::ms_of(monotonic_ns) < self.status.users_known_until_ms.load(Ordering::Acquire)
    }

    /// Whether this node is a replica.
    pub fn is_replica(&self) -> bool {
        self.status.is_replica()
    }

    /// This master's replicas.
    pub fn replicas(&self) -> Vec<ReplicaInfo> {
        self.status.replicas()
    }

    /// Waits for the next update of the replicas' positions.
    pub async fn replicas_changed(&self) {
        self.status.replicas_changed().await;
    }

    /// Whether `node` is in the in-sync set. The flag is cleared before the replies that have waited for that
    /// node are released.
    pub fn in_sync_flag(&self, node: NodeId) -> Arc<std::sync::atomic::AtomicBool> {
        self.cluster.replicas.in_sync_flag(node)
    }

    /// Whether this master's in-sync set has too few replicas for any write to be acknowledged. The log that
    /// it has inherited counts as committed even then, so that reads are answered.
    pub fn lacks_copies(&self) -> bool {
        self.cluster.replicas.lacks_copies()
    }

    /// The sockets on which this master receives its replicas' acknowledgements. A worker whose replies wait
    /// for an acknowledgement can watch them.
    pub fn replica_sockets(&self) -> platform::SharedSockets {
        self.cluster.replicas.sockets.clone()
    }

    /// Asks every replica to sync the log up to its present end.
    pub fn request_sync_of_replicas(&self) {
        self.cluster.replicas.request_sync();
    }

    /// What a write waits for, and which replicas are in sync.
    pub fn sync_state(&self) -> SyncState {
        self.cluster.replicas.sync_state()
    }

    /// How many replicas are in sync, or will be in a moment. A replica that lags by more than `lag_max_ms`
    /// is not counted as about to be in sync.
    pub fn expected_replicas(&self, lag_max_ms: u64) -> usize {
        self.cluster.replicas.expected(lag_max_ms)
    }

    /// Counts how often this master's replicas caught up by a full copy, and how often by receiving only the
    /// missing log.
    pub fn catch_ups(&self) -> CatchUps {
        self.status.catch_ups()
    }

    /// Bytes of the messages that this node has sent to its replicas since its start.
    pub fn stream_sent_bytes(&self) -> u64 {
        self.status.stream_sent_bytes.load(Ordering::Relaxed)
    }

    /// Bytes of the messages that this node has received from its masters since its start.
    pub fn stream_received_bytes(&self) -> u64 {
        self.status.stream_received_bytes.load(Ordering::Relaxed)
    }

    /// This replica's connection to its master; `None` on a master.
    pub fn master_link(&self) -> Option<MasterLink> {
        self.status.master_link()
    }

    /// The bus's connections.
    pub fn links(&self) -> Vec<Link> {
        self.status.links()
    }

    /// How many connections the bus has.
    pub fn link_count(&self) -> usize {
        self.status.link_count()
    }

    /// How many nodes refused this one on the bus or were refused by it, most likely because their
    /// `cluster-secret` differs.
    pub fn refused_nodes(&self) -> usize {
        self.status.refused_nodes()
    }

    /// How many members may still have the secret that is being replaced.
    pub fn nodes_with_old_secret(&self) -> usize {
        let view = self.view();
        let others = view.nodes.iter().filter(|node| !node.myself).map(|node| node.record.id);
        self.cluster.me.identity().secrets.count_uninformed(others)
    }

    /// The metadata group's current voters. They lag a moment behind the registry's voters.
    pub fn voting(&self) -> Arc<BTreeSet<NodeId>> {
        self.status.voting()
    }

    /// How many voters report `node` as failing (CLUSTER COUNT-FAILURE-REPORTS).
    pub fn failure_reports(&self, node: NodeId) -> usize {
        self.status.failure_reports(node)
    }

    /// The slot migrations in which this node takes part or took part, oldest first.
    pub fn migrations(&self) -> Vec<Migration> {
        self.status.migrations.list()
    }

    /// Calls `look` with this master's migration queue.
    pub fn with_queue<R>(&self, look: impl FnOnce(&MigrationQueue) -> R) -> R {
        look(&self.status.queue.borrow())
    }

    // ---- published messages ----

    /// Sends a message that a client published to the other nodes, at most once. Never waits: it drops the
    /// message if too many are queued.
    pub fn publish(&self, published: Published) {
        self.cluster.pubsub.publish(published);
    }

    // ---- commands for other nodes ----

    /// Connects to the server of `node`, to send it commands or ask it for stats. The connection belongs to
    /// the runtime of the caller.
    ///
    /// # Errors
    /// When the other node does not answer, or is of a version that does not know such connections.
    pub async fn dial_server(&self, node: NodeId, kind: FrameKind) -> Result<BusConnection, String> {
        dial_server(self.cluster.me.clone(), self.cluster.book.clone(), node, kind).await
    }

    /// Where this node dials the bus of a member.
    pub fn bus_of(&self, node: NodeId) -> Option<SocketAddr> {
        self.cluster.book.bus_of(node)
    }

    /// Connects to whichever node has the secret and listens at `address`, to exchange introductions. This
    /// node does not send its id, because if it runs on a copy of a member's directory, the other cluster
    /// might mistake it for that member.
    pub async fn dial_relative(&self, address: SocketAddr) -> Option<BusConnection> {
        let mut stranger = self.cluster.me.identity();
        stranger.node = NodeId([0xff; 20]);
        stranger.starts = Default::default();
        Some(connect(&stranger, address, FrameKind::Relatives, None).await.ok()?.0)
    }

    // ---- this node's data ----

    /// Runs work that may need bytes of the log that are damaged on this node. The work gets a source that
    /// asks the other members of the shard for them and waits for the answer. Do not call this on a thread
    /// that must not block.
    pub fn with_byte_source<R>(&self, work: impl FnOnce(&mut dyn ByteSource) -> R) -> R {
        work(&mut self.byte_source.blocking())
    }

    /// Sets the free memory for incoming slots. A migration whose keys need more is refused.
    pub fn note_memory_left(&self, bytes: u64) {
        self.status.set_memory_left(bytes);
    }

    /// Notes this node's traffic of the last second, in bytes. `of_clients` is the load that clients on other
    /// machines put on the link. `to_replicas` is the size of the messages that were sent to the replicas.
    pub fn note_traffic(&self, of_clients: u64, to_replicas: u64) {
        let is_copying = self.status.replicas().iter().any(|replica| !replica.online);
        let is_migrating = self.status.migrations.list().iter().any(|migration| !migration.stage.is_over());
        let to_other_shards = self.status.migrated_bytes.swap(0, Ordering::Relaxed);
        let bytes = of_clients + to_other_shards + if is_copying || is_migrating { to_replicas } else { 0 };
        self.status.sent_bytes_per_second.store(bytes, Ordering::Relaxed);
    }

    /// Whether this node does not serve yet, because it knows only one other node's clock and disagrees with
    /// that clock. A third clock is needed to decide which one is right.
    pub fn awaits_third_clock(&self) -> bool {
        self.status.awaits_third_clock.load(Ordering::Relaxed)
    }

    /// Whether this node is a replica whose master runs, and does not report that it lacks search indexes.
    pub fn can_master_search(&self) -> bool {
        self.status.can_master_search.load(Ordering::Relaxed)
    }

    /// Why this master's writes have been slow lately; `None` if they have not.
    pub fn slow_writes(&self) -> Option<SlowWrites> {
        self.status.slow_writes()
    }

    /// Whether a client must wait before it runs another request, because the replicas are too far behind.
    /// `awaited` is the log position that the client's earlier request is waiting for. If the client must
    /// wait, ask again after a moment.
    pub fn must_pipeline_wait(&self, awaited: Lsn) -> bool {
        self.cluster.replicas.must_pipeline_wait(awaited)
    }

    /// CONFIG SET of a directive that the cluster core uses. It takes effect with the driver's next step.
    /// `write-ack in-sync` and `min-replicas-to-write` take effect for this node's own acknowledgements
    /// before this returns.
    pub fn configure(&self, settings: Settings) {
        self.cluster.replicas.set_replicas_min(settings.replicas_min);
        self.cluster.replicas.set_write_ack(settings.write_ack);
        self.requests.send_and_forget(Request::Settings(settings));
    }

    /// Applies a CONFIG SET of a setting that this node announces to others.
    pub fn announce(&self, announced: Announced) {
        self.requests.send_and_forget(Request::Announce(announced));
    }

    /// Notes that CONFIG SET has changed the log's `appendfsync`. When this returns, writes are acknowledged
    /// by the new value.
    pub fn follow_fsync_policy(&self) {
        self.cluster.replicas.refresh();
    }

    // ---- requests to the driver ----

    /// Sends a request to the driver and waits for the answer.
    ///
    /// # Errors
    /// The text of the error reply.
    pub async fn send_request(&self, request: Request) -> Result<Outcome, String> {
        self.requests.send(request).await.map_err(|failure| failure.to_string())
    }

    async fn ask(&self, ask: AdminRequest) -> Result<(), String> {
        self.send_request(Request::Core(ask)).await.map(drop)
    }

    /// Whether this replica has stopped replicating, because its master's log was written by a newer version
    /// of holdfast.
    pub fn needs_newer_program(&self) -> bool {
        self.status.needs_newer.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Proposes a change of the registry. Returns when it is committed.
    ///
    /// # Errors
    /// The text of the error reply. The functions below return the same.
    pub async fn propose(&self, change: Change) -> Result<Outcome, String> {
        self.send_request(Request::Core(AdminRequest::Change(change))).await
    }

    /// Proposes a change of the ACL users. Returns `false` if another change came first, in which case this
    /// change has no effect.
    pub async fn change_users(&self, change: UsersChange) -> Result<bool, String> {
        match self.propose(Change::SetUsers(change)).await {
            Err(why) if why == Refusal::UsersChanged.to_string() => Ok(false),
            outcome => outcome.map(|_| true),
        }
    }

    /// Waits until no node uses a version of the ACL users that is older than `version`.
    pub async fn await_users(&self, version: u64) -> Result<(), String> {
        self.ask(AdminRequest::AwaitUsers { version }).await
    }

    /// Begins to move slots of one shard to another master. The slots are served throughout the migration.
    pub async fn move_slots(
        &self,
        name: MigrationName,
        slots: Vec<SlotRange>,
        to: NodeId,
    ) -> Result<(), String> {
        let request = MigrationRequest { name, slots, to };
        self.send_request(Request::MoveSlots { request, is_waited_for: false }).await.map(drop)
    }

    /// Requests the migration of one slot. Returns when the slot has moved, or when its master has committed
    /// the queued migration: [`holdfast_cluster::slots::migration_queue`] says which.
    pub async fn queue_slot(&self, request: SlotRequest) -> Result<(), String> {
        self.send_request(Request::QueueSlot(request)).await.map(drop)
    }

    /// Deletes this master's queued migrations of the slots that `is_meant` selects. A migration that has
    /// already begun continues.
    pub async fn withdraw_queued(&self, is_meant: impl Fn(&SlotId) -> bool) -> Result<(), String> {
        let slots: Vec<SlotId> =
            self.with_queue(|queue| queue.all().keys().copied().filter(is_meant).collect());
        if slots.is_empty() {
            return Ok(());
        }
        self.send_request(Request::WithdrawQueued(slots)).await.map(drop)
    }

    /// Cancels all slot migrations from and to this node, except one whose change of owner is already being
    /// decided. Waits until the migrations have ended, and returns them with their final stages.
    pub async fn cancel_migrations(&self) -> Result<Vec<Migration>, String> {
        let names = || self.migrations().into_iter().filter(|one| !one.stage.is_over()).map(|one| one.name);
        let mut under_way: BTreeSet<MigrationName> = names().collect();
        // The queue is emptied first. Otherwise it would begin the next migration.
        self.withdraw_queued(|_| true).await?;
        under_way.extend(names());
        self.send_request(Request::CancelMigrations).await?;
        let asked_ms = platform::now_ms();
        loop {
            let mut migrations = self.migrations();
            migrations.retain(|one| under_way.contains(&one.name));
            if migrations.iter().all(|one| one.stage.is_over()) {
                return Ok(migrations);
            }
            if platform::now_ms().saturating_sub(asked_ms) >= CANCELLING_TIMEOUT_MS {
                return Err(
                    "ERR a slot migration has not ended yet: CLUSTER GETSLOTMIGRATIONS shows its progress"
                        .into(),
                );
            }
            platform::sleep_ms(5).await;
        }
    }

    /// CLUSTER MEET with the node whose bus has this address.
    pub async fn meet(&self, ip: IpAddr, bus_port: u16) -> Result<(), String> {
        self.ask(AdminRequest::Meet(Target { ip: ip.to_string(), bus_port })).await
    }

    /// CLUSTER RESET. With `hard` the node takes a new id.
    pub async fn reset(&self, hard: bool) -> Result<(), String> {
        self.ask(AdminRequest::Reset { hard }).await
    }

    /// Stops the bus. After this returns nothing is sent or received any more.
    pub async fn stop(&self) {
        // An error means that the driver has stopped already.
        self.send_request(Request::Stop).await.ok();
    }

    /// Makes another node a voter in place of this node, which is about to stop. Returns when that is done,
    /// or when no other node can become a voter.
    ///
    /// # Errors
    /// When the bus has stopped.
    pub async fn pass_vote_on(&self) -> Result<(), String> {
        self.ask(AdminRequest::PassVoteOn).await
    }

    /// Keeps this node, which is about to stop, from becoming a master.
    ///
    /// # Errors
    /// When the bus has ended.
    pub async fn announce_stop(&self) -> Result<(), String> {
        self.ask(AdminRequest::AnnounceStop).await
    }

    /// Removes this replica, which is about to stop, from the in-sync set, so that no write waits for it.
    ///
    /// # Errors
    /// When the metadata group did not commit the removal. The master then notices the replica's absence by
    /// itself, a little later.
    pub async fn leave_in_sync_set(&self) -> Result<(), String> {
        self.ask(AdminRequest::LeaveInSyncSet).await
    }

    /// Sets whether a worker hangs. While a worker hangs, this node stays master of its shard only if no
    /// other member can take over.
    pub fn set_hangs(&self, hangs: bool) {
        self.status.set_hangs(hangs);
    }

    /// Sets whether this node is still building its search indexes after a start or a full copy, or cannot
    /// build them. Meanwhile, `cluster-rebalance-masters` moves no master to it.
    pub fn set_restores_indexes(&self, restores_indexes: bool) {
        self.status.set_restores_indexes(restores_indexes);
    }

    /// Returns when the driver has handled this request, which shows that the bus does not hang.
    pub async fn ping_driver(&self) {
        // An error means that the driver has stopped. That is not a hang.
        self.send_request(Request::PingDriver).await.ok();
    }

    /// CLUSTER FAILOVER. Returns when this node is master of its shard, or after [`FAILOVER_TIMEOUT_MS`] with
    /// the reason why it is not master yet. With [`Failover::MasterStops`], and with `only_asks`, it returns
    /// at once.
    pub async fn failover(&self, mode: Failover) -> Result<(), String> {
        self.ask(AdminRequest::Failover(mode)).await?;
        let asked_ms = platform::now_ms();
        let is_done = matches!(mode, Failover::MasterStops | Failover::AcceptLoss { only_asks: true });
        while !is_done && !self.is_master() {
            if platform::now_ms().saturating_sub(asked_ms) >= FAILOVER_TIMEOUT_MS {
                let why = match self.view().routes.down {
                    Some(down) => down.name(),
                    None => {
                        "an in-sync member of the shard has not answered, or no member is eligible to become master"
                    }
                };
                return Err(format!(
                    "ERR this node is not the master of its shard yet: {why}. The election continues; `holdfast status` shows which members do not answer"
                ));
            }
            platform::sleep_ms(20).await;
        }
        Ok(())
    }

    fn is_master(&self) -> bool {
        let view = self.view();
        let own = view.registry.shard_of(view.routes.me);
        own.is_some_and(|(_, shard_config)| {
            shard_config.master == view.routes.me
                && !matches!(shard_config.pending, Some(Pending::Election { .. }))
        })
    }
}
