//! All indexes of a node. They follow the changes of the slots, and are built slot by slot after FT.CREATE, a
//! start or a full copy.
//!
//! One lock guards all indexes, so a transaction changes them atomically. This lock is taken while slots are
//! locked, so a thread that holds it must never wait for a slot.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use arc_swap::ArcSwap;
use holdfast_commands::context::CommandResult;
use holdfast_ids::{DatabaseId, Lsn, SLOT_COUNT, SlotId};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::platform::locks::{Mutex, RwLock};
use holdfast_storage::slots::{Indexer, LockedSlots, Slot, SlotChanges};
use holdfast_storage::types::deferred_free::free_later;

use crate::cursors::{Cursor, Cursors};
use crate::definitions::{Definitions, FIRST_SLOT, Part};
use crate::document::{Document, SOURCE_BYTES_MAX};
use crate::index::Index;
use crate::options::shown;
use crate::schema::Schema;

/// The approximate number of keys that the index builder reads each time it locks a slot.
const KEYS_PER_VISIT: usize = if cfg!(test) { 2 } else { 64 };

/// The indexes of a node.
pub struct Indexes {
    /// Whether search is enabled. If it is not, index definitions can only be removed.
    pub(crate) is_on: bool,
    pub(crate) state: RwLock<State>,
    /// The schemas of the indexes in `state`. A write uses these to parse its documents before it takes the
    /// lock of `state`.
    schemas: ArcSwap<Vec<Arc<Schema>>>,
    pub(crate) cursors: Mutex<Cursors>,
    index_bytes: AtomicU64,
    cursor_bytes: AtomicU64,
}

#[derive(Default)]
pub(crate) struct State {
    pub definitions: Definitions,
    pub entries: BTreeMap<String, Entry>,
    /// A transaction or script has put its changes into the indexes, and may still be rolled back.
    pub has_uncommitted: bool,
    generations: u64,
}

/// One index, and the state of its build.
pub(crate) struct Entry {
    pub schema: Arc<Schema>,
    pub index: Index,
    pub stage: Stage,
    /// A number that changes whenever the index is cleared to be rebuilt. Searches must check it, because
    /// clearing the index does not mark its old documents as replaced.
    pub generation: u64,
    /// The LSN at the end of the newest change that the index contains.
    pub lsn: Lsn,
    /// The number of writes that were not indexed because a value does not suit its field. `last_failure` has
    /// the key and the reason of the last one.
    pub failures: u64,
    pub last_failure: Option<(String, String)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The index is being built. Reading continues at this slot, and at this cursor within the slot.
    Building(SlotId, u64),
    Built,
    /// The index is empty, because all indexes together needed this many bytes, which was more than the
    /// available memory.
    TooLarge(u64),
}

impl Stage {
    const FIRST: Self = Self::Building(FIRST_SLOT, 0);
}

/// An index, for INFO.
pub struct IndexStatus {
    /// Number of keys in the index.
    pub documents: u64,
    /// The percentage of the slots that have been read into the index, from 0 to 100.
    pub percent_built: usize,
    /// Why the index cannot be searched, and the remedy.
    pub problem: Option<(String, &'static str)>,
}

/// The result of reading a key for an index: its document, the reason why it cannot be indexed, or `None` if
/// there is nothing to index.
type Read = Option<Result<Document, String>>;
/// The keys of a slot that an index covers, each with the result of reading it.
type Found = Vec<(Box<[u8]>, Read)>;

impl Entry {
    fn put(&mut self, key: &[u8], read: Read) {
        let document = read.and_then(|read| {
            let flaw =
                |why| (self.failures, self.last_failure) = (self.failures + 1, Some((shown(key), why)));
            read.map_err(flaw).ok()
        });
        self.index.put(&self.schema, key, document);
    }

    fn begin_anew(&mut self, stage: Stage, generations: &mut u64) {
        let bytes = self.index.memory_bytes();
        let index = std::mem::take(&mut self.index);
        free_later(index, bytes);
        *generations += 1;
        // Reset the LSN, because the log may have been truncated below the old one. The rebuild reads all
        // slots again, and finds the right LSN there.
        self.lsn = Lsn::ZERO;
        self.stage = stage;
        self.generation = *generations;
        self.failures = 0;
        self.last_failure = None;
    }

    /// Returns a live key that is too large to be indexed, if there is one.
    fn too_large_key(&self, now_ms: u64) -> Option<&[u8]> {
        let mut documents = self.index.table.documents(self.index.too_large.iter());
        documents.find(|(_, document)| document.is_live(now_ms)).map(|(_, document)| &*document.key)
    }

