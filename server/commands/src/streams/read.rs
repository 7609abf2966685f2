//! XREAD and XREADGROUP: read new entries, and with BLOCK wait for them.

use holdfast_protocol::command_table::arguments::{OptionReader, integer_or};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::resp::{Arguments, ReplyWriter};
use holdfast_storage::mutation::Mutation;
use holdfast_storage::slots::LockedSlots;
use holdfast_storage::types::stream::{Group, PENDING_BYTES, Pending, StreamEntry, StreamId};
use holdfast_storage::types::{Stream, ValueRef};

use super::groups::check_names;
use super::ids::{id, reply_entry, reply_id, reply_id_and_fields};
use crate::blocking::{AwaitedValue, BlockingCommand, keys_to_check};
use crate::context::{CommandResult, TypedValues};
use crate::results::{check_cold_reply, check_memory};

/// `XREAD [COUNT count] [BLOCK ms] STREAMS key [key …] id [id …]`
pub static XREAD: BlockingCommand = BlockingCommand {
    awaited: AwaitedValue::Stream,
    timeout_ms: |arguments| Ok(Request::parse(arguments, false)?.block_ms),
    fix_arguments: Some(fix_arguments),
    ..BlockingCommand::new(|data, reply, arguments, only| {
        let request = Request::parse(arguments, false)?;
        read(data, reply, &request, only)
    })
};

/// `XREADGROUP GROUP group consumer [COUNT count] [BLOCK ms] [CLAIM min-idle-time] [NOACK] STREAMS key [key
/// …] id [id …]`
pub static XREADGROUP: BlockingCommand = BlockingCommand {
    awaited: AwaitedValue::Group,
    timeout_ms: |arguments| Ok(Request::parse(arguments, true)?.block_ms),
    ready_at_ms: Some(next_claim_ms),
    ..BlockingCommand::new(|data, reply, arguments, only| {
        let request = Request::parse(arguments, true)?;
        read(data, reply, &request, only)
    })
};

/// Default COUNT for a client that has blocked, because the stream may have grown a lot meanwhile.
const COUNT_AFTER_WAITING: usize = 1000;

const UNBALANCED_XREAD: &str =
    "ERR Unbalanced 'xread' list of streams: for each stream key an ID, '+', or '$' must be specified.";
const UNBALANCED_XREADGROUP: &str =
    "ERR Unbalanced 'xreadgroup' list of streams: for each stream key an ID or '>' must be specified.";

struct Request<'a> {
    count: Option<usize>,
    block_ms: Option<u64>,
    /// With CLAIM: pending entries that have been idle for this long come before the new ones.
    min_idle_ms: Option<u64>,
    /// The group and the consumer, for XREADGROUP.
    reader: Option<(&'a [u8], &'a [u8])>,
    is_acknowledged: bool,
    keys: Arguments<'a>,
    /// One ID for each key.
    ids: Arguments<'a>,
}

