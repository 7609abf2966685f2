//! Options that decide when a write is acknowledged or refused, changed at run time in a cluster of six real
//! processes.

use std::time::{Duration, Instant};

use holdfast_harness::client::Client;
use holdfast_harness::cluster::{ClusterUnderTest, Suite};
use holdfast_harness::cluster_view;
use holdfast_test_support::wait::TIMEOUT;

const SUITE: Suite = crate::suite("cluster_options");
/// A reply that has not come within this time counts as held back.
const HELD: Duration = Duration::from_millis(700);

fn set_write_ack(cluster: &ClusterUnderTest, node: usize, value: &str) {
    let reply = cluster.ask(node, &["CONFIG", "SET", "write-ack", value]);
    assert!(reply.is_ok(), "{reply}");
}

fn good_replicas(cluster: &ClusterUnderTest, node: usize) -> Option<String> {
    cluster_view::info(cluster.nodes[node].address(), "min_slaves_good_slaves").ok().flatten()
}

fn assert_held(client: &mut Client, what: &str) {
    client.set_timeout(HELD);
    let reply = client.read();
    assert!(reply.is_err(), "the reply must be held back ({what}), but came: {reply:?}");
    client.set_timeout(TIMEOUT);
}

#[test]
fn a_write_ack_set_at_run_time_applies_to_later_writes_only() {
    let cluster = ClusterUnderTest::formed(SUITE, "write_ack", &[]);
    let master = cluster.master_of_slot(0, 0);
    let replica = cluster.replica_of(master, master);
    let key = cluster.key_served_by(master, "write_ack");
    cluster.wait_caught_up(master, replica);
    let (mut early, mut late) = (cluster.client(master), cluster.client(master));
    cluster.pause(replica);
    let end = || cluster.client(master).info::<u64>("master_repl_offset");
    let before = end();
    early.send(&["SET", &key, "in-sync"]).unwrap();
    cluster.wait_until("the write to be in the log", TIMEOUT, || (end() == before).then(String::new));
    assert_held(&mut early, "the replica does not have it");
    set_write_ack(&cluster, master, "local");
    assert_held(&mut early, "the write was sent under in-sync");
    late.send(&["APPEND", &key, "-and-more"]).unwrap();
    assert_held(&mut late, "it shows what is not acknowledged yet");
    cluster.resume(replica);
    assert!(early.read().unwrap().is_ok());
    assert_eq!(late.read().unwrap().integer(), 16);
    cluster.wait_caught_up(master, replica);
    cluster.pause(replica);
    assert!(cluster.ask(master, &["SET", &key, "local"]).is_ok(), "the master's own log is enough");
    set_write_ack(&cluster, master, "in-sync");
    early.send(&["SET", &key, "in-sync again"]).unwrap();
    assert_held(&mut early, "in-sync holds when CONFIG SET is answered");
    cluster.resume(replica);
    assert!(early.read().unwrap().is_ok());
    cluster.wait_until_whole();
    cluster.assert_equal_digests();
}

