//! While writes wait, determines which replica they wait for, and whether that replica is slow. The core's
//! ticks are too infrequent for this purpose. This module does no work while there are no writes.

use holdfast_cluster::in_sync::WriteAck;
use holdfast_cluster::in_sync::pace::{Pace, STEP_MS};
use holdfast_ids::{Lsn, NodeId};
use holdfast_net::platform;
use tokio::sync::Notify;

use super::{Replica, Replicas, ReplicationRole, Stage, State, acked_lsn};

impl State {
    /// If writes are waiting because the in-sync set has too few replicas, returns the replica outside the
    /// set whose log is furthest ahead.
    fn awaited_replica(&self, is_durable: bool) -> Option<NodeId> {
        let outside = self.replicas.iter().filter(|(node, _)| !self.keeper.in_sync.contains(node));
        // A replica's log does not count as a copy until the replica's data is complete.
        let copied = |it: &Replica| it.completes_copy_at.map_or(acked_lsn(it, is_durable), |_| Lsn::ZERO);
        let (node, _) = outside.max_by_key(|(_, replica)| copied(replica))?;
        self.lacks_copies().then_some(*node)
    }

    /// Whether writes wait for this replica.
    pub(super) fn waits_for(&self, node: NodeId, is_durable: bool) -> bool {
        self.write_ack == WriteAck::InSync
            && (self.keeper.waits_for(node) || self.awaited_replica(is_durable) == Some(node))
    }
}

impl Replicas {
    /// Runs as long as the node does. Notifies `plan` when the in-sync set may have to change.
    pub async fn watch_pace(&self, plan: &Notify) {
        let log = self.store.log();
        let waiting_at = || Some(log.positions().committed_lsn()).filter(|lsn| *lsn < log.end().lsn);
        loop {
            self.writes_wait.notified().await;
            loop {
                let before = waiting_at();
                let began_ms = platform::now_ms();
                platform::sleep_ms(STEP_MS).await;
                let (now, mut state) = (waiting_at(), self.state.lock());
                if !matches!(state.role, ReplicationRole::Master(_)) {
                    break;
                }
                if let Some(committed) = now.filter(|_| now == before) {
                    // Cap the time, because a much longer step means that this node itself was paused.
                    self.count_wait(&mut state, committed, (platform::now_ms() - began_ms).min(2 * STEP_MS));
                }
                self.measure_backlog(&mut state);
                if self.compare(&mut state) || state.lacks_copies() {
                    plan.notify_one();
                }
                if now.is_none() && !state.replicas.values().any(|replica| replica.pace.is_undecided()) {
                    break;
                }
            }
        }
    }

    /// Adds `ms` to the waiting time of each replica that has prevented commits beyond `committed`, and
    /// likewise to the waiting time of this node's own log.
    fn count_wait(&self, state: &mut State, committed: Lsn, ms: u64) {
        let positions = self.store.log().positions();
        let is_durable = self.is_durable();
        let is_written = positions.written_lsn() > committed;
        let late = state.replicas.iter().filter(|(node, replica)| {
            is_written && acked_lsn(replica, is_durable) <= committed && state.waits_for(**node, is_durable)
        });
        let late: Vec<NodeId> = late.map(|(node, _)| *node).collect();
        if (late.is_empty() || is_durable) && positions.durable_lsn() <= committed {
            state.waited_for_disk_ms += ms;
        }
        late.into_iter().for_each(|node| *state.waited_ms.entry(node).or_default() += ms);
    }

    /// Compares each replica with the fastest one. Returns whether writes are waiting for a slow replica.
    fn compare(&self, state: &mut State) -> bool {
        let is_durable = self.is_durable();
        let streaming = state.replicas.iter().filter(|(_, replica)| replica.stage == Stage::Streaming);
        // For a replica outside the in-sync set, the measured time may be due to that replica's own pause.
        let took_ms =
            |node, pace: &Pace| if state.keeper.in_sync.contains(node) { pace.last_trip_ms } else { 0 };
        let fastest = streaming
            .map(|(node, replica)| (acked_lsn(replica, is_durable), took_ms(node, &replica.pace)))
            .max();
        let (mut fastest_lsn, took_ms) = fastest.unwrap_or_default();
        if is_durable {
            // A replica does not delay any write while this node's own disk is behind too.
            fastest_lsn = fastest_lsn.min(self.store.log().positions().durable_lsn());
        }
        let wait_ms = state.slow_wait_ms.saturating_add(took_ms);
        let mut is_held_up = false;
        if state.write_ack == WriteAck::Local || state.members.len() < 2 {
            fastest_lsn = Lsn::ZERO;
        }
        for (node, replica) in &mut state.replicas {
            let is_closed = replica.stage == Stage::Away && replica.connection > 0;
            let wait_ms =
                wait_ms.saturating_add(replica.pace.grace_until_ms().saturating_sub(platform::now_ms()));
            replica.pace.step(acked_lsn(replica, is_durable), fastest_lsn, (!is_closed).then_some(wait_ms));
            is_held_up |= replica.pace.is_slow() && state.keeper.waits_for(*node);
        }
        is_held_up
    }
}
