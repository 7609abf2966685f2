//! What a worker lends to one request after the other.

use std::rc::Rc;
use std::sync::Arc;

use arc_swap::{ArcSwap, Cache};
use holdfast_ids::{Lsn, SlotId};
use holdfast_storage::log::ELEMENT_BYTES_MAX;
use holdfast_storage::prefetch_batch::PrefetchBatch;
use holdfast_storage::slots::Scratch;
use tokio::sync::watch::Receiver;

use super::routed::KnownRoutes;
use super::tally::Tally;
use super::turn_clock::TurnClock;
use crate::command_table::LastName;
use crate::config::Config;
use crate::key_events::Recorder;
use crate::node::Node;
use crate::partitioned::Entrance;
use crate::platform;
use crate::resp::Limits;
use crate::session::Session;

/// What a worker lends to one request after the other: memory, random numbers, the newest configuration and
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
    pub(super) clock: TurnClock,
    pub(super) tally: Tally,
    pub(super) last_name: LastName,
    /// All checks were passed, and the request's handler was called.
    pub(super) is_called: bool,
    /// The LSN that the reply waits for when the handler answers with an error: an error shows the state of
    /// the slots, too.
    pub(super) shown_lsn: Lsn,
    /// For a request that may block its client: is notified of changes of roles.
    pub(super) roles: Option<Receiver<()>>,
    /// The worker's way to the parts of partitioned sorted sets.
    pub entrance: Rc<Entrance>,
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
            clock: TurnClock::default(),
            tally: Tally::default(),
            last_name: LastName::default(),
            is_called: false,
            shown_lsn: Lsn::ZERO,
            roles: None,
            entrance: Rc::default(),
        }
    }

    /// The newest configuration.
    pub fn config(&mut self) -> &Config {
        self.config.load()
    }

    /// Begins a connection's turn, in which several of its requests run, one right after the other.
    pub fn begin_turn(&mut self) {
        self.clock.begin();
    }

    /// Whether the turn has lasted so long that the worker's other clients must get theirs.
    pub fn is_long(&self) -> bool {
        const TURN_NS_MAX: u64 = 2_000_000;
        self.clock.turn_ns() > TURN_NS_MAX
    }

    /// Ends the turn: adds what was counted in it to the node's statistics.
    pub fn end_turn(&mut self, node: &Node, session: &Session) {
        self.tally.add_to_stats(node, session, self.clock.wall_ms());
    }

    /// The limits for parsing the client's next request.
    pub fn request_limits(&mut self, session: &Session) -> Limits {
        let bulk_max = self.config.load().proto_max_bulk_len.min(ELEMENT_BYTES_MAX);
        Limits { authenticated: session.authenticated, bulk_max }
    }
}
