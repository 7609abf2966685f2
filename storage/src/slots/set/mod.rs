//! [`LockedSlots`]: the locked slots of one command, through which it reads and changes them.

/// The list of a command's locked slots.
mod held;
/// How a command gets its locks.
mod locking;
/// Ensures that a command never sees an earlier time than the previous command on the same slot.
mod time;
/// Whether the log's disk has space for a change.
mod room;
/// Whether memory has space for a result.
mod margin;
/// What a command does about cold values before it runs.
mod cold_values;
/// Adds mutations to a command's records.
mod recording;
/// What a search needs of the slots.
mod indexing;
/// How a command changes its slots.
mod changes;
/// Pops whose elements may be returned to their key.
mod popping;
/// Changes of whole values.
mod whole_values;
/// FORMAT: large values that `HF.RESTORE` receives in several requests.
pub mod pieces;
/// Changes of whole databases.
mod whole_databases;
/// The locks under which a replica applies a group of records.
mod replicated;

use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::atomic::Ordering;

use holdfast_ids::{DatabaseId, Lsn, SLOT_COUNT, SlotId};

use super::all_slots::Slots;
use super::copy::CopyNumber;
use super::lookups::Lookups;
use super::migration_phase::MigrationPhase;
use super::notes;
use super::observer::KeyEventListener;
use super::pops::Pop;
use super::recent_changes::RecentChanges;
use super::records::SlotRecords;
use super::slot::Slot;
use super::stripes::Stripe;
pub use super::uncommitted::Refusal;
use super::uncommitted::{AddedKeys, Uncommitted};
use super::watch::Watchers;
use crate::keyspace::{ExpiredFields, KeyRef, Keyspace};
use crate::log::{AckLevel, Log};
use crate::platform::locks::MappedMutexGuard;
use crate::types::ValueRef;
pub use held::held_slots_walked;
use held::{Held, HeldSlots, MultiSlotLock};

/// Number of slots for which a worker keeps its record buffers from one command to the next.
const KEPT_SLOTS: usize = 2048;
/// The record buffers of this many slots may each keep some ten kilobytes between commands. Those of further
/// slots keep at most [`KEPT_BYTES_OF_REST`].
const FIRST_SLOTS: usize = 64;
const KEPT_BYTES_OF_REST: usize = 1024;
/// Up to this many held slots, a slot is found by linear search.
const SEARCHED_MAX: usize = 8;

/// Memory that a worker reuses from command to command.
#[derive(Default)]
pub struct Scratch {
    /// The records of each held slot, at the same index as the slot. There may be more, which are empty.
    records: Vec<SlotRecords>,
    /// For each slot, its position in the list of held slots. This is used only if a command holds more than
    /// [`SEARCHED_MAX`] slots. Entries are never cleared, so an entry is valid only if that slot really is at
    /// that position.
    positions: Vec<u16>,
    uncommitted: Uncommitted,
    /// Keys that the command has changed and on which clients are blocked, each once.
    pub(super) changed_keys: VecDeque<(DatabaseId, Box<[u8]>)>,
    /// The LSN up to which the log was safe when this worker last checked. It is used only to decide whether
    /// calling [`LockedSlots::lsn_of_keys`] is worth the work.
    safe_lsn: Lsn,
    /// Whether the command may change keys even though the node is an import target.
    is_of_import: bool,
    stripe: Stripe,
    /// See [`LockedSlots::expect_pop`].
    expects_pop: bool,
    /// See [`LockedSlots::expect_flight`].
    expects_flight: bool,
    pop: Option<Pop>,
    /// See [`LockedSlots::fill_free_name`].
    fills_free_name: bool,
}

impl Scratch {
    /// For the code that fills an import target or a standby.
    pub fn for_import() -> Self {
        Self { is_of_import: true, ..Self::default() }
    }

