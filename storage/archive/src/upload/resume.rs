//! Finds where a new master continues the archive: in a stretch whose log is the beginning of its own, or in
//! a new one. It claims that stretch before it uploads anything else. No other log is ever replaced.

use std::collections::BTreeSet;

use holdfast_ids::{Epoch, Lsn};
use holdfast_storage::log::{Log, ReadError, view_checked_record};
use holdfast_storage::platform::clock;

use super::images::has_outdated_images;
use super::step::{Ended, Leading, PIECE_WEIGHT_MIN, Role, Step, known_shards, node_error};
use crate::contents::{self, Claim, Complete, Index, LogPiece, Tip, epoch_before};
use crate::error::{ArchiveError, Result, if_sound};
use crate::names::{IndexName, Object, StretchId};
use crate::objects::Objects;
use crate::soundness::KnownIndexes;
use crate::stretch::{ShardListing, Stretch};
use crate::timeline::{self, heads};

/// A cluster's new master continues a stretch although it lacks its end, if that is no longer than this.
const LOST_MS_MAX: u64 = 30_000;

/// What a stretch is to a node's log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Relation {
    /// The log continues it from this LSN on.
    Continues(Lsn),
    /// As far as can be told it is the log's past, but what lies between is gone.
    Precedes,
    /// It has records that the log lacks.
    Diverges,
}

/// What was said last about a shard. The stretch with the highest number may have been given up.
pub(super) fn newest_complete(stretches: &[Stretch]) -> Option<&Complete> {
    let completes = heads(stretches).into_iter().filter_map(|stretch| stretch.complete.as_ref());
    completes.max_by_key(|complete| complete.at_ms)
}

