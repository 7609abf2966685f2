//! The request for log bytes that a node sends to another member of its shard. It describes the asking node's
//! own log.

use holdfast_ids::{Epoch, LogPoint, Lsn, ShardId};
use holdfast_net::wire::log_stream::Message;
use holdfast_storage::store::Store;

use crate::log_span::LogSpan;

/// What a node knows of its own damaged log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogDescription {
    /// The shard that it belongs to.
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
        let LogSpan { history, first_lsn, end } = &self.span;
        Message::AskLog {
            shard: self.shard.0.to_vec(),
            history: history.iter().map(|(epoch, lsn)| (epoch.0, lsn.0)).collect(),
            first_lsn: first_lsn.0,
            end_epoch: end.epoch.0,
            end_lsn: end.lsn.0,
            from: from.0,
        }
    }

    /// Reads a question: what the asking node knows of its log, and the first LSN that it wants.
    pub fn read(question: Message) -> Option<(Self, Lsn)> {
        let Message::AskLog { shard, history, first_lsn, end_epoch, end_lsn, from } = question else {
            return None;
        };
        let span = LogSpan {
            history: history.into_iter().map(|(epoch, lsn)| (Epoch(epoch), Lsn(lsn))).collect(),
            first_lsn: Lsn(first_lsn),
            end: LogPoint { epoch: Epoch(end_epoch), lsn: Lsn(end_lsn) },
        };
        Some((Self { shard: ShardId(shard.try_into().ok()?), span }, Lsn(from)))
    }
}
