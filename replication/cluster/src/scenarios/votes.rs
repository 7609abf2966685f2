//! Votes move to living nodes while others are killed or stop.

use super::*;

fn all_served(w: &World) -> bool {
    [0, 6000, 12_000].iter().all(|slot| w.serving(slots(*slot, *slot)).len() == 1)
}

#[test]
fn three_processes_are_killed_two_of_them_at_once_and_all_slots_are_served_again() {
    for (seed, [one, two, three]) in
        [[1, 2, 3], [1, 2, 6], [2, 3, 1], [3, 1, 5], [1, 5, 3], [4, 5, 6]].into_iter().enumerate()
    {
        let mut w = three_machines(seed as u64);
        w.kill_process(one);
        w.kill_process(two);
        assert!(w.run_until(3000, all_served).is_some(), "{one} and {two}: {:?}", w.events);
        w.run(3000);
        w.kill_process(three);
        w.run(200);
        assert!(w.run_until(3000, all_served).is_some(), "{one}, {two} and {three}: {:?}", w.events);
    }
}

#[test]
fn masters_serve_while_all_replicas_stop_one_after_the_other() {
    let mut w = three_machines(1);
    for n in [4, 5, 6] {
        w.command(n, Input::CanVote(false));
        w.run(1500);
        // No node notices that it is gone before the node timeout has passed.
        w.kill(n);
        for _ in 0..1500 {
            w.run(1);
            assert!(all_served(&w), "{n} has stopped: {:?}", w.events);
        }
    }
}

#[test]
fn a_node_whose_raft_has_stopped_loses_its_vote() {
    let mut w = three_machines(1);
    w.command(2, Input::CanVote(false));
    let has_moved = |w: &World| !w.registry(1).voters.contains(&node_id(2)) && w.has_group_followed(1);
    assert!(w.run_until(1000, has_moved).is_some());
    w.run(3000);
    assert!(has_moved(&w) && all_served(&w));
}

/// Four nodes have three voters. The first election after the change needs to know when the leases of the
/// former voters end, but two of the former voters are dead and cannot report that.
#[test]
fn an_election_ends_although_most_of_the_former_voters_are_dead() {
    for after_ms in (0..80).step_by(8) {
        let mut w = World::with_timeout(cluster(2, 1), after_ms, |_| 15_000);
        let before = w.registry(4).voters.clone();
        assert_eq!(before, BTreeSet::from([1, 2, 3].map(node_id)));
        w.kill_process(1);
        let moved = w.run_until(3000, |w| w.registry(4).voters != before && w.has_group_followed(4));
        assert!(moved.is_some(), "{:?}", w.events);
        w.run(after_ms);
        w.kill_process(2);
        let ends = |w: &World| w.serving(slots(0, 0)) == [3] && w.serving(slots(16_383, 16_383)) == [4];
        assert!(w.run_until(5000, ends).is_some(), "{after_ms} ms: {:?}", w.events);
    }
}
