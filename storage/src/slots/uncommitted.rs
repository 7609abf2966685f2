//! A command's uncommitted changes, and why further changes may be refused.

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
}

impl Default for Uncommitted {
    fn default() -> Self {
        Self { record_bytes: 0, room_bytes: UNCHECKED_BYTES, grown_bytes: 0, writer: WriterNumber::default() }
    }
}

impl Uncommitted {
    #[inline]
    pub(super) fn add_record(&mut self, bytes: usize) {
        self.record_bytes += bytes;
    }
}
