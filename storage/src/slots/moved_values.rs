//! FORMAT: marks in the log that let a replica move a renamed value from one slot to another in memory,
//! instead of rebuilding the value from the log. Each mark is logged as the deletion of a key that never
//! exists, in the system database.
//!
//! ```text
//! in the source's slot:   ":leaves " number    Delete
//! in the target's slot:   ":arrives " number   Restore or SetString, and further parts   ":arrived"
//! ```
//!
//! The number in a mark is decimal, and increases with each move within a group of records. The mark
//! ":arrives" is always at the beginning of a record. A reader may ignore the marks, because each slot's
//! records are complete without them. So the recovery of a slot never needs another slot's log.

use holdfast_ids::DatabaseId;

use super::slot::Slot;
use crate::apply::{Applied, ApplyError};
use crate::mutation::Mutation;
use crate::types::deferred_free::free_later;
use crate::types::entry::Entry;

/// A moved value gets marks in the log only if it takes at least this many bytes there.
pub(super) const MARKED_BYTES_MIN: usize = 1024;

/// A marker in the log that says that the following mutations move a value out of a slot or into it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Mark {
    Leaves(u64),
    Arrives(u64),
    Arrived,
}

impl Mark {
    /// See [`Self::arrival_in`].
    pub(super) const BEGINNING_BYTES: usize = 48;

    /// A mark is logged as the deletion of a special key. This returns that key.
    pub(super) fn key(self) -> Vec<u8> {
        match self {
            Self::Leaves(number) => format!(":leaves {number}").into_bytes(),
            Self::Arrives(number) => format!(":arrives {number}").into_bytes(),
            Self::Arrived => b":arrived".into(),
        }
    }

    /// If a record's body begins with the mark for an arriving value, returns the value's number. Only the
    /// first [`Self::BEGINNING_BYTES`] are examined, without decoding them, because a wrong answer only costs
    /// time.
    pub(super) fn arrival_in(body: &[u8]) -> Option<u64> {
        let (word, beginning) = (b":arrives ", &body[..body.len().min(Self::BEGINNING_BYTES)]);
        let after = beginning.windows(word.len()).position(|bytes| bytes == word)? + word.len();
        str::from_utf8(beginning[after..].split(|byte| !byte.is_ascii_digit()).next()?).ok()?.parse().ok()
    }

    /// Returns the mark that this mutation of this database represents, if any.
    pub(super) fn of(database: DatabaseId, mutation: &Mutation<'_>) -> Option<Self> {
        let (DatabaseId::SYSTEM, Mutation::Delete { key, .. }) = (database, mutation) else { return None };
        let text = str::from_utf8(key).ok()?;
        match text.split_once(' ') {
            Some((":leaves", number)) => number.parse().ok().map(Self::Leaves),
            Some((":arrives", number)) => number.parse().ok().map(Self::Arrives),
            _ => (text == ":arrived").then_some(Self::Arrived),
        }
    }
}

/// Applies the mutations of one group. A value is moved if its source's records were applied just before, as
/// a part of this group. Otherwise it is built from the logged bytes.
#[derive(Default)]
pub(super) struct MovedValues {
    taken: foldhash::HashMap<u64, Entry>,
    /// The mark that precedes the next mutation, if any.
    mark: Option<Mark>,
    /// The value has already been moved to its destination, so the remaining logged parts of it are skipped.
    is_placed: bool,
}

impl MovedValues {
    /// Applies a mutation with the same effect as [`Slot::apply`], but moves a marked value instead of
    /// rebuilding it.
    pub(super) fn apply(
        &mut self,
        slot: &mut Slot,
        database: DatabaseId,
        mutation: &Mutation<'_>,
    ) -> Result<Applied, ApplyError> {
        if let Some(mark) = Mark::of(database, mutation) {
            (self.mark, self.is_placed) = (Some(mark), false);
            return Ok(Applied::NOTHING);
        }
        match (self.mark.take(), mutation) {
            // Do not skip changes of in-flight elements (popped, but not yet confirmed), because the replaced
            // key's in-flight elements are deleted between the marks.
            _ if self.is_placed && database != DatabaseId::IN_FLIGHT => Ok(Applied::NOTHING),
            (Some(Mark::Leaves(number)), Mutation::Delete { key, .. }) => {
                self.taken.extend(slot.take_entry(database, key)?.map(|entry| (number, entry)));
                Ok(Applied::ONE)
            }
            (
                Some(Mark::Arrives(number)),
                Mutation::Restore { key, .. } | Mutation::SetString { key, .. },
            ) if let Some(entry) = self.taken.remove(&number) => {
                self.is_placed = true;
                slot.put_entry(database, key, entry)
            }
            _ => slot.apply(database, mutation),
        }
    }
}

impl Drop for MovedValues {
    fn drop(&mut self) {
        for (_, entry) in self.taken.drain() {
            let bytes = entry.memory_bytes();
            free_later(entry, bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use holdfast_test_support::samples;

    use super::*;
    use crate::slots::entries::deletion;

    #[test]
    fn marks_have_the_bytes_of_the_samples() {
        let marks =
            [("leaves", Mark::Leaves(17)), ("arrives", Mark::Arrives(17)), ("arrived", Mark::Arrived)];
        samples::check("moved-values", &marks.map(|(name, mark)| (name.to_owned(), mark.key())));
        for (_, mark) in marks {
            assert_eq!(Mark::of(DatabaseId::SYSTEM, &deletion(&mark.key())), Some(mark));
            assert_eq!(Mark::of(DatabaseId::ZERO, &deletion(&mark.key())), None, "a client's key");
        }
    }
}
