//! Applies a master's records on a replica. The replica takes the same locks that the master's command held,
//! so readers see a group of records all at once.

use std::time::Duration;

use holdfast_ids::{Lsn, SlotId};
use smallvec::SmallVec;

use super::held::{Held, HeldSlots, WaitPolicy};
use crate::log::format::view_checked_record;
use crate::log::long_group::LongGroup;
use crate::log::{MORE_FOLLOWS, RECORD_HEADER_SIZE, RecordKind, RecordView};
use crate::platform::sabotage::{self, Switch};
use crate::slots::cooling::HeldByThread;
use crate::slots::moved_values::{MARKED_BYTES_MIN, Mark, MovedValues};
use crate::slots::slot::Slot;
use crate::slots::stripes::Stripe;
use crate::slots::{ReplayError, Slots, indexer};
use crate::types::cold;

/// The records of the first group in `bytes`, which begin at `lsn`.
fn group_at(bytes: &[u8], lsn: Lsn) -> impl Iterator<Item = RecordView<'_>> {
    let mut next = Some((bytes, lsn));
    std::iter::from_fn(move || {
        let (bytes, lsn) = next.take()?;
        let record = view_checked_record(bytes, lsn);
        let rest = &bytes[record.bytes.len()..];
        next = (record.header.flags & MORE_FOLLOWS != 0 && !rest.is_empty()).then(|| (rest, record.end()));
        Some(record)
    })
}

impl Slots {
    /// Applies the first group of `records`, which begin at `lsn` and must have been verified. Returns the
    /// number of bytes applied; `None` when a command keeps a lock for longer than `timeout`. Nothing is
    /// applied then.
    ///
    /// # Errors
    /// As [`Self::apply_record`].
    pub(crate) fn apply_group(
        &self,
        records: &[u8],
        lsn: Lsn,
        timeout: Duration,
    ) -> Result<Option<usize>, ReplayError> {
        if sabotage::is_on(Switch::GroupsAppliedInParts) {
            let apply = |record: RecordView<'_>| self.apply_record(&record).map(|_| record.bytes.len());
            return group_at(records, lsn).map(apply).sum::<Result<_, _>>().map(Some);
        }
        let mut ids = SmallVec::<SlotId, 16>::new();
        let mut length = 0;
        let mut longest = 0;
        for record in group_at(records, lsn) {
            length += record.bytes.len();
            longest = longest.max(record.bytes.len());
            ids.extend((record.header.kind == RecordKind::Mutations).then_some(record.header.slot));
        }
        let mut mutations = group_at(records, lsn).filter(|it| it.header.kind == RecordKind::Mutations);
        let is_applied = self.under_locks(&mut ids, timeout, |held| {
            if held.len() == 1 || longest < MARKED_BYTES_MIN / 2 {
                return mutations.try_for_each(|record| {
                    let position = position_of(held, &record);
                    held[position].slot.apply_record(&record, self.observer())?;
                    self.cool_within_group(held, position);
                    Ok(())
                });
            }
            let marked = mutations.map(|record| (record.header.slot, Mark::arrival_in(record.body), record));
            let mut moved = MovedValues::default();
            in_order_of_moves(marked.collect())
                .try_for_each(|record| self.apply_moving(held, &mut moved, &record))
        })?;
        Ok(is_applied.then_some(length))
    }

    /// As [`Self::apply_group`], with one record at a time in memory. Returns whether the group was applied.
    ///
    /// # Errors
    /// As [`Self::apply_record`], and when the group's file cannot be read.
    pub(crate) fn apply_long_group(
        &self,
        group: &LongGroup,
        first: Lsn,
        timeout: Duration,
    ) -> Result<bool, ReplayError> {
        let unreadable =
            |lsn| move |error: std::io::Error| ReplayError::Unreadable { lsn, why: error.to_string() };
        let mut marked = Vec::with_capacity(group.records.len());
        let mut bytes = Vec::new();
        for ((index, lsn), (header, stored)) in group.places(first).zip(&group.records) {
            bytes.resize(stored.len().min(RECORD_HEADER_SIZE + Mark::BEGINNING_BYTES), 0);
            group.read_beginning(index, &mut bytes).map_err(unreadable(lsn))?;
            let arrival = Mark::arrival_in(&bytes[RECORD_HEADER_SIZE..]);
            marked.extend((header.kind == RecordKind::Mutations).then_some((
                header.slot,
                arrival,
                (index, lsn),
            )));
        }
        self.under_locks(&mut marked.iter().map(|(id, ..)| *id).collect(), timeout, |held| {
            let mut moved = MovedValues::default();
            in_order_of_moves(marked).try_for_each(|(index, lsn)| {
                bytes.clear();
                self.apply_moving(
                    held,
                    &mut moved,
                    &group.read(index, lsn, &mut bytes).map_err(unreadable(lsn))?,
                )
            })
        })
    }

