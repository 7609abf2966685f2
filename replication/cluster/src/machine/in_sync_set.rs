//! Decides when a master proposes a change of the in-sync set. The change itself is planned by the log stream
//! ([`crate::in_sync::keeper`]), because the rule for acknowledging writes has to follow the plan before the
//! change is proposed.

use super::Cluster;
use crate::in_sync::OutOfSyncReason;
use crate::in_sync::keeper::InSyncChange;
use crate::interface::Outputs;
use crate::interface::actions::{Action, Work};
use crate::interface::events::Event;
use crate::registry::change::Change;

/// A master drops a lagging replica only after it has held its lease without a break for this long, or for
/// `replica-lag-max` if that is shorter. A master that was cut off and got one lease in a brief reconnection
/// must not qualify.
const STEADY_LEASE_MS: u64 = 2000;

impl Cluster {
    /// Asks the log stream to plan the next change, if this node may propose one.
    pub(super) fn keep_in_sync_set(&mut self, now_ms: u64, out: &mut Outputs) {
        let Some((_, shard_config)) = self.registry.shard_of(self.me) else { return };
        if now_ms >= self.lease_until_ms(now_ms) && self.registry.serves_slots(self.me) {
            self.in_sync_set.without_lease_ms = now_ms;
        }
        if self.in_sync_set.proposal.is_none()
            && shard_config.master == self.me
            && shard_config.pending.is_none()
        {
            let (lag_max_ms, away_max_ms) = (self.settings.replica_lag_max_ms, self.settings.node_timeout_ms);
            out.actions.push(Action::PlanInSyncSet { lag_max_ms, away_max_ms });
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
        let is_steady = now_ms - self.in_sync_set.without_lease_ms >= steady_ms;
        if !from.difference(&to).all(|node| has_lease && (is_steady || why(node) == OutOfSyncReason::Left)) {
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
