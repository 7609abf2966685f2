//! Locks and atomics for the modules that `tests/threads` checks under every interleaving. That test
//! substitutes its own versions.

pub use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

pub use parking_lot::{Condvar, Mutex, RwLock};
