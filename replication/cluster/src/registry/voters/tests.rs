//! Which nodes become voters.

use std::collections::BTreeSet;
use std::vec::Vec;

use holdfast_ids::{Epoch, NodeId};

use super::*;
use crate::registry::change::Change;
use crate::testing::{apply_ok, lone, node_id, place, record};

/// A cluster whose node `i + 1` is in zone `zones[i]`. Node 1 is its only voter so far.
fn spread(zones: &[&str]) -> Registry {
    let mut registry = lone(1, zones[0]);
    for (i, zone) in zones.iter().enumerate().skip(1) {
        let n = i as u8 + 1;
        apply_ok(
            &mut registry,
            Change::AddNode { node: record(n, zone), epoch: Epoch::ZERO, claims: Vec::new() },
        );
    }
    registry
}

fn update_voters(registry: &mut Registry, is_alive: impl Fn(NodeId) -> bool) -> BTreeSet<NodeId> {
    let from = registry.voters.clone();
    let desired = |registry: &Registry| {
        desired_voters(registry, &is_alive, registry.voters.iter().all(|voter| is_alive(*voter)))
    };
    let to = desired(registry);
    apply_ok(registry, Change::SetVoters { from, to: to.clone() });
    let voters_version = registry.voters_version;
    apply_ok(registry, Change::RetireFormerVoters { voters_version });
    assert_eq!(desired(registry), to, "a second look changes nothing");
    to
}

fn zones_of(registry: &Registry) -> Vec<&str> {
    let mut zones: Vec<_> = registry.voters.iter().map(|v| registry.nodes[v].zone.0.as_str()).collect();
    zones.sort();
    zones
}

/// Of all ways to lose `size` units (machines or processes): how many leave a majority of the voters, and how
/// many there are. `lost_votes` has the votes of each unit.
fn survived(lost_votes: &[usize], size: usize) -> (usize, usize) {
    let voters: usize = lost_votes.iter().sum();
    let sets = (0u32..1 << lost_votes.len()).filter(|set| set.count_ones() as usize == size);
    let (mut left, mut all) = (0, 0);
    for set in sets {
        let lost: usize = (0..lost_votes.len()).filter(|n| set & 1 << n != 0).map(|n| lost_votes[n]).sum();
        all += 1;
        left += usize::from((voters - lost) * 2 > voters);
    }
    (left, all)
}

/// The table in docs/reference/guarantees.md. Every row has the best numbers that any choice of voters could
/// have: of two sets that have no node in common only one can have a majority.
#[test]
fn votes_are_spread_so_that_any_machine_and_any_two_processes_can_be_lost() {
    type Row<'a> = (&'a [usize], &'a [usize], [(usize, usize); 4]);
    let rows: [Row<'_>; 9] = [
        // Columns: nodes per machine, votes per machine, and (survivable, all) ways to lose one machine, two
        // machines, two processes and three processes.
        (&[6], &[5], [(0, 1), (0, 0), (15, 15), (10, 20)]),
        (&[3, 3], &[3, 2], [(1, 2), (0, 1), (15, 15), (10, 20)]),
        (&[2, 2, 2], &[2, 2, 1], [(3, 3), (0, 3), (15, 15), (10, 20)]),
        (&[3, 3, 3], &[2, 2, 1], [(3, 3), (0, 3), (36, 36), (74, 84)]),
        (&[2, 2, 1, 1], &[2, 1, 1, 1], [(4, 4), (3, 6), (15, 15), (10, 20)]),
        (&[2, 2, 2, 2], &[2, 1, 1, 1], [(4, 4), (3, 6), (28, 28), (46, 56)]),
        (&[2, 1, 1, 1, 1], &[1, 1, 1, 1, 1], [(5, 5), (10, 10), (15, 15), (10, 20)]),
        (&[2; 6], &[2, 1, 1, 1, 1, 1], [(6, 6), (15, 15), (66, 66), (220, 220)]),
        (&[1; 7], &[1; 7], [(7, 7), (21, 21), (21, 21), (35, 35)]),
    ];
    for (nodes, votes, expected) in rows {
        let zones: Vec<_> = (0..nodes.len()).map(|zone| std::format!("z{zone}")).collect();
        let of_nodes =
            nodes.iter().zip(&zones).flat_map(|(count, zone)| std::iter::repeat_n(zone.as_str(), *count));
        let mut registry = spread(&of_nodes.collect::<Vec<_>>());
        let voters = update_voters(&mut registry, |_| true);
        let names = zones_of(&registry);
        let machines: Vec<usize> =
            zones.iter().map(|zone| names.iter().filter(|name| *name == zone).count()).collect();
        let mut sorted = machines.clone();
        sorted.sort_unstable_by(|one, other| other.cmp(one));
        assert_eq!(sorted, votes);
        let processes: Vec<usize> =
            registry.nodes.keys().map(|node| usize::from(voters.contains(node))).collect();
        let counted = [
            survived(&machines, 1),
            survived(&machines, 2),
            survived(&processes, 2),
            survived(&processes, 3),
        ];
        assert_eq!(counted, expected, "{nodes:?}");
    }
}

