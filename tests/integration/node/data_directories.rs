//! Operator errors with data directories: a copy is started beside its node, an older copy is put back, and
//! nodes are removed too early.

use std::path::Path;
use std::time::Duration;

use holdfast_harness::client::Reply;
use holdfast_harness::cluster::{ClusterUnderTest, Suite, redis_cli, slot_of, text_of};
use holdfast_harness::cluster_view::{self, has_slot};
use holdfast_harness::process::Node;
use holdfast_harness::timers::MEDIUM_NODE_TIMEOUT;
use holdfast_harness::zeroed_log::wait_until_log_is_durable;
use holdfast_test_support::files::copy;
use holdfast_test_support::wait::TIMEOUT;

use crate::tool::{holdfast, succeeded};

const SUITE: Suite = crate::suite("data_directories");

/// The value of a key in a directory that is read without a cluster.
fn value_in(directory: &Path, key: &str) -> String {
    let mut node = Node::started(SUITE.binary, directory, &["--cluster-enabled", "no"]);
    let value = node.client().call(&["GET", key]).flat();
    let refused = node.client().call(&["SET", key, "changed"]);
    assert!(refused.is_error_code("READONLY"), "its node could not go back to its cluster: {refused}");
    assert!(node.terminate().success());
    value
}

#[test]
fn a_copy_that_is_started_beside_its_node_takes_part_in_nothing_and_older_directories_do_not_win() {
    let mut cluster = ClusterUnderTest::formed(SUITE.with_medium_timers(), "copy", &[]);
    let key = cluster.key_served_by(0, "directories");
    let replica = cluster.replica_of(0, 0);
    let get = |cluster: &ClusterUnderTest, node: usize| cluster.ask(node, &["GET", &key]).flat();
    cluster.wait_replicas_caught_up();
    assert!(cluster.ask(0, &["SET", &key, "old"]).is_ok());
    cluster.pause(0);
    let (original, twin) = (cluster.nodes[0].directory().to_owned(), cluster.directory_of(6));
    copy(&original, &twin);
    cluster.resume(0);
    let older = ["older", "older still"].map(|name| cluster.directory().join(name));
    older.iter().for_each(|older| copy(&twin, older));
    assert_eq!(value_in(&twin, &key), "old", "without a cluster any copy can be read");
    cluster.wait_until_whole();
    let master = cluster.master_of_slot(1, slot_of(&key));
    cluster.wait_replicas_caught_up();
    assert!(cluster.ask(master, &["SET", &key, "new"]).is_ok());

    cluster.add_node(SUITE.with_medium_timers(), &[]);
    cluster.nodes[6].wait_until_serves();
    cluster.wait_until("the copy to notice that it is one", TIMEOUT, || {
        let reason = cluster_view::cluster_info(cluster.nodes[6].port, "cluster_down_reason");
        let is_known = matches!(&reason, Ok(Some(reason)) if reason == "copy_of_a_running_node");
        (!is_known).then(|| format!("{reason:?}"))
    });
    assert!(cluster.nodes[6].log().contains("this directory is a copy"));
    assert_eq!(get(&cluster, master), "new");
    cluster.kill9(6);

    // In the first round the cluster cannot tell that the copy is outdated. In the second round it can,
    // because the node has restarted since the copy was made.
    for older in older {
        cluster.kill9_all();
        std::fs::remove_dir_all(&original).unwrap();
        std::fs::rename(older, &original).unwrap();
        (0..6).filter(|node| *node != replica).for_each(|node| cluster.nodes[node].start());
        // Much longer than an election takes.
        std::thread::sleep(MEDIUM_NODE_TIMEOUT + Duration::from_secs(3));
        cluster.nodes[replica].start();
        cluster.wait_until("the newer replica to lead", TIMEOUT, || {
            let value = get(&cluster, replica);
            (value != "new").then_some(value)
        });
        cluster.wait_until("the node to follow it", TIMEOUT, || {
            let link = cluster_view::info(cluster.nodes[0].port, "master_link_status");
            (!matches!(&link, Ok(Some(link)) if link == "up")).then(|| format!("{link:?}"))
        });
    }
    let (kept, file) = (original.join("quarantine/node"), original.join("keys.rdb"));
    crate::tool::tool(&format!("restore --quarantine {} --rdb {}", kept.display(), file.display())).unwrap();
    assert!(std::fs::read(file).unwrap().windows(key.len()).any(|bytes| bytes == key.as_bytes()));
    assert_eq!(value_in(&kept, &key), "old", "nothing is thrown away");
}

