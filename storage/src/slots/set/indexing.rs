//! The slot operations that search needs: filling an index, and seeing the changes of the search's own
//! transaction.

use std::time::Duration;

use holdfast_ids::SlotId;

use super::LockedSlots;
use crate::slots::indexer;
use crate::slots::slot::Slot;
use crate::slots::touched::Shown;

impl LockedSlots<'_> {
    /// Lets an index read a slot. From then on the indexer is told of the slot's changes. `None` if another
    /// command holds the slot for long.
    pub fn visit_for_index<R>(&mut self, id: SlotId, work: impl FnOnce(&Slot) -> R) -> Option<R> {
        const TIMEOUT: Duration = Duration::from_millis(1);
        let Some(position) = self.position(id) else {
            let mut slot = self.slots.slots[id.index()].try_lock_for(TIMEOUT)?;
            slot.is_indexed = true;
            return Some(work(&slot));
        };
        let slot = &mut self.held[position].slot;
        slot.is_indexed = true;
        if self.has_changes {
            // The index may take uncommitted changes that were never noted.
            slot.touched.get_or_insert_default().shown.get_or_insert_default().is_replaced = true;
        }
        Some(work(slot))
    }

    /// Has the indexer told of all changes from now on, so that a new index gets keys in the order in which
    /// they are written, and not in that of their slots. It stops at a slot that is held for long.
    pub fn note_changes_for_indexes(&mut self) {
        _ = SlotId::all()
            .all(|id| self.has_changes && self.holds(id) || self.visit_for_index(id, |_| ()).is_some());
    }

    /// Puts the uncommitted changes into the indexes. Call [`Self::exclude_others`] first.
    pub fn show_changes_to_indexes(&mut self) {
        if self.has_changes {
            indexer::publish(self.slots.indexer(), self.held.iter_mut().map(|held| &mut *held.slot), None);
        }
    }

    /// The slots have their old contents again. Takes out of the indexes what was shown to them.
    pub(super) fn roll_back_indexes(&mut self) {
        for held in self.held.iter_mut() {
            held.slot.touched.take_if(|touched| touched.shown.is_none());
            if let Some(touched) = &mut held.slot.touched {
                touched.is_replaced =
                    touched.shown.replace(Shown::default()).is_some_and(|it| it.is_replaced);
            }
        }
        let lsn = self.newest_lsn();
        indexer::publish(self.slots.indexer(), self.held.iter_mut().map(|held| &mut *held.slot), Some(lsn));
    }
}
