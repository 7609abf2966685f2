//! The context and the result of an administrative command, which is a command that acts on the node or on
//! the client's connection instead of on keys.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use holdfast_commands::context::DataContext;
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_protocol::resp::{Protocol, ReplyWriter};
use holdfast_storage::log::ReplyPoint;

use crate::blocking::Answer;
use crate::client::audit::AuditedCommand;
use crate::client::session::Session;
use crate::node::Node;

/// The handler of a command about the node or the client.
pub type NodeHandler = fn(&mut NodeContext<'_, '_, '_>) -> CommandResult<Next>;

/// What the connection does next, after the handler of an administrative command has returned.
pub enum Next {
    /// The reply has been written.
    Reply,
    /// The reply comes later. The client's further commands wait for it; other clients do not.
    Later(Deferred),
    /// A blocking command has found nothing to take, and has written no reply.
    Blocked,
    /// The reply has been written. The connection is closed after it is sent.
    Close,
}

/// The part of a command that continues after its handler has returned.
pub struct Deferred {
    /// Resolves to the command's reply.
    pub reply: Pin<Box<dyn Future<Output = DeferredReply>>>,
    /// Whether the future is dropped if the client disconnects. Most commands keep running, because a client
    /// may send all its commands, close its side, and then read the replies.
    pub ends_with_client: bool,
}

/// The reply of a [`Deferred`] command.
pub struct DeferredReply {
    /// The encoded reply.
    pub bytes: Vec<u8>,
    /// The log position that the reply must wait for, if it depends on data.
    pub point: Option<ReplyPoint>,
}

impl Next {
    /// Defers the reply until the future `reply` returns it in encoded form. The future runs to completion
    /// even if the client disconnects.
    pub fn reply_later(reply: impl Future<Output = Vec<u8>> + 'static) -> Self {
        let reply = Box::pin(async move { DeferredReply { bytes: reply.await, point: None } });
        Self::Later(Deferred { reply, ends_with_client: false })
    }

    /// As [`Self::reply_later`], for a future that only waits. It is dropped if the client disconnects.
    pub fn reply_after_wait(reply: impl Future<Output = Vec<u8>> + 'static) -> Self {
        Self::reply_later(reply).ending_with_client()
    }

    /// As [`Self::reply_later`], for a future that changes data. It also returns the LSN for which its reply
    /// must wait.
    pub fn answer_later(answer: impl Future<Output = Answer> + 'static) -> Self {
        let reply = Box::pin(async move {
            let Answer { bytes, point } = answer.await;
            DeferredReply { bytes, point: Some(point) }
        });
        Self::Later(Deferred { reply, ends_with_client: false })
    }

    /// Sets [`Deferred::ends_with_client`], if the reply comes later.
    pub fn ending_with_client(mut self) -> Self {
        if let Self::Later(deferred) = &mut self {
            deferred.ends_with_client = true;
        }
        self
    }

    /// Defers the reply until `done` completes. The reply is OK, or the error that `done` returns.
    pub fn ok_later(protocol: Protocol, done: impl Future<Output = CommandResult> + 'static) -> Self {
        Self::reply_later(async move {
            let result = done.await;
            encoded(protocol, |reply| match result {
                Ok(()) => reply.ok(),
                Err(error) => reply.error(&error),
            })
        })
    }
}

/// Writes the audit line for `command`, whose handler has returned `result`. For a deferred reply it logs the
/// start now, and the outcome when the reply is ready.
///
/// # Errors
/// Passes on the error in `result`.
#[cold]
pub fn log_outcome(command: Box<AuditedCommand>, result: CommandResult<Next>) -> CommandResult<Next> {
    match result {
        Ok(Next::Later(Deferred { reply, ends_with_client })) => {
            command.log_begun();
            let reply = Box::pin(async move {
                let reply = reply.await;
                command.log_reply(&reply.bytes);
                reply
            });
            return Ok(Next::Later(Deferred { reply, ends_with_client }));
        }
        Ok(Next::Reply | Next::Blocked | Next::Close) => command.log_done(),
        // The command will be retried, and is logged then.
        Err(CommandError::RunAgain(_)) => {}
        Err(ref error) => command.log_error(&error.to_string()),
    }
    result
}

/// Encodes a reply outside a command's handler, for the future of a [`Next::Later`].
pub fn encoded(protocol: Protocol, write: impl FnOnce(&mut ReplyWriter<'_>)) -> Vec<u8> {
    let mut bytes = Vec::new();
    write(&mut ReplyWriter::new(&mut bytes, protocol));
    bytes
}

/// Everything that a command about the node or the client works with.
pub struct NodeContext<'n, 'c, 's> {
    /// The context of a data command. Outside a transaction `data` holds no slots, so that a
    /// [`NodeSlotBySlot`](crate::call::dispatch::Handler::NodeSlotBySlot) handler can visit single slots. In
    /// a transaction it holds all slots for such a handler.
    pub call: &'n mut DataContext<'c, 's>,
    /// This node.
    pub node: &'n Arc<Node>,
    /// The session of the client that sent the command.
    pub session: &'n mut Session,
    /// Whether the command runs as a part of EXEC.
    pub in_transaction: bool,
}
