//! Finds a command's filter, and limits the number of its items.

use holdfast_bloom::Filter;
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_storage::slots::LockedSlots;

use crate::extension_types;

/// The most items in one command. This bounds the command's record, which has 16 bytes for each new item.
const ITEMS_MAX: usize = 1 << 20;
/// The most items in one command, multiplied by the layers of its filter. Each item is looked up in every
/// layer, so this bounds how long the command holds its slot. A filter whose layers double in capacity has
/// fewer than 32 layers, and so takes [`ITEMS_MAX`] items.
const LAYER_LOOKUPS_MAX: usize = 32 * ITEMS_MAX;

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

/// Like [`filter`], for a command that looks up or adds `item_count` items.
///
/// # Errors
/// Also when the filter has too many layers for that many items.
pub(super) fn filter_for_items<'d>(
    data: &'d LockedSlots<'_>,
    key: &[u8],
    item_count: usize,
) -> CommandResult<Option<&'d Filter>> {
    let filter = filter(data, key)?;
    let layers = filter.map_or(0, |filter| filter.layers().len());
    if item_count * layers > LAYER_LOOKUPS_MAX {
        let items_max = LAYER_LOOKUPS_MAX / layers;
        let text = format!(
            "ERR the filter has {layers} layers, so one command may have at most {items_max} items: send several commands"
        );
        return Err(CommandError::OwnLimit(text.into()));
    }
    Ok(filter)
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
