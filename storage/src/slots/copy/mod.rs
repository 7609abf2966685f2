//! Copies a slot as of one point in time while commands continue to change it. The copy is made in steps,
//! each of which holds the slot's lock for a short time, and no second copy of the data is kept in memory.
//! When a mutation is about to change data that the copy has not reached yet, this data is saved first
//! ([`SlotCopies::save_before`]) and skipped later. So the parts together represent the slot as it was when
//! the copy began.
//!
//! Small values are copied as a whole, and large values element by element. A hash's fields and a set's
//! members are copied in scan order, a sorted set's members in ascending order, a list's elements from the
//! head, and a string's bytes from the front. When a large value is about to be deleted or replaced, the copy
//! takes ownership of it.
//!
//! Several copies of a slot can be in progress at once ([`SlotCopies`]), so that a checkpoint does not wait
//! for a slow replica. They share the deleted or replaced values that they own.
//!
//! The memory that copies retain is bounded by `maxmemory`. A copy that would exceed this bound is aborted
//! and restarted.
//!
//! This module locks nothing. The slot owns its copies and calls them under its own lock. The modules are
//! listed in layer order, lowest first.
//!
//! [`SlotCopies::save_before`]: crate::slots::copy::SlotCopies::save_before
//! [`SlotCopies`]: crate::slots::copy::SlotCopies

#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

/// Counts the memory that copies keep.
mod kept;
/// Copies a long string.
mod text;
/// Copies a hash, a set or a sorted set.
mod members;
/// Copies a list.
mod list;
/// Copies a stream.
mod stream;
/// Copies a value of an extension type.
mod extension;
/// Copies a large value in parts.
mod large_value;
/// Copies the keys of one database.
mod keys;

use std::sync::Arc;

use holdfast_ids::DatabaseId;

use crate::apply::{ApplyError, check_replacement};
use crate::keyspace::Keyspace;
use crate::mutation::{Bin, Mutation};
use crate::mutations_of;
use crate::types::entry::HeaderValue;
use crate::types::limits::MAXMEMORY;
use crate::types::{Type, value_format};
pub(crate) use kept::{Kept, kept_bytes};
use keys::KeysCopy;
use large_value::ValueLocation;

/// A copy is never aborted if that would free less memory than this.
const NOTABLE_BYTES: usize = if cfg!(test) { 100 << 10 } else { 8 << 20 };

