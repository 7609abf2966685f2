//! The node's memory, and what is left of `maxmemory`.

use std::sync::atomic::Ordering;

use super::Node;
use crate::config::{Config, MaxmemoryPolicy};

impl Node {
    /// Whether data (as of now), the slots that hold them, and clients' buffers (as last measured) take more
    /// than `maxmemory`.
    pub fn is_over_memory(&self, config: &Config) -> bool {
        let limit = config.maxmemory;
        limit > 0 && self.all_memory_bytes() > limit
    }

    /// The memory that counts towards `maxmemory`, bytes.
    pub fn all_memory_bytes(&self) -> u64 {
        let slots = self.store.slots();
        slots.own_bytes() + slots.memory_bytes() + self.buffer_bytes.load(Ordering::Relaxed)
    }

    /// Memory of slots, data and clients' buffers, bytes, as last measured.
    pub fn used_memory_bytes(&self) -> u64 {
        self.used_memory_bytes.load(Ordering::Relaxed)
    }

    /// Raises the recorded peak memory to `used_bytes` if that is higher, and returns the peak.
    pub fn raise_peak_memory(&self, used_bytes: u64) -> u64 {
        self.peak_memory_bytes.fetch_max(used_bytes, Ordering::Relaxed).max(used_bytes)
    }

    /// Stores the memory of clients that the housekeeping has measured, and updates
    /// [`Self::used_memory_bytes`].
    pub fn note_sample(&self, buffer_bytes: u64) {
        self.buffer_bytes.store(buffer_bytes, Ordering::Relaxed);
        self.measure_memory();
        self.report_memory_left();
    }

    /// Updates [`Self::used_memory_bytes`]. The size of the data is kept up to date with every change, so
    /// this is cheap.
    pub fn measure_memory(&self) {
        let used_memory_bytes = self.all_memory_bytes() + self.store.slots().unfinished_bytes();
        self.used_memory_bytes.store(used_memory_bytes, Ordering::Relaxed);
        self.raise_peak_memory(used_memory_bytes);
    }

    /// Tells other masters how much memory is left, so that they do not hand over slots whose keys would not
    /// fit.
    pub(super) fn report_memory_left(&self) {
        let Some(cluster) = &self.cluster else { return };
        let config = self.config.snapshot();
        // With an eviction policy no limit is reported, because arriving keys evict others.
        let is_limited = config.maxmemory > 0 && config.maxmemory_policy == MaxmemoryPolicy::Noeviction;
        let left =
            if is_limited { config.maxmemory.saturating_sub(self.used_memory_bytes()) } else { u64::MAX };
        cluster.note_memory_left(left);
    }
}
