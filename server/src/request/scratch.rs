//! A worker's state that is reused for each request.

use std::rc::Rc;
use std::sync::Arc;

use arc_swap::{ArcSwap, Cache};
use holdfast_ids::{Lsn, SlotId};
use holdfast_net::links::connect::BusConnection;
use holdfast_protocol::command_table::LastName;
use holdfast_protocol::resp::Limits;
use holdfast_storage::log::ELEMENT_BYTES_MAX;
use holdfast_storage::slots::Scratch;
use holdfast_storage::slots::prefetch_batch::PrefetchBatch;
use tokio::sync::watch::Receiver;

use super::hook::PartitionedSets;
use super::routed::KnownRoutes;
use super::tally::Tally;
use crate::client::key_events::Recorder;
use crate::client::session::Session;
use crate::config::Config;
use crate::node::turns::TurnState;
use crate::node::{Node, permission};
use crate::platform;

/// A worker's state that is reused for each request: memory, random numbers, the newest configuration and
/// routes, and counters.
pub struct RunScratch {
    pub(super) slots: Scratch,
    /// Prefetches the memory of the keys that a connection's next requests name.
    pub prefetch: PrefetchBatch,
    pub(super) rng: fastrand::Rng,
    pub(super) ids: Vec<SlotId>,
    pub(super) config: Cache<Arc<ArcSwap<Config>>, Arc<Config>>,
    pub(super) routes: Option<KnownRoutes>,
    pub(super) events: Recorder,
    pub(super) last_name: LastName,
    pub(super) turn: Turn,
    /// This worker's turn state, which administrators' commands wait on.
    pub turn_state: Arc<TurnState>,
}

/// The worker state that a request may use while its slots are locked.
#[derive(Default)]
pub(super) struct Turn {
    pub clock: TurnClock,
    pub tally: Tally,
    /// All checks were passed, and the request's handler was called.
    pub is_called: bool,
    /// The LSN that the reply waits for when the handler returns an error. An error has to wait like any
    /// other reply, because it can also reveal the contents of the slots.
    pub shown_lsn: Lsn,
    /// The log's reply period to which `shown_lsn` belongs.
    pub reply_period: u64,
    /// For a request that may block its client: signals changes of this node's role.
    pub roles: Option<Receiver<()>>,
    pub partitioned: Option<Rc<dyn PartitionedSets>>,
}

impl RunScratch {
    /// Creates the scratch of one worker.
    pub fn new(node: &Node) -> Self {
        Self {
            slots: Scratch::default(),
            prefetch: PrefetchBatch::default(),
            rng: platform::rng(),
            ids: Vec::new(),
            config: node.config.cached(),
            routes: node.cluster.as_ref().map(|cluster| KnownRoutes::new(cluster.routes())),
            events: Recorder::default(),
            last_name: LastName::default(),
            turn: Turn::default(),
            turn_state: node.turns.register(),
        }
    }

    /// Lets requests use partitioned sorted sets.
    pub fn set_partitioned(&mut self, sets: Rc<dyn PartitionedSets>) {
        self.turn.partitioned = Some(sets);
    }

    /// Begins to serve another node's requests for parts of partitioned sorted sets.
    pub fn serve_node(&self, connection: BusConnection) {
        if let Some(sets) = &self.turn.partitioned {
            sets.serve_node(connection);
        }
    }

    /// The newest configuration.
    pub fn config(&mut self) -> &Config {
        self.config.load()
    }

    /// Begins a connection's turn, in which several of its requests run, one right after the other.
    pub fn begin_turn(&mut self) {
        self.turn.clock.begin();
    }

    /// Gives the client its user's newest permissions. One call at the beginning of a turn is enough, because
    /// the turn's requests were sent before the turn began. Returns `false` if the connection must be closed.
    #[inline]
    pub fn follow_users(&self, node: &Node, session: &mut Session) -> bool {
        permission::follow_users(node, session, self.turn.clock.now_ns)
    }

    /// The latest reading of the monotonic clock in this turn.
    pub fn now_ns(&self) -> u64 {
        self.turn.clock.now_ns
    }

    /// Whether the turn has used up its time, so that the connection must yield to other clients.
    pub fn is_long(&self) -> bool {
        const TURN_NS_MAX: u64 = 2_000_000;
        self.turn.clock.turn_ns() > TURN_NS_MAX
    }

    /// Ends the turn: adds what was counted in it to the node's statistics.
    pub fn end_turn(&mut self, node: &Node, session: &Session) {
        self.turn.tally.add_to_stats(node, session, self.turn.clock.wall_ms());
    }

    /// The limits for parsing the client's next request.
    pub fn request_limits(&mut self, session: &Session) -> Limits {
        let bulk_max = self.config.load().proto_max_bulk_len.min(ELEMENT_BYTES_MAX);
        Limits { authenticated: session.login.is_authenticated, bulk_max }
    }
}

/// The clock that a connection uses while it runs a batch of requests. The clock is read only once per
/// request, because the end of one request is the beginning of the next.
#[derive(Default)]
pub(super) struct TurnClock {
    /// The latest reading of the monotonic clock.
    pub now_ns: u64,
    /// When the turn began.
    began_ns: u64,
    /// How far the wall clock was ahead of the monotonic one at the last reading, and the time of that
    /// reading.
    wall_ahead_ns: i64,
    wall_read_ns: u64,
}

impl TurnClock {
    /// How long a reading of the wall clock is reused. It is read periodically, because it can be adjusted.
    const WALL_PERIOD_NS: u64 = 5_000_000;

    /// Begins a turn.
    pub fn begin(&mut self) {
        let now_ns = self.read();
        self.began_ns = now_ns;
        if now_ns - self.wall_read_ns >= Self::WALL_PERIOD_NS || self.wall_read_ns == 0 {
            self.read_wall_clock();
        }
    }

    /// A thread can be preempted between its readings of the two clocks. The wall clock is read first, so
    /// that a preemption makes the computed time too early, and never puts it in the future. After a
    /// preemption the clocks are immediately read again.
    #[cold]
    fn read_wall_clock(&mut self) {
        const ATTEMPTS: usize = 3;
        const PREEMPTED_NS: u64 = 100_000;
        for _ in 0..ATTEMPTS {
            let before_ns = self.now_ns;
            let wall_us = platform::wall_clock_us();
            self.wall_read_ns = self.read();
            self.wall_ahead_ns = (wall_us as i64).saturating_mul(1000) - self.now_ns as i64;
            if self.now_ns - before_ns < PREEMPTED_NS {
                return;
            }
        }
    }

    /// Reads the clock.
    pub fn read(&mut self) -> u64 {
        self.now_ns = platform::monotonic_ns();
        self.now_ns
    }

    /// How long the turn has lasted, as of the latest reading.
    pub fn turn_ns(&self) -> u64 {
        self.now_ns.saturating_sub(self.began_ns)
    }

    /// The wall clock at the latest reading.
    pub fn wall_ms(&self) -> u64 {
        self.now_ns.saturating_add_signed(self.wall_ahead_ns) / 1_000_000
    }
}
