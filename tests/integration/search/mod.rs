//! JSON documents and search, on running nodes.

mod agent;
mod aggregations;
mod client_suites;
mod commands;
mod libraries;
mod maintenance;
mod moments;
mod texts;
mod timeouts;
mod tools;
mod upgrade;

use holdfast_harness::client::Client;
use holdfast_harness::cluster::Suite;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::wait::wait_until;

const SUITE: Suite = crate::suite("search");

/// Runs one command per line. After `=>` comes a part of its reply, or with `=` all of it. In a word, `·`
/// stands for a space.
#[track_caller]
fn check(client: &mut Client, dialogue: &str) {
    for line in dialogue.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (command, expected) = line.rsplit_once(" => ").unwrap_or((line, "OK"));
        let reply =
            client.call(&Vec::from_iter(command.split(' ').map(|word| word.replace('·', " ")))).flat();
        let is_right = expected.strip_prefix("= ").map_or(reply.contains(expected), |whole| reply == whole);
        assert!(is_right, "{command}: {reply}");
    }
}

/// Waits until all members use the formats that documents need.
fn wait_for_search(set: &ReplicaSet) {
    wait_until("the newest formats", || {
        set.nodes.iter().all(|node| node.say("MODULE LIST").contains("search"))
    });
}
