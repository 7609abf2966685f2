//! One slot: its keys in each database, its newest record, and the clients that wait for changes of its keys.

use std::num::NonZeroU64;

use holdfast_ids::{DatabaseId, Lsn, SlotId, SlotSequence, TokenBase};

use super::copy::{CopyNumber, EmitOfSlot, SlotCopies, Stepped};
use super::counts::{KeyCounts, Totals};
use super::migration_phase::MigrationPhase;
use super::notes::{self, MigrationNote};
use super::observer::ChangeObserver;
use super::recent_changes::RecentChanges;
use super::replay_error::ReplayError;
use super::touched::Touched;
use super::watch::{WatchFlag, Watchers};
use super::watched_changes::apply_watched;
use crate::apply::{Applied, ApplyError, apply, apply_logged};
use crate::keyspace::{Keyspace, expiry_as_logged};
use crate::log::{RecordHeader, RecordView};
use crate::mutation::{Joiner, Mutation, decode_body};
use crate::platform::sabotage::{self, Switch};
use crate::types::ValueRef;

/// See [`Slot::remove_in_pieces`].
const RANKS_PER_PIECE: u64 = 256;

/// The state of one slot.
#[derive(Default)]
pub struct Slot {
    /// Database 0, which nearly every client uses.
    first: Database,
    /// The other databases that hold a key, or that have watchers, ascending. It has no spare capacity: small
    /// databases have hardly more than one key in a slot.
    others: Vec<Database>,
    /// If `others` holds only the note [`notes::TOKENS`], and the totals have counted that note, this is its
    /// size in bytes of memory. Otherwise it is 0. Slots keep that note after a migration or a promotion, and
    /// reading `others` for each command would cause a cache miss.
    lone_note_bytes: u8,
    /// Number of the slot's newest record.
    pub(super) sequence: SlotSequence,
    /// End of the slot's newest record. A reply that shows the slot's state waits for this LSN.
    pub(super) newest_lsn: Lsn,
    /// A lower bound for the start of the oldest record that no checkpoint slot snapshot covers, plus one.
    /// `None` while a snapshot covers everything.
    unsnapshotted_from: Option<NonZeroU64>,
    pub(super) migration_phase: MigrationPhase,
    /// Whether the slot's migration note decides if its keys are hidden. This is `false` only when this node,
    /// as master, has just taken the slot over and has not deleted the note yet.
    pub(super) heeds_note: bool,
    /// Something in [`DatabaseId::SYSTEM`] has changed since the last [`Self::take_system_change`].
    has_system_change: bool,
    /// See [`Self::reserve_for_keys`].
    expected_keys: u16,
    /// Whether the node's totals currently record an expiry time for this slot.
    pub(super) has_next_expiry: bool,
    /// The keys that the slot's newest records have changed. This is tracked only while reads encounter
    /// uncommitted changes of the slot.
    pub(super) recent_changes: Option<Box<RecentChanges>>,
    /// A slot snapshot is being loaded; until it is complete, the totals do not count its keys.
    pub(super) is_loading: bool,
    /// Copies of the slot that are being made, step by step.
    copies: SlotCopies,
    /// Collects the fragments received so far of a mutation that spans several records.
    pub(crate) joiner: Joiner,
    /// Bytes of memory that the totals count for this slot.
    counted_bytes: usize,
    /// Whether a search index covers the slot. If so, changes of its keys are noted in `touched`.
    pub(super) is_indexed: bool,
    pub(super) touched: Option<Box<Touched>>,
    /// The time of the slot's newest command; see `set/time.rs`. Six bytes are enough until the year 10889,
    /// and with eight bytes the slot would need a fourth cache line.
    pub(super) time_ms: [u8; 6],
}

/// A slot's part of one database.
#[derive(Default)]
struct Database {
    id: DatabaseId,
    keys: Keyspace,
    watchers: Option<Box<Watchers>>,
    /// The counts that were last added to the totals for these keys.
    counted: KeyCounts,
}

const _: () = assert!(size_of::<Database>() <= 56);

thread_local! {
    /// The empty keyspace that is returned for any database that the slot does not have.
    static NO_KEYS: &'static Keyspace = Box::leak(Box::default());
}