#[test]
fn few_nodes_have_the_largest_odd_number_of_voters() {
    for (nodes, expected) in [(1, 1), (2, 1), (3, 3), (4, 3), (5, 5), (6, 5), (9, 5)] {
        let mut registry = spread(&std::vec!["a"; nodes]);
        assert_eq!(update_voters(&mut registry, |_| true).len(), expected);
    }
    let mut registry = spread(&["a", "b", "a", "b"]);
    update_voters(&mut registry, |_| true);
    assert_eq!(zones_of(&registry).len(), 3);
    assert_eq!(zones_of(&registry).into_iter().collect::<BTreeSet<_>>().len(), 2);
}

#[test]
fn a_machine_with_most_of_the_nodes_does_not_have_most_of_the_votes() {
    let mut registry = spread(&["a", "a", "a", "a", "b", "c"]);
    update_voters(&mut registry, |_| true);
    assert_eq!(zones_of(&registry), ["a", "b", "c"]);
}

#[test]
fn another_node_gets_a_dead_voters_vote_and_keeps_it() {
    let mut registry = spread(&["a", "b", "c", "a", "b", "c"]);
    let before = update_voters(&mut registry, |_| true);
    assert_eq!(before, BTreeSet::from([1, 2, 3, 4, 5].map(node_id)));
    let after = update_voters(&mut registry, |id| id != node_id(2));
    assert_eq!(after, BTreeSet::from([1, 3, 4, 5, 6].map(node_id)));
    // The node comes back. The voters do not change again.
    assert_eq!(update_voters(&mut registry, |_| true), after);
}

#[test]
fn a_dead_machine_keeps_one_vote_until_there_is_another_machine() {
    let lives = |id: NodeId| id != node_id(3) && id != node_id(6);
    let mut registry = spread(&["a", "b", "c", "a", "b", "c"]);
    update_voters(&mut registry, |_| true);
    let voters = update_voters(&mut registry, lives);
    assert_eq!(
        voters,
        BTreeSet::from([1, 2, 3, 4, 5].map(node_id)),
        "with it back, either other machine may go"
    );
    apply_ok(&mut registry, Change::AddNode { node: record(7, "d"), epoch: Epoch::ZERO, claims: Vec::new() });
    assert_eq!(update_voters(&mut registry, lives), BTreeSet::from([1, 2, 4, 5, 7].map(node_id)));
}

#[test]
fn masters_are_preferred_and_silent_nodes_do_not_become_voters() {
    let mut registry = spread(&["a", "b", "b", "c"]);
    apply_ok(&mut registry, Change::Replicate { node: node_id(2), master: node_id(1), node_is_empty: true });
    assert_eq!(desired_voters(&registry, |_| true, true), BTreeSet::from([1, 3, 4].map(node_id)));
    let registry = spread(&["a", "a", "a", "a", "a"]);
    let three_live = desired_voters(&registry, |id| id <= node_id(3), true);
    assert_eq!(three_live, BTreeSet::from([1, 2, 3].map(node_id)), "two of five voters would be silent");
}

/// The learners that the leader would choose, after they have been put into the registry.
fn update_learners(registry: &mut Registry, is_alive: impl Fn(NodeId) -> bool) -> Vec<u8> {
    registry.learners = desired_learners(registry, &is_alive);
    assert_eq!(desired_learners(registry, &is_alive), registry.learners, "a second look changes nothing");
    registry.learners.iter().flatten().map(|id| id.0[0]).collect()
}

#[test]
fn only_a_cluster_larger_than_the_group_has_learners() {
    let mut registry = spread(&["a", "b", "c", "a", "b", "c", "a", "b", "c", "a", "b", "c"]);
    update_voters(&mut registry, |_| true);
    assert_eq!(registry.nodes.len(), GROUP_MEMBERS_MAX);
    assert_eq!(desired_learners(&registry, |_| true), None);
    apply_ok(
        &mut registry,
        Change::AddNode { node: record(13, "a"), epoch: Epoch::ZERO, claims: Vec::new() },
    );
    assert_eq!(update_learners(&mut registry, |_| true).len() + registry.voters.len(), GROUP_MEMBERS_MAX);
    apply_ok(&mut registry, Change::ResetNode { node: node_id(13) });
    assert_eq!(desired_learners(&registry, |_| true), None);
}

