//! A client moves one slot after the other, as `redis-cli --cluster reshard` does. The source answers when it
//! has committed the queued migration, and moves many slots together.

use std::path::Path;
use std::process::Command;

use holdfast_harness::background_writers::BackgroundWriters;
use holdfast_harness::client::{Client, Reply};
use holdfast_harness::cluster::{ClusterUnderTest, redis_cli, slot_of, text_of};
use holdfast_harness::mixed_keys::{assert_all_there, connect, write};
use holdfast_test_support::wait::TIMEOUT;

use super::migrations::{migrations_seen_by, only_server, slot_count, two_masters, wait_for_end};
use super::{CLUSTERS, OPTIONS, SUITE};

/// A client that moves slots from one master to another.
struct Series<'c> {
    cluster: &'c ClusterUnderTest,
    from: usize,
    to: usize,
    source: Client,
    target: Client,
}

impl<'c> Series<'c> {
    /// Moves the first slot. Then the target takes no more keys, so that later slots cannot move.
    fn to_a_full_target(cluster: &'c ClusterUnderTest, prefix: &str) -> Self {
        let (from, to) = two_masters(cluster, slot_of(prefix));
        let mut series = Self { cluster, from, to, source: cluster.client(from), target: cluster.client(to) };
        assert!(series.source.call(&["SET", prefix, "here"]).is_ok());
        assert!(series.migrate(prefix).is_ok());
        assert_eq!(series.source.call(&["CLUSTER", "COUNTKEYSINSLOT", &slot(prefix)]).integer(), 0);
        assert!(series.target.call(&["CONFIG", "SET", "maxmemory", "1"]).is_ok());
        series
    }

    /// Writes a key at the source, and returns it.
    fn write(&mut self, prefix: &str) -> String {
        let key = self.cluster.key_served_by(self.from, prefix);
        assert!(self.source.call(&["SET", &key, "here"]).is_ok());
        key
    }

    /// Sets the migration state of the key's slot at both masters, and sends MIGRATE.
    fn migrate(&mut self, key: &str) -> Reply {
        let (from, to) = (self.cluster.id(self.from), self.cluster.id(self.to));
        assert!(self.target.call(&["CLUSTER", "SETSLOT", &slot(key), "IMPORTING", &from]).is_ok());
        assert!(self.source.call(&["CLUSTER", "SETSLOT", &slot(key), "MIGRATING", &to]).is_ok());
        let port = self.cluster.nodes[self.to].port.to_string();
        self.source.call(&["MIGRATE", "127.0.0.1", &port, "", "0", "60000", "KEYS", key])
    }

    /// Queues a slot, and waits until its migration has failed. Returns the slot's key.
    fn queue_in_vain(&mut self, prefix: &str) -> String {
        let key = self.write(prefix);
        let reply = self.migrate(&key);
        assert!(reply.is_ok(), "{reply}");
        // Until then the slot is shown as empty.
        self.cluster.wait_until("the migration to fail", TIMEOUT, || {
            let keys = self.source.call(&["CLUSTER", "GETKEYSINSLOT", &slot(&key), "10"]).array();
            keys.is_empty().then(|| "no keys are shown".to_owned())
        });
        key
    }

    /// Lets the target take keys again, and clears the migration state of these keys' slots.
    fn end(&mut self, keys: &[&str]) {
        assert!(self.target.call(&["CONFIG", "SET", "maxmemory", "0"]).is_ok());
        for key in keys {
            for client in [&mut self.source, &mut self.target] {
                assert!(client.call(&["CLUSTER", "SETSLOT", &slot(key), "STABLE"]).is_ok());
            }
        }
    }
}

fn slot(key: &str) -> String {
    slot_of(key).to_string()
}

/// Waits until one of these nodes serves the key, and checks that no other one does.
fn wait_until_served_by(cluster: &ClusterUnderTest, key: &str, nodes: &[usize]) {
    cluster.wait_until("the slot to move", TIMEOUT, || {
        let is_there = |&node: &usize| matches!(cluster.ask(node, &["GET", key]), Reply::Bulk(_));
        (!nodes.iter().any(is_there)).then(|| format!("none of {nodes:?} has {key}"))
    });
    assert!(nodes.contains(&only_server(cluster, key)));
}

