//! `redis-cli --cluster` creates, checks, grows and shrinks a cluster as it does with Redis. The CLUSTER
//! commands that it uses work by hand, too.

use std::time::Duration;

use holdfast_harness::client::Reply;
use holdfast_harness::cluster::{ClusterUnderTest, Suite, redis_cli, text_of};
use holdfast_harness::cluster_pool::ClusterPool;
use holdfast_harness::cluster_view;
use holdfast_harness::mixed_keys::{connect, write};
use holdfast_protocol::node_line::NodeLine;
use holdfast_test_support::wait::{TIMEOUT, wait_for};

use crate::tool::assert_has;

const SUITE: Suite = crate::suite("cluster_tools");
const OPTIONS: &[&str] = &["--wal-segment-size", "8mb"];
static CLUSTERS: ClusterPool = ClusterPool::new(SUITE, OPTIONS);

/// Runs `redis-cli --cluster …`, which must succeed, and returns what it printed.
fn cluster_command(args: &[&str]) -> String {
    let output = redis_cli(&[&["--cluster"], args].concat());
    let text = text_of(&output);
    assert!(output.status.success(), "redis-cli --cluster {}:\n{text}", args.join(" "));
    text
}

fn wait_until_known(cluster: &ClusterUnderTest, count: usize) {
    wait_until_ports_know(cluster, &cluster.ports(), count);
}

fn wait_until_ports_know(cluster: &ClusterUnderTest, ports: &[u16], count: usize) {
    for &port in ports {
        wait_for(&format!("{port} to know {count} nodes"), TIMEOUT, || {
            let known = cluster_view::nodes(port).map(|nodes| nodes.len());
            (known.as_ref().ok() != Some(&count)).then(|| format!("{known:?}\n{}", cluster.logs()))
        });
    }
}

#[test]
fn redis_cli_creates_checks_and_describes_a_cluster_of_six_empty_nodes() {
    let cluster = ClusterUnderTest::lone_nodes(SUITE, "created", 6, OPTIONS);
    let addresses = cluster.addresses();
    let mut args = vec!["create"];
    args.extend(addresses.iter().map(String::as_str));
    args.extend(["--cluster-replicas", "1", "--cluster-yes"]);
    let text = cluster_command(&args);
    assert_has(&text, &["[OK] All nodes agree about slots configuration.", "[OK] All 16384 slots covered."]);
    cluster.wait_until_whole();
    write(&mut connect(&addresses), "tools", 0..300);
    for address in &addresses {
        let text = cluster_command(&["check", address]);
        assert_has(
            &text,
            &["[OK] 300 keys in 3 masters.", "[OK] All nodes agree about slots configuration."],
        );
        assert_has(&text, &["[OK] All 16384 slots covered.", "1 additional replica(s)"]);
    }
    let text = cluster_command(&["info", &addresses[0]]);
    assert_has(&text, &["[OK] 300 keys in 3 masters.", "slots | 1 slaves."]);
    let text = cluster_command(&["call", &addresses[4], "PING"]);
    assert_eq!(text.lines().filter(|line| line.ends_with("PONG")).count(), 6, "{text}");
    // redis-cli does not create a cluster from nodes that hold keys.
    let output =
        redis_cli(&["--cluster", "create", &addresses[0], &addresses[1], &addresses[2], "--cluster-yes"]);
    assert!(!output.status.success());
    assert_has(&text_of(&output), &["is not empty"]);
}

#[test]
fn redis_cli_adds_masters_and_replicas_and_deletes_them() {
    let cluster = CLUSTERS.lend();
    let news = ClusterUnderTest::lone_nodes(SUITE, "added", 2, OPTIONS);
    let (member, new) = (&cluster.addresses()[0], news.addresses());
    // redis-cli gives a new master the function libraries of the others.
    let library = "#!lua name=mine\nredis.register_function('answer', function() return 42 end)";
    for (master, _) in cluster.shards(0) {
        assert_eq!(cluster.ask(master, &["FUNCTION", "LOAD", library]).text(), "mine");
    }
    cluster_command(&["add-node", &new[0], member]);
    wait_until_known(&cluster, 7);
    wait_until_ports_know(&news, &news.ports()[..1], 7);
    let libraries = news.ask(0, &["FUNCTION", "LIST"]).array();
    let names: Vec<String> = libraries.into_iter().map(|library| library.array()[1].text()).collect();
    assert_eq!(names, ["mine"]);
    for (master, _) in cluster.shards(0) {
        assert!(cluster.ask(master, &["FUNCTION", "FLUSH"]).is_ok());
    }
    cluster_command(&["add-node", &new[1], member, "--cluster-slave", "--cluster-master-id", &cluster.id(0)]);
    wait_until_known(&cluster, 8);
    cluster.wait_until("the new replica to follow", TIMEOUT, || {
        let link = cluster_view::info(news.nodes[1].port, "master_link_status");
        (!matches!(&link, Ok(Some(link)) if link == "up")).then(|| format!("{link:?}"))
    });
    assert_eq!(news.ask(1, &["ROLE"]).array()[0].text(), "slave");
    // A node that holds only function libraries counts as empty.
    let reply = news.ask(0, &["CLUSTER", "REPLICATE", &cluster.id(0)]);
    assert!(reply.is_ok(), "{reply}");
    wait_until_known(&news, 8);
    for index in [1, 0] {
        cluster_command(&["del-node", member, &news.id(index)]);
    }
    wait_until_known(&cluster, 6);
    cluster.wait_until_whole();
}

