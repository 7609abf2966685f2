//! [`Slots`]: all slots of a node, each under its own lock.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU16, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use holdfast_ids::{DatabaseId, FormatLevel, Lsn, SLOT_COUNT, SlotId, SlotSequence};

use super::clock_hand::ClockHand;
use super::counts::{DatabaseCounts, Totals};
use super::expiry::NextExpiries;
use super::indexer::{self, Indexer};
use super::migration_phase::MigrationPhase;
use super::notes::IMPORT_NOTE;
use super::observer::ChangeObserver;
use super::replay_error::ReplayError;
use super::slot::Slot;
use super::stripes::Stripes;
use super::watch::WatchFlag;
use crate::log::{RecordKind, RecordView};
use crate::mutation::peek_key;
use crate::platform::locks::{self, Mutex, MutexGuard, RwLock};
use crate::types::key_hash::{BATCH_MAX, hashes_of};
use crate::types::prefetch::prefetch_all;
use crate::types::table::KeyInElement;
use crate::types::{ValueRef, cold};

const IMPORT_TARGET: u8 = 1;
const WRITE_BLOCKED: u8 = 2;

/// All slots of a node.
pub struct Slots {
    pub(super) slots: Box<[SlotLock]>,
    /// Key counts of each database. They are updated after each command.
    pub(super) totals: Totals,
    next_expiries: NextExpiries,
    /// For each slot, whether it may have clients that watch keys or are blocked on them. Changed under the
    /// slot's lock.
    pub(super) has_watchers: Box<[AtomicBool]>,
    /// Incremented when [`DatabaseId::SYSTEM`] may have changed.
    system_version: AtomicU64,
    /// Bytes of memory of keys and values in all slots.
    memory_bytes: AtomicI64,
    /// Number of fields of hashes that commands have deleted because they had expired.
    pub(super) expired_fields: AtomicU64,
    /// Set while commands must not change anything, because another node is the slots' master or is about to
    /// be.
    closed: AtomicBool,
    /// See [`Self::format_level`].
    format_level: AtomicU16,
    /// See [`Self::reloads`].
    reloads: AtomicU64,
    /// The text of the note [`IMPORT_NOTE`], which names the source of an import into this node; `None` if
    /// there is no such note.
    import_source: Mutex<Option<String>>,
    /// The reason why the cluster rejects writes, if it does.
    write_block: Mutex<Option<String>>,
    /// The flags [`IMPORT_TARGET`] and [`WRITE_BLOCKED`]. They share one atomic, because every write checks
    /// both.
    refusals: AtomicU8,
    /// Number of slots in [`MigrationPhase::ArrivedUndecided`].
    undecided: AtomicUsize,
    /// The subscriber to all changes. It is notified only after [`Self::observe`] has been called.
    observer: OnceLock<Arc<dyn ChangeObserver>>,
    is_observed: AtomicBool,
    indexer: OnceLock<Arc<dyn Indexer>>,
    /// Held by commands that lock several slots; see [`super::set`].
    pub(super) multi_slot_lock: RwLock<()>,
    /// The time of the newest command that began with `multi_slot_lock` held exclusively.
    pub(super) script_time_ms: AtomicU64,
    pub(super) stripes: Box<Stripes>,
    pub(super) clock_hand: Mutex<ClockHand>,
}

impl Default for Slots {
    fn default() -> Self {
        let slots = (0..SLOT_COUNT).map(|_| SlotLock(locks::of_slots())).collect();
        Self {
            slots,
            totals: Totals::default(),
            next_expiries: NextExpiries::default(),
            has_watchers: SlotId::all().map(|_| AtomicBool::new(false)).collect(),
            system_version: AtomicU64::new(0),
            memory_bytes: AtomicI64::new(0),
            expired_fields: AtomicU64::new(0),
            closed: AtomicBool::new(false),
            format_level: AtomicU16::new(FormatLevel::newest().0),
            reloads: AtomicU64::new(0),
            import_source: Mutex::default(),
            write_block: Mutex::default(),
            refusals: AtomicU8::new(0),
            undecided: AtomicUsize::new(0),
            observer: OnceLock::new(),
            is_observed: AtomicBool::new(false),
            indexer: OnceLock::new(),
            multi_slot_lock: locks::of_slots(),
            script_time_ms: AtomicU64::new(0),
            stripes: Box::default(),
            clock_hand: Mutex::default(),
        }
    }
}

