//! Limits the cost of opening gossip connections. When a zone of a large cluster returns, each of its nodes
//! has hundreds of handshakes to do. Without limits they would delay the messages that renew leases, and the
//! resulting timeouts would cause more handshakes.
//!
//! No limit applies in a small cluster, or to the *essential* connections: those to the voters, those to the
//! members of the node's own shard, and those from a voter to the masters.
//! docs/internals/gossip-scale.md shows the effect.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use holdfast_ids::NodeId;
use holdfast_storage::platform::locks::Mutex;
use tokio::sync::{Notify, Semaphore, SemaphorePermit};

use crate::platform;

/// A node dials with at most this many handshakes in progress, besides the essential ones.
pub const TURNS: usize = 32;
/// A handshake that takes longer than this continues, but gives up its turn. Otherwise a few frozen peers,
/// whose kernels still accept connections, could take all turns.
pub const TURN_MS_MAX: u64 = 2000;

/// The first pause after a failed connection attempt. The pause doubles with each further failure.
const PAUSE_MS_MIN: u64 = 50;
/// The longest pause for an essential connection, or while few connections fail. It is short because a node
/// serves nothing until it has connections to a majority of the voters.
const SHORT_PAUSE_MS_MAX: u64 = 200;
/// The longest pause grows by this much for each failing connection, so that a node makes only about thirty
/// attempts a second while a whole zone is down.
const PAUSE_MS_PER_FAILING: u64 = 20;
const PAUSE_MS_MAX: u64 = 2000;

/// The pause before the next attempt, after `failures` failed attempts in a row. `failing` is the number of
/// this node's connections that fail, or 0 for an essential connection. `random` spreads the pause over
/// twice its length, so that the nodes do not dial at the same time.
pub fn pause_ms(failures: u32, failing: usize, random: u64) -> u64 {
    let longest_ms = (PAUSE_MS_PER_FAILING * failing as u64).clamp(SHORT_PAUSE_MS_MAX, PAUSE_MS_MAX);
    let pause_ms =
        PAUSE_MS_MIN.saturating_mul(2u64.saturating_pow(failures.saturating_sub(1))).min(longest_ms);
    pause_ms + random % pause_ms
}

/// What all gossip connections of one node share in order to pace themselves.
pub(super) struct Pacing {
    turns: Semaphore,
    /// One permit, which a handshake holds while it computes.
    processor: Semaphore,
    essential: Mutex<BTreeSet<NodeId>>,
    /// The nodes that could not be reached at the last attempt. A notification ends the pause.
    failing: Mutex<BTreeMap<NodeId, Arc<Notify>>>,
}

/// The right to do one handshake. An essential connection needs no permit.
pub(super) struct Turn<'p>(Option<SemaphorePermit<'p>>);

impl Pacing {
    pub fn new() -> Self {
        Self {
            turns: Semaphore::new(TURNS),
            processor: Semaphore::new(1),
            essential: Mutex::default(),
            failing: Mutex::default(),
        }
    }

    pub fn set_essential(&self, nodes: BTreeSet<NodeId>) {
        *self.essential.lock() = nodes;
    }

    fn is_essential(&self, node: NodeId) -> bool {
        self.essential.lock().contains(&node)
    }

