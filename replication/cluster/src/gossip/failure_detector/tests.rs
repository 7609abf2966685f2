//! Suspicion, reports, failure and recovery, rule by rule.

use std::vec::Vec;

use holdfast_ids::NodeId;

use super::*;
use crate::gossip::message::{Header, NodeReport};
use crate::gossip::pings::on_reports;
use crate::registry::change::Change;
use crate::testing::{apply_ok, cluster, node_id, shard_id};

const TIMEOUT_MS: u64 = 1000;

/// The detector's arguments for node `me`. Most tests use three masters with one replica each; nodes 1 to 5
/// are voters, node 6 is not.
fn detector(registry: &Registry, me: u8, now_ms: u64) -> Detector<'_> {
    Detector { me: node_id(me), registry, now_ms, timeout_ms: TIMEOUT_MS }
}

fn table(registry: &Registry, me: u8) -> NodeTable {
    let mut table = NodeTable::default();
    table.follow(registry, node_id(me), 0);
    table
}

fn receive_from(table: &mut NodeTable, from: u8, now_ms: u64) {
    table.record_message(&Header { sender: node_id(from), ..Header::default() }, now_ms);
}

/// A table in which node `suspect` was suspected by `me` at 5000, and all others have just answered.
fn suspected(registry: &Registry, me: u8, suspect: u8) -> NodeTable {
    let mut table = table(registry, me);
    for other in table.ids().to_vec().into_iter().filter(|id| *id != node_id(suspect)) {
        table.on_ping_sent(other, 4900);
        detector(registry, me, 4950).on_pong(&mut table, other);
    }
    table.on_ping_sent(node_id(suspect), 3900);
    assert_eq!(detector(registry, me, 5000).mark_suspected(&mut table), [node_id(suspect)]);
    table
}

fn report(registry: &Registry, table: &mut NodeTable, by: &[u8], on: u8, now_ms: u64) {
    for reporter in by {
        let report = NodeReport { node: node_id(on), idle_ms: 5000, suspected: true };
        on_reports(&detector(registry, 6, now_ms), table, node_id(*reporter), &[report]);
    }
}

#[test]
fn a_ping_that_was_not_answered_for_the_whole_timeout_makes_a_suspect_whatever_else_it_says() {
    let registry = cluster(3, 1);
    let mut t = table(&registry, 1);
    let suspects = |t: &mut NodeTable, now_ms| detector(&registry, 1, now_ms).mark_suspected(t);
    assert_eq!(suspects(&mut t, 90_000), [], "no ping was sent");
    t.on_ping_sent(node_id(2), 100_000);
    t.on_ping_sent(node_id(2), 100_900); // Repeated: the first one counts.
    assert_eq!(suspects(&mut t, 101_000), []);
    receive_from(&mut t, 2, 100_990);
    assert_eq!(suspects(&mut t, 101_001), [node_id(2)], "it sends, and may receive nothing");
    assert_eq!(suspects(&mut t, 101_002), [], "it is reported only once");
    assert!(detector(&registry, 1, 101_600).on_pong(&mut t, node_id(2)));
    assert_eq!(t.health(node_id(2)), Health::Fine);
}

#[test]
fn a_majority_of_voters_fails_a_suspect_and_a_minority_does_not() {
    let registry = cluster(3, 1);
    // Node 6 is not a voter, so it needs reports of three of the five voters. Voter 1 needs two others.
    for (me, reporters, fails) in
        [(6, &[1, 3][..], false), (6, &[1, 3, 4], true), (1, &[3], false), (1, &[3, 4], true)]
    {
        let mut t = suspected(&registry, me, 2);
        report(&registry, &mut t, reporters, 2, 5000);
        let failed = detector(&registry, me, 5000).mark_failed(&mut t);
        assert_eq!(failed == [node_id(2)], fails, "{me} {reporters:?}");
    }
}

#[test]
fn a_voter_that_most_voters_do_not_answer_does_not_count_its_own_suspicion() {
    let registry = cluster(3, 1);
    for (answering, fails) in [(&[3][..], false), (&[3, 4], true)] {
        let mut t = table(&registry, 1);
        for n in answering {
            t.on_ping_sent(node_id(*n), 4600);
            detector(&registry, 1, 4700).on_pong(&mut t, node_id(*n));
        }
        t.on_ping_sent(node_id(2), 3900);
        detector(&registry, 1, 5000).mark_suspected(&mut t);
        report(&registry, &mut t, &[3, 4], 2, 5000);
        assert_eq!(detector(&registry, 1, 5000).mark_failed(&mut t) == [node_id(2)], fails, "{answering:?}");
    }
}

#[test]
fn reports_alone_do_not_fail_a_node_that_is_not_suspected_here() {
    let registry = cluster(3, 1);
    let mut t = table(&registry, 6);
    report(&registry, &mut t, &[1, 3, 4, 5], 2, 5000);
    assert_eq!(detector(&registry, 6, 5000).mark_failed(&mut t), []);
}

#[test]
fn reports_by_non_voters_and_by_the_suspect_do_not_count() {
    let registry = cluster(3, 2); // Nine nodes, voters 1 to 5.
    let mut t = suspected(&registry, 6, 2);
    report(&registry, &mut t, &[7, 8, 9, 2, 1, 3], 2, 5000);
    assert_eq!(detector(&registry, 6, 5000).count_reports(t.get(node_id(2)).unwrap()), 2);
    assert_eq!(detector(&registry, 6, 5000).mark_failed(&mut t), []);
}

