//! Commands that block until there is an element. Each scenario is played on a node and on redis-server, and
//! both have to give the same answers, word for word.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use holdfast_harness::client::{Client, Reply};
use holdfast_harness::cluster::{ClusterUnderTest, Suite};
use holdfast_harness::process::Node;
use holdfast_harness::same_as_redis::{RecordedServer, assert_same_as_redis};
use holdfast_test_support::wait::{TIMEOUT, wait_for, wait_for_more};

const SUITE: Suite = crate::suite("blocking");

fn compare(scenario: impl Fn(&mut RecordedServer<'_>)) {
    assert_same_as_redis(SUITE.binary, scenario);
}

#[test]
fn blocked_clients_are_served_in_order() {
    compare(|server| {
        let mut clients =
            ["BLPOP q 0", "BRPOP q 0", "BLMPOP 0 2 none q LEFT COUNT 2", "BLPOP q 0", "BLPOP q 0"]
                .map(|args| server.blocked_client(args));
        let mut other = server.client();
        server.ask(&mut other, "RPUSH q a b c d e");
        server.ask(&mut other, "EXISTS q");
        (0..4).for_each(|number| server.record_next(&number.to_string(), &mut clients[number]));
        server.ask(&mut other, "LPUSH q f g");
        server.record_next("4", &mut clients[4]);
        server.ask(&mut other, "LRANGE q 0 -1");
    });
}

#[test]
fn a_client_blocked_on_several_keys_takes_from_one_only() {
    compare(|server| {
        let mut blocked = server.blocked_client("BLPOP a b b c 0");
        let mut other = server.client();
        server.ask(&mut other, "RPUSH b 1 2");
        server.record_next("blocked", &mut blocked);
        server.ask(&mut other, "RPUSH c 3");
        server.ask(&mut other, "BRPOP a b c 0");
        server.ask(&mut other, "BLPOP a b c 0");
        let mut again = server.blocked_client("BLPOP a 0");
        server.ask(&mut other, "RPUSH a 4");
        server.record_next("again", &mut again);
    });
}

#[test]
fn a_moved_element_wakes_the_client_blocked_on_its_new_key() {
    compare(|server| {
        let mut moves = server.blocked_client("BLMOVE source middle LEFT RIGHT 0");
        let mut pushes = server.blocked_client("BRPOPLPUSH middle last 0");
        let mut takes = server.blocked_client("BLPOP last 0");
        let mut behind = server.blocked_client("BLPOP source 0");
        let mut other = server.client();
        server.ask(&mut other, "RPUSH source x y z");
        for (name, client) in
            [("moves", &mut moves), ("pushes", &mut pushes), ("takes", &mut takes), ("behind", &mut behind)]
        {
            server.record_next(name, client);
        }
        ["source", "middle", "last"]
            .into_iter()
            .for_each(|key| server.ask(&mut other, &format!("LRANGE {key} 0 -1")));
        // An expired value at the destination is removed first.
        server.ask(&mut other, "DEL source");
        for (key, args) in [("old", "SET old text PX 1"), ("older", "RPUSH older gone")] {
            let mut moves = server.blocked_client(&format!("BLMOVE source {key} LEFT RIGHT 0"));
            server.ask(&mut other, "DEL old older");
            server.ask(&mut other, args);
            drop(other.call(&["PEXPIRE", key, "1"]));
            // Sleep until the key has expired. Polling the key would remove it.
            std::thread::sleep(Duration::from_millis(5));
            server.ask(&mut other, "RPUSH source fresh");
            server.record_next(key, &mut moves);
            server.ask(&mut other, &format!("LRANGE {key} 0 -1"));
        }
        // An element that cannot be put at the destination stays where it is.
        server.ask(&mut other, "SET text 1");
        server.ask(&mut other, "DEL source");
        let mut refused = server.blocked_client("BLMOVE source text LEFT LEFT 0");
        server.ask(&mut other, "RPUSH source stays");
        server.record_next("refused", &mut refused);
        server.ask(&mut other, "LRANGE source 0 -1");
    });
}

#[test]
fn every_way_to_fill_a_list_wakes_its_blocked_clients() {
    compare(|server| {
        let mut other = server.client();
        let mut blocked = server.blocked_client("BLPOP k 0");
        server.ask(&mut other, "SET k text");
        server.ask(&mut other, "ZADD z 1 m");
        server.ask(&mut other, "RENAME z k");
        server.ask(&mut other, "DEL k");
        server.ask(&mut other, "RPUSH other 1 2 3");
        server.ask(&mut other, "RENAME other k");
        server.record_next("renamed", &mut blocked);
        server.ask(&mut other, "RENAME k other");
        server.block(&mut blocked, "BLPOP k 0");
        server.ask(&mut other, "COPY other k");
        server.record_next("copied", &mut blocked);
        server.ask(&mut other, "DEL k");
        server.block(&mut blocked, "BLPOP k 0");
        server.ask(&mut other, "RPOPLPUSH other k");
        server.record_next("moved", &mut blocked);
        server.block(&mut blocked, "BLPOP k 0");
        server.ask(&mut other, "LPUSHX k nothing");
        server.ask(&mut other, "LPUSH k 4");
        server.record_next("pushed", &mut blocked);
    });
}

#[test]
fn a_transaction_wakes_blocked_clients_at_its_end_and_never_blocks() {
    compare(|server| {
        let mut first = server.blocked_client("BLPOP {t}a {t}b {t}c 0");
        let mut other = server.client();
        for args in ["MULTI", "RPUSH {t}b 1", "RPUSH {t}a 2", "RPUSH {t}b 3", "EXEC", "DEL {t}a {t}b"] {
            server.ask(&mut other, args);
        }
        server.record_next("the first that was filled", &mut first);
        let mut blocked = server.blocked_client("BLPOP k 0");
        let mut other = server.client();
        for args in
            ["MULTI", "RPUSH k gone", "DEL k", "EXEC", "MULTI", "LPUSH k a", "LPUSH k b", "LLEN k", "EXEC"]
        {
            server.ask(&mut other, args);
        }
        server.record_next("blocked", &mut blocked);
        for args in [
            "DEL k",
            "MULTI",
            "BLPOP k 0",
            "BLMOVE k l LEFT LEFT 0",
            "BLMPOP 0 1 k LEFT",
            "BZPOPMIN z 0",
            "BZMPOP 0 1 z MIN",
            "EXEC",
        ] {
            server.ask(&mut other, args);
        }
    });
}

#[test]
fn a_block_ends_by_timeout_or_client_unblock_and_wrong_arguments_are_refused() {
    compare(|server| {
        let mut client = server.client();
        for args in [
            "BLPOP k 0.01",
            "BRPOPLPUSH k l 0.01",
            "BLMOVE k l LEFT RIGHT 0.001",
            "BLMPOP 0.01 1 k LEFT",
            "BZPOPMAX z 0.01",
            "BLPOP k -1",
            "BLPOP k abc",
            "BLPOP k",
            "BLMPOP -1 1 k LEFT",
            "BLMPOP 0 0 k LEFT",
            "BLMPOP 0 1 k UP",
            "BLMOVE k l UP LEFT 1",
            "BZMPOP 0 1 z LEFT",
            "BZMPOP x 1 z MIN",
            "BLMPOP 0 1 k LEFT COUNT 0",
        ] {
            server.ask(&mut client, args);
        }
        server.ask(&mut client, "SET text 1");
        server.ask(&mut client, "BLPOP text 0");
        server.ask(&mut client, "BLPOP none text 0");
        let mut blocked = server.client();
        let id = blocked.call(&["CLIENT", "ID"]).integer();
        let mut unblock = |server: &mut RecordedServer<'_>, how: &str| {
            let args = format!("CLIENT UNBLOCK {id}{how}");
            let reply = client.call_line(&args);
            server.answers.push(format!("UNBLOCK{how}: {reply}"));
        };
        unblock(server, "");
        for how in ["", " TIMEOUT", " ERROR"] {
            server.block(&mut blocked, "BLPOP k 0");
            unblock(server, " LATER");
            unblock(server, how);
            server.record_next("unblocked", &mut blocked);
        }
        let errors = client.call(&["INFO", "errorstats"]).text();
        let counted = errors.lines().find(|line| line.contains("UNBLOCKED"));
        server.answers.push(format!("counted: {counted:?}"));
    });
}

