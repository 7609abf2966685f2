//! How many replicas must have a write before it is acknowledged: `min-replicas-to-write`, and one replica in
//! a shard that has several. Only members of the committed in-sync set count, because no election may promote
//! any other replica.

use holdfast_cluster::in_sync::WriteAck;
use holdfast_ids::Lsn;

use super::{Replicas, ReplicationRole, Stage, State};

impl State {
    /// How many replicas the in-sync set must have before a write is acknowledged.
    pub(super) fn replicas_needed(&self) -> usize {
        self.replicas_min.max(usize::from(self.keeps_two_copies))
    }

    /// Whether this node is a master whose in-sync set has too few replicas for any new write.
    pub(super) fn lacks_copies(&self) -> bool {
        let ReplicationRole::Master(me) = self.role else { return false };
        self.write_ack == WriteAck::InSync && self.keeper.replica_count(me) < self.replicas_needed()
    }

    /// Whether this node is a master, and too few replicas of its in-sync set follow it for
    /// `min-replicas-to-write`.
    pub(super) fn lacks_good_replicas(&self) -> bool {
        let good = self.replicas.iter().filter(|(node, replica)| {
            replica.stage == Stage::Streaming && !replica.is_late && self.keeper.in_sync.contains(node)
        });
        self.replicas_min > 0
            && self.write_ack == WriteAck::InSync
            && matches!(self.role, ReplicationRole::Master(_))
            && good.count() < self.replicas_min
    }

    /// Notes that the log up to `lsn` need not wait for more replicas than the in-sync set has.
    pub(super) fn release_up_to(&mut self, lsn: Lsn) {
        if let Some(released) = &mut self.released_lsn {
            *released = lsn.max(*released);
        }
    }
}

impl Replicas {
    /// Sets `min-replicas-to-write`. A lower value releases held writes at once. A higher value applies only
    /// to later writes: those that wait now were admitted under the old value.
    pub fn set_replicas_min(&self, replicas_min: usize) {
        let mut state = self.state.lock();
        let is_master = matches!(state.role, ReplicationRole::Master(_));
        if is_master && replicas_min > state.replicas_min && !state.lacks_copies() {
            state.release_up_to(self.store.log().end().lsn);
        }
        state.replicas_min = replicas_min;
        self.update(&mut state);
    }

    /// Whether the writes up to `end` may be acknowledged once a successor has them, at the end of a handover.
    /// That gives them only one copy besides this node's.
    pub fn is_successor_enough_for(&self, end: Lsn) -> bool {
        let state = self.state.lock();
        state.replicas_min <= 1 || state.write_ack == WriteAck::Local || state.released_lsn >= Some(end)
    }
}
