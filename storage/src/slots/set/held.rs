//! The list of a command's locked slots. A slot keeps its position in the list until the command ends.

use std::cell::Cell;
use std::ops::{Index, IndexMut};
use std::time::Duration;

use holdfast_ids::SlotId;
use parking_lot::MutexGuard;
use smallvec::SmallVec;

use crate::slots::all_slots::Slots;
use crate::slots::slot::Slot;

thread_local! {
    static WALKED: Cell<usize> = const { Cell::new(0) };
}

/// How many held slots this thread has passed in walks over all slots of a command. Tests use it to check
/// that a transaction's work is linear. Only a build with debug assertions counts.
pub fn held_slots_walked() -> usize {
    WALKED.get()
}

fn count_step() {
    if cfg!(debug_assertions) {
        WALKED.set(WALKED.get() + 1);
    }
}

pub(in crate::slots) struct Held<'a> {
    pub(super) id: SlotId,
    pub(in crate::slots) slot: MutexGuard<'a, Slot>,
}

impl<'a> Held<'a> {
    pub(super) fn lock(slots: &'a Slots, id: SlotId) -> Self {
        Self { id, slot: slots.slots[id.index()].lock() }
    }

    #[inline]
    fn lock_unless(slots: &'a Slots, id: SlotId, gives_up: &dyn Fn() -> bool) -> Option<Self> {
        let lock = &slots.slots[id.index()];
        Some(Self { id, slot: lock.try_lock().or_else(|| wait(|time| lock.try_lock_for(time), gives_up))? })
    }
}

/// Repeats `lock_within` until it gets the lock, or `gives_up` says yes.
#[cold]
pub(super) fn wait<G>(lock_within: impl Fn(Duration) -> Option<G>, gives_up: &dyn Fn() -> bool) -> Option<G> {
    // Far longer than a command takes, because each attempt begins at the end of the lock's queue.
    const ATTEMPT: Duration = Duration::from_millis(100);
    loop {
        match lock_within(ATTEMPT) {
            None if !gives_up() => {}
            guard => return guard,
        }
    }
}

/// The held slots, in the order in which they were locked. It gives out no slice, so that
/// [`held_slots_walked`] sees every walk.
pub(in crate::slots) struct HeldSlots<'a>(SmallVec<[Held<'a>; 1]>);

impl<'a> HeldSlots<'a> {
    #[inline]
    pub(super) fn lock_unless(slots: &'a Slots, ids: &[SlotId], gives_up: &dyn Fn() -> bool) -> Option<Self> {
        match *ids {
            [id] => Some(Self(SmallVec::from_buf([Held::lock_unless(slots, id, gives_up)?]))),
            _ => Self::lock_several(slots, ids, gives_up),
        }
    }

    #[cold]
    fn lock_several(slots: &'a Slots, ids: &[SlotId], gives_up: &dyn Fn() -> bool) -> Option<Self> {
        ids.iter().map(|&id| Held::lock_unless(slots, id, gives_up)).collect::<Option<_>>().map(Self)
    }

    pub(super) fn push(&mut self, held: Held<'a>) {
        self.0.push(held);
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// A binary search among the first `count` slots, which must be ascending.
    #[inline]
    pub(super) fn search(&self, count: usize, id: SlotId) -> Result<usize, usize> {
        self.0[..count].binary_search_by_key(&id, |held| held.id)
    }

    #[inline]
    pub(super) fn iter(&self) -> impl Iterator<Item = &Held<'a>> {
        self.0.iter().inspect(|_| count_step())
    }

    #[inline]
    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Held<'a>> {
        self.0.iter_mut().inspect(|_| count_step())
    }
}

impl<'a> Index<usize> for HeldSlots<'a> {
    type Output = Held<'a>;

    #[inline]
    fn index(&self, position: usize) -> &Held<'a> {
        &self.0[position]
    }
}

impl IndexMut<usize> for HeldSlots<'_> {
    #[inline]
    fn index_mut(&mut self, position: usize) -> &mut Self::Output {
        &mut self.0[position]
    }
}

#[cfg(test)]
mod tests {
    use holdfast_ids::SlotId;

    use crate::log::{ReadError, RecordKind};
    use crate::mutation::{DeleteReason, Mutation};
    use crate::slots::Scratch;
    use crate::store::testing::open;

    #[test]
    fn a_search_for_keys_passes_over_held_slots_without_keys_and_finds_the_commands_own() {
        let temp = tempfile::tempdir().unwrap();
        let (store, mut scratch) = (open(temp.path()), Scratch::default());
        let ids = Vec::from_iter(SlotId::all());
        let mut data = store.lock_for_script(&ids, 1, &mut scratch);
        assert_eq!(data.next_slot_with_keys(0), None);
        let key = || b"key".as_slice().into();
        for id in [ids[100], ids[5000], ids[10_000]] {
            data.mutate_in(id, &Mutation::SetInteger { key: key(), value: 1 });
            assert_eq!(data.next_slot_with_keys(0), Some(ids[100]));
        }
        data.mutate_in(ids[100], &Mutation::Delete { key: key(), reason: DeleteReason::Command });
        assert_eq!((data.next_slot_with_keys(0), data.key_count()), (Some(ids[5000]), 2));
        let mut rng = fastrand::Rng::with_seed(1);
        let drawn = std::collections::BTreeSet::from_iter((0..50).map(|_| data.slot_of_random_key(&mut rng)));
        assert_eq!(Vec::from_iter(drawn), [Some(ids[5000]), Some(ids[10_000])]);
        data.commit().unwrap();
    }

    #[test]
    fn a_slot_that_is_locked_later_moves_no_other_slot_and_its_record_is_logged_in_order() {
        let temp = tempfile::tempdir().unwrap();
        let (store, mut scratch) = (open(temp.path()), Scratch::default());
        let ids = [20, 40, 50, 10, 30].map(|number| SlotId::new(number).unwrap());
        let mut data = store.lock_for_script(&ids[..2], 1, &mut scratch);
        for id in ids {
            assert!(data.hold(id));
            data.mutate_in(id, &Mutation::SetInteger { key: b"key".as_slice().into(), value: 1 });
        }
        assert_eq!(ids.map(|id| data.position(id)), [0, 1, 2, 3, 4].map(Some));
        let next = [0, 11, 21, 40, 41, 51].map(|from| data.next_slot_with_keys(from).map(SlotId::number));
        assert_eq!(next, [Some(10), Some(20), Some(30), Some(40), Some(50), None]);

        let (start, end) = (store.log().end().lsn, data.commit().unwrap());
        store.log().write_up_to(end).unwrap();
        let mut logged = Vec::new();
        let read = store.log().for_each_record_of(&|_| true, start..end, &mut |record| {
            logged.extend((record.header.kind == RecordKind::Mutations).then(|| record.header.slot.number()));
            Ok::<_, ReadError>(())
        });
        read.unwrap();
        assert_eq!(logged, [10, 20, 30, 40, 50]);
    }
}
