//! Back-pressure: tells pipelining clients to wait while too much of the log is uncommitted. The limit comes
//! from [`holdfast_cluster::in_sync::backlog`].

use std::sync::atomic::Ordering;

use holdfast_cluster::in_sync::backlog::QUEUE_MS;
use holdfast_ids::Lsn;
use holdfast_net::platform;
use holdfast_net::platform::sabotage::{self, Switch};

use super::{Replicas, ReplicationRole, State};

impl Replicas {
    /// Whether a client must wait before it runs another request. `awaited` is the log position that the
    /// client's earlier request is waiting for. Once that request is committed, the client may always
    /// continue, so no other client can starve it.
    pub fn must_pipeline_wait(&self, awaited: Lsn) -> bool {
        let positions = self.store.log().positions();
        let committed = positions.committed_lsn();
        if awaited <= committed {
            return false;
        }
        let backlog_bytes = positions.written_lsn().max(awaited).since(committed);
        let must_wait = backlog_bytes > self.backlog_bytes_max()
            && !positions.commits_nothing()
            && !sabotage::is_on(Switch::WritersNotSlowed);
        if must_wait {
            // Wake the task that measures how fast writes are committed. Without a connected replica, nothing
            // else would wake it.
            self.writes_wait.notify_one();
        }
        must_wait
    }

    /// How many bytes of log the replicas can take without a noticeable delay of other writes.
    pub fn backlog_bytes_max(&self) -> u64 {
        self.backlog_bytes_max.load(Ordering::Relaxed)
    }

    /// Adjusts the limit of the backlog to the speed at which the log is being committed.
    pub(super) fn measure_backlog(&self, state: &mut State) {
        let ReplicationRole::Master(me) = state.role else { return };
        let log = self.store.log();
        let awaited = state.replicas.iter().filter(|(node, _)| state.keeper.waits_for(**node));
        let round_trip_ms = awaited.filter_map(|(_, replica)| replica.pace.shortest_trip_ms()).max();
        let waits_for_sync = self.is_durable() || state.keeper.is_alone(me);
        let sync_ms = if waits_for_sync { log.last_sync_ms() } else { 0 };
        // Twice the time of one commit, so that the link and the disk never run idle.
        let target_ms = QUEUE_MS + 2 * (round_trip_ms.unwrap_or(0) + sync_ms);
        let committed = log.positions().committed_lsn();
        let written = log.positions().written_lsn();
        state.backlog_limit.observe(platform::now_ms(), committed, written, target_ms);
        self.backlog_bytes_max.store(state.backlog_limit.bytes(), Ordering::Relaxed);
    }
}
