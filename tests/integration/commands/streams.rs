//! Streams with blocked readers and consumer groups: on a node beside redis-server, after a crash, and on a
//! cluster that loses its master.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use holdfast_harness::client::{Client, Reply};
use holdfast_harness::cluster::{ClusterUnderTest, Suite};
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_harness::same_as_redis::assert_same_as_redis;
use holdfast_test_support::wait::{TIMEOUT, wait_for, wait_for_more, wait_until};

const SUITE: Suite = crate::suite("streams");

#[test]
fn every_blocked_reader_gets_a_new_entry_but_only_one_consumer_of_a_group() {
    assert_same_as_redis(SUITE.binary, |server| {
        let mut other = server.client();
        for args in ["XADD s 1 f old", "XGROUP CREATE s g $", "XREAD BLOCK 1 STREAMS s $", "SADD set m"] {
            server.ask(&mut other, args);
        }
        let mut readers = [
            "XREAD BLOCK 0 STREAMS s $",
            "XREAD COUNT 1 BLOCK 0 STREAMS none s 0 $",
            "XREAD BLOCK 0 STREAMS s 2",
            "XREADGROUP GROUP g one BLOCK 0 STREAMS s >",
            "XREADGROUP GROUP g two BLOCK 0 STREAMS s >",
        ]
        .map(|args| server.blocked_client(args));
        for args in ["MULTI", "XADD s 2 f a", "XADD s 3 f b", "EXEC"] {
            server.ask(&mut other, args);
        }
        (0..4).for_each(|number| server.record_next(&number.to_string(), &mut readers[number]));
        server.ask(&mut other, "XADD s 4 f c");
        server.record_next("4", &mut readers[4]);
        for args in ["XPENDING s g", "XACK s g 2 3 4", "XPENDING s g"] {
            server.ask(&mut other, args);
        }
        // A blocked XREAD ignores a list at its key, and a blocked BLPOP ignores a stream.
        let mut lists = server.blocked_client("BLPOP k 0");
        let mut reads = server.blocked_client("XREAD BLOCK 0 STREAMS k 0");
        server.ask(&mut other, "XADD k 1 f v");
        server.record_next("reads", &mut reads);
        server.ask(&mut other, "DEL k");
        server.ask(&mut other, "RPUSH k element");
        server.record_next("lists", &mut lists);
        // With RESP3 the reply is a map.
        server.ask(&mut reads, "CLIENT REPLY ON");
        drop(reads.call(&["HELLO", "3"]));
        server.ask(&mut reads, "XREAD STREAMS s 3");
        server.block(&mut reads, "XREAD BLOCK 0 STREAMS s $");
        server.ask(&mut other, "XADD s 5 f d");
        server.record_next("in RESP3", &mut reads);
        for args in
            ["MULTI", "XREAD BLOCK 0 STREAMS s $", "EXEC", "XREADGROUP GROUP g one BLOCK 5 STREAMS s >"]
        {
            server.ask(&mut other, args);
        }
        server.ask(&mut other, "XREADGROUP GROUP g one BLOCK 5 STREAMS s >");
    });
}

#[test]
fn a_blocked_xreadgroup_gets_an_error_when_its_stream_or_group_is_removed() {
    let node = Node::temporary(SUITE.binary, &["--io-threads", "2"]);
    let mut other = node.client();
    for (gone, code) in [
        (&["DEL", "s"][..], "NOGROUP"),
        (&["XGROUP", "DESTROY", "s", "g"], "NOGROUP"),
        (&["SET", "s", "text"], "WRONGTYPE"),
        (&["FLUSHALL"], "NOGROUP"),
        (&["PEXPIRE", "s", "1"], "NOGROUP"),
    ] {
        other.call(&["DEL", "s"]);
        assert!(other.call(&["XGROUP", "CREATE", "s", "g", "$", "MKSTREAM"]).is_ok());
        let mut reader = node.client();
        reader.send(&["XREADGROUP", "GROUP", "g", "c", "BLOCK", "0", "STREAMS", "s", ">"]).expect("sent");
        wait_until_blocked(&node);
        other.call(gone);
        let answer = reader.read().expect("an answer");
        assert!(answer.is_error_code(code), "after {gone:?}: {answer}");
    }
}

