//! Defragmentation. When most keys of one size are deleted, the few that remain prevent the allocator from
//! freeing its pages for that size. A defragmentation pass moves every key to newly allocated memory, which
//! fills some of these pages and empties the others. The pass changes no data, so it writes nothing to the
//! log.

use holdfast_ids::{DatabaseId, SlotId};

use super::Slots;

/// Number of keys that are moved per acquisition of a slot's lock.
const KEYS_PER_STEP: usize = 64;

/// The position of a pass through all keys.
#[derive(Default)]
pub struct DefragPass {
    slot: SlotId,
    database: DatabaseId,
    cursor: u64,
}

impl DefragPass {
    /// Moves the next few keys, and returns their number; `None` when the pass is complete. A slot that a
    /// command holds is skipped.
    pub fn step(&mut self, slots: &Slots) -> Option<usize> {
        let mut moved = 0;
        if let Some(mut slot) = slots.slots[self.slot.index()].try_lock() {
            let mut from = slot.databases().map(|(database, _)| database).filter(|id| *id >= self.database);
            let database = from.next();
            let next = from.next();
            drop(from);
            if let Some(database) = database {
                self.database = database;
                (self.cursor, moved) = slot.relocate(database, self.cursor, KEYS_PER_STEP);
                if let Some(database) = if self.cursor == 0 { next } else { Some(database) } {
                    self.database = database;
                    return Some(moved);
                }
            }
        }
        *self = Self { slot: SlotId::new(self.slot.number() + 1)?, ..Self::default() };
        Some(moved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutation::{Mutation, SmallList};
    use crate::slots::Scratch;
    use crate::store::testing::{open, set};

    #[test]
    fn a_pass_moves_every_key_of_every_database_once_and_changes_nothing() {
        let temp = tempfile::tempdir().unwrap();
        let (store, mut scratch) = (open(temp.path()), Scratch::default());
        for number in 0..1000 {
            set(&store, &format!("{{{}}}{number}", number % 3), &"v".repeat(2 * number));
        }
        let id = SlotId::from_key(b"{1}");
        let mut data = store.lock(&[id], 1, &mut scratch);
        data.select(DatabaseId(5));
        data.mutate(&Mutation::SetAdd { key: b"{1}".into(), members: SmallList::one(b"member".into()) })
            .unwrap();
        data.commit().unwrap();
        let state = || (store.digest(), store.slots().memory_bytes(), store.log().end());
        let (before, mut pass) = (state(), DefragPass::default());
        assert_eq!(std::iter::from_fn(|| pass.step(store.slots())).sum::<usize>(), 1001);
        assert_eq!(state(), before);
    }
}
