//! Details in which applications and the test suites of clients have met other answers than Redis's.

use holdfast_harness::client::{Client, encode};
use holdfast_harness::process::Node;
use tempfile::TempDir;

use crate::BINARY;

fn start(options: &[&str]) -> (Node, TempDir) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    (Node::started(BINARY, directory.path(), options), directory)
}

fn ask(client: &mut Client, args: &str) -> String {
    client.call(&args.split(' ').collect::<Vec<_>>()).flat()
}

#[test]
fn hello_info_and_scripts_report_the_announced_version() {
    for (options, version, number) in
        [(&[][..], "7.4.0", 0x07_04_00), (&["--announced-version", "8.2.1"], "8.2.1", 0x08_02_01)]
    {
        let (node, _directory) = start(options);
        let mut client = node.client();
        assert!(ask(&mut client, "HELLO 2").contains(&format!("version {version} ")));
        assert!(ask(&mut client, "INFO server").contains(&format!("redis_version:{version}\r\n")));
        let reported = ask(&mut client, "EVAL return{redis.REDIS_VERSION,redis.REDIS_VERSION_NUM} 0");
        assert_eq!(reported, format!("{version} {number}"));
    }
}

#[test]
fn arguments_are_checked_as_the_newest_servers_check_them() {
    let (node, _directory) = start(&[]);
    let mut client = node.client();
    assert!(ask(&mut client, "LREM l -9223372036854775808 a").contains("out of range"));
    assert!(ask(&mut client, "BGSAVE SCHEDULE NONSENSE").contains("syntax error"));
    let library = "#!lua name=l\nredis.register_function('f', function() end)";
    assert_eq!(client.call(&["FUNCTION", "LOAD", "replace", "REPLACE", library]).flat(), "l");
    assert!(client.call(&["FUNCTION", "LOAD", "REPLACE", "x", library]).flat().ends_with("given: x"));
    ask(&mut client, "MULTI");
    ask(&mut client, "MONITOR");
    assert!(ask(&mut client, "EXEC").contains("DENY BLOCKING"));
}

#[test]
fn an_ltrim_that_keeps_everything_disturbs_a_watcher() {
    let (node, _directory) = start(&[]);
    let mut client = node.client();
    for args in ["RPUSH l a b", "WATCH l", "LTRIM l 0 -1", "MULTI", "SET k v", "EXEC"] {
        ask(&mut client, args);
    }
    assert_eq!(ask(&mut client, "EXISTS k"), "0");
}

#[test]
fn approximate_trimming_removes_as_many_entries_as_in_redis() {
    let (node, _directory) = start(&[]);
    let mut client = node.client();
    let mut add = |key: &str, ids: std::ops::Range<usize>, bytes: usize| {
        ids.for_each(|id| drop(ask(&mut client, &format!("XADD {key} {id}-1 f {}", "y".repeat(bytes)))));
    };
    let mut other = node.client();
    for (bytes, removed) in [(50, "0"), (62, "56"), (100, "36"), (126, "58"), (1000, "56")] {
        add(&format!("s{bytes}"), 1..61, bytes);
        assert_eq!(ask(&mut other, &format!("XTRIM s{bytes} MAXLEN ~ 1")), removed, "{bytes} bytes");
    }
    // Deleted entries make no room in their node.
    add("s", 1..101, 1);
    ask(&mut other, "XDEL s 2-1 3-1");
    add("s", 101..111, 1);
    assert_eq!(ask(&mut other, "XTRIM s MAXLEN ~ 10"), "98");
}

#[test]
fn hash_fields_with_a_time_in_the_past_have_valkeys_events() {
    let (node, _directory) = start(&["--notify-keyspace-events", "KA"]);
    let (mut client, mut subscriber) = (node.client(), node.client());
    ask(&mut subscriber, "SUBSCRIBE __keyspace@0__:h");
    for (command, events) in [
        ("HEXPIRE h 0 FIELDS 1 a", "hexpired del"),
        ("HGETEX h PXAT 1 FIELDS 1 a", "hexpired del"),
        ("HSETEX h PXAT 1 FIELDS 1 a 2", "hset hexpire hexpired del"),
        ("HSETEX h PXAT 1 FIELDS 1 b 2", "hset hexpire hexpired"),
    ] {
        ask(&mut client, "HSET h a 1");
        ask(&mut client, command);
        for event in ["hset"].into_iter().chain(events.split(' ')) {
            assert_eq!(subscriber.read().expect("a message").array()[2].text(), event, "{command}");
        }
    }
}

#[test]
fn a_clients_own_message_comes_right_after_the_reply_to_its_request() {
    let (node, _directory) = start(&["--notify-keyspace-events", "E$"]);
    for (requests, expected) in [
        ("SUBSCRIBE c; PUBLISH c m; ECHO z", "subscribe c 1; 1; message c m; z"),
        ("SSUBSCRIBE d; SPUBLISH d m; ECHO z", "ssubscribe d 1; 1; smessage d m; z"),
        ("PSUBSCRIBE *set; SET k v; ECHO z", "psubscribe *set 1; OK; pmessage *set __keyevent@0__:set k; z"),
        ("SUBSCRIBE e; MULTI; PUBLISH e m; EXEC; ECHO z", "subscribe e 1; OK; QUEUED; 1; message e m; z"),
    ] {
        let mut client = node.client();
        ask(&mut client, "HELLO 3");
        let encoded = requests.split("; ").flat_map(|args| encode(&args.split(' ').collect::<Vec<_>>()));
        client.send_raw(&encoded.collect::<Vec<u8>>()).expect("sent");
        let got: Vec<String> = expected.split("; ").map(|_| client.read().expect("a reply").flat()).collect();
        assert_eq!(got.join("; "), expected);
    }
}