impl<'a> Request<'a> {
    fn parse(arguments: Arguments<'a>, of_group: bool) -> CommandResult<Self> {
        let mut count = None;
        let mut block_ms = None;
        let mut reader = None;
        let mut is_acknowledged = false;
        let mut min_idle_ms = None;
        let check_of_group =
            |option: &str| {
                if of_group {
                    Ok(())
                } else {
                    Err(CommandError::Text(
                format!("ERR The {option} option is only supported by XREADGROUP. You called XREAD instead.")
                    .into(),
            ))
                }
            };
        let mut options = OptionReader::after(arguments, 1);
        while options.next_word().is_some() {
            let left = options.remaining();
            if options.is("BLOCK") && left > 0 {
                block_ms = Some(block_time(options.value()?)?);
            } else if options.is("COUNT") && left > 0 {
                count = usize::try_from(options.integer()?).ok().filter(|count| *count > 0);
            } else if options.is("STREAMS") && left > 0 {
                if left % 2 == 1 {
                    return Err(CommandError::text(if of_group {
                        UNBALANCED_XREADGROUP
                    } else {
                        UNBALANCED_XREAD
                    }));
                }
                let (keys, ids) = arguments[options.position() + 1..].split_at(left / 2);
                if of_group && reader.is_none() {
                    return Err(CommandError::text("ERR Missing GROUP option for XREADGROUP"));
                }
                return Ok(Self { count, block_ms, min_idle_ms, reader, is_acknowledged, keys, ids });
            } else if options.is("GROUP") && left >= 2 {
                check_of_group("GROUP")?;
                let names = (options.value()?, options.value()?);
                check_names(&[names.0, names.1])?;
                reader = Some(names);
            } else if options.is("NOACK") {
                check_of_group("NOACK")?;
                is_acknowledged = true;
            } else if options.is("CLAIM") && left > 0 {
                check_of_group("CLAIM")?;
                let ms = integer_or(options.value()?, "ERR min-idle-time is not an integer or out of range")?;
                let ms = u64::try_from(ms)
                    .map_err(|_| CommandError::text("ERR min-idle-time must be a positive integer"))?;
                min_idle_ms = Some(ms);
            } else {
                return Err(options.refuse());
            }
        }
        Err(CommandError::Syntax)
    }
}

fn block_time(value: &[u8]) -> CommandResult<u64> {
    let ms = integer_or(value, "ERR timeout is not an integer or out of range")?;
    u64::try_from(ms).map_err(|_| CommandError::text("ERR timeout is negative"))
}

/// What the client wants to read from one stream.
enum ReadFrom {
    /// The entries after this one.
    After(StreamId),
    /// `>`: the entries that no consumer of the group has received yet.
    New,
    /// The consumer's pending (received but unacknowledged) entries after this ID.
    Pending(StreamId),
}

fn read_from(
    request: &Request<'_>,
    key: &[u8],
    stream: Option<&Stream>,
    from: &[u8],
) -> CommandResult<ReadFrom> {
    if let Some((group, _)) = request.reader
        && stream.and_then(|stream| stream.group(group)).is_none()
    {
        let key = String::from_utf8_lossy(key);
        let group = String::from_utf8_lossy(group);
        return Err(CommandError::Text(
            format!(
                "NOGROUP No such key '{key}' or consumer group '{group}' in XREADGROUP with GROUP option"
            )
            .into(),
        ));
    }
    match (from, request.reader) {
        ([sign @ (b'$' | b'+')], Some(_)) => {
            let sign = char::from(*sign);
            Err(CommandError::Text(
                format!(
                    "ERR The {sign} ID is meaningless in the context of XREADGROUP: give > for new entries, or an ID for \
                     the consumer's pending entries after it."
                )
                .into(),
            ))
        }
        (b"+", None) => {
            let before_last = stream.and_then(|stream| stream.last_entry_id().previous());
            Ok(ReadFrom::After(before_last.unwrap_or(StreamId::MIN)))
        }
        (b"$", None) => Ok(ReadFrom::After(stream.map_or(StreamId::MIN, |stream| stream.counters().last_id))),
        (b">", Some(_)) => Ok(ReadFrom::New),
        (b">", None) => Err(CommandError::text(
            "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
        )),
        (from, Some(_)) => match id(from, 0)? {
            // No entry can come after this ID. Redis treats it like `>`.
            StreamId::MAX => Ok(ReadFrom::New),
            last => Ok(ReadFrom::Pending(last)),
        },
        (from, None) => Ok(ReadFrom::After(id(from, 0)?)),
    }
}

/// When a client begins to wait, replaces `$` by the stream's last ID at that moment, so that the client gets
/// every entry after it.
fn fix_arguments(data: &LockedSlots<'_>, arguments: &mut [Box<[u8]>]) {
    let args: Vec<&[u8]> = arguments.iter().map(|word| &**word).collect();
    let Ok(Request { keys, .. }) = Request::parse(&args, false) else { return };
    let last_id = |key: &&[u8]| {
        let stream = data.stream(key).ok().flatten();
        stream.map_or(StreamId::MIN, |stream| stream.counters().last_id).to_string().into_bytes()
    };
    let last_ids: Vec<_> = keys.iter().map(last_id).collect();
    let first = arguments.len() - last_ids.len();
    for (word, last_id) in arguments[first..].iter_mut().zip(last_ids).filter(|(word, _)| ***word == *b"$") {
        *word = last_id.into();
    }
}

