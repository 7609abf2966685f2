//! Tracks one round of comparing the slots of a standby master with the same slots at the source.

use std::collections::BTreeSet;

use holdfast_storage::standby::format::Origin;

/// A slot for which the source's digest was sent to the standby's master for comparison.
pub struct Sent {
    pub slot: u16,
    pub origin: Origin,
    /// When the source made the digest, by its clock, ms since 1970.
    pub at_ms: u64,
}

/// The slots that were found equal since the round began.
#[derive(Default)]
pub struct Round {
    equal: BTreeSet<u16>,
    began_ms: u64,
}

impl Round {
    /// Records that a slot was found equal. If it is the last of `count` slots, this returns the time at
    /// which the round began, and begins the next round.
    pub fn note_equal(&mut self, sent: &Sent, count: usize) -> Option<u64> {
        if self.equal.is_empty() {
            self.began_ms = sent.at_ms;
        }
        self.equal.insert(sent.slot);
        (self.equal.len() >= count).then(|| std::mem::take(self).began_ms)
    }
}