#[test]
fn learners_stand_in_zones_without_a_voter_first_and_dead_ones_are_replaced_once() {
    let names: Vec<_> = (0..40).map(|n| std::format!("z{:02}", n / 4)).collect();
    let names: Vec<&str> = names.iter().map(|name| name.as_str()).collect();
    let mut registry = spread(&names);
    update_voters(&mut registry, |_| true);
    let voters_zones: BTreeSet<&str> = zones_of(&registry).into_iter().collect();
    assert_eq!(voters_zones.len(), 7);
    let voters_zones: BTreeSet<std::string::String> = voters_zones.into_iter().map(Into::into).collect();
    let learners = update_learners(&mut registry, |_| true);
    assert_eq!(learners.len(), 5);
    let zone = |n: &u8| registry.nodes[&node_id(*n)].zone.0.clone();
    let in_other_zones: BTreeSet<_> =
        learners.iter().map(zone).filter(|zone| !voters_zones.contains(zone)).collect();
    assert_eq!(in_other_zones.len(), 3, "each of the three zones without a voter has one");

    let dead = learners[0];
    let after = update_learners(&mut registry, |id| id != node_id(dead));
    assert!(
        !after.contains(&dead) && learners[1..].iter().all(|n| after.contains(n)),
        "{learners:?} {after:?}"
    );
    assert_eq!(
        update_learners(&mut registry, |_| true),
        after,
        "the node comes back, and nothing changes again"
    );
}

#[test]
fn a_learner_becomes_voter_before_other_nodes_of_its_zone() {
    let names: Vec<_> = (0..14).map(|n| std::format!("z{}", n / 7)).collect();
    let names: Vec<&str> = names.iter().map(|name| name.as_str()).collect();
    let mut registry = spread(&names);
    let voters = update_voters(&mut registry, |_| true);
    registry.learners = Some(BTreeSet::from([node_id(6), node_id(13)]));
    let dead = *voters.first().unwrap();
    let after = desired_voters(&registry, |id| id != dead, false);
    let new: Vec<_> = after.difference(&voters).copied().collect();
    assert_eq!(new.len(), 1);
    assert!(registry.learners.as_ref().unwrap().contains(&new[0]), "{new:?}");
}

#[test]
fn a_vote_is_needed_when_the_other_voters_that_are_alive_are_no_majority() {
    let mut registry = spread(&["a"; 5]);
    let all = [1, 2, 3, 4, 5].map(node_id);
    let is_needed = |registry: &Registry, voters: usize, dead: &[u8]| {
        let is_alive = |id| !dead.iter().any(|n| node_id(*n) == id);
        is_vote_needed(registry, &all[..voters].iter().copied().collect(), node_id(1), is_alive)
    };
    assert!(is_needed(&registry, 1, &[]), "it is the only voter");
    assert!(!is_needed(&registry, 3, &[]));
    assert!(is_needed(&registry, 3, &[3]), "node 2 alone is no majority");
    assert!(!is_needed(&registry, 5, &[5]));
    assert!(is_needed(&registry, 5, &[4, 5]));
    apply_ok(&mut registry, Change::ResetNode { node: node_id(3) });
    assert!(is_needed(&registry, 3, &[]), "node 3 has left");
}

#[test]
fn another_node_of_its_machine_votes_in_place_of_one_that_leaves_although_a_third_machine_is_down() {
    let mut registry = spread(&["a", "b", "b", "c"]);
    assert_eq!(update_voters(&mut registry, |_| true), BTreeSet::from([1, 2, 4].map(node_id)));
    let is_alive = |id| id != node_id(4);
    assert!(is_vote_needed(&registry, &registry.voters, node_id(2), is_alive));
    let voters = BTreeSet::from([1, 3, 4].map(node_id));
    assert_eq!(voters_without(&registry, node_id(2), is_alive), Some(voters));
    assert_eq!(voters_without(&registry, node_id(2), |id| id == node_id(2)), None);
}

/// One node on each machine, in these availability zones.
fn in_zones(zones: &str) -> Registry {
    let mut registry = spread(&std::vec!["a"; zones.len()]);
    place(&mut registry, zones);
    registry
}

/// The availability zones of these nodes, sorted.
fn letters<'n>(registry: &Registry, nodes: impl IntoIterator<Item = &'n NodeId>) -> std::string::String {
    let zone = |node: &NodeId| registry.availability_zone(*node).map_or("-", |zone| &zone.0);
    let mut letters = Vec::from_iter(nodes.into_iter().map(zone));
    letters.sort_unstable();
    letters.concat()
}

