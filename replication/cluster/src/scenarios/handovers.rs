//! Planned and forced failovers.

use super::*;

#[test]
fn a_planned_failover_loses_nothing_and_holds_writes_briefly() {
    for seed in 0..10 {
        let mut w = three_and_three(seed);
        for _ in 0..20 {
            assert!(w.write(1));
            w.run(3);
        }
        w.command(4, asked(AdminRequest::Failover(Failover::Graceful)));
        assert_eq!(w.answers, [Ok(())]);
        let mut held_ms = 0;
        for _ in 0..2000 {
            if !(w.write(1) || w.write(4)) {
                held_ms += 1;
            }
            w.run(1);
        }
        assert_eq!(w.master_of(1, 1), 4);
        assert!(held_ms <= 60, "writes were held for {held_ms} ms");
        assert_eq!(w.view(1).myself().unwrap().replica_of, Some(node_id(4)));
        w.run(100);
        assert!(w.log_of(4) >= w.acknowledged[&shard_id(1)]);
        assert!(w.registry(1).shards[&shard_id(1)].epoch > w.registry(1).shards[&shard_id(3)].epoch);
        assert!(w.first(|e| matches!(e, Event::Failed { .. } | Event::ElectionBegan { .. })).is_none());
    }
}

#[test]
fn a_planned_failover_waits_for_the_last_held_write() {
    let mut w = three_and_three(1);
    w.nodes.get_mut(&node_id(4)).unwrap().stalled = true;
    w.write(1);
    w.command(4, asked(AdminRequest::Failover(Failover::Graceful)));
    w.run(1000);
    assert_eq!(w.master_of(1, 1), 1, "the replica lacks a write");
    assert!(!w.write(1), "held");
    w.nodes.get_mut(&node_id(4)).unwrap().stalled = false;
    w.run(300);
    assert_eq!(w.master_of(1, 1), 4);
    assert!(w.log_of(4) > w.acknowledged[&shard_id(1)]);
}

#[test]
fn a_master_that_stops_hands_over_to_its_replica() {
    for seed in 0..10 {
        let mut w = three_and_three(seed);
        for _ in 0..20 {
            assert!(w.write(1));
            w.run(3);
        }
        w.command(1, asked(AdminRequest::Failover(Failover::MasterStops)));
        assert_eq!(w.answers, [Ok(())]);
        w.run(2000);
        assert_eq!(w.master_of(1, 1), 4);
        assert!(w.log_of(4) >= w.acknowledged[&shard_id(1)]);
        assert!(w.first(|e| matches!(e, Event::Failed { .. } | Event::ElectionBegan { .. })).is_none());
        assert_eq!(w.registry(1).shards[&shard_id(1)].pending, None);
    }
}

#[test]
fn a_master_that_stops_does_not_hand_over_to_a_silent_replica() {
    let mut w = three_and_three(1);
    w.kill(4);
    w.run(10_000);
    w.command(1, asked(AdminRequest::Failover(Failover::MasterStops)));
    assert_eq!(w.answers, [Err(Refusal::NoReplicaTakesOver(shard_id(1)).into())]);
    w.command(2, asked(AdminRequest::Failover(Failover::MasterStops)));
    w.run(2000);
    assert_eq!(w.master_of(2, 2), 5, "another shard's replica is well");
}

#[test]
fn a_planned_failover_that_takes_too_long_is_undone() {
    let mut w = three_and_three(1);
    w.nodes.get_mut(&node_id(4)).unwrap().stalled = true;
    w.write(1);
    w.command(4, asked(AdminRequest::Failover(Failover::Graceful)));
    w.run(4000);
    assert!(!w.write(1));
    w.run(1500);
    assert!(w.first(|e| matches!(e, Event::HandoverFailed { .. })).is_some());
    assert_eq!((w.master_of(1, 1), w.registry(1).shards[&shard_id(1)].pending), (1, None));
    assert!(w.write(1), "writes go on");
    w.nodes.get_mut(&node_id(4)).unwrap().stalled = false;
    w.run(2000);
    assert_eq!(w.master_of(1, 1), 1, "it must not happen later");
}

