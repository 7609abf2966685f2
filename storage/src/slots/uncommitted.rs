//! A command's uncommitted changes, and why further changes may be refused.

use holdfast_ids::DatabaseId;

use super::slot::Slot;
use super::writers::WriterNumber;

/// Records up to this many bytes are accepted without a look at the disk: the log has a reserve for them.
const UNCHECKED_BYTES: usize = 64 << 10;

/// Why a change was refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// Only the master's log may change these slots.
    Closed,
    /// The node has become a standby or an import target since the command was admitted.
    ImportTarget,
    /// The log's disk has no space for the record.
    NoSpace,
}

/// What a command, transaction or script has changed and not committed yet.
pub(super) struct Uncommitted {
    /// Upper bound for the bytes of the uncommitted records.
    pub(super) record_bytes: usize,
    /// Bytes of records for which there is space.
    pub(super) room_bytes: usize,
    /// By how many bytes the data have grown, as of the last `LockedSlots::count_memory`.
    pub(super) grown_bytes: i64,
    /// The writer of the changes.
    pub(super) writer: WriterNumber,
    /// By how many keys these databases have grown. It has only those whose size a command has asked for.
    added_keys: Vec<(DatabaseId, i64)>,
}

impl Default for Uncommitted {
    fn default() -> Self {
        Self {
            record_bytes: 0,
            room_bytes: UNCHECKED_BYTES,
            grown_bytes: 0,
            writer: WriterNumber::default(),
            added_keys: Vec::new(),
        }
    }
}

impl Uncommitted {
    #[inline]
    pub(super) fn add_record(&mut self, bytes: usize) {
        self.record_bytes += bytes;
    }

    /// By how many keys the database has grown. Only the first call needs `count`, which walks all held
    /// slots. From then on [`Self::count_keys`] keeps the number right.
    pub(super) fn added_keys(&mut self, database: DatabaseId, count: impl FnOnce() -> i64) -> i64 {
        if let Some(&(_, added)) = self.added_keys.iter().find(|(known, _)| *known == database) {
            return added;
        }
        let added = count();
        self.added_keys.push((database, added));
        added
    }

    /// Call this with `sign` -1 before a slot is changed, and with 1 afterwards.
    #[inline]
    pub(super) fn count_keys(&mut self, slot: &Slot, sign: i64) {
        for (database, added) in &mut self.added_keys {
            *added += sign * slot.uncounted_keys(*database);
        }
    }
}