#[test]
fn a_blocked_reader_claims_an_entry_when_it_has_been_idle_long_enough() {
    const HOUR: &str = "3600000";
    let node = Node::temporary(SUITE.binary, &["--io-threads", "2"]);
    let (mut other, mut reader) = (node.client(), node.client());
    let read =
        |idle_ms| ["XREADGROUP", "GROUP", "g", "c", "BLOCK", "0", "CLAIM", idle_ms, "STREAMS", "s", ">"];
    other.call(&["XADD", "s", "1", "f", "v"]);
    other.call(&["XGROUP", "CREATE", "s", "g", "0"]);
    other.call(&["XREADGROUP", "GROUP", "g", "first", "STREAMS", "s", ">"]);
    assert_eq!(ids_of(&reader.call(&read("50"))), ["1-0"]);
    for change in ["XNACK s g FAIL IDS 1 1", "XCLAIM s g first 0 1 IDLE 3599950"] {
        reader.send(&read(HOUR)).expect("sent");
        wait_for("a blocked reader", TIMEOUT, || (blocked_clients(&node) == 0).then(String::new));
        other.call_line(change);
        assert_eq!(ids_of(&reader.read().expect("an answer")), ["1-0"], "{change}");
    }
}

#[test]
fn a_stream_keeps_the_configured_retention_and_frees_expired_messages_by_itself() {
    let node = Node::temporary(SUITE.binary, &["--stream-idmp-duration", "1"]);
    let mut client = node.client();
    assert!(client.call(&["CONFIG", "SET", "stream-idmp-maxsize", "7"]).is_ok());
    for producer in 0..1000 {
        client.call(&["XADD", "s", "IDMPAUTO", &producer.to_string(), "MAXLEN", "1", "*", "f", "v"]);
    }
    assert!(client.call(&["CONFIG", "SET", "stream-idmp-duration", "9000"]).is_ok());
    wait_for("the expiry", TIMEOUT, || {
        let shown = client.call(&["XINFO", "STREAM", "s"]).array()[14..22].to_vec();
        let stats: Vec<_> = shown.iter().skip(1).step_by(2).map(Reply::integer).collect();
        (stats != [1, 7, 0, 0]).then(|| format!("{shown:?}"))
    });
    assert!(client.call(&["MEMORY", "USAGE", "s"]).integer() < 10_000);
}

fn wait_until_blocked(node: &Node) {
    wait_until("a blocked client", || blocked_clients(node) > 0);
}

fn blocked_clients(node: &Node) -> usize {
    node.client().info("blocked_clients")
}

#[test]
fn streams_and_their_groups_survive_a_crash() {
    let mut node = Node::temporary(SUITE.binary, &[]);
    let mut client = node.client();
    for number in 1..=1000 {
        client.call(&["XADD", "s", &number.to_string(), "number", &number.to_string()]);
    }
    for args in [
        "XGROUP CREATE s g 0",
        "XGROUP CREATE s idle 0",
        "XREADGROUP GROUP g one COUNT 300 STREAMS s >",
        "XREADGROUP GROUP g two COUNT 300 STREAMS s >",
        "XREADGROUP GROUP g two NOACK COUNT 5 STREAMS s >",
        "XACK s g 5 6 7 301",
        "XDEL s 8 400",
        "XTRIM s MAXLEN 990",
        "XCLAIM s g one 0 500 501",
        "XGROUP CREATECONSUMER s g three",
        "XNACK s g FATAL IDS 2 21 20",
        "XCFGSET s IDMP-DURATION 9000",
        "XIDMPRECORD s producer message 30",
        "XSETID s 2000-5",
        "XGROUP CREATE s far 0 ENTRIESREAD 9223372036854775807",
        "XREADGROUP GROUP far c COUNT 1 STREAMS s >",
    ] {
        let reply = client.call_line(args);
        assert!(!matches!(reply, Reply::Error(_)), "{args}: {reply}");
    }
    let looks = |node: &Node| {
        let mut client = node.client();
        [
            "XINFO GROUPS s",
            "XINFO STREAM s FULL COUNT 0",
            "XPENDING s g - + 1000",
            "XRANGE s - +",
            "XADD s IDMP producer message * f v",
            "DEBUG DIGEST",
        ]
        .map(|args| client.call_line(args))
        .into_iter()
        .map(|reply| without_times(reply).to_string())
        .collect::<Vec<_>>()
    };
    let before = looks(&node);
    node.kill();
    node.start();
    assert_eq!(looks(&node), before);
    assert!(node.client().call(&["SAVE"]).is_ok());
    node.kill();
    node.start();
    assert_eq!(looks(&node), before);
}

