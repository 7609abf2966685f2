//! The locks of a node. In a release build they are plain `parking_lot` locks. Builds with debug assertions
//! also check the order in which threads acquire them (`order.rs`). The simulation does not check the order,
//! because all its nodes share one thread.
//!
//! A [`LongMutex`] is held during long work, such as a checkpoint, a truncation of the log or a copy. In a
//! simulated world such work can be suspended while it holds its lock, so a caller that needs the lock first
//! lets that work continue. Outside a simulation it is an ordinary mutex.

/// Finds cycles in the order of locks.
#[cfg(all(debug_assertions, not(feature = "simulation")))]
mod order;
/// Locks that report to `order`.
#[cfg(all(debug_assertions, not(feature = "simulation")))]
mod checked;

#[cfg(all(debug_assertions, not(feature = "simulation")))]
pub use checked::*;
#[cfg(not(all(debug_assertions, not(feature = "simulation"))))]
pub use unchecked::*;

#[cfg(not(all(debug_assertions, not(feature = "simulation"))))]
mod unchecked {
    pub use parking_lot::{MappedMutexGuard, Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};

    pub(crate) fn of_slots<L: Default>() -> L {
        L::default()
    }

    #[inline(always)]
    pub(crate) fn may_wait_for_slots() {}

    #[inline(always)]
    pub(crate) fn may_wait_for_disk() {}

    /// Does nothing. Only builds with debug assertions check that a thread does not wait for the disk.
    pub fn forbid_disk_waits() {}
}

/// A lock that may be held during long work.
#[cfg(not(feature = "simulation"))]
pub type LongMutex<T> = Mutex<T>;

#[cfg(feature = "simulation")]
pub use simulated::LongMutex;

#[cfg(feature = "simulation")]
mod simulated {
    use parking_lot::{Mutex, MutexGuard};

    use crate::platform::{simulation, threads};

    /// A lock that may be held during long work.
    #[derive(Default, Debug)]
    pub struct LongMutex<T>(Mutex<T>);

    impl<T> LongMutex<T> {
        /// A new lock, not held.
        pub const fn new(value: T) -> Self {
            Self(Mutex::new(value))
        }

        /// Takes the lock; waits while another holder has it.
        pub fn lock(&self) -> MutexGuard<'_, T> {
            match self.0.try_lock() {
                Some(guard) => guard,
                None if threads::are_real() => self.0.lock(),
                None => simulation::jobs::wait_for_lock(|| self.0.try_lock()),
            }
        }

        /// Takes the lock if it is free; otherwise returns `None`.
        pub fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
            self.0.try_lock()
        }
    }
}
