//! Gray failures of machines, on three network namespaces (root only).

use std::time::{Duration, Instant};

use holdfast_harness::cluster::{ClusterUnderTest, Suite};
use holdfast_harness::network::Network;
use holdfast_harness::timers::SHORT_NODE_TIMEOUT;
use holdfast_test_support::needs::cannot_run;

const SUITE: Suite = crate::suite("gray_failures");
/// Extra time for a machine under load.
const SLACK: Duration = Duration::from_secs(20);

/// The first node also leads the metadata group. It still reaches all others over the connections that it
/// opened itself.
#[test]
fn timed_a_machine_that_receives_nothing_on_the_bus_is_replaced_although_clients_reach_it() {
    let network = Network::create().unwrap_or_else(cannot_run);
    let cluster = ClusterUnderTest::formed_on(SUITE.with_short_timers(), "deaf", &[], &network);
    cluster.wait_replicas_caught_up();
    let replica = cluster.replica_of(0, 0);
    let key = cluster.key_served_by(0, "deaf");
    assert!(cluster.ask(0, &["SET", &key, "before"]).is_ok());
    let bus_ports: Vec<u16> = [0, 3].map(|node: usize| cluster.nodes[node].port + 10_000).into();
    if let Err(reason) = network.deafen(0, &bus_ports) {
        return cannot_run(format!("nftables cannot drop packets here: {reason:#}"));
    }
    let since = Instant::now();
    assert!(cluster.client(0).call(&["PING"]).to_string().contains("PONG"), "clients reach it");
    cluster.wait_until("the replica to take writes", SHORT_NODE_TIMEOUT + SLACK, || {
        let reply = cluster.ask(replica, &["APPEND", &key, " and after"]);
        (reply.to_string() != "Integer(16)").then(|| reply.to_string())
    });
    println!("its slots take writes again after {:?}; node timeout {SHORT_NODE_TIMEOUT:?}", since.elapsed());
    network.undeafen(0).expect("the rule can be removed");
    cluster.wait_until_whole();
    assert!(cluster.is_master(replica) && !cluster.is_master(0), "{}", cluster.logs());
}
