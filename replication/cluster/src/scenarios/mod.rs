//! Scenarios: whole clusters of cores in a simulated world (`world/mod.rs`). Each scenario shows one thing
//! that must hold.

use std::collections::BTreeSet;
use std::string::ToString;
use std::vec::Vec;

use holdfast_ids::{Epoch, Zone};

use crate::registry::voters::GROUP_MEMBERS_MAX;
use crate::testing::world::{TIMEOUT_MS, World};
use crate::testing::{asked, cluster, node_id, node_number, record, shard_id, slots};
use crate::*;

fn target(n: u8) -> Target {
    Target { ip: "127.0.0.1".to_string(), bus_port: 17000 + u16::from(n) }
}

/// Three masters with one replica each, all healthy.
fn three_and_three(seed: u64) -> World {
    let world = World::with(cluster(3, 1), seed);
    assert!(world.all_ok());
    world
}

const THREE_MACHINES_TIMEOUT_MS: u64 = 15_000;

/// Two nodes on each of three machines, with a long node timeout. No machine has both copies of a shard.
fn three_machines(seed: u64) -> World {
    let mut registry = cluster(3, 1);
    for (n, zone) in [(1, "a"), (2, "b"), (3, "c"), (4, "b"), (5, "c"), (6, "a")] {
        registry.nodes.get_mut(&node_id(n)).unwrap().zone = Zone(zone.to_string());
    }
    let w = World::with_timeout(registry, seed, |_| THREE_MACHINES_TIMEOUT_MS);
    assert!(w.all_ok());
    w
}

fn slot_of_master_1() -> holdfast_ids::SlotRange {
    slots(0, 0)
}

/// How nodes form a cluster (CLUSTER MEET).
mod creating;
/// A master dies, or is cut off, and a replica takes over.
mod elections;
/// Nodes stand still, or are cut off: requests wait before they are refused.
mod pauses;
/// Which members may take over with `write-ack in-sync`, and what happens when none of them can be reached.
mod in_sync_set;
/// A node's directory is replaced by an older copy.
mod older_data;
/// At every moment at most one node serves a slot.
mod one_master;
/// Gray failures: nodes that do not receive, do not send, reach only some others, or lose many messages.
mod gray_failures;
/// A master finds out whose fault its slow writes are, and a sick one gives up its shard.
mod sick_machines;
/// A machine keeps its old connections, but cannot open or accept new ones.
mod new_connections;
mod traffic_limits;
/// When a node is suspected, when it counts as failed, and how that ends.
mod suspicions;
/// Planned and forced failovers.
mod handovers;
/// Nodes are forgotten, voters are spread, and a node that was away catches up.
mod members;
/// Nodes leave, and take nothing away that the cluster needs.
mod departures;
/// Votes move while nodes are killed or stop.
mod votes;
/// A replica set keeps one name and one shard, and its witness gets no data.
mod replica_sets;
/// An empty node takes a silent member's place by itself.
mod auto_join;
/// Users are changed while nodes are cut off.
mod users;
/// A hundred nodes; and random faults of all kinds.
mod large_and_random;
