//! Fills indexes with the keys that already exist, slot by slot.
//!
//! All indexes that wait at the same time share one [`Pass`], so a start reads each key once however many
//! indexes there are. Several threads may work on a pass: each reads ahead on its own [`Walk`], and its
//! results count only if no other thread has advanced the pass meanwhile.

use std::sync::Arc;

use holdfast_ids::{DatabaseId, Lsn, SlotId};
use holdfast_storage::keyspace::KeyRef;
use holdfast_storage::slots::{LockedSlots, Slot};
use holdfast_storage::types::prefetch::prefetch_all;
use holdfast_storage::types::{Type, ValueRef};

use crate::catalog::Catalog;
use crate::document::{Document, StoredKey};
use crate::indexes::{
    Entry, Indexes, LargePostings, PENDING_BYTES_MAX, Pass, PassId, Position, Read, Shortage, Stage, State,
    pending_bytes,
};
use crate::sources::Allowance;

/// The approximate number of keys that the index builder reads each time it locks a slot.
const KEYS_PER_VISIT: usize = if cfg!(test) { 2 } else { 64 };
/// The builder counts its work in visits of empty slots. Reading a small key takes as long as this many.
const VISITS_PER_KEY: usize = 8;
/// Making this many bytes of documents counts as one visit. So does each word of a text.
const BYTES_PER_VISIT: usize = 1024;
/// The builder prefetches this much of a JSON document. The processor prefetches the rest while it is read.
const PREFETCHED_BYTES: usize = 256;

/// One thread's work on a pass.
struct Walk {
    id: PassId,
    /// The [version](crate::indexes::Passes::version) at which `catalog` and `is_member` were taken.
    version: u64,
    catalog: Arc<Catalog>,
    /// For each rank in the catalog, whether the pass builds that index.
    is_member: Vec<bool>,
    /// The position that the pass has reached.
    from: Position,
    /// The position that this walk has reached. `None` means that it has read all slots.
    next: Option<Position>,
    /// The LSN at the end of the newest change in the slots that have been read so far.
    lsn: Lsn,
    /// One of the slots read so far has uncommitted changes of the command that runs this walk.
    is_uncommitted: bool,
    /// What was read from the slot that is locked now, and is not in the indexes yet.
    found: Vec<Found>,
    found_bytes: usize,
}

struct Found {
    rank: usize,
    key: Arc<[u8]>,
    read: Read,
    /// The number of indexes that cover the key.
    covering: usize,
}

/// The walk must end, because another thread has advanced its pass, or because the indexes have changed.
struct Outdated;

impl Walk {
    /// Reads a key for the indexes of the pass. Returns the work that this took, in visits.
    fn read(&mut self, found: KeyRef<'_>) -> usize {
        let ranks = self.catalog.covering(found.key());
        let Some(last) = ranks.iter().rposition(|rank| self.is_member[*rank]) else { return VISITS_PER_KEY };
        // No index has values of other types, so they need not be read from a cold file.
        if !matches!(found.value_type(), Type::Hash | Type::Json) {
            return VISITS_PER_KEY;
        }
        let value = found.read();
        let stored = StoredKey { key: found.key(), value: value.get(), expiry_ms: found.expiry_ms() };
        let mut allowance = Allowance::new(stored.key, stored.value);
        let key = Arc::<[u8]>::from(stored.key);
        let (bytes_before, mut words) = (self.found_bytes, 0);
        for &rank in &ranks[..=last] {
            // An older index uses its part of the allowance even if this pass does not build it.
            let schema = &self.catalog.schemas[rank];
            let Some(sources) = allowance.draw(schema).filter(|_| self.is_member[rank]) else { continue };
            let read = Some(sources.and_then(|it| Document::of_sources(schema, stored, &it, |_| None)));
            self.found_bytes += pending_bytes(&read);
            words += read.iter().flatten().map(|document| document.words).sum::<usize>();
            self.found.push(Found { rank, key: key.clone(), read, covering: ranks.len() });
        }
        (last + 1) * VISITS_PER_KEY + (self.found_bytes - bytes_before) / BYTES_PER_VISIT + words
    }
}

impl Indexes {
    /// Whether an index is being built, or its build can begin.
    pub fn has_unbuilt(&self) -> bool {
        let is_unbuilt = |stage| matches!(stage, Stage::Building(_)) || self.may_resume(stage);
        !self.catalog.load().schemas.is_empty()
            && self.state.read().entries.values().any(|entry| is_unbuilt(entry.stage))
    }

