//! Tests of the cluster's time, as one node sees it.

use super::*;
use crate::testing::{lone, node_id, record};

/// The right time when the uptime was 0.
const BOOT_MS: u64 = 1_800_000_000_000;
const DAY_MS: i64 = 86_400_000;

/// Node 1 of a cluster. All errors are relative to the right time.
struct Node {
    time: ClusterTime,
    registry: Registry,
    uptime_ms: u64,
}

impl Node {
    /// The cluster has a voter on each of `machines`.
    fn started(machines: &[&str], error_ms: i64) -> Self {
        let mut registry = lone(1, machines[0]);
        for (machine, number) in machines.iter().zip(1..) {
            registry.nodes.insert(node_id(number), record(number, machine));
            registry.voters.insert(node_id(number));
        }
        let mut node = Self { time: ClusterTime::default(), registry, uptime_ms: 0 };
        node.pass(50_000, error_ms);
        node
    }

    fn reading(&self, error_ms: i64) -> u64 {
        (BOOT_MS + self.uptime_ms).saturating_add_signed(error_ms)
    }

    /// Lets time pass. Afterwards the node's own clock has this error.
    fn pass(&mut self, ms: u64, error_ms: i64) {
        self.uptime_ms += ms;
        self.time.set_own_clocks(OwnClocks { machine_ms: self.reading(error_ms), uptime_ms: self.uptime_ms });
        self.time.update(&self.registry, node_id(1));
    }

    fn receive(&mut self, from: u8, machine_ms: u64, median_ms: Option<u64>, round_trip_ms: u64) {
        let clocks = PongClocks { ping_token: 0, machine_ms, median_ms };
        self.time.on_pong(&self.registry, node_id(from), clocks, round_trip_ms);
        self.time.update(&self.registry, node_id(1));
    }

    fn hear(&mut self, from: u8, error_ms: i64) {
        self.receive(from, self.reading(error_ms), None, 0);
    }

    /// The error of the cluster's time.
    fn error_ms(&self) -> Option<i64> {
        Some(self.time.offset_ms()? - BOOT_MS.cast_signed())
    }

    fn is_in_doubt(&self) -> bool {
        self.time.is_in_doubt(&self.registry)
    }
}

fn one_of_three(error_ms: i64) -> Node {
    Node::started(&["a", "b", "c"], error_ms)
}

#[test]
fn one_clock_of_three_may_show_anything_and_two_decide() {
    let mut node = one_of_three(0);
    node.hear(2, 0);
    node.hear(3, 0);
    for error_ms in [DAY_MS, -DAY_MS, 1000, 0] {
        node.pass(100, error_ms);
        assert_eq!(node.error_ms(), Some(0));
        assert_eq!(node.time.own_error_ms(), Some(error_ms).filter(|ms| *ms != 0));
    }
    for machine_ms in [0, u64::MAX] {
        node.receive(2, machine_ms, Some(machine_ms), u64::from(u32::MAX));
        assert_eq!(node.error_ms(), Some(0));
    }
    node.hear(2, DAY_MS);
    node.hear(3, DAY_MS);
    assert_eq!((node.error_ms(), node.time.own_error_ms()), (Some(DAY_MS), Some(-DAY_MS)));
}

#[test]
fn the_clock_of_a_silent_voter_still_counts() {
    let mut node = one_of_three(DAY_MS);
    node.hear(2, 0);
    node.hear(3, 0);
    node.pass(3_600_000, DAY_MS);
    node.hear(2, 0);
    assert_eq!(node.error_ms(), Some(0));
    assert_eq!(node.time.for_pong(7).unwrap().median_ms, Some(node.reading(0)));
}

#[test]
fn a_delayed_pong_does_not_move_the_time() {
    let mut node = one_of_three(DAY_MS);
    for (age_ms, round_trip_ms) in [(0, 0), (9000, 9000), (0, 9000)] {
        for from in [2, 3] {
            node.receive(from, node.reading(-age_ms), None, round_trip_ms);
        }
        assert_eq!(node.error_ms(), Some(0));
    }
}

#[test]
fn a_machine_with_several_voters_counts_once() {
    let mut node = Node::started(&["a", "a", "a", "b", "c"], DAY_MS);
    for (from, error_ms) in [(4, 0), (2, DAY_MS), (3, DAY_MS)] {
        node.hear(from, error_ms);
        assert_eq!(node.error_ms(), None);
    }
    node.hear(5, 0);
    assert_eq!(node.error_ms(), Some(0));

    let mut node = Node::started(&["a", "a", "a"], DAY_MS);
    node.hear(2, 0);
    node.hear(3, 0);
    assert_eq!(node.error_ms(), Some(0), "on one machine each voter counts");
}

