//! `unclean-failover`: what happens to a shard when no member of its in-sync set is left, in a cluster of six
//! real processes.

use std::process::Command;
use std::time::Duration;

use holdfast_harness::cluster::{ClusterUnderTest, Suite, slot_of, text_of};
use holdfast_harness::cluster_view;
use holdfast_harness::process::Node;
use holdfast_test_support::wait::TIMEOUT;

use crate::tool::{holdfast, holdfast_answering};

const SUITE: Suite = crate::suite("unclean_failover");
/// How long something may take on a busy machine.
const LONG: Duration = Duration::from_secs(90);

/// A cluster with a shard whose master was alone in sync and is dead. The shard's replica lacks the last
/// acknowledged write of the key.
struct Stale {
    cluster: ClusterUnderTest,
    master: usize,
    replica: usize,
    key: String,
}

fn info(cluster: &ClusterUnderTest, index: usize, name: &str) -> String {
    let text = cluster.ask(index, &["INFO", "replication"]).text();
    cluster_view::field(&text, name).unwrap_or_default().to_owned()
}

/// Sets up a `Stale` cluster. `unclean-failover` is `allowed` on the master, whose setting applies to its
/// shard, and `contrary` on all other nodes.
fn stale(name: &str, allowed: &str, contrary: &str) -> Stale {
    let mut cluster = ClusterUnderTest::formed(SUITE.with_medium_timers(), name, &[]);
    let master = cluster.master_of_slot(0, 0);
    let replica = cluster.replica_of(master, master);
    let key = cluster.key_served_by(master, "unclean");
    for index in 0..6 {
        let value = if index == master { allowed } else { contrary };
        assert!(cluster.ask(index, &["CONFIG", "SET", "unclean-failover", value]).is_ok());
    }
    cluster.wait_until("the shard to have its master's rule", LONG, || {
        let reported = info(&cluster, replica, "unclean_failover");
        (reported != allowed).then_some(reported)
    });
    assert!(cluster.ask(master, &["SET", &key, "old"]).is_ok());
    cluster.wait_caught_up(master, replica);
    cluster.kill9(replica);
    let mut client = cluster.client(master);
    client.set_timeout(TIMEOUT);
    // The write is acknowledged when the replica has left the in-sync set and the write is on the master's
    // disk.
    assert!(client.call(&["SET", &key, "new"]).is_ok());
    cluster.kill9(master);
    cluster.restart(replica);
    Stale { cluster, master, replica, key }
}

#[test]
fn without_unclean_failover_a_shard_stays_down_until_its_in_sync_member_returns() {
    let Stale { mut cluster, master, replica, key } = stale("no", "no", "yes");
    // The `write-ack` setting of other nodes, including the metadata leader, must not make this shard lose
    // writes.
    let set_others = |cluster: &ClusterUnderTest, write_ack: &str| {
        for index in cluster.running() {
            assert!(cluster.ask(index, &["CONFIG", "SET", "write-ack", write_ack]).is_ok());
        }
    };
    set_others(&cluster, "local");
    let began = |log: &str| log.matches("An election for shard").count();
    cluster.wait_until("an election to be under way", LONG, || {
        (began(&cluster.nodes[replica].log()) == 0).then(|| "none".into())
    });
    // A forced failover of another shard, which begins later and succeeds, shows that elections are decided
    // in the meantime.
    let (_, other_replica) =
        cluster.shards(replica).into_iter().find(|(other, _)| *other != master).expect("another shard");
    assert!(cluster.ask(other_replica, &["CLUSTER", "FAILOVER", "FORCE"]).is_ok());
    cluster.wait_until_master(other_replica);
    // ROLE says `master` after a start, until the node follows. One that was promoted would stay so.
    cluster.wait_until_replica(replica);
    assert_eq!(info(&cluster, replica, "last_unclean_failover_epoch"), "0");
    let refused = cluster.ask(replica, &["SET", &key, "lost"]);
    assert!(refused.is_error_code("CLUSTERDOWN") || refused.is_error_code("MOVED"), "{refused}");
    set_others(&cluster, "in-sync");
    cluster.restart(master);
    cluster.wait_until_whole();
    assert!(cluster.is_master(master));
    // The restarted replica may report the master's failure only now, which causes another short election.
    cluster.wait_until("the acknowledged value", LONG, || {
        let reply = cluster.ask(master, &["GET", &key]);
        assert!(reply.is_error_code("CLUSTERDOWN") || reply.flat() == "new", "{reply}");
        (reply.flat() != "new").then(|| reply.flat())
    });
    cluster.assert_equal_digests();
}

