//! What each change does and when it is refused. No sequence of changes may break the registry's invariants.

use std::collections::BTreeSet;
use std::string::ToString;
use std::vec::Vec;

use holdfast_ids::{Epoch, Incarnation};

use super::change::NodeAddress;
use super::durations::Durations;
use super::shard_config::Pending;
use super::*;
use crate::testing::{apply_ok, cluster, lone, node_id, record, shard_id, slots};

fn refusal(registry: &mut Registry, change: Change) -> std::string::String {
    let before = registry.clone();
    match registry.apply(&change) {
        Outcome::Refused(refusal) => {
            assert_eq!(*registry, before, "a refused change changes nothing");
            refusal.to_string()
        }
        other => panic!("{change:?} was not refused: {other:?}"),
    }
}

#[test]
fn redis_cli_create_ends_in_three_masters_with_distinct_epochs_and_three_replicas() {
    let mut lone_nodes: Vec<Registry> = (1..=6).map(|n| lone(n, "a")).collect();
    for (i, registry) in lone_nodes.iter_mut().enumerate() {
        let n = i as u8 + 1;
        if n <= 3 {
            let first = u16::from(n - 1) * 5461;
            let last = if n == 3 { 16383 } else { first + 5460 };
            apply_ok(registry, Change::AssignSlots { node: node_id(n), slots: [slots(first, last)].into() });
        }
        apply_ok(registry, Change::SetConfigEpoch { node: node_id(n), epoch: Epoch(u64::from(n)) });
    }
    let mut first = lone_nodes.remove(0);
    for (i, joining) in lone_nodes.iter().enumerate() {
        let n = i as u8 + 2;
        let (shard, shard_config) = joining.shard_of(node_id(n)).unwrap();
        let claims = joining.slots.of_shard(shard).collect();
        let joined =
            apply_ok(&mut first, Change::AddNode { node: record(n, "a"), epoch: shard_config.epoch, claims });
        assert_eq!(joined, Outcome::Joined { epoch: Epoch(u64::from(n)), dropped: Vec::new() });
    }
    for n in 4..=6 {
        apply_ok(
            &mut first,
            Change::Replicate { node: node_id(n), master: node_id(n - 3), node_is_empty: true },
        );
    }
    assert_eq!(first.slots.assigned(), 16384);
    assert_eq!(first.shards.len(), 3);
    for n in 1..=3 {
        let shard_config = &first.shards[&shard_id(n)];
        assert_eq!(shard_config.epoch, Epoch(u64::from(n)));
        assert_eq!(shard_config.replicas, BTreeSet::from([node_id(n + 3)]));
    }
    assert_eq!(first.current_epoch, Epoch(6));
}

#[test]
fn a_joining_node_keeps_free_slots_and_learns_which_ones_are_taken() {
    let mut registry = lone(1, "a");
    apply_ok(&mut registry, Change::AssignSlots { node: node_id(1), slots: [slots(0, 99)].into() });
    apply_ok(&mut registry, Change::SetConfigEpoch { node: node_id(1), epoch: Epoch(7) });
    let add = Change::AddNode { node: record(2, "a"), epoch: Epoch(7), claims: [slots(90, 109)].into() };
    let joined = registry.apply(&add);
    assert_eq!(joined, Outcome::Joined { epoch: Epoch(8), dropped: [slots(90, 99)].into() });
    let owned: Vec<_> = registry.slots.of_shard(shard_id(2)).collect();
    assert_eq!(owned, [slots(100, 109)]);
    let before = registry.clone();
    assert_eq!(registry.apply(&add), Outcome::Joined { epoch: Epoch(8), dropped: Vec::new() });
    assert_eq!(registry.nodes, before.nodes, "joining again changes nothing");
    assert_eq!(registry.shards, before.shards);
}