#[cold]
fn no_keys() -> &'static Keyspace {
    NO_KEYS.with(|none| *none)
}

/// A slot's part of a database other than 0; created when there is none.
#[inline(never)]
fn other_database(others: &mut Vec<Database>, id: DatabaseId) -> &mut Database {
    let place = others.binary_search_by_key(&id, |other| other.id).unwrap_or_else(|place| {
        others.reserve_exact(1);
        others.insert(place, Database { id, ..Database::default() });
        place
    });
    &mut others[place]
}

impl Slot {
    /// The slot's keys in a database.
    pub fn keyspace(&self, database: DatabaseId) -> &Keyspace {
        match self.known_database(database) {
            Some(known) => &known.keys,
            None => no_keys(),
        }
    }

    #[inline]
    fn known_database(&self, id: DatabaseId) -> Option<&Database> {
        if id == DatabaseId::ZERO { Some(&self.first) } else { self.known_other(id) }
    }

    #[inline(never)]
    fn known_other(&self, id: DatabaseId) -> Option<&Database> {
        self.others.iter().find(|other| other.id >= id).filter(|other| other.id == id)
    }

    /// The slot's keys in a database, as clients see them: none while the slot is coming in from another
    /// shard.
    pub fn visible_keys(&self, database: DatabaseId) -> &Keyspace {
        if self.is_hidden() { no_keys() } else { self.keyspace(database) }
    }

    /// Whether the keys are hidden from clients, because they still belong to another shard.
    pub(super) fn is_hidden(&self) -> bool {
        self.migration_phase.is_hidden() || self.heeds_note && self.has_others() && self.is_coming_in()
    }

    /// Whether the slot may contain anything other than database 0 and the note about fencing tokens.
    fn has_others(&self) -> bool {
        !self.others.is_empty() && self.lone_note_bytes == 0
    }

    #[cold]
    fn is_coming_in(&self) -> bool {
        let note = MigrationNote::of(self.keyspace(DatabaseId::SYSTEM));
        matches!(note, Some(MigrationNote::In(_) | MigrationNote::Whole(_)))
    }

    /// The slot's migration state.
    pub fn migration_phase(&self) -> MigrationPhase {
        self.migration_phase
    }

    /// Whether the slot holds keys of clients. [`DatabaseId::SYSTEM`] does not count: it holds internal data,
    /// such as function libraries and notes.
    pub fn holds_keys(&self) -> bool {
        self.databases().any(|(id, keys)| id != DatabaseId::SYSTEM && !keys.is_empty())
    }

    /// The slot's databases and their keys, in ascending order. Some may be empty.
    pub fn databases(&self) -> impl Iterator<Item = (DatabaseId, &Keyspace)> {
        [&self.first].into_iter().chain(&self.others).map(|database| (database.id, &database.keys))
    }

    /// The keys of database 0 when the slot has no others, which is true of nearly every slot.
    pub(super) fn only_keyspace(&self) -> Option<&Keyspace> {
        (!self.has_others()).then_some(&self.first.keys)
    }

    fn databases_mut(&mut self) -> impl Iterator<Item = &mut Database> {
        [&mut self.first].into_iter().chain(&mut self.others)
    }

    fn database(&mut self, id: DatabaseId) -> &mut Database {
        if id == DatabaseId::ZERO {
            return &mut self.first;
        }
        self.has_system_change |= id == DatabaseId::SYSTEM;
        self.lone_note_bytes = 0;
        other_database(&mut self.others, id)
    }

    /// The keys of all databases, for moving them in memory or to cold files. Their contents must stay.
    pub(super) fn keyspaces_mut(&mut self) -> impl Iterator<Item = &mut Keyspace> {
        self.databases_mut().map(|database| &mut database.keys)
    }

    /// The database with this index among the slot's databases, with the copies that are in progress.
    pub(super) fn keyspace_and_copies(
        &mut self,
        index: usize,
    ) -> Option<(DatabaseId, &mut Keyspace, &SlotCopies)> {
        let database = [&mut self.first].into_iter().chain(&mut self.others).nth(index)?;
        Some((database.id, &mut database.keys, &self.copies))
    }

