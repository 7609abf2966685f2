//! Finds where a new master continues the archive: in a timeline whose log is a prefix of the master's log,
//! or in a new timeline. The master claims that timeline before it uploads anything else. It never replaces
//! any other log.

use std::collections::BTreeSet;

use holdfast_ids::{Epoch, Lsn};
use holdfast_storage::log::{Log, ReadError, is_forgotten, view_checked_record};
use holdfast_storage::platform::clock;

use super::slot_snapshots::has_outdated_snapshots;
use super::step::{CHUNK_WEIGHT_MIN, Ended, MasterState, Role, Step, known_shards, node_error};
use crate::branches::{self, heads};
use crate::contents::{self, Claim, Complete, Index, LogChunk, Tip, epoch_before};
use crate::error::{ArchiveError, Result, if_valid};
use crate::names::{IndexName, Object, TimelineId};
use crate::objects::Objects;
use crate::timeline::{ShardListing, Timeline};
use crate::validity::KnownIndexes;

/// In a cluster, a new master that lacks a timeline's last records still continues that timeline, if those
/// records span at most this time.
const LOST_MS_MAX: u64 = 30_000;

/// How a timeline relates to a node's log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Relation {
    /// The node's log continues the timeline from this LSN on.
    Continues(Lsn),
    /// The timeline seems to be an earlier part of the log, but the records in between are gone.
    Precedes,
    /// The timeline has records that the log lacks.
    Diverges,
}

/// The newest `complete` object among the shard's heads (timelines without a successor). The highest-numbered
/// timeline may have been abandoned.
pub(super) fn newest_complete(timelines: &[Timeline]) -> Option<&Complete> {
    let completes = heads(timelines).into_iter().filter_map(|timeline| timeline.complete.as_ref());
    completes.max_by_key(|complete| complete.at_ms)
}

