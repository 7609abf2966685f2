//! Messages about keys, shard channels, and MONITOR. What clients receive is compared with redis-server, word
//! for word.

use holdfast_harness::client::{Client, Reply};
use holdfast_harness::process::Node;
use holdfast_harness::same_as_redis::{RecordedServer, assert_same_as_redis};

use crate::BINARY;

/// Publishes "end", and records what a subscriber receives before it.
fn record_until_marker(server: &mut RecordedServer<'_>, subscriber: &mut Client) {
    server.client().call(&["PUBLISH", "end", "end"]);
    loop {
        let message = subscriber.read().expect("a message").array();
        let args: Vec<String> = message.iter().map(Reply::text).collect();
        if args.last().is_some_and(|last| last == "end") {
            return;
        }
        server.answers.push(args.join(" "));
    }
}

fn assert_same_events(events: &str, commands: &[&str]) {
    assert_same_as_redis(BINARY, |server| {
        let mut client = server.client();
        assert!(client.call(&["CONFIG", "SET", "notify-keyspace-events", events]).is_ok());
        let mut subscriber = server.client();
        subscriber.send(&["PSUBSCRIBE", "__key*__:*", "end"]).expect("sent");
        (0..2).for_each(|_| drop(subscriber.read()));
        for args in commands {
            server.ask(&mut client, args);
            if !args.starts_with("XADD") {
                // Record the messages of this command before the next command.
                record_until_marker(server, &mut subscriber);
            }
        }
    });
}

#[test]
fn a_lower_maxmemory_evicts_keys_and_publishes_the_events() {
    assert_same_as_redis(BINARY, |server| {
        let (mut client, mut subscriber) = (server.client(), server.client());
        for args in
            ["CONFIG SET notify-keyspace-events Ee", "CONFIG SET maxmemory-policy allkeys-lru", "SET k v"]
        {
            server.ask(&mut client, args);
        }
        server.ask(&mut subscriber, "SUBSCRIBE __keyevent@0__:evicted");
        server.ask(&mut client, "CONFIG SET maxmemory 1");
        server.record_next("subscriber", &mut subscriber);
    });
}