/// Removes times from a reply: the time since an entry was delivered, and when a consumer was last seen.
/// Also the number of repeated messages, which is not logged either.
fn without_times(reply: Reply) -> Reply {
    let Reply::Array(mut elements) = reply else { return reply };
    if let [Reply::Bulk(_), Reply::Bulk(_), Reply::Integer(idle), Reply::Integer(_)] = &mut *elements {
        *idle = 0;
    }
    let is_time = |name: &Reply| ["seen-time", "active-time", "iids-duplicates"].contains(&&*name.text());
    for index in 1..elements.len() {
        if matches!(elements[index - 1], Reply::Bulk(_)) && is_time(&elements[index - 1]) {
            elements[index] = Reply::Null;
        }
    }
    Reply::Array(elements.into_iter().map(without_times).collect())
}

#[test]
fn xread_blocked_on_a_replica_gets_new_entries() {
    let set = ReplicaSet::master_and_spare(SUITE, "replica", &[]);
    let (master, replica) = (&set.nodes[0], &set.nodes[1]);
    set.join(1);
    master.client().call(&["XADD", "s", "1", "f", "v"]);
    let length = || Client::connect(replica.port).ok()?.try_call(&["XLEN", "s"]).ok();
    wait_for("the replica to follow", TIMEOUT, || {
        (length() != Some(Reply::Integer(1))).then(|| replica.log())
    });
    let mut reader = replica.client();
    reader.send(&["XREAD", "BLOCK", "0", "STREAMS", "s", "$"]).expect("sent");
    wait_until_blocked(replica);
    for number in ["2", "3"] {
        master.client().call(&["XADD", "s", number, "f", "v"]);
        assert_eq!(ids_of(&reader.read().expect("an answer")), [format!("{number}-0")]);
        reader.send(&["XREAD", "BLOCK", "0", "STREAMS", "s", "$"]).expect("sent");
        wait_until_blocked(replica);
    }
}

