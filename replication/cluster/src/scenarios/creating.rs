//! How nodes form a cluster (CLUSTER MEET).

use super::*;

#[test]
fn redis_cli_create_forms_one_cluster() {
    for seed in 0..5 {
        let mut w = World::lone(6, seed, |_| "a");
        w.run(500);
        for n in 1..=3u8 {
            let first = u16::from(n - 1) * 5461;
            let last = if n == 3 { 16383 } else { first + 5460 };
            w.propose(n, Change::AssignSlots { node: node_id(n), slots: [slots(first, last)].into() });
        }
        for n in 1..=6 {
            w.propose(n, Change::SetConfigEpoch { node: node_id(n), epoch: Epoch(n.into()) });
        }
        w.run(50);
        for n in 2..=6 {
            w.command(n, asked(AdminRequest::Meet(target(1))));
        }
        let took = w.run_until(3000, |w| (1..=6).all(|n| w.view(n).nodes.len() == 6));
        assert!(took.is_some_and(|ms| ms < 1500), "{took:?}");
        for n in 4..=6 {
            let change = Change::Replicate { node: node_id(n), master: node_id(n - 3), node_is_empty: true };
            assert_eq!(w.propose(1, change), Outcome::Done);
        }
        assert!(w.run_until(5000, World::all_ok).is_some());
        let epochs: BTreeSet<u64> = w.registry(1).shards.values().map(|s| s.epoch.0).collect();
        assert_eq!(epochs, BTreeSet::from([1, 2, 3]));
        assert_eq!(w.view(5).stats.slots_ok, 16384);
        // More nodes become voters now. No node stops serving meanwhile.
        let mut five_ms = None;
        for _ in 0..5000 + TIMEOUT_MS {
            w.run(1);
            let serving = [slots(0, 0), slots(6000, 6000), slots(16383, 16383)].map(|slot| w.serving(slot));
            assert_eq!(serving, [[1], [2], [3]], "seed {seed}, at {}: {:?}", w.now_ms, w.registry(1).voters);
            assert!(w.all_ok(), "seed {seed}, at {}", w.now_ms);
            if five_ms.is_none() && w.registry(1).voters.len() == 5 {
                five_ms = Some(w.now_ms);
            }
        }
        assert!(five_ms.is_some(), "five voters on one machine");
        assert!(w.registry(1).former_voters.is_empty(), "the former voters count no more");
    }
}

#[test]
fn one_node_may_meet_all_others() {
    for seed in 0..5 {
        let mut w = World::lone(6, seed, |_| "a");
        w.run(500);
        for n in 2..=6 {
            w.command(1, asked(AdminRequest::Meet(target(n))));
        }
        let one_cluster = |w: &World| (1..=6).all(|n| w.view(n).nodes.len() == 6);
        assert!(w.run_until(10_000, one_cluster).is_some(), "seed {seed}");
        w.run(3000);
        assert_eq!((1..=6).map(|n| w.registry(n).cluster).collect::<BTreeSet<_>>().len(), 1);
    }
}

#[test]
fn two_lone_nodes_that_meet_each_other_end_in_one_cluster() {
    for seed in 0..20 {
        let mut w = World::lone(2, seed, |_| "a");
        w.run(400 + seed);
        w.command(1, asked(AdminRequest::Meet(target(2))));
        w.command(2, asked(AdminRequest::Meet(target(1))));
        assert!(w.run_until(5000, |w| (1..=2).all(|n| w.view(n).nodes.len() == 2)).is_some());
        assert_eq!(w.registry(1).cluster, w.registry(2).cluster);
    }
}

#[test]
fn two_clusters_with_more_than_one_node_or_data_are_not_merged() {
    let mut w = World::lone(4, 1, |_| "a");
    w.run(500);
    w.command(2, asked(AdminRequest::Meet(target(1))));
    w.command(4, asked(AdminRequest::Meet(target(3))));
    w.run(2000);
    w.command(1, asked(AdminRequest::Meet(target(3))));
    w.run(2000);
    let refused = |e: &Event| matches!(e, Event::MeetFailed { refusal: Some(Refusal::MergeRefused), .. });
    assert!(w.first(refused).is_some());
    assert_ne!(w.registry(1).cluster, w.registry(3).cluster);

    let mut w = World::lone(3, 1, |_| "a");
    w.run(500);
    for n in 1..=2 {
        w.command(n, Input::HoldsKeys(true));
    }
    w.command(1, asked(AdminRequest::Meet(target(2))));
    w.command(3, asked(AdminRequest::Meet(target(2))));
    w.run(2000);
    assert_ne!(w.registry(1).cluster, w.registry(2).cluster, "both hold keys");
    assert_eq!(w.registry(3).cluster, w.registry(2).cluster, "the empty one joins");
    w.command(1, Input::HoldsKeys(false));
    w.command(2, asked(AdminRequest::Meet(target(1))));
    w.run(2000);
    assert_eq!(w.registry(1).cluster, w.registry(2).cluster, "the larger cluster asks the lone node to join");
}

#[test]
fn a_meeting_with_a_silent_node_is_given_up() {
    let mut w = World::lone(2, 1, |_| "a");
    w.run(500);
    w.kill(2);
    w.command(1, asked(AdminRequest::Meet(target(2))));
    w.run(51_000);
    assert!(w.first(|e| matches!(e, Event::MeetFailed { refusal: None, .. })).is_some());
}

#[test]
fn a_meeting_with_a_closed_port_fails_at_once_and_the_next_one_begins() {
    let mut w = World::lone(3, 1, |_| "a");
    w.run(500);
    w.kill(2);
    w.command(1, asked(AdminRequest::Meet(target(2))));
    w.command(1, asked(AdminRequest::Meet(target(3))));
    w.run(600);
    assert!(w.core(1).is_meeting(&target(2)), "its machine may be starting");
    w.kill_process(2);
    let refused = |e: &Event| matches!(e, Event::MeetFailed { refusal: Some(Refusal::NotReached(_)), .. });
    assert!(w.run_until(700, |w| w.first(refused).is_some()).is_some());
    assert!(!w.core(1).is_meeting(&target(2)));
    assert!(w.run_until(300, |w| w.view(3).nodes.len() == 2).is_some());
}