#[test]
fn keyspace_events_equal_those_of_redis() {
    assert_same_events(
        "KEA",
        &[
            "SET k v",
            "SET k v EX 100",
            "SETEX k 100 v",
            "SETNX k v",
            "GETSET k v",
            "MSET a 1 b 2",
            "MSETNX a 1 b 2",
            "INCR a",
            "DECRBY a 5",
            "INCRBYFLOAT a 1.5",
            "APPEND k more",
            "SETRANGE k 1 x",
            "SETBIT bits 9 1",
            "SETBIT bits 9 1",
            "BITOP NOT bits bits",
            "BITOP OR bits none",
            "BITFIELD bits SET u8 0 1 SET u8 8000 1 GET u8 0",
            "PFADD sketch a b c",
            "PFADD sketch a b c",
            "PFADD sketch d",
            "PFCOUNT sketch",
            "PFMERGE sketch none",
            "GETEX k PX 100000",
            "GETEX k PERSIST",
            "GETDEL k",
            "EXPIRE a 100",
            "PERSIST a",
            "DEL a",
            "DEL b none",
            "RPUSH l 1 2 3 4 5 6 7 8",
            "LPUSHX l 0",
            "LSET l 0 x",
            "LINSERT l BEFORE x y",
            "LREM l 1 y",
            "LTRIM l 1 -1",
            "LPOP l",
            "RPOP l 2",
            "LMOVE l m LEFT RIGHT",
            "RPOPLPUSH m l",
            "LMPOP 1 l LEFT COUNT 2",
            "LTRIM l 5 1",
            "SADD s a b",
            "SREM s a none",
            "SPOP s",
            "SADD t b c d e",
            "SMOVE t u b",
            "SINTERSTORE v t t",
            "SINTERSTORE v t t",
            "SUNIONSTORE v none",
            "SREM t c d",
            "SPOP t 100",
            "HSET h a 1 b 2",
            "HINCRBY h a 1",
            "HINCRBYFLOAT h a 1",
            "HSETNX h a 1",
            "HDEL h a",
            "HDEL h b",
            "ZADD z 1 a 2 b 3 c 4 d 5 e 6 f 7 g 8 h 9 i",
            "ZADD z INCR 1 a",
            "ZINCRBY z 1 a",
            "ZREM z a",
            "ZREMRANGEBYSCORE z 3 3",
            "ZREMRANGEBYRANK z 0 0",
            "ZPOPMIN z",
            "ZPOPMAX z",
            "ZMPOP 1 z MAX",
            "BZPOPMIN z 0",
            "ZRANGESTORE y z 0 -1",
            "ZUNIONSTORE y 1 z",
            "ZDIFFSTORE y 2 z z",
            "ZREMRANGEBYRANK z 0 -1",
            "GEOADD p 13 38 a 15 37 b",
            "GEOSEARCHSTORE q p FROMLONLAT 14 38 BYRADIUS 1000 km",
            "GEORADIUS p 14 38 1000 km STORE q",
            "GEORADIUS p 50 38 1 km STORE q",
            "SORT p STORE sorted ALPHA",
            "SORT p STORE sorted ALPHA",
            "SORT none STORE sorted",
            "XADD x 1 f v",
            "XADD x MAXLEN 1 2 f v",
            "XDEL x 2",
            "XGROUP CREATE x g $",
            "XGROUP SETID x g $",
            "XGROUP CREATECONSUMER x g c",
            "XGROUP DELCONSUMER x g c",
            "XADD x 3-1 f v",
            "XREADGROUP GROUP g reads_something STREAMS x >",
            "XREADGROUP GROUP g reads_something STREAMS x >",
            "XCLAIM x g claims 0 3-1",
            "XAUTOCLAIM x g claims 0 0",
            "XGROUP DESTROY x g",
            "XSETID x 9",
            "XTRIM x MAXLEN 0",
            "RENAME x x2",
            "SET {a}1 v",
            "RENAME {a}1 {b}2",
            "COPY {b}2 {b}3",
            "COPY {b}2 {c}3",
            "MOVE {c}3 5",
            "SELECT 5",
            "DEL {c}3",
            "FLUSHALL",
            "SET later v PX 100000",
        ],
    );
}

#[test]
fn only_the_configured_classes_of_keyspace_events_are_published() {
    assert_same_events("Kn", &["SET k v", "SET k v", "RPUSH l a", "COPY k c", "GET none", "DEL k"]);
    assert_same_events(
        "Em",
        &["GET none", "SET k v", "GET k", "MGET none k none2", "EXISTS none", "TTL none"],
    );
    assert_same_events(
        "Em",
        &[
            "GETSET a v",
            "SET b v GET",
            "SET c v NX",
            "GETDEL none",
            "GETEX none",
            "COPY none d",
            "COPY a e",
            "SUNIONSTORE d none none2",
            "ZUNIONSTORE none 2 none none2",
            "ZRANGESTORE d none 0 1",
            "BITOP OR d none none2",
            "BITFIELD none GET u8 0",
            "BITFIELD f SET u8 0 1",
            "PFMERGE g none",
            "RPUSH l 1 2",
            "SORT l BY w* STORE h",
            "GEORADIUS none 1 1 1 m STORE d",
            "XACK none g 1",
            "LPOP none",
            "INCR i",
            "DEL none",
        ],
    );
    assert_same_events("Kls", &["SET k v", "RPUSH l a", "SADD s a", "DEL l"]);
    assert_same_events("lg", &["SET k v", "RPUSH l a"]);
}

