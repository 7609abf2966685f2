//! Appends records and writes them to the active segment.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_ids::{Epoch, Lsn, NodeId, SlotId, SlotSequence};

use super::error::{AppendError, ReadError};
use super::format::{
    MORE_FOLLOWS, RecordHeader, RecordKind, RecordView, decode_record, encode_record, finish_crcs,
    group_length, view_checked_record,
};
use super::health::{GOOD, POISONED};
use super::long_group::LongGroup;
use super::recovery::note_epoch;
use super::state::Log;
use super::writer::{PendingGroup, Writer};
use crate::platform::locks::MutexGuard;

/// A copy of the records that were appended but not yet written.
pub(crate) struct Unwritten<'l> {
    log: &'l Log,
    /// The LSN at which the records begin.
    pub(crate) from: Lsn,
    long: Vec<PendingGroup>,
    bytes: Vec<u8>,
}

impl Unwritten<'_> {
    /// Calls `visit` with each record, in order.
    ///
    /// # Errors
    /// When a long group cannot be read, and the first error of `visit`.
    pub(crate) fn for_each<E: From<ReadError>>(
        &self,
        visit: &mut dyn FnMut(&RecordView<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let long = self.long.iter().map(|long| (&long.before[..], Some(&long.group)));
        let unreadable = |error: io::Error| ReadError::File {
            path: self.log.directory.clone(),
            offset: 0,
            what: error.to_string(),
        };
        let mut at = self.from;
        for (mut rest, group) in long.chain([(&self.bytes[..], None)]) {
            while !rest.is_empty() {
                let record = view_checked_record(rest, at);
                visit(&record)?;
                (at, rest) = (record.end(), &rest[record.bytes.len()..]);
            }
            let Some(group) = group else { break };
            for (index, lsn) in group.places(at) {
                visit(&group.read(index, lsn, &mut Vec::new()).map_err(unreadable)?)?;
            }
            at = at.advance(group.len());
        }
        Ok(())
    }
}

impl Log {
    /// Appends encoded records, which get the next LSNs. Returns the LSN after them. The caller must hold the
    /// lock of their slot, so that the slot's records are in the order of its changes. The records stay in
    /// memory until they are written, and are accepted even when the disk is full: callers must check
    /// [`Log::health`] before they change anything.
    ///
    /// # Errors
    /// When the log has failed permanently.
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