/// Waits until the other nodes know how far this node's log is durable. They do not report that, so this
/// sleeps for a node timeout. By then they have heard from the node, or consider it dead.
fn let_others_hear_of_the_log(directory: &Path) {
    wait_until_log_is_durable(directory);
    std::thread::sleep(MEDIUM_NODE_TIMEOUT);
}

/// A snapshot of a running node records the same starts as the node, so it does not look outdated. Only the
/// other nodes remember how far its log went.
#[test]
fn a_snapshot_of_a_lone_master_serves_only_when_an_operator_accepts_the_loss() {
    let mut cluster = ClusterUnderTest::formed(SUITE.with_medium_timers(), "snapshot", &[]);
    let key = cluster.key_served_by(0, "directories");
    let replica = cluster.replica_of(0, 0);
    let get = |cluster: &ClusterUnderTest, node: usize| cluster.ask(node, &["GET", &key]).flat();
    let accept = ["CLUSTER", "FAILOVER", "TAKEOVER", "ACCEPT-LOSS", "YES"];
    cluster.wait_replicas_caught_up();
    assert!(cluster.ask(0, &["SET", &key, "old"]).is_ok());
    cluster.pause(0);
    let (directory, snapshot) =
        (cluster.nodes[0].directory().to_owned(), cluster.directory().join("snapshot"));
    copy(&directory, &snapshot);
    cluster.resume(0);
    cluster.wait_until_whole();
    assert!(cluster.is_master(0), "it stood still only for a moment");
    cluster.wait_replicas_caught_up();
    assert!(cluster.ask(0, &["SET", &key, "new"]).is_ok());
    let_others_hear_of_the_log(&directory);
    assert!(cluster.nodes[replica].terminate().success());
    cluster.kill9(0);
    std::fs::remove_dir_all(&directory).unwrap();
    std::fs::rename(&snapshot, &directory).unwrap();
    cluster.restart(0);
    // During this time the node must not begin to serve.
    std::thread::sleep(MEDIUM_NODE_TIMEOUT);
    assert_ne!(get(&cluster, 0), "old", "the replica has a newer value");
    cluster.restart(replica);
    cluster.wait_until("the replica to lead", TIMEOUT, || {
        let reply = cluster.ask(replica, &accept);
        let value = get(&cluster, replica);
        (value != "new").then(|| format!("{value}, {reply}"))
    });
    cluster.wait_until_whole();

    // Both members go back to a time before their last start.
    let members = [0, replica];
    let backup = |node: usize| cluster.directory().join(format!("backup-{node}"));
    let backups = members.map(backup);
    for (node, backup) in members.into_iter().zip(&backups) {
        assert!(cluster.nodes[node].terminate().success());
        copy(cluster.nodes[node].directory(), backup);
    }
    members.into_iter().for_each(|node| cluster.restart(node));
    cluster.wait_until_whole();
    for (node, backup) in members.into_iter().zip(&backups) {
        cluster.kill9(node);
        let directory = cluster.nodes[node].directory().to_owned();
        std::fs::remove_dir_all(&directory).unwrap();
        std::fs::rename(backup, &directory).unwrap();
    }
    members.into_iter().for_each(|node| cluster.restart(node));
    cluster.wait_until("one of them to lead", TIMEOUT, || {
        let reply = cluster.ask(0, &accept);
        let value = get(&cluster, 0);
        (value != "new").then(|| format!("{value}, {reply}"))
    });
    cluster.wait_until_whole();
}