#[test]
fn keyspace_events_are_published_for_expired_keys_and_blocked_pops() {
    assert_same_as_redis(BINARY, |server| {
        let mut client = server.client();
        assert!(client.call(&["CONFIG", "SET", "notify-keyspace-events", "Exeglz"]).is_ok());
        let mut subscriber = server.client();
        subscriber.send(&["PSUBSCRIBE", "__key*__:*", "end"]).expect("sent");
        (0..2).for_each(|_| drop(subscriber.read()));
        // No client uses this key again.
        server.ask(&mut client, "SET k v PX 20");
        server.record_next("expires", &mut subscriber);
        server.record_next("has expired", &mut subscriber);
        let mut blocked = server.blocked_client("BLPOP l 0");
        server.ask(&mut client, "RPUSH l a");
        server.record_next("blocked", &mut blocked);
        record_until_marker(server, &mut subscriber);
        let mut blocked = server.blocked_client("BZPOPMAX z 0");
        server.ask(&mut client, "ZADD z 1 a");
        server.record_next("blocked", &mut blocked);
        record_until_marker(server, &mut subscriber);
        for args in ["MULTI", "SET k v", "DEL k", "EXEC"] {
            server.ask(&mut client, args);
        }
        client.call(&["EVAL", "redis.call('rpush','l','1') redis.call('del','l')", "0"]);
        record_until_marker(server, &mut subscriber);
        // CONFIG GET shows the flags in Redis's order.
        server.ask(&mut client, "CONFIG GET notify-keyspace-events");
        server.ask(&mut client, "CONFIG SET notify-keyspace-events KEA");
        server.ask(&mut client, "CONFIG GET notify-keyspace-events");
    });
}

#[test]
fn times_in_the_past_and_increx_have_the_events_of_the_newest_servers() {
    let node = Node::temporary(BINARY, &["--notify-keyspace-events", "KA"]);
    let (mut client, mut subscriber) = (node.client(), node.client());
    subscriber.call(&["SUBSCRIBE", "__keyspace@0__:k"]);
    for (command, events) in [
        ("EXPIRE k -1", "expired"),
        ("PEXPIREAT k 1", "expired"),
        ("SET k v PXAT 1", "expired"),
        ("GETEX k EXAT 1", "expired"),
        ("MSETEX 1 k v PXAT 1", "expired"),
        ("INCREX k PXAT 1", "del"),
        ("INCREX k BYFLOAT 1.5 EX 100", "incrbyfloat expire"),
        ("INCREX k PERSIST", "incrby persist"),
    ] {
        client.call(&["SETEX", "k", "1000", "1"]);
        client.call_line(command);
        for event in ["set", "expire"].into_iter().chain(events.split(' ')) {
            assert_eq!(subscriber.read().expect("a message").array()[2].text(), event, "{command}");
        }
    }
}

#[test]
fn shard_channels_are_separate_from_other_channels() {
    assert_same_as_redis(BINARY, |server| {
        let (mut subscriber, mut other) = (server.client(), server.client());
        server.ask(&mut subscriber, "SSUBSCRIBE a");
        server.ask(&mut subscriber, "SUBSCRIBE a");
        server.ask(&mut subscriber, "SSUBSCRIBE b");
        for args in [
            "SPUBLISH a 1",
            "PUBLISH a 2",
            "PUBSUB SHARDCHANNELS a*",
            "PUBSUB SHARDNUMSUB a b c",
            "PUBSUB CHANNELS a*",
            "SPUBLISH a",
        ] {
            server.ask(&mut other, args);
        }
        server.record_next("sharded", &mut subscriber);
        server.record_next("all", &mut subscriber);
        server.ask(&mut subscriber, "GET k");
        server.ask(&mut subscriber, "UNSUBSCRIBE a");
        server.ask(&mut subscriber, "SUNSUBSCRIBE a");
        server.ask(&mut subscriber, "SUNSUBSCRIBE");
        server.ask(&mut subscriber, "GET k");
        server.ask(&mut subscriber, "SUNSUBSCRIBE");
    });
}

