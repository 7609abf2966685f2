//! Planned failover (CLUSTER FAILOVER), called a *handover*. The replica requests the handover through the
//! shard config. The master pauses writes and reports the end of its log. The replica then catches up and is
//! promoted. Both abort and promotion are compare-and-set operations on the same shard config, so writes
//! resume only once the promotion can no longer happen. A master that is about to stop begins the handover
//! itself.

use holdfast_ids::{Epoch, LogPoint, NodeId, ShardId};

use crate::gossip::message::{Body, LogReport};
use crate::registry::Registry;
use crate::registry::change::{Change, Refusal};
use crate::registry::shard_config::{Pending, ShardConfig};

/// After this time the replica gives up a handover (Redis's CLUSTER_MF_TIMEOUT).
pub const HANDOVER_MS_MAX: u64 = 5000;
/// A forced failover is retried for this long. That is enough time for the metadata group to elect a new
/// leader if it has lost its leader.
const FORCED_FAILOVER_MS_MAX: u64 = 10_000;
/// If the replica has not aborted a handover that has timed out, the master waits this much longer, and then
/// aborts the handover itself.
const MASTER_GRACE_MS: u64 = 1000;

/// The master sends the replica the end position of its log again after this time, because the message may
/// get lost.
const REPEAT_READY_MS: u64 = 100;

/// The replica's side of a handover.
#[derive(Clone, Debug, Default)]
pub struct ReplicaSide {
    /// The shard that this node tries to become master of, and since when.
    asked: Option<(ShardId, u64)>,
    /// When this node last abandoned a handover. If its request for the handover is committed after this
    /// time, the node aborts the handover.
    abandoned_ms: Option<u64>,
    /// This node has seen its handover in the shard config. If the handover then disappears from the shard
    /// config, it was aborted.
    has_begun: bool,
    ready: Option<(Epoch, LogPoint)>,
}

/// What the replica's side has to do now.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReplicaStep {
    /// There is nothing to do.
    Wait,
    /// Propose this change.
    Propose(Change),
    /// The failover of this shard was abandoned, because it timed out or because this node is no longer a
    /// replica of the shard.
    GaveUp(ShardId),
}

/// Whether `me` may begin a handover or a forced election now: it must be a replica. Returns its shard and
/// shard config.
pub fn may_fail_over(registry: &Registry, me: NodeId) -> Result<(ShardId, &ShardConfig), Refusal> {
    let (shard, shard_config) = registry.shard_of(me).ok_or(Refusal::UnknownNode(me))?;
    if shard_config.master == me {
        return Err(Refusal::FailoverNeedsReplica);
    }
    Ok((shard, shard_config))
}

/// The change that begins a handover from the master `me`. The successor is a replica whose report in
/// `positions` says that it can write and has all data. Members of the in-sync set are preferred, because
/// they catch up soonest. The next preference is a replica that does not stall, and then the replica that has
/// applied the most of the log. A replica outside the set is safe too, because it is promoted only after it
/// has caught up.
pub fn handover_to_best_replica(
    registry: &Registry,
    me: NodeId,
    positions: impl Fn(NodeId) -> Option<LogReport>,
) -> Result<Change, Refusal> {
    let (shard, shard_config) = registry.shard_of(me).ok_or(Refusal::UnknownNode(me))?;
    if shard_config.master != me {
        return Err(Refusal::NoReplicaTakesOver(shard));
    }
    if shard_config.pending.is_some() {
        return Err(Refusal::ElectionUnderWay(shard));
    }
    let freshness = |node: NodeId| {
        let at = positions(node).filter(|at| at.can_write)?;
        if at.shard == shard {
            at.whole.then(|| (!at.stalls, at.written.epoch, at.freshness().1, at.written.lsn))
        } else {
            // The replica has just come from another shard, and its gossip is stale. The master added it to
            // the in-sync set, so it has the data.
            shard_config.in_sync.contains(&node).then(Default::default)
        }
    };
    let may_be_master = |node: &&NodeId| registry.nodes.get(node).is_some_and(|record| !record.no_failover);
    let rank = |&node: &NodeId| Some((shard_config.in_sync.contains(&node), freshness(node)?, node));
    let best = shard_config.replicas.iter().filter(may_be_master).filter_map(rank).max();
    let (.., to) = best.ok_or(Refusal::NoReplicaTakesOver(shard))?;
    Ok(Change::BeginHandover { shard, expected: shard_config.expected(), to })
}

