//! Remembers the last few large values that were read from cold files.
//!
//! When memory is very short, even a value that is in use becomes cold. A queue of 500 KB would then be read
//! and written for every push. So these few values stay in memory while they are used.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

/// The number of values that are remembered.
const COUNT: usize = 8;
/// A smaller value is cheap to read again, and would only displace the large ones.
const BYTES_MIN: usize = 16 << 10;

/// The values, each as a number that its reader has chosen. Two values rarely have the same number, and then
/// one more value stays in memory.
pub(crate) struct RecentReads {
    ids: [AtomicU64; COUNT],
    next: AtomicUsize,
}

impl RecentReads {
    pub(super) const fn new() -> Self {
        Self { ids: [const { AtomicU64::new(0) }; COUNT], next: AtomicUsize::new(0) }
    }

    /// Records that a value of this size was read.
    pub(crate) fn note(&self, id: u64, bytes: usize) {
        if bytes >= BYTES_MIN {
            self.ids[self.next.fetch_add(1, Relaxed) % COUNT].store(id, Relaxed);
        }
    }

    /// Whether a value of this size is one of the last large ones that were read, and is so small that all
    /// of them fit into a quarter of `memory_limit`. A value of up to 1 MB always counts as small enough.
    pub(crate) fn contains(&self, id: impl FnOnce() -> u64, bytes: usize, memory_limit: u64) -> bool {
        let bytes_max = (memory_limit as usize / (4 * COUNT)).max(1 << 20);
        (BYTES_MIN..=bytes_max).contains(&bytes) && {
            let id = id();
            self.ids.iter().any(|known| known.load(Relaxed) == id)
        }
    }
}
