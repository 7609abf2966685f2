//! Copies the keys of one database, in scan order.

use super::kept::Kept;
use super::large_value::{Emit, LargeValueCopy};
use super::members::{end_of_scan, scan_count};
use crate::keyspace::Keyspace;
use crate::types::Set;
use crate::types::deferred_free::free_later;
use crate::types::entry::Entry;
use crate::types::key_hash::{hash_of, scan_position_of_key};
use crate::types::table::{KeyInElement, Keyed, Table};

/// Values that take more bytes of memory than this are copied in parts.
pub(super) const LARGE_BYTES: usize = 64 << 10;

/// The progress of a copy in one database.
pub(super) struct KeysCopy {
    /// Keys before this scan position have been copied; `None` when all have.
    next: Option<u64>,
    /// The old state of small keys that a mutation has changed before the scan reached them. The entries have
    /// the same representation as in the keyspace, so a saved entry takes only as much memory as deleting its
    /// key frees.
    saved: Table<Entry>,
    /// Other keys that the scan must skip, because they are new or were copied before the scan reached them.
    to_skip: Set,
    /// The key of the last mutation.
    last_changed: Vec<u8>,
    /// Large values that are being copied.
    large: Vec<LargeValueCopy>,
    /// Bytes of memory of the entries in `saved` and of the data that `large` retains.
    values_bytes: usize,
    /// The cold bytes of the entries in `saved`.
    saved_cold_bytes: usize,
    kept: Kept,
}

impl KeysCopy {
    /// A copy that begins now.
    pub(super) fn new() -> Self {
        let (saved, last_changed, large, values_bytes, saved_cold_bytes, kept) = Default::default();
        Self {
            next: Some(0),
            saved,
            to_skip: Set::table(),
            last_changed,
            large,
            values_bytes,
            saved_cold_bytes,
            kept,
        }
    }

    /// Copies about `budget` more bytes. Returns `true` when the copy is complete. If a step emits a part of
    /// a large value, that part is the last thing that it emits.
    pub(super) fn step(&mut self, keys: &Keyspace, budget: usize, emit: Emit<'_>) -> bool {
        let mut value = Vec::new();
        let mut emit_small = |entry: &Entry| {
            value.clear();
            entry.encode(&mut value);
            emit(entry.key(), entry.expires_at_ms(), value[..].into(), false);
        };
        if let Some(mut large) = self.large.pop() {
            self.values_bytes -= large.kept_bytes();
            let is_through = large.step(keys, budget);
            large.emit_part(emit);
            let bytes = large.kept_bytes();
            if is_through {
                free_later(large, bytes);
            } else {
                self.push_large(large);
            }
        } else if let Some(next) = self.next {
            self.scan(keys, next, budget, &mut emit_small);
        }
        self.count_kept();
        self.next.is_none() && self.large.is_empty() && self.saved.is_empty()
    }

    /// Scans the keyspace and the saved keys together, in the same order. Copying a saved key ahead of the
    /// scan would need additional memory for an entry in `to_skip`.
    fn scan(&mut self, keys: &Keyspace, from: u64, budget: usize, emit: &mut impl FnMut(&Entry)) {
        let mut names = Vec::new();
        let count = scan_count(budget, self.values_bytes + self.saved_cold_bytes, self.saved.len());
        let end = end_of_scan(
            self.saved.scan(&KeyInElement, from, count, |entry| names.push(entry.key().to_vec())),
        );
        let after = keys.scan_entries(
            from,
            scan_count(budget, keys.memory_bytes() + keys.cold_bytes(), keys.len()),
            |entry| match entry.data_bytes() {
                _ if scan_position_of_key(entry.key()) >= end || self.is_skipped(entry.key()) => {}
                ..=LARGE_BYTES => emit(entry),
                _ => self.push_large(LargeValueCopy::of(entry)),
            },
        );
        let end = end.min(end_of_scan(after));
        for key in names.into_iter().filter(|key| scan_position_of_key(key) < end) {
            if let Some(old) = self.saved.remove(&KeyInElement, hash_of(&key), |entry| entry.key() == key) {
                self.values_bytes -= old.memory_bytes();
                self.saved_cold_bytes -= old.cold_bytes();
                emit(&old);
            }
        }
        self.next = (end != u64::MAX).then_some(end);
    }

    fn push_large(&mut self, large: LargeValueCopy) {
        self.values_bytes += large.kept_bytes();
        self.large.push(large);
    }

    fn is_ahead(&self, key: &[u8]) -> bool {
        self.next.is_some_and(|next| scan_position_of_key(key) >= next)
    }

    fn is_skipped(&self, key: &[u8]) -> bool {
        self.to_skip.contains(key) || self.saved.get(&KeyInElement, key).is_some()
    }

    /// Whether a large value is only partly copied, so that later steps may emit more parts of it.
    pub(super) fn has_open_values(&self) -> bool {
        !self.large.is_empty()
    }

    /// Called when a mutation of `key` begins. If the key of the previous mutation no longer exists, it is
    /// removed from `to_skip`, so that short-lived keys leave no entries behind.
    pub(super) fn begin_mutation(&mut self, keys: &Keyspace, key: &[u8]) {
        if keys.entry_and_size(&self.last_changed).is_none() {
            self.to_skip.remove(&self.last_changed);
        }
        key.clone_into(&mut self.last_changed);
    }

    /// Called before a mutation changes `key`. A small value that has not been copied yet is saved now.
    /// Returns whether the key has a large value that is still being copied.
    pub(super) fn save(&mut self, keys: &Keyspace, key: &[u8]) -> bool {
        if self.is_ahead(key) && !self.is_skipped(key) {
            match keys.entry_and_size(key) {
                Some((entry, _)) if entry.data_bytes() <= LARGE_BYTES => {
                    let old = entry.copy();
                    self.saved_cold_bytes += old.cold_bytes();
                    self.values_bytes += old.memory_bytes();
                    self.saved.insert(&KeyInElement, hash_of(key), old);
                }
                found => {
                    self.to_skip.add(key);
                    found.inspect(|(entry, _)| self.push_large(LargeValueCopy::of(entry)));
                }
            }
            self.count_kept();
        }
        self.is_copying(key)
    }

    /// Whether the key has a large value that is still being copied.
    pub(super) fn is_copying(&self, key: &[u8]) -> bool {
        self.large.iter().rev().any(|large| large.is_at(key))
    }

    /// Calls `change` with the progress of the large value at this key, if it is being copied.
    pub(super) fn change_large(&mut self, key: &[u8], change: impl FnOnce(&mut LargeValueCopy)) {
        let Some(large) = self.large.iter_mut().rfind(|large| large.is_at(key)) else { return };
        self.values_bytes -= large.kept_bytes();
        change(large);
        self.values_bytes += large.kept_bytes();
        self.count_kept();
    }

    fn count_kept(&mut self) {
        self.kept.set(self.values_bytes + self.saved.memory_bytes() + self.to_skip.memory_bytes());
    }

    /// Approximate number of bytes of memory that are retained only for this copy.
    pub(super) fn kept_bytes(&self) -> usize {
        self.kept.bytes()
    }

    /// Ends the copy. Its memory is freed on another thread, because the slot is locked.
    pub(super) fn discard(mut self) {
        let bytes = std::mem::take(&mut self.kept).bytes();
        free_later(self, bytes);
    }
}
