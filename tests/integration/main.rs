//! The second tier's tests against real processes on 127.0.0.1. All are in one program, so that they are
//! compiled once and run side by side. `cargo test --workspace --features full --test integration
//! cluster::failover::` runs one module.

mod archive;
mod atomicity;
mod cluster;
mod commands;
mod extension_types;
mod import;
mod large_keys;
mod metrics;
mod node;
mod operations;
mod partitioned;
mod replica_set;
mod scripts;
mod search;
mod security;
mod slot_migration;
mod standby;
mod tool;

use holdfast_harness::cluster::Suite;

/// The `holdfast` program that the tests start.
const BINARY: &str = env!("CARGO_BIN_EXE_holdfast-under-test");

/// A suite whose clusters run in the folder `target/tmp/NAME`.
const fn suite(name: &'static str) -> Suite {
    Suite::new(BINARY, env!("CARGO_TARGET_TMPDIR"), name)
}
