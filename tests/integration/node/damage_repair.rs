//! Bits flip in files of one member of a shard, while it runs or while it is stopped. The node repairs the
//! files with another member's bytes before it serves anything from them. Six real processes.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use holdfast_harness::client::Reply;
use holdfast_harness::cluster::{ClusterUnderTest, Suite, text_of};
use holdfast_harness::cluster_view::{info, info_number};
use holdfast_harness::process::Node;
use holdfast_ids::Lsn;
use holdfast_storage::log::{RecordView, VisitError, reader};
use holdfast_test_support::files::{copy, files, flip};

use crate::tool::{holdfast, succeeded, tool};

const SUITE: Suite = crate::suite("damage_repair");
/// Options for a log of many segments, none of which is removed: no checkpoint unless a test asks for it, and
/// no scrub.
const OPTIONS: &[&str] = &[
    "--wal-segment-size",
    "1mb",
    "--checkpoint-log-size",
    "1gb",
    "--wal-retain-size",
    "1gb",
    "--scrub-rate",
    "0",
];
/// How long a node may take to do something. Other programs may build and test on the same machine.
const LONG: Duration = Duration::from_secs(120);

struct Shard {
    cluster: ClusterUnderTest,
    master: usize,
    replica: usize,
    keys: Vec<String>,
}

impl Shard {
    /// Forms a cluster and writes to one of its shards. Returns when the logs of both members have
    /// everything, on the disk.
    fn filled(suite: Suite, name: &str) -> Self {
        let cluster = ClusterUnderTest::formed(suite, name, OPTIONS);
        let (master, replica) = cluster.shards(0)[0];
        let tags: Vec<String> =
            (0..8).map(|number| cluster.key_served_by(master, &format!("m{number}"))).collect();
        let mut shard = Self { cluster, master, replica, keys: Vec::new() };
        let mut client = shard.cluster.client(master);
        for number in 0..800 {
            let key = format!("{}:{number}", tags[number % tags.len()]);
            assert!(client.call(&["SET", &key, &value(&key)]).is_ok());
            shard.keys.push(key);
        }
        shard.cluster.wait_caught_up(master, replica);
        for index in [master, replica] {
            // Wait until the data are on the disk, whatever the policy, and until the log has noted that.
            let end = info_number(shard.cluster.nodes[index].address(), "master_repl_offset").unwrap();
            shard.cluster.wait_until("the log to be durable", LONG, || {
                let durable = info_number(shard.cluster.nodes[index].address(), "log_durable_lsn");
                (!durable.as_ref().is_ok_and(|durable| *durable >= end))
                    .then(|| format!("{durable:?} of {end}"))
            });
        }
        shard
    }

    fn wal(&self, index: usize) -> PathBuf {
        self.cluster.nodes[index].directory().join("wal")
    }

    /// A segment in the middle of a node's log.
    fn segment(&self, index: usize) -> PathBuf {
        let mut segments = files(&self.wal(index), ".wal");
        assert!(segments.len() >= 4, "{segments:?}");
        segments.remove(segments.len() / 2)
    }

    fn assert_same_log(&self) {
        let (mine, theirs) = (records(&self.wal(self.master)), records(&self.wal(self.replica)));
        let shared = mine.keys().filter(|lsn| theirs.contains_key(lsn)).count();
        assert!(shared > 700, "{shared} records are in both logs");
        assert!(mine.iter().all(|(lsn, record)| theirs.get(lsn).is_none_or(|other| other == record)));
    }

    /// Checks that the shard's master has everything, and that both members hold the same.
    fn assert_nothing_is_lost(&self) {
        self.cluster.wait_until_whole();
        self.cluster.assert_equal_digests();
        let leads = if self.cluster.is_master(self.master) { self.master } else { self.replica };
        let mut client = self.cluster.client(leads);
        for key in &self.keys {
            assert_eq!(client.call(&["GET", key]).text(), value(key), "{key}");
        }
    }

    fn number(&self, index: usize, name: &str) -> u64 {
        info_number(self.cluster.nodes[index].address(), name).unwrap()
    }

