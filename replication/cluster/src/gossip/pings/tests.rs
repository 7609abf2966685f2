//! Which nodes are pinged when, and what a message reports on others.

use std::vec::Vec;

use super::*;
use crate::gossip::message::Header;
use crate::registry::Registry;
use crate::testing::{cluster, node_id};

const TIMEOUT_MS: u64 = 10_000;

fn detector(registry: &Registry, me: u8, now_ms: u64) -> Detector<'_> {
    Detector { me: node_id(me), registry, now_ms, timeout_ms: TIMEOUT_MS }
}

/// The table of node `me` after all other nodes answered at `at_ms`.
fn answered(registry: &Registry, me: u8, at_ms: u64) -> NodeTable {
    let mut table = NodeTable::default();
    table.follow(registry, node_id(me), 0);
    for id in table.ids().to_vec() {
        table.on_ping_sent(id, at_ms);
        table.record_message(&Header { sender: id, ..Header::default() }, at_ms);
        detector(registry, me, at_ms).on_pong(&mut table, id);
    }
    table
}

#[test]
fn a_node_never_heard_is_pinged_at_once() {
    let registry = cluster(3, 1);
    let mut table = NodeTable::default();
    table.follow(&registry, node_id(1), 0);
    let due = Gossip::default().due_pings(&detector(&registry, 1, 5000), &table, &mut Random::new(1));
    assert_eq!(due.len(), 5);
}

#[test]
fn every_second_one_of_the_stalest_is_pinged() {
    let registry = cluster(3, 1);
    let mut table = answered(&registry, 6, 5000);
    table.get_mut(node_id(3)).unwrap().pong_ms = Some(4000);
    let mut stalest = 0;
    for seed in 0..100 {
        let (mut gossip, mut rng) = (Gossip::default(), Random::new(seed));
        let due = |now_ms| gossip.due_pings(&detector(&registry, 6, now_ms), &table, &mut rng).into_iter();
        let pinged: Vec<NodeId> = (5000..7000).step_by(100).flat_map(due).collect();
        assert_eq!(pinged.len(), 2, "one a second");
        stalest += pinged.iter().filter(|id| **id == node_id(3)).count();
    }
    assert!(stalest > 100, "node 3, the stalest, is drawn two times in three: {stalest}");
}

#[test]
fn nodes_are_pinged_after_half_the_timeout_and_reports_postpone_that() {
    let registry = cluster(3, 2); // Voters 1 to 5.
    let mut table = answered(&registry, 9, 5000);
    let due = |table: &NodeTable, now_ms| {
        let mut gossip = Gossip { random_ping_ms: now_ms };
        gossip.due_pings(&detector(&registry, 9, now_ms), table, &mut Random::new(1))
    };
    assert!(due(&table, 7400).is_empty());
    assert_eq!(due(&table, 7500).len(), 5, "voters after a quarter of it: their answers are needed");
    assert_eq!(due(&table, 10_000).len(), 8, "all at half the timeout");
    let report = NodeReport { node: node_id(7), idle_ms: 1000, suspected: false };
    on_reports(&detector(&registry, 9, 9000), &mut table, node_id(1), &[report]);
    assert!(!due(&table, 10_000).contains(&node_id(7)), "it was alive at 8000");
    assert!(due(&table, 13_000).contains(&node_id(7)));
}

#[test]
fn a_report_does_not_count_as_an_answer_to_a_ping() {
    let registry = cluster(3, 2);
    let mut table = answered(&registry, 9, 5000);
    table.on_ping_sent(node_id(7), 6000);
    let report = NodeReport { node: node_id(7), idle_ms: 0, suspected: false };
    for now_ms in (6000..17_000).step_by(100) {
        on_reports(&detector(&registry, 9, now_ms), &mut table, node_id(1), &[report]);
    }
    assert_eq!(detector(&registry, 9, 17_000).mark_suspected(&mut table), [node_id(7)]);
}

