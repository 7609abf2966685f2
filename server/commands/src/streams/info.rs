//! XINFO: describes streams, their groups and the groups' consumers.

use holdfast_protocol::command_table::arguments::{integer, is};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::help;
use holdfast_protocol::resp::ReplyWriter;
use holdfast_storage::types::Stream;
use holdfast_storage::types::stream::{Consumer, Group, Idempotency, StreamEntry, StreamId};

use super::groups::no_group;
use super::idempotency::retention_of;
use super::ids::{reply_entry, reply_id};
use crate::context::{CommandResult, DataContext, TypedValues};
use crate::results::check_cold_reply;

/// Default COUNT of XINFO STREAM FULL.
const FULL_COUNT: usize = 10;

/// `XINFO STREAM key [FULL [COUNT count]]`, XINFO GROUPS key, XINFO CONSUMERS key group, XINFO HELP
pub fn xinfo(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let subcommand = arguments[1];
    if is(subcommand, "HELP") {
        help::reply(reply, arguments);
        return Ok(());
    }
    let &[_, _, key, ref options @ ..] = *arguments else {
        return Err(CommandError::subcommand_syntax(arguments));
    };
    let stream = data.stream(key)?.ok_or(CommandError::NoSuchKey)?;
    match *options {
        [name] if is(subcommand, "CONSUMERS") => {
            let group = stream.group(name).ok_or_else(|| no_group(key, name))?;
            consumers(reply, group, data.now_ms());
        }
        [] if is(subcommand, "GROUPS") => groups(reply, stream),
        [] if is(subcommand, "STREAM") => {
            head(reply, stream, 3);
            reply.bulk(b"groups");
            reply.count(stream.groups().len());
            reply.bulk(b"first-entry");
            let first = stream.range(StreamId::MIN, StreamId::MAX).next();
            entry_or_null(reply, first);
            reply.bulk(b"last-entry");
            let last = stream.range_down(StreamId::MIN, StreamId::MAX).next();
            entry_or_null(reply, last);
        }
        [how] if is(subcommand, "STREAM") && is(how, "FULL") => full(reply, stream, FULL_COUNT),
        [how, option, count] if is(subcommand, "STREAM") && is(how, "FULL") && is(option, "COUNT") => {
            let count = match usize::try_from(integer(count)?) {
                Ok(0) => usize::MAX,
                count => count.unwrap_or(FULL_COUNT),
            };
            check_cold_reply(data, reply, stream.cold_bytes_in(StreamId::MIN, StreamId::MAX, count))?;
            full(reply, stream, count);
        }
        _ => return Err(CommandError::subcommand_syntax(arguments)),
    }
    Ok(())
}

fn entry_or_null(reply: &mut ReplyWriter<'_>, entry: Option<StreamEntry<'_>>) {
    match entry {
        Some(entry) => reply_entry(reply, &entry),
        None => reply.null(),
    }
}

fn number_or_null(reply: &mut ReplyWriter<'_>, number: Option<i64>) {
    match number {
        Some(number) => reply.integer(number),
        None => reply.null(),
    }
}

fn field(reply: &mut ReplyWriter<'_>, name: &str, number: usize) {
    reply.bulk(name.as_bytes());
    reply.count(number);
}

/// Writes the fields with which both forms of XINFO STREAM begin. `more` fields follow them.
fn head(reply: &mut ReplyWriter<'_>, stream: &Stream, more: usize) {
    let counters = stream.counters();
    reply.map(13 + more);
    field(reply, "length", stream.len());
    // Redis keeps a stream's nodes in a radix tree. holdfast has no such tree, and shows the numbers that it
    // would have.
    field(reply, "radix-tree-keys", stream.node_count());
    field(reply, "radix-tree-nodes", stream.node_count() + 1);
    reply.bulk(b"last-generated-id");
    reply_id(reply, counters.last_id);
    reply.bulk(b"max-deleted-entry-id");
    reply_id(reply, counters.max_deleted);
    field(reply, "entries-added", counters.added as usize);
    reply.bulk(b"recorded-first-entry-id");
    reply_id(reply, stream.first_entry_id());
    let retention = retention_of(Some(stream));
    let known = stream.idempotency();
    field(reply, "idmp-duration", retention.duration_s as usize);
    field(reply, "idmp-maxsize", retention.names_max as usize);
    field(reply, "pids-tracked", known.map_or(0, Idempotency::producer_count));
    field(reply, "iids-tracked", known.map_or(0, Idempotency::name_count));
    field(reply, "iids-added", known.map_or(0, Idempotency::added) as usize);
    field(reply, "iids-duplicates", known.map_or(0, Idempotency::duplicates) as usize);
}

