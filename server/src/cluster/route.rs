//! Decides whether this node serves a slot, or what the client is told instead: MOVED, CROSSSLOT, CLUSTERDOWN
//! (Redis Cluster specification, "Redirection and resharding").

use holdfast_cluster::gossip::view::{DownReason, Owner, Routes, ShardRoute, View};
use holdfast_cluster::registry::change::NodeAddress;
use holdfast_ids::{Epoch, SlotId};
use holdfast_protocol::command_table::errors::{CommandError, RunAgain};
use holdfast_protocol::command_table::{CommandSpec, Flag};

use crate::config::{Config, EndpointType};
use crate::platform::sabotage::{self, Switch};

/// The properties of a request, other than its slot, that determine which node may serve it.
#[derive(Clone, Copy)]
pub struct Request {
    /// The command only reads.
    pub readonly_command: bool,
    /// The client said READONLY.
    pub readonly_client: bool,
}

impl Request {
    /// Describes a command that a client or its script has sent. `said_readonly` says whether the client has
    /// sent READONLY.
    pub fn new(spec: &CommandSpec, said_readonly: bool) -> Self {
        Self {
            readonly_command: !spec.has(Flag::Write),
            // Replicas serve the channels of their shard, too.
            readonly_client: said_readonly || spec.has(Flag::Pubsub),
        }
    }
}

/// The one slot of all keys of a command, as cluster mode demands; `None` without keys.
///
/// # Errors
/// CROSSSLOT when the keys are in different slots.
pub fn single_slot(slots: impl IntoIterator<Item = SlotId>) -> Result<Option<SlotId>, CommandError> {
    let mut slots = slots.into_iter();
    let first = slots.next();
    if slots.all(|slot| Some(slot) == first) { Ok(first) } else { Err(CommandError::CrossSlot) }
}

/// How clients are told where a node is (`cluster-preferred-endpoint-type`). An empty string tells the client
/// to use the host that it is connected to. `?` stands for a missing host name.
pub fn endpoint(address: &NodeAddress, preferred: EndpointType) -> &str {
    match preferred {
        EndpointType::Ip => &address.ip,
        EndpointType::Hostname if address.hostname.is_empty() => "?",
        EndpointType::Hostname => &address.hostname,
        EndpointType::UnknownEndpoint => "",
    }
}

/// Whether a master goes on answering reads although the cluster is down. That is safe only if the cause is
/// that other slots are unassigned or have failed.
pub fn allows_reads(down: DownReason, config: &Config) -> bool {
    config.cluster_allow_reads_when_down && is_down_for_other_slots(down)
}

/// Whether the cluster is down only because of other slots, so that this node's own role is not in doubt.
pub fn is_down_for_other_slots(down: DownReason) -> bool {
    matches!(down, DownReason::SlotUnassigned | DownReason::SlotFailed)
}

/// Checks whether this node serves `slot` for this request. The check always succeeds if [`Routes::serves`]
/// returns true.
///
/// # Errors
/// The redirection or refusal that Redis gives, or [`CommandError::RunAgain`] if the request has to wait.
pub fn may_serve(
    routes: &Routes,
    slot: SlotId,
    request: Request,
    config: &Config,
) -> Result<(), CommandError> {
    let owner = routes.owner(slot);
    if owner == Owner::Unassigned {
        return Err(CommandError::ClusterDownUnbound);
    }
    if routes.held_for.is_some() && !sabotage::is_on(Switch::LeaseIgnored) {
        return Err(RunAgain::OwnerUnsettled.into());
    }
    let reads_old_data = matches!(owner, Owner::MyMaster(_)) && request.readonly_client;
    if let Some(down) = routes.down.filter(|_| !sabotage::is_on(Switch::LeaseIgnored)) {
        let may_read = allows_reads(down, config) || reads_old_data && config.cluster_allow_reads_when_down;
        match request.readonly_command {
            true if may_read => {}
            false if may_read => return Err(CommandError::ClusterDownReadOnly),
            _ => return Err(CommandError::ClusterDown),
        }
    }
    match owner {
        Owner::Me(route) if route.electing && !sabotage::is_on(Switch::FenceIgnored) => {
            Err(CommandError::ClusterDown)
        }
        Owner::Me(_) => Ok(()),
        Owner::MyMaster(_) if request.readonly_command && reads_old_data => Ok(()),
        Owner::MyMaster(route) | Owner::Other(route) => {
            let host = endpoint(&route.address, config.cluster_preferred_endpoint_type);
            let address = format!("{host}:{}", route.address.port);
            Err(CommandError::Moved { slot, address })
        }
        Owner::Unassigned => Err(CommandError::ClusterDownUnbound),
    }
}

