//! The metadata leader's duties for the whole cluster: it begins elections for failed masters, conducts them,
//! and keeps the voters spread out. All state that these duties need is in the registry and the node table,
//! so that the next leader can continue where this one stopped.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use holdfast_ids::{Epoch, NodeId, ShardId};

use super::under_way::Goal;
use super::{Cluster, detector};
use crate::election::lease::VoterChange;
use crate::election::promotion::{Decision, Election, MemberState, Rules};
use crate::election::rebalance::Rebalance;
use crate::gossip::message::{Body, Header, LogReport};
use crate::gossip::node_table::Peer;
use crate::gossip::view::Health;
use crate::interface::actions::Action;
use crate::interface::events::Event;
use crate::interface::{Destination, Outputs};
use crate::membership::replica_migration::new_master_for;
use crate::registry::change::Change;
use crate::registry::shard_config::{Pending, ShardConfig};
use crate::registry::voters::{desired_learners, desired_voters};
use crate::slots::slot_balance::SlotBalance;

/// How often the leader checks which nodes should be voters and learners.
const VOTERS_EVERY_MS: u64 = 1000;
/// A member's header that a voter has forwarded stays valid for this long. The voter forwards a header at
/// every tick while it hears the member.
const PASSED_ON_VALID_MS: u64 = 500;

impl Cluster {
    /// Does what the leader of the metadata group has to do now. On any other node it only clears what a
    /// leader keeps in memory.
    pub(super) fn do_leader_duties(&mut self, now_ms: u64, out: &mut Outputs) {
        self.withheld.keep_only(&self.registry);
        if self.leader != Some(self.me) {
            self.elections.clear();
            self.rebalance = Rebalance::default();
            self.slot_balance = SlotBalance::default();
            self.voter_change = VoterChange::default();
            return;
        }
        let registry = self.registry.clone();
        self.elections.retain(|shard, (epoch, _)| {
            registry
                .shards
                .get(shard)
                .and_then(|r| r.pending)
                .is_some_and(|pending| pending.epoch() == *epoch)
        });
        for (&shard, shard_config) in &registry.shards {
            match shard_config.pending {
                Some(Pending::Election { epoch, candidate, .. }) => {
                    let (_, since_ms) = *self.elections.entry(shard).or_insert((epoch, now_ms));
                    let watched_ms = now_ms.saturating_sub(since_ms);
                    let expires_at_ms = self.lease_expires_at_ms(now_ms, shard, shard_config, epoch);
                    let lease_expired = expires_at_ms.is_some_and(|at_ms| now_ms >= at_ms);
                    if let Some(at_ms) = expires_at_ms.filter(|_| !lease_expired) {
                        out.wake_at_ms = out.wake_at_ms.min(at_ms);
                    }
                    let election =
                        Election { shard, shard_config, epoch, candidate, watched_ms, lease_expired };
                    self.conduct_election(now_ms, election, out);
                }
                Some(Pending::Handover { .. }) | None => {
                    if self.needs_election(shard, shard_config) {
                        let expected = shard_config.expected();
                        let begin = Change::BeginElection { shard, expected, candidate: None };
                        self.propose(now_ms, begin, out);
                    }
                }
            }
        }
        if let Some(change) =
            self.voter_change.next_step(&detector(&registry, self, now_ms), &self.table, &self.voting)
        {
            self.propose(now_ms, change, out);
        }
        self.spread_voters(now_ms, out);
        self.choose_learners(now_ms, out);
        self.remove_replaced(now_ms, out);
        if self.settings.rebalance_masters {
            self.rebalance_masters(now_ms, out);
        } else {
            self.rebalance = Rebalance::default();
        }
        match self.settings.rebalance_slots_after_ms {
            Some(calm_ms) => self.rebalance_slots(now_ms, calm_ms, out),
            None => self.slot_balance = SlotBalance::default(),
        }
    }

