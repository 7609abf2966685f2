//! Damage on the disk: how it is found, and how it is repaired. All members of a shard have the same log, so
//! bytes that one member has lost can be fetched from another.
//!
//! | damage | found by | repair |
//! |---|---|---|
//! | in a full segment of a running node | the [`scrub`], which repeatedly reads all full segments and slot snapshots, or a sender that needs the segment for a replica | [`open_log`] writes a complete new segment, with the lost bytes from another member. |
//! | in a slot snapshot of a running node | the [`scrub`] | The next checkpoint makes new snapshots from memory. |
//! | in the log, at startup, in a part that slot snapshots cover | `Log::open_covered` | The part is quarantined, which loses no data. |
//! | in the rest of the log, at startup | `Log::open`, when bytes below the durable watermark are not what was written | [`at_start`] fetches the lost records from other members, before the node serves anything. |
//! | in a slot snapshot, or its file is lost, at startup | `Store::open` | With `Store::open_damaged`, the node cannot be master, and copies everything from its master. |
//! | in the log, at startup, where the shard's master holds different records | the same | [`abandon_tail`] discards the end of the log, because this node was replaced as master before any member had received those records. |
//! | no member holds the bytes | all of these | An operator decides. [`salvage`] reports what would be lost, and lets the node continue with the rest. |
//!
//! Data from another member is verified before it is used (CRC, LSN, epoch). A repaired file is written
//! beside the damaged one, verified and synced, and only then replaces the damaged file. A copy of the
//! damaged file is kept. So an interrupted repair changes nothing. The messages between members are defined
//! in `holdfast-replication` (`replication/src/repair/`).
//!
//! The modules are listed in layer order, lowest first.
//!
//! [`scrub`]: crate::repair::scrub
//! [`open_log`]: crate::repair::open_log
//! [`at_start`]: crate::repair::at_start
//! [`abandon_tail`]: crate::repair::abandon_tail
//! [`salvage`]: crate::repair::salvage

/// Damaged places in the log.
pub mod damage;
/// Where lost bytes come from.
pub mod sources;
/// Copies of damaged files.
mod kept_copy;
/// Looks for damage in a full segment of an open log.
pub(crate) mod check_segment;
/// Looks for damage in slot snapshot files.
pub(crate) mod check_slot_snapshots;
/// Repairs a full segment of an open log.
pub(crate) mod open_log;
/// Begins a new log in place of a damaged one.
pub(crate) mod start_over;
/// Opens the segments of a closed log, damaged or not.
mod damaged_segments;
/// Repairs a closed log.
pub(crate) mod closed_log;
/// Discards the tail of a closed log if the rest of the shard does not have that tail.
pub(crate) mod abandon_tail;
/// Reads the lost records from another member's files.
pub mod member_log;
/// Repairs a log that was found damaged at startup.
pub mod at_start;
/// Checks and repairs everything in the background, pass after pass.
pub mod scrub;
/// The last resort: continues with only the valid part of the data.
pub mod salvage;
