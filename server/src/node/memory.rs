//! The node's memory usage, and how much of `maxmemory` is still available.

use std::sync::atomic::Ordering;

use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::types::cold;

use super::Node;
use crate::client::client_memory;
use crate::config::{Config, MaxmemoryPolicy};
use crate::platform;

impl Node {
    /// Whether data (as of now), the slots that hold them, and clients' buffers (as last measured) take more
    /// than `maxmemory`, or together with the cold data take more than `maxdata`.
    #[inline]
    pub fn is_over_memory(&self, config: &Config) -> bool {
        config.limits_data() && (self.is_over_maxmemory(config) || self.is_over_data_limit(config))
    }

    fn is_over_maxmemory(&self, config: &Config) -> bool {
        let limit = config.maxmemory;
        limit > 0 && self.all_memory_bytes() > limit && self.stays_over(config)
    }

    /// Without `maxdata`, cold data can only be left from an earlier configuration. They then count towards
    /// `maxmemory`.
    fn is_over_data_limit(&self, config: &Config) -> bool {
        (config.maxdata > 0 || cold::store().data_bytes() > 0)
            && self.all_data_bytes() > config.data_bytes_max()
    }

    /// The error for a write that is refused because of [`Self::is_over_memory`].
    #[cold]
    pub fn oom_error(&self, config: &Config) -> CommandError {
        let is_over_maxdata = config.maxdata > 0 && self.is_over_data_limit(config);
        if is_over_maxdata { CommandError::OverMaxdata } else { CommandError::Oom }
    }

    /// What counts towards `maxdata`, in bytes. It is the memory that the node would use if nothing were
    /// cold.
    pub fn all_data_bytes(&self) -> u64 {
        self.all_memory_bytes() + cold::store().data_bytes()
    }

    /// Whether the node is above `maxmemory` and eviction cannot change that. A cache is often a little above
    /// its limit, because one command evicts only a part of the excess, and other workers add data meanwhile.
    pub fn is_out_of_memory(&self, config: &Config) -> bool {
        self.is_over_memory(config)
            && (config.maxmemory_policy == MaxmemoryPolicy::Noeviction
                || self.memory.has_nothing_to_evict.load(Ordering::Relaxed))
    }

    /// Records for [`Self::is_out_of_memory`] whether an attempt to make room found nothing more to delete.
    pub fn set_has_nothing_to_evict(&self, has_nothing: bool) {
        self.memory.has_nothing_to_evict.store(has_nothing, Ordering::Relaxed);
    }

    #[cold]
    fn stays_over(&self, config: &Config) -> bool {
        self.memory.clients.recount_largest();
        let (bytes, limit, counters) = (self.all_memory_bytes(), config.maxmemory, &cold::store().counters);
        if config.maxdata == 0 || counters.is_failing.load(Ordering::Relaxed) {
            return bytes > limit;
        }
        // Values that can become cold are no reason to refuse a write or to evict a key, because every writer
        // cools more than it adds. Nor would evicting cold keys make room for the clients' buffers.
        let evicts = config.maxmemory_policy != MaxmemoryPolicy::Noeviction;
        let excused_bytes = if evicts { self.memory.clients.bytes() } else { 0 };
        let fixed_bytes = bytes.saturating_sub(self.movable_bytes());
        // The estimate of the movable bytes may be old. A writer that finds nothing to cool knows better.
        let is_exhausted = counters.is_exhausted.load(Ordering::Relaxed);
        fixed_bytes > limit + excused_bytes || is_exhausted && bytes > limit + limit / 8 + excused_bytes
    }

    /// The memory of the clients' buffers in bytes, as last measured.
    pub fn client_bytes(&self) -> u64 {
        self.memory.clients.bytes()
    }

    /// The memory that counts towards `maxmemory`, bytes.
    pub fn all_memory_bytes(&self) -> u64 {
        let slots = self.store.slots();
        slots.own_bytes() + slots.memory_bytes() + self.index_bytes() + self.memory.clients.bytes()
    }

    /// The part of [`Self::all_memory_bytes`] that could not be moved to cold files. With `maxdata`, this is
    /// an estimate that may be some seconds old.
    pub fn fixed_memory_bytes(&self) -> u64 {
        self.all_memory_bytes().saturating_sub(self.movable_bytes())
    }

    /// The memory of the values that could be moved to cold files, in bytes. This is an estimate that may be
    /// some seconds old.
    pub fn movable_bytes(&self) -> u64 {
        if self.config.snapshot().maxdata == 0 {
            return 0;
        }
        self.store
            .slots()
            .memory_bytes()
            .saturating_sub(cold::store().counters.fixed_bytes.load(Ordering::Relaxed))
    }

