//! Takes a key's entry out of a slot and puts it elsewhere, so that its value is not copied.

use holdfast_ids::DatabaseId;

use super::slot::Slot;
use crate::apply::{Applied, ApplyError};
use crate::keyspace::Keyspace;
use crate::mutation::{DeleteReason, Mutation};
use crate::types::entry::Entry;

impl Slot {
    /// Applies [`Mutation::Move`].
    #[cold]
    pub(super) fn move_key(
        &mut self,
        here: DatabaseId,
        key: &[u8],
        there: DatabaseId,
    ) -> Result<Applied, ApplyError> {
        let is_valid = here != there && here <= DatabaseId::UNFINISHED && there.is_selectable();
        let entry = if is_valid { self.take_entry(here, key)? } else { None };
        self.put_entry(there, key, entry.ok_or(ApplyError::Missing("Move"))?)
    }

    /// Deletes a key and returns its entry. Returns `None` if the key does not exist.
    pub(super) fn take_entry(
        &mut self,
        database: DatabaseId,
        key: &[u8],
    ) -> Result<Option<Entry>, ApplyError> {
        let mut taken = None;
        self.release_from_copies(database, key);
        self.apply_by(database, &deletion(key), |keys| Ok(take_into(keys, key, &mut taken)))?;
        Ok(taken)
    }

    /// Gives a key the value and expiry of `entry`.
    pub(super) fn put_entry(
        &mut self,
        database: DatabaseId,
        key: &[u8],
        entry: Entry,
    ) -> Result<Applied, ApplyError> {
        // Copies in progress and watching clients treat all mutations that replace a value alike, so a
        // deletion can stand in for this change.
        self.apply_by(database, &deletion(key), |keys| {
            keys.put_renamed(entry, key);
            Ok(Applied::ONE)
        })
    }
}

/// The mutation that deletes `key`, as a client's command would.
pub(super) fn deletion(key: &[u8]) -> Mutation<'_> {
    Mutation::Delete { key: key.into(), reason: DeleteReason::Command }
}

/// Deletes a key, and stores its entry in `taken`. Call [`Slot::release_from_copies`] first; otherwise a
/// running copy of the slot may already have taken ownership of the value.
pub(super) fn take_into(keys: &mut Keyspace, key: &[u8], taken: &mut Option<Entry>) -> Applied {
    *taken = keys.take(key);
    Applied::one_if(taken.is_some())
}