    /// Allocates record buffers for the `held` slots, and stores the positions of the slots from index
    /// `first_new` on.
    #[inline]
    fn make_room(&mut self, held: &HeldSlots<'_>, first_new: usize) {
        if held.len() > SEARCHED_MAX || !(held.len()..=KEPT_SLOTS).contains(&self.records.len()) {
            self.make_more_room(held, first_new);
        }
    }

    #[inline(never)]
    fn make_more_room(&mut self, held: &HeldSlots<'_>, first_new: usize) {
        let count = self.records.len().clamp(held.len(), held.len().max(KEPT_SLOTS));
        self.records.resize_with(count, SlotRecords::default);
        if held.len() > SEARCHED_MAX {
            self.positions.resize(SLOT_COUNT.into(), 0);
            let first = if first_new > SEARCHED_MAX { first_new } else { 0 };
            (first..held.len())
                .for_each(|position| self.positions[held[position].id.index()] = position as u16);
        }
    }
}

/// The locked slots of one command, transaction or script. Reads see the state as of `now_ms`: keys that have
/// expired by then are hidden. Mutations are applied at once; [`LockedSlots::commit`] logs them, all or
/// nothing.
///
/// Every request creates and moves a `LockedSlots`, so no field except the locks may be costly to create or
/// to drop. A transaction or script may hold all 16384 slots, so a method that each of its commands calls
/// must not walk them.
pub struct LockedSlots<'a> {
    slots: &'a Slots,
    log: &'a Log,
    pub(super) held: HeldSlots<'a>,
    pub(super) scratch: &'a mut Scratch,
    now_ms: u64,
    /// The database that the command uses.
    pub(super) database: DatabaseId,
    /// The highest LSN of the slots that the command has read without keeping them locked.
    visited_lsn: Cell<Lsn>,
    lookups: Cell<Lookups>,
    /// Whether commands may change the slots ([`Slots::close_to_commands`]).
    may_change: bool,
    /// Whether the current command may still be refused, because it has changed nothing yet.
    may_refuse: bool,
    /// The command has changed something that is not in the log yet.
    has_changes: bool,
    listener: Option<&'a dyn KeyEventListener>,
    /// This lock is released after the slots' locks.
    multi_slot_lock: MultiSlotLock<'a>,
}

// Up to this size the struct is moved without a call of `memcpy`. Checked locks have larger guards.
#[cfg(any(not(debug_assertions), feature = "simulation"))]
const _: () = assert!(size_of::<LockedSlots<'static>>() <= 128);

/// How much a slot holds.
#[derive(Clone, Copy, Debug)]
pub struct SlotSize {
    /// Number of keys that clients see.
    pub keys: u64,
    /// Bytes of memory of keys, values and indexes, as if nothing were cold.
    pub memory_bytes: u64,
}

/// Why a command does not hold a slot ([`LockedSlots::hold_if`]).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NotHeld {
    /// This node does not serve the slot.
    NotServed,
    /// The slot cannot be locked now, for one of two reasons. Another command may be waiting for a slot that
    /// this command holds. Or the slot is being handed over to another shard, and this command cannot be
    /// retried after the handover because it has already changed something.
    Busy,
}

impl<'a> LockedSlots<'a> {
    /// Notifies `listener` of everything the command does from here on.
    pub fn set_listener(&mut self, listener: &'a dyn KeyEventListener) {
        self.listener = Some(listener);
    }
}

