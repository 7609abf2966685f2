//! Masters die and replicas take over, in a cluster of six real processes. Each test borrows a cluster from a
//! pool. `HOLDFAST_TEST_KEYS=100000` writes more keys than the usual 20,000.

use std::time::{Duration, Instant};

use holdfast_harness::background_writers::BackgroundWriters;
use holdfast_harness::client::Reply;
use holdfast_harness::cluster::{ClusterUnderTest, Suite, peer, slot_of};
use holdfast_harness::cluster_pool::ClusterPool;
use holdfast_harness::cluster_view;
use holdfast_harness::mixed_keys::{assert_all_there, connect, write};
use holdfast_harness::router::{Router, redirection};
use holdfast_harness::timers::SHORT_NODE_TIMEOUT;
use holdfast_harness::zeroed_log::{wait_until_log_is_durable, zero_log_range};
use holdfast_ids::Lsn;
use holdfast_test_support::long_run::setting;
use holdfast_test_support::wait::TIMEOUT;

const SUITE: Suite = crate::suite("cluster_failover");
static CLUSTERS: ClusterPool = ClusterPool::new(SUITE, &["--wal-segment-size", "8mb"]);

/// Extra time for a machine under load. Durations are printed, and a test fails only when load cannot explain
/// them.
const SLACK: Duration = Duration::from_secs(20);

fn key_count() -> u64 {
    setting("HOLDFAST_TEST_KEYS").unwrap_or(20_000)
}

/// Writes to a replica until it serves, and returns how long that took. Every answer before must be a
/// redirection or CLUSTERDOWN.
fn wait_until_serves(cluster: &ClusterUnderTest, replica: usize, key: &str, since: Instant) -> Duration {
    let mut client = cluster.client(replica);
    cluster.wait_until("the failover", TIMEOUT, || {
        let reply = client.call(&["SET", key, "after"]);
        let is_redirected = matches!(&reply, Reply::Error(text) if redirection(text).is_some());
        assert!(reply.is_ok() || is_redirected || reply.is_error_code("CLUSTERDOWN"), "{reply}");
        assert!(since.elapsed() < SHORT_NODE_TIMEOUT + SLACK, "the failover is late\n{}", cluster.logs());
        (!reply.is_ok()).then(|| reply.to_string())
    });
    since.elapsed()
}

#[test]
fn the_replica_of_a_killed_master_serves_every_key_and_the_master_returns_as_its_replica() {
    let mut cluster = CLUSTERS.lend();
    let count = key_count();
    let mut connection = connect(&cluster.addresses());
    let started = Instant::now();
    write(&mut connection, "killed", 0..count);
    println!("{count} mixed keys written in {:?}", started.elapsed());
    cluster.wait_replicas_caught_up();
    let (master, replica) = cluster.shards(0)[0];
    let key = cluster.key_served_by(master, "probe");
    cluster.kill9(master);
    let took = wait_until_serves(&cluster, replica, &key, Instant::now());
    println!(
        "kill -9 of a master: its replica serves after {took:?}; node timeout {SHORT_NODE_TIMEOUT:?}, allowed {:?}",
        SHORT_NODE_TIMEOUT + Duration::from_secs(2)
    );
    cluster.wait_until_promoted(replica);
    let mut connection = connect(&cluster.addresses());
    assert_all_there(&mut connection, "killed", 0..count);
    write(&mut connection, "while away", 0..1000);
    cluster.restart(master);
    cluster.wait_until_whole();
    assert!(!cluster.is_master(master) && cluster.is_master(replica), "{}", cluster.logs());
    assert_eq!(cluster.replica_of(replica, replica), master);
    cluster.assert_equal_digests();
    assert_all_there(&mut connection, "while away", 0..1000);
}