    /// Moves this replica to a master that has no replica, if this replica's own master has more replicas
    /// than it needs.
    pub(super) fn migrate_replica(&mut self, now_ms: u64, out: &mut Outputs) {
        let to = self.settings.migration_barrier.filter(|_| self.leader.is_some()).and_then(|barrier| {
            let timeout_ms = self.node_timeout_ms();
            let is_healthy = |peer: &Peer| peer.health() == Health::Fine && peer.runs(now_ms, timeout_ms);
            let is_alive = |node| node == self.me || self.table.get(node).is_some_and(is_healthy);
            let is_up_to_date =
                |shard_config: &ShardConfig, node| is_alive(node) && shard_config.counts_as_in_sync(node);
            new_master_for(&self.registry, self.me, is_alive, is_up_to_date, barrier)
        });
        if let Some(to) = self.replica_migration.step(to, now_ms) {
            out.events.push(Event::MigrateReplica { to });
            self.depart(now_ms, Goal::Replicate { master: to, node_is_empty: true }, None, out);
        }
    }

    fn rebalance_masters(&mut self, now_ms: u64, out: &mut Outputs) {
        let mut rebalance = core::mem::take(&mut self.rebalance);
        let is_poor_master =
            |node| self.positions_of(now_ms, node).is_some_and(|at| at.stalls || at.link.restores_indexes);
        let is_healthy = |node| self.is_healthy(now_ms, node) && !is_poor_master(node);
        let handovers = rebalance.step(&self.registry, is_healthy, now_ms, self.node_timeout_ms());
        self.rebalance = rebalance;
        for change in handovers {
            if let Change::BeginHandover { shard, to, .. } = change {
                out.events.push(Event::RebalanceHandover { shard, to });
            }
            self.propose(now_ms, change, out);
        }
    }

    fn rebalance_slots(&mut self, now_ms: u64, calm_ms: u64, out: &mut Outputs) {
        let mut slot_balance = core::mem::take(&mut self.slot_balance);
        let next = slot_balance.step(&self.registry, |node| self.is_healthy(now_ms, node), now_ms, calm_ms);
        self.slot_balance = slot_balance;
        if let Some((slots, shard)) = next
            && let Some(shard_config) = self.registry.shards.get(&shard)
        {
            out.actions.push(Action::MoveSlots { slots, to: shard_config.master });
        }
    }

    /// Whether a node is under no suspicion and can write its log.
    fn is_healthy(&self, now_ms: u64, node: NodeId) -> bool {
        let can_write = |at: Option<LogReport>| at.is_none_or(|at| at.can_write);
        if node == self.me {
            return can_write(self.my_positions(now_ms));
        }
        self.table.get(node).is_some_and(|peer| {
            peer.health() == Health::Fine
                && peer.heard_within(now_ms, self.node_timeout_ms())
                && can_write(peer.header.as_ref().and_then(|header| header.positions))
        })
    }

    /// When the old master's last lease expires, or `None` while that is unknown. If this node is a voter,
    /// the leases that it has granted itself count too.
    fn lease_expires_at_ms(
        &mut self,
        now_ms: u64,
        shard: ShardId,
        shard_config: &ShardConfig,
        epoch: Epoch,
    ) -> Option<u64> {
        // A voter that is itself the old master does not report a withheld lease. Instead, its reported log
        // positions show that it has stopped serving.
        if self.registry.voters.contains(&self.me) && shard_config.master != self.me {
            let idle_ms = self.since_last_grant_ms(now_ms, shard_config.master);
            self.withheld.note(shard, epoch, self.me, idle_ms, now_ms);
        }
        self.withheld.expires_at_ms(&detector(&self.registry, self, now_ms), shard, epoch)
    }

    /// For how long this node has granted `master` no lease.
    fn since_last_grant_ms(&self, now_ms: u64, master: NodeId) -> u64 {
        let granted_ms = self.table.get(master).and_then(|peer| peer.grant_given_ms);
        now_ms.saturating_sub(granted_ms.max(self.started_ms).unwrap_or(now_ms))
    }