    /// Why the index cannot be searched until an operator acts, and the remedy. Every user may read this text
    /// in INFO, so the text names no key.
    fn problem(&self, now_ms: u64) -> Option<(String, &'static str)> {
        let (what, remedy) = match self.stage {
            Stage::TooLarge(bytes) => (
                format!(
                    "does not fit into memory: building it stopped when all indexes together took {bytes} \
                     bytes"
                ),
                "raise maxmemory, or remove an index with FT.DROPINDEX",
            ),
            _ => (
                self.too_large_key(now_ms).map(|_| {
                    format!("cannot index a key whose indexed fields have more than {SOURCE_BYTES_MAX} bytes")
                })?,
                "shorten or delete the key that FT.INFO names",
            ),
        };
        Some((format!("the index '{}' {what}", shown(self.schema.name.as_bytes())), remedy))
    }

    /// Checks that a search of this index would return complete results.
    pub fn check(&self, now_ms: u64) -> CommandResult {
        match (self.problem(now_ms), self.too_large_key(now_ms)) {
            (None, _) => Ok(()),
            (Some((what, _)), Some(key)) => {
                Err(CommandError::err(format_args!("{what}. Shorten or delete the key '{}'", shown(key))))
            }
            (Some((what, remedy)), None) => {
                Err(CommandError::err(format_args!("{what}. To search this index, {remedy}")))
            }
        }
    }
}

impl Indexes {
    /// Creates an empty set of indexes. The definitions come from the slots: see
    /// [`Slots::set_indexer`](holdfast_storage::slots::Slots::set_indexer).
    pub fn new(is_on: bool) -> Self {
        let (state, schemas, cursors) = Default::default();
        Self {
            is_on,
            state,
            schemas,
            cursors,
            index_bytes: AtomicU64::new(0),
            cursor_bytes: AtomicU64::new(0),
        }
    }

    /// Applies `change` to an index, and updates the total memory usage of the indexes.
    fn counting(&self, entry: &mut Entry, change: impl FnOnce(&mut Entry)) {
        let before = entry.index.memory_bytes() as u64;
        change(entry);
        self.index_bytes.fetch_add((entry.index.memory_bytes() as u64).wrapping_sub(before), Relaxed);
    }

    pub(crate) fn with_cursors<R>(&self, work: impl FnOnce(&mut Cursors) -> R) -> R {
        let mut cursors = self.cursors.lock();
        let result = work(&mut cursors);
        self.cursor_bytes.store(cursors.bytes as u64, Relaxed);
        result
    }

    /// Frees the cursors that were not read in time.
    pub fn drop_idle_cursors(&self, now_ms: u64) {
        self.drop_cursors(|_, end_ms| end_ms <= now_ms);
    }

    /// Frees the cursors that a request has created, because the request is going to be retried. The client
    /// never received the ids of these cursors.
    pub fn drop_cursors_of(&self, client: u64, since_ns: u64) {
        self.drop_cursors(|cursor, _| {
            cursor.origin.is_some_and(|origin| origin.client == client && origin.at_ns >= since_ns)
        });
    }

    fn drop_cursors(&self, goes: impl Fn(&Cursor, u64) -> bool) {
        if self.cursor_bytes.load(Relaxed) > 0 {
            drop(self.with_cursors(|cursors| cursors.take_all(goes)));
        }
    }

    /// All indexes, by name.
    pub fn statuses(&self, now_ms: u64) -> Vec<IndexStatus> {
        let status = |entry: &Entry| IndexStatus {
            documents: entry.index.statistics().documents,
            percent_built: match entry.stage {
                Stage::Building(slot, _) => slot.index() * 100 / usize::from(SLOT_COUNT),
                Stage::Built => 100,
                Stage::TooLarge(_) => 0,
            },
            problem: entry.problem(now_ms),
        };
        self.state.read().entries.values().map(status).collect()
    }

    /// Switches to new index definitions. An index whose definition is unchanged keeps its contents.
    fn redefine(&self, state: &mut State, definitions: Definitions) {
        let before = std::mem::replace(&mut state.definitions, definitions);
        let State { definitions, entries, generations, .. } = state;
        entries.retain(|name, entry| {
            let [old, new] = [&before, &*definitions].map(|version| version.get(Part::Indexes, name));
            let stays = old.zip(new).is_some_and(|(old, new)| old.is_same(new));
            if !stays {
                self.cursors.lock().end_those_of(&entry.schema);
                self.counting(entry, |entry| entry.begin_anew(Stage::FIRST, generations));
            }
            stays
        });
        for (name, _) in definitions.entries(Part::Indexes).filter(|_| self.is_on) {
            match (!entries.contains_key(&*name)).then(|| definitions.schema(&name)).flatten() {
                None => {}
                Some(Err(error)) => {
                    tracing::error!(%name, %error, "the definition of an index cannot be read")
                }
                Some(Ok(schema)) => {
                    *generations += 1;
                    let schema = Arc::new(schema);
                    let index = Index::default();
                    let generation = *generations;
                    let stage = Stage::FIRST;
                    let lsn = Lsn::ZERO;
                    entries.insert(
                        name.into(),
                        Entry { schema, index, stage, generation, lsn, failures: 0, last_failure: None },
                    );
                }
            }
        }
        self.schemas.store(Arc::new(entries.values().map(|entry| entry.schema.clone()).collect()));
    }

