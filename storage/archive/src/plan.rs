//! Finds the *cut*, which is the position in a shard's log at which a restore ends, and the index of slot
//! snapshots from which the restore can reach the cut. Within a shard, the restored point in time is exact.
//! Across shards, a restore to a time is exact only up to the clock skew between their masters.

use holdfast_ids::{Epoch, Lsn, ShardId};

use crate::branches::heads;
use crate::catalog::{Catalog, Occurrence};
use crate::contents::{Index, RestorePoint};
use crate::error::{ArchiveError, Result, damaged, if_valid};
use crate::names::{IndexName, Object, TimelineId};
use crate::records::Records;
use crate::timeline::{CLOCKS_DIFFER_MS_MAX, Chunk, DISORDER_MS_MAX, Timeline};

/// A record gets its timestamp before its LSN, so timestamps are slightly out of order. A step back of more
/// than this counts as a clock that went back. A script that runs for longer gets the time at which it ends.
const LOGGING_DELAY_MS_MAX: u64 = 1000;

/// The point in time to restore.
#[derive(Clone, Debug)]
pub enum PointInTime {
    /// Everything in the archive. The shards end at different times.
    Newest,
    /// Each shard up to its first record that is later than this time, ms since 1970.
    Time(u64),
    /// A restore point.
    RestorePoint(RestorePoint),
}

/// Why a point in time cannot be restored.
#[derive(Debug, thiserror::Error)]
pub enum PlanError {
    /// The storage fails, or an object is damaged.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// The archive lacks this point in time for a shard that had slots at that time.
    #[error("the archive does not contain this point in time for the shard {0}")]
    Lacks(ShardId),
    /// The shard's history has forked into these timelines.
    #[error("the shard {} has more than one branch", .0[0].shard)]
    Forked(Vec<TimelineId>),
    /// A clock went back, so the time occurs at both these LSNs of the shard's log.
    #[error(
        "a clock of the shard {0} went back, so this time occurs twice in the shard's log: at LSN {1} and at LSN {2}"
    )]
    TimeCameTwice(ShardId, Lsn, Lsn),
    /// The archive began later.
    #[error("the archive begins after this point in time")]
    TooEarly,
}

/// How one shard is restored.
#[derive(Clone, Debug)]
pub struct Cut {
    /// The timeline.
    pub timeline: TimelineId,
    /// The index of the slot snapshots from which the replay starts.
    pub index: Index,
    /// The log to replay, from the index up to the cut.
    pub log: Vec<Chunk>,
    /// For a restore to a time: the log just after the restored position, as far as the clocks of the shards
    /// may differ.
    pub later_log: Vec<Chunk>,
    /// The LSN at which the replay ends.
    pub lsn: Lsn,
    /// The shard's newest epoch in the archive.
    pub newest_epoch: Epoch,
    /// The time at which the restored log ends, ms since 1970.
    pub at_ms: u64,
    /// The shard no longer had slots at the restored point in time. It contributes only slots that were
    /// migrating away at that time.
    pub is_gone: bool,
    /// Some log after the cut has a timestamp before the point in time to restore, which shows that a
    /// master's clock went back.
    pub clock_went_back: bool,
    /// The shards that are restored, if the operator has left some out.
    pub only_shards: Option<Vec<ShardId>>,
}

