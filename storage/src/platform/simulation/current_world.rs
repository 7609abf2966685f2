//! The simulated world in which the code on this thread lives.

use std::cell::RefCell;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use holdfast_ids::Lsn;

use crate::platform::executed_command::ExecutedCommand;

/// A task of a simulated node, or a timer.
pub type Task = Pin<Box<dyn Future<Output = ()>>>;

/// What the simulator provides. Each call is about the node that is running on the thread at that moment.
pub trait World {
    /// Microseconds on the node's own monotonic clock, which started at some moment before the node did;
    /// never goes back.
    fn monotonic_us(&self) -> u64;

    /// Microseconds since 1970 by the clock of the node's machine.
    fn wall_clock_us(&self) -> u64;

    /// Stores how far the cluster's time is ahead of the node's monotonic clock. The value is kept until the
    /// node's process ends.
    fn set_cluster_offset_ms(&self, offset_ms: Option<i64>) {
        let _ = offset_ms;
    }

    /// What [`Self::set_cluster_offset_ms`] has stored.
    fn cluster_offset_ms(&self) -> Option<i64> {
        None
    }

    /// Fills `bytes` with random numbers of the simulation.
    fn fill_random(&self, bytes: &mut [u8]);

    /// Starts a task of the running node on this thread. The task is dropped when the node ends.
    fn spawn(&self, name: &str, task: Task);

    /// A timer that completes when this much simulated time has passed.
    fn sleep(&self, time: Duration) -> Task;

    /// The number of the node that is running now.
    fn running_node(&self) -> Option<usize> {
        None
    }

    /// How long the running node's checkpoints, copies and truncations pause at each point where other work
    /// may run.
    fn job_pause(&self) -> Duration {
        Duration::ZERO
    }

    /// How long the running node waits before it applies records from its master.
    fn apply_delay(&self) -> Duration {
        Duration::ZERO
    }

    /// Whether the threads of the running node that serve clients hang.
    fn workers_hang(&self) -> bool {
        false
    }

    /// Called when a task of the running node had to wait for a lock that a background job held. A task
    /// cannot be suspended during such a wait, so the whole node was blocked and served no client.
    fn note_blocked(&self) {}

    /// A command has been executed. Its reply has not been sent yet.
    fn command_executed(&self, what: ExecutedCommand) {
        let _ = what;
    }

    /// Called when the client's replies with an LSN up to `reached` are being sent.
    fn replies_released(&self, client: u64, reached: Lsn) {
        let _ = (client, reached);
    }

    /// A byte that depends on the log up to `lsn` has left the running node for a client.
    fn reply_left(&self, lsn: Lsn) {
        let _ = lsn;
    }

    /// The running node sends a frame of this many bytes to another one.
    fn frame_sent(&self, bytes: usize) {
        let _ = bytes;
    }

    /// Adds a line to the trace of the simulation.
    fn note(&self, what: fmt::Arguments<'_>) {
        let _ = what;
    }
}

thread_local! {
    static WORLD: RefCell<Option<Rc<dyn World>>> = const { RefCell::new(None) };
}

/// The world of this thread, if it lives in a simulated one.
pub fn world() -> Option<Rc<dyn World>> {
    // A thread that is ending, or that is just dropping its simulated world, has no world.
    WORLD.try_with(|place| place.try_borrow().ok()?.clone()).ok().flatten()
}

/// Sets the thread's simulated world, or removes it with `None`; returns the previous one.
pub(super) fn replace(world: Option<Rc<dyn World>>) -> Option<Rc<dyn World>> {
    WORLD.with(|place| std::mem::replace(&mut *place.borrow_mut(), world))
}
