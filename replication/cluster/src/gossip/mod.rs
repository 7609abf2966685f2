//! Gossip: nodes ping each other, report what they know, and suspect nodes that are silent. Gossip only
//! raises suspicions; decisions are made in the registry. Modules in layer order, lowest first.

/// The messages between nodes, as plain data.
pub mod message;
/// The data behind CLUSTER NODES/SLOTS/SHARDS/INFO, and the routing of a slot's commands.
pub mod view;
/// The cluster's time: the median of the voters' clocks.
pub mod cluster_time;
/// Random numbers from a seed.
pub mod random;
/// The usual round trip to another node.
pub mod round_trip;
/// When each other member was last heard, and what it reported.
pub mod node_table;
/// PFAIL, reports and how long they stay valid, FAIL by a majority of voters, and how these are cleared.
pub mod failure_detector;
/// Which nodes to ping now, and what to tell them about others.
pub(crate) mod pings;
