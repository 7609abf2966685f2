//! Commands that copy or move a value to another key or database: RENAME RENAMENX COPY MOVE.

use holdfast_ids::DatabaseId;
use holdfast_protocol::command_table::arguments::{OptionReader, integer};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::slots::LockedSlots;

use crate::context::{CommandResult, DataContext, whole};
use crate::results::check_memory;

/// RENAME key newkey
pub fn rename(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let from = arguments[1];
    let to = arguments[2];
    if data.touch(from).is_none() {
        return Err(CommandError::NoSuchKey);
    }
    if from != to {
        data.rename(from, to)?;
    }
    reply.ok();
    Ok(())
}

/// RENAMENX key newkey
pub fn renamenx(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let from = arguments[1];
    let to = arguments[2];
    if data.touch(from).is_none() {
        return Err(CommandError::NoSuchKey);
    }
    let is_free = data.touch(to).is_none();
    if is_free {
        data.fill_free_name(|data| data.rename(from, to))?;
    }
    reply.integer(is_free.into());
    Ok(())
}

/// `COPY source destination [DB destination-db] [REPLACE]`
pub fn copy(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, databases, .. } = context;
    let from = arguments[1];
    let to = arguments[2];
    let mut replace = false;
    let here = data.database();
    let mut there = here;
    let mut options = OptionReader::after(arguments, 3);
    while options.next_word().is_some() {
        if options.is("REPLACE") {
            replace = true;
        } else if options.is("DB") && options.remaining() > 0 {
            let number = options.value()?;
            if databases.in_cluster && databases.count == 1 && integer(number)? != 0 {
                let text = "ERR Copying to another database is not allowed in cluster mode";
                return Err(CommandError::Text(text.into()));
            }
            there = databases.parse_id(number)?;
        } else {
            return Err(CommandError::Syntax);
        }
    }
    if from == to && here == there {
        return Err(CommandError::SameObject);
    }
    let copies = whole(data.get(from))?.is_some() && (replace || !exists(data, there, to));
    if copies {
        check_memory(data, data.keyspace(from).memory_usage(from, 0).unwrap_or(0))?;
    }
    if copies && replace {
        data.copy_value(from, there, to)?;
    } else if copies {
        data.fill_free_name(|data| data.copy_value(from, there, to))?;
    }
    reply.integer(copies.into());
    Ok(())
}

/// MOVE key db
pub fn move_key(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, databases, .. } = context;
    if databases.in_cluster && databases.count == 1 {
        return Err(CommandError::Text("ERR MOVE is not allowed in cluster mode".into()));
    }
    let key = arguments[1];
    let here = data.database();
    let there = databases.parse_id(arguments[2])?;
    if here == there {
        return Err(CommandError::SameObject);
    }
    let moves = data.touch(key).is_some() && !exists(data, there, key);
    if moves {
        data.move_to_database(key, there)?;
    }
    reply.integer(moves.into());
    Ok(())
}

fn exists(data: &mut LockedSlots<'_>, database: DatabaseId, key: &[u8]) -> bool {
    let here = data.database();
    data.select(database);
    let exists = data.touch(key).is_some();
    data.select(here);
    exists
}
