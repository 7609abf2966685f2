//! Chooses the members of the metadata group. There are five voters, or seven if there are more than five
//! machines. The voters are spread so that a majority survives the loss of one availability zone, of one
//! machine, or of any two processes. (docs/reference/guarantees.md lists the other failures that a majority
//! survives.) A vote moves to another node as soon as its node can no longer use it.
//!
//! In a small cluster, all other nodes are members of the group as well. In a large cluster only some are.
//! These non-voting members are the *learners*. The remaining nodes sync the registry from them, and a
//! learner can become a voter at once. This module is pure: the metadata leader proposes the results as
//! `Change::SetVoters` and `Change::SetLearners`.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use holdfast_ids::{NodeId, Zone};

use super::change::{Change, NodeRecord};
use super::placement::AvailabilityZone;
use crate::registry::Registry;

/// The number of voters in a cluster with at most five machines, if there are enough nodes.
pub const VOTERS: usize = 5;
/// The number of voters in a cluster with more than five machines.
pub const VOTERS_MAX: usize = 7;
/// With fewer machines or zones than this, one of them has a majority of the votes however they are spread.
pub const DOMAINS_MIN: usize = 3;

/// In a cluster of at most this many nodes, every node is a member of the metadata group. In a larger cluster
/// the group has this many members: the voters, and learners.
pub const GROUP_MEMBERS_MAX: usize = 12;

/// The voters that `registry` should have. `can_vote` tells whether a node is able to vote now.
///
/// A voter that cannot vote stays a voter only while no other node can take its vote. It is kept rather than
/// dropped, because if more nodes stop, its return can help to restore the majority.
///
/// A voter that can vote loses its vote only to spread the votes better, and only if
/// `may_spread` is true, which requires that all voters are healthy. Otherwise the vote might go to a node
/// that has just died together with another voter.
///
/// While a voter is down, a better spread never costs living votes. For example, of five voters in the zones
/// a, a, a, a and b, the one in b is down, and a node joins in zone c. Three voters in a, b and c would be
/// spread best, but they could not survive one more failure.
pub fn desired_voters(
    registry: &Registry,
    can_vote: impl Fn(NodeId) -> bool,
    may_spread: bool,
) -> BTreeSet<NodeId> {
    let rank = |node: &NodeRecord| {
        let is_learner = registry.learners.as_ref().is_some_and(|learners| learners.contains(&node.id));
        let votes = registry.voters.contains(&node.id);
        let is_master = registry.is_master(node.id) && !node.address.is_witness();
        (!can_vote(node.id), !votes, !is_learner, !is_master, node.id)
    };
    let mut machines: BTreeMap<&Zone, Vec<&NodeRecord>> = BTreeMap::new();
    for node in registry.nodes.values().filter(|n| can_vote(n.id) || registry.voters.contains(&n.id)) {
        machines.entry(&node.zone).or_default().push(node);
    }

    // First the best node of each machine, then the second best of each, and so on. Nodes that cannot vote
    // come after all others.
    let mut candidates = Vec::new();
    for nodes in machines.values_mut() {
        nodes.sort_by_key(|node| rank(node));
        candidates.extend(nodes.iter().enumerate().map(|(on_machine, node)| Candidate {
            cannot_vote: !can_vote(node.id),
            is_replaceable: may_spread || !registry.voters.contains(&node.id),
            lacks_zone: false,
            on_machine,
            in_zone: 0,
            rank: rank(node),
            id: node.id,
        }));
    }
    candidates.sort_unstable();
    let on_machines = |seats: usize| {
        let on_machine_max = if machines.len() < DOMAINS_MIN { seats } else { seats / 2 };
        Vec::from_iter(candidates.iter().copied().filter(|it| it.on_machine < on_machine_max))
    };
    // The largest odd number of voters for which there are enough candidates.
    let most = if machines.len() > VOTERS { VOTERS_MAX } else { VOTERS };
    let choose = |in_order: &dyn Fn(usize) -> Vec<Candidate>| {
        (1..=most)
            .rev()
            .step_by(2)
            .find_map(|seats| Some(BTreeSet::from_iter(in_order(seats).get(..seats)?.iter().map(|it| it.id))))
    };
    let zones = BTreeSet::from_iter(candidates.iter().filter_map(|it| registry.availability_zone(it.id)));
    let by_zones = || choose(&|seats| spread_over_zones(registry, on_machines(seats), seats));
    // The zones are ignored if they contradict the machines, because a machine's nodes name different zones.
    let by_zones = (zones.len() >= DOMAINS_MIN).then(by_zones).flatten().filter(|it| it.len() >= DOMAINS_MIN);
    let by_machines = choose(&on_machines).unwrap_or_default();
    let living = |voters: &BTreeSet<NodeId>| voters.iter().filter(|voter| can_vote(**voter)).count();
    let lead_of_living = |voters: &BTreeSet<NodeId>| 2 * living(voters) as isize - voters.len() as isize;
    let keeps_living_votes = |voters: &BTreeSet<NodeId>| {
        living(voters) == voters.len() || lead_of_living(voters) >= lead_of_living(&registry.voters)
    };
    match by_zones.filter(keeps_living_votes) {
        Some(by_zones) => by_zones,
        // A removal leaves an even number of voters, which cannot stay.
        None if keeps_living_votes(&by_machines) || registry.voters.len().is_multiple_of(2) => by_machines,
        None => registry.voters.clone(),
    }
}

