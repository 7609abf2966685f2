//! A master finds out whose fault its slow writes are, and a sick one gives up its shard.

use holdfast_ids::FormatLevel;

use super::*;
use crate::in_sync::OutOfSyncReason;
use crate::in_sync::evidence::{Blame, ReplicaDelay};
use crate::in_sync::keeper::InSyncChange;
use crate::interface::events::Culprit;

/// Three shards on the machines a, b and c, with all replicas in sync. Master 1 is on a. Its replica 4 is on
/// b, and its replica 7, if there are two, is on c.
pub(super) fn on_three_machines(replicas: u8, level: FormatLevel) -> World {
    let mut registry = cluster(3, replicas);
    registry.format_level = level;
    for (record, zone) in registry.nodes.values_mut().zip("abcbcacab".chars()) {
        record.zone = Zone(zone.to_string());
    }
    for shard_config in registry.shards.values_mut() {
        shard_config.in_sync = shard_config.members().collect();
    }
    let mut w = World::with(registry, 1);
    for n in 1..=3 * (replicas + 1) {
        let settings = Settings { write_ack: WriteAck::InSync, ..w.nodes[&node_id(n)].settings };
        w.command(n, Input::Settings(settings));
    }
    w.run(3000);
    w
}

/// Lets the log stream of master 1 report this of each replica.
pub(super) fn delay_replicas(w: &mut World, stalled_ms: u64, waited_ms: u64) {
    let replicas = w.registry(1).shards[&shard_id(1)].replicas.clone();
    let delays = replicas.into_iter().map(|node| ReplicaDelay {
        node,
        stalled_ms,
        idle_ms: stalled_ms,
        waited_ms,
        waited_with_backlog_ms: waited_ms,
        has_connection_degraded: stalled_ms > 0,
        owed_bytes: 500_000,
    });
    w.nodes.get_mut(&node_id(1)).unwrap().delays.replicas = delays.collect();
}

fn break_link_of_master(w: &mut World) {
    w.nodes.get_mut(&node_id(1)).unwrap().loses_large_packets = true;
}

pub(super) fn hold_up_replica_4(w: &mut World) {
    w.nodes.get_mut(&node_id(4)).unwrap().is_held_up = true;
}

fn break_link_of_replica_4(w: &mut World) {
    w.nodes.get_mut(&node_id(4)).unwrap().loses_large_packets = true;
}

pub(super) fn blame_of_replica_4(w: &World) -> Blame {
    w.nodes[&node_id(1)].verdicts[&node_id(4)].blame
}

#[test]
fn the_only_replica_is_blamed_for_a_stall_when_echoes_to_a_third_machine_pass() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    assert_eq!(blame_of_replica_4(&w), Blame::Unproven);
    hold_up_replica_4(&mut w);
    delay_replicas(&mut w, 3000, 0);
    w.run(400);
    assert_eq!(blame_of_replica_4(&w), Blame::Unproven, "two echoes may pass by luck");
    w.run(1400);
    assert_eq!((blame_of_replica_4(&w), w.master_of(1, 2)), (Blame::Proven, 1));
}

#[test]
fn a_replica_that_passes_its_own_echoes_is_asked_to_reconnect_instead_of_being_blamed() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    delay_replicas(&mut w, 0, 12_000);
    assert_eq!(w.run_until(10_000, |w| blame_of_replica_4(w) != Blame::Unproven), None);
    assert_eq!(w.nodes[&node_id(4)].reconnects, 0, "the connection makes progress");
    delay_replicas(&mut w, 3000, 12_000);
    assert_eq!(w.run_until(10_000, |w| blame_of_replica_4(w) != Blame::Unproven), None);
    assert!(w.nodes[&node_id(4)].reconnects > 0);
    assert_eq!(w.core(1).slow_writes(w.now_ms).map(|slow| slow.culprit), Some(Culprit::Connection));

    w.nodes.get_mut(&node_id(4)).unwrap().loses_large_packets = true;
    assert!(w.run_until(6000, |w| blame_of_replica_4(w) == Blame::Chronic).is_some());
}

#[test]
fn a_replica_in_sync_takes_over_however_long_its_stream_has_been_down() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    for n in 1..=6 {
        let settings = Settings { replica_validity_factor: 1, ..w.nodes[&node_id(n)].settings };
        w.command(n, Input::Settings(settings));
    }
    w.nodes.get_mut(&node_id(4)).unwrap().stalled = true;
    w.run(13_000);
    w.kill(1);
    w.run(3 * TIMEOUT_MS);
    assert_eq!(w.master_of(1, 2), 4);
}

