//! Helpers for this crate's tests: short names for nodes, slots and registries.

use std::string::ToString;
use std::vec::Vec;

use holdfast_ids::{ClusterId, Epoch, Incarnation, NodeId, ShardId, SlotId, SlotRange, Zone};

use crate::interface::Input;
use crate::interface::requests::{AdminRequest, Ticket};
use crate::registry::Registry;
use crate::registry::change::{Change, NodeAddress, NodeRecord, Outcome};

/// The id of node `n`.
pub fn node_id(n: u8) -> NodeId {
    let mut bytes = [0; 20];
    bytes[0] = n;
    NodeId(bytes)
}

/// The shard that node `n` founds.
pub fn shard_id(n: u8) -> ShardId {
    let mut bytes = [0; 20];
    bytes[0] = n;
    ShardId(bytes)
}

/// Slots `first..=last`.
pub fn slots(first: u16, last: u16) -> SlotRange {
    SlotRange { first: SlotId::new(first).unwrap(), last: SlotId::new(last).unwrap() }
}

/// Node `n` in zone `zone`, master of the shard it founds.
pub fn record(n: u8, zone: &str) -> NodeRecord {
    NodeRecord {
        id: node_id(n),
        address: NodeAddress {
            ip: "127.0.0.1".to_string(),
            hostname: "".to_string(),
            port: 7000 + u16::from(n),
            bus_port: 17000 + u16::from(n),
            replica_set: None,
        },
        zone: Zone(zone.to_string()),
        shard: shard_id(n),
        incarnation: Incarnation(1),
        no_failover: false,
    }
}

/// The registry of a cluster whose only member is node `n`.
pub fn lone(n: u8, zone: &str) -> Registry {
    let mut registry = Registry::default();
    let found = Change::Found { cluster: ClusterId([n; 20]), node: record(n, zone) };
    assert_eq!(registry.apply(&found), Outcome::Done);
    registry
}

/// Applies a change that must not be refused.
pub fn apply_ok(registry: &mut Registry, change: Change) -> Outcome {
    let outcome = registry.apply(&change);
    assert!(!matches!(outcome, Outcome::Refused(_)), "{change:?}: {outcome:?}");
    outcome
}

/// `masters` shards with `replicas` replicas each: nodes 1..=masters are masters, node `masters + i`
/// replicates master `(i - 1) % masters + 1`. All slots are assigned, and the voters are as desired when all
/// nodes are alive.
pub fn cluster(masters: u8, replicas: u8) -> Registry {
    let count = masters * (replicas + 1);
    let mut registry = lone(1, "a");
    let share = 16384 / u16::from(masters);
    for n in 2..=count {
        apply_ok(
            &mut registry,
            Change::AddNode { node: record(n, "a"), epoch: Epoch(u64::from(n)), claims: Vec::new() },
        );
    }
    for n in 1..=masters {
        let first = share * u16::from(n - 1);
        let last = if n == masters { 16383 } else { first + share - 1 };
        apply_ok(&mut registry, Change::AssignSlots { node: node_id(n), slots: [slots(first, last)].into() });
    }
    for n in masters + 1..=count {
        let master = node_id((n - masters - 1) % masters + 1);
        apply_ok(&mut registry, Change::Replicate { node: node_id(n), master, node_is_empty: true });
    }
    let to = crate::registry::voters::desired_voters(&registry, |_| true, true);
    let from = registry.voters.clone();
    if from != to {
        apply_ok(&mut registry, Change::SetVoters { from, to });
        let voters_version = registry.voters_version;
        apply_ok(&mut registry, Change::RetireFormerVoters { voters_version });
    }
    registry
}

/// The number of a node.
pub fn node_number(id: NodeId) -> u8 {
    id.0[0]
}

/// The input for a client's admin request.
pub fn asked(request: AdminRequest) -> Input {
    Input::Asked(Ticket(0), request)
}

/// A simulated cluster of cores.
pub mod world;

/// Gives node `n` a machine of its own, in the availability zone that the `n`-th letter of `zones` names. A
/// capital letter means that the zone is preferred, and `-` that the node has no zone.
pub fn place(registry: &mut Registry, zones: &str) {
    apply_ok(registry, Change::RaiseFormatLevel { level: holdfast_ids::FormatLevel::AVAILABILITY_ZONES });
    for (n, letter) in (1..).zip(zones.chars()) {
        registry.nodes.get_mut(&node_id(n)).unwrap().zone = Zone(std::format!("m{n}"));
        let zone = crate::AvailabilityZone(letter.to_lowercase().collect());
        let placement =
            (letter != '-').then(|| crate::Placement { zone, is_preferred: letter.is_uppercase() });
        apply_ok(registry, Change::ReportPlacement { node: node_id(n), placement });
    }
}
