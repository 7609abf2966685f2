//! What the connection's task does after a request.

use std::future::Future;
use std::pin::Pin;

use holdfast_ids::Lsn;

use crate::blocked_client::Answer;
use crate::command_table::RowNumber;
use crate::platform;
use crate::serve_blocked::BlockedRequest;

/// What the connection's task does after a request.
pub enum Outcome {
    /// The reply is in the output.
    Done,
    /// The reply is in the output. The connection is closed once it is sent.
    Close,
    /// The reply comes later. The client's next request runs after it.
    Later(LaterReply),
    /// The command found nothing to take (BLPOP …), so the client is blocked. It gets its reply later, or the
    /// request is run again.
    Blocked(Box<BlockedRequest>),
    /// The request may not run yet. It is tried again when this future ends.
    RetryAfter(Delay),
}

/// Ends when a request may be tried again.
pub type Delay = Pin<Box<dyn Future<Output = ()>>>;

/// A reply that comes later.
pub struct LaterReply {
    /// Ends with the encoded reply, and with the LSN that the reply waits for.
    pub reply: Pin<Box<dyn Future<Output = Answer>>>,
    /// The command, whose statistics count an error.
    pub row: RowNumber,
    /// `true`: the future is dropped when the client disconnects. `false`: it runs to its end even then.
    pub ends_with_client: bool,
    /// Whether the client gets the reply at all (CLIENT REPLY).
    pub is_wanted: bool,
}

impl Outcome {
    /// A reply that comes later, and whose LSN is known already.
    pub(super) fn later(
        reply: impl Future<Output = Vec<u8>> + 'static,
        row: RowNumber,
        (lsn, truncations): (Lsn, u64),
        ends_with_client: bool,
    ) -> Self {
        let reply = Box::pin(async move { Answer { bytes: reply.await, lsn, truncations } });
        Self::Later(LaterReply { reply, row, ends_with_client, is_wanted: true })
    }

    /// The request is tried again after 2 ms, because this node is becoming master or replica, or hands its
    /// slots over. That goes on until the route says which.
    pub(super) fn retry_soon() -> Self {
        Self::RetryAfter(short_delay())
    }
}

/// Ends after 2 ms.
pub(super) fn short_delay() -> Delay {
    const DELAY_MS: u64 = 2;
    Box::pin(platform::sleep_ms(DELAY_MS))
}
