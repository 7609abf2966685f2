//! Slots that are marked as moving to or from another node (CLUSTER SETSLOT … MIGRATING, IMPORTING), as
//! `redis-cli --cluster reshard` marks them. A mark moves nothing and changes nothing for clients. It tells
//! MIGRATE where to move the slot, and CLUSTER NODES shows it.

use std::collections::BTreeMap;

use holdfast_ids::{NodeId, SlotId};
use parking_lot::Mutex;

/// The mark of a slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mark {
    /// The slot is to come from that node.
    Importing(NodeId),
    /// The slot is to go to that node.
    Migrating(NodeId),
}

/// The marks of this node. They are lost when its process ends.
#[derive(Default)]
pub struct SlotMarks {
    marks: Mutex<BTreeMap<SlotId, Mark>>,
}

impl SlotMarks {
    /// Sets or removes a slot's mark.
    pub fn mark(&self, slot: SlotId, mark: Option<Mark>) {
        let mut marks = self.marks.lock();
        match mark {
            Some(mark) => drop(marks.insert(slot, mark)),
            None => drop(marks.remove(&slot)),
        }
    }

    /// The node that the slot is to go to, if it is marked as migrating.
    pub fn migration_target(&self, slot: SlotId) -> Option<NodeId> {
        match self.marks.lock().get(&slot) {
            Some(Mark::Migrating(to)) => Some(*to),
            _ => None,
        }
    }

    /// Removes marks that have come true or no longer can, so that a slot that comes back later has no mark.
    pub fn remove_outdated(&self, is_mine: impl Fn(SlotId) -> bool) {
        self.marks.lock().retain(|&slot, mark| match mark {
            Mark::Migrating(_) => is_mine(slot),
            Mark::Importing(_) => !is_mine(slot),
        });
    }

    /// As CLUSTER NODES shows them: `[93->-id]`, `[77-<-id]`.
    pub fn as_shown(&self) -> Vec<String> {
        let marks = self.marks.lock();
        let shown = marks.iter().map(|(slot, mark)| match mark {
            Mark::Migrating(to) => format!("[{slot}->-{to}]"),
            Mark::Importing(from) => format!("[{slot}-<-{from}]"),
        });
        shown.collect()
    }
}
