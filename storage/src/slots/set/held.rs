//! The locks of a command, and the list of its slots. A slot keeps its position in the list until the command
//! ends.

use std::cell::Cell;
use std::ops::{Index, IndexMut};
use std::time::Duration;

use holdfast_ids::SlotId;
use smallvec::SmallVec;

use crate::platform::locks::{self, MutexGuard, RwLockReadGuard, RwLockWriteGuard};
use crate::slots::all_slots::Slots;
use crate::slots::slot::Slot;
use crate::slots::stripes::{ClosedStripes, Stripe};

thread_local! {
    static WALKED: Cell<usize> = const { Cell::new(0) };
}

/// Number of held slots that this thread has visited while iterating over all slots of a command. Tests use
/// this number to check that a transaction's work is linear. It is counted only in builds with debug
/// assertions.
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
    fn lock_unless(slots: &'a Slots, id: SlotId, policy: &WaitPolicy<'_>) -> Option<Self> {
        locks::may_wait_for_slots();
        let lock = &slots.slots[id.index()];
        Some(Self { id, slot: lock.try_lock().or_else(|| policy.wait(|time| lock.try_lock_for(time)))? })
    }

    /// Locks the only slot of a command, and takes a read lock on the command's stripe (one part of the lock
    /// over all slots).
    #[inline]
    pub(super) fn lock_in_stripe(
        slots: &'a Slots,
        id: SlotId,
        stripe: Stripe,
        policy: &WaitPolicy<'_>,
    ) -> Option<(Self, RwLockReadGuard<'a, ()>)> {
        let held = Self::lock_unless(slots, id, policy)?;
        if let Some(entered) = slots.stripes.get(stripe).try_read() {
            return Some((held, entered));
        }
        drop(held);
        Self::lock_when_stripe_opens(slots, id, stripe, policy)
    }

    /// Takes the slot's lock and the stripe's lock, but never waits for one while holding the other. The
    /// reason is that the command that has locked all stripes may hold the slot, or need it.
    #[cold]
    fn lock_when_stripe_opens(
        slots: &'a Slots,
        id: SlotId,
        stripe: Stripe,
        policy: &WaitPolicy<'_>,
    ) -> Option<(Self, RwLockReadGuard<'a, ()>)> {
        let stripe = slots.stripes.get(stripe);
        loop {
            let entered = policy.wait(|time| stripe.try_read_for(time))?;
            if let Some(slot) = slots.slots[id.index()].try_lock() {
                return Some((Self { id, slot }, entered));
            }
            drop(entered);
            let held = Self::lock_unless(slots, id, policy)?;
            if let Some(entered) = stripe.try_read() {
                return Some((held, entered));
            }
        }
    }
}

