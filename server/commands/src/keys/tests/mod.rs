//! Compares the commands on keys with a real redis-server, and tests what only holdfast has.

mod serialized;

use std::collections::BTreeSet;

use holdfast_ids::Lsn;
use holdfast_protocol::resp::Protocol;
use holdfast_test_support::reply::Reply;
use holdfast_test_support::templates;

use crate::testing::{CommandTester, compare_random, compare_script};

const DUMPS: &[&str] = &["KEYS *", "MGET t0 t1 t2 t3", "DBSIZE"];

#[test]
#[ignore = "needs redis-server: .ci/run runs it"]
fn random_key_commands_are_answered_as_redis_answers_them() {
    compare_random(templates::KEYS, DUMPS, 0..4, 4000);
}

#[test]
#[ignore = "needs redis-server: .ci/run runs it"]
fn mistakes_are_refused_in_redis_words_and_order() {
    compare_script(
        "
        SET t v
        DEL
        EXISTS
        TYPE missing
        TTL missing
        PTTL missing
        EXPIRETIME missing
        PEXPIRETIME missing
        TTL t
        PEXPIRETIME t
        EXPIRE t
        EXPIRE t x
        EXPIRE t x NX XX
        EXPIRE t 1 junk
        EXPIRE t 1 NX XX
        EXPIRE t 1 NX GT
        EXPIRE t 1 NX LT
        EXPIRE t 1 GT LT
        EXPIRE t 100 XX GT
        EXPIRE t 100 XX
        EXPIRE t 100 GT
        EXPIRE t 100 LT
        EXPIRE t 100 LT
        EXPIRE t 200 XX GT
        TTL t
        EXPIRE t 9223372036854775807
        EXPIRE t -9223372036854775808
        EXPIRE missing 9223372036854775807
        EXPIRE t 9223372036854775
        PEXPIRE t 9223372036854775807
        PEXPIRE missing 5
        EXPIREAT t 9223372036854775807
        PEXPIREAT t 9223372036854775807
        PEXPIRETIME t
        EXPIRETIME t
        PERSIST t
        PERSIST t
        PERSIST missing
        PEXPIREAT t 9223372036854775807
        EXPIREAT t -9223372036854775
        EXISTS t
        SET t v
        PEXPIREAT t -9223372036854775808 LT
        EXISTS t
        RENAME missing missing
        RENAME missing t
        RENAMENX missing t
        SET t v
        RENAME t t
        RENAMENX t t
        RENAMENX t u
        RENAMENX u u
        SET t w
        RENAMENX t u
        EXPIRE t 1000
        RENAME t u
        TTL u
        GET u
        COPY u u
        COPY missing missing
        COPY missing u
        COPY u t
        COPY u t
        TTL t
        SET u x
        COPY u t REPLACE
        TTL t
        GET t
        COPY u t junk
        COPY u t DB
        COPY u t DB x
        COPY u t DB 0 REPLACE
        COPY u t DB 99
        OBJECT
        OBJECT junk t
        OBJECT ENCODING
        OBJECT ENCODING missing
        OBJECT FREQ t
        OBJECT FREQ missing
        OBJECT REFCOUNT t
        OBJECT REFCOUNT missing
        SET i 10000
        OBJECT REFCOUNT i
        OBJECT HELP x
        MEMORY USAGE
        MEMORY USAGE missing
        MEMORY USAGE t SAMPLES
        MEMORY USAGE t SAMPLES x
        MEMORY USAGE t SAMPLES -1
        MEMORY USAGE t junk 1
        KEYS
        SCAN
        SCAN x
        SCAN -
        SCAN 0 COUNT
        SCAN 0 COUNT 0
        SCAN 0 COUNT x
        SCAN 0 MATCH
        SCAN 0 TYPE
        SCAN 0 junk
        SCAN 0 COUNT 1000 TYPE STRING
        SCAN 18446744073709551616
        DBSIZE x
        RANDOMKEY x
        FLUSHALL junk
        FLUSHALL ASYNC SYNC
        FLUSHDB junk
        FLUSHDB ASYNC
        DBSIZE
        RANDOMKEY
        SET only one
        RANDOMKEY
        FLUSHALL SYNC
        KEYS *
        ",
    );
}