#[test]
fn when_the_newest_writes_are_lost_for_good_an_operator_lets_the_stale_replica_become_master() {
    let Stale { mut cluster, master, replica, key } = stale("accept_loss", "no", "no");
    let accept_loss = |answer: &str| {
        let output = holdfast_answering(&["cluster", "accept-loss", &cluster.addresses()[replica]], answer);
        (output.status.success(), text_of(&output))
    };
    // The tool refuses until the master is marked as failed, because the master may still return with all
    // data.
    cluster.wait_until("the tool to ask", LONG, || {
        let (is_done, text) = accept_loss("no\n");
        assert!(!is_done, "{text}");
        (!text.contains(" s are LOST")).then_some(text)
    });
    let refused = cluster.ask(replica, &["CLUSTER", "FAILOVER", "FORCE"]).to_string();
    assert!(refused.contains("holdfast cluster accept-loss"), "{refused}");
    // The operator has not accepted the loss yet, so the node must stay a replica.
    cluster.wait_until_replica(replica);
    let (is_done, text) = accept_loss("yes\n");
    assert!(is_done, "{text}\n{}", cluster.logs());
    cluster.wait_until_promoted(replica);
    assert_eq!(cluster.ask(replica, &["GET", &key]).text(), "old");
    assert!(cluster.ask(replica, &["SET", &key, "newer"]).is_ok());
    cluster.restart(master);
    cluster.wait_until_whole();
    assert!(!cluster.is_master(master), "it follows when it comes back after all");
    cluster.wait_replicas_caught_up();
    cluster.assert_equal_digests();
}

#[test]
fn accept_loss_names_the_slots_that_moved_in_and_those_that_moved_out_can_come_back() {
    let mut cluster = ClusterUnderTest::formed(SUITE.with_medium_timers(), "moved", &[]);
    let [(master, replica), (other, _), ..] = cluster.shards(0)[..] else { panic!("three shards") };
    let (leaves, comes) = (cluster.key_served_by(master, "leaves"), cluster.key_served_by(other, "comes"));
    let wait_for = |cluster: &ClusterUnderTest, node: usize, command: &[&str], wanted: &str| {
        cluster.wait_until(&command.join(" "), LONG, || {
            Some(cluster.ask(node, command).flat()).filter(|reply| reply != wanted)
        });
    };
    let move_key = |cluster: &ClusterUnderTest, key: &str, from: usize, to: usize, value: &str| {
        let slot = slot_of(key).to_string();
        wait_for(
            cluster,
            from,
            &["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", &slot, &slot, "NODE", &cluster.id(to)],
            "OK",
        );
        wait_for(cluster, to, &["GET", key], value);
    };
    assert!(cluster.ask(master, &["SET", &leaves, "old"]).is_ok());
    assert!(cluster.ask(other, &["SET", &comes, "old"]).is_ok());
    cluster.wait_caught_up(master, replica);
    assert!(cluster.nodes[replica].terminate().success());
    assert!(cluster.ask(master, &["SET", &leaves, "new"]).is_ok());
    move_key(&cluster, &leaves, master, other, "new");
    move_key(&cluster, &comes, other, master, "old");
    cluster.kill9(master);
    cluster.restart(replica);
    let mut said = String::new();
    cluster.wait_until("the loss to be accepted", LONG, || {
        let arguments = ["cluster", "accept-loss", &cluster.addresses()[replica], "--yes"];
        let output = holdfast(&arguments);
        said = text_of(&output);
        (!output.status.success()).then(|| said.clone())
    });
    assert!(said.contains(&format!("ALL keys of slots {} are LOST", slot_of(&comes))), "{said}");
    cluster.wait_until_promoted(replica);
    wait_for(&cluster, replica, &["DBSIZE"], "0");
    let mut single = Node::started(SUITE.binary, &cluster.directory().join("single"), &[]);
    let file = cluster.directory_of(replica).join("quarantine/moved-slots-1");
    let to = single.address().to_string();
    let imported = Command::new(SUITE.binary).args(["import", "--to", &to, "--from"]).arg(file).output();
    let imported = text_of(&imported.expect("the tool starts"));
    assert_eq!(single.client().call(&["GET", &leaves]).flat(), "old", "{imported}");
    single.kill();
    move_key(&cluster, &leaves, other, replica, "new");
}

