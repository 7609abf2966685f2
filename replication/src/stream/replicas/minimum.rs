//! Decides how many replicas must hold a write before it is acknowledged: at least `min-replicas-to-write`,
//! and at least one in a shard that has several replicas. Only members of the committed in-sync set count,
//! because an election may not promote any other replica.

use holdfast_cluster::in_sync::{MINIMUM_WAIT_MS, WriteAck};
use holdfast_ids::Lsn;

use super::{Replicas, ReplicationRole, Stage, State};

impl State {
    /// How many replicas the in-sync set must have before a write is acknowledged.
    pub(super) fn replicas_needed(&self) -> usize {
        self.admitted_minimum().max(usize::from(self.keeps_two_copies))
    }

    /// The value of `min-replicas-to-write` under which the writes that wait now were admitted.
    fn admitted_minimum(&self) -> usize {
        self.earlier_minimum.unwrap_or(self.replicas_min)
    }

    /// Forgets the previous value of `min-replicas-to-write` as soon as writes may be admitted under the
    /// current value.
    pub(super) fn end_earlier_minimum_if_due(&mut self) {
        let ReplicationRole::Master(me) = self.role else { return };
        let awaited = self.members.iter().filter(|node| **node != me && self.keeper.waits_for(**node));
        if awaited.count() >= self.replicas_min {
            self.earlier_minimum = None;
        }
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
        self.admitted_minimum() > 0
            && self.write_ack == WriteAck::InSync
            && matches!(self.role, ReplicationRole::Master(_))
            && good.count() < self.admitted_minimum()
    }

    /// Notes that the log up to `lsn` need not wait for more replicas than the in-sync set has.
    pub(super) fn release_up_to(&mut self, lsn: Lsn) {
        if let Some(released) = &mut self.released_lsn {
            *released = lsn.max(*released);
        }
    }
}

impl Replicas {
    /// Sets `min-replicas-to-write`. A lower value releases held writes at once. If the in-sync set is too
    /// small for a higher value, the old one stays in force for acknowledgements: no new write is admitted
    /// then, so all writes that wait or still run were admitted under the old value.
    pub fn set_replicas_min(&self, replicas_min: usize) {
        let mut state = self.state.lock();
        let is_master = matches!(state.role, ReplicationRole::Master(_));
        state.earlier_minimum =
            Some(state.admitted_minimum()).filter(|earlier| is_master && *earlier < replicas_min);
        state.replicas_min = replicas_min;
        self.update(&mut state);
    }

    /// Whether this node is a master whose in-sync set has too few replicas for any new write.
    pub fn lacks_copies(&self) -> bool {
        self.state.lock().lacks_copies()
    }

    /// Abandons writes that have waited [`MINIMUM_WAIT_MS`] for `min-replicas-to-write`. Their connections
    /// are closed, because the writes have been executed and an error reply would be wrong. No client can get
    /// a reply to these writes any more, so they may then be committed like any write whose client has
    /// disconnected.
    pub(super) fn end_overdue_wait(&self, state: &mut State, now_ms: u64) {
        let log = self.store.log();
        let committed = log.positions().committed_lsn();
        let end = log.end().lsn;
        if !state.lacks_good_replicas() || state.released_lsn >= Some(end) || committed >= end {
            state.stuck_at = None;
            return;
        }
        state.stuck_at.take_if(|(lsn, _)| *lsn != committed);
        let (_, since_ms) = *state.stuck_at.get_or_insert((committed, now_ms));
        if now_ms < since_ms + MINIMUM_WAIT_MS {
            return;
        }
        tracing::warn!(
            waited_ms = MINIMUM_WAIT_MS,
            "closing clients without a reply: too few replicas have received their writes (min-replicas-to-write). These writes have run, but were never acknowledged"
        );
        // Drop the waiting replies first, so that none of them is released by the new position.
        log.positions().drop_waiting_replies_only();
        state.release_up_to(end);
    }

    /// For tests: calls [`Self::end_overdue_wait`] as if the current time were `now_ms`.
    #[cfg(test)]
    pub fn end_overdue_wait_at(&self, now_ms: u64) {
        let mut state = self.state.lock();
        self.end_overdue_wait(&mut state, now_ms);
        self.update(&mut state);
    }

    /// Whether, at the end of a handover, the writes up to `end` may be acknowledged as soon as the new
    /// master has them. These writes then have only one copy besides this node's.
    pub fn is_successor_enough_for(&self, end: Lsn) -> bool {
        let state = self.state.lock();
        state.admitted_minimum() <= 1 || state.write_ack == WriteAck::Local || state.released_lsn >= Some(end)
    }
}
