//! Copies a slot as of one moment while commands continue to change it. The copy is made in steps, each of
//! which holds the slot's lock for a short time, and no second copy of the data is kept in memory. When a
//! mutation is about to change data that the copy has not reached yet, these data are copied first
//! ([`SlotCopies::save_before`]) and skipped later. So the parts together are the slot as it was when the
//! copy began.
//!
//! Small values are copied as a whole, large ones element by element: a hash's fields and a set's members in
//! the order of scans, a sorted set's members in ascending order, a list's elements from the head, a string's
//! bytes from the front. When a large value is about to be deleted or replaced, the copy takes ownership of
//! it.
//!
//! Several copies of a slot can be in progress at once ([`SlotCopies`]), so that a checkpoint does not wait
//! for a slow replica. They share the deleted or replaced values that they own.
//!
//! This module locks nothing. The slot owns its copies and calls them under its own lock. The modules are
//! listed in layer order, lowest first.
//!
//! [`SlotCopies::save_before`]: crate::slots::copy::SlotCopies::save_before
//! [`SlotCopies`]: crate::slots::copy::SlotCopies

#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

/// Copies a long string.
mod text;
/// Copies a hash or a set.
mod table;
/// Copies a sorted set.
mod sorted_set;
/// Copies a list.
mod list;
/// Copies a stream.
mod stream;
/// Copies a large value in parts.
mod large_value;

use std::collections::HashSet;
use std::sync::Arc;

use holdfast_ids::DatabaseId;

use crate::apply::{ApplyError, check_replacement};
use crate::keyspace::Keyspace;
use crate::mutation::Mutation;
use crate::mutations_of;
use crate::types::entry::HeaderValue;
use crate::types::key_hash::scan_position_of_key;
use crate::types::table::Keyed;
use crate::types::value_format;
use large_value::{Emit, LargeValueCopy, ValueLocation};
use table::SCAN_COUNT;

/// Values that take more bytes of memory than this are copied in parts.
const LARGE_BYTES: usize = 64 << 10;

/// Receives the copied data of a slot: as [`Emit`], with the database as first argument.
pub(crate) type EmitOfSlot<'e> = &'e mut dyn FnMut(DatabaseId, &[u8], Option<u64>, &[u8], bool);

/// The result of one step.
#[derive(Default)]
pub(crate) struct Stepped {
    /// The copy is complete.
    pub(crate) is_done: bool,
    /// Further parts of a value may follow.
    pub(crate) has_open_values: bool,
    /// A value that the copy had taken over and has finished. The caller drops it after it has unlocked the
    /// slot, because that may take long.
    pub(crate) garbage: Option<Arc<HeaderValue>>,
}

/// Identifies one of a slot's copies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct CopyNumber(u32);

/// The copies of one slot that are in progress.
#[derive(Default)]
pub(crate) struct SlotCopies {
    running: Vec<Running>,
    /// Number of the newest copy. Numbers are not reused, so that a stale number never refers to another
    /// caller's copy.
    last: u32,
}

/// The part of a copy that covers one database.
struct Running {
    number: CopyNumber,
    /// The database when the copy began; the copied keys belong to it.
    database: DatabaseId,
    /// The database in which these keys are now (SWAPDB).
    current_database: DatabaseId,
    copy: SlotCopy,
}

impl SlotCopies {
    /// Begins a copy of these databases as of now.
    pub(crate) fn begin(&mut self, databases: impl Iterator<Item = DatabaseId>) -> CopyNumber {
        self.last = self.last.wrapping_add(1);
        let number = CopyNumber(self.last);
        let of = |database| Running { number, database, current_database: database, copy: SlotCopy::new() };
        self.running.extend(databases.map(of));
        number
    }