#[test]
fn reports_expire_after_two_timeouts() {
    let registry = cluster(3, 1);
    let mut t = suspected(&registry, 6, 2);
    report(&registry, &mut t, &[1, 3], 2, 5000);
    report(&registry, &mut t, &[4], 2, 7001);
    assert_eq!(detector(&registry, 6, 7001).mark_failed(&mut t), [], "two of the three are stale");
    assert_eq!(t.get(node_id(2)).unwrap().reports.len(), 1);
    report(&registry, &mut t, &[1, 3], 2, 7001);
    assert_eq!(detector(&registry, 6, 7001).mark_failed(&mut t), [node_id(2)]);
}

#[test]
fn a_healthy_node_shows_only_reports_that_have_not_expired() {
    let registry = cluster(3, 1);
    let mut t = table(&registry, 6);
    report(&registry, &mut t, &[1], 2, 5000);
    let shown = |now_ms| detector(&registry, 6, now_ms).liveness(&t, node_id(2)).failure_reports;
    assert_eq!(shown(7000), 1);
    assert_eq!(shown(7001), 0, "the voter has not repeated it, and may be dead");
}

#[test]
fn a_voter_can_withdraw_its_report() {
    let registry = cluster(3, 1);
    let mut t = suspected(&registry, 6, 2);
    report(&registry, &mut t, &[1, 3, 4], 2, 5000);
    detector(&registry, 6, 5001).on_report(t.get_mut(node_id(2)).unwrap(), node_id(4), false);
    assert_eq!(detector(&registry, 6, 5001).mark_failed(&mut t), []);
}

#[test]
fn reports_by_former_voters_do_not_count() {
    let mut registry = cluster(3, 1);
    let mut t = suspected(&registry, 6, 2);
    report(&registry, &mut t, &[3, 4, 5], 2, 5000);
    let from = registry.voters.clone();
    let to = [1, 2, 3].map(node_id).into();
    apply_ok(&mut registry, Change::SetVoters { from, to });
    assert_eq!(detector(&registry, 6, 5000).mark_failed(&mut t), []);
}

/// Node 6's table after node `n` failed at 5000 and answered at 5100.
fn failed_and_back(registry: &Registry, n: u8) -> NodeTable {
    let mut t = suspected(registry, 6, n);
    assert!(detector(registry, 6, 5000).on_fail_message(&mut t, node_id(n)));
    assert!(!detector(registry, 6, 5000).on_fail_message(&mut t, node_id(n)), "it is news only once");
    assert_eq!(detector(registry, 6, 5050).mark_recovered(&mut t), [], "it has not answered");
    detector(registry, 6, 5100).on_pong(&mut t, node_id(n));
    t
}

fn recovered(registry: &Registry, table: &mut NodeTable, now_ms: u64) -> Vec<NodeId> {
    detector(registry, 6, now_ms).mark_recovered(table)
}

#[test]
fn a_replica_that_answers_again_recovers_at_once() {
    let registry = cluster(3, 1);
    let mut t = failed_and_back(&registry, 4);
    assert_eq!(recovered(&registry, &mut t, 5100), [node_id(4)]);
}

#[test]
fn a_master_with_replicas_recovers_after_two_timeouts_or_when_it_is_demoted() {
    let mut registry = cluster(3, 1);
    let mut t = failed_and_back(&registry, 1);
    assert_eq!(recovered(&registry, &mut t, 7000), []);
    assert_eq!(recovered(&registry, &mut t.clone(), 7001), [node_id(1)]);
    let shard = shard_id(1);
    let expected = registry.shards[&shard].expected();
    apply_ok(&mut registry, Change::BeginElection { shard, expected, candidate: None });
    assert_eq!(recovered(&registry, &mut t.clone(), 9000), [], "its successor is being chosen");
    let expected = registry.shards[&shard].expected();
    apply_ok(&mut registry, Change::Promote { shard, expected, master: node_id(4) });
    assert_eq!(recovered(&registry, &mut t, 5200), [node_id(1)]);
}

#[test]
fn a_master_without_living_replicas_recovers_at_once() {
    let registry = cluster(3, 1);
    let mut t = failed_and_back(&registry, 1);
    t.on_ping_sent(node_id(4), 3900);
    let late = detector(&registry, 6, 5100);
    late.mark_suspected(&mut t);
    late.on_fail_message(&mut t, node_id(4));
    assert_eq!(recovered(&registry, &mut t, 5101), [node_id(1)]);
}

#[test]
fn pings_count_anew_after_the_node_itself_stood_still() {
    let registry = cluster(3, 1);
    let mut t = table(&registry, 6);
    t.on_ping_sent(node_id(2), 3900);
    detector(&registry, 6, 9000).restart_ping_timeouts(&mut t);
    assert_eq!(detector(&registry, 6, 9000).mark_suspected(&mut t), []);
    assert_eq!(detector(&registry, 6, 10_001).mark_suspected(&mut t), [node_id(2)]);
}

#[test]
fn only_answers_within_the_timeout_count_for_a_majority() {
    let registry = cluster(3, 1);
    let mut t = table(&registry, 1);
    let has_majority = |t: &NodeTable, now_ms| detector(&registry, 1, now_ms).has_majority(t);
    let answer = |t: &mut NodeTable, n, sent_ms, now_ms| {
        t.on_ping_sent(node_id(n), sent_ms);
        detector(&registry, 1, now_ms).on_pong(t, node_id(n));
    };
    assert!(!has_majority(&t, 100));
    answer(&mut t, 2, 5000, 5100);
    answer(&mut t, 6, 5000, 5100); // It is not a voter.
    receive_from(&mut t, 4, 5100); // It was heard, but did not answer.
    detector(&registry, 1, 5100).on_pong(&mut t, node_id(5)); // It was not pinged.
    assert!(!has_majority(&t, 5100));
    answer(&mut t, 3, 5400, 5800);
    assert!(has_majority(&t, 6000));
    assert!(!has_majority(&t, 6001), "counted from when the ping was sent");
}