/// Receives the copied data of a slot: as [`large_value::Emit`], with the database as first argument.
pub(crate) type EmitOfSlot<'e> = &'e mut dyn FnMut(DatabaseId, &[u8], Option<u64>, Bin<'_>, bool);

/// The result of one step.
#[derive(Default)]
pub(crate) struct Stepped {
    /// The copy is complete.
    pub(crate) is_done: bool,
    /// Whether further parts of a value may follow. Only the last item that a step emits can be a part of a
    /// value.
    pub(crate) has_open_values: bool,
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

/// The progress of one copy in one database.
struct Running {
    number: CopyNumber,
    /// The database when the copy began; the copied keys belong to it.
    database: DatabaseId,
    /// The database in which these keys are now. It differs from `database` after a SWAPDB.
    current_database: DatabaseId,
    copy: KeysCopy,
    /// See [`SlotCopies::allow_cancel`].
    gives_way: bool,
    /// The highest memory usage of the database's keys that was seen before any mutation, in bytes.
    keys_bytes: usize,
}

impl SlotCopies {
    /// Begins a copy of these databases as of now.
    pub(crate) fn begin(&mut self, databases: impl Iterator<Item = DatabaseId>) -> CopyNumber {
        self.last = self.last.wrapping_add(1);
        let number = CopyNumber(self.last);
        let of = |database| Running {
            number,
            database,
            current_database: database,
            copy: KeysCopy::new(),
            gives_way: false,
            keys_bytes: 0,
        };
        self.running.extend(databases.map(of));
        number
    }

    /// Continues a copy. Returns `None` if the copy was aborted and has to be restarted.
    pub(crate) fn step<'k>(
        &mut self,
        number: CopyNumber,
        keys_of: impl FnOnce(DatabaseId) -> &'k Keyspace,
        budget: usize,
        emit: EmitOfSlot<'_>,
    ) -> Option<Stepped> {
        let place = self.running.iter().position(|running| running.number == number)?;
        let Running { database, current_database, copy, .. } = &mut self.running[place];
        let mut emit = |key: &[u8], expires_at_ms: Option<u64>, value: Bin<'_>, is_more: bool| {
            emit(*database, key, expires_at_ms, value, is_more);
        };
        let is_through = copy.step(keys_of(*current_database), budget, &mut emit);
        let has_open_values = copy.has_open_values();
        if is_through {
            self.running.remove(place).copy.discard();
        }
        Some(Stepped {
            is_done: !self.running.iter().any(|running| running.number == number),
            has_open_values,
        })
    }

    /// Allows [`Self::give_way`] to abort this copy, when restarting the copy is cheaper than saving old data
    /// for it.
    pub(crate) fn allow_cancel(&mut self, number: CopyNumber) {
        self.running.iter_mut().for_each(|running| running.gives_way |= running.number == number);
    }

    /// Called before about `bytes` bytes of the value at `key` are removed. If that is a large share of the
    /// keyspace, this aborts the cancellable copies that still need the value, because restarting them takes
    /// no more time than saving these bytes, and needs no memory.
    pub(crate) fn give_way(&mut self, database: DatabaseId, keys: &Keyspace, key: &[u8], bytes: usize) {
        if bytes >= NOTABLE_BYTES.max(keys.memory_bytes() / 8) {
            let willing =
                self.running.iter_mut().filter(|it| it.gives_way && it.current_database == database);
            let ended: Vec<_> =
                willing.filter_map(|it| it.copy.save(keys, key).then_some(it.number)).collect();
            ended.into_iter().for_each(|number| self.end(number));
        }
    }

    /// Makes the copies independent of the value at `key`, so that deleting the key can pass its value on to
    /// another key. Copies that still need the value, and are not aborted, take ownership of it, and the key
    /// gets a duplicate.
    pub(crate) fn release(&mut self, database: DatabaseId, keys: &mut Keyspace, key: &[u8]) {
        let Some((entry, bytes)) = keys.entry_and_size(key) else { return };
        // Duplicating a list, a JSON document or a value of an extension type is cheap, because the duplicate
        // shares the original's memory. So no copy is aborted for these types.
        if !matches!(entry.value_type(), Type::List | Type::Json | Type::Extension(_)) {
            self.give_way(database, keys, key, bytes);
        }
        let copies = &mut self.of_database(database);
        if save_in_each(copies, keys, key) {
            hand_over(
                copies,
                key,
                keys.detach(key, |value| HeaderValue::of(value_format::copy(value.as_ref()))),
            );
        }
    }

    fn of_database(&mut self, database: DatabaseId) -> Vec<&mut KeysCopy> {
        let concerned = self.running.iter_mut().filter(|running| running.current_database == database);
        concerned.map(|running| &mut running.copy).collect()
    }

    /// If all copies together retain more memory than `maxmemory` plus a margin, aborts this slot's newest
    /// copy that retains a significant amount. Older copies continue, so that at least one copy finishes. A
    /// copy may always retain as much memory as its keys took, because `maxmemory` may have been set below
    /// that amount.
    fn limit_kept(&mut self, all_kept_bytes: usize, maxmemory: usize) {
        let is_too_much = |running: &&Running| {
            running.copy.kept_bytes() >= NOTABLE_BYTES
                && all_kept_bytes > maxmemory.max(running.keys_bytes) + NOTABLE_BYTES
        };
        if maxmemory > 0
            && let Some(running) = self.running.iter().rfind(is_too_much)
        {
            self.end(running.number);
        }
    }

    /// Called when the node's data has grown by `bytes` beyond `maxmemory`, which leaves that much less
    /// memory for copies. A master refuses such growth while its copies retain a lot of memory, but a replica
    /// cannot refuse it.
    pub(crate) fn make_room(&mut self, bytes: usize, maxmemory: usize) {
        self.limit_kept(kept_bytes() + bytes, maxmemory);
    }

    /// Whether a copy is in progress.
    pub(crate) fn are_running(&self) -> bool {
        !self.running.is_empty()
    }

    /// Whether a copy is in the middle of a large value that is at this key, in any database.
    pub(crate) fn is_copying(&self, key: &[u8]) -> bool {
        self.running.iter().any(|running| running.copy.is_copying(key))
    }

    /// Ends a copy if it is still in progress.
    pub(crate) fn end(&mut self, number: CopyNumber) {
        self.running
            .extract_if(.., |running| running.number == number)
            .for_each(|running| running.copy.discard());
    }

    /// Ends all copies.
    pub(crate) fn clear(&mut self) {
        self.running.drain(..).for_each(|running| running.copy.discard());
    }

    /// Updates the copies after two databases have been swapped.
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
        for running in self.running.iter_mut().filter(|running| running.current_database == database) {
            running.keys_bytes = running.keys_bytes.max(keys.memory_bytes());
            running.copy.begin_mutation(keys, mutation.key().unwrap_or_default());
        }
        // Consider aborting the copies, because a slow copy would keep a large deleted value in memory while
        // the next value of that size is already being built.
        if let (mutations_of!(Replacing), Some(key)) = (mutation, mutation.key())
            && let Some((_, bytes)) = keys.entry_and_size(key)
        {
            self.give_way(database, keys, key, bytes);
        }
        let mut copies = self.of_database(database);
        if !copies.is_empty() && !save_before(&mut copies, keys, mutation)? {
            self.clear();
        }
        let copied =
            if let Mutation::Copy { from, .. } = mutation { keys.entry_and_size(from) } else { None };
        self.make_room(copied.map_or(0, |(_, bytes)| bytes), MAXMEMORY.get());
        Ok(())
    }
}

