//! Tracks members whose addresses have changed. Each node states its addresses when it connects to another
//! node. Updating the registry requires a majority of the voters. Until the registry is updated, nodes that
//! have found a member tell the other nodes its new address.

use alloc::string::String;
use alloc::vec::Vec;
use core::net::IpAddr;

use holdfast_ids::NodeId;

use super::Cluster;
use crate::gossip::message::{Body, NodeLocation};
use crate::interface::{Destination, Outputs};

/// How many members are told about changed addresses each second.
const TOLD_AT_ONCE: usize = 5;
/// A message has at most this many addresses.
const ADDRESSES_MAX: usize = 100;

impl Cluster {
    /// Stores the new addresses of members that are not where the registry says, and sends them to a few
    /// random nodes.
    pub(super) fn on_moved(&mut self, now_ms: u64, moved: Vec<NodeLocation>, out: &mut Outputs) {
        self.moved = moved;
        if self.moved.is_empty() {
            return;
        }
        let mut connected: Vec<NodeId> =
            self.table.iter().filter(|(_, peer)| peer.connected).map(|(id, _)| id).collect();
        for _ in 0..TOLD_AT_ONCE.min(connected.len()) {
            let to = connected.swap_remove(self.rng.below(connected.len()));
            self.tell_addresses(now_ms, to, out);
        }
    }

    /// Sends the node `to` this node's address, and the addresses of other members whose addresses have
    /// changed.
    pub(super) fn tell_addresses(&mut self, now_ms: u64, to: NodeId, out: &mut Outputs) {
        let address = &self.myself.address;
        let me = NodeLocation { node: self.me, ip: address.ip.clone(), bus_port: address.bus_port };
        let first = self.rng.below(self.moved.len());
        let others = self.moved.iter().cycle().skip(first).take(self.moved.len().min(ADDRESSES_MAX));
        let known = others.filter(|at| at.node != to && at.node != self.me).cloned();
        let addresses = core::iter::once(me).chain(known).collect();
        self.send(now_ms, Destination::Node(to), Body::Addresses(addresses), out);
    }
}

/// Fills in the connection's source address if `at` is about the sender and has no IP address.
pub(super) fn as_seen(mut at: NodeLocation, sender: NodeId, from_ip: &Option<String>) -> NodeLocation {
    if at.node == sender {
        at.ip = ip_seen(&at.ip, from_ip);
    }
    at
}

/// The announced address if it is an IP address, otherwise the one that the connection comes from.
pub(super) fn ip_seen(announced: &str, from_ip: &Option<String>) -> String {
    match from_ip {
        Some(from) if announced.parse::<IpAddr>().is_err() => from.clone(),
        _ => String::from(announced),
    }
}
