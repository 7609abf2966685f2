//! What a Redis or Valkey server is sent that follows this node: a file with the data as of one moment, and
//! from there on the log as commands. `connection/psync.rs` sends them. Everything here may wait for a
//! slot or a disk. The modules are in layer order, lowest first.

/// FORMAT: the commands that do to a Redis server what a group of records has done here.
mod commands;
/// FORMAT: Redis servers that follow this node, and where each is in the log.
pub mod replicas;
/// What a psync stream needs of the node.
pub mod host;
/// The file.
mod file;
/// The stream, and where a psync replica goes on in it.
mod stream;

pub use file::make_file;
pub use stream::{PsyncStream, safe_lsn};
