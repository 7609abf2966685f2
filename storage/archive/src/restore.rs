//! Rebuilds the slots as of a point in time. It loads each shard's slot snapshots and replays the shard's log
//! up to the cut (the position of that point in the log), with the same code that a restart uses. A slot that
//! migrated near the cut may then be in two shards, or in none. `Ownership` decides which copy is restored.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_ids::{DatabaseId, SLOT_COUNT, ShardId, SlotId, TokenBase};
use holdfast_storage::checkpoint::slot_snapshot_format::{
    ChunkHeader, SlotSnapshotDecoder, SlotSnapshotError,
};
use holdfast_storage::log::{RecordKind, RecordView};
use holdfast_storage::migration::changes_keys;
use holdfast_storage::mutation::{Fragment, Mutation, decode_body};
use holdfast_storage::platform::sabotage::{self, Switch};
use holdfast_storage::slots::writers::WriterNumber;
use holdfast_storage::slots::{ReplayError, Slot};
use holdfast_storage::standby::steps::Notes;
use holdfast_storage::types::ValueRef;
use holdfast_storage::{MOVING, MigrationNote, is_note};

use crate::catalog::Catalog;
use crate::contents::{Index, SlotSnapshotPart};
use crate::error::{ArchiveError, Result, damaged, if_valid, newer_or_damaged};
use crate::names::{Object, TimelineId};
use crate::objects::Objects;
use crate::plan::{Cut, cut_from};
use crate::platform::ReadAhead;
use crate::records::Records;
use crate::timeline::{CLOCKS_DIFFER_MS_MAX, Timeline};

/// Estimated bytes of memory per byte of uncompressed slot snapshot or log.
const MEMORY_PER_BYTE: u64 = 2;

/// Some slots as they were at a point in time.
#[derive(Default)]
pub struct Restored {
    /// The user data of each slot.
    pub slots: BTreeMap<SlotId, Slot>,
    /// The strings of the system database other than internal notes, for example function libraries. Maps
    /// each key to its slot and value.
    pub system: BTreeMap<Vec<u8>, (SlotId, Vec<u8>)>,
    /// The highest fencing token that the shards could issue next, in their newest epochs.
    pub next_token: i64,
    /// Slots that were migrating from a shard that the archive lacks at this point in time.
    pub on_their_way: Vec<SlotId>,
    /// The archived cluster was a standby that had not finished copying its source. That state is stored in
    /// slot 0, so it is detected only if slot 0 is restored.
    pub is_partial_copy: bool,
}

/// How strong a shard's claim to a slot is at the restored point in time. The highest claim wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Ownership {
    /// The slot was reassigned without a migration, and the shard still has its old keys.
    Leftover,
    /// The slot had just migrated away, and the shard offers the keys that it had at that time. These keys
    /// are current if the target shard's cut is before their arrival, because no client can have changed
    /// them.
    Left,
    /// The shard may still have owned the slot, but a shard that was serving the slot has a stronger claim.
    /// There are two cases. In the first, the slot was migrating to another shard. In the second, the slot
    /// has no keys, and the archive's index names this shard as the owner, but the log does not confirm that.
    Leaving,
    /// The shard was serving the slot.
    Serving,
}

/// One shard's copy of a slot during the replay, with what the log has shown about the slot's ownership.
#[derive(Default)]
struct Traced {
    data: Slot,
    /// The last time at which the shard is known to have owned the slot, unless the slot has migrated away
    /// since.
    owned_ms: Option<u64>,
    /// Whether the log proves that the shard owned the slot. Otherwise only the index says so.
    is_proven: bool,
    /// The slot's keys when it last migrated away, and the time of that migration.
    left: Option<(Box<Slot>, u64)>,
}