#[test]
fn refusals_have_the_texts_of_redis() {
    let mut r = cluster(3, 1);
    let refusals = [
        (Change::AssignSlots { node: node_id(1), slots: [slots(5, 5)].into() }, "ERR Slot 5 is already busy"),
        (
            Change::Replicate { node: node_id(4), master: node_id(5), node_is_empty: true },
            "ERR I can only replicate a master, not a replica.",
        ),
        (
            Change::Replicate { node: node_id(1), master: node_id(2), node_is_empty: true },
            "ERR To set a master the node must be empty and without assigned slots.",
        ),
        (
            Change::Replicate { node: node_id(1), master: node_id(1), node_is_empty: true },
            "ERR Can't replicate myself",
        ),
        (
            Change::ForgetNode { node: node_id(1), by: node_id(1) },
            "ERR I tried hard but I can't forget myself...",
        ),
        (Change::ForgetNode { node: node_id(1), by: node_id(4) }, "ERR Can't forget my master!"),
        (
            Change::ForgetNode { node: node_id(99), by: node_id(1) },
            "ERR Unknown node 6300000000000000000000000000000000000000",
        ),
        (
            Change::SetConfigEpoch { node: node_id(1), epoch: Epoch(9) },
            "ERR The user can assign a config epoch only when the node does not know any other node.",
        ),
    ];
    for (change, text) in refusals {
        assert_eq!(refusal(&mut r, change), text);
    }
    let mut alone = lone(1, "a");
    let unassign = Change::UnassignSlots { slots: [slots(3, 4)].into() };
    assert_eq!(refusal(&mut alone, unassign), "ERR Slot 3 is already unassigned");
    apply_ok(&mut alone, Change::SetConfigEpoch { node: node_id(1), epoch: Epoch(4) });
    let again = Change::SetConfigEpoch { node: node_id(1), epoch: Epoch(5) };
    assert_eq!(refusal(&mut alone, again), "ERR Node config epoch is already non-zero");
    apply_ok(&mut alone, Change::AddNode { node: record(2, "a"), epoch: Epoch(5), claims: Vec::new() });
    let with_keys = Change::Replicate { node: node_id(2), master: node_id(1), node_is_empty: false };
    assert!(refusal(&mut alone, with_keys).contains("must be empty"));
}

#[test]
fn a_node_is_forgotten_once_and_the_command_succeeds_on_every_node() {
    let mut r = cluster(3, 1);
    apply_ok(&mut r, Change::ForgetNode { node: node_id(6), by: node_id(1) });
    assert_eq!(r.apply(&Change::ForgetNode { node: node_id(6), by: node_id(2) }), Outcome::Unchanged);
    assert!(!r.nodes.contains_key(&node_id(6)));
    assert!(r.shards[&shard_id(3)].replicas.is_empty());
    assert!(
        refusal(&mut r, Change::ForgetNode { node: node_id(3), by: node_id(1) }).contains("master of slots")
    );
    apply_ok(&mut r, Change::FlushSlots { node: node_id(3) });
    apply_ok(&mut r, Change::ForgetNode { node: node_id(3), by: node_id(1) });
    assert!(!r.shards.contains_key(&shard_id(3)));
    apply_ok(&mut r, Change::AddNode { node: record(6, "a"), epoch: Epoch(6), claims: Vec::new() });
    assert!(r.forgotten.iter().all(|&id| id != node_id(6)), "a node that came back can be forgotten again");
}

#[test]
fn a_master_that_leaves_is_replaced_by_its_replica_at_a_new_epoch() {
    let mut r = cluster(3, 1);
    let before = r.shards[&shard_id(1)].epoch;
    apply_ok(&mut r, Change::ResetNode { node: node_id(1) });
    let shard_config = &r.shards[&shard_id(1)];
    assert_eq!(shard_config.master, node_id(4));
    assert!(shard_config.epoch > before);
    assert!(r.slots.owns_any(shard_id(1)));
    apply_ok(&mut r, Change::ResetNode { node: node_id(4) });
    assert!(!r.shards.contains_key(&shard_id(1)));
    assert_eq!(r.slots.assigned(), 16384 - 5461);
}

/// The change with which `node` leaves now.
fn leave(r: &Registry, node: NodeId) -> Change {
    let (shard, shard_config) = r.shard_of(node).unwrap();
    Change::LeaveCluster { node, shard, expected: shard_config.expected() }
}

