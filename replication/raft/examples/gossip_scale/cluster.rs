//! Creates the nodes of a cluster, and the registry that they have agreed on.

use holdfast_cluster::gossip::random::Random;
use holdfast_cluster::registry::change::{NodeAddress, NodeRecord};
use holdfast_cluster::registry::voters::{desired_learners, desired_voters};
use holdfast_cluster::{Change, Durations, Outcome, Registry, Settings};
use holdfast_ids::{ClusterId, Epoch, Incarnation, NodeId, ShardId, SlotId, SlotRange, Zone};

/// Nodes on each machine (zone), at most.
const NODES_PER_MACHINE: usize = 10;
/// Smallest number of machines.
const MACHINES_MIN: usize = 3;

fn id(rng: &mut Random) -> [u8; 20] {
    let mut bytes = [0; 20];
    bytes.iter_mut().for_each(|byte| *byte = rng.next_u64() as u8);
    bytes
}

/// `count` nodes, spread over the machines.
pub fn records(count: usize, rng: &mut Random) -> Vec<NodeRecord> {
    let machines = MACHINES_MIN.max(count / NODES_PER_MACHINE);
    let record = |at: usize| {
        let machine = at % machines;
        NodeRecord {
            id: NodeId(id(rng)),
            address: NodeAddress {
                ip: format!("10.0.{}.{}", machine / 250, machine % 250 + 1),
                hostname: String::new(),
                port: 7000 + (at / machines) as u16,
                bus_port: 17000 + (at / machines) as u16,
                replica_set: None,
            },
            zone: Zone(format!("10.0.{}.{}", machine / 250, machine % 250 + 1)),
            shard: ShardId(id(rng)),
            incarnation: Incarnation(1),
            no_failover: false,
        }
    };
    (0..count).map(record).collect()
}

/// A registry in which the first half of the nodes are masters, and each other node replicates one of them on
/// another machine.
pub fn registry(records: &[NodeRecord]) -> Registry {
    let mut registry = Registry::default();
    let mut done = |change: Change| {
        let outcome = registry.apply(&change);
        assert!(!matches!(outcome, Outcome::Refused(_)), "{change:?}: {outcome:?}");
    };
    done(Change::Found { cluster: ClusterId([7; 20]), node: records[0].clone() });
    for (record, epoch) in records[1..].iter().zip(2..) {
        done(Change::AddNode { node: record.clone(), epoch: Epoch(epoch), claims: Vec::new() });
    }
    let (masters, replicas) = records.split_at(records.len() / 2);
    for (at, replica) in replicas.iter().enumerate() {
        let elsewhere = |by: &usize| masters[(at + by) % masters.len()].zone != replica.zone;
        // The step is the same for every replica, so that each master gets one.
        let step = (0..masters.len()).find(elsewhere).unwrap_or(0);
        let master = masters[(at + step) % masters.len()].id;
        done(Change::Replicate { node: replica.id, master, node_is_empty: true });
    }
    let to = desired_voters(&registry, |_| true, true);
    let from = registry.voters.clone();
    if from != to {
        let outcome = registry.apply(&Change::SetVoters { from, to });
        assert_eq!(outcome, Outcome::Done);
    }
    registry
}

/// As `registry`, but in addition all members have reported their durations, the masters own the slots, and
/// the metadata group is complete.
pub fn serving_registry(records: &[NodeRecord], node_timeout_ms: u64) -> Registry {
    let mut registry = registry(records);
    let mut done = |change: Change| {
        let outcome = registry.apply(&change);
        assert!(!matches!(outcome, Outcome::Refused(_)), "{change:?}: {outcome:?}");
    };
    let durations = Durations { node_timeout_ms, lease_ms: Settings::default().lease_ms };
    records.iter().for_each(|record| done(Change::ReportDurations { node: record.id, durations }));
    let masters = &records[..records.len() / 2];
    let slots: Vec<SlotId> = SlotId::all().collect();
    for (at, master) in masters.iter().enumerate() {
        let [first, end] = [at, at + 1].map(|at| at * slots.len() / masters.len());
        let slots = SlotRange::fold(slots[first..end].iter().copied());
        done(Change::AssignSlots { node: master.id, slots });
    }
    // Only a replica in sync may take over.
    for (shard, shard_config) in registry.shards.clone() {
        let (expected, from, to) =
            (shard_config.expected(), shard_config.in_sync.clone(), shard_config.members().collect());
        registry.apply(&Change::SetInSync { shard, expected, from, to });
    }
    while !registry.former_voters.is_empty() {
        registry.apply(&Change::RetireFormerVoters { voters_version: registry.voters_version });
    }
    let to = desired_learners(&registry, |_| true);
    registry.apply(&Change::SetLearners { from: None, to });
    registry
}