impl Traced {
    fn apply(&mut self, record: &RecordView<'_>, cut: &Cut) -> Result<(), ReplayError> {
        let writer = WriterNumber::of(&record.header);
        let at_ms = record.header.wall_clock_ms;
        if writer == WriterNumber::MOVED_AWAY {
            // If the slot snapshot is newer than this record, the snapshot has none of the keys that migrated
            // away.
            let has_keys = record.header.sequence > self.data.sequence()
                && !sabotage::is_on(Switch::MovedSlotNotRestored);
            // If the migration's target shard is excluded from the restore, it may have changed the keys
            // since. The claim is kept without its keys, so that no earlier owner's copy is used instead.
            let is_target_restored = cut.only_shards.as_ref().is_none_or(
                |shards| matches!(self.note(), Some(MigrationNote::Out(target)) if shards.contains(&target)),
            );
            let keys = has_keys.then(|| Box::new(self.data.take_keys()));
            self.left = keys.map(|keys| (if is_target_restored { keys } else { Box::default() }, at_ms));
            self.owned_ms = None;
            self.is_proven = false;
        } else if writer == WriterNumber::MOVED_HERE
            || !writer.is_migration() && (self.is_proven || changes_keys(record.body))
        {
            self.owned_ms = Some(at_ms);
            self.is_proven = true;
            self.left = None;
        }
        self.data.replay(record).map(drop)
    }

    fn note(&self) -> Option<MigrationNote> {
        MigrationNote::of(self.data.keyspace(DatabaseId::SYSTEM))
    }

    fn into_claim(mut self) -> Option<((Ownership, u64), Slot)> {
        let claim = match (self.note(), self.owned_ms) {
            (Some(MigrationNote::Out(_)), _) => Ownership::Leaving,
            (Some(MigrationNote::Whole(_)) | None, Some(_)) if self.is_proven || self.data.holds_keys() => {
                Ownership::Serving
            }
            (Some(MigrationNote::Whole(_)) | None, Some(_)) => Ownership::Leaving,
            (None, None) if self.data.holds_keys() => Ownership::Leftover,
            _ => return self.left.map(|(keys, at_ms)| ((Ownership::Left, at_ms), *keys)),
        };
        Some(((claim, self.owned_ms.unwrap_or_default()), self.data.take_keys()))
    }
}

/// Divides slots into rounds whose data take at most about this much memory. Each round reads the log again.
pub fn rounds(cuts: &[Cut], slots: &[SlotId], memory_bytes: u64) -> Vec<Vec<SlotId>> {
    let log_bytes: u64 = cuts.iter().map(log_bytes).sum();
    let mut rounds = vec![Vec::new()];
    let mut taken = 0;
    for &slot in slots {
        let snapshotted: u64 =
            cuts.iter().filter_map(|cut| cut.index.row(slot.number())).map(|row| row.raw_bytes).sum();
        let bytes = MEMORY_PER_BYTE * (snapshotted + log_bytes / u64::from(SLOT_COUNT));
        if taken > 0 && taken + bytes > memory_bytes {
            rounds.push(Vec::new());
            taken = 0;
        }
        taken += bytes;
        rounds.last_mut().expect("there is a first round").push(slot);
    }
    rounds
}

fn log_bytes(cut: &Cut) -> u64 {
    cut.log.iter().map(|chunk| chunk.end.since(chunk.first)).sum()
}

/// How many bytes [`restore`] will report for these slots.
pub fn bytes_to_read(cuts: &[Cut], slots: &[SlotId]) -> u64 {
    let snapshots = |cut: &Cut| {
        let parts = slots.iter().filter_map(|slot| cut.index.row(slot.number())).flat_map(|row| &row.parts);
        parts.map(|part| u64::from(part.bytes)).sum::<u64>()
    };
    cuts.iter().map(|cut| snapshots(cut) + log_bytes(cut)).sum()
}

