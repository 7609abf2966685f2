//! Chooses the members of the metadata group. There are five voters, or seven if there are more than five
//! zones (machines). The voters are spread so that a majority survives the loss of one zone, or of any two
//! processes. (docs/reference/guarantees.md lists the other failures that a majority survives.) A vote moves
//! to another node as soon as its node can no longer use it.
//!
//! In a small cluster, all other nodes are members of the group as well. In a large cluster only some are.
//! These non-voting members are the *learners*. The remaining nodes sync the registry from them, and a
//! learner can become a voter at once. This module is pure: the metadata leader proposes the results as
//! `Change::SetVoters` and `Change::SetLearners`.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use holdfast_ids::{NodeId, Zone};

use super::change::{Change, NodeRecord};
use crate::registry::Registry;

/// The number of voters in a cluster with at most five zones, if there are enough nodes.
pub const VOTERS: usize = 5;
/// The number of voters in a cluster with more than five zones.
pub const VOTERS_MAX: usize = 7;

/// In a cluster of at most this many nodes, every node is a member of the metadata group. In a larger cluster
/// the group has this many members: the voters, and learners.
pub const GROUP_MEMBERS_MAX: usize = 12;

/// The voters that `registry` should have. `can_vote` tells whether a node is able to vote now.
///
/// A voter that cannot vote stays a voter only while no other node can take its vote. It is kept rather than
/// dropped, because if more nodes stop, its return can help to restore the majority.
///
/// A voter that can vote loses its vote only to spread the votes better over the zones, and only if
/// `may_spread` is true, which requires that all voters are healthy. Otherwise the vote might go to a node
/// that has just died together with another voter.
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
    let mut zones: BTreeMap<&Zone, Vec<&NodeRecord>> = BTreeMap::new();
    for node in registry.nodes.values().filter(|n| can_vote(n.id) || registry.voters.contains(&n.id)) {
        zones.entry(&node.zone).or_default().push(node);
    }
    let seats = seats(&zones.values().map(Vec::len).collect::<Vec<_>>());
    // With three or more zones, a majority of the voters must survive the loss of any one zone.
    let in_zone_max = if zones.len() < 3 { seats } else { seats / 2 };

    // First the best node of each zone, then the second best of each, and so on. Nodes that cannot vote come
    // after all others.
    let mut in_order = Vec::new();
    for nodes in zones.values_mut() {
        nodes.sort_by_key(|node| rank(node));
        let numbered = nodes.iter().enumerate().take(in_zone_max);
        let is_taken = |node: &NodeRecord| !may_spread && registry.voters.contains(&node.id);
        let place = |round, node: &NodeRecord| (!can_vote(node.id), !is_taken(node), round, rank(node));
        in_order.extend(numbered.map(|(round, node)| place(round, node)));
    }
    in_order.sort_unstable();
    in_order.into_iter().take(seats).map(|(.., (.., id))| id).collect()
}

/// The number of voters, given each zone's number of nodes in `zones`. It is odd. With three or more zones it
/// is small enough that every zone can have less than half of the votes.
fn seats(zones: &[usize]) -> usize {
    let most = if zones.len() > VOTERS { VOTERS_MAX } else { VOTERS };
    let candidates: usize = zones.iter().sum();
    let is_spread = |seats: &usize| {
        zones.len() < 3 || zones.iter().map(|nodes| (*nodes).min(seats / 2)).sum::<usize>() >= *seats
    };
    (1..=most.min(candidates)).rev().filter(|seats| seats % 2 == 1).find(is_spread).unwrap_or(1)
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
    let mut after = registry.clone();
    after.apply(&Change::ResetNode { node: leaving });
    let to = desired_voters(&after, &is_alive, false);
    // `to` may include dead nodes, because a voter stays until another node can take its vote.
    let alive = to.iter().filter(|voter| is_alive(**voter)).count();
    (alive * 2 > to.len()).then_some(to)
}

/// The learners (non-voting members of the metadata group) that `registry` should have, or `None` while all
/// nodes are members of the group. Nodes in the zones with the fewest members of the group are preferred, and
/// then nodes that are already learners.
pub fn desired_learners(registry: &Registry, is_alive: impl Fn(NodeId) -> bool) -> Option<BTreeSet<NodeId>> {
    if registry.nodes.len() <= GROUP_MEMBERS_MAX {
        return None;
    }
    let mut members_in: BTreeMap<&Zone, usize> = BTreeMap::new();
    for voter in registry.voters.iter().filter_map(|voter| registry.nodes.get(voter)) {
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
            (*is_dead, members_in.get(&node.zone).copied(), *is_new, node.id)
        };
        let Some((best, _)) = candidates.iter().enumerate().min_by_key(rank) else { break };
        let (_, _, node) = candidates.swap_remove(best);
        *members_in.entry(&node.zone).or_default() += 1;
        learners.insert(node.id);
    }
    Some(learners)
}

#[cfg(test)]
mod tests;
