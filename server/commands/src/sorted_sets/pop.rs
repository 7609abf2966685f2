//! Commands that remove the lowest or highest members: ZPOPMIN ZPOPMAX ZMPOP, and the blocking BZPOPMIN
//! BZPOPMAX BZMPOP.

use holdfast_protocol::command_table::arguments::{MUST_BE_POSITIVE, at_least, is};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::resp::{Arguments, ReplyWriter};
use holdfast_storage::slots::{LockedSlots, Refusal};

use crate::blocking::{AwaitedValue, BlockingCommand, keys_to_check, seconds};
use crate::context::{CommandResult, DataContext, TypedValues};
use crate::pop_arguments::MultiPop;

#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Lowest,
    Highest,
}

/// `ZPOPMIN key [count]`
pub fn zpopmin(context: &mut DataContext<'_, '_>) -> CommandResult {
    pop(context, End::Lowest)
}

/// `ZPOPMAX key [count]`
pub fn zpopmax(context: &mut DataContext<'_, '_>) -> CommandResult {
    pop(context, End::Highest)
}

fn pop(context: &mut DataContext<'_, '_>, end: End) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    let count = match &arguments[2..] {
        [] => None,
        [count] => Some(at_least(count, 0, MUST_BE_POSITIVE)?),
        _ => return Err(CommandError::Syntax),
    };
    let nested = reply.is_resp3() && count.is_some();
    let length = data.sorted_set(key)?.map_or(0, |set| set.len());
    let count = count.unwrap_or(1).min(length as u64) as usize;
    reply.array(if nested { count } else { count * 2 });
    take(data, reply, key, end, count, nested)?;
    Ok(())
}

/// Replies with `count` members from the given `end`, and removes them. The set must have that many.
fn take(
    data: &mut LockedSlots<'_>,
    reply: &mut ReplyWriter<'_>,
    key: &[u8],
    end: End,
    count: usize,
    nested: bool,
) -> Result<(), Refusal> {
    let Ok(Some(set)) = data.sorted_set(key) else { return Ok(()) };
    let show = |(member, score): (&[u8], f64)| {
        if nested {
            reply.array(2);
        }
        reply.bulk(member);
        reply.double(score);
    };
    let start = if end == End::Lowest { 0 } else { set.len() - count };
    match end {
        End::Lowest => set.iter_from(0).take(count).for_each(show),
        End::Highest => set.iter_rev_from(set.len() - 1).take(count).for_each(show),
    }
    if count > 0 {
        data.pop_members(key, start..start + count)?;
    }
    Ok(())
}

fn end_of(word: &[u8]) -> CommandResult<End> {
    if is(word, "MIN") {
        Ok(End::Lowest)
    } else if is(word, "MAX") {
        Ok(End::Highest)
    } else {
        Err(CommandError::Syntax)
    }
}

/// `ZMPOP numkeys key [key …] MIN|MAX [COUNT count]`
pub fn zmpop(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    if !pop_many(data, reply, arguments, None)? {
        reply.null_array();
    }
    Ok(())
}

/// `BZMPOP timeout numkeys key [key …] MIN|MAX [COUNT count]`
pub static BZMPOP: BlockingCommand = BlockingCommand {
    awaited: AwaitedValue::SortedSet,
    timeout_ms: |arguments| seconds(arguments[1]).map(Some),
    ..BlockingCommand::new(|data, reply, arguments, only| pop_many(data, reply, &arguments[1..], only))
};

/// `BZPOPMIN key [key …] timeout`
pub static BZPOPMIN: BlockingCommand = BlockingCommand {
    awaited: AwaitedValue::SortedSet,
    ..BlockingCommand::new(|data, reply, arguments, only| {
        pop_blocking(data, reply, arguments, only, End::Lowest)
    })
};

/// `BZPOPMAX key [key …] timeout`
pub static BZPOPMAX: BlockingCommand = BlockingCommand {
    awaited: AwaitedValue::SortedSet,
    ..BlockingCommand::new(|data, reply, arguments, only| {
        pop_blocking(data, reply, arguments, only, End::Highest)
    })
};

fn pop_blocking(
    data: &mut LockedSlots<'_>,
    reply: &mut ReplyWriter<'_>,
    arguments: Arguments<'_>,
    only: Option<&[u8]>,
    end: End,
) -> CommandResult<bool> {
    for key in keys_to_check(&arguments[1..arguments.len() - 1], only) {
        if data.sorted_set(key)?.is_some() {
            reply.array(3);
            reply.bulk(key);
            take(data, reply, key, end, 1, false)?;
            return Ok(true);
        }
    }
    Ok(false)
}

fn pop_many(
    data: &mut LockedSlots<'_>,
    reply: &mut ReplyWriter<'_>,
    arguments: Arguments<'_>,
    only: Option<&[u8]>,
) -> CommandResult<bool> {
    let pop = MultiPop::parse(arguments, end_of)?;
    for key in keys_to_check(&arguments[pop.keys], only) {
        if let Some(set) = data.sorted_set(key)? {
            let count = pop.count.min(set.len() as u64) as usize;
            reply.array(2);
            reply.bulk(key);
            reply.array(count);
            take(data, reply, key, pop.end, count, true)?;
            return Ok(true);
        }
    }
    Ok(false)
}