/// The arguments of a reshard between two masters.
fn reshard_args(cluster: &ClusterUnderTest, from: usize, to: usize, count: usize) -> Vec<String> {
    let (address, from, to) = (cluster.nodes[from].address(), cluster.id(from), cluster.id(to));
    let line = format!(
        "--cluster reshard {address} --cluster-from {from} --cluster-to {to} --cluster-slots {count} --cluster-yes"
    );
    line.split(' ').map(str::to_owned).collect()
}

fn run_tool(cluster: &ClusterUnderTest, program: &str, args: &[String]) {
    let output = Command::new(program).args(args).output().expect("the tool can be started");
    let text = text_of(&output);
    assert!(output.status.success() && !text.contains("[ERR]"), "{args:?}\n{text}\n{}", cluster.logs());
}

#[test]
fn a_reshard_gathers_slots_loses_no_write_and_leaves_a_master_that_can_be_removed_at_once() {
    const SLOTS: usize = 300;
    let mut cluster = ClusterUnderTest::formed(SUITE, "queued", OPTIONS);
    let addresses = cluster.addresses();
    write(&mut connect(&addresses), "queued", 0..3000);
    let (from, other) = two_masters(&cluster, 0);
    cluster.add_node(SUITE, OPTIONS);
    let new = cluster.nodes.len() - 1;
    cluster.nodes[new].wait_until_serves();
    let address = cluster.nodes[new].address().to_string();
    assert!(redis_cli(&["--cluster", "add-node", &address, &addresses[0]]).status.success());
    cluster.wait_until("all nodes to know the new one", TIMEOUT, || {
        let knows = |&node: &usize| cluster.ask(node, &["CLUSTER", "NODES"]).text().lines().count() > new;
        cluster.running().into_iter().find(|node| !knows(node)).map(|node| format!("node {node}"))
    });
    let mut tags = (0..).map(|number| format!("{{queued:{number}}}"));
    let tag = tags.find(|tag| (100..200).contains(&slot_of(tag))).expect("some tag is in these slots");
    let writers = BackgroundWriters::start(&cluster.ports(), 2, &tag);

    run_tool(&cluster, "redis-cli", &reshard_args(&cluster, from, new, SLOTS));
    // CLUSTER NODES waits until the last slots have moved, even on a master that is neither source nor
    // target.
    assert_eq!(cluster.master_of_slot(other, SLOTS as u16 - 1), new);
    assert_eq!(slot_count(&cluster, new), SLOTS);
    let migrations = migrations_seen_by(&mut cluster.client(from)).len();
    // How many slots a migration gathers depends on how fast the requests arrive.
    assert!(migrations < SLOTS, "each slot has moved by itself");
    cluster.wait_until("the replicas to agree", TIMEOUT, || {
        let output = redis_cli(&["--cluster", "check", &address]);
        (!output.status.success()).then(|| text_of(&output))
    });

    let id = cluster.id(new);
    run_tool(&cluster, "redis-cli", &reshard_args(&cluster, new, from, SLOTS));
    assert_eq!(cluster.ask(new, &["DBSIZE"]).integer(), 0, "the last answer waits for all slots");
    let written = writers.stop();
    run_tool(&cluster, "redis-cli", &["--cluster", "del-node", &addresses[from], &id].map(str::to_owned));
    assert_eq!(written.lost(&cluster.ports()[..new]), Vec::<String>::new(), "{}", cluster.logs());
    assert_all_there(&mut connect(&addresses), "queued", 0..3000);
    cluster.assert_no_errors_logged();
}

#[test]
fn a_queued_migration_survives_kill_9_of_the_source_and_of_the_target() {
    let mut cluster = ClusterUnderTest::formed(SUITE, "queued-killed", OPTIONS);
    for kills_source in [true, false] {
        cluster.wait_replicas_caught_up();
        let prefix = format!("killed:{kills_source}");
        let mut series = Series::to_a_full_target(&cluster, &prefix);
        let key = series.queue_in_vain(&prefix);
        let (from, to) = (series.from, series.to);
        assert!(series.source.call(&["APPEND", &key, " and later"]).integer() > 0, "the source serves it");
        let shard = [to, cluster.replica_of(to, to)];
        let killed = if kills_source { from } else { to };
        cluster.kill9(killed);
        if kills_source {
            assert!(cluster.ask(to, &["CONFIG", "SET", "maxmemory", "0"]).is_ok());
        }
        let running: Vec<usize> = shard.into_iter().filter(|node| *node != killed).collect();
        wait_until_served_by(&cluster, &key, &running);
        assert_eq!(cluster.ask(only_server(&cluster, &key), &["GET", &key]).text(), "here and later");
        cluster.restart(killed);
        cluster.wait_until_whole();
    }
    cluster.assert_equal_digests();
}