/// The change that begins an election to replace the master `me` at once, because `me` cannot write its log.
/// The successor is the freshest healthy member of the in-sync set. It has every acknowledged write, so there
/// is nothing to wait for.
pub fn election_when_log_fails(
    registry: &Registry,
    me: NodeId,
    positions: impl Fn(NodeId) -> Option<LogReport>,
) -> Result<Change, Refusal> {
    let (shard, shard_config) = registry.shard_of(me).ok_or(Refusal::UnknownNode(me))?;
    if shard_config.master != me {
        return Err(Refusal::NoReplicaTakesOver(shard));
    }
    if matches!(shard_config.pending, Some(Pending::Election { .. })) {
        return Err(Refusal::ElectionUnderWay(shard));
    }
    let can_be_master = |at: &LogReport| at.shard == shard && at.whole && at.can_write && at.trusted;
    let may_be_master = |node: &&NodeId| {
        shard_config.in_sync.contains(*node)
            && registry.nodes.get(node).is_some_and(|record| !record.no_failover)
    };
    let rank = |&node: &NodeId| Some((positions(node).filter(can_be_master)?.freshness(), node));
    let best = shard_config.replicas.iter().filter(may_be_master).filter_map(rank).max();
    let (_, candidate) = best.ok_or(Refusal::NoReplicaTakesOver(shard))?;
    Ok(Change::BeginElection { shard, expected: shard_config.expected(), candidate: Some(candidate) })
}

impl ReplicaSide {
    /// Starts a handover to this node, as CLUSTER FAILOVER asks for.
    pub fn ask(&mut self, shard: ShardId, now_ms: u64) {
        *self = Self { asked: Some((shard, now_ms)), ..Self::default() };
    }

    /// Records the master's report that it has paused writes for the handover at `epoch`, and that its log
    /// ends at `end`.
    pub fn on_ready(&mut self, epoch: Epoch, end: LogPoint) {
        self.ready = Some((epoch, end));
    }

    /// Decides what to do now.
    pub fn step(
        &mut self,
        registry: &Registry,
        me: NodeId,
        positions: Option<LogReport>,
        now_ms: u64,
    ) -> ReplicaStep {
        let now_in = registry.shard_of(me);
        let Some((shard, shard_config)) =
            now_in.filter(|(shard, _)| self.asked.is_none_or(|(of, _)| of == *shard))
        else {
            return self.stop(now_ms);
        };
        if shard_config.master == me {
            *self = Self::default();
            return ReplicaStep::Wait;
        }
        let expected = shard_config.expected();
        let mine = match shard_config.pending {
            Some(Pending::Handover { epoch, to }) if to == me => Some(epoch),
            _ => None,
        };
        let in_time = |asked: Option<(ShardId, u64)>| {
            asked.is_some_and(|(_, since)| now_ms.saturating_sub(since) < HANDOVER_MS_MAX)
        };
        let had_begun = core::mem::replace(&mut self.has_begun, mine.is_some());
        if had_begun && shard_config.pending.is_none() && in_time(self.asked) {
            // An operator aborted the handover. No delayed proposal for it can arrive any more, so the next
            // handover may begin at once.
            self.asked = None;
            return ReplicaStep::GaveUp(shard);
        }
        if mine.is_some() && self.asked.is_none() {
            // Either another node began this handover (to rebalance masters, or because the master stops), or
            // it is this node's own request, committed after this node gave up (`is_late`).
            let is_late = self.abandoned_ms.is_some_and(|then| now_ms.saturating_sub(then) < HANDOVER_MS_MAX);
            self.asked = Some((shard, if is_late { now_ms.saturating_sub(HANDOVER_MS_MAX) } else { now_ms }));
        }
        match (mine, in_time(self.asked)) {
            (Some(epoch), true) if self.has_caught_up(epoch, shard, positions) => {
                ReplicaStep::Propose(Change::Promote { shard, expected, master: me })
            }
            (Some(_), true) => ReplicaStep::Wait,
            // Abort the handover. This includes a handover whose request was committed after this node had
            // given up.
            (Some(_), false) => ReplicaStep::Propose(Change::AbortHandover { shard, expected }),
            (None, true) if shard_config.pending.is_none() => {
                ReplicaStep::Propose(Change::BeginHandover { shard, expected, to: me })
            }
            (None, _) => self.stop(now_ms),
        }
    }