    /// Flips a bit in the log of a running node, and checks that the node's scrub finds and repairs it.
    fn assert_scrub_repairs(&self, index: usize) {
        let path = self.segment(index);
        let whole = fs::read(&path).unwrap();
        flip(&path, 4096 + 5000);
        assert!(self.cluster.ask(index, &["CONFIG", "SET", "scrub-rate", "100mb"]).is_ok());
        self.cluster.wait_until("the scrub to repair it", LONG, || {
            let repaired = info_number(self.cluster.nodes[index].address(), "scrub_damage_repaired");
            (!repaired.as_ref().is_ok_and(|repaired| *repaired == 1)).then(|| format!("{repaired:?}"))
        });
        assert!(self.cluster.ask(index, &["CONFIG", "SET", "scrub-rate", "0"]).is_ok());
        assert_eq!(self.number(index, "scrub_damage_found"), 1);
        assert_eq!(self.number(index, "scrub_damage_unrepaired"), 0);
        let report = info(self.cluster.nodes[index].address(), "scrub_last_damage").unwrap().unwrap();
        assert_names(&report, &path);
        assert!(fs::read(&path).unwrap() == whole, "the repaired file differs from the old one");
        let log = self.cluster.nodes[index].log();
        assert_names(log.lines().find(|line| line.contains("damage in the log")).unwrap(), &path);
        assert!(log.contains("was repaired and verified"), "{log}");
    }
}

fn value(key: &str) -> String {
    key.repeat(8000 / key.len())
}

/// Checks that the text names the file, an offset and a slot.
fn assert_names(text: &str, path: &Path) {
    assert!(text.contains(path.file_name().unwrap().to_str().unwrap()), "{text}");
    let number = |after: &str| text.split(after).nth(1).and_then(|rest| rest.chars().next());
    assert!(number("offset ").is_some_and(|digit| digit.is_ascii_digit()), "{text}");
    assert!(number("slot ").is_some_and(|digit| digit.is_ascii_digit()), "{text}");
}

fn records(wal: &Path) -> BTreeMap<Lsn, Vec<u8>> {
    let mut records = BTreeMap::new();
    let mut visitor = |record: &RecordView<'_>| -> Result<(), VisitError> {
        records.insert(record.lsn, record.bytes.to_vec());
        Ok(())
    };
    reader::read(wal, Lsn::ZERO, &mut visitor).unwrap();
    records
}

#[test]
fn the_scrub_repairs_a_flipped_bit_in_the_log_of_a_running_node() {
    let shard = Shard::filled(SUITE, "running");
    shard.assert_scrub_repairs(shard.replica);
    shard.assert_scrub_repairs(shard.master);
    shard.assert_same_log();
    shard.assert_nothing_is_lost();
}

#[test]
fn a_flipped_bit_in_the_log_of_a_stopped_node_is_repaired_before_it_serves() {
    let mut shard = Shard::filled(SUITE, "stopped");
    for index in [shard.replica, shard.master] {
        shard.cluster.kill9(index);
        let path = shard.segment(index);
        let whole = fs::read(&path).unwrap();
        flip(&path, 4096 + 5000);
        shard.cluster.restart(index);
        let log = shard.cluster.nodes[index].log();
        let report =
            log.lines().find(|line| line.contains("repaired with another member's bytes")).unwrap_or(&log);
        assert_names(report, &path);
        assert!(fs::read(&path).unwrap() == whole, "the repaired file differs from the old one");
        assert_eq!(shard.number(index, "scrub_damage_repaired"), 1);
        assert_eq!(shard.number(index, "scrub_damage_unrepaired"), 0);
        shard.assert_same_log();
        shard.assert_nothing_is_lost();
    }
}

