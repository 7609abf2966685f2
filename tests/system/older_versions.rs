//! Older versions of holdfast: today's nodes go on with the directories that they left, and replace their
//! nodes one by one while clients write.
//!
//! The directories are kept in `tests/formats/clusters`. The second part needs an older program, which
//! `HOLDFAST_OLD_BINARY` names: `holdfast-server`, or `holdfast server`, with its path. `.ci/stress older`
//! builds one. Without it today's program stands in, which tries only the procedure.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;

use holdfast_harness::background_writers::BackgroundWriters;
use holdfast_harness::client::{Client, Reply};
use holdfast_harness::cluster::{ClusterUnderTest, Suite, text_of};
use holdfast_harness::ports;
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_harness::router::Router;
use holdfast_test_support::wait::TIMEOUT;

const SUITE: Suite = crate::suite("older_versions");
/// Small segments, and `appendfsync always`, so that a log is trusted after a reboot. The kept directories
/// need that: they were copied from nodes that were killed.
const OPTIONS: &[&str] =
    &["--wal-segment-size", "1mb", "--appendfsync", "always", "--cluster-secret", "a secret"];
/// The kept clusters know their nodes by these addresses.
const HOST: Ipv4Addr = Ipv4Addr::new(127, 44, 0, 1);
const FIRST_PORT: u16 = 19_901;
const NODES: u16 = 6;
/// The folder of the node without a cluster, beside those of the cluster's nodes.
const ALONE: &str = "alone";

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("formats/clusters")
}

/// The versions whose directories are kept.
fn versions() -> Vec<String> {
    let files = std::fs::read_dir(folder()).expect("the folder of the kept directories");
    let names = files.map(|file| file.expect("a file").file_name().to_string_lossy().into_owned());
    let mut versions: Vec<_> =
        names.filter_map(|name| name.strip_suffix(".tar.gz").map(str::to_owned)).collect();
    versions.sort();
    assert!(!versions.is_empty(), "no directories are kept");
    versions
}

