//! Finds a command's filter, and limits the number of its items.

use holdfast_bloom::Filter;
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_storage::slots::LockedSlots;

use crate::extension_types;

/// The most items in one command. This bounds the command's record, which has 16 bytes for each new item.
const ITEMS_MAX: usize = 1 << 20;

/// The filter at `key`, if the key exists.
///
/// # Errors
/// WRONGTYPE, or when the filter is still being loaded: it would deny items that it contains.
pub(super) fn filter<'d>(data: &'d LockedSlots<'_>, key: &[u8]) -> CommandResult<Option<&'d Filter>> {
    match extension_types::read::<Filter>(data, key)? {
        Some(filter) if !filter.is_complete() => Err(CommandError::err(
            "the filter is not completely loaded: send its remaining chunks with BF.LOADCHUNK, or delete the key",
        )),
        filter => Ok(filter),
    }
}

/// The error for a missing key.
pub(super) fn not_found() -> CommandError {
    CommandError::err("not found")
}

/// Checks that a command may add this many items.
pub(super) fn check_item_count(count: usize) -> CommandResult {
    if count > ITEMS_MAX {
        let text = format!("ERR one command may add at most {ITEMS_MAX} items: send several commands");
        return Err(CommandError::OwnLimit(text.into()));
    }
    Ok(())
}
