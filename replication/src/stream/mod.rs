//! The log stream between a master and its replicas. Modules in layer order, lowest first.

/// FORMAT: how far this node has acknowledged writes as a master.
mod acknowledged;
/// How a replica continues with a master.
pub mod rejoin;
/// This node as a member of its shard: its log positions and its fence.
pub mod member;
/// A master's state of its replicas, which determines the commit limit and log retention.
pub mod replicas;
/// The directory's mark that every acknowledgement has waited for the disk.
pub(crate) mod sync_mark;
/// At the master: sends the log and full copies to one replica.
pub mod sender;
/// At the replica: receives a full copy.
pub mod copy_in;
/// At the replica: connects to the master and applies what it sends.
pub mod receiver;
/// Makes this node master or replica, as the cluster core decides.
pub mod role;
/// All of these parts of a node, connected.
pub mod shard_stream;

#[cfg(test)]
mod tests;