/// A master is killed while events are handled. Every event that was acknowledged to its producer is
/// acknowledged by a consumer, or is still there for one. No event that a consumer has acknowledged comes
/// again.
#[test]
fn no_event_is_lost_or_handled_twice_when_the_master_is_killed() {
    const CONSUMERS: usize = 3;
    let options = ["--wal-segment-size", "1mb"];
    let mut cluster = ClusterUnderTest::formed(SUITE, "events", &options);
    let master = cluster.shards(0)[0].0;
    let replica = cluster.replica_of(0, master);
    let key = cluster.key_served_by(master, "events");
    assert!(cluster.ask(master, &["XGROUP", "CREATE", &key, "g", "$", "MKSTREAM"]).is_ok());
    cluster.wait_caught_up(master, replica);
    let (is_over, count) = (AtomicBool::new(false), AtomicU64::new(0));
    let (mut added, mut done) = (Vec::new(), Vec::new());
    {
        let connect = || {
            let nodes = [master, replica].map(|node| Client::connect(cluster.nodes[node].address()).ok());
            nodes.into_iter().flatten().find_map(|mut client| {
                client.set_timeout(Duration::from_secs(10));
                let role = client.try_call(&["ROLE"]).ok()?.array();
                (role[0].text() == "master").then_some(client)
            })
        };
        std::thread::scope(|scope| {
            let consumers: Vec<_> = (0..CONSUMERS)
                .map(|number| {
                    let (name, key) = (format!("consumer{number}"), &key);
                    let (is_over, connect) = (&is_over, &connect);
                    scope.spawn(move || {
                        let mut done = Vec::new();
                        while !is_over.load(Ordering::SeqCst) {
                            let Some(mut client) = connect() else { continue };
                            // First read the entries that were pending for this consumer when its connection
                            // broke.
                            let mut from = "0";
                            while !is_over.load(Ordering::SeqCst) {
                                let args = [
                                    "XREADGROUP",
                                    "GROUP",
                                    "g",
                                    &name,
                                    "COUNT",
                                    "3",
                                    "BLOCK",
                                    "200",
                                    "STREAMS",
                                    key,
                                    from,
                                ];
                                let Ok(reply) = client.try_call(&args) else { break };
                                let ids = ids_of(&reply);
                                if ids.is_empty() {
                                    from = ">";
                                }
                                let mut is_broken = matches!(reply, Reply::Error(_));
                                for id in ids {
                                    match client.try_call(&["XACK", key, "g", &id]) {
                                        Ok(Reply::Integer(1)) => done.push(id),
                                        _ => is_broken = true,
                                    }
                                }
                                if is_broken {
                                    break;
                                }
                            }
                        }
                        done
                    })
                })
                .collect();
            let producer = scope.spawn(|| {
                let mut added = Vec::new();
                while !is_over.load(Ordering::SeqCst) {
                    let Some(mut client) = connect() else { continue };
                    while !is_over.load(Ordering::SeqCst) {
                        match client.try_call(&["XADD", &key, "*", "f", "v"]) {
                            Ok(Reply::Bulk(id)) => added.push(String::from_utf8_lossy(&id).into_owned()),
                            _ => break,
                        }
                        count.fetch_add(1, Ordering::Relaxed);
                    }
                }
                added
            });
            wait_for_more(&count, 1000);
            cluster.nodes[master].signal(libc::SIGKILL);
            wait_for("the failover", TIMEOUT, || (!cluster.is_master(replica)).then(|| cluster.logs()));
            wait_for_more(&count, 1000);
            is_over.store(true, Ordering::SeqCst);
            added.extend(producer.join().expect("the producer ends"));
            consumers.into_iter().for_each(|consumer| done.extend(consumer.join().expect("a consumer ends")));
        });
    }
    cluster.nodes[master].kill();
    let count = done.len();
    let acknowledged: HashSet<String> = done.into_iter().collect();
    assert_eq!(acknowledged.len(), count, "an entry was acknowledged twice");
    assert!(count > 50, "only {count} events were handled");
    // The rest is pending, or was not read yet.
    let pending = cluster.ask(replica, &["XPENDING", &key, "g", "-", "+", "1000000"]).array();
    let mut left: HashSet<String> = pending.into_iter().map(|entry| entry.array()[0].text()).collect();
    let again: Vec<&String> = left.intersection(&acknowledged).collect();
    assert!(again.is_empty(), "acknowledged and pending: {again:?}");
    let unread = ["XREADGROUP", "GROUP", "g", "last", "STREAMS", &key, ">"];
    let unread = ids_of(&cluster.ask(replica, &unread));
    assert!(unread.iter().all(|id| !acknowledged.contains(id)), "acknowledged and new");
    left.extend(unread);
    // An XACK whose answer was lost with the master may have been executed.
    let lost = added.iter().filter(|id| !acknowledged.contains(*id) && !left.contains(*id)).count();
    assert!(lost <= CONSUMERS, "{lost} of {} events are lost", added.len());
}

fn ids_of(reply: &Reply) -> Vec<String> {
    let Reply::Array(streams) = reply else { return Vec::new() };
    let entries = streams.iter().flat_map(|stream| stream.clone().array()[1].clone().array());
    entries.map(|entry| entry.array()[0].text()).collect()
}
