//! The core itself, which passes each input to its components and turns their answers into outputs. Only this
//! module knows all components. The rules are in the components.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use holdfast_ids::{Epoch, NodeId, ShardId};

use crate::election::handover::{ForcedFailover, MasterSide, ReplicaSide};
use crate::election::lease::{Lease, VoterChange, WithheldLeases};
use crate::election::rebalance::Rebalance;
use crate::election::stalls::{RetreatAttempts, Stalls};
use crate::gossip::cluster_time::ClusterTime;
use crate::gossip::failure_detector::Detector;
use crate::gossip::message::{
    Body, Header, LogReport, Message, MessageCounts, NodeLocation, NodeReport, SyncedLog,
};
use crate::gossip::node_table::NodeTable;
use crate::gossip::pings::{self, Gossip, ReportScope};
use crate::gossip::random::Random;
use crate::gossip::view::{DownReason, Liveness, Routes, View};
use crate::interface::actions::{Action, Job, Role};
use crate::interface::events::Event;
use crate::interface::requests::Ticket;
use crate::interface::{Destination, Input, Outputs, OwnRecord, Send, Settings};
use crate::membership::join::{Joining, Target};
use crate::membership::replica_migration::ReplicaMigration;
use crate::registry::Registry;
use crate::registry::change::{Change, Refusal};
use crate::slots::slot_balance::SlotBalance;
use under_way::{AutoJoin, ClosedSlots, Departure, Diagnosis, InSyncSet, Membership};
use users_lease::{UsersLease, UsersWait};

mod addresses;
/// Operations that the core has begun and not finished.
mod under_way;
mod pongs;
mod clocks;
mod closed_slots;
mod departures;
mod in_sync_set;
mod membership;
/// When an ACL change may be answered, and how long a node may treat its ACL users as current.
pub(crate) mod users_lease;
mod on_request;
mod users;
mod auto_join;
mod leader_duties;
mod older_directories;
mod on_registry;
mod own_record;
mod own_shard;
mod diagnosis;
mod new_connections;
mod retreat;
mod on_message;

/// The driver passes in a tick at least this often.
const TICK_MS: u64 = 100;
/// A change that is still needed is proposed again after this time.
const REPROPOSE_MS: u64 = 1000;
/// The view of the cluster is rebuilt after this time at the latest, because it shows ping and pong times.
const VIEW_MS_MAX: u64 = 1000;

