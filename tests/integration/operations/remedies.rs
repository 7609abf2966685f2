//! Carries out the remedies of the runbook that no other test does: each test causes
//! the trouble, finds the message that the document quotes, does what it says, and looks at the data.
//! `tests/tidy/remedies.txt` names the test of every remedy.

use std::fs;
use std::path::{Path, PathBuf};

use holdfast_harness::book::{RUNBOOK, pages};
use holdfast_harness::cluster::{ClusterUnderTest, Suite, slot_of, text_of};
use holdfast_harness::cluster_view::{self, cluster_info};
use holdfast_harness::process::Node;
use holdfast_test_support::files::{copy, files, flip};
use holdfast_test_support::wait::{TIMEOUT, wait_for, wait_until};

const SUITE: Suite = crate::suite("remedies");
/// Options for a log of many segments, none of which is removed.
pub const SEGMENTS: [&str; 6] =
    ["--wal-segment-size", "1mb", "--checkpoint-log-size", "1gb", "--scrub-rate", "0"];

/// Waits until `text` has a message that the documents quote.
#[track_caller]
pub fn sees(message: &str, mut text: impl FnMut() -> String) {
    assert!(pages(&[RUNBOOK]).contains(message), "the runbook lacks {message:?}");
    wait_for(message, TIMEOUT, || Some(text()).filter(|text| !text.contains(message)));
}

#[track_caller]
pub fn does_not_start(node: &mut Node, message: &str) {
    let before = node.log().len();
    node.spawn();
    sees(message, || node.log()[before..].to_owned());
    assert!(!node.wait().success());
}

/// Sends a command until it gets this reply.
#[track_caller]
pub fn answers(node: &Node, command: &str, wanted: &str) {
    wait_for(command, TIMEOUT, || Some(node.say(command)).filter(|reply| reply != wanted));
}

fn holdfast(args: &[&str]) -> String {
    text_of(&crate::tool::holdfast(args))
}

pub fn status(node: &Node) -> String {
    holdfast(&["status", "--wide", "--port", &node.port.to_string()])
}

pub fn segments(node: &Node) -> Vec<PathBuf> {
    files(&node.directory().join("wal"), ".wal")
}

/// Writes about 3 MB, and returns the digest of all data.
pub fn fill(node: &Node, prefix: &str) -> String {
    let mut client = node.client();
    for number in 0..60 {
        assert!(client.call(&["SET", &format!("{prefix}{number}"), &"x".repeat(50_000)]).is_ok());
    }
    node.say("DEBUG DIGEST")
}

/// Runs `trouble` while `path` is moved away, and then brings it back.
fn without(path: &Path, trouble: impl FnOnce()) {
    let away = tempfile::tempdir_in(SUITE.target).expect("a temporary directory");
    fs::rename(path, away.path().join("it")).expect("it can be moved");
    trouble();
    if path.is_dir() {
        fs::remove_dir_all(path).expect("it can be removed");
    }
    fs::rename(away.path().join("it"), path).expect("it can be moved back");
}