    /// Whether an index waits to be built. `room_bytes` is the memory that all indexes together may take.
    pub fn has_unbuilt(&self, room_bytes: u64) -> bool {
        !self.schemas.load().is_empty() && self.next_unbuilt(None, room_bytes).is_some()
    }

    /// Returns the position at which to continue building the index with this name, or any unbuilt index if
    /// `name` is `None`. An index that was too large is retried when clearly more memory is available.
    fn next_unbuilt(&self, name: Option<&str>, room_bytes: u64) -> Option<Walk> {
        let state = self.state.read();
        let is_due = |entry: &&Entry| match entry.stage {
            Stage::Building(..) => true,
            Stage::Built => false,
            Stage::TooLarge(bytes) => room_bytes > bytes + bytes / 4,
        };
        let entry = match name {
            Some(name) => state.entries.get(name).filter(is_due),
            None => state.entries.values().find(is_due),
        };
        entry.map(|entry| {
            let schema = entry.schema.clone();
            let generation = entry.generation;
            let from = entry.stage;
            let next = if let Stage::TooLarge(_) = from { Stage::FIRST } else { from };
            Walk { schema, generation, from, next, lsn: Lsn::ZERO, is_uncommitted: false }
        })
    }

    /// Continues building the index with this name, or any unbuilt index if `name` is `None`, by reading
    /// about `keys_max` keys. Returns `false` if it had to stop because another command has locked a slot.
    /// Several threads may call this at the same time.
    pub fn build(
        &self,
        data: &mut LockedSlots<'_>,
        name: Option<&str>,
        keys_max: usize,
        room_bytes: u64,
    ) -> bool {
        /// Visiting this many empty slots takes as long as reading one key.
        const VISITS_PER_KEY: usize = 8;
        let mut visits = 0;
        while visits / VISITS_PER_KEY < keys_max
            && let Some(mut walk) = self.next_unbuilt(name, room_bytes)
        {
            // An index that did not fit into memory has been ignoring all writes. It must start to track
            // writes again before the first slot is read.
            if walk.from != walk.next && !self.add_built(&mut walk, Vec::new(), room_bytes) {
                continue;
            }
            // The lock of the indexes is taken only to add a slot's documents, and when this pass ends.
            while let Stage::Building(id, cursor) = walk.next {
                walk.is_uncommitted |= data.has_changes() && data.holds(id);
                let visited = data.visit_for_index(id, |slot| {
                    let (keys, found) = walk.read(slot, id, cursor);
                    visits += 1 + keys * VISITS_PER_KEY;
                    let continues = visits / VISITS_PER_KEY < keys_max && walk.next != Stage::Built;
                    let is_taken =
                        continues && found.is_empty() || self.add_built(&mut walk, found, room_bytes);
                    is_taken && continues
                });
                match visited {
                    Some(true) => {}
                    Some(false) => break,
                    None => {
                        self.add_built(&mut walk, Vec::new(), room_bytes);
                        return false;
                    }
                }
            }
        }
        true
    }

