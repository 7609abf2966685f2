//! What the workers and the log's thread share: how often the log is synced, and the requests that wake the
//! thread.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

use parking_lot::Mutex;

use super::thread_waker::ThreadWaker;

/// When written records are made durable (`appendfsync`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum FsyncPolicy {
    /// At once; replies wait for it.
    Always,
    /// Once a second.
    #[default]
    EverySecond,
    /// Once a second too, but without telling the disk to begin writing earlier.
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
    slow_fsyncs: AtomicU64,
    /// When the durable mark was last written, on the monotonic clock.
    pub(super) marked_at_us: AtomicU64,
}

impl SyncState {
    pub(super) fn new(policy: FsyncPolicy) -> Self {
        Self {
            policy: AtomicU8::new(policy as u8),
            sync_at_once: AtomicBool::new(false),
            waker: ThreadWaker::default(),
            exclusive: Mutex::new(()),
            fsyncs: AtomicU64::new(0),
            last_fsync_us: AtomicU64::new(0),
            slow_fsyncs: AtomicU64::new(0),
            marked_at_us: AtomicU64::new(0),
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
        // After this time Redis counts `aof_delayed_fsync`.
        const SLOW_US: u64 = 2_000_000;
        self.last_fsync_us.store(took_us, Ordering::Relaxed);
        self.fsyncs.fetch_add(1, Ordering::Relaxed);
        self.slow_fsyncs.fetch_add(u64::from(took_us > SLOW_US), Ordering::Relaxed);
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
