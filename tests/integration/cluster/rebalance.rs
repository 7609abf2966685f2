//! `cluster-rebalance-masters` with six real processes in three zones, as if on three machines.

use std::time::Instant;

use holdfast_harness::background_writers::BackgroundWriters;
use holdfast_harness::cluster::{ClusterUnderTest, Suite};
use holdfast_harness::timers::SHORT_NODE_TIMEOUT;
use holdfast_test_support::wait::TIMEOUT;

const SUITE: Suite = crate::suite("cluster_rebalance");

fn set_rebalance(cluster: &ClusterUnderTest, value: &str) {
    for node in cluster.running() {
        let reply = cluster.ask(node, &["CONFIG", "SET", "cluster-rebalance-masters", value]);
        assert!(reply.is_ok(), "{reply}");
    }
}

#[test]
fn timed_a_killed_master_that_returns_serves_again_and_no_acknowledged_write_is_lost() {
    let (mut cluster, shards) =
        ClusterUnderTest::on_three_machines(SUITE.with_short_timers(), "three_machines", &[]);
    let (master, replica) = shards[0];
    let writers = BackgroundWriters::start(&cluster.ports(), 4, "rebalance");
    writers.wait_for_more(500);
    cluster.kill9(master);
    cluster.wait_until_promoted(replica);
    writers.wait_for_more(500);
    // Switch rebalancing off before the master is back, so that the test can check the roles. Do it again
    // afterwards, because the restarted node begins with its configured value.
    set_rebalance(&cluster, "no");
    cluster.restart(master);
    set_rebalance(&cluster, "no");
    cluster.wait_until_whole();
    // During this time the old master must not become master again.
    std::thread::sleep(5 * SHORT_NODE_TIMEOUT);
    assert!(cluster.is_master(replica) && !cluster.is_master(master), "rebalanced early\n{}", cluster.logs());
    set_rebalance(&cluster, "yes");
    let back = Instant::now();
    cluster.wait_until("the returned master to lead again", TIMEOUT, || {
        (!cluster.is_master(master)).then(|| "it does not".into())
    });
    let took = back.elapsed();
    println!("leads again {took:?} after it was switched on; node timeout {SHORT_NODE_TIMEOUT:?}");
    cluster.wait_until_whole();
    writers.wait_for_more(500);
    // On a busy machine another master may have been taken for dead in the meantime. It returns in the same
    // way.
    cluster.wait_until("every master to lead its shard", TIMEOUT, || {
        let is_back =
            |(master, replica): &&(usize, usize)| cluster.is_master(*master) && !cluster.is_master(*replica);
        shards.iter().find(|shard| !is_back(shard)).map(|shard| format!("{shard:?}"))
    });
    let written = writers.stop();
    // CLUSTERDOWN is right between the FAIL of the master and the takeover.
    let unexpected = written.errors.keys().find(|error| !error.contains("CLUSTERDOWN"));
    assert_eq!(unexpected, None, "{:#?}", written.errors);
    let lost = written.lost(&cluster.ports());
    assert!(lost.is_empty(), "of {} acknowledged writes: {lost:#?}", written.count);
    cluster.assert_equal_digests();
    cluster.assert_no_errors_logged();
}

#[test]
fn a_master_without_a_replica_gets_a_spare_one_from_another_master() {
    let mut cluster = ClusterUnderTest::formed(SUITE, "spares", &[]);
    let shards = cluster.shards(0);
    let ((rich, _), (poor, lost)) = (shards[0], shards[1]);
    cluster.add_replica(SUITE, &[], rich);
    cluster.wait_until_whole();
    cluster.wait_replicas_caught_up();
    cluster.kill9(lost);
    let began = Instant::now();
    // One of the two replicas of `rich` must become a replica of `poor`.
    cluster.wait_until("a replica to come", TIMEOUT, || {
        let is_here = |index: usize| {
            let role = cluster.ask(index, &["ROLE"]).array();
            index != poor
                && role[0].text() == "slave"
                && role[2].integer() == i64::from(cluster.nodes[poor].port)
        };
        (!cluster.running().into_iter().any(is_here)).then(|| "no replica has come".into())
    });
    println!("a replica came after {:?}", began.elapsed());
    cluster.restart(lost);
    cluster.wait_until_whole();
    cluster.wait_replicas_caught_up();
    cluster.assert_equal_digests();
}
