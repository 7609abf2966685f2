//! Finds the keys that an accident (an unwanted flush or deletion) has removed. Each shard's log is replayed
//! up to the accident. The accident's own records are replayed one mutation at a time, so every key has the
//! value that it had when it was removed.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use anyhow::{Context as _, Result, ensure};
use holdfast_archive::ArchiveError;
use holdfast_archive::catalog::Catalog;
use holdfast_archive::names::TimelineId;
use holdfast_archive::plan::{Cut, PointInTime, cut_at, plan};
use holdfast_archive::records::Records;
use holdfast_archive::restore::{rounds, shard_at};
use holdfast_archive::timeline::{CLOCKS_DIFFER_MS_MAX, Chunk, Timeline};
use holdfast_commands::partitioned_set::{Directory, SetId};
use holdfast_ids::{DatabaseId, Lsn, SlotId};
use holdfast_storage::log::RecordView;
use holdfast_storage::mutation::{DeleteReason, Mutation};
use holdfast_storage::slots::writers::{ChangeReader, Changes, NOTE_LASTS_MS, WriterNumber};
use holdfast_storage::types::{Value, ValueRef, digest, value_format};

use super::reading::{EachKey, Extras, Key, Reading, Source, Wanted};
use crate::accident::{Kind, Place, writer_word};

/// The position of a record.
#[derive(Clone, Copy)]
struct Point {
    timeline: TimelineId,
    lsn: Lsn,
    at_ms: u64,
}

impl Point {
    fn of(timeline: TimelineId, record: &RecordView<'_>) -> Self {
        Self { timeline, lsn: record.lsn, at_ms: record.header.wall_clock_ms }
    }

    /// Orders by LSN within a timeline, and by time across timelines. Two timelines of one shard may hold the
    /// same record, which must not count as later than itself.
    fn is_after(self, other: Self) -> bool {
        if self.timeline == other.timeline {
            self.lsn > other.lsn
        } else if self.timeline.shard == other.timeline.shard {
            (self.at_ms, self.lsn) > (other.at_ms, other.lsn)
        } else {
            self.at_ms >= other.at_ms
        }
    }
}

/// A key as it was when it was removed.
struct Removed {
    value: Value,
    expiry_ms: Option<u64>,
    point: Point,
    /// Whether a client has changed the key since it was removed.
    is_written_since: bool,
}

type BySlot = BTreeMap<SlotId, BTreeMap<(DatabaseId, Vec<u8>), Removed>>;
type Visit<'v> = &'v mut dyn FnMut(&RecordView<'_>, &Changes<'_>) -> Result<()>;
/// A predicate that says whether a mutation is one of the removals that the operator wants to undo.
type IsMeant<'m> = &'m dyn Fn(&RecordView<'_>, &Changes<'_>, DatabaseId, &Mutation<'_>) -> bool;

/// A range of one shard's records, and how to restore the state before them.
struct Replay<'c> {
    timeline: &'c Timeline,
    lsns: Range<Lsn>,
    cut: Cut,
    /// The slots from which these records remove wanted data.
    slots: BTreeSet<SlotId>,
}

/// The data that an accident has removed.
pub(super) struct Accident<'c> {
    catalog: &'c Catalog,
    kind: Kind,
    writer: Option<String>,
    wanted: Wanted,
    memory_bytes: u64,
    replays: Vec<Replay<'c>>,
    databases: BTreeSet<u8>,
    /// Where the key of each partitioned sorted set was removed.
    sets: RefCell<BTreeMap<SetId, Point>>,
}

fn visit_all(catalog: &Catalog, timeline: TimelineId, chunks: &[Chunk], visit: Visit<'_>) -> Result<()> {
    let mut records = Records::new(&catalog.objects, timeline, chunks);
    let mut reader = ChangeReader::default();
    while let Some(record) = records.take()? {
        visit(&record, &reader.read(&record)?)?;
    }
    Ok(())
}

impl<'c> Replay<'c> {
    fn new(catalog: &Catalog, timeline: &'c Timeline, lsns: Range<Lsn>) -> Result<Self> {
        let cut = cut_at(catalog, timeline, lsns.start, u64::MAX)?;
        Ok(Self { timeline, lsns, cut, slots: BTreeSet::new() })
    }

