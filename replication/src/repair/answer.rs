//! Answers another member that asks for log bytes or a slot snapshot. This node reads the bytes from its
//! files and verifies them. It sends nothing from beyond the point where the two logs diverge.

use holdfast_ids::{Epoch, Lsn, ShardId};
use holdfast_net::wire::log_stream::Message;
use holdfast_storage::log::{ReadError, record_length};
use holdfast_storage::store::{ReplaceSlotSnapshotError, Store};

use super::question::{LogDescription, Wanted};
use crate::log_span::common_point;

/// Approximate size limit of the log bytes in one answer.
const ANSWER_BYTES: usize = 256 << 10;

/// Why this node does not have the wanted bytes.
#[derive(Debug, thiserror::Error)]
pub enum AnswerError {
    /// The message is not a question for log bytes.
    #[error("the message is not a request for log bytes")]
    NotAQuestion,
    /// This node's log belongs to another shard.
    #[error("this node's log belongs to shard {0}")]
    OtherShard(ShardId),
    /// From the LSN `same` on, this node's log has different records than the asking node's log, or has no
    /// records yet.
    #[error(
        "this node's log matches the requester's log only up to LSN {same}, but LSN {from} was requested"
    )]
    Diverged {
        /// The LSN up to which the two logs are the same.
        same: Lsn,
        /// The LSN that was asked for.
        from: Lsn,
    },
    /// The bytes are no longer in this node's log, or are damaged here as well.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// This node's log was truncated while the answer was prepared, so it may not be the same log any more.
    #[error("this node's log was truncated while the answer was being prepared")]
    Truncated,
    /// The slot snapshot cannot be made.
    #[error(transparent)]
    SlotSnapshot(#[from] ReplaceSlotSnapshotError),
}

/// Answers a request from this node's log. `master_epoch` is the epoch at which this node is master of the
/// shard, if it is master and has a lease. May wait for the disk.
///
/// # Errors
/// The reason why this node cannot supply the bytes.
pub fn answer(
    store: &Store,
    master_epoch: Option<Epoch>,
    question: Message<'_>,
) -> Result<Vec<Message<'static>>, AnswerError> {
    let (description, wanted) = LogDescription::read(question).ok_or(AnswerError::NotAQuestion)?;
    let log = store.log();
    let history_version = log.positions().history_version();
    let mine = LogDescription::of(store);
    if mine.shard != description.shard {
        return Err(AnswerError::OtherShard(mine.shard));
    }
    let common = common_point(&mine.span.with_epoch_zero(), &description.span);
    let same = common.unwrap_or(Lsn::ZERO);
    let from = match wanted {
        Wanted::Records(from) => from,
        Wanted::SlotSnapshot(slot) => {
            let chunks = store.past_snapshot(slot, same)?;
            let epoch = mine.span.end.epoch.0;
            if log.positions().history_version() != history_version {
                return Err(AnswerError::Truncated);
            }
            let chunks = chunks.into_iter().map(|bytes| Message::Image { epoch, bytes });
            return Ok(chunks.chain([Message::CopyEnds { epoch }]).collect());
        }
    };
    if from >= same {
        // Only a master of a later epoch may tell the asking node to discard its records, because such a
        // master holds everything that was acknowledged in older epochs. A replica that lacks the records may
        // just be lagging.
        return match master_epoch
            .filter(|epoch| common.is_some() && *epoch > description.span.end.epoch.number())
        {
            Some(epoch) => Ok(vec![Message::OtherHistory { epoch: epoch.0, same: same.0 }]),
            None => Err(AnswerError::Diverged { same, from }),
        };
    }
    let mut bytes = Vec::new();
    if let Err(error) = log.read_records(from, ANSWER_BYTES, &mut bytes) {
        // A master that has deleted these records from its log still has their effect in its data. It also
        // has everything else that the asking node acknowledged, if it is master in a later epoch or if its
        // log reaches at least as far. So the asking node need not wait for the records.
        let has_everything =
            |epoch: &Epoch| *epoch > description.span.end.epoch.number() || same >= description.span.end.lsn;
        return match master_epoch.filter(has_everything) {
            Some(epoch) if matches!(error, ReadError::TooOld { .. }) => {
                Ok(vec![Message::OtherHistory { epoch: epoch.0, same: from.0 }])
            }
            _ => Err(error.into()),
        };
    }
    bytes.truncate(whole_records(&bytes, same.since(from)));
    if log.positions().history_version() != history_version || store.shard_id() != description.shard {
        return Err(AnswerError::Truncated);
    }
    if bytes.is_empty() {
        Err(AnswerError::Diverged { same, from })
    } else {
        Ok(vec![Message::LogBytes { at: from.0, bytes }])
    }
}

/// The number of bytes at the front that are whole records and end within `max_bytes`.
fn whole_records(bytes: &[u8], max_bytes: u64) -> usize {
    let mut at = 0;
    while let Some(length) = record_length(&bytes[at..])
        && length > 0
        && at + length <= bytes.len()
        && (at + length) as u64 <= max_bytes
    {
        at += length;
    }
    at
}
