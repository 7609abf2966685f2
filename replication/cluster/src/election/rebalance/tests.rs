//! Which masters move, and when. The tests at the end run whole clusters.

use std::vec::Vec;

use super::*;
use crate::gossip::random::Random;
use crate::testing::world::{TIMEOUT_MS, World};
use crate::testing::{cluster, node_id, shard_id};
use crate::{Event, Outcome};

/// `masters` shards with one replica each, all in sync. Node `n` is in zone `zones[n - 1]`.
fn spread(masters: u8, zones: &[&str]) -> Registry {
    let mut registry = cluster(masters, 1);
    for (record, zone) in registry.nodes.values_mut().zip(zones) {
        record.zone.0 = (*zone).into();
    }
    fill(&mut registry);
    registry
}

fn fill(registry: &mut Registry) {
    for shard_config in registry.shards.values_mut() {
        shard_config.in_sync = shard_config.members().collect();
    }
}

/// Makes the replica `to` the master of the shard that `founder` founded.
fn hand_over(registry: &mut Registry, founder: u8, to: NodeId) {
    let shard_config = registry.shards.get_mut(&shard_id(founder)).unwrap();
    shard_config.replicas.remove(&to);
    shard_config.replicas.insert(std::mem::replace(&mut shard_config.master, to));
    shard_config.epoch = shard_config.epoch.next();
    registry.version += 1;
}

fn carry_out(registry: &mut Registry, next: Move) {
    let founder = next.shard.0[0];
    hand_over(registry, founder, next.to);
}

fn masters_by_zone(registry: &Registry) -> BTreeMap<&str, usize> {
    let mut counts: BTreeMap<&str, usize> = registry.nodes.values().map(|n| (n.zone.0.as_str(), 0)).collect();
    for shard_config in registry.shards.values() {
        *counts.get_mut(registry.nodes[&shard_config.master].zone.0.as_str()).unwrap() += 1;
    }
    counts
}

/// Three machines, each with one master and a replica of another one: nodes 1 and 6 on a, 2 and 4 on b, 3 and
/// 5 on c.
fn three_machines() -> Registry {
    spread(3, &["a", "b", "c", "b", "c", "a"])
}

#[test]
fn an_even_spread_is_left_unchanged() {
    let mut registry = three_machines();
    assert_eq!(next_move(&registry), None);
    for (founder, to) in [(1, 4), (2, 5), (3, 6)] {
        hand_over(&mut registry, founder, node_id(to));
    }
    assert_eq!(next_move(&registry), None, "one master on each machine");
    assert_eq!(next_move(&spread(3, &["a"; 6])), None, "all on one machine");
}

#[test]
fn the_returned_machine_gets_its_master_back() {
    let mut registry = three_machines();
    hand_over(&mut registry, 1, node_id(4));
    assert_eq!(next_move(&registry), Some(Move { shard: shard_id(1), to: node_id(1) }));
    carry_out(&mut registry, Move { shard: shard_id(1), to: node_id(1) });
    assert_eq!(next_move(&registry), None);
}

#[test]
fn a_master_moves_on_to_make_room_when_no_direct_handover_is_possible() {
    // Two masters on a, one on b, none on c. The replicas of both of a's shards are on b, and that of b's
    // shard is on c.
    let mut registry = spread(3, &["a", "a", "b", "b", "b", "c"]);
    assert_eq!(masters_by_zone(&registry), BTreeMap::from([("a", 2), ("b", 1), ("c", 0)]));
    assert_eq!(next_move(&registry), Some(Move { shard: shard_id(3), to: node_id(6) }));
    carry_out(&mut registry, Move { shard: shard_id(3), to: node_id(6) });
    let next = next_move(&registry).unwrap();
    carry_out(&mut registry, next);
    assert_eq!(masters_by_zone(&registry), BTreeMap::from([("a", 1), ("b", 1), ("c", 1)]));
    assert_eq!(next_move(&registry), None);
}

#[test]
fn replicas_with_no_failover_and_shards_without_slots_are_ignored() {
    let mut registry = three_machines();
    hand_over(&mut registry, 1, node_id(4));
    let forbid = |registry: &mut Registry, n, forbidden| {
        registry.nodes.get_mut(&node_id(n)).unwrap().no_failover = forbidden;
    };
    forbid(&mut registry, 1, true);
    assert_eq!(next_move(&registry), Some(Move { shard: shard_id(3), to: node_id(6) }), "by way of c");
    forbid(&mut registry, 6, true);
    assert_eq!(next_move(&registry), None);
    forbid(&mut registry, 1, false);
    let slots: Vec<_> = registry.slots.of_shard(shard_id(1)).collect();
    registry.slots.set(&slots, None);
    assert_eq!(next_move(&registry), None);
}

