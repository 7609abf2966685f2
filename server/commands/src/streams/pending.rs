//! XPENDING: entries that a group has received and not acknowledged.

use holdfast_protocol::command_table::arguments::{integer, is};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::resp::ReplyWriter;
use holdfast_storage::types::stream::{Group, Pending, StreamId};

use super::groups::no_key_or_group;
use super::ids::{range_end, range_start, reply_id};
use crate::context::{CommandResult, DataContext, TypedValues};

/// `XPENDING key group [[IDLE min-idle-time] start end count [consumer]]`
pub fn xpending(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    let name = arguments[2];
    if !matches!(arguments.len(), 3 | 6..=9) {
        return Err(CommandError::Syntax);
    }
    let mut min_idle_ms = 0;
    let page = match &arguments[3..] {
        [] => None,
        [option, idle, range @ ..] if is(option, "IDLE") => {
            min_idle_ms = integer(idle)?;
            Some(range)
        }
        range => Some(range),
    };
    let page = match page {
        None => None,
        Some([start, end, count, consumer @ ..]) => {
            let count = usize::try_from(integer(count)?).unwrap_or(0);
            Some((range_start(start)?, range_end(end)?, count, consumer.first()))
        }
        Some(_) => return Err(CommandError::Syntax),
    };
    let now_ms = data.now_ms();
    let group = data.stream(key)?.and_then(|stream| stream.group(name));
    let group = group.ok_or_else(|| no_key_or_group(key, name))?;
    let Some((from, to, count, consumer)) = page else {
        summary(reply, group);
        return Ok(());
    };
    let consumer = match consumer.map(|name| group.consumer(name)) {
        Some(None) => {
            reply.array(0);
            return Ok(());
        }
        known => known.flatten(),
    };
    let start = reply.begin_aggregate();
    let mut shown = 0;
    let is_wanted = |pending: &Pending<'_>| {
        min_idle_ms == 0
            || pending.consumer.is_none()
            || now_ms as i64 - pending.delivered_ms as i64 >= min_idle_ms
    };
    let mut show = |pending: Pending<'_>| {
        reply.array(4);
        reply_id(reply, pending.id);
        reply.bulk(pending.consumer_name());
        reply.integer(pending.consumer.map_or(-1, |_| now_ms.saturating_sub(pending.delivered_ms) as i64));
        reply.integer(pending.shown_count());
        shown += 1;
    };
    match consumer {
        Some(consumer) => {
            let ids = consumer.pending_from(from).take_while(|id| *id <= to);
            ids.filter_map(|id| group.pending(id)).filter(is_wanted).take(count).for_each(&mut show);
        }
        None => {
            let pending = group.pending_from(from).take_while(|pending| pending.id <= to);
            pending.filter(is_wanted).take(count).for_each(&mut show);
        }
    }
    reply.end_array(start, shown);
    Ok(())
}

fn summary(reply: &mut ReplyWriter<'_>, group: &Group) {
    reply.array(4);
    reply.count(group.pending_len());
    let first = group.pending_from(StreamId::MIN).next().map(|pending| pending.id);
    let (Some(first), Some(last)) = (first, group.last_pending()) else {
        reply.null();
        reply.null();
        reply.null_array();
        return;
    };
    reply_id(reply, first);
    reply_id(reply, last);
    let start = reply.begin_aggregate();
    let mut shown = 0;
    for consumer in group.consumers().filter(|consumer| consumer.pending_len() > 0) {
        reply.array(2);
        reply.bulk(consumer.name());
        reply.bulk_integer(consumer.pending_len() as i64);
        shown += 1;
    }
    reply.end_array(start, shown);
}
