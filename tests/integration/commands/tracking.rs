//! Client-side caches: a client that keeps a key is notified when the key changes, as redis-server does it.
//! Also on a replica.

use holdfast_harness::client::{Client, Reply};
use holdfast_harness::cluster::Suite;
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_harness::same_as_redis::{RecordedServer, assert_same_as_redis};
use holdfast_test_support::normalize::without_advice;
use holdfast_test_support::wait::{TIMEOUT, wait_for};

use crate::BINARY;

const SUITE: Suite = crate::suite("tracking");

/// Records what a client receives until PONG, because messages may come between replies.
fn record_until_pong(server: &mut RecordedServer<'_>, name: &str, client: &mut Client) {
    client.send(&["PING"]).expect("sent");
    loop {
        let reply = client.read().expect("an answer");
        if reply.is_pong() {
            return;
        }
        server.answers.push(format!("{name}: {reply}"));
    }
}

fn compare(options: &'static str, commands: &[(&'static str, &'static str)]) {
    assert_same_as_redis(BINARY, |server| {
        let (mut tracker, mut other) = (server.client(), server.client());
        drop(tracker.call(&["HELLO", "3"]));
        for args in ["MSET a 1 b 2 ab 3 {x}1 1 {x}2 2", "SADD s m"] {
            server.ask(&mut other, args);
        }
        server.ask(&mut tracker, &format!("CLIENT TRACKING ON{options}"));
        for (name, args) in commands {
            let client = if *name == "tracker" { &mut tracker } else { &mut other };
            client.send(&args.split(' ').collect::<Vec<_>>()).expect("sent");
            server.answers.push(format!("{name} {args}"));
            record_until_pong(server, name, client);
            record_until_pong(server, "tracker", &mut tracker);
        }
    });
}

#[test]
fn of_a_script_the_keys_are_tracked_that_it_reads_and_not_those_that_it_declares() {
    let node = Node::temporary(BINARY, &[]);
    let (mut tracker, mut other) = (node.client(), node.client());
    drop(tracker.call(&["HELLO", "3"]));
    assert!(tracker.call(&["CLIENT", "TRACKING", "ON"]).is_ok());
    tracker.call(&["EVAL_RO", "return redis.call('GET', 'read')", "1", "declared"]);
    for key in ["declared", "read"] {
        assert!(other.call(&["SET", key, "new"]).is_ok());
    }
    assert_eq!(tracker.read().expect("a message").flat(), "invalidate read");
}

#[test]
fn a_tracked_key_is_invalidated_once_when_it_changes() {
    compare(
        "",
        &[
            ("tracker", "GET a"),
            ("tracker", "GET b"),
            ("tracker", "SMEMBERS s"),
            ("tracker", "GET missing"),
            ("other", "SET a 2"),
            ("other", "SET a 3"),
            ("other", "SADD s n"),
            ("other", "SET missing x"),
            ("tracker", "SET b 3"),
            ("tracker", "MGET a b"),
            ("other", "RENAME a b"),
            ("tracker", "GET ab"),
            ("other", "DEL ab"),
            ("tracker", "GET b"),
            ("other", "EXPIRE b 100"),
            ("tracker", "GET b"),
            ("other", "FLUSHALL"),
            ("tracker", "CLIENT TRACKINGINFO"),
            ("tracker", "CLIENT GETREDIR"),
            ("tracker", "CLIENT TRACKING OFF"),
            ("tracker", "GET a"),
            ("other", "SET a 3"),
            ("tracker", "CLIENT TRACKINGINFO"),
            ("tracker", "CLIENT GETREDIR"),
        ],
    );
}

#[test]
fn optin_and_optout_choose_the_tracked_keys() {
    compare(
        " OPTIN NOLOOP",
        &[
            ("tracker", "GET a"),
            ("other", "SET a 2"),
            ("tracker", "CLIENT CACHING YES"),
            ("other", "SET a 3"),
        ],
    );
    assert_same_as_redis(BINARY, |server| {
        let (mut tracker, mut other) = (server.client(), server.client());
        drop(tracker.call(&["HELLO", "3"]));
        for (mode, choice) in [("OPTIN", "YES"), ("OPTOUT", "NO")] {
            server.ask(&mut tracker, &format!("CLIENT TRACKING ON {mode} NOLOOP"));
            server.ask(&mut tracker, &format!("CLIENT CACHING {choice}"));
            server.ask(&mut tracker, "GET a");
            server.ask(&mut tracker, "GET b");
            server.ask(&mut other, "MSET a 1 b 1");
            record_until_pong(server, mode, &mut tracker);
            server.ask(&mut tracker, "CLIENT TRACKINGINFO");
            for nonsense in ["CLIENT CACHING YES", "CLIENT CACHING NO", "CLIENT CACHING x", "GET a"] {
                server.ask(&mut tracker, nonsense);
            }
            server.ask(&mut tracker, "SET a own");
            for args in ["MULTI", &format!("CLIENT CACHING {choice}"), "GET a", "GET b", "EXEC"] {
                server.ask(&mut tracker, args);
            }
            server.ask(&mut other, "MSET a 2 b 2");
            record_until_pong(server, mode, &mut tracker);
            server.ask(&mut tracker, "CLIENT TRACKING OFF");
        }
    });
}