impl LockedSlots<'_> {
    /// A command begins. The listener attributes the following changes to `request`. If the log's disk has no
    /// space for them, they are refused ([`Refusal::NoSpace`]).
    #[inline]
    pub fn begin(&mut self, request: &[&[u8]]) {
        self.may_refuse = true;
        if let Some(listener) = self.listener {
            listener.begins(request);
        }
    }

    /// Selects the database for all further calls; it is database 0 at first.
    pub fn select(&mut self, database: DatabaseId) {
        self.database = database;
    }

    /// Runs `work` with `database` selected, and then selects the previous database again.
    pub fn in_database<R>(&mut self, database: DatabaseId, work: impl FnOnce(&mut Self) -> R) -> R {
        let selected = std::mem::replace(&mut self.database, database);
        let result = work(self);
        self.database = selected;
        result
    }

    /// The selected database.
    pub fn database(&self) -> DatabaseId {
        self.database
    }

    /// The command's wall-clock time, in milliseconds since 1970.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// See [`Slots::is_import_target`].
    pub fn is_import_target(&self) -> bool {
        self.slots.is_import_target()
    }

    /// Sets the time for the commands that follow, and for the records.
    pub fn set_now_ms(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
    }

    /// The held slots, in the order in which they were locked.
    pub fn ids(&self) -> impl Iterator<Item = SlotId> + '_ {
        self.held.iter().map(|held| held.id)
    }

    fn position(&self, id: SlotId) -> Option<usize> {
        let is_at = |position: &usize| *position < self.held.len() && self.held[*position].id == id;
        match self.held.len() {
            count @ ..=SEARCHED_MAX => (0..count).find(is_at),
            _ => Some(self.scratch.positions[id.index()].into()).filter(is_at),
        }
    }

    #[inline]
    pub(super) fn position_of_key(&self, key: &[u8]) -> usize {
        if self.held.len() == 1 {
            debug_assert_eq!(
                self.held[0].id,
                SlotId::from_key(key),
                "a command touches only the keys it declares"
            );
            return 0;
        }
        self.position_among_several(key)
    }

    /// Returns the watching and blocked clients of the slot of `key`, so that the caller can add a client.
    pub(super) fn add_watcher(&mut self, key: &[u8]) -> &mut Watchers {
        let position = self.position_of_key(key);
        let Held { id, slot } = &mut self.held[position];
        self.slots.has_watchers[id.index()].store(true, Ordering::Relaxed);
        slot.add_watcher(self.database)
    }

    #[inline(never)]
    fn position_among_several(&self, key: &[u8]) -> usize {
        self.position(SlotId::from_key(key)).expect("a command touches only the keys it declares")
    }

    /// The keys of the slot of `key`. The command must hold that slot.
    pub fn keyspace(&self, key: &[u8]) -> &Keyspace {
        self.held[self.position_of_key(key)].slot.keyspace(self.database)
    }

    /// The value of `key`, or `None` when it is missing or has expired. Counts as a use of the key.
    pub fn get(&self, key: &[u8]) -> Option<ValueRef<'_>> {
        self.count_lookup(key, self.keyspace(key).get(key, self.now_ms))
    }

    /// As [`Self::get`], but does not count as a use of the key.
    pub fn peek(&self, key: &[u8]) -> Option<ValueRef<'_>> {
        self.count_lookup(key, self.keyspace(key).peek(key, self.now_ms))
    }

    /// As [`Self::get`], but does not read a cold value.
    pub fn touch(&self, key: &[u8]) -> Option<KeyRef<'_>> {
        self.count_lookup(key, self.keyspace(key).touch(key, self.now_ms))
    }

    /// As [`Self::peek`], but does not read a cold value.
    pub fn find(&self, key: &[u8]) -> Option<KeyRef<'_>> {
        self.count_lookup(key, self.keyspace(key).find(key, self.now_ms))
    }

    fn count_lookup<T>(&self, key: &[u8], value: Option<T>) -> Option<T> {
        let mut lookups = self.lookups.get();
        match value {
            Some(_) => lookups.found += 1,
            None => {
                lookups.missed += 1;
                if let Some(listener) = self.listener {
                    listener.missed(self.database, key);
                }
            }
        }
        self.lookups.set(lookups);
        value
    }

    /// How many lookups by [`Self::get`] and [`Self::peek`] found a key so far, and how many did not.
    pub fn lookups(&self) -> Lookups {
        self.lookups.get()
    }

    /// When `key` expires, in milliseconds since 1970; `None` when it does not expire, is missing or has
    /// expired.
    pub fn expiry_ms(&self, key: &[u8]) -> Option<u64> {
        self.keyspace(key).expiry_ms(key).filter(|&at_ms| at_ms > self.now_ms)
    }

    /// Adds expired keys of a locked slot to `out`, until `out` contains `limit` keys. The caller deletes
    /// them.
    pub fn take_expired(&mut self, id: SlotId, limit: usize, out: &mut Vec<Box<[u8]>>) {
        let position = self.position(id).expect("a command touches only the slots it holds");
        self.held[position].slot.keyspace(self.database).collect_expired(self.now_ms, limit, out);
    }

    /// Adds expired fields of a held slot's hashes to `out`, up to `limit` fields; the caller deletes them.
    pub fn take_expired_fields(&mut self, id: SlotId, limit: usize, out: &mut Vec<ExpiredFields>) {
        let position = self.position(id).expect("a command touches only the slots it holds");
        let keys = self.held[position].slot.keyspace(self.database);
        keys.collect_expired_fields(self.now_ms, limit, out);
    }

    /// Runs `work` on a slot's keys, as clients see them. A slot that is not held is locked for the duration
    /// of `work`. A command that holds slots may visit only those, unless it is a script; otherwise two
    /// commands could block each other.
    pub fn visit<R>(&self, id: SlotId, work: impl FnOnce(&Keyspace) -> R) -> R {
        match self.position(id) {
            Some(position) => work(self.held[position].slot.visible_keys(self.database)),
            None => self.visit_unheld(id, |slot| work(slot.visible_keys(self.database))),
        }
    }

    /// As [`Self::visit`]. `None` while the slot is coming in from another shard, and its keys are hidden.
    pub fn visit_if_shown<R>(&self, id: SlotId, work: impl FnOnce(&Keyspace) -> R) -> Option<R> {
        let if_shown = |slot: &Slot| (!slot.is_hidden()).then(|| work(slot.keyspace(self.database)));
        match self.position(id) {
            Some(position) => if_shown(&self.held[position].slot),
            None => self.visit_unheld(id, if_shown),
        }
    }

    /// How much a slot holds in all databases. It is visited as by [`Self::visit`].
    pub fn size_of(&self, id: SlotId) -> SlotSize {
        let size = |slot: &Slot| {
            let selectable = slot.databases().filter(|(database, _)| database.is_selectable());
            let keys = selectable.map(|(database, _)| slot.visible_keys(database).len() as u64).sum();
            SlotSize { keys, memory_bytes: slot.data_bytes() as u64 }
        };
        match self.position(id) {
            Some(position) => size(&self.held[position].slot),
            None => self.visit_unheld(id, size),
        }
    }

    /// Locks a slot that is not held, for the duration of `work`.
    fn visit_unheld<R>(&self, id: SlotId, work: impl FnOnce(&Slot) -> R) -> R {
        let may_wait = self.held.is_empty() || self.may_hold_any();
        assert!(may_wait, "{id:?} is visited while other slots are held");
        let slot = self.slots.slots[id.index()].lock();
        self.note_shown_lsn(slot.newest_lsn);
        work(&slot)
    }

    /// The keys that this command has added to the database. The node's key counts include them only after
    /// the commit.
    fn added_keys(&self) -> Option<MappedMutexGuard<'_, AddedKeys>> {
        let held = self.held.iter().map(|held| (held.id, &*held.slot));
        self.has_changes.then(|| self.scratch.uncommitted.added_keys(self.database, held))
    }

    /// Number of the database's keys in all slots, including what this command has changed so far.
    pub fn key_count(&self) -> u64 {
        let added = self.added_keys().map_or(0, |added| added.count);
        self.slots.with_settled_counts(|| self.slots.counts_of(self.database).0).saturating_add_signed(added)
    }

    /// The first slot, from the number `from` on, that may have keys in the database. The reply then reveals
    /// that the skipped slots are empty, so it waits for the log as if those slots had been visited.
    pub fn next_slot_with_keys(&self, from: u16) -> Option<SlotId> {
        let counted = self.slots.counts(self.database).keys.next_slot(from);
        let added = SlotId::new(from).and_then(|from| self.added_keys()?.slots.range(from..).next().copied());
        let next = counted.into_iter().chain(added).min();
        if next != SlotId::new(from) {
            self.note_shown_lsn(self.slots.emptied_lsn());
        }
        next
    }

    /// Prefetches the keys of the next few slots from the number `from` on. Returns the number of the slot at
    /// which to call it again.
    pub fn prefetch_slots(&self, from: u16) -> u16 {
        super::prefetch_batch::prefetch_slots(self.slots, self.database, from)
    }

    /// The slot of a random key of the database. Each key is equally likely, although this holds only
    /// approximately for keys that this command has added. Returns `None` when there is no key, and
    /// occasionally while other commands delete keys.
    pub fn slot_of_random_key(&self, rng: &mut fastrand::Rng) -> Option<SlotId> {
        let counts = &self.slots.counts(self.database).keys;
        let total = counts.total();
        let added = self.added_keys();
        let drawn = rng.u64(..(total + added.as_ref().map_or(0, |added| added.slots.len() as u64)).max(1));
        if drawn < total {
            return counts.locate(drawn).map(|(id, _)| id);
        }
        let added = added?;
        let from = SlotId::new(rng.u16(..SLOT_COUNT))?;
        added.slots.range(from..).chain(&added.slots).next().copied()
    }

    /// Records that the command has seen data as of `lsn`, so that its reply waits until the log is safe up
    /// to that LSN.
    pub fn note_shown_lsn(&self, lsn: Lsn) {
        self.visited_lsn.set(self.visited_lsn.get().max(lsn));
    }

    /// Allows changes although the slot is migrating. Only for the migration code.
    pub(super) fn allow_changes_while_moving(&mut self) {
        self.may_change = self.slots.are_open_to_commands();
        // A migration that began before the node was write-blocked must be able to end.
        self.scratch.is_of_import = true;
    }

    /// A hash that depends only on the contents of the slot's databases. A slot that is not held is locked
    /// temporarily.
    pub fn digest(&self, id: SlotId) -> u64 {
        match self.position(id) {
            Some(position) => self.held[position].slot.digest(),
            None => self.visit_unheld(id, Slot::digest),
        }
    }

    /// The LSN that a reply must wait for, if the command has only read its locked slots.
    pub fn newest_lsn(&self) -> Lsn {
        self.held.iter().map(|held| held.slot.newest_lsn).max().unwrap_or_default()
    }

    /// As [`Self::newest_lsn`], for a command that has read nothing but `keys` and has changed nothing. Newer
    /// changes of other keys may be left out. `level` gives the position of the log that replies wait for.
    #[inline]
    pub fn lsn_of_keys<'k>(
        &mut self,
        keys: impl Iterator<Item = &'k [u8]>,
        level: impl FnOnce() -> AckLevel,
    ) -> Lsn {
        let newest_lsn = self.newest_lsn();
        if newest_lsn <= self.scratch.safe_lsn || !self.may_change {
            return newest_lsn;
        }
        self.lsn_of_recently_changed(keys, level()).unwrap_or(newest_lsn)
    }

    #[inline(never)]
    fn lsn_of_recently_changed<'k>(
        &mut self,
        keys: impl Iterator<Item = &'k [u8]>,
        level: AckLevel,
    ) -> Option<Lsn> {
        let safe_lsn = self.log.positions().reached(level);
        self.scratch.safe_lsn = safe_lsn;
        // The worker writes the log itself before it sends replies, so a reply never has to wait for the
        // written position.
        if level == AckLevel::Written {
            return None;
        }
        let lsn_of = |key| {
            let position = self.position_of_key(key);
            let slot = &mut *self.held[position].slot;
            let newest_lsn = slot.newest_lsn;
            if newest_lsn <= safe_lsn {
                return newest_lsn;
            }
            let begin = || Box::new(RecentChanges::after(newest_lsn, level));
            slot.recent_changes.get_or_insert_with(begin).lsn_of(key).min(newest_lsn)
        };
        keys.map(lsn_of).max()
    }

    /// The log's reply period ([`Positions::reply_period`](crate::log::Positions::reply_period)).
    pub fn reply_period(&self) -> u64 {
        self.log.positions().reply_period()
    }

    /// The position in the log that a reply must wait for, if the command has only read its locked slots.
    pub fn reply_point(&self) -> crate::log::ReplyPoint {
        crate::log::ReplyPoint { lsn: self.newest_lsn(), reply_period: self.reply_period() }
    }

    /// A held slot.
    pub fn slot(&self, id: SlotId) -> &Slot {
        &self.held[self.position(id).expect("a command touches only the slots it holds")].slot
    }

    /// Mutable access to a held slot, for its copies in progress and its partly received mutation fragments.
    /// The slot's keys must not be changed through this reference.
    pub(crate) fn slot_mut(&mut self, id: SlotId) -> &mut Slot {
        let position = self.position(id).expect("a command touches only the slots it holds");
        &mut self.held[position].slot
    }

    /// A held slot's keys in [`DatabaseId::SYSTEM`].
    pub(crate) fn notes(&self, id: SlotId) -> &Keyspace {
        self.slot(id).keyspace(DatabaseId::SYSTEM)
    }

    /// A held slot's migration state; [`MigrationPhase::None`] for a slot that is not held.
    pub fn migration_phase(&self, id: SlotId) -> MigrationPhase {
        self.position(id).map_or(MigrationPhase::None, |position| self.held[position].slot.migration_phase)
    }

    /// Whether a held slot is migrating in from another shard. A command that holds several slots treats that
    /// slot as empty.
    pub fn has_arriving(&self) -> bool {
        self.held.iter().any(|held| held.slot.migration_phase == MigrationPhase::Arriving)
    }

    /// Whether a locked slot is migrating to or from another shard, or has not been cleaned up after a
    /// migration.
    pub fn has_moving(&self) -> bool {
        let has_note = |slot: &Slot| slot.keyspace(DatabaseId::SYSTEM).contains(notes::MOVING, 0);
        self.held.iter().any(|held| held.slot.migration_phase != MigrationPhase::None || has_note(&held.slot))
    }

    /// Begins a copy of each held slot that is not empty.
    pub(crate) fn begin_copies(&mut self) -> Vec<(SlotId, CopyNumber)> {
        let has_data = |held: &&mut Held<'_>| held.slot.databases().any(|(_, keys)| !keys.is_empty());
        self.held.iter_mut().filter(has_data).map(|held| (held.id, held.slot.begin_copy())).collect()
    }

    /// Whether this slot is held.
    pub fn holds(&self, id: SlotId) -> bool {
        self.position(id).is_some()
    }

    /// Whether the held slots may have keys that expire in the selected database. If more than `slots_max`
    /// slots are held, this returns `true` without examining them.
    pub fn may_have_volatile_keys(&self, slots_max: usize) -> bool {
        self.held.len() > slots_max
            || self.held.iter().any(|held| held.slot.keyspace(self.database).may_have_volatile_keys())
    }
}

impl Drop for LockedSlots<'_> {
    fn drop(&mut self) {
        debug_assert!(
            !self.has_changes || std::thread::panicking(),
            "a command changed slots and did not commit"
        );
        // Blocked clients that the command did not serve stay blocked. Their keys' next change is reported
        // again.
        while self.take_changed_key().is_some() {}
        if self.has_changes || self.scratch.uncommitted.claim.is_some() {
            self.scratch.records.iter_mut().for_each(SlotRecords::clear);
            self.scratch.uncommitted = Uncommitted::default();
        }
    }
}
