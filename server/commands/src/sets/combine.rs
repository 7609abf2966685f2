//! Commands that combine several sets: SINTER SUNION SDIFF, their STORE forms, SINTERCARD.

use foldhash::{HashSet, HashSetExt};
use holdfast_protocol::command_table::arguments::{at_least, is};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::mutation::Bin;
use holdfast_storage::slots::LockedSlots;
use holdfast_storage::types::Set;

use super::in_others::in_others;
use crate::context::{CommandResult, DataContext, TypedValues};
use crate::distinct::first_and_distinct;
use crate::results::{Collection, Gathered, Share};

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
    let members = combine(data, &arguments[1..], operation)?;
    reply.set(members.count());
    members.consume(|member| {
        reply.bulk(member);
        Ok(())
    })
}

fn store(context: &mut DataContext<'_, '_>, operation: Operation) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    reply.count(combine(data, &arguments[2..], operation)?.store(data, arguments[1])?);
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
    reply.count(intersection(&sets(data, keys)?).take(limit).count());
    Ok(())
}

/// The sets at `keys`. The type of every key is checked, whatever the other keys hold.
fn sets<'d>(data: &'d LockedSlots<'_>, keys: &[&[u8]]) -> CommandResult<Vec<Option<&'d Set>>> {
    first_and_distinct(keys).into_iter().map(|key| data.set(key)).collect()
}

/// The combined set.
fn combine(data: &LockedSlots<'_>, keys: &[&[u8]], operation: Operation) -> CommandResult<Gathered> {
    let sets = &sets(data, keys)?;
    let shares = |in_table: &[&Set]| Share::all(data, in_table.iter().map(|set| set.len()).sum());
    match operation {
        Operation::Intersection => Gathered::of(data, Collection::Set, intersection(sets)),
        Operation::Union => {
            // If the largest set has more members than this, duplicates are detected by looking them up in
            // that set, so that its members need not be copied into a temporary table.
            const FEW: usize = 1024;
            let mut others: Vec<&Set> = sets.iter().flatten().copied().collect();
            let place =
                (0..others.len()).filter(|&at| others[at].len() > FEW).max_by_key(|&at| others[at].len());
            let largest = place.map(|at| others.remove(at));
            let members = shares(&others).flat_map(|share| {
                let mut seen = HashSet::new();
                others.iter().flat_map(|set| set.iter()).filter(move |member| {
                    share.has(member)
                        && largest.is_none_or(|set| !set.contains(member))
                        && seen.insert(member.clone())
                })
            });
            Gathered::of(data, Collection::Set, largest.into_iter().flat_map(Set::iter).chain(members))
        }
        Operation::Difference => {
            let Some((Some(first), others)) = sets.split_first() else {
                return Ok(Gathered::new(Collection::Set));
            };
            let others: Vec<&Set> = others.iter().flatten().copied().collect();
            let members = shares(&others).flat_map(|share| {
                let removed = in_others(first, &others, share);
                first.iter().filter(move |member| share.has(member) && !removed.contains(member))
            });
            Gathered::of(data, Collection::Set, members)
        }
    }
}

fn intersection<'s>(sets: &[Option<&'s Set>]) -> impl Iterator<Item = Bin<'s>> {
    let mut sets = sets.iter().copied().collect::<Option<Vec<_>>>().unwrap_or_default();
    sets.sort_by_key(|set| set.len());
    let smallest = sets.first().copied().into_iter().flat_map(Set::iter);
    smallest.filter(move |member| sets[1..].iter().all(|other| other.contains(member)))
}
