//! XGROUP and XACK: consumer groups, and entries that they have acknowledged.

use holdfast_protocol::command_table::arguments::{OptionReader, is};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::help;
use holdfast_storage::mutation::Mutation;
use holdfast_storage::types::stream::Counters;

use super::ids::{id, id_or_end};
use crate::context::{CommandResult, DataContext, TypedValues};

/// Longest name of a group or a consumer in bytes. Every log record about a group or consumer repeats its
/// name, so a long name is logged many times.
const NAME_BYTES_MAX: usize = 64 << 10;

/// Checks the length of names of groups and consumers.
///
/// # Errors
/// When a name is too long.
pub fn check_names(names: &[&[u8]]) -> CommandResult {
    if names.iter().any(|name| name.len() > NAME_BYTES_MAX) {
        Err(CommandError::too_long("the name of a group or consumer", NAME_BYTES_MAX))
    } else {
        Ok(())
    }
}

/// The error for a group that does not exist.
pub fn no_group(key: &[u8], group: &[u8]) -> CommandError {
    let key = String::from_utf8_lossy(key);
    let group = String::from_utf8_lossy(group);
    CommandError::Text(format!("NOGROUP No such consumer group '{group}' for key name '{key}'").into())
}

/// The error for a key or a group that does not exist.
pub fn no_key_or_group(key: &[u8], group: &[u8]) -> CommandError {
    let key = String::from_utf8_lossy(key);
    let group = String::from_utf8_lossy(group);
    CommandError::Text(format!("NOGROUP No such key '{key}' or consumer group '{group}'").into())
}

/// XGROUP CREATE|SETID|DESTROY|CREATECONSUMER|DELCONSUMER key group …, XGROUP HELP
pub fn xgroup(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let text = |text: &'static str| CommandError::Text(text.into());
    if is(arguments[1], "HELP") {
        help::reply(reply, arguments);
        return Ok(());
    }
    let &[_, subcommand, key, name, ..] = *arguments else {
        return Err(CommandError::subcommand_syntax(arguments));
    };
    check_names(&arguments[3..])?;
    let creates = is(subcommand, "CREATE");
    let sets = is(subcommand, "SETID");
    let mut makes_stream = false;
    let mut entries_read = None;
    let mut options = OptionReader::after(arguments, 5);
    while options.next_word().is_some() {
        if creates && options.is("MKSTREAM") {
            makes_stream = true;
        } else if (creates || sets) && options.is("ENTRIESREAD") && options.remaining() > 0 {
            entries_read = match options.integer()? {
                -1 => None,
                count => Some(
                    u64::try_from(count)
                        .map_err(|_| text("ERR value for ENTRIESREAD must be positive or -1"))?,
                ),
            };
        } else {
            return Err(CommandError::subcommand_syntax(arguments));
        }
    }
    let stream = data.stream(key)?;
    if stream.is_none() && !makes_stream {
        return Err(text(
            "ERR The XGROUP subcommand requires the key to exist. To create an empty stream, add MKSTREAM to \
             XGROUP CREATE.",
        ));
    }
    let group = stream.and_then(|stream| stream.group(name));
    let Counters { last_id, added, .. } = stream.map(|stream| stream.counters()).unwrap_or_default();
    let entries_read = entries_read.map(|read| read.min(added));
    let stream_key = key.into();
    let group_name = name.into();
    if creates {
        let is_new_stream = stream.is_none();
        let is_known = group.is_some();
        let from = if arguments[4] == b"$" { last_id } else { id(arguments[4], 0)? };
        if is_known {
            return Err(text("BUSYGROUP Consumer Group name already exists"));
        }
        if is_new_stream {
            data.mutate(&Mutation::StreamSet { key: key.into(), counters: Counters::default() })?;
        }
        data.mutate(&Mutation::GroupSet { key: stream_key, group: group_name, last_id: from, entries_read })?;
        reply.ok();
        return Ok(());
    }
    if is(subcommand, "DESTROY") {
        let is_known = group.is_some();
        if is_known {
            data.mutate(&Mutation::GroupDelete { key: stream_key, group: group_name })?;
        }
        reply.integer(is_known.into());
        return Ok(());
    }
    let group = group.ok_or_else(|| no_group(key, name))?;
    if sets {
        let last_id = if arguments[4] == b"$" { last_id } else { id_or_end(arguments[4], 0)? };
        data.mutate(&Mutation::GroupSet { key: stream_key, group: group_name, last_id, entries_read })?;
        reply.ok();
        return Ok(());
    }
    let consumer = group.consumer(arguments[4]);
    let is_known = consumer.is_some();
    let pending = consumer.map_or(0, |consumer| consumer.pending_len());
    let consumer = arguments[4].into();
    if is(subcommand, "CREATECONSUMER") {
        let at_ms = data.now_ms();
        if !is_known {
            data.mutate(&Mutation::ConsumerSet { key: stream_key, group: group_name, consumer, at_ms })?;
        }
        reply.integer((!is_known).into());
    } else if is(subcommand, "DELCONSUMER") {
        if is_known {
            data.mutate(&Mutation::ConsumerDelete { key: stream_key, group: group_name, consumer })?;
        }
        reply.count(pending);
    } else {
        return Err(CommandError::subcommand_syntax(arguments));
    }
    Ok(())
}

/// `XACK key group id [id …]`
pub fn xack(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    let group = arguments[2];
    let exists = data.stream(key)?.is_some_and(|stream| stream.group(group).is_some());
    let mut acknowledged = 0;
    if exists {
        let ids = arguments[3..].iter().map(|text| id(text, 0)).collect::<CommandResult<Vec<_>>>()?;
        let key = key.into();
        let group = group.into();
        acknowledged = data.mutate(&Mutation::Acknowledge { key, group, ids })?.changed;
    }
    reply.count(acknowledged);
    Ok(())
}