/// One node's view of its cluster, and its part in it.
pub struct Cluster {
    me: NodeId,
    settings: Settings,
    registry: Arc<Registry>,
    table: NodeTable,
    leader: Option<NodeId>,
    /// The voters of the metadata group's Raft.
    voting: Arc<BTreeSet<NodeId>>,
    can_vote: bool,
    /// This node is about to stop, and must not be made a voter any more.
    is_stopping: bool,
    /// This node must not become a master. It would exit without a handover, and the election after that
    /// would leave the other member alone, without a test of that member's link.
    has_announced_stop: bool,
    /// When this core started. The core does not know which leases this node granted before its restart, so
    /// it assumes that the last lease was granted at this time.
    started_ms: Option<u64>,
    /// Added to the clock to make the tokens of pings. So a pong that answers a ping from before this node's
    /// restart matches no current token.
    token_base: u64,
    withheld: WithheldLeases,
    voter_change: VoterChange,
    /// The elections that this node conducts as metadata leader: the epoch, and when this node first saw the
    /// election.
    elections: BTreeMap<ShardId, (Epoch, u64)>,
    voters_checked_ms: u64,
    learners_checked_ms: u64,
    rebalance: Rebalance,
    slot_balance: SlotBalance,
    replica_migration: ReplicaMigration,
    myself: OwnRecord,
    rng: Random,
    gossip: Gossip,
    time: ClusterTime,
    /// The last event that was reported about the machine's clock said that the clock is wrong.
    is_clock_off: bool,
    lease: Lease,
    users_lease: UsersLease,
    users_waits: Vec<UsersWait>,
    joining: Joining,
    auto_join: AutoJoin,
    replica_side: ReplicaSide,
    master_side: MasterSide,
    forced_failover: ForcedFailover,
    departures: Vec<Departure>,
    membership: Membership,
    closed_slots: ClosedSlots,
    in_sync_set: InSyncSet,
    /// The id of the latest job. The ids start at a random number, so that they do not collide with those of
    /// an earlier core in this process.
    last_job: Job,
    /// The request that waits for the outcome of each proposal.
    proposed_for: BTreeMap<Job, Ticket>,
    /// The requests that wait for the outcome of a MEET.
    meeting_for: Vec<(Target, Ticket)>,
    /// The shard config names this node master at this epoch, but an election must come first.
    needs_election: Option<(ShardId, Epoch)>,
    positions: Option<LogReport>,
    /// Durable log positions of other nodes, saved before this node's restart. An entry is removed when that
    /// node is heard.
    remembered: BTreeMap<NodeId, SyncedLog>,
    /// The furthest position up to which this node's log was once durable, according to the voters.
    had_synced: Option<SyncedLog>,
    /// The cluster's epoch when this node was about to become master with a salvaged log.
    salvaged_at: Option<Epoch>,
    holds_keys: bool,
    /// The registry has listed this node in the shard whose data the node holds. If the node is missing from
    /// the registry later, it was removed.
    was_member: bool,
    proposed: Vec<(Change, u64)>,
    /// Members that were found at other addresses than those in the registry.
    moved: Vec<NodeLocation>,
    /// Nodes that this node proposed as members, with the address and the token for their welcome.
    welcoming: BTreeMap<NodeId, (Target, u64)>,
    /// This process runs on a copy of a running node's directory.
    is_copy: bool,
    /// Since when the registry has recorded this node's current process start (incarnation).
    recorded_ms: Option<u64>,
    /// Since when this node has delayed recording its process start in the registry, and its shard's fence
    /// (the oldest epoch that members accept) at that time.
    unrecorded: Option<(u64, Epoch)>,
    reported_role: Option<(ShardId, Epoch, Role)>,
    reported_fence: Option<(ShardId, Epoch)>,
    reported_down: Option<Option<DownReason>>,
    /// When the startup phase began. During that phase it is normal that the node does not serve. This is
    /// `None` after the phase, when not serving is logged as a warning.
    starting_since_ms: Option<u64>,
    /// At the last check this node was the master of slots and had a lease.
    had_lease: bool,
    ticked_ms: Option<u64>,
    stalls: Stalls,
    diagnosis: Diagnosis,
    new_connections: under_way::NewConnections,
    retreat_attempts: RetreatAttempts,
    sent: MessageCounts,
    received: MessageCounts,
    view: Arc<View>,
    routes_are_stale: bool,
}

