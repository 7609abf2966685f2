//! XCLAIM and XAUTOCLAIM: a consumer takes over entries that another one has not acknowledged.

use std::collections::BTreeMap;

use holdfast_protocol::command_table::arguments::{OptionReader, integer_or};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::resp::ReplyWriter;
use holdfast_storage::mutation::Mutation;
use holdfast_storage::slots::LockedSlots;
use holdfast_storage::types::Stream;
use holdfast_storage::types::stream::{Group, StreamId};

use super::groups::{check_names, no_key_or_group};
use super::ids::{id, range_start, reply_entry, reply_id};
use super::read::{create_consumer, note_consumer_seen};
use crate::context::{CommandResult, DataContext, TypedValues};
use crate::results::check_cold_reply;

/// The default COUNT of XAUTOCLAIM, which is the maximum number of entries to claim.
const COUNT: i64 = 100;
/// XAUTOCLAIM examines at most this many pending entries for each entry that COUNT allows it to claim.
const EXAMINED_PER_CLAIM: usize = 10;

fn group_of<'s>(
    data: &'s LockedSlots<'_>,
    key: &[u8],
    name: &[u8],
) -> CommandResult<(&'s Stream, &'s Group)> {
    let stream = data.stream(key)?;
    let found = stream.and_then(|stream| Some((stream, stream.group(name)?)));
    found.ok_or_else(|| no_key_or_group(key, name))
}

/// The entries that get a new consumer, and pending entries to remove because the stream no longer has them.
#[derive(Default)]
struct Claims {
    entries: BTreeMap<StreamId, u32>,
    deleted: Vec<StreamId>,
}

impl Claims {
    fn apply(
        self,
        data: &mut LockedSlots<'_>,
        key: &[u8],
        group: &[u8],
        consumer: &[u8],
        at_ms: u64,
    ) -> CommandResult {
        create_consumer(data, key, (group, consumer))?;
        if !self.deleted.is_empty() {
            let key = key.into();
            let group = group.into();
            data.mutate(&Mutation::Acknowledge { key, group, ids: self.deleted })?;
        }
        if !self.entries.is_empty() {
            let entries = self.entries.into_iter().collect();
            let names = (key.into(), group.into(), consumer.into());
            let (key, group, consumer) = names;
            data.mutate(&Mutation::Claim { key, group, consumer, at_ms, entries })?;
        }
        Ok(())
    }
}

fn show(reply: &mut ReplyWriter<'_>, stream: &Stream, id: StreamId, only_ids: bool) {
    match stream.get(id) {
        Some(entry) if !only_ids => reply_entry(reply, &entry),
        _ => reply_id(reply, id),
    }
}

