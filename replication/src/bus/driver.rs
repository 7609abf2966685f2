//! Feeds the cluster core with events and carries out what it decides. The driver owns the sockets and the
//! clock. It still judges three things itself: whether a log that is not trusted may lead, when the in-sync
//! set changes, and when a node may leave. Its duties are listed in the documentation of
//! [`holdfast_cluster`].

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use holdfast_cluster::WriteAck;
use holdfast_cluster::change::{Change, Outcome};
use holdfast_cluster::cluster::Cluster;
use holdfast_cluster::events::{Event, Role};
use holdfast_cluster::interface::{Destination, Input, Outputs, OwnRecord};
use holdfast_cluster::join::Target;
use holdfast_cluster::message::{Body, Whereabouts};
use holdfast_cluster::registry::Registry;
use holdfast_cluster::view::View;
use holdfast_ids::{ClusterId, Epoch, NodeId, ShardId};
use holdfast_storage::store::Store;
use tokio::sync::{mpsc, oneshot, watch};

use super::config::{AcceptServer, BusConfig};
use super::leave_requests::{AfterLeaving, LeaveRequests};
use super::remembered_logs::RememberedLogs;
use crate::links::address_book::AddressBook;
use crate::links::{ConnectionEvent, Links, SharedIdentity};
use crate::metadata_group::{GroupState, MetadataGroup};
use crate::platform;
use crate::platform::sabotage::{self, Switch};
use crate::pubsub::PubSub;
use crate::repair::source::members_to_ask;
use crate::requests::{Answer, Request, RequestFailure, RequestReceiver};
use crate::status::Status;
use crate::status::moves::new_move_name;
use crate::stream::role::{Done, Order};
use crate::stream::shard_stream::ShardStream;
use crate::transfer::{self, MoveContext};
use crate::wire::frame::FrameKind;

/// Opens the node's part in its cluster, and connects all parts.
mod open;
/// Requests of the server and of other nodes' moves of slots.
mod on_request;
/// Finds members that are not where the registry has them.
mod addresses;
/// The in-sync set.
mod in_sync_set;
/// Whether this node may lead its shard.
mod may_lead;
/// What this node does when it is not taken for the node whose directory it has.
mod own_start;
/// Whether another member has the data of a node that is to leave.
mod last_copy;
/// How this node leaves its cluster.
mod membership;
/// Takes no writes while this node asks another cluster to admit it.
mod asking_to_join;
/// Has other nodes vote before a voter leaves the cluster.
mod leaving_vote;
/// CLUSTER RESET: has the cluster remove this node.
mod reset;

/// Interval at which the core gets the time and the log's positions.
const TICK_MS: u64 = 100;
/// Interval of less urgent work.
const SLOW_TICK_MS: u64 = 1000;
/// The bus's thread is this late only when the whole process, or the machine, stood still.
const STOOD_STILL_MS: u64 = 2000;

/// A host name and bus port that are looked up because this node may be there. `None`: any member may be.
type WantedHost = (Option<NodeId>, String, u16);

/// The result of a task that the driver started.
enum TaskResult {
    /// A proposal was decided.
    Proposed(Answer, Result<Outcome, RequestFailure>),
    /// CLUSTER RESET: the cluster has removed this node, which now starts again with nothing.
    Released { hard: bool, answer: Answer },
    /// CLUSTER RESET: the cluster has not removed this node, and will not.
    NotReleased { failure: RequestFailure, answer: Answer },
    /// The addresses of a host where members may be.
    LookedUp(WantedHost, io::Result<Vec<SocketAddr>>),
    /// Whether this cluster forgot this node while it was away.
    Forgotten(Option<ClusterId>, bool),
    /// This node could not join the cluster that has admitted it.
    NotJoined,
    /// The outcome of a change of the in-sync set: why it failed, if it did.
    InSync(Option<RequestFailure>),
}