    pub(super) fn take_system_change(&mut self) -> bool {
        std::mem::take(&mut self.has_system_change)
    }

    /// Number of the slot's newest record.
    pub fn sequence(&self) -> SlotSequence {
        self.sequence
    }

    /// End of the slot's newest record.
    pub fn newest_lsn(&self) -> Lsn {
        self.newest_lsn
    }

    /// Whether the slot has records that no checkpoint snapshot covers.
    pub fn is_dirty(&self) -> bool {
        self.unsnapshotted_from.is_some()
    }

    /// Every record of the slot below this LSN is in a checkpoint snapshot; `None` when all are.
    pub fn unsnapshotted_from(&self) -> Option<Lsn> {
        self.unsnapshotted_from.map(|above| Lsn(above.get() - 1))
    }

    /// Notes that the slot has a record that begins at `lsn`, or above it.
    #[inline]
    pub(super) fn note_record_from(&mut self, lsn: Lsn) {
        self.unsnapshotted_from = self.unsnapshotted_from.or(NonZeroU64::new(lsn.0.saturating_add(1)));
    }

    /// Bytes of memory of the slot's keys and values.
    pub fn memory_bytes(&self) -> usize {
        // Count the size of the `Database` struct too. Without it, a small database would seem to take a
        // third less memory than it does.
        let own_bytes = |other: &Database| {
            if other.id == DatabaseId::SYSTEM || other.keys.is_empty() { 0 } else { size_of::<Database>() }
        };
        let of_others = if self.has_others() {
            self.others.iter().map(|other| own_bytes(other) + other.keys.memory_bytes()).sum()
        } else {
            usize::from(self.lone_note_bytes)
        };
        self.first.keys.memory_bytes() + of_others
    }

    /// When the slot's next key or field expires, in milliseconds since 1970.
    pub(super) fn next_due_ms(&self) -> Option<u64> {
        match self.only_keyspace() {
            Some(keys) => keys.next_due_ms(),
            None => self.databases().filter_map(|(_, keys)| keys.next_due_ms()).min(),
        }
    }

    /// Counts the slot's keys in `totals`, as they are now. Keys that clients do not see, and those of a
    /// snapshot that is being loaded, do not count.
    pub(super) fn recount_keys(&mut self, id: SlotId, totals: &Totals) {
        let are_counted = !self.is_loading && !self.is_hidden();
        let lsn = self.newest_lsn;
        let counts_of = |it: &Database| if are_counted { KeyCounts::of(&it.keys) } else { KeyCounts::NONE };
        let recount =
            |part: &mut Database| totals.recount(id, part.id, counts_of(part), &mut part.counted, lsn);
        if self.others.is_empty() || self.lone_note_bytes > 0 && are_counted {
            return recount(&mut self.first);
        }
        let changed = self.others.iter().chain([&self.first]).filter(|part| counts_of(part) != part.counted);
        let _together = totals.change_together(changed.count());
        self.databases_mut().for_each(recount);
        self.unfinished().inspect(|keys| totals.recount_unfinished(id, keys));
        self.free_empty_databases();
        self.lone_note_bytes = self.lone_note().filter(|_| are_counted).unwrap_or(0);
    }

    #[inline]
    fn unfinished(&self) -> Option<&Keyspace> {
        if self.others.is_empty() || self.lone_note_bytes > 0 {
            return None;
        }
        self.known_database(DatabaseId::UNFINISHED).map(|known| &known.keys)
    }

    /// See [`Self::lone_note_bytes`].
    fn lone_note(&self) -> Option<u8> {
        let [system @ Database { id: DatabaseId::SYSTEM, .. }] = &self.others[..] else { return None };
        let is_lone =
            system.watchers.is_none() && system.keys.len() == 1 && system.keys.contains(notes::TOKENS, 0);
        system.keys.memory_bytes().try_into().ok().filter(|_| is_lone)
    }

