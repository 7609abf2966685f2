//! Measures for how much of the recent past some request has waited for other clients' commands: for the
//! slots that they had locked, or for the worker thread that ran them. `holdfast status` reports a problem if
//! that was most of the time. Long commands for which nobody waits do not count.

use holdfast_cluster::in_sync::pauses::{MOSTLY_MS, PAUSE_MS_MAX, Pauses, WINDOW_MS};
use holdfast_storage::platform::locks::Mutex;

/// Shorter waits than this many ms do not count, because a busy node has them all the time. An
/// acknowledgement of a replica counts as slow after the same time.
const LONG_MS: u64 = 250;

/// The long waits of the last [`WINDOW_MS`].
#[derive(Default)]
pub struct LongWaits(Mutex<Pauses>);

impl LongWaits {
    /// Notes a wait of `waited_ms` that has ended at `now_ms` (monotonic clock).
    #[cold]
    pub fn note(&self, now_ms: u64, waited_ms: u64) {
        if waited_ms < LONG_MS {
            return;
        }
        // One pause counts for at most `PAUSE_MS_MAX`, so a longer wait is noted in pieces, oldest first.
        let waited_ms = waited_ms.min(WINDOW_MS);
        let mut pauses = self.0.lock();
        for piece in (0..waited_ms.div_ceil(PAUSE_MS_MAX)).rev() {
            let later_ms = piece * PAUSE_MS_MAX;
            pauses.note(now_ms.saturating_sub(later_ms), waited_ms - later_ms);
        }
    }

    /// The percentage of the last [`WINDOW_MS`] in which requests have waited, if that is most of the time.
    pub fn percent_if_mostly(&self, now_ms: u64) -> Option<u64> {
        let total_ms = self.0.lock().total_ms(now_ms);
        (total_ms > MOSTLY_MS).then(|| (100 * total_ms / WINDOW_MS).min(100))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_waits_that_take_most_of_the_time_are_reported() {
        let cases = [(400, 500, Some(80)), (400, 1000, None), (200, 200, None), (8000, 10_000, Some(80))];
        for (waited_ms, every_ms, expected) in cases {
            let waits = LongWaits::default();
            (1..=WINDOW_MS / every_ms).for_each(|number| waits.note(number * every_ms, waited_ms));
            assert_eq!(waits.percent_if_mostly(WINDOW_MS), expected);
            assert_eq!(waits.percent_if_mostly(2 * WINDOW_MS), None);
        }
    }
}