/// Restores these slots, which must be ascending. `advance` gets the bytes that were read since its last
/// call.
///
/// # Errors
/// When an object is missing or damaged, or the storage does not answer.
pub fn restore(
    objects: &Arc<dyn Objects>,
    cuts: &[Cut],
    slots: &[SlotId],
    advance: &mut dyn FnMut(u64),
) -> Result<Restored> {
    let mut restored = Restored::default();
    let mut claims = BTreeMap::new();
    for cut in cuts {
        // The restored fencing tokens must exceed those of masters that the archive does not know. Any such
        // master began before now, so a base that is derived from the current time is high enough.
        let base = TokenBase::of(cut.newest_epoch).at(holdfast_storage::platform::clock::wall_clock_ms());
        for (slot, traced) in slots.iter().copied().zip(replay(objects, cut, slots, None, advance)?) {
            restored.next_token = restored.next_token.max(traced.data.next_token(base));
            traced.data.keyspace(DatabaseId::SYSTEM).for_each(|key, value, _| {
                if let ValueRef::String(text) = value
                    && !is_note(key)
                    && !cut.is_gone
                {
                    restored
                        .system
                        .entry(key.to_vec())
                        .or_insert_with(|| (slot, text.bytes(&mut itoa::Buffer::new()).to_vec()));
                }
            });
            let notes =
                (slot == SlotId::default()).then(|| Notes::read(traced.data.keyspace(DatabaseId::SYSTEM)));
            restored.is_partial_copy |=
                matches!(notes, Some(Ok(notes)) if notes.is_partial_copy() && !cut.is_gone);
            if matches!(traced.note(), Some(MigrationNote::In(_) | MigrationNote::Whole(_)))
                && traced.data.holds_keys()
            {
                restored.on_their_way.push(slot);
            }
            if let Some((claim, keys)) = traced.into_claim()
                && (!cut.is_gone || matches!(claim.0, Ownership::Left | Ownership::Leaving))
                && claims.get(&slot).is_none_or(|(best, _)| claim > *best)
            {
                claims.insert(slot, (claim, cut.timeline.shard));
                restored.slots.insert(slot, keys);
            }
        }
    }
    restored.on_their_way.retain(|slot| !claims.contains_key(slot));
    // If a shard has just begun a new timeline, that timeline lacks the keys of slots that migrated away
    // shortly before. If the target's clock is ahead, the target does not have those keys at its cut either.
    // A copy from an earlier migration of the slot would be stale, so report the slot in `on_their_way`.
    let is_young = |cut: &&Cut| {
        !cut.index.owned.is_empty() && cut.index.began_ms.saturating_add(CLOCKS_DIFFER_MS_MAX) > cut.at_ms
    };
    let young: Vec<ShardId> = cuts.iter().filter(is_young).map(|cut| cut.timeline.shard).collect();
    let is_in_doubt = |slot: &SlotId| {
        claims.get(slot).is_none_or(|((claim, _), shard)| *claim <= Ownership::Left && !young.contains(shard))
    };
    if slots.iter().any(is_in_doubt) {
        let mut arriving = Vec::new();
        for cut in cuts.iter().filter(|cut| young.iter().any(|shard| *shard != cut.timeline.shard)) {
            // Ignore damage after the cut: the point in time does not need that log.
            if_valid(find_arrivals(objects, cut, &young, &mut arriving))?;
        }
        arriving.retain(|slot| slots.binary_search(slot).is_ok() && is_in_doubt(slot));
        restored.on_their_way.extend(arriving);
    }
    Ok(restored)
}

/// Adds to `found` the slots that begin to migrate to this shard from one of `sources` shortly after the
/// restored position.
fn find_arrivals(
    objects: &Arc<dyn Objects>,
    cut: &Cut,
    sources: &[ShardId],
    found: &mut Vec<SlotId>,
) -> Result<()> {
    let mut records = Records::new(objects, cut.timeline, &cut.later_log);
    let mut notes = Slot::default();
    while let Some(record) = records.take()? {
        let header = record.header;
        if record.lsn < cut.lsn
            || header.kind != RecordKind::Mutations
            || !WriterNumber::of(&header).is_migration()
            || Fragment::of(record.body).is_some()
        {
            continue;
        }
        let read = decode_body(record.body, |mutation| {
            if matches!(&mutation, Mutation::SetString { key, .. } if **key == *MOVING)
                && notes.replay_mutation(DatabaseId::SYSTEM, &mutation).is_ok()
                && let Some(MigrationNote::In(from)) = MigrationNote::of(notes.keyspace(DatabaseId::SYSTEM))
                && sources.contains(&from)
            {
                found.push(header.slot);
            }
        });
        read.map_err(|error| newer_or_damaged(error.is_newer, &records.object(), error))?;
    }
    Ok(())
}

