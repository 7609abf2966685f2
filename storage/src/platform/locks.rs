//! Locks that are held during long work: a checkpoint, a truncation of the log, a copy. In production they
//! are ordinary mutexes. In a simulated world such work can be suspended while it holds its lock, so a caller
//! that needs the lock first lets that work continue.

#[cfg(not(feature = "simulation"))]
pub use parking_lot::Mutex as LongMutex;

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
