//! The contexts that commands work with. Data commands get arguments, slots, the time and random numbers, and
//! nothing else, so they can be tested without a server ([`DataContext`]). Commands about the node or the
//! client also get these two ([`NodeContext`]).

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use holdfast_storage::slots::LockedSlots;
use holdfast_storage::types::{List, LiveHash, Set, SortedSet, Stream, StringRef, ValueRef};

use crate::audit::AuditedCommand;
use crate::blocking::Answer;
use crate::command_table::errors::CommandError;
pub use crate::command_table::errors::CommandResult;
use crate::databases::Databases;
use crate::node::Node;
use crate::partitioned_set::{is_directory, is_partitioned};
use crate::resp::{Arguments, Protocol, ReplyWriter};
use crate::session::Session;

/// A data command's handler. When it returns an error, it has changed nothing. The caller removes what it
/// wrote to the reply before it writes the error.
pub type DataHandler = fn(&mut DataContext<'_, '_>) -> CommandResult;

/// The handler of a command about the node or the client.
pub type NodeHandler = fn(&mut NodeContext<'_, '_, '_>) -> CommandResult<Next>;

/// Everything that a data command works with.
pub struct DataContext<'c, 's> {
    /// The request, the command's name first.
    pub arguments: Arguments<'c>,
    /// The slots of the command's keys, locked; `data.now_ms()` is the command's time.
    pub data: &'c mut LockedSlots<'s>,
    /// Receives the reply.
    pub reply: ReplyWriter<'c>,
    /// The only source of random numbers.
    pub rng: &'c mut fastrand::Rng,
    /// The databases that clients may select.
    pub databases: Databases,
}

/// Reads values of a certain type. Only `context.data` is borrowed, so the reply can be written while the
/// value is in use.
pub trait TypedValues {
    /// The string at `key`, if any.
    ///
    /// # Errors
    /// WRONGTYPE when the key holds another type; the same for the other types below.
    /// [`CommandError::Partitioned`] when the members of a sorted set are not in this slot.
    fn string(&self, key: &[u8]) -> CommandResult<Option<StringRef<'_>>>;
    /// The hash at `key`, if any, without the fields that have expired.
    fn hash(&self, key: &[u8]) -> CommandResult<Option<LiveHash<'_>>>;
    /// The list at `key`, if any.
    fn list(&self, key: &[u8]) -> CommandResult<Option<&List>>;
    /// The set at `key`, if any.
    fn set(&self, key: &[u8]) -> CommandResult<Option<&Set>>;
    /// The sorted set at `key`, if any.
    fn sorted_set(&self, key: &[u8]) -> CommandResult<Option<&SortedSet>>;
    /// The stream at `key`, if any.
    fn stream(&self, key: &[u8]) -> CommandResult<Option<&Stream>>;
}

impl TypedValues for LockedSlots<'_> {
    fn string(&self, key: &[u8]) -> CommandResult<Option<StringRef<'_>>> {
        typed(self.get(key), |value| match value {
            ValueRef::String(string) => Some(string),
            _ => None,
        })
    }

    fn hash(&self, key: &[u8]) -> CommandResult<Option<LiveHash<'_>>> {
        let hash = typed(self.get(key), |value| match value {
            ValueRef::Hash(hash) => Some(hash),
            _ => None,
        });
        Ok(hash?.and_then(|hash| hash.at(self.now_ms())))
    }

    fn list(&self, key: &[u8]) -> CommandResult<Option<&List>> {
        typed(self.get(key), |value| match value {
            ValueRef::List(list) => Some(list),
            _ => None,
        })
    }

    fn set(&self, key: &[u8]) -> CommandResult<Option<&Set>> {
        typed(self.get(key), |value| match value {
            ValueRef::Set(set) => Some(set),
            _ => None,
        })
    }

    fn sorted_set(&self, key: &[u8]) -> CommandResult<Option<&SortedSet>> {
        let set = typed(self.get(key), |value| match value {
            ValueRef::SortedSet(set) => Some(set),
            _ => None,
        })?;
        match set {
            // Without this check a command would take the directory for a member.
            Some(set) if is_directory(set) && self.database().is_selectable() => {
                Err(CommandError::Partitioned)
            }
            set => Ok(set),
        }
    }

    fn stream(&self, key: &[u8]) -> CommandResult<Option<&Stream>> {
        typed(self.get(key), |value| match value {
            ValueRef::Stream(stream) => Some(stream),
            _ => None,
        })
    }
}

/// The value, for a command that takes values of any type as a whole: it copies, dumps, sorts or watches
/// them.
///
/// # Errors
/// [`CommandError::Partitioned`]: the value would only be the directory of the members.
pub fn whole(value: Option<ValueRef<'_>>) -> CommandResult<Option<ValueRef<'_>>> {
    if is_partitioned(value) { Err(CommandError::Partitioned) } else { Ok(value) }
}

fn typed<'v, T>(
    value: Option<ValueRef<'v>>,
    pick: impl FnOnce(ValueRef<'v>) -> Option<T>,
) -> CommandResult<Option<T>> {
    match value {
        None => Ok(None),
        Some(value) => pick(value).map(Some).ok_or(CommandError::WrongType),
    }
}

/// What happens after a command about the node or the client.
pub enum Next {
    /// The reply has been written.
    Reply,
    /// The reply comes later. The client's further commands wait for it; other clients do not. The future
    /// returns the encoded reply. It runs to its end even if the client disconnects.
    ReplyLater(Pin<Box<dyn Future<Output = Vec<u8>>>>),
    /// As `ReplyLater`, for a future that changes data. It also returns the LSN for which its reply must
    /// wait. That of MIGRATE, or of a command that pops, is dropped if the client disconnects.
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

/// Writes the audit line of a command whose handler has returned this. If its reply comes later, so does a
/// second line.
///
/// # Errors
/// That of `result`.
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
        // It is run again.
        Err(CommandError::SlotClosed) => {}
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
    /// [`NodeSlotBySlot`](crate::dispatch::Handler::NodeSlotBySlot) handler can visit single slots. In a
    /// transaction it holds all slots for such a handler.
    pub call: &'n mut DataContext<'c, 's>,
    /// This node.
    pub node: &'n Arc<Node>,
    /// The session of the client that sent the command.
    pub session: &'n mut Session,
    /// Whether the command runs as a part of EXEC.
    pub in_transaction: bool,
}