    /// Continues a copy. `None` when it was ended, and has to begin anew.
    pub(crate) fn step<'k>(
        &mut self,
        number: CopyNumber,
        keys_of: impl FnOnce(DatabaseId) -> &'k Keyspace,
        budget: usize,
        emit: EmitOfSlot<'_>,
    ) -> Option<Stepped> {
        let place = self.running.iter().position(|running| running.number == number)?;
        let Running { database, current_database, copy, .. } = &mut self.running[place];
        let mut emit = |key: &[u8], expires_at_ms: Option<u64>, value: &[u8], is_more: bool| {
            emit(*database, key, expires_at_ms, value, is_more);
        };
        let stepped = copy.step(keys_of(*current_database), budget, &mut emit);
        if !stepped.is_done {
            return Some(stepped);
        }
        self.running.remove(place);
        let is_done = !self.running.iter().any(|running| running.number == number);
        Some(Stepped { is_done, ..stepped })
    }

    /// Whether a copy is in progress.
    pub(crate) fn are_running(&self) -> bool {
        !self.running.is_empty()
    }

    /// Ends a copy if it is still in progress.
    pub(crate) fn end(&mut self, number: CopyNumber) {
        self.running.retain(|running| running.number != number);
    }

    /// Ends all copies.
    pub(crate) fn clear(&mut self) {
        self.running.clear();
    }

    /// Follows a swap of two databases.
    pub(crate) fn swap(&mut self, one: DatabaseId, other: DatabaseId) {
        for running in &mut self.running {
            running.current_database = match running.current_database {
                present if present == one => other,
                present if present == other => one,
                present => present,
            };
        }
    }

    /// Must be called before the mutation is applied to this database, so that the copies can save what it
    /// changes.
    ///
    /// # Errors
    /// When the mutation cannot be applied. Nothing was changed then.
    #[inline]
    pub(crate) fn save_before(
        &mut self,
        database: DatabaseId,
        keys: &mut Keyspace,
        mutation: &Mutation<'_>,
    ) -> Result<(), ApplyError> {
        if self.running.is_empty() { Ok(()) } else { self.save_in_all(database, keys, mutation) }
    }

    #[cold]
    fn save_in_all(
        &mut self,
        database: DatabaseId,
        keys: &mut Keyspace,
        mutation: &Mutation<'_>,
    ) -> Result<(), ApplyError> {
        let concerned = self.running.iter_mut().filter(|running| running.current_database == database);
        let mut copies: Vec<&mut SlotCopy> = concerned.map(|running| &mut running.copy).collect();
        if !copies.is_empty() && !save_before(&mut copies, keys, mutation)? {
            self.clear();
        }
        Ok(())
    }
}

/// Lets every copy save what the mutation is about to change. Returns `false` when the copies cannot continue
/// and have to begin anew.
fn save_before(
    copies: &mut [&mut SlotCopy],
    keys: &mut Keyspace,
    mutation: &Mutation<'_>,
) -> Result<bool, ApplyError> {
    match mutation {
        Mutation::FlushSlot => return Ok(false),
        Mutation::Rename { from, to } | Mutation::Copy { from, to } if from == to => {}
        Mutation::Rename { from, to } => {
            check_replacement(keys, mutation)?;
            replaced(copies, keys, to, mutation)?;
            for copy in copies {
                if let Some(large) = copy.save_or_find_large(keys, from) {
                    large.location = ValueLocation::Key((**to).into());
                }
            }
        }
        Mutation::Copy { to: key, .. }
        | Mutation::SetString { key, .. }
        | Mutation::SetInteger { key, .. }
        | Mutation::Restore { key, .. }
        | Mutation::Delete { key, .. } => replaced(copies, keys, key, mutation)?,
        Mutation::Database { .. } | Mutation::SwapDatabases { .. } | Mutation::Move { .. } => {
            return Ok(false);
        }
        mutations_of!(Expiry, MoreItems, String, Hash, List, Set, SortedSet, Stream) => {
            let Some(key) = mutation.key() else { return Ok(false) };
            for copy in copies {
                if let Some(large) = copy.save_or_find_large(keys, key) {
                    match keys.entry_and_size(key) {
                        Some((entry, _)) => large.save_before(entry.value(), mutation),
                        // Earlier mutations removed the collection element by element, and all elements were
                        // copied then. This mutation creates a new value.
                        None => large.location = ValueLocation::Taken(None),
                    }
                }
            }
        }
    }
    Ok(true)
}