#[test]
fn timed_a_master_with_too_few_replicas_in_sync_refuses_writes_until_they_are_back() {
    let cluster =
        ClusterUnderTest::formed(SUITE.with_short_timers(), "min_replicas", &["--replica-lag-max", "3000"]);
    let master = cluster.master_of_slot(0, 0);
    let replica = cluster.replica_of(master, master);
    let key = cluster.key_served_by(master, "min_replicas");
    let set = |value: &str| cluster.ask(master, &["SET", &key, value]);
    let has = |good: &str| {
        let now = good_replicas(&cluster, master);
        (now.as_deref() != Some(good)).then(|| format!("min_slaves_good_slaves: {now:?}"))
    };
    assert_eq!(good_replicas(&cluster, master), None, "no option asks for replicas");
    // The replica never exceeds this lag limit. So `min-replicas-to-write` stops counting it only when it
    // exceeds `replica-lag-max`.
    let options = ["CONFIG", "SET", "min-replicas-to-write", "1", "min-replicas-max-lag", "86400"];
    assert!(cluster.ask(master, &options).is_ok());
    cluster.wait_until("the replica to be in sync", TIMEOUT, || has("1"));
    assert!(set("with it").is_ok());
    let mut reader = cluster.client(master);
    let expiring = cluster.key_served_by(master, "expiring");
    reader.run_all(&[&format!("SET {expiring} value PX 5000"), &format!("PFADD {expiring}:visitors one")]);
    cluster.pause(replica);
    let mut writer = cluster.client(master);
    writer.send(&["SET", &key, "admitted in time"]).unwrap();
    cluster.wait_until("the replica to be late", TIMEOUT, || has("0"));
    let refused = set("without it").to_string();
    assert!(refused.contains("NOREPLICAS Not enough good replicas to write."), "{refused}");
    // None of these may append a record, for which its reply would wait.
    cluster.wait_until("the key to expire", TIMEOUT, || {
        (cluster.ask(master, &["EXISTS", &expiring]).integer() == 1).then(String::new)
    });
    assert_eq!(reader.say(&format!("PFCOUNT {expiring}:visitors")), "1");
    assert_eq!(reader.call(&["SCRIPT", "LOAD", "return 1"]).text().len(), 40);
    assert_held(&mut writer, "only the master has the write");
    cluster.resume(replica);
    assert!(writer.read().unwrap().is_ok());
    cluster.wait_until("the replica to be in sync again", TIMEOUT, || has("1"));
    assert!(set("with it again").is_ok());
    assert!(cluster.ask(master, &["CONFIG", "SET", "min-replicas-to-write", "2"]).is_ok());
    assert!(set("one is not two").to_string().contains("NOREPLICAS"));
    cluster.wait_until_whole();
    cluster.assert_equal_digests();
}

#[test]
fn a_pipeline_is_held_back_while_its_replica_stands_still_and_other_clients_are_not() {
    const VALUE_BYTES: usize = 50_000;
    const WRITES: usize = 400;
    let cluster = ClusterUnderTest::formed(SUITE, "back_pressure", &[]);
    let master = cluster.master_of_slot(0, 0);
    let replica = cluster.replica_of(master, master);
    let key = cluster.key_served_by(master, "bulk");
    cluster.wait_caught_up(master, replica);
    let end = || cluster.client(master).info::<usize>("master_repl_offset");
    let before = end();
    // The client's input may pile up in its socket, but not in the node.
    assert!(cluster.ask(master, &["CONFIG", "SET", "client-query-buffer-limit", "2mb"]).is_ok());
    cluster.pause(replica);
    let (mut bulk, mut other) = (cluster.client(master), cluster.client(master));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let value = "x".repeat(VALUE_BYTES);
            (0..WRITES).for_each(|_| bulk.send(&["SET", &key, &value]).unwrap());
            (0..WRITES).for_each(|_| assert!(bulk.read().unwrap().is_ok()));
        });
        cluster.wait_until("a backlog", TIMEOUT, || (end() < before + 1_000_000).then(String::new));
        other.send(&["SET", &format!("{{{key}}}:other"), "value"]).unwrap();
        assert_held(&mut other, "the replica does not have it");
        let keys_of_other = || cluster.ask(master, &["DBSIZE"]).integer();
        cluster.wait_until("the other client's write to run", TIMEOUT, || {
            (keys_of_other() < 2).then(String::new)
        });
        let backlog_bytes = end() - before;
        cluster.resume(replica);
        assert!(backlog_bytes < 2_000_000, "{backlog_bytes} bytes were uncommitted");
    });
    assert!(other.read().unwrap().is_ok());
}