    fn stop(&mut self, now_ms: u64) -> ReplicaStep {
        let Some((shard, _)) = self.asked.take() else { return ReplicaStep::Wait };
        self.abandoned_ms = Some(now_ms);
        ReplicaStep::GaveUp(shard)
    }

    fn has_caught_up(&self, epoch: Epoch, shard: ShardId, positions: Option<LogReport>) -> bool {
        let Some(end) = self.ready.filter(|(of, _)| *of == epoch).map(|(_, end)| end) else { return false };
        // Also require `applied_lsn`: a client's long read may delay applying the log, and until then this
        // node could not serve as master.
        let has_all = |at: LogReport| at.written >= end && at.applied_lsn >= end.lsn;
        positions.is_some_and(|at| at.shard == shard && at.whole && has_all(at))
    }
}

/// A forced failover that this node has requested. The failover is proposed repeatedly until it appears in
/// the shard config, because proposals get lost while the metadata group has no leader.
#[derive(Clone, Debug, Default)]
pub struct ForcedFailover {
    asked: Option<Forced>,
}

#[derive(Clone, Copy, Debug)]
struct Forced {
    shard: ShardId,
    /// The shard's epoch when this node was asked.
    epoch: Epoch,
    /// This node lacks acknowledged writes, and an operator has accepted that.
    accepts_loss: bool,
    since_ms: u64,
}

impl ForcedFailover {
    /// Starts a forced failover. `epoch` is the shard's present epoch.
    pub fn ask(&mut self, shard: ShardId, epoch: Epoch, accepts_loss: bool, now_ms: u64) {
        self.asked = Some(Forced { shard, epoch, accepts_loss, since_ms: now_ms });
    }

    /// Decides what to do now.
    pub fn step(&mut self, registry: &Registry, me: NodeId, now_ms: u64) -> ReplicaStep {
        let Some(Forced { shard, epoch, accepts_loss, since_ms }) = self.asked else {
            return ReplicaStep::Wait;
        };
        let Some((_, shard_config)) = registry.shard_of(me).filter(|(now_in, _)| *now_in == shard) else {
            self.asked = None;
            return ReplicaStep::GaveUp(shard);
        };
        let has_begun = matches!(shard_config.pending, Some(Pending::Election { candidate, .. }) if candidate == Some(me))
            && shard_config.loss_is_accepted() == accepts_loss;
        if has_begun || shard_config.epoch > epoch {
            self.asked = None;
            ReplicaStep::Wait
        } else if now_ms.saturating_sub(since_ms) > FORCED_FAILOVER_MS_MAX {
            self.asked = None;
            ReplicaStep::GaveUp(shard)
        } else {
            let expected = shard_config.expected();
            ReplicaStep::Propose(if accepts_loss {
                Change::AcceptLoss { shard, expected, node: me }
            } else {
                Change::BeginElection { shard, expected, candidate: Some(me) }
            })
        }
    }
}

/// The master's side of a handover.
#[derive(Clone, Debug, Default)]
pub struct MasterSide {
    held: Option<HeldWrites>,
}

#[derive(Clone, Copy, Debug)]
struct HeldWrites {
    shard: ShardId,
    epoch: Epoch,
    to: NodeId,
    since_ms: u64,
    end: Option<LogPoint>,
    sent_ms: Option<u64>,
}

/// What the master's side has to do now.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MasterStep {
    /// There is nothing to do.
    Wait,
    /// Hold writes, then report where the log ends.
    Pause {
        /// The shard.
        shard: ShardId,
        /// The handover's epoch.
        epoch: Epoch,
        /// The replica that takes over.
        to: NodeId,
    },
    /// Send this message to the replica.
    Send(NodeId, Body),
    /// Propose this change.
    Propose(Change),
    /// Resume the paused writes.
    Resume(ShardId),
}

