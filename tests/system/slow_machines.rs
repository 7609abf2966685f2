//! Clusters on slow disks and busy machines. The simulation has many more such runs.

use std::process::Command;
use std::time::Duration;

use holdfast_harness::client::Reply;
use holdfast_harness::cluster::{ClusterUnderTest, Suite, text_of};
use holdfast_harness::process::Node;
use holdfast_test_support::needs::cannot_run;
use holdfast_test_support::wait::TIMEOUT;

const SUITE: Suite = crate::suite("slow_machines").with_short_timers();
const OPTIONS: [&str; 2] = ["--wal-segment-size", "1mb"];

/// A library that makes each sync take longer than any of Raft's limits for a fast disk, while a file exists.
const SLOW_SYNCS: &str = r#"
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>
static int sync_slowly(long call, int file) {
    if (access(getenv("SLOW_WHILE"), F_OK) == 0) usleep(700000);
    return syscall(call, file);
}
int fsync(int file) { return sync_slowly(SYS_fsync, file); }
int fdatasync(int file) { return sync_slowly(SYS_fdatasync, file); }
"#;

#[test]
fn timed_slow_disks_are_reported_and_a_master_and_the_metadata_leader_are_replaced_on_them() {
    let mut cluster = ClusterUnderTest::stopped_nodes(SUITE, "syncs", 6, &OPTIONS);
    let [source, library, slow] = ["slow.c", "slow.so", "slow"].map(|name| cluster.directory().join(name));
    std::fs::create_dir_all(cluster.directory()).expect("it can be made");
    std::fs::write(&source, SLOW_SYNCS).expect("it can be written");
    let built = Command::new("gcc").args(["-shared", "-fPIC", "-o"]).args([&library, &source]).output();
    if !built.as_ref().is_ok_and(|output| output.status.success()) {
        return cannot_run(format!("gcc: {built:?}"));
    }
    for node in &mut cluster.nodes {
        node.set_environment("LD_PRELOAD", &library.to_string_lossy());
        node.set_environment("SLOW_WHILE", &slow.to_string_lossy());
        node.spawn();
    }
    cluster.nodes.iter_mut().for_each(Node::wait_until_serves);
    cluster.form();
    cluster.wait_replicas_caught_up();
    let (leader, shards) = (cluster.metadata_leader(0), cluster.shards(0));
    let (master, replica) = *shards.iter().find(|(master, _)| Some(*master) == leader).unwrap_or(&shards[0]);
    let key = cluster.key_served_by(master, "slow");
    let port = cluster.nodes[replica].port.to_string();
    let wait_for_warning = |cluster: &ClusterUnderTest, is_wanted: bool| {
        cluster.wait_until("status to show the disks as they are", TIMEOUT, || {
            let output = Command::new(SUITE.binary).args(["status", "--port", &port]).output();
            let text = text_of(&output.expect("it starts"));
            (text.contains("its disk is slow") != is_wanted).then_some(text)
        });
    };

    std::fs::write(&slow, "").expect("it can be written");
    assert_eq!(cluster.ask(master, &["INCR", &key]).integer(), 1);
    wait_for_warning(&cluster, true);
    cluster.kill9(master);
    cluster.wait_until("the replica to serve", 2 * TIMEOUT, || {
        let reply = cluster.client(replica).try_call(&["GET", &key]);
        (!reply.as_ref().is_ok_and(|reply| matches!(reply, Reply::Bulk(value) if value == b"1")))
            .then(|| format!("{reply:?}"))
    });
    std::fs::remove_file(&slow).expect("it exists");
    wait_for_warning(&cluster, false);
}

#[test]
fn timed_a_node_that_gets_no_processor_for_seconds_is_met() {
    let cluster = ClusterUnderTest::lone_nodes(SUITE, "meet", 2, &OPTIONS);
    cluster.pause(1);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // The fault lasts longer than MEET keeps trying an unreachable node.
            std::thread::sleep(Duration::from_secs(6));
            cluster.resume(1);
        });
        let mut client = cluster.client(0);
        client.set_timeout(2 * TIMEOUT);
        let reply = client.try_call(&["CLUSTER", "MEET", "127.0.0.1", &cluster.nodes[1].port.to_string()]);
        assert!(reply.as_ref().is_ok_and(|reply| reply.is_ok()), "{reply:?}");
    });
}
