//! Recomputes checksums. A random change almost never passes a checksum, so a target reads its bytes twice:
//! as they are, and with recomputed checksums.

use std::ops::Range;

/// Writes the CRC of `covered` to `at`, little-endian, if both ranges exist.
pub fn write_crc(bytes: &mut [u8], at: Range<usize>, covered: Range<usize>) {
    if let Some(crc) = bytes.get(covered).map(crc32fast::hash)
        && let Some(place) = bytes.get_mut(at)
    {
        place.copy_from_slice(&crc.to_le_bytes());
    }
}

/// Splits off the next part of `input`. Its length comes first, in one or two bytes.
pub fn next_part<'a>(input: &mut &'a [u8]) -> &'a [u8] {
    let Some((&length, rest)) = input.split_first() else { return &[] };
    let (length, rest) = match rest.split_first() {
        Some((&high, rest)) if length & 0x80 != 0 => {
            (usize::from(length & 0x7f) << 8 | usize::from(high), rest)
        }
        _ => (usize::from(length), rest),
    };
    let (part, rest) = rest.split_at(length.min(rest.len()));
    *input = rest;
    part
}
