//! Threads, time, connections and output of the standby's service and commands, so that a simulation can
//! replace them. In the simulation each thread is a job (`storage/src/platform/simulation/jobs.rs`), which
//! must wait only through this module. While it waits, a job must not hold a lock that another thread takes.

/// Threads, time, connections and output of the operating system.
#[cfg(not(feature = "simulation"))]
mod real;
/// Threads, time, connections and output of a simulation.
#[cfg(feature = "simulation")]
mod simulated;

pub use holdfast_storage::platform::threads::sleep;
#[cfg(not(feature = "simulation"))]
pub use real::*;
#[cfg(feature = "simulation")]
pub use simulated::*;
