//! A master dies, or is cut off, and a replica takes over.

use super::*;

#[test]
fn a_dead_master_is_replaced_within_the_timeout_and_half_a_second() {
    let mut took_ms = Vec::new();
    for seed in 0..20 {
        let mut w = three_and_three(seed);
        w.write(1);
        w.run(50 + 37 * seed);
        w.kill(1);
        let took = w.run_until(10_000, |w| w.serving(slot_of_master_1()) == [4]).expect("a successor");
        assert!(took >= TIMEOUT_MS - 300, "not before the timeout: {took}");
        took_ms.push(took);
        assert_eq!(w.master_of(1, 2), 4);
        assert!(w.log_of(4) > w.acknowledged[&shard_id(1)]);
        assert!(w.first(|e| matches!(e, Event::Failed { node, by: None } if *node == node_id(1))).is_some());
        w.run(1500);
        assert!(w.all_ok());
    }
    took_ms.sort();
    std::println!("timeout {TIMEOUT_MS} ms, successor serves after {took_ms:?} ms");
    assert!(took_ms[10] <= TIMEOUT_MS + 500, "{took_ms:?}");
    assert!(
        took_ms[19] <= TIMEOUT_MS + 900,
        "even when the metadata leader has to be replaced first: {took_ms:?}"
    );
}

/// The master's machine refuses connections at once. So the others do not wait for the node timeout, and all
/// other slots are served meanwhile.
#[test]
fn a_master_whose_process_is_gone_is_replaced_within_a_second_and_a_half_at_any_node_timeout() {
    for (timeout_ms, seeds) in [(TIMEOUT_MS, 20), (15_000, 20), (60_000, 2)] {
        let mut took_ms = Vec::new();
        for seed in 0..seeds {
            let mut w = World::with_timeout(cluster(3, 1), seed, |_| timeout_ms);
            w.write(1);
            w.run(50 + 37 * seed);
            // Node 1 is also the metadata leader.
            let victim = if seed % 2 == 0 { 1 } else { 2 };
            let (slot, other) =
                if victim == 1 { (slots(0, 0), slots(6000, 6000)) } else { (slots(6000, 6000), slots(0, 0)) };
            w.kill_process(victim);
            let start_ms = w.now_ms;
            while w.serving(slot) != [victim + 3] {
                assert_eq!(
                    w.serving(other),
                    [3 - victim],
                    "seed {seed}, {} ms after the kill",
                    w.now_ms - start_ms
                );
                assert!(w.now_ms < start_ms + 1500, "seed {seed}, node timeout {timeout_ms}: {:?}", w.events);
                w.run(1);
            }
            took_ms.push(w.now_ms - start_ms);
        }
        took_ms.sort();
        std::println!("node timeout {timeout_ms} ms, successor serves after {took_ms:?} ms");
    }
}

#[test]
fn a_process_that_is_back_at_once_goes_on_as_master_at_a_new_epoch() {
    let mut w = World::with_timeout(cluster(3, 1), 5, |_| 15_000);
    assert!(w.write(1));
    w.run(100);
    let before = w.registry(2).shards[&shard_id(1)].epoch;
    w.kill_process(1);
    w.run(250);
    w.start(1);
    assert!(w.run_until(1000, |w| w.serving(slot_of_master_1()) == [1]).is_some(), "{:?}", w.events);
    assert!(w.registry(2).shards[&shard_id(1)].epoch > before);
    w.run(5000);
    assert_eq!(w.serving(slot_of_master_1()), [1]);
}

/// The master is alive and its clients reach it. Only the connections from other nodes are refused.
#[test]
fn a_firewall_that_rejects_makes_no_second_master() {
    for seed in 0..20 {
        let mut w = World::with_timeout(cluster(3, 1), seed, |_| 15_000);
        for n in 2..=6 {
            w.reject(n, 1, true);
        }
        for _ in 0..5000 {
            w.write(1);
            w.write(4);
            w.run(1);
            assert!(w.serving(slot_of_master_1()).len() <= 1, "seed {seed}: {:?}", w.events);
        }
        assert_eq!(
            w.serving(slot_of_master_1()),
            [4],
            "seed {seed}: a master that no voter answers cannot serve"
        );
        for n in 2..=6 {
            w.reject(n, 1, false);
        }
        assert!(w.run_until(5000, |w| w.all_ok() && w.log_of(1) == w.log_of(4)).is_some());
    }
}

