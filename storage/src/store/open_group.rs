//! The first records of a group that a master sends in several pieces, because the group is too long for one
//! piece. These records wait in a temporary file until the group is complete, because the log accepts only
//! whole groups.

use holdfast_ids::Lsn;

use crate::log::format::decode_record;
use crate::log::long_group::LongGroup;
use crate::log::{AppendError, Log, LogHealth};

/// Verified records whose group continues in the next piece.
pub(super) struct OpenGroup {
    pub(super) start: Lsn,
    pub(super) end: Lsn,
    pub(super) group: LongGroup,
}

impl OpenGroup {
    /// A group that begins at `start`, without records yet.
    pub(super) fn new(start: Lsn) -> Self {
        Self { start, end: start, group: LongGroup::default() }
    }

    /// Adds the next records, all or none.
    ///
    /// # Errors
    /// When a record is damaged, or the records cannot be written to the disk.
    pub(super) fn push(&mut self, log: &Log, mut bytes: &[u8]) -> Result<(), AppendError> {
        if log.health() == LogHealth::NoSpace {
            return Err(AppendError::NoSpace);
        }
        let mut lsn = self.end;
        let mut added = Vec::new();
        while !bytes.is_empty() {
            let record = decode_record(bytes, lsn).map_err(|fault| AppendError::Damaged { lsn, fault })?;
            added.push((record.header, log.spill(&mut self.group.file, record.bytes)?));
            (lsn, bytes) = (record.end(), &bytes[record.bytes.len()..]);
        }
        self.end = lsn;
        self.group.records.append(&mut added);
        Ok(())
    }
}
