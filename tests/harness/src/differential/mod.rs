//! Sends random commands, transactions and scripts to a node and to its peers, which are Redis and Valkey
//! servers. The node must give the answers of one of the peers, and end with the same data. When the node
//! differs, the sequence is reduced to a short one that still shows the difference. Modules in
//! layer order, lowest first.

/// Templates of commands that only the newest peers have.
mod newer_forms;
/// The steps of clients.
pub mod step;
/// Random sequences of steps.
pub mod generator;
/// Whether two replies are equivalent.
mod same;
/// One connection's whole vocabulary, in pipelines.
pub mod conversation;
/// A connection to any of the servers.
mod connection;
/// A node and its peers, which get the same commands.
pub mod pair;
/// Shortens a sequence that shows a difference.
pub mod shrink;
