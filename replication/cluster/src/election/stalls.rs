//! Decides whether this node's process or disk stalls so often that the node should not be master, and when
//! the node attempts a handover. Stalls of the process are measured by how late the core's ticks arrive. The
//! thread that produces the ticks runs no commands, so load and long commands do not count as stalls.

use crate::in_sync::pauses::{FREQUENT_MS, MOSTLY_MS, Pauses, WINDOW_MS};

/// A master keeps proposing a handover for at most this long.
const PROPOSE_MS: u64 = 10_000;
/// The time between two attempts to hand over. It is long because a failed attempt pauses writes for seconds.
const RETRY_MS: u64 = 30_000;
/// A node hands over at most once in this time, in case the cause of the stalls moves to whichever node is
/// master.
const REST_MS: u64 = 300_000;
/// If the recent pauses add up to more than this, the master hands over to a replica. It does so at once if
/// the disk caused the pauses, and otherwise only if they persist. Two pauses alone never reach this limit.
/// The limit is clearly higher than the one at which a replica counts as a poor successor (`FREQUENT_MS`), so
/// that the master role does not move between machines that are about equally slow.
const SICK_MS: u64 = FREQUENT_MS * 3 / 2;

/// The recent pauses of this node.
#[derive(Clone, Default, Debug)]
pub struct Stalls {
    /// The pauses of the process and of the disk.
    all: Pauses,
    of_disk: Pauses,
    /// Since when the pauses have continuously counted as frequent.
    frequent_since_ms: Option<u64>,
}

impl Stalls {
    /// Notes a tick that came `gap_ms` after the previous tick, and was due after `period_ms`. A pause of at
    /// most `tolerated_ms` does not count.
    pub fn on_tick(&mut self, now_ms: u64, gap_ms: u64, period_ms: u64, tolerated_ms: u64) {
        // The exact start of the pause is unknown. On average, a pause begins halfway between two ticks.
        let pause_ms = gap_ms.saturating_sub(period_ms / 2);
        if pause_ms > period_ms.max(tolerated_ms) {
            self.all.note(now_ms, pause_ms);
        }
        self.frequent_since_ms = self.are_frequent(now_ms).then(|| self.frequent_since_ms.unwrap_or(now_ms));
    }

    /// Notes that writes or acknowledgements have waited `pause_ms` for this node's disk. A pause up to
    /// `tolerated_ms` does not count.
    pub fn on_disk_pause(&mut self, now_ms: u64, pause_ms: u64, tolerated_ms: u64) {
        if pause_ms > tolerated_ms {
            self.all.note(now_ms, pause_ms);
            self.of_disk.note(now_ms, pause_ms);
        }
    }

    /// For how long the process or the disk has stalled recently, in total.
    pub fn total_ms(&self, now_ms: u64) -> u64 {
        self.all.total_ms(now_ms)
    }

    /// Whether the disk has caused most of [`Self::total_ms`].
    pub fn are_of_disk(&self, now_ms: u64) -> bool {
        2 * self.of_disk.total_ms(now_ms) > self.total_ms(now_ms)
    }

    /// Whether the pauses are bad enough for a handover: they take up most of the time, or they take up a
    /// large part of it and persist. A short episode, such as three pauses while a virtual machine is
    /// migrated, does not count.
    pub fn are_sickness(&self, now_ms: u64) -> bool {
        let do_persist = self.frequent_since_ms.is_some_and(|since_ms| since_ms + WINDOW_MS <= now_ms);
        self.total_ms(now_ms) > if do_persist { SICK_MS } else { MOSTLY_MS }
    }

    /// Whether the disk stalls so often that a master should hand over.
    pub fn is_disk_sick(&self, now_ms: u64) -> bool {
        self.of_disk.total_ms(now_ms) > SICK_MS
    }

    /// Whether the pauses are so frequent that this node would be a poor choice as the next master.
    pub fn are_frequent(&self, now_ms: u64) -> bool {
        self.total_ms(now_ms) > FREQUENT_MS
    }
}

