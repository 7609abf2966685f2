//! Takes a key's entry out of a slot and puts it elsewhere, so that its value is not copied.

use holdfast_ids::DatabaseId;

use super::slot::Slot;
use crate::apply::{Applied, ApplyError};
use crate::keyspace::Keyspace;
use crate::mutation::{DeleteReason, Expiry, Mutation};
use crate::types::entry::Entry;
use crate::types::{ValueRef, value_format};

impl Slot {
    /// Applies [`Mutation::Move`].
    #[cold]
    pub(super) fn move_key(
        &mut self,
        here: DatabaseId,
        key: &[u8],
        there: DatabaseId,
    ) -> Result<Applied, ApplyError> {
        let is_valid = here != there && here.is_selectable() && there.is_selectable();
        let keys = self.keyspace(here);
        let value = keys.peek(key, 0).filter(|_| is_valid).ok_or(ApplyError::Missing("Move"))?;
        if !self.is_being_copied() {
            let entry = self.take_entry(here, key)?.expect("the key exists, and no copy needs its value");
            return self.put_entry(there, key, entry);
        }
        let restoring = restoring(key, value, keys.expiry_ms(key));
        self.apply(here, &deletion(key))?;
        self.apply(there, &restoring)
    }

    /// Deletes a key, and returns its entry. `None`: it is missing, or a copy of the slot may still need it.
    pub(super) fn take_entry(
        &mut self,
        database: DatabaseId,
        key: &[u8],
    ) -> Result<Option<Entry>, ApplyError> {
        let (mut taken, is_copied) = (None, self.is_being_copied());
        self.apply_by(database, &deletion(key), |keys| Ok(delete_or_take(keys, key, is_copied, &mut taken)))?;
        Ok(taken)
    }

    /// Gives a key the value and expiry of `entry`.
    pub(super) fn put_entry(
        &mut self,
        database: DatabaseId,
        key: &[u8],
        entry: Entry,
    ) -> Result<Applied, ApplyError> {
        // For copies and watchers, any mutation that replaces the value is the same.
        self.apply_by(database, &deletion(key), |keys| {
            keys.put_renamed(entry, key);
            Ok(Applied::ONE)
        })
    }
}

/// A client's deletion of a key.
pub(super) fn deletion(key: &[u8]) -> Mutation<'_> {
    Mutation::Delete { key: key.into(), reason: DeleteReason::Command }
}

/// The mutation that gives `key` this value and expiry.
pub(super) fn restoring<'k>(key: &'k [u8], value: ValueRef<'_>, expiry_ms: Option<u64>) -> Mutation<'k> {
    let mut bytes = Vec::new();
    value_format::encode(value, &mut bytes);
    Mutation::Restore {
        key: key.into(),
        value: bytes.into(),
        expiry: expiry_ms.map_or(Expiry::Clear, Expiry::At),
    }
}

/// Deletes a key. Its entry goes to `taken`, unless the slot `is_copied`: the copy may have taken the value.
pub(super) fn delete_or_take(
    keys: &mut Keyspace,
    key: &[u8],
    is_copied: bool,
    taken: &mut Option<Entry>,
) -> Applied {
    if is_copied {
        return Applied::one_if(keys.remove(key));
    }
    *taken = keys.take(key);
    Applied::one_if(taken.is_some())
}
