//! The commands that copy a filter in chunks.

use holdfast_bloom::{Filter, chunks};
use holdfast_protocol::command_table::arguments::at_least;
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};

use super::access::{filter, not_found};
use crate::context::DataContext;
use crate::extension_types;
use crate::results::check_memory;

fn iterator(text: &[u8]) -> CommandResult<usize> {
    Ok(at_least(text, 0, "ERR the iterator must be an integer that is not negative")? as usize)
}

/// BF.SCANDUMP key iterator
pub fn scandump(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let chunk = chunks::after(filter(data, arguments[1])?.ok_or_else(not_found)?, iterator(arguments[2])?);
    reply.array(2);
    reply.count(chunk.as_ref().map_or(0, |chunk| chunk.iterator));
    reply.bulk(chunk.as_ref().map_or(&[], |chunk| &chunk.bytes));
    Ok(())
}

/// BF.LOADCHUNK key iterator data
pub fn loadchunk(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let (key, bytes) = (arguments[1], arguments[3]);
    // The chunk is copied into the operation, and from there into the filter.
    check_memory(data, 2 * bytes.len())?;
    let filter = extension_types::read::<Filter>(data, key)?;
    let operation = chunks::load(filter, iterator(arguments[2])?, bytes).map_err(|_| {
        CommandError::err(
            "received bad data: load the chunks from holdfast's BF.SCANDUMP into a new key, in their order. \
             Chunks from Redis are not supported",
        )
    })?;
    extension_types::change::<Filter>(data, key, &operation)?;
    reply.ok();
    Ok(())
}
