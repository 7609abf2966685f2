//! Decides when a master proposes a change of the in-sync set. The log stream plans the change itself
//! ([`crate::in_sync::keeper`]), because the rule for acknowledging writes must already follow the plan
//! before the change is proposed.

use super::Cluster;
use crate::in_sync::keeper::InSyncChange;
use crate::in_sync::{LagLimits, OutOfSyncReason};
use crate::interface::Outputs;
use crate::interface::actions::{Action, Work};
use crate::interface::events::Event;
use crate::registry::change::Change;

/// A master drops its last replica from the in-sync set only after it has held its lease without a break for
/// this long, or for `replica-lag-max` if that is shorter. This excludes a master that is cut off from the
/// network, and got a single lease during a brief reconnection.
const STEADY_LEASE_MS: u64 = 2000;
/// A time limit that in effect never expires. Only a replica that is leaving has a higher lag than this.
const ENDLESS_MS: u64 = u64::MAX - 1;

impl Cluster {
    /// Asks the log stream to plan the next change, if this node may propose one.
    pub(super) fn keep_in_sync_set(&mut self, now_ms: u64, out: &mut Outputs) {
        let Some((shard, shard_config)) = self.registry.shard_of(self.me) else { return };
        let lacks_lease = now_ms >= self.lease_until_ms(now_ms) && self.registry.serves_slots(self.me);
        let state = &mut self.in_sync_set;
        let wait_ms = self.settings.last_replica_wait_ms;
        let passed_ms = now_ms.saturating_sub(core::mem::replace(&mut state.checked_ms, now_ms));
        if lacks_lease {
            (state.without_lease_ms, state.outage_ms) = (now_ms, wait_ms.min(state.outage_ms + passed_ms));
        } else {
            state.outage_ms = wait_ms.min(state.outage_ms).saturating_sub(passed_ms);
        }
        // While this master had no lease, writes were waiting for the lease and not for a replica. So do not
        // drop the replica whose return has ended the outage before it has had time to catch up.
        let last_wait_ms = if state.outage_ms > 0 { ENDLESS_MS } else { wait_ms };
        if self.in_sync_set.proposal.is_none()
            && shard_config.master == self.me
            && shard_config.pending.is_none()
        {
            let limits = LagLimits {
                lag_max_ms: self.settings.replica_lag_max_ms,
                away_max_ms: self.settings.node_timeout_ms,
                slow_wait_ms: self.settings.slow_replica_wait_ms,
                last_wait_ms,
                replicas_min: self.settings.replicas_min,
            };
            out.actions.push(Action::PlanInSyncSet(limits, self.verdicts(now_ms, shard, shard_config)));
        }
    }

