//! Locks and atomics of the modules that `tests/threads` checks in every order of steps; that test replaces
//! them by its own.

pub use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

pub use parking_lot::{Condvar, Mutex, RwLock};