/// The remedy of the runbook for `may lack its shard's newest writes`.
#[test]
fn a_master_that_was_started_on_an_older_directory_serves_again_with_the_newer_one() {
    let mut cluster = ClusterUnderTest::formed(SUITE.with_medium_timers(), "newer_back", &[]);
    let (key, replica) = (cluster.key_served_by(0, "directories"), cluster.replica_of(0, 0));
    let directory = cluster.nodes[0].directory().to_owned();
    let [backup, snapshot, newer] =
        ["backup", "snapshot", "newer"].map(|name| cluster.directory().join(name));
    let wait_for = |cluster: &ClusterUnderTest, command: &[&str], wanted: &str| {
        cluster.wait_until(wanted, TIMEOUT, || {
            let reply = cluster.ask(0, command).flat();
            (!reply.contains(wanted)).then_some(reply)
        });
    };
    let start_on = |cluster: &mut ClusterUnderTest, other: &Path| {
        cluster.kill9(0);
        let quarantined = other.with_extension("quarantined");
        for (from, to) in [(&*directory, &*quarantined), (other, &*directory), (&*quarantined, other)] {
            std::fs::rename(from, to).unwrap();
        }
        cluster.restart(0);
    };
    let assert_refused = |cluster: &ClusterUnderTest| {
        wait_for(cluster, &["INFO", "everything"], "log_may_lack_writes:1");
        cluster.wait_until("status to say so", TIMEOUT, || {
            let port = cluster.nodes[0].port.to_string();
            let shown = text_of(&holdfast(&["status", "--port", &port]));
            (!shown.contains("may lack its shard's newest writes")).then_some(shown)
        });
    };
    assert!(cluster.nodes[replica].terminate().success());
    wait_for(&cluster, &["SET", &key, "0"], "OK");
    cluster.kill9(0);
    copy(&directory, &backup);
    cluster.restart(0);
    // One copy is from an earlier start, and the other from the running one.
    for (older, value) in [(&backup, "1"), (&snapshot, "2")] {
        wait_for(&cluster, &["SET", &key, "between"], "OK");
        if !older.exists() {
            cluster.pause(0);
            copy(&directory, older);
            cluster.resume(0);
        }
        wait_for(&cluster, &["SET", &key, value], "OK");
        let_others_hear_of_the_log(&directory);
        if !newer.exists() {
            copy(&directory, &newer);
        }
        start_on(&mut cluster, older);
        assert_refused(&cluster);
        start_on(&mut cluster, older);
        wait_for(&cluster, &["GET", &key], value);
    }
    // The directory that came back in the first round is an older one by now.
    start_on(&mut cluster, &newer);
    assert_refused(&cluster);
}

#[test]
fn voters_remember_through_their_own_restart_how_far_the_log_of_a_master_without_replicas_went() {
    let mut cluster = ClusterUnderTest::lone_nodes(
        SUITE.with_medium_timers(),
        "remembered",
        3,
        &["--appendfsync", "always"],
    );
    let addresses = cluster.addresses();
    let create = ["--cluster", "create", &addresses[0], &addresses[1], &addresses[2], "--cluster-yes"];
    assert!(redis_cli(&create).status.success());
    // A snapshot of the only voter would need no other node to become master.
    cluster.wait_for_three_voters();
    let key = cluster.key_served_by(0, "remembered");
    let set = |cluster: &ClusterUnderTest, value: &str| {
        cluster.wait_until("a write", TIMEOUT, || {
            let reply = cluster.ask(0, &["SET", &key, value]);
            (!reply.is_ok()).then(|| reply.to_string())
        });
    };
    set(&cluster, "old");
    let (directory, snapshot) =
        (cluster.nodes[0].directory().to_owned(), cluster.directory().join("snapshot"));
    cluster.pause(0);
    copy(&directory, &snapshot);
    cluster.resume(0);
    set(&cluster, "new");
    let end = cluster_view::info_number(cluster.nodes[0].port, "log_durable_lsn").unwrap();
    cluster.wait_until("the others to store how far the log goes", TIMEOUT, || {
        let stored = |node: usize| {
            std::fs::read_to_string(cluster.directory_of(node).join("metadata/remembered-logs"))
        };
        let stored = [1, 2].map(|node| stored(node).unwrap_or_default());
        stored.into_iter().find(|text| !text.contains(&format!(" {end}\n")))
    });
    cluster.kill9_all();
    std::fs::remove_dir_all(&directory).unwrap();
    std::fs::rename(&snapshot, &directory).unwrap();
    cluster.restart_all();
    let port = cluster.nodes[1].port.to_string();
    cluster.wait_until("status to name the way out", TIMEOUT, || {
        assert_ne!(cluster.ask(0, &["GET", &key]).flat(), "old");
        let shown = text_of(&holdfast(&["status", "--port", &port]));
        (!shown.contains(&format!("holdfast cluster accept-loss {}", addresses[0]))).then_some(shown)
    });
    succeeded(&holdfast(&["cluster", "accept-loss", &addresses[0], "--yes"]));
    set(&cluster, "after the loss");
}