    /// A turn for a handshake with `node`, unless all turns are taken. `None` stands for an address at which
    /// no member is known. Few such addresses are dialed, and an operator may be waiting.
    pub fn try_turn(&self, node: Option<NodeId>) -> Option<Turn<'_>> {
        if node.is_none_or(|node| self.is_essential(node)) {
            return Some(Turn(None));
        }
        self.turns.try_acquire().ok().map(|permit| Turn(Some(permit)))
    }

    /// Waits for a turn. Turns are given out in the order in which they were requested.
    pub async fn turn(&self) -> Turn<'_> {
        Turn(self.turns.acquire().await.ok())
    }

    /// Runs a handshake that this node has dialed, and gives up `turn` when it ends or takes too long.
    pub async fn dial<T>(&self, turn: Turn<'_>, handshake: impl Future<Output = T>) -> T {
        let mut handshake = pin!(self.in_background(handshake));
        if let Some(result) = platform::within_ms(TURN_MS_MAX, &mut handshake).await {
            return result;
        }
        drop(turn.0);
        handshake.await
    }

    /// Runs a handshake with a low priority: in each round of the scheduler, which polls the sockets and runs
    /// all ready tasks, only one handshake takes a step. So a message on an established connection waits for
    /// about one step, however many handshakes there are. A handshake that waits for its peer delays nothing.
    pub async fn in_background<T>(&self, handshake: impl Future<Output = T>) -> T {
        let mut handshake = pin!(handshake);
        loop {
            let processor = self.processor.acquire().await;
            tokio::task::yield_now().await;
            if let Poll::Ready(result) = poll_fn(|cx| Poll::Ready(handshake.as_mut().poll(cx))).await {
                return result;
            }
            drop(processor);
            // The handshake has registered this task's waker. Wait until that waker is called.
            let mut is_woken = false;
            poll_fn(|_| if std::mem::replace(&mut is_woken, true) { Poll::Ready(()) } else { Poll::Pending })
                .await;
        }
    }

    /// Pauses after `failures` failed attempts in a row. The pause ends early when `node` itself connects.
    pub async fn pause(&self, node: NodeId, failures: u32, random: u64) {
        let is_essential = self.is_essential(node);
        let (is_back, count) = {
            let mut failing = self.failing.lock();
            (failing.entry(node).or_default().clone(), failing.len())
        };
        let pause_ms = pause_ms(failures, if is_essential { 0 } else { count }, random);
        platform::within_ms(pause_ms, is_back.notified()).await;
    }

    /// Notes that `node` has connected to this node, and probably waits for an answer.
    pub fn note_incoming(&self, node: NodeId) {
        let is_back = self.failing.lock().get(&node).cloned();
        is_back.inspect(|is_back| is_back.notify_one());
    }

    /// Notes that the connection to `node` is up, or is not needed any more.
    pub fn end_failing(&self, node: NodeId) {
        self.failing.lock().remove(&node);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::rc::Rc;

    use super::*;

    const NODE: NodeId = NodeId([1; 20]);

    #[test]
    fn pauses_are_short_while_few_connections_fail_and_long_while_a_zone_is_down() {
        let pauses = |failing| [1, 2, 3, 4, 7, u32::MAX].map(|failures| pause_ms(failures, failing, 0));
        assert_eq!(pauses(10), [50, 100, 200, 200, 200, 200]);
        assert_eq!(pauses(300), [50, 100, 200, 400, 2000, 2000]);
        assert_eq!(pause_ms(7, 300, 1999), 3999);
    }

    #[tokio::test(flavor = "current_thread")]
    async fn only_one_handshake_computes_in_each_round_of_the_scheduler() {
        let (pacing, order) = (Rc::new(Pacing::new()), Rc::new(RefCell::new(String::new())));
        let tasks = tokio::task::LocalSet::new();
        for _ in 0..20 {
            let (pacing, order) = (pacing.clone(), order.clone());
            tasks.spawn_local(
                async move { pacing.in_background(async { order.borrow_mut().push('h') }).await },
            );
        }
        let messages = order.clone();
        tasks.spawn_local(async move {
            while messages.borrow().matches('h').count() < 20 {
                messages.borrow_mut().push('m');
                tokio::task::yield_now().await;
            }
        });
        tasks.await;
        // Within one round of the scheduler, the tasks may run in any order.
        assert!(!order.borrow().contains("hhh"), "{order:?}");
    }

    #[tokio::test(flavor = "current_thread")]
    async fn an_essential_connection_needs_no_turn_and_a_frozen_peer_loses_its_turn() {
        let pacing = Pacing::new();
        let mut turns = Vec::from_iter((0..TURNS).map(|_| pacing.try_turn(Some(NODE)).unwrap()));
        assert!(pacing.try_turn(Some(NODE)).is_none());
        pacing.set_essential([NODE].into());
        assert!(pacing.try_turn(Some(NODE)).is_some());
        let frozen = pacing.dial(turns.pop().unwrap(), std::future::pending::<()>());
        tokio::select! {
            () = frozen => unreachable!("the peer never answers"),
            turn = platform::within_ms(30 * TURN_MS_MAX, pacing.turn()) => assert!(turn.is_some()),
        }
    }

    #[tokio::test(flavor = "current_thread")]
    async fn a_pause_ends_when_the_peer_connects() {
        let pacing = Pacing::new();
        let mut pause = pin!(pacing.pause(NODE, 9, 0));
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        assert!(pause.as_mut().poll(&mut context).is_pending());
        pacing.note_incoming(NODE);
        assert!(pause.poll(&mut context).is_ready());
    }
}
