//! Changes that concern a whole value: the value is moved to another key, copied to another key, or replaced.

use holdfast_ids::DatabaseId;

use super::{LockedSlots, Refusal};
use crate::apply::Applied;
use crate::keyspace::Keyspace;
use crate::mutation::{Expiry, Mutation};
use crate::slots::entries::{deletion, take_into};
use crate::slots::moved_values::{MARKED_BYTES_MIN, Mark};
use crate::types::{StringRef, Value, ValueRef, value_format};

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
        let Some(value) = self.keyspace(from).peek(from, self.now_ms) else { return };
        let (bytes, expiry) = (value_format::encoded_len(value) as usize, self.expiry_of(from));
        // A short string is rebuilt as quickly as it is read from the record.
        let is_marked = bytes
            >= if matches!(value, ValueRef::String(_)) { self.log.record_size() } else { MARKED_BYTES_MIN };
        if !self.admits(from.len() + to.len() + bytes) {
            return;
        }
        // This grows with each change, so the values of a group are numbered in the order of their moves.
        let number = self.uncommitted_record_bytes() as u64;
        let mark = |data: &mut Self, position: usize, mark: Mark| {
            if is_marked {
                let records = &mut data.scratch.records[position];
                if let Mark::Arrives(_) = mark {
                    records.end_record();
                }
                records.push(DatabaseId::SYSTEM, &deletion(&mark.key()), data.log.record_size());
            }
        };
        let mut moving = None;
        self.held[source].slot.release_from_copies(self.database, from);
        // The change is admitted as a whole.
        self.may_refuse = false;
        mark(self, source, Mark::Leaves(number));
        self.mutate_by(source, &deletion(from), |keys| Ok(take_into(keys, from, &mut moving)));
        mark(self, target, Mark::Arrives(number));
        if let Some(entry) = moving {
            self.scratch.record_value(self.log, (target, self.database), to, entry.value(), expiry);
            self.put_recorded(to, expiry, |keys| keys.put_renamed(entry, to));
        }
        mark(self, target, Mark::Arrived);
    }

    /// Gives `key` this value, whatever it held before. That has the effect of [`Mutation::Restore`], but the
    /// value is logged in parts and is not copied. A collection other than a stream must not be empty.
    pub fn put_value(&mut self, key: &[u8], value: Value, expiry: Expiry) {
        if self.awaits_upgrade(value_format::format_level_of(value.as_ref())) {
            self.refused = Some(Refusal::UpgradeUnfinished);
        }
        if self.admits(key.len() + value_format::encoded_len(value.as_ref()) as usize) {
            let place = (self.position_of_key(key), self.database);
            self.scratch.record_value(self.log, place, key, value.as_ref(), expiry);
            self.put_recorded(key, expiry, |keys| keys.put_value(key, value, expiry));
        }
    }

    /// Lets `put` replace the value of `key` by one that is in the records already.
    fn put_recorded(&mut self, key: &[u8], expiry: Expiry, put: impl FnOnce(&mut Keyspace)) {
        // Copies, watchers and listeners do not look at the value.
        let mut any = Vec::new();
        value_format::encode(ValueRef::String(StringRef::Int(0)), &mut any);
        let restoring = Mutation::Restore { key: key.into(), value: any.into(), expiry };
        self.change_by::<false>(self.position_of_key(key), &restoring, |keys| {
            put(keys);
            Ok(Applied::ONE)
        });
    }

    /// Copies the value of `from`, with its expiry, to the key `to` of a database, and replaces what that
    /// held. The keys must not be the same.
    pub fn copy_value(&mut self, from: &[u8], database: DatabaseId, to: &[u8]) {
        if database == self.database && self.position_of_key(from) == self.position_of_key(to) {
            self.mutate(&Mutation::Copy { from: from.into(), to: to.into() });
            return;
        }
        let Some(value) = self.keyspace(from).peek(from, self.now_ms) else { return };
        let (bytes, expiry) = (value_format::encoded_len(value) as usize, self.expiry_of(from));
        let (source, target) = (self.position_of_key(from), self.position_of_key(to));
        let here = std::mem::replace(&mut self.database, database);
        if self.admits(to.len() + bytes)
            && let Some(value) = self.held[source].slot.keyspace(here).peek(from, self.now_ms)
        {
            // Recording holds each element once more. That memory is free again when the copy is made.
            self.scratch.record_value(self.log, (target, database), to, value, expiry);
            let copy = value_format::copy(value);
            self.put_recorded(to, expiry, |keys| keys.put_value(to, copy, expiry));
        }
        self.database = here;
    }

    fn expiry_of(&self, key: &[u8]) -> Expiry {
        self.expiry_ms(key).map_or(Expiry::Clear, Expiry::At)
    }
}