/// Finds and claims a timeline. `left` is the timeline that this master has just had to leave. Returns `None`
/// if the node is no longer master.
pub(super) fn begin(
    step: &mut Step<'_>,
    role_now: &dyn Fn() -> Role,
    history_version: u64,
    writer: u64,
    left: Option<&MasterState>,
) -> Result<Option<MasterState>> {
    let log = step.store.log();
    let cluster = role_now().cluster;
    let shard = step.store.shard_id();
    let mut timelines = ShardListing::read(step.objects, cluster, shard)?.timelines;
    // Check the role after the listing. If this node is still master then, no timeline in the listing can
    // have been claimed by a later master.
    let role = role_now();
    if !role.is_master || role.cluster != cluster || log.positions().history_version() != history_version {
        return Ok(None);
    }
    if let Some(left) = left
        && let Some(own) = timelines.iter_mut().find(|timeline| timeline.id == left.id)
    {
        own.complete.get_or_insert_with(|| left.complete.clone());
    }
    let is_lone = cluster.0 == shard.0;
    let epoch = if is_lone { 0 } else { log.epoch().0 };
    let mut relations = Vec::new();
    for timeline in &timelines {
        let is_lost = left
            .is_some_and(|left| (left.id, left.ended) == (timeline.id, Some(Ended::Overwritten)))
            || timeline.complete.as_ref().is_some_and(|complete| complete.claim.epoch > epoch);
        relations.push(if is_lost {
            Relation::Diverges
        } else {
            relation(log, step.objects, timeline, is_lone)?
        });
    }
    let relation_to =
        |timeline: &Timeline| relations[timelines.partition_point(|other| other.id < timeline.id)];
    let tops = heads(&timelines);
    if role.slots.is_empty() && tops.iter().any(|head| relation_to(head) == Relation::Diverges) {
        // A master without slots has no lease from the voters, so it may have been replaced without knowing
        // it.
        return Err(ArchiveError::Node(
            "the archive has a newer log of this shard than this node has".into(),
        ));
    }
    let continued = timelines.iter().rev().find_map(|timeline| match relation_to(timeline) {
        Relation::Continues(at) => Some((timeline, at)),
        Relation::Precedes | Relation::Diverges => None,
    });
    let id = continued.map(|(timeline, _)| timeline.id).unwrap_or_else(|| {
        let last = timelines.last().map(|last| last.id.number).max(left.map(|left| left.id.number));
        let after = last.map_or(0, |last| last.saturating_add(1));
        let number = after.max(clock::wall_clock_ms());
        TimelineId { cluster, shard, number, is_backup: step.settings.is_backup }
    });
    let own = continued.and_then(|(timeline, _)| timeline.complete.clone());
    let is_new = own.is_none();
    let mut complete = own.unwrap_or_else(|| inherited(&timelines, id));
    // Record this timeline as the successor of the other heads, unless there is a fork, which the operator
    // must resolve. Exception: if this timeline's `complete` was lost, the operator may already have chosen
    // this timeline.
    let others: Vec<&Timeline> = tops.iter().copied().filter(|head| head.id != id).collect();
    if tops.len() == 1 || is_new && continued.is_some() {
        for head in others.iter().filter(|head| relation_to(head) != Relation::Diverges) {
            branches::note(&mut complete.succeeds, head.tip());
        }
    }
    let noted = timelines.iter().flat_map(|timeline| &timeline.complete).flat_map(|said| &said.succeeds);
    let turn =
        noted.filter(|tip| tip.number == id.number).map(|tip| tip.turn).fold(complete.claim.turn, u64::max);
    complete.claim = Claim { epoch, turn: turn.saturating_add(1), writer };
    if left.is_some_and(|left| matches!(left.ended, Some(Ended::Claimed | Ended::Overwritten))) {
        tracing::error!(
            "another node has written to this shard's archive, probably a node that runs on a copy of a directory; stop that node, or remove its `archive` setting"
        );
        if continued.is_none() {
            complete.displaced_ms = Some(step.progress.complete_ms);
        }
    }
    let safe = log.positions().committed_lsn().min(log.positions().durable_lsn()).max(log.first_lsn());
    let mut master = MasterState {
        id,
        history_version,
        archived: continued.map_or(safe, |(_, at)| at),
        index: None,
        has_outdated_snapshots: false,
        weight: 0,
        round: None,
        open_end: None,
        next_round_ms: 0,
        complete,
        has_news: true,
        setup: None,
        next_setup_ms: 0,
        was_undescribed: is_new && continued.is_some(),
        needs_index: false,
        doubt: None,
        shards: BTreeSet::new(),
        ended: None,
    };
    let restorable_from_ms = match continued {
        Some((timeline, _)) => take_over(step.objects, timeline.clone(), &mut master)?,
        None => None,
    };
    // A new archive needs no slot snapshots if the node still has its log from the first record on.
    let is_empty = timelines.iter().all(|timeline| timeline.objects().next().is_none());
    let first_ms = if is_empty && !id.is_backup { first_record_ms(log)? } else { None };
    if first_ms.is_some() {
        master.archived = Lsn::ZERO;
    } else if let Some(left) = left.filter(|_| continued.is_none())
        && timelines.iter().all(|timeline| timeline.id != left.id)
    {
        // The previous timeline was deleted as a whole. Record where it ended, so that the loss is reported.
        let was = &left.complete;
        let now = &mut master.complete;
        let last_ms = was.first_ms.map_or(0, |_| step.progress.complete_ms);
        let tip = Tip { number: left.id.number, lsn: left.archived.0, turn: was.claim.turn, last_ms };
        was.succeeds.iter().chain([&tip]).for_each(|tip| branches::note(&mut now.succeeds, *tip));
        now.written_off_ms = now.written_off_ms.max(was.written_off_ms);
    }
    if is_new {
        master.complete.lsn = master.archived.0;
        master.complete.epoch = epoch_before(&log.epoch_history(), master.archived).0;
        master.complete.keep_ms = step.settings.keep_ms;
    }
    master.complete.shards = known_shards(&master.complete, &role);
    if !id.is_backup {
        let name = id.name(Object::Complete);
        step.put(&name, contents::encode(&name, &master.complete))?;
    }
    match (continued, first_ms, timelines.last()) {
        (Some(_), ..) => {
            tracing::info!(
                lsn = master.archived.0,
                restorable_from_ms,
                "this master continues the archive from where the earlier uploads ended"
            );
        }
        (None, Some(at_ms), _) => {
            let name = IndexName { end: Lsn::ZERO, from: Lsn::ZERO, epoch: Epoch::ZERO, at_ms };
            let object = id.name(Object::Index(name));
            let index = Index::default();
            step.put(&object, contents::encode(&object, &index))?;
            tracing::info!(
                "starting to archive this shard: the archive begins with this shard's first record"
            );
            master.index = Some((name, index));
            master.complete.first_ms = Some(at_ms);
        }
        (None, None, Some(last)) => tracing::warn!(
            archived_lsn = last.end().0,
            first_lsn = log.first_lsn().0,
            end_lsn = log.end().lsn.0,
            "the archive has a gap: this node has deleted log records that the archive lacks, or runs on an older directory. The \
             archive's existing contents are kept; new points in time can be restored once all slot snapshots are uploaded"
        ),
        (None, None, None) => {}
    }
    step.progress.timeline = Some(id);
    step.progress.archived = Some(master.archived);
    step.progress.restorable_from_ms = restorable_from_ms.or(first_ms);
    Ok(Some(master))
}