#[test]
fn a_node_that_does_not_start_has_all_its_data_when_the_cause_is_removed() {
    let root = tempfile::tempdir_in(SUITE.target).expect("a temporary directory");
    let [directory, older, foreign] = ["node", "older", "foreign"].map(|name| root.path().join(name));
    let (wal, snapshots) = (directory.join("wal"), directory.join("images"));
    let mut node = Node::started(SUITE.binary, &directory, &SEGMENTS);
    assert_eq!(node.say("SET first 1"), "OK");
    copy(&wal, &older);
    fill(&node, "imaged");
    assert_eq!(node.say("SAVE"), "OK");
    let digest = fill(&node, "logged");
    node.say("WAITAOF 1 0 0");
    let mut other = Node::new(SUITE.binary, &directory, &[]);
    does_not_start(&mut other, "is in use by process");
    node.kill();
    let mut other = Node::new(SUITE.binary, &foreign, &[]);
    other.port = node.port;
    other.start();
    does_not_start(&mut node, "cannot listen on");
    assert!(other.terminate().success());

    let newer_segments = segments(&node).into_iter().rev();
    let [_, before_last, ..] = &newer_segments.collect::<Vec<_>>()[..] else { panic!("one segment") };
    let snapshot =
        files(&snapshots, "").into_iter().max_by_key(|path| path.metadata().map_or(0, |it| it.len()));
    for (path, replacement, message) in [
        (&wal, None, "/wal is empty"),
        (&snapshots, None, "/images has no slot snapshot files"),
        (before_last, None, "a segment between them is missing"),
        (&wal, Some(&older), "but the slot snapshots hold changes up to LSN"),
        (&wal, Some(&foreign.join("wal")), "belongs to shard"),
    ] {
        without(path, || {
            replacement.inspect(|from| copy(from, path));
            does_not_start(&mut node, message);
        });
        node.start();
        assert_eq!(node.say("DEBUG DIGEST"), digest, "after {message:?}");
        node.kill();
    }
    // A damaged file is restored from a backup.
    let snapshot = snapshot.expect("a slot snapshot file");
    for (path, offset, message) in [(before_last, 500_000, "damage at offset"), (&snapshot, 1000, "snapshot")]
    {
        let backup = root.path().join("backup");
        copy(path, &backup);
        flip(path, offset);
        does_not_start(&mut node, message);
        copy(&backup, path);
        node.start();
        assert_eq!(node.say("DEBUG DIGEST"), digest, "after {message:?}");
        node.kill();
    }
}

#[test]
fn bgsave_saves_the_data_of_a_segment_that_cannot_be_repaired() {
    let root = tempfile::tempdir_in(SUITE.target).expect("a temporary directory");
    let mut node = Node::started(SUITE.binary, root.path(), &SEGMENTS);
    let digest = fill(&node, "key");
    node.say("WAITAOF 1 0 0");
    flip(&segments(&node)[0], 500_000);
    assert_eq!(node.say("CONFIG SET scrub-rate 100mb"), "OK");
    sees("a damaged segment could not be repaired", || node.log());
    node.say("BGSAVE");
    wait_for("the checkpoint", TIMEOUT, || {
        let covered = cluster_view::info_number(node.address(), "log_checkpoint_lsn").expect("it answers");
        (covered == 0).then(|| "none".into())
    });
    node.kill();
    node.start();
    assert_eq!(node.say("DEBUG DIGEST"), digest);
}

#[test]
fn the_keys_of_a_detached_directory_enter_a_cluster_by_import() {
    let cluster = ClusterUnderTest::lone_nodes(SUITE, "single", 1, &[]);
    answers(&cluster.nodes[0], "CLUSTER ADDSLOTSRANGE 0 16383", "OK");
    answers(&cluster.nodes[0], "GET key", "Null");
    let mut single = Node::started(SUITE.binary, &cluster.directory_of(1), &["--cluster-enabled", "yes"]);
    single.kill();
    single.add_options(&["--cluster-enabled", "no"]);
    single.start();
    assert!(single.say("SET key value").starts_with("READONLY"));
    assert_eq!(single.say("REPLICAOF NO ONE"), "OK");
    assert_eq!(single.say("SET key newer"), "OK");
    single.kill();
    single.add_options(&["--cluster-enabled", "yes"]);
    does_not_start(&mut single, "this directory was detached from its cluster");
    single.add_options(&["--cluster-enabled", "no"]);
    single.start();
    let said =
        holdfast(&["import", "--from", &single.address().to_string(), "--to", &cluster.addresses()[0]]);
    assert_eq!(cluster.nodes[0].say("GET key"), "newer", "{said}");
}

