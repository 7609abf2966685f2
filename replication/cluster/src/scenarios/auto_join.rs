//! `cluster-auto-join`: an empty node takes a silent member's place, but never that of the only copy.

use super::*;
use crate::testing::apply_ok;

/// The empty node.
const NEW: u8 = 7;
const HEALED_MS: u64 = 5 * TIMEOUT_MS;

/// Node `n`, with the host and the clients' port of node `old`.
fn namesake(n: u8, old: u8) -> NodeRecord {
    let mut node = record(n, "a");
    node.address.port = record(old, "a").address.port;
    node
}

fn start_empty(w: &mut World, old: u8) {
    w.add_lone(NEW, "a");
    let settings = Settings { auto_join: true, ..w.nodes[&node_id(NEW)].settings };
    w.command(NEW, Input::Settings(settings));
    let myself = OwnRecord { address: namesake(NEW, old).address, ..w.core(NEW).myself().clone() };
    w.command(NEW, Input::OwnRecord(myself));
}

/// Lets time pass while the empty node asks node 2. Returns why it has not joined.
fn ask_for(w: &mut World, ms: u64) -> Option<Obstacle> {
    for _ in 0..ms / 1000 {
        w.command(NEW, Input::Seed(target(2)));
        w.run(1000);
    }
    w.view(NEW).myself()?.liveness.obstacle
}

fn members(w: &World) -> Vec<u8> {
    w.registry(2).nodes.keys().map(|id| node_number(*id)).collect()
}

fn set_in_sync(registry: &mut Registry, members: &[u8]) {
    let (shard, shard_config) = registry.shard_of(node_id(1)).unwrap();
    let (expected, from) = (shard_config.expected(), shard_config.in_sync.clone());
    let to = members.iter().copied().map(node_id).collect();
    apply_ok(registry, Change::SetInSync { shard, expected, from, to });
}

#[test]
fn an_empty_node_takes_the_place_of_a_lost_master_or_replica() {
    for (seed, old) in [(1, 1), (2, 4), (3, 1), (4, 4)] {
        let mut w = three_and_three(seed);
        w.kill(old);
        start_empty(&mut w, old);
        assert_eq!(ask_for(&mut w, HEALED_MS), None);
        let is_alarm = |event: &Event| matches!(event, Event::NotJoining(_)) && event.is_warning();
        assert_eq!(w.first(is_alarm), None);
        assert!(!members(&w).contains(&old) && w.registry(2).replacements.is_empty(), "{:?}", members(&w));
        assert_eq!(w.registry(2).nodes[&node_id(NEW)].shard, shard_id(1));
        assert!(w.all_ok());
    }
}

#[test]
fn an_empty_node_that_waits_for_its_place_forms_no_cluster_with_another_node() {
    const ADDED: u8 = 8;
    let mut w = three_and_three(1);
    w.add_lone(ADDED, "a");
    w.kill(4);
    start_empty(&mut w, 4);
    w.run(500);
    w.command(NEW, Input::Seed(target(2)));
    w.run(100);
    w.command(ADDED, asked(AdminRequest::Meet(target(NEW))));
    w.run(100);
    assert_eq!(w.registry(NEW).nodes.len(), 1);
    ask_for(&mut w, HEALED_MS);
    assert!(members(&w).contains(&NEW), "{:?}", members(&w));
}

#[test]
fn an_empty_node_forms_no_cluster_with_another_node_while_its_own_cluster_cannot_take_it() {
    const ADDED: u8 = 8;
    for (killed, old, obstacle) in [
        (&[1, 4][..], 1, Obstacle::OnlyCopy),
        (&[1, 3, 4, 5], 4, Obstacle::NoMajority),
        (&[], 4, Obstacle::NameInUse),
    ] {
        let mut w = three_and_three(1);
        w.add_lone(ADDED, "a");
        killed.iter().for_each(|n| w.kill(*n));
        w.run(HEALED_MS);
        start_empty(&mut w, old);
        assert_eq!(ask_for(&mut w, 3000), Some(obstacle));
        w.command(ADDED, asked(AdminRequest::Meet(target(NEW))));
        w.run(1000);
        w.kill(old);
        killed.iter().filter(|n| **n != old).for_each(|n| w.start(*n));
        ask_for(&mut w, 2 * HEALED_MS);
        assert!(members(&w).contains(&NEW), "{obstacle:?}: {:?}", members(&w));
    }
}

#[test]
fn the_old_member_is_removed_only_after_its_vote_has_moved() {
    for seed in 1..10 {
        let mut w = World::with(cluster(1, 2), seed);
        w.kill(3);
        w.run(HEALED_MS);
        start_empty(&mut w, 3);
        ask_for(&mut w, HEALED_MS);
        assert_eq!(members(&w), [1, 2, NEW]);
        assert_eq!(w.first(|event| matches!(event, Event::Voters(voters) if voters.len() == 2)), None);
    }
}

