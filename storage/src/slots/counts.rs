//! Counts of keys, by database and slot. The counts are read without a slot's lock, so that eviction,
//! RANDOMKEY and SCAN can find the slots that contain keys without visiting the empty ones.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, AtomicU8, AtomicU32, AtomicU64, Ordering};

use holdfast_ids::{DATABASE_COUNT_MAX, DatabaseId, Lsn, SLOT_COUNT, SlotId};

use crate::keyspace::Keyspace;
use crate::platform::locks::{Mutex, RwLock, RwLockReadGuard};

/// Number of slots in a group, and number of groups.
const GROUP: usize = SLOT_COUNT.isqrt() as usize;

/// Number of slots whose bits fit into one `u64` of [`Parts::occupied`].
const WORD: usize = u64::BITS as usize;

/// A count for each slot, with sums by group of slots and in total. While other threads change it, these
/// three may disagree for a moment.
#[derive(Default)]
pub struct SlotCounts {
    total: AtomicI64,
    /// Allocated with the first key: most databases never get one.
    parts: OnceLock<Parts>,
}

struct Parts {
    groups: Box<[AtomicU64]>,
    slots: Box<[AtomicU32]>,
    /// A bit for each slot whose count is not 0.
    occupied: Box<[AtomicU64]>,
}

impl SlotCounts {
    /// The sum over all slots.
    pub fn total(&self) -> u64 {
        self.total.load(Ordering::Relaxed).max(0) as u64
    }

    /// Changes the count of a slot, which the caller has locked. Calls `on_first_key` before the first key
    /// of all slots is counted.
    fn change(&self, id: SlotId, before: u32, now: u32, on_first_key: impl FnOnce()) {
        if now == before {
            return;
        }
        let parts = self.parts.get_or_init(|| {
            on_first_key();
            Parts {
                groups: (0..GROUP).map(|_| AtomicU64::new(0)).collect(),
                slots: (0..SLOT_COUNT).map(|_| AtomicU32::new(0)).collect(),
                occupied: (0..usize::from(SLOT_COUNT) / WORD).map(|_| AtomicU64::new(0)).collect(),
            }
        });
        let added = i64::from(now) - i64::from(before);
        parts.slots[id.index()].store(now, Ordering::Release);
        if before == 0 || now == 0 {
            parts.occupied[id.index() / WORD].fetch_xor(1 << (id.index() % WORD), Ordering::Release);
        }
        parts.groups[id.index() / GROUP].fetch_add(added as u64, Ordering::Release);
        self.total.fetch_add(added, Ordering::Relaxed);
    }

    /// Numbers the counted keys from 0, slot by slot. Returns the slot of the key with the number `rank`, and
    /// the key's number within that slot; `None` when there are fewer keys.
    pub fn locate(&self, mut rank: u64) -> Option<(SlotId, usize)> {
        let parts = self.parts.get()?;
        let mut contains = |count: u64| rank.checked_sub(count).inspect(|left| rank = *left).is_none();
        let first = GROUP * parts.groups.iter().position(|count| contains(count.load(Ordering::Relaxed)))?;
        let group = &parts.slots[first..first + GROUP];
        let offset = group.iter().position(|count| contains(count.load(Ordering::Relaxed).into()))?;
        Some((SlotId::new((first + offset) as u16)?, rank as usize))
    }

    /// The first slot from the number `from` on whose count is not 0.
    pub fn next_slot(&self, from: u16) -> Option<SlotId> {
        let parts = self.parts.get()?;
        let from = usize::from(from);
        let mut index = from / WORD;
        let mut wanted = u64::MAX << (from % WORD);
        loop {
            match parts.occupied.get(index)?.load(Ordering::Acquire) & wanted {
                0 => (index, wanted) = (index + 1, u64::MAX),
                bits => return SlotId::new((index * WORD) as u16 + bits.trailing_zeros() as u16),
            }
        }
    }

    /// The slots whose count is not 0, ascending.
    pub fn occupied(&self) -> impl Iterator<Item = SlotId> + '_ {
        std::iter::successors(self.next_slot(0), |id| self.next_slot(id.number() + 1))
    }
}

/// The key counts of one database in all slots. A slot's counts are updated when a command on that slot ends.
/// Keys that have expired are counted until they are deleted.
#[derive(Default)]
pub struct DatabaseCounts {
    /// All keys.
    pub keys: SlotCounts,
    /// Keys that expire.
    pub volatile: SlotCounts,
    /// Hashes with fields that expire.
    pub(super) with_volatile_fields: AtomicI64,
    /// Number of times that the database was flushed or swapped. After a flush or swap, earlier pops in the
    /// database can no longer be undone, even in slots that have no keys.
    pub(super) replacements: AtomicU64,
}

