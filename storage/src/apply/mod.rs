//! Applies mutations to a keyspace. Commands, replay and replicas all change data here, with three
//! exceptions:
//! * the slot applies `SwapDatabases` and `Move`, because they concern two keyspaces;
//! * `Keyspace::detach` removes a value just before a mutation replaces it, so that a running copy of the
//!   slot can keep the value;
//! * a value that is renamed into another slot moves by reference (`slots/moved_values.rs`).
//!
//! Loading a slot snapshot fills a keyspace without mutations. Applying is deterministic: the same mutation
//! on the same contents gives the same contents, whatever their encoding in memory. A mutation that
//! contradicts the state is an error and changes nothing.

#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

/// The result of applying a mutation.
mod outcome;
/// The mutation of extension types.
mod extension;
/// Mutations of JSON documents.
pub(crate) mod json;
/// Mutations of streams.
mod stream;

use crate::keyspace::{Keyspace, expiry_as_logged};
use crate::mutation::{Bin, Expiry, ListEnd, Mutation};
use crate::mutations_of;
use crate::types::entry::HeaderValue;
use crate::types::sorted_set::Added;
use crate::types::value::STRING_MAX;
use crate::types::value_format;
use crate::types::{Hash, List, Set, SortedSet, StringRef, Type};
pub use outcome::{Applied, ApplyError};

/// Changes the collection of the given type at a key. A missing key is created only if `$create` is true.
macro_rules! change {
    ($keys:expr, $key:expr, $type:ident, $create:expr, $what:literal, |$collection:ident| $change:expr) => {
        $keys.change_value($key, $create, |value| match value {
            Some(HeaderValue::$type($collection)) => {
                let applied: Applied = $change;
                Ok((applied, $collection.is_empty()))
            }
            _ => Err(ApplyError::WrongType($what)),
        })
    };
}

/// Applies one mutation.
///
/// # Errors
/// When the mutation contradicts the state. Nothing was changed then, with one exception: a further part of a
/// value ([`Mutation::RestoreMore`]) that cannot be read.
pub fn apply(keys: &mut Keyspace, mutation: &Mutation<'_>) -> Result<Applied, ApplyError> {
    match mutation {
        Mutation::SetString { key, value, expiry } => {
            check_string(value)?;
            keys.put_string(key, StringRef::of(value), *expiry);
            Ok(Applied::ONE)
        }
        Mutation::SetInteger { key, value } => {
            keys.put_string(key, StringRef::Int(*value), Expiry::Keep);
            Ok(Applied::ONE)
        }
        Mutation::SpliceString { key, offset, bytes } => splice(keys, key, *offset, bytes),
        Mutation::Delete { key, .. } => Ok(Applied::one_if(keys.remove(key))),
        Mutation::ExpireAt { key, at_ms } => {
            Ok(Applied::one_if(keys.set_expiry(key, Some(expiry_as_logged(*at_ms)))))
        }
        Mutation::Persist { key } => Ok(Applied::one_if(keys.set_expiry(key, None))),
        Mutation::Rename { from, to } => {
            if keys.rename(from, to) {
                Ok(Applied::ONE)
            } else {
                Err(ApplyError::Missing("Rename"))
            }
        }
        Mutation::Copy { from, to } => {
            let value = keys.peek(from, 0).ok_or(ApplyError::Missing("Copy"))?;
            let expiry = keys.expiry_ms(from).map_or(Expiry::Clear, Expiry::At);
            keys.put_value(to, value_format::copy(value), expiry);
            Ok(Applied::ONE)
        }
        Mutation::Restore { key, value, expiry } => restore(keys, key, value, *expiry),
        Mutation::FlushSlot => {
            let changed = keys.len();
            keys.clear();
            Ok(Applied { changed, added: 0 })
        }
        Mutation::HashSet { key, pairs } => hash_set(keys, key, pairs),
        Mutation::HashDelete { key, fields } | Mutation::FieldsExpired { key, fields } => {
            hash_delete(keys, key, fields)
        }
        Mutation::FieldsExpireAt { key, at_ms, fields } => {
            let expires_at_ms = (*at_ms > 0).then(|| expiry_as_logged(*at_ms));
            let applied = change!(keys, key, Hash, None, "FieldsExpireAt", |hash| {
                let changed = fields.iter().filter(|field| hash.set_expiry(field, expires_at_ms)).count();
                Applied { changed, added: 0 }
            })?;
            Ok(applied.unwrap_or_default())
        }
        mutations_of!(List) => apply_to_list(keys, mutation),
        Mutation::SetAdd { key, members } => set_add(keys, key, members),
        Mutation::SetRemove { key, members } => set_remove(keys, key, members),
        Mutation::SortedSetAdd { key, entries } => sorted_set_add(keys, key, entries),
        Mutation::SortedSetRemove { key, members } => sorted_set_remove(keys, key, members),
        Mutation::SortedSetRemoveRange { key, start, count } => {
            sorted_set_remove_range(keys, key, *start, *count)
        }
        Mutation::RestoreMore { key, value } => {
            let expires_at_ms = keys.expiry_ms(key);
            keys.load(key, value, expires_at_ms, true)?;
            Ok(Applied::ONE)
        }
        mutations_of!(Stream) => stream::apply(keys, mutation),
        mutations_of!(Json) => json::apply(keys, mutation),
        Mutation::Extension { key, type_number, operation } => {
            extension::apply(keys, key, *type_number, operation)
        }
        // The slot applies these mutations itself, because they concern more than the keys of one database.
        Mutation::Database { .. } | Mutation::SwapDatabases { .. } | Mutation::Move { .. } => {
            Ok(Applied::NOTHING)
        }
    }
}