#[test]
fn large_writes_of_many_connections_wait_for_the_replica_and_a_small_write_overtakes_them() {
    const CONNECTIONS: usize = 30;
    const VALUE_BYTES: usize = 400_000;
    let cluster = ClusterUnderTest::formed(SUITE, "bulk_queue", &[]);
    let master = cluster.master_of_slot(0, 0);
    let replica = cluster.replica_of(master, master);
    let tag = cluster.key_served_by(master, "bulk");
    cluster.wait_caught_up(master, replica);
    let wait_for_keys = |what: &str, count: i64| {
        let keys = || cluster.ask(master, &["DBSIZE"]).integer();
        cluster.wait_until(what, TIMEOUT, || (keys() < count).then(String::new));
        assert_eq!(keys(), count, "{what}");
    };
    cluster.pause(replica);
    let value = "x".repeat(VALUE_BYTES);
    let write = |number: usize| {
        let (mut client, key) = (cluster.client(master), format!("{{{tag}}}:{number}"));
        let script = ["EVAL", "return redis.call('SET', KEYS[1], ARGV[1])", "1", &key, &value];
        let set = ["SET", &key, &value];
        match number % 3 {
            0 => client.send(&set).unwrap(),
            1 => client.send(&script).unwrap(),
            _ => {
                assert!(client.call(&["MULTI"]).is_ok());
                assert_eq!(client.call(&set).text(), "QUEUED");
                client.send(&["EXEC"]).unwrap();
            }
        }
        client
    };
    let mut writers: Vec<_> = (0..CONNECTIONS).map(write).collect();
    // The backlog may have 1 MiB, and each worker can exceed that by one write.
    let ran = || cluster.ask(master, &["DBSIZE"]).integer();
    cluster.wait_until("a backlog", TIMEOUT, || (ran() < 3).then(String::new));
    assert_held(&mut writers[0], "the replica does not have it");
    let admitted = ran();
    assert!(admitted <= 10, "{admitted} large writes are uncommitted");

    let mut other = cluster.client(master);
    other.send(&["SET", &format!("{{{tag}}}:small"), "value"]).unwrap();
    wait_for_keys("the small write runs", admitted + 1);
    assert_eq!(cluster.ask(master, &["ECHO", &value]).text(), value, "a large request that writes nothing");
    drop(write(CONNECTIONS));
    wait_for_keys("the write of a client that has left is not delayed", admitted + 2);

    // A client that sends nothing shows when `timeout` has run out. The clients in the queue are not idle.
    let set_timeout = |seconds| assert!(cluster.ask(master, &["CONFIG", "SET", "timeout", seconds]).is_ok());
    let mut idle = cluster.client(master);
    set_timeout("1");
    idle.read().unwrap_err();
    set_timeout("0");
    cluster.resume(replica);
    for writer in &mut writers[CONNECTIONS / 2..] {
        assert_eq!(writer.read().unwrap().flat(), "OK");
    }
}

#[test]
fn a_new_master_holds_writes_until_its_healthy_replica_follows() {
    let cluster = ClusterUnderTest::formed(SUITE, "expected_replicas", &["--min-replicas-to-write", "1"]);
    let first = cluster.master_of_slot(0, 0);
    let (second, key) = (cluster.replica_of(first, first), cluster.key_served_by(first, "expected"));
    let script = ["EVAL", "return redis.call('SET', KEYS[1], 'value')", "1", &key];
    for (successor, write) in [(second, &["SET", &key, "value"][..]), (first, &script[..])] {
        let (mut operator, mut writer) = (cluster.client(successor), cluster.client(successor));
        operator.send(&["CLUSTER", "FAILOVER"]).unwrap();
        // Without pauses, because the replica follows within milliseconds.
        let began = Instant::now();
        let mut replies = std::iter::repeat_with(|| writer.call(write));
        let reply =
            replies.find(|reply| !reply.to_string().contains("MOVED") || began.elapsed() > TIMEOUT).unwrap();
        assert!(reply.is_ok(), "{reply}");
        cluster.wait_until_replica(first + second - successor);
        cluster.wait_until_whole();
    }
}