#[test]
fn a_node_leaves_only_while_the_shard_config_of_its_shard_is_as_it_was() {
    let before = cluster(3, 1);
    let (master, replica) = (node_id(1), node_id(4));
    for node in [master, replica] {
        let mut r = before.clone();
        let change = leave(&r, node);
        assert_eq!(apply_ok(&mut r, change.clone()), Outcome::Done);
        assert!(refusal(&mut r, change).contains("Unknown node"), "it has left already");
    }
    // Another proposal voids the removal, and so does a restart of the node.
    let voiding = crate::slots::outcome::voiding_change(&before, shard_id(1)).unwrap();
    let NodeRecord { address, zone, .. } = record(1, "a");
    let incarnation = Incarnation(2);
    let start = Change::UpdateNode {
        node: master,
        address,
        zone,
        incarnation,
        no_failover: false,
        follows: Vec::new(),
    };
    for change in [voiding, start] {
        let mut r = before.clone();
        apply_ok(&mut r, change);
        assert!(refusal(&mut r, leave(&before, master)).contains("changed"));
    }
    // The node has left, and is back in a shard of its own whose shard config looks like that of the old one.
    let mut r = lone(9, "a");
    apply_ok(&mut r, Change::AddNode { node: record(1, "a"), epoch: Epoch::ZERO, claims: Vec::new() });
    let late = leave(&r, master);
    apply_ok(&mut r, late.clone());
    let back = NodeRecord { shard: shard_id(77), ..record(1, "a") };
    apply_ok(&mut r, Change::AddNode { node: back, epoch: Epoch::ZERO, claims: Vec::new() });
    refusal(&mut r, late);
}

#[test]
fn an_in_sync_replica_is_preferred_when_a_master_leaves() {
    let mut r = cluster(3, 2);
    let shard = shard_id(1);
    let (expected, from) = (r.shards[&shard].expected(), r.shards[&shard].in_sync.clone());
    let to = BTreeSet::from([1, 7].map(node_id));
    apply_ok(&mut r, Change::SetInSync { shard, expected, from, to });
    apply_ok(&mut r, Change::ResetNode { node: node_id(1) });
    assert_eq!(r.shards[&shard].master, node_id(7), "node 4 may lack the last writes");
}

#[test]
fn an_election_has_one_winner_at_a_new_highest_epoch() {
    let mut r = cluster(3, 1);
    let shard = shard_id(1);
    let seen = r.shards[&shard].expected();
    let highest = r.current_epoch;
    let begun = apply_ok(&mut r, Change::BeginElection { shard, expected: seen, candidate: None });
    assert_eq!(begun, Outcome::Epoch(highest.next()));
    assert_eq!(r.shards[&shard].fence(), highest.next(), "frames of the old epoch are refused");
    let begin_again = Change::BeginElection { shard, expected: seen, candidate: None };
    assert!(refusal(&mut r, begin_again).contains("has changed"), "the election has begun already");
    let expected = r.shards[&shard].expected();
    assert!(
        refusal(&mut r, Change::Promote { shard, expected: seen, master: node_id(4) }).contains("changed"),
        "no promotion without the election's epoch"
    );
    assert!(
        refusal(&mut r, Change::Promote { shard, expected, master: node_id(5) }).contains("not a member"),
        "a stranger to the shard never leads it"
    );
    apply_ok(&mut r, Change::Promote { shard, expected, master: node_id(4) });
    let shard_config = &r.shards[&shard];
    assert_eq!((shard_config.master, shard_config.epoch), (node_id(4), highest.next()));
    assert_eq!(shard_config.replicas, BTreeSet::from([node_id(1)]), "the old master is a replica");
    assert!(!shard_config.in_sync.contains(&node_id(1)));
    assert!(refusal(&mut r, Change::Promote { shard, expected, master: node_id(1) }).contains("changed"));
}

#[test]
fn a_forced_election_is_won_by_its_candidate_only_and_can_be_replaced() {
    let mut r = cluster(1, 2);
    let shard = shard_id(1);
    let expected = r.shards[&shard].expected();
    assert!(
        refusal(&mut r, Change::BeginElection { shard, expected, candidate: Some(node_id(1)) })
            .contains("not a member"),
        "a master needs no election to lead"
    );
    apply_ok(&mut r, Change::BeginElection { shard, expected, candidate: Some(node_id(3)) });
    let expected = r.shards[&shard].expected();
    refusal(&mut r, Change::Promote { shard, expected, master: node_id(2) });
    apply_ok(&mut r, Change::BeginElection { shard, expected, candidate: None });
    let stale = expected;
    let expected = r.shards[&shard].expected();
    assert!(expected.pending > stale.pending);
    refusal(&mut r, Change::Promote { shard, expected: stale, master: node_id(3) });
    apply_ok(&mut r, Change::Promote { shard, expected, master: node_id(2) });
}

