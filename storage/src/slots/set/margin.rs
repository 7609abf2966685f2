//! Checks that a command's result fits into the memory margin: twice `maxmemory` and 128 MiB.

use std::time::Duration;

use super::LockedSlots;
use crate::platform::threads;
use crate::slots::copy;
use crate::types::deferred_free::backlog_bytes;
use crate::types::limits::MAXMEMORY;

/// The part of the 128 MiB that data may take. The program and its buffers need the rest.
const SPARE_BYTES: usize = 32 << 20;
/// This much is always granted, also on a node whose `maxmemory` was set far below its data.
const UNCHECKED_BYTES: usize = 4 << 20;

impl LockedSlots<'_> {
    /// How many bytes the command may allocate, once all garbage is freed.
    pub fn memory_left(&self) -> usize {
        let maxmemory @ 1.. = MAXMEMORY.get() else { return usize::MAX };
        let used = (self.slots.memory_bytes() + self.slots.unfinished_bytes()) as usize + copy::kept_bytes();
        maxmemory.saturating_mul(2).saturating_add(SPARE_BYTES).saturating_sub(used).max(UNCHECKED_BYTES)
    }

    /// Whether the command may allocate this many bytes. Call it before the first change. If only garbage is
    /// in the way, it waits until that is freed.
    pub fn has_memory_for(&self, bytes: usize) -> bool {
        if bytes <= UNCHECKED_BYTES || MAXMEMORY.get() == 0 {
            return true;
        }
        let Some(left) = self.memory_left().checked_sub(bytes) else { return false };
        // The threads that free take no lock, so this ends.
        while threads::are_real() && backlog_bytes() > left + UNCHECKED_BYTES {
            threads::sleep(Duration::from_millis(1));
        }
        true
    }
}
