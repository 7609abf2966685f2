//! A machine keeps its old connections, but cannot open or accept new ones.

use holdfast_ids::FormatLevel;

use super::sick_machines::{delay_replicas, on_three_machines};
use super::*;
use crate::interface::events::Culprit;

fn block_new_connections(w: &mut World, nodes: &[u8], are_blocked: bool) {
    nodes.iter().for_each(|n| w.nodes.get_mut(&node_id(*n)).unwrap().has_no_new_connections = are_blocked);
}

fn takes_blame(w: &World, n: u8) -> bool {
    w.events.iter().any(|(_, node, event)| *node == node_id(n) && matches!(event, Event::NewConnectionsFail))
}

#[test]
fn a_leader_without_new_connections_gives_up_the_lead_and_says_why() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    assert_eq!(w.leader(2), 1);
    block_new_connections(&mut w, &[1], true);
    w.run(10_000 + 2 * TIMEOUT_MS);
    assert_ne!(w.leader(2), 1);
    let culprit = |w: &World| w.core(1).slow_writes(w.now_ms).map(|slow| slow.culprit);
    assert_eq!(culprit(&w), Some(Culprit::NewConnections));
    assert!(w.first(|event| matches!(event, Event::FallsSilent)).is_none(), "its writes still commit");
    block_new_connections(&mut w, &[1], false);
    w.run(1000);
    assert_eq!(culprit(&w), None);
}

#[test]
fn a_node_does_not_take_the_blame_for_one_other_machine() {
    // Nodes 2 and 4 are on one machine, and nodes 3 and 5 on another.
    for is_third_machine_dead in [false, true] {
        let mut w = on_three_machines(1, FormatLevel::ECHOES);
        block_new_connections(&mut w, &[2, 4], true);
        w.run(7000);
        [3, 5].into_iter().filter(|_| is_third_machine_dead).for_each(|n| w.kill(n));
        assert_eq!(w.run_until(30_000, |w| takes_blame(w, 1)), None);
    }
}

#[test]
fn all_nodes_keep_their_roles_if_no_machine_has_new_connections() {
    for start_ms in (0..5000).step_by(700) {
        let mut w = on_three_machines(1, FormatLevel::ECHOES);
        w.run(start_ms);
        block_new_connections(&mut w, &[1, 2, 3, 4, 5, 6], true);
        w.run(40_000);
        for n in 1..=6 {
            assert!(!takes_blame(&w, n));
            assert_eq!(
                w.core(n).slow_writes(w.now_ms).map(|slow| slow.culprit),
                Some(Culprit::NewConnections)
            );
        }
        assert_eq!(w.leader(2), 1);
    }
}

#[test]
fn a_master_is_replaced_if_its_restarted_replica_cannot_connect_and_it_can_propose_nothing() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    block_new_connections(&mut w, &[1], true);
    // The nodes of the replica's machine have restarted, so their old connections to the master are gone.
    w.partition(&[1], &[2, 4], true);
    delay_replicas(&mut w, 11_000, 0);
    assert!(w.run_until(15_000 + 6 * TIMEOUT_MS, |w| w.master_of(1, 3) == 4).is_some());
}

#[test]
fn a_master_is_replaced_if_it_can_neither_write_its_log_nor_propose_an_election() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    block_new_connections(&mut w, &[2], true);
    w.nodes.get_mut(&node_id(2)).unwrap().disk_is_full = true;
    assert!(w.run_until(10_000 + 4 * TIMEOUT_MS, |w| w.master_of(2, 3) == 5).is_some());
}

#[test]
fn a_master_that_no_replica_can_replace_keeps_serving_reads() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    w.kill(5);
    block_new_connections(&mut w, &[2], true);
    w.run(2 * TIMEOUT_MS);
    w.nodes.get_mut(&node_id(2)).unwrap().disk_is_full = true;
    w.run(20_000);
    assert!(takes_blame(&w, 2) && w.first(|event| matches!(event, Event::FallsSilent)).is_none());
}

#[test]
fn a_replica_without_new_connections_reports_that_and_waits_for_its_master_instead_of_taking_over() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    block_new_connections(&mut w, &[5], true);
    w.run(8000);
    assert_eq!(w.core(5).slow_writes(w.now_ms).map(|slow| slow.culprit), Some(Culprit::NewConnections));
    w.kill(2);
    w.run(4 * TIMEOUT_MS);
    assert_eq!(w.master_of(2, 3), 2);
    block_new_connections(&mut w, &[5], false);
    assert!(w.run_until(3000, |w| w.master_of(2, 3) == 5).is_some());
}

#[test]
fn a_replica_that_receives_no_large_packets_takes_over_only_when_an_operator_forces_it() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    w.nodes.get_mut(&node_id(5)).unwrap().receives_no_large_packets = true;
    w.run(15_000);
    w.kill(2);
    w.run(4 * TIMEOUT_MS);
    assert_eq!(w.master_of(2, 3), 2);
    w.command(5, asked(AdminRequest::Failover(Failover::Force)));
    assert!(w.run_until(5000, |w| w.master_of(2, 3) == 5).is_some());
}

#[test]
fn a_master_that_receives_no_large_packets_hands_over_although_its_writes_commit() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    w.nodes.get_mut(&node_id(2)).unwrap().receives_no_large_packets = true;
    assert!(w.run_until(15_000, |w| w.master_of(2, 3) == 5).is_some());
}
