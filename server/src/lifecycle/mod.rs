//! Starts and stops the node, and runs its threads and background tasks. Modules in layer order, lowest
//! first.

/// Runs a worker and its connections.
pub(crate) mod worker_loop;
/// Decides when keys are moved to newly allocated memory.
mod defrag;
/// Switches the cold store on and off, and runs its passes.
mod cooling;
/// Background work: expiry, checkpoints, the scrub, limits.
pub(crate) mod housekeeping;
/// Keeps the node reachable while a script or a record takes long.
mod long_work;
/// Stops a node gracefully, so that no client loses a write.
pub(crate) mod graceful_stop;
/// Notifies systemd.
pub(crate) mod systemd;
/// Starts and stops the node.
pub mod start;
/// A whole node in a simulated world.
#[cfg(feature = "simulation")]
pub mod simulation;
