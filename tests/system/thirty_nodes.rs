//! Thirty real processes. The metadata group has only some of them as members; all others sync the registry
//! from them.

use std::time::Instant;

use holdfast_cluster::registry::voters::GROUP_MEMBERS_MAX;
use holdfast_harness::cluster::{ClusterUnderTest, Suite};
use holdfast_harness::cluster_view;
use holdfast_test_support::wait::TIMEOUT;

const SUITE: Suite = crate::suite("cluster_of_thirty");
const NODES: usize = 30;
/// Two processor cores are enough: nodes have one thread for clients each, and small files.
const OPTIONS: &[&str] = &["--io-threads", "1", "--wal-segment-size", "1mb"];
/// What a node logs when it begins to use registry sync.
const USES_SYNC: &str = "this node gets the registry from another node";

/// Waits until every running node knows `count` nodes.
fn wait_until_all_know(cluster: &ClusterUnderTest, count: usize) {
    cluster.wait_until(&format!("all to know {count} nodes"), TIMEOUT, || {
        cluster.running().into_iter().find_map(|index| {
            let known = cluster_view::nodes(cluster.nodes[index].address()).map_or(0, |nodes| nodes.len());
            (known != count).then(|| format!("node {index} knows {known}"))
        })
    });
}

#[test]
fn every_node_learns_of_a_new_master_and_of_nodes_that_join_and_leave() {
    let began = Instant::now();
    let step = |what: &str| println!("{what} after {:.1?}", began.elapsed());
    let mut cluster = ClusterUnderTest::lone_nodes(SUITE, "thirty", NODES, OPTIONS);
    step("all serve");
    cluster.form();
    step("one cluster");
    cluster.wait_until("most nodes to be outside the metadata group", TIMEOUT, || {
        let fed = cluster.nodes.iter().filter(|node| node.log().contains(USES_SYNC)).count();
        (fed < NODES - GROUP_MEMBERS_MAX).then(|| format!("{fed} are"))
    });
    step("most nodes are fed");

    let (master, replica) = cluster.shards(0)[5];
    cluster.wait_caught_up(master, replica);
    cluster.kill9(master);
    cluster.wait_until_promoted(replica);
    step("all know the new master");
    cluster.restart(master);

    cluster.add_node(SUITE, OPTIONS);
    cluster.nodes[NODES].wait_until_serves();
    let port = cluster.nodes[NODES].port.to_string();
    let reply = cluster.ask(NODES - 1, &["CLUSTER", "MEET", "127.0.0.1", &port]);
    assert!(reply.is_ok(), "{reply}");
    wait_until_all_know(&cluster, NODES + 1);
    step("all know the new node");

    let reply = cluster.ask(NODES, &["CLUSTER", "RESET"]);
    assert!(reply.is_ok(), "{reply}");
    cluster.stop(NODES);
    wait_until_all_know(&cluster, NODES);
    step("all know that it has left");
    cluster.assert_no_errors_logged();
}
