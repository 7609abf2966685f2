//! State shared by a node's listeners and gossip connections.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_ids::NodeId;
use holdfast_storage::platform::locks::Mutex;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;

use super::address_book::AddressBook;
use super::connection_event::ConnectionEvent;
use super::connection_list::ConnectionList;
use super::identity::SharedIdentity;
use super::pacing::Pacing;
use super::pending_hellos::PendingHellos;
use crate::wire::refusals::Refusals;

/// State that all connections share.
pub struct Common {
    /// The identity that this node presents in handshakes.
    pub me: SharedIdentity,
    /// Tells the driver what happened.
    pub events: mpsc::Sender<ConnectionEvent>,
    /// Where members are.
    pub members: AddressBook,
    /// The connections that are up.
    pub connection_list: ConnectionList,
    /// The rejected handshakes that have already been logged.
    pub refusals: Mutex<Refusals>,
    /// Limits the number of connections whose peers have not yet proved that they know the secret.
    pub pending_hellos: PendingHellos,
    /// Limits the cost of handshakes.
    pub(super) pacing: Pacing,
    /// The task that reads each peer's gossip, whichever listener accepted it. A newer connection replaces an
    /// older one, which may be dead without this node noticing.
    pub newest_readers: Mutex<BTreeMap<NodeId, AbortHandle>>,
}

impl Common {
    /// Creates the shared state. Handshakes from `members` have priority over those from unknown addresses.
    pub fn new(me: SharedIdentity, members: AddressBook, events: mpsc::Sender<ConnectionEvent>) -> Arc<Self> {
        Arc::new(Self {
            me,
            events,
            members: members.clone(),
            connection_list: ConnectionList::default(),
            refusals: Mutex::default(),
            pending_hellos: PendingHellos::new(members),
            pacing: Pacing::new(),
            newest_readers: Mutex::default(),
        })
    }
}
