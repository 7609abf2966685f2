//! Are we safe now, and how far from trouble? Judges what the nodes report. `holdfast status`, the page and
//! the metrics show the result, so they judge by the same rules. Modules in layer order, lowest first.

/// Reads the replies of CLUSTER NODES and INFO.
pub mod node_line;
/// What is known of a node and of its shard, and what is wrong.
pub mod report;
/// Which master a replica should have, so that the copies of a shard are on different machines.
pub mod placement;
/// Counts copies and spare machines, and finds the problems.
pub mod safety;
/// Finds out the state of each node.
pub mod state;
/// The state in a few lines.
pub mod summary;
