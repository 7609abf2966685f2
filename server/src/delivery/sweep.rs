//! Puts back the elements in flight whose tickets are not renewed. The holder of a ticket, which is the node
//! that the client is connected to, renews the ticket once a second.
//!
//! | the ticket | its elements return |
//! |---|---|
//! | was renewed within `cluster-node-timeout`, and its holder runs | not yet |
//! | names a holder that does not run any more | at once |
//! | names an issuer that does not run any more, and sessions do not survive elections | at once |
//! | otherwise | after `cluster-node-timeout` |
//!
//! A wrong guess delivers an element twice, and never loses one. Time is counted in sweeps, so that a stall
//! of this node does not count against the holders.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;

use holdfast_cluster::gossip::view::{Health, Owner};
use holdfast_storage::slots::Scratch;
use holdfast_storage::slots::in_flight::{self, Ticket};

use super::apply::{SlotWork, may_write};
use crate::client::delivery::{PROXY_HOLDER, process_of, slots_in_flight};
use crate::node::Node;

/// A ticket gets at least this many seconds for its renewal.
const TIMEOUT_S_MIN: u64 = 3;

/// Identifies an element in flight: the process that issued its ticket, and the number that this process gave
/// the element.
type ElementId = (u32, u64);

/// What the master knows about the tickets of its slots.
#[derive(Default)]
pub struct Sweeper {
    /// The number of seconds in which this node has swept so far.
    seconds: u64,
    /// The renewed tickets, keyed by their first element. Each value is the ticket's number of elements, and
    /// the second of its last renewal.
    held: BTreeMap<ElementId, (u64, u64)>,
    /// For each element without a renewed ticket, the second in which the element was first seen.
    seen: BTreeMap<ElementId, u64>,
    /// The node processes that are currently running, by the numbers that tickets use for them.
    running: BTreeSet<u32>,
    /// The registry's version at the last complete sweep.
    swept_version: Option<u64>,
    version: u64,
}

impl Sweeper {
    /// Returns whether it is time to look for tickets that were not renewed. That is the case if a new second
    /// has begun (`is_next_second`), or if the cluster has changed.
    pub fn begin_round(&mut self, node: &Node, has_elements: bool, is_next_second: bool) -> bool {
        if is_next_second {
            self.seconds += 1;
            let oldest = self.seconds.saturating_sub(timeout_s(node));
            self.held.retain(|_, (_, second)| *second >= oldest);
            // Refresh the number that identifies this process in tickets, because the number changes when the
            // node discards its data.
            node.deliveries.process.store(process_of(node.store.directory().identity().incarnation), Relaxed);
        }
        // A master that is cut off or has just started would take all holders for dead, although their
        // sessions continue on the next master.
        let is_cut_off = || node.replica_set().is_some_and(|set| !set.has_lease());
        if !has_elements || !may_write(node) || is_cut_off() {
            self.seen.clear();
            self.swept_version = None;
            return false;
        }
        let view = node.cluster.as_ref().map(|cluster| cluster.view());
        let others = view.iter().flat_map(|view| &view.nodes);
        let others = others.filter(|other| !other.myself && other.liveness.health == Health::Fine);
        let mut running: BTreeSet<u32> = others.map(|other| process_of(other.record.incarnation)).collect();
        running.insert(node.deliveries.process.load(Relaxed));
        running.insert(PROXY_HOLDER);
        self.version = view.map_or(0, |view| view.registry.version);
        let has_changed = running != self.running || self.swept_version != Some(self.version);
        self.running = running;
        is_next_second || has_changed
    }

    /// Notes that a holder has renewed this ticket.
    pub fn note_held(&mut self, ticket: &Ticket) {
        self.held.insert((ticket.issuer, ticket.number), (ticket.count, self.seconds));
    }

    fn is_held(&self, (issuer, number): ElementId) -> bool {
        let first = self.held.range((issuer, 0)..=(issuer, number)).next_back();
        first.is_some_and(|((_, first), (count, _))| number - first < *count)
    }

    /// Puts back the elements in this master's slots whose tickets have not been renewed in time.
    pub fn sweep(&mut self, node: &Node, scratch: &mut Scratch) {
        let view = node.cluster.as_ref().map(|cluster| cluster.view());
        let is_own =
            |slot: &_| view.as_ref().is_none_or(|view| matches!(view.routes.owner(*slot), Owner::Me(_)));
        let seen_before = std::mem::take(&mut self.seen);
        let timeout_s = timeout_s(node);
        let may_be_resumed = node.resumes_sessions();
        self.swept_version = Some(self.version);
        for slot in slots_in_flight(&node.store).filter(is_own) {
            let mut returning = node.store.slots().with(slot, |slot| in_flight::tickets(slot));
            returning.retain(|ticket| {
                let id = (ticket.issuer, ticket.number);
                if !self.running.contains(&ticket.holder) {
                    return true;
                }
                if self.is_held(id) {
                    return false;
                }
                let since = *self.seen.entry(id).or_insert(*seen_before.get(&id).unwrap_or(&self.seconds));
                !may_be_resumed && !self.running.contains(&ticket.issuer) || self.seconds - since > timeout_s
            });
            if !returning.is_empty() {
                let elements = returning.len();
                tracing::info!(
                    slot = slot.number(),
                    elements,
                    "returning in-flight elements to their lists: the client that popped them is no longer connected to any node"
                );
                SlotWork { returning, ..SlotWork::default() }.apply(node, slot, scratch);
            }
        }
    }
}

fn timeout_s(node: &Node) -> u64 {
    node.config.snapshot().cluster_node_timeout.div_ceil(1000).max(TIMEOUT_S_MIN)
}