impl MasterSide {
    /// Writes are held for the handover at `epoch`, and the log ends at `end`.
    pub fn on_paused(&mut self, epoch: Epoch, end: LogPoint) {
        if let Some(held) = self.held.as_mut().filter(|held| held.epoch == epoch) {
            held.end = Some(end);
        }
    }

    /// Decides what to do now.
    pub fn step(&mut self, registry: &Registry, me: NodeId, now_ms: u64) -> MasterStep {
        let mine = registry.shard_of(me).filter(|(_, shard_config)| shard_config.master == me);
        let pending = mine.and_then(|(_, shard_config)| shard_config.pending);
        match (self.held, pending, mine) {
            (None, Some(Pending::Handover { epoch, to }), Some((shard, _))) => {
                self.held = Some(HeldWrites { shard, epoch, to, since_ms: now_ms, end: None, sent_ms: None });
                MasterStep::Pause { shard, epoch, to }
            }
            (Some(held), Some(Pending::Handover { epoch, .. }), Some((shard, shard_config)))
                if held.epoch == epoch =>
            {
                if now_ms.saturating_sub(held.since_ms) >= HANDOVER_MS_MAX + MASTER_GRACE_MS {
                    return MasterStep::Propose(Change::AbortHandover {
                        shard,
                        expected: shard_config.expected(),
                    });
                }
                let sent_lately =
                    held.sent_ms.is_some_and(|sent| now_ms.saturating_sub(sent) < REPEAT_READY_MS);
                match held.end.filter(|_| !sent_lately) {
                    Some(end) => {
                        self.held = Some(HeldWrites { sent_ms: Some(now_ms), ..held });
                        MasterStep::Send(held.to, Body::HandoverReady { shard, epoch, end })
                    }
                    None => MasterStep::Wait,
                }
            }
            // An election has replaced the handover. Writes stay paused, because this master must not
            // acknowledge any write during the election.
            (Some(_), Some(Pending::Election { .. }), _) => MasterStep::Wait,
            (Some(held), _, _) => {
                self.held = None;
                MasterStep::Resume(held.shard)
            }
            (None, _, _) => MasterStep::Wait,
        }
    }
}

#[cfg(test)]
mod tests {
    use holdfast_ids::Lsn;

    use super::*;
    use crate::testing::{apply_ok, cluster, node_id, shard_id};

    #[test]
    fn a_replica_that_leaves_its_shard_does_not_become_master_of_it_or_of_another_one() {
        let before = cluster(3, 1); // Node 4 replicates node 1.
        let (mut moved, mut removed) = (before.clone(), before.clone());
        let (node, master) = (node_id(4), node_id(2));
        apply_ok(&mut moved, Change::Replicate { node, master, node_is_empty: true });
        apply_ok(&mut removed, Change::ForgetNode { node, by: node_id(1) });
        for after in [&moved, &removed] {
            let mut planned = ReplicaSide::default();
            planned.ask(shard_id(1), 1000);
            assert!(matches!(planned.step(&before, node, None, 1000), ReplicaStep::Propose(_)));
            assert_eq!(planned.step(after, node, None, 1001), ReplicaStep::GaveUp(shard_id(1)));
            assert_eq!(planned.step(after, node, None, 1002), ReplicaStep::Wait);
            let mut forced = ForcedFailover::default();
            forced.ask(shard_id(1), before.shards[&shard_id(1)].epoch, false, 1000);
            assert!(matches!(forced.step(&before, node, 1000), ReplicaStep::Propose(_)));
            assert_eq!(forced.step(after, node, 1001), ReplicaStep::GaveUp(shard_id(1)));
            assert_eq!(forced.step(after, node, 1002), ReplicaStep::Wait);
        }
    }

    #[test]
    fn a_replica_does_not_begin_an_aborted_handover_again_but_takes_the_next_one_up() {
        let mut registry = cluster(3, 1);
        let (shard, me, mut side) = (shard_id(1), node_id(4), ReplicaSide::default());
        for now_ms in [1000, 1100] {
            let expected = registry.shards[&shard].expected();
            apply_ok(&mut registry, Change::BeginHandover { shard, expected, to: me });
            assert_eq!(side.step(&registry, me, None, now_ms), ReplicaStep::Wait);
            let expected = registry.shards[&shard].expected();
            apply_ok(&mut registry, Change::AbortHandover { shard, expected });
            assert_eq!(side.step(&registry, me, None, now_ms + 1), ReplicaStep::GaveUp(shard));
            assert_eq!(side.step(&registry, me, None, now_ms + 2), ReplicaStep::Wait);
        }
    }

