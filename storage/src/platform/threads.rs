//! Threads. A simulated world cannot start threads, because all its nodes share one thread. In a simulation,
//! [`run_in_parallel`] does the work on the calling thread, [`at_most`] returns 1, starting a thread is an
//! error, and [`sleep`] panics where it would stop all nodes.
//!
//! [`run_in_parallel`]: crate::platform::threads::run_in_parallel
//! [`at_most`]: crate::platform::threads::at_most
//! [`sleep`]: crate::platform::threads::sleep

use std::io;
use std::thread;
use std::time::Duration;

pub use std::thread::{JoinHandle, Scope, ScopedJoinHandle, scope};

/// Size of a thread's stack. A script can nest calls of Lua's C functions 200 deep. That takes 1.8 MB, and
/// the innermost call may run a command or match a long pattern. Untouched stack pages take no memory.
const STACK_BYTES: usize = 8 << 20;

/// Whether real threads can be started; `false` in a simulated world.
#[cfg(feature = "simulation")]
pub fn are_real() -> bool {
    super::simulation::world().is_none()
}

/// Whether real threads can be started; always `true` without the feature `simulation`.
#[cfg(not(feature = "simulation"))]
pub const fn are_real() -> bool {
    true
}

/// The number of threads to use: `wanted`, or 1 in a simulated world.
pub fn at_most(wanted: usize) -> usize {
    if are_real() { wanted } else { 1 }
}

fn check_that_there_are_threads() -> io::Result<()> {
    if are_real() {
        Ok(())
    } else {
        Err(io::Error::new(io::ErrorKind::Unsupported, "a simulated node has no threads"))
    }
}

/// Starts a thread with this name.
///
/// # Errors
/// When the system cannot start another thread, or in a simulated world.
pub fn spawn<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    check_that_there_are_threads()?;
    thread::Builder::new().name(name.to_owned()).stack_size(STACK_BYTES).spawn(work)
}

/// Starts a thread with this name, which ends before its [`scope`] does.
///
/// # Errors
/// When the system cannot start another thread, or in a simulated world.
pub fn spawn_scoped<'scope, T: Send + 'scope>(
    scope: &'scope Scope<'scope, '_>,
    name: &str,
    work: impl FnOnce() -> T + Send + 'scope,
) -> io::Result<ScopedJoinHandle<'scope, T>> {
    check_that_there_are_threads()?;
    thread::Builder::new().name(name.to_owned()).spawn_scoped(scope, work)
}

/// Runs `work` on `count` new threads with this name, or on the caller's thread when one is enough or in a
/// simulated world. Returns when all have ended. A panic in one of them is passed on.
///
/// # Errors
/// When not all threads could be started. Those that were started have finished their work.
pub fn run_in_parallel(name: &str, count: usize, work: &(impl Fn() + Sync)) -> io::Result<()> {
    if at_most(count) == 1 {
        work();
        return Ok(());
    }
    thread::scope(|scope| {
        (0..count).try_for_each(|_| {
            thread::Builder::new().name(name.to_owned()).spawn_scoped(scope, work).map(|_| ())
        })
    })
}

/// Lowers the priority of the calling thread, because no client waits for its work. Where the system refuses
/// this, the thread keeps its priority.
pub fn lower_priority() {
    const NICENESS: i32 = 10;
    // On Linux, niceness belongs to the thread, not to the process.
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::nice(NICENESS) {
        tracing::debug!(%error, "the priority of a thread could not be lowered");
    }
}

/// Marks a point between two steps of long work (a checkpoint, a copy, a truncation). The caller must hold no
/// lock except a [`super::locks::LongMutex`]. In a simulated world other work may run at this point; with
/// real threads the call does nothing.
pub fn yield_in_simulation() {
    #[cfg(feature = "simulation")]
    super::simulation::jobs::yield_now();
}

/// Whether the caller may [`sleep`]. Any real thread may; in a simulated world only a job may
/// (`simulation/jobs.rs`).
pub fn may_sleep() -> bool {
    #[cfg(feature = "simulation")]
    if super::simulation::world().is_some() {
        return super::simulation::jobs::is_job();
    }
    true
}

/// Suspends the caller for this long.
///
/// # Panics
/// In a simulated world when the caller is not a job: all nodes would stand still for ever. See
/// [`may_sleep`].
pub fn sleep(time: Duration) {
    assert!(may_sleep(), "a simulated node must not sleep on the thread that all nodes share");
    #[cfg(feature = "simulation")]
    if !are_real() {
        return super::simulation::jobs::sleep(time);
    }
    thread::sleep(time);
}

/// How long a replica waits before it applies received records. Zero outside a simulated world.
pub fn apply_delay() -> Duration {
    #[cfg(feature = "simulation")]
    if let Some(world) = super::simulation::world() {
        return world.apply_delay();
    }
    Duration::ZERO
}