#[test]
fn rebalancing_ends_and_never_makes_the_spread_less_even() {
    let mut rng = Random::new(7);
    for round in 0..300 {
        let masters = 2 + rng.below(12) as u8;
        let zones = 1 + rng.below(6);
        let names = ["a", "b", "c", "d", "e", "f"];
        let layout: Vec<&str> = (0..2 * masters).map(|_| names[rng.below(zones)]).collect();
        let mut registry = spread(masters, &layout);
        for founder in 1..=masters {
            if rng.below(2) == 0 {
                hand_over(&mut registry, founder, node_id(founder + masters));
            }
        }
        let unevenness = |registry: &Registry| {
            masters_by_zone(registry).values().map(|count| count * count).sum::<usize>()
        };
        let mut before = unevenness(&registry);
        let mut moves = 0;
        while let Some(next) = next_move(&registry) {
            carry_out(&mut registry, next);
            moves += 1;
            let now = unevenness(&registry);
            assert!(now <= before, "round {round}: {layout:?}");
            before = now;
            assert!(moves <= 4 * usize::from(masters), "round {round} does not come to rest: {layout:?}");
        }
    }
}

#[test]
fn no_master_moves_before_the_cluster_was_healthy_and_unchanged_for_a_while() {
    let mut registry = three_machines();
    hand_over(&mut registry, 1, node_id(4));
    let calm_ms = CALM_TIMEOUTS * TIMEOUT_MS;
    let all_well = |_| true;
    let mut fresh = Rebalance::default();
    assert_eq!(fresh.step(&registry, all_well, 1000, TIMEOUT_MS), None);
    assert_eq!(fresh.step(&registry, all_well, 999 + calm_ms, TIMEOUT_MS), None);
    let mut due = fresh.clone();
    assert!(matches!(
        due.step(&registry, all_well, 1000 + calm_ms, TIMEOUT_MS),
        Some(Change::BeginHandover { to, .. }) if to == node_id(1)
    ));
    assert_eq!(due.step(&registry, all_well, 1001 + calm_ms, TIMEOUT_MS), None, "it is proposed only once");

    let mut disturbed = fresh.clone();
    assert_eq!(disturbed.step(&registry, |id| id != node_id(3), 2000, TIMEOUT_MS), None);
    assert_eq!(disturbed.step(&registry, all_well, 1000 + calm_ms, TIMEOUT_MS), None, "the wait begins anew");

    let mut lagging = registry.clone();
    lagging.shards.get_mut(&shard_id(2)).unwrap().in_sync.remove(&node_id(5));
    assert_eq!(fresh.clone().step(&lagging, all_well, 1000 + calm_ms, TIMEOUT_MS), None);

    let mut moved = registry.clone();
    moved.version += 1;
    assert_eq!(fresh.step(&moved, all_well, 1000 + calm_ms, TIMEOUT_MS), None, "something changed");
}

#[test]
fn after_a_failed_handover_the_next_one_waits_twice_as_long() {
    let mut registry = three_machines();
    hand_over(&mut registry, 1, node_id(4));
    let calm_ms = CALM_TIMEOUTS * TIMEOUT_MS;
    let mut rebalance = Rebalance::default();
    let mut now_ms = 1000;
    let mut wait = |registry: &mut Registry| {
        registry.version += 1; // A handover was begun and undone.
        let from_ms = now_ms;
        while rebalance.step(registry, |_| true, now_ms, TIMEOUT_MS).is_none() {
            now_ms += 100;
        }
        now_ms - from_ms
    };
    let waits: Vec<u64> = (0..9).map(|_| wait(&mut registry)).collect();
    assert_eq!(waits, [1, 2, 4, 8, 16, 32, 64, 64, 64].map(|times| times * calm_ms));
}

#[test]
fn a_machine_that_fails_again_soon_gets_its_master_back_later_each_time() {
    let mut registry = three_machines();
    let calm_ms = CALM_TIMEOUTS * TIMEOUT_MS;
    let mut rebalance = Rebalance::default();
    let mut now_ms = 1000;
    let mut wait = || {
        hand_over(&mut registry, 1, node_id(4));
        let from_ms = now_ms;
        while rebalance.step(&registry, |_| true, now_ms, TIMEOUT_MS).is_none() {
            now_ms += 100;
        }
        let waited_ms = now_ms - from_ms;
        carry_out(&mut registry, Move { shard: shard_id(1), to: node_id(1) });
        assert_eq!(rebalance.step(&registry, |_| true, now_ms, TIMEOUT_MS), None);
        assert_eq!(rebalance.step(&registry, |id| id != node_id(1), now_ms, TIMEOUT_MS), None);
        waited_ms
    };
    assert_eq!([wait(), wait(), wait()], [1, 2, 4].map(|times| times * calm_ms));
}

