//! Ensures that the time never seems to run backwards for a key. A command reads the clock before it gets its
//! locks, so a command that has read a later time can overtake it. Each slot therefore remembers the time of
//! its newest command, and no later command of the slot runs at an earlier time.

use std::sync::atomic::Ordering;

use super::LockedSlots;
use crate::platform::clock;
use crate::slots::slot::Slot;

/// When the clock steps back by at most this many ms, the time of a slot stands still until the clock has
/// caught up. After a larger step, the slot's time follows the clock back. Otherwise, if a clock was briefly
/// a day ahead, no key would expire for a day.
const STAND_STILL_MS_MAX: u64 = 1000;

impl Slot {
    /// The time of the slot's newest command or replicated record, in milliseconds since 1970.
    #[inline(always)]
    fn time_ms(&self) -> u64 {
        let mut bytes = [0; 8];
        bytes[..6].copy_from_slice(&self.time_ms);
        u64::from_le_bytes(bytes)
    }

    #[inline(always)]
    fn set_time_ms(&mut self, time_ms: u64) {
        self.time_ms.copy_from_slice(&time_ms.to_le_bytes()[..6]);
    }

    pub(in crate::slots) fn advance_time_ms(&mut self, time_ms: u64) {
        self.set_time_ms(self.time_ms().max(time_ms));
    }
}

impl LockedSlots<'_> {
    /// Advances the command's time to the time of the newest command on any of its slots. A command that
    /// checks expiry calls this once, before it reads a key.
    #[inline(always)]
    pub fn settle_time(&mut self) {
        if self.held.len() == 1 && !self.may_hold_any() && self.held[0].slot.time_ms() <= self.now_ms {
            self.held[0].slot.set_time_ms(self.now_ms);
        } else {
            self.settle_time_of_all();
        }
    }

    #[inline(never)]
    fn settle_time_of_all(&mut self) {
        // A script may lock more slots, whose times are not known yet. So it reads the clock again.
        if self.may_hold_any() {
            self.now_ms = self.now_ms.max(clock::wall_clock_ms());
        }
        let newest_ms = self.held.iter().map(|held| held.slot.time_ms()).max().unwrap_or(0);
        if newest_ms > self.now_ms {
            let clock_ms = clock::wall_clock_ms();
            self.now_ms = if newest_ms <= clock_ms + STAND_STILL_MS_MAX { newest_ms } else { clock_ms };
        }
        let now_ms = self.now_ms;
        self.held.iter_mut().for_each(|held| held.slot.set_time_ms(now_ms));
        if self.may_hold_any() {
            self.slots.script_time_ms.store(now_ms, Ordering::Release);
        }
    }

    /// The time of a script that is running now, or an earlier time. The script may still lock this command's
    /// slots, and must then find every key that had not expired at the script's time.
    pub fn time_of_running_script_ms(&self) -> Option<u64> {
        let is_running = self.slots.multi_slot_lock.try_read().is_none();
        is_running.then(|| self.slots.script_time_ms.load(Ordering::Acquire))
    }
}

#[cfg(test)]
mod tests {
    use holdfast_ids::SlotId;

    use super::*;
    use crate::slots::Scratch;
    use crate::store::Store;
    use crate::store::testing::open;

    /// The time at which a command runs that has read `read_ms` from the clock.
    fn time_of_command(store: &Store, slots: &[u16], read_ms: u64) -> u64 {
        let ids = Vec::from_iter(slots.iter().map(|number| SlotId::new(*number).unwrap()));
        let mut scratch = Scratch::default();
        let mut data = store.lock(&ids, read_ms, &mut scratch);
        data.settle_time();
        data.now_ms()
    }

    #[test]
    fn a_command_that_was_overtaken_runs_at_the_time_of_the_newest_command_of_its_slots() {
        let temp = tempfile::tempdir().unwrap();
        let (store, now_ms) = (open(temp.path()), clock::wall_clock_ms());
        assert_eq!(time_of_command(&store, &[1], now_ms), now_ms);
        assert_eq!(time_of_command(&store, &[1], now_ms - 5000), now_ms);
        assert_eq!(time_of_command(&store, &[2], now_ms - 3), now_ms - 3, "slot 2 has had no command");
        assert_eq!(time_of_command(&store, &[1, 2], now_ms - 2), now_ms);
        assert_eq!(time_of_command(&store, &[2], now_ms - 1), now_ms);
    }

    #[test]
    fn a_slot_follows_a_clock_that_has_stepped_back_by_a_day() {
        let temp = tempfile::tempdir().unwrap();
        let (store, now_ms) = (open(temp.path()), clock::wall_clock_ms());
        let tomorrow_ms = now_ms + 86_400_000;
        assert_eq!(time_of_command(&store, &[1], tomorrow_ms), tomorrow_ms);
        assert!(time_of_command(&store, &[1], now_ms) <= clock::wall_clock_ms());
    }

    #[test]
    fn a_script_reads_the_clock_under_its_locks_and_gives_its_time_to_the_slots_that_it_adds() {
        let temp = tempfile::tempdir().unwrap();
        let (store, now_ms, mut scratch) = (open(temp.path()), clock::wall_clock_ms(), Scratch::default());
        let mut script = store.lock_for_script(&[], now_ms - 5000, &mut scratch);
        script.settle_time();
        let script_ms = script.now_ms();
        assert!(script_ms >= now_ms && script.hold(SlotId::new(1).unwrap()));
        drop(script);
        assert_eq!(time_of_command(&store, &[1], now_ms - 1), script_ms);
    }
}
