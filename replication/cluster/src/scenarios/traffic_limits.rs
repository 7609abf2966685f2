//! A master tells a dead path to its replica from a traffic limit on its own machine.

use holdfast_ids::{FormatLevel, Lsn};

use super::sick_machines::{
    blame_of_replica_4, delay_replicas, hold_up_replica_4, on_three_machines, send_replies,
};
use super::*;
use crate::election::echoes::FETCH_BYTES;
use crate::in_sync::evidence::Blame;

#[test]
fn a_master_that_limits_the_traffic_to_each_destination_does_not_blame_its_replica() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    // The log uses up the limit for the replica. The limit for the third machine allows a short echo.
    hold_up_replica_4(&mut w);
    w.nodes.get_mut(&node_id(1)).unwrap().loses_long_echoes = true;
    delay_replicas(&mut w, 3000, 12_000);
    // The third machine's link may be the slow one, so the master does not hand over either.
    for owed_bytes in [500_000, 30_000] {
        w.nodes.get_mut(&node_id(1)).unwrap().delays.replicas[0].owed_bytes = owed_bytes;
        let has_changed = |w: &World| w.master_of(1, 2) != 1 || blame_of_replica_4(w) != Blame::Unproven;
        assert_eq!(w.run_until(45_000, has_changed), None);
    }
}

#[test]
fn a_path_counts_as_dead_only_after_a_third_machine_has_fetched_more_than_the_replica_was_sent() {
    for (burst_bytes, master, blame) in [(16 << 20, 4, Blame::Unproven), (u64::MAX, 1, Blame::Proven)] {
        let mut w = on_three_machines(1, FormatLevel::ECHOES);
        for log_end in [1, 16 << 20] {
            w.nodes.get_mut(&node_id(1)).unwrap().delays.log_end = Lsn(log_end);
            w.run(200);
        }
        let limited = w.nodes.get_mut(&node_id(1)).unwrap();
        limited.fetches_left = burst_bytes / FETCH_BYTES;
        limited.loses_echoes_to_replica = true;
        delay_replicas(&mut w, 11_000, 0);
        w.run_until(10_000, |w| w.master_of(1, 2) != 1 || blame_of_replica_4(w) != Blame::Unproven);
        assert_eq!((w.master_of(1, 2), blame_of_replica_4(&w)), (master, blame));
    }
}

#[test]
fn replies_during_a_stall_do_not_put_off_the_verdict_on_a_dead_path() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    (0..10).for_each(|_| send_replies(&mut w, 700 << 10));
    let master = w.nodes.get_mut(&node_id(1)).unwrap();
    master.fetch_ms = 5;
    master.loses_echoes_to_replica = true;
    let is_blamed = |tenths: &u64| {
        delay_replicas(&mut w, 100 * tenths, 0);
        w.nodes.get_mut(&node_id(1)).unwrap().delays.replicas[0].owed_bytes = 2000;
        w.run(100);
        blame_of_replica_4(&w) == Blame::Proven
    };
    let tenths = (1..600).find(is_blamed);
    assert!(tenths.is_some_and(|tenths| tenths < 130), "{tenths:?}");
}

#[test]
fn a_thin_link_to_the_third_machine_does_not_hide_a_dead_path_after_a_bulk_load() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    for log_end in [1, 16 << 20] {
        w.nodes.get_mut(&node_id(1)).unwrap().delays.log_end = Lsn(log_end);
        w.run(200);
    }
    delay_replicas(&mut w, 60_000, 0);
    let master = w.nodes.get_mut(&node_id(1)).unwrap();
    master.delays.replicas[0].owed_bytes = 2000;
    master.fetch_ms = 160;
    master.loses_echoes_to_replica = true;
    assert!(w.run_until(25_000, |w| blame_of_replica_4(w) == Blame::Proven).is_some());
}

#[test]
fn one_slow_transfer_to_the_third_machine_does_not_rule_out_a_traffic_limit() {
    let mut w = on_three_machines(1, FormatLevel::ECHOES);
    for log_end in [1, 32 << 20] {
        w.nodes.get_mut(&node_id(1)).unwrap().delays.log_end = Lsn(log_end);
        w.run(200);
    }
    let limited = w.nodes.get_mut(&node_id(1)).unwrap();
    limited.fetches_left = (32 << 20) / FETCH_BYTES;
    limited.loses_echoes_to_replica = true;
    delay_replicas(&mut w, 60_000, 0);
    // The third machine is busy for a moment, and fetches at 1.6 MB/s.
    for fetch_ms in [5, 40] {
        w.nodes.get_mut(&node_id(1)).unwrap().fetch_ms = fetch_ms;
        w.run(700);
    }
    w.nodes.get_mut(&node_id(1)).unwrap().fetch_ms = 5;
    w.run_until(20_000, |w| w.master_of(1, 2) != 1 || blame_of_replica_4(w) != Blame::Unproven);
    assert_eq!((w.master_of(1, 2), blame_of_replica_4(&w)), (4, Blame::Unproven));
}

#[test]
fn the_bursts_that_a_limit_allows_to_several_voters_do_not_add_up() {
    let cases = [(48 << 20, false), (u64::MAX, true)];
    for ((burst_bytes, is_blamed), owed_bytes) in cases.into_iter().flat_map(|it| [(it, 2000), (it, 5 << 20)])
    {
        let mut w = on_three_machines(1, FormatLevel::ECHOES);
        for log_end in [1, 48 << 20] {
            w.nodes.get_mut(&node_id(1)).unwrap().delays.log_end = Lsn(log_end);
            w.run(200);
        }
        let limited = w.nodes.get_mut(&node_id(1)).unwrap();
        limited.fetches_left_to = [3, 5].map(|n| (node_id(n), burst_bytes / FETCH_BYTES)).into();
        limited.fetch_ms = 5;
        limited.loses_echoes_to_replica = true;
        let is_blamed_after = |tenths: &u64| {
            delay_replicas(&mut w, 100 * tenths, 0);
            w.nodes.get_mut(&node_id(1)).unwrap().delays.replicas[0].owed_bytes = owed_bytes;
            w.run(100);
            w.master_of(1, 2) == 1 && blame_of_replica_4(&w) != Blame::Unproven
        };
        let tenths = (1..600).find(is_blamed_after);
        assert_eq!(tenths.is_some(), is_blamed, "{tenths:?}");
        assert!(tenths < Some(170), "a second voter puts off the verdict: {tenths:?}");
    }
}
