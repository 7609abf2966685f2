//! Counts how many copies of its keys a shard has. After a migration, the source deletes all its copies of
//! the slots. So holdfast's own commands and `cluster-rebalance-slots` never move slots to a shard with fewer
//! copies. This module is pure.

use alloc::collections::BTreeSet;
use core::fmt;

/// The copies that one shard has of its keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Copies {
    /// Number of nodes that have the keys.
    pub nodes: usize,
    /// Number of different machines that these nodes are on.
    pub machines: usize,
}

impl Copies {
    /// Counts the copies of a shard's keys. `machines` contains the machine of each node that has a copy.
    pub fn on<'m>(machines: impl IntoIterator<Item = &'m str>) -> Self {
        let mut nodes = 0;
        let mut different = BTreeSet::new();
        for machine in machines {
            nodes += 1;
            different.insert(machine);
        }
        Self { nodes, machines: different.len() }
    }

    /// Whether these copies are on fewer nodes than `other`, or on fewer machines.
    pub fn are_fewer_than(self, other: Self) -> bool {
        self.nodes < other.nodes || self.machines < other.machines
    }
}

impl fmt::Display for Copies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let copies = if self.nodes == 1 { "copy" } else { "copies" };
        let machines = if self.machines == 1 { "machine" } else { "machines" };
        write!(f, "{} {copies} on {} {machines}", self.nodes, self.machines)
    }
}
