//! What the core does for its own shard: it reports the position of this node's log, and it begins and
//! carries out requested failovers.

use alloc::string::String;
use alloc::vec::Vec;

use holdfast_ids::NodeId;

use super::{Cluster, detector};
use crate::election::handover::{
    MasterStep, ReplicaStep, election_when_log_fails, handover_to_best_replica, may_fail_over,
};
use crate::gossip::message::{LinkReport, LogReport};
use crate::gossip::view::Health;
use crate::in_sync::WriteAck;
use crate::interface::actions::Action;
use crate::interface::events::Event;
use crate::interface::requests::Failover;
use crate::interface::{Destination, Outputs};
use crate::registry::change::{Change, Refusal};
use crate::registry::shard_config::Pending;

impl Cluster {
    /// Whether the published view still shows correctly which members are late in answering a ping. This has
    /// two uses. FAILOVER chooses among the replicas by it. And while a member is late, a replica set does
    /// not treat queue jobs as confirmed merely because enough time has passed.
    pub(super) fn view_shows_overdue_members(&self, now_ms: u64) -> bool {
        let registry = &self.registry;
        let view = &self.view;
        let replicas = registry.shard_of(self.me).map(|(_, own)| &own.replicas).filter(|all| all.len() > 1);
        let members = self.myself.address.replica_set.iter().flat_map(|_| registry.nodes.keys());
        replicas.into_iter().flatten().chain(members).filter(|id| **id != self.me).all(|id| {
            let shown = view.node(*id).is_some_and(|node| node.liveness.is_overdue(view.taken_ms));
            shown == detector(registry, self, now_ms).liveness(&self.table, *id).is_overdue(now_ms)
        })
    }

    pub(super) fn on_positions(&mut self, now_ms: u64, positions: LogReport, out: &mut Outputs) {
        let before = self.positions.replace(positions).filter(|before| before.shard == positions.shard);
        self.was_member |= self.is_in_shard_of_its_data();
        self.hand_over_if_log_fails(now_ms, out);
        let registry = self.registry.clone();
        let Some((shard, shard_config)) = registry.shard_of(self.me) else { return };
        let Some(Pending::Election { epoch, .. }) = shard_config.pending else { return };
        // Two events are reported without delay: that this node has stopped accepting the old master's
        // records, and later that its whole log is durable. A member that will be the only one in sync cannot
        // win the election before the second report.
        let progress =
            |at: LogReport| (at.fence >= epoch, at.fence >= epoch && at.durable_lsn >= at.written.lsn);
        let is_news =
            positions.shard == shard && before.map(progress).unwrap_or_default() < progress(positions);
        if is_news {
            // The metadata leader needs the report at once. So does every voter, because it may be the next
            // leader.
            let leader = self.leader.filter(|leader| *leader != self.me && !registry.voters.contains(leader));
            for node in registry.other_voters(self.me).chain(leader) {
                self.send_ping(now_ms, node, out);
            }
        }
        self.do_leader_duties(now_ms, out);
    }

    pub(super) fn on_failover(
        &mut self,
        now_ms: u64,
        kind: Failover,
        out: &mut Outputs,
    ) -> Result<(), Refusal> {
        let registry = self.registry.clone();
        if kind == Failover::MasterStops {
            let begin = if self.cannot_write() {
                election_when_log_fails(&registry, self.me, |node| self.positions_of_successor(now_ms, node))?
            } else {
                handover_to_best_replica(&registry, self.me, |node| {
                    let mut at = self.positions_if_healthy(now_ms, node)?;
                    // A replica that was dropped as sick would hold the only copy of new writes. It is better
                    // that writes wait until this node is back.
                    let is_sick = at.link.has_pauses || at.link.is_unreliable;
                    if is_sick && registry.shard_of(node).is_some_and(|(_, own)| !own.counts_as_in_sync(node))
                    {
                        return None;
                    }
                    at.stalls |=
                        detector(&registry, self, now_ms).liveness(&self.table, node).is_overdue(now_ms);
                    Some(at)
                })?
            };
            self.propose(now_ms, begin, out);
            return Ok(());
        }
        if let Failover::AcceptLoss { only_asks } = kind {
            return self.accept_loss(now_ms, only_asks);
        }
        let (shard, shard_config) = may_fail_over(&registry, self.me)?;
        if !detector(&registry, self, now_ms).has_majority(&self.table) {
            return Err(Refusal::NoMajority);
        }
        if self.cannot_write() {
            return Err(Refusal::FailoverCannotWrite);
        }
        match kind {
            Failover::Graceful if self.table.health(shard_config.master) != Health::Fine => {
                Err(Refusal::FailoverMasterDown)
            }
            Failover::Graceful if shard_config.pending.is_some() => Err(Refusal::ElectionUnderWay(shard)),
            Failover::Graceful => {
                self.replica_side.ask(shard, now_ms);
                Ok(())
            }
            _ if shard_config.write_ack == WriteAck::InSync && !shard_config.in_sync.contains(&self.me) => {
                Err(Refusal::FailoverOutOfSync { in_sync: self.addresses(shard_config.in_sync.iter()) })
            }
            _ => {
                self.forced_failover.ask(shard, shard_config.epoch, false, now_ms);
                Ok(())
            }
        }
    }

