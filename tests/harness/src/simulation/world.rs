//! Clock, random numbers and tasks of the simulated nodes. The clocks of each node run at a rate of their
//! own, within the bound that leases assume, and each node's wall clock is off by seconds.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use holdfast_ids::Lsn;
use holdfast_storage::platform::probe::ExecutedCommand;
use holdfast_storage::platform::simulation::{Task, World};

use super::findings::Finding;
use super::running_node::{current_node, store_of};
use super::trace::Trace;
use super::two_copies::TwoCopies;
use crate::history::Served;

/// 2026-01-01, µs since 1970.
const EPOCH_US: u64 = 1_767_225_600_000_000;
/// The largest error of a clock's rate, in parts per million. Two clocks then differ by a little less than
/// the eighth that leases assume.
const DRIFT_PPM_MAX: i64 = 55_000;

/// A node's clocks.
#[derive(Clone, Copy, Default, Debug)]
struct Clock {
    drift_ppm: i64,
    wall_offset_us: i64,
}

/// The longest pause between two steps of a checkpoint, copy or truncation, unless a fault slows it down.
const JOB_PAUSE_US_MAX: u64 = 3_000;

/// Commands that were executed for a client and whose replies are not released yet, with the time of their
/// execution.
type Held = VecDeque<(ExecutedCommand, u64)>;

/// The world as the nodes see it: clocks, random numbers, tasks.
pub struct SimulatedWorld {
    trace: Rc<Trace>,
    rng: RefCell<fastrand::Rng>,
    clocks: RefCell<Vec<Clock>>,
    /// What each running node knows of its cluster's time.
    cluster_offsets_ms: RefCell<BTreeMap<usize, Option<i64>>>,
    /// Unreleased replies, by node and client.
    held: RefCell<BTreeMap<(usize, u64), Held>>,
    served: RefCell<Vec<Served>>,
    /// Nodes whose checkpoints, copies and truncations are slowed down, with the longest rest between two
    /// steps.
    slow: RefCell<BTreeMap<usize, Duration>>,
    /// Nodes whose workers hang.
    hung: RefCell<BTreeSet<usize>>,
    blocked_count: Cell<u64>,
    /// The highest LSN that was committed at each node's process. The present value falls to zero while the
    /// node changes its role, and bytes that were released before may still leave then.
    committed: RefCell<BTreeMap<usize, Lsn>>,
    early_byte: RefCell<Option<String>>,
    /// How long each node waits before it applies records from its master.
    pub apply_delays: RefCell<BTreeMap<usize, Duration>>,
    /// The check that three members keep two copies.
    pub two_copies: RefCell<TwoCopies>,
}

impl SimulatedWorld {
    /// A world for this many nodes.
    pub fn new(seed: u64, nodes: usize, trace: Rc<Trace>) -> Rc<Self> {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut clock = || Clock {
            drift_ppm: rng.i64(-DRIFT_PPM_MAX..=DRIFT_PPM_MAX),
            wall_offset_us: rng.i64(-5_000_000..=5_000_000),
        };
        let clocks = RefCell::new((0..nodes).map(|_| clock()).collect());
        let (held, served) = (RefCell::default(), RefCell::default());
        let (slow, hung, blocked_count) = (RefCell::default(), RefCell::default(), Cell::default());
        let (rng, committed, early_byte) = (RefCell::new(rng), RefCell::default(), RefCell::default());
        Rc::new(Self {
            trace,
            rng,
            clocks,
            cluster_offsets_ms: RefCell::default(),
            held,
            served,
            slow,
            hung,
            blocked_count,
            committed,
            early_byte,
            apply_delays: RefCell::default(),
            two_copies: RefCell::default(),
        })
    }

    /// Describes a byte that has left a node too early, if one has.
    pub fn take_early_byte(&self) -> Option<String> {
        self.early_byte.take()
    }

    fn committed_at(&self, node: usize) -> Lsn {
        let now = store_of(node).map_or(Lsn::ZERO, |store| store.log().positions().committed_lsn());
        *self.committed.borrow_mut().entry(node).and_modify(|known| *known = now.max(*known)).or_insert(now)
    }

    /// Gives a node clocks that run at the true rate. Its wall clock is off by this much.
    pub fn set_clock(&self, node: usize, wall_offset_us: i64) {
        self.clocks.borrow_mut()[node] = Clock { drift_ppm: 0, wall_offset_us };
    }

    /// Lets a node's wall clock jump.
    pub fn jump(&self, node: usize, by_us: i64) {
        self.clocks.borrow_mut()[node].wall_offset_us += by_us;
    }

    /// Makes a node's checkpoints, copies and truncations rest up to this long after each step; `None` ends
    /// that.
    pub fn set_job_pause(&self, node: usize, rest: Option<Duration>) {
        match rest {
            Some(rest) => self.slow.borrow_mut().insert(node, rest),
            None => self.slow.borrow_mut().remove(&node),
        };
    }

    /// Whether the workers of this node hang.
    pub fn has_hung_workers(&self, node: usize) -> bool {
        self.hung.borrow().contains(&node)
    }