/// The fields that the timeline `id` inherits from the shard's other timelines.
fn inherited(timelines: &[Timeline], id: TimelineId) -> Complete {
    let shards = newest_complete(timelines).map(|newest| newest.shards.clone()).unwrap_or_default();
    let mut complete = Complete { shards, ..Complete::default() };
    let tops = heads(timelines);
    for timeline in timelines.iter().filter(|timeline| timeline.id != id) {
        if tops.iter().all(|head| head.id != timeline.id) {
            complete.succeeds.push(timeline.tip());
        }
        if let Some(said) = &timeline.complete {
            complete.written_off_ms = complete.written_off_ms.max(said.written_off_ms);
            complete.garbled.extend(said.garbled.iter().cloned());
            // Keep the end positions of timelines that are gone, so that their loss is still reported.
            for tip in
                said.succeeds.iter().filter(|tip| timelines.iter().all(|own| own.id.number != tip.number))
            {
                branches::note(&mut complete.succeeds, *tip);
            }
        }
    }
    complete
}

/// The time of the log's first record, ms since 1970, or the current time if the log is empty. `None` if the
/// first record has been deleted.
fn first_record_ms(log: &Log) -> Result<Option<u64>> {
    let mut first = Vec::new();
    match log.read_records(Lsn::ZERO, 1, &mut first) {
        Ok(Lsn::ZERO) => Ok((log.first_lsn() == Lsn::ZERO).then(clock::wall_clock_ms)),
        Ok(_) => Ok(Some(view_checked_record(&first, Lsn::ZERO).header.wall_clock_ms)),
        Err(ReadError::TooOld { .. }) => Ok(None),
        Err(error) => Err(node_error(error)),
    }
}

