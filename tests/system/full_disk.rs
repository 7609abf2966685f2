//! A full disk. Writes are refused, reads are served, no acknowledged write is lost, and the node recovers by
//! itself when there is space again. A master hands over. Needs root for a small tmpfs.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use holdfast_harness::client::Reply;
use holdfast_harness::cluster::{ClusterUnderTest, Suite};
use holdfast_harness::cluster_view;
use holdfast_harness::process::Node;
use holdfast_storage::data_dir::DataDir;
use holdfast_test_support::needs::cannot_run;
use holdfast_test_support::wait::{TIMEOUT, wait_for};

use crate::BINARY;

const SUITE: Suite = crate::suite("full_disk");
/// How long a recovery may take on a busy machine.
const LONG: Duration = Duration::from_secs(90);

/// A tmpfs, which is unmounted at the end.
struct SmallDisk {
    path: PathBuf,
}

impl SmallDisk {
    fn mount(path: &Path, size: &str) -> Self {
        std::fs::create_dir_all(path).expect("the mount point can be made");
        let options = format!("size={size}");
        let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", &options, "tmpfs"]).arg(path).status();
        if mounted.is_ok_and(|status| status.success()) {
            Self { path: path.to_owned() }
        } else {
            cannot_run("no tmpfs can be mounted")
        }
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let unmounted = Command::new("umount").arg("-l").arg(&self.path).status();
        assert!(unmounted.is_ok_and(|status| status.success()), "{} stays mounted", self.path.display());
    }
}

#[test]
fn a_node_with_a_full_disk_refuses_writes_serves_reads_and_recovers() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mount = directory.path().join("disk");
    let disk = SmallDisk::mount(&mount, "24m");
    let options = ["--wal-segment-size", "1mb", "--checkpoint-log-size", "1gb", "--appendfsync", "always"];
    let mut node = Node::started(BINARY, &disk.path, &options);
    let mut client = node.client();
    client.set_timeout(Duration::from_secs(5));

    let ballast = disk.path.join("ballast");
    std::fs::write(&ballast, vec![0; 12 << 20]).expect("the disk has room for the ballast");
    let value = "x".repeat(10_000);
    let mut acknowledged = 0;
    let refusal = loop {
        match client.try_call(&["SET", &format!("key:{acknowledged}"), &value]) {
            Ok(Reply::Error(text)) => break Some(text),
            Ok(reply) => {
                assert!(reply.is_ok(), "{reply}");
                acknowledged += 1;
            }
            // A write that met the full disk waits for space, without an acknowledgement.
            Err(_) => break None,
        }
        assert!(acknowledged < 10_000, "the disk never fills");
    };
    assert!(acknowledged > 50, "only {acknowledged} writes fitted");

    let mut second = node.client();
    let refused = refusal.unwrap_or_else(|| match second.call(&["SET", "another", "v"]) {
        Reply::Error(text) => text,
        other => panic!("a write on a full disk answered {other}"),
    });
    assert!(refused.starts_with("MISCONF"), "{refused}");
    assert!(refused.contains("disk_full"), "the refusal does not say why: {refused}");
    let health = cluster_view::info(node.address(), "log_health").expect("it answers");
    assert_eq!(health.as_deref(), Some("disk_full"), "INFO must name the same cause");
    assert!(node.log().contains("cause=disk_full"), "{}", node.log());
    for number in [0, acknowledged / 2, acknowledged - 1] {
        assert_eq!(second.call(&["GET", &format!("key:{number}")]).text(), value);
    }

    std::fs::remove_file(&ballast).expect("the ballast can go");
    wait_for("the node to accept writes", LONG, || {
        (!second.call(&["SET", "healed", "yes"]).is_ok()).then(|| node.log())
    });
    node.kill();
    node.start();
    let mut client = node.client();
    assert_eq!(client.call(&["GET", "healed"]).text(), "yes");
    for number in 0..acknowledged {
        assert_eq!(
            client.call(&["GET", &format!("key:{number}")]).text(),
            value,
            "key:{number} of {acknowledged}"
        );
    }
    drop(client);
    drop(node);
}

/// The disk has the size that docs/operations/sizing.md names: twice the data, and twice both log sizes. Its
/// writers are much faster than its checkpoints.
#[test]
fn overwriting_never_fills_a_disk_of_the_recommended_size() {
    const KEYS: usize = 600;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mount = directory.path().join("disk");
    let disk = SmallDisk::mount(&mount, "160m");
    let options = ["--wal-segment-size", "8mb", "--checkpoint-log-size", "16mb", "--wal-retain-size", "16mb"];
    let node = Node::started(BINARY, &disk.path, &options);
    let overwrite = |seed: u64| {
        let mut client = node.client();
        client.set_timeout(LONG);
        let mut rng = fastrand::Rng::with_seed(seed);
        // A random value, so that it compresses badly.
        let value: String = std::iter::repeat_with(|| rng.alphanumeric()).take(50_000).collect();
        for number in 0..20 * KEYS {
            let reply = client.call(&["SET", &format!("key:{}", number % KEYS), &value]);
            assert!(reply.is_ok(), "write {number}: {reply}\n{}", node.log());
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(|| overwrite(1));
        scope.spawn(|| overwrite(2));
    });
    assert!(
        node.log().contains("writes wait for a checkpoint"),
        "the writers were too slow:\n{}",
        node.log()
    );
}