fn read(
    data: &mut LockedSlots<'_>,
    reply: &mut ReplyWriter<'_>,
    request: &Request<'_>,
    only: Option<&[u8]>,
) -> CommandResult<bool> {
    let streams = || request.keys.iter().copied().zip(request.ids.iter().copied());
    let mut wanted = Vec::with_capacity(request.keys.len());
    let count = request.count.or(only.map(|_| COUNT_AFTER_WAITING)).unwrap_or(usize::MAX);
    let mut cold_bytes = 0;
    for (key, from) in streams().filter(|(key, _)| only.is_none_or(|only| only == *key)) {
        let stream = data.stream(key)?;
        let from = read_from(request, key, stream, from)?;
        if let Some(stream) = stream.filter(|stream| stream.cold_bytes() > 0) {
            cold_bytes += cold_reply_bytes(request, stream, &from, count);
        }
        wanted.push((key, from));
    }
    // All streams are checked before any is read, because reading one changes its group.
    check_cold_reply(data, reply, cold_bytes)?;
    if let Some((group, _)) = request.reader.filter(|_| !request.is_acknowledged) {
        check_pending_fit(data, &wanted, group, count)?;
    }
    let start = reply.begin_aggregate();
    let mut found = 0;
    for (key, read_from) in wanted {
        let was = reply.position();
        if !reply.is_resp3() {
            reply.array(2);
        }
        reply.bulk(key);
        let has_some = match (read_from, request.reader) {
            (ReadFrom::After(last), _) => read_after(data, reply, key, last, count)?,
            (ReadFrom::New, Some(reader)) => read_new(data, reply, key, reader, count, request)?,
            (ReadFrom::Pending(last), Some(reader)) => read_pending(data, reply, key, reader, last, count)?,
            (ReadFrom::New | ReadFrom::Pending(_), None) => {
                unreachable!("only XREADGROUP asks for these entries")
            }
        };
        if has_some { found += 1 } else { reply.truncate_to(was) }
    }
    if found == 0 {
        return Ok(false);
    }
    if reply.is_resp3() {
        reply.end_map(start, found)
    } else {
        reply.end_array(start, found)
    }
    Ok(true)
}

/// About how many bytes of the reply would come from the cold entries of one stream.
#[cold]
fn cold_reply_bytes(request: &Request<'_>, stream: &Stream, from: &ReadFrom, count: usize) -> usize {
    let after = |last| stream.cold_bytes_in(last, StreamId::MAX, count);
    let reader = request.reader.and_then(|(group, consumer)| Some((stream.group(group)?, consumer)));
    match (from, reader) {
        (ReadFrom::After(last), _) => after(*last),
        (ReadFrom::New, Some((group, _))) => {
            let idle = request.min_idle_ms.into_iter().flat_map(|_| group.longest_idle_first());
            after(group.last_id()) + stream.cold_bytes_of(idle.take(count).map(|pending| pending.id))
        }
        (ReadFrom::Pending(last), Some((group, consumer))) => {
            let pending = group.consumer(consumer).into_iter().flat_map(|it| it.pending_from(*last));
            stream.cold_bytes_of(pending.take(count))
        }
        (ReadFrom::New | ReadFrom::Pending(_), None) => 0,
    }
}

