//! How values are stored: OBJECT ENCODING, REFCOUNT, IDLETIME, FREQ; MEMORY USAGE.

use holdfast_protocol::command_table::arguments::OptionReader;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::help;
use holdfast_storage::types::last_use;

use crate::context::{CommandResult, DataContext};
use crate::partitioned_set::is_partitioned;

/// OBJECT ENCODING|REFCOUNT|IDLETIME|FREQ key, OBJECT HELP
pub fn object(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let subcommand = arguments[1].to_ascii_lowercase();
    let key = match (subcommand.as_slice(), &arguments[2..]) {
        (b"help", []) => {
            help::reply(reply, arguments);
            return Ok(());
        }
        (b"encoding" | b"refcount" | b"idletime" | b"freq", &[key]) => key,
        _ => return Err(CommandError::unknown_subcommand(arguments)),
    };
    let Some(found) = data.find(key) else {
        reply.null();
        return Ok(());
    };
    match subcommand.as_slice() {
        b"encoding" if is_partitioned(found.warm_value()) => reply.bulk(b"partitioned"),
        b"encoding" => {
            let encoding = data.keyspace(key).encoding(key, data.now_ms());
            reply.bulk_or_null(encoding.map(str::as_bytes));
        }
        // No two keys share a value, as in Redis 8 and Valkey 9.
        b"refcount" => reply.integer(1),
        b"idletime" => reply.count(data.keyspace(key).idle_seconds(key, data.now_ms()).unwrap_or(0) as usize),
        _ if last_use::is_counted() => {
            reply.count(data.keyspace(key).frequency(key, data.now_ms()).unwrap_or(0).into());
        }
        _ => {
            let text = "ERR An LFU maxmemory policy is not selected, so access frequency is not tracked.";
            return Err(CommandError::Text(text.into()));
        }
    }
    Ok(())
}

/// `MEMORY USAGE key [SAMPLES count]`
pub fn memory_usage(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[2];
    let mut options = OptionReader::after(arguments, 3);
    while options.next_word().is_some() {
        if !options.is("SAMPLES") || options.integer()? < 0 {
            return Err(CommandError::Syntax);
        }
    }
    crate::context::whole(data.find(key).and_then(|found| found.warm_value()))?;
    match data.keyspace(key).data_size(key, data.now_ms()) {
        Some(bytes) => reply.count(bytes),
        None => reply.null(),
    }
    Ok(())
}
