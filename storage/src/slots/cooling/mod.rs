//! Keeps the slots within the cold store's memory limit, by cooling whole values (decision 0038).
//!
//! From three quarters of the limit, a background thread moves the [hand](super::clock_hand). From seven
//! eighths, every thread that has brought data into memory also moves it, in proportion to these data. So
//! neither clients nor a start, a full copy or a slot migration can load data faster than the disk takes
//! them.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use holdfast_ids::SlotId;

use super::all_slots::Slots;
use super::clock_hand::{InSlot, Sparing};
use super::slot::Slot;
use crate::platform::clock;
use crate::platform::locks::MutexGuard;
use crate::types::cold;

/// A thread makes room once it has brought this many bytes into memory, so that one write takes many values.
const DEBT_BYTES_MIN: usize = 64 << 10;
/// A thread that makes room looks at one key at most for this many bytes of its debt. That bounds its work
/// when hardly anything can become cold.
const DEBT_BYTES_PER_KEY: usize = 4;
/// In the test mode that cools everything, a command runs at most this many steps in its own slot.
const ALWAYS_STEPS_MAX: usize = 4;
/// How long a background step waits for a slot that a command holds.
const LOCK_WAIT: Duration = Duration::from_millis(1);
/// After a round in vain, the background work rests for at least this many ms, and for this many times as
/// long as the round has taken.
const REST_MS_MIN: u64 = 1000;
const REST_PER_WORK: u64 = 20;

/// The slots that a thread holds while it makes room.
pub(super) trait HeldByThread {
    /// The slot, if it is held.
    fn held_slot(&mut self, id: SlotId) -> Option<&mut Slot>;
}

impl HeldByThread for Option<(SlotId, &mut Slot)> {
    fn held_slot(&mut self, wanted: SlotId) -> Option<&mut Slot> {
        self.as_mut().filter(|(id, _)| *id == wanted).map(|(_, slot)| &mut **slot)
    }
}

impl Slots {
    /// The memory that counts towards the cold store's limit, in bytes.
    fn limited_bytes(&self) -> u64 {
        self.own_bytes() + self.memory_bytes() + self.index_bytes() + cold::store().cached_bytes()
    }

    /// Whether every thread must make room, and even recently used values become cold.
    fn is_memory_short(&self) -> bool {
        self.limited_bytes() > cold::store().memory_limit() / 8 * 7
    }

    /// Frees about twice as much memory as this thread has taken, if memory is short. `own` is a held slot
    /// that the thread works on.
    #[inline(never)]
    pub(super) fn pay_debt(&self, own: Option<SlotId>, held: &mut impl HeldByThread) {
        if cold::store().is_always()
            && let Some(slot) = own.and_then(|id| held.held_slot(id))
        {
            let mut position = InSlot::default();
            _ = (0..ALWAYS_STEPS_MAX).any(|_| position.step(slot, 0).is_through);
            self.update_memory(slot);
        }
        let is_short = || self.is_memory_short();
        let Some(debt_bytes) = cold::take_debt(DEBT_BYTES_MIN).filter(|_| is_short()) else { return };
        let (mut keys, mut freed_bytes) = (0, 0);
        // The holder of the hand never waits for a slot, so this cannot deadlock.
        let mut hand = self.clock_hand.lock();
        let last_round = hand.round.number + 1;
        while keys < debt_bytes / DEBT_BYTES_PER_KEY
            && freed_bytes < debt_bytes.saturating_mul(2)
            && (freed_bytes < DEBT_BYTES_MIN || is_short())
            && hand.round.number <= last_round
        {
            let id = hand.slot;
            let mut step = |slot: &mut Slot| {
                let cooled = hand.step(slot, Sparing::Nothing);
                self.update_memory(slot);
                cooled
            };
            let cooled = match held.held_slot(id) {
                Some(slot) => Some(step(slot)),
                None => self.slots[id.index()].try_lock().map(|mut slot| step(&mut slot)),
            };
            match cooled {
                Some(cooled) => (keys, freed_bytes) = (keys + cooled.keys, freed_bytes + cooled.freed_bytes),
                None => hand.skip(),
            }
        }
        cold::store().counters.is_exhausted.store(freed_bytes < debt_bytes && is_short(), Relaxed);
    }
}

/// The background work that cools values before memory is short.
#[derive(Default)]
pub struct BackgroundCooling {
    /// Whether the memory has passed the mark at which the work begins, and not yet the one at which it ends.
    is_active: bool,
    /// The hand's round at the last step, and the time of the steps in that round, in µs.
    round: u64,
    work_us: u64,
    rest: Option<Rest>,
}

/// A pause after a round that has found next to nothing to cool.
struct Rest {
    /// Its end (monotonic clock, ms).
    until_ms: u64,
    /// It ends early if the memory grows beyond this many bytes.
    until_bytes: u64,
}

impl BackgroundCooling {
    /// Runs one short step, which holds one slot. Returns `false` if there is nothing to do now.
    pub fn step(&mut self, slots: &Slots) -> bool {
        let (bytes, limit) = (slots.limited_bytes(), cold::store().memory_limit());
        self.is_active = bytes > limit / 32 * if self.is_active { 23 } else { 24 };
        self.rest.take_if(|rest| bytes > rest.until_bytes || clock::monotonic_ms() >= rest.until_ms);
        if !self.is_active {
            cold::store().counters.is_exhausted.store(false, Relaxed);
        }
        if !self.is_active || self.rest.is_some() || !cold::store().is_on() || cold::store().is_paused() {
            return false;
        }
        let began_us = clock::monotonic_us();
        let id = slots.clock_hand.lock().slot;
        let slot = slots.slots[id.index()].try_lock_for(LOCK_WAIT);
        let mut hand = slots.clock_hand.lock();
        match slot {
            // Another thread has moved the hand meanwhile.
            _ if hand.slot != id => {}
            Some(mut slot) => {
                let sparing = if slots.is_memory_short() { Sparing::Nothing } else { Sparing::RecentlyUsed };
                if hand.step(&mut slot, sparing).freed_bytes > 0 {
                    cold::store().counters.is_exhausted.store(false, Relaxed);
                }
                slots.update_memory(&mut slot);
                // The next step may lock the same slot at once, so a waiting command must get its turn first.
                MutexGuard::unlock_fair(slot);
            }
            None => hand.skip(),
        }
        self.work_us += clock::monotonic_us().saturating_sub(began_us);
        if std::mem::replace(&mut self.round, hand.round.number) != hand.round.number {
            let rest_ms = REST_MS_MIN.max(std::mem::take(&mut self.work_us) * REST_PER_WORK / 1000);
            if hand.last_round.spared_s == 0 && (hand.last_round.freed_bytes as u64) < limit / 64 {
                self.rest =
                    Some(Rest { until_ms: clock::monotonic_ms() + rest_ms, until_bytes: bytes + limit / 32 });
            }
        }
        true
    }
}

#[cfg(all(test, not(miri)))]
mod tests;
