//! The storage side of a standby, which is a second cluster that applies the log of a source cluster.
//! `holdfast standby follow` reads each shard of the source, and sends steps to the masters of the standby
//! (`docs/design/decisions/0023-the-standby.md`). Modules in layer order, lowest first.

/// FORMAT: the state that a source and its standby store, and the messages that they exchange with the
/// standby service.
pub mod format;
/// FORMAT: the digest of a slot.
pub mod digest;
/// Reads and writes the stored state, and applies the changes that the standby service sends.
pub mod steps;
/// A second copy of the node's role, which survives the salvage of a damaged log.
pub mod saved_role;
/// Reads the log for a standby, and keeps what a standby never received.
pub mod source;