#[test]
fn monitor_shows_every_request_without_passwords() {
    assert_same_as_redis(BINARY, |server| {
        let (mut monitor, mut other) = (server.client(), server.client());
        server.ask(&mut monitor, "MONITOR");
        for args in [
            "SET k v",
            "GET",
            "LPUSH k v",
            "SELECT 3",
            "GET k",
            "AUTH secret",
            "CONFIG SET hz 10",
            "MULTI",
            "SET k w",
            "GET k",
            "EXEC",
        ] {
            server.ask(&mut other, args);
        }
        drop(other.call(&["EVAL", "redis.call('set','s','\\n') return 1", "0"]));
        drop(other.call(&["PING", "last"]));
        loop {
            let Reply::Simple(line) = monitor.read().expect("a line") else { panic!("no line") };
            let (time, request) = line.split_once(' ').expect("the time first");
            assert!(time.parse::<f64>().is_ok(), "{line}");
            // Leave out the port, and INFO, which [`RecordedServer`] sends.
            let (from, args) = request.split_once("] ").expect("who it was");
            let from = from.split(':').next().expect("an address");
            if !args.contains("INFO") {
                server.answers.push(format!("{from}] {args}"));
            }
            if args.contains("last") {
                break;
            }
        }
        server.ask(&mut monitor, "RESET");
        drop(other.call(&["PING"]));
        server.ask(&mut monitor, "PING");
    });
}

#[test]
fn no_keyspace_events_are_published_by_default() {
    let node = Node::temporary(BINARY, &[]);
    let (mut subscriber, mut client) = (node.client(), node.client());
    subscriber.call(&["PSUBSCRIBE", "*"]);
    assert!(client.call(&["SET", "k", "v"]).is_ok());
    client.call(&["PUBLISH", "end", "end"]);
    assert_eq!(subscriber.read().expect("a message").flat(), "pmessage * end end");
}

/// Runs each command on an empty database after `setup`, and returns the messages that it causes.
fn messages_of(node: &Node, classes: &str, setup: &[&str], commands: &[&str]) -> Vec<String> {
    let (mut client, mut subscriber) = (node.client(), node.client());
    subscriber.call_line("PSUBSCRIBE *");
    let mut messages = Vec::new();
    for command in commands {
        client.call(&["CONFIG", "SET", "notify-keyspace-events", ""]);
        client.run_all(&[&["FLUSHALL"], setup].concat());
        client.run_all(&[
            &format!("CONFIG SET notify-keyspace-events {classes}"),
            command,
            "PUBLISH end end",
        ]);
        let received = std::iter::repeat_with(|| subscriber.read().expect("a message").flat());
        messages.extend(
            received.take_while(|text| !text.ends_with("end end")).map(|text| format!("{command}: {text}")),
        );
    }
    messages
}

#[test]
fn the_events_for_overwritten_keys_and_for_fields_equal_those_of_redis_8() {
    let redis = Node::temporary_peer(
        &holdfast_harness::peers::newest_redis().expect(".ci/install has installed Redis 8"),
        &[],
    );
    let holdfast = Node::temporary(BINARY, &[]);
    let assert_same = |classes, setup: &[&str], commands: &[&str]| {
        let expected = messages_of(&redis, classes, setup, commands);
        assert!(expected.len() >= commands.len() / 2, "{expected:?}");
        assert_eq!(messages_of(&holdfast, classes, setup, commands), expected);
    };
    let overwrites = [
        "SET d x",
        "SET d 5 EX 100",
        "MSET d x other y",
        "RENAME s d",
        "RENAME {d}s d",
        "COPY s d REPLACE",
        "BITOP NOT d s",
        "SUNIONSTORE d set",
        "SINTERSTORE d none",
        "SORT set ALPHA STORE d",
        "APPEND s x",
        "INCR s",
        "RENAME s other",
    ];
    for old in ["SET d 1", "SADD d a"] {
        assert_same("EAoc", &[old, "SET s 2", "SET {d}s 2", "SADD set b"], &overwrites);
    }
    let fields = [
        "HSET h a 3 new 4",
        "HINCRBY h a 1",
        "HDEL h a none a",
        "HEXPIRE h 100 FIELDS 2 a none",
        "HGETDEL h FIELDS 1 a",
        "HSETEX h EX 100 FIELDS 2 a 1 c 2",
        "SADD set a",
    ];
    assert_same("hsSTIV", &["HSET h a 1 bb 2"], &fields);
}
