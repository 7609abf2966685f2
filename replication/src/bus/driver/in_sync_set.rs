//! The in-sync set: a master has its lagging replicas dropped and the others added, and a replica leaves it
//! before it stops or joins another shard.

use holdfast_cluster::change::{Change, Outcome};
use holdfast_cluster::in_sync::OutOfSyncReason;
use holdfast_ids::NodeId;

use super::{Driver, TaskResult};
use crate::bus::leave_requests::{AfterLeaving, LeaveRequest};
use crate::platform;
use crate::requests::{Answer, RequestFailure};
use crate::stream::replicas::InSyncChange;

/// A master drops a replica that lags only when it has had its lease without a break for this long: more than
/// a lease outlasts a moment of connection.
const STEADY_LEASE_MS: u64 = 2000;

impl Driver {
    /// Asks the metadata group to drop lagging replicas from the in-sync set, and to add those that have
    /// caught up. The register also gets the `write-ack` by which this master acknowledges.
    pub(super) fn keep_in_sync_set(&mut self) {
        let registry = self.group_state.borrow().registry.clone();
        let me = self.me.identity().node;
        let Some((shard, register)) = registry.shard_of(me) else { return };
        let (now_ms, has_lease) = (platform::now_ms(), self.stream.replicas.has_lease());
        if !has_lease && registry.serves_slots(me) {
            self.without_lease_ms = now_ms;
        }
        if self.is_changing_in_sync || register.master != me || register.pending.is_some() {
            return;
        }
        let away_ms_max = self.config.settings.node_timeout_ms;
        let Some(wanted) =
            self.stream.replicas.plan_in_sync_change(self.config.replica_lag_max_ms, away_ms_max)
        else {
            return;
        };
        let InSyncChange { write_ack, from, to, generation } = wanted;
        if from != register.in_sync || generation != register.generation {
            return;
        }
        // // The replicas may be silent because nothing reaches this node, or reached it until a moment ago.
        // Alone in the set, it could not be replaced.
        let is_steady = now_ms - self.without_lease_ms >= self.config.replica_lag_max_ms.min(STEADY_LEASE_MS);
        let leaves = |node: &NodeId| {
            matches!(self.stream.replicas.why_dropped(*node), None | Some(OutOfSyncReason::Left))
        };
        if from.difference(&to).any(|node| !has_lease || !is_steady && !leaves(node)) {
            return;
        }
        for node in from.difference(&to) {
            let why = self.stream.replicas.why_dropped(*node).map_or("left", OutOfSyncReason::name);
            tracing::warn!(replica = %node, why, "a replica lags: it is to leave the in-sync set");
        }
        for node in to.difference(&from) {
            tracing::info!(replica = %node, "a replica has caught up: it is to join the in-sync set");
        }
        self.is_changing_in_sync = true;
        let expected = register.expected();
        let change = match write_ack {
            Some(write_ack) => Change::SetWriteAck { shard, expected, write_ack },
            None => Change::SetInSync { shard, expected, from, to },
        };
        self.propose(change, |result| TaskResult::InSync(result.err()));
    }

    /// Whether this replica is in the in-sync set and has to ask its master to be dropped from it. If the
    /// master then stays alone in the set, everything that it has acknowledged must be on its disk first.
    pub(super) fn must_ask_master_to_leave(&self) -> bool {
        let registry = self.group_state.borrow().registry.clone();
        let me = self.me.identity().node;
        registry
            .shard_of(me)
            .is_some_and(|(_, register)| register.master != me && register.in_sync.contains(&me))
    }

    /// Whether `master` leads another shard. REPLICATE of the master that this replica already follows
    /// changes nothing.
    pub(super) fn leads_another_shard(&self, master: NodeId) -> bool {
        let registry = self.group_state.borrow().registry.clone();
        let own = registry.shard_of(self.me.identity().node).map(|(shard, _)| shard);
        registry.is_master(master) && registry.shard_of(master).map(|(shard, _)| shard) != own
    }

    /// Asks the master to have this replica dropped from the in-sync set. `then` is done when that has
    /// happened.
    pub(super) fn leave_in_sync_set_first(&mut self, then: AfterLeaving, answer: Answer) {
        self.stream.member.leave_requested.notify_waiters();
        self.leave_requests.add(then, answer, platform::now_ms());
    }

    /// Continues the requests for which this replica has left the in-sync set. While the master does not
    /// answer, this replica does not join another shard: the master may come back without data that its disk
    /// had not synced, and this replica has that data.
    pub(super) fn finish_leave_requests(&mut self) {
        if self.leave_requests.is_empty() {
            return;
        }
        let is_in_set = self.must_ask_master_to_leave();
        let decided = self.leave_requests.take_decided(is_in_set, platform::now_ms());
        if !self.leave_requests.is_empty() {
            // Repeated, because the follower may not have been waiting for the notification.
            self.stream.member.leave_requested.notify_waiters();
        }
        for LeaveRequest { then, answer, .. } in decided {
            match then {
                _ if is_in_set => {
                    let why = "ERR This replica is in sync, and its master does not answer: what both have acknowledged may be on no other \
                               disk. Try again when the shard has a master that serves";
                    answer.send(Err(RequestFailure::Refused(why.into()))).ok();
                }
                AfterLeaving::Propose(change) => self.propose_for_client(change, answer),
                AfterLeaving::Nothing => {
                    answer.send(Ok(Outcome::Done)).ok();
                }
            }
        }
    }

    /// The change that removes this replica from the in-sync set.
    pub(super) fn removal_from_in_sync_set(&self) -> Option<Change> {
        let registry = self.group_state.borrow().registry.clone();
        let me = self.me.identity().node;
        let (shard, register) = registry.shard_of(me)?;
        let from = register.in_sync.clone();
        let mut to = from.clone();
        let leaves = register.master != me && register.pending.is_none() && to.remove(&me);
        leaves.then(|| Change::SetInSync { shard, expected: register.expected(), from, to })
    }
}
