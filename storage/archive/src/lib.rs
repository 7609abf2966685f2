//! The archive: masters copy their log and slot images to a folder or to S3, and any past moment is made from
//! them. docs/design/decisions/0019-the-archive.md says why it is built so. The modules are listed in layer
//! order, lowest first.

/// Why the archive cannot be used.
mod error;
/// What the archive needs of a storage.
pub mod objects;
/// FORMAT: encrypted objects, and the file with their keys.
mod encryption;
/// A folder or an S3 bucket as that storage.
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
/// Deletes what no moment needs any more.
pub mod prune;
/// Reads objects again, and finds which moments are whole.
mod validity;
/// A master's check of its shard's archive.
pub mod check;
/// Uploads one shard, and mends what a check has found.
pub mod upload;
/// What an archive has of one cluster.
pub mod catalog;
/// Reads the records of a timeline.
pub mod records;
/// Finds the place of a moment in each shard's log.
pub mod plan;
/// Makes the slots of a moment.
pub mod restore;
/// Checks all that an archive promises, without a node.
pub mod verify;

#[cfg(test)]
mod tests;

pub use error::{ArchiveError, Result};