/// For each shard, finds the cut: the log position at which a restore to `point_in_time` stops.
///
/// # Errors
/// When a shard that had slots at this point in time cannot be restored to it.
pub fn plan(catalog: &Catalog, point_in_time: &PointInTime) -> Result<Vec<Cut>, PlanError> {
    let mut cuts = Vec::new();
    let shards = catalog.shards();
    let at_ms = match *point_in_time {
        PointInTime::RestorePoint(ref restore_point) => {
            for &(shard, lsn, epoch) in restore_point
                .shards
                .iter()
                .filter(|(shard, ..)| !catalog.is_left_out(&ShardId(*shard).to_string()))
            {
                cuts.push(at_restore_point(catalog, ShardId(shard), Lsn(lsn), Epoch(epoch), restore_point)?);
            }
            return Ok(cuts);
        }
        PointInTime::Time(at_ms) => Some(at_ms),
        PointInTime::Newest => None,
    };
    let mut firsts = shards.keys().flat_map(|shard| catalog.of_shard(*shard)).filter_map(Timeline::first_ms);
    if at_ms.is_some_and(|at_ms| !firsts.any(|first_ms| first_ms <= at_ms)) {
        return Err(PlanError::TooEarly);
    }
    let living = shards.iter().filter(|(_, gone_ms)| gone_ms.is_none());
    let first_end_ms = living
        .filter_map(|(shard, _)| catalog.of_shard(*shard).map(Timeline::last_ms).max())
        .min()
        .unwrap_or_default();
    for (&shard, &gone_ms) in &shards {
        let is_needed = gone_ms.is_none_or(|gone_ms| at_ms.is_some_and(|at_ms| at_ms < gone_ms));
        let timeline = match timeline_at(catalog, shard, at_ms)? {
            Some(timeline)
                if is_needed
                    || timeline.last_ms() + CLOCKS_DIFFER_MS_MAX >= at_ms.unwrap_or(first_end_ms) =>
            {
                timeline
            }
            None if is_needed => return Err(PlanError::Lacks(shard)),
            _ => continue,
        };
        let (lsn, cut_ms) = match at_ms {
            Some(at_ms) => (place_of_time(catalog, timeline, at_ms)?, at_ms),
            None => (timeline.end(), timeline.last_ms()),
        };
        if lsn == timeline.end() {
            timeline.check_end()?;
        }
        let mut cut = cut_at(catalog, timeline, lsn, at_ms.unwrap_or(first_end_ms))?;
        // Other masters may report that the shard has no slots before its own master does.
        cut.at_ms = cut_ms;
        cut.is_gone = gone_ms.is_some_and(|gone_ms| (1..=cut_ms).contains(&gone_ms));
        cut.clock_went_back = at_ms.is_some_and(|at_ms| {
            timeline.chunks.iter().any(|chunk| chunk.first > lsn && chunk.name.newest_ms < at_ms)
        });
        if let Some(at_ms) = at_ms {
            let later = &timeline.chunks[timeline.chunks.partition_point(|chunk| chunk.end <= lsn)..];
            // Include the first chunk that ends beyond the clock skew, because that chunk may begin within
            // the skew.
            let count =
                later.iter().position(|chunk| !chunk.ends_near(at_ms)).map_or(later.len(), |at| at + 1);
            cut.later_log = later[..count].to_vec();
        }
        cuts.push(cut);
    }
    Ok(cuts)
}

/// The shard's timeline that covers `at_ms`; with `None`, the one with its newest state.
fn timeline_at(
    catalog: &Catalog,
    shard: ShardId,
    at_ms: Option<u64>,
) -> Result<Option<&Timeline>, PlanError> {
    // A shard was empty before its first record.
    let has_index = |timeline: &Timeline, at_ms| {
        timeline.indexes.iter().any(|index| index.at_ms <= at_ms || index.end == Lsn::ZERO)
            || timeline.first_ms().is_some_and(|first_ms| first_ms <= at_ms)
    };
    let has_begun = |timeline: &&Timeline| {
        let said_ms =
            timeline.complete.iter().flat_map(|said| [said.displaced_ms, said.first_ms]).flatten().min();
        at_ms
            .is_none_or(|at_ms| has_index(timeline, at_ms) || said_ms.is_some_and(|said_ms| said_ms <= at_ms))
    };
    let Some(head) = only(heads(catalog.of_shard(shard).filter(has_begun)))? else { return Ok(None) };
    match at_ms {
        Some(at_ms) => Ok((has_index(head, at_ms) && at_ms <= head.last_ms()).then_some(head)),
        None if head.complete.is_none() => Err(PlanError::Archive(damaged(
            &head.id.name(Object::Complete),
            "the object is missing, so the end of the log is not known. Name a time with --until; `holdfast wal ls URL` shows the latest available time",
        ))),
        // Do not fall back to an older timeline: it would lack writes that the archive knows of.
        None => Ok((!head.indexes.is_empty()).then_some(head)),
    }
}

