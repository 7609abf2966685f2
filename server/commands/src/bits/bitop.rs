//! BITOP: combines strings bit by bit.

use foldhash::{HashMap, HashMapExt};
use holdfast_protocol::command_table::arguments::is;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::mutation::{DeleteReason, Expiry, Mutation};
use holdfast_storage::platform::vectors::with_wide_vectors;
use holdfast_storage::types::StringRef;

use crate::context::{CommandResult, DataContext, TypedValues};
use crate::distinct::{distinct, first_and_distinct};
use crate::results::{PIECE_BYTES, check_memory, releasing};

/// A result that is longer than this is stored in pieces.
const WHOLE_BYTES_MAX: usize = 16 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    And,
    Or,
    Xor,
    Not,
    /// The bits that are set in the first source and in no other source.
    Diff,
    /// The bits that are set in any other source, but not in the first source.
    Diff1,
    /// The bits that are set in the first source and in at least one other source.
    AndOr,
    /// The bits that are set in exactly one source.
    One,
}

impl Operation {
    fn parse(word: &[u8]) -> CommandResult<Self> {
        if is(word, "AND") {
            Ok(Self::And)
        } else if is(word, "OR") {
            Ok(Self::Or)
        } else if is(word, "XOR") {
            Ok(Self::Xor)
        } else if is(word, "NOT") {
            Ok(Self::Not)
        } else if is(word, "DIFF") {
            Ok(Self::Diff)
        } else if is(word, "DIFF1") {
            Ok(Self::Diff1)
        } else if is(word, "ANDOR") {
            Ok(Self::AndOr)
        } else if is(word, "ONE") {
            Ok(Self::One)
        } else {
            Err(CommandError::Syntax)
        }
    }

    /// Whether the first source is compared with the union of the others.
    fn sets_first_apart(self) -> bool {
        matches!(self, Self::Diff | Self::Diff1 | Self::AndOr)
    }

    /// Combines a block of the first source string with the corresponding block of each other source. A
    /// shorter source is treated as padded with zeros. `spare` is a scratch buffer that is as long as the
    /// block.
    fn combine<'s>(self, block: &mut [u8], others: impl Iterator<Item = &'s [u8]>, spare: &mut [u8]) {
        match self {
            Self::And => others.for_each(|other| {
                merge(block, other, |byte, other| byte & other);
                block[other.len()..].fill(0);
            }),
            Self::Or => others.for_each(|other| merge(block, other, |byte, other| byte | other)),
            Self::Xor => others.for_each(|other| merge(block, other, |byte, other| byte ^ other)),
            Self::Not => block.iter_mut().for_each(|byte| *byte = !*byte),
            Self::Diff | Self::Diff1 | Self::AndOr => {
                spare.fill(0);
                others.for_each(|other| merge(spare, other, |union, other| union | other));
                match self {
                    Self::Diff => merge(block, spare, |first, union| first & !union),
                    Self::Diff1 => merge(block, spare, |first, union| !first & union),
                    _ => merge(block, spare, |first, union| first & union),
                }
            }
            Self::One => {
                spare.copy_from_slice(block);
                for other in others {
                    for ((once, seen), other) in block.iter_mut().zip(spare.iter_mut()).zip(other) {
                        *once = (*once & !other) | (other & !*seen);
                        *seen |= other;
                    }
                }
            }
        }
    }
}

/// Combines `other` into `block` with `rule`, byte by byte. Bytes beyond the end of `other` are unchanged.
fn merge(block: &mut [u8], other: &[u8], rule: impl Fn(u8, u8) -> u8) {
    with_wide_vectors(|| block.iter_mut().zip(other).for_each(|(byte, other)| *byte = rule(*byte, *other)));
}

/// `BITOP AND|OR|XOR|NOT|DIFF|DIFF1|ANDOR|ONE destination key [key …]`
pub fn bitop(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let operation = Operation::parse(arguments[1])?;
    let destination = arguments[2];
    if operation == Operation::Not && arguments.len() != 4 {
        let text = "ERR BITOP NOT must be called with a single source key.";
        return Err(CommandError::Text(text.into()));
    }
    if operation.sets_first_apart() && arguments.len() < 5 {
        let name = String::from_utf8_lossy(arguments[1]).to_ascii_uppercase();
        let text = format!("ERR BITOP {name} must be called with at least two source keys.");
        return Err(CommandError::Text(text.into()));
    }
    let keys = needed(operation, &arguments[3..]);
    let mut strings = Vec::with_capacity(keys.len());
    for key in keys {
        strings.push(data.string(key)?.unwrap_or(StringRef::Bytes(b"")));
    }
    let mut buffers = vec![itoa::Buffer::new(); strings.len()];
    let sources: Vec<&[u8]> =
        strings.iter().zip(&mut buffers).map(|(string, buffer)| string.bytes(buffer)).collect();
    let length = sources.iter().map(|source| source.len()).max().unwrap_or(0);
    check_memory(data, length)?;
    // Each piece is freed as it is stored, so a long result is in memory only once.
    let piece_bytes =
        if length > WHOLE_BYTES_MAX { PIECE_BYTES.max(destination.len()) } else { WHOLE_BYTES_MAX };
    let piece_at = |start: usize| {
        let parts = sources
            .iter()
            .map(|source| &source[start.min(source.len())..(start + piece_bytes).min(source.len())]);
        (start as u64, result(operation, &parts.collect::<Vec<_>>()))
    };
    let pieces: Vec<_> = (0..length).step_by(piece_bytes).map(piece_at).collect();
    if length > 0 {
        data.has_room_for(length + pieces.len() * (destination.len() + 32))?;
        for (offset, piece) in releasing(pieces) {
            let key = destination.into();
            let bytes = piece.into();
            data.mutate(&match offset {
                0 => Mutation::SetString { key, value: bytes, expiry: Expiry::Clear },
                _ => Mutation::SpliceString { key, offset, bytes },
            })?;
        }
    } else if data.touch(destination).is_some() {
        data.mutate(&Mutation::Delete { key: destination.into(), reason: DeleteReason::Command })?;
    }
    reply.count(length);
    Ok(())
}