#[test]
fn long_echoes_show_at_which_end_no_connection_carries_a_large_record() {
    for (sick, master, blame) in [(1, 4, Blame::Unproven), (4, 1, Blame::Proven)] {
        let mut w = on_three_machines(1, FormatLevel::ECHOES);
        w.nodes.get_mut(&node_id(sick)).unwrap().loses_long_echoes = true;
        delay_replicas(&mut w, 4000, 0);
        w.run(3000);
        assert_eq!((w.master_of(1, 2), blame_of_replica_4(&w)), (1, Blame::Unproven));
        delay_replicas(&mut w, if sick == 1 { 6000 } else { 11_000 }, 0);
        w.run_until(5000, |w| w.master_of(1, 2) != 1 || blame_of_replica_4(w) != Blame::Unproven);
        assert_eq!((w.master_of(1, 2), blame_of_replica_4(&w)), (master, blame));
    }
}

#[test]
fn a_replica_that_still_receives_the_log_is_blamed_only_if_it_confirms_its_fault() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    w.nodes.get_mut(&node_id(1)).unwrap().loses_echoes_to_replica = true;
    // A large record arrives slowly.
    delay_replicas(&mut w, 15_000, 12_000);
    w.nodes.get_mut(&node_id(1)).unwrap().delays.replicas[0].idle_ms = 3000;
    assert_eq!(w.run_until(45_000, |w| blame_of_replica_4(w) != Blame::Unproven), None);
    let culprit = w.core(1).slow_writes(w.now_ms).map(|slow| slow.culprit);
    assert_eq!(culprit, Some(Culprit::PathToReplica(node_id(4))));
    break_link_of_replica_4(&mut w);
    assert!(w.run_until(10_000, |w| blame_of_replica_4(w) == Blame::Chronic).is_some());
}

#[test]
fn a_replica_that_was_dropped_for_its_link_confirms_the_fault_until_the_link_has_healed() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    break_link_of_replica_4(&mut w);
    delay_replicas(&mut w, 0, 12_000);
    assert!(w.run_until(15_000, |w| blame_of_replica_4(w) == Blame::Chronic).is_some());
    w.run(200);
    w.nodes.get_mut(&node_id(1)).unwrap().delays.replicas.clear();
    let own = &w.registry(1).shards[&shard_id(1)];
    let (expected, from, to) = (own.expected(), own.in_sync.clone(), [node_id(1)].into());
    w.propose(1, Change::SetInSync { shard: shard_id(1), expected, from, to });
    for is_faulty in [true, false] {
        w.nodes.get_mut(&node_id(4)).unwrap().loses_large_packets = is_faulty;
        w.run(40_000);
        assert_eq!(w.nodes[&node_id(1)].verdicts[&node_id(4)].confirms_fault, is_faulty);
    }
    // A faulty third machine fails the tests of both members.
    for on_third_machine in [3, 5] {
        w.nodes.get_mut(&node_id(on_third_machine)).unwrap().loses_large_packets = true;
    }
    w.run(40_000);
    assert!(!w.nodes[&node_id(1)].verdicts[&node_id(4)].confirms_fault);
}

#[test]
fn a_replica_that_restarts_on_a_slow_link_does_not_take_the_delay_for_its_distance() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    w.nodes.values_mut().for_each(|node| node.has_clock = true);
    w.run(TIMEOUT_MS);
    w.kill(4);
    let replica = w.nodes.get_mut(&node_id(4)).unwrap();
    replica.message_delay_ms = 150;
    replica.fetch_ms = 900;
    w.start(4);
    w.run(TIMEOUT_MS);
    w.nodes.get_mut(&node_id(1)).unwrap().loses_echoes_to_replica = true;
    delay_replicas(&mut w, 0, 12_000);
    assert!(w.run_until(15_000, |w| blame_of_replica_4(w) == Blame::Chronic).is_some());
}

