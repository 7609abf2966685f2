//! Puts the changes of a command, a transaction or a script into the indexes, in one step.
//!
//! The changed slots are still locked meanwhile. Reading the keys takes most of the time, so that is done
//! before the lock of the indexes is taken, if possible. The lock is then held until all changes are in.
//! Only the postings of large documents are updated afterwards, in short steps.

use std::sync::Arc;

use holdfast_ids::{DatabaseId, Lsn, SlotId};
use holdfast_storage::keyspace::Keyspace;
use holdfast_storage::slots::{Indexer, SlotChanges};
use smallvec::SmallVec;

use crate::catalog::Catalog;
use crate::definitions::Definitions;
use crate::document::{Document, StoredKey};
use crate::indexes::{
    Indexes, PENDING_BYTES_MAX, Position, Read, Stage, State, UnfinishedPut, pending_bytes,
};
use crate::sources::Allowance;

/// One command, transaction or script may always add this many bytes to the indexes, even if they exceed
/// their room. So ordinary writes never suspend an index.
const GROWTH_BYTES_MAX: u64 = 32 << 20;
/// A write waits for the lock of the indexes to reuse fields only if they have this many bytes. Reading
/// smaller fields again is better, because several writers can do that at the same time.
const WORTH_WAITING_BYTES: usize = 8 << 10;
/// A write leaves the postings of this many bytes of documents until it has released the lock of the indexes.
/// That needs a limit, because the replaced documents stay in memory meanwhile, and are no longer counted.
const UNFINISHED_BYTES_MAX: usize = 16 << 20;
/// A command, transaction or script always updates the oldest this many indexes of each key that it changes.
/// The other indexes that cover the key are its *further indexes*.
const FIRST_INDEXES: usize = 8;
/// Once a command, transaction or script has replaced this many bytes of documents in further indexes, those
/// indexes are suspended. Otherwise its time would be the product of the numbers of keys and of indexes.
const FURTHER_BYTES_MAX: usize = 64 << 20;

/// How far the command that made the changes has come.
#[derive(Clone, Copy)]
enum Phase {
    /// The changes are in the log.
    Committed,
    /// A transaction or script is about to search its own changes, which may still be rolled back. All other
    /// commands are locked out until a step in the phase `Resolved` follows.
    Provisional,
    /// Provisional changes were committed or rolled back. The slots now show the state at this LSN.
    Resolved(Lsn),
}

impl Phase {
    fn of(changes: &[SlotChanges<'_>], lsn: Option<Lsn>) -> Self {
        match lsn {
            None => Self::Provisional,
            Some(lsn) if changes.iter().any(|change| change.were_shown) => Self::Resolved(lsn),
            Some(_) => Self::Committed,
        }
    }
}

/// Which keys may have changed.
enum Scope<'c> {
    /// Only these keys. Each is listed once, in the order of their first changes.
    Keys(SmallVec<ChangedKey<'c>, 2>),
    /// Any key, for example after SWAPDB or a full copy.
    Everything,
}

struct ChangedKey<'c> {
    /// The position of the change among all changes of the command.
    order: u64,
    key: &'c [u8],
    keyspace: &'c Keyspace,
}

impl<'c> Scope<'c> {
    fn of(changes: &'c [SlotChanges<'_>]) -> Self {
        if changes.iter().any(|change| change.is_replaced) {
            return Self::Everything;
        }
        let mut keys = SmallVec::<_, 2>::from_iter(changes.iter().flat_map(|change| {
            let keyspace = change.slot.keyspace(DatabaseId::ZERO);
            change.keys.iter().map(move |(order, key)| ChangedKey { order: *order, key, keyspace })
        }));
        if keys.len() > 1 {
            // Sort the keys, because documents are numbered in the order in which their keys are added.
            keys.sort_unstable_by_key(|changed| changed.order);
            let mut seen = foldhash::HashSet::default();
            keys.retain(|changed| seen.insert(changed.key));
        }
        Self::Keys(keys)
    }
}

/// The new state of one key for one index.
struct Update<'c> {
    /// The rank of the index in the [`Catalog`] with which the key was read.
    rank: usize,
    key: &'c [u8],
    read: Read,
    /// The number of indexes that cover the key.
    covering: usize,
    /// The index is not among the key's [`FIRST_INDEXES`].
    is_further: bool,
}

/// The updates for the first keys of a list, and the keys that have not been read yet.
struct Batch<'c> {
    updates: SmallVec<Update<'c>, 1>,
    unread: &'c [ChangedKey<'c>],
}