/// Writes how far a group has read, and how many entries it still has to read.
fn progress(reply: &mut ReplyWriter<'_>, stream: &Stream, group: &Group) {
    reply.bulk(b"entries-read");
    number_or_null(reply, group.entries_read().map(|read| read as i64));
    reply.bulk(b"lag");
    number_or_null(reply, stream.lag(group));
}

fn groups(reply: &mut ReplyWriter<'_>, stream: &Stream) {
    reply.array(stream.groups().len());
    for (name, group) in stream.groups() {
        reply.map(6);
        reply.bulk(b"name");
        reply.bulk(name);
        field(reply, "consumers", group.consumers().len());
        field(reply, "pending", group.pending_len());
        reply.bulk(b"last-delivered-id");
        reply_id(reply, group.last_id());
        progress(reply, stream, group);
    }
}

fn consumers(reply: &mut ReplyWriter<'_>, group: &Group, now_ms: u64) {
    reply.array(group.consumers().len());
    for consumer in group.consumers() {
        reply.map(4);
        reply.bulk(b"name");
        reply.bulk(consumer.name());
        field(reply, "pending", consumer.pending_len());
        field(reply, "idle", now_ms.saturating_sub(consumer.seen_ms()) as usize);
        reply.bulk(b"inactive");
        reply.integer(match consumer.active_ms() {
            0 => -1,
            active_ms => now_ms.saturating_sub(active_ms) as i64,
        });
    }
}

fn full(reply: &mut ReplyWriter<'_>, stream: &Stream, count: usize) {
    head(reply, stream, 2);
    reply.bulk(b"entries");
    reply.array(stream.len().min(count));
    stream.range(StreamId::MIN, StreamId::MAX).take(count).for_each(|entry| reply_entry(reply, &entry));
    reply.bulk(b"groups");
    reply.array(stream.groups().len());
    for (name, group) in stream.groups() {
        reply.map(8);
        reply.bulk(b"name");
        reply.bulk(name);
        reply.bulk(b"last-delivered-id");
        reply_id(reply, group.last_id());
        progress(reply, stream, group);
        field(reply, "pel-count", group.pending_len());
        field(reply, "nacked-count", group.released_len());
        reply.bulk(b"pending");
        reply.array(group.pending_len().min(count));
        for pending in group.pending_from(StreamId::MIN).take(count) {
            reply.array(4);
            reply_id(reply, pending.id);
            reply.bulk(pending.consumer_name());
            reply.integer(pending.delivered_ms as i64);
            reply.integer(pending.shown_count());
        }
        reply.bulk(b"consumers");
        reply.array(group.consumers().len());
        group.consumers().for_each(|consumer| full_consumer(reply, group, consumer, count));
    }
}

fn full_consumer(reply: &mut ReplyWriter<'_>, group: &Group, consumer: &Consumer, count: usize) {
    reply.map(5);
    reply.bulk(b"name");
    reply.bulk(consumer.name());
    field(reply, "seen-time", consumer.seen_ms() as usize);
    reply.bulk(b"active-time");
    reply.integer(if consumer.active_ms() == 0 { -1 } else { consumer.active_ms() as i64 });
    field(reply, "pel-count", consumer.pending_len());
    reply.bulk(b"pending");
    reply.array(consumer.pending_len().min(count));
    let pending = consumer.pending_from(StreamId::MIN).take(count);
    for pending in pending.filter_map(|id| group.pending(id)) {
        reply.array(3);
        reply_id(reply, pending.id);
        reply.integer(pending.delivered_ms as i64);
        reply.integer(pending.shown_count());
    }
}
