//! At every moment at most one node serves a slot.

use super::*;

/// Links from and to the master are cut in one or both directions, it is frozen, and failovers are forced. At
/// every millisecond at most one node serves its slots. Once everything is repaired, one node does.
#[test]
fn two_masters_never_serve_a_slot_at_once() {
    let successions = count_successions_under_faults(Changing::Nothing);
    assert!(successions > 50, "{successions}");
}

/// The same, while the voters change again and again.
#[test]
fn two_masters_never_serve_a_slot_at_once_while_voters_change() {
    let successions = count_successions_under_faults(Changing::Voters);
    assert!(successions > 50, "{successions}");
}

/// The same, while nodes get longer and shorter timeouts and leases, one node at a time.
#[test]
fn two_masters_never_serve_a_slot_at_once_while_durations_change() {
    let successions = count_successions_under_faults(Changing::Durations);
    assert!(successions > 50, "{successions}");
}

#[derive(Clone, Copy, PartialEq)]
enum Changing {
    Nothing,
    Voters,
    Durations,
}

/// Returns how often the master changed.
fn count_successions_under_faults(changing: Changing) -> u64 {
    let (mut successions, mut changes) = (0, 0);
    for seed in 0..40 {
        let mut w = three_and_three(seed);
        let mut rng = crate::gossip::random::Random::new(seed);
        for _ in 0..12 {
            let master = w.master_of(1, 2);
            let others: Vec<u8> = (1..=6).filter(|n| *n != master).collect();
            match rng.below(7) {
                0 => {
                    // Some nodes still hear the master, and it hears some. Voters that know of the election
                    // grant it no more leases.
                    for &other in &others {
                        w.cut_one_way(master, other, rng.below(2) == 0);
                        w.cut_one_way(other, master, rng.below(3) == 0);
                    }
                }
                1 => w.partition(&[master], &others, true),
                2 => w.freeze(master, true),
                3 => {
                    let replica = if master == 1 { 4 } else { 1 };
                    w.command(replica, asked(AdminRequest::Failover(Failover::Force)));
                    if rng.below(2) == 0 {
                        w.without_registries.insert(node_id(master));
                    }
                }
                4 => {
                    // Its machine, or a firewall in front of it, refuses connections from some or all of the
                    // others.
                    let (some, of) = (1 + rng.below(3), 3);
                    for &other in &others {
                        w.reject(other, master, rng.below(of) < some);
                    }
                }
                5 => {
                    w.kill_process(master);
                    if rng.below(2) == 0 {
                        w.run(rng.below(600) as u64);
                        w.start(master);
                    }
                }
                _ => {
                    // It receives no more registries and goes on with the one it has.
                    w.without_registries.insert(node_id(master));
                }
            }
            let until = w.now_ms + 200 + rng.below(7000) as u64;
            while w.now_ms < until {
                w.run(1);
                if changing == Changing::Durations && rng.below(300) == 0 {
                    let node = w.nodes.get_mut(&node_id(rng.below(6) as u8 + 1)).unwrap();
                    node.settings.node_timeout_ms = [500, TIMEOUT_MS, 6000][rng.below(3)];
                    node.settings.lease_ms = [300, 900, 3000][rng.below(3)];
                    let (n, settings) = (node_number(node.id), node.settings);
                    w.command(n, Input::Settings(settings));
                    changes += 1;
                }
                if changing == Changing::Voters && rng.below(300) == 0 {
                    // Refused until the previous change of voters is finished. Impossible without a majority.
                    let from = w.registry(others[0]).voters.clone();
                    let first = rng.below(6) as u8;
                    let to = (0..[1, 3, 5][rng.below(3)]).map(|n| node_id((first + n) % 6 + 1)).collect();
                    let outcome = w.try_propose(others[0], Change::SetVoters { from, to });
                    changes += u64::from(outcome == Some(Outcome::Done));
                }
                let serving = w.serving(slot_of_master_1());
                assert!(serving.len() <= 1, "seed {seed}, at {}: {serving:?}", w.now_ms);
            }
            if rng.below(2) == 0 {
                others.iter().for_each(|other| w.reject(*other, master, false));
                w.partition(&[master], &others, false);
                w.freeze(master, false);
                if w.is_down(master) {
                    w.start(master);
                }
                w.without_registries.clear();
            }
            successions += u64::from(w.master_of(1, others[0]) != master);
        }
        for n in 1..=6 {
            w.freeze(n, false);
            (1..=6).for_each(|other| w.reject(other, n, false));
            w.partition(&[n], &(1..=6).collect::<Vec<_>>(), false);
            if w.is_down(n) {
                w.start(n);
            }
        }
        w.without_registries.clear();
        assert!(w.run_until(30_000, |w| w.serving(slot_of_master_1()).len() == 1).is_some(), "seed {seed}");
    }
    assert!(changing == Changing::Nothing || changes > 100, "{changes}");
    successions
}
