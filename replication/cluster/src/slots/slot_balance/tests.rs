//! Which slots move by themselves, and when. The last test runs a whole cluster.

use std::collections::BTreeSet;

use super::*;
use crate::registry::change::Change;
use crate::registry::slot_table::range_len;
use crate::testing::world::World;
use crate::testing::{apply_ok, cluster, node_id, shard_id, slots};
use crate::{Input, Settings};

/// How long the cluster has to be healthy in these tests.
const CALM_MS: u64 = 600_000;

/// Three masters with 8000, 5384 and 3000 slots.
fn uneven() -> Registry {
    let mut registry = cluster(3, 0);
    registry.slots.set(&[slots(0, 7999)], Some(shard_id(1)));
    registry.slots.set(&[slots(8000, 13_383)], Some(shard_id(2)));
    registry.slots.set(&[slots(13_384, 16_383)], Some(shard_id(3)));
    registry
}

fn counts(registry: &Registry) -> [usize; 3] {
    [1, 2, 3].map(|n| registry.slots.of_shard(shard_id(n)).map(range_len).sum())
}

#[test]
fn the_master_with_the_most_gives_to_the_one_with_the_fewest_and_no_slot_moves_twice() {
    let mut registry = uneven();
    let mut moved = BTreeSet::new();
    while let Some((next, to)) = next_migration(&registry) {
        assert_eq!(to, shard_id(3));
        for slot in next.iter().flat_map(|range| range.slots()) {
            assert_eq!(registry.slots.owner(slot), Some(shard_id(1)));
            assert!(moved.insert(slot), "{slot} moves again");
        }
        registry.slots.set(&next, Some(to));
    }
    assert_eq!(counts(&registry), [6000, 5384, 5000], "the mean is 5461");
}

#[test]
fn a_master_without_slots_gets_none() {
    let mut registry = cluster(3, 0);
    assert_eq!(next_migration(&registry), None, "it is even");
    let of_master_3: Vec<SlotRange> = registry.slots.of_shard(shard_id(3)).collect();
    registry.slots.set(&of_master_3, Some(shard_id(1)));
    assert_eq!(next_migration(&registry).map(|(_, to)| to), Some(shard_id(2)));
    registry.slots.set(&[slots(0, 16_383)], Some(shard_id(1)));
    assert_eq!(next_migration(&registry), None);
}

#[test]
fn a_shard_whose_drain_was_interrupted_gets_no_slots_back() {
    let mut registry = uneven();
    apply_ok(&mut registry, Change::SetDrained { shard: shard_id(3), is_drained: true });
    assert_eq!(next_migration(&registry).map(|(_, to)| to), Some(shard_id(2)));
}

#[test]
fn no_slots_move_to_a_shard_with_fewer_copies_or_fewer_machines() {
    // Master 1 has far too many slots. The nodes 4, 5 and 6 are the replicas of the masters 1, 2 and 3.
    let mut registry = cluster(3, 1);
    registry.slots.set(&[slots(0, 9999)], Some(shard_id(1)));
    registry.slots.set(&[slots(10_000, 13_999)], Some(shard_id(2)));
    let target = |registry: &Registry| next_migration(registry).map(|(_, to)| to);
    assert_eq!(target(&registry), Some(shard_id(3)));
    let mut on_two_machines = registry.clone();
    for replica in [4, 5] {
        on_two_machines.nodes.get_mut(&node_id(replica)).unwrap().zone.0 = "b".into();
    }
    assert_eq!(target(&on_two_machines), Some(shard_id(2)), "shard 3 has both copies on one machine");
    for (master, expected) in [(2, Some(shard_id(2))), (1, None)] {
        let change = Change::Replicate { node: node_id(6), master: node_id(master), node_is_empty: true };
        apply_ok(&mut registry, change);
        assert_eq!(target(&registry), expected, "the replica of master 3 has moved to master {master}");
    }
}

#[test]
fn nothing_begins_soon_after_a_fault_or_after_another_migration() {
    let (mut registry, mut balance) = (uneven(), SlotBalance::default());
    let mut step = |registry: &Registry, is_well: bool, now_ms: u64| {
        balance.step(registry, |node| is_well || node != node_id(2), now_ms, CALM_MS)
    };
    assert_eq!(step(&registry, true, 5), None);
    assert_eq!(step(&registry, true, CALM_MS + 4), None);
    let (first, to) = step(&registry, true, CALM_MS + 5).unwrap();
    assert_eq!(step(&registry, true, CALM_MS + 6), None, "they are on their way");
    registry.slots.set(&first, Some(to));
    assert!(step(&registry, true, CALM_MS + 7).is_some(), "the next ones follow at once");
    // A client begins to drain master 3.
    registry.slots.set(&[slots(16_000, 16_383)], Some(shard_id(2)));
    assert_eq!(step(&registry, true, CALM_MS + 8), None);
    assert_eq!(step(&registry, true, 2 * CALM_MS + 7), None);
    assert_eq!(step(&registry, false, 2 * CALM_MS + 8), None, "node 2 does not answer");
    assert_eq!(step(&registry, true, 3 * CALM_MS + 7), None);
    assert!(step(&registry, true, 3 * CALM_MS + 8).is_some());
    // The migration fails, and the delay is shortened.
    let mut step_soon = |now_ms| balance.step(&registry, |_| true, now_ms, 10);
    assert_eq!(step_soon(3 * CALM_MS + 9), None);
    assert!(step_soon(3 * CALM_MS + 19).is_some());
}

#[test]
fn a_cluster_spreads_its_slots_by_itself_only_when_it_is_told_to() {
    let mut w = World::with(uneven(), 1);
    w.run(CALM_MS + 10_000);
    assert_eq!(counts(w.registry(1)), [8000, 5384, 3000]);
    for n in 1..=3 {
        let settings = Settings { rebalance_slots_after_ms: Some(CALM_MS), ..w.nodes[&node_id(n)].settings };
        w.command(n, Input::Settings(settings));
    }
    w.run(CALM_MS - 10_000);
    assert_eq!(counts(w.registry(1)), [8000, 5384, 3000], "too early");
    w.run(20_000);
    assert_eq!(counts(w.registry(1)), [6000, 5384, 5000]);
    assert!(w.all_ok());
}