/// As [`apply`], for a mutation that is read from the log. The change also counts as a use of its key, as the
/// command did on the master. Otherwise a replica that becomes master would evict its busiest keys first.
pub(crate) fn apply_logged(keys: &mut Keyspace, mutation: &Mutation<'_>) -> Result<Applied, ApplyError> {
    let applied = apply(keys, mutation)?;
    // A mutation that replaces a whole value records the use itself.
    let is_partial = matches!(
        mutation,
        mutations_of!(Expiry, String, Hash, List, Set, SortedSet, Stream, Json, Extension)
    );
    let is_by_timer =
        matches!(mutation, Mutation::FieldsExpired { .. } | Mutation::IdempotencyExpired { .. });
    if is_partial
        && !is_by_timer
        && let Some(key) = mutation.key()
    {
        keys.touch(key, 0);
    }
    Ok(applied)
}

/// Whether a mutation that replaces a whole value can be applied.
///
/// # Errors
/// The error that [`apply`] would return.
pub(crate) fn check_replacement(keys: &Keyspace, mutation: &Mutation<'_>) -> Result<(), ApplyError> {
    match mutation {
        Mutation::SetString { value, .. } => check_string(value),
        Mutation::Rename { from, .. } | Mutation::Copy { from, .. } | Mutation::Move { key: from, .. } => {
            keys.find(from, 0).map(drop).ok_or(ApplyError::Missing(mutation.name()))
        }
        Mutation::Restore { value, .. } => Ok(value_format::decode(value).map(drop)?),
        Mutation::SetInteger { .. } | Mutation::Delete { .. } => Ok(()),
        mutations_of!(
            Expiry, MoreItems, Databases, String, Hash, List, Set, SortedSet, Stream, Json, Extension
        ) => Ok(()),
    }
}

fn check_string(value: &[u8]) -> Result<(), ApplyError> {
    if value.len() > STRING_MAX { Err(ApplyError::TooLong("SetString")) } else { Ok(()) }
}

fn restore(keys: &mut Keyspace, key: &[u8], value: &[u8], expiry: Expiry) -> Result<Applied, ApplyError> {
    keys.put_value(key, value_format::decode(value)?, expiry);
    Ok(Applied::ONE)
}

fn splice(keys: &mut Keyspace, key: &[u8], offset: u64, bytes: &[u8]) -> Result<Applied, ApplyError> {
    if keys.find(key, 0).is_some_and(|found| found.value_type() != Type::String) {
        return Err(ApplyError::WrongType("SpliceString"));
    }
    let offset = usize::try_from(offset).ok().filter(|offset| *offset <= STRING_MAX);
    let offset = offset.filter(|offset| offset + bytes.len() <= STRING_MAX);
    let offset = offset.ok_or(ApplyError::TooLong("SpliceString"))?;
    keys.splice_string(key, offset, bytes);
    Ok(Applied::ONE)
}

fn hash_set(keys: &mut Keyspace, key: &[u8], pairs: &[(Bin<'_>, Bin<'_>)]) -> Result<Applied, ApplyError> {
    let create = || HeaderValue::Hash(Hash::default());
    let applied = change!(keys, key, Hash, Some(create), "HashSet", |hash| {
        let added = hash.set_all(pairs.iter().map(|(field, value)| (&**field, &**value)));
        Applied { changed: pairs.len(), added }
    })?;
    Ok(applied.unwrap_or_default())
}