/// A slot and its lock, aligned to a cache line.
#[repr(align(64))]
pub(super) struct SlotLock(Mutex<Slot>);

// A slot takes three cache lines, which are fetched for each key that a command names. In a release build,
// the slot's lock takes 8 bytes.
const _: () = assert!((size_of::<Slot>() + 8).div_ceil(64) == 3);

impl std::ops::Deref for SlotLock {
    type Target = Mutex<Slot>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl Slots {
    /// The format level, which determines the kinds of mutations that commands may write to the log.
    pub fn format_level(&self) -> FormatLevel {
        FormatLevel(self.format_level.load(Ordering::Acquire))
    }

    pub(crate) fn set_format_level(&self, level: FormatLevel) {
        self.format_level.store(level.0, Ordering::Release);
    }

    /// Locks one slot to read it or to load data into it. Commands use [`super::LockedSlots`] instead.
    pub fn with<R>(&self, id: SlotId, work: impl FnOnce(&mut Slot) -> R) -> R {
        self.with_locked(id, self.slots[id.index()].lock(), work)
    }

    /// As [`Self::with`]; `None` when the slot is locked.
    pub fn try_with<R>(&self, id: SlotId, work: impl FnOnce(&mut Slot) -> R) -> Option<R> {
        Some(self.with_locked(id, self.slots[id.index()].try_lock()?, work))
    }

    fn with_locked<R>(
        &self,
        id: SlotId,
        mut slot: MutexGuard<'_, Slot>,
        work: impl FnOnce(&mut Slot) -> R,
    ) -> R {
        let result = work(&mut slot);
        self.update_totals(id, &mut slot);
        result
    }

    /// As [`Self::with`], but a thread that waits for the lock gets it next. For callers that lock the same
    /// slot again at once.
    pub(crate) fn with_fairly<R>(&self, id: SlotId, work: impl FnOnce(&mut Slot) -> R) -> R {
        let mut slot = self.slots[id.index()].lock();
        let result = work(&mut slot);
        self.update_totals(id, &mut slot);
        MutexGuard::unlock_fair(slot);
        result
    }

    /// See [`Slot::begin_load`].
    pub(crate) fn begin_load(&self, id: SlotId, sequence: SlotSequence, newest_lsn: Lsn) {
        // The slot snapshot may lack keys because of deletions that are not committed yet.
        self.totals.emptied_lsn.fetch_max(newest_lsn.0, Ordering::Relaxed);
        self.with(id, |slot| slot.begin_load(sequence, newest_lsn));
    }

    /// Locks one slot to load a snapshot into it. Set `is_whole` for the snapshot's last part; only then are
    /// the slot's keys added to the node's key counts.
    pub(crate) fn load<R>(&self, id: SlotId, is_whole: bool, work: impl FnOnce(&mut Slot) -> R) -> R {
        let mut slot = self.slots[id.index()].lock();
        // Update the totals only for the first and the last part, to keep loading a key cheap.
        let is_counted = is_whole || !slot.is_loading;
        slot.is_loading = true;
        let result = work(&mut slot);
        slot.is_loading = !is_whole;
        if is_counted {
            self.update_totals(id, &mut slot);
        }
        result
    }

    /// Sets the observer. It is notified of changes only after [`Self::observe`] has been called.
    pub fn set_observer(&self, observer: Arc<dyn ChangeObserver>) {
        assert!(self.observer.set(observer).is_ok(), "the observer is set only once");
    }

    /// Sets the indexer, and gives it the definitions of the indexes.
    pub fn set_indexer(&self, indexer: Arc<dyn Indexer>) {
        assert!(self.indexer.set(indexer).is_ok(), "the indexer is set only once");
        self.with(SlotId::default(), |slot| slot.touched.get_or_insert_default().has_definitions = true);
    }

    pub(super) fn indexer(&self) -> Option<&dyn Indexer> {
        self.indexer.get().map(|indexer| &**indexer)
    }

    /// Bytes of memory of the indexes. They are not in [`Self::memory_bytes`].
    pub fn index_bytes(&self) -> u64 {
        self.indexer().map_or(0, Indexer::memory_bytes)
    }

    /// Begins to notify the observer of every change.
    pub fn observe(&self) {
        self.is_observed.store(true, Ordering::Release);
    }

    /// Tells the observer that all data were replaced.
    pub(crate) fn notify_replaced(&self) {
        self.observer().inspect(|observer| observer.replaced());
    }

    pub(super) fn observer(&self) -> Option<&dyn ChangeObserver> {
        if !self.is_observed.load(Ordering::Acquire) {
            return None;
        }
        self.observer.get().map(|observer| &**observer)
    }

    /// Prefetches a slot's own memory.
    pub(crate) fn prefetch(&self, id: SlotId) {
        prefetch_all(&self.slots[id.index()]);
    }

    /// Prefetches the cache line of the slot's table to which `hash` maps, unless the slot is locked.
    pub(crate) fn prefetch_line(&self, id: SlotId, hash: u64) {
        self.with_if_unlocked(id, |slot| slot.keyspace(DatabaseId::ZERO).keys.prefetch_home(hash));
    }

    /// Calls `work` with the slot, unless the slot is locked.
    pub fn with_if_unlocked(&self, id: SlotId, work: impl FnOnce(&Slot)) {
        if let Some(slot) = self.slots[id.index()].try_lock() {
            work(&slot);
        }
    }

    /// Calls `work` with the slot, unless the slot stays locked for `timeout`.
    pub fn with_timeout<R>(&self, id: SlotId, timeout: Duration, work: impl FnOnce(&Slot) -> R) -> Option<R> {
        let lock = &self.slots[id.index()];
        if timeout.is_zero() { lock.try_lock() } else { lock.try_lock_for(timeout) }.map(|slot| work(&slot))
    }

    /// Prefetches the entries that the table has for this hash, unless the slot is locked.
    pub(crate) fn prefetch_entry(&self, id: SlotId, hash: u64) {
        self.with_if_unlocked(id, |slot| {
            slot.keyspace(DatabaseId::ZERO).keys.prefetch_elements(&KeyInElement, hash)
        });
    }

    /// Number of keys in all slots that hold clients' data. [`DatabaseId::SYSTEM`] does not count: a node
    /// that has only function libraries is empty.
    pub fn key_count(&self) -> u64 {
        let of_clients = &self.totals.databases[..usize::from(DatabaseId::SYSTEM.0)];
        of_clients.iter().map(|counts| counts.keys.total()).sum()
    }

    /// The counts of a database's keys.
    pub fn counts(&self, database: DatabaseId) -> &DatabaseCounts {
        &self.totals.databases[usize::from(database.0)]
    }

    /// The clients' databases, up to the highest one that has ever had a key.
    pub fn used_databases(&self) -> impl Iterator<Item = DatabaseId> + use<> {
        self.totals.used_databases()
    }

    /// Number of keys of a database, and how many of them expire.
    pub fn counts_of(&self, database: DatabaseId) -> (u64, u64) {
        let counts = self.counts(database);
        (counts.keys.total(), counts.volatile.total())
    }

    /// Runs `read` so that the key counts that it reads include either all changes of a command or none of
    /// them. `read` must not lock a slot.
    pub fn with_settled_counts<R>(&self, read: impl FnOnce() -> R) -> R {
        let _settled = self.totals.changing.write();
        read()
    }

    /// The LSN that a reply must wait for if it relies on [`Self::counts`] to show that slots have no keys.
    /// Call this function after reading the counts.
    pub(super) fn emptied_lsn(&self) -> Lsn {
        Lsn(self.totals.emptied_lsn.load(Ordering::Relaxed))
    }

    /// Number of a database's hashes with fields that expire.
    pub fn with_volatile_fields(&self, database: DatabaseId) -> u64 {
        self.counts(database).with_volatile_fields.load(Ordering::Relaxed).max(0) as u64
    }

    /// Number of fields of hashes that this node has deleted because they had expired.
    pub fn expired_fields(&self) -> u64 {
        self.expired_fields.load(Ordering::Relaxed)
    }

    /// Sets [`Self::expired_fields`] to 0 (CONFIG RESETSTAT).
    pub fn reset_expired_fields(&self) {
        self.expired_fields.store(0, Ordering::Relaxed);
    }

    /// A counter that changes whenever a command or a replicated record may have changed
    /// [`DatabaseId::SYSTEM`].
    pub fn system_version(&self) -> u64 {
        self.system_version.load(Ordering::Acquire)
    }

    /// Bytes of memory that the slots take without any keys.
    pub fn own_bytes(&self) -> u64 {
        size_of_val(&*self.slots) as u64
    }

    /// Bytes of memory of all keys and values.
    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes.load(Ordering::Relaxed).max(0) as u64
    }