#[test]
fn an_error_that_ends_a_wait_counts_as_a_failed_call() {
    let node = Node::temporary(SUITE.binary, &[]);
    let (mut waiting, mut other) = (node.client(), node.client());
    let id = waiting.call(&["CLIENT", "ID"]).integer().to_string();
    waiting.send(&["WAIT", "1", "0"]).expect("sent");
    wait_for("the client to be unblocked", TIMEOUT, || {
        let unblocked = other.call(&["CLIENT", "UNBLOCK", &id, "ERROR"]);
        (unblocked != Reply::Integer(1)).then(|| unblocked.to_string())
    });
    assert!(waiting.read().expect("an answer").is_error_code("UNBLOCKED"));
    let stats = other.call(&["INFO", "commandstats"]).text();
    let wait = stats.lines().find(|line| line.starts_with("cmdstat_wait:"));
    assert!(wait.is_some_and(|line| line.contains("calls=1,") && line.contains("failed_calls=1")), "{stats}");
}

#[test]
fn clients_blocked_on_sorted_sets_are_served_in_both_protocols() {
    compare(|server| {
        let mut blocked = server.client();
        let mut other = server.client();
        for protocol in ["HELLO 2", "HELLO 3"] {
            drop(blocked.call_line(protocol));
            for args in ["BZPOPMIN none z 0", "BZPOPMAX z 0", "BZMPOP 0 2 none z MAX COUNT 2"] {
                server.block(&mut blocked, args);
                server.ask(&mut other, "ZADD z 1 one 2.5 two 3 three");
                server.record_next(args, &mut blocked);
                server.ask(&mut other, "ZRANGE z 0 -1");
                server.ask(&mut other, "DEL z");
            }
            server.ask(&mut blocked, "BZPOPMIN z 0.01");
        }
    });
}

