//! A command's uncommitted changes, and why further changes may be refused.

use std::collections::BTreeSet;

use holdfast_ids::{DatabaseId, SlotId};

use super::slot::Slot;
use super::writers::WriterNumber;
use crate::log::long_group::{SpaceClaim, SpillFile};
use crate::platform::locks::{MappedMutexGuard, Mutex, MutexGuard};

/// Records up to this many bytes are accepted without checking the free disk space, because the log's reserve
/// has room for them.
const UNCHECKED_BYTES: usize = 64 << 10;

/// Why a change was refused. The refused change has not been made, and the command must make no further one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Refusal {
    /// Commands may not change these slots; only records from the master may.
    #[error("commands cannot change these slots; only records from the master can")]
    Closed,
    /// The node has become a standby or an import target since the command was admitted.
    #[error("this node is a standby or the target of an import")]
    ImportTarget,
    /// The log's disk has no space for the record.
    #[error("the log's disk has no space for the change")]
    NoSpace,
    /// The change would exceed the memory margin, which is twice `maxmemory` plus 128 MiB.
    #[error("the change does not fit into memory")]
    NoMemory,
    /// The change needs a higher format level, which is enabled only when the upgrade is finished.
    #[error("{}", holdfast_ids::UPGRADE_UNFINISHED)]
    UpgradeUnfinished,
}

/// What a command, transaction or script has changed and not committed yet.
pub(super) struct Uncommitted {
    /// Upper bound for the bytes of the uncommitted records.
    pub(super) record_bytes: usize,
    /// Set once the records have become too long for memory. Holds their temporary file, and the value of
    /// `record_bytes` when records were last written to that file.
    pub(super) spilled: Option<Box<(SpillFile, usize)>>,
    /// Bytes of records for which there is space.
    pub(super) room_bytes: usize,
    /// Reserves the disk space for `room_bytes`, so that other commands cannot use it.
    pub(super) claim: Option<SpaceClaim>,
    /// By how many bytes the data have grown, as of the last `LockedSlots::count_memory`.
    pub(super) grown_bytes: i64,
    /// Identifies who made the changes, such as a client or a migration.
    pub(super) writer: WriterNumber,
    /// The keys added by uncommitted changes, tracked only for databases whose size or keys a command has
    /// asked for. Methods that take `&self` fill this field, so it needs a lock, but no other thread takes
    /// that lock.
    added_keys: Mutex<Vec<(DatabaseId, AddedKeys)>>,
}

/// The keys that uncommitted changes have added to a database, which the node's key counts do not include
/// yet.
#[derive(Default)]
pub(super) struct AddedKeys {
    /// By how many keys the database has grown.
    pub(super) count: i64,
    /// The slots that now have more keys than the node's key counts say.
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