// ---- whole clusters ----

fn world(seed: u64, on: bool) -> World {
    let mut w = World::with(three_machines(), seed);
    switch(&mut w, on);
    w
}

fn switch(w: &mut World, on: bool) {
    for n in 1..=6 {
        w.nodes.get_mut(&node_id(n)).unwrap().settings.rebalance_masters = on;
        let settings = w.nodes[&node_id(n)].settings;
        w.command(n, crate::Input::Settings(settings));
    }
}

/// Machine a (nodes 1 and 6) fails and comes back. Then its nodes are proposed for the in-sync sets, as the
/// masters' drivers would do.
fn lose_and_regain_machine_a(w: &mut World) {
    w.run(1000);
    w.kill(1);
    w.kill(6);
    let taken = w.run_until(20_000, |w| w.master_of(1, 2) == 4);
    assert!(taken.is_some());
    w.run(3000);
    w.start(1);
    w.start(6);
    w.run(5000);
    assert_eq!(w.master_of(1, 2), 4, "not before all are in sync");
    set_all_in_sync(w, 1);
    set_all_in_sync(w, 3);
}

fn set_all_in_sync(w: &mut World, founder: u8) {
    let shard_config = w.registry(2).shards[&shard_id(founder)].clone();
    let change = Change::SetInSync {
        shard: shard_id(founder),
        expected: shard_config.expected(),
        from: shard_config.in_sync.clone(),
        to: shard_config.members().collect(),
    };
    assert!(!matches!(w.propose(2, change), Outcome::Refused(_)));
}

#[test]
fn a_machine_that_came_back_becomes_master_again_and_no_acknowledged_write_is_lost() {
    for seed in 0..5 {
        let mut w = world(seed, true);
        lose_and_regain_machine_a(&mut w);
        let calm_ms = CALM_TIMEOUTS * TIMEOUT_MS;
        w.write(4);
        w.run(calm_ms - 1500);
        assert_eq!(w.master_of(1, 2), 4, "seed {seed}: too early");
        let mut held_ms = 0;
        for _ in 0..5000 {
            held_ms += u64::from(!(w.write(1) || w.write(4)));
            w.run(1);
        }
        assert_eq!(w.master_of(1, 2), 1, "seed {seed}");
        assert!(held_ms <= 60, "writes were held for {held_ms} ms");
        assert!(w.log_of(1) >= w.acknowledged[&shard_id(1)]);
        let changes = |w: &World| {
            w.events
                .iter()
                .filter(|(_, at, e)| *at == node_id(2) && matches!(e, Event::MasterChanged { .. }))
                .count()
        };
        let before = changes(&w);
        w.run(20 * TIMEOUT_MS);
        assert_eq!(changes(&w), before, "no master moves again");
        assert!(w.all_ok());
    }
}

#[test]
fn rebalancing_can_be_switched_off_and_on() {
    let mut w = world(1, false);
    lose_and_regain_machine_a(&mut w);
    w.run(20 * TIMEOUT_MS);
    assert_eq!(w.master_of(1, 2), 4);
    switch(&mut w, true);
    w.run((CALM_TIMEOUTS - 1) * TIMEOUT_MS);
    assert_eq!(w.master_of(1, 2), 4, "it waits for the full time");
    w.run(2 * TIMEOUT_MS);
    assert_eq!(w.master_of(1, 2), 1);
}

#[test]
fn a_handover_to_a_replica_that_stalls_is_undone_and_tried_later() {
    let mut w = world(3, true);
    lose_and_regain_machine_a(&mut w);
    w.nodes.get_mut(&node_id(1)).unwrap().stalled = true;
    w.run(200);
    w.write(4);
    let begun = w.run_until(20_000, |w| w.registry(2).shards[&shard_id(1)].pending.is_some());
    assert!(begun.is_some());
    let undone = w.run_until(7000, |w| w.registry(2).shards[&shard_id(1)].pending.is_none());
    assert!(undone.is_some(), "otherwise the master would hold writes for ever");
    w.run(300);
    assert!(w.write(4), "writes go on");
    w.nodes.get_mut(&node_id(1)).unwrap().stalled = false;
    let done = w.run_until(10 * CALM_TIMEOUTS * TIMEOUT_MS, |w| w.master_of(1, 2) == 1);
    assert!(done.is_some_and(|ms| ms >= 2 * CALM_TIMEOUTS * TIMEOUT_MS - 1000), "{done:?}");
}