#[test]
fn no_availability_zone_has_half_of_the_votes() {
    for (zones, expected) in [
        ("aaaabbbbcccc", "aaabbcc"),
        ("aaaaabbbbbc", "aaabbbc"),
        ("aaabbc", "aabbc"),
        ("aaaaaabc", "abc"),
        ("aaaabbbb", "aaaabbb"),
        // While the zones are being configured, the number of voters does not fall.
        ("---------abc", "----abc"),
    ] {
        let mut registry = in_zones(zones);
        let voters = update_voters(&mut registry, |_| true);
        assert_eq!(letters(&registry, &voters), expected, "{zones}");
    }
}

#[test]
fn a_dead_availability_zone_keeps_a_vote_so_that_no_other_zone_gets_a_majority() {
    let mut registry = in_zones("aaaabbbbcccc");
    update_voters(&mut registry, |_| true);
    let voters = update_voters(&mut registry, |id| id > node_id(4));
    assert_eq!(letters(&registry, &voters), "abbbccc");
    let voters = update_voters(&mut registry, |_| true);
    assert_eq!(letters(&registry, &voters), "aabbbcc");
}

#[test]
fn in_random_layouts_no_availability_zone_ever_has_half_of_the_votes() {
    let mut rng = crate::gossip::random::Random::new(3);
    for _ in 0..200 {
        let (count, zone_count) = (3 + rng.below(20), 3 + rng.below(3));
        let zone = |n| ['a', 'b', 'c', 'd', 'e'][if n < 3 { n } else { rng.below(zone_count) }];
        let zones: std::string::String = (0..count).map(zone).collect();
        let mut registry = in_zones(&zones);
        for (record, zone) in registry.nodes.values_mut().zip(zones.chars()) {
            record.zone.0 = std::format!("{zone}{}", rng.below(3));
        }
        for dead in [0, 1 + rng.below(count), 1 + rng.below(count), 0] {
            let is_alive = |id| id != node_id(dead as u8);
            // A machine stops counting when its dead voter is replaced, which may take a second step.
            let comes_to_rest = (0..4).any(|_| {
                let voters =
                    desired_voters(&registry, is_alive, registry.voters.iter().copied().all(is_alive));
                let letters = letters(&registry, &voters);
                let has_half = |zone| letters.matches(zone).count() * 2 > voters.len();
                assert!(!zones.chars().any(has_half), "{zones}: {letters}");
                std::mem::replace(&mut registry.voters, voters) == registry.voters
            });
            assert!(comes_to_rest, "{zones}");
        }
    }
}

#[test]
fn zones_that_contradict_the_machines_are_ignored() {
    let mut registry = in_zones("abcc");
    registry.nodes.get_mut(&node_id(2)).unwrap().zone.0 = "m1".into();
    assert_eq!(update_voters(&mut registry, |_| true).len(), 3);
}

#[test]
fn the_members_of_the_group_are_spread_over_the_availability_zones() {
    let mut registry = in_zones("aaaaaaaaaabbbbbbbbbbcccccccccc");
    update_voters(&mut registry, |_| true);
    update_learners(&mut registry, |_| true);
    let group = registry.voters.iter().chain(registry.learners.iter().flatten());
    assert_eq!(letters(&registry, group), "aaaabbbbcccc");
}

#[test]
fn no_placement_of_five_voters_makes_the_living_ones_fewer_while_some_are_down() {
    let mut five = spread(&["1", "2", "3", "4", "5"]);
    update_voters(&mut five, |_| true);
    for number in 0..4usize.pow(5) {
        let zones =
            std::string::String::from_iter((0..5).map(|n| ['a', 'b', 'c', '-'][number >> (2 * n) & 3]));
        let mut in_zones = five.clone();
        place(&mut in_zones, &zones);
        let mut on_machines = five.clone();
        for (node, machine) in on_machines.nodes.values_mut().zip(zones.chars()) {
            node.zone.0 = machine.into();
        }
        for (registry, dead) in [(&in_zones, 1), (&in_zones, 2), (&on_machines, 1), (&on_machines, 2)] {
            let is_alive = |node: NodeId| !(1..=dead).any(|n| node == node_id(n));
            let to = desired_voters(registry, is_alive, false);
            let living = to.iter().filter(|voter| is_alive(**voter)).count();
            let may_still_fail = living as isize - (to.len() / 2 + 1) as isize;
            assert!(
                living == to.len() || may_still_fail >= 2 - isize::from(dead),
                "{zones}, {dead} dead: {to:?}"
            );
        }
    }
}