    /// By how many bytes the slot has grown since the last call. A snapshot counts only once it is completely
    /// loaded, and a value that arrives in pieces counts only once all its pieces have arrived.
    pub(super) fn recount_bytes(&mut self) -> i64 {
        let bytes = if self.is_loading {
            0
        } else {
            self.memory_bytes() - self.unfinished().map_or(0, Keyspace::memory_bytes)
        };
        bytes as i64 - std::mem::replace(&mut self.counted_bytes, bytes) as i64
    }

    /// Number of the database's keys that the totals do not count yet; negative when they count too many.
    pub(super) fn uncounted_keys(&self, database: DatabaseId) -> i64 {
        let now = if self.is_loading { 0 } else { self.visible_keys(database).len() };
        let counted = self.known_database(database).map_or(0, |known| known.counted.keys);
        now as i64 - i64::from(counted)
    }

    /// A number that depends only on what the databases hold. Equal slots have equal digests.
    pub fn digest(&self) -> u64 {
        let each = self.databases().map(|(id, keys)| keys.digest().wrapping_mul(2 * u64::from(id.0) + 1));
        each.fold(0, u64::wrapping_add)
    }

    /// The slot's newest snapshot is damaged: the next checkpoint makes a new one.
    pub fn mark_not_snapshotted(&mut self) {
        self.unsnapshotted_from = None;
        self.note_record_from(Lsn::ZERO);
    }

    /// Notes that a snapshot as of `sequence` is durable. Later records of the slot begin at or above `lsn`.
    pub fn mark_snapshotted(&mut self, sequence: SlotSequence, lsn: Lsn) {
        debug_assert!(sequence <= self.sequence);
        self.unsnapshotted_from = None;
        if sequence < self.sequence {
            self.note_record_from(lsn);
        }
    }

    /// Replaces the slot's state by a snapshot as of `sequence`. All keys are removed; the snapshot's keys
    /// follow by [`Self::load_entry`].
    pub fn begin_load(&mut self, sequence: SlotSequence, newest_lsn: Lsn) {
        self.note_replaced(!self.keyspace(DatabaseId::INDEXES).is_empty());
        self.lone_note_bytes = 0;
        self.has_system_change |= !self.keyspace(DatabaseId::SYSTEM).is_empty();
        self.databases_mut().for_each(|database| database.keys = Keyspace::default());
        self.sequence = sequence;
        self.unsnapshotted_from = None;
        self.newest_lsn = newest_lsn;
        self.copies.clear();
        self.joiner = Joiner::default();
        self.recent_changes = None;
        self.is_loading = false;
        self.databases_mut().for_each(|database| database.touch_all(|_| true));
        self.wake_blocked_clients();
    }

    /// Wakes the clients that are blocked on keys that the log has changed; they check the keys themselves.
    fn wake_blocked_clients(&mut self) {
        for watchers in self.databases_mut().filter_map(|one| one.watchers.as_mut()) {
            if watchers.has_changed_keys() {
                watchers.wake_blocked_clients();
            }
        }
    }

    /// Loads one key of a slot snapshot. `value` is in the value format; with `is_more` it is a further part
    /// of the key's value.
    ///
    /// # Errors
    /// When `value` cannot be decoded.
    pub fn load_entry(
        &mut self,
        database: DatabaseId,
        key: &[u8],
        value: &[u8],
        expires_at_ms: Option<u64>,
        is_more: bool,
    ) -> Result<(), ApplyError> {
        let (expires_at_ms, bytes_before) = (expires_at_ms.map(expiry_as_logged), self.bytes_if_cooling());
        self.note_replaced(database == DatabaseId::INDEXES);
        // Reserves memory in the first database that gets a key: nearly always all keys are in one database.
        let expected_keys = std::mem::take(&mut self.expected_keys);
        let keys = &mut self.database(database).keys;
        if expected_keys > 0 {
            keys.reserve(expected_keys.into());
        }
        keys.load(key, value, expires_at_ms, is_more)?;
        self.cool_after_growth(bytes_before);
        Ok(())
    }

    /// Records that any key may have changed without a mutation. With `has_definitions`, the definitions of
    /// search indexes may have changed too.
    fn note_replaced(&mut self, has_definitions: bool) {
        if self.is_indexed || has_definitions {
            let touched = self.touched.get_or_insert_default();
            touched.is_replaced |= self.is_indexed;
            touched.has_definitions |= has_definitions;
        }
    }

