//! Uploads the slot snapshots for one index. The snapshots are made from memory, one slot after the other,
//! while commands continue to run. If a slot has had no new record since the last index, its previous
//! snapshot is reused for a limited time.

use std::collections::BTreeMap;

use holdfast_ids::{Lsn, SlotId};
use holdfast_storage::checkpoint::slot_snapshot_format::{ChunkHeader, SlotSnapshotBuilder};
use holdfast_storage::platform::{clock, random};
use holdfast_storage::store::SendSlotSnapshotError;

use super::step::{MasterState, OBJECT_BYTES, Role, Step, node_error};
use crate::contents::{self, Index, Row, SlotSnapshotObject, SlotSnapshotPart, epoch_before};
use crate::error::Result;
use crate::names::{IndexName, Object, PASSES_PER_MS};

/// Bounds how long a deleted value stays in the archive. A new index is due once the last index is this old
/// and has log after it. An object of this age is not reused if one of its slot snapshots is outdated. So the
/// second index after a deletion no longer refers to the deleted value. Pruning runs hourly, so the value is
/// gone within `archive-keep` plus one day.
const OUTDATED_MS_MAX: u64 = 10 * 3_600_000;
/// A slot snapshot object older than this is never reused. So a bucket lifecycle rule must keep objects this
/// much longer than the period that is to stay restorable.
const REUSED_MS_MAX: u64 = 7 * 86_400_000;

/// Whether it is time to upload the changed slots' snapshots and a new index.
pub(super) fn is_due(step: &Step<'_>, master: &MasterState) -> bool {
    let Some((name, index)) = master.index.as_ref().filter(|_| !master.needs_index) else { return true };
    let now_ms = clock::wall_clock_ms();
    let is_long = master.weight >= step.settings.index_bytes && master.weight >= index.stored_bytes();
    let is_worn = || {
        master.archived > name.from
            || now_ms.abs_diff(name.at_ms) > REUSED_MS_MAX
            || index.objects.iter().any(|object| now_ms.abs_diff(object.made_ms()) > REUSED_MS_MAX)
            || master.has_outdated_snapshots
    };
    !step.settings.is_backup
        && (is_long && master.archived > name.end
            || now_ms.abs_diff(name.at_ms) > OUTDATED_MS_MAX && is_worn())
}

/// Whether the objects of an index have slot snapshots that it does not use.
pub(super) fn has_outdated_snapshots(index: &Index) -> bool {
    index.objects.iter().map(|object| object.bytes).sum::<u64>() > index.stored_bytes()
}

/// One pass that builds an index.
pub(super) struct Pass {
    from: Lsn,
    /// The pass's time, with random digits that make its object names differ from another master's.
    number: u64,
    index: Index,
    /// The number of the next slot.
    next: u16,
    /// For each reused object of the previous index: its position in this index, once assigned.
    reused: BTreeMap<usize, Option<usize>>,
    /// The object that is being filled: its place in the index, and its bytes.
    open: Option<(usize, Vec<u8>)>,
    /// Set when all slot snapshots are uploaded. The index then waits until the log that the snapshots cover
    /// is uploaded.
    name: Option<IndexName>,
    pub(super) is_done: bool,
}

impl Pass {
    pub(super) fn new(step: &Step<'_>, master: &mut MasterState, role: &Role) -> Self {
        let owned = role.slots.iter().map(|range| (range.first.number(), range.last.number())).collect();
        let (mut live, began_ms) = (BTreeMap::<usize, u64>::new(), clock::wall_clock_ms());
        if let Some((_, before)) = &master.index {
            let is_current = |row: &&Row| {
                let sequence = |slot| step.store.slots().with(slot, |slot| slot.sequence().0);
                SlotId::new(row.slot).map(sequence) == Some(row.sequence)
            };
            for part in before.rows.iter().filter(is_current).flat_map(|row| &row.parts) {
                *live.entry(part.object).or_default() += u64::from(part.bytes);
            }
            live.retain(|&object, bytes| {
                let object = &before.objects[object];
                match began_ms.abs_diff(object.made_ms()) {
                    // Reuse a large object only if at least a quarter of it is still needed. Otherwise a few
                    // slot snapshots would prevent the whole object from being deleted.
                    ..=OUTDATED_MS_MAX => *bytes * 4 >= object.bytes || object.bytes < 1 << 20,
                    age_ms => *bytes == object.bytes && age_ms <= REUSED_MS_MAX,
                }
            });
        }
        master.weight = 0;
        Self {
            from: master.archived,
            number: began_ms.saturating_mul(PASSES_PER_MS).saturating_add(random::seed() % PASSES_PER_MS),
            index: Index { owned, began_ms, ..Index::default() },
            next: 0,
            reused: live.into_keys().map(|object| (object, None)).collect(),
            open: None,
            name: None,
            is_done: false,
        }
    }

