//! All indexes of a node, and the stage that each one is in. [`crate::publish`] makes the indexes follow the
//! changes of the slots, and [`crate::build`] fills them after FT.CREATE, a start or a full copy.
//!
//! One lock guards all indexes, so a transaction changes them atomically. This lock is taken while slots are
//! locked, so a thread that holds it must never wait for a slot.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use arc_swap::ArcSwap;
use holdfast_commands::context::CommandResult;
use holdfast_ids::{Lsn, SLOT_COUNT, SlotId};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::platform::locks::{Mutex, RwLock};
use holdfast_storage::types::deferred_free::free_later;

use crate::catalog::Catalog;
use crate::cursors::{Cursor, Cursors};
use crate::definitions::{Definitions, FIRST_SLOT, Part};
use crate::document::Document;
use crate::index::{Index, Relisting};
use crate::options::shown;
use crate::schema::Schema;
use crate::sources::Failure;

/// A write or the builder puts the documents that it has read into the indexes once they take this many
/// bytes.
pub(crate) const PENDING_BYTES_MAX: usize = 8 << 20;
/// However short memory is, the postings of one key may take this many bytes in all indexes together.
/// Postings up to this size are also changed in one step.
pub(crate) const ALWAYS_LISTED_BYTES: usize = 1 << 20;

/// The indexes of a node.
pub struct Indexes {
    /// Whether search is enabled. If it is not, index definitions can only be removed.
    pub(crate) is_on: bool,
    pub(crate) state: RwLock<State>,
    /// The same catalog as in `state`. A write uses it to read its documents before it takes the lock of
    /// `state`.
    pub(crate) catalog: ArcSwap<Catalog>,
    pub(crate) cursors: Mutex<Cursors>,
    /// See [`Self::set_room`].
    room_bytes: AtomicU64,
    index_bytes: AtomicU64,
    /// The memory that the running calls of [`Self::finish_put`] may still add to `index_bytes`, at most.
    reserved_bytes: AtomicU64,
    cursor_bytes: AtomicU64,
    schema_bytes: AtomicU64,
}

#[derive(Default)]
pub(crate) struct State {
    pub definitions: Definitions,
    pub entries: BTreeMap<String, Entry>,
    /// The schemas of `entries`.
    pub catalog: Arc<Catalog>,
    pub passes: Passes,
    /// A transaction or script has put its changes into the indexes, and may still be rolled back.
    pub has_uncommitted: bool,
    /// The memory limit that applied to the first provisional changes of the running transaction or script.
    /// It also applies to the later changes, or else each search in a script would raise the limit.
    pub provisional_bytes_max: Option<u64>,
    /// The [version](Passes::version) before the first provisional changes of the running transaction or
    /// script. An index with a higher [generation](Entry::generation) was added or cleared by those changes.
    pub version_before_provisional: Option<u64>,
}

/// One index, and the state of its build.
pub(crate) struct Entry {
    pub schema: Arc<Schema>,
    /// The memory of `schema`. It is remembered, because it is added up whenever any definition changes.
    schema_bytes: u64,
    pub index: Index,
    pub stage: Stage,
    /// A number that changes whenever the index is cleared to be rebuilt. Searches must check it, because
    /// clearing the index does not mark its old documents as replaced.
    pub generation: u64,
    /// The LSN at the end of the newest change that the index contains.
    pub lsn: Lsn,
    /// The number of writes that were not indexed. `last_failure` has the key and the reason of the last one.
    pub failures: u64,
    pub last_failure: Option<(String, String)>,
    /// A key has failed with [`Failure::CrowdedOut`], and may fit once another index is removed.
    has_crowded_out_keys: bool,
    pub large_postings: LargePostings,
}

/// Whether an index has postings that exceed [`ALWAYS_LISTED_BYTES`] for one key. Such postings only make
/// searches faster. A build cannot know how much memory its remaining keys need, so it adds these postings at
/// first. If memory then runs out, the build starts again without them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LargePostings {
    /// The index has had no large document.
    NotNeeded,
    /// They are added if there is enough memory.
    Allowed,
    /// They are left out until the build ends.
    LeftOut,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stage {
    /// The index follows all writes, and this pass adds the keys that existed before.
    Building(PassId),
    Built,
    /// The index is empty and ignores writes, because one transaction or script would have filled the memory
    /// through it, or would have taken too long, or because its [`LargePostings`] did not fit. The builder
    /// starts again at its next turn.
    Suspended,
    /// The index is empty and ignores writes, because its build has run out of memory.
    TooLarge(Shortage),
}