#[test]
fn a_former_master_is_not_blamed_for_a_fault_of_its_link_that_has_healed() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    break_link_of_master(&mut w);
    delay_replicas(&mut w, 3000, 0);
    assert!(w.run_until(5000, |w| w.master_of(1, 2) == 4).is_some());
    let former = w.nodes.get_mut(&node_id(1)).unwrap();
    former.loses_large_packets = false;
    let delay = former.delays.replicas.remove(0);
    w.run(30_000);
    let master = w.nodes.get_mut(&node_id(4)).unwrap();
    master.loses_echoes_to_replica = true;
    master.delays.replicas = std::vec![ReplicaDelay { node: node_id(1), waited_ms: 12_000, ..delay }];
    let is_blamed = |w: &World| w.nodes[&node_id(4)].verdicts[&node_id(1)].blame != Blame::Unproven;
    assert_eq!(w.run_until(20_000, is_blamed), None);
}

#[test]
fn a_slow_replica_is_blamed_only_if_the_path_to_a_third_machine_is_clearly_faster() {
    // 100 ms for each fetch is 650 KB/s. Long echoes pass at that rate, but the replica counts as slow.
    for (fetch_ms, is_blamed) in [(100, false), (10, true)] {
        let mut w = on_three_machines(1, FormatLevel::ECHOES);
        break_link_of_replica_4(&mut w);
        w.nodes.get_mut(&node_id(1)).unwrap().fetch_ms = fetch_ms;
        delay_replicas(&mut w, 0, 12_000);
        let blamed_after = w.run_until(20_000, |w| blame_of_replica_4(w) == Blame::Chronic);
        assert_eq!(blamed_after.is_some(), is_blamed, "{fetch_ms} ms");
        let named = if is_blamed { Culprit::Replica } else { Culprit::PathToReplica };
        assert_eq!(w.core(1).slow_writes(w.now_ms).map(|slow| slow.culprit), Some(named(node_id(4))));
    }
}

#[test]
fn an_echo_that_is_late_now_and_then_does_not_protect_a_replica_whose_echoes_all_fail() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    break_link_of_replica_4(&mut w);
    delay_replicas(&mut w, 0, 12_000);
    w.nodes.get_mut(&node_id(1)).unwrap().delays.replicas[0].owed_bytes = 2000;
    w.nodes.get_mut(&node_id(1)).unwrap().fetch_ms = 400;
    w.run(300);
    w.nodes.get_mut(&node_id(1)).unwrap().fetch_ms = 0;
    assert!(w.run_until(10_000, |w| blame_of_replica_4(w) == Blame::Chronic).is_some());
}

#[test]
fn a_slow_path_to_the_third_machine_protects_a_stalled_replica_but_not_for_ever() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    hold_up_replica_4(&mut w);
    // At 3 Mbit/s, short echoes pass, and rate tests are late.
    w.nodes.get_mut(&node_id(1)).unwrap().fetch_ms = 175;
    delay_replicas(&mut w, 3000, 12_000);
    let has_changed = |w: &World| w.master_of(1, 2) != 1 || blame_of_replica_4(w) != Blame::Unproven;
    assert_eq!(w.run_until(30_000, has_changed), None);
    delay_replicas(&mut w, 11_000, 12_000);
    assert!(w.run_until(5000, has_changed).is_some());
    assert_eq!(w.master_of(1, 2), 1);
}

#[test]
fn a_master_steps_down_if_its_echoes_are_refused_although_the_voters_run() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    w.nodes.get_mut(&node_id(1)).unwrap().refuses_connections = true;
    delay_replicas(&mut w, 3000, 0);
    w.run(1500);
    assert_eq!(w.master_of(1, 2), 1, "a voter may have just stopped");
    assert!(w.run_until(4000, |w| w.master_of(1, 2) == 4).is_some());
}

#[test]
fn a_stalled_master_tests_its_link_although_it_suspects_the_third_machine() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    w.partition(&[1], &[3, 5], true);
    w.run(2 * TIMEOUT_MS);
    delay_replicas(&mut w, 11_000, 0);
    let has_stepped_down = |w: &World| w.first(|event| matches!(event, Event::StepsDown { .. })).is_some();
    assert!(w.run_until(6000, has_stepped_down).is_some());
}