#[test]
fn a_later_failure_is_the_answer_to_the_next_slot_and_the_migration_is_tried_again() {
    let cluster = CLUSTERS.lend();
    let mut series = Series::to_a_full_target(&cluster, "failing");
    let queued = series.queue_in_vain("failing");
    let next = series.write("failing:next");
    let id = cluster.id(series.to);
    let at_source = series.migrate(&next);
    for reply in [at_source, series.target.call(&["CLUSTER", "SETSLOT", &slot(&next), "NODE", &id])] {
        assert!(reply.to_string().contains("maxmemory"), "{reply}");
    }
    let nodes = series.source.call(&["CLUSTER", "NODES"]).text();
    assert!(nodes.contains(&format!("[{}->-{id}]", slot(&queued))), "{nodes}");
    series.end(&[&next]);
    wait_until_served_by(&cluster, &queued, &[series.to]);
    assert_eq!(only_server(&cluster, &next), series.from);
}

#[test]
fn a_client_can_withdraw_a_queued_migration_and_the_series_learns_of_it() {
    let cluster = CLUSTERS.lend();
    for command in ["CANCELSLOTMIGRATIONS", "SETSLOT"] {
        let mut series = Series::to_a_full_target(&cluster, command);
        let queued = series.queue_in_vain(command);
        let args = ["CLUSTER", command, &slot(&queued), "STABLE"];
        assert!(cluster.ask(series.from, &args[..if command == "SETSLOT" { 4 } else { 2 }]).is_ok());
        let nodes = series.source.call(&["CLUSTER", "NODES"]).text();
        assert!(!nodes.contains("->-"), "{nodes}");
        let next = series.write(&format!("{command}:next"));
        let reply = series.migrate(&next);
        assert!(reply.to_string().contains("cancelled"), "{reply}");
        series.end(&[&queued, &next]);
        assert_eq!(only_server(&cluster, &queued), series.from);
    }
}

#[test]
fn a_target_that_becomes_a_replica_shows_no_open_slot() {
    let cluster = ClusterUnderTest::formed(SUITE, "marked-replica", OPTIONS);
    cluster.wait_replicas_caught_up();
    let (from, to) = two_masters(&cluster, 0);
    assert!(cluster.ask(to, &["CLUSTER", "SETSLOT", "0", "IMPORTING", &cluster.id(from)]).is_ok());
    assert!(cluster.ask(cluster.replica_of(to, to), &["CLUSTER", "FAILOVER"]).is_ok());
    cluster.wait_until("the migration state to go", TIMEOUT, || {
        let nodes = cluster.ask(to, &["CLUSTER", "NODES"]).text();
        nodes.contains("-<-").then_some(nodes)
    });
}

#[test]
fn valkey_cli_moves_slots_atomically() {
    let cluster = CLUSTERS.lend();
    let (from, to) = two_masters(&cluster, 7000);
    let id = cluster.id(to);
    assert!(
        cluster.ask(from, &["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE\0", "7000", "7000", "NODE", &id]).is_ok()
    );
    assert_eq!(wait_for_end(&cluster, from).0, "success");
    assert_eq!(migrations_seen_by(&mut cluster.client(from))[0]["slot_ranges"], "7000-7000");
    // valkey-cli sends the arguments used above. Debian has no version of it that migrates slots atomically.
    let program = "/opt/valkey/bin/valkey-cli";
    if !Path::new(program).exists() {
        return;
    }
    for (from, to, count) in [(from, to, 1), (from, to, 50), (to, from, 51)] {
        cluster.wait_until("all nodes to agree", TIMEOUT, || {
            let output = redis_cli(&["--cluster", "check", &cluster.addresses()[from]]);
            (!output.status.success()).then(|| text_of(&output))
        });
        let before = slot_count(&cluster, from);
        let mut args = reshard_args(&cluster, from, to, count);
        args.push("--cluster-use-atomic-slot-migration".to_owned());
        run_tool(&cluster, program, &args);
        // The tool rounds the number up, at times by one too many.
        assert!((count..=count + 1).contains(&(before - slot_count(&cluster, from))));
    }
}