#[test]
fn a_master_whose_successor_dies_during_the_handover_goes_on() {
    let mut w = three_and_three(1);
    w.nodes.get_mut(&node_id(4)).unwrap().stalled = true;
    w.write(1);
    w.command(4, asked(AdminRequest::Failover(Failover::Graceful)));
    w.run(500);
    w.kill(4);
    assert!(!w.write(1));
    assert!(w.run_until(7000, |w| w.registry(1).shards[&shard_id(1)].pending.is_none()).is_some());
    w.run(200);
    assert!(w.write(1));
}

#[test]
fn writes_resume_only_when_the_abort_is_committed() {
    let mut w = three_and_three(1);
    w.nodes.get_mut(&node_id(4)).unwrap().stalled = true;
    w.write(1);
    w.command(4, asked(AdminRequest::Failover(Failover::Graceful)));
    w.run(500);
    w.kill(4);
    w.loses_proposals_of = Some(node_id(1));
    w.run(8000);
    assert!(!w.write(1), "without a committed abort the promotion is still possible");
    w.loses_proposals_of = None;
    w.run(1500);
    assert!(w.write(1));
}

#[test]
fn a_master_that_dies_during_the_handover_is_replaced() {
    let mut w = three_and_three(1);
    w.nodes.get_mut(&node_id(4)).unwrap().stalled = true;
    w.write(1);
    w.command(4, asked(AdminRequest::Failover(Failover::Graceful)));
    w.run(500);
    w.kill(1);
    w.run(TIMEOUT_MS + 1000);
    assert_eq!(w.master_of(1, 2), 4, "it must not wait for the handover's end");
}

#[test]
fn failover_is_refused_when_it_is_impossible() {
    let mut w = three_and_three(1);
    w.command(1, asked(AdminRequest::Failover(Failover::Graceful)));
    w.partition(&[4], &[1], true);
    w.run(TIMEOUT_MS + 1500);
    w.command(4, asked(AdminRequest::Failover(Failover::Graceful)));
    w.partition(&[4], &[2, 3, 5, 6], true);
    w.run(2 * TIMEOUT_MS);
    w.command(4, asked(AdminRequest::Failover(Failover::Takeover)));
    w.command(4, asked(AdminRequest::Failover(Failover::Force)));
    let refusals: Vec<_> = w.answers.iter().map(|a| a.clone().unwrap_err()).collect();
    assert_eq!(refusals[0].to_string(), "ERR You should send CLUSTER FAILOVER to a replica");
    assert_eq!(
        refusals[1..],
        [Refusal::FailoverMasterDown, Refusal::NoMajority, Refusal::NoMajority].map(AdminError::from)
    );
}

#[test]
fn a_forced_failover_asks_no_master_and_its_candidate_wins() {
    for kind in [Failover::Force, Failover::Takeover] {
        let mut w = World::with(cluster(1, 4), 2);
        w.nodes.get_mut(&node_id(5)).unwrap().stalled = true;
        w.write(1);
        w.run(30);
        w.command(5, asked(AdminRequest::Failover(kind)));
        w.run(300);
        assert_eq!(w.master_of(1, 2), 5);
        w.nodes.get_mut(&node_id(5)).unwrap().stalled = false;
        w.run(1000);
        assert!(w.all_ok());
        assert!((1..=4).all(|n| w.log_of(n) == w.log_of(5)), "all others follow, including the old master");
    }
}

#[test]
fn a_forced_failover_waits_until_the_metadata_group_has_a_leader() {
    let mut w = three_and_three(1);
    let leader = w.leader(2);
    let (master, successor) =
        [(1, 4), (2, 5), (3, 6)].into_iter().find(|(_, successor)| *successor != leader).unwrap();
    w.kill(leader);
    w.run(20);
    w.command(successor, asked(AdminRequest::Failover(Failover::Force)));
    w.run(50);
    assert_eq!(
        w.registry(successor).shards[&shard_id(master)].pending,
        None,
        "without a leader it cannot begin"
    );
    assert!(w.run_until(2 * TIMEOUT_MS, |w| w.master_of(master, successor) == successor).is_some());
}

#[test]
fn a_forced_candidate_that_dies_leaves_the_election_to_all() {
    let mut w = World::with(cluster(1, 4), 2);
    w.command(5, asked(AdminRequest::Failover(Failover::Force)));
    w.kill(5);
    w.run(8000);
    let shard_config = &w.registry(1).shards[&shard_id(1)];
    assert_eq!((shard_config.master, shard_config.pending), (node_id(1), None));
    assert!(w.write(1));
}