    /// The records that are appended but not yet written.
    pub(crate) fn unwritten(&self) -> Unwritten<'_> {
        // Take the writer lock: a batch that is being written is neither in `pending` nor below the written
        // LSN.
        let writer = self.writer.lock();
        let pending = self.pending.lock();
        let long = pending.long.iter().cloned().collect();
        Unwritten { log: self, from: writer.active.end_lsn, long, bytes: pending.bytes.clone() }
    }

    /// Writes all appended records, or at least those up to `lsn`.
    ///
    /// # Errors
    /// After `NoSpace`, the records that could not be written stay in memory, and are written when there is
    /// space. After `Ended` and `Poisoned`, these records are never written.
    pub fn write_up_to(&self, lsn: Lsn) -> Result<(), AppendError> {
        if self.positions.written_lsn() >= lsn {
            return Ok(());
        }
        let writer = self.lock_end();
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
        let (mut writer, result) = self.write_appended(writer);
        let written = writer.active.end_lsn;
        if let Err(error) = result {
            // Handle the error before the lock is released. Otherwise another thread could repeat a sync that
            // has failed.
            let refusal = self.handle_io_error("writing the log", &error);
            self.positions.set_written(written);
            return Err(refusal);
        }
        // Leave the full-disk state before the written position advances: a client that gets its reply may
        // send the next write at once, which must be accepted then.
        self.accept_writes_if_space();
        self.positions.set_written(written);
        self.request_next_segment(&mut writer);
        self.request_write_out(&writer);
        drop(writer);
        self.commit.on_written();
        Ok(())
    }

    /// Writes all that has been appended so far. What cannot be written stays pending.
    fn write_appended<'l>(
        &'l self,
        mut writer: MutexGuard<'l, Writer>,
    ) -> (MutexGuard<'l, Writer>, io::Result<()>) {
        const KEPT_BYTES: usize = 1 << 20;
        let mut pending = self.pending.lock();
        let end = pending.end();
        while let Some(first) = pending.long.front_mut() {
            if writer.active.end_lsn >= end {
                return (writer, Ok(()));
            }
            let before = std::mem::take(&mut first.before);
            let group = first.group.clone();
            drop(pending);
            let mut written = self.write_or_put_back(&mut writer, &before);
            if written.is_ok() {
                (writer, written) = self.write_long(writer, &group);
            }
            if written.is_err() {
                return (writer, written);
            }
            self.pending.lock().long.pop_front();
            // Closing the group's temporary file takes a long time.
            drop(group);
            pending = self.pending.lock();
        }
        debug_assert_eq!(pending.start, writer.active.end_lsn, "a batch begins where the log ends");
        pending.start = pending.end();
        let mut batch = std::mem::replace(&mut pending.bytes, std::mem::take(&mut writer.spare_buffer));
        drop(pending);
        let written = self.write_or_put_back(&mut writer, &batch);
        batch.clear();
        batch.shrink_to(KEPT_BYTES);
        writer.spare_buffer = batch;
        (writer, written)
    }

    /// Writes the batch. After an error the unwritten records are pending again, ahead of the records that
    /// were appended in the meantime.
    fn write_or_put_back(&self, writer: &mut Writer, batch: &[u8]) -> io::Result<()> {
        let start = writer.active.end_lsn;
        self.write_batch(writer, batch).inspect_err(|_| {
            let (written, pending) = (writer.active.end_lsn, &mut *self.pending.lock());
            let later = match pending.long.front_mut() {
                Some(first) => &mut first.before,
                None => {
                    pending.start = written;
                    &mut pending.bytes
                }
            };
            *later = [&batch[written.since(start) as usize..], later].concat();
        })
    }

    /// Writes whole groups of records to the active segment, and to new segments when the active one is full.
    /// Neither a segment nor a log position ever ends inside a group. After an error, the end of the active
    /// segment shows how much was written.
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
                // No CRC check is needed, because this node created these records or has already checked
                // them.
                let record = view_checked_record(rest, writer.active.end_lsn);
                note_epoch(&mut writer.history, &record);
                writer.active.note_record(record.header.slot.number(), record.bytes.len());
                rest = &rest[record.bytes.len()..];
            }
            at += fits;
        }
        Ok(())
    }

    /// Appends and writes whole groups of records that the master sent. The records must begin exactly at the
    /// log's end. If the disk becomes full during the write, the records are still accepted: they wait in
    /// memory, and no more records are accepted until they are written. A replica acknowledges only the
    /// written position, which does not advance until then.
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
        self.write_received(end, newest)
    }

    /// As [`Self::append_from_master`], for one group whose records have been verified.
    ///
    /// # Errors
    /// The same errors as [`Self::append_from_master`], except that a full disk is not an error.
    pub(crate) fn append_long_from_master(&self, at: Lsn, group: Arc<LongGroup>) -> Result<Lsn, AppendError> {
        let end = self.end().lsn;
        let mut known = self.epoch();
        if end != at {
            return Err(AppendError::Gap { end, found: at });
        }
        for (header, _) in &group.records {
            if header.epoch < known {
                return Err(AppendError::OldEpoch { known, found: header.epoch });
            }
            known = header.epoch;
        }
        self.write_received(self.append_long(group)?.end, known)
    }

    fn write_received(&self, end: Lsn, newest: Epoch) -> Result<Lsn, AppendError> {
        self.epoch.fetch_max(newest.0, Ordering::AcqRel);
        match self.write_up_to(end) {
            Ok(()) | Err(AppendError::NoSpace | AppendError::Ended) => Ok(end),
            Err(error) => Err(error),
        }
    }

    /// Writes and syncs everything, and then writes nothing more, so records that are appended later are
    /// never acknowledged. Called when the node stops.
    ///
    /// # Errors
    /// When the records cannot be written or synced.
    pub fn close(&self) -> Result<Lsn, AppendError> {
        self.write_up_to(self.end().lsn)?;
        {
            let _writer = self.lock_end();
            self.is_closed.store(true, Ordering::Release);
        }
        self.sync()
    }

    /// Begins a new epoch with `master` as the shard's master: appends and writes the epoch's first record.
    ///
    /// # Errors
    /// When the record cannot be appended or written. The log's epoch has changed even in that case.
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
