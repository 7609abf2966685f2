//! Keeps the two sides of a fork of the group's log apart, and decides which side has lost.
//!
//! When openraft sees a log whose committed entries differ from its own, it assumes a bug and panics. So this
//! module keeps all requests of the other side from reaching openraft. The side with a leader wins, because a
//! majority supports that leader. A node on the losing side reports [`crate::GroupState::has_lost_fork`], and
//! its driver rejoins the group from scratch. [`holdfast_cluster::registry::lineage`] explains how forks
//! arise.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::publisher::Publisher;
use crate::messages::Side;

/// Compares this node's side of a fork (two diverged histories of the metadata group) with the side of other
/// nodes.
#[derive(Clone)]
pub struct Forks {
    publisher: Publisher,
    has_leader: Arc<AtomicBool>,
    /// A fork between two sides with leaders has been logged.
    is_split: Arc<AtomicBool>,
}

impl Forks {
    /// Creates the state for the Raft instance whose decisions `publisher` publishes.
    pub fn new(publisher: Publisher) -> Self {
        Self { publisher, has_leader: Arc::default(), is_split: Arc::default() }
    }

    /// Notes whether this node leads with a majority, or has heard from a leader lately.
    pub fn set_has_leader(&self, has_leader: bool) {
        self.has_leader.store(has_leader, Ordering::Relaxed);
    }

    /// This node's side.
    pub fn own_side(&self) -> Side {
        let registry = self.publisher.newest().state.registry;
        let has_leader = self.has_leader.load(Ordering::Relaxed);
        Side { version: registry.version, lineage: registry.lineage.clone(), has_leader }
    }

    /// Whether the registry of `other` has forked from this node's.
    pub fn has_forked(&self, other: &Side) -> bool {
        let registry = self.publisher.newest().state.registry;
        registry.lineage.has_forked(registry.version, &other.lineage, other.version)
    }

    /// Handles a fork between this node and `other`, by deciding whether this node's side has lost.
    pub fn on_fork(&self, other: &Side) {
        match (other.has_leader, self.has_leader.load(Ordering::Relaxed)) {
            (true, false) => self.publisher.set_lost_fork(),
            (true, true) if !self.is_split.swap(true, Ordering::Relaxed) => tracing::warn!(
                "the cluster's history has forked: two groups of nodes have conflicting cluster metadata, \
                 and each group seems to have its own metadata leader. If this persists, stop all nodes of \
                 one group, and start them one at a time"
            ),
            _ => {}
        }
    }
}
