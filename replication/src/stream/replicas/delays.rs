//! Measures how long each replica takes to acknowledge. The cluster core uses these delays to determine which
//! machine is at fault ([`holdfast_cluster::in_sync::evidence`]).

use holdfast_cluster::in_sync::WriteAck;
use holdfast_cluster::in_sync::evidence::ReplicaDelay;
use holdfast_ids::{Lsn, NodeId};
use holdfast_net::platform;

use super::{Replica, Replicas, ReplicationRole, State};

impl Replicas {
    /// Notes a heartbeat from a replica. If the replica is in the middle of receiving a large group of
    /// records, `received` says how far it has come. Otherwise `received` is zero.
    pub fn on_heartbeat(&self, node: NodeId, connection: u64, received: Lsn) {
        // Do not extend the timeout of a replica that is behind another replica. The faster replica proves
        // that the master's network link is not the bottleneck.
        let is_behind_another = {
            let state = self.state.lock();
            let mut in_sync = state.replicas.iter().filter(|(other, _)| state.keeper.in_sync.contains(other));
            in_sync.any(|(other, replica)| *other != node && replica.counted >= received)
        };
        self.change(node, connection, |replica| {
            replica.heard_ms = platform::now_ms();
            replica.pace.on_ack(Lsn::ZERO, replica.heard_ms);
            if received > replica.progress.written {
                replica.note_piece_received(replica.heard_ms);
            }
            if !is_behind_another {
                replica.pace.on_piece_received(replica.progress.written..received, replica.heard_ms);
            }
        });
    }

    /// How each replica of the in-sync set has held up writes. Empty unless this node is a master whose
    /// writes wait for replicas.
    pub fn delays(&self) -> Vec<ReplicaDelay> {
        let mut state = self.state.lock();
        if !matches!(state.role, ReplicationRole::Master(_)) || state.write_ack == WriteAck::Local {
            return Vec::new();
        }
        self.note_unacked(&mut state);
        let now_ms = platform::now_ms();
        let State { replicas, keeper, slow_wait_ms, .. } = &mut *state;
        for (_, replica) in replicas.iter_mut().filter(|(node, _)| keeper.in_sync.contains(node)) {
            replica.note_wait_for_long_group(now_ms);
            replica.note_running_wait(now_ms, *slow_wait_ms);
        }
        let in_sync = state.replicas.iter().filter(|(node, _)| state.keeper.in_sync.contains(node));
        let end = self.store.log().positions().written_lsn();
        let delay = |(node, replica): (&_, &Replica)| ReplicaDelay {
            node: *node,
            stalled_ms: if replica.is_stalled(now_ms, state.slow_wait_ms) {
                replica.stalled_ms(now_ms)
            } else {
                0
            },
            idle_ms: if replica.is_stalled(now_ms, state.slow_wait_ms) { replica.idle_ms(now_ms) } else { 0 },
            waited_ms: replica.delays.waits.total_ms(now_ms),
            waited_with_backlog_ms: replica.delays.waits_with_backlog.total_ms(now_ms),
            owed_bytes: end.since(replica.progress.written.min(end)),
            has_connection_degraded: replica.has_connection_degraded(now_ms, state.slow_wait_ms),
        };
        in_sync.map(delay).collect()
    }
}