/// The state of the memory when the build of an index was stopped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Shortage {
    /// The memory of all indexes together.
    pub bytes: u64,
    /// The memory that they were allowed to take.
    pub room_bytes: u64,
    /// How many more writes to the index's keys justify another build. Deleting a small key gives little
    /// room, although the key may have needed a lot of memory in the index.
    pub writes_left: u64,
}

impl Shortage {
    /// Whether another build is worth its cost, now that the indexes may take `room_bytes`. A build that
    /// fails fills the memory for a while, so each attempt needs more room than the previous one had.
    pub fn may_be_over(self, room_bytes: u64) -> bool {
        let gained_bytes = room_bytes.saturating_sub(self.room_bytes);
        gained_bytes > if self.writes_left == 0 { 0 } else { self.bytes / 32 }
    }
}

impl Stage {
    pub fn follows_writes(self) -> bool {
        matches!(self, Self::Building(_) | Self::Built)
    }
}

/// Identifies a [`Pass`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct PassId(u64);

/// A place in the keys of all slots.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub slot: SlotId,
    /// The cursor of a scan within the slot.
    pub cursor: u64,
}

impl Position {
    pub const FIRST: Self = Self { slot: FIRST_SLOT, cursor: 0 };
}

/// One pass over all keys. It builds all indexes that were waiting when it began.
#[derive(Clone, Copy)]
pub(crate) struct Pass {
    /// Where reading continues.
    pub next: Position,
    /// The LSN at the end of the newest change in the slots that have been read.
    pub lsn: Lsn,
}

/// The passes that are under way.
#[derive(Default)]
pub(crate) struct Passes {
    pub by_id: BTreeMap<PassId, Pass>,
    /// A number that grows whenever an index is added, removed or cleared.
    pub version: u64,
}

impl Passes {
    fn next_version(&mut self) -> u64 {
        self.version += 1;
        self.version
    }

    /// The stage of an index whose build has not begun. All such indexes share one pass.
    fn first_stage(&mut self) -> Stage {
        let waiting = self.by_id.iter().find(|(_, pass)| pass.next == Position::FIRST).map(|(id, _)| *id);
        let id = waiting.unwrap_or_else(|| PassId(self.next_version()));
        self.by_id.insert(id, Pass { next: Position::FIRST, lsn: Lsn::ZERO });
        Stage::Building(id)
    }

    /// Where the build of an index in this stage continues, if the index is being built.
    pub fn position(&self, stage: Stage) -> Option<Position> {
        let Stage::Building(id) = stage else { return None };
        Some(self.by_id[&id].next)
    }
}

impl State {
    /// Whether this index waits for the builder, and already did so before the running transaction or script
    /// made its changes. The index is then also built if those changes are rolled back.
    pub fn awaits_builder(&self, name: &str) -> bool {
        self.entries.get(name).is_some_and(|entry| {
            matches!(entry.stage, Stage::Building(_) | Stage::Suspended)
                && self.version_before_provisional.is_none_or(|version| entry.generation <= version)
        })
    }

    /// Forgets the passes that no index needs any more.
    pub fn prune_passes(&mut self) {
        let entries = &self.entries;
        self.passes.by_id.retain(|id, _| entries.values().any(|entry| entry.stage == Stage::Building(*id)));
    }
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
pub(crate) type Read = Option<Result<Document, Failure>>;

/// About how many bytes of memory the result of reading a key takes while it waits to be put into its index.
pub(crate) fn pending_bytes(read: &Read) -> usize {
    size_of::<Read>() + read.iter().flatten().map(Document::memory_bytes).sum::<usize>()
}

/// A document that is in its index, and whose postings are not up to date yet.
pub(crate) struct UnfinishedPut {
    schema: Arc<Schema>,
    /// The [generation](Entry::generation) of the index.
    generation: u64,
    /// The number of indexes that cover the key.
    covering: usize,
    large_postings: LargePostings,
    relisting: Relisting,
}

impl UnfinishedPut {
    /// The memory of the documents that this keeps alive, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.relisting.document_bytes()
    }
}

impl Entry {
    fn new(schema: Schema, passes: &mut Passes) -> Self {
        Self {
            schema_bytes: schema.memory_bytes() as u64,
            schema: Arc::new(schema),
            index: Index::default(),
            stage: passes.first_stage(),
            generation: passes.next_version(),
            lsn: Lsn::ZERO,
            failures: 0,
            last_failure: None,
            has_crowded_out_keys: false,
            large_postings: LargePostings::NotNeeded,
        }
    }

