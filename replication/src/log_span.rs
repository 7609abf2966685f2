//! What a member knows about its own log, and how to find the position up to which the logs of two members
//! are identical.
//!
//! An epoch has one master, and its first record is at one LSN. If both histories contain an epoch with the
//! same start, everything below that start is identical. The epoch may end at a different LSN in each log,
//! and the logs agree up to the lower of these two LSNs.

use holdfast_ids::{Epoch, LogPoint, Lsn};
use holdfast_storage::log::{EpochHistory, Log};

/// What a member knows of its own log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogSpan {
    /// The log's epochs and their start LSNs, ascending. Segment headers keep only the newest epochs, so
    /// older ones may be missing.
    pub history: EpochHistory,
    /// LSN of the first byte that the log still has.
    pub first_lsn: Lsn,
    /// The end of the log.
    pub end: LogPoint,
}

impl LogSpan {
    /// Describes this log, up to the end of what was handed to the kernel.
    pub fn of(log: &Log) -> Self {
        let end = LogPoint { epoch: log.epoch(), lsn: log.positions().written_lsn() };
        Self { history: log.epoch_history(), first_lsn: log.first_lsn(), end }
    }

    /// Adds epoch zero to the history if the log begins in that epoch. No record marks the start of epoch
    /// zero, and a replica set stays in it until its first failover. Use this only for a log that could be
    /// opened, because only then does the history contain the epochs of all other records.
    pub fn with_epoch_zero(&self) -> Self {
        let mut span = self.clone();
        if let Some(&(epoch, start)) = self.history.first()
            && epoch > Epoch::ZERO
            && (start > self.first_lsn || start == self.first_lsn && epoch.number() == Epoch(1))
        {
            span.history.insert(0, (Epoch::ZERO, Lsn::ZERO));
        }
        span
    }
}

/// The LSN up to which the two logs hold the same bytes; `None` if they have no epoch in common.
pub fn common_point(one: &LogSpan, other: &LogSpan) -> Option<Lsn> {
    let one = epochs(one);
    let other = epochs(other);
    one.iter().rev().find_map(|mine| {
        let theirs = other.iter().find(|theirs| theirs.epoch == mine.epoch)?;
        (theirs.start == mine.start).then(|| mine.end.min(theirs.end))
    })
}

#[derive(Clone, Copy)]
struct EpochRange {
    epoch: Epoch,
    start: Lsn,
    end: Lsn,
}

/// The history with the end of each epoch. Bytes below the first known epoch belong to epoch zero only if the
/// log still begins at its first byte, or has no other epoch. Otherwise the history may have lost its
/// beginning.
fn epochs(span: &LogSpan) -> Vec<EpochRange> {
    let mut starts = span.history.clone();
    let is_whole = span.first_lsn == Lsn::ZERO || starts.is_empty();
    if is_whole && starts.first().is_none_or(|&(epoch, _)| epoch > Epoch::ZERO) {
        starts.insert(0, (Epoch::ZERO, Lsn::ZERO));
    }
    let ends = starts.iter().skip(1).map(|&(_, start)| start).chain([span.end.lsn]);
    starts.iter().zip(ends).map(|(&(epoch, start), end)| EpochRange { epoch, start, end }).collect()
}
