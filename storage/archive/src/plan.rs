//! Finds the place of a moment in each shard's log, the cut, and the index from which it is reached. Within a
//! shard a moment is exact. Between shards a time is as exact as the clocks of their masters agree.

use holdfast_ids::{Epoch, Lsn, ShardId};
use holdfast_storage::log::{MORE_FOLLOWS, RecordKind, RecordView};
use holdfast_storage::mutation::{Mutation, decode_body};
use holdfast_storage::writers::WriterNumber;

use crate::catalog::Catalog;
use crate::contents::{Index, Mark};
use crate::error::{ArchiveError, Result};
use crate::names::{IndexName, StretchId};
use crate::records::Records;
use crate::stretch::{CLOCKS_DIFFER_MS_MAX, Piece, Stretch};

/// The shards of one FLUSHALL are flushed within this time.
pub const FLUSH_LASTS_MS_MAX: u64 = 60_000;

/// What is to be restored.
#[derive(Clone, Debug)]
pub enum Moment {
    /// All that the archive has. Its shards end at different times.
    Newest,
    /// Each shard up to its first record that is later than this time, ms since 1970.
    Time(u64),
    /// The same, but a shard that is flushed within [`FLUSH_LASTS_MS_MAX`] goes on up to the flush.
    BeforeFlush(u64),
    /// A mark.
    Mark(Mark),
}

/// Why a moment cannot be restored.
#[derive(Debug, thiserror::Error)]
pub enum PlanError {
    /// The storage fails, or an object is damaged.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// The archive does not have this moment of a shard that had slots then.
    #[error("the archive does not have this moment of the shard {0}")]
    Lacks(ShardId),
    /// Two nodes have uploaded different logs of one shard at the same time.
    #[error(
        "two nodes have uploaded different logs of one shard, perhaps one from a copy of the other's directory"
    )]
    TwoLogs(StretchId, StretchId),
    /// No shard was flushed then.
    #[error("no FLUSHALL or FLUSHDB follows within a minute")]
    NoFlush,
    /// The archive began later.
    #[error("the archive begins after this moment")]
    TooEarly,
}

/// How one shard is restored.
#[derive(Clone, Debug)]
pub struct Cut {
    /// The stretch.
    pub stretch: StretchId,
    /// The images to begin with.
    pub index: Index,
    /// The log from there to the cut.
    pub log: Vec<Piece>,
    /// The cut.
    pub lsn: Lsn,
    /// The shard's newest epoch in the archive.
    pub newest_epoch: Epoch,
    /// The time of the cut, ms since 1970.
    pub at_ms: u64,
    /// The shard had no slots any more. Only those count that were just leaving it.
    pub is_gone: bool,
    /// Log behind the cut is not later than the moment, so a master's clock went back.
    pub clock_went_back: bool,
}

