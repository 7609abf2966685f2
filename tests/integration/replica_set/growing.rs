//! A lone node becomes a replica set.

use holdfast_harness::client::Client;
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_storage::data_dir::DataDir;
use holdfast_test_support::wait::{TIMEOUT, wait_for};

use super::SUITE;
use crate::tool::{holdfast, succeeded, tool};

const LIBRARY: &str = "#!lua name=old\nredis.register_function('answer', function() return 42 end)";

fn create(set: &ReplicaSet) {
    tool(&format!("cluster create {}", set.addresses().join(" "))).expect("the set is formed");
}

/// Kills the node, and starts it as after a power cut: it begins an epoch of its own.
fn cut_power(node: &mut Node) {
    node.kill();
    let directory = DataDir::open_offline(node.directory()).expect("the directory is free");
    directory.mark_log_incomplete().expect("the header can be written");
    drop(directory);
    node.start();
}

fn token(client: &mut Client, lock: &str) -> i64 {
    client.call(&["HF.LOCK", lock, "owner", "PX", "600000"]).integer()
}

#[test]
fn a_lone_node_grows_with_all_that_it_has_and_can_then_be_killed() {
    let mut set = ReplicaSet::stopped(SUITE, "growing", 3, &[]);
    let archive = set.directory().join("archive");
    std::fs::create_dir_all(&archive).expect("the folder can be made");
    let archive = format!("file://{}", archive.display());
    set.nodes.iter_mut().for_each(|node| node.add_options(&["--archive", &archive]));
    let mut lone = Node::new(SUITE.binary, &set.directory_of(0), &["--archive", &archive]);
    let std::net::SocketAddr::V4(old_address) = set.service_address(0) else { panic!("tests use IPv4") };
    lone.set_address(*old_address.ip(), old_address.port());
    lone.start();
    let mut client = lone.client();
    for database in 0..16 {
        assert_eq!(client.say(&format!("SELECT {database}")), "OK");
        assert_eq!(client.say(&format!("MSET a {database} b {database}")), "OK");
    }
    assert_eq!(client.call(&["FUNCTION", "LOAD", LIBRARY]).flat(), "old");
    assert_eq!(client.say("ACL SETUSER app on >secret ~* +@all"), "OK");
    (0..3).for_each(|_| cut_power(&mut lone));
    let old_token = token(&mut lone.client(), "{lock}old");
    assert_eq!(lone.client().info::<u64>("log_epoch"), 3, "the node has begun epochs of its own");
    assert!(lone.terminate().success());

    let check = |mut client: Client| {
        wait_for("the user", TIMEOUT, || Some(client.say("AUTH app secret")).filter(|it| it != "OK"));
        assert_eq!(client.say("FCALL answer 0"), "42");
        for database in 0..16 {
            assert_eq!(client.say(&format!("SELECT {database}")), "OK");
            assert_eq!(client.say("MGET a b"), format!("{database} {database}"));
        }
        client
    };
    set.restart(0);
    let mut client = check(set.service_client(0));
    assert_eq!(client.say("SET alone 1"), "OK", "it serves before any command of an operator");
    (1..3).for_each(|index| set.restart(index));
    create(&set);
    assert_eq!(client.say("SET together 2"), "OK");

    set.kill9(0);
    let master = set.master();
    let mut client = check(set.service_client(master));
    assert_eq!(client.say("MGET alone together"), "1 2");
    assert_eq!(client.say("SET elected 3"), "OK");
    assert!(token(&mut client, "{lock}new") > old_token);

    // One archive has what the lone node and both masters have written.
    succeeded(&holdfast(&["restore-point", "grown", "--node", &set.addresses()[master]]));
    let restored = set.directory().join("restored");
    succeeded(&holdfast(&[
        "restore",
        "--archive",
        &archive,
        "--until",
        "grown",
        "--dir",
        &restored.to_string_lossy(),
    ]));
    let restored = Node::started(SUITE.binary, &restored, &[]);
    let mut client = restored.client();
    assert_eq!(client.say("SELECT 15"), "OK");
    assert_eq!(client.say("MGET a alone together elected"), "15 1 2 3");
    let folders = std::fs::read_dir(set.directory().join("archive")).expect("it is there");
    let is_of_cluster = |name: std::ffi::OsString| name.len() == 40;
    assert_eq!(folders.flatten().filter(|entry| is_of_cluster(entry.file_name())).count(), 1);
}

#[test]
fn lone_nodes_that_have_taken_no_write_take_no_slots_and_can_be_formed() {
    let mut set = ReplicaSet::stopped(SUITE, "unused", 3, &[]);
    for index in 0..3 {
        let mut lone = Node::started(SUITE.binary, &set.directory_of(index), &[]);
        (0..index).for_each(|_| cut_power(&mut lone));
        assert!(lone.terminate().success());
    }
    set.restart_all();
    for index in 0..3 {
        let info = set.ask(index, &["CLUSTER", "INFO"]).text();
        assert!(info.contains("cluster_slots_assigned:0\r"), "{info}");
    }
    create(&set);
    assert_eq!(set.service_client(2).say("SET key value"), "OK");
}

#[test]
fn a_lone_node_whose_queue_is_empty_serves_at_once() {
    let mut set = ReplicaSet::stopped(SUITE, "emptied", 1, &[]);
    let mut lone = Node::started(SUITE.binary, &set.directory_of(0), &[]);
    assert_eq!(["LPUSH queue job", "RPOP queue"].map(|command| lone.client().say(command)), ["1", "job"]);
    assert!(lone.terminate().success());
    set.restart(0);
    assert_eq!(set.service_client(0).say("LPUSH queue job"), "1");

    // Simulate that the line `replica-set` was lost from the node's configuration file.
    set.stop(0);
    let port = holdfast_harness::ports::free_port();
    let _reader = Node::started(SUITE.binary, &set.directory_of(0), &["--metrics-port", &port.to_string()]);
    wait_for("/readyz to say why it takes no writes", TIMEOUT, || {
        Some(holdfast_harness::web::get(port, "/readyz").1).filter(|text| !text.contains("runs read-only"))
    });
}

#[test]
fn a_master_whose_queue_is_empty_does_not_join_a_node_that_has_keys() {
    let mut set = ReplicaSet::stopped(SUITE, "wrong-way", 2, &[]);
    for (index, command) in [["FUNCTION", "LOAD", LIBRARY], ["SET", "left", "over"]].iter().enumerate() {
        let mut lone = Node::started(SUITE.binary, &set.directory_of(index), &[]);
        assert!(!lone.client().call(command).is_error_code("ERR"));
        assert!(lone.terminate().success());
        set.restart(index);
    }
    let answer = || set.service_client(0).say("FCALL answer 0");
    assert_eq!(answer(), "42");
    let add = format!("cluster add {} --port {}", set.addresses()[1], set.nodes[0].port);
    assert!(tool(&add).unwrap_err().contains("with an empty directory"));
    let met = set.client(0).say(&format!("CLUSTER MEET 127.0.0.1 {}", set.nodes[1].port));
    assert!(met.contains("ERR"), "{met}");
    assert_eq!(answer(), "42");
}
