//! Details in which applications and the test suites of client libraries once found replies that differed
//! from Redis's.

use holdfast_harness::client::encode;
use holdfast_harness::process::Node;

use crate::BINARY;

#[test]
fn hello_info_and_scripts_report_the_announced_version() {
    for (options, version, number) in
        [(&[][..], "7.4.0", 0x07_04_00), (&["--announced-version", "8.2.1"], "8.2.1", 0x08_02_01)]
    {
        let node = Node::temporary(BINARY, options);
        let mut client = node.client();
        assert!(client.say("HELLO 2").contains(&format!("version {version} ")));
        assert!(client.say("INFO server").contains(&format!("redis_version:{version}\r\n")));
        let reported = client.say("EVAL return{redis.REDIS_VERSION,redis.REDIS_VERSION_NUM} 0");
        assert_eq!(reported, format!("{version} {number}"));
    }
}

#[test]
fn arguments_are_checked_as_the_newest_servers_check_them() {
    let node = Node::temporary(BINARY, &[]);
    let mut client = node.client();
    assert!(client.say("LREM l -9223372036854775808 a").contains("out of range"));
    assert!(client.say("BGSAVE SCHEDULE NONSENSE").contains("syntax error"));
    let library = "#!lua name=l\nredis.register_function('f', function() end)";
    assert_eq!(client.call(&["FUNCTION", "LOAD", "replace", "REPLACE", library]).flat(), "l");
    assert!(client.call(&["FUNCTION", "LOAD", "REPLACE", "x", library]).flat().ends_with("given: x"));
    client.say("MULTI");
    client.say("MONITOR");
    assert!(client.say("EXEC").contains("DENY BLOCKING"));
}

#[test]
fn an_ltrim_that_keeps_everything_disturbs_a_watcher() {
    let node = Node::temporary(BINARY, &[]);
    let mut client = node.client();
    for args in ["RPUSH l a b", "WATCH l", "LTRIM l 0 -1", "MULTI", "SET k v", "EXEC"] {
        client.say(args);
    }
    assert_eq!(client.say("EXISTS k"), "0");
}

#[test]
fn approximate_trimming_removes_as_many_entries_as_in_redis() {
    let node = Node::temporary(BINARY, &[]);
    let mut client = node.client();
    let mut add = |key: &str, ids: std::ops::Range<usize>, bytes: usize| {
        ids.for_each(|id| drop(client.say(&format!("XADD {key} {id}-1 f {}", "y".repeat(bytes)))));
    };
    let mut other = node.client();
    for (bytes, removed) in [(50, "0"), (62, "56"), (100, "36"), (126, "58"), (1000, "56")] {
        add(&format!("s{bytes}"), 1..61, bytes);
        assert_eq!(other.say(&format!("XTRIM s{bytes} MAXLEN ~ 1")), removed, "{bytes} bytes");
    }
    // Deleting entries frees no room in their stream node (the block that `XTRIM ~` removes as a whole).
    add("s", 1..101, 1);
    other.say("XDEL s 2-1 3-1");
    add("s", 101..111, 1);
    assert_eq!(other.say("XTRIM s MAXLEN ~ 10"), "98");
}

#[test]
fn hash_fields_with_a_time_in_the_past_have_valkeys_events() {
    let node = Node::temporary(BINARY, &["--notify-keyspace-events", "KA"]);
    let (mut client, mut subscriber) = (node.client(), node.client());
    subscriber.say("SUBSCRIBE __keyspace@0__:h");
    for (command, events) in [
        ("HEXPIRE h 0 FIELDS 1 a", "hexpired del"),
        ("HGETEX h PXAT 1 FIELDS 1 a", "hexpired del"),
        ("HSETEX h PXAT 1 FIELDS 1 a 2", "hset hexpire hexpired del"),
        ("HSETEX h PXAT 1 FIELDS 1 b 2", "hset hexpire hexpired"),
    ] {
        client.say("HSET h a 1");
        client.say(command);
        for event in ["hset"].into_iter().chain(events.split(' ')) {
            assert_eq!(subscriber.read().expect("a message").array()[2].text(), event, "{command}");
        }
    }
}

#[test]
fn a_clients_own_message_comes_right_after_the_reply_to_its_request() {
    let node = Node::temporary(BINARY, &["--notify-keyspace-events", "E$"]);
    for (requests, expected) in [
        ("SUBSCRIBE c; PUBLISH c m; ECHO z", "subscribe c 1; 1; message c m; z"),
        ("SSUBSCRIBE d; SPUBLISH d m; ECHO z", "ssubscribe d 1; 1; smessage d m; z"),
        ("PSUBSCRIBE *set; SET k v; ECHO z", "psubscribe *set 1; OK; pmessage *set __keyevent@0__:set k; z"),
        ("SUBSCRIBE e; MULTI; PUBLISH e m; EXEC; ECHO z", "subscribe e 1; OK; QUEUED; 1; message e m; z"),
    ] {
        let mut client = node.client();
        client.say("HELLO 3");
        let encoded = requests.split("; ").flat_map(|args| encode(&args.split(' ').collect::<Vec<_>>()));
        client.send_raw(&encoded.collect::<Vec<u8>>()).expect("sent");
        let got: Vec<String> = expected.split("; ").map(|_| client.read().expect("a reply").flat()).collect();
        assert_eq!(got.join("; "), expected);
    }
}
