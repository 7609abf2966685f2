//! Decides when to defragment memory by moving keys to new allocations (`activedefrag`), and limits the time
//! that this work takes.

use std::sync::atomic::Ordering::Relaxed;

use holdfast_ids::Lsn;
use holdfast_storage::platform::heap;
use holdfast_storage::slots::DefragPass;

use crate::node::Node;
use crate::platform;

/// Time between two measurements of the resident memory, while the data change.
const LOOK_MS: u64 = 500;
/// The approximate memory that the process needs in addition to its data.
const OWN_BYTES: u64 = 32 << 20;

/// The state that defragmentation keeps between its time slices.
#[derive(Default)]
pub struct Defrag {
    pass: Option<DefragPass>,
    /// The lowest amount of wasted memory since the last pass, in bytes. Another pass would not have
    /// reclaimed this amount.
    least_waste: u64,
    looked_ms: u64,
    /// The end of the log at the last measurement.
    looked_lsn: Lsn,
}

/// Returns the resident memory that the data do not account for, and the memory of the data, both in bytes.
fn waste_and_used(node: &Node) -> (u64, u64) {
    node.measure_memory();
    let used = node.used_memory_bytes();
    (platform::resident_memory().anonymous_bytes.saturating_sub(used), used)
}

impl Defrag {
    /// Begins a pass if one is due, and continues it for about `budget_us`.
    pub fn take_turn(&mut self, node: &Node, budget_us: u64) {
        // A simulated run must not depend on the memory of the real process.
        if cfg!(feature = "simulation") || !node.config.snapshot().activedefrag {
            self.pass = None;
        } else if let Some(pass) = &mut self.pass {
            let deadline_us = platform::monotonic_us() + budget_us;
            while platform::monotonic_us() < deadline_us {
                let Some(moved) = pass.step(node.store.slots()) else {
                    heap::purge();
                    self.pass = None;
                    self.least_waste = waste_and_used(node).0;
                    break;
                };
                node.stats.defrag_moves.add(moved as u64);
            }
        } else if self.has_changes(node) && self.is_wasteful(node) {
            // The allocator keeps freed memory for a while. Purging releases that memory without a pass.
            heap::purge();
            self.pass = self.is_wasteful(node).then(DefragPass::default);
        }
        node.stats.is_defragmenting.store(self.pass.is_some(), Relaxed);
    }

    /// Whether the next measurement is due, and the data have changed since the last one.
    fn has_changes(&mut self, node: &Node) -> bool {
        let now_ms = platform::monotonic_ms();
        let lsn = node.store.log().positions().written_lsn();
        let is_due = now_ms >= self.looked_ms + LOOK_MS && lsn != self.looked_lsn;
        if is_due {
            self.looked_ms = now_ms;
            self.looked_lsn = lsn;
        }
        is_due
    }

    fn is_wasteful(&mut self, node: &Node) -> bool {
        let (waste, used) = waste_and_used(node);
        self.least_waste = self.least_waste.min(waste);
        is_worth_a_pass(waste, self.least_waste, used)
    }
}

/// A pass takes time in proportion to the data. So a pass is worthwhile only if the waste is large in
/// proportion to the data, and has also grown in proportion to the data.
fn is_worth_a_pass(waste: u64, least_waste: u64, used: u64) -> bool {
    waste > OWN_BYTES + used / 2 && waste > least_waste + (used / 8).max(OWN_BYTES / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waste_that_is_small_or_that_the_last_pass_has_left_starts_no_pass() {
        let megabytes =
            |[waste, least, used]: [u64; 3]| is_worth_a_pass(waste << 20, least << 20, used << 20);
        let cases = [[30, 0, 0], [400, 0, 1000], [700, 650, 1000], [700, 300, 1000]];
        assert_eq!(cases.map(megabytes), [false, false, false, true]);
    }
}
