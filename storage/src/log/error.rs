//! Errors of the log, with one type per operation. Each error says where the problem is, what state the
//! operation has left behind, and what to do.

use std::io;
use std::path::PathBuf;

use holdfast_ids::{Cause, Lsn, ShardId};

use super::format::{HeaderFault, RecordFault};

/// Whether the log accepts records.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum LogHealth {
    /// The log accepts records.
    #[default]
    Good,
    /// The disk is full. Records accepted before wait in memory, and are written when there is space again.
    /// No new records are accepted until then.
    NoSpace,
    /// The node's files have been deleted, so its data will be lost when the node stops. Records that were
    /// already accepted are still written to the open file, so that a backup can read them. No new records
    /// are accepted.
    Deleted,
    /// A write or an fsync has failed, for the given reason. Nothing is acknowledged any more until a
    /// restart, which recovers what is on the disk.
    Poisoned(String),
}

impl LogHealth {
    /// The reason why the log accepts no records; `None` while it accepts records.
    pub fn cause(&self) -> Option<Cause> {
        match self {
            Self::Good => None,
            Self::NoSpace => Some(Cause::DiskFull),
            Self::Deleted => Some(Cause::FilesDeleted),
            Self::Poisoned(_) => Some(Cause::DiskFailed),
        }
    }

    /// The name that INFO and `holdfast status` show: `good`, or the cause.
    pub fn name(&self) -> &'static str {
        self.cause().map_or("good", Cause::name)
    }
}

/// Shows the name and, for clients and operators, the reason.
impl std::fmt::Display for LogHealth {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())?;
        match self {
            Self::Good => Ok(()),
            Self::NoSpace => f.write_str(": the log's disk has no space left"),
            Self::Deleted => f.write_str(": this node's data are only in its memory; do not stop this node"),
            Self::Poisoned(reason) => write!(f, ": {reason}"),
        }
    }
}

/// Why records were not accepted or not written.
#[derive(Clone, Debug, thiserror::Error)]
pub enum AppendError {
    /// The disk is full. Records accepted before stay in memory, and are written when there is space.
    #[error("{}: the log's disk has no space left; nothing acknowledged is lost", Cause::DiskFull)]
    NoSpace,
    /// The node is stopping. Records that come now are never acknowledged.
    #[error("this node is stopping and its log accepts no more writes")]
    Ended,
    /// The log has failed, and stays so until a restart.
    #[error("{cause}: the log accepts no more writes: {0}; restart the node after the disk is repaired or replaced", cause = Cause::DiskFailed)]
    Poisoned(String),
    /// The bytes from the master do not begin at the end of this log.
    #[error("records for LSN {found} cannot be appended to a log that ends at {end}")]
    Gap {
        /// End of this log.
        end: Lsn,
        /// Where the offered records begin.
        found: Lsn,
    },
    /// The bytes from the master are not whole, valid records.
    #[error("the record received for LSN {lsn} is damaged: {fault}")]
    Damaged {
        /// LSN of the damaged record.
        lsn: Lsn,
        /// What is wrong with the record.
        fault: RecordFault,
    },
    /// The bytes from the master end in the middle of a group (the records of one command, transaction or
    /// script). A group is accepted only as a whole.
    #[error(
        "the received records end at LSN {end}, inside a group (the records of one command, \
         transaction or script)"
    )]
    OpenGroup {
        /// LSN at which the bytes end.
        end: Lsn,
    },
    /// The records are of an epoch that has ended.
    #[error("records of epoch {found} cannot be appended to a log in epoch {known}")]
    OldEpoch {
        /// The newest epoch of the log.
        known: holdfast_ids::Epoch,
        /// The epoch of the records.
        found: holdfast_ids::Epoch,
    },
}

impl AppendError {
    /// Whether trying again later is useless. Only a full disk can recover by itself.
    pub fn is_final(&self) -> bool {
        !matches!(self, Self::NoSpace)
    }
}

