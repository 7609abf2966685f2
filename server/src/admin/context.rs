//! The context and the result of a command about the node or the client.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use holdfast_commands::context::DataContext;
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_protocol::resp::{Protocol, ReplyWriter};

use crate::blocking::Answer;
use crate::client::audit::AuditedCommand;
use crate::client::session::Session;
use crate::node::Node;

/// The handler of a command about the node or the client.
pub type NodeHandler = fn(&mut NodeContext<'_, '_, '_>) -> CommandResult<Next>;

/// What happens after a command about the node or the client.
pub enum Next {
    /// The reply has been written.
    Reply,
    /// The reply comes later. The client's further commands wait for it; other clients do not. The future
    /// returns the encoded reply. It runs to its end even if the client disconnects.
    ReplyLater(Pin<Box<dyn Future<Output = Vec<u8>>>>),
    /// As `ReplyLater`, for a future that changes data. It also returns the LSN for which its reply must
    /// wait. The future of MIGRATE, or of a command that pops, is dropped if the client disconnects.
    AnswerLater(Pin<Box<dyn Future<Output = Answer>>>),
    /// As `ReplyLater`, for a future that only waits. It is dropped if the client disconnects.
    ReplyAfterWait(Pin<Box<dyn Future<Output = Vec<u8>>>>),
    /// A blocking command has found nothing to take, and has written no reply.
    Blocked,
    /// The reply has been written. The connection is closed after it is sent.
    Close,
}

impl Next {
    /// The reply comes later: OK, or the error with which `done` ends.
    pub fn ok_later(protocol: Protocol, done: impl Future<Output = CommandResult> + 'static) -> Self {
        Self::ReplyLater(Box::pin(async move {
            let result = done.await;
            encoded(protocol, |reply| match result {
                Ok(()) => reply.ok(),
                Err(error) => reply.error(&error),
            })
        }))
    }
}

/// Writes the audit line for `command`, whose handler has returned `result`. For a deferred reply it logs the
/// start now, and the outcome when the reply is ready.
///
/// # Errors
/// Passes on the error in `result`.
#[cold]
pub fn log_outcome(command: Box<AuditedCommand>, result: CommandResult<Next>) -> CommandResult<Next> {
    fn later<T: 'static>(
        command: Box<AuditedCommand>,
        reply: Pin<Box<dyn Future<Output = T>>>,
        bytes: fn(&T) -> &[u8],
    ) -> Pin<Box<dyn Future<Output = T>>> {
        command.log_begun();
        Box::pin(async move {
            let reply = reply.await;
            command.log_reply(bytes(&reply));
            reply
        })
    }
    match result {
        Ok(Next::ReplyLater(reply)) => return Ok(Next::ReplyLater(later(command, reply, Vec::as_slice))),
        Ok(Next::ReplyAfterWait(reply)) => {
            return Ok(Next::ReplyAfterWait(later(command, reply, Vec::as_slice)));
        }
        Ok(Next::AnswerLater(reply)) => {
            return Ok(Next::AnswerLater(later(command, reply, |answer| &answer.bytes)));
        }
        Ok(Next::Reply | Next::Blocked | Next::Close) => command.log_done(),
        // The command will be retried, and is logged then.
        Err(CommandError::RunAgain(_)) => {}
        Err(ref error) => command.log_error(&error.to_string()),
    }
    result
}

/// Encodes a reply outside a command's handler, for the future of a [`Next::ReplyLater`].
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