/// Finds and claims a stretch. `left` is the one that this master has just had to leave. `None` if it is no
/// master any more.
pub(super) fn begin(
    step: &mut Step<'_>,
    role_now: &dyn Fn() -> Role,
    era: u64,
    writer: u64,
    left: Option<&Leading>,
) -> Result<Option<Leading>> {
    let (log, cluster, shard) = (step.store.log(), role_now().cluster, step.store.shard_id());
    let mut stretches = ShardListing::read(step.objects, cluster, shard)?.stretches;
    // After the listing: a master that still has its lease has no successor whose claim it could have seen.
    let role = role_now();
    if !role.leads || role.cluster != cluster || log.positions().era() != era {
        return Ok(None);
    }
    if let Some(left) = left
        && let Some(own) = stretches.iter_mut().find(|stretch| stretch.id == left.id)
    {
        own.complete.get_or_insert_with(|| left.complete.clone());
    }
    let is_lone = cluster.0 == shard.0;
    let epoch = if is_lone { 0 } else { log.epoch().0 };
    let mut relations = Vec::new();
    for stretch in &stretches {
        let is_lost = left
            .is_some_and(|left| (left.id, left.ended) == (stretch.id, Some(Ended::Overwritten)))
            || stretch.complete.as_ref().is_some_and(|complete| complete.claim.epoch > epoch);
        relations.push(if is_lost {
            Relation::Diverges
        } else {
            relation(log, step.objects, stretch, is_lone)?
        });
    }
    let relation_to = |stretch: &Stretch| relations[stretches.partition_point(|other| other.id < stretch.id)];
    let tops = heads(&stretches);
    if role.slots.is_empty() && tops.iter().any(|head| relation_to(head) == Relation::Diverges) {
        // Without slots it has no lease, and so may have a successor.
        return Err(ArchiveError::Node("the archive has a newer log of this shard than this node".into()));
    }
    let continued = stretches.iter().rev().find_map(|stretch| match relation_to(stretch) {
        Relation::Continues(at) => Some((stretch, at)),
        Relation::Precedes | Relation::Diverges => None,
    });
    let id = continued.map(|(stretch, _)| stretch.id).unwrap_or_else(|| {
        let last = stretches.last().map(|last| last.id.number).max(left.map(|left| left.id.number));
        let after = last.map_or(0, |last| last.saturating_add(1));
        let number = after.max(clock::wall_clock_ms());
        StretchId { cluster, shard, number, is_backup: step.settings.is_backup }
    });
    let own = continued.and_then(|(stretch, _)| stretch.complete.clone());
    let (is_new, mut complete) = (own.is_none(), own.unwrap_or_else(|| inherited(&stretches, id)));
    // Of two heads the operator chooses one. If its own `complete` was lost, it may have chosen before.
    let others: Vec<&Stretch> = tops.iter().copied().filter(|head| head.id != id).collect();
    if tops.len() == 1 || is_new && continued.is_some() {
        for head in others.iter().filter(|head| relation_to(head) != Relation::Diverges) {
            timeline::note(&mut complete.succeeds, head.tip());
        }
    }
    let noted = stretches.iter().flat_map(|stretch| &stretch.complete).flat_map(|said| &said.succeeds);
    let turn =
        noted.filter(|tip| tip.number == id.number).map(|tip| tip.turn).fold(complete.claim.turn, u64::max);
    complete.claim = Claim { epoch, turn: turn.saturating_add(1), writer };
    if left.is_some_and(|left| matches!(left.ended, Some(Ended::Claimed | Ended::Overwritten))) {
        tracing::error!(
            "another node has written to this shard's archive, probably one on a copy of a directory; stop it, or take its `archive` away"
        );
        if continued.is_none() {
            complete.displaced_ms = Some(step.progress.complete_ms);
        }
    }
    let safe = log.positions().committed_lsn().min(log.positions().durable_lsn()).max(log.first_lsn());
    let mut leading = Leading {
        id,
        era,
        archived: continued.map_or(safe, |(_, at)| at),
        index: None,
        has_outdated_images: false,
        weight: 0,
        round: None,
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
        Some((stretch, _)) => take_over(step.objects, stretch.clone(), &mut leading)?,
        None => None,
    };
    // If the whole log is there, it needs no images.
    let is_empty = stretches.iter().all(|stretch| stretch.objects().next().is_none());
    let first_ms = if is_empty && !id.is_backup { first_record_ms(log)? } else { None };
    if first_ms.is_some() {
        leading.archived = Lsn::ZERO;
    } else if let Some(left) = left.filter(|_| continued.is_none())
        && stretches.iter().all(|stretch| stretch.id != left.id)
    {
        // It was deleted as a whole. Only this master can still tell what it had.
        let (was, now) = (&left.complete, &mut leading.complete);
        let last_ms = was.first_ms.map_or(0, |_| step.progress.complete_ms);
        let tip = Tip { number: left.id.number, lsn: left.archived.0, turn: was.claim.turn, last_ms };
        was.succeeds.iter().chain([&tip]).for_each(|tip| timeline::note(&mut now.succeeds, *tip));
        now.given_up_ms = now.given_up_ms.max(was.given_up_ms);
    }
    if is_new {
        leading.complete.lsn = leading.archived.0;
        leading.complete.epoch = epoch_before(&log.epoch_history(), leading.archived).0;
        leading.complete.keep_ms = step.settings.keep_ms;
    }
    leading.complete.shards = known_shards(&leading.complete, &role);
    if !id.is_backup {
        let name = id.name(Object::Complete);
        step.put(&name, contents::encode(&name, &leading.complete))?;
    }
    match (continued, first_ms, stretches.last()) {
        (Some(_), ..) => {
            tracing::info!(lsn = leading.archived.0, restorable_from_ms, "this master continues the archive");
        }
        (None, Some(at_ms), _) => {
            let name = IndexName { end: Lsn::ZERO, from: Lsn::ZERO, epoch: Epoch::ZERO, at_ms };
            let (object, index) = (id.name(Object::Index(name)), Index::default());
            step.put(&object, contents::encode(&object, &index))?;
            tracing::info!("the archive begins with this shard's first record");
            (leading.index, leading.complete.first_ms) = (Some((name, index)), Some(at_ms));
        }
        (None, None, Some(last)) => tracing::warn!(
            archived_lsn = last.end().0,
            first_lsn = log.first_lsn().0,
            end_lsn = log.end().lsn.0,
            "the archive has a gap: this node has released log that the archive lacks, or its directory is an older one. What the archive has stays; new moments can be restored once all slot images are uploaded"
        ),
        (None, None, None) => {}
    }
    (step.progress.stretch, step.progress.archived) = (Some(id), Some(leading.archived));
    step.progress.restorable_from_ms = restorable_from_ms.or(first_ms);
    Ok(Some(leading))
}

/// What the stretch `id` takes over from the shard's other ones.
fn inherited(stretches: &[Stretch], id: StretchId) -> Complete {
    let shards = newest_complete(stretches).map(|newest| newest.shards.clone()).unwrap_or_default();
    let mut complete = Complete { shards, ..Complete::default() };
    let tops = heads(stretches);
    for stretch in stretches.iter().filter(|stretch| stretch.id != id) {
        if tops.iter().all(|head| head.id != stretch.id) {
            complete.succeeds.push(stretch.tip());
        }
        if let Some(said) = &stretch.complete {
            complete.given_up_ms = complete.given_up_ms.max(said.given_up_ms);
            complete.garbled.extend(said.garbled.iter().cloned());
            // The loss of a whole stretch is still to be reported.
            for tip in
                said.succeeds.iter().filter(|tip| stretches.iter().all(|own| own.id.number != tip.number))
            {
                timeline::note(&mut complete.succeeds, *tip);
            }
        }
    }
    complete
}