    /// Why the index cannot be searched until an operator acts, and the remedy.
    fn problem(&self) -> Option<(String, &'static str)> {
        let Stage::TooLarge(Shortage { bytes, .. }) = self.stage else { return None };
        let what = format!(
            "the index '{}' does not fit into memory: building it stopped when all indexes together took \
             {bytes} bytes",
            shown(self.schema.name.as_bytes())
        );
        Some((what, "raise maxmemory, delete keys, or remove an index with FT.DROPINDEX"))
    }

    /// Checks that a search of this index would return complete results.
    pub fn check(&self) -> CommandResult {
        self.problem().map_or(Ok(()), |(what, remedy)| {
            Err(CommandError::err(format_args!("{what}. To search this index, {remedy}")))
        })
    }
}

impl Indexes {
    /// Creates an empty set of indexes. The definitions come from the slots: see
    /// [`Slots::set_indexer`](holdfast_storage::slots::Slots::set_indexer).
    pub fn new(is_on: bool) -> Self {
        let (state, catalog, cursors) = Default::default();
        Self {
            is_on,
            state,
            catalog,
            cursors,
            room_bytes: AtomicU64::new(u64::MAX),
            index_bytes: AtomicU64::new(0),
            reserved_bytes: AtomicU64::new(0),
            cursor_bytes: AtomicU64::new(0),
            schema_bytes: AtomicU64::new(0),
        }
    }

    /// Sets the memory in bytes that all indexes together may take. `u64::MAX` means no limit.
    pub fn set_room(&self, bytes: u64) {
        self.room_bytes.store(bytes, Relaxed);
    }

    pub(crate) fn room_bytes(&self) -> u64 {
        self.room_bytes.load(Relaxed)
    }

    /// Bytes of memory of all indexes, without their schemas and cursors.
    pub(crate) fn index_bytes(&self) -> u64 {
        self.index_bytes.load(Relaxed)
    }

    pub(crate) fn schema_bytes(&self) -> u64 {
        self.schema_bytes.load(Relaxed)
    }

    pub(crate) fn cursor_bytes(&self) -> u64 {
        self.cursor_bytes.load(Relaxed)
    }

    /// Puts the result of reading a key into an index. A key that cannot be indexed is removed from the
    /// index, and counted as a failure. `covering` is the number of indexes that cover the key.
    ///
    /// The postings of a large document are left for [`Self::finish_put`].
    #[must_use]
    pub(crate) fn put(
        &self,
        entry: &mut Entry,
        key: &[u8],
        read: Read,
        covering: usize,
    ) -> Option<UnfinishedPut> {
        debug_assert!(entry.stage.follows_writes(), "an index in stage {:?} stays empty", entry.stage);
        if let Some(Err(failure)) = &read {
            entry.failures += 1;
            entry.last_failure = Some((shown(key), failure.to_string()));
            entry.has_crowded_out_keys |= *failure == Failure::CrowdedOut;
        }
        let Entry { schema, index, generation, large_postings, .. } = entry;
        let relisting = self.change_index(index, |index| {
            index.begin_put(schema, key, read.and_then(Result::ok), ALWAYS_LISTED_BYTES / covering)
        })?;
        if *large_postings == LargePostings::NotNeeded {
            *large_postings = LargePostings::Allowed;
        }
        let (generation, large_postings) = (*generation, *large_postings);
        Some(UnfinishedPut { schema: schema.clone(), generation, covering, large_postings, relisting })
    }

    /// Updates the postings that [`Self::put`] has left. The key's slot must still be locked, so that no
    /// other version of the key is put meanwhile. `locked` is the state if this thread holds the lock of the
    /// indexes. Otherwise the lock is taken for each short step.
    pub(crate) fn finish_put(&self, put: UnfinishedPut, mut locked: Option<&mut State>) {
        let UnfinishedPut { schema, generation, covering, large_postings, relisting } = put;
        let added_bytes = relisting.added_bytes(&schema) as u64;
        let reservation = self.reserved_bytes.try_update(Relaxed, Relaxed, |reserved_bytes| {
            // All indexes of one key share a part of the remaining room, so that enough is left for other
            // keys.
            let left_bytes = self.room_bytes().saturating_sub(self.index_bytes() + reserved_bytes);
            let shared_bytes = if large_postings == LargePostings::LeftOut { 0 } else { left_bytes / 4 };
            let allowed_bytes = shared_bytes.max(ALWAYS_LISTED_BYTES as u64) / covering as u64;
            (added_bytes <= allowed_bytes).then_some(reserved_bytes + added_bytes)
        });
        let relisting = if reservation.is_ok() { relisting } else { relisting.without_new_postings() };
        relisting.run(&schema, |change| {
            let mut lock = None;
            let state = match &mut locked {
                Some(state) => &mut **state,
                None => &mut **lock.insert(self.state.write()),
            };
            let entry = state.entries.get_mut(&schema.name);
            if let Some(entry) = entry.filter(|entry| entry.generation == generation) {
                self.change_index(&mut entry.index, change);
            }
        });
        if reservation.is_ok() {
            self.reserved_bytes.fetch_sub(added_bytes, Relaxed);
        }
    }

