//! Events that the connections send to the driver.

use std::net::SocketAddr;

use holdfast_cluster::{Message, Verdict};
use holdfast_ids::{Incarnation, NodeId};

use super::connect::{BusConnection, ConnectError};
use crate::wire::frame::FrameKind;

/// Events that the connections send to the driver.
#[derive(Debug)]
pub enum ConnectionEvent {
    /// A gossip message arrived.
    Received {
        /// The message. Its sender is the node that was authenticated in the handshake.
        message: Box<Message>,
        /// Where it came from.
        from: SocketAddr,
    },
    /// The gossip connection to a node came up or went down.
    Link {
        /// The node.
        node: NodeId,
        /// Whether the connection is up now.
        connected: bool,
        /// This node's own address on the connection.
        local: Option<SocketAddr>,
    },
    /// A node has proved its id at an address where another node, or no particular node, was expected.
    Found {
        /// The node.
        node: NodeId,
        /// The address.
        address: SocketAddr,
    },
    /// A node's host refuses connections to the node's bus port, which means that no process listens on that
    /// port.
    Refused {
        /// The node.
        node: NodeId,
    },
    /// A node connected to this node and closed the connection without a message. That node may have rejected
    /// this process as a copy or as outdated. The only way to find out is to connect to that node.
    LeftSilently {
        /// The address of that node's bus.
        address: SocketAddr,
    },
    /// A member does not accept this process as the node that it claims to be, for example because its
    /// directory is a copy.
    NotTaken {
        /// Why.
        verdict: Verdict,
        /// The start number (incarnation) of this process, which the member has rejected.
        start: Incarnation,
    },
    /// A message to an address without a known member could not be sent, because the connection failed.
    Unreached {
        /// The address.
        address: SocketAddr,
        /// Why.
        error: ConnectError,
    },
    /// Another node opened a connection that is not for gossip.
    Connected {
        /// The purpose of the connection.
        kind: FrameKind,
        /// The connection.
        connection: Box<BusConnection>,
        /// Where it came from.
        from: SocketAddr,
    },
}
