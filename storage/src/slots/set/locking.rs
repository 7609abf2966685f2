//! How a command acquires its locks: first the multi-slot lock if the command needs it, then its slots, and
//! then its stripe (one part of the lock over all slots).

use std::cell::Cell;
use std::time::Duration;

use holdfast_ids::{DatabaseId, SlotId};

use super::held::{Held, HeldSlots, MultiSlotLock, WaitPolicy};
use super::{LockedSlots, NotHeld, Scratch};
use crate::log::Log;
use crate::platform::sabotage::{self, Switch};
use crate::slots::all_slots::Slots;

impl Slots {
    /// Whether [`Self::lock`], or [`Self::lock_for_script`], would get all these slots without waiting, as of
    /// now.
    pub fn are_unlocked(&self, ids: &[SlotId], for_script: bool) -> bool {
        let is_multi_slot_lock_free = if for_script {
            self.multi_slot_lock.try_write().is_some()
        } else {
            ids.len() < 2 || self.multi_slot_lock.try_read().is_some()
        };
        is_multi_slot_lock_free
            && (ids.is_empty() || self.stripes.are_open())
            && ids.iter().all(|id| self.slots[id.index()].try_lock().is_some())
    }

    /// Locks the slots `ids` for one command that runs at wall-clock time `now_ms`. `ids` must be ascending,
    /// without duplicates.
    pub fn lock<'a>(
        &'a self,
        ids: &[SlotId],
        now_ms: u64,
        log: &'a Log,
        scratch: &'a mut Scratch,
    ) -> LockedSlots<'a> {
        self.lock_unless(ids, false, now_ms, log, scratch, &|| false).expect("it never gives up")
    }

    /// As [`Self::lock`], or as [`Self::lock_for_script`] if `for_script` is set. While waiting for a lock,
    /// this calls `should_stop` ten times a second. If `should_stop` returns `true`, this returns `None` and
    /// holds no lock.
    pub fn lock_unless<'a>(
        &'a self,
        ids: &[SlotId],
        for_script: bool,
        now_ms: u64,
        log: &'a Log,
        scratch: &'a mut Scratch,
        should_stop: &dyn Fn() -> bool,
    ) -> Option<LockedSlots<'a>> {
        debug_assert!(
            ids.is_sorted_by(|a, b| a < b),
            "slots are locked in order, or two commands could block each other"
        );
        let policy = &WaitPolicy::until(should_stop);
        let multi = &self.multi_slot_lock;
        let (multi_slot_lock, held) = match (ids, for_script) {
            (&[id], false) => {
                let (held, entered) = Held::lock_in_stripe(self, id, scratch.stripe, policy)?;
                (MultiSlotLock::InStripe(entered), HeldSlots::of(held))
            }
            _ => {
                let lock = match (ids, for_script) {
                    (_, true) => MultiSlotLock::Exclusive(policy.wait(|time| multi.try_write_for(time))?),
                    ([], false) => MultiSlotLock::None,
                    (_, false) => MultiSlotLock::Shared(policy.wait(|time| multi.try_read_for(time))?),
                };
                (lock, HeldSlots::lock_unless(self, ids, policy)?)
            }
        };
        scratch.make_room(&held, 0);
        // Read under the locks, because [`Slots::close_to_commands`] waits for these locks.
        let makes_commands_wait =
            |held: &Held<'_>| held.slot.migration_phase.makes_commands_wait(ids.len() == 1);
        let may_change = self.are_open_to_commands() && !held.iter().any(makes_commands_wait);
        Some(LockedSlots {
            slots: self,
            log,
            held,
            scratch,
            now_ms,
            database: DatabaseId::ZERO,
            visited_lsn: Cell::default(),
            lookups: Cell::default(),
            may_change,
            may_refuse: false,
            has_changes: false,
            listener: None,
            multi_slot_lock,
        })
    }

    /// Locks a slot for the migration code, which may change the slot while it migrates.
    pub(crate) fn lock_moving<'a>(
        &'a self,
        id: SlotId,
        now_ms: u64,
        log: &'a Log,
        scratch: &'a mut Scratch,
    ) -> LockedSlots<'a> {
        let mut set = self.lock(&[id], now_ms, log, scratch);
        set.allow_changes_while_moving();
        set
    }

    /// As [`Self::lock`], for a script, which may lock more slots while it runs ([`LockedSlots::hold`]).
    /// Meanwhile no other command holds more than one slot.
    pub fn lock_for_script<'a>(
        &'a self,
        ids: &[SlotId],
        now_ms: u64,
        log: &'a Log,
        scratch: &'a mut Scratch,
    ) -> LockedSlots<'a> {
        self.lock_unless(ids, true, now_ms, log, scratch, &|| false).expect("it never gives up")
    }
}