#[test]
fn a_master_that_is_stopped_hands_over_first_and_no_write_fails() {
    let mut cluster = CLUSTERS.lend();
    let writers = BackgroundWriters::start(&cluster.ports(), 4, "stopped");
    writers.wait_for_more(1000);
    let (master, replica) = cluster.shards(0)[0];
    let stopping = Instant::now();
    cluster.stop(master);
    println!("a master stopped within {:?}", stopping.elapsed());
    assert!(cluster.is_master(replica), "the replica has not taken over\n{}", cluster.logs());
    writers.wait_for_more(1000);
    cluster.restart(master);
    cluster.wait_until_whole();
    let written = writers.stop();
    println!("the longest wait of a writer was {:?}", written.longest_gap);
    assert_eq!((&written.errors, written.failures), (&Default::default(), 0));
    assert_eq!(written.lost(&cluster.ports()), Vec::<String>::new());
    cluster.assert_equal_digests();
}

/// A rolling restart in a hurry: when the master is stopped, its replica is not in sync again yet. The
/// master waits a fixed second for a replica that is away.
#[test]
fn timed_a_master_that_is_stopped_right_after_its_replica_restarted_hands_over_to_it() {
    let mut cluster = CLUSTERS.lend();
    let (mut master, mut replica) = cluster.shards(0)[0];
    let key = cluster.key_served_by(master, "hurried");
    for round in 0..3 {
        assert!(cluster.ask(master, &["SET", &key, &round.to_string()]).is_ok());
        cluster.kill9(replica);
        cluster.restart(replica);
        cluster.stop(master);
        assert!(cluster.is_master(replica), "the replica has not taken over\n{}", cluster.logs());
        assert_eq!(cluster.ask(replica, &["GET", &key]).text(), round.to_string());
        cluster.restart(master);
        cluster.wait_until_whole();
        (master, replica) = (replica, master);
    }
}

#[test]
fn every_acknowledged_write_survives_when_all_six_nodes_are_killed_at_once() {
    let mut cluster = CLUSTERS.lend();
    let count = key_count();
    write(&mut connect(&cluster.addresses()), "all", 0..count);
    let writers = BackgroundWriters::start(&cluster.ports(), 4, "in flight");
    writers.wait_for_more(2000);
    cluster.kill9_all();
    let written = writers.stop();
    let started = Instant::now();
    cluster.restart_all();
    cluster.wait_until_whole();
    println!("kill -9 of all six with {count} keys: whole again {:?} after their start", started.elapsed());
    assert_all_there(&mut connect(&cluster.addresses()), "all", 0..count);
    let lost = written.lost(&cluster.ports());
    assert!(lost.is_empty(), "lost of {} acknowledged writes: {lost:#?}", written.count);
    assert!(written.errors.is_empty(), "{:#?}", written.errors);
    cluster.assert_equal_digests();
}

#[test]
fn a_handover_under_load_loses_no_acknowledged_write_and_shows_only_redirections() {
    let cluster = CLUSTERS.lend();
    let writers = BackgroundWriters::start(&cluster.ports(), 8, "handover");
    writers.wait_for_more(500);
    for round in 0..9 {
        let (master, replica) = cluster.shards(0)[round % 3];
        assert!(cluster.ask(replica, &["CLUSTER", "FAILOVER"]).is_ok());
        cluster.wait_until_master(replica);
        cluster.wait_until_replica(master);
        cluster.wait_until_whole();
        writers.wait_for_more(500);
    }
    let written = writers.stop();
    println!(
        "9 handovers under {} acknowledged writes: longest pause of a writer {:?}, most redirections of a write {}",
        written.count, written.longest_gap, written.longest_chain
    );
    assert!(
        written.errors.is_empty() && written.failures == 0,
        "{:#?}, {}",
        written.errors,
        written.failures
    );
    // A write may be redirected by a node of another shard, and by the old master. The new master lets
    // clients wait until it can serve them, instead of sending them back.
    assert!(written.longest_chain <= 3, "a write was redirected too often: {} times", written.longest_chain);
    let lost = written.lost(&cluster.ports());
    assert!(lost.is_empty(), "lost of {} acknowledged writes: {lost:#?}", written.count);
    cluster.assert_equal_digests();
}