    /// The size of all keys and values in bytes, including what is in cold files.
    pub fn data_bytes(&self) -> u64 {
        self.memory_bytes() + cold::store().data_bytes()
    }

    /// Bytes of memory used by values that `HF.RESTORE` has received only in part. They are not included in
    /// [`Self::memory_bytes`].
    pub fn unfinished_bytes(&self) -> u64 {
        self.totals.unfinished.lock().values().sum::<usize>() as u64
    }

    /// Forbids commands to change the slots until [`Slots::open_to_commands`]. When this returns, every
    /// command that could still make changes has appended its record. From then on only records from a master
    /// are appended.
    pub fn close_to_commands(&self) {
        self.closed.store(true, Ordering::SeqCst);
        // A script locks slots while it runs. This waits until a script that began earlier has finished.
        drop(self.multi_slot_lock.write());
        // Commands read the flag while they hold their slots' locks. So after taking each lock once, no
        // command that saw the old value is still running.
        for (id, slot) in SlotId::all().zip(&self.slots) {
            let mut slot = slot.lock();
            if slot.only_keyspace().is_some() {
                // The node's key counts need no update, because the slot has no migration note that could
                // hide its keys.
                slot.heeds_note = true;
            } else {
                self.with_locked(id, slot, |slot| slot.heeds_note = true);
            }
        }
    }