    /// On a voter: tells the metadata leader to which masters this voter grants no more leases, and since
    /// when.
    pub(super) fn report_withheld_leases(&mut self, now_ms: u64, out: &mut Outputs) {
        let registry = self.registry.clone();
        let Some(leader) = self.leader.filter(|leader| *leader != self.me) else { return };
        if !registry.voters.contains(&self.me) {
            return;
        }
        for (&shard, shard_config) in &registry.shards {
            if let Some(Pending::Election { epoch, .. }) = shard_config.pending
                && shard_config.master != self.me
            {
                let idle_ms = self.since_last_grant_ms(now_ms, shard_config.master);
                let body = Body::LeaseWithheld { shard, epoch, idle_ms };
                self.send(now_ms, Destination::Node(leader), body, out);
            }
        }
    }

    /// On a voter, during an election: relays to the metadata leader the reports of shard members that the
    /// leader suspects, because the link between leader and member may be cut. At least one voter hears both,
    /// since the leader reaches a majority, and so does any member that can become master.
    pub(super) fn pass_on_reports(&mut self, now_ms: u64, out: &mut Outputs) {
        let registry = self.registry.clone();
        let Some(leader) = self.leader.filter(|leader| *leader != self.me && self.table.i_vote()) else {
            return;
        };
        let timeout_ms = self.node_timeout_ms();
        for shard_config in registry.shards.values() {
            let Some(Pending::Election { epoch, .. }) = shard_config.pending else { continue };
            let is_missed =
                |peer: &&Peer| peer.reports.contains_key(&leader) && peer.runs(now_ms, timeout_ms);
            let is_fenced = |header: &Header| header.positions.is_some_and(|at| at.fence >= epoch);
            for member in shard_config.members() {
                let header = self.table.get(member).filter(is_missed).and_then(|peer| peer.header.clone());
                if let Some(header) = header.filter(is_fenced) {
                    self.send(now_ms, Destination::Node(leader), Body::PassedOn(header), out);
                }
            }
        }
    }

    /// Whether the master has failed and a living replica can take over, or the master has restarted with a
    /// shorter log.
    fn needs_election(&self, shard: ShardId, shard_config: &ShardConfig) -> bool {
        // Once the master has taken its role or has won an election, its fence (the oldest epoch that it
        // accepts) equals the current epoch. A lower fence means that neither has happened yet.
        let lacks_writes = self.table.get(shard_config.master).is_some_and(|peer| {
            // A master that is the only in-sync member may stay master after a power cut, but not if its data
            // directory is an outdated copy.
            let lacks = if shard_config.in_sync.len() > 1 {
                peer.lacks.is_some()
            } else {
                peer.lacks_synced.is_some()
            };
            lacks && peer.fence.is_some_and(|(_, fence)| fence < shard_config.epoch)
        });
        if lacks_writes && !shard_config.replicas.is_empty() && self.settings.compares_logs {
            return true;
        }
        // A shard without slots needs a master, too, so that the command that adds or removes the shard can
        // continue. But no client waits for such a shard, so it begins no election that it may not finish.
        let is_sure_to_win = |replica: &NodeId| {
            shard_config.counts_as_in_sync(*replica)
                && self.registry.nodes.get(replica).is_some_and(|record| !record.no_failover)
        };
        let may_take_over = |replica: &NodeId| {
            self.table.health(*replica) != Health::Failed
                && (self.registry.slots.owns_any(shard) || is_sure_to_win(replica))
        };
        self.table.health(shard_config.master) == Health::Failed
            && shard_config.replicas.iter().any(may_take_over)
    }