#[test]
fn failover_force_and_takeover_promote_the_replica_of_a_silent_master() {
    let cluster = CLUSTERS.lend();
    for mode in ["FORCE", "TAKEOVER"] {
        let (master, replica) = cluster.shards(0)[1];
        let key = cluster.key_served_by(master, mode);
        assert!(cluster.ask(master, &["SET", &key, "before"]).is_ok());
        cluster.wait_caught_up(master, replica);
        // The replica decides by its own registry, which may be older than its master's.
        cluster.wait_until("the replica to know that it is in sync", TIMEOUT, || {
            let info = cluster.ask(replica, &["INFO", "replication"]).text();
            (cluster_view::field(&info, "in_sync") == Some("0")).then_some(info)
        });
        cluster.pause(master);
        let asked = Instant::now();
        // The master may have led the metadata group. On slow disks its election outlasts the command.
        let ask = || cluster.ask(replica, &["CLUSTER", "FAILOVER", mode]);
        let reply = ask();
        if !reply.is_ok() {
            assert!(reply.to_string().contains("is not the master of its shard yet"), "{mode}: {reply}");
            println!("asked again: {}", ask());
        }
        let mut client = cluster.client(replica);
        cluster.wait_until(&format!("the replica to serve after {mode}"), TIMEOUT, || {
            let reply = client.call(&["GET", &key]);
            (reply != Reply::Bulk(b"before".to_vec())).then(|| reply.to_string())
        });
        println!("CLUSTER FAILOVER {mode}: the replica serves after {:?}", asked.elapsed());
        cluster.resume(master);
        cluster.wait_until_replica(master);
        cluster.wait_until_whole();
    }
    cluster.assert_equal_digests();
}

/// The node still answers pings on the bus, but its clients get no answers.
#[test]
fn timed_a_master_whose_worker_hangs_is_replaced() {
    // Do not use a cluster from the pool, because the node logs an (expected) error.
    let cluster = ClusterUnderTest::formed(SUITE.with_short_timers(), "hangs", &[]);
    let (master, replica) = cluster.shards(0)[0];
    let key = cluster.key_served_by(master, "hangs");
    let mut client = cluster.client(master);
    client.send(&["DEBUG", "SLEEP", "60"]).expect("sent");
    let took = wait_until_serves(&cluster, replica, &key, Instant::now());
    println!(
        "a worker of a master hangs: its replica serves after {took:?}; node timeout {SHORT_NODE_TIMEOUT:?}"
    );
}

#[test]
fn timed_a_master_replaced_while_it_was_paused_answers_no_transaction_with_old_data() {
    let cluster = CLUSTERS.lend_with_short_timers();
    let (master, replica) = cluster.shards(0)[2];
    let key = cluster.key_served_by(master, "stale");
    assert!(cluster.ask(master, &["SET", &key, "before"]).is_ok());
    cluster.wait_caught_up(master, replica);
    // The PING has no key, but the transaction is a read all the same.
    let mut clients: Vec<_> = (0..20).map(|_| cluster.client(master)).collect();
    for client in &mut clients {
        assert!(client.call(&["MULTI"]).is_ok());
        assert_eq!(client.call(&["GET", &key]).text(), "QUEUED");
        assert_eq!(client.call(&["PING"]).text(), "QUEUED");
    }
    cluster.pause(master);
    clients.iter_mut().for_each(|client| client.send(&["EXEC"]).expect("the socket takes it"));
    wait_until_serves(&cluster, replica, &key, Instant::now());
    cluster.resume(master);
    for mut client in clients {
        // An error or a closed connection is right, too.
        if let Ok(Reply::Array(replies)) = client.read() {
            panic!("a replaced master answers {replies:?}, although \"after\" was acknowledged");
        }
    }
    cluster.wait_until_whole();
}

#[test]
fn without_a_majority_requests_get_clusterdown_until_it_is_back() {
    let mut cluster = CLUSTERS.lend_with_medium_timers();
    let mut connection = connect(&cluster.addresses());
    write(&mut connection, "majority", 0..1000);
    cluster.wait_replicas_caught_up();
    let shards = cluster.shards(0);
    let (survivor, _) = shards[2];
    let key = cluster.key_served_by(survivor, "alone");
    for (master, replica) in &shards[..2] {
        cluster.kill9(*master);
        cluster.kill9(*replica);
    }
    let mut client = cluster.client(survivor);
    cluster.wait_until("the lone master to refuse", TIMEOUT, || {
        let reply = client.call(&["SET", &key, "v"]);
        (!reply.is_error_code("CLUSTERDOWN")).then(|| reply.to_string())
    });
    let info = client.call(&["CLUSTER", "INFO"]).text();
    assert!(info.contains("cluster_state:fail"), "{info}");
    cluster.restart_all();
    cluster.wait_until_whole();
    assert!(
        Router::new(&cluster.ports()).call(&["SET", &key, "again"]).expect("the cluster answers").is_ok()
    );
    assert_all_there(&mut connect(&cluster.addresses()), "majority", 0..1000);
}

