//! The runbook's remedies for a disk or a system that refuses something. A folder under the name of a new
//! file makes just that write fail, also for root.

use std::fs;
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;

use holdfast_harness::cluster::{ClusterUnderTest, Suite, redis_cli, slot_of, text_of};
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::files::{copy, files, flip};
use holdfast_test_support::wait::{TIMEOUT, wait_for, wait_until};

use super::claims::status_says;
use super::remedies::{SEGMENTS, answers, does_not_start, fill, sees, segments, status};
use crate::tool::tool;

const SUITE: Suite = crate::suite("obstacles").with_medium_timers();

/// Folders that are removed when this is dropped.
struct Obstacle(Vec<PathBuf>);

impl Obstacle {
    fn at(node: &Node, names: &[impl AsRef<str>]) -> Self {
        let paths = Vec::from_iter(names.iter().map(|name| node.directory().join(name.as_ref())));
        paths.iter().for_each(|path| fs::create_dir(path).unwrap());
        Self(paths)
    }

    fn for_snapshots(node: &Node) -> Self {
        Self::at(node, &Vec::from_iter((0..200).map(|number| format!("images/{number:012}.img.new"))))
    }
}

impl Drop for Obstacle {
    fn drop(&mut self) {
        self.0.iter().for_each(|path| _ = fs::remove_dir(path));
    }
}

#[test]
fn a_lone_node_exports_and_repairs_again_when_its_disk_does() {
    let mut node = Node::temporary(SUITE.binary, &SEGMENTS);
    fill(&node, "imaged");
    let (port, file) = (node.port.to_string(), node.directory().join("export"));
    let export = || redis_cli(&["-p", &port, "--rdb", file.to_str().unwrap()]);
    let obstacle = Obstacle::at(&node, &["temporary"]);
    sees("LOADING There is no copy now", || text_of(&export()));
    drop(obstacle);
    wait_until("an export", || export().status.success());

    node.say("SAVE");
    let digest = fill(&node, "logged");
    flip(&files(&node.directory().join("images"), ".img")[0], 200);
    fs::write(segments(&node).iter().rev().nth(2).unwrap(), "").unwrap();
    let obstacle = Obstacle::for_snapshots(&node);
    node.say("CONFIG SET scrub-rate 100mb");
    sees("damaged slot snapshots could not be replaced", || node.log());
    status_says(&node, "its next start may fail");
    drop(obstacle);
    status_says(&node, "OK ");
    node.kill();
    node.start();
    assert_eq!(node.say("DEBUG DIGEST"), digest);
}

#[test]
fn a_new_node_joins_and_gets_its_copy_when_its_disk_and_its_limits_allow_it() {
    let mut cluster = ClusterUnderTest::lone_nodes(
        SUITE,
        "joining",
        2,
        &[&SEGMENTS[..], &["--wal-retain-size", "0"]].concat(),
    );
    let [master, new] = &mut cluster.nodes[..] else { panic!() };
    answers(master, "CLUSTER ADDSLOTSRANGE 0 16383", "OK");
    answers(master, "SET first 1", "OK");
    let digest = fill(master, "key");
    master.say("SAVE");
    assert!(
        Command::new("prlimit")
            .args(["--nofile=3", "--pid", &new.pid().to_string()])
            .status()
            .unwrap()
            .success()
    );
    let _stranger = TcpStream::connect(("127.0.0.1", new.port + 10_000));
    sees("the bus cannot accept", || new.log());
    new.kill();
    new.start();

    let (obstacle, meet) =
        (Obstacle::at(new, &["metadata/member-key.new"]), format!("CLUSTER MEET 127.0.0.1 {}", master.port));
    sees("cannot leave its own metadata group", || new.say(&meet));
    sees("this node cannot join the cluster", || new.log());
    drop(obstacle);
    answers(new, &meet, "OK");

    let obstacle = Obstacle::for_snapshots(new);
    answers(new, &format!("CLUSTER REPLICATE {}", master.say("CLUSTER MYID")), "OK");
    sees("a copy of the master's data has failed", || new.log());
    drop(obstacle);
    answers(new, "DEBUG DIGEST", &digest);
}

