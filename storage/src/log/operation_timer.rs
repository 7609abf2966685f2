//! Measures how long the disk has been busy with one operation. A disk that hangs returns no error, and the
//! thread that waits for it can report nothing, so another thread has to check.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::platform::clock;

/// One kind of disk operation, such as a sync. Only one such operation runs at a time.
#[derive(Default)]
pub(super) struct OperationTimer {
    /// When the operation began, on the monotonic clock; 0 when none is running.
    since_us: AtomicU64,
}

/// Marks an operation as running until it is dropped.
pub(super) struct RunningOperation<'a>(&'a OperationTimer);

impl OperationTimer {
    /// Marks the beginning of an operation.
    pub(super) fn begin(&self) -> RunningOperation<'_> {
        self.since_us.store(clock::monotonic_us().max(1), Ordering::Relaxed);
        RunningOperation(self)
    }

    /// How long the current operation has been running, in ms; 0 when there is none.
    pub(super) fn running_ms(&self) -> u64 {
        match self.since_us.load(Ordering::Relaxed) {
            0 => 0,
            since_us => clock::monotonic_us().saturating_sub(since_us) / 1000,
        }
    }
}

impl Drop for RunningOperation<'_> {
    fn drop(&mut self) {
        self.0.since_us.store(0, Ordering::Relaxed);
    }
}