#[test]
fn a_replica_that_owes_only_a_sync_is_not_blamed_unless_its_echoes_fail() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    delay_replicas(&mut w, 3000, 12_000);
    w.nodes.get_mut(&node_id(1)).unwrap().delays.replicas[0].owed_bytes = 0;
    // The master's machine may have lost the acknowledgement of the sync.
    assert_eq!(w.run_until(10_000, |w| blame_of_replica_4(w) != Blame::Unproven), None);
    hold_up_replica_4(&mut w);
    assert!(w.run_until(2000, |w| blame_of_replica_4(w) == Blame::Chronic).is_some());
}

#[test]
fn a_replica_has_time_to_reach_a_voter_before_it_must_accept_an_echo() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    w.nodes.values_mut().for_each(|node| node.has_clock = true);
    w.run(TIMEOUT_MS);
    delay_replicas(&mut w, 3000, 0);
    w.run(1000);
    assert!(w.has_action(
        |action| matches!(action, Action::Do(_, Work::Echo(echo)) if echo.accept_ms > echo.pass_ms)
    ));
}

#[test]
fn a_master_changes_roles_with_a_replica_that_cannot_connect_to_it() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    w.nodes.get_mut(&node_id(4)).unwrap().cannot_connect_back = true;
    delay_replicas(&mut w, 4000, 0);
    w.run(4000);
    assert_eq!((w.master_of(1, 2), blame_of_replica_4(&w)), (1, Blame::Unproven));
    delay_replicas(&mut w, 11_000, 0);
    assert!(w.run_until(3000, |w| w.master_of(1, 2) == 4).is_some());
}

#[test]
fn a_master_steps_down_for_a_replica_whose_gossip_does_not_reach_it_either() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    w.nodes.get_mut(&node_id(4)).unwrap().cannot_connect_back = true;
    w.cut_one_way(4, 1, true);
    delay_replicas(&mut w, 4000, 0);
    w.run(2 * TIMEOUT_MS);
    let has_stepped_down = |w: &World| w.first(|event| matches!(event, Event::StepsDown { .. })).is_some();
    assert!(!has_stepped_down(&w));
    delay_replicas(&mut w, 11_000, 0);
    assert!(w.run_until(3000, has_stepped_down).is_some());
}

#[test]
fn a_master_whose_echoes_are_lost_blames_no_replica_steps_down_and_gets_no_shard_back() {
    for replicas in [1, 2] {
        let mut w = on_three_machines(replicas, FormatLevel::ECHOES);
        for n in 1..=3 * (replicas + 1) {
            let settings = Settings { rebalance_masters: true, ..w.nodes[&node_id(n)].settings };
            w.command(n, Input::Settings(settings));
        }
        break_link_of_master(&mut w);
        delay_replicas(&mut w, 3000, 0);
        let has_stepped_down = |w: &World| {
            assert_eq!(blame_of_replica_4(w), Blame::Unproven);
            w.master_of(1, 2) != 1
        };
        assert!(w.run_until(2000, has_stepped_down).is_some());
        w.nodes.get_mut(&node_id(1)).unwrap().delays.replicas.clear();
        let own = &w.registry(2).shards[&shard_id(1)];
        let (expected, from, to) = (own.expected(), own.in_sync.clone(), own.members().collect());
        w.propose(2, Change::SetInSync { shard: shard_id(1), expected, from, to });
        assert_eq!(w.run_until(30_000, |w| w.master_of(1, 2) == 1), None);
    }
}

#[test]
fn no_master_is_moved_back_to_a_node_before_it_has_its_search_indexes() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    w.nodes.get_mut(&node_id(1)).unwrap().restores_indexes = true;
    let expected = w.registry(2).shards[&shard_id(1)].expected();
    w.propose(2, Change::BeginHandover { shard: shard_id(1), expected, to: node_id(4) });
    assert!(w.run_until(5000, |w| w.master_of(1, 2) == 4).is_some());
    let own = &w.registry(2).shards[&shard_id(1)];
    let (expected, from, to) = (own.expected(), own.in_sync.clone(), own.members().collect());
    w.propose(2, Change::SetInSync { shard: shard_id(1), expected, from, to });
    for n in 1..=6 {
        let settings = Settings { rebalance_masters: true, ..w.nodes[&node_id(n)].settings };
        w.command(n, Input::Settings(settings));
    }
    let is_moved = |w: &World| w.first(|event| matches!(event, Event::RebalanceHandover { .. })).is_some();
    assert_eq!(w.run_until(10 * TIMEOUT_MS, is_moved), None);
    w.nodes.get_mut(&node_id(1)).unwrap().restores_indexes = false;
    assert!(w.run_until(10 * TIMEOUT_MS, is_moved).is_some());
}