fn only(heads: Vec<&Timeline>) -> Result<Option<&Timeline>, PlanError> {
    match heads[..] {
        [] | [_] => Ok(heads.first().copied()),
        _ => Err(PlanError::Forked(heads.iter().map(|head| head.id).collect())),
    }
}

/// A stretch of log whose time has passed the time to restore.
struct LaterStretch {
    /// The time of the stretch's first record.
    first_ms: u64,
    /// The latest time of the stretch's records.
    newest_ms: u64,
}

impl LaterStretch {
    /// Whether a record with this time shows that the clock went back, so that `at_ms` may occur again.
    fn is_ended_by(&self, record_ms: u64, at_ms: u64) -> bool {
        let is_back = record_ms <= at_ms && record_ms.saturating_add(LOGGING_DELAY_MS_MAX) < self.newest_ms;
        // If the clock was far ahead at the first record, that record's true time may be before `at_ms`.
        is_back || record_ms.saturating_add(DISORDER_MS_MAX) < self.first_ms
    }
}

/// Finds the LSNs at which a log's time passes `at_ms`. There are several if a clock went back.
struct TimeSearch {
    at_ms: u64,
    places: Vec<Lsn>,
    /// The stretch that begins at the last entry of `places`, until the time goes back.
    later: Option<LaterStretch>,
}

impl TimeSearch {
    /// All records of a group have the same time, so no place lies inside a group.
    fn read(&mut self, mut records: Records) -> Result<()> {
        while let Some(record) = records.take()? {
            let record_ms = record.header.wall_clock_ms;
            self.later.take_if(|later| later.is_ended_by(record_ms, self.at_ms));
            if self.later.is_none() && record_ms > self.at_ms {
                self.places.push(record.lsn);
                self.later = Some(LaterStretch { first_ms: record_ms, newest_ms: record_ms });
            }
            self.note_time(record_ms);
        }
        Ok(())
    }

    fn note_time(&mut self, record_ms: u64) {
        if let Some(later) = &mut self.later {
            later.newest_ms = later.newest_ms.max(record_ms);
        }
    }
}

/// The LSN at which the log's time passes `at_ms`.
fn place_of_time(catalog: &Catalog, timeline: &Timeline, at_ms: u64) -> Result<Lsn, PlanError> {
    let from = timeline.indexes.first().map_or(Lsn::ZERO, |index| index.end);
    let chunks = timeline.chunks.iter().filter(|chunk| chunk.end > from);
    let mut search = TimeSearch { at_ms, places: Vec::new(), later: None };
    let mut previous: Option<Chunk> = None;
    for chunk in chunks.map(|chunk| Chunk { first: chunk.first.max(from), ..*chunk }) {
        let newest_ms = chunk.name.newest_ms;
        let records = || Records::new(&catalog.objects, timeline.id, &[chunk]);
        match previous.replace(chunk).filter(|_| search.later.is_some()) {
            None if newest_ms > at_ms => search.read(records())?,
            None => {}
            // The last place is in the previous chunk, or this chunk's name shows that a clock went back.
            Some(previous)
                if search.places.last() >= Some(&previous.first) || newest_ms < previous.name.newest_ms =>
            {
                search.read(records())?;
            }
            // A name does not show a step after which the clock caught up within the chunk. This chunk is
            // read only as a precaution, so a garbled one is skipped, just as a missing one is.
            Some(previous) if previous.ends_near(at_ms) => _ = if_valid(search.read(records()))?,
            Some(_) => search.note_time(newest_ms),
        }
    }
    let TimeSearch { mut places, later, .. } = search;
    places.extend(later.is_none_or(|later| timeline.was_ahead(later.first_ms)).then(|| timeline.end()));
    let place = match (places[0], places[places.len() - 1], catalog.occurrence) {
        (first, last, None) if first != last => {
            return Err(PlanError::TimeCameTwice(timeline.id.shard, first, last));
        }
        (_, last, Some(Occurrence::Last)) => last,
        (first, ..) => first,
    };
    // Fail if a chunk is missing before `place`: the true position may have been in it.
    let known = timeline.indexes.iter().rfind(|index| index.at_ms <= at_ms && index.end <= place);
    timeline.between(known.map_or(from, |index| index.end), place)?;
    Ok(place)
}

