//! BITOP: combines strings bit by bit.

use foldhash::{HashSet, HashSetExt};
use holdfast_storage::mutation::{DeleteReason, Expiry, Mutation};
use holdfast_storage::types::StringRef;

use crate::command_table::arguments::is;
use crate::command_table::errors::CommandError;
use crate::commands::context::{CommandResult, DataContext, TypedValues};
use crate::commands::distinct::distinct;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    And,
    Or,
    Xor,
    Not,
}

impl Operation {
    fn parse(word: &[u8]) -> CommandResult<Self> {
        match () {
            () if is(word, "AND") => Ok(Self::And),
            () if is(word, "OR") => Ok(Self::Or),
            () if is(word, "XOR") => Ok(Self::Xor),
            () if is(word, "NOT") => Ok(Self::Not),
            () => Err(CommandError::Syntax),
        }
    }

    /// Combines the block with the same block of another source. Beyond a shorter source's end, its bytes
    /// count as zeros.
    fn combine(self, block: &mut [u8], source: &[u8]) {
        let (shared, rest) = block.split_at_mut(source.len());
        let pairs = shared.iter_mut().zip(source);
        match self {
            Self::And => {
                pairs.for_each(|(byte, other)| *byte &= other);
                rest.fill(0);
            }
            Self::Or => pairs.for_each(|(byte, other)| *byte |= other),
            Self::Xor => pairs.for_each(|(byte, other)| *byte ^= other),
            Self::Not => unreachable!("BITOP NOT has only one source"),
        }
    }
}

/// BITOP AND|OR|XOR|NOT destination key [key …]
pub fn bitop(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let (operation, destination) = (Operation::parse(arguments[1])?, arguments[2]);
    if operation == Operation::Not && arguments.len() != 4 {
        let text = "ERR BITOP NOT must be called with a single source key.";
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
    let result = result(operation, &sources);
    if !result.is_empty() {
        let value = result.as_slice().into();
        data.mutate(&Mutation::SetString { key: destination.into(), value, expiry: Expiry::Clear });
    } else if data.get(destination).is_some() {
        data.mutate(&Mutation::Delete { key: destination.into(), reason: DeleteReason::Command });
    }
    reply.count(result.len());
    Ok(())
}

/// The keys whose strings decide the result. Of many keys, each is there at most twice.
fn needed<'a>(operation: Operation, keys: &[&'a [u8]]) -> Vec<&'a [u8]> {
    let mut needed = distinct(keys);
    if operation == Operation::Xor && needed.len() < keys.len() {
        let mut odd = HashSet::new();
        for &key in keys {
            if !odd.remove(&key) {
                odd.insert(key);
            }
        }
        // A string cancels itself out when it is named an even number of times. Only its length counts then.
        let even: Vec<_> = needed.iter().copied().filter(|key| !odd.contains(key)).collect();
        needed.extend(even);
    }
    needed
}

/// The combined string, as long as the longest source. Works block by block, so that each block stays in the
/// processor's cache.
fn result(operation: Operation, sources: &[&[u8]]) -> Vec<u8> {
    const BLOCK_BYTES: usize = 16 << 10;
    let length = sources.iter().map(|source| source.len()).max().unwrap_or(0);
    let mut result = Vec::with_capacity(length);
    for start in (0..length).step_by(BLOCK_BYTES) {
        let end = length.min(start + BLOCK_BYTES);
        let mut blocks = sources.iter().map(|source| &source[start.min(source.len())..end.min(source.len())]);
        result.extend_from_slice(blocks.next().unwrap_or_default());
        result.resize(end, 0);
        let block = &mut result[start..];
        if operation == Operation::Not {
            block.iter_mut().for_each(|byte| *byte = !*byte);
        }
        blocks.for_each(|source| operation.combine(block, source));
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
