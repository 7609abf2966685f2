//! Appends and writes [long groups](super::long_group) of records, which are too large for memory and so are
//! written in several steps.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use holdfast_ids::Lsn;

use super::error::AppendError;
use super::long_group::{LongGroup, RecordBytes, SpillFile};
use super::state::Log;
use super::writer::{PendingGroup, Writer};
use crate::platform::files::File;
use crate::platform::locks::MutexGuard;
use crate::platform::threads;

/// About this many bytes are written at once.
const WRITE_BYTES: usize = 1 << 20;
/// A long group is synced each time this many bytes have been written. A single sync of gigabytes would look
/// like a hanging disk.
const SYNC_BYTES: u64 = 32 << 20;

impl Log {
    /// Writes a record to a temporary file on the log's disk.
    ///
    /// # Errors
    /// When the write fails. The log's health then changes as it does after a failed write to the log itself.
    pub(crate) fn spill(&self, file: &mut SpillFile, record: &[u8]) -> Result<RecordBytes, AppendError> {
        let spilled = file.push(&self.directory, record);
        spilled.map_err(|error| match error.kind() {
            // Report deleted files instead of failing the log permanently, because a failed log would prevent
            // a backup of the data in memory.
            io::ErrorKind::NotFound => {
                self.note_deleted(&self.directory);
                self.refusal()
            }
            _ => self.handle_io_error("writing a large command's records to a temporary file", &error),
        })
    }

    /// As [`Self::append`]. Returns where in the log the group is.
    ///
    /// # Errors
    /// When the log has failed permanently.
    pub(crate) fn append_long(&self, group: Arc<LongGroup>) -> Result<Range<Lsn>, AppendError> {
        if self.is_poisoned() {
            return Err(self.refusal());
        }
        let (length, mut pending) = (group.len(), self.pending.lock());
        let first = pending.end();
        let before = std::mem::take(&mut pending.bytes);
        pending.start = first.advance(length);
        pending.changes += group.records.len() as u64;
        pending.long.push_back(PendingGroup { before, group });
        Ok(first..pending.start)
    }

    /// Whether a long group is appended and not written yet. Other writes may then wait for a long time.
    pub fn is_writing_long_group(&self) -> bool {
        !self.pending.lock().long.is_empty()
    }

    /// Takes the writer lock, for a caller that moves the log's end or replaces the active segment.
    #[inline]
    pub(super) fn lock_end(&self) -> MutexGuard<'_, Writer> {
        loop {
            if let Some(writer) = Some(self.writer.lock()).filter(|writer| !writer.is_end_in_use) {
                return writer;
            }
            threads::sleep(Duration::from_millis(1));
        }
    }

    /// Writes a group at the log's end. The end advances only when the whole group is written. That may take
    /// minutes, so the writer lock is released meanwhile, because INFO and the readers of the log need that
    /// lock.
    pub(super) fn write_long<'l>(
        &'l self,
        mut writer: MutexGuard<'l, Writer>,
        group: &LongGroup,
    ) -> (MutexGuard<'l, Writer>, io::Result<()>) {
        let length = group.len();
        if writer.active.end_offset() + length > writer.active.reserved
            && let Err(error) = self.rotate(&mut writer, length)
        {
            return (writer, Err(error));
        }
        let file = writer.active.file.clone();
        let first = writer.active.end_lsn;
        let offset = writer.active.end_offset();
        // The kernel reports a write failure to only one sync call. So this function must not sync records
        // that the log's thread may be syncing, too.
        let may_sync = first == writer.active.first_lsn;
        self.positions.set_written(first);
        writer.is_end_in_use = true;
        drop(writer);
        let copied = self.copy_group(group, first, &file, offset, may_sync);
        let mut writer = self.writer.lock();
        writer.is_end_in_use = false;
        for (header, bytes) in group.records.iter().filter(|_| copied.is_ok()) {
            writer.active.note_record(header.slot.number(), bytes.len());
        }
        (writer, copied)
    }

    fn copy_group(
        &self,
        group: &LongGroup,
        first: Lsn,
        file: &File,
        mut offset: u64,
        may_sync: bool,
    ) -> io::Result<()> {
        let mut piece = Vec::new();
        let mut synced = offset;
        for (index, lsn) in group.places(first) {
            group.read(index, lsn, &mut piece)?;
            if piece.len() < WRITE_BYTES && index + 1 < group.records.len() {
                continue;
            }
            file.write_all_at(&piece, offset)?;
            offset += piece.len() as u64;
            piece.clear();
            if may_sync && offset - synced >= SYNC_BYTES {
                // Never report this as a full disk, whatever the kernel says, because a failed sync must
                // never be retried.
                file.sync_data().map_err(io::Error::other)?;
                synced = offset;
            }
            self.writing.note_progress();
        }
        Ok(())
    }
}