impl Cluster {
    /// The core of node `me` at its start. `registry` comes from the log of the node's metadata group
    /// (unfounded on a node that is joining). `seed` is for random numbers.
    pub fn new(
        me: NodeId,
        myself: OwnRecord,
        settings: Settings,
        registry: Arc<Registry>,
        seed: u64,
    ) -> Self {
        let mut table = NodeTable::default();
        table.follow(&registry, me, 0);
        let mut rng = Random::new(seed);
        Self {
            me,
            settings,
            view: Arc::new(View::initial(me, &registry)),
            registry,
            table,
            leader: None,
            voting: Arc::default(),
            can_vote: true,
            is_stopping: false,
            has_announced_stop: false,
            started_ms: None,
            token_base: rng.next_u64(),
            withheld: WithheldLeases::default(),
            voter_change: VoterChange::default(),
            elections: BTreeMap::new(),
            voters_checked_ms: 0,
            learners_checked_ms: 0,
            rebalance: Rebalance::default(),
            slot_balance: SlotBalance::default(),
            replica_migration: ReplicaMigration::default(),
            myself,
            rng,
            gossip: Gossip::default(),
            time: ClusterTime::default(),
            is_clock_off: false,
            lease: Lease::default(),
            users_lease: UsersLease::default(),
            users_waits: Vec::new(),
            joining: Joining::default(),
            auto_join: AutoJoin::default(),
            replica_side: ReplicaSide::default(),
            master_side: MasterSide::default(),
            forced_failover: ForcedFailover::default(),
            departures: Vec::new(),
            membership: Membership::default(),
            closed_slots: ClosedSlots::default(),
            in_sync_set: InSyncSet::default(),
            last_job: Job(seed),
            proposed_for: BTreeMap::new(),
            meeting_for: Vec::new(),
            needs_election: None,
            positions: None,
            remembered: BTreeMap::new(),
            had_synced: None,
            salvaged_at: None,
            holds_keys: false,
            was_member: false,
            proposed: Vec::new(),
            moved: Vec::new(),
            welcoming: BTreeMap::new(),
            is_copy: false,
            recorded_ms: None,
            unrecorded: None,
            reported_role: None,
            reported_fence: None,
            reported_down: None,
            starting_since_ms: None,
            had_lease: false,
            ticked_ms: None,
            stalls: Stalls::default(),
            diagnosis: Diagnosis::default(),
            new_connections: Default::default(),
            retreat_attempts: RetreatAttempts::default(),
            sent: MessageCounts::default(),
            received: MessageCounts::default(),
            routes_are_stale: true,
        }
    }

    /// Processes one input at the time `now_ms`, which must never decrease. Returns everything that the
    /// driver has to do about the input.
    pub fn step(&mut self, now_ms: u64, input: Input) -> Outputs {
        let mut out = Outputs { wake_at_ms: now_ms + TICK_MS, ..Outputs::default() };
        if self.started_ms.is_none() {
            self.started_ms = Some(now_ms);
            self.starting_since_ms = Some(now_ms);
            self.users_lease = UsersLease::new(&detector(&self.registry, self, now_ms));
        }
        match input {
            Input::Tick => self.on_tick(now_ms, &mut out),
            Input::Received { message, from_ip } => self.on_message(now_ms, *message, from_ip, &mut out),
            Input::Link { node, connected } => {
                if let Some(peer) = self.table.get_mut(node) {
                    peer.connected = connected;
                    if connected {
                        peer.reconnect_ms = now_ms;
                        self.tell_addresses(now_ms, node, &mut out);
                    }
                }
            }
            Input::Moved(moved) => self.on_moved(now_ms, moved, &mut out),
            Input::Seed(seed) => self.on_seed(now_ms, seed, &mut out),
            Input::ConnectionRefused(node) => self.on_connection_refused(now_ms, node, &mut out),
            Input::Unreached { target, why, is_final } => {
                if let Some(refusal) = self.joining.on_unreached(&target, why, is_final) {
                    out.events.push(Event::MeetFailed { target, refusal: Some(refusal) });
                    // The next MEET may have been waiting for this MEET to end.
                    self.send_meets(now_ms, &mut out);
                }
            }
            Input::JoinFailed(why) => self.on_join_failed(now_ms, &why, &mut out),
            Input::Founded { node, registry } => self.on_founded(now_ms, node, registry, &mut out),
            Input::NotFounded(why) => self.on_not_founded(why, &mut out),
            Input::Group(part) => self.membership.group = part,
            Input::IsCopy => {
                self.is_copy = true;
                self.refresh_view(now_ms, &mut out);
            }
            Input::Registry(registry) => self.on_registry(now_ms, registry, &mut out),
            Input::Leader(leader) => {
                if leader.is_some() && leader != self.leader {
                    // Proposals made under the previous leader, or without a leader, may have been lost.
                    self.proposed.clear();
                }
                self.leader = leader;
                self.do_leader_duties(now_ms, &mut out);
            }
            Input::Voting(voting) => {
                self.voting = voting;
                self.step_departures(now_ms, None, &mut out);
            }
            Input::CanVote(can_vote) => self.on_can_vote(now_ms, can_vote && !self.is_stopping, &mut out),
            Input::Log(positions) => {
                self.on_positions(now_ms, positions, &mut out);
                self.keep_in_sync_set(now_ms, &mut out);
            }
            Input::Delays(delays) => self.on_delays(now_ms, delays, &mut out),
            Input::InSyncPlan(plan) => self.on_in_sync_plan(now_ms, plan, &mut out),
            Input::WritesPaused { epoch, end } => self.master_side.on_paused(epoch, end),
            Input::Remembered(remembered) => self.remembered = remembered,
            Input::HoldsKeys(holds_keys) => self.holds_keys = holds_keys,
            Input::Asked(ticket, request) => self.on_request(now_ms, ticket, request, &mut out),
            Input::Done(job, done) => self.on_done(now_ms, job, done, &mut out),
            Input::OwnRecord(myself) => {
                if myself.incarnation != self.myself.incarnation {
                    // The state that was recorded for the previous process start (incarnation) does not apply
                    // to the new one.
                    self.recorded_ms = None;
                    self.unrecorded = None;
                    self.reported_role = None;
                }
                self.myself = myself;
            }
            Input::Settings(settings) => {
                self.settings = Settings { is_open: self.settings.is_open, ..settings };
                self.update_unclean_failover(now_ms, &mut out);
                // After a change to `write-ack in-sync`, no write is acknowledged until the shard config has
                // recorded the new setting.
                self.keep_in_sync_set(now_ms, &mut out);
            }
        }
        self.step_handovers(now_ms, &mut out);
        self.answer_meets(&mut out);
        self.reopen_slots(&mut out);
        self.step_users(now_ms, &mut out);
        out.lease_until_ms = self.lease_until_ms(now_ms);
        out.time_offset_ms = self.time.offset_ms();
        out.must_not_lead = self.is_cut_off(now_ms) || self.new_connections.is_to_blame;
        out.wants_lead = self.wants_lead(now_ms);
        if self.is_copy {
            out.propose.clear();
            out.reconnect.clear();
        }
        if self.is_copy || self.is_silent(now_ms) {
            out.send.clear();
        }
        out
    }

