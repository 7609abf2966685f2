//! Locks and atomics for the modules that `tests/threads` checks under every interleaving. That test
//! substitutes its own versions.

pub use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

// A `Condvar` takes only a plain mutex. No other lock is taken while that one is held.
pub use parking_lot::{Condvar, Mutex};

pub use super::locks::RwLock;