#[test]
fn voters_ping_less_often_in_a_large_cluster() {
    for (masters, interval_ms) in [(3, 250), (100, 396)] {
        let registry = cluster(masters, 0);
        let table = answered(&registry, 1, 5000);
        let due = |now_ms| {
            let mut gossip = Gossip { random_ping_ms: now_ms };
            gossip.due_pings(&detector(&registry, 1, now_ms), &table, &mut Random::new(1)).len()
        };
        assert_eq!((due(4999 + interval_ms), due(5000 + interval_ms)), (0, usize::from(masters) - 1));
    }
}

#[test]
fn an_unanswered_ping_is_repeated_and_its_connection_replaced() {
    let registry = cluster(3, 1);
    let mut table = answered(&registry, 6, 5000);
    table.on_ping_sent(node_id(2), 5500);
    table.get_mut(node_id(2)).unwrap().connected = true;
    let mut gossip = Gossip { random_ping_ms: 5500 };
    assert!(gossip.due_pings(&detector(&registry, 6, 6499), &table, &mut Random::new(1)).is_empty());
    gossip.random_ping_ms = 6500;
    let due = gossip.due_pings(&detector(&registry, 6, 6500), &table, &mut Random::new(1));
    assert_eq!(due.into_iter().collect::<Vec<_>>(), [node_id(2)]);
    assert_eq!(due_reconnects(&detector(&registry, 6, 10_500), &mut table), []);
    assert_eq!(due_reconnects(&detector(&registry, 6, 10_501), &mut table), [node_id(2)]);
    assert_eq!(due_reconnects(&detector(&registry, 6, 10_601), &mut table), [], "not again at once");
    assert_eq!(due_reconnects(&detector(&registry, 6, 15_502), &mut table), [node_id(2)]);
}

#[test]
fn with_many_overdue_answers_only_essential_connections_are_replaced_soon() {
    let registry = cluster(20, 1);
    let replaced = |me, now_ms| {
        let mut table = answered(&registry, me, 5000);
        for id in table.ids().to_vec() {
            table.on_ping_sent(id, 5500);
            table.get_mut(id).unwrap().connected = true;
        }
        due_reconnects(&detector(&registry, me, now_ms), &mut table)
    };
    let essential = Vec::from_iter(registry.voters.iter().copied().chain([node_id(20)]));
    assert_eq!(replaced(40, 10_501), essential);
    assert_eq!(replaced(40, 25_500), essential);
    assert_eq!(replaced(40, 25_501).len(), 39);
    assert_eq!(replaced(1, 10_501).len(), 39, "all nodes need a voter's answers");
}

#[test]
fn pings_are_repeated_sooner_to_voters_that_never_answered() {
    let registry = cluster(3, 1);
    let mut table = NodeTable::default();
    table.follow(&registry, node_id(6), 0);
    for id in table.ids().to_vec() {
        table.on_ping_sent(id, 5000);
    }
    let mut gossip = Gossip { random_ping_ms: 5000 };
    assert!(gossip.due_pings(&detector(&registry, 6, 5199), &table, &mut Random::new(1)).is_empty());
    let due = gossip.due_pings(&detector(&registry, 6, 5200), &table, &mut Random::new(1));
    assert_eq!(due, registry.voters, "this node serves nothing before most voters have answered");
}

#[test]
fn a_message_reports_on_every_suspect_and_a_few_others() {
    let registry = cluster(50, 0);
    let mut table = answered(&registry, 1, 5000);
    for n in 10..20 {
        table.get_mut(node_id(n)).unwrap().suspected_ms = Some(5000);
    }
    table.get_mut(node_id(20)).unwrap().failed_ms = Some(5000);
    table.update_unhealthy();
    let reports = reports_for(
        &detector(&registry, 1, 5500),
        &table,
        Some(node_id(30)),
        ReportScope::SomeMembers,
        &mut Random::new(1),
    );
    let suspects: Vec<NodeId> = reports.iter().filter(|r| r.suspected).map(|r| r.node).collect();
    assert_eq!(suspects, (10..=20).map(node_id).collect::<Vec<_>>());
    assert!((3..=5).contains(&(reports.len() - suspects.len())));
    assert!(reports.iter().all(|r| r.idle_ms == 500 && r.node != node_id(30)));
}