#[test]
fn a_node_that_cannot_join_does_so_when_its_secret_its_directory_or_its_address_is_corrected() {
    const SECRET: [&str; 2] = ["--cluster-secret", "the secret of this cluster"];
    let mut cluster = ClusterUnderTest::stopped_nodes(SUITE.with_medium_timers(), "join", 4, &[]);
    let meet = |cluster: &ClusterUnderTest, new: usize| {
        cluster.nodes[new].say(&format!("CLUSTER MEET 127.0.0.1 {}", cluster.nodes[0].port))
    };
    let joins = |cluster: &ClusterUnderTest, new: usize| {
        cluster.wait_until("MEET", TIMEOUT, || Some(meet(cluster, new)).filter(|reply| reply != "OK"));
        cluster.wait_until("the node to serve", TIMEOUT, || {
            cluster_info(cluster.nodes[new].address(), "cluster_down_reason").expect("it answers")
        });
    };
    // An address that is for documents only (RFC 5737).
    cluster.nodes[0].add_options(&["--cluster-announce-ip", "192.0.2.1"]);
    does_not_start(&mut cluster.nodes[0], "there is no cluster-secret");
    cluster.nodes.iter_mut().for_each(|node| node.add_options(&SECRET));
    cluster.nodes[0].add_options(&["--cluster-announce-ip", "127.0.0.1"]);
    cluster.restart(0);
    cluster.stop(0);
    copy(&cluster.directory_of(0), &cluster.directory_of(2));
    cluster.restart(0);
    answers(&cluster.nodes[0], "CLUSTER ADDSLOTSRANGE 0 16383", "OK");

    cluster.nodes[1].add_options(&["--cluster-secret", "another secret"]);
    cluster.restart(1);
    sees("The node cannot be met", || meet(&cluster, 1));
    sees("a connection to the bus is refused", || cluster.nodes[0].log());
    cluster.stop(1);
    cluster.nodes[1].add_options(&SECRET);
    cluster.restart(1);
    joins(&cluster, 1);

    cluster.restart(2);
    sees("Another node of that cluster has the same id", || meet(&cluster, 2));
    cluster.stop(2);
    fs::remove_dir_all(cluster.directory_of(2)).expect("it can be removed");
    fs::create_dir(cluster.directory_of(2)).expect("it can be made");
    cluster.restart(2);
    joins(&cluster, 2);

    cluster.nodes[3].add_options(&["--cluster-announce-ip", "127.0.0.9"]);
    cluster.restart(3);
    // Do not wait for the reply to MEET, which would take a minute.
    let mut waiting = cluster.client(3);
    waiting.send(&["CLUSTER", "MEET", "127.0.0.1", &cluster.nodes[0].port.to_string()]).expect("it is sent");
    cluster.wait_until("the node to be admitted", TIMEOUT, || {
        Some(cluster.nodes[0].say("CLUSTER NODES")).filter(|nodes| !nodes.contains("127.0.0.9"))
    });
    cluster.stop(3);
    cluster.nodes[3].add_options(&["--cluster-announce-ip", "127.0.0.1"]);
    cluster.restart(3);
    joins(&cluster, 3);
}

#[test]
fn a_shard_without_a_master_serves_again_by_each_of_the_documented_ways() {
    let mut cluster =
        ClusterUnderTest::formed(SUITE.with_medium_timers(), "shard", &["--cluster-rebalance-masters", "no"]);
    let [(master, replica), (other, other_replica), _] = cluster.shards(0)[..] else {
        panic!("three shards")
    };
    let (key, other_key) = (cluster.key_served_by(master, "a"), cluster.key_served_by(other, "b"));
    let get = format!("GET {key}");
    cluster.wait_replicas_caught_up();
    answers(&cluster.nodes[master], &format!("SET {key} kept"), "OK");

    assert_eq!(cluster.nodes[replica].say("CONFIG SET cluster-replica-no-failover yes"), "OK");
    // It is in force when the metadata group has it.
    wait_until("the flag", || cluster.nodes[other].say("CLUSTER NODES").contains("nofailover"));
    cluster.kill9(master);
    sees("master gone: MAY NOT TAKE OVER", || status(&cluster.nodes[other]));
    sees("Master is down or failed", || cluster.nodes[replica].say("CLUSTER FAILOVER"));
    answers(&cluster.nodes[replica], "CLUSTER FAILOVER FORCE", "OK");
    answers(&cluster.nodes[replica], &get, "kept");

    // The other shards serve while this one has no node.
    cluster.stop(replica);
    sees("this master stops without handing over", || cluster.nodes[replica].log());
    sees("slot_master_failed", || cluster.nodes[other].say("CLUSTER INFO"));
    for node in [other_replica, other] {
        cluster.nodes[node].add_options(&["--cluster-require-full-coverage", "no"]);
        cluster.stop(node);
        cluster.restart(node);
    }
    cluster.wait_until("another shard to serve", TIMEOUT, || {
        let replies =
            [other, other_replica].map(|node| cluster.nodes[node].say(&format!("SET {other_key} 1")));
        (!replies.contains(&"OK".to_owned())).then(|| format!("{replies:?}"))
    });

    // The node is started while its disk is not mounted.
    let directory = cluster.directory_of(replica);
    without(&directory, || {
        fs::create_dir(&directory).expect("it can be made");
        cluster.restart(replica);
        sees("GONE: another node has its address", || status(&cluster.nodes[other]));
        cluster.kill9(replica);
    });
    without(&directory.join("metadata"), || {
        does_not_start(&mut cluster.nodes[replica], "/metadata is empty")
    });
    cluster.restart(replica);
    answers(&cluster.nodes[replica], &get, "kept");
}