/// The counts of all databases.
pub(super) struct Totals {
    pub(super) databases: Box<[DatabaseCounts]>,
    /// The highest of the clients' databases that has ever had a key.
    highest_used: AtomicU8,
    /// The newest LSN at which a slot lost its last key of a database. A reply that skips empty slots reveals
    /// that they are empty, so such a reply waits for this LSN.
    pub(super) emptied_lsn: AtomicU64,
    /// Commands hold this lock in shared mode while they change the counts of several slots or databases. A
    /// reader that must not see half of such a change takes the lock exclusively.
    pub(super) changing: RwLock<()>,
    /// Bytes of memory of [`DatabaseId::UNFINISHED`], for the few slots that have any.
    pub(super) unfinished: Mutex<BTreeMap<SlotId, usize>>,
}

impl Default for Totals {
    fn default() -> Self {
        let databases = (0..=DatabaseId::SYSTEM.0).map(|_| DatabaseCounts::default()).collect();
        Self {
            databases,
            highest_used: AtomicU8::new(0),
            emptied_lsn: AtomicU64::new(0),
            changing: RwLock::new(()),
            unfinished: Mutex::default(),
        }
    }
}

impl Totals {
    /// See [`super::Slots::used_databases`].
    pub(super) fn used_databases(&self) -> impl Iterator<Item = DatabaseId> + use<> {
        (0..=self.highest_used.load(Ordering::Relaxed)).map(DatabaseId)
    }

    /// Until the returned guard is dropped, all changes of the counts appear to
    /// [`super::Slots::with_settled_counts`] as one atomic change. `parts` is the number of slots or
    /// databases that change.
    #[inline]
    pub(super) fn change_together(&self, parts: usize) -> Option<RwLockReadGuard<'_, ()>> {
        // Take the lock recursively, because one of the command's slots may have several databases and take
        // it again.
        (parts > 1).then(|| self.changing.read_recursive())
    }

    /// Records how much memory a slot uses in [`DatabaseId::UNFINISHED`].
    #[cold]
    pub(super) fn recount_unfinished(&self, id: SlotId, keys: &Keyspace) {
        let mut all = self.unfinished.lock();
        all.remove(&id);
        all.extend((!keys.is_empty()).then(|| (id, keys.memory_bytes())));
    }

    /// Updates the totals for one slot: subtracts `counted`, the counts that were added for the slot before,
    /// and adds the slot's counts as of `lsn`.
    #[inline]
    pub(super) fn recount(
        &self,
        id: SlotId,
        database: DatabaseId,
        now: KeyCounts,
        counted: &mut KeyCounts,
        lsn: Lsn,
    ) {
        let before = std::mem::replace(counted, now);
        if now == before {
            return;
        }
        if now.keys == 0 {
            // The LSN is raised before the count changes. So a reader that sees 0 also sees the LSN.
            self.emptied_lsn.fetch_max(lsn.0, Ordering::Relaxed);
        }
        let counts = &self.databases[usize::from(database.0)];
        counts.keys.change(id, before.keys, now.keys, || {
            if usize::from(database.0) < DATABASE_COUNT_MAX {
                self.highest_used.fetch_max(database.0, Ordering::Relaxed);
            }
        });
        counts.volatile.change(id, before.volatile, now.volatile, || ());
        if now.with_volatile_fields != before.with_volatile_fields {
            let added = i64::from(now.with_volatile_fields) - i64::from(before.with_volatile_fields);
            counts.with_volatile_fields.fetch_add(added, Ordering::Relaxed);
        }
    }
}

/// Number of keys of one slot in one database. There are 16384 slots, so it is kept small.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct KeyCounts {
    pub(super) keys: u32,
    volatile: u32,
    with_volatile_fields: u32,
}

impl KeyCounts {
    pub(super) const NONE: Self = Self { keys: 0, volatile: 0, with_volatile_fields: 0 };

    pub(super) fn of(keys: &Keyspace) -> Self {
        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        Self {
            keys: count(keys.len()),
            volatile: count(keys.volatile_len()),
            with_volatile_fields: count(keys.with_volatile_fields()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_rank_and_every_slot_with_keys_is_found_while_counts_rise_and_fall() {
        let (counts, mut model) = (SlotCounts::default(), BTreeMap::new());
        assert_eq!((counts.locate(0), counts.next_slot(0)), (None, None));
        let mut rng = fastrand::Rng::with_seed(1);
        let numbers = [0, 1, 63, 64, 127, 128, 129, 255, 256, 9000, SLOT_COUNT - 129, SLOT_COUNT - 1];
        for _ in 0..500 {
            let (id, now) = (SlotId::new(rng.choice(numbers).unwrap()).unwrap(), rng.u32(..3));
            counts.change(id, model.insert(id, now).unwrap_or(0), now, || ());
            let keys = model.iter().flat_map(|(&id, &count)| (0..count as usize).map(move |rank| (id, rank)));
            assert!((0..).map_while(|rank| counts.locate(rank)).eq(keys.clone()));
            assert_eq!(counts.total(), keys.clone().count() as u64);
            for from in numbers.into_iter().flat_map(|number| [number, number + 1]) {
                let next = keys.clone().map(|(id, _)| id).find(|id| id.number() >= from);
                assert_eq!(counts.next_slot(from), next);
            }
        }
    }
}