    /// Commands may change the slots again.
    pub fn open_to_commands(&self) {
        self.closed.store(false, Ordering::SeqCst);
    }

    /// Whether commands may change the slots.
    pub fn are_open_to_commands(&self) -> bool {
        !self.closed.load(Ordering::SeqCst)
    }

    /// Runs `work`, which empties slots and loads them again. Calls must not overlap.
    pub fn reload<R>(&self, work: impl FnOnce() -> R) -> R {
        self.reloads.fetch_add(1, Ordering::SeqCst);
        let result = work();
        self.reloads.fetch_add(1, Ordering::SeqCst);
        result
    }

    /// Number of times that a [`Self::reload`] has begun or ended. Get this number before reading data, and
    /// pass it to [`Self::were_reloaded_since`] afterwards.
    #[inline]
    pub fn reloads(&self) -> u64 {
        self.reloads.load(Ordering::SeqCst)
    }

    /// Whether a read that began when the reload counter was `reloads` may have seen a partly loaded slot.
    #[inline]
    pub fn were_reloaded_since(&self, reloads: u64) -> bool {
        !reloads.is_multiple_of(2) || self.reloads() != reloads
    }

    /// Sets the slot's migration state. When this returns, every command that was admitted before has
    /// appended its record.
    pub fn set_migration_phase(&self, id: SlotId, migration_phase: MigrationPhase) {
        let before = self.with(id, |slot| {
            // If this migration fails, its note (the migration state stored with the slot) remains, and must
            // then decide whether the keys are hidden.
            slot.heeds_note |= migration_phase != MigrationPhase::None;
            std::mem::replace(&mut slot.migration_phase, migration_phase)
        });
        self.count_undecided(before, migration_phase);
    }

    /// Returns the slots among `ids` that have ever had a record. This waits for commands that have locked
    /// the slots, so call it on a thread that may block.
    pub fn with_records(&self, ids: impl IntoIterator<Item = SlotId>) -> Vec<SlotId> {
        let has_records = |id: &SlotId| self.with(*id, |slot| slot.sequence() != SlotSequence::ZERO);
        ids.into_iter().filter(has_records).collect()
    }

    /// Marks a slot as arriving from another shard, unless `check` fails. `check` is called while the slot is
    /// locked.
    ///
    /// # Errors
    /// What `check` returns. Nothing has changed then.
    pub(crate) fn begin_arrival<E>(
        &self,
        id: SlotId,
        check: impl FnOnce(&Slot) -> Result<(), E>,
    ) -> Result<(), E> {
        self.with(id, |slot| {
            check(slot)?;
            slot.heeds_note = true;
            slot.migration_phase = MigrationPhase::Arriving;
            Ok(())
        })
    }

