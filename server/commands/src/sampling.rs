//! Random choice of members, for SPOP, SRANDMEMBER, ZRANDMEMBER and similar commands.

use fastrand::Rng;
use foldhash::{HashSet, HashSetExt};
use holdfast_protocol::command_table::arguments::within;
use holdfast_protocol::command_table::errors::CommandError;

use crate::context::CommandResult;

/// Maximum number of members in a reply with repetitions. A client may ask for more members than exist, and
/// the reply is built in memory while the slot is locked. Redis has no such limit and would run out of
/// memory.
const REPEATED_MEMBERS_MAX: u64 = 1 << 24;

/// How many members a client wants.
#[derive(Clone, Copy)]
pub struct SampleSize {
    /// Number of members.
    pub count: usize,
    /// Whether the reply has exactly `count` members, with repetitions. Otherwise all are different, and
    /// there may be fewer.
    pub may_repeat: bool,
}

/// Reads the count of SRANDMEMBER and similar commands. A negative count allows repetitions.
///
/// # Errors
/// When it is not a number, or asks for more members than one reply can hold.
pub fn sample_size(argument: &[u8]) -> CommandResult<SampleSize> {
    let count = within(argument, -i64::MAX..=i64::MAX)?;
    if count < 0 && count.unsigned_abs() > REPEATED_MEMBERS_MAX {
        return Err(CommandError::OutOfRange);
    }
    Ok(SampleSize {
        count: usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX),
        may_repeat: count < 0,
    })
}

/// Chooses `count` different indexes below `length`, in random order. Every choice is equally likely.
///
/// # Panics
/// When `count` exceeds `length`.
pub fn distinct_indexes(length: usize, count: usize, rng: &mut Rng) -> Vec<usize> {
    assert!(count <= length, "cannot choose {count} different indexes below {length}");
    if count > length / 3 {
        let mut all: Vec<usize> = (0..length).collect();
        for index in 0..count {
            all.swap(index, rng.usize(index..length));
        }
        all.truncate(count);
        return all;
    }
    // Floyd's algorithm: the set grows by one index in each round, whatever the random numbers are.
    let mut chosen = HashSet::with_capacity(count);
    let mut indexes = Vec::with_capacity(count);
    for highest in length - count..length {
        let candidate = rng.usize(..=highest);
        let index = if chosen.insert(candidate) { candidate } else { highest };
        chosen.insert(index);
        indexes.push(index);
    }
    rng.shuffle(&mut indexes);
    indexes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indexes_are_different_and_every_index_can_be_chosen() {
        let mut rng = Rng::with_seed(7);
        for (length, count) in [(10, 3), (10, 4), (10, 10), (1, 1), (5, 0), (0, 0), (1000, 20)] {
            let mut seen = HashSet::new();
            for _ in 0..2000 {
                let indexes = distinct_indexes(length, count, &mut rng);
                let different: HashSet<_> = indexes.iter().copied().collect();
                assert_eq!(different.len(), count);
                assert!(indexes.iter().all(|&index| index < length));
                seen.extend(different);
            }
            assert_eq!(seen.len(), if count == 0 { 0 } else { length }, "{count} of {length}");
        }
    }
}
