//! The first tier's tests with real processes: each feature is seen working once. They need no root, no
//! network and no other program, and all nodes have long timers. The corners of a feature are tested in
//! `tests/integration`.

mod archive;
mod book;
mod clients;
mod cluster;
mod moving;
mod node;
mod replica_set;

use std::process::{Command, Output};

use holdfast_harness::client::{Client, Reply};
use holdfast_harness::cluster::{Suite, text_of};
use holdfast_harness::process::Node;
use holdfast_test_support::wait::{TIMEOUT, wait_for};

const SUITE: Suite =
    Suite::new(env!("CARGO_BIN_EXE_holdfast-under-test"), env!("CARGO_TARGET_TMPDIR"), "smoke");
/// A node fills each new segment of its log with zeros, so small ones spare the disk.
const SMALL_LOG: [&str; 2] = ["--wal-segment-size", "1mb"];

fn lone_node(options: &[&str]) -> Node {
    Node::temporary(SUITE.binary, &[&SMALL_LOG, options].concat())
}

/// Runs `holdfast` with these arguments, which are separated by spaces.
fn run(line: &str) -> Output {
    Command::new(SUITE.binary).args(line.split(' ')).output().expect("the tool can be started")
}

/// What `holdfast` prints for these arguments. It must succeed.
#[track_caller]
fn holdfast(line: &str) -> String {
    let output = run(line);
    assert!(output.status.success(), "holdfast {line}: {}", text_of(&output));
    text_of(&output)
}

/// Waits until `holdfast status` finds nothing wrong.
#[track_caller]
fn wait_until_ok(port: u16) {
    wait_for("status to say OK", TIMEOUT, || {
        let output = run(&format!("status --port {port}"));
        (!output.status.success()).then(|| text_of(&output))
    });
}

/// Sends a command as [`Client::call_line`] does, for the functions of `sample_data`.
fn asking(mut client: Client) -> impl FnMut(&str) -> Reply {
    move |line| client.call_line(line)
}
