//! The client protocol: RESP2 and RESP3, and the table of commands. This crate runs no command; the handlers
//! are in `holdfast-commands` and in the server's `admin`. Modules in layer order, lowest first.

/// The Redis serialization protocol: requests in, replies out.
pub mod resp;
/// Patterns with `*`, `?` and character classes.
pub mod glob;
/// The table of commands, and what is common to all commands.
pub mod command_table;
/// Replies to HELP.
pub mod help;
/// Reads the replies of CLUSTER NODES and INFO.
pub mod node_line;
/// Writes docs/reference/commands.md.
#[cfg(test)]
mod reference;

include!(concat!(env!("OUT_DIR"), "/handlers.rs"));
