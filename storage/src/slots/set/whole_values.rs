//! Changes that concern a whole value: it moves to another key, is copied there, or is replaced.

use holdfast_ids::DatabaseId;

use super::LockedSlots;
use crate::apply::{Applied, apply};
use crate::mutation::{DeleteReason, Expiry, Mutation};
use crate::types::value_format;

impl LockedSlots<'_> {
    /// Moves the value of `from`, with its expiry, to the key `to` of a database, and replaces what that
    /// held. The keys must not be the same.
    ///
    /// A record concerns one slot, and a mutation one database. So a value that moves to another slot or
    /// database is logged in full. In memory it is moved without copying.
    pub fn move_value(&mut self, from: &[u8], database: DatabaseId, to: &[u8]) {
        if self.are_together(from, database, to) {
            self.mutate(&Mutation::Rename { from: from.into(), to: to.into() });
            return;
        }
        let Some(restoring) = self.restoring(from, to) else { return };
        let deleting = deletion(from);
        if !self.has_room_for(deleting.bytes_max() + restoring.bytes_max()) {
            return;
        }
        let (source, target) = (self.position_of_key(from), self.position_of_key(to));
        // A copy of the slot that is in progress may still need the value. Then the value is not moved: the
        // target is rebuilt from `restoring`.
        let is_copied = self.held[source].slot.is_being_copied();
        let mut moving = None;
        self.mutate_by(source, &deleting, |keys| {
            if is_copied {
                return apply(keys, &deleting);
            }
            moving = keys.take(from);
            Ok(Applied::one_if(moving.is_some()))
        });
        let here = std::mem::replace(&mut self.database, database);
        self.mutate_by(target, &restoring, |keys| match moving {
            Some(entry) => {
                keys.put_renamed(entry, to);
                Ok(Applied::ONE)
            }
            None => apply(keys, &restoring),
        });
        self.database = here;
    }

    /// Copies the value of `from`, with its expiry, to the key `to` of a database, and replaces what that
    /// held. The keys must not be the same.
    pub fn copy_value(&mut self, from: &[u8], database: DatabaseId, to: &[u8]) {
        if self.are_together(from, database, to) {
            self.mutate(&Mutation::Copy { from: from.into(), to: to.into() });
        } else if let Some(restoring) = self.restoring(from, to) {
            let here = std::mem::replace(&mut self.database, database);
            self.mutate(&restoring);
            self.database = here;
        }
    }

    /// Replaces whatever `key` holds by what this mutation creates. With `None` the key is deleted.
    pub fn replace_value(&mut self, key: &[u8], creating: Option<Mutation<'_>>) {
        match (self.get(key).is_some(), creating) {
            (true, Some(creating)) => self.mutate_all(&[deletion(key), creating]),
            (true, None) => drop(self.mutate(&deletion(key))),
            (false, Some(creating)) => drop(self.mutate(&creating)),
            (false, None) => {}
        }
        self.make_pops_final(key);
    }

    /// Whether both keys are in the same slot and database, so that one mutation can name both.
    fn are_together(&self, from: &[u8], database: DatabaseId, to: &[u8]) -> bool {
        database == self.database && self.position_of_key(from) == self.position_of_key(to)
    }

    /// The mutation that gives `to` the value and the expiry of `from`. `None`: there is no such value.
    fn restoring<'k>(&self, from: &[u8], to: &'k [u8]) -> Option<Mutation<'k>> {
        let mut value = Vec::new();
        value_format::encode(self.keyspace(from).peek(from, self.now_ms)?, &mut value);
        let expiry = self.expiry_ms(from).map_or(Expiry::Clear, Expiry::At);
        Some(Mutation::Restore { key: to.into(), value: value.into(), expiry })
    }
}

fn deletion(key: &[u8]) -> Mutation<'_> {
    Mutation::Delete { key: key.into(), reason: DeleteReason::Command }
}
