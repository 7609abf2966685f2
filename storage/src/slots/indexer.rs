//! How search indexes follow changes of the slots. An index is told about all of a command's changes at once,
//! after the command's records are in the log and before its slots are unlocked. A replica does the same for
//! each group of records.

use holdfast_ids::Lsn;

use super::slot::Slot;
use super::touched::Shown;

/// Maintains the search indexes of a node.
pub trait Indexer: Send + Sync {
    /// Updates the search indexes with these changes, in one step. `lsn` is the LSN at which the changes end.
    /// If it is `None`, the changes are uncommitted, and all other commands are excluded until a later call
    /// has `were_shown` set for these slots. Returns `false` if there is no index.
    fn publish(&self, changes: &[SlotChanges<'_>], lsn: Option<Lsn>) -> bool;

    /// Bytes of memory of all indexes.
    fn memory_bytes(&self) -> u64;
}

/// The changes of one locked slot.
pub struct SlotChanges<'s> {
    /// The slot as it is now.
    pub slot: &'s Slot,
    /// The keys of database 0 that may have changed; a key may be listed more than once. The number with each
    /// key gives the order of the changes.
    pub keys: &'s [(u64, Box<[u8]>)],
    /// Any key may have changed.
    pub is_replaced: bool,
    /// The definitions of the indexes may have changed.
    pub has_definitions: bool,
    /// Whether uncommitted changes of this slot were already put into the search indexes.
    pub were_shown: bool,
}

/// Tells the indexer what has changed in these slots. See [`Indexer::publish`] for `lsn`.
#[cold]
pub(super) fn publish<'s>(
    indexer: Option<&dyn Indexer>,
    slots: impl Iterator<Item = &'s mut Slot>,
    lsn: Option<Lsn>,
) {
    let mut slots: smallvec::SmallVec<_, 2> =
        slots.filter_map(|slot| Some((slot.touched.take()?, slot))).collect();
    let changes = slots.iter().map(|(touched, slot)| SlotChanges {
        slot,
        keys: &touched.keys[touched.shown.map_or(0, |shown| shown.keys)..],
        is_replaced: touched.is_replaced,
        has_definitions: touched.has_definitions,
        were_shown: touched.shown.is_some(),
    });
    let has_indexes = !slots.is_empty()
        && indexer.is_some_and(|it| it.publish(&smallvec::SmallVec::<_, 2>::from_iter(changes), lsn));
    for (mut touched, slot) in slots.drain(..) {
        if lsn.is_some() {
            slot.is_indexed &= has_indexes;
            continue;
        }
        let is_replaced =
            std::mem::take(&mut touched.is_replaced) || touched.shown.is_some_and(|it| it.is_replaced);
        touched.shown = Some(Shown { keys: touched.keys.len(), is_replaced });
        slot.touched = Some(touched);
    }
}