#[test]
fn the_old_member_stays_until_the_new_one_has_all_data_and_while_it_answers() {
    let mut w = three_and_three(1);
    w.kill(4);
    start_empty(&mut w, 4);
    w.nodes.get_mut(&node_id(NEW)).unwrap().stalled = true;
    ask_for(&mut w, HEALED_MS);
    assert!((1..=3).all(|n| w.view(n).nodes.iter().all(|node| node.liveness.obstacle.is_none())));
    assert_eq!(members(&w), [1, 2, 3, 4, 5, 6, NEW]);
    w.start(4);
    w.run(TIMEOUT_MS);
    w.nodes.get_mut(&node_id(NEW)).unwrap().stalled = false;
    w.run(HEALED_MS);
    assert_eq!(members(&w), [1, 2, 3, 4, 5, 6, NEW]);
    w.kill(NEW);
    w.run(HEALED_MS);
    assert_eq!(members(&w), [1, 2, 3, 4, 5, 6], "the old disk has come back, and the new one is gone");
}

#[test]
fn a_member_that_is_back_just_when_it_is_removed_joins_again_but_not_one_that_a_person_removes() {
    for is_replaced in [true, false] {
        let mut w = three_and_three(1);
        w.command(4, Input::Settings(Settings { auto_join: true, ..w.nodes[&node_id(4)].settings }));
        if is_replaced {
            w.propose(2, Change::AdmitNode { node: namesake(NEW, 4) });
        }
        w.run(500);
        let (node, by) = (node_id(4), node_id(2));
        w.propose(
            2,
            if is_replaced { Change::RemoveReplaced { node } } else { Change::ForgetNode { node, by } },
        );
        w.run(HEALED_MS);
        assert!(!members(&w).contains(&4));
        assert_eq!(w.core(4).seeks_cluster(), is_replaced);
    }
}

#[test]
fn an_empty_node_says_what_keeps_it_out() {
    for (killed, old, obstacle) in [
        (&[][..], 4, Obstacle::NameInUse),
        (&[], NEW, Obstacle::NoNamesake),
        (&[1, 4], 1, Obstacle::OnlyCopy),
        (&[1, 4], 4, Obstacle::NoMaster),
        (&[1, 3, 4, 5], 4, Obstacle::NoMajority),
        (&[2], 2, Obstacle::NoAnswer),
    ] {
        let mut w = three_and_three(1);
        killed.iter().for_each(|n| w.kill(*n));
        w.run(HEALED_MS);
        start_empty(&mut w, old);
        assert_eq!(ask_for(&mut w, HEALED_MS), Some(obstacle), "{killed:?}");
        assert_eq!(members(&w).len(), 6);
    }
}

#[test]
fn a_second_node_of_one_name_does_not_take_the_place_at_a_later_restart() {
    let mut w = three_and_three(1);
    start_empty(&mut w, 4);
    ask_for(&mut w, 70_000);
    w.kill(4);
    assert_eq!(ask_for(&mut w, HEALED_MS), Some(Obstacle::NameInUse));
}

#[test]
fn the_registry_refuses_a_late_admission_or_removal_that_would_cost_a_copy() {
    let (admit, remove) =
        (Change::AdmitNode { node: namesake(NEW, 4) }, Change::RemoveReplaced { node: node_id(4) });
    let mut registry = cluster(3, 1);
    let refusal = Outcome::Refused(Refusal::NoVacancy(Obstacle::OnlyCopy));
    assert_eq!(registry.apply(&Change::AdmitNode { node: namesake(NEW, 1) }), refusal);
    set_in_sync(&mut registry, &[1, 4]);
    assert_eq!(registry.apply(&admit), refusal);
    set_in_sync(&mut registry, &[1]);
    apply_ok(&mut registry, admit);
    for in_sync in [&[1][..], &[1, 4, NEW], &[1, 4]] {
        set_in_sync(&mut registry, in_sync);
        assert_eq!(registry.apply(&remove), Outcome::Unchanged, "{in_sync:?}");
    }
    set_in_sync(&mut registry, &[1, NEW]);
    assert_eq!(registry.apply(&remove), Outcome::Done);
}

#[test]
fn a_place_has_one_member_again_after_several_lost_disks_but_a_new_name_ends_the_replacement() {
    let mut registry = cluster(3, 1);
    for n in [7, 8] {
        apply_ok(&mut registry, Change::AdmitNode { node: namesake(n, 4) });
    }
    set_in_sync(&mut registry, &[1, 4]);
    let mut renamed = registry.clone();
    for n in [8, 7] {
        assert_eq!(registry.apply(&Change::RemoveReplaced { node: node_id(n) }), Outcome::Done);
    }
    let NodeRecord { id: node, address, zone, incarnation, no_failover, .. } = record(4, "a");
    let (address, follows) = (NodeAddress { port: 1, ..address }, Vec::new());
    apply_ok(&mut renamed, Change::UpdateNode { node, address, zone, incarnation, no_failover, follows });
    assert_eq!(renamed.superfluous().next(), None);
}