    /// Whether most voters have not answered this node for half the node timeout. Always false during the
    /// first half node timeout after a start.
    fn is_cut_off(&self, now_ms: u64) -> bool {
        let detector = detector(&self.registry, self, now_ms);
        self.ran_ms(now_ms) > detector.timeout_ms / 2 && !detector.is_answered(&self.table)
    }

    fn ran_ms(&self, now_ms: u64) -> u64 {
        self.started_ms.map_or(0, |started_ms| now_ms.saturating_sub(started_ms))
    }

    /// Until when this node may serve as master.
    pub fn lease_until_ms(&self, now_ms: u64) -> u64 {
        // A node that is being reset must not use its lease, because its successor serves without waiting for
        // that lease to expire.
        if self.is_copy || self.is_resetting() {
            return 0;
        }
        self.lease.until_ms(&detector(&self.registry, self, now_ms), &self.table)
    }

    /// Whether the outcome of a CLUSTER MEET with `target` is still open.
    #[cfg(test)]
    pub fn is_meeting(&self, target: &Target) -> bool {
        self.joining.is_meeting(target)
    }

    /// Whether this node has been admitted to another cluster, and does not have its registry yet.
    #[cfg(test)]
    pub fn is_joining(&self) -> bool {
        self.joining.is_joining()
    }

    /// Whether this process runs on a copy of a running node's directory ([`Input::IsCopy`]).
    pub fn is_copy(&self) -> bool {
        self.is_copy
    }

    /// What this node reports about itself.
    pub fn myself(&self) -> &OwnRecord {
        &self.myself
    }

