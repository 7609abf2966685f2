//! All nodes of a cluster come back with other addresses at once, as containers do.

use holdfast_harness::cluster::{ClusterUnderTest, Suite, redis_cli, text_of};
use holdfast_harness::process::Node;
use holdfast_test_support::files::copy;
use holdfast_test_support::wait::TIMEOUT;

const SUITE: Suite = crate::suite("cluster_addresses");

/// Starts all nodes, each at 127.0.`network`.x, where x is `(index + first) % count + 1`.
fn start_at(cluster: &mut ClusterUnderTest, network: u8, first: usize, options: &[&str]) {
    cluster.kill9_all();
    let (port, count) = (cluster.nodes[0].port, cluster.nodes.len());
    for (index, node) in cluster.nodes.iter_mut().enumerate() {
        let host = std::net::Ipv4Addr::new(127, 0, network, ((index + first) % count + 1) as u8);
        node.set_address(host, port);
        node.add_options(&["--cluster-announce-ip", &host.to_string()]);
        node.add_options(options);
    }
    cluster.restart_all();
}

fn wait_until_it_serves(cluster: &ClusterUnderTest, what: &str) {
    let (host, port) = (cluster.nodes[0].address().ip().to_string(), cluster.nodes[0].port.to_string());
    cluster.wait_until(what, TIMEOUT, || {
        let answer = text_of(&redis_cli(&["-c", "-h", &host, "-p", &port, "APPEND", "key", "x"]));
        answer.trim().parse::<u32>().is_err().then_some(answer)
    });
    cluster.wait_until_whole();
}

/// Waits until all replicas are in sync. The harness's own helpers identify nodes by port, and here all nodes
/// have the same port.
fn wait_until_in_sync(cluster: &ClusterUnderTest) {
    cluster.wait_until("three replicas in sync", TIMEOUT, || {
        let mut views = (0..cluster.nodes.len()).map(|node| cluster.ask(node, &["CLUSTER", "NODES"]).text());
        views.find(|nodes| nodes.matches("insync").count() < 3)
    });
}

#[test]
fn a_cluster_serves_again_after_all_its_nodes_have_come_back_with_other_addresses() {
    let secret = ["--cluster-secret", "a secret"];
    let mut cluster = ClusterUnderTest::stopped_nodes(SUITE.with_medium_timers(), "all", 6, &secret);
    start_at(&mut cluster, 1, 0, &[]);
    cluster.form();
    wait_until_it_serves(&cluster, "the first write");
    let (seed, older) = (cluster.directory_of(2), cluster.directory().join("older"));
    cluster.kill9_all();
    copy(&seed, &older);
    start_at(&mut cluster, 1, 1, &[]);
    wait_until_it_serves(&cluster, "nodes that have each other's addresses");
    wait_until_in_sync(&cluster);
    cluster.kill9_all();
    std::fs::remove_dir_all(&seed).unwrap();
    std::fs::rename(&older, &seed).unwrap();
    start_at(&mut cluster, 2, 0, &["--cluster-seeds", "127.0.2.3"]);
    wait_until_it_serves(&cluster, "nodes that know where one of them is, which has an older directory");
    wait_until_in_sync(&cluster);
    start_at(&mut cluster, 3, 0, &["--cluster-seeds", ""]);
    let port = cluster.nodes[0].port.to_string();
    for other in 2..=6 {
        let reply = cluster.ask(0, &["CLUSTER", "MEET", &format!("127.0.3.{other}"), &port]);
        assert!(reply.is_ok(), "{reply}\n{}", cluster.logs());
    }
    wait_until_it_serves(&cluster, "nodes that one of them has met");
    let length = redis_cli(&["-c", "-h", "127.0.3.1", "-p", &port, "STRLEN", "key"]);
    assert_eq!(text_of(&length).trim(), "4", "no acknowledged write is lost");

    // A clone with its node's configuration, at another address of the same machine.
    cluster.pause(0);
    copy(&cluster.directory_of(0), &cluster.directory_of(6));
    cluster.resume(0);
    let options = [
        &secret[..],
        &["--cluster-enabled", "yes", "--cluster-announce-ip", "127.0.3.1"],
        &holdfast_harness::timers::MEDIUM_TIMERS,
    ]
    .concat();
    let mut clone = Node::new(SUITE.binary, &cluster.directory_of(6), &options);
    clone.set_address([127, 0, 3, 9].into(), cluster.nodes[0].port);
    clone.start();
    cluster.wait_until("the clone to notice that it is one", TIMEOUT, || {
        assert!(!cluster.nodes[0].log().contains("this directory is older"), "{}", cluster.logs());
        (!clone.log().contains("this directory is a copy")).then(|| clone.log())
    });
}