    /// Adds the walk's progress to the index, together with the documents of a slot that is still locked.
    /// Returns `false` if the walk must end, because another thread has advanced the index or because the
    /// index does not fit into memory.
    fn add_built(&self, walk: &mut Walk, found: Found, room_bytes: u64) -> bool {
        let mut state = self.state.write();
        let State { entries, generations, has_uncommitted, .. } = &mut *state;
        let is_unmoved = |entry: &&mut Entry| (entry.generation, entry.stage) == (walk.generation, walk.from);
        let Some(entry) = entries.get_mut(&walk.schema.name).filter(is_unmoved) else { return false };
        (entry.stage, entry.lsn) = (walk.next, entry.lsn.max(walk.lsn));
        (walk.from, *has_uncommitted) = (walk.next, *has_uncommitted || walk.is_uncommitted);
        let is_growing = !found.is_empty();
        self.counting(entry, |entry| found.into_iter().for_each(|(key, read)| entry.put(&key, read)));
        let bytes = self.index_bytes.load(Relaxed);
        if is_growing && bytes > room_bytes {
            let name = &walk.schema.name;
            tracing::error!(
                name,
                bytes,
                room_bytes,
                "an index does not fit into memory, and answers no search"
            );
            self.counting(entry, |entry| entry.begin_anew(Stage::TooLarge(bytes), generations));
        }
        entry.stage == walk.next
    }
}

/// One thread's pass over the slots to build one index.
struct Walk {
    schema: Arc<Schema>,
    generation: u64,
    /// `from` is the stage that the index has reached, and `next` is the stage that this walk has reached.
    from: Stage,
    next: Stage,
    /// The LSN at the end of the newest change in the slots that have been read so far.
    lsn: Lsn,
    /// One of the slots read so far has uncommitted changes of the command that runs this walk.
    is_uncommitted: bool,
}

impl Walk {
    /// Reads some keys of a slot. Returns their number, and those that concern the index.
    fn read(&mut self, slot: &Slot, id: SlotId, cursor: u64) -> (usize, Found) {
        let mut keys = 0;
        let mut found = Vec::new();
        let cursor = slot.keyspace(DatabaseId::ZERO).scan(cursor, KEYS_PER_VISIT, |key, value, expiry_ms| {
            keys += 1;
            let read = self.schema.covers(key).then(|| Document::read(&self.schema, key, value, expiry_ms));
            found.extend(read.filter(Option::is_some).map(|read| (key.into(), read)));
        });
        self.lsn = self.lsn.max(slot.newest_lsn());
        self.next = match SlotId::new(id.number() + 1) {
            _ if cursor != 0 => Stage::Building(id, cursor),
            next => next.map_or(Stage::Built, |next| Stage::Building(next, 0)),
        };
        (keys, found)
    }
}

impl Indexer for Indexes {
    fn publish(&self, changes: &[SlotChanges<'_>], lsn: Option<Lsn>) -> bool {
        let redefined = changes.iter().find(|change| change.has_definitions).map(|changed| {
            let mut state = self.state.write();
            self.redefine(&mut state, Definitions::of(changed.slot.keyspace(DatabaseId::INDEXES)));
            state
        });
        let (schemas, mut read) = (self.schemas.load(), Vec::new());
        let [is_replaced, were_shown] =
            [changes.iter().any(|change| change.is_replaced), changes.iter().any(|change| change.were_shown)];
        let keys = changes.iter().filter(|_| !is_replaced).flat_map(|changed| {
            changed.keys.iter().map(|(order, key)| (*order, &**key, changed.slot.keyspace(DatabaseId::ZERO)))
        });
        let mut keys = smallvec::SmallVec::<[_; 2]>::from_iter(keys);
        let mut seen = foldhash::HashSet::default();
        if keys.len() > 1 {
            // Sort the keys, because documents are numbered in the order in which their keys are added.
            keys.sort_unstable_by_key(|(order, ..)| *order);
            keys.retain(|(_, key, _)| seen.insert(*key));
        }
        for (_, key, keyspace) in keys {
            for schema in schemas.iter().filter(|schema| schema.covers(key)) {
                // Expired keys stay in the index until they are deleted, so that the content of an index does
                // not depend on a clock.
                let document = |value| Document::read(schema, key, value, keyspace.expiry_ms(key));
                read.push((schema, key, keyspace.peek(key, 0).and_then(document)));
            }
        }
        if redefined.is_none() && read.is_empty() && !is_replaced && !were_shown {
            return !schemas.is_empty();
        }
        let mut state = redefined.unwrap_or_else(|| self.state.write());
        let State { entries, generations, has_uncommitted, .. } = &mut *state;
        for (schema, key, read) in read {
            let entry = entries.get_mut(&schema.name).filter(|entry| Arc::ptr_eq(&entry.schema, schema));
            if let Some(entry) = entry.filter(|entry| !matches!(entry.stage, Stage::TooLarge(_))) {
                // An invalid value is counted as a failure only once, when the builder reaches its key.
                let is_unread =
                    matches!(entry.stage, Stage::Building(next, _) if next < SlotId::from_key(key));
                let read = read.filter(|read| read.is_ok() || !is_unread);
                self.counting(entry, |entry| entry.put(key, read));
                entry.lsn = entry.lsn.max(lsn.unwrap_or_default());
                if entry.index.is_exhausted() {
                    self.counting(entry, |entry| entry.begin_anew(Stage::FIRST, generations));
                }
            }
        }
        for entry in entries.values_mut().filter(|_| is_replaced || were_shown) {
            match is_replaced {
                true => self.counting(entry, |entry| entry.begin_anew(Stage::FIRST, generations)),
                // The build has not begun, so the LSN need not be recorded here. The builder will get it from
                // the slots.
                false if entry.stage == Stage::FIRST => {}
                false => entry.lsn = entry.lsn.max(lsn.unwrap_or_default()),
            }
        }
        if lsn.is_none() || were_shown {
            *has_uncommitted = lsn.is_none();
        }
        !state.entries.is_empty()
    }

    fn memory_bytes(&self) -> u64 {
        self.index_bytes.load(Relaxed) + self.cursor_bytes.load(Relaxed)
    }
}
