//! State that a worker's connections share. `lifecycle/worker_loop.rs` runs the worker.

use std::cell::{Cell, RefCell};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use holdfast_net::links::connect::BusConnection;

use super::rounds::Rounds;
use crate::client::clients::ClientInfo;
use crate::node::Node;
use crate::node::proxies::CountedConnection;
use crate::platform;
use crate::request::RunScratch;
use crate::request::reply_gate::ReplyGate;

/// A connection on its way to its worker.
pub enum Accepted {
    /// A client's connection.
    Client {
        /// The socket, in non-blocking mode.
        stream: platform::Released,
        /// The client, which has already been added to the node's list of clients.
        client: ConnectedClient,
    },
    /// A connection from another node, which forwards clients or asks for parts of partitioned sorted sets.
    Node(Box<BusConnection>),
    /// A connection from a proxy, which forwards clients.
    Proxy(Box<ProxyConnection>),
}

/// A connection from a proxy that this member has admitted.
pub struct ProxyConnection {
    /// The connection. Its peer is the proxy's id.
    pub connection: BusConnection,
    /// The address that the proxy has connected from.
    pub address: SocketAddr,
    /// The address that the proxy has connected to.
    pub local_address: SocketAddr,
    /// The connection's share of the limits for proxies.
    pub counted: CountedConnection,
}

/// A client's entry in the node's list of connected clients. Dropping the entry removes the client from the
/// list, no matter where its connection ends.
pub struct ConnectedClient {
    node: Arc<Node>,
    /// The part of the client's state that other tasks may see.
    pub info: Arc<ClientInfo>,
}

impl ConnectedClient {
    /// Takes over a client that was just entered in `node.clients`.
    pub fn new(node: &Arc<Node>, info: Arc<ClientInfo>) -> Self {
        Self { node: node.clone(), info }
    }

    /// Checks whether a new client may stay. `has_room` says whether the process can still open enough files
    /// besides this connection.
    ///
    /// # Errors
    /// The error line for a client that is turned away.
    pub fn admit(node: &Node, address: Option<IpAddr>, has_room: bool) -> Result<(), &'static str> {
        let is_full = !has_room || node.clients.count() as u64 >= node.config.snapshot().maxclients;
        if let Some(refusal) = is_full.then_some(TOO_MANY).or_else(|| protected_mode_refusal(node, address)) {
            node.stats.rejected_connections.add(1);
            return Err(refusal);
        }
        node.stats.connections.add(1);
        Ok(())
    }
}

/// The error line for a client at this address, if protected mode keeps it out. The address of a proxy's
/// client is not known.
pub fn protected_mode_refusal(node: &Node, address: Option<IpAddr>) -> Option<&'static str> {
    let is_protected = node.config.snapshot().protected_mode && node.users.table().default_user().is_open();
    (is_protected && !address.is_some_and(|ip| ip.is_loopback())).then_some(PROTECTED)
}

/// The error line for a client for which there is no room.
pub const TOO_MANY: &str = "-ERR max number of clients reached\r\n";

const PROTECTED: &str = "-DENIED Redis is running in protected mode: this holdfast node has no password, so it serves only \
    clients on its own machine. Give it one with requirepass or ACL SETUSER default. If the network keeps strangers out, \
    'protected-mode no' also lets other machines in.\r\n";

impl Drop for ConnectedClient {
    fn drop(&mut self) {
        self.node.clients.disconnect(self.info.id);
    }
}

/// What the connections of one worker share.
pub struct Worker {
    /// The node.
    pub node: Arc<Node>,
    /// Holds each reply back until the changes that the reply reveals are safe in the log.
    pub gate: ReplyGate,
    /// State that is reused for each request.
    pub scratch: RefCell<RunScratch>,
    /// The read buffer that the worker's connections share.
    pub input: RefCell<Vec<u8>>,
    /// The number of connections that are waiting for a deferred reply. For example, the reply to WAIT is
    /// deferred until replicas have acknowledged the writes.
    pub late_replies: Cell<usize>,
    /// The worker's recent long turns, for which its other connections have waited.
    pub rounds: RefCell<Rounds>,
    /// The connections whose bulk writes wait for the replicas. The first of them holds this lock, and the
    /// others get it in the order of their arrival.
    pub bulk_queue: tokio::sync::Mutex<()>,
}

#[cfg(test)]
mod tests {
    use super::ConnectedClient;
    use crate::node::testing::TestNode;

    #[test]
    fn a_connection_that_ends_before_a_worker_has_it_leaves_no_client_behind() {
        let test = TestNode::standalone();
        let address = ([127, 0, 0, 1], 1).into();
        let client = ConnectedClient::new(&test.node, test.node.clients.connect(address, address, 0));
        assert_eq!(test.node.clients.count(), 1);
        drop(client);
        assert_eq!(test.node.clients.count(), 0);
    }
}