/// During a rolling restart with another `cluster-node-timeout` the nodes have different values.
#[test]
fn a_master_with_a_longer_node_timeout_than_the_others_serves_no_longer_than_they_wait() {
    for seed in 0..5 {
        let own_ms = |n| if n == 1 { 15_000 } else { 1000 };
        let mut w = World::with_timeout(cluster(3, 1), seed, own_ms);
        w.partition(&[1], &[2, 3, 4, 5, 6], true);
        for _ in 0..20_000 {
            w.run(1);
            assert!(w.serving(slot_of_master_1()).len() <= 1, "seed {seed}, at {}", w.now_ms);
        }
        assert_eq!(w.serving(slot_of_master_1()), [4]);
        assert!((1..=6).all(|n| w.view(n).registry.durations.node_timeout_ms(own_ms(n)) == 15_000));
    }
}

#[test]
fn a_master_without_a_lease_for_a_moment_refuses_no_command() {
    let mut w = World::with_timeout(cluster(3, 1), 3, |_| 15_000);
    w.partition(&[1], &[2, 3, 4, 5, 6], true);
    let mut held_ms = 0;
    for ms in 0..2000 {
        if ms == 1500 {
            w.partition(&[1], &[2, 3, 4, 5, 6], false);
        }
        w.run(1);
        held_ms += u64::from(w.serving(slot_of_master_1()).is_empty());
        assert_eq!(w.view(1).routes.down, None, "{ms} ms after the cut");
    }
    assert!((400..1000).contains(&held_ms), "commands waited for {held_ms} ms");
    assert!(w.first(|event| *event == Event::LeaseExpired).is_some(), "the log says why they waited");
    assert!(w.write(1));
}

#[test]
fn the_freshest_replica_wins_not_the_lowest_or_the_first() {
    for (stalled, expected) in [(2, 3), (3, 2)] {
        let mut w = World::with(cluster(1, 4), 7);
        w.nodes.get_mut(&node_id(stalled)).unwrap().stalled = true;
        w.nodes.get_mut(&node_id(4)).unwrap().stalled = true;
        w.nodes.get_mut(&node_id(5)).unwrap().stalled = true;
        w.run(20);
        assert!(w.write(1));
        w.run(30);
        w.kill(1);
        w.run(5000);
        assert_eq!(w.master_of(1, 2), expected);
        assert!(w.log_of(expected) > w.acknowledged[&shard_id(1)]);
    }
}

#[test]
fn a_long_log_of_an_older_epoch_is_not_fresher() {
    let mut registry = cluster(1, 4);
    crate::testing::apply_ok(&mut registry, Change::BumpEpoch { node: node_id(1) });
    let mut w = World::with(registry, 3);
    w.kill(2);
    for _ in 0..50 {
        w.write(1);
    }
    w.nodes.get_mut(&node_id(3)).unwrap().log = w.log_of(1);
    w.nodes.get_mut(&node_id(3)).unwrap().log.lsn.0 += 100_000;
    w.nodes.get_mut(&node_id(3)).unwrap().log.epoch = Epoch::ZERO;
    w.nodes.get_mut(&node_id(3)).unwrap().stalled = true;
    w.run(30);
    w.kill(1);
    w.run(5000);
    assert_eq!(w.master_of(1, 4), 4, "the log of node 3 ends in an older epoch");
}

