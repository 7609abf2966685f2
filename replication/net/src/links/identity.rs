//! The identity that this node presents in a hello (the handshake of a connection).

use std::sync::Arc;

use holdfast_cluster::StartClaim;
use holdfast_ids::NodeId;
use holdfast_storage::platform::locks::Mutex;

use crate::wire::hello::Identity;

/// This node's id and secrets for handshakes, shared by all tasks that dial or listen. CLUSTER RESET HARD
/// changes the id.
#[derive(Clone)]
pub struct SharedIdentity(Arc<Mutex<Identity>>);

impl SharedIdentity {
    /// Creates the identity from the id and secrets that the node has at its start.
    pub fn new(identity: Identity) -> Self {
        Self(Arc::new(Mutex::new(identity)))
    }

    /// The id and secrets that new connections use now.
    pub fn identity(&self) -> Identity {
        self.0.lock().clone()
    }

    /// Gives the node another id.
    pub fn set_node(&self, node: NodeId) {
        self.0.lock().node = node;
    }

    /// Replaces this node's `StartClaim`, after its directory was found to be outdated.
    pub fn set_start(&self, start: StartClaim) {
        self.0.lock().start = start;
    }
}
