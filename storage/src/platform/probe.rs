//! Tells the simulation what a simulated node does, at the moment it happens, so that its checkers need not
//! infer it from outside. Without the feature `simulation` the calls compile to nothing.

use holdfast_ids::Lsn;

pub use super::executed_command::ExecutedCommand;

/// Reports that a command was executed.
#[inline(always)]
pub fn command_executed(what: impl FnOnce() -> ExecutedCommand) {
    #[cfg(feature = "simulation")]
    if let Some(world) = super::simulation::world() {
        world.command_executed(what());
    }
    #[cfg(not(feature = "simulation"))]
    drop(what);
}

/// Reports that the client's replies that wait for `reached` or less are being sent.
#[inline(always)]
pub fn replies_released(client: u64, reached: Lsn) {
    #[cfg(feature = "simulation")]
    if let Some(world) = super::simulation::world() {
        world.replies_released(client, reached);
    }
    #[cfg(not(feature = "simulation"))]
    let _ = (client, reached);
}

/// Reports that a frame of this many bytes is being sent to another node.
#[inline(always)]
pub fn frame_sent(bytes: usize) {
    #[cfg(feature = "simulation")]
    if let Some(world) = super::simulation::world() {
        world.frame_sent(bytes);
    }
    #[cfg(not(feature = "simulation"))]
    let _ = bytes;
}
