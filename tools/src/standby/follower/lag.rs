//! How far the standby is behind one shard. The lag is measured only with the service's monotonic clock, so a
//! wall clock that jumps cannot hide it.

use std::collections::VecDeque;
use std::time::Duration;

use holdfast_storage::standby::format::Head;

use crate::runtime::Instant;

/// Maximum number of past end positions of the shard's log that are remembered. If there are more, the only
/// effect is that the reported lag falls in larger steps.
const ENDS_MAX: usize = 4096;

/// A point in time at the source.
#[derive(Clone, Copy)]
pub struct Moment {
    /// The time by the source's clock, in ms since 1970. It is used only for display.
    pub wall_ms: u64,
    /// How long before the instant `at` this point in time was.
    pub age: Duration,
    pub at: Instant,
}

/// Tracks the past end positions of a shard's log that the standby has not reached yet, in order to measure
/// the lag.
#[derive(Default)]
pub struct Lag {
    ends: VecDeque<(u64, Moment)>,
    /// The standby has every write from before this point in time.
    pub reached: Option<Moment>,
}

impl Lag {
    /// Records the end of the source shard's log, from the answer to a request that was sent at `asked`.
    pub fn note(&mut self, asked: Instant, head: &Head) {
        self.ends.truncate(ENDS_MAX - 1);
        let at = asked + Duration::from_millis(head.waited_ms);
        self.ends.push_back((head.end_lsn, Moment { wall_ms: head.now_ms, age: Duration::ZERO, at }));
    }

    /// Records that the log is applied up to `lsn`. Unless `has_all_slots` is set, this does not prove that
    /// the standby has all writes up to that LSN.
    pub fn advance(&mut self, lsn: u64, has_all_slots: bool) {
        while let Some((_, moment)) = self.ends.pop_front_if(|(end, _)| *end <= lsn) {
            if has_all_slots {
                self.reached = Some(moment);
            }
        }
    }

    /// Forgets the log's past end positions. Called when the log does not continue, so that these positions
    /// will never be reached.
    pub fn forget_ends(&mut self) {
        self.ends.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forgotten_ends_never_make_the_lag_look_shorter() {
        let (mut lag, last) = (Lag::default(), 3 * ENDS_MAX as u64);
        (1..=last)
            .for_each(|at| lag.note(Instant::now(), &Head { now_ms: at, end_lsn: at, ..Head::default() }));
        for (applied, reached) in [(last - 1, ENDS_MAX as u64 - 1), (last, last)] {
            lag.advance(applied, true);
            assert_eq!(lag.reached.unwrap().wall_ms, reached);
        }
    }
}