/// A node that may become or stay a voter. Better candidates sort first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    cannot_vote: bool,
    /// The node is no voter, or may lose its vote for the sake of a better spread.
    is_replaceable: bool,
    /// Other nodes have an availability zone, and this node may be in any of these zones.
    lacks_zone: bool,
    /// The number of better candidates on the node's machine.
    on_machine: usize,
    /// The number of better candidates in the node's availability zone.
    in_zone: usize,
    rank: (bool, bool, bool, bool, NodeId),
    id: NodeId,
}

/// Removes candidates until each availability zone has less than half of `seats`, and sorts the others so
/// that the zones take turns. `candidates` must be sorted.
fn spread_over_zones(registry: &Registry, mut candidates: Vec<Candidate>, seats: usize) -> Vec<Candidate> {
    let mut counts: BTreeMap<&AvailabilityZone, usize> = BTreeMap::new();
    for candidate in &mut candidates {
        match registry.availability_zone(candidate.id) {
            Some(zone) => {
                let count = counts.entry(zone).or_default();
                candidate.in_zone = *count;
                *count += 1;
            }
            None => candidate.lacks_zone = true,
        }
    }
    candidates.retain(|candidate| candidate.in_zone < seats / 2);
    candidates.sort_unstable();
    candidates
}

/// Whether the metadata group would lose its majority without `node`. Only the other `voters` that are alive
/// and stay in the cluster are counted.
pub fn is_vote_needed(
    registry: &Registry,
    voters: &BTreeSet<NodeId>,
    node: NodeId,
    is_alive: impl Fn(NodeId) -> bool,
) -> bool {
    let continues =
        |voter: &&NodeId| **voter != node && registry.nodes.contains_key(*voter) && is_alive(**voter);
    voters.contains(&node) && voters.iter().filter(continues).count() * 2 <= voters.len()
}

/// Whether the cluster would come to depend on one machine or one availability zone if `leaving` left while
/// it is one of `voters`, although other voters could avoid that. For example, five voters on the machines
/// a, a, b, b and c survive the loss of any machine, but the four that remain after a removal do not.
pub fn is_vote_needed_for_spread(
    registry: &Registry,
    voters: &BTreeSet<NodeId>,
    leaving: NodeId,
    is_alive: impl Fn(NodeId) -> bool,
) -> bool {
    if !voters.contains(&leaving) {
        return false;
    }
    let stays = |node: NodeId| node != leaving && is_alive(node);
    let better = desired_without(registry, leaving, stays);
    let machine = |node: NodeId| registry.nodes.get(&node).map(|record| record.zone.0.as_str());
    let zone = |node: NodeId| registry.availability_zone(node).map(|zone| zone.0.as_str());
    let survives =
        |voters| [survives_any_loss(voters, stays, machine), survives_any_loss(voters, stays, zone)];
    survives(&better).into_iter().zip(survives(voters)).any(|(then, now)| then && !now)
}