/// The bus of one node.
pub struct Driver {
    config: BusConfig,
    me: SharedIdentity,
    store: Arc<Store>,
    group: MetadataGroup,
    group_state: watch::Receiver<GroupState>,
    book: AddressBook,
    links: Links,
    connection_events: mpsc::Receiver<ConnectionEvent>,
    cluster: Cluster,
    myself: OwnRecord,
    status: Arc<Status>,
    requests: RequestReceiver,
    /// What copies the shard's log.
    stream: ShardStream,
    /// Reports of the task that carries out orders of the stream.
    done: mpsc::UnboundedReceiver<Done>,
    /// The thread that sends and receives the log. Its tasks may wait for the disk or for a lock. Gossip, the
    /// metadata group and leases run on the bus's own thread, so that they never wait for those.
    stream_thread: platform::OwnThread,
    pubsub: PubSub,
    accept_server: AcceptServer,
    /// What moves of slots need, in both directions.
    move_context: Arc<MoveContext>,
    /// Orders to move slots away, each with the number of cancellations so far.
    moves: mpsc::UnboundedSender<(transfer::MoveOrder, u64)>,
    task_results: mpsc::UnboundedReceiver<TaskResult>,
    result_sender: mpsc::UnboundedSender<TaskResult>,
    /// What is sent here is stored for the next start.
    remembered_logs: watch::Sender<RememberedLogs>,
    holds_keys: Option<bool>,
    /// This node asks another cluster to admit it, and takes no writes.
    asks_to_join: bool,
    /// This directory is a copy, and its node runs elsewhere: this process takes part in nothing.
    is_copy: bool,
    /// The data directory notes, or is about to, that this start is recorded.
    is_start_noted: bool,
    /// This node is about to stop, and passes its vote on.
    is_stopping: bool,
    /// CLUSTER RESET is under way, so being removed from the cluster is expected.
    is_resetting: bool,
    /// When this node last was the master of slots without a lease.
    without_lease_ms: u64,
    /// A change of the in-sync set is proposed and not decided yet.
    is_changing_in_sync: bool,
    /// Requests that wait until this replica is out of the in-sync set.
    leave_requests: LeaveRequests,
    /// This node is to lead, but its data may lack acknowledged writes. An election among the in-sync set has
    /// to come first.
    needs_election: Option<(ShardId, Epoch)>,
    /// Clients that wait for the outcome of a CLUSTER MEET.
    pending_meets: Vec<(Target, Answer)>,
    /// Since when this node has been in no cluster.
    in_no_cluster_since_ms: Option<u64>,
    /// Since when this node has not heard from a leader of the metadata group.
    leaderless_since_ms: Option<u64>,
    is_asking_whether_forgotten: bool,
    /// The host names that are being looked up.
    looking_up: BTreeSet<WantedHost>,
    /// Host names are looked up again at this time, if that is still needed.
    next_look_up_ms: u64,
    last_slow_tick_ms: u64,
    /// A hundred milliseconds after the last tick at the latest; earlier when the core asks for it.
    next_tick_ms: u64,
}

