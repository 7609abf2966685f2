//! One of three machines becomes sick, and is then destroyed with its disk. The other two must serve every
//! acknowledged write without an operator. Needs root. `docs/internals/sick-machine.md` has the results.

mod combinations;
mod etcd;
mod full_link;
mod holdfast;
mod machines;
mod run;
mod sickness;
mod store;
mod writers;

use std::panic::catch_unwind;

use anyhow::anyhow;
use holdfast_harness::cluster::Suite;
use holdfast_test_support::long_run::setting;
use holdfast_test_support::needs::require_programs;
use parking_lot::Mutex;

use combinations::{Combination, Layout, Load, Place};
use etcd::Etcd;
use holdfast::Holdfast;
use run::{Destruction, run};
use sickness::Sickness;
use store::Store;

const SUITE: Suite = crate::suite("sick_machine");

fn destroy_sick_master(sickness: Sickness, layout: Layout, destruction: Destruction) {
    destroy_sick_machine(
        Combination { sickness, place: Place::Master, load: Load::Light, layout },
        destruction,
    );
}

fn destroy_sick_machine(combination: Combination, destruction: Destruction) {
    require_programs(&["ip", "nft"]);
    let Combination { sickness, layout, .. } = combination;
    let directory = SUITE.empty_directory(&format!("{sickness:?}-{layout:?}"));
    if let Err(error) = run::<Holdfast>(&directory, combination, destruction) {
        panic!("{error:#}\nThe logs are in {}", directory.display());
    }
}

#[test]
fn timed_a_replica_set_survives_a_master_that_loses_large_packets_and_is_destroyed() {
    destroy_sick_master(Sickness::LargePacketsLost, Layout::ReplicaSet, Destruction::WhenWritesAreServed);
}

#[test]
fn timed_three_shards_survive_a_machine_that_loses_large_packets_and_is_destroyed() {
    destroy_sick_master(
        Sickness::LargePacketsLost,
        Layout::ShardsWithOneReplica,
        Destruction::WhenWritesAreServed,
    );
}

#[test]
#[ignore = "it takes 15 s: .ci/stress real-sick-machines-1"]
fn timed_a_master_keeps_its_only_replica_if_only_its_accepted_connections_lose_large_packets() {
    destroy_sick_master(Sickness::LargeAnswersLost, Layout::WithWitness, Destruction::WhenWritesAreServed);
}

#[test]
#[ignore = "it takes a minute: .ci/stress real-sick-machines-1"]
fn timed_a_master_keeps_its_only_replica_if_only_its_old_connections_stall() {
    destroy_sick_master(
        Sickness::OldConnectionsStall,
        Layout::ShardsWithOneReplica,
        Destruction::AfterMeasuring,
    );
}

#[test]
#[ignore = "it takes a minute: .ci/stress real-sick-machines-1"]
fn timed_a_master_and_metadata_leader_that_accepts_no_connections_hands_over() {
    destroy_sick_master(
        Sickness::AcceptsNoConnections,
        Layout::WithWitness,
        Destruction::WhenMasterIsReplaced,
    );
}

#[test]
#[ignore = "it takes 20 s: .ci/stress real-sick-machines-1"]
fn timed_a_master_drops_its_only_replica_if_that_replica_cannot_open_connections() {
    let combination = Combination {
        sickness: Sickness::CannotConnect,
        place: Place::Replica,
        load: Load::Light,
        layout: Layout::WithWitness,
    };
    destroy_sick_machine(combination, Destruction::WhenWritesAreServed);
}

#[test]
#[ignore = "it takes a minute: .ci/stress real-sick-machines-1"]
fn timed_a_master_keeps_its_only_replica_if_its_traffic_to_each_destination_is_limited() {
    let combination = Combination {
        sickness: Sickness::LimitPerDestination,
        place: Place::Master,
        load: Load::Bulk,
        layout: Layout::WithWitness,
    };
    destroy_sick_machine(combination, Destruction::AfterMeasuring);
}

#[test]
#[ignore = "it takes a minute: .ci/stress real-sick-machines-1"]
fn timed_a_master_does_not_step_down_for_a_replica_that_could_not_send_its_log() {
    let combination = Combination {
        sickness: Sickness::CannotDialOrSendLarge,
        place: Place::Replica,
        load: Load::Light,
        layout: Layout::WithWitness,
    };
    destroy_sick_machine(combination, Destruction::AfterMeasuring);
}

/// Prints one row for each combination. Returns the rows of those that have failed.
fn run_all<S: Store>(combinations: Vec<(usize, Combination)>) -> Vec<String> {
    require_programs(&["ip", "nft", "tc", "fsfreeze"]);
    let (waiting, failed) = (Mutex::new(combinations.into_iter()), Mutex::new(Vec::new()));
    let next = || waiting.lock().next();
    let work = || {
        while let Some((number, combination)) = next() {
            let directory = SUITE.empty_directory(&format!("{}-{number}", S::NAME));
            let result = catch_unwind(|| run::<S>(&directory, combination, Destruction::AfterMeasuring));
            let result = result.unwrap_or_else(|_| Err(anyhow!("the run has panicked")));
            let outcome = match &result {
                Ok(it) => format!("slow {:.0} % | served after {:.1?}", 100.0 * it.slow_share, it.recovery),
                Err(error) => format!("FAILED: {error:#} | logs in {}", directory.display()),
            };
            let load = std::fs::read_to_string("/proc/loadavg").expect("Linux reports its load");
            let load = load.split(' ').next().unwrap_or_default();
            let row = format!("| {number} | {} | {combination} | {outcome} | load {load} |", S::NAME);
            println!("{row}");
            failed.lock().extend(result.is_err().then_some(row));
        }
    };
    println!();
    std::thread::scope(|scope| {
        for _ in 0..setting("HOLDFAST_TEST_AT_ONCE").unwrap_or(3) {
            scope.spawn(work);
        }
    });
    failed.into_inner()
}

#[test]
#[ignore = "a minute for each combination: .ci/stress real-sick-machines-1"]
fn timed_holdfast_serves_every_write_after_a_sick_machine_is_destroyed() {
    let failed = run_all::<Holdfast>(combinations::selected());
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

#[test]
#[ignore = "a minute for each combination: .ci/stress real-sick-machines-1"]
fn timed_etcd_is_measured_under_the_same_faults() {
    let mut combinations = combinations::selected();
    // The clock of etcd cannot be set.
    combinations.retain(|(_, combination)| combination.sickness != Sickness::WrongClock);
    let failed = run_all::<Etcd>(combinations);
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}