#[test]
fn timed_a_master_holds_requests_while_the_other_nodes_stand_still() {
    let timers = ["--cluster-node-timeout", "60000", "--cluster-lease-time", "900"];
    let cluster = ClusterUnderTest::formed(SUITE, "held", &timers);
    let (key, elsewhere) = (cluster.key_served_by(0, "held"), cluster.key_served_by(1, "other"));
    let [own, count, list, gone] = ["own", "count", "list", "gone"].map(|name| format!("{{{key}}}{name}"));
    assert!(cluster.ask(0, &["SET", &key, "v"]).is_ok());
    (1..6).for_each(|node| cluster.pause(node));
    std::thread::sleep(Duration::from_millis(2500));
    // A node that holds requests does not even redirect them.
    let mut probe = cluster.client(0);
    probe.set_timeout(Duration::from_millis(500));
    while let Ok(reply) = probe.try_call(&["GET", &elsewhere]) {
        assert!(reply.is_error_code("MOVED"), "{reply}");
    }

    let info = cluster.ask(0, &["CLUSTER", "INFO"]).text();
    assert!(info.contains("cluster_down_reason:no_lease"), "holdfast status would say OK: {info}");

    let script = "return redis.call('INCR', ARGV[1])";
    let requests: [(&[&[&str]], &str); 5] = [
        (&[&["GET", &key]], "v"),
        (&[&["KEYS", &key]], &key),
        (&[&["EVAL", script, "0", &count]], "1"),
        (&[&["MULTI"], &["INCR", &own], &["EXEC"]], "OK QUEUED 1"),
        (&[&["RPUSH", &list, "job"], &["BLPOP", &list, "0"]], &format!("1 {list} job")),
    ];
    let clients = requests.map(|(commands, _)| {
        let mut client = cluster.client(0);
        commands.iter().for_each(|command| client.send(command).expect("the connection is open"));
        client
    });
    let mut leaves = cluster.client(0);
    assert!(leaves.call(&["CLIENT", "SETNAME", "leaves"]).is_ok());
    leaves.send(&["SET", &gone, "v"]).expect("the connection is open");
    leaves.disconnect();
    cluster.wait_until("the master to notice that a client has left", TIMEOUT, || {
        Some(cluster.ask(0, &["CLIENT", "LIST"]).text()).filter(|list| list.contains("name=leaves"))
    });

    (1..6).for_each(|node| cluster.resume(node));
    for (mut client, (commands, expected)) in clients.into_iter().zip(requests) {
        let replies: Vec<String> = commands.iter().map(|_| client.read().expect("a reply").flat()).collect();
        assert_eq!(replies.join(" "), expected);
    }
    assert_eq!(cluster.ask(0, &["EXISTS", &gone]), Reply::Integer(0));
}

#[test]
fn a_replica_serves_reads_after_readonly_and_redirects_without_it() {
    let cluster = CLUSTERS.lend();
    let (master, replica) = cluster.shards(0)[0];
    let key = cluster.key_served_by(master, "readonly");
    assert!(cluster.ask(master, &["SET", &key, "value"]).is_ok());
    cluster.wait_caught_up(master, replica);
    let mut client = cluster.client(replica);
    let moved = Reply::Error(format!("MOVED {} 127.0.0.1:{}", slot_of(&key), cluster.nodes[master].port));
    assert_eq!(client.call(&["GET", &key]), moved, "before READONLY");
    assert!(client.call(&["READONLY"]).is_ok());
    assert_eq!(client.call(&["GET", &key]), Reply::Bulk(b"value".to_vec()));
    assert_eq!(client.call(&["SET", &key, "other"]), moved, "a write after READONLY");
    assert!(client.call(&["READWRITE"]).is_ok());
    assert_eq!(client.call(&["GET", &key]), moved, "after READWRITE");
}