#[test]
fn an_unclean_promotion_is_refused_where_the_shard_does_not_allow_it_and_leaves_the_winner_alone_in_sync() {
    let mut r = cluster(1, 2);
    let shard = shard_id(1);
    let seen = |r: &Registry| r.shards[&shard].expected();
    let (from, to) = ([1].map(node_id).into(), [1, 2].map(node_id).into());
    let before = seen(&r);
    apply_ok(&mut r, Change::SetInSync { shard, expected: before, from, to });
    let expected = seen(&r);
    apply_ok(&mut r, Change::BeginElection { shard, expected, candidate: None });
    let promote = |r: &Registry| Change::PromoteUnclean { shard, expected: seen(r), master: node_id(3) };
    let change = promote(&r);
    assert!(refusal(&mut r, change).contains("only members of its in-sync set"));
    let expected = seen(&r);
    apply_ok(&mut r, Change::Promote { shard, expected, master: node_id(1) });
    refusal(&mut r, Change::SetUncleanFailover { shard, expected: before, allowed: true });
    let expected = seen(&r);
    apply_ok(&mut r, Change::SetUncleanFailover { shard, expected, allowed: true });
    let change = promote(&r);
    assert!(refusal(&mut r, change).contains("only members"), "no election is under way");
    apply_ok(&mut r, Change::BeginElection { shard, expected, candidate: None });
    let change = promote(&r);
    apply_ok(&mut r, change);
    let shard_config = &r.shards[&shard];
    assert_eq!((shard_config.master, shard_config.unclean_epoch), (node_id(3), shard_config.epoch));
    assert_eq!(shard_config.in_sync, BTreeSet::from([node_id(3)]), "node 2 is out of sync now");
}

#[test]
fn a_handover_and_its_abort_cannot_both_win() {
    for abort_first in [false, true] {
        let mut r = cluster(3, 1);
        let shard = shard_id(1);
        let expected = r.shards[&shard].expected();
        apply_ok(&mut r, Change::BeginHandover { shard, expected, to: node_id(4) });
        assert_eq!(r.shards[&shard].fence(), expected.epoch, "the stream goes on during a handover");
        let expected = r.shards[&shard].expected();
        let abort = Change::AbortHandover { shard, expected };
        let promote = Change::Promote { shard, expected, master: node_id(4) };
        let (first, second) = if abort_first { (abort, promote) } else { (promote, abort) };
        apply_ok(&mut r, first);
        refusal(&mut r, second);
        let shard_config = &r.shards[&shard];
        assert_eq!(shard_config.master, if abort_first { node_id(1) } else { node_id(4) });
        assert!(shard_config.in_sync.contains(&node_id(1)), "the old master stays in sync");
    }
}

#[test]
fn an_election_replaces_a_handover() {
    let mut r = cluster(3, 1);
    let shard = shard_id(1);
    let expected = r.shards[&shard].expected();
    apply_ok(&mut r, Change::BeginHandover { shard, expected, to: node_id(4) });
    let expected = r.shards[&shard].expected();
    apply_ok(&mut r, Change::BeginElection { shard, expected, candidate: None });
    assert!(matches!(r.shards[&shard].pending, Some(Pending::Election { .. })));
    refusal(&mut r, Change::Promote { shard, expected, master: node_id(4) });
}

#[test]
fn a_shrink_and_a_promotion_cannot_both_win() {
    let mut r = cluster(1, 2);
    let shard = shard_id(1);
    let expected = r.shards[&shard].expected();
    let from = BTreeSet::from([node_id(1)]);
    let to = BTreeSet::from([node_id(1), node_id(2)]);
    let grow = Change::SetInSync { shard, expected, from: from.clone(), to: to.clone() };
    apply_ok(&mut r, grow.clone());
    refusal(&mut r, grow);
    let expected = r.shards[&shard].expected();
    let strangers = BTreeSet::from([node_id(1), node_id(9)]);
    refusal(&mut r, Change::SetInSync { shard, expected, from: to.clone(), to: strangers });
    refusal(
        &mut r,
        Change::SetInSync { shard, expected, from: to.clone(), to: BTreeSet::from([node_id(2)]) },
    );
    apply_ok(&mut r, Change::BeginElection { shard, expected, candidate: None });
    refusal(&mut r, Change::SetInSync { shard, expected, from: to.clone(), to: from.clone() });
    let expected = r.shards[&shard].expected();
    refusal(&mut r, Change::SetInSync { shard, expected, from: to, to: from });
}

