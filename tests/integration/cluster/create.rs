//! `holdfast cluster create`, and resetting and adding a node right after CLUSTER FORGET.

use holdfast_harness::cluster::{ClusterUnderTest, Suite};
use holdfast_test_support::wait::TIMEOUT;

use crate::tool::tool;

const SUITE: Suite = crate::suite("cluster_create");

#[test]
fn an_interrupted_run_is_completed_and_a_cluster_is_never_changed() {
    let cluster = ClusterUnderTest::lone_nodes(SUITE, "again", 5, &[]);
    let all = cluster.addresses();
    let create = |nodes: &[usize]| {
        let addresses: Vec<&str> = nodes.iter().map(|&node| all[node].as_str()).collect();
        tool(&format!("cluster create {}", addresses.join(" ")))
    };
    let refusal = |nodes: &[usize], why: &str| {
        let text = create(nodes).expect_err(why);
        assert!(text.contains(why), "{text}");
    };
    refusal(&[0, 1, 2], "cannot be divided");
    refusal(&[0, 0], "the same node");
    // Set up the state that `cluster create` leaves when it is killed halfway.
    assert!(cluster.ask(0, &["CLUSTER", "ADDSLOTSRANGE", "0", "8191"]).is_ok());
    assert!(cluster.ask(0, &["CLUSTER", "MEET", "127.0.0.1", &cluster.nodes[1].port.to_string()]).is_ok());
    refusal(&[0, 2], "which was not named");
    refusal(&[1, 0, 2, 3], "has slots or a master already");
    let text = create(&[0, 1, 2, 3]).expect("it is completed");
    assert!(text.contains("2 of each shard"), "{text}");
    let epoch = || cluster.ask(0, &["CLUSTER", "SLOTS"]).flat();
    let before = epoch();
    assert!(create(&[3, 2, 1, 0]).expect("it is a cluster").contains("nothing was changed"));
    // The empty node 4 stands in for node 0, like a container that has lost its volume.
    refusal(&[4, 1, 2, 3], "holdfast cluster add");
    assert!(cluster.ask(4, &["CLUSTER", "INFO"]).text().contains("cluster_slots_assigned:0"));
    assert_eq!(epoch(), before);
}

#[test]
fn a_run_is_completed_although_a_planned_master_has_handed_over() {
    let cluster = ClusterUnderTest::lone_nodes(SUITE, "handed-over", 2, &[]);
    assert!(cluster.ask(0, &["CLUSTER", "MEET", "127.0.0.1", &cluster.nodes[1].port.to_string()]).is_ok());
    for command in [format!("CLUSTER REPLICATE {}", cluster.id(0)), "CLUSTER FAILOVER".to_owned()] {
        cluster
            .wait_until(&command, TIMEOUT, || Some(cluster.nodes[1].say(&command)).filter(|it| it != "OK"));
    }
    cluster.wait_until_master(1);
    let text = tool(&format!("cluster create {}", cluster.addresses().join(" "))).unwrap();
    assert!(text.contains(&format!("slots 0-16383: master {}", cluster.addresses()[1])), "{text}");
}

#[test]
fn a_new_cluster_gets_the_newest_formats_although_its_founder_has_restarted() {
    let mut cluster = ClusterUnderTest::lone_nodes(SUITE, "restarted", 2, &[]);
    assert!(cluster.ask(0, &["CLUSTER", "MEET", "127.0.0.1", &cluster.nodes[1].port.to_string()]).is_ok());
    cluster.wait_until("both nodes to know each other", TIMEOUT, || {
        (0..2).map(|node| cluster.nodes[node].say("CLUSTER INFO")).find(|it| !it.contains("known_nodes:2"))
    });
    cluster.kill9_all();
    cluster.restart_all();
    tool(&format!("cluster create {}", cluster.addresses().join(" "))).unwrap();
    cluster.wait_until("the newest formats", TIMEOUT, || {
        let newest = format!("\nformat_level:{}\r", holdfast_ids::FormatLevel::newest());
        Some(cluster.ask(0, &["INFO", "everything"]).text()).filter(|info| !info.contains(&newest))
    });
}

#[test]
fn a_node_with_keys_is_refused_before_anything_changes() {
    let cluster = ClusterUnderTest::lone_nodes(SUITE, "keys", 2, &["--cluster-require-full-coverage", "no"]);
    assert!(cluster.ask(0, &["CLUSTER", "ADDSLOTSRANGE", "0", "8191"]).is_ok());
    cluster.wait_until("a write", TIMEOUT, || {
        Some(cluster.ask(0, &["SET", "b", "1"])).filter(|reply| !reply.is_ok()).map(|reply| reply.to_string())
    });
    let text = tool(&format!("cluster create {} --replicas=0", cluster.addresses().join(" ")))
        .expect_err("it has a key");
    assert!(text.contains("has keys"), "{text}");
    assert!(cluster.ask(1, &["CLUSTER", "INFO"]).text().contains("cluster_known_nodes:1"));
}

#[test]
fn a_replica_that_is_added_again_stays_with_its_master() {
    let cluster = ClusterUnderTest::lone_nodes(SUITE, "added-twice", 4, &[]);
    let addresses = cluster.addresses();
    tool(&format!("cluster create {} --replicas=0", addresses[..3].join(" "))).expect("three masters");
    let add = format!("cluster add {} --replica --port {}", addresses[3], cluster.nodes[0].port);
    assert!(tool(&add).unwrap().contains("it copies its data"));
    assert!(tool(&add).unwrap().contains("is a replica already"));
}

#[test]
fn a_replica_can_be_reset_and_added_in_the_moment_after_it_was_forgotten() {
    let cluster = ClusterUnderTest::lone_nodes(SUITE, "forgotten", 2, &[]);
    tool(&format!("cluster create {}", cluster.addresses().join(" "))).expect("a master and its replica");
    assert!(cluster.ask(0, &["SET", "key", "value"]).is_ok());
    let (mut replica, port) = (cluster.client(1), cluster.nodes[0].port.to_string());
    for _ in 0..3 {
        cluster.wait_caught_up(0, 1);
        let id = cluster.id(1);
        std::thread::scope(|scope| {
            let forget = || {
                let reply = cluster.ask(0, &["CLUSTER", "FORGET", &id]);
                (!reply.is_ok()).then(|| reply.to_string())
            };
            let forgetting =
                scope.spawn(move || holdfast_test_support::wait::wait_for("FORGET", TIMEOUT, forget));
            let is_replica = |text: String| text.contains("myself,slave");
            while is_replica(replica.call(&["CLUSTER", "NODES"]).text()) && !forgetting.is_finished() {}
            let reply = replica.call(&["CLUSTER", "RESET"]);
            assert!(!reply.to_string().contains("containing keys"), "{reply}");
        });
        tool(&format!("cluster add {} --replica --port {port}", cluster.addresses()[1]))
            .expect("it is added again");
    }
}