    /// Whether the build of an index has stopped because the index does not fit into memory.
    pub fn has_too_large(&self) -> bool {
        !self.catalog.load().schemas.is_empty()
            && self.state.read().entries.values().any(|entry| matches!(entry.stage, Stage::TooLarge(_)))
    }

    /// The name of the index that this name or alias stands for now.
    pub fn resolve(&self, name: &str) -> String {
        self.state.read().definitions.resolve(name).into_owned()
    }

    /// Whether the index with this name waits for the builder.
    pub fn awaits_builder(&self, name: &str) -> bool {
        self.state.read().awaits_builder(name)
    }

    /// Whether an index that ignores writes should be built again.
    fn may_resume(&self, stage: Stage) -> bool {
        match stage {
            Stage::Building(_) | Stage::Built => false,
            Stage::Suspended => true,
            Stage::TooLarge(shortage) => shortage.may_be_over(self.room_bytes()),
        }
    }

    /// Continues the pass that builds the index with this name, or any pass if `name` is `None`, by reading
    /// about `keys_max` keys. Returns `false` if it had to stop because another command has locked a slot.
    /// Several threads may call this at the same time.
    pub fn build(&self, data: &mut LockedSlots<'_>, name: Option<&str>, keys_max: usize) -> bool {
        self.resume();
        let mut visits = 0;
        while visits / VISITS_PER_KEY < keys_max
            && let Some(mut walk) = self.begin_walk(name)
        {
            while let Some(position) = walk.next {
                walk.is_uncommitted |= data.has_changes() && data.holds(position.slot);
                let visited = data.visit_for_index(position.slot, |slot| {
                    self.read_slot(&mut walk, slot, position, &mut visits)?;
                    let continues = visits / VISITS_PER_KEY < keys_max && walk.next.is_some();
                    // Documents must be added while their slot is locked, or they could replace newer ones.
                    // Empty slots need not take the lock of the indexes.
                    if !continues || !walk.found.is_empty() {
                        self.add_found(&mut walk)?;
                    }
                    Ok(continues)
                });
                match visited {
                    Some(Ok(true)) => {}
                    Some(Ok(false) | Err(Outdated)) => break,
                    None => {
                        _ = self.add_found(&mut walk);
                        return false;
                    }
                }
            }
        }
        true
    }

    /// Lets the indexes that ignore writes follow them again, if they should be built again. That must happen
    /// before the first slot is read for them.
    fn resume(&self) {
        if self.state.read().entries.values().any(|entry| self.may_resume(entry.stage)) {
            let State { entries, passes, .. } = &mut *self.state.write();
            let resumed = entries.values_mut().filter(|entry| self.may_resume(entry.stage));
            resumed.for_each(|entry| self.rebuild(entry, passes));
        }
    }

    fn begin_walk(&self, name: Option<&str>) -> Option<Walk> {
        let State { entries, catalog, passes, .. } = &*self.state.read();
        // The most advanced pass goes first. All indexes that are created meanwhile share the next pass.
        let stage = match name {
            Some(name) => entries.get(name)?.stage,
            None => entries.values().map(|entry| entry.stage).max_by_key(|stage| passes.position(*stage))?,
        };
        let Stage::Building(id) = stage else { return None };
        let Pass { next, lsn } = passes.by_id[&id];
        Some(Walk {
            id,
            version: passes.version,
            catalog: catalog.clone(),
            is_member: catalog.schemas.iter().map(|schema| entries[&schema.name].stage == stage).collect(),
            from: next,
            next: Some(next),
            lsn,
            is_uncommitted: false,
            found: Vec::new(),
            found_bytes: 0,
        })
    }