#[test]
fn with_unclean_failover_a_stale_replica_takes_over_and_logs_a_warning() {
    let Stale { mut cluster, master, replica, key } = stale("yes", "yes", "no");
    cluster.wait_until_master(replica);
    cluster.wait_until_promoted(replica);
    assert_eq!(
        cluster.ask(replica, &["GET", &key]).text(),
        "old",
        "the last write is lost, as was asked for"
    );
    assert_ne!(info(&cluster, replica, "last_unclean_failover_epoch"), "0");
    for index in cluster.running() {
        let log = cluster.nodes[index].log();
        let is_logged = log.lines().any(|line| line.contains("WARN") && line.contains("UNCLEAN FAILOVER"));
        assert!(is_logged, "node {index} does not say so:\n{log}");
    }
    assert!(cluster.ask(replica, &["SET", &key, "newer"]).is_ok());
    cluster.restart(master);
    cluster.wait_until_whole();
    assert!(!cluster.is_master(master));
    cluster.wait_replicas_caught_up();
    cluster.assert_equal_digests();
    assert_eq!(cluster.ask(replica, &["GET", &key]).text(), "newer");
}

/// With this node timeout no election begins while a node is paused.
const PATIENT: [&str; 2] = ["--cluster-node-timeout", "60000"];

#[test]
fn a_stale_replica_keeps_its_data_while_its_master_hangs_and_status_names_it_when_the_master_is_back_empty() {
    let mut cluster = ClusterUnderTest::formed(SUITE.with_medium_timers(), "last_stale_copy", &PATIENT);
    let (replica, key) = (cluster.replica_of(0, 0), cluster.key_served_by(0, "stale"));
    cluster.wait_replicas_caught_up();
    cluster.kill9(replica);
    assert!(cluster.ask(0, &["SET", &key, "new"]).is_ok());
    cluster.pause(0);
    cluster.restart(replica);
    cluster.wait_until("the replica to know that it is out of sync", LONG, || {
        Some(info(&cluster, replica, "in_sync")).filter(|in_sync| in_sync != "0")
    });
    let refused = cluster.ask(replica, &["CLUSTER", "REPLICATE", &cluster.id(1)]).to_string();
    assert!(refused.contains("may be the last copy"), "{refused}");
    cluster.kill9(0);
    std::fs::remove_dir_all(cluster.directory_of(0)).unwrap();
    std::fs::create_dir(cluster.directory_of(0)).unwrap();
    cluster.restart(0);
    let (port, way_out) =
        (cluster.nodes[1].port.to_string(), format!("accept-loss {}", cluster.addresses()[replica]));
    cluster.wait_until("status to name the way out", LONG, || {
        let shown = text_of(&holdfast(&["status", "--port", &port]));
        (!shown.starts_with("DOWN") || !shown.contains(&way_out)).then_some(shown)
    });
}

#[test]
fn timed_a_master_whose_lease_is_back_only_for_a_moment_keeps_its_replica_in_sync() {
    let mut cluster = ClusterUnderTest::formed(SUITE.with_short_timers(), "flapping", &PATIENT);
    let (replica, key) = (cluster.replica_of(0, 0), cluster.key_served_by(0, "flapping"));
    let other_key = cluster.key_served_by(0, "another slot");
    cluster.wait_replicas_caught_up();
    cluster.pause(replica);
    let mut writer = cluster.client(0);
    let before = info(&cluster, 0, "master_repl_offset");
    writer.send(&["SET", &key, "waits"]).unwrap();
    cluster.wait_until("the write to be in the log", LONG, || {
        (info(&cluster, 0, "master_repl_offset") == before).then(String::new)
    });
    cluster.pause(0);
    // Longer than a lease, and than `replica-lag-max`.
    std::thread::sleep(Duration::from_millis(2500));
    cluster.resume(0);
    cluster.wait_until("the lease to be back", LONG, || {
        let reply = cluster.ask(0, &["EXISTS", &other_key]);
        reply.is_error_code("CLUSTERDOWN").then(|| reply.to_string())
    });
    // During this time the master must not drop its replica from the in-sync set.
    std::thread::sleep(Duration::from_millis(300));
    cluster.kill9(0);
    cluster.resume(replica);
    cluster.wait_until_promoted(replica);
}