#[test]
fn the_minority_promotes_no_replica_and_serves_nothing() {
    let mut w = three_and_three(5);
    let voters: Vec<u8> = w.registry(1).voters.iter().map(|v| node_number(*v)).collect();
    assert_eq!(voters, [1, 2, 3, 4, 5]);
    // The majority side has the masters 2 and 3, their replicas 5 and 6, and three voters. The other side has
    // master 1, its replica 4, and two voters.
    w.partition(&[1, 4], &[2, 3, 5, 6], true);
    w.run(TIMEOUT_MS * 6);
    assert_eq!(w.master_of(1, 2), 1, "its replica is not reachable by the majority");
    assert_eq!(w.view(4).routes.down, Some(DownReason::Minority));
    assert_eq!(w.view(1).routes.down, Some(DownReason::Minority));
    assert!(!w.write(1));
    let failed_by_minority = w
        .events
        .iter()
        .any(|(_, at, e)| [node_id(1), node_id(4)].contains(at) && matches!(e, Event::Failed { .. }));
    assert!(!failed_by_minority);
    w.partition(&[1, 4], &[2, 3, 5, 6], false);
    assert!(w.run_until(6 * TIMEOUT_MS, World::all_ok).is_some());
    assert!(w.write(w.master_of(1, 2)));
}

#[test]
fn a_master_whose_messages_get_lost_stops_serving() {
    let mut w = three_and_three(6);
    (2..=6).for_each(|n| w.cut_one_way(1, n, true));
    let both = |w: &World| w.serving(slot_of_master_1()).len() > 1;
    assert!(w.run_until(4 * TIMEOUT_MS, both).is_none());
    assert_eq!(w.serving(slot_of_master_1()), [4]);
    assert_eq!(w.view(1).routes.down, Some(DownReason::Minority));
}

#[test]
fn nodes_can_meet_by_another_name_of_their_address() {
    let mut w = World::lone(3, 1, |_| "a");
    w.run(500);
    let by_name = |n| asked(AdminRequest::Meet(Target { ip: "localhost".to_string(), ..target(n) }));
    w.command(2, by_name(1));
    w.run(1000);
    w.command(1, by_name(3));
    w.command(1, by_name(2));
    w.run(8000);
    assert!((1..=3).all(|n| w.view(n).nodes.len() == 3));
    assert!(w.first(|e| matches!(e, Event::MeetFailed { .. })).is_none());
}

#[test]
fn an_isolated_master_stops_and_comes_back_as_a_replica() {
    let mut w = three_and_three(6);
    w.partition(&[1], &[2, 3, 4, 5, 6], true);
    assert!(w.write(1), "it does not know of the cut yet, and `local` allows that");
    let both = |w: &World| w.serving(slot_of_master_1()).len() > 1;
    assert!(w.run_until(4 * TIMEOUT_MS, both).is_none(), "it stops before its successor serves");
    assert_eq!(w.serving(slot_of_master_1()), [4]);
    w.partition(&[1], &[2, 3, 4, 5, 6], false);
    w.run(2 * TIMEOUT_MS);
    assert_eq!(w.view(1).myself().unwrap().replica_of, Some(node_id(4)));
    assert_eq!(w.log_of(1), w.log_of(4));
    assert!(w.all_ok());
    assert_eq!(w.view(2).node(node_id(1)).unwrap().liveness.health, Health::Fine);
}

#[test]
fn a_killed_master_comes_back_as_a_replica() {
    let mut w = three_and_three(8);
    w.kill(1);
    w.run(3 * TIMEOUT_MS);
    w.start(1);
    assert_eq!(w.master_of(1, 2), 4);
    assert!(w.core(1).view().registry.is_master(node_id(1)), "its own registry is old");
    let both = |w: &World| w.serving(slot_of_master_1()) != [4];
    assert!(w.run_until(2000, both).is_none(), "it must not serve with the old registry");
    assert_eq!(w.view(1).myself().unwrap().replica_of, Some(node_id(4)));
    assert_eq!(w.registry(2).nodes[&node_id(1)].incarnation.0, 2, "each start is recorded");
    assert!((2..=6).all(|n| w.view(n).node(node_id(1)).unwrap().liveness.health == Health::Fine));
}