    /// Announces that about `count` keys will be loaded.
    pub fn reserve_for_keys(&mut self, count: usize) {
        self.expected_keys = u16::try_from(count).unwrap_or(u16::MAX);
    }

    /// Begins a copy of the slot as of now.
    pub(crate) fn begin_copy(&mut self) -> CopyNumber {
        let others = self.others.iter().map(|other| other.id);
        self.copies.begin([DatabaseId::ZERO].into_iter().chain(others))
    }

    /// Continues the copy. `None` when the copy no longer exists; it must then begin anew.
    pub(crate) fn copy_more(
        &mut self,
        copy: CopyNumber,
        budget: usize,
        emit: EmitOfSlot<'_>,
    ) -> Option<Stepped> {
        let mut copies = std::mem::take(&mut self.copies);
        let stepped = copies.step(copy, |database| self.keyspace(database), budget, emit);
        self.copies = copies;
        stepped
    }

    /// See [`SlotCopies::make_room`].
    pub(crate) fn make_copies_leave_room(&mut self, bytes: usize, maxmemory: usize) {
        self.copies.make_room(bytes, maxmemory);
    }

    /// See [`SlotCopies::allow_cancel`].
    pub(crate) fn let_copy_give_way(&mut self, copy: CopyNumber) {
        self.copies.allow_cancel(copy);
    }

    /// See [`SlotCopies::release`].
    pub(super) fn release_from_copies(&mut self, database: DatabaseId, key: &[u8]) {
        if self.copies.are_running() {
            let mut copies = std::mem::take(&mut self.copies);
            copies.release(database, &mut self.database(database).keys, key);
            self.copies = copies;
        }
    }

    /// Removes a long range of a sorted set piece by piece while a copy is in progress. Removing each piece
    /// frees the memory that the copy needs to save the next piece.
    #[cold]
    fn remove_in_pieces(
        &mut self,
        database: DatabaseId,
        key: &[u8],
        start: u64,
        count: u64,
    ) -> Result<Applied, ApplyError> {
        let mut copies = std::mem::take(&mut self.copies);
        let keys = self.keyspace(database);
        if let Some(ValueRef::SortedSet(set)) = keys.peek(key, 0) {
            let bytes = set.memory_bytes() / set.len() * set.len().min(count as usize);
            copies.give_way(database, keys, key, bytes);
        }
        self.copies = copies;
        // Remove from the end of the range, so that a range that reaches beyond the set fails before anything
        // has changed.
        let mut left = count;
        while left > 0 {
            let count = if self.copies.are_running() { left.min(RANKS_PER_PIECE) } else { left };
            left -= count;
            let start = start.saturating_add(left);
            self.apply(database, &Mutation::SortedSetRemoveRange { key: key.into(), start, count })?;
        }
        Ok(Applied { changed: count as usize, added: 0 })
    }

    /// Ends all copies; they must begin anew.
    pub(crate) fn end_copies(&mut self) {
        self.copies.clear();
    }

    /// Ends a copy before it is complete.
    pub(crate) fn end_copy(&mut self, copy: CopyNumber) {
        self.copies.end(copy);
    }

    /// Applies a mutation that loads a part of a slot snapshot. Not for commands: it makes no record.
    pub fn load(&mut self, mutation: &Mutation<'_>) -> Result<(), ApplyError> {
        apply(&mut self.first.keys, mutation).map(|_| ())
    }

    pub(super) fn apply(
        &mut self,
        database: DatabaseId,
        mutation: &Mutation<'_>,
    ) -> Result<Applied, ApplyError> {
        self.apply_by(database, mutation, |keys| apply_logged(keys, mutation))
    }

