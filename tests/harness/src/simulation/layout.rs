//! Which machine each node runs on, and which shard it belongs to.

use std::collections::BTreeSet;

/// Number of nodes in most simulated clusters.
pub const NODES: usize = 6;
/// Number of nodes in each of two regions.
pub const REGION_NODES: usize = 4;

/// How the nodes are spread over shards and machines. No machine has two nodes of a shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Layout {
    /// Three shards of two, on three machines.
    Pairs,
    /// Two shards of three, on three machines.
    Triples,
    /// Three shards of three, on three machines.
    ThreeTriples,
    /// A shard of four and one of two, on four machines.
    FourAndTwo,
    /// A replica set of three members with data.
    ThreeCopies,
    /// A replica set of two members with data and a witness.
    TwoCopiesAndWitness,
    /// Two clusters of [`REGION_NODES`] nodes, each node on a machine of its own. Their shards change.
    TwoRegions,
}

impl Layout {
    /// A random layout. Half of the clusters are pairs, because that is what most users have.
    pub fn pick(rng: &mut fastrand::Rng) -> Self {
        [Self::Pairs, Self::Pairs, Self::Pairs, Self::Triples, Self::Triples, Self::FourAndTwo]
            [rng.usize(..6)]
    }

    /// Whether the nodes are the members of a replica set.
    pub fn is_replica_set(self) -> bool {
        matches!(self, Self::ThreeCopies | Self::TwoCopiesAndWitness)
    }

    /// Number of nodes.
    pub fn nodes(self) -> usize {
        match self {
            Self::TwoRegions => 2 * REGION_NODES,
            Self::ThreeTriples => 9,
            _ if self.is_replica_set() => 3,
            _ => NODES,
        }
    }

    /// Whether a node only votes.
    pub fn is_witness(self, node: usize) -> bool {
        self == Self::TwoCopiesAndWitness && node == 2
    }

    /// The machine of a node.
    pub fn machine(self, node: usize) -> usize {
        match self {
            Self::Pairs => [0, 1, 2, 1, 2, 0][node],
            Self::Triples => [0, 1, 1, 2, 2, 0][node],
            Self::ThreeTriples => [0, 1, 2, 1, 2, 0, 2, 0, 1][node],
            Self::FourAndTwo => [0, 1, 1, 2, 3, 3][node],
            Self::ThreeCopies | Self::TwoCopiesAndWitness | Self::TwoRegions => node,
        }
    }

    /// The shard that a node belongs to. The first node of each shard is its master at the beginning.
    pub fn home(self, node: usize) -> usize {
        match self {
            Self::Pairs => [0, 1, 2, 0, 1, 2][node],
            Self::Triples => [0, 1, 0, 1, 0, 1][node],
            Self::ThreeTriples => node % 3,
            Self::FourAndTwo => [0, 1, 0, 0, 1, 0][node],
            Self::ThreeCopies | Self::TwoCopiesAndWitness | Self::TwoRegions => 0,
        }
    }

    /// Number of shards.
    pub fn shards(self) -> usize {
        (0..self.nodes()).map(|node| self.home(node)).collect::<BTreeSet<_>>().len()
    }

    /// All machines.
    pub fn machines(self) -> BTreeSet<usize> {
        (0..self.nodes()).map(|node| self.machine(node)).collect()
    }

    /// The nodes of a machine.
    pub fn on(self, machine: usize) -> Vec<usize> {
        (0..self.nodes()).filter(|node| self.machine(*node) == machine).collect()
    }
}
