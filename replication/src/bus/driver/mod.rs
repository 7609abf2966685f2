//! Passes inputs to the cluster core, and carries out the core's actions. The driver owns the sockets and the
//! clock. Only the core decides which node may be master, is in sync or may leave. The only thing that the
//! driver decides on its own is to stop this node. It does so when the registry names another master, and
//! after a member's verdict about this node's directory (`own_start.rs`). The driver's duties are listed in
//! the documentation of [`holdfast_cluster`].

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_cluster::WriteAck;
use holdfast_cluster::gossip::cluster_time::OwnClocks;
use holdfast_cluster::gossip::message::NodeLocation;
use holdfast_cluster::gossip::view::View;
use holdfast_cluster::in_sync::evidence::CommitDelays;
use holdfast_cluster::interface::actions::{Done, Job};
use holdfast_cluster::interface::{Destination, GroupPart, Input, Outputs};
use holdfast_cluster::machine::Cluster;
use holdfast_cluster::membership::join::Target;
use holdfast_cluster::registry::Registry;
use holdfast_cluster::registry::change::{Change, Outcome};
use holdfast_ids::{Incarnation, NodeId};
use holdfast_net::links::address_book::AddressBook;
use holdfast_net::links::{ConnectionEvent, Links, SharedIdentity};
use holdfast_net::platform;
use holdfast_net::platform::sabotage::{self, Switch};
use holdfast_net::wire::frame::FrameKind;
use holdfast_net::wire::secrets::SharedSecrets;
use holdfast_raft::{GroupState, MetadataGroup};
use holdfast_storage::log::LogHealth;
use holdfast_storage::store::Store;
use tokio::sync::{mpsc, oneshot, watch};

use super::config::{ApplyRegistry, BusConfig};
use super::remembered_logs::RememberedLogs;
use super::services::Services;
use crate::repair::source::members_to_ask;
use crate::requests::{Askers, Request, RequestReceiver};
use crate::status::Status;
use crate::stream::role::{RoleAction, RoleDone};
use crate::stream::shard_stream::ShardStream;

/// Notices when writes wait for this node's disk.
mod disk_pauses;
/// Opens this node's cluster components, and connects them to each other.
mod open;
/// Handles requests from the server and from other nodes' slot migrations.
mod on_request;
/// Carries out the core's actions.
mod actions;
/// Finds members that are not at their registry address.
mod addresses;
/// Reacts when other members reject this process as a duplicate, or its data directory as outdated.
mod own_start;
/// Makes, fetches and keeps the key of a cluster without `cluster-secret`.
mod member_key;
/// How this node joins another cluster, or founds one of its own.
mod membership;
/// Handles the first start of a formerly standalone node as a member of a cluster.
mod grow;

/// Interval at which the core gets the time and the log's positions.
const TICK_MS: u64 = 100;
/// Interval of less urgent work.
const SLOW_TICK_MS: u64 = 1000;
/// A tick this late means that the whole process, or the machine, was paused.
const STOOD_STILL_MS: u64 = 2000;

/// A DNS lookup: the member that is searched for (`None` for a seed), the host name and the bus port.
type WantedHost = (Option<NodeId>, String, u16);

/// State of the DNS lookups.
#[derive(Default)]
struct LookUps {
    under_way: BTreeSet<WantedHost>,
    /// Names are looked up again at this time, if that is still needed.
    next_ms: u64,
}

/// The result of a task that the driver started.
enum TaskResult {
    /// The result of work that the core requested.
    Done(Job, Done),
    /// The addresses of a host where members may be.
    LookedUp(WantedHost, io::Result<Vec<SocketAddr>>),
}