/// In a replica set all slots have the same owner, so any slot can stand for all of them.
const ANY_SLOT: SlotId = SlotId::new(0).expect("a slot");

/// In a replica set: the owner of all slots.
#[inline]
fn owner_of_all(routes: &Routes) -> Owner<'_> {
    routes.owner(ANY_SLOT)
}

/// In a replica set: the one shard that has slots. `None` until the replica set is formed.
pub fn route_of_set(routes: &Routes) -> Option<&ShardRoute> {
    match owner_of_all(routes) {
        Owner::Me(shard) | Owner::MyMaster(shard) | Owner::Other(shard) => Some(shard),
        Owner::Unassigned => None,
    }
}

/// In a replica set: the epoch in which this node serves as the master, if it does.
#[inline]
pub fn served_epoch(routes: &Routes) -> Option<Epoch> {
    match owner_of_all(routes) {
        Owner::Me(route) if routes.serves(ANY_SLOT) => Some(route.epoch),
        _ => None,
    }
}

/// What a member of a replica set does with a request that arrives on its `port` (not on `service-port`)
/// while the member does not serve as master.
pub enum OnOwnPort {
    /// The member answers as a replica does.
    AsReplica,
    /// The request waits, because the condition is temporary.
    Waits,
    /// The client gets this error.
    Refuses(&'static str),
}

/// Decides how a member that is not serving as master handles a request on its own `port`. Clients of a
/// replica set do not understand MOVED or CLUSTERDOWN.
pub fn on_own_port(routes: &Routes) -> OnOwnPort {
    OnOwnPort::Refuses(match (owner_of_all(routes), routes.down) {
        (Owner::Unassigned, _) | (_, Some(DownReason::SlotUnassigned | DownReason::NotJoined)) => {
            "MASTERDOWN This replica set is not formed yet, or this node has not joined it. holdfast status says what to do"
        }
        (_, Some(DownReason::Copy)) => {
            "MASTERDOWN This node runs on a copy of another member's directory, so it does not serve clients"
        }
        (Owner::Other(_), _) => {
            "MASTERDOWN This member holds no data. Use its service-port, which forwards to the master"
        }
        (_, Some(DownReason::Minority)) => {
            "MASTERDOWN Most members of the replica set do not answer this member"
        }
        (Owner::Me(_), _) => return OnOwnPort::Waits,
        (Owner::MyMaster(_), _) if routes.held_for.is_some() => return OnOwnPort::Waits,
        (Owner::MyMaster(_), _) => return OnOwnPort::AsReplica,
    })
}

/// Whether a request waits until the handover to this node is over. The old master would only redirect the
/// client back here.
pub fn waits_for_handover(routes: &Routes, slot: SlotId, request: Request) -> bool {
    let reads_here = request.readonly_command && request.readonly_client;
    routes.taking_over && !reads_here && matches!(routes.owner(slot), Owner::MyMaster(_))
}

/// Whether the slot belongs to this node's shard, of which this node may be the master or a replica.
pub fn is_of_own_shard(view: &View, slot: SlotId) -> bool {
    matches!(view.owner(slot), Owner::Me(_) | Owner::MyMaster(_))
}

#[cfg(test)]
mod tests {
    use holdfast_cluster::Registry;
    use holdfast_cluster::gossip::view::Health;
    use holdfast_cluster::registry::change::{Change, NodeRecord, Outcome};
    use holdfast_ids::{ClusterId, Epoch, Incarnation, NodeId, ShardId, SlotRange, Zone};