/// A shard with three members, all in sync.
fn three_in_sync() -> Registry {
    let mut r = lone(1, "a");
    for n in 2..=3 {
        apply_ok(&mut r, Change::AddNode { node: record(n, "a"), epoch: Epoch(0), claims: Vec::new() });
        apply_ok(&mut r, Change::Replicate { node: node_id(n), master: node_id(1), node_is_empty: true });
    }
    let (from, to) = ([1].map(node_id).into(), [1, 2, 3].map(node_id).into());
    let expected = r.shards[&shard_id(1)].expected();
    apply_ok(&mut r, Change::SetInSync { shard: shard_id(1), expected, from, to });
    r
}

#[test]
fn a_delayed_proposal_is_void_even_when_the_same_set_is_back() {
    let mut r = three_in_sync();
    let shard = shard_id(1);
    let all: BTreeSet<_> = [1, 2, 3].map(node_id).into();
    let two: BTreeSet<_> = [1, 2].map(node_id).into();
    let expected = r.shards[&shard].expected();
    let delayed = Change::SetInSync { shard, expected, from: all.clone(), to: two.clone() };
    apply_ok(&mut r, delayed.clone());
    let expected = r.shards[&shard].expected();
    apply_ok(&mut r, Change::SetInSync { shard, expected, from: two, to: all.clone() });
    refusal(&mut r, delayed);
    // Setting the same set again voids earlier proposals, too.
    let expected = r.shards[&shard].expected();
    apply_ok(&mut r, Change::SetInSync { shard, expected, from: all.clone(), to: all });
    assert_ne!(r.shards[&shard].expected(), expected);
}

#[test]
fn after_a_handover_only_the_old_and_the_new_master_are_in_sync() {
    let mut r = three_in_sync();
    let shard = shard_id(1);
    let expected = r.shards[&shard].expected();
    apply_ok(&mut r, Change::BeginHandover { shard, expected, to: node_id(2) });
    let expected = r.shards[&shard].expected();
    apply_ok(&mut r, Change::Promote { shard, expected, master: node_id(2) });
    assert_eq!(r.shards[&shard].in_sync, BTreeSet::from([1, 2].map(node_id)));
}

#[test]
fn a_promotion_is_void_when_its_winner_has_started_again_since_it_was_chosen() {
    let mut r = three_in_sync();
    let shard = shard_id(1);
    let expected = r.shards[&shard].expected();
    apply_ok(&mut r, Change::BeginElection { shard, expected, candidate: None });
    let expected = r.shards[&shard].expected();
    let promote = Change::Promote { shard, expected, master: node_id(2) };
    let NodeRecord { address, zone, .. } = record(2, "a");
    let incarnation = Incarnation(2);
    apply_ok(
        &mut r,
        Change::UpdateNode {
            node: node_id(2),
            address,
            zone,
            incarnation,
            no_failover: false,
            follows: Vec::new(),
        },
    );
    assert!(refusal(&mut r, promote).contains("changed"));
}

#[test]
fn the_format_level_only_rises() {
    let mut r = lone(1, "a");
    let (first, later) = (r.format_level, FormatLevel::PLAYED);
    let outcomes = [first, later, first].map(|level| r.apply(&Change::RaiseFormatLevel { level }));
    assert_eq!((outcomes, r.format_level), ([Outcome::Unchanged, Outcome::Done, Outcome::Unchanged], later));
}