#[test]
fn a_master_that_starts_again_in_time_stays_master_at_a_new_epoch() {
    let mut w = three_and_three(12);
    w.nodes.get_mut(&node_id(1)).unwrap().unsynced_bytes = 300;
    for _ in 0..5 {
        assert!(w.write(1));
    }
    w.run(200);
    let before = w.registry(2).shards[&shard_id(1)].epoch;
    let replicas_end = w.log_of(4);
    w.kill(1);
    // The power failed before the end of its log was on the disk.
    w.nodes.get_mut(&node_id(1)).unwrap().log.lsn.0 -= 300;
    w.run(100);
    w.start(1);
    let old_epoch = |w: &World| {
        w.serving(slot_of_master_1()) == [1] && w.registry(2).shards[&shard_id(1)].epoch == before
    };
    assert!(w.run_until(TIMEOUT_MS / 2, old_epoch).is_none(), "it served at the old epoch");
    assert_eq!(w.serving(slot_of_master_1()), [1]);
    assert!(w.write(1));
    assert!(w.log_of(1) > replicas_end, "the replica's longer log is of an older epoch");
    w.run(200);
    assert_eq!(w.log_of(1), w.log_of(4));
    assert_eq!(w.master_of(1, 2), 1);
}

#[test]
fn two_masters_that_die_together_are_replaced_together() {
    let mut w = World::with(cluster(4, 2), 9);
    let one = {
        let mut w = World::with(cluster(4, 2), 9);
        w.kill(3);
        w.run_until(10_000, |w| w.master_of(3, 1) != 3).unwrap()
    };
    w.kill(3);
    w.kill(4);
    let both = w.run_until(10_000, |w| w.master_of(3, 1) != 3 && w.master_of(4, 1) != 4).unwrap();
    assert!(both <= one + 300, "one alone {one} ms, both {both} ms");
    w.run(1500);
    let epochs: BTreeSet<Epoch> = w.registry(1).shards.values().map(|s| s.epoch).collect();
    assert_eq!(epochs.len(), 4, "each shard has its own epoch");
}

#[test]
fn a_master_that_dies_together_with_the_metadata_leader_is_replaced() {
    for seed in 0..10 {
        let mut w = three_and_three(seed);
        let leader = w.leader(2);
        let other = if leader == 3 { 2 } else { 3 };
        w.kill(leader);
        w.kill(other);
        w.run(3 * TIMEOUT_MS);
        let witness = (1..=6).find(|n| *n != leader && *n != other).unwrap();
        assert_ne!(w.master_of(other, witness), other);
        assert_ne!(w.master_of(leader, witness), leader);
    }
}

#[test]
fn a_new_leader_finishes_an_election_that_another_one_began() {
    for seed in 0..10 {
        let mut w = three_and_three(seed);
        let leader = w.leader(2);
        assert_eq!(leader, 1);
        w.kill(2);
        // The leader begins the election and is killed before it can end it.
        let begun = w.run_until(10_000, |w| w.registry(3).shards[&shard_id(2)].pending.is_some());
        assert!(begun.is_some());
        w.kill(1);
        w.run(3 * TIMEOUT_MS);
        assert_eq!(w.master_of(2, 3), 5);
        assert_eq!(w.master_of(1, 3), 4);
        assert!(w.run_until(2000, World::all_ok).is_some());
    }
}

#[test]
fn an_election_that_has_no_winner_yet_ends_when_one_appears() {
    let mut w = World::with(cluster(3, 1), 2);
    w.nodes.get_mut(&node_id(4)).unwrap().positions.whole = false;
    w.nodes.get_mut(&node_id(4)).unwrap().stalled = true;
    w.run(200);
    w.kill(1);
    w.run(TIMEOUT_MS + 1200);
    assert_eq!(w.master_of(1, 2), 1, "a replica with half a full copy must not win");
    assert!(w.registry(2).shards[&shard_id(1)].pending.is_some());
    w.start(1);
    w.run(300);
    let shard_config = &w.registry(2).shards[&shard_id(1)];
    assert_eq!(
        (shard_config.master, shard_config.pending),
        (node_id(1), None),
        "the old master, at a new epoch"
    );
    assert!(w.run_until(200, World::all_ok).is_some(), "the new master counts as healthy");
    assert!(w.write(1));
}