#[test]
fn a_node_that_has_acknowledged_a_write_is_not_taken_into_another_cluster() {
    let cluster = ClusterUnderTest::lone_nodes(SUITE, "meet", 8, &[]);
    let port = |node: usize| cluster.nodes[node].port.to_string();
    assert!(cluster.ask(0, &["CLUSTER", "MEET", "127.0.0.1", &port(1)]).is_ok());
    for node in 2..8 {
        assert!(cluster.ask(node, &["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]).is_ok());
        cluster.wait_until("the node to serve", TIMEOUT, || {
            let reply = cluster.ask(node, &["GET", "key"]);
            (reply.flat() != "nil").then(|| reply.to_string()).filter(|_| matches!(reply, Reply::Error(_)))
        });
        assert!(cluster.ask(node, &["SET", "key", "value"]).is_ok());
        let reply = cluster.ask(0, &["CLUSTER", "MEET", "127.0.0.1", &port(node)]);
        assert!(reply.is_error_code("ERR"), "{reply}");
        assert_eq!(cluster.ask(node, &["GET", "key"]).flat(), "value");
    }
    let known = cluster_view::nodes(cluster.nodes[0].port).unwrap().len();
    assert_eq!(known, 2, "no node is there that has not joined");
}

#[test]
fn the_last_copy_of_slots_is_not_removed_by_a_command_and_a_lost_node_that_is_back_keeps_its_data() {
    let mut cluster = ClusterUnderTest::formed(SUITE, "last_copy", &[]);
    let (key, master, witness) = (cluster.key_served_by(0, "directories"), 0, 1);
    let replica = cluster.replica_of(witness, master);
    cluster.wait_replicas_caught_up();
    assert!(cluster.ask(master, &["SET", &key, "value"]).is_ok());
    let (master_id, replica_id) = (cluster.id(master), cluster.id(replica));
    let slot = slot_of(&key).to_string();
    cluster.kill9(master);
    for (node, args) in [
        (replica, &["CLUSTER", "RESET"][..]),
        (witness, &["CLUSTER", "FORGET", &replica_id]),
        (witness, &["CLUSTER", "DELSLOTS", &slot]),
    ] {
        // The killed master may have led the metadata group. A proposal during that election has no outcome.
        cluster.wait_until("an outcome", TIMEOUT, || {
            let reply = cluster.ask(node, args);
            let is_unknown = reply.flat().starts_with("CLUSTERDOWN The outcome is not known");
            assert!(is_unknown || reply.is_error_code("ERR"), "{args:?}: {reply}");
            is_unknown.then(|| reply.flat())
        });
    }
    cluster.wait_until("the replica to lead", TIMEOUT, || {
        let value = cluster.ask(replica, &["GET", &key]).flat();
        (value != "value").then_some(value)
    });

    // Follow the runbook for a shard that is lost for good, although this node is not really lost.
    cluster.kill9(replica);
    let slots = cluster_view::nodes(cluster.nodes[witness].port).unwrap();
    let lost = slots.iter().find(|node| has_slot(node, slot_of(&key))).unwrap();
    let ends = |range: &String| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        [first.to_owned(), last.to_owned()]
    };
    let ranges: Vec<String> = lost.slots.iter().flat_map(ends).collect();
    let on_ranges = |command: &'static str| {
        ["CLUSTER", command].into_iter().chain(ranges.iter().map(String::as_str)).collect::<Vec<_>>()
    };
    cluster.wait_until("the slots to be given up", TIMEOUT, || {
        let reply = cluster.ask(witness, &on_ranges("DELSLOTSRANGE"));
        (!reply.is_ok()).then(|| reply.to_string())
    });
    assert!(cluster.ask(witness, &on_ranges("ADDSLOTSRANGE")).is_ok());
    for id in [&master_id, &replica_id] {
        cluster.wait_until("the lost node to be forgotten", TIMEOUT, || {
            let reply = cluster.ask(witness, &["CLUSTER", "FORGET", id]);
            (!reply.is_ok()).then(|| reply.to_string())
        });
    }
    cluster.restart(replica);
    let kept = cluster.nodes[replica].directory().join("quarantine/node");
    cluster.wait_until("the node to quarantine its data", TIMEOUT, || {
        let is_empty = cluster.ask(replica, &["DBSIZE"]).flat() == "0";
        (!kept.join("wal").exists() || !is_empty).then(|| "not yet".into())
    });
    assert_eq!(value_in(&kept, &key), "value");
}
