//! Measures for how much of the recent past long commands have run. Other requests for their slots, and the
//! other clients of their worker thread, have waited meanwhile. `holdfast status` reports that as a problem.

use holdfast_cluster::in_sync::pauses::{MOSTLY_MS, Pauses, WINDOW_MS};
use holdfast_storage::platform::locks::Mutex;

/// A command is long if it runs for at least this many ms. A busy node runs shorter commands all the time,
/// and no client waits long for one of those.
const LONG_MS: u64 = 100;

/// The long commands of the last [`WINDOW_MS`].
#[derive(Default)]
pub struct LongCommands(Mutex<Pauses>);

impl LongCommands {
    /// Notes a command that has run for `took_ms`, and has ended at `now_ms` (monotonic clock).
    #[cold]
    pub fn note(&self, now_ms: u64, took_ms: u64) {
        if took_ms >= LONG_MS {
            self.0.lock().note(now_ms, took_ms);
        }
    }

    /// The percentage of the last [`WINDOW_MS`] in which long commands have run, if that is most of the time.
    pub fn percent_if_mostly(&self, now_ms: u64) -> Option<u64> {
        let total_ms = self.0.lock().total_ms(now_ms);
        (total_ms > MOSTLY_MS).then(|| (100 * total_ms / WINDOW_MS).min(100))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_commands_that_run_most_of_the_time_are_reported() {
        for (took_ms, every_ms, expected) in [(400, 500, Some(80)), (400, 1000, None), (50, 50, None)] {
            let commands = LongCommands::default();
            (1..=WINDOW_MS / every_ms).for_each(|number| commands.note(number * every_ms, took_ms));
            assert_eq!(commands.percent_if_mostly(WINDOW_MS), expected);
            assert_eq!(commands.percent_if_mostly(2 * WINDOW_MS), None);
        }
    }
}