/// How far an unhealthy master has got with its attempt to hand over.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Proposed,
    /// The shard config shows the handover.
    Begun,
    /// The handover was aborted.
    Failed,
    /// An election has replaced the failed handover.
    Escalated,
}

/// What an unhealthy master should do now about giving up its role.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Retreat {
    /// The node stays master, or waits for a handover or an election that is in progress.
    Wait,
    /// The node proposes a handover to a replica.
    HandOver,
    /// The handover has failed. The master may propose an election instead, which needs no further action
    /// from this node.
    StepDown,
}

/// The attempts of an unhealthy master to hand over to a replica.
#[derive(Clone, Default, Debug)]
pub struct RetreatAttempts {
    /// When the latest attempt began, and its stage.
    attempt: Option<(u64, Stage)>,
    rests_until_ms: u64,
}

impl RetreatAttempts {
    /// Decides what this node should do now if it is unhealthy. Call this at each tick, also while the node
    /// is healthy. `is_pending` says whether the shard config shows a handover or an election.
    pub fn step(&mut self, now_ms: u64, is_master: bool, is_pending: bool) -> Retreat {
        self.attempt.take_if(|(since_ms, _)| now_ms >= *since_ms + RETRY_MS);
        if self.attempt.take_if(|_| !is_master).is_some() {
            self.rests_until_ms = now_ms + REST_MS;
        }
        if !is_master || now_ms < self.rests_until_ms {
            return Retreat::Wait;
        }
        let Some((since_ms, stage)) = &mut self.attempt else { return Retreat::HandOver };
        *stage = match *stage {
            Stage::Proposed if is_pending => Stage::Begun,
            Stage::Begun if !is_pending => Stage::Failed,
            Stage::Failed if is_pending => Stage::Escalated,
            unchanged => unchanged,
        };
        match *stage {
            Stage::Proposed if now_ms < *since_ms + PROPOSE_MS => Retreat::HandOver,
            Stage::Failed => Retreat::StepDown,
            Stage::Proposed | Stage::Begun | Stage::Escalated => Retreat::Wait,
        }
    }

    /// Notes that a handover is proposed. Returns whether that begins an attempt.
    pub fn note_proposal(&mut self, now_ms: u64) -> bool {
        let is_first = self.attempt.is_none();
        self.attempt.get_or_insert((now_ms, Stage::Proposed));
        is_first
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pauses_above_the_tolerance_count() {
        let mut stalls = Stalls::default();
        stalls.on_tick(10_000, 3000, 100, 3000);
        stalls.on_disk_pause(20_000, 3000, 3000);
        assert_eq!(stalls.total_ms(20_000), 0);
        stalls.on_tick(21_000, 550, 100, 50);
        stalls.on_disk_pause(22_000, 1000, 50);
        assert!(stalls.total_ms(22_000) == 1500 && stalls.are_of_disk(22_000));
    }

    #[test]
    fn a_sick_node_waits_after_a_failed_handover_and_longer_after_one_that_succeeded() {
        let mut attempts = RetreatAttempts::default();
        assert!(attempts.step(0, true, false) == Retreat::HandOver && attempts.note_proposal(0));
        assert_eq!(attempts.step(1, true, true), Retreat::Wait);
        assert_eq!(attempts.step(2, true, false), Retreat::StepDown);
        assert_eq!(attempts.step(3, true, true), Retreat::Wait);
        assert_eq!(attempts.step(4, true, false), Retreat::Wait, "it has won its own election");
        assert!(
            attempts.step(RETRY_MS, true, false) == Retreat::HandOver && attempts.note_proposal(RETRY_MS)
        );
        attempts.step(RETRY_MS, false, false);
        assert_eq!(attempts.step(RETRY_MS + REST_MS - 1, true, false), Retreat::Wait);
        assert_eq!(attempts.step(RETRY_MS + REST_MS, true, false), Retreat::HandOver);
    }
}