/// The space that a start needs must be available even when the disk is full to the last byte, whatever the
/// last run left behind.
#[test]
fn a_node_that_was_killed_on_a_full_disk_starts_again_and_refuses_writes() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mount = directory.path().join("disk");
    let disk = SmallDisk::mount(&mount, "150m");
    let options = ["--wal-segment-size", "8mb", "--checkpoint-log-size", "1gb"];
    let mut node = Node::started(BINARY, &disk.path, &options);
    let mut client = node.client();
    client.set_timeout(Duration::from_secs(5));
    assert!(client.call(&["SET", "key", "value"]).is_ok());
    let value = "x".repeat(1_000_000);
    let ballast = disk.path.join("ballast");
    fill(&ballast, 0);
    // These writes use up the reserve, until one waits for space.
    let is_accepted = |number: i32| client.try_call(&["SET", &format!("large:{number}"), &value]);
    let refused = (0..100).map(is_accepted).find(|reply| !reply.as_ref().is_ok_and(Reply::is_ok));
    assert!(refused.is_some(), "the disk never fills");
    drop(client);
    node.kill();

    for leftover in ["a half-made segment", "nothing"] {
        if leftover != "nothing" {
            fill(&disk.path.join("wal/prepared.wal.new"), 0);
        }
        fill(&disk.path.join("more"), 0);
        node.start();
        let mut client = node.client();
        client.set_timeout(TIMEOUT);
        assert_eq!(client.call(&["GET", "key"]).text(), "value", "with {leftover}");
        let refused = client.call(&["SET", "key", "another"]).flat();
        assert!(refused.contains("MISCONF") && refused.contains("disk_full"), "with {leftover}: {refused}");
        assert_eq!(client.call(&["GET", "key"]).text(), "value", "with {leftover}");
        drop(client);
        node.kill();
    }

    // Another program takes the space that a start gets from the reserve.
    std::fs::remove_file(disk.path.join("more")).expect("it can go");
    for log in ["wal", "metadata"] {
        std::fs::remove_file(disk.path.join(log).join("reserve")).ok();
    }
    std::fs::remove_file(&ballast).expect("the ballast can go");
    // As after a power cut: the node has to begin an epoch.
    DataDir::open_offline(&disk.path).and_then(|data| data.mark_log_incomplete()).expect("there is room");
    fill(&ballast, 5 << 20);
    node.start();
    let mut client = node.client();
    client.set_timeout(TIMEOUT);
    let refused = client.call(&["SET", "key", "another"]).flat();
    assert!(refused.contains("MISCONF") && refused.contains("disk_full"), "{refused}");
    std::fs::remove_file(&ballast).expect("the ballast can go");
    wait_for("writes", LONG, || {
        let reply = client.call(&["SET", "key", "another"]);
        (!reply.is_ok()).then(|| reply.flat())
    });
}