    /// The registry on which the last outputs were based.
    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    /// The newest snapshot of the cluster's state.
    pub fn view(&self) -> &Arc<View> {
        &self.view
    }

    // ---- time ----

    fn on_tick(&mut self, now_ms: u64, out: &mut Outputs) {
        let gap_ms = self.ticked_ms.replace(now_ms).map_or(0, |then| now_ms.saturating_sub(then));
        let stood_still = gap_ms > self.node_timeout_ms() / 2;
        self.stalls.on_tick(now_ms, gap_ms, TICK_MS, self.settings.slow_replica_wait_ms);
        let registry = self.registry.clone();
        let detector = detector(&registry, self, now_ms);
        if stood_still {
            detector.restart_ping_timeouts(&mut self.table);
        }
        let suspects = detector.mark_suspected(&mut self.table);
        let recovered = detector.mark_recovered(&mut self.table);
        let due = self.gossip.due_pings(&detector, &self.table, &mut self.rng);
        let mut renewing = pings::due_renewals(&detector, &self.table);
        renewing.retain(|voter| !due.contains(voter));
        out.reconnect = pings::due_reconnects(&detector, &mut self.table);
        self.routes_are_stale |= !suspects.is_empty() || !recovered.is_empty();
        for node in due {
            self.send_ping(now_ms, node, out);
        }
        for voter in renewing {
            self.send_ping_with(now_ms, voter, ReportScope::SuspectsOnly, out);
        }
        if !suspects.is_empty() {
            self.report_suspicion(now_ms, out);
        }
        out.events.extend(suspects.into_iter().map(Event::Suspected));
        out.events.extend(recovered.into_iter().map(Event::Recovered));
        self.declare_failed(now_ms, out);
        self.update_time(out);
        self.send_meets(now_ms, out);
        self.update_own_record(now_ms, out);
        self.report_durations(now_ms, out);
        self.report_placement(now_ms, out);
        self.update_unclean_failover(now_ms, out);
        self.report_role(now_ms, out);
        self.report_withheld_leases(now_ms, out);
        self.pass_on_reports(now_ms, out);
        self.do_leader_duties(now_ms, out);
        self.watch_lease(now_ms);
        self.test_new_connections(now_ms, out);
        self.retreat_if_sick(now_ms, out);
        self.watch_leader(now_ms);
        self.migrate_replica(now_ms, out);
        self.step_departures(now_ms, None, out);
        self.watch_membership(now_ms, out);
        self.watch_auto_join(now_ms, out);
        self.refresh_view(now_ms, out);
    }

    /// Tells the other voters at once that this node suspects a node, so that the failure is declared as soon
    /// as a majority of the voters suspects that node.
    fn report_suspicion(&mut self, now_ms: u64, out: &mut Outputs) {
        let registry = self.registry.clone();
        if registry.voters.contains(&self.me) {
            for voter in registry.other_voters(self.me) {
                self.send_ping(now_ms, voter, out);
            }
        }
    }

    fn on_connection_refused(&mut self, now_ms: u64, node: NodeId, out: &mut Outputs) {
        let registry = self.registry.clone();
        if !detector(&registry, self, now_ms).on_connection_refused(&mut self.table, node) {
            return;
        }
        self.routes_are_stale = true;
        out.events.push(Event::ConnectionRefused(node));
        self.report_suspicion(now_ms, out);
        self.declare_failed(now_ms, out);
        self.do_leader_duties(now_ms, out);
        self.refresh_view(now_ms, out);
    }

    /// The cluster's node timeout.
    fn node_timeout_ms(&self) -> u64 {
        self.registry.durations.node_timeout_ms(self.settings.node_timeout_ms)
    }