#[test]
fn a_replica_that_is_stopping_takes_no_shard() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    w.command(4, Input::Asked(Ticket(1), AdminRequest::AnnounceStop));
    let expected = w.registry(2).shards[&shard_id(1)].expected();
    w.propose(2, Change::BeginHandover { shard: shard_id(1), expected, to: node_id(4) });
    w.run(1000);
    assert_eq!((w.master_of(1, 2), w.registry(2).shards[&shard_id(1)].pending), (1, None));
    w.command(1, Input::Asked(Ticket(2), AdminRequest::Failover(Failover::MasterStops)));
    assert!(w.answers.last().unwrap().is_err(), "its master knows that it cannot take over");
}

#[test]
fn a_stopping_master_does_not_hand_over_to_a_replica_that_was_dropped_as_sick() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    let own = &w.registry(1).shards[&shard_id(1)];
    let (expected, from, to) = (own.expected(), own.in_sync.clone(), [node_id(1)].into());
    w.propose(1, Change::SetInSync { shard: shard_id(1), expected, from, to });
    stall_disks(&mut w, &[4]);
    w.command(1, Input::Asked(Ticket(1), AdminRequest::Failover(Failover::MasterStops)));
    assert_eq!(w.run_until(2000, |w| w.master_of(1, 2) != 1), None);
}

/// Lets replica 4 ask to leave the in-sync set for one second.
fn is_alone_after_leave(w: &mut World) -> bool {
    for _ in 0..10 {
        let own = &w.registry(1).shards[&shard_id(1)];
        let plan = InSyncChange {
            write_ack: None,
            from: own.in_sync.clone(),
            to: [node_id(1)].into(),
            generation: own.generation,
            why_dropped: [(node_id(4), OutOfSyncReason::Left)].into(),
        };
        w.command(1, Input::InSyncPlan(plan));
        w.run(100);
    }
    w.registry(2).shards[&shard_id(1)].in_sync.len() == 1
}

#[test]
fn a_master_that_suspects_the_third_machine_still_tests_its_link_before_its_last_replica_leaves() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    break_link_of_master(&mut w);
    w.partition(&[1, 6], &[3, 5], true);
    w.run(2 * TIMEOUT_MS);
    assert!(!is_alone_after_leave(&mut w));
    w.nodes.get_mut(&node_id(1)).unwrap().loses_large_packets = false;
    assert!((0..5).any(|_| is_alone_after_leave(&mut w)), "the replica itself answers an echo");
}

#[test]
fn a_leaving_replica_is_asked_for_an_echo_instead_of_suspected_voters() {
    for earlier_stalls in 0..3 {
        let mut w = on_three_machines(1, FormatLevel::ECHOES);
        // Echoes go to their partners in turn, so earlier ones decide which partner is next.
        for _ in 0..earlier_stalls {
            delay_replicas(&mut w, 100, 0);
            w.run(200);
            delay_replicas(&mut w, 0, 0);
            w.run(1500);
        }
        w.partition(&[1, 6], &[3, 5], true);
        w.run(2 * TIMEOUT_MS);
        delay_replicas(&mut w, 1000, 0);
        assert!(is_alone_after_leave(&mut w));
        assert_eq!(w.master_of(1, 2), 1, "after {earlier_stalls} stalls");
    }
}

#[test]
fn a_master_lets_its_last_replica_leave_only_when_an_echo_gets_through() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    break_link_of_master(&mut w);
    assert!(!is_alone_after_leave(&mut w));
    // Now the third machine is the sick one. The replica's echo shows that.
    for (n, loses_large_packets) in [(1, false), (3, true), (5, true)] {
        w.nodes.get_mut(&node_id(n)).unwrap().loses_large_packets = loses_large_packets;
    }
    assert!(is_alone_after_leave(&mut w));
}

#[test]
fn a_master_whose_firewall_rejects_its_echoes_does_not_let_its_last_replica_leave() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    w.nodes.get_mut(&node_id(1)).unwrap().refuses_connections = true;
    assert!(!(0..5).any(|_| is_alone_after_leave(&mut w)));
    w.nodes.get_mut(&node_id(1)).unwrap().refuses_connections = false;
    assert!(is_alone_after_leave(&mut w));
}