/// The replies that are kept with a version's directories.
fn kept_replies(version: &str, part: &str) -> String {
    let path = folder().join(format!("{version}-{part}.txt"));
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn run(command: &mut Command) {
    let output = command.output().expect("the program is installed");
    assert!(output.status.success(), "{command:?}: {}", text_of(&output));
}

/// Nodes that do not run yet, at the addresses of the kept clusters.
fn nodes_at_kept_addresses(name: &str) -> ClusterUnderTest {
    let mut cluster = ClusterUnderTest::stopped_nodes(SUITE, name, NODES.into(), OPTIONS);
    for (node, port) in cluster.nodes.iter_mut().zip(FIRST_PORT..) {
        node.set_address(HOST, port);
        node.add_options(&["--cluster-announce-ip", &HOST.to_string()]);
    }
    cluster
}

/// Sends a command, given as text, to the node that serves its key. If a node does not answer, another one is
/// asked.
fn ask_cluster(router: &mut Router, command: &str) -> Reply {
    let args: Vec<_> = command.split(' ').collect();
    let mut replies = (0..NODES).map(|_| router.call(&args));
    replies.find_map(Result::ok).expect("a node of the cluster answers")
}

fn router_of(cluster: &ClusterUnderTest) -> Router {
    let addresses: Vec<SocketAddr> = cluster.nodes.iter().map(Node::address).collect();
    Router::of(&addresses, None)
}

fn assert_cluster_has(cluster: &ClusterUnderTest, replies: &str) {
    let mut router = router_of(cluster);
    let differences =
        holdfast_harness::sample_data::differences(replies, |command| ask_cluster(&mut router, command));
    assert!(differences.is_empty(), "{differences:#?}\n{}", cluster.logs());
}

#[test]
fn clusters_of_older_versions_go_on_with_all_their_data() {
    let _reserved = ports::reserve(&HOST.to_string());
    for version in versions() {
        let mut cluster = nodes_at_kept_addresses(&format!("cluster-{version}"));
        let archive = folder().join(format!("{version}.tar.gz"));
        run(Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(cluster.directory()));
        let replies = kept_replies(&version, "cluster");
        cluster.restart_all();
        cluster.wait_until_whole();
        assert_cluster_has(&cluster, &replies);
        // Repeat the check after today's version has written, too.
        let mut router = router_of(&cluster);
        for number in 0..100 {
            assert!(ask_cluster(&mut router, &format!("SET new:{number} {number}")).is_ok());
        }
        cluster.assert_equal_digests();
        cluster.kill9_all();
        cluster.restart_all();
        cluster.wait_until_whole();
        assert_cluster_has(&cluster, &replies);
        let mut router = router_of(&cluster);
        for number in 0..100 {
            assert_eq!(ask_cluster(&mut router, &format!("GET new:{number}")).text(), number.to_string());
        }
        cluster.assert_equal_digests();
        cluster.assert_no_errors_logged();
    }
}

#[test]
fn nodes_without_a_cluster_go_on_with_the_data_of_older_versions() {
    for version in versions() {
        let directory = SUITE.empty_directory(&format!("{ALONE}-{version}"));
        let archive = folder().join(format!("{version}.tar.gz"));
        run(Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(&directory).arg(ALONE));
        let mut node = Node::new(SUITE.binary, &directory.join(ALONE), OPTIONS);
        let replies = kept_replies(&version, ALONE);
        for _ in 0..2 {
            node.start();
            let mut client = node.client();
            let differences =
                holdfast_harness::sample_data::differences(&replies, |command| client.call_line(command));
            assert!(differences.is_empty(), "{differences:#?}\n{}", node.log());
            assert!(node.terminate().success(), "{}", node.log());
        }
    }
}

/// The program that `HOLDFAST_OLD_BINARY` names, with its first arguments.
fn older_program() -> Vec<String> {
    let words = std::env::var("HOLDFAST_OLD_BINARY").ok().filter(|words| !words.trim().is_empty());
    let Some(words) = words else {
        println!("HOLDFAST_OLD_BINARY names no older program: today's is upgraded to itself");
        return vec![SUITE.binary.to_owned(), "server".to_owned()];
    };
    // An older version does not end by itself when this process is killed.
    let words = ["setpriv", "--pdeathsig", "KILL"].into_iter().chain(words.split_whitespace());
    words.map(str::to_owned).collect()
}

/// Replaces the nodes of an older version one by one, while clients write. `leave` prepares a node to be
/// stopped.
fn upgrade_under_load(name: &str, leave: impl Fn(&ClusterUnderTest, usize)) {
    let older = older_program();
    let mut cluster = ClusterUnderTest::stopped_nodes(SUITE, name, NODES.into(), OPTIONS);
    cluster.nodes.iter_mut().for_each(|node| node.set_program(&older));
    cluster.restart_all();
    cluster.form();
    let mut router = router_of(&cluster);
    holdfast_harness::sample_data::write_all(|command| ask_cluster(&mut router, command));
    let replies = holdfast_harness::sample_data::read_all(|command| ask_cluster(&mut router, command));
    let writers = BackgroundWriters::start(&cluster.ports(), 4, name);
    for index in 0..cluster.nodes.len() {
        writers.wait_for_more(200);
        leave(&cluster, index);
        cluster.stop(index);
        cluster.nodes[index].set_program(&[SUITE.binary, "server"]);
        cluster.restart(index);
        cluster.wait_until_whole();
        cluster.wait_replicas_caught_up();
    }
    writers.wait_for_more(200);
    let mut written = writers.stop();
    println!("{name}: {} writes, the longest pause was {:?}", written.count, written.longest_gap);
    // A client that looks for a slot may ask a node that has just started and does not know the cluster's
    // state yet.
    written.errors.retain(|text, _| !text.contains("CLUSTERDOWN"));
    assert!(written.errors.is_empty(), "{:?}\n{}", written.errors, cluster.logs());
    assert_eq!(written.lost(&cluster.ports()), Vec::<String>::new());
    assert_cluster_has(&cluster, &replies);
    let address = cluster.nodes[0].address().to_string();
    run(Command::new(SUITE.binary).args(["upgrade", "finish", "--yes", "--node", &address]));
    cluster.assert_equal_digests();
    cluster.kill9_all();
    cluster.restart_all();
    cluster.wait_until_whole();
    assert_eq!(written.lost(&cluster.ports()), Vec::<String>::new());
    assert_cluster_has(&cluster, &replies);
}

/// A replica set whose three members run the older program.
fn older_replica_set(name: &str) -> ReplicaSet {
    let mut set = ReplicaSet::stopped(SUITE, name, 3, OPTIONS);
    set.nodes.iter_mut().for_each(|node| node.set_program(&older_program()));
    set.restart_all();
    set.form();
    set
}

#[test]
fn old_and_new_members_forward_to_each_other_and_sessions_survive_elections_after_the_upgrade() {
    let mut set = older_replica_set("upgrade-of-a-set");
    let mut count = 0;
    let mut increment = |client: &mut Client| {
        count += 1;
        assert_eq!(client.call(&["INCR", "counter"]), Reply::Integer(count));
    };
    for upgraded in 0..3 {
        set.stop(upgraded);
        set.nodes[upgraded].set_program(&[SUITE.binary, "server"]);
        set.restart(upgraded);
        let master = set.wait_until_settled();
        let mut clients = [0, 1, 2].map(|member| set.service_client(member));
        clients.iter_mut().for_each(&mut increment);
        if master != upgraded {
            set.hand_over_to(upgraded);
            clients.iter_mut().for_each(&mut increment);
        }
    }
    let address = set.nodes[0].address().to_string();
    run(Command::new(SUITE.binary).args(["upgrade", "finish", "--yes", "--node", &address]));
    let master = set.wait_until_settled();
    let mut client = set.service_client((master + 1) % 3);
    increment(&mut client);
    set.kill9(master);
    increment(&mut client);
}

#[test]
fn an_upgraded_replica_set_is_switched_to_maxdata_under_writes() {
    let mut set = older_replica_set("upgrade-to-maxdata");
    let job = |number: u64| format!("{number:010000}");
    let push = |client: &mut Client, number| client.call(&["LPUSH", "jobs", &job(number)]).integer();
    let (mut client, mut count) = (set.service_client(0), 300);
    (0..count).for_each(|number| _ = push(&mut client, number));
    for member in [1, 2, 0] {
        set.stop(member);
        set.nodes[member].set_program(&[SUITE.binary, "server"]);
        set.restart(member);
        set.wait_until_settled();
    }
    let address = set.nodes[0].address().to_string();
    run(Command::new(SUITE.binary).args(["upgrade", "finish", "--yes", "--node", &address]));

    let master = set.wait_until_settled();
    let mut client = set.service_client((master + 1) % 3);
    std::thread::scope(|scope| {
        let switch = scope.spawn(|| {
            run(Command::new(SUITE.binary).args(["config", "set", "maxdata", "1gb", "--node", &address]));
        });
        set.wait_until("cold data on all members", TIMEOUT, || {
            push(&mut client, count);
            count += 1;
            let cold_bytes = [0, 1, 2].map(|member| set.client(member).info::<u64>("used_data_cold"));
            let is_done = switch.is_finished() && cold_bytes.iter().all(|bytes| *bytes > 2_500_000);
            (!is_done).then(|| format!("{cold_bytes:?}"))
        });
    });
    set.kill9(master);
    let mut client = set.service_client(set.master());
    for number in 0..count {
        assert!(client.call(&["RPOP", "jobs"]).text() == job(number), "job {number}");
    }
    assert_eq!(client.say("EXISTS jobs"), "0");
}

#[test]
fn an_upgrade_by_stopping_each_node_loses_nothing() {
    upgrade_under_load("upgrade-by-stops", |_, _| {});
}

#[test]
fn an_upgrade_with_cluster_failover_loses_nothing() {
    upgrade_under_load("upgrade-by-failovers", |cluster, index| {
        if cluster.is_master(index) {
            let replica = cluster.replica_of(index, index);
            assert!(cluster.ask(replica, &["CLUSTER", "FAILOVER"]).is_ok());
            cluster.wait_until_promoted(replica);
        }
    });
}