/// Returns these slots as one shard had them at its cut, whether the shard served them or not. `slots` must
/// be in ascending order.
///
/// # Errors
/// As [`restore`].
pub fn shard_at(objects: &Arc<dyn Objects>, cut: &Cut, slots: &[SlotId]) -> Result<Vec<Slot>> {
    Ok(replay(objects, cut, slots, None, &mut |_| ())?.into_iter().map(|traced| traced.data).collect())
}

/// Rebuilds one shard's slots as of the position at which `cut` stops. If the index `up_to` is given, each
/// slot is replayed only up to the newest record that its snapshot in that index contains.
fn replay(
    objects: &Arc<dyn Objects>,
    cut: &Cut,
    slots: &[SlotId],
    up_to: Option<&Index>,
    advance: &mut dyn FnMut(u64),
) -> Result<Vec<Traced>> {
    /// Progress is reported in steps of this many bytes.
    const STEP_BYTES: u64 = 1 << 20;
    let mut places = vec![None; SLOT_COUNT.into()];
    let mut traced = Vec::with_capacity(slots.len());
    for (place, slot) in slots.iter().enumerate() {
        let is_owned = cut.index.owned.iter().any(|&(first, last)| (first..=last).contains(&slot.number()));
        traced.push(Traced { owned_ms: is_owned.then_some(cut.index.began_ms), ..Traced::default() });
        places[slot.index()] = Some(place);
    }
    load_snapshots(objects, cut.timeline, &cut.index, slots, advance, &mut |place, data| {
        traced[place].data = data;
        Ok(())
    })?;
    let mut records = Records::new(objects, cut.timeline, &cut.log);
    let mut unreported = 0;
    while let Some(record) = records.take()? {
        unreported += record.bytes.len() as u64;
        if unreported >= STEP_BYTES {
            advance(std::mem::take(&mut unreported));
        }
        let header = record.header;
        if let (RecordKind::Mutations, Some(place)) = (header.kind, places[header.slot.index()])
            && up_to.is_none_or(|index| {
                index.row(header.slot.number()).is_some_and(|row| header.sequence.0 <= row.sequence)
            })
            && let Err(what) = traced[place].apply(&record, cut)
        {
            return Err(newer_or_damaged(what.is_newer(), &records.object(), what));
        }
    }
    advance(unreported);
    Ok(traced)
}

/// For each slot that has a snapshot, calls `each` with the slot's index in `slots` and its data.
fn load_snapshots(
    objects: &Arc<dyn Objects>,
    timeline: TimelineId,
    index: &Index,
    slots: &[SlotId],
    advance: &mut dyn FnMut(u64),
    each: &mut dyn FnMut(usize, Slot) -> Result<()>,
) -> Result<()> {
    // Sorted in the order of writing, so that the parts of a slot snapshot follow each other.
    let mut wanted: BTreeMap<_, Vec<(SlotSnapshotPart, usize, u64)>> = BTreeMap::new();
    for (place, row) in
        slots.iter().enumerate().filter_map(|(place, slot)| Some((place, index.row(slot.number())?)))
    {
        row.parts.iter().for_each(|part| {
            wanted.entry(index.objects[part.object]).or_default().push((*part, place, row.sequence))
        });
    }
    let mut coming = ReadAhead::default();
    for (object, mut parts) in wanted {
        parts.sort_by_key(|(part, ..)| part.offset);
        let first = u64::from(parts[0].0.offset);
        let end = parts
            .iter()
            .map(|(part, ..)| u64::from(part.offset) + u64::from(part.bytes))
            .max()
            .unwrap_or(first);
        let objects = objects.clone();
        let name = object.name(&timeline);
        coming.push(end - first, move || {
            let bytes = objects.read(&name, Some(first..end))?;
            // Each chunk has its own CRC, but another writer's snapshot of the slot would pass that check.
            if end - first == object.bytes {
                object.check(&name, &bytes)?;
            }
            Ok((bytes, name, parts))
        });
    }
    let mut decoder = SlotSnapshotDecoder::new();
    let mut data = Slot::default();
    let mut name = String::new();
    while let Some((bytes, object, parts)) = coming.pop()? {
        name = object;
        for &(part, place, sequence) in &parts {
            let at = (part.offset - parts[0].0.offset) as usize;
            let wrong = |what: &dyn std::fmt::Display| {
                damaged(&name, format!("the snapshot of slot {}: {what}", slots[place]))
            };
            let mut chunks = bytes
                .get(at..at + part.bytes as usize)
                .ok_or_else(|| wrong(&"the object ends before the end of this slot snapshot"))?;
            while !chunks.is_empty() {
                let ChunkHeader { stamp, index: number, .. } =
                    ChunkHeader::decode(chunks).map_err(|error| match error {
                        SlotSnapshotError::Newer { .. } => ArchiveError::Newer(name.clone()),
                        _ => wrong(&error),
                    })?;
                if (stamp.shard, stamp.slot, stamp.sequence.0) != (timeline.shard, slots[place], sequence) {
                    return Err(wrong(&"the slot snapshot is not the one that the index names"));
                }
                if number == 0 {
                    data.begin_load(stamp.sequence, stamp.lsn);
                }
                let mut loaded = Ok(());
                let pushed = decoder.push_chunk(chunks, |_, entry| {
                    if loaded.is_ok() {
                        loaded = data.load_entry(
                            entry.database,
                            entry.key,
                            entry.value,
                            entry.expiry_ms,
                            entry.is_more,
                        );
                    }
                });
                chunks = &chunks[pushed.map_err(|error| wrong(&error))?.chunk_length() as usize..];
                loaded.map_err(|error| {
                    if error.is_newer() { ArchiveError::Newer(name.clone()) } else { wrong(&error) }
                })?;
                if decoder.is_done() {
                    decoder.restart();
                    each(place, std::mem::take(&mut data))?;
                }
            }
            advance(part.bytes.into());
        }
    }
    if decoder.stamp().is_some() {
        Err(damaged(&name, "its last slot snapshot is not complete"))
    } else {
        Ok(())
    }
}