    /// Lets this node become master although it lacks acknowledged writes. The request is refused if another
    /// member may have those writes, or has more of them than this node.
    fn accept_loss(&mut self, now_ms: u64, only_asks: bool) -> Result<(), Refusal> {
        let registry = self.registry.clone();
        let (shard, shard_config) = registry.shard_of(self.me).ok_or(Refusal::UnknownNode(self.me))?;
        if shard_config.master == self.me && !matches!(shard_config.pending, Some(Pending::Election { .. })) {
            return Err(Refusal::NothingToAccept);
        }
        if !detector(&registry, self, now_ms).has_majority(&self.table) {
            return Err(Refusal::NoMajority);
        }
        if self.cannot_write() {
            return Err(Refusal::FailoverCannotWrite);
        }
        let positions = |node: NodeId| self.positions_of(now_ms, node);
        let is_alive = |node: NodeId| node == self.me || self.table.health(node) != Health::Failed;
        let has_lost = |at: LogReport| at.shard == shard && (!at.whole || !at.trusted && !at.synced);
        let may_have_all = |node: &&NodeId| is_alive(**node) && !positions(**node).is_some_and(has_lost);
        let members = self.addresses(shard_config.in_sync.iter().filter(may_have_all));
        if !members.is_empty() {
            return Err(Refusal::LossNotNeeded { members });
        }
        let rank = |node: NodeId| {
            let at = positions(node).filter(|at| at.shard == shard && at.can_write)?;
            Some((at.whole || at.outdated, at.freshness()))
        };
        let is_fresher = |node: &NodeId| is_alive(*node) && rank(*node) > rank(self.me);
        if let Some(fresher) = shard_config.members().find(is_fresher)
            && let Some(record) = registry.nodes.get(&fresher)
        {
            return Err(Refusal::FresherMember { address: record.address.shown() });
        }
        if !only_asks {
            self.forced_failover.ask(shard, shard_config.epoch, true, now_ms);
        }
        Ok(())
    }

