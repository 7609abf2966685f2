//! What a worker lends to its connections. `worker_loop.rs` runs it.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::sync::Arc;

use holdfast_replication::links::connect::BusConnection;

use crate::clients::ClientInfo;
use crate::node::Node;
use crate::platform;
use crate::reply_gate::ReplyGate;
use crate::request::RunScratch;

/// A connection on its way to its worker.
pub enum Accepted {
    /// That of a client.
    Client {
        /// The socket, in non-blocking mode.
        stream: platform::Released,
        /// The client, which is counted already.
        client: ConnectedClient,
    },
    /// That of another node, which asks for parts of partitioned sorted sets.
    Node(Box<BusConnection>),
}

/// A client's entry among the connected ones. Dropping it removes the client, wherever its connection ends.
pub struct ConnectedClient {
    node: Arc<Node>,
    /// The part of its state that other tasks may see.
    pub info: Arc<ClientInfo>,
}

impl ConnectedClient {
    /// Enters a client that has just connected.
    pub fn enter(node: &Arc<Node>, address: SocketAddr, local: SocketAddr) -> Self {
        let info = node.clients.connect(address, local, platform::wall_clock_ms());
        Self { node: node.clone(), info }
    }
}

impl Drop for ConnectedClient {
    fn drop(&mut self) {
        self.node.clients.disconnect(self.info.id);
    }
}

/// What the connections of one worker share.
pub struct Worker {
    /// The node.
    pub node: Arc<Node>,
    /// Holds their replies back until the log has what they show.
    pub gate: ReplyGate,
    /// State that is lent to one request after the other.
    pub scratch: RefCell<RunScratch>,
    /// The buffer that one connection after the other reads into.
    pub input: RefCell<Vec<u8>>,
}

#[cfg(test)]
mod tests {
    use super::ConnectedClient;
    use crate::test_node::TestNode;

    #[test]
    fn a_connection_that_ends_before_a_worker_has_it_leaves_no_client_behind() {
        let test = TestNode::standalone();
        let address = ([127, 0, 0, 1], 1).into();
        let client = ConnectedClient::enter(&test.node, address, address);
        assert_eq!(test.node.clients.count(), 1);
        drop(client);
        assert_eq!(test.node.clients.count(), 0);
    }
}