    #[test]
    fn a_replica_takes_over_when_it_has_applied_the_whole_log() {
        let mut registry = cluster(3, 1);
        let (shard, me) = (shard_id(1), node_id(4));
        let expected = registry.shards[&shard].expected();
        apply_ok(&mut registry, Change::BeginHandover { shard, expected, to: me });
        let shard_config = &registry.shards[&shard];
        let Some(Pending::Handover { epoch, .. }) = shard_config.pending else { panic!("no handover") };
        let end = LogPoint { epoch, lsn: Lsn(100) };
        let at = |applied| LogReport {
            shard,
            written: end,
            applied_lsn: Lsn(applied),
            whole: true,
            ..LogReport::default()
        };
        let mut side = ReplicaSide::default();
        side.on_ready(epoch, end);
        assert_eq!(side.step(&registry, me, Some(at(99)), 1000), ReplicaStep::Wait);
        let promotion = Change::Promote { shard, expected: shard_config.expected(), master: me };
        assert_eq!(side.step(&registry, me, Some(at(100)), 1001), ReplicaStep::Propose(promotion));
    }

    #[test]
    fn a_replica_that_has_just_come_from_another_shard_takes_over_once_it_is_in_sync() {
        let mut registry = cluster(3, 1);
        let stale = LogReport { shard: shard_id(2), can_write: true, ..LogReport::default() };
        let to = |registry: &Registry| match handover_to_best_replica(registry, node_id(1), |_| Some(stale)) {
            Ok(Change::BeginHandover { to, .. }) => Some(to),
            _ => None,
        };
        let shard_config = registry.shards.get_mut(&shard_id(1)).unwrap();
        let replica = *shard_config.replicas.first().unwrap();
        shard_config.in_sync = [replica].into();
        assert_eq!(to(&registry), Some(replica));
        registry.shards.get_mut(&shard_id(1)).unwrap().in_sync.clear();
        assert_eq!(to(&registry), None);
    }

    #[test]
    fn a_handover_avoids_a_replica_that_stalls_or_has_a_backlog_although_its_report_is_newer() {
        let at = |written, applied| {
            let (written, applied_lsn) = (LogPoint { epoch: Epoch(1), lsn: Lsn(written) }, Lsn(applied));
            LogReport {
                shard: shard_id(1),
                written,
                applied_lsn,
                whole: true,
                can_write: true,
                ..LogReport::default()
            }
        };
        for sick in [at(200, 50), LogReport { stalls: true, ..at(200, 200) }] {
            let positions = |node| Some(if node == node_id(3) { sick } else { at(100, 100) });
            let handover = handover_to_best_replica(&cluster(1, 2), node_id(1), positions);
            assert!(matches!(handover, Ok(Change::BeginHandover { to, .. }) if to == node_id(2)));
        }
    }

    #[test]
    fn of_two_replicas_with_the_same_log_a_master_chooses_the_one_that_has_applied_more() {
        let mut registry = cluster(1, 2); // Nodes 2 and 3 replicate node 1.
        registry.shards.get_mut(&shard_id(1)).unwrap().in_sync = [1, 2, 3].map(node_id).into();
        for (late, other) in [(2, 3), (3, 2)] {
            let positions = |node: NodeId| {
                let applied_lsn = Lsn(if node == node_id(late) { 99 } else { 100 });
                let written = LogPoint { epoch: Epoch(1), lsn: Lsn(100) };
                let (shard, whole, can_write, trusted) = (shard_id(1), true, true, true);
                Some(LogReport {
                    shard,
                    written,
                    applied_lsn,
                    whole,
                    can_write,
                    trusted,
                    ..LogReport::default()
                })
            };
            let handover = handover_to_best_replica(&registry, node_id(1), positions);
            assert!(matches!(handover, Ok(Change::BeginHandover { to, .. }) if to == node_id(other)));
            let election = election_when_log_fails(&registry, node_id(1), positions);
            assert!(
                matches!(election, Ok(Change::BeginElection { candidate, .. }) if candidate == Some(node_id(other)))
            );
        }
    }
}
