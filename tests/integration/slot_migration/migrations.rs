//! Requests slot migrations, and waits until they have reached a step.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use holdfast_harness::client::{Client, Reply};
use holdfast_harness::cluster::{ClusterUnderTest, text_of};
use holdfast_harness::cluster_view;
use holdfast_test_support::wait::TIMEOUT;

use crate::tool::holdfast;

/// The steps of a migration, as its source shows them.
pub static STEPS: [&str; 5] = ["connecting", "snapshotting", "streaming-buffer", "failover", "success"];
/// A step may be over before it was seen. Then the slots are moved again, at most this often.
pub const MIGRATIONS_MAX: u32 = 20;

/// The migrations that a node knows, newest first, each with its fields.
pub fn migrations_seen_by(client: &mut Client) -> Vec<BTreeMap<String, String>> {
    let fields = |one: Reply| {
        let args: Vec<String> = one.array().iter().map(Reply::flat).collect();
        args.as_chunks::<2>().0.iter().map(|pair| (pair[0].clone(), pair[1].clone())).collect()
    };
    client.call(&["CLUSTER", "GETSLOTMIGRATIONS"]).array().into_iter().map(fields).collect()
}

/// The state of a node's newest slot migration, and the reason for that state.
pub fn newest_migration(client: &mut Client) -> (String, String) {
    let newest = migrations_seen_by(client).swap_remove(0);
    (newest["state"].clone(), newest["message"].clone())
}

/// Waits until a node knows that the migration with this name has ended.
pub fn wait_until_known_as_over(cluster: &ClusterUnderTest, index: usize, name: &str) {
    cluster.wait_until(&format!("node {index} to end the migration {name}"), TIMEOUT, || {
        let migrations = migrations_seen_by(&mut cluster.client(index));
        let state = migrations.iter().find(|one| one["name"] == name).map(|one| one["state"].clone());
        (!state.as_deref().is_some_and(is_over)).then(|| format!("{state:?}"))
    });
}

fn is_over(state: &str) -> bool {
    ["success", "failed", "cancelled"].contains(&state)
}

/// Requests a migration of the slots from `first` to `last`, and does not wait for its end.
pub fn begin_migration(cluster: &ClusterUnderTest, from: usize, to: usize, first: u16, last: u16) {
    let (first, last, to) = (first.to_string(), last.to_string(), cluster.id(to));
    let args = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", &first, &last, "NODE", &to];
    let reply = cluster.ask(from, &args);
    assert!(reply.is_ok(), "{reply}");
}

/// Waits until all running nodes name the same owners of the slots. The node that has changed an owner
/// reports success without waiting for the others, not even for the new owner.
pub fn wait_until_owners_agree(cluster: &ClusterUnderTest) {
    let owners = |index: usize| -> BTreeMap<u16, Vec<String>> {
        let nodes = cluster_view::nodes(cluster.nodes[index].address()).unwrap_or_default();
        nodes.into_iter().filter(|node| !node.slots.is_empty()).map(|node| (node.port, node.slots)).collect()
    };
    cluster.wait_until("all nodes to name the same owners", TIMEOUT, || {
        let views: Vec<_> = cluster.running().into_iter().map(owners).collect();
        views.iter().any(|view| *view != views[0]).then(|| format!("{views:?}"))
    });
}

/// Waits until a node's newest migration has ended, and all nodes know the slots' owner. Returns its last
/// state, and the reason for it.
pub fn wait_for_end(cluster: &ClusterUnderTest, index: usize) -> (String, String) {
    let mut ended = Default::default();
    cluster.wait_until("the migration to end", TIMEOUT, || {
        ended = newest_migration(&mut cluster.client(index));
        (!is_over(&ended.0)).then(|| ended.0.clone())
    });
    wait_until_owners_agree(cluster);
    ended
}

/// Moves slots and waits until they are there.
pub fn move_slots(cluster: &ClusterUnderTest, from: usize, to: usize, first: u16, last: u16) -> Duration {
    let began = Instant::now();
    begin_migration(cluster, from, to, first, last);
    let (state, why) = wait_for_end(cluster, from);
    assert_eq!(state, "success", "{why}\n{}", cluster.logs());
    began.elapsed()
}

/// Waits until a migration has reached a step. Returns whether that was seen; otherwise the migration is
/// over.
pub fn wait_for_step(client: &mut Client, step: &str) -> bool {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let (state, why) = newest_migration(client);
        if state == step {
            return true;
        }
        if is_over(&state) {
            println!("  {step} was not seen: {state} {why}");
            return false;
        }
        assert!(Instant::now() < deadline, "the migration does not get from {state} to {step}");
    }
}

/// The master that serves this slot, and another one.
pub fn two_masters(cluster: &ClusterUnderTest, slot: u16) -> (usize, usize) {
    let from = cluster.master_of_slot(0, slot);
    let other = cluster.shards(0).into_iter().map(|(master, _)| master).find(|master| *master != from);
    (from, other.expect("there are several masters"))
}

/// Finds 1,000 slots that one master has, wherever other tests have left them. Returns the first and the last
/// slot, and the master, which also has the slot after them.
pub fn find_thousand_slots(cluster: &ClusterUnderTest) -> (u16, u16, usize) {
    let nodes = cluster_view::nodes(cluster.nodes[0].address()).expect("it answers");
    let range = |text: &String| {
        let (first, last) = text.split_once('-')?;
        Some((first.parse::<u16>().ok()?, last.parse::<u16>().ok()?))
    };
    let (first, last) = nodes
        .iter()
        .flat_map(|node| node.slots.iter().filter_map(range))
        .max_by_key(|(first, last)| last - first)
        .expect("slots are served");
    assert!(last - first > 1000, "slots are scattered: {first}-{last} is the longest range");
    (first, first + 999, cluster.master_of_slot(0, first))
}

/// Number of slots that a master has, as it sees it.
pub fn slot_count(cluster: &ClusterUnderTest, index: usize) -> usize {
    let lines = cluster_view::nodes(cluster.nodes[index].address()).expect("it answers");
    lines.into_iter().find(|line| line.has("myself")).expect("a node sees itself").slot_numbers().len()
}

/// The only node that serves a key. A second one fails the test.
pub fn only_server(cluster: &ClusterUnderTest, key: &str) -> usize {
    let serves = |index: &usize| matches!(cluster.ask(*index, &["GET", key]), Reply::Null | Reply::Bulk(_));
    let mut found = Vec::new();
    cluster.wait_until("the slot to be served", TIMEOUT, || {
        found = cluster.running().into_iter().filter(serves).collect();
        found.is_empty().then(|| format!("no node serves {key}"))
    });
    assert_eq!(found.len(), 1, "nodes {found:?} serve {key}\n{}", cluster.logs());
    found[0]
}

/// Runs `holdfast cluster …` on a cluster, which must succeed, and returns what it printed.
pub fn holdfast_cluster(cluster: &ClusterUnderTest, args: &[&str]) -> String {
    let port = cluster.nodes[0].port.to_string();
    let args = [&["cluster"], args, &["--port", &port]].concat();
    let output = holdfast(&args);
    let text = text_of(&output);
    assert!(output.status.success(), "{args:?}\n{text}\n{}", cluster.logs());
    wait_until_owners_agree(cluster);
    text
}
