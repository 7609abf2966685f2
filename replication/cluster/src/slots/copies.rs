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
    /// Number of different availability zones that these nodes are in; 0 if they have none.
    pub zones: usize,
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
        Self { nodes, machines: different.len(), zones: 0 }
    }

    /// Adds the availability zones of the nodes that have a copy.
    #[must_use]
    pub fn in_zones<'z>(self, zones: impl IntoIterator<Item = &'z str>) -> Self {
        Self { zones: BTreeSet::from_iter(zones).len(), ..self }
    }

    /// Whether these copies are on fewer nodes than `other`, or on fewer machines, or whether only `other`
    /// survives the loss of a zone.
    pub fn are_fewer_than(self, other: Self) -> bool {
        self.nodes < other.nodes || self.machines < other.machines || self.zones < 2 && other.zones >= 2
    }
}

impl fmt::Display for Copies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let copies = if self.nodes == 1 { "copy" } else { "copies" };
        let machines = if self.machines == 1 { "machine" } else { "machines" };
        write!(f, "{} {copies} on {} {machines}", self.nodes, self.machines)?;
        match self.zones {
            0 => Ok(()),
            1 => f.write_str(" in 1 zone"),
            zones => write!(f, " in {zones} zones"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_in_one_availability_zone_are_fewer_than_copies_in_several() {
        let copies = |zones: [&str; 3]| Copies::on(["1", "2", "3"]).in_zones(zones);
        assert!(copies(["a", "a", "a"]).are_fewer_than(copies(["a", "a", "b"])));
        assert!(!copies(["a", "a", "b"]).are_fewer_than(copies(["a", "b", "c"])));
    }
}
