//! Finds the place of a moment in each shard's log, the cut, and the index from which it is reached. Within a
//! shard a moment is exact. Between shards a time is as exact as the clocks of their masters agree.

use holdfast_ids::{Epoch, Lsn, ShardId};

use crate::catalog::{Catalog, Occurrence};
use crate::contents::{Index, Mark};
use crate::error::{ArchiveError, Result, damaged};
use crate::names::{IndexName, Object, StretchId};
use crate::records::Records;
use crate::stretch::{CLOCKS_DIFFER_MS_MAX, DISORDER_MS_MAX, Piece, Stretch};
use crate::timeline::heads;

/// What is to be restored.
#[derive(Clone, Debug)]
pub enum Moment {
    /// All that the archive has. Its shards end at different times.
    Newest,
    /// Each shard up to its first record that is later than this time, ms since 1970.
    Time(u64),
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
    /// The shard's history has forked into these stretches.
    #[error("the shard {} has more than one timeline", .0[0].shard)]
    Forked(Vec<StretchId>),
    /// A clock went back, so the time came at both these places of the shard's log.
    #[error(
        "a clock of the shard {0} went back, so this time came twice in its log: at LSN {1} and at LSN {2}"
    )]
    TimeCameTwice(ShardId, Lsn, Lsn),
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
    /// For a time: the log behind the cut that another shard's clock may put before it.
    pub later_log: Vec<Piece>,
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
                cuts.push(at_mark(catalog, ShardId(shard), Lsn(lsn), Epoch(epoch), mark)?);
            }
            return Ok(cuts);
        }
        Moment::Time(at_ms) => Some(at_ms),
        Moment::Newest => None,
    };
    let mut firsts = shards.keys().flat_map(|shard| catalog.of_shard(*shard)).filter_map(Stretch::first_ms);
    if at_ms.is_some_and(|at_ms| !firsts.any(|first_ms| first_ms <= at_ms)) {
        return Err(PlanError::TooEarly);
    }
    let living = shards.iter().filter(|(_, gone_ms)| gone_ms.is_none());
    let first_end_ms = living
        .filter_map(|(shard, _)| catalog.of_shard(*shard).map(Stretch::last_ms).max())
        .min()
        .unwrap_or_default();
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
        let (lsn, cut_ms) = match at_ms {
            Some(at_ms) => (place_of_time(catalog, stretch, at_ms)?, at_ms),
            None => (stretch.end(), stretch.last_ms()),
        };
        if lsn == stretch.end() {
            stretch.check_end()?;
        }
        let mut cut = cut_at(catalog, stretch, lsn, at_ms.unwrap_or(first_end_ms))?;
        // Others may have seen its slots go before it has uploaded that.
        (cut.at_ms, cut.is_gone) = (cut_ms, gone_ms.is_some_and(|gone_ms| (1..=cut_ms).contains(&gone_ms)));
        cut.clock_went_back = at_ms.is_some_and(|at_ms| {
            stretch.pieces.iter().any(|piece| piece.first > lsn && piece.name.newest_ms < at_ms)
        });
        if let Some(at_ms) = at_ms {
            let later = &stretch.pieces[stretch.pieces.partition_point(|piece| piece.end <= lsn)..];
            let is_near = |piece: &Piece| piece.name.newest_ms < at_ms.saturating_add(CLOCKS_DIFFER_MS_MAX);
            // The first piece that ends later may begin in time.
            let count = later.iter().position(|piece| !is_near(piece)).map_or(later.len(), |at| at + 1);
            cut.later_log = later[..count].to_vec();
        }
        cuts.push(cut);
    }
    Ok(cuts)
}

/// The stretch that has this time of the shard, or its newest state.
fn stretch_at(catalog: &Catalog, shard: ShardId, at_ms: Option<u64>) -> Result<Option<&Stretch>, PlanError> {
    // Before its first record a shard was empty.
    let has_index = |stretch: &Stretch, at_ms| {
        stretch.indexes.iter().any(|index| index.at_ms <= at_ms || index.end == Lsn::ZERO)
    };
    let has_begun = |stretch: &&Stretch| {
        let said_ms =
            stretch.complete.iter().flat_map(|said| [said.displaced_ms, said.first_ms]).flatten().min();
        at_ms.is_none_or(|at_ms| has_index(stretch, at_ms) || said_ms.is_some_and(|said_ms| said_ms <= at_ms))
    };
    let Some(head) = only(heads(catalog.of_shard(shard).filter(has_begun)))? else { return Ok(None) };
    match at_ms {
        Some(at_ms) => Ok((has_index(head, at_ms) && at_ms <= head.last_ms()).then_some(head)),
        None if head.complete.is_none() => Err(PlanError::Archive(damaged(
            &head.id.name(Object::Complete),
            "it is missing, so the end of the log is not known. Name a time with --until; `holdfast wal ls URL` shows the last one",
        ))),
        // An older stretch would lack writes that the archive knows of.
        None => Ok((!head.indexes.is_empty()).then_some(head)),
    }
}

