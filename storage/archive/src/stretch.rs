//! One unbroken stretch of a shard's log, with its indexes. A master begins a new stretch when it cannot
//! continue the last one: it has released log that the archive lacks, or its log is another one.
//!
//! Pieces may overlap, because an old master may still upload while its successor begins. Within an epoch the
//! same LSN means the same bytes. A newer epoch counts from its start: what an older one has beyond that was
//! lost in a way that docs/safety.md allows.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_ids::{Epoch, Lsn};
use holdfast_storage::platform::sabotage::{self, Switch};

use crate::contents::{Complete, Index};
use crate::error::{ArchiveError, Result, damaged};
use crate::names::{self, IndexName, LogName, Object, StretchId};
use crate::objects::{Listed, Objects};

/// Clocks are assumed to differ by less than this. An index that is this much older than the moment is
/// kept and preferred, so that a move near the cut is in the log that is read.
pub const CLOCKS_DIFFER_MS_MAX: u64 = 60_000;

/// The part of an object that counts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Piece {
    /// The object.
    pub name: LogName,
    /// Where the part begins.
    pub first: Lsn,
    /// Where it ends.
    pub end: Lsn,
}

/// What a listing says of a stretch.
#[derive(Clone, Default, Debug)]
pub struct Stretch {
    /// Its name.
    pub id: StretchId,
    /// The log, ascending, without overlaps. It has holes if objects are missing.
    pub pieces: Vec<Piece>,
    /// The indexes that fit this log, ascending.
    pub indexes: Vec<IndexName>,
    /// How far it is complete; a backup does not say that.
    pub complete: Option<Complete>,
    /// Bytes of all objects.
    pub bytes: u64,
    /// The names of all objects.
    pub(crate) logs: BTreeSet<LogName>,
    pub(crate) all_indexes: BTreeSet<IndexName>,
    pub(crate) images: BTreeMap<(u64, u64, u64), u64>,
}

/// The stretches in a listing, ascending.
pub fn of_listing(listed: &[Listed]) -> Vec<Stretch> {
    let mut all = BTreeMap::new();
    for object in listed {
        if let Some((id, kind)) = names::parse(&object.name) {
            all.entry(id).or_insert_with(|| Stretch { id, ..Stretch::default() }).add(kind, object.bytes);
        }
    }
    all.values_mut().for_each(Stretch::put_in_order);
    all.into_values().collect()
}

impl Stretch {
    fn add(&mut self, object: Object, bytes: u64) {
        self.bytes += bytes;
        match object {
            Object::Log(name) => drop(self.logs.insert(name)),
            Object::Index(name) => drop(self.all_indexes.insert(name)),
            Object::Images(from, pass, number) => drop(self.images.insert((from.0, pass, number), bytes)),
            Object::Complete => {}
        }
    }

    /// Adds the log that was uploaded since the last listing.
    ///
    /// # Errors
    /// When the storage does not answer.
    pub fn list_new_log(&mut self, objects: &dyn Objects) -> Result<()> {
        let after = self.logs.last().map(|name| self.id.name(Object::Log(*name))).unwrap_or_default();
        let listed = objects.list(&format!("{}/log", self.id.folder()), &after)?;
        for (object, (_, kind)) in
            listed.iter().filter_map(|object| Some((object, names::parse(&object.name)?)))
        {
            self.add(kind, object.bytes);
        }
        if !listed.is_empty() {
            self.put_in_order();
        }
        Ok(())
    }

    fn put_in_order(&mut self) {
        let mut pieces: Vec<Piece> = Vec::new();
        for &name in &self.logs {
            if pieces.last().is_some_and(|last| last.name.epoch < name.epoch)
                && !sabotage::is_on(Switch::OlderEpochArchived)
            {
                pieces.truncate(pieces.partition_point(|piece| piece.first < name.first));
                pieces.last_mut().into_iter().for_each(|last| last.end = last.end.min(name.first));
            }
            let first = pieces.last().map_or(name.first, |last| last.end.max(name.first));
            if first < name.end {
                pieces.push(Piece { name, first, end: name.end });
            }
        }
        self.pieces = pieces;
        let fits = |index: &&IndexName| match self.epoch_before(index.end) {
            Some(epoch) => epoch == index.epoch,
            // The log begins behind it, or a piece is missing. A restore finds out.
            None => {
                self.pieces.last().is_none_or(|last| last.end > index.end || last.name.epoch <= index.epoch)
                    && (index.from == index.end
                        || self.pieces.last().is_some_and(|last| last.end > index.end))
            }
        };
        self.indexes = self.all_indexes.iter().filter(fits).copied().collect();
    }

    /// The piece with the byte before this LSN.
    pub fn piece_before(&self, lsn: Lsn) -> Option<&Piece> {
        self.pieces
            .get(self.pieces.partition_point(|piece| piece.end < lsn))
            .filter(|piece| piece.first < lsn)
    }