    /// As [`Self::apply`]. The closure `change` applies the mutation, and must have exactly its effect.
    #[inline]
    pub(super) fn apply_by(
        &mut self,
        database: DatabaseId,
        mutation: &Mutation<'_>,
        change: impl FnOnce(&mut Keyspace) -> Result<Applied, ApplyError>,
    ) -> Result<Applied, ApplyError> {
        if self.recent_changes.as_mut().is_some_and(|recent| !recent.note(database, mutation)) {
            self.recent_changes = None;
        }
        match mutation {
            Mutation::SwapDatabases { one, other } => return Ok(self.swap_databases(*one, *other)),
            Mutation::Move { key, to_database: there } => return self.move_key(database, key, *there),
            Mutation::SortedSetRemoveRange { key, start, count }
                if *count > RANKS_PER_PIECE && self.copies.are_running() =>
            {
                return self.remove_in_pieces(database, key, *start, *count);
            }
            _ => {}
        }
        self.has_system_change |= database == DatabaseId::SYSTEM && !is_note(mutation);
        // `Self::database` would borrow all of `self`, but `self.copies` is needed below.
        let place = match database {
            DatabaseId::ZERO => &mut self.first,
            other => {
                self.lone_note_bytes = 0;
                other_database(&mut self.others, other)
            }
        };
        self.copies.save_before(database, &mut place.keys, mutation)?;
        let applied = match &mut place.watchers {
            None => change(&mut place.keys),
            Some(watchers) => apply_watched(&mut place.keys, watchers, mutation, change),
        };
        if self.is_indexed || database == DatabaseId::INDEXES {
            Touched::note(&mut self.touched, database, mutation, &applied);
        }
        applied
    }

    #[cold]
    fn swap_databases(&mut self, one: DatabaseId, other: DatabaseId) -> Applied {
        let are_same = one == other || self.keyspace(one).is_empty() && self.keyspace(other).is_empty();
        if are_same {
            return Applied::NOTHING;
        }
        self.copies.swap(one, other);
        if one.min(other) == DatabaseId::ZERO {
            self.note_replaced(false);
        }
        let of_one = std::mem::take(&mut self.database(one).keys);
        let of_other = std::mem::replace(&mut self.database(other).keys, of_one);
        self.database(one).keys = of_other;
        for (here, there) in [(one, other), (other, one)] {
            let Some(mut watchers) = self.database(here).watchers.take() else { continue };
            let has = |database, key: &[u8]| self.keyspace(database).entry_and_size(key).is_some();
            watchers.touch_all(|key| has(here, key) || has(there, key));
            self.database(here).watchers = Some(watchers);
        }
        Applied::ONE
    }

    /// Skips lost records, so that the record with the sequence `next` can be applied.
    pub(super) fn skip_to(&mut self, next: SlotSequence) {
        self.joiner = Joiner::default();
        self.sequence = self.sequence.max(SlotSequence(next.0.saturating_sub(1)));
    }

    /// Takes the clients' data out of a standalone slot, outside any `Slots`. [`DatabaseId::SYSTEM`] stays.
    pub fn take_keys(&mut self) -> Self {
        let first = std::mem::take(&mut self.first);
        let others = std::mem::take(&mut self.others);
        let mut taken = Self { first, others, ..Self::default() };
        if let Some(system) = taken.others.pop_if(|last| last.id == DatabaseId::SYSTEM) {
            *self.database(DatabaseId::SYSTEM) = system;
        }
        taken
    }

    /// The fencing token for the slot's next record.
    pub fn next_token(&self, base: TokenBase) -> i64 {
        notes::TokenNote::of(self.keyspace(DatabaseId::SYSTEM)).next_token(self.sequence, base)
    }

    /// See [`super::Slots::apply_record`].
    pub(super) fn apply_record(
        &mut self,
        record: &RecordView<'_>,
        observer: Option<&dyn ChangeObserver>,
    ) -> Result<bool, ReplayError> {
        self.apply_record_by(record, observer, Self::apply)
    }