#[test]
fn bcast_invalidates_by_prefix_and_redirect_notifies_another_client() {
    compare(
        " BCAST PREFIX a PREFIX {x}",
        &[
            ("other", "SET a 1"),
            ("other", "SET b 1"),
            ("other", "SET abc 1"),
            ("tracker", "SET a 2"),
            ("other", "MSET ab 1 a 1 b 1 {x}1 1 a 2"),
            ("other", "DEL {x}1"),
            ("tracker", "CLIENT TRACKINGINFO"),
            ("other", "FLUSHDB"),
            ("other", "FLUSHALL"),
            ("other", "SELECT 1"),
            ("other", "SET q 1"),
            ("other", "FLUSHDB"),
        ],
    );
    assert_same_as_redis(BINARY, |server| {
        let (mut tracker, mut subscriber, mut other) = (server.client(), server.client(), server.client());
        let id = subscriber.call(&["CLIENT", "ID"]).integer().to_string();
        server.ask(&mut subscriber, "SUBSCRIBE __redis__:invalidate");
        assert!(tracker.call(&["CLIENT", "TRACKING", "ON", "REDIRECT", &id]).is_ok());
        server.ask(&mut tracker, "GET k");
        server.ask(&mut other, "SET k v");
        server.record_next("subscriber", &mut subscriber);
        server.ask(&mut tracker, "GET k");
        server.ask(&mut other, "FLUSHALL");
        server.record_next("subscriber", &mut subscriber);
        for nonsense in [
            "CLIENT TRACKING ON BCAST",
            "CLIENT TRACKING ON PREFIX a",
            "CLIENT TRACKING ON REDIRECT 999999",
            "CLIENT TRACKING ON REDIRECT x",
            "CLIENT TRACKING ON FOO",
            "CLIENT TRACKING FOO",
            "CLIENT TRACKING ON OPTIN OPTOUT",
            "CLIENT TRACKING ON BCAST OPTIN",
            "CLIENT CACHING YES",
        ] {
            server.ask(&mut tracker, nonsense);
        }
        for args in [
            "CLIENT TRACKING ON BCAST PREFIX ab PREFIX a",
            "CLIENT TRACKING ON BCAST PREFIX ab",
            "CLIENT TRACKING ON BCAST PREFIX a",
            "CLIENT TRACKING ON OPTIN",
        ] {
            server.ask(&mut other, args);
        }
        server.answers.iter_mut().for_each(|answer| answer.truncate(without_advice(answer).len()));
    });
}

#[test]
fn a_lower_tracking_table_limit_invalidates_keys_at_once() {
    let node = Node::temporary(BINARY, &[]);
    let mut tracker = node.client();
    tracker.call(&["HELLO", "3"]);
    assert!(tracker.call(&["CLIENT", "TRACKING", "ON"]).is_ok());
    tracker.call(&["MGET", "a", "b", "c"]);
    assert!(node.client().call(&["CONFIG", "SET", "tracking-table-max-keys", "1"]).is_ok());
    for _ in 0..2 {
        assert_eq!(tracker.read().expect("a message").array()[0].text(), "invalidate");
    }
    assert!(tracker.call(&["PING"]).is_pong(), "one key may stay in the table");
    let info = node.client().call(&["INFO", "stats"]).text();
    assert!(info.contains("tracking_total_keys:1\r\ntracking_total_items:1\r\n"), "{info}");
}

#[test]
fn a_replica_invalidates_keys_that_its_master_changes() {
    let set = ReplicaSet::master_and_spare(SUITE, "replica", &[]);
    let (master, replica) = (&set.nodes[0], &set.nodes[1]);
    set.join(1);
    assert!(master.client().call(&["SET", "k", "1"]).is_ok());
    let value = || Client::connect(replica.port).ok()?.try_call(&["GET", "k"]).ok();
    wait_for("the replica to follow", TIMEOUT, || {
        (value() != Some(Reply::Bulk(b"1".to_vec()))).then(|| replica.log())
    });
    let mut tracker = replica.client();
    tracker.call(&["HELLO", "3"]);
    assert!(tracker.call(&["CLIENT", "TRACKING", "ON"]).is_ok());
    assert_eq!(tracker.call(&["GET", "k"]).text(), "1");
    assert!(master.client().call(&["SET", "k", "2"]).is_ok());
    let message = tracker.read().expect("a message").array();
    assert_eq!((message[0].text(), message[1].clone().array()[0].text()), ("invalidate".into(), "k".into()));
    assert_eq!(tracker.call(&["GET", "k"]).text(), "2", "a read after the message must see the new value");
}
