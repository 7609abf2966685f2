//! Nodes stand still, or are cut off: requests wait before they are refused.

use super::*;

/// The default node timeout. The lease is much shorter.
const DEFAULT_TIMEOUT_MS: u64 = 4000;
const ALL: [u8; 6] = [1, 2, 3, 4, 5, 6];

fn with_default_timers(seed: u64) -> World {
    let mut w = World::with_timeout(cluster(3, 1), seed, |_| DEFAULT_TIMEOUT_MS);
    w.run(2000 + 170 * seed);
    w
}

fn has_refused(w: &World) -> bool {
    ALL.iter().any(|n| w.view(*n).routes.down.is_some())
}

#[test]
fn no_node_refuses_requests_when_any_nodes_stand_still_for_less_than_the_node_timeout() {
    // A master, its replica, all other nodes, all nodes.
    for (seed, paused) in (0..).zip([&[1][..], &[4], &ALL[1..], &ALL]) {
        for pause_ms in [2500, 3700] {
            let mut w = with_default_timers(seed);
            paused.iter().for_each(|n| w.freeze(*n, true));
            assert_eq!(w.run_until(pause_ms, has_refused), None, "while {paused:?} stand still");
            paused.iter().for_each(|n| w.freeze(*n, false));
            assert_eq!(w.run_until(1500, has_refused), None, "{paused:?} stood still for {pause_ms} ms");
            assert!(w.all_ok() && w.write(1));
        }
    }
}

#[test]
fn a_master_that_is_cut_off_serves_nothing_while_it_holds_requests_and_refuses_after_the_node_timeout() {
    let mut w = with_default_timers(1);
    w.partition(&[1], &ALL[1..], true);
    let held_ms = w.run_until(2000, |w| w.view(1).routes.held_for.is_some()).expect("two lease times");
    let has_stopped_holding = |w: &World| {
        assert!(!w.view(1).routes.serves(slot_of_master_1().first));
        w.view(1).routes.held_for.is_none()
    };
    let refused_ms = held_ms + w.run_until(DEFAULT_TIMEOUT_MS, has_stopped_holding).expect("a refusal");
    assert!((DEFAULT_TIMEOUT_MS..DEFAULT_TIMEOUT_MS + 500).contains(&refused_ms), "{refused_ms} ms");
    assert_eq!(w.view(1).routes.down, Some(DownReason::Minority));
}

#[test]
fn a_master_holds_no_requests_when_the_processes_of_most_voters_have_ended() {
    let mut w = with_default_timers(1);
    ALL[1..].iter().for_each(|n| w.kill_process(*n));
    assert_eq!(w.run_until(2000, |w| w.view(1).routes.held_for.is_some()), None);
    assert_eq!(w.view(1).routes.down, Some(DownReason::NoLease));
}

#[test]
fn a_master_that_was_replaced_during_a_short_pause_serves_none_of_the_requests_that_it_holds() {
    let mut w = with_default_timers(1);
    assert_ne!(w.leader(2), 2);
    let slot = slots(6000, 6000);
    w.freeze(2, true);
    w.without_registries.insert(node_id(2));
    w.command(5, asked(AdminRequest::Failover(Failover::Force)));
    w.run(2500);
    assert_eq!(w.serving(slot), [5]);
    w.freeze(2, false);
    w.run(200);
    assert!(w.view(2).routes.held_for.is_some() && !w.view(2).routes.serves(slot.first));
    w.without_registries.clear();
    assert!(w.run_until(1000, World::all_ok).is_some());
    assert!(matches!(w.view(2).routes.owner(slot.first), gossip::view::Owner::MyMaster(_)));
}

/// The master of the first shard after `nodes` have stood still `times` times.
fn master_after_stutters(nodes: &[u8], stands_ms: u64, runs_ms: u64, times: u64) -> u8 {
    let mut w = with_default_timers(1);
    let (shard, own) = w.registry(1).shard_of(node_id(1)).unwrap();
    let (expected, from, to) = (own.expected(), own.in_sync.clone(), own.members().collect());
    w.propose(1, Change::SetInSync { shard, expected, from, to });
    for (is_frozen, ms) in (0..times).flat_map(|_| [(true, stands_ms), (false, runs_ms)]) {
        nodes.iter().for_each(|n| w.freeze(*n, is_frozen));
        w.run(ms);
    }
    w.run(1000);
    w.master_of(1, 2)
}

#[test]
fn a_master_hands_over_if_it_stands_still_for_much_of_the_time_and_its_replica_does_not() {
    assert_eq!(master_after_stutters(&[1], 1000, 200, 20), 4);
    assert_eq!(master_after_stutters(&[1], 200, 50, 100), 4);
    assert_eq!(master_after_stutters(&[1], 2500, 500, 3), 1);
    assert_eq!(master_after_stutters(&[1], 1000, 2000, 9), 1);
    assert_eq!(master_after_stutters(&[1], 1000, 2000, 15), 4);
    assert_eq!(master_after_stutters(&[1], 1000, 4000, 15), 1);
    assert_eq!(master_after_stutters(&[1, 4], 1000, 200, 20), 1);
}
