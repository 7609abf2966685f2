//! The same measurements with few nodes, with limits for virtual time and bytes.

use crate::changes::measure_changes;
use crate::links::Handshakes;
use crate::measure::{Plan, measure};
use crate::report;
use crate::zones::measure_zone;

const TIMEOUT_MS: u64 = 5000;

fn plan(seed: u64) -> Plan {
    Plan { timeout_ms: TIMEOUT_MS, seed, kills: 3 }
}

#[test]
fn all_nodes_know_a_failure_soon_after_the_node_timeout() {
    for seed in 1..=2 {
        for (count, after_ms) in [(6, 700), (30, 700), (60, 900)] {
            let stats = measure(count, plan(seed));
            for at_ms in stats.all_ms.iter().chain([&stats.cut_known_ms]) {
                assert!(
                    (TIMEOUT_MS - 300..TIMEOUT_MS + after_ms).contains(at_ms),
                    "{count} nodes: {stats:?}"
                );
            }
            assert!(stats.healed_ms <= 1500, "{count} nodes: {stats:?}");
        }
    }
}

#[test]
fn gossip_of_eighty_nodes_stays_within_its_limits_in_every_phase() {
    let stats = measure(80, plan(1));
    let rates = [&stats.calm, &stats.dying, &stats.cut_detection, &stats.lasting_cut].map(|counted| {
        let per_node = |count: u64| count as f64 / counted.window_ms as f64 / 80.0;
        (per_node(counted.total()) * 1000.0, per_node(counted.bytes))
    });
    for (messages, kilobytes) in rates {
        assert!(messages < 90.0 && kilobytes < 40.0, "per second: {rates:?}");
    }
}

#[test]
fn the_same_seed_gives_the_same_page_except_cpu_times() {
    let page = || report::gossip(&[6], 3, &[(TIMEOUT_MS, vec![measure(6, plan(3))])]);
    let without_times = |page: String| {
        page.lines().filter(|line| !line.contains("CPU")).map(str::to_owned).collect::<Vec<_>>()
    };
    assert_eq!(without_times(page()), without_times(page()));
}

#[test]
fn every_node_has_a_change_at_once_and_the_leader_sends_it_to_few() {
    for count in [6, 30, 60] {
        let stats = measure_changes(count, TIMEOUT_MS, 1);
        assert_eq!(stats.in_group, count.min(12));
        assert!(stats.change.ms <= 100 && stats.join.ms <= 700, "{count} nodes: {stats:?}");
        assert!(stats.failover.ms < 2500, "{count} nodes: {stats:?}");
        assert!(stats.change.sent.bytes_of_leader < 20_000, "{count} nodes: {stats:?}");
        // Heartbeats, and one question a second of each node outside the group.
        let per_second = stats.idle.group.messages as f64 * 1000.0 / stats.idle.ms as f64 / count as f64;
        assert!((0.5..10.0).contains(&per_second), "{count} nodes: {per_second} messages each, {stats:?}");
    }
}

#[test]
fn a_zone_that_is_lost_and_returns_stops_the_other_zones_only_for_the_failover() {
    // With few nodes, handshakes must be expensive to load the machines as much as in a large cluster.
    let stats = measure_zone(60, 0, Handshakes { cost_us: 5000, are_paced: true }, 1);
    let failover_ms = stats.failover_ms.expect("all masters of the zone are replaced");
    assert!(failover_ms < 3000 && stats.stop_at_loss_ms <= failover_ms + 100, "{stats:?}");
    assert!(stats.refusals_per_second < 50, "{stats:?}");
    assert!(stats.stop_at_return_ms == 0 && stats.whole_ms.is_some_and(|ms| ms < 20_000), "{stats:?}");
}

#[test]
fn the_page_has_the_programs_text_and_each_part_can_be_measured_alone() {
    let page = include_str!("../../../../docs/internals/gossip-scale.md");
    let [gossip, changes, zones] = report::parts(page);
    assert_eq!(format!("{gossip}{changes}{zones}"), page);
    let without_tables = |text: &str| {
        let is_text = |line: &&str| {
            !line.starts_with('|')
                && !line.starts_with("cargo run")
                && *line != report::NOT_MEASURED.trim_end()
        };
        text.lines().filter(is_text).map(str::to_owned).collect::<Vec<_>>()
    };
    assert_eq!(without_tables(gossip), without_tables(&report::gossip(&[], 1, &[(TIMEOUT_MS, Vec::new())])));
    assert_eq!(without_tables(changes), without_tables(&report::changes(&[], TIMEOUT_MS, 1, &[])));
    assert_eq!(without_tables(zones), without_tables(&report::zones(0, 1, &[])));
}