#[test]
fn requests_behind_a_blocked_one_wait_and_a_closed_client_takes_no_element() {
    compare(|server| {
        let mut blocked = server.blocked_client("BLPOP k 0");
        blocked.send(&["PING"]).expect("sent");
        blocked.send(&["BLPOP", "k", "0"]).expect("sent");
        blocked.send(&["ECHO", "last"]).expect("sent");
        let mut other = server.client();
        server.ask(&mut other, "RPUSH k 1");
        server.record_next("first", &mut blocked);
        server.record_next("second", &mut blocked);
        server.wait_until_blocked(1);
        server.ask(&mut other, "RPUSH k 2");
        server.record_next("third", &mut blocked);
        server.record_next("fourth", &mut blocked);
        drop(server.blocked_client("BLPOP k 0"));
        server.wait_until_blocked(0);
        server.ask(&mut other, "RPUSH k stays");
        server.ask(&mut other, "LRANGE k 0 -1");
    });
}

/// A client that has disconnected, or was killed, gets no element that is pushed later, even if its worker
/// has not noticed. The worker cannot notice here, because it sleeps from before the client leaves until
/// after the element has come. The node gives its connections to its two workers in turn, so the other worker
/// handles the push.
#[test]
fn an_element_that_comes_after_a_blocked_client_has_left_is_for_the_next_one() {
    let node = Node::temporary(SUITE.binary, &["--io-threads", "2"]);
    let server = RecordedServer { node: &node, answers: Vec::new() };
    assert!(server.client().call(&["XGROUP", "CREATE", "events", "workers", "$", "MKSTREAM"]).is_ok());
    for (takes, adds) in [
        ("BLPOP list 10", "RPUSH list element"),
        ("BRPOP list 10", "RPUSH list element"),
        ("BLMPOP 10 1 list LEFT", "RPUSH list element"),
        ("BLMOVE list moved LEFT RIGHT 10", "RPUSH list element"),
        ("BRPOPLPUSH list moved 10", "RPUSH list element"),
        ("BZPOPMIN set 10", "ZADD set 1 element"),
        ("BZPOPMAX set 10", "ZADD set 1 element"),
        ("BZMPOP 10 1 set MIN", "ZADD set 1 element"),
        ("XREADGROUP GROUP workers me BLOCK 10000 STREAMS events >", "XADD events * job element"),
    ] {
        for (is_killed, is_next_blocked) in [(false, true), (false, false), (true, true)] {
            let [mut sleeps, mut adds_it, mut leaves, mut next] = std::array::from_fn(|_| server.client());
            let id = leaves.call(&["CLIENT", "ID"]).integer().to_string();
            server.block(&mut leaves, takes);
            if is_next_blocked {
                server.block(&mut next, takes);
            }
            sleeps.send(&["DEBUG", "SLEEP", "0.05"]).expect("sent");
            if is_killed {
                assert_eq!(adds_it.call(&["CLIENT", "KILL", "ID", &id]).integer(), 1);
            } else {
                leaves.disconnect();
            }
            drop(adds_it.call_line(adds));
            if !is_next_blocked {
                next.send(&takes.split(' ').collect::<Vec<_>>()).expect("sent");
            }
            let taken = next.read().expect("an answer");
            assert!(taken.flat().contains("element"), "{takes}, killed: {is_killed}: the next got {taken}");
            assert!(sleeps.read().expect("an answer").is_ok());
            server.wait_until_blocked(0);
        }
    }
}

