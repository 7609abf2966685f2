//! Reads the records of a timeline, in their order.

use std::sync::Arc;

use holdfast_ids::Lsn;
use holdfast_storage::log::{RecordKind, RecordView};

use crate::contents::LogChunk;
use crate::error::{Result, damaged};
use crate::names::{Object, TimelineId};
use crate::objects::Objects;
use crate::platform::ReadAhead;
use crate::timeline::Chunk;
use crate::validity::TWO_LOGS;

/// A reader of some chunks of log.
pub struct Records {
    timeline: TimelineId,
    coming: ReadAhead<(Chunk, LogChunk)>,
    /// The unread rest of the current chunk.
    open: Option<(Chunk, LogChunk)>,
}

impl Records {
    /// A reader of these chunks. Nothing is fetched before the first record is asked for.
    pub fn new(objects: &Arc<dyn Objects>, timeline: TimelineId, chunks: &[Chunk]) -> Self {
        let mut coming = ReadAhead::default();
        for (at, &chunk) in chunks.iter().enumerate() {
            let begins_epoch = at > 0 && chunks[at - 1].name.epoch != chunk.name.epoch;
            let objects = objects.clone();
            coming.push(chunk.name.end.since(chunk.name.first), move || {
                let name = timeline.name(Object::Log(chunk.name));
                let log = LogChunk::read(&*objects, &timeline, &chunk.name)?;
                let is_border = |lsn: Lsn| {
                    lsn == chunk.name.first
                        || lsn == chunk.name.end
                        || log.records().any(|record| record.lsn == lsn)
                };
                if !is_border(chunk.first) || !is_border(chunk.end) {
                    return Err(damaged(&name, TWO_LOGS));
                }
                // If the `EpochStart` record is missing, the previous chunk may end in records that a
                // failover has discarded.
                if begins_epoch && log.record(chunk.first).header.kind != RecordKind::EpochStart {
                    return Err(damaged(
                        &name,
                        "the preceding object, in which this object's epoch begins, is missing",
                    ));
                }
                Ok((chunk, log))
            });
        }
        Self { timeline, coming, open: None }
    }

    /// Returns the next record without consuming it. `None` at the end.
    ///
    /// # Errors
    /// When an object is missing or damaged, or the storage does not answer.
    pub fn peek(&mut self) -> Result<Option<RecordView<'_>>> {
        if self.open.as_ref().is_none_or(|(rest, _)| rest.first >= rest.end) {
            self.open = None;
            self.open = self.coming.pop()?;
        }
        Ok(self.open.as_ref().map(|(rest, log)| log.record(rest.first)))
    }

    /// Takes the next record. `None` at the end.
    ///
    /// # Errors
    /// As [`Self::peek`].
    pub fn take(&mut self) -> Result<Option<RecordView<'_>>> {
        self.peek()?;
        Ok(self.open.as_mut().map(|(rest, log)| {
            let record = log.record(rest.first);
            rest.first = record.end();
            record
        }))
    }

    /// The name of the object with the record that was taken last.
    pub fn object(&self) -> String {
        self.open
            .as_ref()
            .map_or_else(|| self.timeline.folder(), |(rest, _)| self.timeline.name(Object::Log(rest.name)))
    }
}