    /// Visits the records in `lsns`. Reading begins earlier in the log, to pick up the entries that identify
    /// the clients that wrote these records.
    fn visit(&self, catalog: &Catalog, visit: Visit<'_>) -> Result<()> {
        let all = &self.timeline.chunks;
        let Range { start, end } = self.lsns.clone();
        let before = &all[..all.partition_point(|chunk| chunk.end <= start)];
        let at_ms = before.last().map_or(0, |chunk| chunk.name.newest_ms);
        let noted = before.iter().rev().take_while(|chunk| chunk.name.newest_ms + NOTE_LASTS_MS >= at_ms);
        let mut chunks: Vec<Chunk> = noted.copied().collect();
        chunks.reverse();
        let first = all.get(before.len()).map_or(start, |chunk| chunk.first.min(start));
        chunks.extend(self.timeline.between(first, end)?);
        visit_all(catalog, self.timeline.id, &chunks, &mut |record, changes| {
            if record.lsn < start { Ok(()) } else { visit(record, changes) }
        })
    }

    /// Adds the keys removed from these slots to `found`. If a key is removed twice, the later value wins.
    fn replay(
        &self,
        catalog: &Catalog,
        round: &[SlotId],
        is_meant: IsMeant<'_>,
        found: &mut BySlot,
    ) -> Result<()> {
        let slots: Vec<SlotId> = round.iter().copied().filter(|slot| self.slots.contains(slot)).collect();
        if slots.is_empty() {
            return Ok(());
        }
        let mut data = shard_at(&catalog.objects, &self.cut, &slots)?;
        self.visit(catalog, &mut |record, changes| {
            let slot = record.header.slot;
            let point = Point::of(self.timeline.id, record);
            let Ok(place) = slots.binary_search(&slot) else { return Ok(()) };
            for (database, mutation) in &changes.mutations {
                let mut keep = |name: &[u8], value: ValueRef<'_>, expiry_ms| {
                    let all = found.entry(slot).or_default();
                    let name = (*database, name.to_vec());
                    if all.get(&name).is_none_or(|known| !known.point.is_after(point)) {
                        let value = value_format::copy(value);
                        all.insert(name, Removed { value, expiry_ms, point, is_written_since: false });
                    }
                };
                let keys = data[place].keyspace(*database);
                match mutation.key() {
                    _ if !is_meant(record, changes, *database, mutation) => {}
                    Some(name) => {
                        keys.peek(name, 0)
                            .into_iter()
                            .for_each(|value| keep(name, value, keys.expiry_ms(name)));
                    }
                    None => keys.for_each(keep),
                }
                data[place].replay_mutation(*database, mutation)?;
            }
            Ok(())
        })
    }
}

impl Removed {
    fn has_value(&self, encoded: &[u8]) -> bool {
        let old = digest::of_value(self.value.as_ref());
        value_format::decode(encoded).is_ok_and(|value| digest::of_value(value.as_ref()) == old)
    }

    fn as_key<'k>(&'k self, slot: SlotId, (database, name): &'k (DatabaseId, Vec<u8>)) -> Key<'k> {
        Key {
            slot,
            database: *database,
            name,
            value: self.value.as_ref(),
            expiry_ms: self.expiry_ms,
            is_written_since: self.is_written_since,
            is_partial: false,
        }
    }
}

impl<'c> Accident<'c> {
    /// Finds the log records that removed the data. `writer` identifies a client as [`writer_word`] formats
    /// it; `None` matches all clients.
    pub(super) fn find(
        catalog: &'c Catalog,
        (kind, places, writer): (Kind, &[Place], Option<String>),
        wanted: Wanted,
        memory_bytes: u64,
    ) -> Result<Self> {
        let (replays, databases, sets) = Default::default();
        let mut accident = Self { catalog, kind, writer, wanted, memory_bytes, replays, databases, sets };
        for place in places {
            let timeline = catalog.timelines.iter().find(|timeline| place.is_in(timeline.id));
            let timeline = timeline
                .with_context(|| format!("the archive has no log that contains the range {place}"))?;
            let mut replay = Replay::new(catalog, timeline, place.lsns.clone())
                .with_context(|| format!("the archive does not have the keys as they were before {place}"))?;
            let mut slots = BTreeSet::new();
            let mut databases = BTreeSet::new();
            replay.visit(catalog, &mut |record, changes| {
                for (database, mutation) in &changes.mutations {
                    if accident.is_meant(record, changes, *database, mutation) {
                        slots.insert(record.header.slot);
                        databases.extend(database.is_selectable().then_some(database.0));
                    }
                }
                Ok(())
            })?;
            ensure!(
                !slots.is_empty(),
                "there is no such deletion at {place}: copy the line that `holdfast wal diff` prints"
            );
            replay.slots = slots;
            accident.replays.push(replay);
            accident.databases.extend(databases);
        }
        Ok(accident)
    }

