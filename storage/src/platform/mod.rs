//! The crate's only access to files, clocks, threads and random numbers. Nothing else in storage calls
//! `std::fs`, `std::time` or `std::thread`, so that a simulation can replace them here.

/// Switches that break single safety rules, to test that the simulation notices.
pub mod sabotage;
/// The report that the simulation gets for each command.
mod executed_command;
/// Simulated clock, disks and tasks, which replace the real ones.
#[cfg(feature = "simulation")]
pub mod simulation;
/// Tells the simulation what a simulated node does.
pub mod probe;
/// Begins to write to the disk before a sync.
mod write_out;
/// The allocator.
pub(crate) mod allocator;
/// Wall clock and monotonic clock.
pub mod clock;
/// Files and directories.
pub mod files;
/// Boot id and process id.
pub(crate) mod machine;
/// Memory of the machine and of the process.
pub mod memory;
/// The allocator's report, and returning free memory to the system.
pub mod heap;
/// Ends the process when a thread panics.
pub mod panics;
/// Random bytes and ids.
pub mod random;
/// Wide vector instructions, where the processor has them.
pub mod vectors;
/// Threads.
pub mod threads;
/// Locks, and the check of their order.
pub mod locks;
/// Locks and atomics for the modules that `tests/threads` checks under every interleaving of threads.
pub(crate) mod sync;
