//! Tracks the current start (incarnation) of every other member. All connections share one `StartBook`.
//! During the hello handshake, each side uses it to check that the peer is the node that it claims to be, and
//! not a copy of that node ([`holdfast_cluster::KnownStart`]).

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_cluster::membership::join::Target;
use holdfast_cluster::{KnownStart, Registry, StartClaim, Verdict};
use holdfast_ids::{Incarnation, NodeId};
use holdfast_storage::data_dir::Identity;
use holdfast_storage::platform::locks::Mutex;

use crate::platform;
use crate::platform::sabotage::{self, Switch};

/// The node's newest start, as recorded in its data directory.
pub fn own_start(directory: &Identity) -> StartClaim {
    StartClaim { incarnation: directory.incarnation, follows: directory.earlier.iter().collect() }
}

#[derive(Default, Debug)]
struct Inner {
    nodes: BTreeMap<NodeId, KnownStart>,
    /// The cluster's node timeout.
    timeout_ms: u64,
}

/// For each other member, the process start that this node accepts as being that member.
#[derive(Clone, Default, Debug)]
pub struct StartBook(Arc<Mutex<Inner>>);

impl StartBook {
    /// Updates the book from the registry's nodes. `timeout_ms` is this node's configured node timeout.
    pub fn follow(&self, registry: &Registry, timeout_ms: u64) {
        let (mut inner, now_ms) = (self.0.lock(), platform::now_ms());
        inner.timeout_ms = registry.durations.node_timeout_ms(timeout_ms);
        inner.nodes.retain(|node, _| registry.nodes.contains_key(node));
        for (node, record) in &registry.nodes {
            let known = inner.nodes.entry(*node).or_insert_with(|| KnownStart::new(record, now_ms));
            known.follow(record, now_ms);
        }
    }

    /// Decides whether the process at address `place` really is `node`. A node that is not in the registry is
    /// always accepted: it may want to join.
    pub fn judge(&self, node: NodeId, claim: &StartClaim, place: &Target) -> Verdict {
        let (mut inner, now_ms) = (self.0.lock(), platform::now_ms());
        let timeout_ms = if sabotage::is_on(Switch::CopyTakesPlace) { 0 } else { inner.timeout_ms };
        let known = inner.nodes.get_mut(&node);
        known.map_or(Verdict::Welcome, |known| known.judge(claim, place, now_ms, timeout_ms))
    }

    /// Whether `start` is still the process start that this node accepts as being `node`. A newer process may
    /// have replaced it while a connection was open.
    pub fn is_present(&self, node: NodeId, start: Incarnation) -> bool {
        self.0.lock().nodes.get(&node).is_none_or(|known| known.is_present(start))
    }

    /// Notes a message from incarnation `start` of `node`. Returns whether that incarnation is still
    /// accepted.
    pub fn note_heard(&self, node: NodeId, start: Incarnation) -> bool {
        let mut inner = self.0.lock();
        let Some(known) = inner.nodes.get_mut(&node) else { return true };
        let is_present = known.is_present(start);
        if is_present {
            known.note_heard(platform::now_ms());
        }
        is_present
    }

    /// The nodes whose id is claimed by another process, and that should therefore be probed now.
    pub fn in_doubt(&self) -> Vec<NodeId> {
        let (inner, now_ms) = (self.0.lock(), platform::now_ms());
        let is_in_doubt = |known: &KnownStart| known.is_in_doubt(now_ms, inner.timeout_ms);
        inner.nodes.iter().filter(|(_, known)| is_in_doubt(known)).map(|(node, _)| *node).collect()
    }

    /// Notes that the host of a node refuses connections.
    pub fn note_refused(&self, node: NodeId) {
        if let Some(known) = self.0.lock().nodes.get_mut(&node) {
            known.note_refused(platform::now_ms());
        }
    }
}
