//! Decides when to defragment memory by moving keys and indexes to new allocations (`activedefrag`), and
//! limits the time that this work takes. Masters and replicas do this independently of each other.

use std::sync::atomic::Ordering::Relaxed;

use holdfast_ids::Lsn;
use holdfast_storage::platform::{clock, heap};
use holdfast_storage::slots::DefragPass;
use holdfast_storage::types::relocation::{Paused, Progress, Relocation};

use crate::node::Node;
use crate::platform::{self, huge_pages};

/// Time between two measurements of the resident memory, while the data change.
const LOOK_MS: u64 = 500;
/// The approximate memory that the process needs in addition to its data.
const OWN_BYTES: u64 = 32 << 20;

/// The state that defragmentation keeps between its time slices.
#[derive(Default)]
pub struct Defrag {
    pass: Option<Pass>,
    /// The lowest amount of wasted memory since the last pass, in bytes. Another pass would not have
    /// reclaimed this amount.
    least_waste: u64,
    looked_ms: u64,
    /// The end of the log at the last measurement.
    looked_lsn: Lsn,
}

/// A pass through all data.
struct Pass {
    stage: Stage,
    relocation: Relocation,
    /// The wasted memory when the pass began, in bytes.
    first_waste: u64,
}

enum Stage {
    Slots(DefragPass),
    Indexes,
}

impl Pass {
    fn new(first_waste: u64) -> Self {
        Self { stage: Stage::Slots(DefragPass::default()), relocation: Relocation::default(), first_waste }
    }

    /// Runs steps until the pass is complete, or for about `budget_us`.
    fn run(&mut self, node: &Node, budget_us: u64) -> Progress {
        let deadline_us = platform::monotonic_us() + budget_us;
        let (stats, mut cpu_us) = (&node.stats, clock::thread_cpu_us());
        loop {
            let progress = self.step(node);
            let began_us = std::mem::replace(&mut cpu_us, clock::thread_cpu_us());
            stats.defrag_step_max_us.set(stats.defrag_step_max_us.get().max(cpu_us - began_us));
            let moved = self.relocation.take_moved();
            stats.defrag_moves.add(moved.keys);
            stats.defrag_blocks.add(moved.blocks);
            if progress.is_ok() || platform::monotonic_us() >= deadline_us {
                return progress;
            }
        }
    }

    fn step(&mut self, node: &Node) -> Progress {
        match &mut self.stage {
            Stage::Slots(slots) => {
                slots.step(node.store.slots(), &mut self.relocation)?;
                self.stage = Stage::Indexes;
                Err(Paused)
            }
            Stage::Indexes => node.search.indexes.defragment(&mut self.relocation),
        }
    }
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
            let progress = pass.run(node, budget_us);
            // Otherwise the allocator would return the emptied pages during a later step, which holds a lock.
            heap::purge();
            if progress.is_ok() {
                // If the waste has grown during the pass, keys were deleted in slots that the pass had left
                // behind. Another pass can reclaim that growth.
                self.least_waste = waste_and_used(node).0.min(pass.first_waste);
                self.pass = None;
            }
        } else if self.has_changes(node) && self.waste_for_a_pass(node).is_some() {
            // The allocator keeps freed memory for a while. Purging releases that memory without a pass.
            heap::purge();
            self.pass = self.waste_for_a_pass(node).map(Pass::new);
            if self.pass.is_some() {
                huge_pages::forbid_because_of_fragmentation();
            }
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

    /// The wasted memory in bytes, if it is worth a pass.
    fn waste_for_a_pass(&mut self, node: &Node) -> Option<u64> {
        let (waste, used) = waste_and_used(node);
        self.least_waste = self.least_waste.min(waste);
        is_worth_a_pass(waste, self.least_waste, used).then_some(waste)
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
