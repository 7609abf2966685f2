//! Measures what the metadata group and registry sync send while nothing changes. Also measures the cost of a
//! registry change, a failover and a new node, both in messages and in the time until every node has received
//! the result.

use holdfast_cluster::gossip::random::Random;
use holdfast_cluster::{Change, NodeRecord, Registry};
use holdfast_ids::{NodeId, ShardId, Zone};

use crate::cluster;
use crate::group::{Group, Sent};
use crate::world::World;

/// After a start, all nodes have asked their sync sources within this time, and wait for news.
const SETTLING_MS: u64 = 50;

/// What one event cost.
#[derive(Clone, Copy, Default, Debug)]
pub struct Cost {
    /// What the group and registry sync sent until every node had the result.
    pub sent: Sent,
    /// How long that took.
    pub ms: u64,
}

/// What all nodes sent while nothing changed.
#[derive(Clone, Copy, Default, Debug)]
pub struct Idle {
    /// Duration of the measurement.
    pub ms: u64,
    /// Messages of gossip, with the masters' leases.
    pub gossip_messages: u64,
    /// Their bytes.
    pub gossip_bytes: u64,
    /// What the group and registry sync sent.
    pub group: Sent,
}

/// The results for one size of cluster.
#[derive(Clone, Copy, Debug)]
pub struct Stats {
    /// Number of nodes.
    pub nodes: usize,
    /// Members of the metadata group.
    pub in_group: usize,
    /// Traffic while nothing changes.
    pub idle: Idle,
    /// Cost of one change: a master gives its shard a new epoch.
    pub change: Cost,
    /// Cost of a failover after a master's process has ended.
    pub failover: Cost,
    /// Cost of adding a node.
    pub join: Cost,
    /// The same change if every node were a member of the group.
    pub change_without_sync: Cost,
    /// The cost of the joining node if every node were a member of the group.
    pub join_without_sync: Cost,
}

/// Measures a cluster of `count` nodes.
///
/// # Panics
/// When some node does not get a result.
pub fn measure_changes(count: usize, timeout_ms: u64, seed: u64) -> Stats {
    let records = cluster::records(count, &mut Random::new(seed));
    let registry = cluster::serving_registry(&records, timeout_ms);
    let in_group = registry.nodes.keys().filter(|node| registry.is_in_group(**node)).count();
    let (change, join) = changes_alone(&records, &registry, timeout_ms, seed);
    let all = Registry { learners: None, ..registry.clone() };
    let (change_without_sync, join_without_sync) = changes_alone(&records, &all, timeout_ms, seed);
    let mut world = World::with_group(&records, &registry, timeout_ms, seed);
    // Every node hears from the others, and the masters get their leases.
    world.run(timeout_ms / 2);
    let idle = idle(&mut world, timeout_ms / 2);
    let failover = failover(&mut world, &records);
    Stats { nodes: count, in_group, idle, change, failover, join, change_without_sync, join_without_sync }
}

/// Measures one change and one join, without running gossip. Gossip would not affect the result, because no
/// message is lost.
fn changes_alone(records: &[NodeRecord], registry: &Registry, timeout_ms: u64, seed: u64) -> (Cost, Cost) {
    let mut group = Group::start(records, registry, timeout_ms, seed);
    let master = master_besides_leader(&group, records);
    let change = Change::BumpEpoch { node: records[master].id };
    let change = cost(
        &mut group,
        |group| group.propose(master, change),
        |now| now.current_epoch > registry.current_epoch,
    );
    let mut node = records[0].clone();
    (node.id, node.shard) = (NodeId([0xfe; 20]), ShardId([0xfe; 20]));
    (node.zone, node.address.port, node.address.bus_port) = (Zone("new".into()), 7999, 17999);
    let id = node.id;
    let join = cost(&mut group, |group| group.join(master, node), |now| now.nodes.contains_key(&id));
    (change, join)
}

/// Calls `begin`, and measures the cost until `is_done` holds for every node's registry.
fn cost(group: &mut Group, begin: impl FnOnce(&mut Group), is_done: impl Fn(&Registry) -> bool) -> Cost {
    for _ in 0..SETTLING_MS {
        group.pass_millisecond();
    }
    group.take_sent();
    begin(group);
    let ms = group.run_until("the result", |group| group.all_know(|state| is_done(&state.registry)));
    Cost { sent: group.take_sent(), ms }
}

/// The index of the first master that does not lead the metadata group. That is never the last master, which
/// has the newest epoch already.
fn master_besides_leader(group: &Group, records: &[NodeRecord]) -> usize {
    let leader = group.leader();
    let mut masters = 0..records.len() / 2;
    masters.find(|at| records[*at].id != leader).expect("there is more than one master")
}

fn idle(world: &mut World, ms: u64) -> Idle {
    world.group().take_sent();
    world.count_from_now();
    world.run(ms);
    let gossip = world.counted();
    let group = world.group().take_sent();
    Idle { ms, gossip_messages: gossip.total(), gossip_bytes: gossip.bytes, group }
}

fn failover(world: &mut World, records: &[NodeRecord]) -> Cost {
    let master = master_besides_leader(world.group(), records);
    let NodeRecord { id, shard, .. } = records[master];
    world.group().take_sent();
    let began_ms = world.now_ms;
    world.end_process(master);
    let is_replaced =
        |world: &World| world.group().all_know(|state| state.registry.shards[&shard].master != id);
    let timeout_ms = 10 * world.timeout_ms;
    while !is_replaced(world) {
        world.run(1);
        assert!(world.now_ms - began_ms < timeout_ms, "no replica takes over");
    }
    Cost { sent: world.group().take_sent(), ms: world.now_ms - began_ms }
}
