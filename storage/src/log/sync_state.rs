//! What the workers and the log's thread share: how often the log is synced, and the requests that wake the
//! thread.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

use super::thread_waker::ThreadWaker;
use crate::platform::clock;
use crate::platform::locks::Mutex;

/// A disk is slow when two syncs in a row take this long.
const SLOW_DISK_MS: u64 = 300;
/// Upper limit for the reported sync time. Timeouts grow with that time, so without a limit, a disk that once
/// hung would make them far too long.
const SLOW_DISK_MS_MAX: u64 = 5000;
/// The sync time of a slow disk is measured again when the log has not been synced for this many ms.
const MEASURE_AGAIN_MS: u64 = 5000;

/// A write or a sync that takes longer than this many ms counts as a pause of the disk.
pub const SLOW_OPERATION_MS: u64 = 150;

/// When written records are made durable (`appendfsync`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum FsyncPolicy {
    /// Records are synced immediately, and replies wait for the sync.
    Always,
    /// Once a second.
    #[default]
    EverySecond,
    /// Records are synced once a second, as under `everysec`, but the kernel is not asked to begin writing
    /// them before the sync.
    No,
}

/// State shared by the workers and the log's thread.
pub(super) struct SyncState {
    policy: AtomicU8,
    /// Everything written is to be made durable at once, whatever the policy says.
    sync_at_once: AtomicBool,
    pub(super) waker: ThreadWaker,
    /// Held during a sync and during a truncation, so that no sync works on records that are being removed.
    pub(super) exclusive: Mutex<()>,
    fsyncs: AtomicU64,
    last_fsync_us: AtomicU64,
    /// Duration of the second most recent sync, in microseconds.
    previous_fsync_us: AtomicU64,
    /// When the last sync ended, on the monotonic clock.
    synced_at_ms: AtomicU64,
    /// See [`super::LogConfig::measures_slow_disk`].
    measures_slow_disk: bool,
    slow_fsyncs: AtomicU64,
    /// See [`super::Log::awaited_slow_syncs_ms`].
    pub(super) awaited_slow_syncs_ms: AtomicU64,
    /// When the durable watermark was last written, on the monotonic clock.
    pub(super) watermark_at_us: AtomicU64,
}

impl SyncState {
    pub(super) fn new(policy: FsyncPolicy, measures_slow_disk: bool) -> Self {
        Self {
            policy: AtomicU8::new(policy as u8),
            sync_at_once: AtomicBool::new(false),
            waker: ThreadWaker::default(),
            exclusive: Mutex::new(()),
            fsyncs: AtomicU64::new(0),
            last_fsync_us: AtomicU64::new(0),
            previous_fsync_us: AtomicU64::new(0),
            synced_at_ms: AtomicU64::new(0),
            measures_slow_disk,
            slow_fsyncs: AtomicU64::new(0),
            awaited_slow_syncs_ms: AtomicU64::new(0),
            watermark_at_us: AtomicU64::new(0),
        }
    }

    pub(super) fn set_policy(&self, policy: FsyncPolicy) {
        self.policy.store(policy as u8, Ordering::Release);
        self.request_sync();
    }

    pub(super) fn policy(&self) -> FsyncPolicy {
        match self.policy.load(Ordering::Acquire) {
            code if code == FsyncPolicy::Always as u8 => FsyncPolicy::Always,
            code if code == FsyncPolicy::No as u8 => FsyncPolicy::No,
            _ => FsyncPolicy::EverySecond,
        }
    }

    /// Whether everything written is to be made durable at once, whatever the policy says.
    pub(super) fn syncs_at_once(&self) -> bool {
        self.sync_at_once.load(Ordering::Acquire)
    }

    /// Called after each write. Requests a sync if the new records are to be made durable at once.
    pub(super) fn on_written(&self) {
        if self.policy() == FsyncPolicy::Always || self.sync_at_once.load(Ordering::Acquire) {
            self.request_sync();
        }
    }

    /// Sets whether everything written is to be made durable at once, whatever the policy says.
    pub(super) fn set_sync_at_once(&self, on: bool) {
        if self.sync_at_once.swap(on, Ordering::AcqRel) != on && on {
            self.request_sync();
        }
    }

    /// Wakes the log's thread to make everything written durable now.
    pub(super) fn request_sync(&self) {
        self.waker.request_sync();
    }

    pub(super) fn stop(&self) {
        self.waker.stop();
    }

    /// Counts a sync that has taken this long.
    pub(super) fn count_sync(&self, took_us: u64) {
        // A sync that takes longer counts as delayed, as for Redis's `aof_delayed_fsync`.
        const SLOW_US: u64 = 2_000_000;
        let previous_us = self.last_fsync_us.swap(took_us, Ordering::Relaxed);
        self.previous_fsync_us.store(previous_us, Ordering::Relaxed);
        self.synced_at_ms.store(clock::monotonic_ms(), Ordering::Relaxed);
        self.fsyncs.fetch_add(1, Ordering::Relaxed);
        let is_awaited = self.policy() == FsyncPolicy::Always || self.syncs_at_once();
        if is_awaited && took_us / 1000 > SLOW_OPERATION_MS {
            self.awaited_slow_syncs_ms.fetch_add(took_us / 1000, Ordering::Relaxed);
        }
        self.slow_fsyncs.fetch_add(u64::from(took_us > SLOW_US), Ordering::Relaxed);
    }

    /// See [`super::Log::slow_sync_ms`]. `running_ms` says how long the current sync has been running.
    pub(super) fn slow_sync_ms(&self, running_ms: u64) -> u64 {
        let ms = |us: &AtomicU64| us.load(Ordering::Relaxed) / 1000;
        let both_ms = ms(&self.last_fsync_us).min(ms(&self.previous_fsync_us).max(running_ms));
        if both_ms < SLOW_DISK_MS { 0 } else { both_ms.min(SLOW_DISK_MS_MAX) }
    }

    /// Whether to sync although nothing was written: to see whether a slow sync was an exception, or whether
    /// the disk is still slow. Such a sync still does I/O, because it flushes the durable watermark.
    pub(super) fn is_measurement_due(&self) -> bool {
        let idle_ms = || clock::monotonic_ms().saturating_sub(self.synced_at_ms.load(Ordering::Relaxed));
        self.measures_slow_disk
            && self.last_fsync_us.load(Ordering::Relaxed) / 1000 >= SLOW_DISK_MS
            && (self.slow_sync_ms(0) == 0 || idle_ms() >= MEASURE_AGAIN_MS)
    }

    /// Number of syncs that took longer than two seconds.
    pub(super) fn slow_syncs(&self) -> u64 {
        self.slow_fsyncs.load(Ordering::Relaxed)
    }

    /// Number of syncs so far, and how long the last one took in microseconds.
    pub(super) fn sync_stats(&self) -> (u64, u64) {
        (self.fsyncs.load(Ordering::Relaxed), self.last_fsync_us.load(Ordering::Relaxed))
    }
}