#[test]
fn non_voters_report_suspects_only_by_chance() {
    let registry = cluster(50, 0); // Voters 1 to 5.
    let mut table = answered(&registry, 30, 5000);
    for n in 6..26 {
        table.get_mut(node_id(n)).unwrap().suspected_ms = Some(5000);
    }
    table.update_unhealthy();
    let reports = reports_for(
        &detector(&registry, 30, 5500),
        &table,
        Some(node_id(2)),
        ReportScope::SomeMembers,
        &mut Random::new(1),
    );
    assert!(reports.len() <= 5, "{reports:?}");
}

#[test]
fn pings_to_silent_nodes_carry_few_reports() {
    let registry = cluster(50, 0);
    let mut table = answered(&registry, 1, 5000);
    for n in 10..30 {
        table.get_mut(node_id(n)).unwrap().suspected_ms = Some(5000);
    }
    table.update_unhealthy();
    assert!(
        reports_for(
            &detector(&registry, 1, 5500),
            &table,
            Some(node_id(10)),
            ReportScope::SomeMembers,
            &mut Random::new(1)
        )
        .len()
            <= 3
    );
    assert!(
        reports_for(
            &detector(&registry, 1, 5500),
            &table,
            Some(node_id(2)),
            ReportScope::SomeMembers,
            &mut Random::new(1)
        )
        .len()
            >= 20
    );
}

#[test]
fn a_node_that_most_voters_do_not_answer_reports_no_suspicion() {
    let registry = cluster(3, 1);
    let mut table = answered(&registry, 1, 5000);
    table.get_mut(node_id(2)).unwrap().suspected_ms = Some(5000);
    table.update_unhealthy();
    let accused = |now_ms| {
        let detector = detector(&registry, 1, now_ms);
        let (to, scope) = (Some(node_id(6)), ReportScope::SomeMembers);
        let reports = reports_for(&detector, &table, to, scope, &mut Random::new(1));
        reports.iter().filter(|report| report.suspected).count()
    };
    assert_eq!((accused(10_000), accused(10_001)), (1, 0), "half the node timeout after the last answer");
}

#[test]
fn a_voter_pings_a_node_of_which_only_others_have_heard() {
    let registry = cluster(3, 1);
    let mut table = answered(&registry, 1, 5000);
    table.get_mut(node_id(6)).unwrap().sign_of_life_ms = 7500;
    let due = |now_ms| {
        let mut gossip = Gossip { random_ping_ms: now_ms };
        gossip.due_pings(&detector(&registry, 1, now_ms), &table, &mut Random::new(1)).contains(&node_id(6))
    };
    assert_eq!((due(7499), due(7500)), (false, true), "its own evidence counts");
}

#[test]
fn too_many_suspects_are_reported_in_turn_those_not_yet_failed_first() {
    let registry = cluster(250, 0);
    let mut table = answered(&registry, 1, 5000);
    for n in 10..=240 {
        let peer = table.get_mut(node_id(n)).unwrap();
        peer.suspected_ms = Some(5000);
        peer.failed_ms = (n < 60).then_some(5000);
    }
    table.update_unhealthy();
    let mut rng = Random::new(1);
    let mut known = BTreeSet::new();
    for _ in 0..20 {
        let chosen = suspects(&table, &mut rng);
        assert_eq!(chosen.len(), SUSPECTS_MAX);
        known.extend(chosen.iter().map(|index| table.ids()[*index]));
    }
    assert_eq!(known, (60..=240).map(node_id).collect());
}

#[test]
fn many_silent_nodes_are_pinged_less_often_but_not_voters() {
    let registry = cluster(250, 0);
    let mut table = answered(&registry, 250, 5000);
    for n in 2..=201 {
        table.on_ping_sent(node_id(n), 5500);
        table.get_mut(node_id(n)).unwrap().suspected_ms = Some(5500);
    }
    table.update_unhealthy();
    let due = |now_ms| {
        let mut gossip = Gossip { random_ping_ms: now_ms };
        gossip.due_pings(&detector(&registry, 250, now_ms), &table, &mut Random::new(1)).len()
    };
    assert_eq!((due(6499), due(6500), due(7499), due(7500)), (0, 4, 4, 200 + 1));
}