    /// By how many bytes the data have grown since the previous call, as if no key had been evicted. The
    /// first call returns 0.
    pub fn take_data_growth_bytes(&self) -> u64 {
        let bytes = self.store.slots().data_bytes();
        self.memory.seen_data_bytes.lock().replace(bytes).map_or(0, |seen| bytes.saturating_sub(seen))
    }

    /// Keeps the eviction of this many bytes from hiding growth from [`Self::take_data_growth_bytes`].
    pub fn note_evicted_bytes(&self, bytes: u64) {
        let mut seen = self.memory.seen_data_bytes.lock();
        *seen = seen.map(|seen| seen.saturating_sub(bytes));
    }

    /// Memory of slots, data and clients' buffers, bytes, as last measured.
    pub fn used_memory_bytes(&self) -> u64 {
        self.memory.used_bytes.load(Ordering::Relaxed)
    }

    /// Raises the recorded peak memory to `used_bytes` if that is higher, and returns the peak.
    pub fn raise_peak_memory(&self, used_bytes: u64) -> u64 {
        let before = self.memory.peak_bytes.fetch_max(used_bytes, Ordering::Relaxed);
        if used_bytes > before {
            self.memory.peak_at_ms.store(platform::wall_clock_ms(), Ordering::Relaxed);
        }
        before.max(used_bytes)
    }

    /// When the peak memory was measured (wall clock, ms).
    pub fn peak_memory_at_ms(&self) -> u64 {
        self.memory.peak_at_ms.load(Ordering::Relaxed)
    }

    /// Enforces `maxmemory-clients`, measures the memory of clients, and updates [`Self::used_memory_bytes`].
    pub fn sample_memory(&self) {
        // Otherwise keys would be evicted to make room for clients that are about to be disconnected.
        client_memory::keep_all_to_limit(&self.clients, &self.config.snapshot());
        self.memory.clients.take(&self.clients);
        self.measure_memory();
        self.report_memory_left();
    }

    /// Updates [`Self::used_memory_bytes`]. The size of the data is kept up to date with every change, so
    /// this is cheap.
    pub fn measure_memory(&self) {
        let used_memory_bytes =
            self.all_memory_bytes() + self.store.slots().unfinished_bytes() + cold::store().cached_bytes();
        self.memory.used_bytes.store(used_memory_bytes, Ordering::Relaxed);
        self.raise_peak_memory(used_memory_bytes);
    }

    /// Tells other masters how much memory is left, so that they do not hand over slots whose keys would not
    /// fit.
    pub(super) fn report_memory_left(&self) {
        let Some(cluster) = &self.cluster else { return };
        let config = self.config.snapshot();
        // With an eviction policy no limit is reported, because arriving keys evict others.
        let refuses = config.maxmemory_policy == MaxmemoryPolicy::Noeviction;
        let left =
            |limit: u64, used| if limit > 0 && refuses { limit.saturating_sub(used) } else { u64::MAX };
        let unfinished = self.store.slots().unfinished_bytes();
        let data_left = left(config.data_bytes_max(), self.all_data_bytes() + unfinished);
        let used = self.fixed_memory_bytes() + unfinished;
        // It is not known how much of a slot can be cold. So with `maxdata`, memory counts only once it is
        // getting short.
        let may_be_cold = config.maxdata > 0 && used < config.maxmemory / 4 * 3;
        cluster.note_memory_left(if may_be_cold {
            data_left
        } else {
            data_left.min(left(config.maxmemory, used))
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::testing::TestNode;

    #[test]
    fn a_long_reply_counts_against_maxmemory_only_until_it_is_sent() {
        let (test, address) = (TestNode::standalone(), ([127, 0, 0, 1], 1).into());
        let (mut writer, reader) = (test.client(), test.node.clients.connect(address, address, 0));
        writer.call("CONFIG SET maxmemory 100mb");
        reader.memory.output_buffer_bytes.store(200 << 20, Ordering::Relaxed);
        test.node.sample_memory();
        assert!(writer.call("SET k v").starts_with("OOM"));
        reader.memory.output_buffer_bytes.store(0, Ordering::Relaxed);
        assert_eq!(writer.call("SET k v"), "OK");
    }

    #[test]
    fn clients_above_their_limit_are_disconnected_before_they_count_for_maxmemory() {
        let test = TestNode::standalone();
        let (mut admin, slow) = (test.client(), test.client());
        assert_eq!(admin.call("CONFIG SET maxmemory 100mb maxmemory-clients 3mb"), "OK");
        slow.session.info.memory.output_buffer_bytes.store(200 << 20, Ordering::Relaxed);
        test.node.sample_memory();
        assert!(slow.session.info.killed.load(Ordering::Relaxed));
        assert!(!test.node.is_over_memory(&test.node.config.snapshot()));
    }
}
