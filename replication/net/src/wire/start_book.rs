//! What this node knows of the starts of the other members. All connections share one book: each side of a
//! hello looks up whether the other one is the node that it claims to be, and not a copy of it
//! ([`holdfast_cluster::KnownStart`]).

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_cluster::membership::join::Target;
use holdfast_cluster::{KnownStart, Registry, StartClaim, Verdict};
use holdfast_ids::{Incarnation, NodeId};
use holdfast_storage::data_dir::Identity;
use parking_lot::Mutex;

use crate::platform;
use crate::platform::sabotage::{self, Switch};

/// What a node's data directory says about its newest start.
pub fn own_start(directory: &Identity) -> StartClaim {
    StartClaim { incarnation: directory.incarnation, follows: directory.earlier.iter().collect() }
}

#[derive(Default, Debug)]
struct Inner {
    nodes: BTreeMap<NodeId, KnownStart>,
    /// The cluster's node timeout.
    timeout_ms: u64,
}

/// The starts of all other members.
#[derive(Clone, Default, Debug)]
pub struct StartBook(Arc<Mutex<Inner>>);

impl StartBook {
    /// Follows the registry's nodes. `timeout_ms` is the node timeout as this node is configured.
    pub fn follow(&self, registry: &Registry, timeout_ms: u64) {
        let (mut inner, now_ms) = (self.0.lock(), platform::now_ms());
        inner.timeout_ms = registry.durations.node_timeout_ms(timeout_ms);
        inner.nodes.retain(|node, _| registry.nodes.contains_key(node));
        for (node, record) in &registry.nodes {
            let known = inner.nodes.entry(*node).or_insert_with(|| KnownStart::new(record, now_ms));
            known.follow(record, now_ms);
        }
    }

    /// Whether the process at `place` is the node. Every node outside the registry is welcome: it may want to
    /// join.
    pub fn judge(&self, node: NodeId, claim: &StartClaim, place: &Target) -> Verdict {
        let (mut inner, now_ms) = (self.0.lock(), platform::now_ms());
        let timeout_ms = if sabotage::is_on(Switch::CopyTakesPlace) { 0 } else { inner.timeout_ms };
        let known = inner.nodes.get_mut(&node);
        known.map_or(Verdict::Welcome, |known| known.judge(claim, place, now_ms, timeout_ms))
    }

    /// Whether this start still counts as the node. Another one may have taken its place while a connection
    /// was open.
    pub fn is_present(&self, node: NodeId, start: Incarnation) -> bool {
        self.0.lock().nodes.get(&node).is_none_or(|known| known.is_present(start))
    }

    /// Notes a message from this start of a node. Returns whether the start still counts as the node.
    pub fn note_heard(&self, node: NodeId, start: Incarnation) -> bool {
        let mut inner = self.0.lock();
        let Some(known) = inner.nodes.get_mut(&node) else { return true };
        let is_present = known.is_present(start);
        if is_present {
            known.note_heard(platform::now_ms());
        }
        is_present
    }

    /// The nodes whose id another start claims, and that should be probed now.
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