/// Finds the cuts.
///
/// # Errors
/// When a shard that had slots at this moment cannot be restored to it.
pub fn plan(catalog: &Catalog, moment: &Moment) -> Result<Vec<Cut>, PlanError> {
    let (mut cuts, shards) = (Vec::new(), catalog.shards());
    let at_ms = match *moment {
        Moment::Mark(ref mark) => {
            for &(shard, lsn, epoch) in
                mark.shards.iter().filter(|(shard, ..)| !catalog.is_left_out(&ShardId(*shard).to_string()))
            {
                cuts.push(at_mark(catalog, ShardId(shard), Lsn(lsn), Epoch(epoch), mark.at_ms)?);
            }
            return Ok(cuts);
        }
        Moment::Time(at_ms) | Moment::BeforeFlush(at_ms) => Some(at_ms),
        Moment::Newest => None,
    };
    if !catalog
        .stretches
        .iter()
        .filter_map(Stretch::first_ms)
        .any(|first_ms| at_ms.is_none_or(|at_ms| first_ms <= at_ms))
    {
        return Err(PlanError::TooEarly);
    }
    let living = shards.iter().filter(|(_, gone_ms)| gone_ms.is_none());
    let first_end_ms = living
        .filter_map(|(shard, _)| catalog.of_shard(*shard).map(Stretch::last_ms).max())
        .min()
        .unwrap_or_default();
    let mut has_flush = false;
    for (&shard, &gone_ms) in &shards {
        let is_needed = gone_ms.is_none_or(|gone_ms| at_ms.is_some_and(|at_ms| at_ms < gone_ms));
        let stretch = match stretch_at(catalog, shard, at_ms)? {
            Some(stretch)
                if is_needed || stretch.last_ms() + CLOCKS_DIFFER_MS_MAX >= at_ms.unwrap_or(first_end_ms) =>
            {
                stretch
            }
            None if is_needed => return Err(PlanError::Lacks(shard)),
            _ => continue,
        };
        let (mut lsn, mut cut_ms) = match at_ms {
            Some(at_ms) => (place_of_time(catalog, stretch, at_ms)?, at_ms),
            None => (stretch.end(), stretch.last_ms()),
        };
        if lsn == stretch.end() {
            stretch.check_end()?;
        }
        if let Moment::BeforeFlush(_) = moment
            && let Some(flush) = first_flush(catalog, stretch, lsn, cut_ms)?
        {
            ((lsn, cut_ms), has_flush) = (flush, true);
        }
        let mut cut = cut_at(catalog, stretch, lsn, at_ms.unwrap_or(first_end_ms))?;
        // Others may have seen its slots go before it has uploaded that.
        (cut.at_ms, cut.is_gone) = (cut_ms, gone_ms.is_some_and(|gone_ms| (1..=cut_ms).contains(&gone_ms)));
        cut.clock_went_back = at_ms.is_some_and(|at_ms| {
            stretch.pieces.iter().any(|piece| piece.first > lsn && piece.name.newest_ms < at_ms)
        });
        cuts.push(cut);
    }
    if matches!(moment, Moment::BeforeFlush(_)) && !has_flush { Err(PlanError::NoFlush) } else { Ok(cuts) }
}

/// The stretch that has this time of the shard, or its newest state.
fn stretch_at(catalog: &Catalog, shard: ShardId, at_ms: Option<u64>) -> Result<Option<&Stretch>, PlanError> {
    let has_it = |stretch: &&Stretch| {
        // Before its first record a shard was empty.
        let has_begun =
            |at_ms| stretch.indexes.iter().any(|index| index.at_ms <= at_ms || index.end == Lsn::ZERO);
        !stretch.indexes.is_empty()
            && at_ms.is_none_or(|at_ms| has_begun(at_ms) && at_ms <= stretch.last_ms())
    };
    let mut found = catalog.of_shard(shard).filter(has_it).rev();
    let Some(newest) = found.next() else { return Ok(None) };
    match found.find(|older| older.last_ms() > newest.id.number.saturating_add(CLOCKS_DIFFER_MS_MAX)) {
        Some(older) => Err(PlanError::TwoLogs(older.id, newest.id)),
        None => Ok(Some(newest)),
    }
}

/// Where the first group of records begins that is later than this time.
fn place_of_time(catalog: &Catalog, stretch: &Stretch, at_ms: u64) -> Result<Lsn> {
    let from =
        stretch.indexes.iter().rfind(|index| index.at_ms <= at_ms).map_or(Lsn::ZERO, |index| index.end);
    // An object's latest record may be in a part that does not count.
    for piece in stretch.pieces.iter().filter(|piece| piece.end > from && piece.name.newest_ms > at_ms) {
        let mut records =
            Records::new(&catalog.objects, stretch.id, &[Piece { first: piece.first.max(from), ..*piece }]);
        // All records of a group have the same time.
        while let Some(record) = records.take()? {
            if record.header.wall_clock_ms > at_ms {
                // A piece that is missing may have had the place.
                return stretch.between(from, record.lsn).map(|_| record.lsn);
            }
        }
    }
    stretch.between(from, stretch.end()).map(|_| stretch.end())
}

