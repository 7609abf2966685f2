//! Clients that are blocked until data arrives: BLPOP and related commands, XREAD, XREADGROUP.
//!
//! 1. The command finds nothing ([`BlockingCommand::take`]). The request adds the client to the queues of its
//!    keys while their slots are still locked ([`BlockedRequest::begin`]). In a transaction or a script no
//!    command waits.
//! 2. A later command changes one of the keys. Before that command commits, it pops the element for the
//!    client ([`serve`]), so the push and the pop are logged atomically. Waking the client to rerun its
//!    command would not be enough, because another client's LPOP could come first.
//! 3. After the commit the client gets its answer (`Served::finish`), which waits for the log like any
//!    other.
//!
//! The modules are in layer order, lowest first.
//!
//! [`BlockingCommand::take`]: holdfast_commands::blocking::BlockingCommand::take
//! [`BlockedRequest::begin`]: crate::blocking::BlockedRequest::begin
//! [`serve`]: crate::blocking::serve

/// How a wait ends: with an element, the timeout, CLIENT UNBLOCK or a disconnect, whichever comes first.
mod wait;
/// A client in the queues of its keys.
mod queued;
/// Serves the queues of keys that have changed.
mod serving;

pub use queued::BlockedRequest;
pub use serving::{Served, commit_and_serve, serve};
pub use wait::Answer;