#[test]
fn a_failed_third_machine_does_not_waive_the_test_before_the_last_replica_leaves() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    [3, 5].into_iter().for_each(|n| w.kill(n));
    w.run(3 * TIMEOUT_MS);
    break_link_of_master(&mut w);
    assert!(!is_alone_after_leave(&mut w));
    w.nodes.get_mut(&node_id(1)).unwrap().loses_large_packets = false;
    assert!(is_alone_after_leave(&mut w));
}

#[test]
fn a_voter_that_has_just_stopped_does_not_keep_the_last_replica_from_leaving() {
    for stopped in [3, 5] {
        let mut w = on_three_machines(1, FormatLevel::ECHOES);
        w.nodes.get_mut(&node_id(stopped)).unwrap().cannot_connect_back = true;
        assert!(is_alone_after_leave(&mut w), "voter {stopped} refuses the echo");
    }
}

#[test]
fn a_master_that_is_alone_says_when_its_link_keeps_its_replica_out() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    let own = &w.registry(1).shards[&shard_id(1)];
    let (expected, from, to) = (own.expected(), own.in_sync.clone(), [node_id(1)].into());
    w.propose(1, Change::SetInSync { shard: shard_id(1), expected, from, to });
    let culprit = |w: &World| w.core(1).slow_writes(w.now_ms).map(|slow| slow.culprit);
    for (loses_large_packets, expected) in [(false, None), (true, Some(Culprit::OwnLink)), (false, None)] {
        w.nodes.get_mut(&node_id(1)).unwrap().loses_large_packets = loses_large_packets;
        w.run(7000);
        assert_eq!(culprit(&w), expected);
    }
}

#[test]
fn a_master_without_a_living_replica_does_not_claim_that_lost_echoes_are_its_own_fault() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    w.kill(4);
    w.run(2 * TIMEOUT_MS);
    break_link_of_master(&mut w);
    delay_replicas(&mut w, 3000, 0);
    w.run(2000);
    assert_eq!(w.core(1).slow_writes(w.now_ms).map(|slow| slow.culprit), Some(Culprit::PathToVoters));
}

#[test]
fn waits_that_a_backlog_explains_are_reported_but_no_machine_is_blamed() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    delay_replicas(&mut w, 0, 0);
    w.nodes.get_mut(&node_id(1)).unwrap().delays.replicas[0].waited_with_backlog_ms = 15_000;
    w.run(5000);
    assert_eq!((blame_of_replica_4(&w), w.master_of(1, 2)), (Blame::Unproven, 1));
    assert_eq!(w.core(1).slow_writes(w.now_ms).map(|slow| slow.culprit), Some(Culprit::Backlog));
}

#[test]
fn several_stalled_replicas_are_not_blamed_and_their_master_steps_down_even_without_echoes() {
    for level in [FormatLevel::FIRST, FormatLevel::ECHOES] {
        let mut w = on_three_machines(2, level);
        delay_replicas(&mut w, 9000, 0);
        w.run(3000);
        assert_eq!((blame_of_replica_4(&w), w.master_of(1, 2)), (Blame::Unproven, 1));
        delay_replicas(&mut w, 11_000, 0);
        assert!(w.run_until(2000, |w| w.master_of(1, 2) != 1).is_some());
    }
}

#[test]
fn a_master_that_is_cut_off_from_all_its_replicas_but_not_from_the_voters_steps_down() {
    for level in [FormatLevel::FIRST, FormatLevel::ECHOES] {
        let mut w = on_three_machines(2, level);
        w.partition(&[1], &[4, 7], true);
        delay_replicas(&mut w, 9000, 0);
        w.run(3 * TIMEOUT_MS);
        let has_stepped_down =
            |w: &World| w.first(|event| matches!(event, Event::StepsDown { .. })).is_some();
        assert!(!has_stepped_down(&w));
        delay_replicas(&mut w, 11_000, 0);
        assert!(w.run_until(3000, has_stepped_down).is_some());
    }
}

#[test]
fn a_replica_is_to_blame_when_the_voters_say_so_or_when_no_echo_is_possible() {
    let mut w = on_three_machines(2, FormatLevel::ECHOES);
    w.kill(4);
    w.run(2 * TIMEOUT_MS);
    assert_eq!(blame_of_replica_4(&w), Blame::Proven);
    assert_eq!(blame_of_replica_4(&on_three_machines(1, FormatLevel::FIRST)), Blame::Proven);
}