/// The arguments of these commands are short, and their results are long.
#[test]
fn a_result_that_the_disk_has_no_space_for_is_refused_and_changes_nothing() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mount = directory.path().join("disk");
    let disk = SmallDisk::mount(&mount, "100m");
    let options = ["--wal-segment-size", "8mb", "--checkpoint-log-size", "1gb"];
    let node = Node::started(BINARY, &disk.path, &options);
    let mut client = node.client();
    client.set_timeout(TIMEOUT);
    let value = "x".repeat(20 << 20);
    assert!(client.call(&["SET", "value", &value]).is_ok());
    assert_eq!(client.call(&["RPUSH", "list", &value]).integer(), 1);
    let prepared = disk.path.join("wal/prepared.wal.new");
    wait_for("the next segment", TIMEOUT, || (!prepared.exists()).then(|| "it is missing".into()));
    fill(&disk.path.join("ballast"), 8 << 20);
    let script = "return redis.call('SET', KEYS[2], redis.call('GET', KEYS[1]))";
    let commands: [&[&str]; 7] = [
        &["SET", "another", &value],
        &["COPY", "value", "another"],
        &["RENAME", "value", "another"],
        &["BITOP", "NOT", "another", "value"],
        &["LMOVE", "list", "another", "LEFT", "LEFT"],
        &["SORT", "list", "BY", "nosort", "STORE", "another"],
        &["EVAL", script, "2", "value", "another"],
    ];
    for command in commands {
        let refused = client.call(command).flat();
        assert!(refused.contains("MISCONF") && refused.contains("disk_full"), "{}: {refused}", command[0]);
    }
    assert!(client.call(&["MULTI"]).is_ok());
    for command in [&["SET", "a", "1"][..], commands[1], &["SET", "b", "2"]] {
        assert_eq!(client.call(command).text(), "QUEUED");
    }
    let aborted = client.call(&["EXEC"]).flat();
    assert!(aborted.contains("EXECABORT") && aborted.contains("MISCONF"), "{aborted}");
    assert_eq!(client.call(&["EXISTS", "a", "another", "b"]).integer(), 0);
    assert_eq!(client.call(&["STRLEN", "value"]).integer(), 20 << 20);
    assert_eq!(client.call(&["LLEN", "list"]).integer(), 1);
    // RENAME logs only the key names, not the value.
    assert!(client.call(&["RENAME", "value", "{value}:new"]).is_ok());
    // Each of the three copies below would fit alone. In one packet they all run before the first is written.
    std::fs::remove_file(disk.path.join("ballast")).unwrap();
    fill(&disk.path.join("ballast"), 45 << 20);
    let copies =
        ["one", "two", "three"].map(|to| holdfast_harness::client::encode(&["COPY", "{value}:new", to]));
    client.send_raw(&copies.concat()).unwrap();
    let replies = [(); 3].map(|()| client.read().expect("no write waits for space"));
    // On a busy machine a checkpoint may have made room meanwhile.
    let log_begins =
        holdfast_harness::cluster_view::info_number(node.address(), "repl_backlog_first_byte_offset");
    assert!(replies[2].is_error_code("MISCONF") || log_begins.unwrap() > 0, "{replies:?}");
}

#[test]
fn a_master_whose_disk_is_full_hands_over_at_once_and_follows_when_there_is_space_again() {
    let options = ["--wal-segment-size", "1mb", "--checkpoint-log-size", "1gb"];
    let mut cluster = ClusterUnderTest::lone_nodes(SUITE, "hands_over", 0, &options);
    let disk = SmallDisk::mount(&cluster.directory_of(0), "64m");
    (0..6).for_each(|_| cluster.add_node(SUITE, &options));
    cluster.nodes.iter_mut().for_each(Node::wait_until_serves);
    cluster.form();
    let (master, replica) = (0, cluster.replica_of(0, 0));
    assert!(cluster.is_master(master), "the first nodes are the masters");
    cluster.wait_caught_up(master, replica);
    let key = cluster.key_served_by(master, "full");
    // The ballast leaves little free space, which the writes soon use up. Files that exist already are not
    // affected.
    let ballast = disk.path.join("ballast");
    fill(&ballast, 8 << 20);
    let value = "x".repeat(10_000);
    let mut client = cluster.client(master);
    client.set_timeout(TIMEOUT);
    let mut acknowledged = 0;
    while client.try_call(&["RPUSH", &key, &value]).is_ok_and(|reply| !matches!(reply, Reply::Error(_))) {
        acknowledged += 1;
        assert!(acknowledged < 10_000, "the disk never fills");
    }
    assert!(acknowledged > 50, "only {acknowledged} writes fitted");
    cluster.wait_until_master(replica);
    cluster.wait_until_promoted(replica);
    let log = cluster.nodes[master].log();
    assert!(log.contains("This node cannot write its log: handing shard"), "{log}");
    let length = |index| cluster.ask(index, &["LLEN", &key]).integer();
    cluster.wait_until_replica(master);
    // The last write may have been executed without an acknowledgement.
    assert!((acknowledged..=acknowledged + 1).contains(&length(replica)), "{acknowledged} acknowledged");
    let grown = cluster.ask(replica, &["RPUSH", &key, "written there"]).integer();

    std::fs::remove_file(&ballast).expect("the ballast can go");
    cluster.wait_until("the old master to follow and be in sync", LONG, || {
        let nodes = cluster_view::info(cluster.nodes[replica].address(), "slave0").ok().flatten();
        (!nodes.as_ref().is_some_and(|text| text.contains("in_sync=1"))).then(|| format!("{nodes:?}"))
    });
    assert!(!cluster.is_master(master));
    cluster.wait_until_whole();
    cluster.assert_equal_digests();
    assert_eq!(length(replica), grown);
    drop(client);
    drop(cluster);
    drop(disk);
}

/// Fills the disk with `ballast`, and leaves `left` bytes free.
fn fill(ballast: &Path, left: u64) {
    let output = Command::new("df").args(["--output=avail", "-B1"]).arg(ballast.parent().unwrap()).output();
    let text = String::from_utf8(output.expect("df runs").stdout).expect("df writes text");
    let free: u64 = text.lines().nth(1).and_then(|line| line.trim().parse().ok()).expect("df says how much");
    std::fs::write(ballast, vec![0; usize::try_from(free.saturating_sub(left)).expect("it fits")])
        .expect("the disk has room for the ballast");
}