/// When the log began; `None` if its beginning was released.
fn first_record_ms(log: &Log) -> Result<Option<u64>> {
    let mut first = Vec::new();
    match log.read_records(Lsn::ZERO, 1, &mut first) {
        Ok(Lsn::ZERO) => Ok((log.first_lsn() == Lsn::ZERO).then(clock::wall_clock_ms)),
        Ok(_) => Ok(Some(view_checked_record(&first, Lsn::ZERO).header.wall_clock_ms)),
        Err(ReadError::TooOld { .. }) => Ok(None),
        Err(error) => Err(node_error(error)),
    }
}

fn relation(log: &Log, objects: &dyn Objects, stretch: &Stretch, is_lone: bool) -> Result<Relation> {
    let history = log.epoch_history();
    let of_index = stretch.indexes.last().map(|index| index.epoch);
    let Some(newest) = stretch.pieces.last().map(|piece| piece.name.epoch).max(of_index) else {
        // Its master has ended before it uploaded anything, or all was deleted.
        return Ok(Relation::Precedes);
    };
    let newer = history.iter().find(|(epoch, _)| *epoch > newest);
    let at = newer.map_or(stretch.end(), |(_, start)| stretch.end().min(*start));
    let piece = stretch.piece_before(at);
    let of_index = || stretch.indexes.iter().find(|index| index.end == at).map(|index| index.epoch);
    let is_same_epoch =
        piece.map(|piece| piece.name.epoch).or_else(of_index) == Some(epoch_before(&history, at));
    // No one has deposed a lone node's predecessor, so it may still be running.
    let lacks_end = at < stretch.end();
    if !is_same_epoch || at > log.positions().written_lsn() || lacks_end && (is_lone || piece.is_none()) {
        return Ok(Relation::Diverges);
    }
    let is_same = if at < log.first_lsn() { Relation::Precedes } else { Relation::Continues(at) };
    // A directory from a backup may have grown to this length again, in the same epoch.
    let (last_lsn, last) = match piece {
        Some(piece) => {
            let Some(piece) = if_sound(LogPiece::read(objects, &stretch.id, &piece.name))? else {
                return Ok(if lacks_end { Relation::Diverges } else { Relation::Precedes });
            };
            let Some(last) = piece.records().find(|record| record.end() == at) else {
                return Ok(Relation::Diverges);
            };
            // What lies beyond would not count any more. That is right for the last moments before a
            // failover, but not for the days since a directory was copied.
            let newest_ms = stretch.pieces.last().map_or(0, |piece| piece.name.newest_ms);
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
        // Another record is there, or none begins there.
        Ok(_) | Err(_) => Relation::Diverges,
    })
}

/// Goes on from the stretch's newest index, if it and all log since are there. Returns the first moment from
/// which on nothing is missing.
fn take_over(objects: &dyn Objects, mut stretch: Stretch, leading: &mut Leading) -> Result<Option<u64>> {
    let archived = leading.archived;
    if stretch.indexes.first().is_some_and(|index| index.end > archived) {
        // A failover has lost what its first images have.
        leading.complete.first_ms = None;
    }
    stretch.forget_named(&leading.complete.garbled);
    // What it lacks at its end is uploaded next.
    stretch.complete = None;
    let Some(&name) = stretch.indexes.iter().rfind(|index| index.end <= archived) else { return Ok(None) };
    let checked = stretch.read_index(objects, name).and_then(|index| {
        stretch.check_images(&index)?;
        Ok((index, stretch.between(name.from, archived)?))
    });
    let (index, pieces) = match checked {
        Err(error @ ArchiveError::Damaged { .. }) => {
            tracing::error!(%error, "moments that need this object cannot be restored; later ones will not need it");
            return Ok(None);
        }
        checked => checked?,
    };
    leading.weight = pieces.iter().map(|piece| piece.end.since(piece.first).max(PIECE_WEIGHT_MIN)).sum();
    leading.has_outdated_images = has_outdated_images(&index);
    leading.index = Some((name, index));
    leading.complete.first_ms = leading.complete.first_ms.or(stretch.first_ms());
    Ok(stretch.whole_since_ms(objects, &mut KnownIndexes::new())?.or(Some(name.at_ms)))
}
