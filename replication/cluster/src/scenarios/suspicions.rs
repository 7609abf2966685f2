//! When a node is suspected, when it counts as failed, and how that ends.

use super::*;

#[test]
fn a_suspicion_ends_when_the_node_answers() {
    let mut w = three_and_three(3);
    w.partition(&[2], &[6], true);
    w.run(TIMEOUT_MS + 1500);
    assert_eq!(w.view(6).node(node_id(2)).unwrap().liveness.health, Health::Suspected);
    assert_eq!(w.view(3).node(node_id(2)).unwrap().liveness.health, Health::Fine);
    w.partition(&[2], &[6], false);
    w.run(1500);
    assert_eq!(w.view(6).node(node_id(2)).unwrap().liveness.health, Health::Fine);
    assert!(w.first(|e| matches!(e, Event::Failed { .. })).is_none());
}

#[test]
fn one_voter_cannot_fail_a_node() {
    let mut w = three_and_three(3);
    w.partition(&[2], &[1, 6], true);
    w.run(10 * TIMEOUT_MS);
    assert!(w.first(|e| matches!(e, Event::Failed { .. })).is_none());
    assert_eq!(w.master_of(2, 1), 2);
    let reports = w.view(3).node(node_id(2)).unwrap().liveness.failure_reports;
    assert_eq!(reports, 1, "one voter reports it, and node 6 is not a voter");
}

#[test]
fn a_node_that_was_frozen_suspects_no_other_node() {
    let mut w = three_and_three(3);
    for n in 1..=5 {
        w.freeze(n, true);
    }
    w.run(3 * TIMEOUT_MS);
    for n in 1..=5 {
        w.freeze(n, false);
    }
    w.events.clear();
    w.run(3 * TIMEOUT_MS);
    let blamed: Vec<_> = w
        .events
        .iter()
        .filter(|(_, at, e)| *at != node_id(6) && matches!(e, Event::Suspected(_) | Event::Failed { .. }))
        .collect();
    assert!(blamed.is_empty(), "{blamed:?}");
    assert!(w.all_ok());
}

#[test]
fn a_lost_fail_message_is_made_up_for_by_reports() {
    let mut w = three_and_three(3);
    w.lost_kind = Some(MessageKind::Fail);
    w.kill(1);
    w.run(3 * TIMEOUT_MS);
    assert!(
        [2, 3, 4, 5, 6]
            .iter()
            .all(|n| w.view(*n).node(node_id(1)).unwrap().liveness.health == Health::Failed)
    );
}