#[test]
fn a_node_with_a_damaged_log_waits_for_the_member_that_has_the_bytes() {
    let mut shard = Shard::filled(SUITE.with_medium_timers(), "waiting");
    let (master, replica) = (shard.master, shard.replica);
    shard.cluster.kill9(replica);
    shard.cluster.kill9(master);
    flip(&shard.segment(master), 4096 + 5000);
    shard.cluster.nodes[master].spawn();
    shard.cluster.wait_until("it to say what it waits for", LONG, || {
        let log = shard.cluster.nodes[master].log();
        (!log.contains("no member has sent the log's lost bytes yet")).then(|| "it does not".into())
    });
    shard.cluster.restart(replica);
    shard.cluster.nodes[master].wait_until_serves();
    shard.assert_nothing_is_lost();
}

#[test]
fn a_damaged_snapshot_is_fetched_from_a_member_that_has_gone_on_and_nothing_else_is_copied() {
    let mut shard = Shard::filled(SUITE.with_medium_timers(), "one-image");
    let (master, replica) = (shard.master, shard.replica);
    let copies = shard.number(master, "sync_full");
    assert!(shard.cluster.ask(replica, &["SAVE"]).is_ok());
    shard.cluster.kill9(replica);
    let snapshot = files(&shard.cluster.nodes[replica].directory().join("images"), ".img").pop().unwrap();
    flip(&snapshot, fs::metadata(&snapshot).unwrap().len() / 2);
    // Applied twice, these would count to two.
    for key in &shard.keys[..8] {
        assert_eq!(shard.cluster.ask(master, &["INCR", &format!("{key}:count")]).integer(), 1);
    }
    shard.cluster.restart(replica);
    shard.assert_nothing_is_lost();
    let log = shard.cluster.nodes[replica].log();
    assert_eq!(log.matches("a damaged slot snapshot was replaced").count(), 1, "{log}");
    assert_eq!(
        (shard.number(master, "sync_full"), shard.number(replica, "scrub_damage_repaired")),
        (copies, 1)
    );
    shard.cluster.kill9(replica);
    shard.cluster.restart(replica);
    shard.assert_nothing_is_lost();
    assert_eq!(shard.number(replica, "scrub_damage_found"), 0);
}

#[test]
fn a_node_with_damaged_slot_snapshots_serves_only_after_a_full_copy() {
    let mut shard = Shard::filled(SUITE.with_medium_timers(), "images");
    for index in [shard.replica, shard.master] {
        assert!(shard.cluster.ask(index, &["SAVE"]).is_ok());
        shard.cluster.kill9(index);
        let snapshot = files(&shard.cluster.nodes[index].directory().join("images"), ".img").pop().unwrap();
        let half = fs::metadata(&snapshot).unwrap().len() / 2;
        if index == shard.replica {
            flip(&snapshot, half);
            // The master's slot snapshots are then too new to stand in for the damaged one.
            for key in &shard.keys[..8] {
                assert!(shard.cluster.ask(shard.master, &["SET", key, &value(key)]).is_ok());
            }
            assert!(shard.cluster.ask(shard.master, &["SAVE"]).is_ok());
        } else {
            fs::File::options().write(true).open(&snapshot).unwrap().set_len(half).unwrap();
        }
        let leads = if index == shard.master { shard.replica } else { shard.master };
        shard.cluster.restart(index);
        let log = shard.cluster.nodes[index].log();
        assert!(log.contains("slot snapshots are damaged"), "{log}");
        shard.cluster.wait_until("the other member to lead", LONG, || {
            (!shard.cluster.is_master(leads)).then(|| "it does not".into())
        });
        shard.assert_nothing_is_lost();
        assert!(shard.number(leads, "sync_full") > 0, "{}", shard.cluster.logs());
        assert_eq!(shard.number(index, "scrub_damage_found"), 1);
        assert_eq!(shard.number(index, "scrub_damage_repaired"), 1);
        assert_eq!(shard.number(index, "scrub_damage_unrepaired"), 0);
        // The copied data are complete: the node starts again without help.
        shard.cluster.kill9(index);
        shard.cluster.restart(index);
        shard.assert_nothing_is_lost();
        if index == shard.replica {
            continue;
        }
        assert!(!shard.cluster.is_master(index), "a node with damaged slot snapshots became master");
    }
}

