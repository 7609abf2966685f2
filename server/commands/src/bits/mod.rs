//! Commands that use strings as arrays of bits. Bit 0 is the highest bit of the first byte. Beyond the
//! string's end all bits are 0.

pub mod setbit;
pub mod search;
pub mod bitop;
mod bitfield_integer;
pub mod bitfield;

use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::number;

use super::strings::STRING_BYTES_MAX;
use crate::context::CommandResult;

/// Reads the offset of a bit. It must be within the longest possible string.
fn offset(text: &[u8]) -> CommandResult<u64> {
    offset_in_units(text, 1)
}

/// Reads an offset that is given as a number of units, each of `unit_bits` bits. Returns it in bits.
fn offset_in_units(text: &[u8], unit_bits: u32) -> CommandResult<u64> {
    let units = number::parse_i64(text).and_then(|number| u64::try_from(number).ok());
    let offset = units.and_then(|units| units.checked_mul(unit_bits.into()));
    offset
        .filter(|offset| offset / 8 < STRING_BYTES_MAX)
        .ok_or(CommandError::Text("ERR bit offset is not an integer or out of range".into()))
}

#[cfg(test)]
mod tests;
