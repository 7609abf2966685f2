//! A pass through all slots that brings cold data into the state that they should have. That is needed after
//! `maxdata` was switched on or off, after the disk was full, and to empty files of which little is still
//! needed. The pass also measures how much memory cannot be freed by cooling. It changes no contents, so it
//! writes nothing to the log.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use holdfast_ids::SlotId;

use super::{Slot, Slots};
use crate::keyspace::KeysPass;
use crate::platform::locks::MutexGuard;
use crate::types::cold;

/// How long a step waits for a slot that a command holds.
const LOCK_WAIT: Duration = Duration::from_millis(1);

impl Slot {
    /// The size of the slot's keys and values in bytes, including what is in cold files.
    pub fn data_bytes(&self) -> usize {
        self.memory_bytes() + self.databases().map(|(_, keys)| keys.cold_bytes()).sum::<usize>()
    }
}

/// The position of a pass.
#[derive(Default)]
pub struct ColdPass {
    slot: SlotId,
    /// The index of the database among those of the slot.
    database: usize,
    keys: KeysPass,
    /// The sum of [`KeysPass::fixed_bytes`] so far.
    fixed_bytes: usize,
}

impl ColdPass {
    /// Runs one short step, which holds one slot. Returns `true` when the pass is complete. A slot that stays
    /// locked is tried again in the next step.
    pub fn step(&mut self, slots: &Slots) -> bool {
        let Some(mut slot) = slots.slots[self.slot.index()].try_lock_for(LOCK_WAIT) else { return false };
        let database = slot.keyspace_and_copies(self.database);
        let is_through =
            database.is_none_or(|(id, keys, _)| keys.tend_cold(&mut self.keys, id.is_selectable()));
        slots.update_memory(&mut slot);
        let databases = slot.databases().count();
        // The next step may lock the same slot at once, so a waiting command must get its turn first.
        MutexGuard::unlock_fair(slot);
        if is_through {
            self.fixed_bytes += self.keys.fixed_bytes;
            (self.database, self.keys) = (self.database + 1, KeysPass::default());
        }
        if self.database >= databases {
            let Some(slot) = SlotId::new(self.slot.number() + 1) else {
                cold::store().counters.fixed_bytes.store(self.fixed_bytes as u64, Relaxed);
                return true;
            };
            *self = Self { slot, fixed_bytes: self.fixed_bytes, ..Self::default() };
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use holdfast_ids::DatabaseId;

    use super::*;
    use crate::mutation::{DeleteReason, ListEnd, Mutation};
    use crate::slots::Scratch;
    use crate::store::Store;
    use crate::store::testing::{open, set};
    use crate::types::cold::Cooling;

    fn change(store: &Store, database: u8, mutation: &Mutation<'_>) {
        let (slot, mut scratch) = (SlotId::from_key(b"{q}"), Scratch::default());
        let mut data = store.lock(&[slot], 1, &mut scratch);
        data.select(DatabaseId(database));
        data.mutate_in(slot, mutation).unwrap();
        data.commit().unwrap();
    }

    fn switch(store: &Store, cooling: Cooling) {
        cold::store().set_cooling(cooling);
        let mut pass = ColdPass::default();
        while !pass.step(store.slots()) {}
    }

    #[test]
    fn passes_change_neither_contents_nor_the_data_size_and_cold_bytes_leave_with_their_key() {
        let temp = tempfile::tempdir().unwrap();
        let store = open(temp.path());
        cold::store().set_directory(temp.path());
        (0..600).for_each(|number| _ = set(&store, &format!("{{q}}{number}"), "small"));
        for (database, key) in [(0, b"{q}a"), (0, b"{q}b"), (5, b"{q}a"), (6, b"{q}a")] {
            let values = (0..200).map(|number| vec![number; 10_000].into()).collect();
            change(&store, database, &Mutation::ListPush { key: key.into(), end: ListEnd::Left, values });
        }
        let state = || (store.digest(), store.log().end());
        let (before, data_bytes) = (state(), store.slots().data_bytes());
        for (cooling, is_cold) in [(Cooling::Always, true), (Cooling::Off, false), (Cooling::Always, true)] {
            switch(&store, cooling);
            assert_eq!((state(), store.slots().memory_bytes() < 500_000), (before, is_cold));
            assert!(store.slots().data_bytes().abs_diff(data_bytes) < 1000);
        }
        let of_one = cold::store().data_bytes() / 4;
        let [a, b, c] = [b"{q}a", b"{q}b", b"{q}c"].map(|key| move || key.into());
        let expiry = crate::mutation::Expiry::Clear;
        for (database, mutation, lists) in [
            (0, Mutation::Copy { from: a(), to: c() }, 5),
            (0, Mutation::Rename { from: a(), to: b() }, 4),
            (0, Mutation::SetString { key: b(), value: b"text".into(), expiry }, 3),
            (0, Mutation::Delete { key: c(), reason: DeleteReason::Command }, 2),
            (5, Mutation::FlushSlot, 1),
        ] {
            change(&store, database, &mutation);
            assert_eq!(cold::store().data_bytes(), lists * of_one, "{}", mutation.name());
        }
    }
}
