//! Evaluates a cluster's health and safety margin from its nodes' reports. `holdfast status`, the dashboard
//! and the metrics all show this result, so they agree. Modules in layer order, lowest first.

/// The state of one node, and its wording.
pub mod node_state;
/// The types of a health report: nodes, shards and problems.
pub mod report;
/// Whether `maxmemory` fits the memory limit of the process.
pub mod memory_limit;
/// Availability zones: whether one may fail, and which zone or machine is down.
pub mod zones;
/// Which master a replica should have, so that the copies of a shard are on different machines.
pub mod placement;
/// The problems of a standby and of its source.
pub mod standby;
/// Problems that show only after a restart or a failover.
pub mod differences;
/// What to do about a node that is not well.
mod remedies;
/// Counts copies and spare machines, and finds the problems.
pub mod safety;
/// Names the replica or the disk that writes wait for.
pub mod waits;
/// Finds out the state of each node.
pub mod state;
/// The state in a few lines.
pub mod summary;
