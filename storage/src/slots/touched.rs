//! The changes of a slot that have not been applied to the search indexes yet. Indexes cover hashes and
//! documents in database 0.

use std::cell::Cell;

use holdfast_ids::DatabaseId;

use crate::apply::{Applied, ApplyError};
use crate::mutation::Mutation;
use crate::mutations_of;

thread_local! {
    /// How many changed keys this thread has recorded.
    static NOTED: Cell<u64> = const { Cell::new(0) };
}

/// What has changed in a slot since the last commit. Only names are kept: the indexer reads the values.
#[derive(Default)]
pub(super) struct Touched {
    /// The changed keys; a key may be listed several times. The number with each key gives the order of one
    /// command's changes across all its slots.
    pub keys: smallvec::SmallVec<(u64, Box<[u8]>), 2>,
    /// Any key may have changed.
    pub is_replaced: bool,
    /// [`DatabaseId::INDEXES`] has changed.
    pub has_definitions: bool,
    /// What a search in the same transaction or script has already put into the indexes.
    pub shown: Option<Shown>,
}

/// The uncommitted changes in [`Touched`] that are already in the search indexes. A rollback has to remove
/// them again.
#[derive(Clone, Copy, Default)]
pub(super) struct Shown {
    /// Number of entries at the beginning of the list of changed keys that were already put into the indexes.
    pub keys: usize,
    /// Whether the indexes were told that any key of the slot may have changed.
    pub is_replaced: bool,
}

impl Touched {
    /// Records a mutation that was just applied. A move between databases is reported to this function as two
    /// deletions.
    #[inline(never)]
    #[deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]
    pub fn note(
        this: &mut Option<Box<Self>>,
        database: DatabaseId,
        mutation: &Mutation<'_>,
        applied: &Result<Applied, ApplyError>,
    ) {
        match mutation {
            _ if applied.as_ref().is_ok_and(|applied| applied.changed == 0) => {}
            _ if database == DatabaseId::INDEXES => this.get_or_insert_default().has_definitions = true,
            _ if database != DatabaseId::ZERO => {}
            mutations_of!(Databases) => this.get_or_insert_default().is_replaced = true,
            mutations_of!(Replacing, Expiry, TwoKeys, MoreItems, Hash, Json) => {
                let Self { keys, shown, .. } = &mut **this.get_or_insert_default();
                for key in
                    mutation.key().into_iter().chain(mutation.destination(database).map(|(_, key)| key))
                {
                    if keys[shown.map_or(0, |shown| shown.keys)..]
                        .last()
                        .is_none_or(|(_, last)| **last != *key)
                    {
                        keys.push((NOTED.replace(NOTED.get() + 1), key.into()));
                    }
                }
            }
            mutations_of!(String, List, Set, SortedSet, Stream, Extension) => {}
        }
    }
}