/// Returns the source keys that must be read to compute the result. If the list of keys is long, repetitions
/// are removed, so that each key appears at most twice.
fn needed<'a>(operation: Operation, keys: &[&'a [u8]]) -> Vec<&'a [u8]> {
    if operation.sets_first_apart() {
        return first_and_distinct(keys);
    }
    let mut needed = distinct(keys);
    if matches!(operation, Operation::Xor | Operation::One) && needed.len() < keys.len() {
        let mut counts: HashMap<&[u8], usize> = HashMap::new();
        keys.iter().for_each(|&key| *counts.entry(key).or_default() += 1);
        // For XOR a string cancels itself out when it is named an even number of times, and for ONE when it
        // is named more than once. So such a key is listed exactly twice, which gives the same result.
        let cancels =
            |count: usize| if operation == Operation::Xor { count.is_multiple_of(2) } else { count > 1 };
        let again: Vec<_> = needed.iter().copied().filter(|key| cancels(counts[key])).collect();
        needed.extend(again);
    }
    needed
}

/// The combined string, as long as the longest source. Works block by block, so that each block stays in the
/// processor's cache.
fn result(operation: Operation, sources: &[&[u8]]) -> Vec<u8> {
    const BLOCK_BYTES: usize = 16 << 10;
    let length = sources.iter().map(|source| source.len()).max().unwrap_or(0);
    let mut result = Vec::with_capacity(length);
    let mut spare = vec![0; length.min(BLOCK_BYTES)];
    for start in (0..length).step_by(BLOCK_BYTES) {
        let end = length.min(start + BLOCK_BYTES);
        let mut blocks = sources.iter().map(|source| &source[start.min(source.len())..end.min(source.len())]);
        result.extend_from_slice(blocks.next().unwrap_or_default());
        result.resize(end, 0);
        operation.combine(&mut result[start..], blocks, &mut spare[..end - start]);
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_of_several_blocks_and_any_length_are_combined_byte_by_byte() {
        let mut rng = fastrand::Rng::with_seed(5);
        let lengths = [50_000, 0, 20_000, 16 << 10];
        let sources = lengths.map(|length| (0..length).map(|_| rng.u8(..)).collect::<Vec<u8>>());
        let sources = [0, 1, 2, 3].map(|index| sources[index].as_slice());
        let at = |source: &[u8], index: usize| source.get(index).copied().unwrap_or(0);
        let check = |operation, sources: &[&[u8]], fold: fn(u8, u8) -> u8| {
            let expected: Vec<u8> = (0..50_000)
                .map(|index| sources.iter().map(|source| at(source, index)).reduce(fold).unwrap())
                .collect();
            assert!(result(operation, sources) == expected);
        };
        for sources in [&sources[..], &[sources[2], sources[0], sources[3]], &[sources[0]]] {
            check(Operation::And, sources, |one, other| one & other);
            check(Operation::Or, sources, |one, other| one | other);
            check(Operation::Xor, sources, |one, other| one ^ other);
        }
        let by_bit = |operation, is_set: fn(bool, usize) -> bool| {
            for (index, byte) in result(operation, &sources).into_iter().enumerate() {
                let has = |source: &[u8]| at(source, index) >> (index % 8) & 1 == 1;
                let others = sources[1..].iter().filter(|source| has(source)).count();
                assert_eq!(byte >> (index % 8) & 1 == 1, is_set(has(sources[0]), others), "{index}");
            }
        };
        by_bit(Operation::Diff, |first, others| first && others == 0);
        by_bit(Operation::Diff1, |first, others| !first && others > 0);
        by_bit(Operation::AndOr, |first, others| first && others > 0);
        by_bit(Operation::One, |first, others| usize::from(first) + others == 1);
        let inverted: Vec<u8> = sources[0].iter().map(|byte| !byte).collect();
        assert!(result(Operation::Not, &sources[..1]) == inverted);
    }

    #[test]
    fn a_string_that_cancels_itself_out_is_combined_twice_for_its_length() {
        let keys: [&[u8]; 6] = [b"once", b"twice", b"thrice", b"twice", b"thrice", b"thrice"];
        assert_eq!(needed(Operation::Or, &keys), [&b"once"[..], b"twice", b"thrice"]);
        assert_eq!(needed(Operation::Xor, &keys), [&b"once"[..], b"twice", b"thrice", b"twice"]);
    }
}
