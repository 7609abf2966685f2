//! Wakes the log's thread when there is work for it. No wake-up is lost: the thread's next pass sees
//! everything that a worker appended before it woke the thread. This also holds for a worker that skipped the
//! wake-up because another worker had just woken the thread. (`tests/threads` checks this under every
//! interleaving.)

use std::time::Duration;

use crate::platform::clock;
use crate::platform::sync::{AtomicBool, Condvar, Mutex, Ordering};

#[derive(Default)]
struct State {
    /// A sync was requested.
    requested: bool,
    stopped: bool,
    /// The task that replaces the log's thread in a simulated world.
    #[cfg(feature = "simulation")]
    task: Option<std::task::Waker>,
}

impl State {
    fn wake_task(&mut self) {
        #[cfg(feature = "simulation")]
        if let Some(task) = self.task.take() {
            task.wake();
        }
    }
}

/// What the log's thread does next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Work {
    /// Do all work that is due, such as a sync.
    Sync,
    /// Tell the disk to begin writing.
    WriteOut,
    /// End, because the log has been dropped.
    Stop,
}

/// Wakes the log's thread, which waits in [`ThreadWaker::wait`].
#[derive(Default)]
pub(super) struct ThreadWaker {
    state: Mutex<State>,
    wake: Condvar,
    /// Set when enough records have accumulated in the page cache that the kernel should start writing them
    /// to disk.
    write_out: AtomicBool,
    /// Set by a wake-up, and cleared when the thread handles it. Meanwhile other workers need not lock the
    /// mutex.
    signalled: AtomicBool,
}

impl ThreadWaker {
    /// Wakes the thread to make everything written durable now.
    pub(super) fn request_sync(&self) {
        if !self.signalled.swap(true, Ordering::AcqRel) {
            let mut state = self.state.lock();
            state.requested = true;
            state.wake_task();
            drop(state);
            self.wake.notify_one();
        }
    }

    /// Ends the thread, because the log has been dropped.
    pub(super) fn stop(&self) {
        let mut state = self.state.lock();
        state.stopped = true;
        state.wake_task();
        drop(state);
        self.wake.notify_one();
    }

    /// Wakes the thread to tell the disk to begin writing. The caller does not wait for this.
    pub(super) fn request_write_out(&self) {
        if !self.write_out.swap(true, Ordering::AcqRel) {
            // While this thread holds the lock, the log's thread is either waiting, and will be notified
            // next, or has not checked the flag yet.
            drop(self.state.lock());
            self.wake.notify_one();
        }
    }

    /// Sleeps until there is something to do. The next sync is due when the monotonic clock reaches `due_us`.
    /// If `due_us` is `None`, a sync happens only on request.
    pub(super) fn wait(&self, due_us: Option<u64>) -> Work {
        let mut state = self.state.lock();
        loop {
            let now_us = clock::monotonic_us();
            if state.requested || state.stopped || due_us.is_some_and(|due_us| due_us <= now_us) {
                return if self.clear_request(&mut state) { Work::Sync } else { Work::Stop };
            }
            if self.write_out.swap(false, Ordering::AcqRel) {
                return Work::WriteOut;
            }
            match due_us {
                Some(due_us) => {
                    self.wake.wait_for(&mut state, Duration::from_micros(due_us - now_us));
                }
                None => self.wake.wait(&mut state),
            }
        }
    }

    /// Marks the wake-up as handled. Returns `false` when the log has been dropped.
    fn clear_request(&self, state: &mut State) -> bool {
        state.requested = false;
        // A plain store is not enough here. A worker that found the flag set did not wake the thread; the
        // swap makes sure that the pass that begins now sees what that worker appended.
        self.signalled.swap(false, Ordering::AcqRel);
        !state.stopped
    }

    /// As [`Self::wait`], for the task of a simulated world. Returns `None` while there is nothing to do,
    /// otherwise whether the log still exists.
    #[cfg(feature = "simulation")]
    pub(super) fn poll(&self, is_due: impl FnOnce() -> bool, task: &std::task::Waker) -> Option<bool> {
        let mut state = self.state.lock();
        if is_due() || state.requested || state.stopped {
            return Some(self.clear_request(&mut state));
        }
        state.task = Some(task.clone());
        None
    }
}
