//! Finds members that are not at their registry address, using gossip, host names and `cluster-seeds`. The
//! node that answers at an address proves its id, so a wrong address does no harm.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;

use holdfast_cluster::interface::Input;
use holdfast_cluster::membership::join::Target;
use holdfast_ids::NodeId;
use holdfast_net::platform;

use super::{Driver, TaskResult, WantedHost};
use crate::requests::Announced;

/// While a member does not answer, its host name is looked up again after this time.
const LOOK_UP_EVERY_MS: u64 = 2000;
/// At most this many members' names are looked up at once, and at most this many addresses of a name in
/// `cluster-seeds` are asked.
const ASKED_MAX: usize = 16;
/// At most this many ports of members are tried at each host in `cluster-seeds`.
const PORTS_MAX: usize = 4;

impl Driver {
    /// Notes a reported or proven address of a member. If the address book switches to that address, the
    /// existing connection to the member is dropped.
    pub(super) fn hear(&mut self, node: NodeId, place: SocketAddr) {
        if self.book.hear(node, place) {
            self.links.drop_link(node);
        }
    }

    /// Tells other nodes about members whose addresses have changed, and searches for members that do not
    /// answer.
    pub(super) async fn find_members(&mut self, now_ms: u64) {
        self.feed(Input::Moved(self.book.moved())).await;
        if now_ms < self.look_ups.next_ms {
            return;
        }
        let me = self.me.identity().node;
        let members = self.book.names_to_look_up().into_iter().filter(|(node, ..)| *node != me);
        let mut hosts: Vec<_> = members.map(|(node, host, port)| (Some(node), host, port)).collect();
        fastrand::shuffle(&mut hosts);
        hosts.truncate(ASKED_MAX);
        if !self.group.has_leader() || self.cluster.seeks_cluster() {
            // Also try the members' ports: nodes on one machine share the seed list, but not the port.
            let known = self.group_state.borrow().registry.clone();
            let of_members: BTreeSet<u16> = known.nodes.values().map(|node| node.address.bus_port).collect();
            for (host, port) in &self.config.announced.seeds {
                let ports: BTreeSet<u16> = of_members.iter().take(PORTS_MAX).chain([port]).copied().collect();
                hosts.extend(ports.into_iter().map(|port| (None, host.clone(), port)));
            }
        }
        self.look_ups.next_ms = now_ms + LOOK_UP_EVERY_MS;
        for (node, host, port) in hosts {
            let wanted = (node, host, port);
            // A name server may take long to answer.
            if !self.look_ups.under_way.insert(wanted.clone()) {
                continue;
            }
            let result_sender = self.result_sender.clone();
            platform::spawn_blocking(move || {
                let found = platform::look_up(&wanted.1, port);
                result_sender.send(TaskResult::LookedUp(wanted, found)).ok();
            });
        }
    }

    /// Handles a DNS result. For a member's host name, it records the addresses. For a host in
    /// `cluster-seeds`, it contacts the addresses to find out which nodes are there.
    pub(super) async fn on_looked_up(&mut self, wanted: &WantedHost, found: io::Result<Vec<SocketAddr>>) {
        self.look_ups.under_way.remove(wanted);
        let (node, host, _) = wanted;
        let mut places = match found {
            Ok(places) => places,
            Err(error) => return tracing::debug!(host, %error, "a host name could not be looked up"),
        };
        fastrand::shuffle(&mut places);
        for place in places.into_iter().take(ASKED_MAX) {
            match *node {
                Some(node) => self.hear(node, place),
                None if self.cluster.seeks_cluster() => {
                    self.feed(Input::Seed(Target { ip: place.ip().to_string(), bus_port: place.port() }))
                        .await
                }
                None => self.links.look_at(place),
            }
        }
    }

    /// Changes what this node announces about itself.
    pub(super) async fn announce(&mut self, announced: Announced) {
        let mut myself = self.cluster.myself().clone();
        let known_ip = std::mem::take(&mut myself.address.ip);
        myself.address = announced.address.clone();
        myself.no_failover = announced.no_failover;
        myself.placement.clone_from(&announced.placement);
        if myself.address.ip.is_empty() {
            myself.address.ip = known_ip;
        }
        self.config.announced = announced;
        self.feed(Input::OwnRecord(myself)).await;
    }
}