fn relation(log: &Log, objects: &dyn Objects, timeline: &Timeline, is_lone: bool) -> Result<Relation> {
    let history = log.epoch_history();
    let of_index = timeline.indexes.last().map(|index| index.epoch);
    let Some(newest) = timeline.chunks.last().map(|chunk| chunk.name.epoch).max(of_index) else {
        // The timeline is empty: its master stopped before any upload, or everything was deleted.
        return Ok(Relation::Precedes);
    };
    if timeline.end() < log.first_lsn() && is_forgotten(&history, newest, timeline.end()) {
        return Ok(Relation::Precedes);
    }
    let newer = history.iter().find(|(epoch, _)| *epoch > newest);
    let at = newer.map_or(timeline.end(), |(_, start)| timeline.end().min(*start));
    let chunk = timeline.chunk_before(at);
    let of_index = || timeline.indexes.iter().find(|index| index.end == at).map(|index| index.epoch);
    let is_same_epoch =
        chunk.map(|chunk| chunk.name.epoch).or_else(of_index) == Some(epoch_before(&history, at));
    // A node without a cluster must not replace the end of the timeline. Nothing has stopped the node that
    // wrote that end, so that node may still be running.
    let lacks_end = at < timeline.end();
    // If the histories of this log and of the timeline have diverged (a fork), the end of the timeline may
    // hold acknowledged writes.
    let is_fork = history.iter().all(|(own, _)| *own != newest)
        && history.iter().any(|(own, _)| own.number() == newest.number());
    let keeps_end = is_lone || is_fork || chunk.is_none();
    if !is_same_epoch || at > log.positions().written_lsn() || lacks_end && keeps_end {
        return Ok(Relation::Diverges);
    }
    let is_same = if at < log.first_lsn() { Relation::Precedes } else { Relation::Continues(at) };
    // Compare the last record: a restored directory may have reached this LSN again, in the same epoch.
    let (last_lsn, last) = match chunk {
        Some(chunk) => {
            let Some(chunk) = if_valid(LogChunk::read(objects, &timeline.id, &chunk.name))? else {
                return Ok(if lacks_end { Relation::Diverges } else { Relation::Precedes });
            };
            let Some(last) = chunk.records().find(|record| record.end() == at) else {
                return Ok(Relation::Diverges);
            };
            // Continuing here discards the timeline's log after `at`. That is right for the last moments
            // before a failover, but not for days of log that were written since this directory was copied.
            let newest_ms = timeline.chunks.last().map_or(0, |chunk| chunk.name.newest_ms);
            if lacks_end && newest_ms.saturating_sub(last.header.wall_clock_ms) > LOST_MS_MAX {
                return Ok(Relation::Diverges);
            }
            (last.lsn, Some(last.bytes.to_vec()))
        }
        None => (at, None),
    };
    let mut own = Vec::new();
    Ok(match log.read_records(last_lsn, 1, &mut own) {
        Ok(_) if last.is_none_or(|last| own == last) => is_same,
        Err(ReadError::TooOld { .. }) => is_same,
        // The log has a different record at this LSN, or no record begins there.
        Ok(_) | Err(_) => Relation::Diverges,
    })
}

/// Adopts the timeline's newest index, if the archive has its slot snapshots and all log since. Returns the
/// time from which every point in time can be restored, ms since 1970.
fn take_over(objects: &dyn Objects, mut timeline: Timeline, master: &mut MasterState) -> Result<Option<u64>> {
    let archived = master.archived;
    if timeline.indexes.first().is_some_and(|index| index.end > archived) {
        // A failover has lost records that the timeline's first slot snapshots contain.
        master.complete.first_ms = None;
    }
    timeline.forget_named(&master.complete.garbled);
    // Ignore the end that `complete` reports, because any log that is missing before that end is uploaded
    // next.
    timeline.complete = None;
    let Some(&name) = timeline.indexes.iter().rfind(|index| index.end <= archived) else { return Ok(None) };
    let checked = timeline.read_index(objects, name).and_then(|index| {
        timeline.check_slot_snapshots(&index)?;
        Ok((index, timeline.between(name.from, archived)?))
    });
    let (index, chunks) = match checked {
        Err(error @ ArchiveError::Damaged { .. }) => {
            tracing::error!(%error, "points in time that need this object cannot be restored; later points in time will not need the object");
            return Ok(None);
        }
        checked => checked?,
    };
    master.weight = chunks.iter().map(|chunk| chunk.end.since(chunk.first).max(CHUNK_WEIGHT_MIN)).sum();
    master.has_outdated_snapshots = has_outdated_snapshots(&index);
    master.index = Some((name, index));
    master.complete.first_ms = master.complete.first_ms.or(timeline.first_ms());
    Ok(timeline.whole_since_ms(objects, &mut KnownIndexes::new())?.or(Some(name.at_ms)))
}
