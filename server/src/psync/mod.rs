//! Serves psync replicas, which are Redis or Valkey servers that replicate this node. Each gets a file with a
//! snapshot of the data, and then the log as commands. `net/connection/psync.rs` sends them. Everything here
//! may wait for a slot or a disk. The modules are in layer order, lowest first.

/// FORMAT: the commands that replay a group of records on a Redis server.
mod commands;
/// FORMAT: this node's psync replicas, and their positions in the log.
pub mod replicas;
/// A psync stream's interface to the node.
pub mod host;
/// The file with which a psync replica begins.
mod file;
/// The psync stream, and how a replica resumes it.
mod stream;

pub use file::make_file;
pub use stream::{PsyncStream, safe_lsn};
