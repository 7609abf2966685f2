//! BITCOUNT and BITPOS: count bits and search for them, eight bytes at a time.

use std::ops::Range;

use holdfast_protocol::command_table::arguments::{integer, is};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::platform::vectors::with_wide_vectors;

use crate::context::{CommandResult, DataContext, TypedValues};

/// The unit in which a client gives a range: BYTE or BIT. The value of each variant is the number of bits in
/// the unit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Unit {
    Bytes = 8,
    Bits = 1,
}

impl Unit {
    fn parse(word: &[u8]) -> CommandResult<Self> {
        if is(word, "BIT") {
            Ok(Self::Bits)
        } else if is(word, "BYTE") {
            Ok(Self::Bytes)
        } else {
            Err(CommandError::Syntax)
        }
    }

    /// Number of units in `bytes` bytes.
    fn count(self, bytes: usize) -> i64 {
        bytes as i64 * 8 / self as i64
    }

    /// The bits from unit `start` to unit `end`, both included, in a string of `length` bytes. Negative
    /// numbers count from its end. As in Redis, a position before the string means its first unit.
    fn range(self, start: i64, end: i64, length: usize) -> Range<usize> {
        let count = self.count(length);
        let from_start = |index: i64| if index < 0 { (index + count).max(0) } else { index };
        let start = from_start(start);
        let end = from_start(end).min(count - 1);
        if start > end {
            return 0..0;
        }
        start as usize * self as usize..(end as usize + 1) * self as usize
    }
}

/// `BITCOUNT key [start [end [BYTE|BIT]]]`
pub fn bitcount(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let (start, end, unit) = match arguments[2..] {
        [] => (0, -1, Unit::Bytes),
        [start] => (integer(start)?, -1, Unit::Bytes),
        [start, end] => (integer(start)?, integer(end)?, Unit::Bytes),
        [start, end, unit] => (integer(start)?, integer(end)?, Unit::parse(unit)?),
        _ => return Err(CommandError::Syntax),
    };
    let mut buffer = itoa::Buffer::new();
    let bytes = data.string(arguments[1])?.map_or(&[][..], |string| string.bytes(&mut buffer));
    let is_reversed = start < 0 && start > end;
    reply.count(if is_reversed { 0 } else { count(bytes, unit.range(start, end, bytes.len())) });
    Ok(())
}

/// `BITPOS key bit [start [end [BYTE|BIT]]]`
pub fn bitpos(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let wanted = match integer(arguments[2])? {
        0 => false,
        1 => true,
        _ => return Err(CommandError::Text("ERR The bit argument must be 1 or 0.".into())),
    };
    let (start, unit, end) = match arguments[3..] {
        [] => (0, Unit::Bytes, None),
        [start] => (integer(start)?, Unit::Bytes, None),
        [start, end] => (integer(start)?, Unit::Bytes, Some(integer(end)?)),
        [start, end, unit] => (integer(start)?, Unit::parse(unit)?, Some(integer(end)?)),
        _ => return Err(CommandError::Syntax),
    };
    let mut buffer = itoa::Buffer::new();
    let Some(string) = data.string(arguments[1])? else {
        reply.integer(if wanted { -1 } else { 0 });
        return Ok(());
    };
    let bytes = string.bytes(&mut buffer);
    let range = unit.range(start, end.unwrap_or(-1), bytes.len());
    let has_end = end.is_some();
    let index = match first(bytes, range.clone(), wanted) {
        Some(index) => index as i64,
        // Without an `end` argument, the string is treated as padded with zero bits.
        None if !wanted && !has_end && !range.is_empty() => range.end as i64,
        None => -1,
    };
    reply.integer(index);
    Ok(())
}

fn is_set(bytes: &[u8], index: usize) -> bool {
    bytes[index / 8] & (0x80 >> (index % 8)) != 0
}

/// Splits a range of bits: the bits before its first whole byte, its whole bytes, and the bits after them.
fn parts(range: Range<usize>) -> (Range<usize>, Range<usize>, Range<usize>) {
    let whole_from = range.start.next_multiple_of(8).min(range.end);
    let whole_to = (range.end / 8 * 8).max(whole_from);
    (range.start..whole_from, whole_from.div_ceil(8)..whole_to.div_ceil(8), whole_to..range.end)
}

/// Number of bits in the range that are set.
fn count(bytes: &[u8], range: Range<usize>) -> usize {
    let (head, whole, tail) = parts(range);
    let (words, rest) = bytes[whole].as_chunks::<8>();
    let in_words: usize =
        with_wide_vectors(|| words.iter().map(|word| u64::from_ne_bytes(*word).count_ones() as usize).sum());
    let in_rest: usize = rest.iter().map(|byte| byte.count_ones() as usize).sum();
    in_words + in_rest + head.chain(tail).filter(|index| is_set(bytes, *index)).count()
}

/// Position of the first bit in `range` that equals `wanted`.
fn first(bytes: &[u8], range: Range<usize>, wanted: bool) -> Option<usize> {
    let (mut head, whole, mut tail) = parts(range);
    let is_wanted = |index: &usize| is_set(bytes, *index) == wanted;
    head.find(is_wanted)
        .or_else(|| Some(whole.start * 8 + first_in_bytes(&bytes[whole], wanted)?))
        .or_else(|| tail.find(is_wanted))
}

/// The length of the longest prefix that consists of whole blocks of `N` bytes that are all equal to `fill`.
fn filled_len<const N: usize>(bytes: &[u8], fill: u8) -> usize {
    let (blocks, _) = bytes.as_chunks::<N>();
    if blocks.is_empty() {
        return 0;
    }
    let filled = [fill; N];
    blocks.iter().take_while(|block| **block == filled).count() * N
}

fn first_in_bytes(bytes: &[u8], wanted: bool) -> Option<usize> {
    let other = if wanted { 0 } else { 0xff };
    // Skip blocks of 1024 bytes first. The C library compares such blocks with the widest vector instructions
    // that the processor supports.
    let skipped = filled_len::<1024>(bytes, other);
    let skipped = skipped + filled_len::<8>(&bytes[skipped..], other);
    let byte = skipped + bytes[skipped..].iter().position(|byte| *byte != other)?;
    Some(byte * 8 + (bytes[byte] ^ other).leading_zeros() as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bits_are_counted_and_found_in_every_range_as_one_by_one() {
        let mut rng = fastrand::Rng::with_seed(4);
        for round in 0..3000 {
            let fill = [0, 0xff, 0x10, 0xf7][rng.usize(..4)];
            let mut bytes = vec![fill; rng.usize(..if round % 10 == 0 { 4000 } else { 40 })];
            if let Some(byte) = rng.choice(&mut bytes) {
                *byte = 0x5a;
            }
            let end = rng.usize(..=bytes.len() * 8);
            let range = rng.usize(..=end)..end;
            let set = range.clone().filter(|index| is_set(&bytes, *index)).count();
            assert_eq!(count(&bytes, range.clone()), set, "{bytes:x?} {range:?}");
            for wanted in [true, false] {
                let index = range.clone().find(|index| is_set(&bytes, *index) == wanted);
                assert_eq!(first(&bytes, range.clone(), wanted), index, "{bytes:x?} {range:?} {wanted}");
            }
        }
    }
}
