//! Finds a command's filter, and limits the number of its items.

use holdfast_bloom::Filter;
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_storage::slots::LockedSlots;

use crate::extension_types;

/// The most items in one command. This bounds the command's record, which has 16 bytes for each new item.
const ITEMS_MAX: usize = 1 << 20;
/// The most bits that the lookups of one command may have to read. This bounds how long the command holds its
/// slot: about a second, even if a client has crafted a filter in which no lookup ends early.
const PROBES_MAX: usize = 1 << 28;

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
/// Also when the filter has too many hash functions for that many items.
pub(super) fn filter_for_items<'d>(
    data: &'d LockedSlots<'_>,
    key: &[u8],
    item_count: usize,
) -> CommandResult<Option<&'d Filter>> {
    let filter = filter(data, key)?;
    let layers = filter.map_or(&[][..], Filter::layers);
    let probes: usize = layers.iter().map(|layer| usize::from(layer.shape.slices)).sum();
    if item_count * probes > PROBES_MAX {
        let items_max = PROBES_MAX / probes;
        let text = format!(
            "ERR the filter's layers have {probes} hash functions, so one command may have at most {items_max} items: \
             send several commands"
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
