//! Measures for how much of the recent past a process, a disk, or a replica's acknowledgements have stalled.

use alloc::collections::VecDeque;

/// Pauses are remembered for this long.
pub const WINDOW_MS: u64 = 20_000;
/// Pauses are frequent if together they take more than this part of the window.
pub const FREQUENT_MS: u64 = WINDOW_MS / 5;
/// Pauses take most of the time if together they take more than this part of the window.
pub const MOSTLY_MS: u64 = WINDOW_MS / 2;
/// A pause that is longer than this counts as only this long. So a single pause never reaches the threshold
/// for "frequent", and three pauses never reach the threshold for "most of the time".
pub const PAUSE_MS_MAX: u64 = 3000;

#[derive(Clone, Copy, Debug)]
struct Pause {
    end_ms: u64,
    length_ms: u64,
}

/// The pauses of the last [`WINDOW_MS`].
#[derive(Clone, Default, Debug)]
pub struct Pauses(VecDeque<Pause>);

impl Pauses {
    /// Notes a pause that has just ended. Time that the previous pause covers is not counted again: a stopped
    /// process also makes its disk seem slow.
    pub fn note(&mut self, now_ms: u64, length_ms: u64) {
        while self.0.pop_front_if(|pause| pause.end_ms + WINDOW_MS < now_ms).is_some() {}
        let since_previous_ms = self.0.back().map_or(u64::MAX, |pause| now_ms.saturating_sub(pause.end_ms));
        let length_ms = length_ms.min(since_previous_ms).min(PAUSE_MS_MAX);
        if length_ms > 0 {
            self.0.push_back(Pause { end_ms: now_ms, length_ms });
        }
    }

    /// The total length of the pauses that have ended within the last [`WINDOW_MS`].
    pub fn total_ms(&self, now_ms: u64) -> u64 {
        self.0.iter().filter(|pause| pause.end_ms + WINDOW_MS >= now_ms).map(|pause| pause.length_ms).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_counts_once_for_at_most_three_seconds_and_is_forgotten() {
        let mut pauses = Pauses::default();
        pauses.note(10_000, 9000);
        pauses.note(10_100, 2000);
        assert_eq!(pauses.total_ms(10_100), PAUSE_MS_MAX + 100);
        assert_eq!(pauses.total_ms(10_001 + WINDOW_MS), 100);
    }
}
