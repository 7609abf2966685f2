//! Tracks how long this node's disk takes for a sync. Raft does nothing else while it waits for a sync, so
//! the metadata group's time limits grow by multiples of this time. On a fast disk the limits are unchanged.

use std::sync::Arc;

use holdfast_net::platform;
use holdfast_storage::platform::locks::Mutex;

/// A sync that takes longer than this counts as only this long, so that a disk that hung once does not in
/// effect disable the time limits.
const SYNC_MS_MAX: u64 = 5000;
/// A measured sync time is forgotten after this long.
const REMEMBERED_MS: u64 = 30_000;
/// A sync that takes this long counts as slow. The metadata group then avoids unnecessary syncs and long
/// queues.
const SLOW_MS: u64 = 100;

#[derive(Default)]
struct Times {
    /// When the current write began.
    writing_since_ms: Option<u64>,
    /// How long the last durable write of the group's log took.
    last_took_ms: u64,
    last_ended_ms: u64,
    /// How long syncs of the shard's log take, if they are slow. This is needed because the metadata group's
    /// own log is written too rarely to measure the disk.
    of_shard_ms: u64,
}

/// Measured write and sync times of this node's disk.
#[derive(Clone, Default)]
pub struct DiskTime(Arc<Mutex<Times>>);

impl DiskTime {
    /// Notes that a write of the group's log begins.
    pub fn begin_write(&self) {
        self.0.lock().writing_since_ms = Some(platform::now_ms());
    }

    /// Notes that the write has ended.
    pub fn end_write(&self, was_synced: bool) {
        let (mut times, now_ms) = (self.0.lock(), platform::now_ms());
        if let Some(since_ms) = times.writing_since_ms.take().filter(|_| was_synced) {
            times.last_took_ms = now_ms.saturating_sub(since_ms);
            times.last_ended_ms = now_ms;
        }
    }

    /// Notes how long syncs of the shard's log take, ms; 0 if they are not slow.
    pub fn note_shard_syncs(&self, ms: u64) {
        self.0.lock().of_shard_ms = ms;
    }

    /// How long the write that is under way has taken so far, ms. A long time means that the disk hangs or is
    /// full.
    pub fn busy_ms(&self) -> u64 {
        self.0.lock().writing_since_ms.map_or(0, |since_ms| platform::now_ms().saturating_sub(since_ms))
    }

    /// How long a sync is expected to take, ms.
    pub fn sync_ms(&self) -> u64 {
        let times = self.0.lock();
        let is_recent = platform::now_ms() < times.last_ended_ms + REMEMBERED_MS;
        times.of_shard_ms.max(if is_recent { times.last_took_ms } else { 0 }).min(SYNC_MS_MAX)
    }

    /// Whether syncs are slow.
    pub fn is_slow(&self) -> bool {
        self.sync_ms() >= SLOW_MS
    }

    /// Whether a slow write is under way.
    pub fn is_busy(&self) -> bool {
        self.busy_ms() >= SLOW_MS
    }
}