/// Refuses to deliver more entries than fit into memory as pending entries. A pending entry may take several
/// times the memory of the entry itself.
fn check_pending_fit(
    data: &LockedSlots<'_>,
    wanted: &[(&[u8], ReadFrom)],
    group: &[u8],
    count: usize,
) -> CommandResult {
    if data.has_memory_for(count.saturating_mul(wanted.len() * PENDING_BYTES)) {
        return Ok(());
    }
    let mut entries = 0;
    for (key, _) in wanted.iter().filter(|(_, from)| matches!(from, ReadFrom::New)) {
        let (stream, group) = group_of(data, key, group)?;
        entries += entries_after(stream, group.last_id()).take(count).count();
    }
    check_memory(data, entries * PENDING_BYTES)
}

/// The entries after `last`.
fn entries_after(stream: &Stream, last: StreamId) -> impl Iterator<Item = StreamEntry<'_>> {
    let from = last.next().filter(|_| last < stream.last_entry_id());
    from.into_iter().flat_map(|from| stream.range(from, StreamId::MAX))
}

fn read_after(
    data: &LockedSlots<'_>,
    reply: &mut ReplyWriter<'_>,
    key: &[u8],
    last: StreamId,
    count: usize,
) -> CommandResult<bool> {
    let Some(stream) = data.stream(key)? else { return Ok(false) };
    let start = reply.begin_aggregate();
    let mut shown = 0;
    for entry in entries_after(stream, last).take(count) {
        reply_entry(reply, &entry);
        shown += 1;
    }
    reply.end_array(start, shown);
    Ok(shown > 0)
}

type Reader<'a> = (&'a [u8], &'a [u8]);

fn group_of<'s>(
    data: &'s LockedSlots<'_>,
    key: &[u8],
    group: &[u8],
) -> CommandResult<(&'s Stream, &'s Group)> {
    let stream = data.stream(key)?.expect("the caller checked that the stream exists");
    Ok((stream, stream.group(group).expect("the caller checked that the group exists")))
}

/// The time, in ms since 1970, from which the CLAIM option of XREADGROUP may claim this pending entry.
fn claim_ms(pending: &Pending<'_>, min_idle_ms: u64) -> u64 {
    pending.delivered_ms.saturating_add(min_idle_ms)
}

/// When the next pending entry will have been idle long enough for a blocked reader with CLAIM.
fn next_claim_ms(data: &LockedSlots<'_>, arguments: Arguments<'_>, only: Option<&[u8]>) -> Option<u64> {
    let request = Request::parse(arguments, true).ok()?;
    let min_idle_ms = request.min_idle_ms?;
    let (name, _) = request.reader?;
    let of_key = |key| {
        let Some(ValueRef::Stream(stream)) = data.keyspace(key).peek(key, data.now_ms()) else { return None };
        let next = stream.group(name)?.longest_idle_first().find(|pending| stream.get(pending.id).is_some());
        Some(claim_ms(&next?, min_idle_ms))
    };
    keys_to_check(request.keys, only).filter_map(of_key).min()
}

/// Writes an entry for a reader with CLAIM: with its idle time and its number of earlier deliveries.
fn reply_with_history(reply: &mut ReplyWriter<'_>, entry: &StreamEntry<'_>, idle_ms: u64, deliveries: i64) {
    reply.array(4);
    reply_id_and_fields(reply, entry);
    reply.integer(idle_ms as i64);
    reply.integer(deliveries);
}

