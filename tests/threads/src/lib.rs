//! Tests of the log's positions, and of the `ThreadWaker` that wakes the log's thread. Storage's own source
//! is compiled here with loom's locks and atomics. loom tries every order of the threads' steps, and every
//! value that a processor may show to a thread. If a scenario's statement does not hold, the scenario panics
//! or hangs in some order.

#![cfg(feature = "simulated")]

/// Replaces storage's platform module.
pub mod platform;

/// Storage's modules, and the scenarios, which use items that are visible only here.
#[allow(dead_code, reason = "a scenario needs some of what a log needs")]
pub mod log {
    #[path = "../../../../storage/src/log/thread_waker.rs"]
    mod thread_waker;
    #[path = "../../../../storage/src/log/positions.rs"]
    pub mod positions;
    /// What must hold in every order.
    pub mod scenarios;
}
