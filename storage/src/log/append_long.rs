//! Appends and writes [long groups](super::long_group), a piece at a time.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use holdfast_ids::Lsn;

use super::error::AppendError;
use super::long_group::{LongGroup, RecordBytes, SpillFile};
use super::state::Log;
use super::writer::{PendingGroup, Writer};

/// About this many bytes are written at once.
const WRITE_BYTES: usize = 1 << 20;
/// A long group is synced after each this many bytes. One sync of gigabytes would look like a disk that
/// hangs.
const SYNC_BYTES: u64 = 32 << 20;

impl Log {
    /// Writes a record to a temporary file on the log's disk.
    ///
    /// # Errors
    /// When that fails. The log's health then changes as after a failed write of its own.
    pub(crate) fn spill(&self, file: &mut SpillFile, record: &[u8]) -> Result<RecordBytes, AppendError> {
        let spilled = file.push(&self.directory, record);
        spilled.map_err(|error| self.handle_io_error("keeping a long group of records", &error))
    }

    /// As [`Self::append`]. Returns where in the log the group is.
    ///
    /// # Errors
    /// When the log has failed for good.
    pub(crate) fn append_long(&self, group: Arc<LongGroup>) -> Result<Range<Lsn>, AppendError> {
        if self.is_poisoned() {
            return Err(self.refusal());
        }
        let (length, mut pending) = (group.len(), self.pending.lock());
        let (first, before) = (pending.end(), std::mem::take(&mut pending.bytes));
        pending.start = first.advance(length);
        pending.changes += group.records.len() as u64;
        pending.long.push_back(PendingGroup { before, group });
        Ok(first..pending.start)
    }

    /// Whether a long group is about to be written. Reading the log may then wait for a long time.
    pub fn is_writing_long_group(&self) -> bool {
        !self.pending.lock().long.is_empty()
    }

    /// Writes a group at the log's end. The end moves only when all of it is written.
    pub(super) fn write_long(&self, writer: &mut Writer, group: &LongGroup) -> io::Result<()> {
        let length = group.len();
        if writer.active.end_offset() + length > writer.active.reserved {
            self.rotate(writer, length)?;
        }
        let active = &mut writer.active;
        // The kernel reports a failure to only one sync. So this must not sync records that the log's thread
        // may be syncing, too.
        let may_sync = active.end_lsn == active.first_lsn;
        let (mut piece, mut offset, mut synced) = (Vec::new(), active.end_offset(), active.end_offset());
        for (index, lsn) in group.places(active.end_lsn) {
            group.read(index, lsn, &mut piece)?;
            if piece.len() < WRITE_BYTES && index + 1 < group.records.len() {
                continue;
            }
            active.file.write_all_at(&piece, offset)?;
            offset += piece.len() as u64;
            piece.clear();
            if may_sync && offset - synced >= SYNC_BYTES {
                // Not a full disk, whatever the kernel says: a failed sync must never be tried again.
                active.file.sync_data().map_err(io::Error::other)?;
                synced = offset;
            }
            // A sync may be waiting for the writer lock.
            self.writing.note_progress();
            self.syncing.note_progress();
        }
        group
            .records
            .iter()
            .for_each(|(header, bytes)| active.note_record(header.slot.number(), bytes.len()));
        Ok(())
    }
}
