//! Commands that remove members: ZREM ZREMRANGEBYRANK ZREMRANGEBYSCORE ZREMRANGEBYLEX.

use std::ops::Range;

use foldhash::{HashSet, HashSetExt};
use holdfast_protocol::command_table::arguments::integer;
use holdfast_storage::mutation::{Bin, DeleteReason, Mutation, SmallList};
use holdfast_storage::slots::{LockedSlots, Refusal};
use holdfast_storage::types::SortedSet;

use super::bounds::{LexRange, ScoreRange};
use crate::context::{CommandResult, DataContext, TypedValues};
use crate::indexes::range_from_head;

/// `ZREM key member [member …]`
pub fn zrem(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    let set = data.sorted_set(key)?;
    let exists = |member: &&[u8]| set.is_some_and(|set| set.score(member).is_some());
    let mut members: SmallList<Bin<'_>> =
        arguments[2..].iter().copied().filter(exists).map(Into::into).collect();
    if members.len() > 1 {
        let mut seen = HashSet::with_capacity(members.len());
        members = members.into_iter().filter(|member| seen.insert(member.clone())).collect();
    }
    let removed = members.len();
    if removed > 0 {
        data.mutate(&Mutation::SortedSetRemove { key: key.into(), members })?;
    }
    reply.count(removed);
    Ok(())
}

/// ZREMRANGEBYRANK key start stop
pub fn zremrangebyrank(context: &mut DataContext<'_, '_>) -> CommandResult {
    let start = integer(context.arguments[2])?;
    let stop = integer(context.arguments[3])?;
    remove_range(context, |set| range_from_head(start, stop, set.len()))
}

/// ZREMRANGEBYSCORE key min max
pub fn zremrangebyscore(context: &mut DataContext<'_, '_>) -> CommandResult {
    let range = ScoreRange::parse(context.arguments[2], context.arguments[3])?;
    remove_range(context, |set| range.ranks(set))
}

/// ZREMRANGEBYLEX key min max
pub fn zremrangebylex(context: &mut DataContext<'_, '_>) -> CommandResult {
    let range = LexRange::parse(context.arguments[2], context.arguments[3])?;
    remove_range(context, |set| range.ranks(set))
}

fn remove_range(
    context: &mut DataContext<'_, '_>,
    ranks: impl FnOnce(&SortedSet) -> Range<usize>,
) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    let ranks = data.sorted_set(key)?.map_or(0..0, ranks);
    remove_ranks(data, key, ranks.clone())?;
    reply.count(ranks.len());
    Ok(())
}

/// Removes the members at `ranks` from a sorted set. The set must have these ranks.
pub fn remove_ranks(data: &mut LockedSlots<'_>, key: &[u8], ranks: Range<usize>) -> Result<(), Refusal> {
    let Ok(Some(set)) = data.sorted_set(key) else { return Ok(()) };
    if ranks.len() == set.len() {
        data.mutate(&Mutation::Delete { key: key.into(), reason: DeleteReason::Command })?;
    } else if !ranks.is_empty() {
        data.remove_ranks(key, ranks)?;
    }
    Ok(())
}
