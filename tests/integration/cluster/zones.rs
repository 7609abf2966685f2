//! `availability-zone` with six real processes, as if on six machines in three zones.

use holdfast_harness::cluster::{ClusterUnderTest, Suite};
use holdfast_test_support::wait::{TIMEOUT, wait_for};

use crate::tool::{assert_has, tool};

const SUITE: Suite = crate::suite("cluster_zones");

#[test]
fn a_new_cluster_survives_the_loss_of_a_zone_and_status_names_that_zone() {
    let mut cluster = ClusterUnderTest::lone_nodes(SUITE.with_medium_timers(), "three_zones", 0, &[]);
    // In this order, pairing the nodes by their machines alone would put each shard into one zone.
    for (machine, zone) in ["a", "b", "c", "a", "b", "c"].into_iter().enumerate() {
        let options = ["--cluster-zone", &format!("m{machine}"), "--availability-zone", zone];
        cluster.add_node(SUITE.with_medium_timers(), &options);
    }
    cluster.nodes.iter_mut().for_each(|node| node.wait_until_serves());
    let refusal = cluster.nodes[0].say("CONFIG SET cluster-preferred-zone b");
    assert_has(&refusal, &["holdfast upgrade finish"]);
    let addresses = Vec::from_iter(cluster.nodes.iter().map(|node| node.address().to_string()));
    tool(&format!("cluster create {}", addresses.join(" "))).unwrap();
    let wait_for_status = |wanted: &[&str]| {
        wait_for("the status", TIMEOUT, || {
            let (Ok(text) | Err(text)) = tool(&format!("status --node {}", addresses[1]));
            (!wanted.iter().all(|part| text.contains(part))).then_some(text)
        });
    };
    wait_for_status(&["nothing needs attention", "\nzones    a b c; any 1 zone may fail\n"]);
    assert_has(
        &tool(&format!("config set availability-zone b --node {}", addresses[1])).unwrap_err(),
        &["zone"],
    );
    assert_eq!(cluster.nodes[1].say("CONFIG SET cluster-preferred-zone b"), "OK");
    // CONFIG SET changes one node only, and `status` reports a setting that differs within a shard.
    wait_for_status(&["it has cluster-preferred-zone"]);
    assert!(cluster.ask(1, &["CONFIG", "SET", "cluster-preferred-zone", ""]).is_ok());

    assert_eq!(cluster.nodes[5].say("CONFIG SET availability-zone d"), "OK");
    wait_for("the registry to have the new zone", TIMEOUT, || {
        Some(cluster.nodes[1].say("CLUSTER INFO")).filter(|info| !info.contains(",d="))
    });

    cluster.kill9(0);
    cluster.kill9(3);
    let headline = "1 thing needs attention; all slots are served";
    wait_for_status(&[headline, "zone a is down: none of its 2 nodes answers", "must not fail"]);
}
