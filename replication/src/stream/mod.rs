//! The log stream between a master and its replicas. Modules in layer order, lowest first.

/// FORMAT: how far this node has acknowledged writes as a master.
mod acknowledged;
/// How a replica continues with a master.
pub mod rejoin;
/// This node as a member of its shard: its log positions, and the oldest epoch that it accepts.
pub mod member;
/// A master's state of its replicas, which determines the commit limit and log retention.
pub mod replicas;
/// Maintains a flag in the data directory which says that every write was synced before it was acknowledged.
pub(crate) mod sync_mark;
/// At the master: sends the log and full copies to one replica.
pub mod sender;
/// At the replica: receives a full copy.
pub mod copy_in;
/// At the replica: connects to the master and applies what it sends.
pub mod receiver;
/// Makes this node master or replica, as the cluster core decides.
pub mod role;
/// Creates the components above and connects them to each other.
pub mod shard_stream;

#[cfg(test)]
mod tests;
