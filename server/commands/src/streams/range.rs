//! Commands that work on entries by their IDs: XLEN XRANGE XREVRANGE XDEL; and XSETID, which sets the
//! stream's last ID.

use holdfast_protocol::command_table::arguments::{OptionReader, is};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::mutation::Mutation;
use holdfast_storage::types::stream::{Counters, StreamId};

use super::ids::{id, range_end, range_start, reply_entry};
use crate::context::{CommandResult, DataContext, TypedValues};
use crate::results::check_cold_reply;

/// XLEN key
pub fn xlen(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    reply.count(data.stream(arguments[1])?.map_or(0, |stream| stream.len()));
    Ok(())
}

/// `XRANGE key start end [COUNT count]`
pub fn xrange(context: &mut DataContext<'_, '_>) -> CommandResult {
    range(context, false)
}

/// `XREVRANGE key end start [COUNT count]`
pub fn xrevrange(context: &mut DataContext<'_, '_>) -> CommandResult {
    range(context, true)
}

fn range(context: &mut DataContext<'_, '_>, is_down: bool) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let (start, end) = if is_down { (arguments[3], arguments[2]) } else { (arguments[2], arguments[3]) };
    let from = range_start(start)?;
    let to = range_end(end)?;
    let mut count = None;
    let mut options = OptionReader::after(arguments, 4);
    while options.next_word().is_some() {
        if !options.is("COUNT") || options.remaining() == 0 {
            return Err(options.refuse());
        }
        count = Some(usize::try_from(options.integer()?).unwrap_or(0));
    }
    let Some(stream) = data.stream(arguments[1])? else {
        reply.array(0);
        return Ok(());
    };
    if count == Some(0) {
        reply.null_array();
        return Ok(());
    }
    let most = count.unwrap_or(usize::MAX);
    let cold_bytes =
        if is_down { stream.cold_bytes_down(from, to, most) } else { stream.cold_bytes_in(from, to, most) };
    check_cold_reply(data, reply, cold_bytes)?;
    let start = reply.begin_aggregate();
    let mut found = 0;
    let mut show = |entry| {
        reply_entry(reply, &entry);
        found += 1;
    };
    if is_down {
        stream.range_down(from, to).take(most).for_each(&mut show);
    } else {
        stream.range(from, to).take(most).for_each(&mut show);
    }
    reply.end_array(start, found);
    Ok(())
}

/// `XDEL key id [id …]`
pub fn xdel(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    let exists = data.stream(key)?.is_some();
    let mut deleted = 0;
    if exists {
        let ids = arguments[2..].iter().map(|text| id(text, 0)).collect::<CommandResult<Vec<_>>>()?;
        deleted = data.mutate(&Mutation::StreamDelete { key: key.into(), ids })?.changed;
    }
    reply.count(deleted);
    Ok(())
}

/// `XSETID key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]`
pub fn xsetid(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let text = |text: &'static str| CommandError::Text(text.into());
    let last_id = id(arguments[2], 0)?;
    let mut added = None;
    let mut max_deleted = StreamId::MIN;
    let mut options = arguments[3..].iter();
    while let Some(option) = options.next() {
        let value = options.next().ok_or(CommandError::Syntax)?;
        if is(option, "ENTRIESADDED") {
            let number = u64::try_from(holdfast_protocol::command_table::arguments::integer(value)?);
            added = Some(number.map_err(|_| text("ERR entries_added must be positive"))?);
        } else if is(option, "MAXDELETEDID") {
            max_deleted = id(value, 0)?;
            if last_id < max_deleted {
                return Err(text(
                    "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
                ));
            }
        } else {
            return Err(CommandError::Syntax);
        }
    }
    let key = arguments[1];
    let stream = data.stream(key)?.ok_or(CommandError::NoSuchKey)?;
    if last_id < stream.counters().max_deleted {
        return Err(text("ERR The ID specified in XSETID is smaller than current max_deleted_entry_id"));
    }
    if !stream.is_empty() {
        if last_id < stream.last_entry_id() {
            return Err(text("ERR The ID specified in XSETID is smaller than the target stream top item"));
        }
        if added.is_some_and(|added| added < stream.len() as u64) {
            return Err(text(
                "ERR The entries_added specified in XSETID is smaller than the target stream length",
            ));
        }
    }
    let before = stream.counters();
    let max_deleted = if max_deleted == StreamId::MIN { before.max_deleted } else { max_deleted };
    let counters = Counters { last_id, added: added.unwrap_or(before.added), max_deleted };
    data.mutate(&Mutation::StreamSet { key: key.into(), counters })?;
    reply.ok();
    Ok(())
}
