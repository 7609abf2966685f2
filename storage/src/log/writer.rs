//! The write state of an open log: the records in memory, and the segments.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;

use holdfast_ids::{Lsn, ShardId};

use super::format::{EpochHistory, SegmentHeader, Watermark};
use super::long_group::LongGroup;
use super::segment::{ActiveSegment, PreparedSegment, SealedSegment};
use crate::platform::files::File;

/// A long group (records of one command that wait in a temporary file) that has been appended but not yet
/// written.
#[derive(Clone)]
pub(super) struct PendingGroup {
    /// The unwritten records between the previous long group and this one.
    pub(super) before: Vec<u8>,
    pub(super) group: Arc<LongGroup>,
}

/// Records appended and not yet written.
pub(super) struct Pending {
    /// The unwritten long groups of records. In the log they come before `bytes`.
    pub(super) long: VecDeque<PendingGroup>,
    pub(super) bytes: Vec<u8>,
    /// LSN of `bytes[0]`.
    pub(super) start: Lsn,
    /// See [`super::LogStats::changes`]. It is counted here because appending holds this lock anyway.
    pub(super) changes: u64,
}

impl Pending {
    pub(super) fn starting_at(start: Lsn) -> Self {
        Self { long: VecDeque::new(), bytes: Vec::new(), start, changes: 0 }
    }

    /// Discards the unwritten records. The next record will begin at `start`.
    pub(super) fn restart_at(&mut self, start: Lsn) {
        *self = Self { changes: self.changes, ..Self::starting_at(start) };
    }

    /// LSN after the last record.
    pub(super) fn end(&self) -> Lsn {
        self.start.advance(self.bytes.len() as u64)
    }
}

/// State guarded by the writer lock.
pub(super) struct Writer {
    pub(super) owner: ShardId,
    pub(super) active: ActiveSegment,
    pub(super) sealed: VecDeque<SealedSegment>,
    /// Files other than the active segment's that contain bytes above the durable position.
    pub(super) unsynced: Vec<Arc<File>>,
    /// Released segments that may be overwritten.
    pub(super) spares: Vec<PathBuf>,
    /// The next segment, complete except for the LSN at which it begins.
    pub(super) prepared: Option<PreparedSegment>,
    /// The log's thread has been asked to prepare the next segment.
    pub(super) next_is_requested: bool,
    /// The log's thread has failed to prepare the segment after the active one.
    pub(super) preparing_failed: bool,
    /// Set while the active segment itself is not durable yet.
    pub(super) rotation: Option<UnfinishedRotation>,
    /// The full segment that the log's thread is sealing.
    pub(super) sealing: Option<Arc<File>>,
    pub(super) watermark: Watermark,
    pub(super) history: EpochHistory,
    pub(super) spare_buffer: Vec<u8>,
    /// Whether a thread is writing a long group of records after the end of the active segment, without
    /// holding the writer lock.
    pub(super) is_end_in_use: bool,
}

/// A switch to a new segment that is in progress. It exists while the new active segment is not durable yet.
pub(super) struct UnfinishedRotation {
    /// The segment before the active one, which is full and not sealed.
    pub(super) full: ActiveSegment,
    /// The only watermark in the active segment's header block, which the next watermark must not overwrite.
    pub(super) watermark: Watermark,
}

impl Writer {
    /// Whether the segment is full, but its index has not been written yet.
    pub(super) fn is_to_be_sealed(&self, segment: &SealedSegment) -> bool {
        let full = self.rotation.as_ref().map(|rotation| &rotation.full.file);
        full.into_iter().chain(&self.sealing).any(|file| Arc::ptr_eq(file, &segment.file))
    }

    /// The file into which the next durable watermark is written.
    pub(super) fn watermark_file(&self) -> &File {
        self.rotation.as_ref().map_or(&self.active.file, |rotation| &rotation.full.file)
    }

    /// Called when the active segment has become durable. Returns the segment before it, which is to be
    /// sealed.
    pub(super) fn take_full_segment(&mut self) -> Option<ActiveSegment> {
        let UnfinishedRotation { full, watermark } = self.rotation.take()?;
        self.watermark.counter = self.watermark.counter_beside(&watermark);
        Some(full)
    }

    pub(super) fn header_of_next(&self) -> SegmentHeader {
        SegmentHeader { shard: self.owner, first_lsn: self.active.end_lsn, history: self.history.clone() }
    }
}