#[test]
fn a_replica_moves_between_masters_but_not_during_an_election() {
    let mut r = cluster(3, 1);
    apply_ok(&mut r, Change::Replicate { node: node_id(4), master: node_id(2), node_is_empty: false });
    assert!(r.shards[&shard_id(1)].replicas.is_empty());
    assert!(r.shards[&shard_id(2)].has_member(node_id(4)));
    let expected = r.shards[&shard_id(3)].expected();
    apply_ok(&mut r, Change::BeginElection { shard: shard_id(3), expected, candidate: None });
    let join = Change::Replicate { node: node_id(4), master: node_id(3), node_is_empty: false };
    assert!(refusal(&mut r, join).contains("election"));
    let leave = Change::Replicate { node: node_id(6), master: node_id(1), node_is_empty: false };
    assert!(refusal(&mut r, leave).contains("election"));
}

#[test]
fn updates_by_an_older_start_of_a_node_are_refused() {
    let mut r = cluster(3, 1);
    let update = |incarnation, port| Change::UpdateNode {
        node: node_id(2),
        address: NodeAddress { port, ..record(2, "a").address },
        zone: record(2, "b").zone,
        incarnation: Incarnation(incarnation),
        no_failover: false,
        follows: Vec::new(),
    };
    apply_ok(&mut r, update(3, 9000));
    assert_eq!(r.apply(&update(3, 9000)), Outcome::Unchanged);
    assert!(refusal(&mut r, update(2, 9001)).contains("incarnation 3"));
    assert_eq!(r.nodes[&node_id(2)].address.port, 9000);
}

#[test]
fn voters_are_an_odd_number_of_members_changed_by_compare_and_set() {
    let mut r = cluster(3, 1);
    let from = r.voters.clone();
    let to = BTreeSet::from([1, 2, 3].map(node_id));
    let even = BTreeSet::from([1, 2].map(node_id));
    refusal(&mut r, Change::SetVoters { from: from.clone(), to: even });
    refusal(&mut r, Change::SetVoters { from: from.clone(), to: BTreeSet::from([node_id(77)]) });
    apply_ok(&mut r, Change::SetVoters { from: from.clone(), to: to.clone() });
    refusal(&mut r, Change::SetVoters { from, to });
}

#[test]
fn bump_epoch_gives_the_highest_epoch_once() {
    let mut r = cluster(3, 0);
    let highest = r.current_epoch;
    assert_eq!(r.apply(&Change::BumpEpoch { node: node_id(1) }), Outcome::Epoch(highest.next()));
    assert_eq!(r.apply(&Change::BumpEpoch { node: node_id(1) }), Outcome::Unchanged);
}

/// Applies random changes, including nonsensical ones, and passes each registry to `show`. Returns the last
/// one, and how many changes were not refused.
pub(crate) fn random_changes(seed: u64, count: u32, mut show: impl FnMut(u32, &Registry)) -> (Registry, u32) {
    let mut state = seed;
    let mut rng = |n: u64| {
        state = state.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        (state >> 33) % n
    };
    let mut registry = lone(1, "a");
    let mut took_effect = 0;
    for step in 0..count {
        let node = node_id(rng(8) as u8 + 1);
        let other = node_id(rng(8) as u8 + 1);
        let n = rng(8) as u8 + 1;
        let shard = shard_id(n);
        let first = rng(16) as u16 * 1024;
        let range = [slots(first, first + rng(1024) as u16)];
        let seen = registry.shards.get(&shard).map(|r| r.expected());
        let (epoch, generation) = (Epoch(rng(20)), rng(9));
        let expected = seen.unwrap_or(Expected { epoch, master: other, pending: None, generation });
        let change = match rng(20) {
            0 | 1 => Change::AddNode { node: record(n, "a"), epoch: Epoch(rng(30)), claims: range.into() },
            2 => Change::ForgetNode { node, by: other },
            3 => Change::ResetNode { node },
            4 => Change::AssignSlots { node, slots: range.into() },
            5 => Change::UnassignSlots { slots: range.into() },
            6 => Change::FlushSlots { node },
            7 | 8 => Change::Replicate { node, master: other, node_is_empty: true },
            9 => Change::BeginElection { shard, expected, candidate: (rng(2) == 0).then_some(node) },
            10 => Change::BeginHandover { shard, expected, to: node },
            11 => Change::AbortHandover { shard, expected },
            12 | 13 => Change::Promote { shard, expected, master: node },
            14 => Change::BumpEpoch { node },
            15 => Change::SetVoters { from: registry.voters.clone(), to: BTreeSet::from([node]) },
            16 => {
                let to = (rng(4) > 0).then(|| BTreeSet::from([node, other]));
                Change::SetLearners { from: registry.learners.clone(), to }
            }
            17 => {
                let own = registry.shard_of(node).map(|(own, shard_config)| (own, shard_config.expected()));
                let (shard, expected) = own.unwrap_or((shard, expected));
                Change::LeaveCluster { node, shard, expected }
            }
            18 => {
                let zone = crate::AvailabilityZone::named(["", "a", "b"][rng(3) as usize]);
                let placement = zone.map(|zone| crate::Placement { zone, is_preferred: false });
                Change::ReportPlacement { node, placement }
            }
            _ => {
                let durations = Durations { node_timeout_ms: 1000 + rng(2), lease_ms: 700 + rng(2) };
                Change::ReportDurations { node, durations }
            }
        };
        let mut twin = registry.clone();
        let outcome = registry.apply(&change);
        assert_eq!(outcome, twin.apply(&change));
        assert_eq!(registry, twin);
        took_effect += u32::from(!matches!(outcome, Outcome::Refused(_)));
        show(step, &registry);
    }
    (registry, took_effect)
}