#[test]
#[ignore = "needs redis-server: .ci/run runs it"]
fn a_string_changed_in_place_is_raw_as_in_redis() {
    compare_script(
        "
        SET {k}a 12
        OBJECT ENCODING {k}a
        APPEND {k}a 3
        OBJECT ENCODING {k}a
        INCR {k}a
        OBJECT ENCODING {k}a
        SET {k}a text
        OBJECT ENCODING {k}a
        APPEND {k}a x
        OBJECT ENCODING {k}a
        RENAME {k}a {k}b
        OBJECT ENCODING {k}b
        SETRANGE new 2 xx
        OBJECT ENCODING new
        APPEND newer x
        OBJECT ENCODING newer
        SETRANGE newer 0 y
        OBJECT ENCODING newer
        SET newer y
        OBJECT ENCODING newer
        ",
    );
}

fn tester_with_keys(keys: usize) -> CommandTester {
    let mut tester = CommandTester::new(Protocol::Resp2);
    for key in 0..keys {
        tester.run(&format!("SET key:{key} {key}"));
    }
    tester
}

fn scan_all(
    tester: &mut CommandTester,
    options: &str,
    mut between: impl FnMut(&mut CommandTester),
) -> BTreeSet<String> {
    let (mut cursor, mut seen) = ("0".to_owned(), BTreeSet::new());
    loop {
        let mut page = tester.run(&format!("SCAN {cursor} {options}"));
        let Some([Reply::Bulk(next), Reply::Array(keys)]) = page.elements().map(|page| page.as_slice())
        else {
            panic!("{page:?}")
        };
        for key in keys {
            let Reply::Bulk(key) = key else { panic!("{key:?}") };
            seen.insert(key.clone());
        }
        cursor.clone_from(next);
        assert!(cursor.parse::<u64>().unwrap() < 1 << 53, "{cursor} is exact as a double");
        if cursor == "0" {
            return seen;
        }
        between(tester);
    }
}

#[test]
fn a_scan_returns_every_key_that_exists_throughout() {
    let mut tester = tester_with_keys(3000);
    let mut added = 0;
    let seen = scan_all(&mut tester, "COUNT 100", |tester| {
        // All of these keys are in one slot, so its table grows during the scan.
        for _ in 0..200 {
            tester.run(&format!("SET {{key:7}}{added} x"));
            added += 1;
        }
    });
    assert_eq!((0..3000).filter(|key| !seen.contains(&format!("key:{key}"))).count(), 0);
    assert_eq!(scan_all(&mut tester, "COUNT 7", |_| {}).len(), 3000 + added);
    assert_eq!(scan_all(&mut tester, "MATCH key:29?? COUNT 1000", |_| {}).len(), 100);
}

#[test]
fn expired_keys_are_hidden_from_keys_scan_and_randomkey() {
    let mut tester = CommandTester::new(Protocol::Resp2);
    tester.run("SET gone x PX 5");
    tester.run("SET stays x");
    tester.now_ms += 5;
    assert_eq!(tester.run("KEYS *"), Reply::Array(vec![Reply::Bulk("stays".to_owned())]));
    assert_eq!(scan_all(&mut tester, "", |_| {}).into_iter().collect::<Vec<_>>(), ["stays"]);
    for _ in 0..50 {
        assert_eq!(tester.run("RANDOMKEY"), Reply::Bulk("stays".to_owned()));
    }
}

#[test]
fn randomkey_can_return_any_key() {
    let mut tester = tester_with_keys(20);
    let seen: BTreeSet<Reply> = (0..1000).map(|_| tester.run("RANDOMKEY")).collect();
    assert_eq!(seen.len(), 20);
}

