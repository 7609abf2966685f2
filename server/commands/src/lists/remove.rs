//! Commands that remove elements: LPOP RPOP LMPOP LTRIM LREM.

use holdfast_protocol::command_table::arguments::{MUST_BE_POSITIVE, at_least, integer, within};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::resp::ReplyWriter;
use holdfast_storage::mutation::{DeleteReason, ListEnd, Mutation};
use holdfast_storage::slots::{LockedSlots, Refusal};
use holdfast_storage::types::{List, ValueRef};

use super::end::end_of;
use crate::context::{CommandResult, DataContext, TypedValues};
use crate::indexes::range_from_head;
use crate::pop_arguments::MultiPop;
use crate::results::check_cold_elements;

/// `LPOP key [count]`
pub fn lpop(context: &mut DataContext<'_, '_>) -> CommandResult {
    pop(context, ListEnd::Left)
}

/// `RPOP key [count]`
pub fn rpop(context: &mut DataContext<'_, '_>) -> CommandResult {
    pop(context, ListEnd::Right)
}

fn pop(context: &mut DataContext<'_, '_>, end: ListEnd) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    let count = match arguments.len() {
        2 => None,
        3 => Some(at_least(arguments[2], 0, MUST_BE_POSITIVE)?),
        _ => return Err(CommandError::wrong_arity(arguments)),
    };
    match (data.list(key)?.is_some(), count) {
        (false, None) => reply.null(),
        (false, Some(_)) => reply.null_array(),
        (true, None) => pop_one(data, reply, key, end)?,
        (true, Some(count)) => pop_into_array(data, reply, key, end, count)?,
    }
    Ok(())
}

/// Removes an element from an existing list and replies with it.
pub fn pop_one(
    data: &mut LockedSlots<'_>,
    reply: &mut ReplyWriter<'_>,
    key: &[u8],
    end: ListEnd,
) -> Result<(), Refusal> {
    let list = data.keyspace(key).peek(key, data.now_ms());
    let Some(ValueRef::List(list)) = list else { unreachable!("the caller checked that the list exists") };
    reply.bulk(list.at_end(end).expect("a list is never empty"));
    data.pop_elements(key, end, 1)
}

/// Removes up to `count` elements from an existing list and replies with them.
pub fn pop_into_array(
    data: &mut LockedSlots<'_>,
    reply: &mut ReplyWriter<'_>,
    key: &[u8],
    end: ListEnd,
    count: u64,
) -> CommandResult {
    let list = data.list(key).ok().flatten().expect("the caller checked that the list exists");
    let count = count.min(list.len() as u64);
    let first = if end == ListEnd::Left { 0 } else { list.len() - count as usize };
    check_cold_elements(data, reply, list, first..first + count as usize)?;
    reply.array(count as usize);
    match end {
        ListEnd::Left => list.iter().take(count as usize).for_each(|element| reply.bulk(&element)),
        ListEnd::Right => list.iter_rev().take(count as usize).for_each(|element| reply.bulk(&element)),
    }
    if count > 0 {
        data.pop_elements(key, end, count)?;
    }
    Ok(())
}

/// `LMPOP numkeys key [key …] LEFT|RIGHT [COUNT count]`
pub fn lmpop(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let pop = MultiPop::parse(arguments, end_of)?;
    for index in pop.keys {
        let key = arguments[index];
        if data.list(key)?.is_some() {
            reply.array(2);
            reply.bulk(key);
            pop_into_array(data, reply, key, pop.end, pop.count)?;
            return Ok(());
        }
    }
    reply.null_array();
    Ok(())
}

/// LTRIM key start stop
pub fn ltrim(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    let start = integer(arguments[2])?;
    let stop = integer(arguments[3])?;
    if let Some(length) = data.list(key)?.map(List::len) {
        let kept = range_from_head(start, stop, length);
        let key = key.into();
        if kept.is_empty() {
            data.mutate(&Mutation::Delete { key, reason: DeleteReason::Command })?;
        } else if kept.len() < length {
            data.mutate(&Mutation::ListTrim { key, start: kept.start as u64, length: kept.len() as u64 })?;
        } else {
            data.report_needless(&Mutation::ListTrim { key, start: 0, length: length as u64 });
        }
    } else if (0..start).contains(&stop) {
        // This range empties a list of any length, which is a common way to purge a queue. So make earlier
        // pops from this key final, so that their elements are no longer put back.
        data.make_pops_final(key)?;
    }
    reply.ok();
    Ok(())
}

/// LREM key count element
pub fn lrem(context: &mut DataContext<'_, '_>) -> CommandResult {
    /// Up to this many removed elements are logged by their indexes, so that a replica need not search for
    /// them.
    const NAMED_MAX: usize = 64;
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    let wanted = arguments[3];
    let count = within(arguments[2], -i64::MAX..=i64::MAX)?;
    let Some(list) = data.list(key)? else {
        reply.integer(0);
        return Ok(());
    };
    let limit = match count {
        0 => usize::MAX,
        count => usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX),
    };
    let mut indexes: Vec<u64> = if count < 0 {
        let last = list.len() - 1;
        let found = list.iter_rev().enumerate().filter(|(_, element)| *element == wanted);
        found.map(|(index, _)| (last - index) as u64).take(limit.min(NAMED_MAX + 1)).collect()
    } else {
        let found = list.iter().enumerate().filter(|(_, element)| *element == wanted);
        found.map(|(index, _)| index as u64).take(limit.min(NAMED_MAX + 1)).collect()
    };
    if count < 0 {
        indexes.reverse();
    }
    let mut removed = indexes.len();
    if removed > NAMED_MAX {
        let end = if count < 0 { ListEnd::Right } else { ListEnd::Left };
        let count = limit.min(list.len()) as u64;
        removed = data
            .mutate(&Mutation::ListRemoveEqual { key: key.into(), end, count, value: wanted.into() })?
            .changed;
    } else if removed > 0 {
        data.mutate(&Mutation::ListRemove { key: key.into(), indexes })?;
    }
    reply.integer(removed as i64);
    Ok(())
}