/// Why a log could not be opened. Except after [`OpenError::Io`], nothing on disk was changed.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The operating system reported an error.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The error.
        source: io::Error,
    },
    /// The log is damaged in a part that is known to have been written.
    #[error(
        "{}: damage at offset {offset} (LSN {lsn}, slot {slot}): {what}. The log is known to have been written up to LSN {durable}, \
         so this is not a torn tail (an incomplete last write after a crash)",
        path.display()
    )]
    Corrupt {
        /// The segment.
        path: PathBuf,
        /// Offset in the file.
        offset: u64,
        /// LSN at this offset.
        lsn: Lsn,
        /// The slot of the damaged record; `?` when it cannot be known.
        slot: String,
        /// What is wrong.
        what: String,
        /// LSN up to which the log is known to have been written: the durable watermark or, if the machine
        /// has not rebooted since, the end of the last valid record.
        durable: Lsn,
    },
    /// A segment's header is damaged, or was written by a newer version.
    #[error("{}: {source} (offset 0)", path.display())]
    Header {
        /// The segment.
        path: PathBuf,
        /// What is wrong.
        source: HeaderFault,
    },
    /// A valid record of a kind that this version does not know.
    #[error(
        "{}: offset {offset} (LSN {lsn}): {source}",
        path.display()
    )]
    NewerRecord {
        /// The segment.
        path: PathBuf,
        /// Offset in the file.
        offset: u64,
        /// The record's LSN.
        lsn: Lsn,
        /// The fault, which names the record's kind and slot.
        source: RecordFault,
    },
    /// The newest segment is missing.
    #[error(
        "{}: the segment after this one, which begins at LSN {end}, is missing. It must have existed, \
         because a segment is sealed (marked as full) only after the next one has been created. \
         Restore the missing segment; or, if another member of the shard has the data, \
         move this node's directory away and let the node copy the data from that member",
        path.display()
    )]
    MissingNewest {
        /// The newest segment that exists.
        path: PathBuf,
        /// LSN at which the missing segment begins.
        end: Lsn,
    },
    /// A segment between two others is missing.
    #[error(
        "{}: the log goes from LSN {end} to {next}: a segment between them is missing. Restore the missing \
         segment; or, if another member of the shard has the data, move this node's directory away and let the \
         node copy the data from that member",
        path.display()
    )]
    Missing {
        /// The segment after the gap.
        path: PathBuf,
        /// LSN at which the log before the gap ends.
        end: Lsn,
        /// LSN at which the segment after the gap begins.
        next: Lsn,
    },
    /// The log belongs to another shard.
    #[error("{}: the segment belongs to shard {found}, but this node belongs to shard {owner}; was it copied from another node?", path.display())]
    Foreign {
        /// The segment.
        path: PathBuf,
        /// The shard that the segment belongs to.
        found: ShardId,
        /// The shard that the node belongs to.
        owner: ShardId,
    },
    /// The log begins after the end of the checkpoint, so records between them are missing.
    #[error(
        "the log begins at LSN {first}, but the checkpoint covers only up to {wanted}: records between them are missing"
    )]
    TooShort {
        /// LSN at which the log begins.
        first: Lsn,
        /// LSN of the first record that is needed.
        wanted: Lsn,
    },
    /// The visitor (the code that receives the records while the log is read) rejected a record.
    #[error("{}: offset {offset}: {source}", path.display())]
    Visitor {
        /// The segment.
        path: PathBuf,
        /// File offset at which the record begins.
        offset: u64,
        /// The visitor's error.
        source: VisitError,
    },
}

/// The error of a visitor that cannot use a record.
pub type VisitError = Box<dyn std::error::Error + Send + Sync>;

/// Why part of the log could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The log begins after the wanted position.
    #[error("the log begins at LSN {first}; LSN {wanted} is no longer in it")]
    TooOld {
        /// LSN at which the log begins.
        first: Lsn,
        /// The wanted position.
        wanted: Lsn,
    },
    /// The log ends before the wanted position.
    #[error("the log ends at LSN {end}; LSN {wanted} does not exist")]
    Beyond {
        /// LSN at which the log ends.
        end: Lsn,
        /// The wanted position.
        wanted: Lsn,
    },
    /// A file could not be read, or no record begins at the requested position.
    #[error("{}: offset {offset}: {what}", path.display())]
    File {
        /// The segment.
        path: PathBuf,
        /// Offset in the file.
        offset: u64,
        /// What is wrong.
        what: String,
    },
}