impl LockedSlots<'_> {
    /// Locks one more slot. Returns `false` when another command may be waiting for a slot that this command
    /// holds; see [`Self::hold_if`].
    pub fn hold(&mut self, id: SlotId) -> bool {
        self.hold_if(id, || true).is_ok()
    }

    /// Locks one more slot, if this node serves it. `is_served` is called with the slot locked, so its answer
    /// cannot change afterwards.
    ///
    /// # Errors
    /// The reason why the slot was not locked. The command keeps its other slots.
    pub fn hold_if(&mut self, id: SlotId, is_served: impl FnOnce() -> bool) -> Result<(), NotHeld> {
        if self.holds(id) {
            return Ok(());
        }
        if !self.held.is_empty() && !self.lock_multi_slot_lock() {
            return Err(NotHeld::Busy);
        }
        let mut added = match self.multi_slot_lock {
            MultiSlotLock::None | MultiSlotLock::InStripe(_) => {
                // An earlier attempt on a slot that this node does not serve may have left the stripe locked,
                // so release it first.
                self.multi_slot_lock = MultiSlotLock::None;
                let locked =
                    Held::lock_in_stripe(self.slots, id, self.scratch.stripe, &WaitPolicy::until(&|| false));
                let (added, entered) = locked.expect("it never gives up");
                self.multi_slot_lock = MultiSlotLock::InStripe(entered);
                added
            }
            _ => Held::lock(self.slots, id),
        };
        if !is_served() {
            return Err(NotHeld::NotServed);
        }
        let makes_commands_wait = added.slot.migration_phase.makes_commands_wait(true);
        if makes_commands_wait && self.has_changes {
            return Err(NotHeld::Busy);
        }
        added.slot.advance_time_ms(self.now_ms);
        self.held.push(added);
        self.scratch.make_room(&self.held, self.held.len() - 1);
        if !self.may_hold_any() {
            // This is the command's first slot. If [`Slots::close_to_commands`] was called before this lock
            // was taken, that call did not wait for this command. So check again whether changes are allowed.
            self.may_change = self.slots.are_open_to_commands();
        }
        self.may_change &= !makes_commands_wait;
        Ok(())
    }

    /// Whether the command may lock slots in any order: it has begun as a script
    /// ([`Slots::lock_for_script`]), or has since locked an additional slot.
    pub fn may_hold_any(&self) -> bool {
        matches!(self.multi_slot_lock, MultiSlotLock::Exclusive(_) | MultiSlotLock::Alone(_))
    }

    /// Waits for the running commands, and keeps all other commands and replicated records out of all slots
    /// until this command ends. So this command sees all slots, and their key counts, as of one point in
    /// time.
    ///
    /// Does nothing for a command that holds slots but may not lock more ([`Self::may_hold_any`]), because
    /// another command may be waiting for these slots.
    pub fn exclude_others(&mut self) {
        if !self.held.is_empty() && !self.may_hold_any() || sabotage::is_on(Switch::WalksInterrupted) {
            return;
        }
        let exclusive = match std::mem::replace(&mut self.multi_slot_lock, MultiSlotLock::None) {
            alone @ MultiSlotLock::Alone(_) => {
                self.multi_slot_lock = alone;
                return;
            }
            MultiSlotLock::Exclusive(lock) => lock,
            other => {
                drop(other);
                self.slots.multi_slot_lock.write()
            }
        };
        self.multi_slot_lock = MultiSlotLock::Alone(Box::new((self.slots.stripes.close(), exclusive)));
    }

    /// Ends [`Self::exclude_others`] early, for a command that has read all that it needs. Does nothing if
    /// the command holds a slot.
    pub fn admit_others(&mut self) {
        if self.held.is_empty() && matches!(self.multi_slot_lock, MultiSlotLock::Alone(_)) {
            self.multi_slot_lock = MultiSlotLock::None;
        }
    }

    /// Whether the command holds a slot, or has excluded other commands from all slots. If so, the command
    /// has read data, and its thread must not lock slots in any other way.
    #[inline]
    pub fn holds_any(&self) -> bool {
        !self.held.is_empty() || matches!(self.multi_slot_lock, MultiSlotLock::Alone(_))
    }

    /// Takes `multi_slot_lock` exclusively (see [`Self::may_hold_any`]) while the command holds slots. Gives
    /// up after a short timeout, because the command that has the lock may be waiting for one of these slots.
    fn lock_multi_slot_lock(&mut self) -> bool {
        const TIMEOUT: Duration = Duration::from_millis(100);
        if !self.may_hold_any() {
            if let MultiSlotLock::Shared(_) = self.multi_slot_lock {
                // The command's own shared lock would block the exclusive lock, so exchange it for a stripe
                // lock first. That cannot block, because the stripes cannot be locked exclusively while the
                // shared lock is held.
                self.multi_slot_lock =
                    MultiSlotLock::InStripe(self.slots.stripes.get(self.scratch.stripe).read());
            }
            let Some(lock) = self.slots.multi_slot_lock.try_write_for(TIMEOUT) else { return false };
            self.multi_slot_lock = MultiSlotLock::Exclusive(lock);
        }
        true
    }
}