fn at_restore_point(
    catalog: &Catalog,
    shard: ShardId,
    lsn: Lsn,
    epoch: Epoch,
    restore_point: &RestorePoint,
) -> Result<Cut, PlanError> {
    let has_it = |timeline: &&Timeline| {
        let of_index = || timeline.indexes.iter().find(|index| index.end == lsn).map(|index| index.epoch);
        timeline.epoch_before(lsn).or_else(of_index) == Some(epoch)
            && timeline.indexes.iter().any(|index| index.end <= lsn)
    };
    let timeline = match &restore_point.backup {
        Some(backup) => catalog.timelines.iter().filter(has_it).find(|Timeline { id, .. }| {
            id.is_backup && id.shard == shard && backup.timelines.contains(&(shard.0, id.number))
        }),
        // Prefer timelines that began before the restore point: a later one may have other records at the
        // same LSN.
        None => only(heads(
            catalog.of_shard(shard).filter(has_it).filter(|own| own.id.number <= restore_point.at_ms),
        ))?
        .or_else(|| catalog.of_shard(shard).find(has_it)),
    };
    Ok(cut_at(catalog, timeline.ok_or(PlanError::Lacks(shard))?, lsn, restore_point.at_ms)?)
}

/// Plans a restore that stops at `lsn`, starting from the best index of slot snapshots from which `lsn` can
/// be reached.
///
/// # Errors
/// When objects that it needs are missing or damaged.
pub fn cut_at(catalog: &Catalog, timeline: &Timeline, lsn: Lsn, at_ms: u64) -> Result<Cut> {
    let usable = &timeline.indexes[..timeline.indexes.partition_point(|index| index.end <= lsn)];
    let best = usable
        .iter()
        .rposition(|index| index.at_ms.saturating_add(CLOCKS_DIFFER_MS_MAX) <= at_ms)
        .unwrap_or(0);
    let mut failure = None;
    // If the best index lacks objects, try the newer ones, then the older ones.
    for &name in usable[best..].iter().chain(usable[..best].iter().rev()) {
        match cut_from(catalog, timeline, name, lsn, at_ms) {
            Err(error @ ArchiveError::Damaged { .. }) => failure = failure.or(Some(error)),
            found => return found,
        }
    }
    Err(failure.unwrap_or_else(|| {
        damaged(
            &timeline.id.folder(),
            format!(
                "the timeline has no index before LSN {lsn}, so there are no \
                 slot snapshots to start the restore from"
            ),
        )
    }))
}

/// Plans a restore that starts from the given index of slot snapshots and stops at the given LSN.
pub(crate) fn cut_from(
    catalog: &Catalog,
    timeline: &Timeline,
    name: IndexName,
    lsn: Lsn,
    at_ms: u64,
) -> Result<Cut> {
    let log = timeline.between(name.from, lsn)?;
    let index = timeline.whole_index(&*catalog.objects, name)?;
    timeline.check_overlaps(&*catalog.objects, name.from, lsn)?;
    let newest_epoch = timeline.chunks.last().map_or(name.epoch, |chunk| chunk.name.epoch);
    Ok(Cut {
        timeline: timeline.id,
        index,
        log,
        later_log: Vec::new(),
        lsn,
        newest_epoch,
        at_ms,
        is_gone: false,
        clock_went_back: false,
        only_shards: catalog.only_shards(),
    })
}
