//! What a command does about cold values before it runs.

use holdfast_ids::{DatabaseId, SlotId};

use super::LockedSlots;
use crate::keyspace::KeyRef;
use crate::slots::cooling::HeldByThread;
use crate::slots::slot::Slot;

impl HeldByThread for LockedSlots<'_> {
    fn held_slot(&mut self, id: SlotId) -> Option<&mut Slot> {
        let position = self.position(id)?;
        Some(&mut self.held[position].slot)
    }
}

impl LockedSlots<'_> {
    /// Makes room for what the earlier commands of this thread have brought into memory, if memory is short.
    /// So one transaction or script can work on more values than fit into memory.
    pub fn cool_values(&mut self) {
        let (slots, newest) = (self.slots, self.held.len().checked_sub(1).map(|last| self.held[last].id));
        slots.pay_debt(newest, self);
    }

    /// The key in `database`, if it exists, and its slot is held and has cold data there. This does not count
    /// as a lookup.
    pub fn find_among_cold(&self, database: DatabaseId, key: &[u8]) -> Option<KeyRef<'_>> {
        let keys = self.held[self.position(SlotId::from_key(key))?].slot.keyspace(database);
        if keys.cold_bytes() == 0 { None } else { keys.find(key, self.now_ms) }
    }

    /// The memory that borrowing the values of these keys would take, in bytes.
    pub fn unread_bytes<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) -> usize {
        keys.filter_map(|key| self.find_among_cold(self.database, key))
            .map(|found| found.unread_bytes())
            .sum()
    }
}
