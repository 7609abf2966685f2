//! How the tools talk to servers: they log in, find the masters, and repeat what may succeed later. Modules
//! in layer order, lowest first.

/// The client library's errors in plain words.
pub(crate) mod errors;
/// Credentials and TLS options.
pub(crate) mod login;
/// Tells a node that is stopped from one that cannot be reached.
pub(crate) mod probe;
/// A connection to one node.
pub mod nodes;
/// How a command line names the node to ask.
pub(crate) mod named_node;
/// The servers that an operator has named, and their masters.
pub(crate) mod servers;
/// Which errors pass, and how long a tool waits for that.
pub(crate) mod retry;
/// Connections for batches of commands with keys.
pub(crate) mod connections;
/// Sends a large value in pieces.
pub(crate) mod pieces;
/// Reads and loads function libraries.
pub(crate) mod libraries;
/// Reads and writes partitioned sorted sets, part by part.
pub(crate) mod partitioned;
/// Makes search indexes.
pub mod indexes;
