//! Changes that concern a whole value: it moves to another key, is copied there, or is replaced.

use holdfast_ids::DatabaseId;

use super::LockedSlots;
use crate::apply::{Applied, apply};
use crate::mutation::Mutation;
use crate::slots::entries::{delete_or_take, deletion, restoring};
use crate::slots::moved_values::{MARKED_BYTES_MIN, Mark};
use crate::types::ValueRef;

impl LockedSlots<'_> {
    /// Moves `key`, which must exist, with its expiry to another database, and replaces what it held there.
    pub fn move_to_database(&mut self, key: &[u8], database: DatabaseId) {
        self.mutate(&Mutation::Move { key: key.into(), to_database: database });
    }

    /// Moves the value of `from`, with its expiry, to another key, and replaces what that held.
    ///
    /// A record concerns one slot. So a value that moves to another slot is logged in full. In memory it is
    /// moved without copying, here and [on replicas](crate::slots::moved_values).
    pub fn rename(&mut self, from: &[u8], to: &[u8]) {
        let (source, target) = (self.position_of_key(from), self.position_of_key(to));
        if source == target {
            self.mutate(&Mutation::Rename { from: from.into(), to: to.into() });
            return;
        }
        let Some(restoring) = self.restoring(from, to) else { return };
        let deleting = deletion(from);
        if !self.admits(deleting.bytes_max() + restoring.bytes_max()) {
            return;
        }
        // A string is rebuilt as quickly as it is read from the record.
        let is_marked = restoring.bytes_max() >= MARKED_BYTES_MIN
            && !matches!(self.keyspace(from).peek(from, 0), Some(ValueRef::String(_)));
        // This grows with each change, so no other value of the group has this number.
        let number = self.uncommitted_record_bytes() as u64;
        let mark = |data: &mut Self, position: usize, mark: Mark| {
            if is_marked {
                let (key, size) = (mark.key(), data.log.record_size());
                data.scratch.records[position].push(DatabaseId::SYSTEM, &deletion(&key), size);
            }
        };
        let (mut moving, is_copied) = (None, self.held[source].slot.is_being_copied());
        mark(self, source, Mark::Leaves(number));
        self.mutate_by(source, &deleting, |keys| Ok(delete_or_take(keys, from, is_copied, &mut moving)));
        mark(self, target, Mark::Arrives(number));
        self.mutate_by(target, &restoring, |keys| match moving {
            Some(entry) => {
                keys.put_renamed(entry, to);
                Ok(Applied::ONE)
            }
            None => apply(keys, &restoring),
        });
        mark(self, target, Mark::Arrived);
    }

    /// Copies the value of `from`, with its expiry, to the key `to` of a database, and replaces what that
    /// held. The keys must not be the same.
    pub fn copy_value(&mut self, from: &[u8], database: DatabaseId, to: &[u8]) {
        if database == self.database && self.position_of_key(from) == self.position_of_key(to) {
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

    /// The mutation that gives `to` the value and the expiry of `from`. `None`: there is no such value.
    fn restoring<'k>(&self, from: &[u8], to: &'k [u8]) -> Option<Mutation<'k>> {
        Some(restoring(to, self.keyspace(from).peek(from, self.now_ms)?, self.expiry_ms(from)))
    }
}