fn only(heads: Vec<&Stretch>) -> Result<Option<&Stretch>, PlanError> {
    match heads[..] {
        [] | [_] => Ok(heads.first().copied()),
        _ => Err(PlanError::Forked(heads.iter().map(|head| head.id).collect())),
    }
}

/// Where the first group of records in this piece begins that is later than this time, and its time.
fn first_later(catalog: &Catalog, stretch: &Stretch, piece: Piece, at_ms: u64) -> Result<Option<(Lsn, u64)>> {
    // An object's latest record may be in a part that does not count.
    if piece.name.newest_ms > at_ms {
        let mut records = Records::new(&catalog.objects, stretch.id, &[piece]);
        // All records of a group have the same time.
        while let Some(record) = records.take()? {
            if record.header.wall_clock_ms > at_ms {
                return Ok(Some((record.lsn, record.header.wall_clock_ms)));
            }
        }
    }
    Ok(None)
}

/// Where the log passes this time.
fn place_of_time(catalog: &Catalog, stretch: &Stretch, at_ms: u64) -> Result<Lsn, PlanError> {
    let from = stretch.indexes.first().map_or(Lsn::ZERO, |index| index.end);
    let pieces = stretch.pieces.iter().filter(|piece| piece.end > from);
    // The places where the log gets later than the time, and whether it is later now.
    let (mut places, mut is_later, mut before_ms, mut is_near) = (Vec::new(), false, 0, false);
    // The time of the record at the last place. If the clock goes back behind it, no one knows when it was.
    let mut place_ms = 0;
    for piece in pieces.map(|piece| Piece { first: piece.first.max(from), ..*piece }) {
        let newest_ms = piece.name.newest_ms;
        // Where a clock goes back, a piece ends. The next one may get later again before its own end.
        if is_later && (std::mem::take(&mut is_near) || newest_ms < before_ms) {
            let mut records = Records::new(&catalog.objects, stretch.id, &[piece]);
            let first_ms = records.take()?.map_or(newest_ms, |record| record.header.wall_clock_ms);
            let is_not_before = |ms: u64| first_ms.saturating_add(DISORDER_MS_MAX) >= ms;
            is_later = is_not_before(before_ms) || first_ms > at_ms && is_not_before(place_ms);
        }
        if !is_later && let Some((place, record_ms)) = first_later(catalog, stretch, piece, at_ms)? {
            (is_later, is_near, place_ms) = (true, true, record_ms);
            places.push(place);
        }
        before_ms = newest_ms;
    }
    places.extend((!is_later || stretch.was_ahead(place_ms)).then(|| stretch.end()));
    let place = match (places[0], places[places.len() - 1], catalog.occurrence) {
        (first, last, None) if first != last => {
            return Err(PlanError::TimeCameTwice(stretch.id.shard, first, last));
        }
        (_, last, Some(Occurrence::Last)) => last,
        (first, ..) => first,
    };
    // A piece that is missing may have had the place.
    let known = stretch.indexes.iter().rfind(|index| index.at_ms <= at_ms && index.end <= place);
    stretch.between(known.map_or(from, |index| index.end), place)?;
    Ok(place)
}

fn at_mark(catalog: &Catalog, shard: ShardId, lsn: Lsn, epoch: Epoch, mark: &Mark) -> Result<Cut, PlanError> {
    let has_it = |stretch: &&Stretch| {
        let of_index = || stretch.indexes.iter().find(|index| index.end == lsn).map(|index| index.epoch);
        stretch.epoch_before(lsn).or_else(of_index) == Some(epoch)
            && stretch.indexes.iter().any(|index| index.end <= lsn)
    };
    let stretch = match &mark.backup {
        Some(backup) => catalog.stretches.iter().filter(has_it).find(|Stretch { id, .. }| {
            id.is_backup && id.shard == shard && backup.stretches.contains(&(shard.0, id.number))
        }),
        // A later stretch may have the same LSN in another log.
        None => {
            only(heads(catalog.of_shard(shard).filter(has_it).filter(|own| own.id.number <= mark.at_ms)))?
                .or_else(|| catalog.of_shard(shard).find(has_it))
        }
    };
    Ok(cut_at(catalog, stretch.ok_or(PlanError::Lacks(shard))?, lsn, mark.at_ms)?)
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
    // If objects are missing, a newer index may not need them, or an older one.
    for &name in usable[best..].iter().chain(usable[..best].iter().rev()) {
        match cut_from(catalog, stretch, name, lsn, at_ms) {
            Err(error @ ArchiveError::Damaged { .. }) => failure = failure.or(Some(error)),
            found => return found,
        }
    }
    Err(failure.unwrap_or_else(|| damaged(&stretch.id.folder(), format!("it has no index before LSN {lsn}"))))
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
    let index = stretch.whole_index(&*catalog.objects, name)?;
    stretch.check_overlaps(&*catalog.objects, name.from, lsn)?;
    let newest_epoch = stretch.pieces.last().map_or(name.epoch, |piece| piece.name.epoch);
    Ok(Cut {
        stretch: stretch.id,
        index,
        log,
        later_log: Vec::new(),
        lsn,
        newest_epoch,
        at_ms,
        is_gone: false,
        clock_went_back: false,
    })
}