#[test]
fn a_slot_moves_to_a_master_that_had_old_keys_of_it_after_flushall_there() {
    let cluster = ClusterUnderTest::lone_nodes(SUITE, "old_keys", 2, &[]);
    let [one, two] = &cluster.nodes[..] else { panic!("two nodes") };
    let slot = slot_of("key");
    answers(one, "CLUSTER ADDSLOTSRANGE 0 16383", "OK");
    answers(two, &format!("CLUSTER MEET 127.0.0.1 {}", one.port), "OK");
    answers(one, "SET key old", "OK");
    answers(one, "CLUSTER DELSLOTSRANGE 0 16383", "OK");
    sees("slot_unassigned", || two.say("CLUSTER INFO"));
    answers(two, "CLUSTER ADDSLOTSRANGE 0 16383", "OK");
    answers(two, "SET key new", "OK");
    let migrate = format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {}", cluster.id(0));
    sees("the target still has keys in slot", || two.say(&migrate) + &two.say("CLUSTER GETSLOTMIGRATIONS"));
    answers(one, "FLUSHALL", "OK");
    wait_for("the slot to move", TIMEOUT, || {
        let said = two.say(&migrate);
        (one.say("GET key") != "new").then_some(said)
    });
}

#[test]
fn a_recovery_can_be_undone_before_any_node_has_started() {
    let mut cluster = ClusterUnderTest::stopped_nodes(SUITE.with_medium_timers(), "voters", 3, &[]);
    for (node, zone) in cluster.nodes.iter_mut().zip(["a", "b", "c"]) {
        node.add_options(&["--cluster-zone", zone]);
    }
    cluster.restart_all();
    answers(&cluster.nodes[0], "CLUSTER ADDSLOTSRANGE 0 16383", "OK");
    for node in &cluster.nodes[1..] {
        answers(node, &format!("CLUSTER MEET 127.0.0.1 {}", cluster.nodes[0].port), "OK");
    }
    let field =
        |node: &Node, name: &str| cluster_info(node.address(), name).expect("it answers").unwrap_or_default();
    cluster.wait_until("three voters", TIMEOUT, || {
        cluster
            .nodes
            .iter()
            .map(|node| field(node, "cluster_metadata_voter_zones"))
            .find(|zones| zones != "3")
    });
    answers(&cluster.nodes[0], "SET key kept", "OK");

    cluster.kill9(1);
    cluster.kill9(2);
    sees("no_majority_of_voters_heard", || cluster.nodes[0].say("CLUSTER INFO"));
    cluster.stop(0);
    let directory = cluster.directory_of(0);
    let said = holdfast(&[
        "cluster",
        "recover",
        directory.to_str().expect("text"),
        "--keep",
        &cluster.addresses()[0],
        "--yes",
    ]);
    fs::remove_dir_all(directory.join("metadata")).expect("it can be removed");
    fs::rename(directory.join("quarantine/metadata-1"), directory.join("metadata")).expect(&said);
    cluster.restart(0);
    cluster.restart(1);
    answers(&cluster.nodes[0], "GET key", "kept");
    assert_eq!(field(&cluster.nodes[0], "cluster_known_nodes"), "3");
}