    /// Opens a slot that has migrated to this shard. Clients see its keys at once, although its migration
    /// note still marks the slot as incoming.
    pub(crate) fn open_arrived(&self, id: SlotId) {
        self.with(id, |slot| slot.heeds_note = false);
        self.set_migration_phase(id, MigrationPhase::None);
    }

    /// As [`Self::set_migration_phase`], but gives up when the slot stays locked for longer than `timeout`.
    /// Returns whether it was set.
    pub(crate) fn try_set_migration_phase(
        &self,
        id: SlotId,
        migration_phase: MigrationPhase,
        timeout: Duration,
    ) -> bool {
        let lock = &self.slots[id.index()];
        // `try_lock_for` yields the processor before it checks the clock. On a busy machine, that can take
        // many milliseconds even with a timeout of zero.
        let slot = if timeout.is_zero() { lock.try_lock() } else { lock.try_lock_for(timeout) };
        let Some(mut slot) = slot else { return false };
        let before = std::mem::replace(&mut slot.migration_phase, migration_phase);
        self.update_totals(id, &mut slot);
        drop(slot);
        self.count_undecided(before, migration_phase);
        true
    }

    fn count_undecided(&self, before: MigrationPhase, migration_phase: MigrationPhase) {
        match (
            before == MigrationPhase::ArrivedUndecided,
            migration_phase == MigrationPhase::ArrivedUndecided,
        ) {
            (false, true) => drop(self.undecided.fetch_add(1, Ordering::SeqCst)),
            (true, false) => drop(self.undecided.fetch_sub(1, Ordering::SeqCst)),
            _ => {}
        }
    }

    /// Whether the slot's data have arrived but its change of owner is still undecided. Commands for the slot
    /// wait for the decision.
    pub fn is_undecided(&self, id: SlotId) -> bool {
        self.any_undecided() && self.with(id, |slot| slot.migration_phase == MigrationPhase::ArrivedUndecided)
    }

    /// Whether [`Self::is_undecided`] holds for any slot. A cheap check for every command, since it is hardly
    /// ever true.
    pub fn any_undecided(&self) -> bool {
        self.undecided.load(Ordering::Relaxed) > 0
    }

    /// Continues a WATCH that began on another member of the shard, where `key` was unchanged up to the
    /// slot's record `sequence`. If the slot's newest record on this node is a different one, the key counts
    /// as changed.
    pub fn watch_since(&self, database: DatabaseId, key: &[u8], flag: &WatchFlag, sequence: SlotSequence) {
        let id = SlotId::from_key(key);
        self.with(id, |slot| {
            self.has_watchers[id.index()].store(true, Ordering::Relaxed);
            slot.add_watcher(database).watch(key, flag);
            flag.fetch_or(slot.sequence() != sequence, Ordering::AcqRel);
        });
    }

    /// Ends [`super::LockedSlots::watch`] of the database's `key` for this flag.
    pub fn unwatch(&self, database: DatabaseId, key: &[u8], flag: &WatchFlag) {
        self.with(SlotId::from_key(key), |slot| slot.unwatch(database, key, flag));
    }

    /// Removes the client with this number from the queue of clients blocked on the database's `key`
    /// ([`super::LockedSlots::enqueue_client`]).
    pub fn dequeue_client(&self, database: DatabaseId, key: &[u8], number: u64) {
        let dequeue_client =
            |slot: &mut Slot| slot.change_watchers(database, |watchers| watchers.dequeue_client(key, number));
        self.with(SlotId::from_key(key), dequeue_client);
    }

    /// The slots in which a key or a field has expired by `now_ms`, ascending. Locks no slot.
    pub fn due_slots(&self, now_ms: u64) -> Vec<SlotId> {
        self.next_expiries.due(now_ms)
    }