    /// Changes an index, and accounts for the memory that it gains or loses.
    fn change_index<R>(&self, index: &mut Index, change: impl FnOnce(&mut Index) -> R) -> R {
        let before = index.memory_bytes() as u64;
        let result = change(index);
        self.index_bytes.fetch_add((index.memory_bytes() as u64).wrapping_sub(before), Relaxed);
        result
    }

    /// Empties an index, and puts it into this stage.
    pub(crate) fn clear(&self, entry: &mut Entry, stage: Stage, passes: &mut Passes) {
        let bytes = entry.index.memory_bytes();
        free_later(std::mem::take(&mut entry.index), bytes);
        self.index_bytes.fetch_sub(bytes as u64, Relaxed);
        // Reset the LSN, because the log may have been truncated below the old one. The rebuild reads all
        // slots again, and finds the right LSN there.
        entry.lsn = Lsn::ZERO;
        entry.stage = stage;
        entry.generation = passes.next_version();
        entry.failures = 0;
        entry.last_failure = None;
        entry.has_crowded_out_keys = false;
    }

    /// Empties an index, so that it is built again.
    pub(crate) fn rebuild(&self, entry: &mut Entry, passes: &mut Passes) {
        self.clear(entry, passes.first_stage(), passes);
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
    pub fn statuses(&self) -> Vec<IndexStatus> {
        let state = self.state.read();
        let status = |entry: &Entry| IndexStatus {
            documents: entry.index.statistics().documents,
            percent_built: match state.passes.position(entry.stage) {
                Some(next) => next.slot.index() * 100 / usize::from(SLOT_COUNT),
                None if entry.stage == Stage::Built => 100,
                None => 0,
            },
            problem: entry.problem(),
        };
        state.entries.values().map(status).collect()
    }

    /// Switches to new index definitions.
    pub(crate) fn redefine(&self, state: &mut State, definitions: Definitions) {
        let before = std::mem::replace(&mut state.definitions, definitions);
        let State { definitions, entries, passes, .. } = state;
        let mut removed = std::mem::take(entries);
        let mut schemas = Vec::new();
        // Which keys fit into an index depends on the older indexes. So an index keeps its contents only if
        // its definition is unchanged, and no other index has moved in front of it.
        let mut later = before.entries(Part::Indexes);
        for (name, words) in definitions.entries(Part::Indexes).filter(|_| self.is_on) {
            let stays = later.find(|(own, _)| *own == name).is_some_and(|(_, old)| old.is_same(words));
            let entry = match stays.then(|| removed.remove(&*name)).flatten() {
                Some(entry) => entry,
                None => match definitions.schema(&name).expect("the name was listed") {
                    Ok(schema) => Entry::new(schema, passes),
                    Err(error) => {
                        tracing::error!(%name, %error, "the definition of an index cannot be read");
                        continue;
                    }
                },
            };
            schemas.push(entry.schema.clone());
            entries.insert(name.into(), entry);
        }
        drop(later);
        for entry in removed.values_mut() {
            self.cursors.lock().end_those_of(&entry.schema);
            self.clear(entry, Stage::Suspended, passes);
        }
        // What did not fit beside a removed index may fit now.
        for entry in entries.values_mut().filter(|_| !removed.is_empty()) {
            let may_gain_keys =
                entry.has_crowded_out_keys && removed.values().any(|old| old.schema.overlaps(&entry.schema));
            if may_gain_keys || matches!(entry.stage, Stage::TooLarge(_)) {
                self.rebuild(entry, passes);
            }
        }
        self.schema_bytes.store(entries.values().map(|entry| entry.schema_bytes).sum(), Relaxed);
        passes.next_version();
        state.prune_passes();
        state.catalog = Arc::new(Catalog::new(schemas));
        self.catalog.store(state.catalog.clone());
    }
}
