//! Locks and atomics for the modules that `tests/threads` checks under every interleaving. That test
//! substitutes its own versions.

pub use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

// These are unchecked locks, because a `Condvar` works only with a plain mutex. No other lock is taken while
// such a mutex is held.
pub use parking_lot::{Condvar, Mutex};

pub use super::locks::RwLock;
