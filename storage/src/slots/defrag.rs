//! Defragmentation. When most keys of one size are deleted, the few that remain prevent the allocator from
//! freeing its pages for that size. A defragmentation pass moves every key to newly allocated memory, which
//! fills some of these pages and empties the others. The pass changes no data, so it writes nothing to the
//! log.

use std::time::Duration;

use holdfast_ids::SlotId;

use super::Slots;
use crate::platform::locks::MutexGuard;
use crate::types::relocation::{Paused, Progress, Relocation};

/// How long a step waits for a slot that a command holds.
const LOCK_WAIT: Duration = Duration::from_millis(1);

/// The position of a pass through all slots.
#[derive(Default)]
pub struct DefragPass {
    slot: SlotId,
}

impl DefragPass {
    /// Runs one short step, which holds one slot. All steps of a pass must get the same `relocation`.
    ///
    /// A slot that stays locked is tried again in the next step. It must not be skipped, because the busiest
    /// slot may hold one large collection with most of the node's data.
    pub fn step(&mut self, slots: &Slots, relocation: &mut Relocation) -> Progress {
        let mut slot = slots.slots[self.slot.index()].try_lock_for(LOCK_WAIT).ok_or(Paused)?;
        let databases = slot.databases().count();
        let progress = relocation.step(|it| {
            it.indexes(databases, |it, index| {
                slot.keyspaces_mut().nth(index).map_or(Ok(()), |keys| keys.relocate(it))
            })
        });
        // The next step may lock the same slot at once, so a waiting command must get its turn first.
        MutexGuard::unlock_fair(slot);
        progress?;
        let Some(next) = SlotId::new(self.slot.number() + 1) else { return Ok(()) };
        self.slot = next;
        Err(Paused)
    }
}

#[cfg(test)]
mod tests {
    use holdfast_ids::DatabaseId;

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
        let mut relocation = Relocation::default();
        while pass.step(store.slots(), &mut relocation).is_err() {}
        assert_eq!(relocation.take_moved().keys, 1001);
        assert_eq!(state(), before);
    }

    #[test]
    fn a_pass_does_not_skip_a_slot_that_a_command_holds() {
        let temp = tempfile::tempdir().unwrap();
        let store = open(temp.path());
        set(&store, "key", "value");
        let (id, mut relocation) = (SlotId::from_key(b"key"), Relocation::default());
        let mut pass = DefragPass { slot: id };
        let mut step = || pass.step(store.slots(), &mut relocation);
        store
            .slots()
            .with(id, |_| std::thread::scope(|scope| scope.spawn(&mut step).join().unwrap().unwrap_err()));
        while step().is_err() {}
        assert_eq!(relocation.take_moved().keys, 1);
    }
}
