//! Applies a master's records on a replica. It takes the locks that the master's command had, so readers see
//! a group of records all at once.

use std::time::Duration;

use holdfast_ids::{Lsn, SlotId};
use smallvec::SmallVec;

use super::held::{Held, HeldSlots, WaitPolicy};
use crate::log::format::view_checked_record;
use crate::log::{MORE_FOLLOWS, RecordKind, RecordView};
use crate::platform::sabotage::{self, Switch};
use crate::slots::moved_values::{MARKED_BYTES_MIN, MovedValues};
use crate::slots::stripes::Stripe;
use crate::slots::{ReplayError, Slots};

/// The records of the group with which `bytes` begin, at `lsn`.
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
        let policy = WaitPolicy { attempt: timeout, gives_up: &|| true };
        let (mut ids, mut length, mut longest) = (SmallVec::<[SlotId; 16]>::new(), 0, 0);
        for record in group_at(records, lsn) {
            length += record.bytes.len();
            longest = longest.max(record.bytes.len());
            ids.extend((record.header.kind == RecordKind::Mutations).then_some(record.header.slot));
        }
        ids.sort_unstable();
        ids.dedup();
        let locked = match ids[..] {
            [] => return Ok(Some(length)),
            [id] => Held::lock_in_stripe(self, id, Stripe::REPLICATION, &policy)
                .map(|(held, stripe)| (stripe, HeldSlots::of(held))),
            _ => (self.multi_slot_lock.try_read_for(timeout))
                .and_then(|shared| Some((shared, HeldSlots::lock_unless(self, &ids, &policy)?))),
        };
        let Some((_shared, mut held)) = locked else { return Ok(None) };
        let mut mutations = group_at(records, lsn).filter(|it| it.header.kind == RecordKind::Mutations);
        let applied = match held.len() > 1 && longest >= MARKED_BYTES_MIN / 2 {
            true => self.apply_moving_values(&mut held, mutations),
            false => mutations.try_for_each(|record| {
                let position = position_of(&held, &record);
                held[position].slot.apply_record(&record, self.observer()).map(drop)
            }),
        };
        let together = self.totals.change_together(held.len());
        held.iter_mut().for_each(|held| self.update_totals(held.id, &mut held.slot));
        drop(together);
        self.observer().inspect(|observer| observer.changes_reported());
        applied.map(|()| Some(length))
    }

    /// Applies records that may have [moved values](crate::slots::moved_values). The slots with the fewest
    /// bytes come first. So a value is built again only if its source's own records are at least as long.
    #[inline(never)]
    fn apply_moving_values<'r>(
        &self,
        held: &mut HeldSlots<'_>,
        records: impl Iterator<Item = RecordView<'r>>,
    ) -> Result<(), ReplayError> {
        let mut records: Vec<_> = records.map(|record| (position_of(held, &record), record)).collect();
        let mut bytes = vec![0; held.len()];
        records.iter().for_each(|(position, record)| bytes[*position] += record.bytes.len());
        // Stable, because a slot's records must keep their order.
        records.sort_by_key(|(position, _)| (bytes[*position], *position));
        let mut moved = MovedValues::default();
        records.iter().try_for_each(|(position, record)| {
            let slot = &mut held[*position].slot;
            slot.apply_record_by(record, self.observer(), |slot, database, mutation| {
                moved.apply(slot, database, mutation)
            })
            .map(drop)
        })
    }
}

fn position_of(held: &HeldSlots<'_>, record: &RecordView<'_>) -> usize {
    held.search(record.header.slot).expect("the group's slots are held")
}