/// The invariants hold after any changes, and two registries with the same changes stay equal.
#[test]
fn no_sequence_of_changes_breaks_the_invariants() {
    for seed in 0..30 {
        let (registry, took_effect) = random_changes(seed, 300, |_, registry| registry.check_invariants());
        assert!(took_effect > 50, "most changes had no effect: {took_effect}");
        let rebuilt = SlotTable::from_ranges(registry.slots.ranges().iter().copied());
        assert_eq!(registry.slots, rebuilt);
    }
}

#[test]
fn learners_are_members_of_the_cluster() {
    let mut r = cluster(3, 1);
    let some = |nodes: &[u8]| Some(nodes.iter().copied().map(node_id).collect::<BTreeSet<_>>());
    let to = some(&[4, 5]);
    assert!((1..=6).all(|n| r.is_in_group(node_id(n))));
    refusal(&mut r, Change::SetLearners { from: None, to: some(&[4, 7]) });
    apply_ok(&mut r, Change::SetLearners { from: None, to: to.clone() });
    refusal(&mut r, Change::SetLearners { from: None, to });
    let voters = BTreeSet::from([1, 2, 3].map(node_id));
    let from = r.voters.clone();
    apply_ok(&mut r, Change::SetVoters { from, to: voters });
    assert_eq!((1..=6).filter(|n| r.is_in_group(node_id(*n))).collect::<Vec<u8>>(), [1, 2, 3, 4, 5]);
    apply_ok(&mut r, Change::ForgetNode { node: node_id(5), by: node_id(1) });
    assert_eq!(r.learners, some(&[4]), "a node that has left is no learner");
}

#[test]
fn a_new_start_of_a_master_with_replicas_begins_an_epoch_and_ends_a_handover() {
    let start = |n: u8, incarnation: u64| Change::UpdateNode {
        node: node_id(n),
        address: record(n, "a").address,
        zone: record(n, "a").zone,
        incarnation: Incarnation(incarnation),
        no_failover: false,
        follows: Vec::new(),
    };
    let mut registry = cluster(3, 1);
    let before = registry.current_epoch;
    let (shard, others) = (shard_id(1), registry.shards[&shard_id(2)].clone());
    apply_ok(&mut registry, start(1, 2));
    assert_eq!((registry.shards[&shard].epoch, registry.current_epoch), (before.next(), before.next()));
    assert_eq!(registry.apply(&start(1, 2)), Outcome::Unchanged);
    assert_eq!(registry.shards[&shard_id(2)], others);
    // A new start of a replica does not change its shard's epoch.
    apply_ok(&mut registry, start(4, 2));
    assert_eq!(registry.current_epoch, before.next());
    // A handover is cancelled: the old process held the writes, and it has ended.
    let expected = registry.shards[&shard].expected();
    apply_ok(&mut registry, Change::BeginHandover { shard, expected, to: node_id(4) });
    apply_ok(&mut registry, start(1, 3));
    assert_eq!(registry.shards[&shard].pending, None);
    // An election goes on: its winner gets a new epoch anyway.
    let expected = registry.shards[&shard].expected();
    apply_ok(&mut registry, Change::BeginElection { shard, expected, candidate: None });
    let (pending, current) = (registry.shards[&shard].pending, registry.current_epoch);
    apply_ok(&mut registry, start(1, 4));
    assert_eq!((registry.shards[&shard].pending, registry.current_epoch), (pending, current));
}