    /// Updates the totals after a change of a slot, before its lock is released. The change's record must be
    /// in the log, because other commands read the totals without the lock.
    pub(super) fn update_totals(&self, id: SlotId, slot: &mut Slot) {
        if slot.touched.is_some() {
            let lsn = slot.newest_lsn;
            indexer::publish(self.indexer(), std::iter::once(&mut *slot), Some(lsn));
        }
        slot.recount_keys(id, &self.totals);
        self.update_memory(slot);
        if cold::store().is_on() {
            cold::forget_uncounted();
            self.pay_debt(Some(id), &mut Some((id, &mut *slot)));
        }
        let next_ms = slot.next_due_ms();
        if std::mem::replace(&mut slot.has_next_expiry, next_ms.is_some()) || next_ms.is_some() {
            self.next_expiries.set(id, next_ms);
        }
        if slot.take_system_change() {
            self.system_version.fetch_add(1, Ordering::Release);
            if id == SlotId::default() {
                self.follow_import_note(slot);
            }
        }
    }

    /// Updates only [`Self::memory_bytes`]. Returns by how many bytes the slot has grown.
    pub(super) fn update_memory(&self, slot: &mut Slot) -> i64 {
        let added_bytes = slot.recount_bytes();
        if added_bytes != 0 {
            self.memory_bytes.fetch_add(added_bytes, Ordering::Relaxed);
            if cold::store().is_on() {
                cold::add_debt(added_bytes.max(0) as usize);
            }
        }
        added_bytes
    }

    #[cold]
    fn follow_import_note(&self, slot: &Slot) {
        let source = match slot.keyspace(DatabaseId::SYSTEM).peek(IMPORT_NOTE, 0) {
            Some(ValueRef::String(text)) => {
                Some(String::from_utf8_lossy(text.bytes(&mut itoa::Buffer::new())).into_owned())
            }
            _ => None,
        };
        let is_target = source.is_some();
        *self.import_source.lock() = source;
        self.set_refusal(IMPORT_TARGET, is_target);
    }

    fn set_refusal(&self, flag: u8, is_on: bool) {
        if is_on {
            self.refusals.fetch_or(flag, Ordering::SeqCst)
        } else {
            self.refusals.fetch_and(!flag, Ordering::SeqCst)
        };
    }

    /// Blocks writes for the reason `why`, or allows them again if `why` is `None`. Commands that have
    /// already begun continue.
    pub fn set_write_block(&self, why: Option<String>) {
        let mut write_block = self.write_block.lock();
        self.set_refusal(WRITE_BLOCKED, why.is_some());
        *write_block = why;
    }

    /// The reason why writes are blocked, as set by [`Self::set_write_block`]; `None` if they are not
    /// blocked.
    pub fn write_block(&self) -> Option<String> {
        self.write_block.lock().clone()
    }

    /// Whether this node is the target of an import or has a write block. In that case, the node begins no
    /// writes and expires no keys.
    #[inline]
    pub fn refuses_writes(&self) -> bool {
        self.refusals.load(Ordering::Relaxed) != 0
    }

    /// Whether this node is an import target. Nothing but the import may then change its data.
    #[inline]
    pub fn is_import_target(&self) -> bool {
        self.refusals.load(Ordering::Relaxed) & IMPORT_TARGET != 0
    }

    /// The source of the import into this node.
    pub fn import_source(&self) -> Option<String> {
        self.import_source.lock().clone()
    }

    /// Applies a record from the local log or from the master. Returns `false` if the record's sequence
    /// number shows that the slot has already applied it. So replaying the log on top of a checkpoint is
    /// idempotent.
    ///
    /// # Errors
    /// When the record does not follow directly on the slot's newest one, or contradicts the slot's state.
    /// The slot must not be served then.
    pub fn apply_record(&self, record: &RecordView<'_>) -> Result<bool, ReplayError> {
        if record.header.kind != RecordKind::Mutations {
            return Ok(false);
        }
        self.with(record.header.slot, |slot| {
            let applied = slot.apply_record(record, self.observer());
            self.observer().inspect(|observer| observer.changes_reported());
            applied
        })
    }

