//! Gray failures: nodes that do not receive, do not send, reach only some others, or lose many messages.

use super::*;

/// Each path between master 1 and another voter is intact, cut in one direction, or cut in both. A voter that
/// the master reaches in both directions lets it serve, and any other voter suspects it. So the master either
/// has a lease from a majority, or is replaced.
#[test]
fn whatever_paths_of_a_master_are_cut_one_node_serves_its_slots() {
    for cuts in 0..256_u32 {
        let mut w = three_and_three(u64::from(cuts));
        let mut whole = 0;
        for (at, voter) in (2..=5).enumerate() {
            let (to, from) = (cuts >> (2 * at) & 1 == 1, cuts >> (2 * at + 1) & 1 == 1);
            w.cut_one_way(1, voter, to);
            w.cut_one_way(voter, 1, from);
            whole += usize::from(!to && !from);
        }
        let expected = if whole >= 2 { 1 } else { 4 };
        w.run(TIMEOUT_MS + 1500);
        assert_eq!(w.serving(slot_of_master_1()), [expected], "cuts {cuts:08b}: {:?}", w.events);
        w.run(TIMEOUT_MS);
        assert_eq!(w.serving(slot_of_master_1()), [expected], "cuts {cuts:08b}, later: {:?}", w.events);
        assert!((2..=3).all(|other| w.master_of(other, 2) == other), "no other master is replaced");
    }
}

#[test]
fn a_voter_that_receives_nothing_accuses_no_other_node() {
    for deaf in 1..=5 {
        let mut w = three_and_three(3);
        (1..=6).filter(|n| *n != deaf).for_each(|n| w.cut_one_way(n, deaf, true));
        for _ in 0..5 * TIMEOUT_MS {
            w.run(1);
            let accused = (1..=6).filter(|n| *n != deaf).map(|n| {
                let witness = if n == 6 { 3 } else { 6 };
                let witness = if witness == deaf { 2 } else { witness };
                w.view(witness).node(node_id(n)).unwrap().liveness.failure_reports
            });
            assert_eq!(accused.sum::<usize>(), 0, "node {deaf} suspects all others, and is itself cut off");
        }
    }
}

#[test]
fn a_master_that_loses_half_of_all_messages_serves_most_of_the_time_or_is_replaced() {
    for seed in 0..10 {
        let mut w = three_and_three(seed);
        w.lossy.insert(node_id(1));
        let (mut served_ms, over_ms) = (0, 30_000);
        for _ in 0..over_ms {
            w.run(1);
            let serving = w.serving(slot_of_master_1()).len();
            assert!(serving <= 1, "seed {seed}");
            served_ms += serving;
        }
        assert!(served_ms * 2 > over_ms, "seed {seed}: served for {served_ms} of {over_ms} ms");
    }
}

/// The leader of the metadata group may be on one side of the cut, and the replica that has to take over on
/// the other.
#[test]
fn a_killed_master_is_replaced_although_the_path_between_two_machines_is_cut() {
    // Masters 1, 2 and 3 have the replicas 4, 5 and 6.
    let machines = [[1, 6], [2, 4], [3, 5]];
    for (third, master) in (0..3).flat_map(|third| (1..=3).map(move |master| (third, master))) {
        let mut w = three_machines(u64::from(master));
        let votes = |n: &u8| *n != master && w.registry(1).voters.contains(&node_id(*n));
        if !machines[third].iter().any(votes) {
            // No voter is left that reaches a majority.
            continue;
        }
        w.partition(&machines[(third + 1) % 3], &machines[(third + 2) % 3], true);
        w.kill_process(master);
        let slot = [0, 6000, 12_000][usize::from(master) - 1];
        let has_taken_over = |w: &World| w.serving(slots(slot, slot)) == [master + 3];
        let waited = w.run_until(2 * THREE_MACHINES_TIMEOUT_MS, has_taken_over);
        assert!(waited.is_some(), "master {master}, machine {third} reaches both others: {:?}", w.events);
    }
}

#[test]
fn a_killed_voters_vote_goes_to_a_node_that_the_leader_hears_of_only_through_others() {
    let mut w = three_machines(1);
    assert_eq!((w.leader(1), w.registry(1).voters.contains(&node_id(6))), (1, false));
    w.partition(&[1], &[6], true);
    w.run(THREE_MACHINES_TIMEOUT_MS + 2000);
    w.kill_process(3);
    let has_moved = |w: &World| w.registry(1).voters.contains(&node_id(6));
    assert!(w.run_until(3000, has_moved).is_some(), "{:?}", w.events);
}
