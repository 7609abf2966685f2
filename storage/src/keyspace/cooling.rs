//! Moves whole values to cold files when memory is short. This changes no contents.

use super::Keyspace;
use crate::types::cold::{self, Batch};
use crate::types::entry::Entry;
use crate::types::key_hash::hash_of;
use crate::types::table::{KeyInElement, Keyed};

/// The number of keys that one step looks at.
pub(super) const KEYS_PER_STEP: usize = 256;
/// One step moves about this many bytes at most, unless one value is larger.
pub(super) const STEP_BYTES: usize = 1 << 20;
/// [`Keyspace::cool_if_grown`] does nothing before the keyspace has grown by this many bytes.
const SWEEP_BYTES_MIN: usize = 8 << 10;

/// Identifies an entry while its keyspace stays locked, without a copy of its key.
#[derive(Clone, Copy)]
pub(super) struct EntryId {
    hash: u64,
    address: usize,
}

impl EntryId {
    pub(super) fn of(entry: &Entry) -> Self {
        Self { hash: hash_of(entry.key()), address: entry.key().as_ptr().addr() }
    }
}

/// What a step has done.
#[derive(Clone, Copy, Default)]
pub(crate) struct Cooled {
    /// The number of keys that it has looked at.
    pub(crate) keys: usize,
    /// About how many bytes of memory it has freed.
    pub(crate) freed_bytes: usize,
    /// Whether it has reached the end of the keyspace.
    pub(crate) is_through: bool,
}

impl Keyspace {
    /// Calls `change` with an entry, and accounts for the change of its size. `change` must keep the entry's
    /// contents.
    pub(super) fn resize<R>(&mut self, id: EntryId, change: impl FnOnce(&mut Entry) -> R) -> R {
        let entry = self.keys.find_mut(id.hash, |entry| entry.key().as_ptr().addr() == id.address);
        let entry = entry.expect("the entry was found while the keyspace was locked");
        let (memory_before, cold_before) = (entry.memory_bytes(), entry.cold_bytes());
        let result = change(entry);
        self.memory = self.memory + entry.memory_bytes() - memory_before;
        let cold_after = entry.cold_bytes();
        self.count_cold(cold_before, cold_after);
        result
    }

    /// Frees the memory of the values that `is_wanted` selects among the next keys from `cursor` on, and
    /// advances the cursor. The values are written in the order of a scan, in which snapshots read them, too.
    pub(crate) fn cool_values(&mut self, cursor: &mut u64, is_wanted: impl Fn(&Entry) -> bool) -> Cooled {
        let sizes = cold::store().sizes();
        let is_wanted = |entry: &Entry| is_wanted(entry) && !entry.is_in_heavy_use();
        let (mut cooled, mut cached, mut batch) = (Cooled::default(), Vec::new(), Batch::new());
        let mut has_more = false;
        let next = self.keys.scan(&KeyInElement, *cursor, KEYS_PER_STEP, |entry| {
            cooled.keys += 1;
            if let Some(cold) = entry.cold_value() {
                if cold.is_cached() && is_wanted(entry) {
                    cached.push(EntryId::of(entry));
                    cooled.freed_bytes += cold.bytes();
                }
            } else if let Some(cold_type) = sizes.and_then(|sizes| entry.cold_type(sizes))
                && is_wanted(entry)
            {
                has_more = batch.bytes() >= STEP_BYTES;
                if !has_more {
                    batch.add((EntryId::of(entry), cold_type), |bytes| entry.encode(bytes));
                }
            }
        });
        for id in cached {
            self.resize(id, |entry| entry.cold_value_mut().map(|cold| cold.take_cached()));
        }
        let memory_before = self.memory;
        let mut is_written = false;
        for ((id, cold_type), place) in batch.write() {
            self.resize(id, |entry| entry.cool(place, cold_type));
            is_written = true;
        }
        cooled.freed_bytes += memory_before.saturating_sub(self.memory);
        // Otherwise the next step looks at the same keys again.
        if !has_more || !is_written {
            (*cursor, cooled.is_through) = (next, next == 0);
        }
        cooled
    }

    /// Cools all values that `is_wanted` selects, if the keyspace has grown by a quarter since the last time.
    /// The growth must be in proportion to the size, so that the work for each key stays constant.
    pub(crate) fn cool_if_grown(&mut self, is_wanted: impl Fn(&Entry) -> bool) {
        let swept_bytes = self.extras.as_ref().map_or(0, |extras| extras.swept_bytes);
        if self.memory > swept_bytes + SWEEP_BYTES_MIN.max(swept_bytes / 4) && cold::store().sizes().is_some()
        {
            let mut cursor = 0;
            while !self.cool_values(&mut cursor, &is_wanted).is_through {}
            self.extras.get_or_insert_default().swept_bytes = self.memory;
        }
    }
}