    /// Reads some keys of a slot, and adds the work to `visits`.
    fn read_slot(
        &self,
        walk: &mut Walk,
        slot: &Slot,
        at: Position,
        visits: &mut usize,
    ) -> Result<(), Outdated> {
        *visits += 1;
        walk.lsn = walk.lsn.max(slot.newest_lsn());
        let mut outcome = Ok(());
        let keyspace = slot.keyspace(DatabaseId::ZERO);
        // The text of a document is two pointers away from its key. In this short loop, the cache misses of
        // all keys overlap.
        keyspace.scan(at.cursor, KEYS_PER_VISIT, |found| {
            if let Some(ValueRef::Json(json)) = found.warm_value()
                && let Some(text) = json.as_block()
            {
                prefetch_all(&text.as_bytes()[..text.len().min(PREFETCHED_BYTES)]);
            }
        });
        let cursor = keyspace.scan(at.cursor, KEYS_PER_VISIT, |found| {
            if outcome.is_ok() {
                *visits += walk.read(found);
                if walk.found_bytes > PENDING_BYTES_MAX {
                    outcome = self.add_found(walk);
                }
            }
        });
        walk.next = match cursor {
            0 => SlotId::new(at.slot.number() + 1).map(|slot| Position { slot, cursor }),
            _ => Some(Position { cursor, ..at }),
        };
        outcome
    }

    /// Advances the pass to the walk's position, and adds the documents of a slot that is still locked.
    fn add_found(&self, walk: &mut Walk) -> Result<(), Outdated> {
        let mut lock = self.state.write();
        let state = &mut *lock;
        let position = state.passes.by_id.get(&walk.id).map(|pass| pass.next);
        if state.passes.version != walk.version || position != Some(walk.from) {
            return Err(Outdated);
        }
        state.has_uncommitted |= walk.is_uncommitted;
        let is_growing = !walk.found.is_empty();
        walk.found_bytes = 0;
        let mut unfinished = Vec::new();
        for Found { rank, key, read, covering } in walk.found.drain(..) {
            let entry =
                state.entries.get_mut(&walk.catalog.schemas[rank].name).expect("no index was removed");
            debug_assert_eq!(entry.stage, Stage::Building(walk.id));
            unfinished.extend(self.put(entry, &key, read, covering));
        }
        while is_growing
            && self.index_bytes() > self.room_bytes()
            && (self.leave_out_large_postings(state, walk.id) || self.abandon_largest(state, walk.id))
        {
        }
        match walk.next {
            Some(next) => {
                state.passes.by_id.insert(walk.id, Pass { next, lsn: walk.lsn });
                walk.from = next;
            }
            None => {
                for entry in state.entries.values_mut().filter(|it| it.stage == Stage::Building(walk.id)) {
                    entry.stage = Stage::Built;
                    entry.large_postings = LargePostings::NotNeeded;
                    entry.lsn = entry.lsn.max(walk.lsn);
                }
                state.prune_passes();
            }
        }
        let outcome = if state.passes.version == walk.version { Ok(()) } else { Err(Outdated) };
        drop(lock);
        unfinished.into_iter().for_each(|put| self.finish_put(put, None));
        outcome
    }

    /// Makes room by building the indexes of a pass without [`LargePostings`]. Returns `false` if none of
    /// them has such postings. This applies to all indexes of the pass, because an index that kept its
    /// postings would take the memory that the others need when they are built again.
    fn leave_out_large_postings(&self, state: &mut State, id: PassId) -> bool {
        let is_member = |entry: &Entry| entry.stage == Stage::Building(id);
        if !state.entries.values().any(|it| is_member(it) && it.large_postings == LargePostings::Allowed) {
            return false;
        }
        for entry in state.entries.values_mut().filter(|entry| is_member(entry)) {
            if std::mem::replace(&mut entry.large_postings, LargePostings::LeftOut) == LargePostings::Allowed
            {
                self.clear(entry, Stage::Suspended, &mut state.passes);
            }
        }
        true
    }

    /// Stops building the largest index of a pass, so that as many indexes as possible fit into memory.
    /// Returns `false` if all indexes of the pass are empty.
    fn abandon_largest(&self, state: &mut State, id: PassId) -> bool {
        let members = state.entries.values_mut().filter(|entry| entry.stage == Stage::Building(id));
        let largest = members.max_by_key(|entry| entry.index.memory_bytes());
        let Some(entry) = largest.filter(|entry| entry.index.memory_bytes() > 0) else { return false };
        entry.large_postings = LargePostings::NotNeeded;
        let (name, bytes, room_bytes) = (&entry.schema.name, self.index_bytes(), self.room_bytes());
        tracing::error!(name, bytes, room_bytes, "an index does not fit into memory, and answers no search");
        let shortage = Shortage { bytes, room_bytes, writes_left: entry.index.statistics().documents / 4 };
        self.clear(entry, Stage::TooLarge(shortage), &mut state.passes);
        true
    }
}
