//! Cools the values of slots that grow while the node's memory totals cannot follow.
//!
//! The totals are updated only when a whole snapshot has been loaded, a whole group of records has been
//! applied, or a rollback has rebuilt all its slots. A tool may have no totals at all. Any of these can bring
//! more into memory than fits: a short record that changes many cold values is enough. So once a thread has
//! added a quarter of the memory limit in this way, each slot that it makes grow cools its own values.

use super::slot::Slot;
use crate::types::cold;
use crate::types::table::Keyed;

impl Slot {
    /// The argument for [`Self::cool_after_growth`], which must be taken before the change.
    #[inline]
    pub(super) fn bytes_if_cooling(&self) -> Option<usize> {
        cold::store().is_on().then(|| self.memory_bytes())
    }

    /// Called after a change that the totals do not count yet.
    #[inline]
    pub(super) fn cool_after_growth(&mut self, bytes_before: Option<usize>) {
        if let Some(bytes_before) = bytes_before {
            self.cool_if_much_is_uncounted(self.memory_bytes().saturating_sub(bytes_before));
        }
    }

    #[inline(never)]
    fn cool_if_much_is_uncounted(&mut self, grown_bytes: usize) {
        if cold::add_uncounted(grown_bytes) as u64 <= cold::store().memory_limit() / 4 {
            return;
        }
        for index in 0.. {
            let Some((id, keys, copies)) = self.keyspace_and_copies(index) else { break };
            if id.is_selectable() {
                cold::without_growth(|| keys.cool_if_grown(|entry| !copies.is_copying(entry.key())));
            }
        }
    }
}
