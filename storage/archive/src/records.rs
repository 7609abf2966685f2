//! Reads the records of a stretch, in their order.

use std::sync::Arc;

use holdfast_ids::Lsn;
use holdfast_storage::log::{RecordKind, RecordView};

use crate::contents::LogPiece;
use crate::error::{Result, damaged};
use crate::names::{Object, StretchId};
use crate::objects::Objects;
use crate::platform::ReadAhead;
use crate::soundness::TWO_LOGS;
use crate::stretch::Piece;

/// A reader of some pieces of log.
pub struct Records {
    stretch: StretchId,
    coming: ReadAhead<(Piece, LogPiece)>,
    /// What is left of the piece that is being read.
    open: Option<(Piece, LogPiece)>,
}

impl Records {
    /// A reader of these pieces. Nothing is fetched before the first record is asked for.
    pub fn new(objects: &Arc<dyn Objects>, stretch: StretchId, pieces: &[Piece]) -> Self {
        let mut coming = ReadAhead::default();
        for (at, &piece) in pieces.iter().enumerate() {
            let begins_epoch = at > 0 && pieces[at - 1].name.epoch != piece.name.epoch;
            let objects = objects.clone();
            coming.push(piece.name.end.since(piece.name.first), move || {
                let name = stretch.name(Object::Log(piece.name));
                let log = LogPiece::read(&*objects, &stretch, &piece.name)?;
                let is_border = |lsn: Lsn| {
                    lsn == piece.name.first
                        || lsn == piece.name.end
                        || log.records().any(|record| record.lsn == lsn)
                };
                if !is_border(piece.first) || !is_border(piece.end) {
                    return Err(damaged(&name, TWO_LOGS));
                }
                // Otherwise the piece before it has records that a failover has lost.
                if begins_epoch && log.record(piece.first).header.kind != RecordKind::EpochStart {
                    return Err(damaged(
                        &name,
                        "the object before it, in which its epoch begins, is missing",
                    ));
                }
                Ok((piece, log))
            });
        }
        Self { stretch, coming, open: None }
    }

    /// The next record, which stays the next one. `None` at the end.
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
            .map_or_else(|| self.stretch.folder(), |(rest, _)| self.stretch.name(Object::Log(rest.name)))
    }
}