/// Replies first with the idle pending entries that CLAIM takes, then with the entries that no consumer has
/// received yet.
fn read_new(
    data: &mut LockedSlots<'_>,
    reply: &mut ReplyWriter<'_>,
    key: &[u8],
    (name, consumer): Reader<'_>,
    count: usize,
    request: &Request<'_>,
) -> CommandResult<bool> {
    let at_ms = data.now_ms();
    let (stream, group) = group_of(data, key, name)?;
    let start = reply.begin_aggregate();
    let mut claimed = Vec::new();
    if let Some(min_idle_ms) = request.min_idle_ms {
        let idle = group.longest_idle_first().take_while(|pending| claim_ms(pending, min_idle_ms) <= at_ms);
        // As in Redis, an entry that was deleted stays pending for its consumer.
        for (pending, entry) in
            idle.filter_map(|pending| Some((pending, stream.get(pending.id)?))).take(count)
        {
            reply_with_history(reply, &entry, at_ms - pending.delivered_ms, pending.shown_count());
            claimed.push((pending.id, pending.count.saturating_add(1)));
        }
    }
    let mut new = 0;
    let mut upto = None;
    for entry in entries_after(stream, group.last_id()).take(count - claimed.len()) {
        match request.min_idle_ms {
            Some(_) => reply_with_history(reply, &entry, 0, 0),
            None => reply_entry(reply, &entry),
        }
        new += 1;
        upto = Some(entry.id);
    }
    let shown = claimed.len() + new;
    reply.end_array(start, shown);
    let gets_pending = !claimed.is_empty() || new > 0 && !request.is_acknowledged;
    let entries_read = upto.and_then(|_| stream.read_after(group, new));
    create_consumer(data, key, (name, consumer))?;
    let names = || (key.into(), name.into(), consumer.into());
    if !claimed.is_empty() {
        let (key, group, consumer) = names();
        data.mutate(&Mutation::Claim { key, group, consumer, at_ms, entries: claimed })?;
    }
    if let Some(upto) = upto {
        let (key, group, consumer) = names();
        data.mutate(&if request.is_acknowledged {
            Mutation::GroupSet { key, group, last_id: upto, entries_read }
        } else {
            Mutation::Deliver { key, group, consumer, at_ms, upto, entries_read }
        })?;
    }
    if gets_pending {
        note_consumer_seen(data, key, (name, consumer), true)?;
    }
    Ok(shown > 0)
}

/// Creates the consumer if this is its first command, even if no entry is delivered to it. Updates its seen
/// time.
pub fn create_consumer(
    data: &mut LockedSlots<'_>,
    key: &[u8],
    (group, consumer): Reader<'_>,
) -> CommandResult {
    if group_of(data, key, group)?.1.consumer(consumer).is_none() {
        let at_ms = data.now_ms();
        let group = group.into();
        let consumer = consumer.into();
        data.mutate(&Mutation::ConsumerSet { key: key.into(), group, consumer, at_ms })?;
    }
    note_consumer_seen(data, key, (group, consumer), false)
}

/// Updates a consumer's seen time, and with `gets_something` also its active time. This is not logged.
pub fn note_consumer_seen(
    data: &LockedSlots<'_>,
    key: &[u8],
    (group, consumer): Reader<'_>,
    gets_something: bool,
) -> CommandResult {
    if let Some(consumer) = group_of(data, key, group)?.1.consumer(consumer) {
        consumer.touch(data.now_ms(), gets_something);
    }
    Ok(())
}

/// Replies with the entries that the consumer has not acknowledged. Each counts as delivered once more.
fn read_pending(
    data: &mut LockedSlots<'_>,
    reply: &mut ReplyWriter<'_>,
    key: &[u8],
    (name, consumer): Reader<'_>,
    last: StreamId,
    count: usize,
) -> CommandResult<bool> {
    create_consumer(data, key, (name, consumer))?;
    let at_ms = data.now_ms();
    let (stream, group) = group_of(data, key, name)?;
    let start = reply.begin_aggregate();
    let mut shown = 0;
    let mut entries = Vec::new();
    let pending = group.consumer(consumer).zip(last.next());
    let pending = pending.into_iter().flat_map(|(consumer, from)| consumer.pending_from(from));
    for id in pending.take(count) {
        shown += 1;
        match (stream.get(id), group.pending(id)) {
            (Some(entry), Some(pending)) => {
                reply_entry(reply, &entry);
                entries.push((id, pending.count.saturating_add(1)));
            }
            _ => {
                reply.array(2);
                reply_id(reply, id);
                reply.null_array();
            }
        }
    }
    reply.end_array(start, shown);
    if !entries.is_empty() {
        let group = name.into();
        let consumer_name = consumer.into();
        data.mutate(&Mutation::Claim { key: key.into(), group, consumer: consumer_name, at_ms, entries })?;
    }
    Ok(true)
}
