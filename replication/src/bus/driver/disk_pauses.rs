//! Detects when writes or acknowledgements wait for this node's disk. Log writes are sampled at each tick, so
//! that the writes themselves need no additional clock reading.

use holdfast_ids::Lsn;
use holdfast_storage::log::{FsyncPolicy, Log, SLOW_OPERATION_MS};

/// What was seen of the disk at the last tick.
#[derive(Default)]
pub(super) struct DiskPauses {
    running_write_ms: u64,
    slow_syncs_ms: u64,
    /// Set while a sync is due but has not started: the log's durable position, and how long the sync has
    /// been due, in ms.
    unstarted_sync: Option<(Lsn, u64)>,
    /// How long the last delayed sync waited before it started. The value is kept until it has been reported.
    ended_wait_ms: u64,
}

impl DiskPauses {
    /// The total duration, in ms, of the slow disk operations that have ended since the last call.
    pub fn take_ms(&mut self, log: &Log) -> u64 {
        self.sample(log.running_write_ms(), log.awaited_slow_syncs_ms())
    }

    fn sample(&mut self, running_write_ms: u64, slow_syncs_ms: u64) -> u64 {
        let has_write_ended = running_write_ms < self.running_write_ms;
        let write_ms = if has_write_ended && self.running_write_ms > SLOW_OPERATION_MS {
            self.running_write_ms
        } else {
            0
        };
        let sync_ms = slow_syncs_ms.saturating_sub(self.slow_syncs_ms);
        self.running_write_ms = running_write_ms;
        self.slow_syncs_ms = slow_syncs_ms;
        write_ms.max(sync_ms).max(std::mem::take(&mut self.ended_wait_ms))
    }

    /// For how long writes have waited for a sync that has not even begun, which means that the log's thread
    /// is stuck. Call this every `tick_ms`. The time is measured by counting these calls, so a pause of the
    /// whole process does not count as waiting.
    pub fn unstarted_sync_ms(&mut self, log: &Log, tick_ms: u64) -> u64 {
        let durable = log.positions().durable_lsn();
        let is_due = log.fsync_policy() == FsyncPolicy::Always && durable < log.positions().written_lsn();
        self.count_unstarted((is_due && log.running_sync_ms() == 0).then_some(durable), tick_ms)
    }

    fn count_unstarted(&mut self, stuck_at: Option<Lsn>, tick_ms: u64) -> u64 {
        let earlier = self.unstarted_sync.filter(|(lsn, _)| Some(*lsn) == stuck_at);
        let waited_ms = earlier.map_or(0, |(_, waited_ms)| waited_ms + tick_ms);
        if let (None, Some((_, ended_ms))) = (earlier, self.unstarted_sync)
            && ended_ms > SLOW_OPERATION_MS
        {
            self.ended_wait_ms = ended_ms;
        }
        self.unstarted_sync = stuck_at.map(|lsn| (lsn, waited_ms));
        waited_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_for_an_unstarted_sync_ends_with_any_progress() {
        let mut pauses = DiskPauses::default();
        let ticks = [Some(1), Some(1), Some(1), Some(2), Some(2), None, Some(2)];
        let waited_ms = ticks.map(|stuck_at| pauses.count_unstarted(stuck_at.map(Lsn), 100));
        assert_eq!(waited_ms, [0, 100, 200, 0, 100, 0, 0]);
        assert_eq!([pauses.sample(0, 0), pauses.sample(0, 0)], [200, 0], "the slow wait is reported once");
    }

    #[test]
    fn a_slow_write_or_sync_counts_once_when_it_has_ended() {
        let mut pauses = DiskPauses::default();
        let writes_ms = [50, 0, 100, 900, 20, 0].map(|running_ms| pauses.sample(running_ms, 0));
        assert_eq!(writes_ms, [0, 0, 0, 0, 900, 0]);
        assert_eq!([400, 400, 700].map(|total_ms| pauses.sample(0, total_ms)), [400, 0, 300]);
    }
}
