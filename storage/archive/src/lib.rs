//! The archive: masters copy their log and slot snapshots to a folder or to S3, and any past point in time
//! can be restored from these copies. docs/design/decisions/0019-the-archive.md explains the design. The
//! modules are listed in layer order, lowest first.

/// Errors of the archive.
mod error;
/// The interface to an object storage.
pub mod objects;
/// FORMAT: encrypted objects, and the file with their keys.
mod encryption;
/// Object storage in a folder or an S3 bucket.
pub mod platform;
/// FORMAT: the names of the objects.
pub mod names;
/// FORMAT: the contents of the objects.
pub mod contents;
/// FORMAT: the users and the configuration.
pub mod setup;
/// One unbroken timeline of a shard's log, with its indexes.
pub mod timeline;
/// Which timelines of a shard follow each other, and which have forked.
mod branches;
/// Deletes objects that are not needed to restore any time within `archive-keep`.
pub mod prune;
/// Re-reads objects, and finds which points in time can be restored.
mod validity;
/// A master's check of its shard's archive.
pub mod check;
/// Uploads one shard, and repairs the damage that a check has found.
pub mod upload;
/// The timelines and restore points of one cluster.
pub mod catalog;
/// Reads the records of a timeline.
pub mod records;
/// Finds the position of a point in time in each shard's log.
pub mod plan;
/// Finds archived writes that a failover has lost.
pub mod losses;
/// Rebuilds the slots as of a point in time.
pub mod restore;
/// Verifies a whole archive, without a node.
pub mod verify;

#[cfg(test)]
mod tests;

pub use error::{ArchiveError, Result};
