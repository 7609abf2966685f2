//! The metadata group, on openraft: it puts changes of the registry in one order and stores them. What a
//! change means is decided by [`holdfast_cluster::Registry::apply`]. In a large cluster only some nodes are
//! members of the group; they feed all others. Modules in layer order, lowest first.

/// How long this node's disk takes for a sync.
pub mod disk_time;
/// FORMAT: the group's log, votes and snapshots, in a log of their own.
pub mod log_store;
/// Why a node has no part in the group, and why a change was not made.
pub mod error;
/// For a stopped node: reads its log, and begins a new group from it.
pub mod offline;
/// Which entries each member has.
pub mod member_progress;
/// Raft's intervals and limits.
pub mod settings;
/// Sends requests to other members.
pub mod network;
/// What Raft reports of its own state.
pub mod raft_state;
/// Publishes the group's decisions on this node.
pub mod publisher;
/// The registry as Raft's state machine.
pub mod state_machine;
/// What a node tells those that it feeds.
pub mod feeder;
/// Decides for a node outside the group whom to ask for news.
pub mod fed_node;
/// Makes Raft's membership follow the registry.
pub mod membership;
/// Decides when the cluster uses newer rules of the metadata.
pub mod rules;
/// Decides when this node stands for election.
pub mod elections;
/// Feeds this node while it is outside the group.
pub mod feed;
/// Keeps the leader's queue of changes short.
pub mod write_queue;
/// One run of Raft, from its start to its stop.
pub mod run;
/// Brings changes to the leader.
pub mod proposals;
/// Asks whether the cluster has forgotten this node while it was away.
pub mod forgotten;
/// Answers requests of other members.
pub mod answers;
/// This node's part in the group: the interface of this module.
pub mod group;

pub use error::GroupError;
pub use group::MetadataGroup;
pub use publisher::GroupState;

#[cfg(test)]
mod feed_tests;
#[cfg(test)]
mod group_tests;
