//! Commands that combine several sets: SINTER SUNION SDIFF, their STORE forms, SINTERCARD.

use foldhash::{HashSet, HashSetExt};
use holdfast_protocol::command_table::arguments::{at_least, is};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::mutation::{Bin, Mutation, SmallList};
use holdfast_storage::slots::LockedSlots;
use holdfast_storage::types::Set;

use super::in_others::in_others;
use crate::context::{CommandResult, DataContext, TypedValues};
use crate::distinct::first_and_distinct;

/// How sets are combined. A missing key is an empty set.
#[derive(Clone, Copy)]
enum Operation {
    Intersection,
    Union,
    /// The members of the first set that are in no other.
    Difference,
}

/// `SINTER key [key …]`
pub fn sinter(context: &mut DataContext<'_, '_>) -> CommandResult {
    show(context, Operation::Intersection)
}

/// `SUNION key [key …]`
pub fn sunion(context: &mut DataContext<'_, '_>) -> CommandResult {
    show(context, Operation::Union)
}

/// `SDIFF key [key …]`
pub fn sdiff(context: &mut DataContext<'_, '_>) -> CommandResult {
    show(context, Operation::Difference)
}

/// `SINTERSTORE destination key [key …]`
pub fn sinterstore(context: &mut DataContext<'_, '_>) -> CommandResult {
    store(context, Operation::Intersection)
}

/// `SUNIONSTORE destination key [key …]`
pub fn sunionstore(context: &mut DataContext<'_, '_>) -> CommandResult {
    store(context, Operation::Union)
}

/// `SDIFFSTORE destination key [key …]`
pub fn sdiffstore(context: &mut DataContext<'_, '_>) -> CommandResult {
    store(context, Operation::Difference)
}

fn show(context: &mut DataContext<'_, '_>, operation: Operation) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let members = combine(&sets(data, &arguments[1..])?, operation, usize::MAX);
    reply.set(members.len());
    members.iter().for_each(|member| reply.bulk(member));
    Ok(())
}

fn store(context: &mut DataContext<'_, '_>, operation: Operation) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let destination = arguments[1];
    let members = combine(&sets(data, &arguments[2..])?, operation, usize::MAX);
    // The destination may be one of the sources, so the members must not be borrowed from them any more.
    let members: Vec<Bin<'_>> = members.into_iter().map(|member| member.into_owned().into()).collect();
    let length = members.len();
    let creating = Mutation::SetAdd { key: destination.into(), members: SmallList::of(members) };
    data.replace_value(destination, (length > 0).then_some(creating));
    reply.count(length);
    Ok(())
}

/// `SINTERCARD numkeys key [key …] [LIMIT limit]`
pub fn sintercard(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let number = at_least(arguments[1], 1, "ERR numkeys should be greater than 0")?;
    let rest = &arguments[2..];
    if number > rest.len() as u64 {
        return Err(CommandError::Text("ERR Number of keys can't be greater than number of args".into()));
    }
    let (keys, options) = rest.split_at(number as usize);
    let mut limit = 0;
    for option in options.chunks(2) {
        match option {
            [word, value] if is(word, "LIMIT") => {
                limit = at_least(value, 0, "ERR LIMIT can't be negative")?;
            }
            _ => return Err(CommandError::Syntax),
        }
    }
    let limit = if limit == 0 { usize::MAX } else { usize::try_from(limit).unwrap_or(usize::MAX) };
    let members = combine(&sets(data, keys)?, Operation::Intersection, limit);
    reply.count(members.len());
    Ok(())
}

/// The sets at `keys`. The type of every key is checked, whatever the other keys hold.
fn sets<'d>(data: &'d LockedSlots<'_>, keys: &[&[u8]]) -> CommandResult<Vec<Option<&'d Set>>> {
    first_and_distinct(keys).into_iter().map(|key| data.set(key)).collect()
}

/// At most `limit` members of the combined set.
fn combine<'s>(sets: &[Option<&'s Set>], operation: Operation, limit: usize) -> Vec<Bin<'s>> {
    match operation {
        Operation::Intersection => intersection(sets, limit),
        Operation::Union => {
            let mut seen = HashSet::new();
            let all = sets.iter().flatten().flat_map(|set| set.iter());
            all.filter(|member| seen.insert(member.clone())).take(limit).collect()
        }
        Operation::Difference => {
            let Some((Some(first), others)) = sets.split_first() else { return Vec::new() };
            let others: Vec<&Set> = others.iter().flatten().copied().collect();
            let removed = in_others(first, &others);
            first.iter().filter(|member| !removed.contains(member)).take(limit).collect()
        }
    }
}

fn intersection<'s>(sets: &[Option<&'s Set>], limit: usize) -> Vec<Bin<'s>> {
    let Some(mut sets) = sets.iter().copied().collect::<Option<Vec<_>>>() else { return Vec::new() };
    sets.sort_by_key(|set| set.len());
    let Some((smallest, others)) = sets.split_first() else { return Vec::new() };
    let in_all = |member: &[u8]| others.iter().all(|other| other.contains(member));
    smallest.iter().filter(|member| in_all(member)).take(limit).collect()
}