#[test]
fn a_replica_that_needs_a_damaged_part_of_its_masters_log_gets_a_full_copy() {
    let mut shard = Shard::filled(SUITE.with_medium_timers(), "lagging");
    let (master, replica) = (shard.master, shard.replica);
    shard.cluster.kill9(replica);
    // The master has the only copy of what the replica lacks.
    let mut client = shard.cluster.client(master);
    client.set_timeout(LONG);
    let key = shard.keys[0].clone();
    for _ in 0..300 {
        assert!(client.call(&["SET", &key, &value(&key)]).is_ok());
    }
    let segments = files(&shard.wal(master), ".wal");
    flip(&segments[segments.len() - 2], 4096 + 5000);
    shard.cluster.restart(replica);
    shard.assert_nothing_is_lost();
    let log = shard.cluster.nodes[master].log();
    assert!(log.contains("the log cannot be read for a replica"), "{log}");
    assert_eq!(shard.number(master, "sync_full"), 1, "{}", shard.cluster.logs());
    assert_eq!(shard.number(master, "scrub_damage_found"), 1);
    assert_eq!(shard.number(master, "scrub_damage_repaired"), 0);
}

fn salvage(directory: &Path, options: &[&str]) -> Command {
    let mut command = Command::new(SUITE.binary);
    command.arg("salvage").arg(directory).args(options);
    command
}

fn output_of(mut command: Command) -> (bool, String) {
    let output = command.output().expect("the tool starts");
    (output.status.success(), text_of(&output))
}

/// Starts the repair, and kills it once the folder has a file whose name begins with `begins`, unless the
/// repair ends before.
fn kill_during_salvage(directory: &Path, folder: &str, begins: &str) {
    let mut tool =
        salvage(directory, &["--accept-loss"]).stdout(Stdio::null()).spawn().expect("the tool starts");
    let is_there = || {
        let entries = fs::read_dir(directory.join(folder)).into_iter().flatten().flatten();
        entries
            .into_iter()
            .any(|entry| entry.file_name().to_str().is_some_and(|name| name.starts_with(begins)))
    };
    while tool.try_wait().unwrap().is_none() && !is_there() {}
    tool.kill().ok();
    tool.wait().unwrap();
}