    /// Uploads about one object. Returns whether more can be done at once.
    pub(super) fn step(&mut self, step: &mut Step<'_>, master: &mut MasterState) -> Result<bool> {
        if let Some(name) = self.name {
            return self.finish(step, master, name);
        }
        let mut builder = SlotSnapshotBuilder::default();
        let uploaded = step.progress.uploaded_objects;
        while let Some(slot) = SlotId::new(self.next) {
            self.upload_if_full(step, master, OBJECT_BYTES)?;
            if step.progress.uploaded_objects > uploaded {
                return Ok(true);
            }
            let sequence = step.store.slots().with(slot, |slot| slot.sequence().0);
            if sequence > 0 {
                let row = match self.reuse(master, slot, sequence) {
                    Some(row) => row,
                    None => self.make_snapshot(step, master, slot, &mut builder)?,
                };
                self.index.rows.push(row);
            }
            self.next += 1;
        }
        self.upload_if_full(step, master, 0)?;
        let log = step.store.log();
        let end = step.store.log().end().lsn;
        log.write_up_to(end).map_err(node_error)?;
        self.name = Some(IndexName {
            end,
            from: self.from,
            epoch: epoch_before(&log.epoch_history(), end),
            at_ms: clock::wall_clock_ms(),
        });
        if master.index.is_none() || master.needs_index {
            master.next_round_ms = 0;
        }
        Ok(true)
    }

    fn reuse(&mut self, master: &MasterState, slot: SlotId, sequence: u64) -> Option<Row> {
        let (_, before) = master.index.as_ref()?;
        let is_usable = |row: &&Row| {
            row.sequence == sequence && row.parts.iter().all(|part| self.reused.contains_key(&part.object))
        };
        let mut row = before.row(slot.number()).filter(is_usable)?.clone();
        for part in &mut row.parts {
            part.object = *self.reused.get_mut(&part.object)?.get_or_insert_with(|| {
                self.index.objects.push(before.objects[part.object]);
                self.index.objects.len() - 1
            });
        }
        Some(row)
    }

    fn make_snapshot(
        &mut self,
        step: &mut Step<'_>,
        master: &mut MasterState,
        slot: SlotId,
        builder: &mut SlotSnapshotBuilder,
    ) -> Result<Row> {
        let store = step.store;
        let mut row = Row { slot: slot.number(), ..Row::default() };
        let mut taken = Ok(());
        let sent = store.send_snapshot(slot, builder, &mut |chunks| {
            taken = self.take_chunks(step, master, &mut row, &chunks);
            taken.is_ok()
        });
        match sent {
            Ok(()) | Err(SendSlotSnapshotError::Unwanted) => taken.map(|()| row),
            Err(error) => Err(node_error(error)),
        }
    }

    fn take_chunks(
        &mut self,
        step: &mut Step<'_>,
        master: &mut MasterState,
        row: &mut Row,
        mut chunks: &[u8],
    ) -> Result<()> {
        while !chunks.is_empty() {
            let header = ChunkHeader::decode(chunks).map_err(node_error)?;
            let (chunk, rest) = chunks.split_at(header.chunk_length() as usize);
            if header.index == 0 {
                // The snapshot begins anew if the slot was emptied meanwhile.
                row.parts.clear();
            } else if self.upload_if_full(step, master, OBJECT_BYTES)? {
                // Upload log in between: one slot may hold all the data, and must not delay the log.
                while step.upload_log(master)? && master.round.is_some() && step.can_continue(master) {}
            }
            row.sequence = header.stamp.sequence.0;
            row.raw_bytes = header.raw_end();
            let (object, bytes) = self.open.get_or_insert_with(|| {
                let numbers = (self.from.0, self.number, self.index.objects.len() as u64);
                self.index.objects.push(SlotSnapshotObject { numbers, bytes: 0, crc: 0 });
                (self.index.objects.len() - 1, Vec::new())
            });
            match row.parts.last_mut().filter(|part| part.object == *object) {
                Some(part) => part.bytes += chunk.len() as u32,
                None => row.parts.push(SlotSnapshotPart {
                    object: *object,
                    offset: bytes.len() as u32,
                    bytes: chunk.len() as u32,
                }),
            }
            bytes.extend_from_slice(chunk);
            chunks = rest;
        }
        Ok(())
    }

    /// Uploads the open object if it has at least `full` bytes. The object stays open if the upload fails.
    fn upload_if_full(&mut self, step: &mut Step<'_>, master: &MasterState, full: usize) -> Result<bool> {
        let Some((place, bytes)) = self.open.as_ref().filter(|(_, bytes)| bytes.len() >= full) else {
            return Ok(false);
        };
        let object = &mut self.index.objects[*place];
        object.bytes = bytes.len() as u64;
        object.crc = crc32fast::hash(bytes);
        step.put(&object.name(&master.id), bytes.clone())?;
        self.open = None;
        Ok(true)
    }

    /// Uploads the index once the log up to its end is archived, as slot snapshots may hold uncommitted
    /// records.
    fn finish(&mut self, step: &mut Step<'_>, master: &mut MasterState, name: IndexName) -> Result<bool> {
        if master.archived < name.end {
            return Ok(false);
        }
        step.check_claim(master)?;
        if !step.can_continue(master) {
            return Ok(false);
        }
        let object = master.id.name(Object::Index(name));
        step.put(&object, contents::encode(&object, &self.index))?;
        if step.progress.restorable_from_ms.is_none() && !step.settings.is_backup {
            tracing::info!(
                bytes = self.index.stored_bytes(),
                "the archive has all slot snapshots: every point in time from now on can be restored"
            );
        }
        step.progress.restorable_from_ms.get_or_insert(name.at_ms);
        master.has_news |= master.complete.first_ms.is_none();
        master.complete.first_ms.get_or_insert(name.at_ms);
        master.needs_index = false;
        master.has_outdated_snapshots = has_outdated_snapshots(&self.index);
        (master.index, self.is_done) = (Some((name, std::mem::take(&mut self.index))), true);
        Ok(master.has_news)
    }
}
