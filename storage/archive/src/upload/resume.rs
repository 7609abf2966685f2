//! Finds where a new master continues the archive: in a stretch whose log is the beginning of its own, or in
//! a new one. Nothing that the archive has is ever replaced.

use holdfast_ids::{ClusterId, Epoch, Lsn, ShardId};
use holdfast_storage::log::{Log, ReadError, view_checked_record};
use holdfast_storage::platform::clock;
use holdfast_storage::store::Store;

use super::step::{PIECE_WEIGHT_MIN, Settings, node_error};
use crate::contents::{self, Complete, Index, LogPiece, epoch_before};
use crate::error::{ArchiveError, Result};
use crate::names::{self, IndexName, Object, StretchId};
use crate::objects::Objects;
use crate::stretch::{self, Stretch};

/// A stretch is continued although a new master lacks its end, if that end is no longer than this.
const LOST_MS_MAX: u64 = 30_000;

/// Where a master continues.
pub(super) struct Start {
    pub(super) id: StretchId,
    pub(super) archived: Lsn,
    /// The newest index, if it and all log since are there.
    pub(super) index: Option<(IndexName, Index)>,
    pub(super) weight: u64,
    pub(super) restorable_from_ms: Option<u64>,
}

/// Damage counts as absence here, because what is uploaded next mends it.
fn unless_damaged<T>(read: Result<T>) -> Result<Option<T>> {
    match read {
        Err(error @ ArchiveError::Damaged { .. }) => {
            tracing::error!(%error, "moments that need this object cannot be restored; later ones will not need it");
            Ok(None)
        }
        read => read.map(Some),
    }
}

/// What was said last about this shard.
pub(super) fn newest_complete(
    objects: &dyn Objects,
    cluster: ClusterId,
    shard: ShardId,
) -> Result<Option<Complete>> {
    let listed = objects.list(&names::complete_folder(cluster), "")?;
    let mut all: Vec<Complete> = Vec::new();
    for object in
        listed.iter().filter(|object| names::parse(&object.name).is_some_and(|(id, _)| id.shard == shard))
    {
        all.extend(unless_damaged(contents::read(objects, &object.name))?);
    }
    // The stretch with the highest number may have been given up.
    Ok(all.into_iter().max_by_key(|complete| complete.at_ms))
}

pub(super) fn find(
    store: &Store,
    objects: &dyn Objects,
    cluster: ClusterId,
    settings: Settings,
) -> Result<Start> {
    let (log, shard) = (store.log(), store.shard_id());
    let stretches = stretch::of_listing(&objects.list(&format!("{cluster}/{shard}"), "")?);
    for stretch in stretches.iter().rev() {
        if let Some(archived) = parting_point(log, objects, stretch)? {
            let start = continued(objects, stretch, archived)?;
            tracing::info!(
                lsn = archived.0,
                restorable_from_ms = start.restorable_from_ms,
                "this master continues the archive"
            );
            return Ok(start);
        }
    }
    let number =
        stretches.last().map_or(0, |last| last.id.number.saturating_add(1)).max(clock::wall_clock_ms());
    let id = StretchId { cluster, shard, number };
    if stretches.is_empty()
        && !settings.is_backup
        && let Some(at_ms) = first_record_ms(log)?
    {
        // The whole log is there, so it needs no images.
        let name = IndexName { end: Lsn::ZERO, from: Lsn::ZERO, epoch: Epoch::ZERO, at_ms };
        let (object, index) = (id.name(Object::Index(name)), Index::default());
        objects.put(&object, contents::encode(&object, &index))?;
        tracing::info!("the archive begins with this shard's first record");
        return Ok(Start {
            id,
            archived: Lsn::ZERO,
            index: Some((name, index)),
            weight: 0,
            restorable_from_ms: Some(at_ms),
        });
    }
    if let Some(last) = stretches.last() {
        tracing::warn!(
            archived_lsn = last.end().0,
            first_lsn = log.first_lsn().0,
            end_lsn = log.end().lsn.0,
            "the archive has a gap: this node has released log that the archive lacks, or its directory is an older one. What the archive has stays; new moments can be restored once all slot images are uploaded"
        );
    }
    let archived = log.positions().committed_lsn().min(log.positions().durable_lsn()).max(log.first_lsn());
    Ok(Start { id, archived, index: None, weight: 0, restorable_from_ms: None })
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

/// The LSN from which on this log continues the stretch, if it does.
fn parting_point(log: &Log, objects: &dyn Objects, stretch: &Stretch) -> Result<Option<Lsn>> {
    let of_index = stretch.indexes.last().map(|index| index.epoch);
    let Some(newest) = stretch.pieces.last().map(|piece| piece.name.epoch).or(of_index) else {
        return Ok(None);
    };
    let history = log.epoch_history();
    let newer = history.iter().find(|(epoch, _)| *epoch > newest);
    let at = newer.map_or(stretch.end(), |(_, start)| stretch.end().min(*start));
    let piece = stretch.piece_before(at);
    let of_index = || stretch.indexes.iter().find(|index| index.end == at).map(|index| index.epoch);
    let is_same_epoch =
        piece.map(|piece| piece.name.epoch).or_else(of_index) == Some(epoch_before(&history, at));
    if !is_same_epoch || !(log.first_lsn()..=log.positions().written_lsn()).contains(&at) {
        return Ok(None);
    }
    // A directory from a backup may have grown to this length again, in the same epoch.
    let Some(piece) = piece else { return Ok((at == stretch.end()).then_some(at)) };
    let packed = objects.read(&stretch.id.name(Object::Log(piece.name)), None);
    let Some(piece) =
        unless_damaged(packed.and_then(|packed| LogPiece::decode(&stretch.id, &piece.name, &packed)))?
    else {
        return Ok(None);
    };
    let Some(last) = piece.records().find(|record| record.end() == at) else { return Ok(None) };
    // What lies beyond would not count any more. That is right for the last moments before a failover, but
    // not for the days since a directory was copied.
    let newest_ms = stretch.pieces.last().map_or(0, |piece| piece.name.newest_ms);
    if at < stretch.end() && newest_ms.saturating_sub(last.header.wall_clock_ms) > LOST_MS_MAX {
        return Ok(None);
    }
    let mut own = Vec::new();
    Ok(match log.read_records(last.lsn, 1, &mut own) {
        Ok(_) => (own == last.bytes).then_some(at),
        Err(ReadError::TooOld { .. }) => Some(at),
        // No record begins there.
        Err(_) => None,
    })
}

fn continued(objects: &dyn Objects, stretch: &Stretch, archived: Lsn) -> Result<Start> {
    let mut start = Start { id: stretch.id, archived, index: None, weight: 0, restorable_from_ms: None };
    let Some(&name) = stretch.indexes.iter().rfind(|index| index.end <= archived) else { return Ok(start) };
    let checked = stretch.read_index(objects, name).and_then(|index| {
        stretch.check_images(&index)?;
        Ok((index, stretch.between(name.from, archived)?))
    });
    if let Some((index, pieces)) = unless_damaged(checked)? {
        start.weight = pieces.iter().map(|piece| piece.end.since(piece.first).max(PIECE_WEIGHT_MIN)).sum();
        start.index = Some((name, index));
        start.restorable_from_ms = stretch.unbroken_since_ms();
    }
    Ok(start)
}
