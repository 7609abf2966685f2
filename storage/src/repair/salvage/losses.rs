//! Describes what is lost if a node continues with only the valid part of its data.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_ids::{Lsn, SlotId};

use crate::log::reader::LostPart;
use crate::mutation::{Fragment, decode_body};

/// The most keys that are listed for one damaged range or slot; a flag notes that there are more.
pub const KEYS_NAMED: usize = 10;

/// Names of keys, as far as they can be read.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Keys {
    /// At most [`KEYS_NAMED`] keys.
    pub named: BTreeSet<Vec<u8>>,
    /// Whether more keys are affected than `named` lists.
    pub and_more: bool,
}

impl Keys {
    fn note(&mut self, key: &[u8]) {
        if self.named.len() < KEYS_NAMED {
            self.named.insert(key.to_vec());
        } else if !self.named.contains(key) {
            self.and_more = true;
        }
    }
}

/// A damaged range of the log whose records no slot snapshot covers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LostPlace {
    /// The range's position in the file and in the log.
    pub lost: LostPart,
    /// The slots that had records in the damaged range, as far as the segment's index or the damaged bytes
    /// show.
    pub slots: BTreeSet<SlotId>,
    /// `slots` is complete, because it comes from the segment's index.
    pub all_slots_known: bool,
    /// Keys that can still be read from the damaged bytes.
    pub keys: Keys,
    /// Write times of the last valid record before the range and of the first one after it; milliseconds
    /// since 1970. `None` when there is no such record.
    pub written_ms: (Option<u64>, Option<u64>),
}

/// A slot with valid records that were left out, because an earlier one is missing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SlotWithGap {
    /// When the newest record that was applied was written; `None` when the newest state comes from a slot
    /// snapshot.
    pub newest_ms: Option<u64>,
    /// Number of records that are left out.
    pub left_out: u64,
    /// LSN of the first record that is left out.
    pub from_lsn: Lsn,
    /// When the first and the last of the left-out records were written.
    pub written_ms: (u64, u64),
    /// The keys that the left-out records change.
    pub keys: Keys,
}

/// A slot whose snapshot is damaged and that cannot be rebuilt from the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LostSlotSnapshot {
    /// What is damaged, and where.
    pub what: String,
    /// Number of keys that the slot snapshot held.
    pub keys: u64,
}

/// What is lost if the node continues with the valid part.
#[derive(Clone, Debug, Default)]
pub struct Losses {
    /// Ranges of the log with records that cannot be read.
    pub places: Vec<LostPlace>,
    /// Slots that are empty after the salvage. With `RecordsAfterGap::Apply`, they contain only what was
    /// written since their last snapshot.
    pub snapshots: BTreeMap<SlotId, LostSlotSnapshot>,
    /// Slots whose snapshot is damaged but that the log can rebuild, each with a description of the damage.
    /// They lose nothing, but a start does not rebuild them: only a salvage does.
    pub rebuilt: BTreeMap<SlotId, String>,
    /// An error message, set if snapshot files are lost and it is unknown which slots they contained. Slots
    /// that this report does not list may then also be empty or outdated after the salvage.
    pub unknown_snapshots: Option<String>,
    /// Slots with records that were left out.
    pub slots: BTreeMap<SlotId, SlotWithGap>,
    /// Slots whose records were applied although earlier ones are missing.
    pub doubtful: BTreeSet<SlotId>,
    /// Keys changed by a command that also changed another slot, where the change to the other slot may be
    /// lost.
    pub in_part: Keys,
    /// Damaged ranges that cause no data loss, because slot snapshots contain the effect of the damaged
    /// records.
    pub harmless: Vec<LostPart>,
    /// Number of records that were applied.
    pub valid_records: u64,
    /// An earlier salvage was interrupted after it had abandoned the old log. That salvage's report lists
    /// what was lost.
    pub is_interrupted: bool,
}

impl Losses {
    /// Whether the node can start with all its data, without a salvage.
    pub fn need_no_salvage(&self) -> bool {
        self.lose_nothing() && self.rebuilt.is_empty()
    }

    /// Whether the node can continue with all its data.
    pub fn lose_nothing(&self) -> bool {
        let Self { places, snapshots, unknown_snapshots, slots, doubtful, is_interrupted, .. } = self;
        places.is_empty()
            && snapshots.is_empty()
            && unknown_snapshots.is_none()
            && slots.is_empty()
            && doubtful.is_empty()
            && !is_interrupted
    }
}

/// Adds the keys of a body that may be damaged. Only keys that belong to the slot are added.
pub(super) fn note_keys(body: &[u8], slot: SlotId, keys: &mut Keys) {
    let mut note = |key: Option<&[u8]>| {
        if let Some(key) = key.filter(|key| SlotId::from_key(key) == slot) {
            keys.note(key);
        }
    };
    note(Fragment::of(body).map(|fragment| fragment.key));
    // Decoding ends at the first mutation that cannot be read.
    let _read = decode_body(body, |mutation| note(mutation.key()));
}
