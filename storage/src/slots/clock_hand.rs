//! Chooses the whole values that become cold. A *hand* moves round through all slots and keys, as in the
//! CLOCK algorithm of page caches, and cools the values that it passes. That is the order in which snapshots
//! read keys. So a checkpoint meets a few sorted runs in the cold files, and the kernel can read ahead in
//! each.

use std::collections::BTreeMap;

use holdfast_ids::SlotId;

use super::slot::Slot;
use crate::keyspace::Cooled;
use crate::platform::clock;
use crate::types::entry::Entry;
use crate::types::table::Keyed;
use crate::types::{cold, last_use};

/// Whether recently used values stay in memory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Sparing {
    RecentlyUsed,
    Nothing,
}

/// A position in a slot.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct InSlot {
    /// The index of the database among those of the slot.
    database: usize,
    cursor: u64,
}

impl InSlot {
    /// Cools the next values of the slot that have been idle for at least `idle_min_s`, and moves on.
    pub(super) fn step(&mut self, slot: &mut Slot, idle_min_s: u32) -> Cooled {
        let cooled = match slot.keyspace_and_copies(self.database) {
            // The other databases hold the node's own notes, and values that are being received.
            Some((id, keys, copies)) if id.is_selectable() && !keys.is_empty() => {
                // A copy in progress relies on the layout of its value in memory.
                let is_wanted = |entry: &Entry| {
                    (idle_min_s == 0 || last_use::idle_seconds(entry.last_use()) >= idle_min_s)
                        && !copies.is_copying(entry.key())
                };
                cold::without_growth(|| keys.cool_values(&mut self.cursor, is_wanted))
            }
            _ => Cooled { is_through: true, ..Cooled::default() },
        };
        if cooled.is_through {
            *self = Self { database: self.database + 1, cursor: 0 };
        }
        Cooled { is_through: self.database >= slot.databases().count(), ..cooled }
    }
}

/// What the hand has done in one round.
#[derive(Clone, Copy, Default)]
pub(super) struct Round {
    /// The number of rounds before this one.
    pub(super) number: u64,
    /// When it began (monotonic clock, ms), unless it is the first round.
    began_ms: Option<u64>,
    /// [`Sparing::RecentlyUsed`] spares the values that were used in the current second, and in this many
    /// seconds before it.
    pub(super) spared_s: u32,
    pub(super) freed_bytes: usize,
}

/// The hand.
#[derive(Default)]
pub(super) struct ClockHand {
    pub(super) slot: SlotId,
    position: InSlot,
    /// Where the hand has left the slots that were locked. If it began them anew, it might never reach the
    /// end of a large and busy slot.
    interrupted: BTreeMap<SlotId, InSlot>,
    pub(super) round: Round,
    /// The round before.
    pub(super) last_round: Round,
}

impl ClockHand {
    /// Runs one step in `slot`, which must be the slot of the hand.
    pub(super) fn step(&mut self, slot: &mut Slot, sparing: Sparing) -> Cooled {
        let idle_min_s = if sparing == Sparing::Nothing { 0 } else { self.round.spared_s + 1 };
        let cooled = self.position.step(slot, idle_min_s);
        self.round.freed_bytes += cooled.freed_bytes;
        if cooled.is_through {
            self.enter_next_slot();
        }
        cooled
    }

    /// Moves on, because the slot of the hand is locked.
    pub(super) fn skip(&mut self) {
        if self.position != InSlot::default() {
            self.interrupted.insert(self.slot, self.position);
        }
        self.enter_next_slot();
    }

    fn enter_next_slot(&mut self) {
        self.slot = SlotId::new(self.slot.number() + 1).unwrap_or_default();
        self.position = self.interrupted.remove(&self.slot).unwrap_or_default();
        if self.slot == SlotId::default() {
            // The next round spares what was used within half of this round's time. So the hand gets faster
            // if it spares too much, and then spares less.
            let now_ms = clock::monotonic_ms();
            let took_ms = self.round.began_ms.map_or(0, |began_ms| now_ms.saturating_sub(began_ms));
            let (number, spared_s) = (self.round.number + 1, (took_ms / 2000) as u32);
            let next = Round { number, began_ms: Some(now_ms), spared_s, freed_bytes: 0 };
            self.last_round = std::mem::replace(&mut self.round, next);
        }
    }
}
