//! Repairs damage in this node's log with bytes from other members of its shard, which is possible because
//! the members' logs hold the same bytes. The answering member verifies the bytes, and the asking node
//! verifies them again before it writes them to its log ([`holdfast_storage::repair`]). Modules in layer
//! order, lowest first.

/// The request for bytes of a damaged log.
pub(crate) mod question;
/// Answers other members.
pub(crate) mod answer;
/// Asks one member.
pub(crate) mod connection;
/// Asks one member after the other for damaged bytes while the node is running.
pub(crate) mod source;
/// Repairs the log at startup, before the data is opened.
pub mod at_start;