impl Indexer for Indexes {
    fn publish(&self, changes: &[SlotChanges<'_>], lsn: Option<Lsn>) -> bool {
        let (phase, scope) = (Phase::of(changes, lsn), Scope::of(changes));
        let keys = if let Scope::Keys(keys) = &scope { &keys[..] } else { &[] };
        let new_definitions = changes.iter().find(|change| change.has_definitions);

        // Step 1, without the lock: read the first keys. Usually these are all keys.
        let catalog = self.catalog.load();
        let early_keys = if new_definitions.is_none() { keys } else { &[] };
        let mut batch = self.read_batch(&catalog, early_keys, usize::MAX, None);
        let is_plain_write = matches!((phase, &scope), (Phase::Committed, Scope::Keys(_)));
        if is_plain_write && new_definitions.is_none() && batch.updates.is_empty() {
            debug_assert!(batch.unread.is_empty(), "only updates can fill a batch");
            // An index that is defined just now reads these keys when its builder gets their slots.
            return !catalog.schemas.is_empty();
        }

        // Step 2: take the lock, and switch to the definitions that apply to the keys.
        let mut lock = self.state.write();
        let state = &mut *lock;
        let version = state.passes.version;
        if let Some(change) = new_definitions {
            self.redefine(state, Definitions::of(change.slot.keyspace(DatabaseId::INDEXES)));
        }
        debug_assert_eq!(state.catalog.schemas.len(), state.entries.len());
        if new_definitions.is_some() || !Arc::ptr_eq(&catalog, &state.catalog) {
            batch = Batch { updates: SmallVec::new(), unread: keys };
        }

        // Step 3: change the contents of the indexes.
        let bytes_max = state.provisional_bytes_max.take().unwrap_or(self.index_bytes() + GROWTH_BYTES_MAX);
        let bytes_max = bytes_max.max(self.room_bytes());
        let unfinished = self.apply_all(state, batch, lsn, bytes_max);
        if let Scope::Everything = scope {
            state.entries.values_mut().for_each(|entry| self.rebuild(entry, &mut state.passes));
            state.prune_passes();
        }

        // Step 4: record whether other clients may see the indexes, and what their replies must wait for.
        match phase {
            Phase::Committed => {}
            Phase::Provisional => {
                state.has_uncommitted = true;
                state.provisional_bytes_max = Some(bytes_max);
                state.version_before_provisional = state.version_before_provisional.or(Some(version));
            }
            Phase::Resolved(lsn) => state.resolve(lsn),
        }
        let has_indexes = !state.entries.is_empty();
        drop(lock);

        // Step 5, beside searches and other writes: update the postings of large documents.
        unfinished.into_iter().for_each(|put| self.finish_put(put, None));
        has_indexes
    }

    fn memory_bytes(&self) -> u64 {
        self.index_bytes() + self.schema_bytes() + self.cursor_bytes()
    }
}

impl State {
    /// The memory of the document that an update replaces, in bytes.
    fn replaced_bytes(&self, update: &Update<'_>) -> usize {
        let index = &self.entries[&self.catalog.schemas[update.rank].name].index;
        index.get(update.key).map_or(0, |document| document.memory_bytes())
    }

    /// Ends a provisional phase. Any index may contain some of its changes, which had no LSN yet.
    fn resolve(&mut self, lsn: Lsn) {
        self.has_uncommitted = false;
        self.version_before_provisional = None;
        // An index whose build has not begun gets the LSN from the slots.
        let has_begun = |stage| self.passes.position(stage) != Some(Position::FIRST);
        for entry in self.entries.values_mut().filter(|entry| has_begun(entry.stage)) {
            entry.lsn = entry.lsn.max(lsn);
        }
    }
}

impl Indexes {
    /// Applies a batch, and then reads and applies its unread keys. The work is bounded for each key: see
    /// [`FURTHER_BYTES_MAX`].
    fn apply_all(
        &self,
        state: &mut State,
        mut batch: Batch<'_>,
        lsn: Option<Lsn>,
        bytes_max: u64,
    ) -> Vec<UnfinishedPut> {
        let mut unfinished = Vec::new();
        let mut unfinished_bytes = 0;
        let mut further_bytes = 0;
        let mut indexes_per_key = usize::MAX;
        loop {
            for update in batch.updates {
                if update.is_further {
                    further_bytes += state.replaced_bytes(&update) + pending_bytes(&update.read);
                }
                if let Some(put) = self.apply(state, update, lsn, bytes_max) {
                    if unfinished_bytes < UNFINISHED_BYTES_MAX {
                        unfinished_bytes += put.memory_bytes();
                        unfinished.push(put);
                    } else {
                        self.finish_put(put, Some(state));
                    }
                }
            }
            if batch.unread.is_empty() {
                return unfinished;
            }
            if further_bytes > FURTHER_BYTES_MAX && indexes_per_key > FIRST_INDEXES {
                self.suspend_further_indexes(state, batch.unread);
                indexes_per_key = FIRST_INDEXES;
            }
            batch = self.read_batch(&state.catalog, batch.unread, indexes_per_key, Some(state));
        }
    }

