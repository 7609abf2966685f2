//! The resources that each slot's commands have used on this node while `cluster-slot-stats-enabled` was on.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_ids::SlotId;

use super::cost::Cost;
use super::counters::Counter;

/// What the commands of one slot have cost.
#[derive(Default)]
pub struct SlotCost {
    /// How long they ran.
    pub nanoseconds: Counter,
    /// Bytes of their requests.
    pub input_bytes: Counter,
    /// Bytes of their replies.
    pub output_bytes: Counter,
}

/// The costs of all slots.
#[derive(Default)]
pub struct SlotCosts {
    is_on: AtomicBool,
    /// The costs, indexed by slot. The array is allocated when it is first used.
    slots: OnceLock<Box<[SlotCost]>>,
}

impl SlotCosts {
    /// Switches counting on or off. The counts stay.
    pub fn switch(&self, is_on: bool) {
        self.is_on.store(is_on, Ordering::Relaxed);
    }

    /// Whether commands are counted.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// The counts of a slot.
    pub fn of(&self, slot: SlotId) -> &SlotCost {
        &self.slots.get_or_init(|| SlotId::all().map(|_| SlotCost::default()).collect())[slot.index()]
    }

    /// Counts a command of this slot.
    pub fn count(&self, slot: SlotId, cost: &Cost<'_>) {
        let counts = self.of(slot);
        counts.nanoseconds.add(cost.nanoseconds);
        counts.input_bytes.add(cost.request_bytes());
        counts.output_bytes.add(cost.reply_bytes);
    }

    /// Sets the counts of the chosen slots to 0.
    pub fn reset(&self, is_chosen: impl Fn(SlotId) -> bool) {
        let Some(slots) = self.slots.get() else { return };
        for counts in SlotId::all().filter(|&slot| is_chosen(slot)).map(|slot| &slots[slot.index()]) {
            [&counts.nanoseconds, &counts.input_bytes, &counts.output_bytes]
                .into_iter()
                .for_each(Counter::reset);
        }
    }
}