/// Whether a majority of `voters` is still alive after the loss of any one of the failure domains.
fn survives_any_loss<'r>(
    voters: &BTreeSet<NodeId>,
    is_alive: impl Fn(NodeId) -> bool,
    domain: impl Fn(NodeId) -> Option<&'r str>,
) -> bool {
    let living = Vec::from_iter(voters.iter().copied().filter(|voter| is_alive(*voter)).map(domain));
    let left_without = |lost: &str| living.iter().filter(|own| **own != Some(lost)).count();
    living.iter().flatten().map(|lost| left_without(lost)).min().unwrap_or(living.len()) * 2 > voters.len()
}

fn desired_without(
    registry: &Registry,
    leaving: NodeId,
    is_alive: impl Fn(NodeId) -> bool,
) -> BTreeSet<NodeId> {
    let mut after = registry.clone();
    after.apply(&Change::ResetNode { node: leaving });
    desired_voters(&after, is_alive, false)
}

/// The voters that the metadata group should have without `leaving`. `None` if it is no voter, while an
/// earlier change of voters is unfinished, or when too few of the others are alive.
pub fn voters_without(
    registry: &Registry,
    leaving: NodeId,
    is_alive: impl Fn(NodeId) -> bool,
) -> Option<BTreeSet<NodeId>> {
    if !registry.voters.contains(&leaving) || !registry.former_voters.is_empty() {
        return None;
    }
    let to = desired_without(registry, leaving, &is_alive);
    // `to` may include dead nodes, because a voter stays until another node can take its vote.
    let alive = to.iter().filter(|voter| is_alive(**voter)).count();
    (alive * 2 > to.len()).then_some(to)
}

/// The learners (non-voting members of the metadata group) that `registry` should have, or `None` while all
/// nodes are members of the group. Nodes on the machines with the fewest members of the group are preferred,
/// then nodes in the availability zones with the fewest members, and then nodes that are already learners.
pub fn desired_learners(registry: &Registry, is_alive: impl Fn(NodeId) -> bool) -> Option<BTreeSet<NodeId>> {
    if registry.nodes.len() <= GROUP_MEMBERS_MAX {
        return None;
    }
    let mut members_in: BTreeMap<&Zone, usize> = BTreeMap::new();
    let mut in_zone: BTreeMap<Option<&AvailabilityZone>, usize> = BTreeMap::new();
    for voter in registry.voters.iter().filter_map(|voter| registry.nodes.get(voter)) {
        *in_zone.entry(registry.availability_zone(voter.id)).or_default() += 1;
        *members_in.entry(&voter.zone).or_default() += 1;
    }
    let is_learner = |node| registry.learners.as_ref().is_some_and(|learners| learners.contains(&node));
    let mut candidates: Vec<(bool, bool, &NodeRecord)> = registry
        .nodes
        .values()
        .filter(|node| !registry.voters.contains(&node.id))
        .map(|node| (!is_alive(node.id), !is_learner(node.id), node))
        .collect();
    let mut learners = BTreeSet::new();
    while registry.voters.len() + learners.len() < GROUP_MEMBERS_MAX {
        let rank = |(_, (is_dead, is_new, node)): &(usize, &(bool, bool, &NodeRecord))| {
            let in_zone = in_zone.get(&registry.availability_zone(node.id)).copied();
            (*is_dead, members_in.get(&node.zone).copied(), in_zone, *is_new, node.id)
        };
        let Some((best, _)) = candidates.iter().enumerate().min_by_key(rank) else { break };
        let (_, _, node) = candidates.swap_remove(best);
        *members_in.entry(&node.zone).or_default() += 1;
        *in_zone.entry(registry.availability_zone(node.id)).or_default() += 1;
        learners.insert(node.id);
    }
    Some(learners)
}

#[cfg(test)]
mod tests;
