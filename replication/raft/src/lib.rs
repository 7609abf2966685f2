//! The metadata group, built on openraft. The group orders the changes of the registry and stores them.
//! [`holdfast_cluster::Registry::apply`] decides what a change means. In a large cluster only some nodes are
//! members of the group, and all other nodes sync the registry from them. Modules in layer order, lowest
//! first.

/// openraft's access to tasks, timers and random numbers.
mod runtime;
/// FORMAT: changes, registry and requests of the metadata group.
pub mod messages;
/// How long this node's disk takes for a sync.
mod disk_time;
/// FORMAT: the group's log, votes and snapshots, in a log of their own.
pub mod log_store;
/// Why a node cannot take part in the group.
mod error;
/// Raft's intervals and limits.
pub mod settings;
/// Which entries each member has.
mod member_progress;
/// Publishes the group's decisions on this node.
pub mod publisher;
/// Keeps nodes with diverged (forked) Raft logs from exchanging Raft requests.
mod forks;
/// Sends requests to other members.
mod network;
/// What Raft reports of its own state.
mod raft_state;
/// Decides when this node stands for election.
mod elections;
/// Keeps the registry current on nodes outside the group.
pub mod registry_sync;
/// The records of the group's log as sentences.
pub mod descriptions;
/// For a stopped node: reads its log, and begins a new group from it.
pub mod offline;
/// The registry as Raft's state machine.
mod state_machine;
/// Makes Raft's membership follow the registry.
mod membership;
/// Keeps the leader's queue of changes short.
mod write_queue;
/// One run of Raft, from its start to its stop.
mod run;
/// Routes proposals to the leader.
mod proposals;
/// Asks whether the cluster has forgotten this node while it was away.
mod forgotten;
/// Answers requests of other members.
mod answers;
/// This node's part in the group: the interface of this crate.
mod group;

pub use error::GroupError;
pub use group::MetadataGroup;
pub use publisher::GroupState;

#[cfg(test)]
mod tests;