#[test]
fn rename_and_copy_reach_into_another_slot() {
    let mut tester = CommandTester::new(Protocol::Resp2);
    tester.run("HSET h f v");
    tester.run("PEXPIRE h 5000");
    assert_eq!(tester.run("COPY h g"), Reply::Integer(1));
    assert_eq!(tester.run("RENAME h i"), Reply::Simple("OK".to_owned()));
    for key in ["g", "i"] {
        assert_eq!(tester.run(&format!("HGET {key} f")), Reply::Bulk("v".to_owned()));
        assert_eq!(tester.run(&format!("PTTL {key}")), Reply::Integer(5000));
    }
    assert_eq!(tester.run("EXISTS h"), Reply::Integer(0));
}

#[test]
fn flushing_leaves_nothing_also_after_a_restart() {
    let mut tester = tester_with_keys(100);
    tester.run("FLUSHALL");
    tester.run("SET after x");
    let mut tester = tester.restarted();
    assert_eq!(tester.run("KEYS *"), Reply::Array(vec![Reply::Bulk("after".to_owned())]));
    assert_eq!(tester.run("DBSIZE"), Reply::Integer(1));
}

#[test]
fn a_small_integer_has_one_reference() {
    let mut tester = CommandTester::new(Protocol::Resp2);
    tester.run("SET i 1");
    assert_eq!(tester.run("OBJECT REFCOUNT i"), Reply::Integer(1));
}

#[test]
fn a_command_that_changes_nothing_logs_nothing() {
    let mut tester = CommandTester::new(Protocol::Resp2);
    tester.run("SET t v");
    tester.run("SET u v PX 1000");
    let end = tester.assert_logs_nothing(&[
        "DEL missing",
        "PERSIST t",
        "PERSIST missing",
        "EXPIRE missing 5",
        "EXPIRE t 5 XX",
        "PEXPIRE u 2000 LT",
        "RENAME t t",
        "RENAMENX t u",
        "COPY t u",
        "COPY missing x",
        "TOUCH t",
        "OBJECT ENCODING t",
    ]);
    tester.run("PERSIST u");
    assert!(tester.log_end() > end);
}

#[test]
fn a_scan_waits_for_the_newest_record_that_it_shows() {
    let mut tester = tester_with_keys(10);
    let end = tester.log_end();
    for command in ["KEYS *", "SCAN 0 COUNT 1000"] {
        tester.gate_lsn = Lsn::ZERO;
        tester.run(command);
        assert_eq!(tester.gate_lsn, end, "{command}");
    }
    tester.run("GET elsewhere");
    assert_eq!(tester.gate_lsn, Lsn::ZERO);
}

#[test]
fn scans_in_a_transaction_see_its_earlier_commands() {
    let mut tester = tester_with_keys(3);
    let replies = tester.transaction(&[
        "DEL key:0 key:1",
        "SET x y",
        "DBSIZE",
        "KEYS x",
        "SCAN 0 COUNT 100 MATCH key*",
        "FLUSHALL",
        "DBSIZE",
        "RANDOMKEY",
    ]);
    let bulk = |text: &str| Reply::Bulk(text.to_owned());
    assert_eq!(
        replies[2..],
        [
            Reply::Integer(2),
            Reply::Array(vec![bulk("x")]),
            Reply::Array(vec![bulk("0"), Reply::Array(vec![bulk("key:2")])]),
            Reply::Simple("OK".to_owned()),
            Reply::Integer(0),
            Reply::NullBulk,
        ]
    );
    assert_eq!(tester.run("DBSIZE"), Reply::Integer(0));
}

#[test]
fn help_is_given_line_by_line() {
    let mut tester = CommandTester::new(Protocol::Resp3);
    let mut reply = tester.run("OBJECT HELP");
    let lines = reply.elements().expect("an array");
    assert_eq!(lines[1], Reply::Simple("ENCODING <key>".to_owned()));
    let refcount =
        holdfast_protocol::command_table::command_replies::named(b"object|refcount").expect("a row");
    assert_eq!(lines.last(), Some(&Reply::Simple(format!("    {}", refcount.documentation.summary))));
    tester.run("RPUSH l a b c");
    let Reply::Integer(bytes) = tester.run("MEMORY USAGE l SAMPLES 0") else { panic!("a number of bytes") };
    assert!((1..1000).contains(&bytes), "{bytes}");
}
