//! Decides from a few sizes whether writes may use more disk space.

use std::sync::atomic::AtomicU64;

/// Space usage of the log's disk. All fields are in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct DiskUse {
    /// Free space.
    pub(super) free: u64,
    /// Size of the log that can be deleted after the running or the next checkpoint.
    pub(super) log: u64,
    /// Upper bound for the additional space that slot snapshots need until that checkpoint ends.
    pub(super) snapshots: u64,
    /// Size of a segment of the log.
    pub(super) segment: u64,
}

/// What writes have to do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Decision {
    /// Writes go on.
    Run,
    /// Writes wait until a checkpoint has freed log.
    Wait,
    /// Writes are refused: no checkpoint can free log until the operator frees space.
    Refuse,
}

impl DiskUse {
    /// The free space needed so that writes do not wait: enough for the slot snapshots, the log's next
    /// segment, and writes in flight.
    pub(super) fn wanted(&self) -> u64 {
        self.snapshots + 2 * self.segment
    }

    /// Decides whether writes may continue. `has_failed` says that the newest checkpoint has failed, and that
    /// the next one is not due yet.
    pub(super) fn decide(&self, has_failed: bool) -> Decision {
        // A checkpoint may rewrite all slot snapshots, so it must free enough to be worth it. Otherwise every
        // write on a small disk would wait for one.
        let is_worth_it = self.log > self.segment.max(self.snapshots / 4);
        match self.free < self.wanted() && is_worth_it {
            false => Decision::Run,
            true if has_failed => Decision::Refuse,
            true => Decision::Wait,
        }
    }
}

/// The newest decision.
#[derive(Default)]
pub(super) struct NewestDecision {
    /// Writes are allowed while the log ends below this LSN. When the log reaches it, the free disk space is
    /// checked again.
    pub(super) holds_up_to: AtomicU64,
    /// 0 while writes are allowed. Otherwise writes wait, and this is the time at which the decision is made
    /// again, in ms on the monotonic clock.
    pub(super) waits_until_ms: AtomicU64,
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;

    fn disk(free: u64, log: u64, snapshots: u64) -> DiskUse {
        DiskUse { free: free * MB, log: log * MB, snapshots: snapshots * MB, segment: 64 * MB }
    }

    #[test]
    fn writes_wait_before_the_space_for_the_next_snapshots_is_touched() {
        assert_eq!(disk(729, 2000, 600).decide(false), Decision::Run);
        assert_eq!(disk(727, 2000, 600).decide(false), Decision::Wait);
        // As the checkpoint proceeds, it needs less.
        assert_eq!(disk(430, 2000, 300).decide(false), Decision::Run);
    }

    #[test]
    fn writes_do_not_wait_for_a_checkpoint_that_frees_little() {
        assert_eq!(disk(100, 64, 100).decide(false), Decision::Run);
        assert_eq!(disk(100, 65, 100).decide(false), Decision::Wait);
        assert_eq!(disk(100, 250, 1000).decide(true), Decision::Run);
    }

    #[test]
    fn writes_are_refused_when_no_checkpoint_can_free_log() {
        assert_eq!(disk(100, 2000, 600).decide(true), Decision::Refuse);
        assert_eq!(disk(1000, 2000, 600).decide(true), Decision::Run, "someone has freed space");
    }
}