    /// The epoch of the record before this LSN, if the stretch has it.
    pub fn epoch_before(&self, lsn: Lsn) -> Option<Epoch> {
        self.piece_before(lsn).map(|piece| piece.name.epoch)
    }

    /// Whether it has records that a newer epoch has replaced.
    pub fn has_lost_records(&self) -> bool {
        self.logs.iter().any(|name| self.epoch_before(name.end) != Some(name.epoch))
    }

    /// Where its log begins.
    pub fn first(&self) -> Lsn {
        self.pieces.first().map_or_else(|| self.end(), |piece| piece.first)
    }

    /// Where its log ends.
    pub fn end(&self) -> Lsn {
        let of_index = self.indexes.last().map(|index| index.end);
        self.pieces.last().map(|piece| piece.end).max(of_index).unwrap_or_default()
    }

    /// The first moment that it can restore, ms since 1970.
    pub fn first_ms(&self) -> Option<u64> {
        self.indexes.first().map(|index| index.at_ms)
    }

    /// The first and the last moment of each part that it can restore, ms since 1970. There is one, unless
    /// pieces are missing.
    pub fn spans(&self) -> Vec<(u64, u64)> {
        let runs = self.pieces.chunk_by(|one, next| one.end == next.first);
        let mut runs: Vec<_> = runs
            .map(|run| (run[0].first, run[run.len() - 1].end, run[run.len() - 1].name.newest_ms))
            .collect();
        if runs.last().is_none_or(|(_, end, _)| *end < self.end()) {
            runs.push((self.end(), self.end(), 0));
        }
        let span = |(first, end, newest_ms): (Lsn, Lsn, u64)| {
            let index = self.indexes.iter().find(|index| index.from >= first && index.end <= end)?;
            Some((
                index.at_ms,
                if end == self.end() { self.last_ms() } else { newest_ms.saturating_sub(1).max(index.at_ms) },
            ))
        };
        runs.into_iter().filter_map(span).collect()
    }

    /// The first moment from which on it can restore all, ms since 1970.
    pub fn unbroken_since_ms(&self) -> Option<u64> {
        self.spans().pop().filter(|(_, last_ms)| *last_ms == self.last_ms()).map(|(first_ms, _)| first_ms)
    }

    /// The last moment of which it has everything, ms since 1970.
    pub fn last_ms(&self) -> u64 {
        let of_log = self.pieces.last().map(|piece| piece.name.newest_ms.saturating_sub(1));
        let said = self.complete.as_ref().map(|complete| complete.at_ms);
        of_log.max(said).max(self.first_ms()).unwrap_or_default()
    }

    /// The log from `from` to `end`.
    ///
    /// # Errors
    /// When a part of it is missing.
    pub fn between(&self, from: Lsn, end: Lsn) -> Result<Vec<Piece>> {
        let (mut found, mut at) = (Vec::new(), from);
        let mut rest = self.pieces[self.pieces.partition_point(|piece| piece.end <= from)..].iter();
        while at < end {
            let piece = match rest.next() {
                Some(piece) if piece.first <= at => Piece { first: at, end: piece.end.min(end), ..*piece },
                next => return Err(self.lacks(at, next.map_or(end, |piece| piece.first))),
            };
            found.push(piece);
            at = piece.end;
        }
        Ok(found)
    }

    fn lacks(&self, from: Lsn, end: Lsn) -> ArchiveError {
        damaged(
            &format!("{}/log", self.id.folder()),
            format!("the objects from LSN {from} to {end} are missing"),
        )
    }

    /// Checks that the newest pieces are there.
    ///
    /// # Errors
    /// When the master has said that it has uploaded more.
    pub fn check_end(&self) -> Result<()> {
        let newest = self.pieces.last().map_or(Epoch::ZERO, |piece| piece.name.epoch);
        let said = self.complete.iter().map(|complete| (Lsn(complete.lsn), Epoch(complete.epoch)));
        match said
            .filter(|(lsn, epoch)| *lsn > self.end() && *epoch >= newest && !self.indexes.is_empty())
            .max()
        {
            Some((lsn, _)) => Err(self.lacks(self.end(), lsn)),
            None => Ok(()),
        }
    }

    /// Reads one of its indexes.
    ///
    /// # Errors
    /// When it is damaged, or the storage does not give it.
    pub fn read_index(&self, objects: &dyn Objects, name: IndexName) -> Result<Index> {
        let name = self.id.name(Object::Index(name));
        Index::decode(&name, &objects.read(&name, None)?)
    }

    /// Checks by the listing that the images of an index are there.
    ///
    /// # Errors
    /// The first object that is missing, or has another size.
    pub fn check_images(&self, index: &Index) -> Result<()> {
        match index.objects.iter().find(|object| self.images.get(&object.numbers) != Some(&object.bytes)) {
            Some(object) => Err(damaged(
                &object.name(&self.id),
                format!("it is missing, or has not {} bytes", object.bytes),
            )),
            None => Ok(()),
        }
    }
}
