//! Appends records and writes them to the active segment.

use std::io;
use std::sync::atomic::Ordering;

use holdfast_ids::{Epoch, Lsn, NodeId, SlotId, SlotSequence};

use super::error::AppendError;
use super::format::{
    MORE_FOLLOWS, RecordHeader, RecordKind, decode_record, encode_record, finish_crcs, group_length,
    view_checked_record,
};
use super::health::{GOOD, POISONED};
use super::recovery::note_epoch;
use super::state::Log;
use super::writer::Writer;

impl Log {
    /// Appends encoded records, which get the next LSNs. Returns the LSN after them. The caller must hold the
    /// lock of their slot, so that the slot's records are in the order of its changes. The records stay in
    /// memory until they are written, and are accepted even when the disk is full: callers must check
    /// [`Log::health`] before they change anything.
    ///
    /// # Errors
    /// When the log has failed for good.
    pub fn append(&self, records: &mut [u8]) -> Result<Lsn, AppendError> {
        self.append_group([records].into_iter())
    }

    /// As [`Self::append`], for records that are stored in several places. They follow each other in the log.
    ///
    /// # Errors
    /// As [`Self::append`].
    pub fn append_group<'r>(&self, group: impl Iterator<Item = &'r mut [u8]>) -> Result<Lsn, AppendError> {
        self.append_of_kind(RecordKind::Mutations, group)
    }

    #[inline]
    fn append_of_kind<'r>(
        &self,
        kind: RecordKind,
        group: impl Iterator<Item = &'r mut [u8]>,
    ) -> Result<Lsn, AppendError> {
        if self.health.load(Ordering::Acquire) == POISONED {
            return Err(self.refusal());
        }
        let mut pending = self.pending.lock();
        for records in group {
            finish_crcs(records, pending.end());
            pending.bytes.extend_from_slice(records);
            pending.changes += u64::from(kind == RecordKind::Mutations);
        }
        Ok(pending.end())
    }

    /// The written LSN, and a copy of the records that are appended but not yet written.
    pub(crate) fn unwritten(&self) -> (Lsn, Vec<u8>) {
        // Take the writer lock: a batch that is being written is neither in `pending` nor below the written
        // LSN.
        let _writer = self.writer.lock();
        let pending = self.pending.lock();
        (pending.start, pending.bytes.clone())
    }

    /// Writes all appended records, or at least those up to `lsn`.
    ///
    /// # Errors
    /// `NoSpace`: what could not be written stays in memory, and is written when there is space. `Ended` and
    /// `Poisoned`: it is never written.
    pub fn write_up_to(&self, lsn: Lsn) -> Result<(), AppendError> {
        if self.positions.written_lsn() >= lsn {
            return Ok(());
        }
        let mut writer = self.writer.lock();
        if self.positions.written_lsn() >= lsn {
            // Another worker wrote these records together with its own.
            return Ok(());
        }
        if self.is_poisoned() {
            return Err(self.refusal());
        }
        if self.is_closed.load(Ordering::Acquire) {
            return Err(AppendError::Ended);
        }
        let _busy = self.writing.begin();
        let mut batch = std::mem::take(&mut writer.spare_buffer);
        let start = {
            let mut pending = self.pending.lock();
            let start = pending.start;
            std::mem::swap(&mut batch, &mut pending.bytes);
            pending.start = start.advance(batch.len() as u64);
            start
        };
        debug_assert_eq!(start, writer.active.end_lsn, "a batch begins where the log ends");
        let result = self.write_batch(&mut writer, &batch);
        let written = writer.active.end_lsn;
        if let Err(error) = result {
            // Put the unwritten records back into `pending`, ahead of those appended meanwhile.
            let written_bytes = written.since(start) as usize;
            let mut pending = self.pending.lock();
            batch.drain(..written_bytes);
            batch.extend_from_slice(&pending.bytes);
            pending.bytes = batch;
            pending.start = written;
            drop(pending);
            self.positions.set_written(written);
            drop(writer);
            return Err(self.handle_io_error("writing the log", &error));
        }
        // Leave the full-disk state before the written position advances: a client that gets its reply may
        // send the next write at once, which must be accepted then.
        self.accept_writes_if_space();
        self.positions.set_written(written);
        const KEPT_BYTES: usize = 1 << 20;
        batch.clear();
        batch.shrink_to(KEPT_BYTES);
        writer.spare_buffer = batch;
        self.request_next_segment(&mut writer);
        self.request_write_out(&writer);
        drop(writer);
        self.commit.on_written();
        Ok(())
    }

    /// Writes whole groups of records to the active segment, and to new segments when it is full. No segment
    /// and no position ever ends inside a group. After an error, the end of the active segment says how much
    /// was written.
    fn write_batch(&self, writer: &mut Writer, batch: &[u8]) -> io::Result<()> {
        let mut at = 0;
        while at < batch.len() {
            let room = writer.active.reserved.saturating_sub(writer.active.end_offset()) as usize;
            let rest = batch.len() - at;
            let mut fits = if rest <= room { rest } else { 0 };
            while let Some(length) = group_length(&batch[at + fits..])
                && fits + length <= room
            {
                fits += length;
            }
            if fits == 0 {
                let length = group_length(&batch[at..]).expect("pending records are whole groups");
                self.rotate(writer, length as u64)?;
                continue;
            }
            let part = &batch[at..at + fits];
            writer.active.file.write_all_at(part, writer.active.end_offset())?;
            let mut rest = part;
            while !rest.is_empty() {
                // These records are the node's own, or have been checked.
                let record = view_checked_record(rest, writer.active.end_lsn);
                note_epoch(&mut writer.history, &record);
                writer.active.note_record(record.header.slot.number(), record.bytes.len());
                rest = &rest[record.bytes.len()..];
            }
            at += fits;
        }
        Ok(())
    }

    /// Appends and writes whole groups of records that the master sent. They must begin exactly at the log's
    /// end. If the disk becomes full during the write, they are still accepted: they wait in memory, and no
    /// more records are accepted until they are written. A replica acknowledges only the written position,
    /// which does not move before that.
    ///
    /// # Errors
    /// When the records do not continue the log, are damaged, are not whole groups or are of an older epoch,
    /// or when the disk was full before. Nothing was accepted then. `Poisoned` when the log has failed.
    pub fn append_from_master(&self, at: Lsn, bytes: &[u8]) -> Result<Lsn, AppendError> {
        if self.health.load(Ordering::Acquire) != GOOD {
            return Err(self.refusal());
        }
        let end = self.end().lsn;
        if end != at {
            return Err(AppendError::Gap { end, found: at });
        }
        let known = self.epoch();
        let mut newest = known;
        let mut offset = 0;
        let mut in_group = false;
        let mut changes = 0;
        while offset < bytes.len() {
            let lsn = at.advance(offset as u64);
            let record =
                decode_record(&bytes[offset..], lsn).map_err(|fault| AppendError::Damaged { lsn, fault })?;
            if record.header.epoch < newest {
                return Err(AppendError::OldEpoch { known: newest, found: record.header.epoch });
            }
            newest = record.header.epoch;
            changes += u64::from(record.header.kind == RecordKind::Mutations);
            in_group = record.header.flags & MORE_FOLLOWS != 0;
            offset += record.bytes.len();
        }
        if in_group {
            return Err(AppendError::OpenGroup { end: at.advance(offset as u64) });
        }
        let end = {
            let mut pending = self.pending.lock();
            if pending.end() != at {
                return Err(AppendError::Gap { end: pending.end(), found: at });
            }
            pending.bytes.extend_from_slice(bytes);
            pending.changes += changes;
            pending.end()
        };
        self.epoch.fetch_max(newest.0, Ordering::AcqRel);
        match self.write_up_to(end) {
            Ok(()) | Err(AppendError::NoSpace | AppendError::Ended) => Ok(end),
            Err(error) => Err(error),
        }
    }

    /// Writes and syncs everything, then writes nothing more: records appended later are never acknowledged.
    /// For a node that stops.
    ///
    /// # Errors
    /// When the records cannot be written or synced.
    pub fn close(&self) -> Result<Lsn, AppendError> {
        self.write_up_to(self.end().lsn)?;
        {
            let _writer = self.writer.lock();
            self.is_closed.store(true, Ordering::Release);
        }
        self.sync()
    }

    /// Begins a new epoch under `master`: appends and writes the record that says so.
    ///
    /// # Errors
    /// When the record cannot be appended or written. The log's epoch has changed even then.
    ///
    /// # Panics
    /// When `epoch` is not above the log's epoch, which means a bug in the election.
    pub fn start_epoch(&self, epoch: Epoch, master: NodeId, wall_clock_ms: u64) -> Result<Lsn, AppendError> {
        assert!(epoch > self.epoch(), "epoch {epoch} cannot begin in a log of epoch {}", self.epoch());
        let header = RecordHeader {
            kind: RecordKind::EpochStart,
            flags: 0,
            slot: SlotId::default(),
            epoch,
            sequence: SlotSequence::ZERO,
            wall_clock_ms,
        };
        let mut record = Vec::new();
        encode_record(&mut record, &header, &master.0);
        self.epoch.store(epoch.0, Ordering::Release);
        let end = self.append_of_kind(header.kind, [&mut record[..]].into_iter())?;
        self.write_up_to(end)?;
        Ok(end)
    }
}