#[test]
fn a_replica_that_was_cut_off_for_too_long_does_not_win_unless_the_factor_is_zero() {
    for (factor, expected) in [(1, 1), (0, 4)] {
        let mut w = three_and_three(4);
        for node in w.nodes.values().map(|n| n.id).collect::<Vec<_>>() {
            let settings = Settings { replica_validity_factor: factor, ..w.nodes[&node].settings };
            w.command(node_number(node), Input::Settings(settings));
        }
        w.nodes.get_mut(&node_id(4)).unwrap().stalled = true;
        w.run(13_000);
        w.kill(1);
        w.run(3 * TIMEOUT_MS);
        assert_eq!(w.master_of(1, 2), expected);
    }
}

#[test]
fn a_long_election_makes_no_replica_too_stale() {
    let mut w = three_and_three(4);
    for n in 1..=6 {
        let settings = Settings { replica_validity_factor: 1, ..w.nodes[&node_id(n)].settings };
        w.command(n, Input::Settings(settings));
    }
    // Master 1 dies, and for half a minute the voters have no majority.
    w.partition(&[2, 4], &[3, 5, 6], true);
    w.partition(&[6], &[3, 5], true);
    w.kill(1);
    w.run(30_000);
    w.partition(&[2, 4], &[3, 5, 6], false);
    w.partition(&[6], &[3, 5], false);
    w.run(3 * TIMEOUT_MS);
    assert_eq!(w.master_of(1, 2), 4);
}

#[test]
fn a_replica_with_no_failover_is_not_promoted() {
    let mut w = World::with(cluster(1, 4), 3);
    for n in [2, 3] {
        w.nodes.get_mut(&node_id(n)).unwrap().no_failover = true;
        w.kill(n);
        w.start(n);
    }
    w.run(2000);
    w.kill(1);
    w.run(3 * TIMEOUT_MS);
    assert_eq!(w.master_of(1, 2), 4);
}

#[test]
fn a_master_that_does_not_know_of_its_election_loses_its_lease_and_is_replaced() {
    let mut w = three_and_three(3);
    assert_ne!(w.leader(2), 2);
    w.without_registries.insert(node_id(2));
    w.command(5, asked(AdminRequest::Failover(Failover::Force)));
    let took = w.run_until(TIMEOUT_MS * 3 / 2, |w| w.serving(slots(6000, 6000)) == [5]).expect("a successor");
    assert!(took > 700, "{took} ms: the old master had a lease");
    w.run(2 * TIMEOUT_MS);
    assert_eq!(w.view(2).routes.down, Some(DownReason::NoLease), "it still thinks that it is the master");
}

#[test]
fn a_shard_without_replicas_waits_for_its_master() {
    let mut w = World::with(cluster(3, 0), 3);
    w.kill(1);
    w.run(4 * TIMEOUT_MS);
    assert_eq!(w.registry(2).shards[&shard_id(1)].pending, None);
    assert_eq!(w.view(2).routes.down, Some(DownReason::SlotFailed));
    w.start(1);
    assert!(w.run_until(1500, World::all_ok).is_some(), "no other node can take over");
    assert_eq!(w.master_of(1, 2), 1);
}

#[test]
fn after_a_start_of_all_nodes_a_master_that_has_said_ok_does_not_take_it_back() {
    let mut w = three_and_three(1);
    (1..=6).for_each(|n| w.kill_process(n));
    // The metadata group takes long to record the starts, and the voters hear of it one after the other.
    w.without_registries.extend((1..=6).map(node_id));
    (1..=6).for_each(|n| w.start(n));
    w.run(800);
    w.events.clear();
    w.without_registries.remove(&node_id(1));
    w.run(400);
    w.without_registries.clear();
    w.run(TIMEOUT_MS);
    assert!(w.all_ok());
    let is_down = |event: &Event| matches!(event, Event::Serving(Some(DownReason::NoLease)));
    assert_eq!(w.first(is_down), None, "{:?}", w.events);
}