    fn conduct_election(&mut self, now_ms: u64, election: Election<'_>, out: &mut Outputs) {
        let rules = Rules {
            timeout_ms: self.node_timeout_ms(),
            validity_factor: self.settings.replica_validity_factor,
        };
        let mut members: Vec<MemberState> =
            election.shard_config.members().map(|member| self.member_state(now_ms, member)).collect();
        if self.settings.compares_logs {
            distrust_older_master(&election, &mut members);
        }
        let shard = election.shard;
        let expected = election.shard_config.expected();
        match election.decide(&rules, &members) {
            Decision::Promote(master) => {
                self.propose(now_ms, Change::Promote { shard, expected, master }, out);
            }
            Decision::PromoteUnclean(master) => {
                self.propose(now_ms, Change::PromoteUnclean { shard, expected, master }, out);
            }
            Decision::Reopen => {
                self.propose(now_ms, Change::BeginElection { shard, expected, candidate: None }, out);
            }
            Decision::Wait => self.ask_for_positions(now_ms, &election, &members, out),
        }
    }

    /// Pings the members that have not reported their log positions since the election began. Each member is
    /// pinged at most once per tick.
    fn ask_for_positions(
        &mut self,
        now_ms: u64,
        election: &Election<'_>,
        members: &[MemberState],
        out: &mut Outputs,
    ) {
        let me = self.me;
        for member in members.iter().filter(|s| s.node != me && s.health != Health::Failed) {
            let answered = member.positions.is_some_and(|p| p.fence >= election.epoch && p.can_write);
            let asked_lately =
                self.table.get(member.node).is_some_and(|peer| now_ms < peer.last_ping_ms + 100);
            if !answered && !asked_lately {
                self.send_ping(now_ms, member.node, out);
            }
        }
    }

    fn member_state(&self, now_ms: u64, node: NodeId) -> MemberState {
        let no_failover = self.registry.nodes.get(&node).is_some_and(|record| record.no_failover);
        if node == self.me {
            let positions = self.my_positions(now_ms);
            return MemberState { node, health: Health::Fine, heard: true, no_failover, positions };
        }
        let peer = self.table.get(node);
        let timeout_ms = self.node_timeout_ms();
        // Ignore reports from a process that ran before the node's recorded start, because a power cut may
        // have shortened the log since then.
        let recorded = self.registry.nodes.get(&node).map(|record| record.incarnation);
        let header = peer.and_then(|peer| peer.header.as_ref());
        let header = header.filter(|header| Some(header.incarnation) >= recorded);
        MemberState {
            node,
            health: peer.map(Peer::health).unwrap_or_default(),
            heard: peer.is_some_and(|peer| {
                peer.runs(now_ms, timeout_ms) || peer.was_passed_on_within(now_ms, PASSED_ON_VALID_MS)
            }),
            no_failover,
            positions: header.and_then(|header| header.positions).map(|at| {
                let has = |lacks: fn(&Peer) -> bool| !self.settings.compares_logs || !peer.is_some_and(lacks);
                LogReport {
                    trusted: at.trusted && has(|peer| peer.lacks.is_some()),
                    synced: at.synced && has(|peer| peer.lacks.is_some()),
                    whole: at.whole && has(|peer| peer.lacks_synced.is_some()),
                    ..at
                }
            }),
        }
    }

    /// Notes whether this node can vote, and tells the voters of a change at once.
    pub(super) fn on_can_vote(&mut self, now_ms: u64, can_vote: bool, out: &mut Outputs) {
        if core::mem::replace(&mut self.can_vote, can_vote) != can_vote {
            for node in self.registry.clone().other_voters(self.me) {
                self.send_ping(now_ms, node, out);
            }
            self.do_leader_duties(now_ms, out);
        }
    }

