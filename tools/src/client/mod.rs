//! How the tools talk to servers: they log in, find the masters, and retry requests that may succeed later.
//! Modules in layer order, lowest first.

/// The client library's errors in plain words.
pub(crate) mod errors;
/// Credentials and TLS options.
pub(crate) mod login;
/// Distinguishes a stopped node from an unreachable node.
pub(crate) mod probe;
/// A connection to one node.
pub mod nodes;
/// How a command line specifies the node to connect to.
pub(crate) mod named_node;
/// Retries after transient errors, and reconnects.
pub(crate) mod retry;
/// The servers that an operator has named, and their masters.
pub(crate) mod servers;
/// Connections for batches of commands with keys.
pub(crate) mod connections;
/// Sends a large value in pieces.
pub(crate) mod pieces;
/// Reads and loads function libraries.
pub(crate) mod libraries;
/// Reads and writes partitioned sorted sets, part by part.
pub(crate) mod partitioned;
/// Creates search indexes.
pub mod indexes;
