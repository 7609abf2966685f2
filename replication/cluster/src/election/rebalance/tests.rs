//! Which masters move, and when. The tests at the end run whole clusters.

use std::vec::Vec;

use super::*;
use crate::gossip::random::Random;
use crate::testing::world::{TIMEOUT_MS, World};
use crate::testing::{cluster, node_id, place, shard_id};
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
    shard_config.generation += 1;
}

fn next_move(registry: &Registry) -> Option<Move> {
    next_moves(registry, |_| true).first().copied()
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
        while let batch @ [_, ..] = &next_moves(&registry, |_| true)[..] {
            batch.iter().for_each(|next| carry_out(&mut registry, *next));
            moves += batch.len();
            let now = unevenness(&registry);
            assert!(now <= before, "round {round}: {layout:?}");
            before = now;
            assert!(moves <= 4 * usize::from(masters), "round {round} does not come to rest: {layout:?}");
        }
    }
}

const CALM_MS: u64 = CALM_TIMEOUTS * TIMEOUT_MS;

/// Calls the rules every 100 ms, as the metadata leader does.
#[derive(Default)]
struct Leader {
    rebalance: Rebalance,
    now_ms: u64,
    sick: Vec<u8>,
}

impl Leader {
    fn step(&mut self, registry: &Registry) -> Vec<Move> {
        let is_healthy = |id: NodeId| !self.sick.contains(&id.0[0]);
        let changes = self.rebalance.step(registry, is_healthy, self.now_ms, TIMEOUT_MS);
        let as_move = |change| match change {
            Change::BeginHandover { shard, to, .. } => Move { shard, to },
            other => panic!("{other:?}"),
        };
        changes.into_iter().map(as_move).collect()
    }

    /// The next handovers, and how long they were awaited. Returns no handovers after `limit_ms`.
    fn wait(&mut self, registry: &Registry, limit_ms: u64) -> (Vec<Move>, u64) {
        let from_ms = self.now_ms;
        loop {
            let moves = self.step(registry);
            if !moves.is_empty() || self.now_ms - from_ms >= limit_ms {
                return (moves, self.now_ms - from_ms);
            }
            self.now_ms += 100;
        }
    }
}

#[test]
fn a_master_moves_only_when_its_shard_and_the_new_machine_have_been_calm_for_a_while() {
    let mut registry = three_machines();
    hand_over(&mut registry, 1, node_id(4));
    // Without this, machine a could also get a master by way of machine c.
    registry.nodes.get_mut(&node_id(6)).unwrap().no_failover = true;
    let home = std::vec![Move { shard: shard_id(1), to: node_id(1) }];
    let mut leader = Leader::default();
    assert_eq!(leader.wait(&registry, 2 * CALM_MS), (home.clone(), CALM_MS));
    assert_eq!(leader.wait(&registry, CALM_MS).0, [], "it is proposed only once");

    // Halfway through the wait, something happens for a moment. How much longer is the wait?
    let rest_after = |sick: &[u8], change: fn(&mut Registry)| {
        let (mut leader, mut changed) = (Leader::default(), registry.clone());
        leader.wait(&registry, CALM_MS / 2);
        change(&mut changed);
        leader.sick = sick.into();
        leader.step(&changed);
        leader.sick.clear();
        let (moves, waited_ms) = leader.wait(&registry, 2 * CALM_MS);
        assert_eq!(moves, home);
        waited_ms
    };
    fn shard(registry: &mut Registry, founder: u8) -> &mut ShardConfig {
        registry.shards.get_mut(&shard_id(founder)).unwrap()
    }
    assert_eq!(rest_after(&[4], |_| ()), CALM_MS, "the master");
    assert_eq!(rest_after(&[6], |_| ()), CALM_MS, "another node of the new master's machine");
    assert_eq!(rest_after(&[], |it| shard(it, 3).in_sync.retain(|id| *id != node_id(6))), CALM_MS);
    assert_eq!(rest_after(&[], |it| shard(it, 1).generation += 1), CALM_MS);
    assert_eq!(rest_after(&[5], |it| shard(it, 2).generation += 1), CALM_MS / 2, "an unrelated shard");
}

