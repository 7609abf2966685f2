//! Applies the records of a damaged log that can be applied, and lists the others.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use holdfast_ids::{Lsn, SlotId};

use super::losses::{Keys, Losses, LostPlace, SlotWithGap, note_keys};
use crate::log::format::{RECORD_HEADER_SIZE, group_length, record_length, record_slot, view_checked_record};
use crate::log::reader::{LostPart, PastDamageVisitor};
use crate::log::segment_scan::FoundSegment;
use crate::log::{MORE_FOLLOWS, RecordKind, RecordView, VisitError};
use crate::mutation::{Fragment, check_known};
use crate::slots::{ReplayError, Slots};

/// What to do with a slot's valid records after a missing one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum RecordsAfterGap {
    /// Skip the records. The slot then has a state that really existed at an earlier time.
    #[default]
    LeaveOut,
    /// Apply the records as far as possible. A key that a lost record changed may then have a value that it
    /// never had.
    Apply,
}

/// A record that is kept back, because its group may be incomplete.
type HeldRecord = (Lsn, Vec<u8>);

/// Applies the records that can be applied, and lists the others.
pub(super) struct SalvageReplay<'s> {
    slots: &'s Slots,
    covered: Lsn,
    later: RecordsAfterGap,
    losses: Losses,
    /// The first records of a group that is not complete yet.
    group: Vec<HeldRecord>,
    /// Records of groups that damage has cut short, by slot. They are applied if their slot's next record
    /// continues their sequence without a gap.
    broken: BTreeMap<SlotId, Vec<HeldRecord>>,
    /// The next records may be the rest of a group whose beginning is lost.
    may_lack_beginning: bool,
    newest_ms: BTreeMap<SlotId, u64>,
    last_ms: Option<u64>,
    /// Set if a mutation that was joined from fragments turns out to have been written by a newer version.
    newer: Option<ReplayError>,
}

impl<'s> SalvageReplay<'s> {
    pub(super) fn new(slots: &'s Slots, covered: Lsn, later: RecordsAfterGap) -> Self {
        Self {
            slots,
            covered,
            later,
            losses: Losses::default(),
            group: Vec::new(),
            broken: BTreeMap::new(),
            may_lack_beginning: false,
            newest_ms: BTreeMap::new(),
            last_ms: None,
            newer: None,
        }
    }

    pub(super) fn note_missing(&mut self, wal: &Path, from_lsn: Lsn, to_lsn: Lsn, what: &str) {
        let lost = LostPart { path: wal.to_owned(), offset: 0, from_lsn, to_lsn, what: what.to_owned() };
        self.note_lost(lost, BTreeSet::new(), false, Keys::default());
    }

    /// Notes that the log's end is missing. The log reached at least `to_lsn`, and an unknown number of
    /// records may have followed. So this is a loss even if slot snapshots cover everything up to `to_lsn`.
    pub(super) fn note_missing_end(&mut self, wal: &Path, from_lsn: Lsn, to_lsn: Lsn, what: &str) {
        self.covered = Lsn::ZERO;
        self.note_missing(wal, from_lsn, to_lsn, what);
    }

    fn note_lost(&mut self, lost: LostPart, slots: BTreeSet<SlotId>, all_slots_known: bool, keys: Keys) {
        let group = std::mem::take(&mut self.group);
        let has_it = |slot: &SlotId| self.slots.with(*slot, |slot| slot.newest_lsn()) >= lost.to_lsn;
        let is_snapshotted = lost.to_lsn <= self.covered && lost.from_lsn < lost.to_lsn;
        if is_snapshotted || (all_slots_known && slots.iter().all(has_it)) {
            self.losses.harmless.push(lost);
        } else {
            let written_ms = (self.last_ms, None);
            self.losses.places.push(LostPlace { lost, slots, all_slots_known, keys, written_ms });
            self.note_part(group.iter().map(|(lsn, bytes)| view_checked_record(bytes, *lsn)));
            self.may_lack_beginning = true;
        }
        for held in group {
            let slot = view_checked_record(&held.1, held.0).header.slot;
            self.broken.entry(slot).or_default().push(held);
        }
    }

