//! Sharded clusters: `up`, failover, restart, growth and partitioned sorted sets.

use holdfast_harness::background_writers::BackgroundWriters;
use holdfast_harness::cluster::ClusterUnderTest;
use holdfast_harness::local_cluster::LocalCluster;
use holdfast_harness::mixed_keys::{assert_all_there, connect, write};
use holdfast_harness::router::Router;
use holdfast_harness::timers::LONG_TIMERS;

use crate::{SMALL_LOG, SUITE, holdfast};

/// Three masters, each with this many replicas.
fn cluster(name: &str, replicas: usize) -> ClusterUnderTest {
    let cluster = ClusterUnderTest::lone_nodes(SUITE, name, 3 * (1 + replicas), &SMALL_LOG);
    holdfast(&format!("cluster create --replicas {replicas} {}", cluster.addresses().join(" ")));
    cluster
}

#[test]
fn up_starts_a_cluster_for_a_client_library_and_brings_its_data_back() {
    let cluster = LocalCluster::new(SUITE.binary);
    let (options, address) =
        ([&LONG_TIMERS[..], &SMALL_LOG].concat(), [format!("127.0.0.1:{}", cluster.first_port)]);
    let up = cluster.up(&options);
    write(&mut connect(&address), "key", 0..300);
    assert!(up.interrupt().success());
    let _up = cluster.up(&options);
    assert_all_there(&mut connect(&address), "key", 0..300);
}

#[test]
fn no_acknowledged_write_is_lost_when_a_master_is_killed_or_all_nodes_are() {
    let mut cluster = cluster("failover", 1);
    cluster.wait_until_whole();
    cluster.wait_replicas_caught_up();
    let writers = BackgroundWriters::start(&cluster.ports(), 2, "failover");
    writers.wait_for_more(200);
    let (master, replica) = cluster.shards(0)[0];
    cluster.kill9(master);
    cluster.wait_until_promoted(replica);
    writers.wait_for_more(200);
    cluster.kill9_all();
    let written = writers.stop();
    cluster.restart_all();
    cluster.wait_until_whole();
    assert_eq!(written.lost(&cluster.ports()), [""; 0]);
    cluster.assert_equal_digests();
    cluster.assert_no_errors_logged();
}

#[test]
fn a_new_master_gets_its_slots_while_clients_write_and_see_no_error() {
    let mut cluster = cluster("growth", 0);
    let writers = BackgroundWriters::start(&cluster.ports(), 1, "growth");
    writers.wait_for_more(200);
    cluster.add_node(SUITE, &SMALL_LOG);
    cluster.nodes[3].wait_until_serves();
    holdfast(&format!("cluster add --port {} {}", cluster.nodes[0].port, cluster.nodes[3].address()));
    writers.wait_for_more(200);
    let written = writers.stop();
    assert_eq!((&written.errors, &written.failure_texts), (&Default::default(), &Default::default()));
    assert_eq!(written.lost(&cluster.ports()), [""; 0]);
    assert!(cluster.ask(3, &["DBSIZE"]).integer() > 0);
}

#[test]
fn a_partitioned_sorted_set_lies_on_all_masters_and_answers_as_one() {
    let cluster = cluster("partitioned", 0);
    let mut router = Router::new(&cluster.ports());
    let mut say = |line: &str| router.call(&Vec::from_iter(line.split(' '))).unwrap().flat();
    let members: String = (0..300).map(|number| format!(" {number} m{number}")).collect();
    assert_eq!([say("HF.ZPARTITION board"), say(&format!("ZADD board{members}"))], ["OK", "300"]);
    assert_eq!([say("ZRANK board m250"), say("ZRANGE board 0 2 REV")], ["250", "m299 m298 m297"]);
    assert!((0..3).all(|master| cluster.nodes[master].say("HF.ZPARTS LIST 0").contains("part:")));
}
