//! Replaces the operating system for the nodes' real parts: the simulation's clock and random numbers. Counts
//! what each node sends.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use holdfast_cluster::gossip::random::Random;
use holdfast_storage::platform::simulation::{Task, World};
use tokio::runtime::Handle;

/// What one node has sent.
#[derive(Clone, Copy, Default, Debug)]
pub struct Frames {
    /// Number of frames.
    pub count: u64,
    /// Their bytes, with the frames' headers.
    pub bytes: u64,
}

/// The simulated operating system, shared by all nodes.
pub struct System {
    random: RefCell<Random>,
    /// The time at which a node last read the clock, µs.
    now_us: Cell<u64>,
    /// The node whose code runs.
    running: Cell<Option<usize>>,
    sent: RefCell<BTreeMap<usize, Frames>>,
}

impl System {
    /// A system with random numbers from this seed.
    pub fn new(seed: u64) -> Rc<Self> {
        Rc::new(Self {
            random: RefCell::new(Random::new(seed)),
            now_us: Cell::default(),
            running: Cell::default(),
            sent: RefCell::default(),
        })
    }

    /// Runs a node. What is sent meanwhile counts as sent by it.
    pub async fn run_node(self: Rc<Self>, node: usize, run: impl Future<Output = ()>) {
        let mut run = pin!(run);
        poll_fn(|context| {
            self.running.set(Some(node));
            let polled = run.as_mut().poll(context);
            self.running.set(None);
            polled
        })
        .await;
    }

    /// What each node has sent since the last call.
    pub fn take_sent(&self) -> BTreeMap<usize, Frames> {
        self.sent.take()
    }
}

impl World for System {
    fn monotonic_us(&self) -> u64 {
        // The clock belongs to the simulated machine that is running. Between two simulation steps no machine
        // runs.
        if Handle::try_current().is_ok()
            && let Some(elapsed) = turmoil::sim_elapsed()
        {
            self.now_us.set(elapsed.as_micros() as u64);
        }
        self.now_us.get()
    }

    fn wall_clock_us(&self) -> u64 {
        self.monotonic_us()
    }

    fn fill_random(&self, bytes: &mut [u8]) {
        let mut random = self.random.borrow_mut();
        bytes.iter_mut().for_each(|byte| *byte = random.next_u64() as u8);
    }

    fn spawn(&self, _name: &str, task: Task) {
        tokio::task::spawn_local(task);
    }

    fn sleep(&self, time: Duration) -> Task {
        Box::pin(tokio::time::sleep(time))
    }

    fn running_node(&self) -> Option<usize> {
        self.running.get()
    }

    fn frame_sent(&self, bytes: usize) {
        let Some(node) = self.running.get() else { return };
        let mut sent = self.sent.borrow_mut();
        let frames = sent.entry(node).or_default();
        frames.count += 1;
        frames.bytes += bytes as u64;
    }
}
