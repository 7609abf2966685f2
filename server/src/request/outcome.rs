//! What the connection's task does after a request.

use std::future::Future;
use std::pin::Pin;

use holdfast_protocol::command_table::{CommandError, RowNumber};
use holdfast_storage::log::ReplyPoint;

use crate::blocking::{Answer, BlockedRequest};

/// What the connection's task does after a request.
pub enum Outcome {
    /// The reply is in the output.
    Done,
    /// The reply is in the output. The connection is closed once it is sent.
    Close,
    /// The reply comes later. The client's next request runs after it.
    Later(LaterReply),
    /// A blocking command such as BLPOP found no data, so the client is blocked. The client gets its reply
    /// later, or the request is run again.
    Blocked(Box<BlockedRequest>),
    /// The request may not run yet. It is retried when this future completes.
    RetryAfter(Delay),
}

/// A future that completes when a request may be retried.
pub type Delay = Pin<Box<dyn Future<Output = ()>>>;

/// A reply that comes later.
pub struct LaterReply {
    /// Resolves to the encoded reply and the LSN that the reply waits for.
    pub reply: Pin<Box<dyn Future<Output = Answer>>>,
    /// The command's row in the statistics, where an error reply is counted.
    pub row: RowNumber,
    /// Whether the future is dropped when the client disconnects. Otherwise the future runs to completion.
    pub ends_with_client: bool,
    /// Whether the client gets the reply at all (CLIENT REPLY).
    pub is_wanted: bool,
    /// The request has run, and only its reply is held back. So no message may overtake the reply.
    pub is_held: bool,
    /// The connection is closed after the reply.
    pub is_last: bool,
}

impl LaterReply {
    /// Whether the command only waits for replicas (WAIT, WAITAOF), so that it can safely run again.
    pub fn only_waits(&self) -> bool {
        matches!(self.row.spec().name, "wait" | "waitaof")
    }
}

impl Outcome {
    /// A reply that comes later, and whose LSN is known already.
    pub(super) fn later(
        reply: impl Future<Output = Vec<u8>> + 'static,
        row: RowNumber,
        point: ReplyPoint,
        ends_with_client: bool,
    ) -> Self {
        let reply = Box::pin(async move { Answer { bytes: reply.await, point } });
        Self::Later(LaterReply {
            reply,
            row,
            ends_with_client,
            is_wanted: true,
            is_held: false,
            is_last: false,
        })
    }
}

/// Why a request was stopped before it completed.
pub(super) enum Stop {
    /// The client gets this error.
    Refused(CommandError),
    /// A temporary condition prevents the request: this node is becoming master or replica, or is waiting for
    /// the voters, or a slot is moving, or a long script holds the slot. The request has changed nothing, and
    /// is retried shortly, for a limited time (`retry.rs`).
    TryAgain,
    /// Like `TryAgain`, for a script that lets the requests go first that have waited for an earlier script.
    GiveWay,
    /// Like `TryAgain`, but the request is retried when this future completes.
    Wait(Delay),
    /// Like `Wait`, for a request whose cold values a reader thread is fetching.
    Read(Delay),
    /// The request may have run on an earlier master, so the connection is closed without a reply.
    Close,
}

impl From<CommandError> for Stop {
    fn from(error: CommandError) -> Self {
        Self::Refused(error)
    }
}