/// The bus of one node.
pub struct Driver {
    config: BusConfig,
    me: SharedIdentity,
    secrets: SharedSecrets,
    store: Arc<Store>,
    cluster: Cluster,
    status: Arc<Status>,
    group: MetadataGroup,
    group_state: watch::Receiver<GroupState>,
    book: AddressBook,
    links: Links,
    connection_events: mpsc::Receiver<ConnectionEvent>,
    requests: RequestReceiver,
    askers: Askers,
    /// Replicates the shard's log.
    stream: ShardStream,
    /// Reports of the task that makes this node master or replica.
    done: mpsc::UnboundedReceiver<RoleDone>,
    services: Services,
    apply_registry: ApplyRegistry,
    task_results: mpsc::UnboundedReceiver<TaskResult>,
    result_sender: mpsc::UnboundedSender<TaskResult>,
    /// The remembered log positions of other nodes. Values that are sent here are stored on disk for the next
    /// start.
    remembered_logs: watch::Sender<RememberedLogs>,
    /// The registry has recorded this process's incarnation, and a note of that is in the data directory or
    /// is about to be written.
    is_start_noted: bool,
    /// Set when the data directory turns out to be outdated: the incarnations that wrote its data.
    starts_of_data: Vec<Incarnation>,
    look_ups: LookUps,
    disk_pauses: disk_pauses::DiskPauses,
    last_slow_tick_ms: u64,
    /// The time of the next tick. It is at most `TICK_MS` after the last tick, and earlier if the core asks
    /// for that.
    next_tick_ms: u64,
}

/// The registry to pass to the cluster core: `registry` itself, unless a sabotage switch alters it.
fn as_the_core_sees(registry: Arc<Registry>) -> Arc<Registry> {
    if !sabotage::is_on(Switch::PromotionOutsideInSyncSet) {
        return registry;
    }
    let mut registry = Registry::clone(&registry);
    registry.shards.values_mut().for_each(|shard_config| shard_config.write_ack = WriteAck::Local);
    Arc::new(registry)
}

impl Driver {
    /// Runs until the node stops.
    pub async fn run(mut self) {
        loop {
            let wait_ms = self.next_tick_ms.saturating_sub(platform::now_ms());
            let member = self.stream.member.clone();
            tokio::select! {
                () = platform::sleep_ms(wait_ms) => self.tick().await,
                Some(event) = self.connection_events.recv() => self.on_connection_event(event).await,
                Ok(()) = self.group_state.changed() => self.on_group_state().await,
                Some(done) = self.done.recv() => self.on_done(done).await,
                () = member.changed.notified() => self.feed_positions().await,
                Some(result) = self.task_results.recv() => self.on_task_result(result).await,
                request = self.requests.recv() => {
                    let Some((request, answer)) = request else { break };
                    if let Request::Stop = request {
                        self.stop().await;
                        answer.send(Ok(Outcome::Done)).ok();
                        return;
                    }
                    self.on_request(request, answer).await;
                }
            }
        }
        self.stop().await;
    }

    async fn stop(&mut self) {
        let (done, is_done) = oneshot::channel();
        if self.stream.actions.send(RoleAction::Stop { done }).is_ok() {
            is_done.await.ok();
        }
        self.group.stop().await;
    }

    // ---- inputs ----

    async fn tick(&mut self) {
        let now_ms = platform::now_ms();
        let late_ms = now_ms.saturating_sub(self.next_tick_ms);
        if self.next_tick_ms > 0 && late_ms >= STOOD_STILL_MS {
            tracing::warn!(
                ms = late_ms,
                "this node stood still: its process was paused, or its machine was busy with something else"
            );
        }
        self.next_tick_ms = now_ms + TICK_MS;
        self.group.note_shard_syncs(self.store.log().slow_sync_ms());
        self.stream.sync_mark.follow_policy(self.cluster.view());
        self.stream.member.acknowledged.note(&self.store, self.cluster.view());
        self.feed(Input::HoldsKeys(self.store.slots().key_count() > 0)).await;
        self.stream
            .member
            .set_unstarted_sync_ms(self.disk_pauses.unstarted_sync_ms(self.store.log(), TICK_MS));
        let delays = CommitDelays {
            disk_pause_ms: self.disk_pauses.take_ms(self.store.log()),
            sent_bytes_per_second: self.status.sent_bytes_per_second.load(Ordering::Relaxed),
            log_end: self.store.log().positions().written_lsn(),
            replicas: self.stream.replicas.delays(),
        };
        self.feed(Input::Delays(delays)).await;
        self.feed_positions().await;
        self.feed(Input::CanVote(self.can_vote())).await;
        self.feed(Input::Group(self.group_part())).await;
        self.feed(Input::Tick).await;
        self.status.set_slow_writes(self.cluster.slow_writes(platform::now_ms()));
        self.status.awaits_third_clock.store(self.cluster.awaits_third_clock(), Ordering::Relaxed);
        self.ask_nodes_in_doubt();
        let now_ms = platform::now_ms();
        self.status.can_master_search.store(self.cluster.can_master_search(now_ms), Ordering::Relaxed);
        if !self.cluster.is_copy() && now_ms.saturating_sub(self.last_slow_tick_ms) >= SLOW_TICK_MS {
            self.last_slow_tick_ms = now_ms;
            self.find_members(now_ms).await;
            let registry = self.group_state.borrow().registry.clone();
            let refused_members = self.links.refused_nodes(|node| registry.nodes.contains_key(&node));
            self.status.set_links(self.links.list(), refused_members);
            self.remember_logs();
            if self.group_state.borrow().has_lost_fork {
                // This node's metadata had diverged from the other members' (a fork), and it must rejoin the
                // metadata group. The last attempt to rejoin has failed, so try again.
                self.on_lost_fork().await;
            }
            self.stream.replicas.refresh();
        }
    }

