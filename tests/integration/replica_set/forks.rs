//! Disks that go back in time. The simulation has more orders of events (`SetFork`).

use holdfast_harness::process::Node;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::files::copy;
use holdfast_test_support::wait::{TIMEOUT, wait_until};

use super::SUITE;
use crate::tool::tool;

const LOCK: &str = "HF.LOCK lock me PX 600000";

#[test]
fn a_fork_is_reported_until_an_operator_confirms_it_and_its_writes_stay_readable() {
    let mut set = ReplicaSet::formed_with_witness(SUITE.with_medium_timers(), "fork", &[]);
    set.wait_until_settled();
    let (witness, snapshot) = (set.nodes[2].directory().to_owned(), tempfile::tempdir().unwrap());
    set.nodes[2].signal(libc::SIGSTOP);
    copy(&witness, snapshot.path());
    set.nodes[2].signal(libc::SIGCONT);
    let work = |set: &ReplicaSet, member: usize, key: &str| {
        let write = |mut client: holdfast_harness::client::Client| client.try_call(&["SET", key, "1"]);
        wait_until("a write", || write(set.service_client(member)).is_ok_and(|reply| reply.is_ok()));
        set.service_client(member).call_line(LOCK).integer()
    };
    set.kill9(1);
    set.kill9(0);
    set.restart(0);
    let first = work(&set, 0, "lost");
    set.kill9_all();
    std::fs::remove_dir_all(&witness).unwrap();
    copy(snapshot.path(), &witness);
    set.restart(2);
    set.restart(1);
    assert!(work(&set, 1, "kept") > first);

    set.restart(0);
    set.wait_caught_up(1, 0);
    assert_eq!(set.client(0).say("EXISTS lost kept kept"), "2");
    let (old, address) = (set.nodes[0].directory().to_owned(), set.nodes[1].address());
    let status = || tool(&format!("status --host {} --port {}", address.ip(), address.port()));
    // `status` shows nothing of a member that takes more than a second to answer.
    set.wait_until("status to report the fork", TIMEOUT, || {
        let text = status().expect_err("a fork is never OK");
        (!text.contains("history has forked") || !text.contains("FORKED")).then_some(text)
    });
    assert!(tool(&format!("wal dump {}/wal/quarantine", old.display())).unwrap().contains("lost"));
    for quarantine in std::fs::read_dir(old.join("wal/quarantine")).unwrap() {
        let path = quarantine.unwrap().path();
        tool(&format!("restore --quarantine {} --into {address}", path.display())).unwrap();
    }
    assert_eq!(set.client(1).say("GET lost"), "1");
    std::fs::remove_file(old.join("FORKED")).unwrap();
    wait_until("status has no such problem", || !format!("{:?}", status()).contains("forked"));
}

#[test]
fn a_lone_node_that_starts_from_a_backup_gives_higher_tokens_than_the_original() {
    let (mut node, backup) = (Node::temporary(SUITE.binary, &[]), tempfile::tempdir().unwrap());
    node.say("SET a 1");
    node.terminate();
    copy(node.directory(), backup.path());
    node.start();
    let given = node.client().run_all(&[LOCK, "DEL lock", LOCK]).integer();
    node.terminate();
    let restored = Node::started(SUITE.binary, backup.path(), &[]);
    assert!(restored.client().call_line(LOCK).integer() > given);
}

#[test]
fn replicas_keep_their_logs_when_their_master_has_a_directory_from_before_they_joined() {
    let mut set = ReplicaSet::stopped(SUITE.with_medium_timers(), "before-create", 3, &[]);
    let (first, backup) = (set.nodes[0].directory().to_owned(), tempfile::tempdir().unwrap());
    let mut lone = Node::started(SUITE.binary, &first, &[]);
    lone.say("SET old 1");
    lone.terminate();
    copy(&first, backup.path());
    set.restart_all();
    tool(&format!("cluster create {}", set.addresses().join(" "))).expect("the set is formed");
    set.wait_until_settled();
    set.wait_for_three_voters();
    set.service_client(0).run_all(&["MSET a 1 b 1", "WAIT 2 0"]);
    set.kill9_all();
    std::fs::remove_dir_all(&first).unwrap();
    copy(backup.path(), &first);
    set.restart(0);
    set.restart_all();
    wait_until("another master", || set.is_master(1) || set.is_master(2));
    let exists = || set.service_client(1).try_call(&["EXISTS", "a", "b"]);
    wait_until("the acknowledged writes", || exists().is_ok_and(|reply| reply.flat() == "2"));
    for node in &set.nodes[..2] {
        let status = || tool(&format!("status --node {}", node.address())).unwrap_err();
        wait_until("the alarm", || status().contains("TWO CLUSTERS MAY TAKE WRITES: the history has forked"));
    }
}

#[test]
fn a_replica_that_is_rolled_back_in_place_and_elected_is_noticed_by_the_old_master() {
    let (mut set, snapshot) = (
        ReplicaSet::formed_with_witness(SUITE.with_medium_timers(), "in-place", &[]),
        tempfile::tempdir().unwrap(),
    );
    set.wait_until_settled();
    let (master, replica) = (set.directory_of(0), set.directory_of(1));
    set.kill9(2);
    set.pause(1);
    copy(&replica, snapshot.path());
    set.resume(1);
    set.client(0).run_all(&["SET lost 1"]);
    let end = set.client(0).info::<u64>("log_committed_lsn").to_le_bytes();
    wait_until("the note", || std::fs::read(master.join("acknowledged")).is_ok_and(|it| it.ends_with(&end)));
    set.kill9_all();
    // The files keep their inodes, so the replica cannot tell.
    assert!(
        std::process::Command::new("cp")
            .arg("-rT")
            .args([snapshot.path(), &replica])
            .status()
            .unwrap()
            .success()
    );
    [1, 2].into_iter().for_each(|member| set.restart(member));
    set.wait_until_master(1);
    // For a while the old master takes itself for the master.
    [1, 2].into_iter().for_each(|member| set.pause(member));
    set.restart(0);
    wait_until("its first ticks", || set.client(0).info::<u64>("uptime_in_seconds") > 1);
    [1, 2].into_iter().for_each(|member| set.resume(member));
    wait_until("the alarm", || master.join("FORKED").exists());
}