#[test]
fn a_log_tail_that_no_replica_has_is_quarantined_when_its_master_returns() {
    if peer().is_some() {
        return;
    }
    let mut cluster = ClusterUnderTest::formed(SUITE, "tail", &["--wal-segment-size", "8mb"]);
    let (master, replica) = cluster.shards(0)[1];
    let tag = cluster.key_served_by(master, "tail");
    cluster.wait_caught_up(master, replica);
    let quarantine = |cluster: &ClusterUnderTest| {
        std::fs::read_dir(cluster.nodes[master].directory().join("wal/quarantine")).map_or(0, Iterator::count)
    };
    let before = quarantine(&cluster);
    let start =
        cluster_view::info_number(cluster.nodes[master].port, "master_repl_offset").expect("it answers");
    cluster.pause(replica);
    // More data than sockets buffer for a process that does not read. None of these writes may be
    // acknowledged. Each has a client of its own, and a short request, because pipelines and large requests
    // would be held back.
    let script = "return redis.call('SET', KEYS[1], string.rep('x', 1048576))";
    let mut clients: Vec<_> = (0..32).map(|_| cluster.client(master)).collect();
    for (number, client) in clients.iter_mut().enumerate() {
        let key = format!("{tag}{number}");
        client.send(&["EVAL", script, "1", &key]).expect("the master takes it");
    }
    cluster.wait_until("the master to log all of it", TIMEOUT, || {
        let end =
            cluster_view::info_number(cluster.nodes[master].port, "master_repl_offset").expect("it answers");
        (end < start + (32 << 20)).then(|| format!("{end}"))
    });
    cluster.kill9(master);
    for client in &mut clients {
        assert!(client.read().is_err(), "a write was acknowledged that only its master had");
    }
    cluster.resume(replica);
    wait_until_serves(&cluster, replica, &tag, Instant::now());
    let held = cluster.ask(replica, &["DBSIZE"]).integer();
    cluster.restart(master);
    cluster.wait_until_whole();
    assert!(cluster.is_master(replica) && !cluster.is_master(master));
    cluster.assert_equal_digests();
    assert_eq!(cluster.ask(master, &["DBSIZE"]).integer(), held, "the old master still has its lost tail");
    assert!(quarantine(&cluster) > before, "nothing was quarantined\n{}", cluster.logs());
}

#[test]
fn a_master_that_lost_its_disk_does_not_empty_its_replica() {
    let mut cluster = CLUSTERS.lend();
    let mut connection = connect(&cluster.addresses());
    write(&mut connection, "disk", 0..2000);
    cluster.wait_replicas_caught_up();
    let (master, replica) = cluster.shards(0)[2];
    let (lost, witness) = (cluster.id(master), cluster.shards(0)[0].0);
    cluster.kill9(master);
    std::fs::remove_dir_all(cluster.nodes[master].directory()).expect("the disk can be lost");
    std::fs::create_dir_all(cluster.nodes[master].directory()).expect("a new disk");
    cluster.restart(master);
    assert_ne!(cluster.id(master), lost, "a node without its data needs a new id");
    cluster.wait_until("the replica to be promoted", TIMEOUT, || {
        (!cluster.is_master(replica)).then(|| "it is a replica".into())
    });
    let others: Vec<String> = cluster
        .addresses()
        .into_iter()
        .filter(|address| !address.ends_with(&cluster.nodes[master].port.to_string()))
        .collect();
    cluster.wait_until("the cluster to serve", TIMEOUT, || {
        let state = cluster_view::cluster_info(cluster.nodes[witness].port, "cluster_state");
        (!matches!(&state, Ok(Some(state)) if state == "ok")).then(|| format!("{state:?}"))
    });
    assert_all_there(&mut connect(&others), "disk", 0..2000);
    // What an operator does then: remove the lost node, and add the new one.
    for index in (0..6).filter(|index| *index != master) {
        assert!(cluster.ask(index, &["CLUSTER", "FORGET", &lost]).is_ok());
    }
    let port = cluster.nodes[witness].port.to_string();
    assert!(cluster.ask(master, &["CLUSTER", "MEET", "127.0.0.1", &port]).is_ok());
    let promoted = cluster.id(replica);
    cluster.wait_until("the new node to be a replica", TIMEOUT, || {
        let reply = cluster.ask(master, &["CLUSTER", "REPLICATE", &promoted]);
        (!reply.is_ok()).then(|| reply.to_string())
    });
    cluster.wait_until_whole();
    cluster.assert_equal_digests();
    assert_all_there(&mut connect(&cluster.addresses()), "disk", 0..2000);
}

