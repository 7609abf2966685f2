//! What clients see of a master and its one replica.

use std::time::Duration;

use holdfast_harness::any_command::AnyCommand;
use holdfast_harness::client::{Client, Reply};
use holdfast_harness::cluster::Suite;
use holdfast_harness::cluster_view;
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::wait::wait_until;

use crate::BINARY;

const SUITE: Suite = crate::suite("replicas");

/// Starts a replica set whose first member is the master, and whose second member is in sync.
fn pair(name: &str, options: &[&str]) -> ReplicaSet {
    let set = ReplicaSet::master_and_spare(SUITE, name, options);
    set.join(1);
    set.wait_caught_up(0, 1);
    set
}

fn call(node: &Node, args: &[&str]) -> Reply {
    node.client().call(args)
}

fn info(node: &Node, field: &str) -> String {
    cluster_view::info(node.address(), field).expect("the node answers").unwrap_or_default()
}

/// Whether the server flags the command as a write. A command that the server does not know changes nothing.
fn is_write(client: &mut Client, name: &str) -> bool {
    match client.call(&["COMMAND", "INFO", name]).array().into_iter().next() {
        Some(Reply::Array(row)) => {
            row[2].clone().array().iter().any(|flag| *flag == Reply::Simple("write".into()))
        }
        _ => false,
    }
}

#[test]
fn commands_without_the_write_flag_change_nothing_on_a_replica() {
    /// Commands that are not tried. They change the node's role or settings, end the node, or leave a client
    /// without answers that it can read.
    const NOT_ASKED: [&str; 8] =
        ["shutdown", "failover", "config|set", "client|reply", "client|pause", "quit", "sync", "psync"];
    let set = pair("reads", &[]);
    let (one, two) = (&set.nodes[0], &set.nodes[1]);
    let mut filling = Client::connect(one.port).expect("the node answers");
    for args in [
        "SET string abc",
        "SET number 10 EX 100000",
        "RPUSH list a b 1 7 a",
        "SADD set a b 1 7",
        "ZADD zset 1 a 2 b 3 7",
        "HSET hash a 1 b 2 7 x",
    ] {
        filling.call_line(args);
    }
    set.wait_caught_up(0, 1);
    let state = || (call(two, &["DEBUG", "DIGEST"]).text(), info(two, "slave_repl_offset"));
    let before = state();
    let (mut any, mut asked, mut answered) = (AnyCommand::new(1), 0, 0);
    for name in any.names() {
        if NOT_ASKED.contains(&name)
            || name.starts_with("cluster|")
            || is_write(&mut Client::connect(two.port).expect("it answers"), name)
        {
            continue;
        }
        asked += 1;
        let mut is_answered = false;
        for round in 0..30 {
            let request = any.request(name);
            let mut client = Client::connect(two.port).expect("the replica answers");
            client.set_timeout(Duration::from_secs(20));
            let in_transaction = round % 5 == 0;
            if in_transaction {
                client.call(&["MULTI"]);
            }
            // Some commands end the connection.
            let mut reply = client.try_call(&request);
            if in_transaction {
                reply = client.try_call(&["EXEC"]);
            }
            is_answered |= !in_transaction && reply.is_ok_and(|reply| !matches!(reply, Reply::Error(_)));
        }
        assert_eq!(state(), before, "{name} has changed the replica");
        answered += usize::from(is_answered);
    }
    println!("{asked} commands asked, {answered} of them answered");
    assert!(
        answered > 80,
        "{answered} of {asked} commands were answered, the arguments of the others are wrong"
    );
    assert!(call(one, &["SET", "string", "after"]).is_ok());
    set.wait_caught_up(0, 1);
}

#[test]
fn a_script_that_has_written_continues_when_the_replicas_disconnect() {
    let mut set = pair("script", &["--io-threads", "2", "--replica-lag-max", "10000"]);
    let (masters, replicas) = set.nodes.split_at_mut(1);
    let (one, two) = (&masters[0], &mut replicas[0]);
    let settings = ["min-replicas-to-write", "1", "busy-reply-threshold", "60000"];
    assert!(call(one, &[&["CONFIG", "SET"], &settings[..]].concat()).is_ok());
    let script = "redis.call('SET', 'a', 'new')
        while not string.find(redis.call('INFO', 'replication'), 'connected_slaves:0') do end
        return redis.call('SET', 'b', 'new')";
    let mut client = Client::connect(one.port).expect("the node answers");
    client.send(&["EVAL", script, "0"]).expect("sent");
    wait_until("the script's first write", || {
        // No answer comes if this client has the same worker as the script.
        let mut other = Client::connect(one.port).expect("the node accepts clients");
        other.set_timeout(Duration::from_secs(2));
        let statistics = other.try_call(&["INFO", "commandstats"]);
        statistics.is_ok_and(|text| text.text().contains("cmdstat_set:"))
    });
    two.kill();
    wait_until("the script's end", || call(one, &["INFO", "commandstats"]).text().contains("cmdstat_eval:"));
    assert!(call(one, &["SET", "a", "newer"]).is_error_code("NOREPLICAS"));
    // The script's reply waits for a replica until the minimum is lowered.
    assert!(call(one, &["CONFIG", "SET", "min-replicas-to-write", "0"]).is_ok());
    assert_eq!(client.read().expect("an answer"), Reply::Simple("OK".into()));
    assert_eq!(
        call(one, &["MGET", "a", "b"]).array(),
        [Reply::Bulk("new".into()), Reply::Bulk("new".into())]
    );
}

#[test]
fn client_unblock_ends_a_wait_for_replicas() {
    let node = Node::temporary(BINARY, &[]);
    let mut client = node.client();
    let id = client.call(&["CLIENT", "ID"]).integer().to_string();
    for (how, answer) in [("ERROR", "UNBLOCKED client unblocked via CLIENT UNBLOCK"), ("TIMEOUT", "0")] {
        client.send(&["WAIT", "1", "0"]).expect("sent");
        wait_until("the wait to begin", || call(&node, &["CLIENT", "UNBLOCK", &id, how]).integer() == 1);
        let reply = client.read().expect("an answer").to_string();
        assert!(reply.contains(answer), "{how}: {reply}");
    }
    assert_eq!(call(&node, &["CLIENT", "UNBLOCK", &id]).integer(), 0, "no client waits");
    let errors = call(&node, &["INFO", "errorstats"]).text();
    assert!(errors.contains("errorstat_UNBLOCKED:count=1"), "{errors}");
}

#[test]
fn a_replica_says_for_how_long_its_master_has_been_silent() {
    let set = pair("silent", &[]);
    set.pause(0);
    wait_until("a silence", || {
        info(&set.nodes[1], "master_last_io_seconds_ago").parse().is_ok_and(|seconds: i64| seconds >= 2)
    });
    set.resume(0);
    wait_until("its end", || info(&set.nodes[1], "master_last_io_seconds_ago") == "0");
}

#[test]
fn a_node_with_the_directive_replicaof_does_not_start_and_says_what_to_use_instead() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut node = Node::new(BINARY, directory.path(), &["--replicaof", "127.0.0.1", "1"]);
    node.spawn();
    assert!(!node.wait().success());
    assert!(node.log().contains("replica set") && node.log().contains("import --follow"), "{}", node.log());
}