/// Lets every copy save what the mutation is about to change. Returns `false` when the copies cannot continue
/// and have to begin anew.
fn save_before(
    copies: &mut [&mut KeysCopy],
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
                if copy.save(keys, from) {
                    copy.change_large(from, |large| large.location = ValueLocation::Key((**to).into()));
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
        mutations_of!(Expiry, MoreItems, String, Hash, List, Set, SortedSet, Stream, Json, Extension) => {
            let Some(key) = mutation.key() else { return Ok(false) };
            for copy in copies {
                if copy.save(keys, key) {
                    copy.change_large(key, |large| match keys.entry_and_size(key) {
                        Some((entry, _)) => large.save_before(entry.value(), mutation),
                        // Earlier mutations removed the collection element by element, and all elements were
                        // saved then. This mutation creates a new value.
                        None => large.location = ValueLocation::Taken(None),
                    });
                }
            }
        }
    }
    Ok(true)
}

/// The key's value is about to be replaced or deleted. All copies that have not finished the value take
/// shared ownership of it.
fn replaced(
    copies: &mut [&mut KeysCopy],
    keys: &mut Keyspace,
    key: &[u8],
    mutation: &Mutation<'_>,
) -> Result<(), ApplyError> {
    if save_in_each(copies, keys, key) {
        // Check first that the mutation will succeed: `detach` leaves an empty value under the key, and only
        // the mutation replaces that.
        check_replacement(keys, mutation)?;
        hand_over(copies, key, keys.detach(key, HeaderValue::empty));
    }
    Ok(())
}

/// Calls [`KeysCopy::save`] of each copy. Returns whether one of them still needs the key's large value.
fn save_in_each(copies: &mut [&mut KeysCopy], keys: &Keyspace, key: &[u8]) -> bool {
    copies.iter_mut().fold(false, |is_needed, copy| is_needed | copy.save(keys, key))
}

fn hand_over(copies: &mut [&mut KeysCopy], key: &[u8], value: Option<HeaderValue>) {
    let value = value.map(Arc::new);
    for copy in copies {
        copy.change_large(key, |large| large.location = ValueLocation::Taken(value.clone()));
    }
}

#[cfg(test)]
pub(crate) mod tests;