/// Whether a client's FLUSHALL or FLUSHDB has made this record.
pub fn is_flush(record: &RecordView<'_>) -> bool {
    let mut has_flush = false;
    record.header.kind == RecordKind::Mutations
        && !WriterNumber::of(&record.header).is_move()
        && decode_body(record.body, |mutation| has_flush |= mutation == Mutation::FlushSlot).is_ok()
        && has_flush
}

/// Where the first group with a flush begins, and its time.
fn first_flush(catalog: &Catalog, stretch: &Stretch, from: Lsn, at_ms: u64) -> Result<Option<(Lsn, u64)>> {
    let last_ms = at_ms + FLUSH_LASTS_MS_MAX;
    let last = stretch.pieces.iter().find(|piece| piece.end > from && piece.name.newest_ms > last_ms);
    let pieces = stretch.between(from, last.map_or(stretch.end(), |piece| piece.end))?;
    let (mut records, mut group) = (Records::new(&catalog.objects, stretch.id, &pieces), from);
    while let Some(record) = records.take()?.filter(|record| record.header.wall_clock_ms <= last_ms) {
        if is_flush(&record) {
            return Ok(Some((group, record.header.wall_clock_ms)));
        }
        if record.header.flags & MORE_FOLLOWS == 0 {
            group = record.end();
        }
    }
    Ok(None)
}

fn at_mark(catalog: &Catalog, shard: ShardId, lsn: Lsn, epoch: Epoch, at_ms: u64) -> Result<Cut, PlanError> {
    let has_it = |stretch: &&Stretch| {
        let of_index = || stretch.indexes.iter().find(|index| index.end == lsn).map(|index| index.epoch);
        stretch.epoch_before(lsn).or_else(of_index) == Some(epoch)
            && stretch.indexes.iter().any(|index| index.end <= lsn)
    };
    // A later stretch may have the same LSN in another log.
    let began_before = catalog.of_shard(shard).filter(has_it).rfind(|stretch| stretch.id.number <= at_ms);
    let stretch =
        began_before.or_else(|| catalog.of_shard(shard).find(has_it)).ok_or(PlanError::Lacks(shard))?;
    Ok(cut_at(catalog, stretch, lsn, at_ms)?)
}

/// The cut at this LSN, from the best index that reaches it.
///
/// # Errors
/// When objects that it needs are missing or damaged.
pub fn cut_at(catalog: &Catalog, stretch: &Stretch, lsn: Lsn, at_ms: u64) -> Result<Cut> {
    let usable = &stretch.indexes[..stretch.indexes.partition_point(|index| index.end <= lsn)];
    let best = usable
        .iter()
        .rposition(|index| index.at_ms.saturating_add(CLOCKS_DIFFER_MS_MAX) <= at_ms)
        .unwrap_or(0);
    let mut failure = None;
    // If objects are missing, a newer index may not need them, or the one before.
    for &name in usable[best..].iter().chain(best.checked_sub(1).map(|before| &usable[before])) {
        match cut_from(catalog, stretch, name, lsn, at_ms) {
            Err(error @ ArchiveError::Damaged { .. }) => failure = failure.or(Some(error)),
            found => return found,
        }
    }
    Err(failure.unwrap_or_else(|| {
        crate::error::damaged(&stretch.id.folder(), format!("it has no index before LSN {lsn}"))
    }))
}

/// The cut at this LSN, from this index.
pub(crate) fn cut_from(
    catalog: &Catalog,
    stretch: &Stretch,
    name: IndexName,
    lsn: Lsn,
    at_ms: u64,
) -> Result<Cut> {
    let log = stretch.between(name.from, lsn)?;
    let index = stretch.read_index(&*catalog.objects, name)?;
    stretch.check_images(&index)?;
    let newest_epoch = stretch.pieces.last().map_or(name.epoch, |piece| piece.name.epoch);
    Ok(Cut {
        stretch: stretch.id,
        index,
        log,
        lsn,
        newest_epoch,
        at_ms,
        is_gone: false,
        clock_went_back: false,
    })
}
