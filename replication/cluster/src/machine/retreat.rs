//! When a node's own process, disk or link is faulty, the node steps down as master of its shard and as
//! leader of the metadata group. `diagnosis.rs` determines whether the fault is the node's own.

use holdfast_ids::{NodeId, ShardId};

use super::{Cluster, detector};
use crate::election::handover::{election_when_log_fails, handover_to_best_replica};
use crate::election::stalls::Retreat;
use crate::gossip::message::LogReport;
use crate::gossip::view::Health;
use crate::in_sync::WriteAck;
use crate::in_sync::evidence::Blame;
use crate::interface::Outputs;
use crate::interface::events::{Culprit, Event};
use crate::registry::change::Change;
use crate::registry::shard_config::ShardConfig;

/// A replica can be the successor only if it was heard within this time. A healthy replica is heard several
/// times a second, because it answers the pings that renew the master's lease, or sends its own pings.
const SUCCESSOR_HEARD_MS: u64 = 1000;

impl Cluster {
    /// A master that is slow through its own fault hands over to a healthy in-sync replica. A master whose
    /// log reaches no replica at all steps down.
    pub(super) fn retreat_if_sick(&mut self, now_ms: u64, out: &mut Outputs) {
        let registry = self.registry.clone();
        let Some((shard, shard_config)) = registry.shard_of(self.me) else { return };
        let is_master = shard_config.master == self.me;
        let retreat = self.retreat_attempts.step(now_ms, is_master, shard_config.pending.is_some());
        if !is_master || !self.settings.needs_evidence && self.is_own_link_at_fault(now_ms) {
            return;
        }
        if self.is_unable_to_replicate(now_ms, shard_config) {
            return self.step_down(now_ms, shard, shard_config, out);
        }
        let sick_disk = self.stalls.is_disk_sick(now_ms).then_some(Culprit::OwnDisk);
        let Some(culprit) = self.own_fault(now_ms).or(sick_disk) else { return };
        match retreat {
            Retreat::HandOver => self.hand_over(now_ms, shard_config, culprit, out),
            Retreat::StepDown => self.step_down(now_ms, shard, shard_config, out),
            Retreat::Wait => {}
        }
    }

    /// Whether the replicas of the in-sync set have all made no progress for so long that this master should
    /// step down. With several replicas the master needs no echo to test its link, because one fault on its
    /// own side is more likely than a fault at every replica.
    fn is_unable_to_replicate(&self, now_ms: u64, shard_config: &ShardConfig) -> bool {
        let stalled_ms = self.diagnosis.delays.all_stalled_ms();
        let have_all_failed =
            shard_config.replicas.len() > 1 && stalled_ms > self.settings.last_replica_wait_ms;
        // The replica can connect to a third machine, but not to this one. This node can connect to the
        // replica, so the log can flow once the two have changed roles.
        let is_unreachable = stalled_ms > self.settings.last_replica_wait_ms
            && self.diagnosis.replica_echoes.are_refused_for_long(now_ms);
        stalled_ms > self.settings.replica_lag_max_ms
            && (self.diagnosis.echoes.is_link_broken(now_ms) || have_all_failed || is_unreachable)
    }

    fn hand_over(&mut self, now_ms: u64, shard_config: &ShardConfig, culprit: Culprit, out: &mut Outputs) {
        let successor = |node| {
            self.positions_if_healthy(now_ms, node)
                .filter(|_| !self.is_on_sick_machine(now_ms, node) && shard_config.counts_as_in_sync(node))
        };
        if let Ok(begin @ Change::BeginHandover { shard, to, .. }) =
            handover_to_best_replica(&self.registry, self.me, successor)
        {
            if self.retreat_attempts.note_proposal(now_ms) {
                out.events.push(Event::HandsOverWhenSlow { shard, to, culprit });
            }
            self.propose(now_ms, begin, out);
        }
    }

    /// Whether several replicas have stalled for so long that the voters would have marked them FAIL if they
    /// were dead, and this node would know it. A replica that this node does not hear is then merely cut off
    /// from this node, and can still take over.
    fn have_voters_had_time_to_judge(&self, now_ms: u64, shard_config: &ShardConfig) -> bool {
        let wait_ms = self.settings.last_replica_wait_ms.max(2 * self.node_timeout_ms());
        shard_config.replicas.len() > 1
            && self.settings.write_ack == WriteAck::InSync
            && self.diagnosis.delays.all_stalled_ms() > wait_ms
            && !self.diagnosis.echoes.was_outage_within(now_ms, wait_ms)
    }