    fn is_meant(
        &self,
        record: &RecordView<'_>,
        changes: &Changes<'_>,
        database: DatabaseId,
        mutation: &Mutation<'_>,
    ) -> bool {
        Kind::of(database, mutation) == Some(self.kind)
            && !WriterNumber::of(&record.header).is_migration()
            && self.writer.as_ref().is_none_or(|word| *word == writer_word(changes.writer.as_deref()))
    }

    /// The slots of these replays, in rounds that fit into memory.
    fn rounds(&self, replays: &[Replay<'_>]) -> Vec<Vec<SlotId>> {
        let cuts: Vec<Cut> = replays.iter().map(|replay| replay.cut.clone()).collect();
        let slots: BTreeSet<SlotId> = replays.iter().flat_map(|replay| &replay.slots).copied().collect();
        rounds(&cuts, &Vec::from_iter(slots), self.memory_bytes)
    }

    /// Visits the records that clients wrote, in all shards, if they may be later than one of these log
    /// positions.
    fn visit_later(
        &self,
        points: &[Point],
        visit: &mut dyn FnMut(Point, &RecordView<'_>, &Changes<'_>),
    ) -> Result<()> {
        let Some(first_ms) = points.iter().map(|point| point.at_ms).min() else { return Ok(()) };
        for timeline in &self.catalog.timelines {
            let own =
                points.iter().filter(|point| point.timeline == timeline.id).map(|point| point.lsn).min();
            // Skip backups, which repeat a part of the history, and branches that were not chosen.
            if own.is_none() && self.catalog.of_shard(timeline.id.shard).all(|other| other.id != timeline.id)
            {
                continue;
            }
            let is_earlier = |chunk: &&Chunk| {
                own.is_none_or(|lsn| chunk.end <= lsn)
                    && chunk.name.newest_ms + CLOCKS_DIFFER_MS_MAX < first_ms
            };
            let Some(first) = timeline.chunks.iter().find(|chunk| !is_earlier(chunk)) else { continue };
            let chunks = timeline.between(first.first, timeline.end())?;
            visit_all(self.catalog, timeline.id, &chunks, &mut |record, changes| {
                if !WriterNumber::of(&record.header).is_migration() {
                    visit(Point::of(timeline.id, record), record, changes);
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Marks the keys that were written again after their removal, because their old values are outdated. A
    /// RESTORE of the old value does not count as a write, so that an undo can be repeated after an eviction
    /// or another flush.
    fn note_later_writes(&self, found: &mut BySlot) -> Result<()> {
        let points: Vec<Point> = found.values().flat_map(BTreeMap::values).map(|key| key.point).collect();
        let read = self.visit_later(&points, &mut |point, record, changes| {
            let Some(keys) = found.get_mut(&record.header.slot) else { return };
            for (database, mutation) in &changes.mutations {
                let own = match mutation {
                    // Skip the pieces of an unfinished transfer. They are not a client's write, because only
                    // holdfast's tools send values in pieces.
                    _ if *database == DatabaseId::UNFINISHED => continue,
                    // Not only RESTORE is logged as this mutation, but also RENAME from another slot and
                    // commands that store a result.
                    Mutation::Restore { key, value, .. }
                        if keys.get(&(*database, key.to_vec())).is_some_and(|old| old.has_value(value)) =>
                    {
                        continue;
                    }
                    Mutation::RestoreMore { .. } | Mutation::Delete { reason: DeleteReason::Evicted, .. } => {
                        continue;
                    }
                    Mutation::Copy { .. } => None,
                    _ => mutation.key().map(|key| (*database, key)),
                };
                for (database, name) in own.into_iter().chain(mutation.destination(*database)) {
                    if let Some(key) = keys.get_mut(&(database, name.to_vec())) {
                        key.is_written_since |= point.is_after(key.point);
                    }
                }
            }
        });
        read.map_err(|error| match error.downcast_ref() {
            Some(ArchiveError::Damaged { .. }) => error.context(
                "cannot find out which keys were deleted again since, because the archive is damaged; use \
                 `holdfast restore --until`, which does not need this information",
            ),
            _ => error,
        })
    }

    /// When a partitioned sorted set is removed, each shard later closes (deletes) its parts of the set. This
    /// finds the record that closed each part, and returns the record's position, end and slot. `parts` maps
    /// a part's open key to the position at which its set was removed. Parts that are still open are not in
    /// the result.
    fn closings(&self, parts: &BTreeMap<Vec<u8>, Point>) -> Result<BTreeMap<Vec<u8>, (Point, Lsn, SlotId)>> {
        let mut found: BTreeMap<Vec<u8>, (Point, Lsn, SlotId)> = BTreeMap::new();
        self.visit_later(&Vec::from_iter(parts.values().copied()), &mut |point, record, changes| {
            for (_, mutation) in
                changes.mutations.iter().filter(|(database, _)| *database == DatabaseId::PARTS)
            {
                let Some((name, &ended)) = mutation.key().and_then(|name| parts.get_key_value(name)) else {
                    continue;
                };
                // The record that closed a part counts even if its time is before the set's removal, because
                // the shards' clocks differ. But the record is ignored if the part was reopened before that
                // removal, because an earlier undo had then restored the set.
                let is_settled =
                    |known: Point| known.is_after(ended) && !(point.is_after(ended) && known.is_after(point));
                match mutation {
                    _ if found.get(name).is_some_and(|(known, ..)| is_settled(*known)) => {}
                    Mutation::Delete { .. } => {
                        found.insert(name.clone(), (point, record.end(), record.header.slot));
                    }
                    _ if !point.is_after(ended) => {
                        found.remove(name);
                    }
                    _ => {}
                }
            }
        })?;
        Ok(found)
    }
}

impl Source for Accident<'_> {
    fn for_each_key(&self, each: EachKey<'_>) -> Result<Extras> {
        let is_meant: IsMeant<'_> =
            &|record, changes, database, mutation| self.is_meant(record, changes, database, mutation);
        let mut extras = Extras::default();
        for round in self.rounds(&self.replays) {
            let mut found = BySlot::new();
            for replay in &self.replays {
                replay.replay(self.catalog, &round, is_meant, &mut found)?;
                found.values_mut().for_each(|keys| keys.retain(|(_, name), _| self.wanted.has(name)));
                // Each shard has its own function libraries.
                for (slot, libraries) in found.extract_if(.., |_, _| self.kind == Kind::Functions) {
                    for ((_, name), library) in libraries {
                        let ValueRef::String(text) = library.value.as_ref() else { continue };
                        extras.shards.entry(name.clone()).or_default().insert(replay.timeline.id.shard);
                        extras.libraries.insert(name, (slot, text.bytes(&mut itoa::Buffer::new()).to_vec()));
                    }
                }
            }
            self.note_later_writes(&mut found)?;
            for (slot, keys) in found {
                for (name, key) in &keys {
                    if let Some(set) =
                        Directory::from_value(Some(key.value.as_ref())).filter(|set| !set.is_alias)
                    {
                        self.sets.borrow_mut().insert(set.id, key.point);
                    }
                    each(key.as_key(slot, name))?;
                }
            }
        }
        Ok(extras)
    }

    /// The parts of a set are deleted a little later than its key, each by its own shard.
    fn read_parts(&self, parts: &[(Directory, usize)], each: EachKey<'_>) -> Result<()> {
        let ends = self.sets.borrow();
        let closings =
            self.closings(&parts.iter().map(|(set, part)| (set.open_key(*part), ends[&set.id])).collect())?;
        for timeline in &self.catalog.timelines {
            let own = closings.values().filter(|(point, ..)| point.timeline == timeline.id);
            let lsns: BTreeSet<Lsn> = own.clone().map(|(point, ..)| point.lsn).collect();
            let Some((&from, end)) = lsns.first().zip(own.clone().map(|(_, end, _)| *end).max()) else {
                continue;
            };
            let slots = own.map(|(.., slot)| *slot).collect();
            let replay = Replay { slots, ..Replay::new(self.catalog, timeline, from..end)? };
            let is_meant: IsMeant<'_> = &|record, _, database, mutation| {
                lsns.contains(&record.lsn)
                    && database == DatabaseId::PARTS
                    && matches!(mutation, Mutation::Delete { .. })
            };
            for round in self.rounds(std::slice::from_ref(&replay)) {
                let mut found = BySlot::new();
                replay.replay(self.catalog, &round, is_meant, &mut found)?;
                for (slot, keys) in found {
                    keys.iter().try_for_each(|(name, key)| each(key.as_key(slot, name)))?;
                }
            }
        }
        let mut open = parts.to_vec();
        open.retain(|(set, part)| !closings.contains_key(&set.open_key(*part)));
        if open.is_empty() {
            return Ok(());
        }
        let newest = Reading {
            is_partial_copy: Default::default(),
            objects: self.catalog.objects.clone(),
            cuts: plan(self.catalog, &PointInTime::Newest)?,
            wanted: Wanted::All,
            databases: Vec::new(),
            database_count: None,
            memory_bytes: self.memory_bytes,
        };
        newest.read_parts(&open, each)
    }

    fn databases_from(&self, first: u8) -> Result<BTreeSet<u8>> {
        Ok(self.databases.range(first..).copied().collect())
    }

    fn is_all(&self) -> bool {
        matches!(self.wanted, Wanted::All)
    }
}