    /// Whether this node can act as a voter. A hanging shard log also rules that out: the same disk will
    /// block Raft's next write.
    fn can_vote(&self) -> bool {
        let disk_hangs = self.group.has_hanging_disk() || self.stream.member.has_hanging_disk();
        !disk_hangs
            && self.store.log().health() != LogHealth::Deleted
            && !self.group_state.borrow().has_stopped
    }

    fn group_part(&self) -> GroupPart {
        match self.group.cluster() {
            None => GroupPart::None,
            Some(_) if self.group.has_leader() => GroupPart::HearsLeader,
            Some(_) => GroupPart::Leaderless,
        }
    }

    fn remember_logs(&self) {
        // Until the cluster has recorded this run of the node, the local registry may be outdated. It could
        // then be wrong about which masters are alone in their in-sync set.
        if self.is_start_noted {
            let logs = self.cluster.to_remember();
            if *self.remembered_logs.borrow() != logs {
                self.remembered_logs.send_replace(logs);
            }
        }
    }

    async fn feed_positions(&mut self) {
        let mut positions = self.stream.member.positions(platform::now_ms());
        positions.can_write &= !self.status.hangs() || sabotage::is_on(Switch::HangsIgnored);
        positions.link.restores_indexes = self.status.restores_indexes();
        self.feed(Input::Log(positions)).await;
    }

    async fn on_connection_event(&mut self, event: ConnectionEvent) {
        match event {
            ConnectionEvent::Received { message, from } => {
                self.group.on_gossip(&message.header);
                self.feed(Input::Received { message, from_ip: Some(from.ip().to_canonical().to_string()) })
                    .await;
            }
            ConnectionEvent::Link { node, connected, local } => {
                self.learn_own_address(local).await;
                self.feed(Input::Link { node, connected }).await;
            }
            ConnectionEvent::Found { node, address } => self.hear(node, address),
            ConnectionEvent::Refused { node } => {
                self.group.note_ended(node);
                self.feed(Input::ConnectionRefused(node)).await;
            }
            ConnectionEvent::LeftSilently { address } => {
                let hears_leader = self.cluster.view().leader.is_some() && self.group.has_leader();
                if !hears_leader && !self.cluster.is_copy() {
                    self.links.look_at(address);
                }
            }
            ConnectionEvent::NotTaken { verdict, start } => self.on_not_taken(start, verdict).await,
            ConnectionEvent::Unreached { address, error } => {
                let target = Target { ip: address.ip().to_string(), bus_port: address.port() };
                let why = error.to_string();
                let is_final = error.is_final();
                self.feed(Input::Unreached { target, why, is_final }).await;
            }
            ConnectionEvent::Connected { kind: FrameKind::Metadata, connection, .. } => {
                let group = self.group.clone();
                platform::spawn(async move { group.serve(*connection).await });
            }
            ConnectionEvent::Connected { kind: FrameKind::LogStream, connection, from } => {
                self.services
                    .thread
                    .enter(|| platform::spawn(self.stream.sender.clone().serve(*connection, from)));
            }
            ConnectionEvent::Connected { kind: FrameKind::Messages, connection, .. } => {
                self.services.receive_messages(*connection);
            }
            ConnectionEvent::Connected {
                kind:
                    FrameKind::Commands
                    | FrameKind::NodeStats
                    | FrameKind::Clients
                    | FrameKind::Relatives
                    | FrameKind::ProxyRoutes
                    | FrameKind::ProxyClients,
                connection,
                ..
            } => {
                (self.services.accept_server)(*connection);
            }
            ConnectionEvent::Connected { kind: FrameKind::SlotMigration, connection, .. } => {
                self.services.receive_slots(*connection);
            }
            ConnectionEvent::Connected { kind: FrameKind::Echo, connection, .. } => {
                self.answer_echo(*connection);
            }
            ConnectionEvent::Connected { kind, connection, from } => {
                tracing::warn!(peer = %connection.peer, %from, ?kind, "this version of holdfast does not support the requested kind of connection");
            }
        }
    }

