//! Checks that a command's result fits into the memory margin, which is twice `maxmemory` plus 128 MiB.
//!
//! The node counts the memory of its data, but not the allocator's half-empty pages, which can take as much
//! memory again. So a client's command is also checked against the real size of the process.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use super::LockedSlots;
use crate::platform::{clock, heap, memory, threads};
use crate::slots::copy;
use crate::types::cold;
use crate::types::deferred_free::backlog_bytes;
use crate::types::limits::{FIXED_MARGIN_BYTES, MAXMEMORY};

/// The memory margin is twice `maxmemory` plus 128 MiB. Data may use this many bytes of the 128 MiB; the
/// program and its buffers need the rest.
const SPARE_BYTES: usize = 32 << 20;
/// Allocations up to this size are always allowed, even on a node whose `maxmemory` was set far below the
/// size of its data.
const UNCHECKED_BYTES: usize = 4 << 20;

impl LockedSlots<'_> {
    /// How many bytes a client's command may allocate, once all garbage is freed.
    pub fn memory_left(&self) -> usize {
        self.counted_left().min(recent_growth_left().saturating_add(backlog_bytes())).max(UNCHECKED_BYTES)
    }

    /// Bytes of the memory margin (twice `maxmemory` plus 128 MiB) that are left after subtracting the
    /// accounted size of the data.
    fn counted_left(&self) -> usize {
        let maxmemory @ 1.. = MAXMEMORY.get() else { return usize::MAX };
        let used = (self.slots.memory_bytes()
            + self.slots.unfinished_bytes()
            + self.slots.index_bytes()
            + cold::store().cached_bytes()) as usize
            + copy::kept_bytes();
        maxmemory.saturating_mul(2).saturating_add(SPARE_BYTES).saturating_sub(used).max(UNCHECKED_BYTES)
    }

    /// Whether the accounted size of the data leaves room for this many bytes. Call this before the first
    /// change. If the only obstacle is memory that is waiting to be freed in the background, this waits until
    /// that memory is freed.
    pub fn has_memory_for(&self, bytes: usize) -> bool {
        if bytes <= UNCHECKED_BYTES || MAXMEMORY.get() == 0 {
            return true;
        }
        let Some(left) = self.counted_left().checked_sub(bytes) else { return false };
        wait_until_garbage_is_below(left + UNCHECKED_BYTES);
        true
    }

    /// Whether the process may grow by this many bytes from its current size. For more than 4 MiB, this reads
    /// the kernel's memory statistics, and if necessary waits for memory that is being freed in the
    /// background.
    pub fn may_grow_by(&self, bytes: usize) -> bool {
        if bytes <= UNCHECKED_BYTES || bytes <= growth_left() {
            return true;
        }
        wait_until_garbage_is_below(UNCHECKED_BYTES);
        heap::purge();
        bytes <= growth_left()
    }
}

fn wait_until_garbage_is_below(bytes: usize) {
    // The threads that free memory in the background take no lock, so this loop cannot wait forever.
    while threads::are_real() && backlog_bytes() > bytes {
        threads::sleep(Duration::from_millis(1));
    }
}

/// By how many bytes the process may grow. It may grow up to the memory margin, and beyond the margin as long
/// as the machine and the process's cgroups have memory available.
fn growth_left() -> usize {
    /// Memory that is set aside for the program's code, and for the log's buffers while a result is stored.
    const RESERVED_BYTES: usize = 48 << 20;
    let maxmemory = MAXMEMORY.get();
    if maxmemory == 0 || !threads::are_real() {
        return usize::MAX;
    }
    let size = memory::resident_memory().anonymous_bytes as usize;
    let margin = maxmemory.saturating_mul(2).saturating_add(FIXED_MARGIN_BYTES);
    let most = margin.max(memory::size_max(size as u64) as usize);
    // Page tables and partly used huge pages grow with the process.
    most.saturating_sub(size + RESERVED_BYTES + most / 64)
}

/// A recently cached value of [`growth_left`], used for each script. Asking the kernel would take longer than
/// running a short script.
fn recent_growth_left() -> usize {
    const KEPT_MS: u64 = 20;
    static BYTES: AtomicUsize = AtomicUsize::new(usize::MAX);
    static READ_AT_MS: AtomicU64 = AtomicU64::new(0);
    if MAXMEMORY.get() == 0 || !threads::are_real() {
        return usize::MAX;
    }
    let now_ms = clock::monotonic_ms();
    if now_ms.abs_diff(READ_AT_MS.load(Relaxed)) > KEPT_MS {
        BYTES.store(growth_left(), Relaxed);
        READ_AT_MS.store(now_ms, Relaxed);
    }
    BYTES.load(Relaxed)
}