/// The registry as the cluster core gets it.
fn as_the_core_sees(registry: Arc<Registry>) -> Arc<Registry> {
    if !sabotage::is_on(Switch::PromotionOutsideInSyncSet) {
        return registry;
    }
    let mut registry = Registry::clone(&registry);
    registry.shards.values_mut().for_each(|register| register.write_ack = WriteAck::Local);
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
                () = member.changed.notified() => {
                    self.feed_positions().await;
                    self.keep_in_sync_set();
                }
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
        if self.stream.orders.send(Order::Stop { done }).is_ok() {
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
                "this node stood still: it was paused, or its machine was busy with something else"
            );
        }
        self.next_tick_ms = now_ms + TICK_MS;
        let holds_keys = self.store.slots().key_count() > 0;
        if self.holds_keys != Some(holds_keys) {
            self.holds_keys = Some(holds_keys);
            self.feed(Input::HoldsKeys(holds_keys)).await;
        }
        self.feed_positions().await;
        self.feed(Input::CanVote(self.can_vote())).await;
        self.feed(Input::Tick).await;
        self.reopen_after_asking();
        self.keep_in_sync_set();
        self.finish_leave_requests();
        self.ask_nodes_in_doubt();
        let now_ms = platform::now_ms();
        if !self.is_copy && now_ms.saturating_sub(self.last_slow_tick_ms) >= SLOW_TICK_MS {
            self.last_slow_tick_ms = now_ms;
            self.request_election();
            self.refound_when_in_no_cluster(now_ms).await;
            self.ask_whether_forgotten(now_ms);
            self.find_members(now_ms).await;
            let registry = self.group_state.borrow().registry.clone();
            let refused_members = self.links.refused_nodes(|node| registry.nodes.contains_key(&node));
            self.status.set_links(self.links.list(), refused_members);
            self.forget_earlier_secrets();
            self.remember_logs();
            self.stream.replicas.refresh();
        }
    }

    fn remember_logs(&self) {
        // Before this start is recorded, the registry may be an old one, in which other masters are alone in
        // sync.
        if self.is_start_noted {
            let logs = self.cluster.to_remember();
            if *self.remembered_logs.borrow() != logs {
                self.remembered_logs.send_replace(logs);
            }
        }
    }

    /// Once every member has this node's password, the secrets of earlier passwords are refused.
    fn forget_earlier_secrets(&self) {
        let me = self.me.identity();
        let GroupState { registry, leader, .. } = self.group_state.borrow().clone();
        let others = registry.nodes.keys().copied().filter(|node| *node != me.node);
        // Without a leader the registry may be an old one that lacks members.
        if leader.is_none() || !me.secrets.forget_earlier(others) {
            return;
        }
        tracing::info!("every member has this node's password: the bus refuses nodes with an earlier one");
        let metadata = self.store.directory().metadata();
        platform::spawn_blocking(move || {
            if let Err(error) = me.secrets.keep(&metadata) {
                tracing::warn!(%error, "the secrets of earlier passwords are still in the data directory: this node accepts them again after a restart, for a moment");
            }
        });
    }

    async fn feed_positions(&mut self) {
        let mut positions = self.stream.member.positions(platform::now_ms());
        positions.can_write &= !self.status.hangs() || sabotage::is_on(Switch::HangsIgnored);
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
                if !hears_leader && !self.is_copy {
                    self.links.look_at(address);
                }
            }
            ConnectionEvent::NotTaken { verdict, start } => self.on_not_taken(start, verdict).await,
            ConnectionEvent::Unreached { address, error } => {
                let target = Target { ip: address.ip().to_string(), bus_port: address.port() };
                let (why, is_final) = (error.to_string(), error.is_final());
                self.feed(Input::Unreached { target, why, is_final }).await;
            }
            ConnectionEvent::Connected { kind: FrameKind::Metadata, connection, .. } => {
                let group = self.group.clone();
                platform::spawn(async move { group.serve(*connection).await });
            }
            ConnectionEvent::Connected { kind: FrameKind::LogStream, connection, from } => {
                self.stream_thread
                    .enter(|| platform::spawn(self.stream.sender.clone().serve(*connection, from)));
            }
            ConnectionEvent::Connected { kind: FrameKind::Messages, connection, .. } => {
                self.stream_thread.enter(|| platform::spawn(self.pubsub.clone().receive(*connection)));
            }
            ConnectionEvent::Connected { kind: FrameKind::Commands, connection, .. } => {
                (self.accept_server)(*connection);
            }
            ConnectionEvent::Connected { kind: FrameKind::SlotTransfer, connection, .. } => {
                self.stream_thread.enter(|| {
                    platform::spawn(transfer::target::serve(self.move_context.clone(), *connection))
                });
            }
            ConnectionEvent::Connected { kind, connection, from } => {
                tracing::warn!(peer = %connection.peer, %from, ?kind, "this version does not know this kind of connection");
            }
        }
    }

    /// Without `cluster-announce-ip` a node announces the address that it has on the bus's connections.
    async fn learn_own_address(&mut self, local: Option<SocketAddr>) {
        let Some(local) = local else { return };
        let ip = local.ip().to_canonical().to_string();
        if self.config.announced.address.ip.is_empty() && self.myself.address.ip != ip {
            self.myself.address.ip = ip;
            self.feed(Input::OwnRecord(self.myself.clone())).await;
        }
    }

    async fn on_group_state(&mut self) {
        let GroupState { registry, leader, voting, .. } = self.group_state.borrow_and_update().clone();
        self.status.set_voting(voting.clone());
        // A node that joins a cluster knows nothing until the new cluster sends it the registry.
        if registry.is_founded() {
            self.follow_registry(&registry);
            self.feed(Input::Registry(as_the_core_sees(registry))).await;
            self.feed(Input::Voting(voting)).await;
            self.feed(Input::Leader(leader)).await;
            self.feed(Input::CanVote(self.can_vote())).await;
            self.finish_leave_requests();
        }
    }

    fn follow_registry(&mut self, registry: &Registry) {
        if !registry.is_founded() || self.is_copy {
            return;
        }
        self.book.follow(registry);
        self.me.identity().starts.follow(registry, self.config.settings.node_timeout_ms);
        self.note_recorded_start(registry);
        self.links.keep_only(|node| registry.nodes.contains_key(&node));
        let me = self.me.identity().node;
        if let Some((_, register)) = registry.shard_of(me) {
            if register.master != me {
                self.stream.replicas.lose_mastership();
            }
            let others = register.members().filter(|member| *member != me).collect();
            self.stream.replicas.set_members(others, register);
            self.stream.byte_source.set_others(members_to_ask(register, me));
        }
    }

    async fn on_done(&mut self, done: Done) {
        match done {
            Done::Settled => self.feed_positions().await,
            Done::Paused { epoch, end } => self.feed(Input::WritesPaused { epoch, end }).await,
        }
    }

    async fn on_task_result(&mut self, result: TaskResult) {
        match result {
            TaskResult::Proposed(answer, result) => {
                // So that the client finds the change already in force when it gets its answer.
                self.on_group_state().await;
                answer.send(result).ok();
            }
            TaskResult::InSync(failure) => {
                self.is_changing_in_sync = false;
                self.on_group_state().await;
                if let Some(failure) = failure {
                    tracing::debug!(%failure, "the in-sync set was not changed");
                }
            }
            TaskResult::NotReleased { failure, answer } => {
                self.is_resetting = false;
                // If the task that carries out orders has ended, the slots stay closed.
                self.stream.orders.send(Order::Reopen).ok();
                answer.send(Err(failure)).ok();
            }
            TaskResult::LookedUp(wanted, found) => self.on_looked_up(&wanted, found),
            TaskResult::NotJoined => self.feed(Input::JoinFailed).await,
            TaskResult::Forgotten(cluster, is_so) => {
                self.is_asking_whether_forgotten = false;
                if is_so && !self.is_resetting && self.group.cluster() == cluster {
                    tracing::warn!("this node was forgotten by its cluster while it was away");
                    self.refound_after_removal().await;
                }
            }
            TaskResult::Released { hard, answer } => {
                let result = self.reset_to_empty(hard).await;
                self.is_resetting = false;
                let result = result.map_err(|error| RequestFailure::Refused(format!("ERR {error}")));
                answer.send(result.map(|()| Outcome::Done)).ok();
            }
        }
    }

    /// Proposes a change for a client, which gets the result.
    fn propose_for_client(&self, change: Change, answer: Answer) {
        self.propose(change, move |result| TaskResult::Proposed(answer, result));
    }

    fn propose(
        &self,
        change: Change,
        to_task_result: impl FnOnce(Result<Outcome, RequestFailure>) -> TaskResult + Send + 'static,
    ) {
        let (group, result_sender) = (self.group.clone(), self.result_sender.clone());
        platform::spawn(async move {
            let result = group.propose(change).await.map_err(RequestFailure::from);
            result_sender.send(to_task_result(result)).ok();
        });
    }

    // ---- outputs ----

    async fn feed(&mut self, input: Input) {
        self.step(input).await;
    }

    /// Does one step of the core and carries out its outputs. Returns the core's answer to the input, if it
    /// has one.
    async fn step(&mut self, input: Input) -> Option<Result<(), holdfast_cluster::Refusal>> {
        let out = self.cluster.step(platform::now_ms(), input);
        let Outputs {
            view,
            events,
            propose,
            reconnect,
            found,
            send,
            answer,
            lease_until_ms,
            is_cut_off,
            wake_at_ms,
        } = out;
        self.group.set_cut_off(is_cut_off);
        self.next_tick_ms = self.next_tick_ms.min(wake_at_ms);
        // Its successor serves as soon as the cluster has removed this node, without waiting for the lease to
        // run out.
        self.status.set_lease_until(if self.is_resetting { 0 } else { lease_until_ms });
        if let Some(view) = view {
            self.publish(view);
        }
        for event in events {
            self.on_event(event).await;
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
        for Whereabouts { node, ip, bus_port } in found {
            match ip.parse() {
                Ok(ip) => self.hear(node, SocketAddr::new(ip, bus_port)),
                Err(_) => tracing::debug!(%node, ip, "no address"),
            }
        }
        for holdfast_cluster::Send { to, message } in send {
            let asks_to_join = matches!(&message.body, Body::Meet(request) if request.may_join);
            if asks_to_join && !self.may_ask_to_join().await {
                // The core repeats it.
                continue;
            }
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
        answer
    }

    fn publish(&self, view: Arc<View>) {
        (self.config.on_view)(&view);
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

    async fn on_event(&mut self, event: Event) {
        match &event {
            Event::Failed { .. }
            | Event::UncleanPromotion { .. }
            | Event::LeaseExpired
            | Event::CannotWriteLog { .. }
            | Event::MeetFailed { .. }
            | Event::HandoverFailed { .. }
            | Event::Serving(Some(_)) => {
                tracing::warn!("{event}");
            }
            _ => tracing::info!("{event}"),
        }
        let order = match event {
            Event::Role { shard, epoch, role: Role::Master } if !self.may_lead(shard, epoch) => return,
            Event::Role { shard, epoch, role } => Order::Role { shard, epoch, role },
            Event::Fence { shard, epoch } => Order::Fence { shard, epoch },
            Event::PauseWrites { epoch, .. } => Order::Pause { epoch },
            Event::ResumeWrites { .. } => Order::Resume,
            Event::Met { target } => return self.answer_meet(&target, Ok(Outcome::Done)),
            Event::MeetFailed { target, refusal } => {
                let why = match refusal {
                    Some(refusal) => refusal.to_string(),
                    None => format!(
                        "ERR {}:{} does not answer: is a node running there, can its bus port be reached from here, and has it the same \
                         cluster-secret? The log of both nodes says more. If CLUSTER NODES lists it all the same, it announces an address \
                         at which it cannot be reached: mend cluster-announce-ip there",
                        target.ip, target.bus_port
                    ),
                };
                return self.answer_meet(&target, Err(RequestFailure::Refused(why)));
            }
            Event::MigrateReplica { to } => {
                let change =
                    Change::Replicate { node: self.me.identity().node, master: to, node_is_empty: true };
                // The outcome shows in the registry. The core repeats the event if it is still needed.
                let (answer, _) = oneshot::channel();
                return match self.must_ask_master_to_leave() {
                    true => self.leave_in_sync_set_first(AfterLeaving::Propose(change), answer),
                    false => self.propose_for_client(change, answer),
                };
            }
            Event::MoveSlots { slots, to } => {
                // The core sees in the registry whether they have moved.
                let (answer, _) = oneshot::channel();
                return self.move_slots((new_move_name(), slots, to), false, answer);
            }
            Event::Join { cluster, seeds } => return self.join(cluster, &seeds).await,
            Event::Removed if !self.is_resetting => return self.refound_after_removal().await,
            _ => return,
        };
        if self.stream.orders.send(order).is_err() {
            tracing::error!("the task that carries out the cluster's decisions has ended");
        }
    }
}

#[cfg(all(test, not(feature = "simulation")))]
mod tests;