    /// Proposes an election with an in-sync replica as the candidate. That replica already holds every
    /// acknowledged write, so the election can finish without this node.
    fn step_down(&mut self, now_ms: u64, shard: ShardId, shard_config: &ShardConfig, out: &mut Outputs) {
        let is_stalled = self.diagnosis.delays.all_stalled_ms() > self.settings.replica_lag_max_ms;
        // A replica that cannot connect to this node sends it no gossip, so this node suspects the replica.
        // But the replica still accepts echoes, which shows that it runs and is ready for the log.
        let accepts_echoes = is_stalled
            && shard_config.replicas.len() == 1
            && self.settings.write_ack == WriteAck::InSync
            && self.diagnosis.replica_echoes.are_refused_for_long(now_ms);
        let replicas_run = accepts_echoes || self.have_voters_had_time_to_judge(now_ms, shard_config);
        let successor = |node| -> Option<LogReport> {
            if replicas_run && self.blame(now_ms, shard, shard_config, node) == Blame::Unproven {
                return self.positions_of(now_ms, node);
            }
            let is_heard = self.table.get(node)?.heard_within(now_ms, SUCCESSOR_HEARD_MS)
                && !detector(&self.registry, self, now_ms).liveness(&self.table, node).is_overdue(now_ms);
            let is_blameless =
                self.blame(now_ms, shard, shard_config, node) == Blame::Unproven || !is_stalled;
            // While this master can commit nothing, even a poor successor is better than this master.
            self.positions_of_successor(now_ms, node).filter(|_| {
                is_heard && is_blameless && (is_stalled || !self.is_on_sick_machine(now_ms, node))
            })
        };
        let Ok(begin) = election_when_log_fails(&self.registry, self.me, successor) else { return };
        let is_news = self.proposed.iter().all(|(proposed, _)| *proposed != begin);
        if is_news && let Change::BeginElection { candidate: Some(to), .. } = begin {
            out.events.push(Event::StepsDown { shard, to });
        }
        self.propose(now_ms, begin, out);
    }

    /// Whether this node should become the leader of the metadata group. Dropping a slow replica or replacing
    /// a slow master needs a decision of the group, and that decision must not depend on the slow machine.
    pub(crate) fn wants_lead(&self, now_ms: u64) -> bool {
        let Some(leader) = self.leader.filter(|leader| *leader != self.me) else { return false };
        let may_want =
            self.is_master_of_several_with(leader) || self.diagnosis.relieves_leader == Some(leader);
        // Do not take over unless this node reaches all live voters, because the current leader may reach a
        // voter that this node does not.
        let reaches = |voter| matches!(self.table.health(voter), Health::Fine | Health::Failed);
        may_want
            && self.can_vote
            && !self.is_on_sick_machine(now_ms, self.me)
            && self.registry.other_voters(self.me).all(reaches)
    }

    fn is_master_of_several_with(&self, replica: NodeId) -> bool {
        self.registry.shard_of(self.me).is_some_and(|(_, own)| {
            own.master == self.me
                && own.pending.is_none()
                && own.replicas.len() > 1
                && own.replicas.contains(&replica)
        })
    }

    /// Notes whether the metadata leader is on an unhealthy machine and this node should take over from it.
    /// Only the first voter on a healthy machine does so, because several candidates would keep displacing
    /// each other.
    pub(super) fn watch_leader(&mut self, now_ms: u64) {
        let is_well = |voter: &&NodeId| {
            self.table.health(**voter) == Health::Fine && !self.is_on_sick_machine(now_ms, **voter)
        };
        self.diagnosis.relieves_leader = self.leader.filter(|leader| {
            self.table.i_vote()
                && self.is_on_sick_machine(now_ms, *leader)
                && self.registry.voters.iter().find(is_well) == Some(&self.me)
        });
    }

    /// Whether `node`, or another node on its machine, reports that it would be a poor master. The other
    /// nodes count because only a master notices a bad network link, although the whole machine shares that
    /// link. If all voters have the same `cluster-zone`, the zone does not show which nodes share a machine.
    fn is_on_sick_machine(&self, now_ms: u64, node: NodeId) -> bool {
        let reports_stalls = |node| {
            if node == self.me {
                return self.is_poor_master(now_ms);
            }
            self.positions_if_healthy(now_ms, node).is_some_and(|at| at.stalls)
        };
        let zone = self.zone_of(node);
        let has_other_zones = self.registry.voters.iter().any(|voter| self.zone_of(*voter) != zone);
        let mut neighbours =
            self.registry.nodes.values().filter(|record| has_other_zones && Some(&record.zone) == zone);
        reports_stalls(node) || neighbours.any(|record| reports_stalls(record.id))
    }
}