    /// The voters as they should be, as far as this node knows.
    pub(super) fn desired_voters(&self, now_ms: u64) -> BTreeSet<NodeId> {
        // Voters ping every node at least this often.
        let lately_ms = VOTERS_EVERY_MS + 8 * self.registry.nodes.len() as u64;
        let is_heard = |id| self.table.get(id).is_none_or(|peer| peer.heard_within(now_ms, lately_ms));
        let may_spread = self.registry.voters.iter().all(|id| is_heard(*id) && self.can_vote(now_ms, *id));
        // If voters are replaced only to spread them better over the machines, skip nodes that were not heard
        // recently, because they may have just died.
        let can_vote = |id| self.can_vote(now_ms, id) && (!may_spread || is_heard(id));
        desired_voters(&self.registry, can_vote, may_spread)
    }

    pub(super) fn can_vote(&self, now_ms: u64, node: NodeId) -> bool {
        let timeout_ms = self.node_timeout_ms();
        match self.table.get(node) {
            Some(peer) => peer.can_vote(now_ms, timeout_ms),
            None => node == self.me && self.can_vote,
        }
    }

    /// Replaces voters: at once if a voter cannot vote any more, and otherwise only from time to time.
    fn spread_voters(&mut self, now_ms: u64, out: &mut Outputs) {
        let is_due = now_ms.saturating_sub(self.voters_checked_ms) >= VOTERS_EVERY_MS
            || self.registry.voters.iter().any(|voter| !self.can_vote(now_ms, *voter));
        // Postpone the next spreading while a running node gives up its vote. Otherwise a node that wants to
        // leave the cluster would get its vote back before it has left.
        if self
            .registry
            .former_voters
            .difference(&self.registry.voters)
            .any(|old| self.can_vote(now_ms, *old))
        {
            self.voters_checked_ms = now_ms;
        }
        if !self.registry.former_voters.is_empty() || !is_due {
            return;
        }
        self.voters_checked_ms = now_ms;
        let to = self.desired_voters(now_ms);
        let from = self.registry.voters.clone();
        if to != from && !to.is_empty() {
            self.propose(now_ms, Change::SetVoters { from, to }, out);
        }
    }

    /// Keeps enough learners (non-voting Raft members) in a large cluster, so that every other node has a
    /// member from which to fetch the registry.
    fn choose_learners(&mut self, now_ms: u64, out: &mut Outputs) {
        if now_ms.saturating_sub(self.learners_checked_ms) < VOTERS_EVERY_MS {
            return;
        }
        self.learners_checked_ms = now_ms;
        let from = self.registry.learners.clone();
        let timeout_ms = self.node_timeout_ms();
        // A node must have answered before it becomes a learner. An existing learner stays one until it
        // counts as lost, even if this node has only just started.
        let is_present = |id: NodeId| from.as_ref().is_some_and(|learners| learners.contains(&id));
        let is_alive = |id: NodeId| {
            let is_usable =
                |peer: &Peer| (peer.pong_ms.is_some() || is_present(id)) && !peer.is_lost(now_ms, timeout_ms);
            id == self.me || self.table.get(id).is_some_and(is_usable)
        };
        let to = desired_learners(&self.registry, is_alive);
        if to != from {
            self.propose(now_ms, Change::SetLearners { from, to }, out);
        }
    }
}

/// Marks the master's log as untrusted if an in-sync replica has a longer one, even if that replica has not
/// answered the election yet. The master's directory was then replaced by an older one, which may lack
/// acknowledged writes.
fn distrust_older_master(election: &Election<'_>, members: &mut [MemberState]) {
    let shard_config = election.shard_config;
    let log_of =
        |member: &MemberState| member.positions.filter(|at| at.shard == election.shard).map(|at| at.written);
    let is_other = |member: &&MemberState| {
        member.node != shard_config.master && shard_config.in_sync.contains(&member.node)
    };
    let newest = members.iter().filter(is_other).filter_map(log_of).max();
    for member in members.iter_mut().filter(|member| member.node == shard_config.master) {
        if log_of(member) < newest
            && let Some(positions) = &mut member.positions
        {
            positions.trusted = false;
            positions.synced = false;
        }
    }
}
