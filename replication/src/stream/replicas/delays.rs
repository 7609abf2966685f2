//! Measures how long each replica takes for its acknowledgements. The cluster core uses that to find out on
//! which machine a fault is ([`holdfast_cluster::in_sync::evidence`]).

use holdfast_cluster::in_sync::WriteAck;
use holdfast_cluster::in_sync::evidence::{Blame, ReplicaDelay, slow_after_ms};
use holdfast_cluster::in_sync::pauses::Pauses;
use holdfast_ids::Lsn;
use holdfast_net::platform;

use super::{Replica, Replicas, ReplicationRole};

/// What a master remembers of a replica's speed. It outlasts the replica's connections: a replica must not
/// seem well again because it has connected again.
#[derive(Clone, Default)]
pub(super) struct Delays {
    /// The core's latest verdict.
    pub blame: Blame,
    /// The bytes that the replica owed when its present wait began.
    pub owed_bytes: u64,
    /// The furthest position that it has acknowledged, and when it did so.
    furthest_lsn: Lsn,
    advanced_ms: u64,
    /// Its slow acknowledgements that writes have waited for.
    waits: Pauses,
    /// When its last slow acknowledgement came, whether writes waited for it or not.
    pub slow_at_ms: u64,
    /// It was dropped for being slow again and again, and has not returned to the in-sync set since.
    pub is_on_probation: bool,
}

impl Delays {
    /// Notes an acknowledged position.
    pub fn on_ack(&mut self, acked: Lsn, now_ms: u64) {
        if acked > self.furthest_lsn {
            self.furthest_lsn = acked;
            self.advanced_ms = now_ms;
        }
    }

    /// Notes that the replica is dropped for being slow again and again.
    pub fn begin_probation(&mut self, now_ms: u64) {
        self.is_on_probation = true;
        self.slow_at_ms = now_ms;
        self.waits = Pauses::default();
    }
}

impl Replica {
    fn slow_after_ms(&self, tolerated_ms: u64) -> u64 {
        slow_after_ms(self.pace.shortest_trip_ms().unwrap_or(0), self.delays.owed_bytes, tolerated_ms)
    }

    /// Notes that an outstanding acknowledgement has come after `took_ms`.
    pub(super) fn note_ack_time(&mut self, now_ms: u64, took_ms: u64, tolerated_ms: u64, is_awaited: bool) {
        if took_ms > self.slow_after_ms(tolerated_ms) {
            self.delays.slow_at_ms = now_ms;
            if is_awaited {
                self.delays.waits.note(now_ms, took_ms);
            }
        }
    }

    /// For how long the replica has owed an acknowledgement without acknowledging any part of it.
    pub(super) fn stalled_ms(&self, now_ms: u64) -> u64 {
        self.unacked.map_or(0, |(_, since_ms)| now_ms.saturating_sub(since_ms.max(self.delays.advanced_ms)))
    }
}

impl Replicas {
    /// How each replica of the in-sync set has held up writes. Empty unless this node is a master whose writes
    /// wait for replicas.
    pub fn delays(&self) -> Vec<ReplicaDelay> {
        let mut state = self.state.lock();
        if !matches!(state.role, ReplicationRole::Master(_)) || state.write_ack == WriteAck::Local {
            return Vec::new();
        }
        self.note_unacked(&mut state);
        let now_ms = platform::now_ms();
        let in_sync = state.replicas.iter().filter(|(node, _)| state.keeper.in_sync.contains(node));
        let delay = |(node, replica): (&_, &Replica)| {
            let stalled_ms = replica.stalled_ms(now_ms);
            // A backlog explains a late acknowledgement, but not a lack of progress.
            let usual_ms = replica.pace.shortest_trip_ms().unwrap_or(0);
            let is_slow = stalled_ms > slow_after_ms(usual_ms, 0, state.slow_wait_ms);
            ReplicaDelay {
                node: *node,
                stalled_ms: if is_slow { stalled_ms } else { 0 },
                waited_ms: replica.delays.waits.total_ms(now_ms),
            }
        };
        in_sync.map(delay).collect()
    }
}
