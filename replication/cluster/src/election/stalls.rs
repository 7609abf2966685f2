//! Whether this node's process stands still so often that it should not be master. The measure is how late
//! the core's ticks come. Their thread runs no commands, so load and long commands do not count.

use alloc::collections::VecDeque;

/// Pauses are remembered for this long.
const WINDOW_MS: u64 = 20_000;
/// A longer pause counts as this much, so that three pauses are never enough for a handover.
const PAUSE_MS_MAX: u64 = 3000;
/// A handover is proposed for this long.
const PROPOSE_MS: u64 = 10_000;
/// The time from one attempt to the next. One that fails holds writes for seconds.
const RETRY_MS: u64 = 30_000;
/// A node hands over at most once in this time, in case the trouble follows the master.
const REST_MS: u64 = 300_000;

/// The recent pauses of this node.
#[derive(Clone, Default, Debug)]
pub struct Stalls {
    /// The end and the length of each pause, ms.
    pauses: VecDeque<(u64, u64)>,
    /// When the latest attempt to hand over began, and whether the shard config has shown it.
    attempt: Option<(u64, bool)>,
    rests_until_ms: u64,
}

impl Stalls {
    /// Notes a tick that came `gap_ms` after the previous one, and was due after `period_ms`. A pause up to
    /// `tolerated_ms` does not count.
    pub fn on_tick(&mut self, now_ms: u64, gap_ms: u64, period_ms: u64, tolerated_ms: u64) {
        while self.pauses.pop_front_if(|(end_ms, _)| *end_ms + WINDOW_MS < now_ms).is_some() {}
        // On average a pause begins in the middle of a period.
        let pause_ms = gap_ms.saturating_sub(period_ms / 2);
        if pause_ms > period_ms.max(tolerated_ms) {
            self.pauses.push_back((now_ms, pause_ms.min(PAUSE_MS_MAX)));
        }
    }

    fn total_ms(&self) -> u64 {
        self.pauses.iter().map(|(_, pause_ms)| pause_ms).sum()
    }

    /// Whether the node would be a poor successor.
    pub fn are_frequent(&self) -> bool {
        self.total_ms() > WINDOW_MS / 5
    }

    /// Whether to propose a handover now. `is_pending`: the shard config shows a handover or an election.
    pub fn should_hand_over(&mut self, now_ms: u64, is_master: bool, is_pending: bool) -> bool {
        self.attempt.take_if(|(since_ms, _)| now_ms >= *since_ms + RETRY_MS);
        if self.attempt.take_if(|_| !is_master).is_some() {
            self.rests_until_ms = now_ms + REST_MS;
        }
        self.attempt.iter_mut().for_each(|(_, has_begun)| *has_begun |= is_pending);
        self.total_ms() > WINDOW_MS / 2
            && is_master
            && now_ms >= self.rests_until_ms
            && self.attempt.is_none_or(|(since_ms, has_begun)| !has_begun && now_ms < since_ms + PROPOSE_MS)
    }

    /// Notes that a handover is proposed. Returns whether that begins an attempt.
    pub fn note_proposal(&mut self, now_ms: u64) -> bool {
        let is_first = self.attempt.is_none();
        self.attempt.get_or_insert((now_ms, false));
        is_first
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sick_node_waits_after_a_failed_handover_and_longer_after_one_that_succeeded() {
        let mut stalls = Stalls::default();
        (0..4).for_each(|_| stalls.on_tick(0, PAUSE_MS_MAX, 100, PAUSE_MS_MAX));
        assert!(!stalls.should_hand_over(0, true, false));
        (0..4).for_each(|_| stalls.on_tick(0, PAUSE_MS_MAX, 100, 50));
        assert!(stalls.should_hand_over(0, true, false) && stalls.note_proposal(0));
        stalls.should_hand_over(1, true, true);
        assert!(!stalls.should_hand_over(2, true, false));
        assert!(stalls.should_hand_over(RETRY_MS, true, false) && stalls.note_proposal(RETRY_MS));
        stalls.should_hand_over(RETRY_MS, false, false);
        assert!(!stalls.should_hand_over(RETRY_MS + REST_MS - 1, true, false));
        assert!(stalls.should_hand_over(RETRY_MS + REST_MS, true, false));
    }
}