    /// Runs `apply` under the locks of these slots. Returns `false` if one was not free within `timeout`.
    #[inline]
    fn under_locks(
        &self,
        ids: &mut SmallVec<SlotId, 16>,
        timeout: Duration,
        apply: impl FnOnce(&mut HeldSlots<'_>) -> Result<(), ReplayError>,
    ) -> Result<bool, ReplayError> {
        let policy = WaitPolicy { attempt: timeout, should_stop: &|| true };
        ids.sort_unstable();
        ids.dedup();
        let locked = match ids[..] {
            [] => return Ok(true),
            [id] => Held::lock_in_stripe(self, id, Stripe::REPLICATION, &policy)
                .map(|(held, stripe)| (stripe, HeldSlots::of(held))),
            _ => (self.multi_slot_lock.try_read_for(timeout))
                .and_then(|shared| Some((shared, HeldSlots::lock_unless(self, ids, &policy)?))),
        };
        let Some((_shared, mut held)) = locked else { return Ok(false) };
        let applied = apply(&mut held);
        if held.len() > 1 && held.iter().any(|held| held.slot.touched.is_some()) {
            let lsn = held.iter().map(|held| held.slot.newest_lsn).max();
            indexer::publish(self.indexer(), held.iter_mut().map(|held| &mut *held.slot), lsn);
        }
        let together = self.totals.change_together(held.len());
        held.iter_mut().for_each(|held| self.update_totals(held.id, &mut held.slot));
        drop(together);
        self.observer().inspect(|observer| observer.changes_reported());
        applied.map(|()| true)
    }

    /// Applies a record that may have [moved values](crate::slots::moved_values).
    #[inline(never)]
    fn apply_moving(
        &self,
        held: &mut HeldSlots<'_>,
        moved: &mut MovedValues,
        record: &RecordView<'_>,
    ) -> Result<(), ReplayError> {
        let position = position_of(held, record);
        let slot = &mut held[position].slot;
        slot.apply_record_by(record, self.observer(), |slot, database, mutation| {
            moved.apply(slot, database, mutation)
        })?;
        // Update the memory total after each record, so that a running checkpoint notices when a long group
        // makes the data grow.
        self.update_memory(slot);
        self.cool_within_group(held, position);
        Ok(())
    }

    /// Makes room for what a record has added to the slot at `position`, if memory is short. A group may
    /// change more cold values than fit into memory, and only this thread can cool the slots that it holds.
    #[inline]
    fn cool_within_group(&self, held: &mut HeldSlots<'_>, position: usize) {
        if cold::store().is_on() {
            self.update_memory(&mut held[position].slot);
            self.pay_debt(None, &mut SortedSlots(held));
        }
    }
}

/// The held slots of a group, which are in ascending order.
struct SortedSlots<'h, 's>(&'h mut HeldSlots<'s>);

impl HeldByThread for SortedSlots<'_, '_> {
    fn held_slot(&mut self, id: SlotId) -> Option<&mut Slot> {
        let position = self.0.search(id)?;
        Some(&mut self.0[position].slot)
    }
}

/// Sorts a group's records so that each moved value leaves its slot before it arrives in the next slot,
/// however often it moves. Each item of `records` consists of the record's slot, the number of the value that
/// arrives in the record (if any), and the record. The records of a slot keep their order.
#[inline(never)]
fn in_order_of_moves<R>(mut records: Vec<(SlotId, Option<u64>, R)>) -> impl Iterator<Item = R> {
    records.sort_by_key(|(id, ..)| *id);
    for of_slot in records.chunk_by_mut(|one, next| one.0 == next.0) {
        let mut latest = None;
        for (_, arrival, _) in of_slot {
            latest = latest.max(*arrival);
            *arrival = latest;
        }
    }
    records.sort_by_key(|(_, latest, _)| *latest);
    records.into_iter().map(|(.., record)| record)
}

fn position_of(held: &HeldSlots<'_>, record: &RecordView<'_>) -> usize {
    held.search(record.header.slot).expect("the group's slots are held")
}
