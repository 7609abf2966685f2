//! The context of a data command: arguments, locked slots, the time and random numbers. A command uses
//! nothing else, so it can be tested without a server.

use holdfast_protocol::command_table::errors::CommandError;
pub use holdfast_protocol::command_table::errors::CommandResult;
use holdfast_protocol::resp::{Arguments, ReplyWriter};
use holdfast_storage::slots::LockedSlots;
use holdfast_storage::types::{List, LiveHash, Set, SortedSet, Stream, StringRef, ValueRef};

use crate::databases::Databases;
use crate::partitioned_set::{is_directory, is_partitioned};

/// A data command's handler. When it returns an error, it has changed nothing. The caller then discards the
/// handler's partial reply and writes the error.
pub type DataHandler = fn(&mut DataContext<'_, '_>) -> CommandResult;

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
            // Without this check, a command would mistake the directory of a partitioned sorted set (its
            // index of the parts) for a member.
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

/// Returns `value` unless it is a partitioned sorted set. For commands that use a whole value of any type,
/// such as COPY, DUMP and SORT.
///
/// # Errors
/// [`CommandError::Partitioned`]: the key holds only the set's directory, not its members.
pub fn whole(value: Option<ValueRef<'_>>) -> CommandResult<Option<ValueRef<'_>>> {
    if is_partitioned(value) { Err(CommandError::Partitioned) } else { Ok(value) }
}

fn typed<'v, T>(
    value: Option<ValueRef<'v>>,
    pick: impl FnOnce(ValueRef<'v>) -> Option<T>,
) -> CommandResult<Option<T>> {
    let Some(value) = value else { return Ok(None) };
    // `ok_or` would build the error and drop it again, on every read of a key.
    let Some(picked) = pick(value) else { return Err(CommandError::WrongType) };
    Ok(Some(picked))
}