    use super::*;

    /// The routes of node 1, which has slot 1. Node 2 has slot 2.
    fn routes(down: Option<DownReason>) -> Routes {
        let mut registry = Registry::default();
        let record = |number: u8| NodeRecord {
            id: NodeId([number; 20]),
            address: NodeAddress {
                ip: format!("10.0.0.{number}"),
                hostname: if number == 2 { "two.example".into() } else { String::new() },
                port: 7000,
                bus_port: 17000,
                replica_set: None,
            },
            zone: Zone::default(),
            shard: ShardId([number; 20]),
            incarnation: Incarnation(1),
            no_failover: false,
        };
        let slot = |number| SlotId::new(number).expect("a slot");
        let claims = |number: u8| vec![SlotRange { first: slot(number.into()), last: slot(number.into()) }];
        let add = |number| Change::AddNode { node: record(number), epoch: Epoch(0), claims: claims(number) };
        let found = Change::Found { cluster: ClusterId([1; 20]), node: record(1) };
        let assign = Change::AssignSlots { node: record(1).id, slots: claims(1) };
        for change in [found, assign, add(2)] {
            assert!(!matches!(registry.apply(&change), Outcome::Refused(_)), "{change:?}");
        }
        Routes::new(record(1).id, &registry, |_| Health::Fine, down)
    }

    fn answer(down: Option<DownReason>, slot: u16, reads: bool, config: &Config) -> String {
        let request = Request { readonly_command: reads, readonly_client: false };
        match may_serve(&routes(down), SlotId::new(slot).expect("a slot"), request, config) {
            Ok(()) => "served".to_owned(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn clients_are_sent_to_the_preferred_endpoint() {
        for (preferred, address) in [
            (EndpointType::Ip, "10.0.0.2:7000"),
            (EndpointType::Hostname, "two.example:7000"),
            (EndpointType::UnknownEndpoint, ":7000"),
        ] {
            let config = Config { cluster_preferred_endpoint_type: preferred, ..Config::default() };
            assert_eq!(answer(None, 2, true, &config), format!("MOVED 2 {address}"));
        }
        assert_eq!(endpoint(&NodeAddress::default(), EndpointType::Hostname), "?");
    }

    #[test]
    fn a_replica_that_waits_for_the_voters_holds_even_reads() {
        let mut routes = routes(None).holding_requests(DownReason::NoLease);
        routes.slot_owner.fill(1);
        routes.shards[1].mine = true;
        assert!(matches!(owner_of_all(&routes), Owner::MyMaster(_)));
        let read = Request { readonly_command: true, readonly_client: true };
        assert_eq!(
            may_serve(&routes, ANY_SLOT, read, &Config::default()),
            Err(RunAgain::OwnerUnsettled.into())
        );
        assert!(matches!(on_own_port(&routes), OnOwnPort::Waits));
    }

    #[test]
    fn while_the_cluster_is_down_only_a_master_that_cannot_have_been_replaced_answers_reads() {
        let config =
            |cluster_allow_reads_when_down| Config { cluster_allow_reads_when_down, ..Config::default() };
        let down = "CLUSTERDOWN The cluster is down";
        for (reason, allowed, expected) in [
            (DownReason::SlotFailed, true, "served"),
            (DownReason::SlotUnassigned, true, "served"),
            (DownReason::Minority, true, down),
            (DownReason::NoLease, true, down),
            (DownReason::SlotFailed, false, down),
        ] {
            assert_eq!(answer(Some(reason), 1, true, &config(allowed)), expected, "{reason:?}");
        }
        let write = answer(Some(DownReason::SlotFailed), 1, false, &config(true));
        assert_eq!(write, format!("{down} and only accepts read commands"));
    }
}