#[test]
fn writes_that_a_master_lost_in_a_power_cut_are_restored_from_its_replica() {
    if peer().is_some() {
        return;
    }
    let mut cluster = CLUSTERS.lend();
    let (master, replica) = cluster.shards(0)[0];
    let tag = cluster.key_served_by(master, "power");
    let end =
        || cluster_view::info_number(cluster.nodes[master].port, "master_repl_offset").expect("it answers");
    let mut client = cluster.client(master);
    assert!(client.call(&["SET", &format!("{tag}before"), "v"]).is_ok());
    assert!(client.call(&["CONFIG", "SET", "appendfsync", "no"]).is_ok());
    wait_until_log_is_durable(cluster.nodes[master].directory());
    let from = end();
    for number in 0..5 {
        assert!(client.call(&["SET", &format!("{tag}lost{number}"), "v"]).is_ok());
    }
    cluster.wait_caught_up(master, replica);
    let to = end();
    cluster.kill9(master);
    zero_log_range(cluster.nodes[master].directory(), Lsn(from), Lsn(to));
    cluster.restart(master);
    // Write more than was lost, so that LSNs alone would not reveal that the two logs differ.
    let mut router = Router::new(&cluster.ports());
    for number in 0..50 {
        let key = format!("{tag}after{number}");
        cluster.wait_until("the shard to take writes", TIMEOUT, || {
            match router.call(&["SET", &key, "value"]) {
                Ok(reply) if reply.is_ok() => None,
                other => Some(format!("{other:?}")),
            }
        });
    }
    cluster.wait_until_whole();
    cluster.assert_equal_digests();
    let names = ["before", "lost0", "lost1", "lost2", "lost3", "lost4", "after0", "after49"];
    for name in names {
        let found = router.call(&["EXISTS", &format!("{tag}{name}")]);
        assert_eq!(found.expect("the cluster answers"), Reply::Integer(1), "{name}");
    }
}

#[test]
fn timed_a_write_acknowledged_while_the_replica_is_out_of_sync_is_not_lost() {
    let mut cluster = CLUSTERS.lend_with_short_timers();
    let (master, replica) = cluster.shards(0)[2];
    let tag = cluster.key_served_by(master, "alone");
    cluster.wait_caught_up(master, replica);
    cluster.pause(replica);
    let mut client = cluster.client(master);
    client.set_timeout(TIMEOUT);
    // The reply is held until the replica has left the in-sync set, and then until the write is on the
    // master's disk.
    assert!(client.call(&["SET", &tag, "acknowledged"]).is_ok());
    let info = client.call(&["INFO", "log"]).text();
    let lsn = |name: &str| -> u64 {
        let field = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        field.and_then(|value| value.trim().parse().ok()).expect(name)
    };
    assert!(lsn("log_durable_lsn") >= lsn("log_committed_lsn"));
    cluster.kill9(master);
    cluster.resume(replica);
    // The replica lacks the write. It must not take over, however long its master is away.
    std::thread::sleep(SHORT_NODE_TIMEOUT * 3);
    assert!(!cluster.is_master(replica), "a replica outside the in-sync set was promoted");
    cluster.restart(master);
    cluster.wait_until_whole();
    assert_eq!(cluster.ask(master, &["GET", &tag]), Reply::Bulk(b"acknowledged".to_vec()));
    cluster.assert_equal_digests();
}
