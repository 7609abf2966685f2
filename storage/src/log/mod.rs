//! The write-ahead log of a shard. A record goes through these steps:
//!
//! 1. A command encodes its record and appends it while it holds the lock of its slot ([`Log::append`]). The
//!    record gets its LSN and goes into a buffer in memory that all workers share.
//! 2. At the end of its turn a worker calls [`Log::submit`]. One write moves everything in the buffer to the
//!    active segment, no matter which worker appended it. The records are *written* now.
//! 3. The log's own thread makes written records *durable*, as often as `appendfsync` says
//!    (`group_commit.rs`).
//! 4. Replication sends the same bytes to the replicas ([`Cursor`]), and a replica appends them
//!    unchanged ([`Log::append_from_master`]).
//! 5. Segments that a checkpoint covers and no replica needs are deleted or recycled
//!    ([`Log::release_below`]).
//!
//! The modules are listed in layer order, lowest first.
//!
//! [`Log::append`]: crate::log::Log::append
//! [`Log::submit`]: crate::log::Log::submit
//! [`Cursor`]: crate::log::Cursor
//! [`Log::append_from_master`]: crate::log::Log::append_from_master
//! [`Log::release_below`]: crate::log::Log::release_below

/// FORMAT: the segment files, with header, records and seal.
pub mod format;
/// How far the log is written, durable and committed, and who is notified when that changes.
pub(crate) mod positions;
/// Errors, one type per operation.
pub(crate) mod error;
/// Disk space in reserve for when the disk is full.
pub(crate) mod reserve;
/// One segment file.
pub(crate) mod segment;
/// A group of records that waits in a temporary file.
pub(crate) mod long_group;
/// Files that the next run does not need.
pub(crate) mod leftovers;
/// Reads the records of one segment from its file.
pub mod segment_scan;
/// Reads a log from its files, and tells a torn tail from damage.
pub mod recovery;
/// Reads a log offline, even while a node writes it.
pub mod reader;
/// Decides which part of the log must be kept.
pub(crate) mod retention;
/// Wakes the log's thread.
mod thread_waker;
/// How often the log is synced, and the pending requests for a sync.
mod sync_state;
/// Measures how long the disk has been busy with one operation.
mod operation_timer;
/// The records in memory and the segments of an open log.
mod writer;
/// An open log, its settings and stats.
mod state;
/// Whether the log accepts records.
mod health;
/// Decides when the durable watermark is written to a segment's header.
mod durable_watermark;
/// Switches from a full segment to the next one.
mod rotate;
/// Appends and writes groups of records that are too long to be kept in memory.
mod append_long;
/// Appends and writes records.
mod append;
/// Makes written records durable, on the log's own thread.
mod group_commit;
/// Reads records of an open log.
mod read;
/// A cursor that follows an open log, used by all consumers of the log's records.
mod cursor;
/// Reads the records of a few slots.
mod read_slots;
/// The full segments of an open log.
mod sealed_segments;
/// Truncates and replaces the log, and quarantines the removed records.
pub(crate) mod truncate;
/// Quarantines a damaged beginning of the log if slot snapshots cover it.
mod discard;
/// Opens a log.
mod open;
#[cfg(test)]
pub(crate) mod tests;

pub use cursor::{Cursor, Records};
pub use error::{AppendError, LogHealth, OpenError, ReadError, VisitError};
pub use format::{
    ELEMENT_BYTES_MAX, EpochHistory, KEY_BYTES_MAX, MORE_FOLLOWS, RECORD_HEADER_SIZE, RecordHeader,
    RecordKind, RecordView, SEGMENT_HEADER_SIZE, encode_record, finish_record, group_length, is_forgotten,
    record_length, view_checked_record, whole_records,
};
pub use open::Recovery;
pub use positions::{AckLevel, Positions, ReplyPoint, Waiter};
pub use recovery::RecordVisitor;
pub use reserve::LentReserve;
pub use state::{Log, LogConfig, LogStats};
pub use sync_state::{FsyncPolicy, SLOW_OPERATION_MS};
pub use truncate::QUARANTINE;
