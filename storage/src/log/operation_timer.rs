//! Measures how long the disk has been busy with one operation. A disk that hangs returns no error, and the
//! thread that waits for the disk cannot report anything, so another thread has to check.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::platform::clock;

/// Times one kind of disk operation, such as a sync. Only one operation of that kind runs at a time.
#[derive(Default)]
pub(super) struct OperationTimer {
    /// When the operation began, on the monotonic clock; 0 when none is running.
    since_us: AtomicU64,
}

/// A guard that marks an operation as running until the guard is dropped.
pub(super) struct RunningOperation<'a>(&'a OperationTimer);

impl OperationTimer {
    /// Marks the beginning of an operation.
    pub(super) fn begin(&self) -> RunningOperation<'_> {
        self.since_us.store(clock::monotonic_us().max(1), Ordering::Relaxed);
        RunningOperation(self)
    }

    /// Restarts the timer, because the running operation has finished a step.
    pub(super) fn note_progress(&self) {
        self.since_us.store(clock::monotonic_us().max(1), Ordering::Relaxed);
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::testing::open;

    #[test]
    fn a_seal_that_makes_progress_is_no_hanging_sync() {
        let temp = tempfile::tempdir().unwrap();
        let store = open(temp.path());
        let log = store.log();
        let _syncing = log.syncing.begin();
        log.syncing.since_us.store(1, Ordering::Relaxed);
        log.between_seal_steps(clock::monotonic_us());
        assert_ne!(log.syncing.since_us.load(Ordering::Relaxed), 1);
    }
}