#[test]
fn frequent_waits_are_the_replicas_fault_if_echoes_pass_and_the_masters_if_they_fail() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    break_link_of_replica_4(&mut w);
    delay_replicas(&mut w, 0, 12_000);
    w.run(6000);
    assert_eq!((blame_of_replica_4(&w), w.master_of(1, 2)), (Blame::Chronic, 1));
    let culprit = |w: &World| w.core(1).slow_writes(w.now_ms).map(|slow| slow.culprit);
    assert_eq!(culprit(&w), Some(Culprit::Replica(node_id(4))));

    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    delay_replicas(&mut w, 0, 12_000);
    for is_lost in [true, false].repeat(6) {
        w.nodes.get_mut(&node_id(1)).unwrap().loses_large_packets = is_lost;
        w.run(400);
        assert_eq!(blame_of_replica_4(&w), Blame::Unproven);
    }
    assert_eq!(w.master_of(1, 2), 4);
    assert!(
        w.first(|event| matches!(event, Event::HandsOverWhenSlow { culprit: Culprit::OwnLink, .. }))
            .is_some()
    );
}

#[test]
fn a_master_hands_over_if_its_link_is_too_slow_for_any_echo_although_the_log_advances() {
    let mut w = on_three_machines(2, FormatLevel::ECHOES);
    break_link_of_master(&mut w);
    delay_replicas(&mut w, 400, 0);
    assert!(w.run_until(3000, |w| w.master_of(1, 2) != 1).is_some());
}

pub(super) fn send_replies(w: &mut World, bytes_per_second: u64) {
    w.nodes.get_mut(&node_id(1)).unwrap().delays.sent_bytes_per_second = bytes_per_second;
    w.run(1000);
}

#[test]
fn a_master_stays_if_its_replies_fill_its_link_but_not_if_its_log_stalls_for_good() {
    for replicas in [1, 2] {
        let mut w = on_three_machines(replicas, FormatLevel::ECHOES);
        send_replies(&mut w, 2 << 20);
        break_link_of_master(&mut w);
        delay_replicas(&mut w, 400, 12_000);
        assert_eq!(w.run_until(90_000, |w| w.master_of(1, 2) != 1), None);
        assert_eq!(blame_of_replica_4(&w), Blame::Unproven);
        assert_eq!(w.core(1).slow_writes(w.now_ms).map(|slow| slow.culprit), Some(Culprit::FullLink));

        // The waits are remembered for longer than the load lasts. No replica is to blame for them.
        send_replies(&mut w, 0);
        w.nodes.get_mut(&node_id(1)).unwrap().loses_large_packets = false;
        w.run(15_000);
        assert_eq!((blame_of_replica_4(&w), w.master_of(1, 2)), (Blame::Unproven, 1));

        send_replies(&mut w, 2 << 20);
        break_link_of_master(&mut w);
        delay_replicas(&mut w, 6000, 12_000);
        assert!(w.run_until(5000, |w| w.master_of(1, 2) != 1).is_some());
    }
}

#[test]
fn a_replica_is_not_blamed_while_the_replies_of_its_neighbour_fill_their_link() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    // Master 2 shares the machine of replica 4.
    w.nodes.get_mut(&node_id(2)).unwrap().fills_link = true;
    w.nodes.get_mut(&node_id(4)).unwrap().loses_large_packets = true;
    w.run(2000);
    delay_replicas(&mut w, 400, 12_000);
    assert_eq!(w.run_until(10_000, |w| blame_of_replica_4(w) != Blame::Unproven), None);
    w.nodes.get_mut(&node_id(2)).unwrap().fills_link = false;
    assert!(w.run_until(5000, |w| blame_of_replica_4(w) == Blame::Chronic).is_some());
}

#[test]
fn replies_do_not_excuse_a_link_that_has_carried_them_while_writes_were_fast() {
    for (written_bytes, hands_over) in [(100, true), (0, false)] {
        let mut w = on_three_machines(1, FormatLevel::ECHOES);
        for _ in 0..90 {
            w.nodes.get_mut(&node_id(1)).unwrap().delays.log_end.0 += written_bytes;
            send_replies(&mut w, 2 << 20);
        }
        break_link_of_master(&mut w);
        delay_replicas(&mut w, 400, 12_000);
        assert_eq!(w.run_until(5000, |w| w.master_of(1, 2) != 1).is_some(), hands_over);
    }
}

