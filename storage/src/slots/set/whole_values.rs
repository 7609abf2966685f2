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
    /// Moves `key`, which must exist, with its expiry to another database. A key of the same name in that
    /// database is replaced.
    pub fn move_to_database(&mut self, key: &[u8], database: DatabaseId) -> Result<(), Refusal> {
        self.mutate(&Mutation::Move { key: key.into(), to_database: database })?;
        Ok(())
    }

    /// Moves the value of `from`, with its expiry, to the key `to`, replacing any value of `to`.
    ///
    /// A record concerns one slot. So a value that moves to another slot is logged in full. In memory it is
    /// moved without copying, here and [on replicas](crate::slots::moved_values).
    pub fn rename(&mut self, from: &[u8], to: &[u8]) -> Result<(), Refusal> {
        let source = self.position_of_key(from);
        let target = self.position_of_key(to);
        if source == target {
            self.mutate(&Mutation::Rename { from: from.into(), to: to.into() })?;
            return Ok(());
        }
        let Some(value) = self.keyspace(from).peek(from, self.now_ms) else { return Ok(()) };
        let bytes = value_format::encoded_len(value) as usize;
        let expiry = self.expiry_of(from);
        // Only large values get marks in the log that let a replica move the value in memory. A short string
        // can be rebuilt as quickly as it is read from the record.
        let is_marked = bytes
            >= if matches!(value, ValueRef::String(_)) { self.log.record_size() } else { MARKED_BYTES_MIN };
        self.admits(from.len() + to.len() + bytes)?;
        // Number the moved value by the current size of the uncommitted records. That size grows with each
        // change, so later moves in a group get higher numbers.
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
        // The change has been admitted as a whole, so its individual mutations must not be refused.
        self.may_refuse = false;
        mark(self, source, Mark::Leaves(number));
        // A refusal is returned only at the end, so that a value that has left its slot always arrives in the
        // other slot, and the marks in the log match.
        let left = self.mutate_by(source, &deletion(from), |keys| Ok(take_into(keys, from, &mut moving)));
        mark(self, target, Mark::Arrives(number));
        let mut arrived = Ok(());
        if let Some(entry) = moving {
            self.scratch.record_value(self.log, (target, self.database), to, entry.value(), expiry);
            arrived = self.put_recorded(to, expiry, |keys| keys.put_renamed(entry, to));
        }
        mark(self, target, Mark::Arrived);
        left.and(arrived)
    }

    /// Gives `key` this value, whatever it held before. That has the effect of [`Mutation::Restore`], but the
    /// value is logged in parts and is not copied. A collection other than a stream must not be empty.
    pub fn put_value(&mut self, key: &[u8], value: Value, expiry: Expiry) -> Result<(), Refusal> {
        self.check_open()?;
        if self.awaits_upgrade(value_format::format_level_of(value.as_ref())) {
            return Err(Refusal::UpgradeUnfinished);
        }
        self.has_room_for(key.len() + value_format::encoded_len(value.as_ref()) as usize)?;
        let place = (self.position_of_key(key), self.database);
        self.scratch.record_value(self.log, place, key, value.as_ref(), expiry);
        self.put_recorded(key, expiry, |keys| keys.put_value(key, value, expiry))
    }

    /// Calls `put` to replace the value of `key` with a value that has already been added to the command's
    /// records.
    fn put_recorded(
        &mut self,
        key: &[u8],
        expiry: Expiry,
        put: impl FnOnce(&mut Keyspace),
    ) -> Result<(), Refusal> {
        // Use a dummy value, because copies in progress, watching clients and listeners do not examine the
        // value.
        let mut any = Vec::new();
        value_format::encode(ValueRef::String(StringRef::Int(0)), &mut any);
        let restoring = Mutation::Restore { key: key.into(), value: any.into(), expiry };
        self.change_by::<false>(self.position_of_key(key), &restoring, |keys| {
            put(keys);
            Ok(Applied::ONE)
        })?;
        Ok(())
    }

    /// Copies the value of `from`, with its expiry, to the key `to` of a database, replacing any value of
    /// that key. Source and destination must not be the same.
    pub fn copy_value(&mut self, from: &[u8], database: DatabaseId, to: &[u8]) -> Result<(), Refusal> {
        if database == self.database && self.position_of_key(from) == self.position_of_key(to) {
            self.mutate(&Mutation::Copy { from: from.into(), to: to.into() })?;
            return Ok(());
        }
        let Some(value) = self.keyspace(from).peek(from, self.now_ms) else { return Ok(()) };
        let bytes = value_format::encoded_len(value) as usize;
        let expiry = self.expiry_of(from);
        let source = self.position_of_key(from);
        let target = self.position_of_key(to);
        let here = self.database;
        self.in_database(database, |data| {
            data.admits(to.len() + bytes)?;
            let Some(value) = data.held[source].slot.keyspace(here).peek(from, data.now_ms) else {
                return Ok(());
            };
            // Adding the value to the records needs memory for a second copy of each element. That memory is
            // free again by the time that the value is copied.
            data.scratch.record_value(data.log, (target, database), to, value, expiry);
            let copy = value_format::copy(value);
            data.put_recorded(to, expiry, |keys| keys.put_value(to, copy, expiry))
        })
    }

    fn expiry_of(&self, key: &[u8]) -> Expiry {
        self.expiry_ms(key).map_or(Expiry::Clear, Expiry::At)
    }
}
