//! Limits the memory in which searches collect their results.
//!
//! All searches that run at the same time share one limit, because a limit for each search would be
//! multiplied by the number of threads.

use std::cell::Cell;

use holdfast_commands::results::check_memory;
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_storage::slots::LockedSlots;
use holdfast_storage::types::limits::MAXMEMORY;

use crate::indexes::Indexes;

/// The limit on a node that has no `maxmemory`, or a very large one.
const BYTES_MAX: usize = 1 << 30;
/// A search reserves memory in steps of this size. The first step needs no reservation, so that a large
/// search cannot make the small searches of other clients fail.
const STEP_BYTES: usize = 4 << 20;

/// `maxmemory` divided by `divisor`, but at least one step and at most [`BYTES_MAX`].
pub(crate) fn share_of_maxmemory(divisor: usize) -> usize {
    match MAXMEMORY.get() {
        0 => BYTES_MAX,
        bytes => (bytes / divisor).clamp(STEP_BYTES, BYTES_MAX),
    }
}

/// The memory that one search uses for its results. Dropping it ends the reservation.
pub(crate) struct RowMemory<'m> {
    indexes: &'m Indexes,
    /// The limit for the reservations of all searches together.
    room_bytes: usize,
    used_bytes: Cell<usize>,
    /// This never shrinks, because the allocator does not return freed memory at once.
    reserved_bytes: Cell<usize>,
    /// The value of `used_bytes` when [`Self::check_machine`] last asked the kernel.
    checked_bytes: Cell<usize>,
}

impl<'m> RowMemory<'m> {
    /// Searches may use the `free_bytes` that are left of `maxmemory`. A cache is always full, so they may
    /// use half of `maxmemory` in any case.
    pub fn new(indexes: &'m Indexes, free_bytes: u64) -> Self {
        Self::with_room(indexes, (free_bytes.min(BYTES_MAX as u64) as usize).max(share_of_maxmemory(2)))
    }

    fn with_room(indexes: &'m Indexes, room_bytes: usize) -> Self {
        let (used_bytes, reserved_bytes, checked_bytes) = Default::default();
        Self { indexes, room_bytes, used_bytes, reserved_bytes, checked_bytes }
    }

    pub fn used_bytes(&self) -> usize {
        self.used_bytes.get()
    }

    /// Notes that the search needs `bytes` more bytes. Fails if the limit does not allow that.
    pub fn add(&self, bytes: usize) -> CommandResult {
        self.set(self.used_bytes().saturating_add(bytes))
    }

    /// Notes that the search now needs `bytes` bytes in total. Fails if the limit does not allow that.
    pub fn set(&self, bytes: usize) -> CommandResult {
        let missing = bytes.saturating_sub(STEP_BYTES + self.reserved_bytes.get());
        if missing > 0 {
            let more = missing.max(STEP_BYTES);
            self.indexes.with_cursors(|cursors| {
                let total = cursors.running_bytes.saturating_add(more);
                if total > self.room_bytes {
                    return Err(self.exhausted());
                }
                cursors.running_bytes = total;
                Ok(())
            })?;
            self.reserved_bytes.update(|reserved| reserved + more);
        }
        self.used_bytes.set(bytes);
        Ok(())
    }

    /// Checks that the process may continue to grow, because the machine may have less memory than the limit
    /// allows. Asking the kernel is slow, so that is done only after every second step.
    pub fn check_machine(&self, data: &LockedSlots<'_>) -> CommandResult {
        if self.used_bytes() > self.checked_bytes.get() + 2 * STEP_BYTES {
            self.checked_bytes.set(self.used_bytes());
            check_memory(data, 2 * STEP_BYTES)?;
        }
        Ok(())
    }

    fn exhausted(&self) -> CommandError {
        let text = format!(
            "OOM the results of the running searches need more than {} bytes. Narrow the query, or load \
             fewer fields",
            self.room_bytes
        );
        CommandError::Text(text.into())
    }
}

impl Drop for RowMemory<'_> {
    fn drop(&mut self) {
        if let reserved @ 1.. = self.reserved_bytes.get() {
            self.indexes.with_cursors(|cursors| cursors.running_bytes -= reserved);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn searches_share_one_limit_and_a_small_search_is_never_refused() {
        let indexes = Indexes::new(true);
        let [large, other] = [(); 2].map(|()| RowMemory::with_room(&indexes, 10 * STEP_BYTES));
        assert!(large.add(11 * STEP_BYTES).is_ok());
        assert!(large.add(1).is_err());
        assert!(other.add(STEP_BYTES).is_ok());
        assert!(other.add(1).is_err());
        drop(large);
        assert!(other.add(10 * STEP_BYTES).is_ok());
    }
}
