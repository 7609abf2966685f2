//! The replica set as Sentinel clients see it, and the events between two of its states.

use holdfast_cluster::gossip::view::{DownReason, Health, NodeView, View};
use holdfast_cluster::in_sync::WriteAck;
use holdfast_cluster::registry::change::NodeAddress;
use holdfast_ids::NodeId;

use crate::cluster::route::route_of_set;
use crate::config::{Config, EndpointType};

/// How far this member can trust its view of the replica set.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Standing {
    /// This member reaches a majority, and its registry is up to date.
    Current,
    /// The voters may know of a newer master. This state is brief.
    Behind,
    /// This member reaches no majority.
    CutOff,
}

/// A member in one of its roles: master, replica or Sentinel.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Instance {
    /// The member.
    pub id: NodeId,
    /// The member's address or host name. Empty until the first member has met another one.
    pub host: String,
    /// The port for this role.
    pub port: u16,
    /// The member's own `port`, on which the member answers in its true role instead of forwarding to the
    /// master.
    pub own_port: u16,
    /// Whether clients should avoid this instance (`s_down`).
    pub is_down: bool,
    /// Whether the member may become master.
    pub may_be_master: bool,
}

/// What this member tells Sentinel clients.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Topology {
    /// The name of the replica set.
    pub name: String,
    /// How far the other fields can be trusted.
    pub standing: Standing,
    /// The master, or `None` until the replica set is formed. During an election this is the old master,
    /// marked as down.
    pub master: Option<Instance>,
    /// The master's epoch.
    pub epoch: u64,
    /// The master's replicas, without witnesses.
    pub replicas: Vec<Instance>,
    /// The other members that have a `sentinel-port`.
    pub sentinels: Vec<Instance>,
    /// How many members vote.
    pub voters: usize,
    /// How many voters are reachable.
    pub usable_voters: usize,
    /// `cluster-node-timeout`.
    pub down_after_ms: u64,
}

/// A message for subscribers: its channel and its text.
pub type Event = (&'static str, String);

/// The host to announce. Falls back to the IP address, because Sentinel clients cannot use the placeholder
/// that redirections have for an unknown host.
fn host_of(address: &NodeAddress, preferred: EndpointType) -> &str {
    match preferred {
        EndpointType::Hostname if !address.hostname.is_empty() => &address.hostname,
        _ => &address.ip,
    }
}

impl Topology {
    /// The topology that this view implies.
    pub fn of(view: &View, config: &Config) -> Self {
        let is_silent = |node: &NodeView| node.liveness.health != Health::Fine;
        let announced = |node: &NodeView| node.record.address.replica_set.clone().unwrap_or_default();
        let instance = |node: &NodeView, port: u16, is_down: bool| Instance {
            id: node.record.id,
            host: host_of(&node.record.address, config.cluster_preferred_endpoint_type).to_owned(),
            port,
            own_port: node.record.address.port,
            is_down: is_down || is_silent(node),
            may_be_master: !node.record.no_failover,
        };
        let route = route_of_set(&view.routes);
        // A member is announced with the same address as master and as replica: its `service-port`. That port
        // still forwards to the master when a Sentinel answer is outdated, and does not reveal a cluster.
        // StackExchange.Redis needs all of these properties.
        let server = |node: &NodeView, is_down: bool| {
            let port = Some(announced(node).service_port).filter(|port| *port != 0);
            instance(node, port.unwrap_or(node.record.address.port), is_down)
        };
        let master = route.and_then(|route| Some(server(view.node(route.master)?, route.electing)));
        let shard_config = route.and_then(|route| view.registry.shards.get(&route.shard));
        let follows = |node: &NodeView| match shard_config.map(|shard_config| shard_config.write_ack) {
            Some(WriteAck::InSync) => node.in_sync,
            // In the other modes the in-sync set is not maintained, so use the replication state.
            _ => node.liveness.positions.is_some_and(|at| at.whole && at.stream_down_ms == 0),
        };
        let replicas = route.into_iter().flat_map(|route| view.replicas_of(route.master));
        let sentinels = view.nodes.iter().filter(|node| !node.myself && announced(node).sentinel_port != 0);
        let voters = || view.nodes.iter().filter(|node| node.votes);
        Self {
            name: config.replica_set.clone(),
            standing: match view.routes.down {
                Some(DownReason::NotJoined | DownReason::Minority | DownReason::Copy) => Standing::CutOff,
                Some(DownReason::CatchingUp | DownReason::NoLease) => Standing::Behind,
                Some(DownReason::SlotUnassigned | DownReason::SlotFailed) | None => Standing::Current,
            },
            master,
            epoch: route.map_or(0, |route| route.epoch.0),
            replicas: replicas
                .filter(|node| !announced(node).is_witness)
                .map(|node| server(node, !follows(node)))
                .collect(),
            sentinels: sentinels.map(|node| instance(node, announced(node).sentinel_port, false)).collect(),
            voters: voters().count(),
            usable_voters: voters().filter(|node| !is_silent(node)).count(),
            down_after_ms: config.cluster_node_timeout,
        }
    }

    /// The replica set as it is shown under the name `<name>-replicas`. Clients use that name to read from
    /// the replicas directly, instead of being forwarded to the master.
    pub fn for_readers(&self) -> Self {
        let replicas = self
            .replicas
            .iter()
            .map(|replica| Instance { port: replica.own_port, ..replica.clone() })
            .collect();
        Self { name: format!("{}-replicas", self.name), replicas, ..self.clone() }
    }

    /// A majority of the voters.
    pub fn quorum(&self) -> usize {
        self.voters / 2 + 1
    }

    /// Whether the topology is in transition, so that a query should wait for a better answer.
    pub fn is_changing(&self) -> bool {
        self.standing == Standing::Behind
            || self.standing == Standing::Current && self.master.as_ref().is_some_and(|master| master.is_down)
    }

    /// The events for a subscriber that last saw `before`.
    pub fn events_since(&self, before: &Self) -> Vec<Event> {
        let name = &self.name;
        let mut events = Vec::new();
        let Some(master) = &self.master else { return events };
        let address = |instance: &Instance| format!("{} {}", instance.host, instance.port);
        let health = |instance: &Instance| if instance.is_down { "+sdown" } else { "-sdown" };
        let of_master = format!("{name} {}", address(master));
        let old_master = before.master.as_ref().unwrap_or(master);
        let has_switched = address(old_master) != address(master);
        if has_switched {
            events.push(("+switch-master", format!("{name} {} {}", address(old_master), address(master))));
        }
        if master.is_down != (old_master.is_down && !has_switched) {
            events.push((health(master), format!("master {of_master}")));
        }
        let roles =
            [("+slave", &self.replicas, &before.replicas), ("+sentinel", &self.sentinels, &before.sentinels)];
        for (channel, instances, known) in roles {
            let is_replica = channel == "+slave";
            for it in instances {
                let own_name = if is_replica { it.shown() } else { it.id.to_string() };
                let text = format!("{} {own_name} {} @ {of_master}", &channel[1..], address(it));
                let known = known.iter().find(|old| address(old) == address(it));
                // After a change of master, all replicas are announced as new.
                let known = known.filter(|_| !(is_replica && has_switched));
                if known.is_none() {
                    events.push((channel, text.clone()));
                }
                if it.is_down != known.is_some_and(|old| old.is_down) {
                    events.push((health(it), text));
                }
            }
        }
        events
    }
}

impl Instance {
    /// `host:port`, which is a replica's name.
    pub fn shown(&self) -> String {
        if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }
}
