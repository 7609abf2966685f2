//! Decides when a shard's only replica, which was dropped for being slow repeatedly, counts as well again.
//!
//! While the replica is out of the in-sync set, new writes have only one copy. So the probation must end when
//! the fault has ended, even on machines that are always a little slow.

use holdfast_cluster::in_sync::pauses::{MOSTLY_MS, Pauses, WINDOW_MS};

/// What a master has seen of a replica since it dropped the replica.
#[derive(Clone)]
pub(super) struct Probation {
    began_ms: u64,
    /// The replica's slow acknowledgements and slow pongs.
    slow_answers: Pauses,
    /// When the replica last showed that it is still faulty.
    faulty_at_ms: u64,
    /// See [`holdfast_cluster::in_sync::evidence::Verdict::confirms_fault`].
    pub confirms_fault: bool,
}

impl Probation {
    pub fn begin(now_ms: u64) -> Self {
        Self {
            began_ms: now_ms,
            slow_answers: Pauses::default(),
            faulty_at_ms: now_ms,
            confirms_fault: false,
        }
    }

    /// Notes that an acknowledgement or a pong was slow, and has taken `took_ms` so far.
    ///
    /// Busy machines and a longer route also make some answers slow, and may do so for ever. A slow answer
    /// therefore prolongs the probation only if the replica confirms a fault, or if answers are slow most of
    /// the time, or if the probation is too young to know that.
    pub fn note_slow_answer(&mut self, now_ms: u64, took_ms: u64) {
        self.slow_answers.note(now_ms, took_ms);
        let is_young = now_ms < self.began_ms + WINDOW_MS;
        if self.confirms_fault || is_young || self.slow_answers.total_ms(now_ms) > MOSTLY_MS {
            self.faulty_at_ms = now_ms;
        }
    }

    /// For how long the replica has shown no fault, in ms.
    pub fn well_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.faulty_at_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// For how long a replica has been well after a minute in which one answer per second took `took_ms`.
    fn well_ms_after_a_minute(took_ms: u64, confirms_fault: bool) -> u64 {
        let mut probation = Probation { confirms_fault, ..Probation::begin(0) };
        (1..=60).for_each(|second| probation.note_slow_answer(1000 * second, took_ms));
        probation.well_ms(60_000)
    }

    #[test]
    fn occasional_slow_answers_prolong_only_a_young_probation() {
        assert_eq!(well_ms_after_a_minute(400, false), 41_000);
    }

    #[test]
    fn a_probation_lasts_while_most_answers_are_slow_or_the_replica_confirms_a_fault() {
        assert_eq!(well_ms_after_a_minute(600, false), 0);
        assert_eq!(well_ms_after_a_minute(400, true), 0);
    }
}
