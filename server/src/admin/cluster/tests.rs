//! CLUSTER commands on a cluster of one node.

use holdfast_cluster::gossip::view::Owner;
use holdfast_ids::SlotId;
use holdfast_test_support::wait::{TIMEOUT, wait_for};

use crate::node::testing::TestNode;

#[test]
fn a_command_in_a_transaction_sees_what_those_before_it_have_changed() {
    let cluster = TestNode::cluster();
    let peers = cluster.node.replication().expect("a cluster");
    let mut client = cluster.client();
    let me = client.call("CLUSTER MYID");
    client.call("MULTI");
    client.call("CLUSTER DELSLOTS 5");
    client.call(&format!("CLUSTER SETSLOT 5 NODE {me}"));
    assert_eq!(client.call("EXEC"), "[OK OK]");
    let slot = SlotId::new(5).expect("a slot");
    assert!(matches!(peers.view().owner(slot), Owner::Me(_)), "the slot was assigned again");
}

#[test]
fn flushslot_deletes_the_keys_of_one_slot() {
    let cluster = TestNode::cluster();
    let mut client = cluster.client();
    for (command, expected) in [
        ("SET a 1", "OK"),
        ("MSET b 1 {b}2 2", "OK"),
        ("CLUSTER FLUSHSLOT 16384", "ERR Invalid or out of range slot"),
        ("CLUSTER FLUSHSLOT 3300 NOW", "ERR syntax error"),
        ("EXISTS b {b}2", "2"),
        ("CLUSTER FLUSHSLOT 3300 ASYNC", "OK"),
        ("EXISTS b {b}2", "0"),
        ("GET a", "1"),
        ("MULTI", "OK"),
        ("CLUSTER FLUSHSLOT 15495", "QUEUED"),
        ("EXISTS a", "QUEUED"),
        ("EXEC", "[OK 0]"),
    ] {
        assert_eq!(client.call(command), expected, "{command}");
    }
}

#[test]
fn migrations_to_cancel_are_named_by_id_or_all_of_them() {
    let cluster = TestNode::cluster();
    let mut client = cluster.client();
    let id = "0".repeat(40);
    for (which, expected) in [
        ("ALL".to_owned(), "0"),
        (format!("ID {id}"), "0"),
        (format!("nonsense {id}"), "ERR syntax error"),
        ("nonsense".to_owned(), "ERR syntax error"),
    ] {
        assert_eq!(client.call(&format!("CLUSTER MIGRATION CANCEL {which}")), expected, "{which}");
    }
    assert_eq!(client.call("CLUSTER CANCELSLOTMIGRATIONS"), "ERR No migrations ongoing");
}

#[test]
fn what_a_node_announces_can_be_changed_while_it_runs() {
    let cluster = TestNode::cluster();
    let mut client = cluster.client();
    for set in [
        "cluster-announce-hostname node.example cluster-announce-port 7777",
        "cluster-announce-bus-port 17777 cluster-replica-no-failover yes",
        "cluster-seeds seeds.example:7000 cluster-preferred-endpoint-type hostname",
    ] {
        assert_eq!(client.call(&format!("CONFIG SET {set}")), "OK", "{set}");
    }
    wait_for("the node to announce it", TIMEOUT, || {
        let nodes = client.call("CLUSTER NODES");
        (!nodes.contains(":7777@17777,node.example") || !nodes.contains("nofailover")).then_some(nodes)
    });
    let slots = client.call("CLUSTER SLOTS");
    assert!(slots.contains("[node.example 7777 "), "{slots}");
    for (set, why) in [
        ("cluster-announce-ip 192.0.2.1", "there is no cluster-secret"),
        ("cluster-announce-hostname a,b", "Hostnames may only contain"),
        ("cluster-seeds a:b", "neither a host nor HOST:PORT"),
    ] {
        let refused = client.call(&format!("CONFIG SET {set}"));
        assert!(refused.starts_with("ERR CONFIG SET failed") && refused.contains(why), "{refused}");
    }
}
