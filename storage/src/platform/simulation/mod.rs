//! The world of a deterministic simulation. The clock, random numbers, tasks and disks of simulated machines
//! replace the real ones for all code that runs on this thread. This module is compiled only with the feature
//! `simulation`, which no production binary enables. Even with the feature, the real implementations are used
//! until a world is installed.
//!
//! ```text
//! install(world) ── this thread's clock, random numbers, tasks ── World, written by the simulator (tests/)
//!                ├─ checkpoints, copies, truncations ── jobs.rs: coroutines that others interrupt
//!                └─ files below /simulated/<machine>/ ── disk.rs: memory, faults, power cuts
//! ```

/// What the simulator provides, and the world of this thread.
mod current_world;
/// The bytes of one file, synced and not synced.
mod contents;
/// The files and folders of a disk.
mod file_tree;
/// The disks of simulated machines.
pub mod disk;
/// Work that real nodes do on threads of their own.
pub mod jobs;

use std::rc::Rc;

pub use current_world::{Task, World, world};

/// Ends the simulation on this thread when it is dropped: the simulated disks are deleted, and clock, files
/// and tasks are the real ones again.
#[derive(Debug)]
#[must_use = "the simulated world ends when this is dropped"]
pub struct InstalledWorld(std::marker::PhantomData<Rc<()>>);

/// Makes all code on this thread run in the simulated `world` from now on.
///
/// # Panics
/// When a simulated world is already installed on this thread.
pub fn install(world: Rc<dyn World>) -> InstalledWorld {
    let before = current_world::replace(Some(world));
    assert!(before.is_none(), "this thread lives in a simulated world already");
    InstalledWorld(std::marker::PhantomData)
}

impl Drop for InstalledWorld {
    fn drop(&mut self) {
        drop(current_world::replace(None));
        disk::delete_all();
        super::sabotage::clear();
    }
}
