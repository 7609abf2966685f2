//! The storage side of a standby, which is a second cluster that applies the log of a source cluster.
//! `holdfast standby follow` reads each shard of the source, and sends steps to the masters of the standby
//! (`docs/design/decisions/0023-the-standby.md`). Modules in layer order, lowest first.

/// FORMAT: the notes of source and standby, and what they exchange with the service.
pub mod format;
/// FORMAT: the digest of a slot.
pub mod digest;
/// Reads and writes the notes, and applies steps.
pub mod steps;
/// A copy of the role, for a salvage.
pub mod saved_role;
/// Reads the log for a standby, and keeps what a standby never received.
pub mod source;