    /// Without `cluster-announce-ip` a node announces the address that it has on the bus's connections.
    async fn learn_own_address(&mut self, local: Option<SocketAddr>) {
        let Some(local) = local else { return };
        let ip = local.ip().to_canonical().to_string();
        if self.config.announced.address.ip.is_empty() && self.cluster.myself().address.ip != ip {
            let mut myself = self.cluster.myself().clone();
            myself.address.ip = ip;
            self.feed(Input::OwnRecord(myself)).await;
        }
    }

    /// Passes the metadata group's newest state to the core, if it has changed.
    async fn catch_up(&mut self) {
        if self.group_state.has_changed().unwrap_or(false) {
            self.on_group_state().await;
        }
    }

    async fn on_group_state(&mut self) {
        let GroupState { registry, leader, voting, has_lost_fork, .. } =
            self.group_state.borrow_and_update().clone();
        if has_lost_fork {
            return self.on_lost_fork().await;
        }
        self.status.set_voting(voting.clone());
        // A node that joins a cluster knows nothing until the new cluster sends it the registry.
        if registry.is_founded() {
            let cluster = registry.cluster;
            self.follow_registry(&registry);
            // Pass in the log positions first, because they determine whether this node may become master.
            self.feed_positions().await;
            self.feed(Input::Registry(as_the_core_sees(registry))).await;
            if self.group.cluster() != Some(cluster) {
                return; // It has left that cluster because of this registry.
            }
            self.feed(Input::Voting(voting)).await;
            self.feed(Input::Leader(leader)).await;
            self.feed(Input::CanVote(self.can_vote())).await;
        }
    }

    fn follow_registry(&mut self, registry: &Registry) {
        if !registry.is_founded() || self.cluster.is_copy() {
            return;
        }
        self.book.follow(registry);
        self.me.identity().format_level.store(registry.format_level.0, std::sync::atomic::Ordering::Relaxed);
        self.me.identity().starts.follow(registry, self.config.settings.node_timeout_ms);
        self.note_recorded_start(registry);
        self.links.keep_only(|node| registry.nodes.contains_key(&node));
        let me = self.me.identity().node;
        self.links.set_essential(registry.essential_peers(me));
        if let Some((_, shard_config)) = registry.shard_of(me) {
            if shard_config.master != me {
                self.stream.replicas.lose_mastership();
            } else if shard_config.pending.is_none() {
                // All masters advance the clock for fencing tokens to the same time, so that migrating a slot
                // does not carry over a difference between clocks.
                self.store.log().advance_token_clock(registry.token_base.clock_ms);
            }
            let others = shard_config.members().filter(|member| *member != me).collect();
            self.stream.replicas.set_members(others, shard_config);
            self.stream.byte_source.set_others(members_to_ask(shard_config, me));
        }
    }

    async fn on_done(&mut self, done: RoleDone) {
        match done {
            RoleDone::Settled => self.feed_positions().await,
            RoleDone::Paused { epoch, end } => self.feed(Input::WritesPaused { epoch, end }).await,
        }
    }