#[test]
fn a_push_and_the_blocked_move_it_serves_survive_a_crash_together() {
    let mut node = Node::temporary(SUITE.binary, &["--io-threads", "2"]);
    let server = RecordedServer { node: &node, answers: Vec::new() };
    let mut blocked = server.blocked_client("BLMOVE in out LEFT RIGHT 0");
    let mut other = server.client();
    assert_eq!(other.call(&["RPUSH", "in", "a", "b"]).integer(), 2);
    assert_eq!(blocked.read().expect("an answer").text(), "a");
    drop(server);
    node.kill();
    node.start();
    let mut client = node.client();
    let list = |client: &mut Client, key| client.call(&["LRANGE", key, "0", "-1"]);
    assert_eq!(list(&mut client, "in"), Reply::Array(vec![Reply::Bulk(b"b".to_vec())]));
    assert_eq!(list(&mut client, "out"), Reply::Array(vec![Reply::Bulk(b"a".to_vec())]));
}

/// Job workers block on a queue while its master first hands over, and is later killed. Every acknowledged
/// job is done once. Only a job that had just been taken when the master was killed may be lost together with
/// its answer: at most one for each worker.
#[test]
fn jobs_are_done_once_through_a_handover_and_a_killed_master() {
    const WORKERS: usize = 3;
    let mut cluster = ClusterUnderTest::formed(SUITE, "jobs", &[]);
    let (master, replica) = cluster.shards(0)[0];
    let key = cluster.key_served_by(master, "jobs");
    cluster.wait_caught_up(master, replica);
    let (mut pushed, mut done) = (Vec::new(), Vec::new());
    let mut lost_at_most = 0;
    for kill in [false, true] {
        let (is_over, count) = (AtomicBool::new(false), AtomicU64::new(0));
        let (before, after) = if kill { (replica, master) } else { (master, replica) };
        let serves = |node: usize| cluster.nodes[node].client();
        let connect = || {
            // Connects to the node that is master now; `None` while a master is being elected.
            let nodes = [master, replica].map(|node| Client::connect(cluster.nodes[node].address()).ok());
            nodes.into_iter().flatten().find_map(|mut client| {
                client.set_timeout(Duration::from_secs(10));
                let role = client.try_call(&["ROLE"]).ok()?.array();
                (role[0].text() == "master").then_some(client)
            })
        };
        std::thread::scope(|scope| {
            let workers: Vec<_> = (0..WORKERS)
                .map(|_| {
                    scope.spawn(|| {
                        let mut done = Vec::new();
                        while !is_over.load(Ordering::SeqCst) {
                            let Some(mut client) = connect() else { continue };
                            while let Ok(reply) = client.try_call(&["BLPOP", &key, "0.5"]) {
                                match reply {
                                    Reply::Array(job) => done.push(job[1].text()),
                                    Reply::Null if is_over.load(Ordering::SeqCst) => break,
                                    Reply::Null => {}
                                    _ => break,
                                }
                            }
                        }
                        done
                    })
                })
                .collect();
            let producer = scope.spawn(|| {
                let (mut pushed, mut number) = (Vec::new(), 0);
                while !is_over.load(Ordering::SeqCst) {
                    let Some(mut client) = connect() else { continue };
                    while !is_over.load(Ordering::SeqCst) {
                        number += 1;
                        let job = format!("{kill} {number}");
                        match client.try_call(&["RPUSH", &key, &job]) {
                            Ok(Reply::Integer(_)) => pushed.push(job),
                            _ => break,
                        }
                        count.fetch_add(1, Ordering::Relaxed);
                    }
                }
                pushed
            });
            wait_for_more(&count, 1000);
            if kill {
                cluster.nodes[before].signal(libc::SIGKILL);
            } else {
                assert!(serves(after).call(&["CLUSTER", "FAILOVER"]).is_ok());
            }
            wait_for("the new master", TIMEOUT, || (!cluster.is_master(after)).then(|| cluster.logs()));
            wait_for_more(&count, 1000);
            is_over.store(true, Ordering::SeqCst);
            pushed.extend(producer.join().expect("the producer ends"));
            workers.into_iter().for_each(|worker| done.extend(worker.join().expect("a worker ends")));
        });
        if kill {
            cluster.nodes[before].kill();
            lost_at_most = WORKERS;
        }
        let left = cluster.ask(after, &["LRANGE", &key, "0", "-1"]).array();
        let mut all: Vec<String> = done.iter().cloned().chain(left.iter().map(Reply::text)).collect();
        let count = all.len();
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), count, "a job was done twice");
        let all: HashSet<String> = all.into_iter().collect();
        let lost: Vec<&String> = pushed.iter().filter(|job| !all.contains(*job)).collect();
        assert!(lost.len() <= lost_at_most, "of {} jobs, lost: {lost:?}", pushed.len());
        assert!(done.len() > 50, "only {} jobs were done", done.len());
    }
}