    fn declare_failed(&mut self, now_ms: u64, out: &mut Outputs) {
        let registry = self.registry.clone();
        for node in detector(&registry, self, now_ms).mark_failed(&mut self.table) {
            self.routes_are_stale = true;
            out.events.push(Event::Failed { node, by: None });
            if !self.table.i_vote() {
                continue; // The voters tell all nodes; a thousand nodes telling a thousand would be too much.
            }
            for to in self.table.ids().to_vec() {
                self.send(now_ms, Destination::Node(to), Body::Fail { node }, out);
            }
        }
    }

    fn send_meets(&mut self, now_ms: u64, out: &mut Outputs) {
        if self.is_copy {
            // A process on a copied directory has no connections, so its MEETs would time out, and the error
            // would blame the network.
            let refused = |target| Event::MeetFailed { target, refusal: Some(Refusal::IdTaken) };
            out.events.extend(self.joining.end_meetings().map(refused));
        }
        for (target, refusal) in self.joining.expired(now_ms, self.node_timeout_ms()) {
            out.events.push(Event::MeetFailed { target, refusal });
        }
        if let Some((cluster, seeds)) = self.joining.due_again(now_ms) {
            out.actions.push(Action::Join { cluster, seeds });
        }
        let asks_to_join = self.may_join() && self.joining.has_meetings();
        if asks_to_join && !self.may_ask_to_join(out) {
            return;
        }
        for (target, token) in self.joining.due(now_ms, self.may_join()) {
            let Some(request) = self.join_request(token) else { continue };
            self.send(now_ms, Destination::Address(target), Body::Meet(request), out);
        }
    }

    /// Whether the registry has recorded this node's current process start (incarnation). Until it has, the
    /// node is not master and serves nothing.
    fn start_is_recorded(&self) -> bool {
        let record = self.registry.nodes.get(&self.me);
        !self.is_copy && record.is_none_or(|record| record.incarnation == self.myself.incarnation)
    }

    // ---- outgoing messages and proposals ----

    fn header(&self, now_ms: u64) -> Header {
        let shard_config = self.registry.shard_of(self.me).map(|(_, shard_config)| shard_config);
        Header {
            cluster: self.registry.cluster,
            sender: self.me,
            incarnation: self.myself.incarnation,
            registry_version: self.registry.version,
            epoch: shard_config.map(|r| r.epoch).unwrap_or_default(),
            current_epoch: self.registry.current_epoch,
            is_master: shard_config.is_some_and(|r| r.master == self.me),
            can_vote: self.can_vote,
            positions: self.my_positions(now_ms),
            ping_token: self.token_base.wrapping_add(now_ms),
            grants: None,
            remembers: None,
            users_version: self.registry.users.version,
            confirms_users: None,
            clocks: None,
        }
    }

    fn send(&mut self, now_ms: u64, to: Destination, body: Body, out: &mut Outputs) {
        self.sent.count(body.kind());
        out.send.push(Send { to, message: Message { header: self.header(now_ms), body } });
    }

    fn send_ping(&mut self, now_ms: u64, node: NodeId, out: &mut Outputs) {
        self.send_ping_with(now_ms, node, ReportScope::SomeMembers, out);
    }

    fn send_ping_with(&mut self, now_ms: u64, node: NodeId, scope: ReportScope, out: &mut Outputs) {
        let reports = self.reports_for(now_ms, node, scope);
        self.table.on_ping_sent(node, now_ms);
        self.send(now_ms, Destination::Node(node), Body::Ping(reports), out);
    }

    fn reports_for(&mut self, now_ms: u64, to: NodeId, scope: ReportScope) -> Vec<NodeReport> {
        let detector = detector(&self.registry, self, now_ms);
        pings::reports_for(&detector, &self.table, Some(to), scope, &mut self.rng)
    }

    fn propose(&mut self, now_ms: u64, change: Change, out: &mut Outputs) {
        self.proposed.retain(|(_, then_ms)| now_ms.saturating_sub(*then_ms) < REPROPOSE_MS);
        if self.proposed.iter().all(|(proposed, _)| *proposed != change) {
            self.proposed.push((change.clone(), now_ms));
            out.propose.push(change);
        }
    }