    /// Proposes the planned change, unless it drops replicas while this node's own connectivity is in doubt.
    pub(super) fn on_in_sync_plan(&mut self, now_ms: u64, plan: InSyncChange, out: &mut Outputs) {
        let registry = self.registry.clone();
        let Some((shard, shard_config)) = registry.shard_of(self.me) else { return };
        let InSyncChange { write_ack, from, to, generation, why_dropped } = plan;
        let is_current = from == shard_config.in_sync && generation == shard_config.generation;
        if !is_current || self.in_sync_set.proposal.is_some() {
            return;
        }
        let why = |node| why_dropped.get(node).copied().unwrap_or(OutOfSyncReason::Left);
        // The replicas may seem silent only because this master is cut off, or was until a moment ago. If it
        // dropped them all, no replica could replace it.
        let has_lease = now_ms < self.lease_until_ms(now_ms);
        let steady_ms = self.settings.replica_lag_max_ms.min(STEADY_LEASE_MS);
        let is_steady = to.len() > 1 || now_ms - self.in_sync_set.without_lease_ms >= steady_ms;
        if !from.difference(&to).all(|node| has_lease && (is_steady || why(node) == OutOfSyncReason::Left)) {
            return;
        }
        if to.len() == 1 && from.len() > 1 && !self.is_link_fit_to_go_alone(now_ms, out) {
            return;
        }
        out.events
            .extend(from.difference(&to).map(|node| Event::ReplicaLeavesSet { node: *node, why: why(node) }));
        out.events.extend(to.difference(&from).copied().map(Event::ReplicaJoinsSet));
        let expected = shard_config.expected();
        let change = match write_ack {
            Some(write_ack) => Change::SetWriteAck { shard, expected, write_ack },
            None => Change::SetInSync { shard, expected, from, to },
        };
        self.in_sync_set.proposal = Some(self.start_work(Work::Propose(change), out));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use holdfast_ids::Incarnation;

    use super::*;
    use crate::testing::{cluster, node_id, record, shard_id};
    use crate::{OwnRecord, Settings};

    /// The core of node `n` in a shard whose master is 1 and whose replica 2 is in sync. Node 1 has a lease
    /// whenever it is the only voter.
    fn core(n: u8) -> Cluster {
        let (mut registry, own) = (cluster(1, 1), record(n, "a"));
        registry.voters = [node_id(1)].into();
        registry.shards.get_mut(&shard_id(1)).unwrap().in_sync.insert(node_id(2));
        let (address, zone) = (own.address, own.zone);
        let own = OwnRecord { address, zone, incarnation: Incarnation(1), ..OwnRecord::default() };
        Cluster::new(node_id(n), own, Settings::default(), Arc::new(registry), 1)
    }

    fn plans(core: &mut Cluster, now_ms: u64) -> bool {
        let mut out = Outputs::default();
        core.keep_in_sync_set(now_ms, &mut out);
        !out.actions.is_empty()
    }

    /// Whether the master proposes to drop its silent replica, by a plan that `edit` has changed.
    fn drops(core: &mut Cluster, now_ms: u64, edit: fn(&mut InSyncChange)) -> bool {
        let (shard_config, mut out) = (&core.registry.shards[&shard_id(1)], Outputs::default());
        let mut plan = InSyncChange {
            write_ack: None,
            from: shard_config.in_sync.clone(),
            to: [node_id(1)].into(),
            generation: shard_config.generation,
            why_dropped: [(node_id(2), OutOfSyncReason::Silent)].into(),
        };
        edit(&mut plan);
        core.on_in_sync_plan(now_ms, plan, &mut out);
        !out.actions.is_empty()
    }

    #[test]
    fn only_a_master_proposes_and_only_one_current_change_at_a_time() {
        assert!(!plans(&mut core(2), 9000));
        let master = &mut core(1);
        assert!(plans(master, 9000));
        assert!(!drops(master, 9000, |plan| plan.generation += 1));
        assert!(!drops(master, 9000, |plan| _ = plan.from.insert(node_id(3))));
        assert!(drops(master, 9000, |_| {}));
        assert!(!plans(master, 9000) && !drops(master, 9000, |_| {}));
    }

    #[test]
    fn the_wait_for_the_last_replica_does_not_run_out_during_an_outage() {
        let master = &mut core(1);
        for (voter, now_ms, may_end) in
            [(1, 1000, true), (2, 60_000, false), (1, 69_999, false), (1, 70_000, true)]
        {
            Arc::make_mut(&mut master.registry).voters = [node_id(voter)].into();
            let mut out = Outputs::default();
            master.keep_in_sync_set(now_ms, &mut out);
            let [Action::PlanInSyncSet(limits, _)] = &out.actions[..] else { panic!("no plan") };
            assert_eq!(limits.last_wait_ms == 10_000, may_end, "at {now_ms}");
        }
    }

    #[test]
    fn a_master_drops_a_silent_replica_only_when_it_has_had_its_lease_for_a_while() {
        let master = &mut core(1);
        let steady_ms = master.settings.replica_lag_max_ms.min(STEADY_LEASE_MS);
        Arc::make_mut(&mut master.registry).voters = [node_id(2)].into();
        plans(master, 9000);
        assert!(!drops(master, 20_000, |_| {}), "it has no lease");
        Arc::make_mut(&mut master.registry).voters = [node_id(1)].into();
        assert!(!drops(master, 9000 + steady_ms - 1, |_| {}));
        assert!(drops(master, 9000 + steady_ms, |_| {}));
    }
}
