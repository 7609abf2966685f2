//! A command's uncommitted changes, and why further changes may be refused.

use std::collections::BTreeSet;

use holdfast_ids::{DatabaseId, SlotId};

use super::slot::Slot;
use super::writers::WriterNumber;
use crate::log::long_group::{SpaceClaim, SpillFile};
use crate::platform::locks::{MappedMutexGuard, Mutex, MutexGuard};

/// Records up to this many bytes are accepted without a look at the disk: the log has a reserve for them.
const UNCHECKED_BYTES: usize = 64 << 10;

/// Why a change was refused. The refused change has not been made, and the command must make no further one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Refusal {
    /// Only the master's log may change these slots.
    #[error("the slots are closed to commands")]
    Closed,
    /// The node has become a standby or an import target since the command was admitted.
    #[error("this node is a standby or the target of an import")]
    ImportTarget,
    /// The log's disk has no space for the record.
    #[error("the log's disk has no space for the change")]
    NoSpace,
    /// The change would exceed the memory margin.
    #[error("the change does not fit into memory")]
    NoMemory,
    /// The change needs a higher format level.
    #[error("{}", holdfast_ids::UPGRADE_UNFINISHED)]
    UpgradeUnfinished,
}

/// What a command, transaction or script has changed and not committed yet.
pub(super) struct Uncommitted {
    /// Upper bound for the bytes of the uncommitted records.
    pub(super) record_bytes: usize,
    /// Set once the records have become too long for memory: their file, and `record_bytes` at the last
    /// spill.
    pub(super) spilled: Option<Box<(SpillFile, usize)>>,
    /// Bytes of records for which there is space.
    pub(super) room_bytes: usize,
    /// Keeps other commands from counting on that space.
    pub(super) claim: Option<SpaceClaim>,
    /// By how many bytes the data have grown, as of the last `LockedSlots::count_memory`.
    pub(super) grown_bytes: i64,
    /// The writer of the changes.
    pub(super) writer: WriterNumber,
    /// Only for the databases whose size or keys a command has asked for. Reads fill it, so it needs a
    /// lock; no other thread takes that.
    added_keys: Mutex<Vec<(DatabaseId, AddedKeys)>>,
}

/// What the counts of a database's keys do not have yet.
#[derive(Default)]
pub(super) struct AddedKeys {
    /// By how many keys the database has grown.
    pub(super) count: i64,
    /// The slots that have more keys than are counted.
    pub(super) slots: BTreeSet<SlotId>,
}

impl AddedKeys {
    fn add(&mut self, id: SlotId, uncounted: i64) {
        self.count += uncounted;
        if uncounted > 0 {
            self.slots.insert(id)
        } else {
            self.slots.remove(&id)
        };
    }
}

impl Default for Uncommitted {
    fn default() -> Self {
        Self {
            record_bytes: 0,
            spilled: None,
            room_bytes: UNCHECKED_BYTES,
            claim: None,
            grown_bytes: 0,
            writer: WriterNumber::default(),
            added_keys: Mutex::default(),
        }
    }
}

impl Uncommitted {
    /// The keys that were added to the database. Only the first call walks the `held` slots. From then on
    /// [`Self::before_change`] and [`Self::after_change`] keep the result right.
    pub(super) fn added_keys<'s>(
        &self,
        database: DatabaseId,
        held: impl Iterator<Item = (SlotId, &'s Slot)>,
    ) -> MappedMutexGuard<'_, AddedKeys> {
        MutexGuard::map(self.added_keys.lock(), |all| {
            let index = all.iter().position(|(known, _)| *known == database).unwrap_or_else(|| {
                let mut added = AddedKeys::default();
                held.for_each(|(id, slot)| added.add(id, slot.uncounted_keys(database)));
                all.push((database, added));
                all.len() - 1
            });
            &mut all[index].1
        })
    }

    #[inline]
    pub(super) fn before_change(&mut self, slot: &Slot) {
        for (database, added) in self.added_keys.get_mut() {
            added.count -= slot.uncounted_keys(*database);
        }
    }

    #[inline]
    pub(super) fn after_change(&mut self, id: SlotId, slot: &Slot) {
        for (database, added) in self.added_keys.get_mut() {
            added.add(id, slot.uncounted_keys(*database));
        }
    }
}
