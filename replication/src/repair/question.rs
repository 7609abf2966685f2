//! The request for log bytes or a slot snapshot that a node sends to another member of its shard. The request
//! describes the asking node's own log.

use holdfast_ids::{Epoch, LogPoint, Lsn, ShardId, SlotId};
use holdfast_net::wire::log_stream::Message;
use holdfast_storage::store::Store;

use crate::log_span::LogSpan;

/// What a node asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wanted {
    /// The records from this LSN on.
    Records(Lsn),
    /// A snapshot of this slot.
    SlotSnapshot(SlotId),
}

/// What a node knows of its own damaged log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogDescription {
    /// The shard that the log belongs to.
    pub shard: ShardId,
    /// The log's epochs, first LSN and end.
    pub span: LogSpan,
}

impl LogDescription {
    /// Describes the log of this node.
    pub fn of(store: &Store) -> Self {
        Self { shard: store.shard_id(), span: LogSpan::of(store.log()) }
    }

    /// The request for the records that start at `from`.
    pub fn question(&self, from: Lsn) -> Message<'static> {
        self.ask_for(Wanted::Records(from))
    }

    /// Builds the message that requests `wanted` from another member.
    pub fn ask_for(&self, wanted: Wanted) -> Message<'static> {
        let LogSpan { history, first_lsn, end } = &self.span;
        let history = history.iter().map(|(epoch, lsn)| (epoch.0, lsn.0)).collect();
        let shard = self.shard.0.to_vec();
        let first_lsn = first_lsn.0;
        let end_epoch = end.epoch.0;
        let end_lsn = end.lsn.0;
        match wanted {
            Wanted::Records(Lsn(from)) => {
                Message::AskLog { shard, history, first_lsn, end_epoch, end_lsn, from }
            }
            Wanted::SlotSnapshot(slot) => {
                Message::AskImage { shard, history, first_lsn, end_epoch, end_lsn, slot: slot.number() }
            }
        }
    }

    /// Reads a question: what the asking node knows of its log, and what it wants.
    pub fn read(question: Message) -> Option<(Self, Wanted)> {
        let wanted = match question {
            Message::AskLog { from, .. } => Wanted::Records(Lsn(from)),
            Message::AskImage { slot, .. } => Wanted::SlotSnapshot(SlotId::new(slot)?),
            _ => return None,
        };
        let (Message::AskLog { shard, history, first_lsn, end_epoch, end_lsn, .. }
        | Message::AskImage { shard, history, first_lsn, end_epoch, end_lsn, .. }) = question
        else {
            return None;
        };
        let span = LogSpan {
            history: history.into_iter().map(|(epoch, lsn)| (Epoch(epoch), Lsn(lsn))).collect(),
            first_lsn: Lsn(first_lsn),
            end: LogPoint { epoch: Epoch(end_epoch), lsn: Lsn(end_lsn) },
        };
        Some((Self { shard: ShardId(shard.try_into().ok()?), span }, wanted))
    }
}