/// The lock that a command holds in addition to its slots. A command that locks several slots takes this
/// lock. Commands lock their slots in ascending order, so that two of them cannot block each other. A script
/// locks slots in any order while it runs, so no other command may hold one slot and wait for another
/// meanwhile.
pub(super) enum MultiSlotLock<'a> {
    /// The command holds no slot.
    None,
    /// The command holds one slot, and needs only its [stripe](crate::slots::stripes).
    InStripe(#[allow(dead_code, reason = "held")] RwLockReadGuard<'a, ()>),
    Shared(#[allow(dead_code, reason = "held")] RwLockReadGuard<'a, ()>),
    Exclusive(#[allow(dead_code, reason = "held")] RwLockWriteGuard<'a, ()>),
    /// See [`super::LockedSlots::exclude_others`].
    Alone(#[allow(dead_code, reason = "held")] Box<(ClosedStripes<'a>, RwLockWriteGuard<'a, ()>)>),
}

/// How to wait for a lock: in attempts that each last `attempt`, until `should_stop` returns `true` after a
/// failed attempt.
pub(super) struct WaitPolicy<'p> {
    pub(super) attempt: Duration,
    pub(super) should_stop: &'p dyn Fn() -> bool,
}

impl<'p> WaitPolicy<'p> {
    /// The wait policy that commands use: wait until `should_stop` returns `true`.
    #[inline]
    pub(super) fn until(should_stop: &'p dyn Fn() -> bool) -> Self {
        // An attempt lasts far longer than a command takes, because each new attempt begins at the end of the
        // lock's queue.
        Self { attempt: Duration::from_millis(100), should_stop }
    }

    /// Repeats `lock_within` until it gets the lock.
    #[cold]
    pub(super) fn wait<G>(&self, lock_within: impl Fn(Duration) -> Option<G>) -> Option<G> {
        loop {
            match lock_within(self.attempt) {
                None if !(self.should_stop)() => {}
                guard => return guard,
            }
        }
    }
}

/// The held slots, in the order in which they were locked. The type does not expose a slice, so that
/// [`held_slots_walked`] counts every iteration.
pub(in crate::slots) struct HeldSlots<'a>(SmallVec<Held<'a>, 1>);

impl<'a> HeldSlots<'a> {
    #[inline]
    pub(super) fn of(held: Held<'a>) -> Self {
        Self(SmallVec::from([held]))
    }

    #[inline(never)]
    pub(super) fn lock_unless(slots: &'a Slots, ids: &[SlotId], policy: &WaitPolicy<'_>) -> Option<Self> {
        let mut held = SmallVec::with_capacity(ids.len());
        // Taking a lock stalls until the lock's memory is in the CPU cache, so that memory is prefetched this
        // many slots ahead.
        const AHEAD: usize = 8;
        ids.iter().take(AHEAD).for_each(|id| slots.prefetch(*id));
        for (position, &id) in ids.iter().enumerate() {
            ids.get(position + AHEAD).inspect(|later| slots.prefetch(**later));
            held.push(Held::lock_unless(slots, id, policy)?);
        }
        Some(Self(held))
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

    /// A binary search. The slots must be ascending.
    #[inline]
    pub(super) fn search(&self, id: SlotId) -> Option<usize> {
        self.0.binary_search_by_key(&id, |held| held.id).ok()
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
            data.mutate_in(id, &Mutation::SetInteger { key: key(), value: 1 }).unwrap();
            assert_eq!(data.next_slot_with_keys(0), Some(ids[100]));
        }
        data.mutate_in(ids[100], &Mutation::Delete { key: key(), reason: DeleteReason::Command }).unwrap();
        assert_eq!((data.next_slot_with_keys(0), data.key_count()), (Some(ids[5000]), 2));
        let mut rng = fastrand::Rng::with_seed(1);
        let drawn = std::collections::BTreeSet::from_iter((0..50).map(|_| data.slot_of_random_key(&mut rng)));
        assert_eq!(Vec::from_iter(drawn), [Some(ids[5000]), Some(ids[10_000])]);
        data.commit().unwrap();
    }

    #[test]
    fn a_script_that_excludes_others_gets_a_slot_for_which_another_command_waits() {
        let temp = tempfile::tempdir().unwrap();
        let (store, mut scratch) = (open(temp.path()), Scratch::default());
        let [first, wanted] = [1, 2].map(|number| SlotId::new(number).unwrap());
        let mut script = store.lock_for_script(&[first], 1, &mut scratch);
        assert!(store.slots().are_unlocked(&[wanted], false));
        script.exclude_others();
        assert!(!store.slots().are_unlocked(&[wanted], false));
        let (waits, has_waited) = std::sync::mpsc::channel();
        std::thread::scope(|scope| {
            let store = &store;
            let other = scope.spawn(move || {
                let (should_stop, mut scratch) = (|| waits.send(()).is_err(), Scratch::default());
                let data =
                    store.slots().lock_unless(&[wanted], false, 1, store.log(), &mut scratch, &should_stop);
                data.map(|data| data.key_count())
            });
            has_waited.recv().expect("the other command is kept out");
            assert!(script.hold(wanted));
            script
                .mutate_in(wanted, &Mutation::SetInteger { key: b"key".as_slice().into(), value: 1 })
                .unwrap();
            script.commit().unwrap();
            assert_eq!(other.join().unwrap(), Some(1));
        });
    }

    #[test]
    fn a_slot_that_is_locked_later_moves_no_other_slot_and_its_record_is_logged_in_order() {
        let temp = tempfile::tempdir().unwrap();
        let (store, mut scratch) = (open(temp.path()), Scratch::default());
        let ids = [20, 40, 50, 10, 30].map(|number| SlotId::new(number).unwrap());
        let mut data = store.lock_for_script(&ids[..2], 1, &mut scratch);
        for id in ids {
            assert!(data.hold(id));
            data.mutate_in(id, &Mutation::SetInteger { key: b"key".as_slice().into(), value: 1 }).unwrap();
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
