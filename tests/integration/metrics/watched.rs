//! Nodes and clusters that have a `metrics-port`.

use std::path::Path;

use holdfast_harness::cluster::{ClusterUnderTest, Suite};
use holdfast_harness::ports::free_port;
use holdfast_harness::process::Node;

use crate::tool::tool;

pub const SUITE: Suite = crate::suite("metrics");

/// A running node without a cluster, and its `metrics-port`.
pub fn lone_node(name: &str, options: &[&str]) -> (Node, u16) {
    lone_node_in(&SUITE.empty_directory(name), options)
}

/// As [`lone_node`], with its data in this folder.
pub fn lone_node_in(folder: &Path, options: &[&str]) -> (Node, u16) {
    let (mut node, port) = (Node::new(SUITE.binary, folder, options), free_port());
    node.add_options(&["--metrics-port", &port.to_string()]);
    node.start();
    // The clients' port opens a moment earlier.
    holdfast_test_support::wait::wait_for("the node", holdfast_test_support::wait::TIMEOUT, || {
        (holdfast_harness::web::get(port, "/readyz").0 != 200).then(String::new)
    });
    (node, port)
}

/// Six nodes on the machines a, b, c, a, b, c. The nodes 0, 1 and 2 are the masters of 4, 5 and 3.
pub struct Watched {
    pub cluster: ClusterUnderTest,
    /// The `metrics-port` of each node.
    pub ports: Vec<u16>,
}

impl Watched {
    pub fn formed(name: &str, options: &[&str]) -> Self {
        let usual = ["--cluster-secret", "a secret of this test"];
        let small = ["--wal-segment-size", "1mb", "--io-threads", "1", "--maxmemory", "200mb"];
        let mut cluster =
            ClusterUnderTest::stopped_nodes(SUITE, name, 6, &[&usual, &small[..], options].concat());
        let ports: Vec<u16> = cluster.nodes.iter().map(|_| free_port()).collect();
        for ((node, port), zone) in cluster.nodes.iter_mut().zip(&ports).zip(["a", "b", "c"].iter().cycle()) {
            node.add_options(&["--metrics-port", &port.to_string(), "--cluster-zone", zone]);
        }
        cluster.restart_all();
        let created = tool(&format!("cluster create {}", cluster.addresses().join(" ")));
        assert!(created.is_ok(), "{created:?}\n{}", cluster.logs());
        cluster.wait_until_whole();
        cluster.wait_replicas_caught_up();
        Self { cluster, ports }
    }
}
