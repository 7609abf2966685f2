//! Tests that need root, take long, or measure memory: network faults, disks that lose power, machines under
//! systemd, real applications. `cargo test --workspace --features full --test system power_cut::` runs one
//! module.

mod applications;
mod chaos;
mod containers;
mod disks_and_boots;
mod full_disk;
mod gray_failures;
mod hostile_clients;
mod linearizability;
mod older_versions;
mod pairs_of_failures;
mod power_cut;
mod sick_machine;
mod slow_machines;
mod thirty_nodes;
mod three_machines;

use holdfast_harness::cluster::Suite;

/// The `holdfast` program that the tests start.
const BINARY: &str = env!("CARGO_BIN_EXE_holdfast-under-test");

/// A suite whose clusters run in the folder `target/tmp/NAME`.
const fn suite(name: &'static str) -> Suite {
    Suite::new(BINARY, env!("CARGO_TARGET_TMPDIR"), name)
}
