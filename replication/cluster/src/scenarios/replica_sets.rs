//! A replica set keeps one name and one shard, and its witness gets no data.

use std::vec;

use holdfast_ids::{ClusterId, Incarnation};

use super::*;
use crate::gossip::random::Random;
use crate::testing::apply_ok;

/// Node `n` with this `replica-set`; with an empty name, a node of a sharded cluster.
fn member(n: u8, name: &str, is_witness: bool) -> NodeRecord {
    let mut node = record(n, &n.to_string());
    node.address.replica_set =
        (!name.is_empty()).then(|| SetMember { name: name.into(), is_witness, ..SetMember::default() });
    node
}

fn founded_by(node: NodeRecord) -> Registry {
    let mut registry = Registry::default();
    apply_ok(&mut registry, Change::Found { cluster: ClusterId([1; 20]), node });
    registry
}

fn add(node: NodeRecord) -> Change {
    Change::AddNode { node, epoch: Epoch::ZERO, claims: Vec::new() }
}

fn assign(n: u8, first: u16, last: u16) -> Change {
    Change::AssignSlots { node: node_id(n), slots: vec![slots(first, last)] }
}

fn replicate(n: u8, master: u8) -> Change {
    Change::Replicate { node: node_id(n), master: node_id(master), node_is_empty: true }
}

fn update(node: NodeRecord) -> Change {
    let NodeRecord { id, address, zone, incarnation, no_failover, .. } = node;
    Change::UpdateNode { node: id, address, zone, incarnation, no_failover, follows: Vec::new() }
}

/// Master 1, replica 2 and witness 3.
fn with_witness() -> Registry {
    let mut registry = founded_by(member(1, "main", false));
    for change in
        [add(member(2, "main", false)), add(member(3, "main", true)), replicate(2, 1), assign(1, 0, 16383)]
    {
        apply_ok(&mut registry, change);
    }
    registry
}

fn other_set(of_node: Option<&str>, of_members: Option<&str>) -> Refusal {
    Refusal::OtherReplicaSet { of_node: of_node.map(Into::into), of_members: of_members.map(Into::into) }
}

#[test]
fn a_replica_set_refuses_other_names_every_change_of_slots_and_data_for_its_witness() {
    let mut registry = with_witness();
    apply_ok(&mut registry, add(member(4, "main", false)));
    let [source, target] = [1, 4].map(|n| registry.shards[&shard_id(n)].expected());
    let (from, to) = (shard_id(1), shard_id(4));
    for (change, refusal) in [
        (add(member(5, "other", false)), other_set(Some("other"), Some("main"))),
        (add(member(5, "", false)), other_set(None, Some("main"))),
        (update(member(2, "other", false)), other_set(Some("other"), Some("main"))),
        (Change::UnassignSlots { slots: vec![slots(0, 0)] }, Refusal::ReplicaSetKeepsSlots),
        (Change::FlushSlots { node: node_id(1) }, Refusal::ReplicaSetKeepsSlots),
        (
            Change::MoveSlots { slots: vec![slots(0, 0)], from, source, to, target },
            Refusal::ReplicaSetKeepsSlots,
        ),
        (replicate(3, 1), Refusal::WitnessHoldsNoData),
        (replicate(2, 3), Refusal::WitnessHoldsNoData),
        (assign(3, 0, 16383), Refusal::WitnessHoldsNoData),
        (replicate(2, 4), Refusal::ReplicateOtherMember),
        (update(member(1, "main", true)), Refusal::WitnessWithData),
        (update(member(2, "main", true)), Refusal::WitnessWithData),
    ] {
        assert_eq!(registry.apply(&change), Outcome::Refused(refusal), "{change:?}");
    }
    // A member without data may become a witness, and a witness a replica.
    for change in [update(member(4, "main", true)), update(member(3, "main", false)), replicate(3, 1)] {
        assert_eq!(registry.apply(&change), Outcome::Done, "{change:?}");
    }
    assert_eq!(
        cluster(3, 1).apply(&add(member(9, "main", false))),
        Outcome::Refused(other_set(Some("main"), None))
    );
}

#[test]
fn only_a_node_that_is_alone_changes_its_replica_set_and_only_if_no_keys_get_out_of_reach() {
    for (before, last_slot, now, is_allowed) in [
        ("", None, "main", true),
        ("main", None, "", true),
        ("main", Some(16383), "other", true),
        ("", Some(16383), "main", true),
        ("", Some(8191), "main", false),
        ("main", Some(16383), "", false),
    ] {
        let mut registry = founded_by(member(1, before, false));
        if let Some(last) = last_slot {
            apply_ok(&mut registry, assign(1, 0, last));
        }
        let outcome = registry.apply(&update(member(1, now, false)));
        assert_eq!(outcome == Outcome::Done, is_allowed, "{before:?} to {now:?}, slots to {last_slot:?}");
    }
}

