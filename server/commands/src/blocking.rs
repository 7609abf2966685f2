//! Types and helpers that the blocking commands share: BLPOP BRPOP BLMOVE BRPOPLPUSH BLMPOP BZPOPMIN BZPOPMAX
//! BZMPOP XREAD XREADGROUP. Each command itself is implemented with its data type.

use holdfast_protocol::command_table::arguments::float_or;
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_protocol::resp::{Arguments, ReplyWriter};
use holdfast_storage::slots::LockedSlots;
use holdfast_storage::types::ValueRef;

/// A function that tries to serve a blocking command. It takes elements from the command's keys (or only from
/// one key, if that key is given) and replies with them. If no element is available, it returns `false` and
/// writes no reply.
pub type Take =
    fn(&mut LockedSlots<'_>, &mut ReplyWriter<'_>, Arguments<'_>, Option<&[u8]>) -> CommandResult<bool>;

/// See [`BlockingCommand::fix_arguments`].
pub type FixArguments = fn(&LockedSlots<'_>, &mut [Box<[u8]>]);

/// See [`BlockingCommand::ready_at_ms`].
pub type ReadyAt = fn(&LockedSlots<'_>, Arguments<'_>, Option<&[u8]>) -> Option<u64>;

/// A blocking command.
#[derive(Debug)]
pub struct BlockingCommand {
    /// Tries to serve the command without waiting.
    pub take: Take,
    /// The type of value that the command waits for.
    pub awaited: AwaitedValue,
    /// Reads from the arguments how long the command waits, in ms. 0 means no limit, and `None` means that
    /// the command does not wait.
    pub timeout_ms: fn(Arguments<'_>) -> CommandResult<Option<u64>>,
    /// Whether the reply is a single element and not an array.
    pub replies_with_element: bool,
    /// Index of the argument with the key into which the command puts the element.
    pub destination: Option<usize>,
    /// Replaces arguments that depend on the moment at which the wait begins, such as `$` for a stream's last
    /// ID.
    pub fix_arguments: Option<FixArguments>,
    /// Returns the time, in ms since 1970, at which the command's keys (or the given key) will have an
    /// element available even without a write. The client's request is run again at that time.
    pub ready_at_ms: Option<ReadyAt>,
}

/// The type of value that a blocking command waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AwaitedValue {
    /// Lists.
    List,
    /// Sorted sets.
    SortedSet,
    /// Streams.
    Stream,
    /// A consumer group of a stream. The client is also woken when the group no longer exists.
    Group,
}

impl BlockingCommand {
    /// A command that takes from lists, replies with an array, and has the timeout as its last argument.
    pub const fn new(take: Take) -> Self {
        Self {
            take,
            awaited: AwaitedValue::List,
            timeout_ms: |arguments| seconds(arguments[arguments.len() - 1]).map(Some),
            replies_with_element: false,
            destination: None,
            fix_arguments: None,
            ready_at_ms: None,
        }
    }

    /// Writes the reply of a command that has found nothing and does not wait, or no longer waits.
    pub fn write_null(&self, reply: &mut ReplyWriter<'_>) {
        if self.replies_with_element { reply.null() } else { reply.null_array() }
    }

    /// Whether a blocked command should be retried for `value`. Always true for a consumer group, whose
    /// client must also learn that the group is gone.
    pub fn can_take(&self, value: Option<ValueRef<'_>>) -> bool {
        match self.awaited {
            AwaitedValue::List => matches!(value, Some(ValueRef::List(_))),
            AwaitedValue::SortedSet => matches!(value, Some(ValueRef::SortedSet(_))),
            AwaitedValue::Stream => matches!(value, Some(ValueRef::Stream(_))),
            AwaitedValue::Group => true,
        }
    }
}

/// Reads a timeout in seconds. Returns it in milliseconds.
///
/// # Errors
/// Redis's error texts, when the text is not a number, or the number is negative or too large.
pub fn seconds(text: &[u8]) -> CommandResult<u64> {
    let seconds = float_or(text, "ERR timeout is not a float or out of range")?;
    let ms = (seconds * 1000.0).ceil();
    match ms {
        _ if ms >= i64::MAX as f64 => Err(CommandError::Text("ERR timeout is out of range".into())),
        _ if ms < 0.0 => Err(CommandError::Text("ERR timeout is negative".into())),
        _ => Ok(ms as u64),
    }
}

/// The keys that a command must check: all of them, or only those equal to `only`.
pub fn keys_to_check<'a>(
    keys: Arguments<'a>,
    only: Option<&'a [u8]>,
) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    keys.iter().copied().filter(move |key| only.is_none_or(|only| only == *key))
}