#[test]
fn a_member_whose_repair_is_hindered_gets_its_data_when_it_is_not() {
    let mut set = ReplicaSet::formed(SUITE, "repair", &SEGMENTS);
    set.wait_until_settled();
    let (digest, directory, older) =
        (fill(&set.nodes[0], "key"), set.directory_of(2), tempfile::tempdir().unwrap());
    set.client(0).say("WAITAOF 1 2 0");
    set.kill9(2);
    copy(&directory, older.path());
    let (node, metadata) = (&mut set.nodes[2], files(&directory.join("metadata"), ".wal").remove(0));
    flip(&segments(node)[1], 100_000);
    flip(&metadata, 20);
    does_not_start(node, "no other member can be asked");
    flip(&metadata, 20);
    let quarantine = directory.join("wal/quarantine");
    fs::remove_dir_all(&quarantine).ok();
    fs::write(&quarantine, "").unwrap();
    does_not_start(node, "the damaged log could not be repaired");
    fs::remove_file(quarantine).unwrap();
    set.restart(2);
    set.wait_until_settled();

    set.kill9(2);
    fs::remove_dir_all(&directory).unwrap();
    copy(older.path(), &directory);
    (0..2).for_each(|member| set.pause(member));
    set.restart(2);
    let obstacle = Obstacle::at(&set.nodes[2], &["node.new"]);
    (0..2).for_each(|member| set.resume(member));
    sees("could not mark this node's data directory as outdated", || set.nodes[2].log());
    drop(obstacle);
    set.wait_until_settled();
    answers(&set.nodes[2], "DEBUG DIGEST", &digest);
}

#[test]
fn a_lost_machine_is_replaced_as_its_page_says() {
    let (mut cluster, _) = ClusterUnderTest::on_three_machines(SUITE, "machine", &[]);
    let on_a = |index: &usize| cluster.nodes[*index].say("CONFIG GET cluster-zone").ends_with('a');
    let (lost, others): (Vec<_>, Vec<_>) = (0..6).partition(on_a);
    status_says(&cluster.nodes[others[0]], "OK ");
    let mut page = fs::read_to_string("../docs/operations/replace-machine.md").unwrap();
    for (port, index) in (7000..).zip(lost) {
        cluster.kill9(index);
        cluster.add_node(SUITE, &["--cluster-zone", "a"]);
        page = page.replace(&format!("192.0.2.11:{port}"), &cluster.addresses()[index]);
        page = page.replace(&format!("192.0.2.14:{port}"), cluster.addresses().last().unwrap());
    }
    let entry = &cluster.nodes[others[0]];
    for line in page.lines().filter_map(|line| line.trim().strip_prefix("holdfast ")) {
        wait_for(line, TIMEOUT, || tool(&format!("{line} --node {}", entry.address())).err());
    }
    status_says(entry, "OK ");
    wait_until("a spare machine", || status(entry).contains("any 1 machine may fail"));
}

#[test]
fn a_reset_without_a_majority_succeeds_when_the_voters_are_back() {
    let set = ReplicaSet::formed(SUITE, "reset", &[]);
    set.wait_until_settled();
    (0..2).for_each(|member| set.pause(member));
    std::thread::scope(|scope| {
        scope.spawn(|| answers(&set.nodes[2], "CLUSTER RESET", "OK"));
        sees("CLUSTER RESET", || set.nodes[2].log());
        (0..2).for_each(|member| set.resume(member));
    });
    answers(&set.nodes[2], "PING", "PONG");
}

#[test]
fn a_script_whose_rollback_cannot_read_the_disk_keeps_its_first_changes_and_says_so() {
    let node = Node::temporary(
        SUITE.binary,
        &["--script-rollback-threshold", "100", "--busy-reply-threshold", "100", "--scrub-rate", "0"],
    );
    node.client().run_all(&["RPUSH list a b", "SAVE"]);
    files(&node.directory().join("images"), ".img").iter().for_each(|it| fs::write(it, "").unwrap());
    let reply = node.client().call(&["EVAL", "redis.call('lpop', KEYS[1]) while true do end", "1", "list"]);
    assert!(reply.flat().contains("the changes so far stay"), "{reply}");
    sees("a transaction or script cannot be rolled back", || node.log());
    assert_eq!(node.say("LRANGE list 0 -1"), "b");
}

#[test]
fn a_master_that_missed_a_migration_takes_the_slot_back_when_it_can_quarantine_its_keys() {
    let mut cluster = ClusterUnderTest::formed(SUITE, "missed", &["--unclean-failover", "yes"]);
    cluster.wait_for_three_voters();
    let (slot, master) = (slot_of("key"), cluster.master_of_slot(0, slot_of("key")));
    let (replica, other) = (cluster.replica_of(0, master), (master + 1) % 3);
    let migrate = |cluster: &ClusterUnderTest, from: usize, to| {
        let line = format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {}", cluster.id(to));
        wait_for("the slot to move", TIMEOUT, || {
            let reply = cluster.nodes[from].say(&line);
            (cluster.master_of_slot(to, slot) != to).then_some(reply)
        });
    };
    answers(&cluster.nodes[master], "SET key old", "OK");
    cluster.wait_replicas_caught_up();
    cluster.stop(replica);
    migrate(&cluster, master, other);
    answers(&cluster.nodes[other], "SET key new", "OK");
    cluster.kill9(master);
    let obstacle = Obstacle::at(&cluster.nodes[replica], &["quarantine/moved-slots.new"]);
    cluster.restart(replica);
    sees("slots cannot move back", || cluster.nodes[replica].log());
    drop(obstacle);
    migrate(&cluster, other, replica);
    answers(&cluster.nodes[replica], "GET key", "new");
}
