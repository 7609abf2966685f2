//! Detects when writes or acknowledgements wait for this node's disk. Log writes are sampled at each tick, so
//! that the writes themselves need no additional clock reading.

use holdfast_storage::log::{Log, SLOW_OPERATION_MS};

/// What was seen of the disk at the last tick.
#[derive(Default)]
pub(super) struct DiskPauses {
    running_write_ms: u64,
    slow_syncs_ms: u64,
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
        *self = Self { running_write_ms, slow_syncs_ms };
        write_ms.max(sync_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_write_or_sync_counts_once_when_it_has_ended() {
        let mut pauses = DiskPauses::default();
        let writes_ms = [50, 0, 100, 900, 20, 0].map(|running_ms| pauses.sample(running_ms, 0));
        assert_eq!(writes_ms, [0, 0, 0, 0, 900, 0]);
        assert_eq!([400, 400, 700].map(|total_ms| pauses.sample(0, total_ms)), [400, 0, 300]);
    }
}