    /// Adds the keys of an incomplete group of records to the loss report, except for slots that are already
    /// reported as reverting to an earlier state.
    fn note_part<'r>(&mut self, records: impl Iterator<Item = RecordView<'r>>) {
        for record in records.filter(|record| !self.losses.slots.contains_key(&record.header.slot)) {
            note_keys(record.body, record.header.slot, &mut self.losses.in_part);
        }
    }

    /// Applies a record, unless an earlier one of its slot is missing.
    fn apply(&mut self, record: &RecordView<'_>) {
        let slot = record.header.slot;
        if let Some(held) = self.broken.remove(&slot) {
            let newest = held.last().map(|(lsn, bytes)| view_checked_record(bytes, *lsn).header.sequence);
            let continues = newest.is_some_and(|newest| record.header.sequence == newest.next());
            for (lsn, bytes) in held {
                let record = view_checked_record(&bytes, lsn);
                if continues || self.later == RecordsAfterGap::Apply {
                    self.apply_next(&record);
                } else {
                    self.leave_out(&record);
                }
            }
        }
        self.apply_next(record);
    }

    fn apply_next(&mut self, record: &RecordView<'_>) {
        let slot = record.header.slot;
        if self.later == RecordsAfterGap::Apply || !self.losses.slots.contains_key(&slot) {
            let applied = match self.slots.apply_record(record) {
                Err(ReplayError::Gap { .. }) if self.later == RecordsAfterGap::Apply => {
                    self.losses.doubtful.insert(slot);
                    self.slots.apply_after_gap(record)
                }
                applied => applied,
            };
            match applied {
                Ok(is_new) => {
                    self.losses.valid_records += u64::from(is_new);
                    if is_new {
                        self.newest_ms.insert(slot, record.header.wall_clock_ms);
                    }
                    return;
                }
                Err(error) if error.is_newer() => self.newer = Some(error),
                // This record is a later fragment of a mutation whose beginning is already lost.
                Err(ReplayError::Body { .. })
                    if self.losses.doubtful.contains(&slot) && Fragment::of(record.body).is_some() =>
                {
                    return;
                }
                Err(error) => tracing::debug!(%error, "skipping a record that cannot be applied"),
            }
        }
        self.leave_out(record);
    }

    fn leave_out(&mut self, record: &RecordView<'_>) {
        let slot = record.header.slot;
        if record.header.sequence <= self.slots.with(slot, |slot| slot.sequence()) {
            return; // A slot snapshot covers this record.
        }
        let at_ms = record.header.wall_clock_ms;
        let newest_ms = self.newest_ms.get(&slot).copied();
        let ended = self.losses.slots.entry(slot).or_insert_with(|| SlotWithGap {
            newest_ms,
            left_out: 0,
            from_lsn: record.lsn,
            written_ms: (at_ms, at_ms),
            keys: Keys::default(),
        });
        ended.left_out += 1;
        ended.written_ms.1 = at_ms;
        note_keys(record.body, slot, &mut ended.keys);
    }

    pub(super) fn finish(mut self) -> Losses {
        // The log may end within a group, as after any crash. That command was not acknowledged.
        self.group.clear();
        for (slot, held) in std::mem::take(&mut self.broken) {
            // The slot has no later record. The slot's records in the incomplete group are known to be
            // complete only if, for every damaged range, all affected slots are known and this slot is not
            // among them.
            let is_elsewhere = |place: &LostPlace| place.all_slots_known && !place.slots.contains(&slot);
            let is_whole = self.losses.places.iter().all(is_elsewhere);
            for (lsn, bytes) in held {
                let record = view_checked_record(&bytes, lsn);
                if is_whole || self.later == RecordsAfterGap::Apply {
                    self.apply_next(&record);
                } else {
                    self.leave_out(&record);
                }
            }
        }
        self.losses
    }
}

impl PastDamageVisitor for SalvageReplay<'_> {
    fn record(&mut self, record: &RecordView<'_>) -> Result<(), VisitError> {
        let at_ms = record.header.wall_clock_ms;
        for place in self.losses.places.iter_mut().rev().take_while(|place| place.written_ms.1.is_none()) {
            place.written_ms.1 = Some(at_ms);
        }
        self.last_ms = Some(at_ms);
        if record.header.kind != RecordKind::Mutations {
            return Ok(());
        }
        check_known(record.body, |_| ())?;
        if record.header.flags & MORE_FOLLOWS != 0 {
            self.group.push((record.lsn, record.bytes.to_vec()));
            return Ok(());
        }
        let group = std::mem::take(&mut self.group);
        let records = || group.iter().map(|(lsn, bytes)| view_checked_record(bytes, *lsn)).chain([*record]);
        records().for_each(|record| self.apply(&record));
        if std::mem::take(&mut self.may_lack_beginning)
            || records().any(|record| self.losses.slots.contains_key(&record.header.slot))
        {
            self.note_part(records());
        }
        self.newer.take().map_or(Ok(()), |error| Err(error.into()))
    }

    fn lost(&mut self, lost: LostPart, segment: &FoundSegment, bytes: &[u8]) {
        let mut keys = Keys::default();
        let mut slots = BTreeSet::new();
        // If the segment's index cannot be read, the report says that the affected slots are not known.
        let seal = segment.read_seal().ok().flatten();
        if let Some(seal) = &seal {
            let length = if bytes.is_empty() { 0 } else { lost.to_lsn.since(lost.from_lsn) };
            let place = lost.offset..lost.offset + length;
            let stood_here = |offsets: &Vec<u32>| offsets.iter().any(|&at| place.contains(&u64::from(at)));
            let named = seal.index.iter().filter(|(_, offsets)| stood_here(offsets));
            slots.extend(named.filter_map(|(slot, _)| SlotId::new(*slot)));
        }
        // The first of the damaged records, as far as it can be read.
        if let Some(slot) = record_slot(bytes).and_then(SlotId::new)
            && let Some(body) = bytes.get(RECORD_HEADER_SIZE..)
        {
            let length = record_length(bytes).and_then(|length| length.checked_sub(RECORD_HEADER_SIZE));
            note_keys(&body[..length.unwrap_or(body.len()).min(body.len())], slot, &mut keys);
            if !keys.named.is_empty() {
                slots.insert(slot);
            }
        }
        // Without an index, the slots of the records after the first one are not known.
        let all_slots_known = seal.is_some() && !slots.is_empty();
        let ends_a_group = group_length(bytes).map(|it| it as u64) == Some(lost.to_lsn.since(lost.from_lsn));
        self.note_lost(lost, slots, all_slots_known, keys);
        self.may_lack_beginning &= !ends_a_group;
    }
}