fn hash_delete(keys: &mut Keyspace, key: &[u8], fields: &[Bin<'_>]) -> Result<Applied, ApplyError> {
    let applied = change!(keys, key, Hash, None, "HashDelete", |hash| {
        Applied { changed: fields.iter().filter(|field| hash.remove(field)).count(), added: 0 }
    })?;
    Ok(applied.unwrap_or_default())
}

fn apply_to_list(keys: &mut Keyspace, mutation: &Mutation<'_>) -> Result<Applied, ApplyError> {
    const WHAT: &str = "a list mutation";
    let key = mutation.key().expect("list mutations have a key");
    let create =
        matches!(mutation, Mutation::ListPush { .. }).then_some((|| HeaderValue::List(List::default())) as _);
    let applied = keys.change_value(key, create, |value| {
        let Some(HeaderValue::List(list)) = value else { return Err(ApplyError::WrongType(WHAT)) };
        if !fits(mutation, list.len() as u64) {
            return Err(ApplyError::Index(WHAT));
        }
        Ok((change_list(list, mutation), list.is_empty()))
    })?;
    applied.ok_or(ApplyError::Missing(WHAT))
}

/// Whether a list of this length has the elements that the mutation names.
fn fits(mutation: &Mutation<'_>, length: u64) -> bool {
    match mutation {
        Mutation::ListPop { count, .. } => *count <= length,
        Mutation::ListSet { index, .. } => *index < length,
        Mutation::ListInsert { index, .. } => *index <= length,
        Mutation::ListRemove { indexes, .. } => {
            indexes.is_sorted_by(|a, b| a < b) && indexes.last().is_none_or(|&last| last < length)
        }
        Mutation::ListTrim { start, length: kept, .. } => {
            start.checked_add(*kept).is_some_and(|end| end <= length)
        }
        Mutation::ListPush { .. } | Mutation::ListRemoveEqual { .. } => true,
        mutations_of!(
            Replacing, Expiry, TwoKeys, MoreItems, Databases, String, Hash, Set, SortedSet, Stream, Json,
            Extension
        ) => false,
    }
}

fn change_list(list: &mut List, mutation: &Mutation<'_>) -> Applied {
    let changed = match mutation {
        Mutation::ListPush { end, values, .. } => {
            values.iter().for_each(|value| list.push(*end, value));
            return Applied { changed: values.len(), added: values.len() };
        }
        Mutation::ListPop { end, count, .. } => {
            list.pop(*end, *count as usize);
            *count as usize
        }
        Mutation::ListSet { index, value, .. } => {
            list.set(*index as usize, value);
            1
        }
        Mutation::ListInsert { index, value, .. } => {
            list.insert(*index as usize, value);
            return Applied { changed: 1, added: 1 };
        }
        Mutation::ListRemove { indexes, .. } => {
            list.remove(indexes);
            indexes.len()
        }
        Mutation::ListRemoveEqual { end, count, value, .. } => {
            list.remove_equal(*end, *count as usize, value)
        }
        Mutation::ListTrim { start, length, .. } => {
            let tail = list.len() - (*start + *length) as usize;
            list.pop(ListEnd::Right, tail);
            list.pop(ListEnd::Left, *start as usize);
            tail + *start as usize
        }
        mutations_of!(
            Replacing, Expiry, TwoKeys, MoreItems, Databases, String, Hash, Set, SortedSet, Stream, Json,
            Extension
        ) => unreachable!("only list mutations come here"),
    };
    Applied { changed, added: 0 }
}

fn set_add(keys: &mut Keyspace, key: &[u8], members: &[Bin<'_>]) -> Result<Applied, ApplyError> {
    let create = || HeaderValue::Set(Set::default());
    let applied = change!(keys, key, Set, Some(create), "SetAdd", |set| {
        let added = members.iter().filter(|member| set.add(member)).count();
        Applied { changed: added, added }
    })?;
    Ok(applied.unwrap_or_default())
}

fn set_remove(keys: &mut Keyspace, key: &[u8], members: &[Bin<'_>]) -> Result<Applied, ApplyError> {
    let applied = change!(keys, key, Set, None, "SetRemove", |set| {
        Applied { changed: members.iter().filter(|member| set.remove(member)).count(), added: 0 }
    })?;
    Ok(applied.unwrap_or_default())
}

fn sorted_set_add(
    keys: &mut Keyspace,
    key: &[u8],
    entries: &[(f64, Bin<'_>)],
) -> Result<Applied, ApplyError> {
    if entries.iter().any(|(score, _)| score.is_nan()) {
        return Err(ApplyError::Score("SortedSetAdd"));
    }
    let create = || HeaderValue::SortedSet(SortedSet::default());
    let applied = change!(keys, key, SortedSet, Some(create), "SortedSetAdd", |set| {
        let mut applied = Applied::NOTHING;
        set.expect(entries.len());
        for (score, member) in entries {
            match set.add(member, *score) {
                Added::New => applied.added += 1,
                Added::Moved => {}
                Added::Same => continue,
            }
            applied.changed += 1;
        }
        applied
    })?;
    Ok(applied.unwrap_or_default())
}

fn sorted_set_remove(keys: &mut Keyspace, key: &[u8], members: &[Bin<'_>]) -> Result<Applied, ApplyError> {
    let applied = change!(keys, key, SortedSet, None, "SortedSetRemove", |set| {
        Applied { changed: members.iter().filter(|member| set.remove(member)).count(), added: 0 }
    })?;
    Ok(applied.unwrap_or_default())
}

fn sorted_set_remove_range(
    keys: &mut Keyspace,
    key: &[u8],
    start: u64,
    count: u64,
) -> Result<Applied, ApplyError> {
    const WHAT: &str = "SortedSetRemoveRange";
    let applied = change!(keys, key, SortedSet, None, "SortedSetRemoveRange", |set| {
        let end = start.checked_add(count).filter(|end| *end <= set.len() as u64);
        set.remove_range(start as usize..end.ok_or(ApplyError::Index(WHAT))? as usize);
        Applied { changed: count as usize, added: 0 }
    })?;
    applied.ok_or(ApplyError::Missing(WHAT))
}

#[cfg(test)]
mod tests;