#[test]
fn the_voters_of_one_machine_do_not_outvote_the_only_other_machine() {
    // This node and node 2 share the wrong clock. Machine c is then removed, to be replaced.
    let mut node = Node::started(&["a", "a", "b", "c"], DAY_MS);
    [(2, DAY_MS), (3, 0), (4, 0)].into_iter().for_each(|(from, error_ms)| node.hear(from, error_ms));
    node.registry.voters.remove(&node_id(4));
    node.pass(100, DAY_MS);
    assert_eq!((node.error_ms(), node.time.own_error_ms()), (Some(0), Some(DAY_MS)));

    let mut restarted = Node::started(&["a", "a", "b"], DAY_MS);
    restarted.uptime_ms = node.uptime_ms;
    restarted.pass(0, DAY_MS);
    restarted.receive(2, node.reading(DAY_MS), node.time.for_pong(0).unwrap().median_ms, 0);
    restarted.hear(3, 0);
    assert_eq!(restarted.error_ms(), Some(0), "a node that has run for longer knows the time");

    node.hear(3, DAY_MS);
    assert_eq!(node.error_ms(), Some(DAY_MS), "two clocks that agree decide");
}

#[test]
fn the_voters_of_one_machine_adopt_the_time_of_the_only_other_machine_when_it_answers_late() {
    let mut node = Node::started(&["a", "a", "b"], DAY_MS);
    node.hear(2, DAY_MS);
    node.pass(1500, DAY_MS);
    node.receive(3, node.reading(0), Some(node.reading(0)), 0);
    assert_eq!(node.error_ms(), Some(0));
}

#[test]
fn a_node_that_starts_with_a_wrong_clock_waits_for_a_third_clock_but_not_for_ever() {
    let in_doubt = || {
        let mut node = one_of_three(DAY_MS);
        node.pass(60_000, DAY_MS);
        node.hear(2, 0);
        node.pass(THIRD_CLOCK_WAIT_MS_MAX - 1, DAY_MS);
        assert!(node.is_in_doubt());
        node
    };
    let mut node = in_doubt();
    node.hear(3, 0);
    assert_eq!((node.is_in_doubt(), node.error_ms()), (false, Some(0)));

    let mut node = in_doubt();
    node.receive(2, node.reading(0), Some(node.reading(0)), 0);
    assert_eq!((node.is_in_doubt(), node.error_ms()), (false, Some(0)), "node 2 knows the third clock");
    assert_eq!(node.time.for_pong(7).unwrap().median_ms, None, "it passes on only its own median");

    let mut node = in_doubt();
    node.pass(1, DAY_MS);
    assert_eq!((node.is_in_doubt(), node.error_ms()), (false, None));
}

#[test]
fn two_clocks_that_differ_a_little_delay_the_start_only_a_little() {
    let mut node = one_of_three(2000);
    node.hear(2, 0);
    node.pass(THIRD_CLOCK_WAIT_MS_MIN - 1, 2000);
    assert!(node.is_in_doubt());
    node.pass(1, 2000);
    assert!(!node.is_in_doubt());
}

#[test]
fn two_clocks_that_agree_are_enough_to_start_and_to_ignore_a_jump() {
    let mut node = one_of_three(0);
    assert!(node.is_in_doubt());
    node.hear(2, 20);
    node.pass(100, DAY_MS);
    assert_eq!((node.is_in_doubt(), node.error_ms()), (false, Some(0)));
}

#[test]
fn among_voters_of_version_1_0_a_node_uses_its_own_clock_at_once() {
    let mut node = one_of_three(DAY_MS);
    node.time.on_pong_without_clocks(&node.registry, node_id(2));
    node.pass(0, DAY_MS);
    assert_eq!((node.is_in_doubt(), node.error_ms()), (false, None));
}

#[test]
fn a_cluster_that_shrinks_keeps_its_time_until_the_own_clock_is_right() {
    let mut node = one_of_three(DAY_MS);
    node.hear(2, 0);
    node.hear(3, 0);
    node.registry.voters = [node_id(1)].into();
    node.pass(100, DAY_MS);
    assert_eq!(node.error_ms(), Some(0));
    node.pass(100, 0);
    assert_eq!(node.error_ms(), None);
}

#[test]
fn a_node_that_joins_another_cluster_compares_its_clock_again() {
    let mut node = one_of_three(0);
    node.hear(2, 0);
    node.registry.cluster = ClusterId([9; 20]);
    assert!(node.is_in_doubt());
    node.pass(100, 0);
    assert_eq!((node.is_in_doubt(), node.error_ms()), (true, None));
}