#[test]
fn a_forgotten_node_may_reset_itself() {
    let mut registry = cluster(3, 1);
    apply_ok(&mut registry, Change::ForgetNode { node: node_id(4), by: node_id(1) });
    assert_eq!(registry.apply(&Change::ResetNode { node: node_id(4) }), Outcome::Unchanged);
    assert!(refusal(&mut registry, Change::ResetNode { node: node_id(99) }).contains("Unknown node"));
    let before = cluster(3, 1);
    assert_eq!(registry.apply(&leave(&before, node_id(4))), Outcome::Unchanged);
}

#[test]
fn an_election_remembers_the_starts_that_can_have_acknowledged_writes() {
    let (mut r, shard, master) = (cluster(3, 1), shard_id(1), node_id(1));
    let start =
        |r: &mut Registry, number| r.nodes.get_mut(&master).unwrap().incarnation = Incarnation(number);
    let last = |r: &Registry| r.shards[&shard].last_acknowledging_start(master);
    for first in [10, 20] {
        start(&mut r, first);
        assert_eq!(last(&r), None, "any start may acknowledge now");
        for later in [first + 1, first + 2] {
            let expected = r.shards[&shard].expected();
            apply_ok(&mut r, Change::BeginElection { shard, expected, candidate: None });
            start(&mut r, later);
            assert_eq!(last(&r), Some(Incarnation(first)));
        }
        assert_eq!(r.shards[&shard].last_acknowledging_start(node_id(4)), None, "it is not in sync");
        let expected = r.shards[&shard].expected();
        apply_ok(&mut r, Change::Promote { shard, expected, master });
    }
}

#[test]
fn a_slot_counts_as_moved_until_an_operator_gives_it_away_without_its_keys() {
    let (mut r, from, to) = (cluster(3, 1), shard_id(1), shard_id(2));
    let (source, target) = (r.shards[&from].expected(), r.shards[&to].expected());
    apply_ok(&mut r, Change::MoveSlots { slots: [slots(1, 2)].into(), from, source, to, target });
    apply_ok(&mut r, Change::UnassignSlots { slots: [slots(2, 3)].into() });
    apply_ok(&mut r, Change::AssignSlots { node: node_id(3), slots: [slots(2, 3)].into() });
    let all: Vec<_> = slots(0, 3).slots().collect();
    assert_eq!((r.moved_in(from), r.moved_in(to)), (Vec::new(), [all[1]].into()));
    let moved_out = |shard| all.iter().map(|slot| r.has_moved_out(shard, *slot)).collect::<Vec<_>>();
    assert_eq!([moved_out(from), moved_out(to)], [[false, true, false, false], [false; 4]]);
}

#[test]
fn a_node_that_joins_does_not_keep_the_epoch_that_a_handover_has_reserved() {
    let mut registry = lone(1, "a");
    let add = |n, epoch| Change::AddNode { node: record(n, "a"), epoch, claims: Vec::new() };
    apply_ok(&mut registry, add(2, Epoch::ZERO));
    apply_ok(&mut registry, Change::Replicate { node: node_id(2), master: node_id(1), node_is_empty: true });
    let (shard, expected) = (shard_id(1), registry.shards[&shard_id(1)].expected());
    apply_ok(&mut registry, Change::BeginHandover { shard, expected, to: node_id(2) });
    let reserved = registry.current_epoch;
    apply_ok(&mut registry, add(3, reserved));
    assert!(registry.shards[&shard_id(3)].epoch > reserved);
}

#[test]
fn only_a_voter_needs_connections_to_the_masters_of_other_shards() {
    let registry = cluster(12, 1);
    let voter = *registry.voters.first().unwrap();
    let mut masters = (1..=12).map(node_id).filter(|master| !registry.voters.contains(master));
    let [master, other] = [masters.next().unwrap(), masters.next().unwrap()];
    assert!(registry.essential_peers(voter).is_superset(&[master, other].into()));
    assert!(!registry.essential_peers(master).contains(&other));
}
