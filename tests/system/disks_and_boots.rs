//! What a machine can do to a cluster of six real processes: its disk hangs without an error, it boots after
//! a clean stop, or it is away for so long that its nodes are forgotten. The first two tests need root.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use holdfast_harness::cluster::{ClusterUnderTest, Suite};
use holdfast_harness::cluster_view;
use holdfast_harness::loop_device::{Frozen, MountedDisk};
use holdfast_harness::process::Node;
use holdfast_test_support::needs::cannot_run;
use holdfast_test_support::wait::TIMEOUT;

const SUITE: Suite = crate::suite("disks_and_boots");
const OPTIONS: [&str; 2] = ["--wal-segment-size", "8mb"];

#[test]
fn timed_a_master_whose_disk_hangs_is_replaced_and_no_acknowledged_write_is_lost() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let disk = MountedDisk::create(&directory.path().join("disk"), 512 << 20).unwrap_or_else(cannot_run);
    let data = disk.path().join("data");
    std::fs::create_dir(&data).expect("the disk is empty");
    let mut cluster = ClusterUnderTest::lone_nodes(SUITE.with_short_timers(), "hangs", 0, &OPTIONS);
    // Only the node's data are on that disk. Its output goes elsewhere, as systemd's journal does.
    cluster
        .add_node(SUITE.with_short_timers(), &[&OPTIONS[..], &["--dir", &data.to_string_lossy()]].concat());
    (1..6).for_each(|_| cluster.add_node(SUITE.with_short_timers(), &OPTIONS));
    cluster.nodes.iter_mut().for_each(Node::wait_until_serves);
    cluster.form();
    let (master, replica) = (0, cluster.replica_of(0, 0));
    cluster.wait_caught_up(master, replica);
    let master_id = cluster.id(master);
    let (key, acknowledged) = (cluster.key_served_by(master, "hangs"), AtomicUsize::new(0));
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut client = cluster.client(master);
            client.set_timeout(Duration::from_secs(20));
            // Write until the disk hangs, and then until the connection ends or no reply comes any more.
            while client.try_call(&["RPUSH", &key, "value"]).is_ok_and(|reply| !reply.is_error_code("MOVED"))
            {
                acknowledged.fetch_add(1, Ordering::SeqCst);
            }
        });
        cluster.wait_until("some writes", TIMEOUT, || {
            (acknowledged.load(Ordering::SeqCst) < 100).then(|| "not yet".into())
        });
        let frozen = Frozen::new(disk.path());
        cluster.wait_until_master(replica);
        // Otherwise the next process that dies could stop the whole cluster.
        cluster.wait_until("another node to have its vote", TIMEOUT, || {
            let voters = cluster_view::cluster_info(cluster.nodes[replica].port, "cluster_metadata_voters");
            (!matches!(&voters, Ok(Some(voters)) if !voters.contains(&master_id)))
                .then(|| format!("{voters:?}"))
        });
        drop(frozen);
        writer.join().expect("the writer ends");
    });
    cluster.wait_until_whole();
    let length = cluster.ask(replica, &["LLEN", &key]).integer() as usize;
    let acknowledged = acknowledged.into_inner();
    assert!(
        (acknowledged..=acknowledged + 1).contains(&length),
        "{acknowledged} acknowledged, {length} there"
    );
    cluster.wait_replicas_caught_up();
    assert!(!cluster.is_master(master));
    cluster.assert_equal_digests();
    drop(cluster);
}

/// Lets the node run as if its machine had this boot id.
fn on_machine_booted_as(node: &mut Node, boot_id: &Path) {
    let script = r#"mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@""#;
    node.run_within(&["unshare", "--mount", "sh", "-c", script, &boot_id.to_string_lossy()]);
}

#[test]
fn a_master_stopped_cleanly_before_a_reboot_serves_without_its_replica() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let boot_id = directory.path().join("boot_id");
    std::fs::write(&boot_id, "0b5b9a3e-5a6f-4d0c-9d59-4f2a6f0f7a11\n").expect("it can be written");
    let script = r#"mount --bind "$0" /proc/sys/kernel/random/boot_id"#;
    let tried = Command::new("unshare").args(["--mount", "sh", "-c", script]).arg(&boot_id).output();
    if !tried.as_ref().is_ok_and(|output| output.status.success()) {
        return cannot_run(format!("another boot id: {tried:?}"));
    }
    let mut cluster = ClusterUnderTest::formed(SUITE.with_medium_timers(), "boots", &OPTIONS);
    cluster.wait_replicas_caught_up();
    let mut shards = cluster.shards(0);
    shards.sort_unstable();
    let (master, replica) = shards[0];
    let key = cluster.key_served_by(master, "boots");
    assert_eq!(cluster.ask(master, &["INCR", &key]).integer(), 1);
    // Without a majority of the voters, the in-sync set cannot change. So both stay in it.
    let others: Vec<usize> = (0..6).filter(|node| ![master, replica].contains(node)).collect();
    others.iter().for_each(|&node| cluster.kill9(node));
    cluster.stop(replica);
    cluster.stop(master);
    on_machine_booted_as(&mut cluster.nodes[master], &boot_id);
    others.iter().for_each(|&node| cluster.nodes[node].spawn());
    // The replica stays away. A master that did not trust its own log would wait for it for ever.
    cluster.restart(master);
    cluster.wait_until("the shard to be served", TIMEOUT, || {
        let reply = cluster.ask(master, &["INCR", &key]);
        (reply.to_string().contains("ERR")
            || reply.is_error_code("CLUSTERDOWN")
            || reply.is_error_code("MOVED"))
        .then(|| reply.to_string())
    });
    // Unlike a write, a read needs a lease, and the voters have only just started.
    cluster.wait_until("both writes", TIMEOUT, || {
        Some(cluster.ask(master, &["GET", &key]).flat()).filter(|it| it != "2")
    });
    assert!(
        !cluster.nodes[master].log().contains("may have lost its end"),
        "{}",
        cluster.nodes[master].log()
    );
    cluster.restart(replica);
    cluster.wait_until_whole();
}

#[test]
fn a_node_forgotten_during_a_long_absence_notices_it_and_can_be_added_again() {
    let mut cluster = ClusterUnderTest::formed(SUITE.with_medium_timers(), "forgotten", &OPTIONS);
    let (_, replica) = cluster.shards(0)[0];
    let id = cluster.id(replica);
    cluster.kill9(replica);
    let witness = (replica + 1) % 6;
    assert!(cluster.ask(witness, &["CLUSTER", "FORGET", &id]).is_ok());
    // The metadata group waits this long for the forgotten node. After that, no node talks to it any more.
    std::thread::sleep(Duration::from_secs(12));
    cluster.restart(replica);
    cluster.wait_until("the node to know that it is alone", TIMEOUT, || {
        let info = cluster.ask(replica, &["CLUSTER", "INFO"]).text();
        (!info.contains("cluster_known_nodes:1\r")).then_some(info)
    });
    let address = cluster.nodes[witness].address();
    let reply = cluster.ask(replica, &["CLUSTER", "MEET", "127.0.0.1", &address.port().to_string()]);
    assert!(reply.is_ok(), "{reply}");
    cluster.wait_until("six nodes again", TIMEOUT, || {
        let info = cluster.ask(replica, &["CLUSTER", "INFO"]).text();
        (!info.contains("cluster_known_nodes:6\r")).then_some(info)
    });
}