    /// Reports whether clients are served. Not serving causes no warning during the first node timeout after
    /// a start, or in a new cluster whose slots were never all assigned.
    fn report_serving(&mut self, now_ms: u64, down: Option<DownReason>, out: &mut Outputs) {
        let timeout_ms = self.node_timeout_ms();
        let start_ends = |since_ms: &mut u64| match down {
            None | Some(DownReason::Copy) => true,
            Some(DownReason::SlotUnassigned) => {
                *since_ms = now_ms;
                false
            }
            Some(_) => now_ms - *since_ms > timeout_ms,
        };
        let has_ended = self.starting_since_ms.take_if(start_ends).is_some();
        if self.reported_down.replace(down) != Some(down) || has_ended {
            self.routes_are_stale = true;
            out.events.push(match (down, self.starting_since_ms) {
                (Some(down), Some(_)) => Event::NotServingYet(down),
                _ => Event::Serving(down),
            });
        }
    }

    fn refresh_view(&mut self, now_ms: u64, out: &mut Outputs) {
        let registry = self.registry.clone();
        let detector = detector(&registry, self, now_ms);
        let is_behind = !self.start_is_recorded() || self.time.is_in_doubt(&registry);
        let down = {
            let down = self.lease.down_reason(&detector, &self.table, self.settings.require_full_coverage);
            if is_behind {
                // After all nodes have restarted, a voter grants no leases until the registry has recorded
                // that voter's new process start. So do not count this time as time without a lease.
                self.lease.wait_anew();
            }
            if self.is_copy {
                Some(DownReason::Copy)
            } else if is_behind
                && !matches!(down, Some(DownReason::NotJoined | DownReason::Minority | DownReason::NoLease))
            {
                Some(DownReason::CatchingUp)
            } else {
                down
            }
        };
        let holds = self.lease.holds_requests(&detector, &self.table, down) && !is_behind;
        let (down, held_for) = if holds { (None, down) } else { (down, None) };
        self.routes_are_stale |= held_for != self.view.routes.held_for;
        let serves = registry.serves_slots(self.me);
        let has_lease = serves && now_ms < self.lease_until_ms(now_ms);
        if core::mem::replace(&mut self.had_lease, has_lease) && serves && !has_lease && !self.is_resetting()
        {
            out.events.push(Event::LeaseExpired);
        }
        self.report_serving(now_ms, down, out);
        let is_current = self.view_shows_overdue_members(now_ms);
        if is_current && !self.routes_are_stale && now_ms.saturating_sub(self.view.taken_ms) < VIEW_MS_MAX {
            return;
        }
        let table = &self.table;
        let routes = if core::mem::take(&mut self.routes_are_stale) {
            let routes = Routes::new(self.me, &registry, |id| table.health(id), down);
            Arc::new(if let Some(why) = held_for { routes.holding_requests(why) } else { routes })
        } else {
            self.view.routes.clone()
        };
        let liveness = |id: NodeId| {
            let mine = || Liveness {
                connected: true,
                cannot_vote: !self.can_vote,
                positions: self.my_positions(now_ms),
                ..Liveness::default()
            };
            let liveness = if id == self.me { mine() } else { detector.liveness(table, id) };
            Liveness { obstacle: self.obstacle_of(now_ms, id), ..liveness }
        };
        let counts = (self.sent, self.received);
        self.view = Arc::new(View::new(&registry, &routes, liveness, counts, self.leader, now_ms));
        out.view = Some(self.view.clone());
    }
}

/// Builds the failure detector's arguments. The registry is borrowed separately from the core, so that the
/// core's table can be changed.
fn detector<'a>(registry: &'a Registry, cluster: &Cluster, now_ms: u64) -> Detector<'a> {
    Detector { me: cluster.me, registry, now_ms, timeout_ms: cluster.node_timeout_ms() }
}

#[cfg(test)]
mod tests;