    /// As [`Self::apply_record`]. `apply` must have the effect of [`Self::apply`].
    pub(super) fn apply_record_by(
        &mut self,
        record: &RecordView<'_>,
        observer: Option<&dyn ChangeObserver>,
        mut apply: impl FnMut(&mut Self, DatabaseId, &Mutation<'_>) -> Result<Applied, ApplyError>,
    ) -> Result<bool, ReplayError> {
        let RecordHeader { slot: id, sequence, .. } = record.header;
        let is_checked = !sabotage::is_on(Switch::SequenceCheckSkipped);
        if is_checked && sequence <= self.sequence {
            return Ok(false);
        }
        if is_checked && sequence != self.sequence.next() {
            return Err(ReplayError::Gap {
                slot: id,
                known: self.sequence,
                found: sequence,
                lsn: record.lsn,
            });
        }
        // Stop tracking recent changes, because only local commands report the LSNs of their changes to the
        // tracker.
        self.recent_changes = None;
        let mut failed = None;
        let mut database = DatabaseId::ZERO;
        let body = self.joiner.join(record.body);
        body.and_then(|body| {
            decode_body(&body, |mutation| {
                if let Mutation::Database { database: next } = mutation {
                    database = next;
                } else if failed.is_none() && !super::session_notes::is_session_note(database, &mutation) {
                    let bytes_before = self.bytes_if_cooling();
                    failed = apply(self, database, &mutation).err();
                    self.cool_after_growth(bytes_before);
                    observer
                        .filter(|_| mutation.is_seen_by_clients(database))
                        .inspect(|it| it.changed(id, &mutation));
                }
            })
        })
        .map_err(|source| ReplayError::Body { slot: id, lsn: record.lsn, source })?;
        if let Some(source) = failed {
            return Err(ReplayError::Apply { slot: id, lsn: record.lsn, source });
        }
        self.advance_time_ms(record.header.wall_clock_ms);
        self.sequence = sequence;
        self.newest_lsn = record.end();
        self.note_record_from(record.lsn);
        self.wake_blocked_clients();
        Ok(true)
    }

    /// The clients that watch the database's keys or are blocked on them.
    pub(super) fn watchers(&self, database: DatabaseId) -> Option<&Watchers> {
        self.known_database(database)?.watchers.as_deref()
    }

    /// Whether any database may have clients that watch keys or are blocked on them.
    pub fn may_have_watchers(&self) -> bool {
        self.first.watchers.is_some() || self.has_others()
    }

    /// Like [`Self::watchers`], but mutable, and creates the set of watchers if it is missing.
    pub(super) fn add_watcher(&mut self, database: DatabaseId) -> &mut Watchers {
        self.database(database).watchers.get_or_insert_default()
    }

    pub(super) fn unwatch(&mut self, database: DatabaseId, key: &[u8], flag: &WatchFlag) {
        self.change_watchers(database, |watchers| watchers.unwatch(key, flag));
    }

    pub(super) fn change_watchers(&mut self, database: DatabaseId, change: impl FnOnce(&mut Watchers)) {
        let place = &mut self.database(database).watchers;
        if let Some(watchers) = place {
            change(watchers);
            if watchers.is_empty() {
                *place = None;
            }
        }
    }

    /// The keys of the database that have blocked clients and have changed since the last call.
    pub(super) fn take_changed_keys(&mut self, database: DatabaseId) -> Vec<Box<[u8]>> {
        match self.watchers(database) {
            Some(watchers) if watchers.has_changed_keys() => self.add_watcher(database).take_changed_keys(),
            _ => Vec::new(),
        }
    }

    /// See [`Watchers::mark_served`].
    pub(super) fn mark_served(&mut self, database: DatabaseId, key: &[u8]) {
        if self.watchers(database).is_some() {
            self.add_watcher(database).mark_served(key);
        }
    }

    /// Frees databases that have neither keys nor watchers.
    fn free_empty_databases(&mut self) {
        self.others.retain(|other| !other.keys.is_empty() || other.watchers.is_some());
        self.others.shrink_to_fit();
    }
}

impl Database {
    fn touch_all(&mut self, is_there: impl Fn(&[u8]) -> bool) {
        self.watchers.iter_mut().for_each(|watchers| watchers.touch_all(&is_there));
    }
}

/// Whether the mutation is about a note that concerns only its slot, and not the whole node.
fn is_note(mutation: &Mutation<'_>) -> bool {
    mutation.key().is_some_and(|key| {
        notes::is_note(key) && ![notes::IMPORT_NOTE, notes::SCRIPTS, notes::SCRIPTS_FLUSHED].contains(&key)
    })
}
