//! Tells the clients that watch keys, or are blocked on them, what a mutation changes.

use super::watch::Watchers;
use crate::apply::{Applied, ApplyError};
use crate::keyspace::Keyspace;
use crate::mutation::Mutation;
use crate::mutations_of;

/// Applies a mutation to a keyspace that has watched keys or blocked clients.
pub(super) fn apply_watched(
    keys: &mut Keyspace,
    watchers: &mut Watchers,
    mutation: &Mutation<'_>,
    change: impl FnOnce(&mut Keyspace) -> Result<Applied, ApplyError>,
) -> Result<Applied, ApplyError> {
    if let Mutation::FlushSlot = mutation {
        watchers.touch_all(|key| keys.entry_and_size(key).is_some());
    }
    let applied = change(keys)?;
    if applied.changed > 0 {
        touch(watchers, mutation);
    }
    Ok(applied)
}

#[deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]
fn touch(watchers: &mut Watchers, mutation: &Mutation<'_>) {
    match mutation {
        Mutation::Rename { from, to } => {
            watchers.touch(from);
            watchers.touch(to);
        }
        Mutation::Copy { to, .. } => watchers.touch(to),
        // As in Redis, WATCH notices changes of a stream's entries, but not deliveries to consumers.
        Mutation::GroupSet { key, .. }
        | Mutation::GroupDelete { key, .. }
        | Mutation::ConsumerSet { key, .. }
        | Mutation::ConsumerDelete { key, .. }
        | Mutation::Deliver { key, .. }
        | Mutation::Claim { key, .. }
        | Mutation::Release { key, .. }
        | Mutation::IdempotencySet { key, .. }
        | Mutation::IdempotencyAdd { key, .. }
        | Mutation::IdempotencyExpired { key, .. }
        | Mutation::AcknowledgeBefore { key, .. }
        | Mutation::Acknowledge { key, .. } => watchers.touch_for_blocked(key),
        Mutation::StreamAdd { .. }
        | Mutation::StreamDelete { .. }
        | Mutation::StreamTrim { .. }
        | Mutation::StreamSet { .. }
        | mutations_of!(Replacing, Expiry, MoreItems, String, Hash, List, Set, SortedSet, Json, Extension) => {
            if let Some(key) = mutation.key() {
                watchers.touch(key);
            }
        }
        // A flush, a swap and a move notify watchers elsewhere. `Database` changes no key.
        Mutation::Move { .. } | mutations_of!(Databases) => {}
    }
}
