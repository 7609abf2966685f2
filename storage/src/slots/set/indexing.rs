//! The slot operations that search needs: filling an index, and seeing the changes of the search's own
//! transaction.

use std::time::Duration;

use holdfast_ids::SlotId;

use super::LockedSlots;
use crate::slots::indexer;
use crate::slots::slot::Slot;
use crate::slots::touched::Shown;

impl LockedSlots<'_> {
    /// Lets a search index read a slot. From then on, the indexer is notified of the slot's changes. Returns
    /// `None` if another command holds the slot for too long.
    pub fn visit_for_index<R>(&mut self, id: SlotId, work: impl FnOnce(&Slot) -> R) -> Option<R> {
        const TIMEOUT: Duration = Duration::from_millis(1);
        let Some(position) = self.position(id) else {
            let mut slot = self.slots.slots[id.index()].try_lock_for(TIMEOUT)?;
            slot.is_indexed = true;
            return Some(work(&slot));
        };
        let slot = &mut self.held[position].slot;
        let was_indexed = std::mem::replace(&mut slot.is_indexed, true);
        if self.has_changes {
            // The index may now read uncommitted changes. If the slot has not tracked them, a rollback must
            // treat every key of the slot as changed.
            slot.touched.get_or_insert_default().shown.get_or_insert_default().is_replaced |= !was_indexed;
        }
        Some(work(slot))
    }

    /// Makes the slots report all changes to the indexer from now on, so that a new index gets keys in the
    /// order in which they are written, and not in the order of their slots. Stops early at a slot that
    /// another command holds for too long.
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

    /// Removes the uncommitted changes that were put into the search indexes. Called after the slots have
    /// been restored to their old contents.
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
