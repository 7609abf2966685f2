//! The first records of a group that a master sends in several pieces, because the group is too long for one
//! piece. They are kept in memory until the group is complete, because the log takes only whole groups.

use holdfast_ids::Lsn;

/// Whole records from `start` on, whose group continues in the next piece. Empty when no group is open.
#[derive(Default)]
pub(super) struct OpenGroup {
    start: Lsn,
    bytes: Vec<u8>,
}

impl OpenGroup {
    /// Whether a group is open and its next piece begins at `at`.
    pub(super) fn continues_at(&self, at: Lsn) -> bool {
        !self.bytes.is_empty() && self.start.advance(self.bytes.len() as u64) == at
    }

    /// Adds a piece; it opens a group when none is open.
    pub(super) fn push(&mut self, at: Lsn, bytes: &[u8]) {
        if self.bytes.is_empty() {
            self.start = at;
        }
        self.bytes.extend_from_slice(bytes);
    }

    /// Removes the newest piece, which begins at `at`.
    pub(super) fn remove_last_piece(&mut self, at: Lsn) {
        self.bytes.truncate(at.since(self.start) as usize);
    }

    /// Where the group begins, and its bytes so far.
    pub(super) fn start_and_bytes(&self) -> (Lsn, &[u8]) {
        (self.start, &self.bytes)
    }

    /// Closes the group and drops its bytes. The master will then resend this group from its beginning, or
    /// send a different group.
    pub(super) fn clear(&mut self) {
        self.bytes = Vec::new();
    }
}
