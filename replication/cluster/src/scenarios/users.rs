//! When a change of the users is answered, no node applies the old rules.

use super::*;
use crate::gossip::random::Random;
use crate::registry::stored_users::UserRules;

/// Changes the users at node `n`, which then waits for the others. Returns the new version.
fn begin_change(w: &mut World, n: u8) -> Option<u64> {
    let users = &w.registry(n).users;
    let version = users.version + 1;
    let change = users.change_to(&UserRules::from([("app".to_string(), version.to_string())]));
    assert_eq!(w.try_propose(n, Change::SetUsers(change))?, Outcome::Done);
    w.answers.clear();
    w.command(n, asked(AdminRequest::AwaitUsers { version }));
    Some(version)
}

/// Changes the users at node `n`, and returns how long the answer took.
fn change(w: &mut World, n: u8) -> u64 {
    let version = begin_change(w, n).expect("a majority");
    let took_ms = w.run_until(4 * TIMEOUT_MS, |w| !w.answers.is_empty()).expect("an answer");
    assert_eq!((&w.answers[..], going_by_older(w, version)), (&[Ok(())][..], Vec::new()));
    took_ms
}

/// The nodes that still use ACL users older than `version`. Frozen nodes are included: they may wake at any
/// moment.
fn going_by_older(w: &World, version: u64) -> Vec<u8> {
    let relies_on_older = |n: &u8| {
        !w.is_down(*n)
            && w.view(*n).registry.users.version < version
            && w.now_ms < w.core(*n).users_known_until_ms()
    };
    (1..=6).filter(relies_on_older).collect()
}

fn with_users(seed: u64) -> World {
    let mut w = three_and_three(seed);
    change(&mut w, 1);
    w.run(2 * TIMEOUT_MS);
    w
}

#[test]
fn a_change_is_answered_at_once_when_all_nodes_run_and_they_go_on_serving() {
    let mut w = with_users(1);
    for n in 1..=6 {
        assert!(change(&mut w, n) < 100);
    }
    let lacks_lease = |w: &World| (1..=6).any(|n| w.core(n).users_known_until_ms() <= w.now_ms);
    assert_eq!(w.run_until(3 * TIMEOUT_MS, lacks_lease), None);
}

#[test]
fn a_change_waits_for_a_node_that_was_just_cut_off_and_not_for_one_that_is_long_gone() {
    let mut w = with_users(1);
    w.partition(&[6], &[1, 2, 3, 4, 5], true);
    assert!(change(&mut w, 5) >= TIMEOUT_MS);
    w.run(2 * TIMEOUT_MS);
    assert!(change(&mut w, 5) < 100);
    w.partition(&[6], &[1, 2, 3, 4, 5], false);
    assert!(w.run_until(1000, |w| w.core(6).users_known_until_ms() > w.now_ms).is_some());
    assert_eq!(going_by_older(&w, 3), []);
}

#[test]
fn a_change_waits_for_a_node_that_was_forgotten_while_it_was_cut_off() {
    let mut w = with_users(1);
    w.partition(&[6], &[1, 2, 3, 4, 5], true);
    assert_eq!(w.propose(1, Change::ForgetNode { node: node_id(6), by: node_id(1) }), Outcome::Done);
    change(&mut w, 1);
}

#[test]
fn a_node_that_hears_the_voters_but_gets_no_registry_stops_relying_on_its_users() {
    for mut w in [three_and_three(1), with_users(1)] {
        w.without_registries.insert(node_id(6));
        change(&mut w, 1);
    }
}

#[test]
fn a_node_that_is_cut_off_after_its_own_change_answers_with_an_error() {
    let mut w = with_users(1);
    begin_change(&mut w, 6);
    w.partition(&[6], &[1, 2, 3, 4, 5], true);
    w.run(4 * TIMEOUT_MS);
    assert_eq!(w.answers, [Err(AdminError::UsersNotConfirmed)]);
}

#[test]
fn a_change_that_is_based_on_older_users_is_void() {
    let mut w = with_users(1);
    let late = w.registry(1).users.change_to(&UserRules::new());
    change(&mut w, 2);
    assert_eq!(w.propose(1, Change::SetUsers(late)), Outcome::Refused(Refusal::UsersChanged));
}

#[test]
fn no_node_goes_by_old_users_after_the_answer_under_random_faults() {
    let mut answered = 0;
    for seed in 0..30 {
        let (mut w, mut rng) = (with_users(seed), Random::new(seed));
        let mut node = || 1 + rng.below(6) as u8;
        let mut oldest_allowed = 1;
        for _ in 0..8 {
            let (victim, other, asker) = (node(), node(), node());
            let rest: Vec<u8> = (1..=6).filter(|n| *n != victim).collect();
            match node() {
                1 => w.partition(&[victim], &rest, true),
                2 => w.cut_one_way(victim, other, true),
                3 => w.freeze(victim, true),
                4 => w.without_registries.extend([node_id(victim)]),
                5 => w.start(victim),
                _ => w.partition(&[victim], &[other, node(), node()], true),
            }
            w.run(u64::from(node() - 1) * TIMEOUT_MS / 3);
            if let Some(version) = begin_change(&mut w, asker) {
                w.run_until(4 * TIMEOUT_MS, |w| !w.answers.is_empty());
                if w.answers == [Ok(())] {
                    (oldest_allowed, answered) = (version, answered + 1);
                }
            }
            let is_broken = |w: &World| !going_by_older(w, oldest_allowed).is_empty();
            assert_eq!(w.run_until(200, is_broken), None, "seed {seed}");
            if node() > 2 {
                w.partition(&[1, 2, 3, 4, 5, 6], &[1, 2, 3, 4, 5, 6], false);
                w.without_registries.clear();
                (1..=6).for_each(|n| w.freeze(n, false));
            }
            assert_eq!(w.run_until(500, is_broken), None, "seed {seed}");
        }
    }
    assert!(answered > 100, "{answered}");
}