/// Checks the invariants listed at the top of `registry/replica_set.rs` after random changes of every
/// relevant kind.
#[test]
fn no_order_of_changes_divides_a_replica_set_or_gives_its_witness_data() {
    let mut with_witness_and_slots = 0;
    for seed in 0..200 {
        let mut rng = Random::new(seed);
        let mut registry = founded_by(member(1, "main", false));
        for _ in 0..40 {
            let (a, b) = (rng.below(4) as u8 + 1, rng.below(4) as u8 + 1);
            let node = member(a, ["main", "main", "main", "other", ""][rng.below(5)], rng.below(3) == 0);
            let (first, last) = [(0, 16383), (0, 99), (100, 16383)][rng.below(3)];
            let change = match rng.below(9) {
                0 | 1 => add(node),
                2 => Change::AddNode { node, epoch: Epoch::ZERO, claims: vec![slots(first, last)] },
                3 if registry.nodes.len() > 1 => update(node),
                4 => assign(a, first, last),
                5 => Change::UnassignSlots { slots: vec![slots(first, last)] },
                6 if registry.nodes.len() > 1 => Change::ResetNode { node: node_id(a) },
                _ => replicate(a, b),
            };
            registry.apply(&change);
            let owners = registry.shards.keys().filter(|shard| registry.slots.owns_any(**shard)).count();
            assert!(matches!((owners, registry.slots.assigned()), (0, 0) | (1, 16384)), "{seed}: {change:?}");
            for node in registry.nodes.values() {
                assert_eq!(node.address.set_name(), Some("main"), "{seed}: {change:?}");
                let has_data =
                    registry.slots.owns_any(node.shard) || registry.shards[&node.shard].members().count() > 1;
                assert!(!(node.address.is_witness() && has_data), "{seed}: {change:?}");
                with_witness_and_slots += usize::from(node.address.is_witness() && owners == 1);
            }
        }
    }
    assert!(with_witness_and_slots > 100, "{with_witness_and_slots}");
}

#[test]
fn a_meeting_of_nodes_with_different_replica_sets_fails_at_once_and_names_both() {
    for (asks, is_asked) in [("main", "other"), ("", "main"), ("main", "")] {
        let mut w = World::lone(2, 1, |_| "a");
        for (n, name) in [(1, asks), (2, is_asked)] {
            let NodeRecord { address, zone, .. } = member(n, name, false);
            let own = OwnRecord { address, zone, incarnation: Incarnation(1), ..w.core(n).myself().clone() };
            w.command(n, Input::OwnRecord(own));
        }
        w.run(500);
        w.command(1, asked(AdminRequest::Meet(target(2))));
        w.run(200);
        let named = |name: &'static str| Some(name).filter(|name| !name.is_empty());
        let refusal = Some(other_set(named(asks), named(is_asked)));
        assert!(
            w.first(|event| *event == Event::MeetFailed { target: target(2), refusal: refusal.clone() })
                .is_some()
        );
        assert_eq!(w.registry(2).nodes.len(), 1);
    }
}

#[test]
fn with_the_vote_of_a_witness_the_replica_takes_over_and_nothing_is_balanced_towards_the_witness() {
    for seed in 0..5 {
        let mut w = World::with(with_witness(), seed);
        for n in 1..=3 {
            let own = w.nodes[&node_id(n)].settings;
            let settings = Settings {
                migration_barrier: Some(0),
                rebalance_masters: true,
                rebalance_slots_after_ms: Some(100),
                ..own
            };
            w.command(n, Input::Settings(settings));
        }
        w.run(30_000);
        assert_eq!(w.registry(1).voters.len(), 3);
        assert!(!w.has_action(|action| matches!(action, Action::MoveSlots { .. })));
        let moves = |e: &Event| matches!(e, Event::MigrateReplica { .. } | Event::RebalanceHandover { .. });
        assert_eq!(w.first(moves), None);
        w.kill(1);
        assert!(w.run_until(3 * TIMEOUT_MS, |w| w.serving(slot_of_master_1()) == [2]).is_some(), "{seed}");
    }
}

/// The server confirms no job by time while the view shows an overdue member, and allows 750 ms for this.
#[test]
fn the_view_soon_shows_any_member_that_has_fallen_silent() {
    for (silent, observer) in [(1, 2), (2, 1), (3, 1)] {
        for after_ms in (1000..2000).step_by(100) {
            let mut w = World::with_timeout(with_witness(), 1, |_| THREE_MACHINES_TIMEOUT_MS);
            w.run(after_ms);
            w.freeze(silent, true);
            let is_shown = |w: &World| {
                let view = w.view(observer);
                view.node(node_id(silent)).unwrap().liveness.is_overdue(view.taken_ms)
            };
            assert!(w.run_until(750, is_shown).is_some(), "node {silent}, after {after_ms} ms");
        }
    }
}