/// Lets the disks of these nodes stand still all the time, for 15 s.
fn stall_disks(w: &mut World, nodes: &[u8]) {
    for n in nodes {
        w.nodes.get_mut(&node_id(*n)).unwrap().delays.disk_pause_ms = 200;
    }
    w.run(15_000);
}

#[test]
fn a_master_with_a_stalling_disk_hands_over_but_equally_slow_disks_change_nothing() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    stall_disks(&mut w, &[1]);
    assert_eq!(w.master_of(1, 2), 4);

    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    stall_disks(&mut w, &[1, 4]);
    delay_replicas(&mut w, 3000, 15_000);
    w.run(4000);
    assert_eq!((blame_of_replica_4(&w), w.master_of(1, 2)), (Blame::Unproven, 1));
    for n in [1, 4] {
        assert_eq!(w.core(n).slow_writes(w.now_ms).map(|slow| slow.culprit), Some(Culprit::OwnDisk));
    }
}

#[test]
fn the_pauses_of_a_replica_do_not_prolong_its_probation_if_the_master_pauses_too() {
    for (stalling, confirms_fault) in [(&[4][..], true), (&[1, 4], false)] {
        let mut w = on_three_machines(1, FormatLevel::ECHOES);
        stall_disks(&mut w, stalling);
        w.run(30_000);
        assert_eq!(w.nodes[&node_id(1)].verdicts[&node_id(4)].confirms_fault, confirms_fault);
    }
}

#[test]
fn one_late_echo_of_the_master_does_not_excuse_the_pauses_of_a_replica_on_probation() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    let own = &w.registry(1).shards[&shard_id(1)];
    let (expected, from, to) = (own.expected(), own.in_sync.clone(), [node_id(1)].into());
    w.propose(1, Change::SetInSync { shard: shard_id(1), expected, from, to });
    stall_disks(&mut w, &[4]);
    // A master that is alone sends one echo in five seconds.
    for fetch_ms in [400, 0] {
        w.nodes.get_mut(&node_id(1)).unwrap().fetch_ms = fetch_ms;
        w.run(5000);
    }
    assert!(w.nodes[&node_id(1)].verdicts[&node_id(4)].confirms_fault);
}

#[test]
fn a_master_hands_over_whose_disk_stands_still_for_a_third_of_the_time() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    for (disk_pause_ms, for_ms) in [(200, 2000), (0, 4000)].repeat(5) {
        w.nodes.get_mut(&node_id(1)).unwrap().delays.disk_pause_ms = disk_pause_ms;
        w.run(for_ms);
    }
    assert_eq!(w.master_of(1, 2), 4);
}

#[test]
fn no_shard_is_handed_to_a_replica_whose_neighbour_on_its_machine_stalls() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    // Master 2 shares the machine of replica 4.
    stall_disks(&mut w, &[1, 2]);
    assert_eq!(w.master_of(1, 3), 1);
}

#[test]
fn one_voter_on_a_healthy_machine_wants_the_lead_when_the_leaders_machine_is_sick() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    assert_eq!(w.leader(1), 1);
    let wanting = |w: &World| (1..=6).filter(|n| w.core(*n).wants_lead(w.now_ms)).collect::<Vec<u8>>();
    assert_eq!(wanting(&w), [0; 0]);
    // Node 6 shares the leader's machine.
    stall_disks(&mut w, &[6]);
    assert_eq!(wanting(&w), [2]);
}

#[test]
fn a_master_whose_lease_keeps_lapsing_says_that_its_writes_wait() {
    let mut w = on_three_machines(1, FormatLevel::FIRST);
    let culprit = |w: &World| w.core(2).slow_writes(w.now_ms).map(|slow| slow.culprit);
    let mut culprits = Vec::new();
    for _ in 0..40 {
        w.partition(&[2], &[1, 3, 4, 5, 6], true);
        w.run(TIMEOUT_MS * 7 / 10);
        w.partition(&[2], &[1, 3, 4, 5, 6], false);
        w.run(TIMEOUT_MS * 3 / 10);
        culprits.push(culprit(&w));
    }
    assert_eq!((culprits[0], culprits[39], w.master_of(2, 1)), (None, Some(Culprit::OwnLink), 2));
}