    fn addresses<'a>(&self, nodes: impl Iterator<Item = &'a NodeId>) -> Vec<String> {
        nodes.filter_map(|node| Some(self.registry.nodes.get(node)?.address.shown())).collect()
    }

    pub(super) fn cannot_write(&self) -> bool {
        self.positions.is_some_and(|at| !at.can_write)
    }

    /// The positions that `node` last reported, however long ago.
    pub(super) fn positions_of(&self, now_ms: u64, node: NodeId) -> Option<LogReport> {
        if node == self.me {
            self.my_positions(now_ms)
        } else {
            self.table.get(node)?.header.as_ref()?.positions
        }
    }

    /// Whether this node is a replica whose master runs, and does not report that it lacks search indexes.
    pub fn can_master_search(&self, now_ms: u64) -> bool {
        let master = self.registry.shard_of(self.me).map(|(_, own)| own.master).filter(|it| *it != self.me);
        let report = master.and_then(|master| self.positions_if_healthy(now_ms, master));
        report.is_some_and(|report| !report.link.restores_indexes)
    }

    /// The positions that `node` last reported; `None` when it is suspected or was not heard lately.
    pub(super) fn positions_if_healthy(&self, now_ms: u64, node: NodeId) -> Option<LogReport> {
        let timeout_ms = self.node_timeout_ms();
        let peer = self.table.get(node)?;
        let is_healthy = peer.health() == Health::Fine && peer.heard_within(now_ms, timeout_ms);
        peer.header.as_ref().filter(|_| is_healthy)?.positions
    }

    /// The log positions of a member, if that member may have everything that this node has acknowledged.
    /// Under `write-ack local` the in-sync set is not kept up to date, so the member must have everything
    /// that this node has written.
    pub(super) fn positions_of_successor(&self, now_ms: u64, node: NodeId) -> Option<LogReport> {
        let written = self.positions.map(|at| at.written);
        let is_kept = self.settings.write_ack == WriteAck::InSync;
        self.positions_if_healthy(now_ms, node).filter(|at| is_kept || Some(at.written) >= written)
    }

    /// A master that cannot write its log hands over at once. When no member can take over, it stays master
    /// and serves reads.
    pub(super) fn hand_over_if_log_fails(&mut self, now_ms: u64, out: &mut Outputs) {
        if !self.cannot_write() || !self.registry.serves_slots(self.me) {
            return;
        }
        let registry = self.registry.clone();
        if let Ok(begin) =
            election_when_log_fails(&registry, self.me, |node| self.positions_of_successor(now_ms, node))
        {
            let is_news = self.proposed.iter().all(|(proposed, _)| *proposed != begin);
            if is_news && let Change::BeginElection { shard, candidate: Some(to), .. } = begin {
                out.events.push(Event::CannotWriteLog { shard, to });
            }
            self.propose(now_ms, begin, out);
        }
    }

    /// A master proposes to copy its own `unclean-failover` to the shard config. While a shard has no running
    /// master, the shard config keeps its value.
    pub(super) fn update_unclean_failover(&mut self, now_ms: u64, out: &mut Outputs) {
        let registry = self.registry.clone();
        let Some((shard, shard_config)) = registry.shard_of(self.me) else { return };
        let allowed = self.settings.unclean_failover;
        if shard_config.master == self.me
            && shard_config.pending.is_none()
            && shard_config.unclean_failover != allowed
        {
            let expected = shard_config.expected();
            self.propose(now_ms, Change::SetUncleanFailover { shard, expected, allowed }, out);
        }
    }

    pub(super) fn step_handovers(&mut self, now_ms: u64, out: &mut Outputs) {
        let registry = self.registry.clone();
        let planned = self.replica_side.step(&registry, self.me, self.positions, now_ms);
        let forced = self.forced_failover.step(&registry, self.me, now_ms);
        for step in [planned, forced] {
            match step {
                ReplicaStep::Wait => {}
                ReplicaStep::Propose(Change::Promote { shard, expected, .. }) if self.has_announced_stop => {
                    self.propose(now_ms, Change::AbortHandover { shard, expected }, out);
                }
                ReplicaStep::Propose(change) => self.propose(now_ms, change, out),
                ReplicaStep::GaveUp(shard) => out.events.push(Event::HandoverFailed { shard }),
            }
        }
        match self.master_side.step(&registry, self.me, now_ms) {
            MasterStep::Wait => {}
            MasterStep::Pause { shard, epoch, to } => {
                out.actions.push(Action::PauseWrites { shard, epoch, to })
            }
            MasterStep::Send(to, body) => self.send(now_ms, Destination::Node(to), body, out),
            MasterStep::Propose(change) => self.propose(now_ms, change, out),
            MasterStep::Resume(shard) => out.actions.push(Action::ResumeWrites { shard }),
        }
    }

    /// This node's log positions as it reports them to other nodes. The downtime of the replication stream
    /// counts only up to the time when the master fell silent, so that a long election does not make a
    /// replica too stale to win. A node that is cut off from most voters would get no lease, so it reports
    /// that it cannot write.
    pub(super) fn my_positions(&self, now_ms: u64) -> Option<LogReport> {
        let mut positions = self.positions?;
        positions.can_write &= !self.is_cut_off(now_ms);
        let is_unfit = self.must_not_win_without_new_connections() || self.has_announced_stop;
        let is_master = self.registry.shard_of(self.me).is_some_and(|(_, own)| own.master == self.me);
        positions.can_write &= !is_unfit || is_master;
        positions.stalls = self.is_poor_master(now_ms);
        let link = self.link_report(now_ms);
        positions.link = LinkReport { is_full: link.is_full || positions.link.is_full, ..link };
        if positions.whole && self.is_older_than_remembered() {
            positions.whole = false;
            positions.outdated = true;
        }
        let master = self.registry.shard_of(self.me).map(|(_, shard_config)| shard_config.master);
        if let Some(peer) = master.and_then(|master| self.table.get(master)) {
            let silent_since = peer.pong_ms.unwrap_or(peer.known_since_ms);
            positions.stream_down_ms =
                positions.stream_down_ms.saturating_sub(now_ms.saturating_sub(silent_since));
        }
        Some(positions)
    }
}