#[test]
fn salvage_of_a_lone_node_keeps_undamaged_keys_and_names_the_lost_ones() {
    let mut cluster = ClusterUnderTest::lone_nodes(SUITE, "lone", 1, OPTIONS);
    assert!(cluster.ask(0, &["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]).is_ok());
    cluster.wait_until("it to serve", LONG, || {
        let reply = cluster.ask(0, &["SET", "key", "value"]);
        (!reply.is_ok()).then(|| reply.to_string())
    });
    let keys: Vec<String> = (0..300).map(|number| format!("key{number}")).collect();
    let mut client = cluster.client(0);
    for key in &keys {
        assert!(client.call(&["SET", key, &value(key)]).is_ok());
    }
    assert_eq!(client.call(&["WAITAOF", "1", "0", "0"]).array()[0].integer(), 1);
    drop(client);
    cluster.kill9(0);
    let directory = cluster.nodes[0].directory().to_owned();
    let segments = files(&directory.join("wal"), ".wal");
    let damaged = [&segments[0], &segments[segments.len() - 1]];
    damaged.iter().for_each(|path| flip(path, 4096 + 5000));
    cluster.nodes[0].spawn();
    assert!(!cluster.nodes[0].wait().success());
    let log = cluster.nodes[0].log();
    assert!(log.contains("holdfast salvage") && log.contains(segments[0].to_str().unwrap()), "{log}");

    let (is_done, output) = output_of(salvage(&directory, &[]));
    assert!(is_done && output.contains("Nothing is changed"), "{output}");
    assert!(damaged.iter().all(|path| output.contains(path.to_str().unwrap())), "{output}");
    let lost: Vec<&String> = keys.iter().filter(|key| output.contains(&format!("\"{key}\""))).collect();
    assert_eq!(lost.len(), 2, "{output}");
    // Damaged metadata do not hide the data.
    let metadata = files(&directory.join("metadata"), ".wal").remove(0);
    flip(&metadata, 4096 + 50);
    let (is_done, output) = output_of(salvage(&directory, &[]));
    assert!(
        is_done && output.contains("It is not known") && output.contains("Nothing is changed"),
        "{output}"
    );
    flip(&metadata, 4096 + 50);
    kill_during_salvage(&directory, "images", "");
    kill_during_salvage(&directory, "quarantine", "damaged-log");
    let (is_done, output) = output_of(salvage(&directory, &["--accept-loss"]));
    assert!(is_done || output.contains("is valid"), "{output}");

    cluster.restart(0);
    cluster.wait_until("it to serve", LONG, || {
        let reply = cluster.ask(0, &["SET", "key", "value"]);
        (!reply.is_ok()).then(|| reply.to_string())
    });
    let mut client = cluster.client(0);
    for key in &keys {
        let is_there = client.call(&["GET", key]) == Reply::Bulk(value(key).into());
        assert_eq!(is_there, !lost.contains(&key), "{key}, of {lost:?}");
    }
    // The interrupted repairs have left the old log in more than one place.
    let mut kept = fs::read_dir(directory.join("quarantine")).unwrap().map(|entry| entry.unwrap().path());
    let is_there = |kept: PathBuf| {
        let mut dump = Command::new(SUITE.binary);
        dump.args(["wal", "dump"]).arg(&kept).args(["--past-damage", "--key", &keys[299]]);
        output_of(dump).1.contains("SetString")
    };
    assert!(kept.any(is_there), "the old log cannot be read");
}

#[test]
fn damage_that_a_checkpoint_covers_does_not_keep_a_lone_node_from_starting() {
    let directory = SUITE.empty_directory("covered");
    let mut node = Node::started(SUITE.binary, &directory, OPTIONS);
    let keys: Vec<String> = (0..300).map(|number| format!("key{number}")).collect();
    let mut client = node.client();
    for key in &keys {
        assert!(client.call(&["SET", key, &value(key)]).is_ok());
    }
    drop(client);
    // The checkpoint at the stop covers the whole log.
    assert!(node.terminate().success());
    flip(&files(&directory.join("wal"), ".wal").pop().unwrap(), 4096 + 5000);
    let verify = || {
        let mut verify = Command::new(SUITE.binary);
        verify.args(["wal", "verify"]).arg(&directory);
        output_of(verify)
    };
    let (is_valid, output) = verify();
    assert!(!is_valid && output.contains("nothing is lost"), "{output}");
    let (is_done, output) = output_of(salvage(&directory, &[]));
    assert!(is_done && output.contains("Nothing is lost") && output.contains("Start the node"), "{output}");
    node.start();
    assert!(node.log().contains("a damaged part of the log: nothing is lost"), "{}", node.log());
    assert_eq!(info_number(node.address(), "scrub_damage_repaired").unwrap(), 1);
    let mut client = node.client();
    for key in &keys {
        assert_eq!(client.call(&["GET", key]).text(), value(key), "{key}");
    }
    let (is_valid, output) = verify();
    assert!(is_valid, "{output}");
}

fn write_keys(node: &Node, numbers: std::ops::Range<usize>) {
    let mut client = node.client();
    numbers.for_each(|number| assert!(client.call(&["SET", &format!("key{number}"), "v"]).is_ok()));
}

#[test]
fn salvage_does_not_call_a_log_that_is_older_than_the_snapshots_harmless() {
    let (directory, older) = (SUITE.empty_directory("older-log"), SUITE.empty_directory("older-log-copy"));
    let mut node = Node::started(SUITE.binary, &directory, OPTIONS);
    write_keys(&node, 0..10);
    assert!(node.terminate().success());
    copy(&directory, &older);
    node.start();
    write_keys(&node, 10..20);
    assert!(node.client().call(&["SAVE"]).is_ok());
    write_keys(&node, 20..30);
    node.kill();
    fs::remove_dir_all(directory.join("wal")).unwrap();
    copy(&older.join("wal"), &directory.join("wal"));

    let (is_done, output) = output_of(salvage(&directory, &[]));
    assert!(is_done && output.contains("LOST") && !output.contains("Nothing is lost"), "{output}");
    let (is_done, output) = output_of(salvage(&directory, &["--with", older.to_str().unwrap()]));
    assert!(!is_done && !output.contains("start the node"), "{output}");
    assert!(output_of(salvage(&directory, &["--accept-loss"])).0);
    node.start();
    assert_eq!(node.client().call(&["DBSIZE"]).integer(), 20);
}

#[test]
fn salvage_rebuilds_a_damaged_snapshot_from_the_log() {
    let directory = SUITE.empty_directory("rebuilt");
    let mut node = Node::started(SUITE.binary, &directory, OPTIONS);
    write_keys(&node, 0..100);
    assert!(node.client().call(&["SAVE"]).is_ok());
    node.kill();
    let snapshot = files(&directory.join("images"), ".img").pop().unwrap();
    flip(&snapshot, fs::metadata(&snapshot).unwrap().len() / 2);

    let (is_done, output) = output_of(salvage(&directory, &[]));
    assert!(is_done && output.contains("Nothing is lost") && !output.contains("Start the node"), "{output}");
    let (is_done, output) = output_of(salvage(&directory, &["--accept-loss"]));
    assert!(is_done, "{output}");
    node.start();
    assert_eq!(node.client().call(&["DBSIZE"]).integer(), 100);
}

/// The remedy of the runbook for `metadata is empty`.
#[test]
fn the_keys_of_a_master_that_has_lost_its_metadata_are_imported() {
    let mut cluster = ClusterUnderTest::lone_nodes(SUITE, "no-metadata", 3, OPTIONS);
    let addresses = cluster.addresses();
    tool(&format!("cluster create --replicas 0 {}", addresses.join(" "))).expect("three masters");
    let lost = cluster.master_of_slot(0, 0);
    let (living, key, id) = ((lost + 1) % 3, cluster.key_served_by(lost, "kept"), cluster.id(lost));
    let succeeds = |cluster: &ClusterUnderTest, node, args: &[&str]| {
        cluster.wait_until(&args.join(" "), LONG, || {
            Some(cluster.ask(node, args)).filter(|reply| !reply.is_ok()).map(|reply| reply.to_string())
        });
    };
    succeeds(&cluster, lost, &["SET", &key, "v"]);
    let ranges = cluster.ask(lost, &["CLUSTER", "SLOTS"]).array();
    let first = ranges.into_iter().map(Reply::array).find(|range| range[0].integer() == 0).unwrap();
    let last = first[1].integer().to_string();
    cluster.wait_for_three_voters();
    cluster.kill9(lost);
    let directory = cluster.nodes[lost].directory().to_owned();
    fs::remove_dir_all(directory.join("metadata")).unwrap();
    cluster.nodes[lost].spawn();
    assert!(!cluster.nodes[lost].wait().success() && cluster.nodes[lost].log().contains("metadata is empty"));
    let (is_done, output) = output_of(salvage(&directory, &[]));
    assert!(
        !is_done && output.contains("--cluster-enabled no") && !output.contains("start the node"),
        "{output}"
    );

    let alone = Node::started(SUITE.binary, &directory, &["--cluster-enabled", "no"]);
    succeeds(&cluster, living, &["CLUSTER", "DELSLOTSRANGE", "0", &last]);
    succeeds(&cluster, living, &["CLUSTER", "ADDSLOTSRANGE", "0", &last]);
    succeeds(&cluster, living, &["CLUSTER", "FORGET", &id]);
    for node in [living, (lost + 2) % 3] {
        succeeds(&cluster, node, &["SET", &cluster.key_served_by(node, "serves"), "v"]);
    }
    succeeded(&holdfast(&["import", "--from", &alone.address().to_string(), "--to", &addresses[living]]));
    assert_eq!(cluster.ask(living, &["GET", &key]).text(), "v");
}
