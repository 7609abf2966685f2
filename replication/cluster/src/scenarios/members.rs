//! Nodes are forgotten, voters are spread, and a node that was away catches up.

use super::*;

#[test]
fn a_forgotten_node_learns_of_it_and_is_ignored_afterwards() {
    let mut w = three_and_three(1);
    assert_eq!(w.propose(1, Change::ForgetNode { node: node_id(6), by: node_id(1) }), Outcome::Done);
    w.run(100);
    assert!(w.first(|e| *e == Event::Removed).is_some());
    assert!((1..=5).all(|n| w.view(n).nodes.len() == 5));
    w.run(3 * TIMEOUT_MS);
    assert_eq!(w.view(6).nodes.len(), 1, "it has founded a cluster of its own");
    assert!((1..=5).all(|n| w.view(n).nodes.len() == 5 && w.view(n).routes.down.is_none()));
}

#[test]
fn a_forgotten_node_that_does_not_know_it_is_not_answered() {
    let mut w = three_and_three(1);
    w.without_registries.insert(node_id(6));
    w.propose(1, Change::ForgetNode { node: node_id(6), by: node_id(1) });
    w.run(2 * TIMEOUT_MS);
    assert_eq!(w.view(6).routes.down, Some(DownReason::Minority));
}

#[test]
fn voters_are_spread_over_the_machines() {
    let mut registry = crate::testing::lone(1, "a");
    for (n, zone) in [(2, "b"), (3, "c"), (4, "a"), (5, "b"), (6, "c")] {
        let add = Change::AddNode { node: record(n, zone), epoch: Epoch(n.into()), claims: Vec::new() };
        crate::testing::apply_ok(&mut registry, add);
    }
    let mut w = World::with(registry, 1);
    let voters = BTreeSet::from([1, 2, 3, 4, 5].map(node_id));
    assert!(w.run_until(5000, |w| w.registry(1).voters == voters).is_some());
    w.kill(2);
    let voters = BTreeSet::from([1, 3, 4, 5, 6].map(node_id));
    assert!(w.run_until(10_000, |w| w.registry(1).voters == voters).is_some(), "another node votes");
}

#[test]
fn a_large_cluster_has_learners_until_it_is_small_again() {
    let mut w = World::with(cluster(7, 1), 1);
    assert!(w.run_until(3000, |w| w.registry(1).learners.is_some()).is_some());
    let outside = |w: &World| -> Vec<u8> {
        w.registry(1)
            .nodes
            .keys()
            .filter(|node| !w.registry(1).is_in_group(**node))
            .map(|id| node_number(*id))
            .collect()
    };
    let before = outside(&w);
    assert_eq!(before.len(), 14 - GROUP_MEMBERS_MAX);
    // A learner dies, and another node takes its place in the group.
    let dead = w.registry(1).learners.iter().flatten().map(|id| node_number(*id)).max().unwrap();
    w.kill(dead);
    assert!(w.run_until(10_000, |w| outside(w).contains(&dead)).is_some());
    assert_eq!(outside(&w).len(), before.len());
    for node in outside(&w) {
        w.propose(1, Change::ForgetNode { node: node_id(node), by: node_id(1) });
    }
    assert!(w.run_until(3000, |w| w.registry(1).learners.is_none()).is_some(), "all are members again");
}

#[test]
fn a_stale_node_serves_nothing_before_it_has_caught_up() {
    let mut w = three_and_three(1);
    w.partition(&[1], &[2, 3, 4, 5, 6], true);
    w.run(3 * TIMEOUT_MS);
    assert_eq!(w.master_of(1, 2), 4);
    // Gossip reaches it again, but no new registry does. So it keeps hearing that newer registries exist.
    w.without_registries.insert(node_id(1));
    w.partition(&[1], &[2, 3, 4, 5, 6], false);
    assert!(w.run_until(2 * TIMEOUT_MS, |w| w.view(1).routes.down.is_none()).is_none());
    assert_eq!(w.view(1).routes.down, Some(DownReason::CatchingUp));
    assert!(!w.write(1));
    w.without_registries.clear();
    w.run(1000);
    assert_eq!(w.view(1).routes.down, None);
}

#[test]
fn a_shard_without_slots_replaces_its_dead_master() {
    let mut w = three_and_three(1);
    w.propose(1, Change::FlushSlots { node: node_id(3) });
    w.kill(3);
    assert!(w.run_until(4 * TIMEOUT_MS, |w| w.registry(1).is_master(node_id(6))).is_some());
}

#[test]
fn a_shard_without_slots_begins_no_election_for_a_replica_with_no_failover() {
    let mut w = three_and_three(1);
    w.nodes.get_mut(&node_id(6)).unwrap().no_failover = true;
    w.kill(6);
    w.start(6);
    w.run(2000);
    w.propose(1, Change::FlushSlots { node: node_id(3) });
    w.kill(3);
    w.run(4 * TIMEOUT_MS);
    assert!(w.registry(1).shard_of(node_id(6)).unwrap().1.pending.is_none());
}

#[test]
fn nodes_report_their_availability_zones_only_after_the_upgrade_and_the_votes_follow() {
    let mut registry = cluster(6, 1);
    crate::testing::place(&mut registry, "------------");
    registry.format_level = holdfast_ids::FormatLevel::FIRST;
    let mut w = World::with(registry, 1);
    let zone_of = |n: u8| crate::AvailabilityZone(std::format!("z{}", (n - 1) / 4));
    for n in 1..=12 {
        let placement = Some(crate::Placement { zone: zone_of(n), is_preferred: false });
        w.command(n, Input::OwnRecord(crate::OwnRecord { placement, ..w.core(n).myself().clone() }));
    }
    let most_votes = |w: &World| {
        let zones = || w.registry(1).voters.iter().map(|voter| zone_of(voter.0[0]));
        zones().map(|zone| zones().filter(|other| *other == zone).count()).max()
    };
    w.run(5000);
    assert!(w.registry(1).placements.is_empty(), "version 1.0 could not read them");
    assert_eq!(most_votes(&w), Some(4));
    w.propose(1, Change::RaiseFormatLevel { level: holdfast_ids::FormatLevel::AVAILABILITY_ZONES });
    w.run(10_000);
    assert_eq!((w.registry(1).placements.len(), most_votes(&w)), (12, Some(3)));
}
