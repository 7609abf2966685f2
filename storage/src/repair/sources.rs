//! The sources of lost bytes, which are other members of the shard, because they hold the same log. This
//! module verifies what a member sends before it is used.

use std::io;
use std::ops::Range;
use std::path::PathBuf;

use holdfast_ids::{Epoch, LogPoint, Lsn, ShardId};

use crate::log::format::{EpochHistory, RecordFault, decode_record};

/// A source for the lost bytes of a log: another member of the shard, whose log contains the same bytes.
pub trait ByteSource {
    /// Returns all bytes of the log in this range.
    ///
    /// # Errors
    /// When the bytes cannot be fetched; the text says why.
    fn fetch(&mut self, range: Range<Lsn>) -> Result<Vec<u8>, String>;
}

impl<F: FnMut(Range<Lsn>) -> Result<Vec<u8>, String>> ByteSource for F {
    fn fetch(&mut self, range: Range<Lsn>) -> Result<Vec<u8>, String> {
        self(range)
    }
}

/// Provides no bytes: for a node that has no other member of its shard to ask.
pub fn no_source(_: Range<Lsn>) -> Result<Vec<u8>, String> {
    Err("there is no other member of the shard to get a copy from".into())
}

/// What is known about a log that cannot be opened.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClosedLog {
    /// The shard that the log belongs to.
    pub owner: ShardId,
    /// The epochs that can still be read.
    pub history: EpochHistory,
    /// LSN at which the log begins.
    pub first_lsn: Lsn,
    /// LSN up to which the log is known to have been durable, and the last epoch that can be read.
    pub end: LogPoint,
}

/// A source for the lost records of a log: another member of the shard, whose log contains the same records.
pub trait RecordSource {
    /// Returns whole records of the log, at least one, beginning with the record at `from`.
    ///
    /// # Errors
    /// When the records cannot be fetched; the text says why.
    fn records(&mut self, log: &ClosedLog, from: Lsn) -> Result<Vec<u8>, String>;
}

impl<F: FnMut(&ClosedLog, Lsn) -> Result<Vec<u8>, String>> RecordSource for F {
    fn records(&mut self, log: &ClosedLog, from: Lsn) -> Result<Vec<u8>, String> {
        self(log, from)
    }
}

/// Why a segment could not be repaired. The segment is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    /// No other member could be asked, or none has the bytes.
    #[error("LSN {} to {}: {why}", .lost.start, .lost.end)]
    NoBytes {
        /// The range of the log that is needed.
        lost: Range<Lsn>,
        /// Why the bytes could not be fetched.
        why: String,
    },
    /// The received bytes are not records of this log.
    #[error("the bytes received for LSN {lsn} do not belong to this node's log: {why}")]
    Wrong {
        /// LSN of the wrong record.
        lsn: Lsn,
        /// What is wrong with the record.
        why: String,
    },
    /// The segment is no longer part of the log: the log was truncated or the segment was released meanwhile.
    #[error("the segment is no longer part of the log")]
    Gone,
    /// A file could not be read or written.
    #[error("{path}: {source}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
}

/// Checks that `bytes` are whole records that exactly fill the range, and that their epochs are those that
/// this log knows for these LSNs. Another history of the same shard may have valid records at the same LSNs.
pub(super) fn verify(bytes: &[u8], range: &Range<Lsn>, history: &EpochHistory) -> Result<(), RepairError> {
    let wrong = |lsn, why: String| RepairError::Wrong { lsn, why };
    if bytes.len() as u64 != range.end.since(range.start) {
        return Err(wrong(range.start, format!("{} bytes were received", bytes.len())));
    }
    let mut at = 0;
    while at < bytes.len() {
        let lsn = range.start.advance(at as u64);
        let record =
            decode_record(&bytes[at..], lsn).map_err(|fault: RecordFault| wrong(lsn, fault.to_string()))?;
        let epoch = history.iter().rfind(|(_, start)| *start <= lsn).map_or(Epoch::ZERO, |(epoch, _)| *epoch);
        if record.header.epoch != epoch {
            return Err(wrong(lsn, format!("the record is of epoch {}, not {epoch}", record.header.epoch)));
        }
        at += record.bytes.len();
    }
    Ok(())
}
