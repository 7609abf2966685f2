//! FORMAT: the marks by which a replica moves a renamed value from one slot to another, and does not build it
//! again. Each is the deletion of a key that never exists, in the system's database.
//!
//! ```text
//! in the source's slot:   ":leaves " number    Delete
//! in the target's slot:   ":arrives " number   Restore or SetString, and further parts   ":arrived"
//! ```
//!
//! The number is decimal, and grows with each move in a group. ":arrives" begins a record. A reader may
//! ignore the marks, because each slot's records are complete without them. So the recovery of a slot never
//! needs another slot's log.

use holdfast_ids::DatabaseId;

use super::slot::Slot;
use crate::apply::{Applied, ApplyError};
use crate::mutation::Mutation;
use crate::types::deferred_free::free_later;
use crate::types::entry::Entry;

/// A value with fewer bytes in the log has no marks.
pub(super) const MARKED_BYTES_MIN: usize = 1024;

/// Says what the following mutations are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Mark {
    Leaves(u64),
    Arrives(u64),
    Arrived,
}

impl Mark {
    /// See [`Self::arrival_in`].
    pub(super) const BEGINNING_BYTES: usize = 48;

    /// The key whose deletion is this mark.
    pub(super) fn key(self) -> Vec<u8> {
        match self {
            Self::Leaves(number) => format!(":leaves {number}").into_bytes(),
            Self::Arrives(number) => format!(":arrives {number}").into_bytes(),
            Self::Arrived => b":arrived".into(),
        }
    }

    /// The number of the value that arrives at the start of a record's body. Only the first
    /// [`Self::BEGINNING_BYTES`] are looked at, without decoding them: a wrong answer costs only time.
    pub(super) fn arrival_in(body: &[u8]) -> Option<u64> {
        let (word, beginning) = (b":arrives ", &body[..body.len().min(Self::BEGINNING_BYTES)]);
        let after = beginning.windows(word.len()).position(|bytes| bytes == word)? + word.len();
        str::from_utf8(beginning[after..].split(|byte| !byte.is_ascii_digit()).next()?).ok()?.parse().ok()
    }

    /// The mark that this mutation of this database is.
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
    /// The mark before the next mutation.
    mark: Option<Mark>,
    /// The value is in its place, so its further parts are passed over.
    is_placed: bool,
}

impl MovedValues {
    /// Has the effect of [`Slot::apply`].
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
            // Elements in flight of the replaced key are deleted before the last mark.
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