/// A trial restore from a timeline's second newest index to its newest.
pub struct Rehearsal {
    /// The plan that replays the log from the older index to the end of the newer index.
    pub cut: Cut,
    newer: Index,
    name: String,
}

impl Rehearsal {
    /// Prepares a trial restore. Returns `None` if the timeline has only one index, or if objects between its
    /// last two indexes are missing or damaged.
    ///
    /// # Errors
    /// When the storage does not answer, or the newest index is damaged.
    pub fn of(catalog: &Catalog, timeline: &Timeline) -> Result<Option<Self>> {
        let [.., older, newer] = timeline.indexes[..] else { return Ok(None) };
        let Some(cut) = if_valid(cut_from(catalog, timeline, older, newer.end, newer.at_ms))? else {
            return Ok(None);
        };
        let name = timeline.id.name(Object::Index(newer));
        Ok(Some(Self { cut, newer: timeline.read_index(&*catalog.objects, newer)?, name }))
    }

    /// Rebuilds these slots from the older snapshots and the log, and compares them with the newer snapshots,
    /// which the master has made from its memory. Returns the number of slots compared.
    ///
    /// # Errors
    /// The first difference that is found, and the same errors as [`restore`].
    pub fn compare(
        &self,
        objects: &Arc<dyn Objects>,
        slots: &[SlotId],
        advance: &mut dyn FnMut(u64),
    ) -> Result<u64> {
        let replayed = replay(objects, &self.cut, slots, Some(&self.newer), advance)?;
        let mut compared = 0;
        load_snapshots(
            objects,
            self.cut.timeline,
            &self.newer,
            slots,
            &mut |_| (),
            &mut |place, snapshot| {
                let data = &replayed[place].data;
                let slot = slots[place];
                compared += 1;
                // An older slot snapshot from another master may be ahead of the newer one, and cannot be
                // compared.
                let is_same = data.sequence() > snapshot.sequence()
                    || (data.sequence(), data.digest()) == (snapshot.sequence(), snapshot.digest());
                let differs = || -> ArchiveError {
                    damaged(
                        &self.name,
                        format!(
                            "the snapshot of slot {slot} does not match the result of replaying the log onto the older slot snapshot"
                        ),
                    )
                };
                is_same.then_some(()).ok_or_else(differs)
            },
        )?;
        Ok(compared)
    }
}
