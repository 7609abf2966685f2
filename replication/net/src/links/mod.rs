//! The bus's connections: this node listens, dials, and reads what arrives. This module contains no cluster
//! rules; the driver decides which message goes to which node. A node sends gossip over the connection that
//! it dialed, and receives gossip over the connection that the other node dialed. This lets each side detect
//! a broken path independently.
//!
//! Modules in layer order, lowest first.

/// The addresses of members.
pub mod address_book;
/// The identity that this node presents in handshakes.
pub(crate) mod identity;
/// Opens a connection of one kind to another node.
pub mod connect;
/// Tests whether a link carries large messages.
pub mod echo;
/// The errors that all kinds of connections have in common.
pub mod peer_error;
/// Lists the connections that are up, for CLUSTER LINKS.
pub mod connection_list;
/// Limits how many connections may be in the handshake (hello) at once.
pub(crate) mod pending_hellos;
/// Limits the cost of opening gossip connections.
pub mod pacing;
/// Events that the connections send to the driver.
pub(crate) mod connection_event;
/// State shared by a node's listeners and gossip connections.
mod common;
/// Sends gossip to one destination, and dials again when the connection breaks.
pub(crate) mod outgoing;
/// Accepts connections: performs the handshake, reads gossip, and passes other connections to the driver.
pub(crate) mod incoming;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use holdfast_cluster::Message;
use holdfast_ids::NodeId;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::platform::{self, TcpListener};
use crate::wire::frame::FrameKind;
use crate::wire::gossip;

use address_book::AddressBook;
use common::Common;
use connect::BusConnection;
pub use connection_event::ConnectionEvent;
use connection_list::Link;
pub use identity::SharedIdentity;
use outgoing::Outgoing;

/// All gossip connections and listeners. Dropping this closes them.
pub struct Links {
    common: Arc<Common>,
    to_nodes: BTreeMap<NodeId, Outgoing>,
    to_addresses: BTreeMap<SocketAddr, Outgoing>,
    /// The listeners' tasks; dropping this aborts them.
    _listening: JoinSet<()>,
}

impl Links {
    /// Starts to listen. Call this within the bus's runtime. `events` should be a bounded channel, so that a
    /// slow driver slows its peers down. Handshakes from `members` have priority over those from unknown
    /// addresses.
    pub fn open(
        me: SharedIdentity,
        members: AddressBook,
        listeners: Vec<TcpListener>,
        events: mpsc::Sender<ConnectionEvent>,
    ) -> Self {
        let common = Common::new(me, members, events);
        let mut listening = JoinSet::new();
        for listener in listeners {
            platform::spawn_in(&mut listening, incoming::listen(common.clone(), listener));
        }
        Self { common, to_nodes: BTreeMap::new(), to_addresses: BTreeMap::new(), _listening: listening }
    }

    /// Sends to the member `node`, which should be at `address`. A message that cannot be sent soon is
    /// dropped.
    pub fn send_to_node(&mut self, node: NodeId, address: SocketAddr, message: Message) {
        let Some(bytes) = bytes_of(message) else { return };
        let moved = self.to_nodes.get(&node).is_some_and(|link| link.address() != address);
        if moved {
            self.drop_link(node);
        }
        let common = &self.common;
        self.to_nodes
            .entry(node)
            .or_insert_with(|| Outgoing::dial(common.clone(), address, Some(node)))
            .send(bytes);
    }

    /// Sends to whichever node answers at an address.
    pub fn send_to_address(&mut self, address: SocketAddr, message: Message) {
        let Some(bytes) = bytes_of(message) else { return };
        self.look_at(address);
        if let Some(link) = self.to_addresses.get(&address) {
            link.send(bytes);
        }
    }

    /// Connects to an address to see which node is there.
    pub fn look_at(&mut self, address: SocketAddr) {
        self.to_addresses.retain(|_, link| link.is_running());
        let common = &self.common;
        self.to_addresses.entry(address).or_insert_with(|| Outgoing::dial(common.clone(), address, None));
    }

    /// Drops the connection to a node, which may be dead without this node noticing. The next message dials
    /// again.
    pub fn drop_link(&mut self, node: NodeId) {
        self.to_nodes.remove(&node);
    }

    /// Drops the connections to all nodes but the members.
    pub fn keep_only(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.to_nodes.retain(|node, _| is_member(*node));
    }

    /// Names the nodes whose connections are never delayed by [`pacing`].
    pub fn set_essential(&self, nodes: BTreeSet<NodeId>) {
        self.common.pacing.set_essential(nodes);
    }

    /// How many members refused this node or were refused by it, most likely because their `cluster-secret`
    /// differs.
    pub fn refused_nodes(&self, is_member: impl Fn(NodeId) -> bool) -> usize {
        self.common.refusals.lock().nodes_with_other_secret().filter(|node| is_member(*node)).count()
    }

    /// All gossip connections that are up.
    pub fn list(&self) -> Vec<Link> {
        self.common.connection_list.list()
    }
}

/// Connects to a member, for a connection between the two nodes' servers.
///
/// # Errors
/// When the member does not answer, or runs a version that does not support such connections.
pub async fn dial_server(
    me: SharedIdentity,
    members: AddressBook,
    node: NodeId,
    kind: FrameKind,
) -> Result<BusConnection, String> {
    let address = members.bus_of(node).ok_or("the other node's address is not known")?;
    match connect::connect(&me.identity(), address, kind, Some(node)).await {
        Ok((connection, _)) => Ok(connection),
        Err(error) => Err(error.to_string()),
    }
}

fn bytes_of(message: Message) -> Option<Vec<u8>> {
    gossip::encode(message)
        .inspect_err(|error| tracing::error!(%error, "a gossip message cannot be encoded"))
        .ok()
}

#[cfg(test)]
mod tests;