    /// Suspends each index that is not among the [`FIRST_INDEXES`] of one of these keys. The builder then
    /// fills these indexes again in short steps.
    fn suspend_further_indexes(&self, state: &mut State, keys: &[ChangedKey<'_>]) {
        let State { entries, catalog, passes, .. } = state;
        let mut is_further = vec![false; catalog.schemas.len()];
        for changed in keys {
            catalog
                .covering(changed.key)
                .iter()
                .skip(FIRST_INDEXES)
                .for_each(|rank| is_further[*rank] = true);
        }
        let mut indexes = 0;
        for (schema, _) in catalog.schemas.iter().zip(is_further).filter(|(_, is_further)| *is_further) {
            let entry = entries.get_mut(&schema.name).expect("the catalog lists the entries");
            if entry.stage.follows_writes() {
                self.clear(entry, Stage::Suspended, passes);
                indexes += 1;
            }
        }
        if indexes > 0 {
            tracing::warn!(
                indexes,
                "building search indexes again: one write has changed too many keys that more than \
                 {FIRST_INDEXES} indexes cover. Use smaller transactions, or give each index a PREFIX"
            );
        }
    }

    /// Reads keys until their documents take [`PENDING_BYTES_MAX`]. Each key is read for the oldest
    /// `indexes_per_key` indexes that cover it. `locked` is the state if this thread holds the lock of the
    /// indexes.
    fn read_batch<'c>(
        &self,
        catalog: &Catalog,
        mut keys: &'c [ChangedKey<'c>],
        indexes_per_key: usize,
        locked: Option<&State>,
    ) -> Batch<'c> {
        let mut updates = SmallVec::new();
        let mut bytes = 0;
        while bytes < PENDING_BYTES_MAX
            && let Some(&ChangedKey { key, keyspace, .. }) = keys.split_off_first()
        {
            let ranks = catalog.covering(key);
            // Expired keys stay in the index until they are deleted, so that the content of an index does not
            // depend on a clock.
            let value = if ranks.is_empty() { None } else { keyspace.find(key, 0).map(|it| it.read()) };
            let mut found = value.as_ref().map(|value| value.get()).map(|value| {
                (StoredKey { key, value, expiry_ms: keyspace.expiry_ms(key) }, Allowance::new(key, value))
            });
            for (position, &rank) in ranks.iter().enumerate().take(indexes_per_key) {
                let schema = &catalog.schemas[rank];
                let previous_in = |state: &State| {
                    let entry = state.entries.get(&schema.name)?;
                    Arc::ptr_eq(&entry.schema, schema).then(|| entry.index.get(key))?
                };
                let previous = |long_bytes| match locked {
                    Some(state) => previous_in(state),
                    None if long_bytes < WORTH_WAITING_BYTES => previous_in(&*self.state.try_read()?),
                    None => previous_in(&self.state.read()),
                };
                let read = found.as_mut().and_then(|(stored, allowance)| {
                    let sources = allowance.draw(schema)?;
                    if locked.is_some_and(|state| !state.entries[&schema.name].stage.follows_writes()) {
                        return None;
                    }
                    Some(
                        sources.and_then(|sources| Document::of_sources(schema, *stored, &sources, previous)),
                    )
                });
                bytes += pending_bytes(&read);
                let is_further = position >= FIRST_INDEXES;
                updates.push(Update { rank, key, read, covering: ranks.len(), is_further });
            }
        }
        Batch { updates, unread: keys }
    }

    /// Puts an update into its index. The index is suspended if it makes all indexes exceed `bytes_max`.
    fn apply(
        &self,
        state: &mut State,
        update: Update<'_>,
        lsn: Option<Lsn>,
        bytes_max: u64,
    ) -> Option<UnfinishedPut> {
        let State { entries, catalog, passes, .. } = state;
        let Update { rank, key, read, covering, .. } = update;
        let entry = entries.get_mut(&catalog.schemas[rank].name).expect("the catalog lists the entries");
        debug_assert!(Arc::ptr_eq(&entry.schema, &catalog.schemas[rank]));
        if let Stage::TooLarge(shortage) = &mut entry.stage {
            shortage.writes_left = shortage.writes_left.saturating_sub(1);
        }
        if !entry.stage.follows_writes() {
            return None;
        }
        // If the builder has not reached the key yet, it counts the failure. So the failure counts only once.
        let is_unread = passes.position(entry.stage).is_some_and(|next| next.slot < SlotId::from_key(key));
        let unfinished = self.put(entry, key, read.filter(|read| read.is_ok() || !is_unread), covering);
        entry.lsn = entry.lsn.max(lsn.unwrap_or_default());
        if self.index_bytes() > bytes_max {
            self.clear(entry, Stage::Suspended, passes);
        } else if entry.index.is_exhausted() {
            self.rebuild(entry, passes);
        }
        unfinished
    }
}
