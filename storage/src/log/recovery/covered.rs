//! Determines which part of a damaged log is discarded at startup because slot snapshots cover it (row J of
//! [`super::rows`]), and keeps the epochs of the remaining log correct.
//!
//! Two members compare their epochs to find out how far their logs are identical: an epoch that began at the
//! same LSN in both logs is the same epoch. But the record that began an epoch may be lost. If only that
//! record is lost, the epoch began where the damage begins. Otherwise the epoch history gets an impossible
//! start LSN, namely one byte before the epoch's first known record. No other log can match this LSN, which
//! forces a full copy. An epoch that may have ended before the covered LSN is treated in the same way.
//!
//! [`super::rows`]: crate::log::recovery::rows

use std::path::PathBuf;

use holdfast_ids::{Epoch, Lsn, NodeId, ShardId};

use crate::log::format::{EpochHistory, RECORD_HEADER_SIZE, RecordKind, RecordView, SegmentHeader};

/// Size of a record that begins an epoch. Its body is the id of the epoch's master.
pub const EPOCH_START_SIZE: u64 = (RECORD_HEADER_SIZE + size_of::<NodeId>()) as u64;

/// The beginning of a log that is discarded at startup.
#[derive(Debug, Default)]
pub struct Discarded {
    /// What is damaged or missing in the discarded part, and where; `None` when nothing is discarded.
    pub why: Option<String>,
    /// The files of segments that are not needed any more.
    pub segments: Vec<PathBuf>,
    /// The first segment that is still needed is damaged, too. It must be replaced by a new segment that
    /// begins where the slot snapshots end.
    pub is_first_damaged: bool,
}

impl Discarded {
    /// Records why the beginning of the log is discarded. Only the first reason is kept, because any later
    /// damage is discarded together with the first.
    pub(super) fn note(&mut self, why: String) {
        self.why.get_or_insert(why);
    }
}

/// Rebuilds the header of the segment that begins at `first_lsn`, as far as this is possible from the damaged
/// header `block` and the file name.
pub(super) fn header_again(block: &[u8], first_lsn: Lsn, owner: Option<ShardId>) -> SegmentHeader {
    let history = SegmentHeader::history_in(block).unwrap_or_else(|| {
        if first_lsn == Lsn::ZERO { Vec::new() } else { vec![(Epoch::ZERO, Lsn(first_lsn.0 - 1))] }
    });
    SegmentHeader { shard: owner.unwrap_or_default(), first_lsn, history }
}

/// Damage in the part of the log whose data is also contained in slot snapshots.
pub(super) struct Damage {
    /// LSN of the first damaged byte.
    pub begins_at: Lsn,
    /// The epoch history is complete up to `begins_at`.
    pub is_history_whole: bool,
}

/// Updates `history` if `record` shows that an epoch began in records that were lost. `damage` is the damage
/// directly before the record, if any.
pub(super) fn note_lost_epoch(history: &mut EpochHistory, record: &RecordView<'_>, damage: Option<Damage>) {
    if record.header.kind == RecordKind::EpochStart {
        if damage.is_some() {
            doubt_newest_epoch(history, record.lsn);
        }
        return;
    }
    let is_one_record = |damage: &Damage| record.lsn.since(damage.begins_at) == EPOCH_START_SIZE;
    match damage.filter(|damage| damage.is_history_whole && is_one_record(damage)) {
        Some(damage) if newest_epoch(history) < record.header.epoch => {
            history.push((record.header.epoch, damage.begins_at));
        }
        _ => note_epoch_before(history, record.header.epoch, record.lsn),
    }
}

/// Notes that another epoch may have begun in the damage that ends at `lsn`. Otherwise the newest known epoch
/// would seem to last until `lsn`, and another member's log that really stayed in that epoch would wrongly
/// match this one.
pub(super) fn doubt_newest_epoch(history: &mut EpochHistory, lsn: Lsn) {
    if let Some((_, start)) = history.last_mut() {
        *start = Lsn(lsn.0.saturating_sub(1));
    }
}

/// Adds `epoch` to the history if it is newer than all known epochs. It began at an unknown point before
/// `lsn`, so its start is recorded as `lsn - 1`.
pub(super) fn note_epoch_before(history: &mut EpochHistory, epoch: Epoch, lsn: Lsn) {
    if newest_epoch(history) < epoch {
        history.push((epoch, Lsn(lsn.0.saturating_sub(1))));
    }
}

fn newest_epoch(history: &EpochHistory) -> Epoch {
    history.last().map_or(Epoch::ZERO, |&(newest, _)| newest)
}
