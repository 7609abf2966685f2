//! Detects whether this node's own traffic has saturated its network link.
//!
//! Large replies and full copies share the link with the log stream and with the echoes (the tests of the
//! link), and delay both. Such load would follow the shard to the next master, so it is no reason for a
//! handover. The throughput distinguishes a saturated link from a faulty one. A saturated link carries *more*
//! than it did while writes were fast. On a link that begins to lose or delay packets, clients receive less
//! than before, or at best the same.

use holdfast_ids::Lsn;

use crate::in_sync::evidence::CommitDelays;
use crate::in_sync::pauses::{Pauses, WINDOW_MS};

/// Less traffic than this never counts as saturating a link. It is about twice the rate that an echo (a test
/// of the link) needs in order to pass.
const BYTES_PER_SECOND_MIN: u64 = 400 << 10;
/// The present traffic is an average over about this time.
const PRESENT_MS: u64 = 3000;
/// The usual traffic is an average over about this much time in which writes were fast.
const USUAL_MS: u64 = 60_000;
/// For this long, a fast write counts as evidence that the link is not saturated. Without writes, there is no
/// such evidence.
const WRITE_COUNTS_MS: u64 = 5000;
/// A link stays full for this long after the traffic has ended, because sockets still hold data.
const DRAINS_MS: u64 = 3000;

/// A link counts as congested if packets wait this much longer than usual. A write is delayed twice by such a
/// link: when its log record is sent to the replicas, and when its reply is sent to the client.
const CONGESTED_MS: u64 = 150;

/// The recent traffic of this node's replies and full copies.
#[derive(Clone, Default, Debug)]
pub struct LinkLoad {
    present_bytes_per_second: u64,
    usual_bytes_per_second: u64,
    observed_ms: u64,
    log_end: Lsn,
    log_grew_ms: u64,
    recent_bytes: u64,
    heavy_until_ms: u64,
    /// Until this time, this node counts as having recently saturated its link with its own traffic.
    filled_until_ms: u64,
    /// The periods during which this node's own traffic has delayed its pings, and therefore also its writes.
    congestion: Pauses,
}

impl LinkLoad {
    /// Notes the traffic since the last call. Call it at each tick. `queue_ms` is how much longer than usual
    /// the latest pings to all replicas have taken.
    pub fn observe(&mut self, now_ms: u64, report: &CommitDelays, are_replicas_slow: bool, queue_ms: u64) {
        let earlier_end = core::mem::replace(&mut self.log_end, report.log_end);
        if earlier_end != report.log_end {
            self.log_grew_ms = now_ms;
        }
        let elapsed_ms = now_ms - core::mem::replace(&mut self.observed_ms, now_ms);
        if !are_replicas_slow {
            self.recent_bytes -= self.recent_bytes * elapsed_ms.min(USUAL_MS) / USUAL_MS;
        }
        // Later replies cannot have caused the stall. If they counted, the echoes would have to chase them.
        if report.all_stalled_ms() <= PRESENT_MS {
            self.recent_bytes += report.sent_bytes_per_second * elapsed_ms.min(PRESENT_MS) / 1000;
        }
        // The first report after a start names the whole log, which is no traffic.
        if earlier_end != Lsn::default() {
            self.recent_bytes += report.log_end.0.saturating_sub(earlier_end.0);
        }
        let averaged = |average: u64, over_ms: u64| {
            let new_ms = elapsed_ms.min(PRESENT_MS);
            (average * (over_ms - new_ms) + report.sent_bytes_per_second * new_ms) / over_ms
        };
        self.present_bytes_per_second = averaged(self.present_bytes_per_second, PRESENT_MS);
        let has_writes = now_ms < self.log_grew_ms + WRITE_COUNTS_MS;
        let is_congested = queue_ms > CONGESTED_MS;
        if is_congested && self.is_heavy(now_ms) {
            self.filled_until_ms = now_ms + WINDOW_MS;
        }
        if has_writes && is_congested && self.is_heavy(now_ms) {
            self.congestion.note(now_ms, elapsed_ms);
        }
        if has_writes && !is_congested && !are_replicas_slow {
            self.usual_bytes_per_second = averaged(self.usual_bytes_per_second, USUAL_MS);
        }
        if self.present_bytes_per_second > BYTES_PER_SECOND_MIN.max(self.usual_bytes_per_second * 3 / 2) {
            self.heavy_until_ms = now_ms + DRAINS_MS;
        }
    }

    /// About how much this node has logged and sent in the last minute in which writes were fast, and since
    /// then. Replies count only until the log has stalled for a moment.
    pub fn recent_bytes(&self) -> u64 {
        self.recent_bytes
    }

    /// For how long this node's own traffic has delayed its writes lately.
    pub fn congested_ms(&self, now_ms: u64) -> u64 {
        self.congestion.total_ms(now_ms)
    }

    /// Whether this node's own traffic has recently delayed its pings. The result does not depend on whether
    /// clients are writing.
    pub fn has_filled_link(&self, now_ms: u64) -> bool {
        now_ms < self.filled_until_ms
    }

    /// Whether this node's traffic is so much higher than usual that it explains why echoes (tests of the
    /// link) are late.
    pub fn is_heavy(&self, now_ms: u64) -> bool {
        now_ms < self.heavy_until_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_and_the_log_count_as_recent_traffic_until_writes_have_been_fast_for_long() {
        let mut load = LinkLoad::default();
        let mut observe = |second: u64, sent_bytes_per_second, log_end, are_replicas_slow| {
            let report =
                CommitDelays { sent_bytes_per_second, log_end: Lsn(log_end), ..CommitDelays::default() };
            load.observe(1000 * second, &report, are_replicas_slow, 0);
            load.recent_bytes()
        };
        assert_eq!(observe(1, 0, 9000, false), 0);
        assert_eq!(observe(2, 500, 9200, false), 700);
        assert_eq!(observe(100, 0, 9200, true), 700);
        assert_eq!(observe(200, 0, 9200, false), 0);
    }

    #[test]
    fn a_link_is_congested_while_heavy_traffic_delays_pings_and_there_are_writes() {
        let congested_ms = |sent_bytes_per_second, queue_ms, written_bytes: u64| {
            let mut load = LinkLoad::default();
            for tick in 100..300 {
                let report = CommitDelays {
                    sent_bytes_per_second,
                    log_end: Lsn(tick * written_bytes),
                    ..CommitDelays::default()
                };
                load.observe(100 * tick, &report, false, queue_ms);
            }
            assert_eq!(load.has_filled_link(30_000), sent_bytes_per_second > 1000 && queue_ms > 100);
            load.congested_ms(30_000)
        };
        assert!(congested_ms(2 << 20, 200, 1) > 19_000);
        assert_eq!(
            [congested_ms(1000, 200, 1), congested_ms(2 << 20, 100, 1), congested_ms(2 << 20, 200, 0)],
            [0; 3]
        );
    }
}
