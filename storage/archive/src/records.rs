//! Reads the records of a stretch, in their order.

use std::sync::Arc;

use holdfast_ids::Lsn;
use holdfast_storage::log::RecordView;

use crate::contents::LogPiece;
use crate::error::{Result, damaged};
use crate::names::{Object, StretchId};
use crate::objects::Objects;
use crate::platform::ReadAhead;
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
        for &piece in pieces {
            let objects = objects.clone();
            coming.push(piece.name.end.since(piece.name.first), move || {
                let name = stretch.name(Object::Log(piece.name));
                let log = LogPiece::decode(&stretch, &piece.name, &objects.read(&name, None)?)?;
                let is_border = |lsn: Lsn| {
                    lsn == piece.name.first
                        || lsn == piece.name.end
                        || log.records().any(|record| record.lsn == lsn)
                };
                match is_border(piece.first) && is_border(piece.end) {
                    true => Ok((piece, log)),
                    false => Err(damaged(
                        &name,
                        "it does not fit its neighbours: two nodes have uploaded different logs",
                    )),
                }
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