/// The key's value is about to be replaced or deleted. All copies that have not finished the value take
/// shared ownership of it.
fn replaced(
    copies: &mut [&mut SlotCopy],
    keys: &mut Keyspace,
    key: &[u8],
    mutation: &Mutation<'_>,
) -> Result<(), ApplyError> {
    let unfinished: Vec<&mut LargeValueCopy> =
        copies.iter_mut().filter_map(|copy| copy.save_or_find_large(keys, key)).collect();
    if unfinished.is_empty() {
        return Ok(());
    }
    // Check first that the mutation will succeed: `detach` leaves an empty value under the key, and only the
    // mutation replaces that.
    check_replacement(keys, mutation)?;
    let taken = keys.detach(key).map(Arc::new);
    for large in unfinished {
        large.location = ValueLocation::Taken(taken.clone());
    }
    Ok(())
}

/// A small value that was saved before a mutation changed it: key, expiry, value in the value format.
type Saved = (Box<[u8]>, Option<u64>, Vec<u8>);

/// The progress of a copy in one database.
#[derive(Default)]
struct SlotCopy {
    /// Keys before this scan position have been copied; `None` when all have.
    next: Option<u64>,
    /// Keys at or after `next` that must be skipped, because they were saved already or are new.
    to_skip: HashSet<Box<[u8]>>,
    /// Small values that were saved before a mutation changed them.
    saved: Vec<Saved>,
    /// Large values that are being copied.
    large: Vec<LargeValueCopy>,
}

impl SlotCopy {
    /// A copy that begins now.
    fn new() -> Self {
        Self { next: Some(0), ..Self::default() }
    }

    /// Copies about `budget` further bytes.
    fn step(&mut self, keys: &Keyspace, budget: usize, emit: Emit<'_>) -> Stepped {
        for (key, expires_at_ms, value) in self.saved.drain(..) {
            emit(&key, expires_at_ms, &value, false);
        }
        if let Some(large) = self.large.last_mut() {
            let is_through = large.step(keys, budget);
            large.emit_part(emit);
            let through = if is_through { self.large.pop() } else { None };
            let garbage = through.and_then(|large| match large.location {
                ValueLocation::Taken(value) => value,
                ValueLocation::Key(_) => None,
            });
            return Stepped { is_done: false, has_open_values: !self.large.is_empty(), garbage };
        }
        let Some(next) = self.next else { return Stepped { is_done: true, ..Stepped::default() } };
        // The number of keys that fill the budget if they are of average size.
        let each = (keys.memory_bytes() / keys.len().max(1)).max(1);
        let mut value = Vec::new();
        let (to_skip, large) = (&self.to_skip, &mut self.large);
        let after = keys.scan_entries(next, (budget / each).clamp(1, SCAN_COUNT), |entry| {
            if to_skip.contains(entry.key()) {
                return;
            }
            if entry.memory_bytes() > LARGE_BYTES {
                large.push(LargeValueCopy::of(entry));
                return;
            }
            value.clear();
            value_format::encode(entry.value(), &mut value);
            emit(entry.key(), entry.expires_at_ms(), &value, false);
        });
        self.next = (after != 0).then_some(after);
        if self.next.is_none() {
            self.to_skip.clear();
        }
        Stepped::default()
    }

    /// A mutation is about to change the key. A small value that was not copied yet is saved now. For a large
    /// one that is still being copied, its progress is returned.
    fn save_or_find_large(&mut self, keys: &Keyspace, key: &[u8]) -> Option<&mut LargeValueCopy> {
        let is_it = |large: &LargeValueCopy| matches!(&large.location, ValueLocation::Key(location) if **location == *key);
        if let Some(index) = self.large.iter().position(is_it) {
            return self.large.get_mut(index);
        }
        if scan_position_of_key(key) < self.next? || !self.to_skip.insert(key.into()) {
            return None;
        }
        let (entry, bytes) = keys.entry_and_size(key)?;
        if bytes > LARGE_BYTES {
            self.large.push(LargeValueCopy::of(entry));
            return self.large.last_mut();
        }
        let mut value = Vec::new();
        value_format::encode(entry.value(), &mut value);
        self.saved.push((key.into(), entry.expires_at_ms(), value));
        None
    }
}

#[cfg(test)]
mod tests;