/// `XCLAIM key group consumer min-idle-time id [id …] [IDLE ms] [TIME unix-time-ms] [RETRYCOUNT count]
/// [FORCE] [JUSTID] [LASTID id]`
pub fn xclaim(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    let name = arguments[2];
    let consumer = arguments[3];
    let now_ms = data.now_ms();
    group_of(data, key, name)?;
    check_names(&[consumer])?;
    let min_idle_ms =
        integer_or(arguments[4], "ERR Invalid min-idle-time argument for XCLAIM")?.max(0) as u64;
    let ids: Vec<_> = arguments[5..].iter().map_while(|text| id(text, 0).ok()).collect();
    let mut at_ms = None;
    let mut count = None;
    let mut last_id = StreamId::MIN;
    let mut forces = false;
    let mut only_ids = false;
    let mut options = OptionReader::after(arguments, 5 + ids.len());
    while let Some(option) = options.next_word() {
        let has_value = options.remaining() > 0;
        if options.is("FORCE") {
            forces = true;
        } else if options.is("JUSTID") {
            only_ids = true;
        } else if options.is("IDLE") && has_value {
            let idle_ms = integer_or(options.value()?, "ERR Invalid IDLE option argument for XCLAIM")?;
            at_ms = Some((now_ms as i64).wrapping_sub(idle_ms));
        } else if options.is("TIME") && has_value {
            at_ms = Some(integer_or(options.value()?, "ERR Invalid TIME option argument for XCLAIM")?);
        } else if options.is("RETRYCOUNT") && has_value {
            let value = integer_or(options.value()?, "ERR Invalid RETRYCOUNT option argument for XCLAIM")?;
            count = u32::try_from(value.min(u32::MAX.into())).ok();
        } else if options.is("LASTID") && has_value {
            last_id = id(options.value()?, 0)?;
        } else {
            let option = String::from_utf8_lossy(option);
            return Err(CommandError::Text(format!("ERR Unrecognized XCLAIM option '{option}'").into()));
        }
    }
    // As in Redis, a time that is negative or in the future is replaced by the current time, because clients
    // use clocks of their own.
    let at_ms = at_ms.and_then(|ms| u64::try_from(ms).ok()).filter(|ms| *ms <= now_ms).unwrap_or(now_ms);
    let (stream, group) = group_of(data, key, name)?;
    if !only_ids {
        check_cold_reply(data, reply, stream.cold_bytes_of(ids.iter().copied()))?;
    }
    let moves_on = (last_id > group.last_id()).then(|| group.entries_read());
    let mut claims = Claims::default();
    let start = reply.begin_aggregate();
    let mut shown = 0;
    for id in ids {
        let known = group.pending(id).map(|pending| (pending.is_idle(min_idle_ms, now_ms), pending.count));
        let known = claims.entries.get(&id).map(|count| (now_ms - at_ms >= min_idle_ms, *count)).or(known);
        if stream.get(id).is_none() {
            claims.deleted.extend(known.map(|_| id));
            continue;
        }
        let delivered = match known {
            Some((false, _)) => continue,
            Some((_, delivered)) => delivered,
            None if forces => 1,
            None => continue,
        };
        let delivered = count.unwrap_or(if only_ids { delivered } else { delivered.saturating_add(1) });
        claims.entries.insert(id, delivered);
        show(reply, stream, id, only_ids);
        shown += 1;
    }
    reply.end_array(start, shown);
    if let Some(entries_read) = moves_on {
        let key = key.into();
        let group = name.into();
        data.mutate(&Mutation::GroupSet { key, group, last_id, entries_read })?;
    }
    claims.apply(data, key, name, consumer, at_ms)?;
    note_consumer_seen(data, key, (name, consumer), shown > 0)
}

/// `XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]`
pub fn xautoclaim(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    let name = arguments[2];
    let consumer = arguments[3];
    let now_ms = data.now_ms();
    check_names(&[consumer])?;
    let min_idle = integer_or(arguments[4], "ERR Invalid min-idle-time argument for XAUTOCLAIM")?;
    let min_idle_ms = min_idle.max(0) as u64;
    let from = range_start(arguments[5])?;
    let mut count = COUNT;
    let mut only_ids = false;
    let mut options = OptionReader::after(arguments, 6);
    while options.next_word().is_some() {
        if options.is("COUNT") && options.remaining() > 0 {
            const COUNT_MAX: i64 = i64::MAX / 16;
            count = options.integer().unwrap_or_default();
            if !(1..=COUNT_MAX).contains(&count) {
                return Err(CommandError::Text("ERR COUNT must be > 0".into()));
            }
        } else if options.is("JUSTID") {
            only_ids = true;
        } else {
            return Err(options.refuse());
        }
    }
    let (stream, group) = group_of(data, key, name)?;
    let mut left = count as usize;
    let mut claims = Claims::default();
    let mut looks = left.saturating_mul(EXAMINED_PER_CLAIM);
    let mut pending = group.pending_from(from);
    let mut next = pending.next();
    while let Some(found) = next.filter(|_| left > 0 && looks > 0) {
        looks -= 1;
        if stream.get(found.id).is_none() {
            claims.deleted.push(found.id);
            left -= 1;
        } else if found.is_idle(min_idle_ms, now_ms) {
            let delivered = if only_ids { found.count } else { found.count.saturating_add(1) };
            claims.entries.insert(found.id, delivered);
            left -= 1;
        }
        next = pending.next();
    }
    if !only_ids {
        check_cold_reply(data, reply, stream.cold_bytes_of(claims.entries.keys().copied()))?;
    }
    reply.array(3);
    reply_id(reply, next.map_or(StreamId::MIN, |pending| pending.id));
    reply.array(claims.entries.len());
    claims.entries.keys().for_each(|id| show(reply, stream, *id, only_ids));
    reply.array(claims.deleted.len());
    claims.deleted.iter().for_each(|id| reply_id(reply, *id));
    let gets_something = !claims.entries.is_empty();
    drop(pending);
    claims.apply(data, key, name, consumer, now_ms)?;
    note_consumer_seen(data, key, (name, consumer), gets_something)
}
