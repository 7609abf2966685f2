//! SETBIT and GETBIT: single bits.

use holdfast_protocol::command_table::arguments::integer_or;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::mutation::Mutation;

use super::offset;
use crate::context::{CommandResult, DataContext, TypedValues};
use crate::results::check_growth;

/// The mask for the bit at `offset` within its byte.
fn mask(offset: u64) -> u8 {
    0x80 >> (offset % 8)
}

/// SETBIT key offset value
pub fn setbit(context: &mut DataContext<'_, '_>) -> CommandResult {
    const NO_BIT: &str = "ERR bit is not an integer or out of range";
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    let offset = offset(arguments[2])?;
    let is_set = match integer_or(arguments[3], NO_BIT)? {
        0 => false,
        1 => true,
        _ => return Err(CommandError::Text(NO_BIT.into())),
    };
    let place = offset / 8;
    let mask = mask(offset);
    let mut buffer = itoa::Buffer::new();
    let string = data.string(key)?.map_or(&[][..], |string| string.bytes(&mut buffer));
    check_growth(data, string.len(), place)?;
    let known = string.get(place as usize).copied();
    let byte = known.unwrap_or(0);
    let was_set = byte & mask != 0;
    // A bit beyond the string's end makes the string longer, even if the bit is 0.
    if known.is_none() || was_set != is_set {
        let byte = if is_set { byte | mask } else { byte & !mask };
        data.mutate(&Mutation::SpliceString { key: key.into(), offset: place, bytes: (&[byte][..]).into() })?;
    }
    reply.integer(was_set.into());
    Ok(())
}

/// GETBIT key offset
pub fn getbit(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let offset = offset(arguments[2])?;
    let mut buffer = itoa::Buffer::new();
    let bytes = data.string(arguments[1])?.map_or(&b""[..], |string| string.bytes(&mut buffer));
    let byte = bytes.get((offset / 8) as usize).copied().unwrap_or(0);
    reply.integer((byte & mask(offset) != 0).into());
    Ok(())
}