    /// As [`Self::apply_record`], for mutation records of one slot, which is locked once. Returns how many of
    /// them were new.
    ///
    /// # Errors
    /// The first record that cannot be applied, and why.
    pub(crate) fn apply_records(&self, records: &[RecordView<'_>]) -> Result<u64, (Lsn, ReplayError)> {
        let Some(first) = records.first() else { return Ok(0) };
        self.with(first.header.slot, |slot| {
            let mut applied = 0;
            let outcome = records.chunks(BATCH_MAX).try_for_each(|records| {
                let new = records.iter().filter(|record| record.header.sequence > slot.sequence());
                let hashes = hashes_of(new.filter_map(|record| peek_key(record.body)));
                slot.keyspace(DatabaseId::ZERO).keys.prefetch(&KeyInElement, &hashes);
                records.iter().try_for_each(|record| {
                    let is_new = slot.apply_record(record, self.observer());
                    applied += u64::from(is_new.map_err(|error| (record.lsn, error))?);
                    Ok(())
                })
            });
            self.observer().inspect(|observer| observer.changes_reported());
            outcome.map(|()| applied)
        })
    }

    /// As [`Self::apply_record`], for a record whose predecessors in the slot are lost. The result may be a
    /// state that the slot never had.
    ///
    /// # Errors
    /// When the record contradicts the slot's state; it may have been applied in part.
    pub(crate) fn apply_after_gap(&self, record: &RecordView<'_>) -> Result<bool, ReplayError> {
        self.with(record.header.slot, |slot| slot.skip_to(record.header.sequence));
        self.apply_record(record)
    }

    /// Empties all slots and resets their sequences, before the node is rebuilt from a checkpoint or a full
    /// copy.
    pub fn clear(&self) {
        SlotId::all().for_each(|id| self.begin_load(id, SlotSequence::ZERO, Lsn::ZERO));
        self.totals.emptied_lsn.store(0, Ordering::Relaxed);
        self.notify_replaced();
    }

    /// Empties the slots that have a record beyond `lsn`, at which the log was truncated. Returns these slots
    /// in ascending order, each with its previous value of [`Slot::unsnapshotted_from`].
    pub(crate) fn clear_beyond(&self, lsn: Lsn) -> Vec<(SlotId, Option<Lsn>)> {
        let clear = |id: SlotId, slot: &mut Slot| {
            // Abort the copies in progress. A copy of several slots shows them as of one LSN, which the
            // truncation may have removed.
            slot.end_copies();
            let cleared = (slot.newest_lsn > lsn).then(|| (id, slot.unsnapshotted_from()))?;
            slot.begin_load(SlotSequence::ZERO, Lsn::ZERO);
            Some(cleared)
        };
        let cleared = SlotId::all().filter_map(|id| self.with(id, |slot| clear(id, slot))).collect();
        self.totals.emptied_lsn.fetch_min(lsn.0, Ordering::Relaxed);
        cleared
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutation::{Expiry, Mutation};
    use crate::slots::notes::{MOVING, TOKENS};

    #[test]
    fn a_note_about_tokens_is_passed_over_only_while_it_is_alone_and_counted() {
        let set = |slot: &mut Slot, database, key: &[u8]| {
            let mutation = Mutation::SetString { key: key.into(), value: key.into(), expiry: Expiry::Clear };
            slot.replay_mutation(database, &mutation).unwrap();
        };
        let changes: [&dyn Fn(&mut Slot); 5] = [
            &|slot| set(slot, DatabaseId(1), b"k"),
            &|slot| set(slot, DatabaseId::SYSTEM, MOVING),
            &|slot| _ = slot.add_watcher(DatabaseId(1)),
            &|slot| slot.begin_load(SlotSequence(1), Lsn::ZERO),
            &|slot| slot.migration_phase = MigrationPhase::Arriving,
        ];
        for change in changes {
            let (mut slot, totals) = (Slot::default(), Totals::default());
            set(&mut slot, DatabaseId::SYSTEM, TOKENS);
            let bytes = slot.memory_bytes();
            slot.recount_keys(SlotId::default(), &totals);
            assert!(slot.only_keyspace().is_some() && !slot.may_have_watchers());
            assert_eq!(slot.memory_bytes(), bytes);
            change(&mut slot);
            let of_keys: usize = slot.databases().map(|(_, keys)| keys.memory_bytes()).sum();
            assert_eq!(slot.memory_bytes() > of_keys, slot.holds_keys());
            assert!(slot.memory_bytes() >= of_keys);
            assert!(slot.only_keyspace().is_none() || slot.is_hidden());
            slot.recount_keys(SlotId::default(), &totals);
            assert!(slot.only_keyspace().is_none() || slot.databases().count() == 1);
        }
    }
}
