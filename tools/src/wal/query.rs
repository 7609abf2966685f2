//! Which records a view needs.

use std::ops::Range;

use anyhow::Result;
use holdfast_ids::{DatabaseId, Lsn, SlotId};
use holdfast_storage::mutation::Mutation;
use holdfast_storage::mutations_of;

use super::story::Entry;

/// A callback for each record.
pub(super) type Visit<'v> = &'v mut dyn FnMut(&Entry<'_>) -> Result<()>;

/// The records that must be visited. Other records may be visited, too.
pub(super) struct Query<'q> {
    /// No record below this LSN is visited.
    pub from: Lsn,
    /// The times of the records, in ms since 1970.
    pub times: Range<u64>,
    /// If there is a key, only the records of its slot and the beginnings of epochs are needed, and only the
    /// changes of the key need their writers.
    pub key: Option<&'q [u8]>,
    pub shows_bar: bool,
}

impl Query<'_> {
    pub const ALL: Self = Self { from: Lsn::ZERO, times: 0..u64::MAX, key: None, shows_bar: true };

    pub fn is_in_time(&self, entry: &Entry<'_>) -> bool {
        self.times.contains(&entry.record.header.wall_clock_ms)
    }

    /// Whether the user has asked for the records since a time that precedes `at_ms`.
    pub fn begins_before(&self, at_ms: u64) -> bool {
        (1..at_ms).contains(&self.times.start)
    }

    /// The entry's changes of the key that clients can see.
    pub fn changes_of_key<'a, 'e>(
        &'a self,
        entry: &'a Entry<'e>,
    ) -> impl Iterator<Item = &'a (DatabaseId, Mutation<'e>)> {
        entry.changes.mutations.iter().filter(|(database, mutation)| {
            mutation.is_seen_by_clients(*database)
                && self.key.is_some_and(|key| touches(mutation, entry.record.header.slot, key))
        })
    }
}

#[deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]
pub(super) fn touches(mutation: &Mutation<'_>, slot: SlotId, key: &[u8]) -> bool {
    match mutation {
        Mutation::Rename { from, to } | Mutation::Copy { from, to } => **from == *key || **to == *key,
        Mutation::FlushSlot | Mutation::SwapDatabases { .. } => slot == SlotId::from_key(key),
        Mutation::Move { key: moved, .. } => **moved == *key,
        Mutation::Database { .. } => false,
        mutations_of!(
            Replacing, Expiry, MoreItems, String, Hash, List, Set, SortedSet, Stream, Json, Extension
        ) => mutation.key() == Some(key),
    }
}
