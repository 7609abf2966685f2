//! Decides which member is master of a shard, and when it may serve. Modules in layer order, lowest first.

/// Decides whether this node may serve now.
pub mod lease;
/// Whether a node may begin to act as master, or an election has to come first.
pub mod may_begin;
/// Elections: which members may win, and which one is the freshest.
pub mod promotion;
/// Planned failover without loss.
pub mod handover;
/// `cluster-rebalance-masters`: spreads masters evenly over the machines again.
pub(crate) mod rebalance;
/// Decides whether this node stalls too often to be master.
pub mod stalls;
/// Tests of this node's own link.
pub mod echoes;
/// Whether this node's own traffic has filled its link.
pub(crate) mod link_load;
