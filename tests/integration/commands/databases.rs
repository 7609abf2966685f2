//! Several databases (SELECT): on one node, after a crash, and on a replica.

use holdfast_harness::client::{Client, Reply};
use holdfast_harness::cluster::Suite;
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_harness::same_as_redis::assert_same_as_redis;
use holdfast_test_support::wait::{TIMEOUT, wait_for};

use crate::BINARY;

const SUITE: Suite = crate::suite("databases");

#[test]
fn each_database_has_its_own_keys_and_keys_can_be_moved_between_databases() {
    assert_same_as_redis(BINARY, |server| {
        let (mut client, mut other) = (server.client(), server.client());
        for args in [
            "FLUSHALL",
            "SET k zero",
            "SELECT 9",
            "GET k",
            "SET k nine EXAT 4000000000",
            "DBSIZE",
            "SELECT 16",
            "SELECT -1",
            "SELECT x",
            "GET k",
            "MOVE k 9",
            "MOVE k 16",
            "MOVE k x",
            "MOVE k 0",
            "MOVE none 0",
            "MOVE k 3",
            "EXISTS k",
            "SELECT 3",
            "GET k",
            "EXPIRETIME k",
            "COPY k copied DB 4",
            "COPY k copied DB 4",
            "COPY k k DB 3",
            "COPY k k DB 4 REPLACE",
            "SWAPDB 3 4",
            "SWAPDB 3 x",
            "SWAPDB x 3",
            "SWAPDB 3 16",
            "SWAPDB 3 3",
            "DBSIZE",
            "GET copied",
            "MULTI",
            "SELECT 4",
            "GET k",
            "SELECT 5",
            "SET five 5",
            "EXEC",
            "GET five",
            "KEYS *",
            "SCAN 0",
            "RANDOMKEY",
            "FLUSHDB",
            "DBSIZE",
            "SELECT 4",
            "DBSIZE",
            "FLUSHALL",
            "DBSIZE",
        ] {
            server.ask(&mut client, args);
        }
        // WATCH and blocking commands belong to the client's own database.
        server.ask(&mut client, "SELECT 1");
        server.ask(&mut client, "WATCH k");
        server.ask(&mut other, "SET k other");
        for args in ["MULTI", "PING", "EXEC", "WATCH k"] {
            server.ask(&mut client, args);
        }
        server.ask(&mut other, "SWAPDB 0 1");
        for args in ["MULTI", "PING", "EXEC", "GET k"] {
            server.ask(&mut client, args);
        }
        server.block(&mut client, "BLPOP l 0");
        for args in ["RPUSH l zero", "SELECT 1", "RPUSH l one"] {
            server.ask(&mut other, args);
        }
        server.record_next("blocked in 1", &mut client);
        server.block(&mut client, "BLPOP l 0");
        server.ask(&mut other, "SWAPDB 0 1");
        server.record_next("swapped", &mut client);
        // A SELECT in a script ends with the script.
        let script = "redis.call('select',7) redis.call('set','s','7') return redis.call('dbsize')";
        let reply = client.call(&["EVAL", script, "0"]);
        assert_eq!(reply, Reply::Integer(1));
        for args in ["EXISTS s", "SELECT 7", "GET s", "RESET", "EXISTS s"] {
            server.ask(&mut client, args);
        }
    });
}

fn fill(node: &Node) {
    let mut client = node.client();
    for database in ["0", "1", "15"] {
        assert!(client.call(&["SELECT", database]).is_ok());
        for number in 0..300 {
            let key = format!("key {number}");
            assert!(client.call(&["SET", &key, database]).is_ok());
        }
        client.call(&["XADD", "stream", "5-5", "field", database]);
    }
    assert!(client.call(&["SWAPDB", "1", "15"]).is_ok());
    // The log must keep the order of the swap and of this write.
    client.call(&["SET", "key 0", "after"]);
}

fn check(mut client: Client) {
    for (database, text) in [("0", "0"), ("1", "15"), ("15", "1")] {
        assert!(client.call(&["SELECT", database]).is_ok());
        assert_eq!(client.call(&["DBSIZE"]), Reply::Integer(301), "database {database}");
        assert_eq!(client.call(&["GET", "key 299"]).text(), text);
        assert_eq!(client.call(&["XLEN", "stream"]), Reply::Integer(1));
    }
    assert_eq!(client.call(&["GET", "key 0"]).text(), "after");
}

#[test]
fn all_databases_survive_a_crash_with_and_without_a_checkpoint() {
    let mut node = Node::temporary(BINARY, &[]);
    fill(&node);
    node.kill();
    node.start();
    check(node.client());
    let digest = node.client().call(&["DEBUG", "DIGEST"]);
    assert!(node.client().call(&["SAVE"]).is_ok());
    assert!(node.client().call(&["SWAPDB", "2", "15"]).is_ok());
    assert!(node.client().call(&["SWAPDB", "15", "2"]).is_ok());
    node.kill();
    node.start();
    check(node.client());
    assert_eq!(node.client().call(&["DEBUG", "DIGEST"]), digest);
    let keyspace = node.client().call(&["INFO", "keyspace"]).text();
    assert!(["db0:keys=301", "db1:keys=301", "db15:keys=301"].iter().all(|line| keyspace.contains(line)));
}

#[test]
fn a_replica_gets_all_databases_from_the_full_copy_and_from_the_log() {
    let set = ReplicaSet::master_and_spare(SUITE, "copy", &[]);
    let (master, replica) = (&set.nodes[0], &set.nodes[1]);
    fill(master);
    set.join(1);
    set.wait_caught_up(0, 1);
    let wait_until_equal = || {
        let digest = |node: &Node| Client::connect(node.port).ok()?.try_call(&["DEBUG", "DIGEST"]).ok();
        wait_for("the replica to follow", TIMEOUT, || {
            (digest(master).is_none() || digest(replica) != digest(master)).then(|| replica.log())
        });
    };
    wait_until_equal();
    check(replica.client());
    let mut client = master.client();
    for args in
        [&["SELECT", "3"][..], &["RPUSH", "list", "a", "b"], &["MOVE", "list", "4"], &["SWAPDB", "4", "5"]]
    {
        assert!(!matches!(client.call(args), Reply::Error(_)), "{args:?}");
    }
    wait_until_equal();
    let mut client = replica.client();
    assert!(client.call(&["SELECT", "5"]).is_ok());
    assert_eq!(client.call(&["LLEN", "list"]), Reply::Integer(2));
}

#[test]
fn used_memory_is_about_the_same_after_a_restart() {
    let mut node = Node::temporary(BINARY, &[]);
    let mut client = node.client();
    for (database, count) in [("0", 30_000), ("3", 20_000)] {
        assert!(client.call(&["SELECT", database]).is_ok());
        let fill = "for n = 1, ARGV[1] do redis.call('set', 'key ' .. n, 'value') end";
        client.call(&["EVAL", fill, "0", &count.to_string()]);
    }
    let taken = |node: &Node| node.client().info::<u64>("used_memory_dataset");
    let before = taken(&node);
    assert!(node.client().call(&["SAVE"]).is_ok());
    for _ in 0..2 {
        node.kill();
        node.start();
        // Hash tables may have another size after a restart.
        assert!(
            (before * 7 / 10..before * 13 / 10).contains(&taken(&node)),
            "{before}, then {}",
            taken(&node)
        );
    }
    assert!(node.client().call(&["FLUSHALL"]).is_ok());
    assert_eq!(taken(&node), 0);
}