    /// Lets the workers of a node hang, or go on.
    pub fn set_workers_hang(&self, node: usize, hang: bool) {
        let mut hung = self.hung.borrow_mut();
        if hang {
            hung.insert(node)
        } else {
            hung.remove(&node)
        };
    }

    /// How often a node's task had to wait for a lock that a checkpoint, copy or truncation held.
    pub fn blocked_count(&self) -> u64 {
        self.blocked_count.get()
    }

    /// A node's process has ended: forgets the replies that it had not sent, and that it hung.
    pub fn end_process(&self, node: usize) {
        self.cluster_offsets_ms.borrow_mut().remove(&node);
        self.set_workers_hang(node, false);
        self.two_copies.borrow_mut().end_process(node);
        self.committed.borrow_mut().remove(&node);
        self.held.borrow_mut().retain(|(of, _), _| *of != node);
    }

    /// Commands that masters have executed and acknowledged; times in microseconds.
    pub fn served(&self) -> Vec<Served> {
        self.served.borrow().clone()
    }

    /// Microseconds since the simulation began, independent of the nodes' clocks.
    pub fn now_us(&self) -> u64 {
        // Inside a tokio runtime, time advances between two steps. Outside, it is the time of the last step.
        if tokio::runtime::Handle::try_current().is_ok()
            && let Some(elapsed) = turmoil::sim_elapsed()
        {
            self.trace.set_now_us(elapsed.as_micros() as u64);
        }
        self.trace.now_us()
    }

    fn clock(&self) -> Clock {
        // The clocks of copies of nodes are exact.
        current_node().and_then(|node| self.clocks.borrow().get(node).copied()).unwrap_or_default()
    }
}

impl World for SimulatedWorld {
    fn monotonic_us(&self) -> u64 {
        let now = self.now_us() as i64;
        (now + now / 1000 * self.clock().drift_ppm / 1000) as u64 + 1_000_000
    }

    fn wall_clock_us(&self) -> u64 {
        let own = self.monotonic_us() as i64 + self.clock().wall_offset_us;
        EPOCH_US.saturating_add_signed(own)
    }

    fn set_cluster_offset_ms(&self, offset_ms: Option<i64>) {
        self.cluster_offsets_ms.borrow_mut().extend(current_node().map(|node| (node, offset_ms)));
    }

    fn cluster_offset_ms(&self) -> Option<i64> {
        *self.cluster_offsets_ms.borrow().get(&current_node()?)?
    }

    fn fill_random(&self, bytes: &mut [u8]) {
        self.rng.borrow_mut().fill(bytes);
    }

    fn spawn(&self, _name: &str, task: Task) {
        tokio::task::spawn_local(task);
    }

    fn sleep(&self, time: Duration) -> Task {
        Box::pin(async move { tokio::time::sleep(time).await })
    }

    fn running_node(&self) -> Option<usize> {
        current_node()
    }

    fn job_pause(&self) -> Duration {
        let slow = current_node().and_then(|node| self.slow.borrow().get(&node).copied());
        let longest_us = slow.map_or(JOB_PAUSE_US_MAX, |rest| rest.as_micros() as u64);
        Duration::from_micros(self.rng.borrow_mut().u64(..=longest_us))
    }

    fn apply_delay(&self) -> Duration {
        current_node().and_then(|node| self.apply_delays.borrow().get(&node).copied()).unwrap_or_default()
    }

    fn workers_hang(&self) -> bool {
        current_node().is_some_and(|node| self.has_hung_workers(node))
    }

    fn note_blocked(&self) {
        self.blocked_count.set(self.blocked_count.get() + 1);
        self.trace.note(format_args!("the node is blocked by a checkpoint, copy or truncation"));
    }

    fn command_executed(&self, what: ExecutedCommand) {
        let Some(node) = current_node() else { return };
        let mut held = self.held.borrow_mut();
        held.entry((node, what.client)).or_default().push_back((what, self.now_us()));
    }

    fn reply_left(&self, lsn: Lsn) {
        let Some((node, committed)) = current_node().map(|node| (node, self.committed_at(node))) else {
            return;
        };
        self.two_copies.borrow_mut().note_reply(node, lsn);
        if lsn > committed {
            let what = format!("{}: n{node} sent one of LSN {lsn}, at {committed}", Finding::EarlyByte);
            self.early_byte.replace(Some(what));
        }
    }

    fn replies_released(&self, client: u64, reached: Lsn) {
        let Some(node) = current_node() else { return };
        self.committed_at(node);
        let mut held = self.held.borrow_mut();
        let Some(replies) = held.get_mut(&(node, client)) else { return };
        while let Some((what, at)) = replies.pop_front_if(|(what, _)| what.lsn <= reached) {
            if what.as_master {
                let (shard, epoch) = (what.shard.to_string(), what.epoch.0);
                self.served.borrow_mut().push(Served { shard, epoch, node, at });
            }
        }
    }

    fn note(&self, what: fmt::Arguments<'_>) {
        self.trace.note(what);
    }
}
