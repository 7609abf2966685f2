//! Back-pressure: how much of a master's log may be uncommitted before pipelining clients have to wait.
//!
//! Every write waits behind the whole backlog. So the limit is the amount of log that the replicas can
//! acknowledge within a target time. The master finds the limit by measuring how long a backlog takes to
//! commit, much as TCP finds its congestion window. For example, if 4 MB take 400 ms and the target is 100
//! ms, the limit is 1 MB.

use holdfast_ids::Lsn;

/// The lowest possible limit on the backlog. A smaller backlog says nothing about the replicas' speed,
/// because the time to commit it is mostly the round trip.
pub const LIMIT_BYTES_MIN: u64 = 64 << 10;
/// The limit while nothing has been measured.
const INITIAL_LIMIT_BYTES: u64 = 1 << 20;
/// One measurement raises the limit to at most this many times the measured backlog. Buffers along the path
/// make a short burst look faster than the link is.
const GROWTH_MAX: u64 = 4;
/// A measurement is discarded after this time, because the link may have become slower since.
const VALID_MS: u64 = 10_000;
/// The time by which a backlog of uncommitted log may delay a write, in addition to the round trip and the
/// sync that every write needs.
pub const QUEUE_MS: u64 = 100;

/// A backlog whose commit is being timed.
#[derive(Clone, Copy, Debug)]
struct Measurement {
    end: Lsn,
    bytes: u64,
    began_ms: u64,
}

/// The limit of one master's backlog.
#[derive(Clone, Copy, Debug)]
pub struct BacklogLimit {
    bytes: u64,
    running: Option<Measurement>,
    /// When the last measurement ended.
    measured_ms: u64,
}

impl Default for BacklogLimit {
    fn default() -> Self {
        Self { bytes: INITIAL_LIMIT_BYTES, running: None, measured_ms: 0 }
    }
}

impl BacklogLimit {
    /// How many bytes of log may be uncommitted.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Adjusts the limit, given that the log is committed up to `committed` and ends at `end`. A backlog
    /// should be committed within `target_ms`. Call this every few milliseconds while there is a backlog.
    pub fn observe(&mut self, now_ms: u64, committed: Lsn, end: Lsn, target_ms: u64) {
        if let Some(measured) = self.running.take_if(|running| running.end <= committed) {
            let took_ms = now_ms.saturating_sub(measured.began_ms).max(1);
            let bytes_in_time = measured.bytes.saturating_mul(target_ms) / took_ms;
            self.bytes = if took_ms > target_ms {
                self.bytes.min(bytes_in_time).max(LIMIT_BYTES_MIN)
            } else {
                self.bytes.max(bytes_in_time.min(GROWTH_MAX * measured.bytes))
            };
            self.measured_ms = now_ms;
        }
        if self.running.is_some() {
            return;
        }
        if now_ms > self.measured_ms + VALID_MS {
            self.bytes = INITIAL_LIMIT_BYTES;
        }
        let bytes = end.since(committed.min(end));
        if bytes >= LIMIT_BYTES_MIN {
            self.running = Some(Measurement { end, bytes, began_ms: now_ms });
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::VecDeque;

    use super::*;

    /// What a client achieves that writes as much as the limit allows.
    struct Outcome {
        /// The share of the link that is used in the last second.
        used_percent: u64,
        /// How long the link needs for the final backlog.
        backlog_ms: u64,
    }

    fn bulk_load(limit: &mut BacklogLimit, bytes_per_ms: u64, round_trip_ms: u64) -> Outcome {
        const STEP_MS: u64 = 10;
        let (mut end, mut sent, mut committed) = (0, 0, 0);
        let mut in_flight = VecDeque::new();
        let mut committed_before_last_second = 0;
        let began_ms = limit.measured_ms;
        for elapsed_ms in (0..5000).step_by(STEP_MS as usize) {
            while let Some((_, lsn)) = in_flight.pop_front_if(|(due_ms, _)| *due_ms <= elapsed_ms) {
                committed = lsn;
            }
            end = u64::max(end, committed + limit.bytes());
            limit.observe(began_ms + elapsed_ms, Lsn(committed), Lsn(end), QUEUE_MS + 2 * round_trip_ms);
            sent = end.min(sent + bytes_per_ms * STEP_MS);
            in_flight.push_back((elapsed_ms + round_trip_ms, sent));
            if elapsed_ms < 4000 {
                committed_before_last_second = committed;
            }
        }
        limit.running = None;
        Outcome {
            used_percent: (committed - committed_before_last_second) / bytes_per_ms / 10,
            backlog_ms: (end - committed) / bytes_per_ms,
        }
    }

    #[test]
    fn a_bulk_load_fills_any_link_and_adds_little_to_other_writes() {
        for bytes_per_ms in [1250, 12_500, 1_250_000] {
            for round_trip_ms in [0, 20, 150] {
                let outcome = bulk_load(&mut BacklogLimit::default(), bytes_per_ms, round_trip_ms);
                let case = (bytes_per_ms, round_trip_ms, outcome.used_percent, outcome.backlog_ms);
                assert!(outcome.used_percent >= 95, "{case:?}");
                assert!(outcome.backlog_ms <= QUEUE_MS + 2 * round_trip_ms + 30, "{case:?}");
            }
        }
    }

    #[test]
    fn the_limit_follows_a_link_that_becomes_slower_and_is_forgotten_when_nothing_is_written() {
        let mut limit = BacklogLimit::default();
        bulk_load(&mut limit, 125_000, 0);
        assert!(limit.bytes() > 10 << 20);
        assert!(bulk_load(&mut limit, 12_500, 0).backlog_ms <= QUEUE_MS + 30);
        bulk_load(&mut limit, 125_000, 0);
        limit.observe(limit.measured_ms + VALID_MS + 1, Lsn(0), Lsn(0), QUEUE_MS);
        assert_eq!(limit.bytes(), INITIAL_LIMIT_BYTES);
    }

    #[test]
    fn a_small_write_that_waits_for_long_does_not_lower_the_limit() {
        let mut limit = BacklogLimit::default();
        limit.observe(0, Lsn(0), Lsn(100), QUEUE_MS);
        limit.observe(2000, Lsn(100), Lsn(100), QUEUE_MS);
        assert_eq!(limit.bytes(), INITIAL_LIMIT_BYTES);
    }
}