#[test]
fn meet_joins_a_node_forget_removes_it_and_reset_makes_it_new() {
    let cluster = CLUSTERS.lend();
    let lone = ClusterUnderTest::lone_nodes(SUITE, "met", 1, OPTIONS);
    let id = lone.id(0);
    let port = cluster.nodes[2].port.to_string();
    assert!(lone.ask(0, &["CLUSTER", "MEET", "127.0.0.1", &port]).is_ok());
    wait_until_known(&cluster, 7);
    wait_until_known(&lone, 7);
    for index in 0..6 {
        let reply = cluster.ask(index, &["CLUSTER", "FORGET", &id]);
        assert!(reply.is_ok(), "FORGET on node {index}: {reply}");
    }
    let reply = lone.ask(0, &["CLUSTER", "RESET", "HARD"]);
    assert!(reply.is_ok(), "{reply}\n{}", lone.logs());
    wait_until_known(&lone, 1);
    wait_until_known(&cluster, 6);
    assert_ne!(lone.id(0), id, "a hard reset gives a new id");
    // The node stays forgotten, and the cluster serves.
    std::thread::sleep(Duration::from_secs(1));
    wait_until_known(&cluster, 6);
    assert!(lone.ask(0, &["CLUSTER", "MEET", "127.0.0.1", &port]).is_ok());
    wait_until_known(&cluster, 7);
    wait_until_known(&lone, 7);
    let reply = lone.ask(0, &["CLUSTER", "REPLICATE", &cluster.id(cluster.shards(0)[0].0)]);
    assert!(reply.is_ok(), "{reply}");
    for index in 0..6 {
        assert!(cluster.ask(index, &["CLUSTER", "FORGET", &lone.id(0)]).is_ok());
    }
    assert!(lone.ask(0, &["CLUSTER", "RESET", "SOFT"]).is_ok());
    wait_until_known(&cluster, 6);
}

#[test]
fn a_voter_leaves_a_cluster_that_has_lost_another_one_and_the_last_node_goes_on() {
    let mut cluster = ClusterUnderTest::lone_nodes(SUITE, "one_voter_lost", 3, OPTIONS);
    let port = cluster.nodes[0].port.to_string();
    for index in [1, 2] {
        assert!(cluster.ask(index, &["CLUSTER", "MEET", "127.0.0.1", &port]).is_ok());
    }
    cluster.wait_for_three_voters();
    let lost = cluster.id(2);
    cluster.kill9(2);
    cluster.wait_until("the loss to be noticed", TIMEOUT, || {
        let nodes = cluster_view::nodes(cluster.nodes[0].port);
        let is_noticed = |node: &NodeLine| node.id == lost && node.flags.iter().any(|f| f.contains("fail"));
        (!nodes.iter().flatten().any(is_noticed)).then(|| format!("{nodes:?}"))
    });
    let reply = cluster.ask(0, &["CLUSTER", "RESET"]);
    assert!(reply.is_ok(), "{reply}\n{}", cluster.logs());
    let reply = cluster.ask(1, &["CLUSTER", "FORGET", &lost]);
    assert!(reply.is_ok(), "the last node decides alone: {reply}\n{}", cluster.logs());
}

#[test]
fn cluster_commands_that_would_break_the_cluster_are_refused() {
    let cluster = CLUSTERS.lend();
    let (master, replica) = cluster.shards(0)[0];
    write(&mut connect(&cluster.addresses()), "refused", 0..100);
    let is_error = |reply: Reply| match reply {
        Reply::Error(text) => text,
        other => panic!("an error was expected, not {other}"),
    };
    let own = cluster.id(master);
    let text = is_error(cluster.ask(master, &["CLUSTER", "FORGET", &own]));
    assert_eq!(text, "ERR I tried hard but I can't forget myself...");
    let text = is_error(cluster.ask(replica, &["CLUSTER", "FORGET", &own]));
    assert_eq!(text, "ERR Can't forget my master!");
    let text = is_error(cluster.ask(master, &["CLUSTER", "RESET"]));
    assert_eq!(text, "ERR CLUSTER RESET can't be called with master nodes containing keys");
    let text = is_error(cluster.ask(master, &["CLUSTER", "FAILOVER"]));
    assert_eq!(text, "ERR You should send CLUSTER FAILOVER to a replica");
    let text = is_error(cluster.ask(master, &["CLUSTER", "REPLICATE", &cluster.id(replica)]));
    assert!(text.starts_with("ERR "), "{text}");
    let text = is_error(cluster.ask(master, &["CLUSTER", "ADDSLOTS", "0"]));
    assert_eq!(text, "ERR Slot 0 is already busy");
    cluster.wait_until_whole();
}