    async fn on_task_result(&mut self, result: TaskResult) {
        match result {
            TaskResult::Done(job, done) => {
                // Apply the registry first, so that a client's change is in force when it is answered.
                self.catch_up().await;
                let is_committed = matches!(done, Done::Decided(Ok(Outcome::Done)));
                self.feed(Input::Done(job, done)).await;
                if is_committed {
                    // When one replica replaces another in the in-sync set, two changes are needed, and
                    // writes wait for the second one.
                    self.feed_positions().await;
                }
            }
            TaskResult::LookedUp(wanted, found) => self.on_looked_up(&wanted, found).await,
        }
    }

    // ---- outputs ----

    /// Gives the core an input, and then the results of the actions that are carried out at once.
    async fn feed(&mut self, input: Input) {
        let mut results = VecDeque::new();
        let mut next = Some(input);
        while let Some(input) = next {
            self.step(input, &mut results).await;
            next = results.pop_front();
        }
    }

    async fn step(&mut self, input: Input, results: &mut VecDeque<Input>) {
        let machine_ms = platform::machine_clock_us() / 1000;
        let uptime_ms = platform::uptime_us() / 1000;
        self.cluster.set_own_clocks(OwnClocks { machine_ms, uptime_ms });
        let out = self.cluster.step(platform::now_ms(), input);
        let Outputs {
            time_offset_ms,
            view,
            events,
            actions,
            propose,
            reconnect,
            found,
            send,
            answers,
            lease_until_ms,
            users_known_until_ms,
            must_not_lead,
            wants_lead,
            wake_at_ms,
        } = out;
        platform::set_cluster_offset_ms(time_offset_ms.filter(|_| !sabotage::is_on(Switch::OwnClockTrusted)));
        self.group.set_must_not_lead(must_not_lead);
        self.group.set_wants_lead(wants_lead);
        self.next_tick_ms = self.next_tick_ms.min(wake_at_ms);
        self.status.set_lease_until(lease_until_ms);
        if let Some(view) = view {
            self.publish(view);
        }
        // The deadline is stored after the view, because it applies to the ACL users of that view.
        self.status.users_known_until_ms.store(users_known_until_ms, Ordering::Release);
        // Until the cluster has recorded this run of the node, the node may have missed a change of the ACL
        // users that was made while it was down. It could then give the member key to a peer whose password
        // was revoked.
        self.secrets.rely_on_users_until(if self.is_start_noted { users_known_until_ms } else { 0 });
        for event in events {
            if event.is_warning() {
                tracing::warn!("{event}")
            } else {
                tracing::info!("{event}")
            }
            self.status.note_event(event);
        }
        for action in actions {
            results.extend(self.carry_out(action).await);
        }
        for change in propose {
            self.propose_for_core(change);
        }
        for node in reconnect {
            self.links.drop_link(node);
            if let Some(place) = self.book.bus_of(node) {
                self.book.note_failure(node, place);
            }
        }
        for NodeLocation { node, ip, bus_port } in found {
            match ip.parse() {
                Ok(ip) => self.hear(node, SocketAddr::new(ip, bus_port)),
                Err(_) => tracing::debug!(%node, ip, "no address"),
            }
        }
        for holdfast_cluster::Send { to, message } in send {
            match to {
                Destination::Node(node) => {
                    if let Some(address) = self.book.bus_of(node) {
                        self.links.send_to_node(node, address, message);
                    }
                }
                Destination::Address(Target { ip, bus_port }) => match ip.parse() {
                    Ok(ip) => self.links.send_to_address(SocketAddr::new(ip, bus_port), message),
                    Err(_) => tracing::debug!(ip, "no address"),
                },
            }
        }
        for (ticket, answer) in answers {
            self.askers.answer(ticket, answer);
        }
    }

    fn publish(&self, view: Arc<View>) {
        (self.config.on_view)(&view);
        (self.apply_registry)(&view.registry);
        let reports = view.nodes.iter().map(|node| (node.record.id, node.liveness.failure_reports));
        self.status.set_failure_reports(reports.collect());
        self.status.publish(view);
    }

    /// Proposes a change for the core. A refusal means that another node was faster. The core proposes again
    /// what is still needed.
    fn propose_for_core(&self, change: Change) {
        let group = self.group.clone();
        platform::spawn(async move {
            if let Err(error) = group.propose(change.clone()).await {
                tracing::debug!(?change, %error, "a change that this node proposed was not made");
            }
        });
    }
}

#[cfg(all(test, not(feature = "simulation")))]
mod tests;