#[test]
fn masters_return_in_batches_while_an_unrelated_node_is_down() {
    // Machine a has all 40 masters, and machine b has all replicas but the last.
    let mut registry = spread(40, &[&["a"; 40][..], &["b"; 39], &["c"]].concat());
    let mut leader = Leader { sick: [80].into(), ..Leader::default() };
    let mut batches = Vec::new();
    while let (moves, waited_ms) = leader.wait(&registry, 3 * CALM_MS)
        && !moves.is_empty()
    {
        batches.push((moves.len(), waited_ms));
        moves[1..].iter().for_each(|next| carry_out(&mut registry, *next));
        assert_eq!(leader.wait(&registry, 1000).0, [], "a handover is still under way");
        carry_out(&mut registry, moves[0]);
    }
    assert_eq!(batches, [(HANDOVERS_MAX, CALM_MS), (HANDOVERS_MAX, 0), (4, 0)]);
    assert_eq!(masters_by_zone(&registry), BTreeMap::from([("a", 20), ("b", 20), ("c", 0)]));
}

#[test]
fn after_a_failed_handover_the_next_one_waits_twice_as_long() {
    let mut registry = spread(8, &[["a"; 8], ["b"; 8]].concat());
    let mut leader = Leader::default();
    let mut wait = || {
        let (moves, waited_ms) = leader.wait(&registry, u64::MAX);
        // The handovers were begun and undone.
        moves.iter().for_each(|next| registry.shards.get_mut(&next.shard).unwrap().generation += 2);
        waited_ms
    };
    assert_eq!([(); 9].map(|()| wait()), [1, 2, 4, 8, 16, 32, 64, 64, 64].map(|times| times * CALM_MS));
}

#[test]
fn a_new_master_that_soon_fails_or_steps_down_gets_its_role_back_later_each_time() {
    for fails in [true, false] {
        let mut registry = three_machines();
        registry.nodes.get_mut(&node_id(6)).unwrap().no_failover = true;
        let mut leader = Leader::default();
        let mut wait = || {
            hand_over(&mut registry, 1, node_id(4));
            let (moves, waited_ms) = leader.wait(&registry, u64::MAX);
            carry_out(&mut registry, moves[0]);
            assert_eq!(leader.step(&registry), []);
            leader.sick.extend(fails.then_some(1));
            assert_eq!(leader.step(&registry), []);
            leader.sick.clear();
            waited_ms
        };
        assert_eq!([wait(), wait(), wait()], [1, 2, 4].map(|times| times * CALM_MS));
    }
}

#[test]
fn masters_move_into_the_preferred_zone_and_stay_there_although_the_spread_is_uneven() {
    let mut registry = cluster(4, 1);
    fill(&mut registry);
    place(&mut registry, "AbbcbAAb");
    [1, 6, 7].iter().for_each(|n| registry.nodes.get_mut(&node_id(*n)).unwrap().zone.0 = "one".into());
    let moves = next_moves(&registry, |_| true);
    assert_eq!(Vec::from_iter(moves.iter().map(|next| next.to)), [node_id(6), node_id(7)]);
    moves.into_iter().for_each(|next| carry_out(&mut registry, next));
    assert_eq!(next_move(&registry), None);
}

#[test]
fn a_dead_third_member_does_not_keep_the_master_away_but_one_that_is_catching_up_does() {
    let mut registry = cluster(1, 2);
    fill(&mut registry);
    place(&mut registry, "aBc");
    registry.shards.get_mut(&shard_id(1)).unwrap().in_sync.remove(&node_id(3));
    assert_eq!(Leader::default().wait(&registry, 2 * CALM_MS).0, []);
    let mut leader = Leader { sick: [3].into(), ..Leader::default() };
    assert_eq!(leader.wait(&registry, 2 * CALM_MS).0, [Move { shard: shard_id(1), to: node_id(2) }]);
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
