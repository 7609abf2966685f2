//! Exchanges values by DUMP and RESTORE with a real redis-server: each server reads what the other one has
//! written.

use holdfast_protocol::resp::Protocol;
use holdfast_test_support::reply::Reply;
use holdfast_test_support::templates;

use crate::testing::{CommandTester, compare_exchanged, compare_script};

#[test]
#[ignore = "needs redis-server: .ci/run runs it"]
fn values_of_all_types_are_exchanged_with_redis() {
    const LISTS: &[&str] = &["LRANGE l0 0 -1", "LRANGE l1 0 -1", "LRANGE l2 0 -1", "LRANGE l3 0 -1"];
    const SETS: &[&str] = &["SMEMBERS s0", "SMEMBERS s1", "SMEMBERS s2", "SMEMBERS s3"];
    const SORTED_SETS: &[&str] =
        &["ZRANGE z0 0 -1 WITHSCORES", "ZRANGE z1 0 -1 WITHSCORES", "ZRANGE z2 0 -1"];
    const HASHES: &[&str] = &["HGETALL h0", "HGETALL h1", "HGETALL h2", "HGETALL h3"];
    let kinds = [
        (templates::STRINGS, &["MGET t0 t1 t2 t3"][..]),
        (templates::LISTS, LISTS),
        (templates::LONG_LISTS, LISTS),
        (templates::SETS, SETS),
        (templates::LARGE_SETS, SETS),
        (templates::SORTED_SETS, SORTED_SETS),
        (templates::LARGE_SORTED_SETS, SORTED_SETS),
        (templates::HASHES, HASHES),
        (templates::LARGE_HASHES, HASHES),
    ];
    for (templates, dumps) in kinds {
        for seed in 0..2 {
            compare_exchanged(templates, dumps, seed, 8);
        }
    }
}

#[test]
#[ignore = "needs redis-server: .ci/run runs it"]
fn streams_are_exchanged_with_redis() {
    const DUMPS: &[&str] = &[
        "XRANGE y0 - +",
        "XRANGE y1 - +",
        "XRANGE y2 - +",
        "XPENDING y0 g1 - + 1000",
        "XPENDING y1 g1 - + 1000",
        "XPENDING y2 g2 - + 1000",
        "XREADGROUP GROUP g1 k1 STREAMS y0 0",
        "XADD y0 1-1 f v",
        "XADD y1 1-1 f v",
    ];
    for seed in 0..10 {
        // Only one round: the format of Redis 6.2 lacks some of a stream's counters. They are estimated when
        // a payload is read.
        compare_exchanged(templates::STREAMS, DUMPS, seed, 1);
    }
}

#[test]
#[ignore = "needs redis-server: .ci/run runs it"]
fn mistakes_are_refused_in_redis_words_and_order() {
    compare_script(
        "
        SET t v
        DUMP
        DUMP missing
        DUMP t t
        RESTORE t 0
        RESTORE t 0 junk
        RESTORE t x junk
        RESTORE u x junk
        RESTORE u -1 junk
        RESTORE u 0 junk
        RESTORE u 0 ''
        RESTORE u 0 long-enough-for-a-footer
        RESTORE u 0 junk junk
        RESTORE u 0 junk REPLACE ABSTTL junk
        RESTORE u 0 junk IDLETIME
        RESTORE u 0 junk IDLETIME x
        RESTORE u 0 junk IDLETIME -1
        RESTORE u 0 junk FREQ
        RESTORE u 0 junk FREQ x
        RESTORE u 0 junk FREQ 256
        RESTORE u 0 junk FREQ -1
        RESTORE u 0 junk FREQ 5 IDLETIME 5
        RESTORE u 0 junk IDLETIME 5 FREQ 5
        RESTORE u 0 junk IDLETIME 5 IDLETIME 6
        RESTORE t 0 junk REPLACE
        GET t
        ",
    );
}

/// A tester with a string at `t`, and the payload that DUMP returns for it.
fn dumped() -> (CommandTester, Vec<u8>) {
    let mut tester = CommandTester::new(Protocol::Resp2);
    tester.run("SET t value");
    let encoded = tester.encoded(&[b"DUMP".to_vec(), b"t".to_vec()]);
    let text = encoded.iter().position(|byte| *byte == b'\n').unwrap() + 1;
    (tester, encoded[text..encoded.len() - 2].to_vec())
}

fn restore(tester: &mut CommandTester, key: &str, ttl: &str, payload: &[u8], options: &str) -> String {
    let mut args = ["RESTORE", key, ttl].map(|word| word.as_bytes().to_vec()).to_vec();
    args.push(payload.to_vec());
    args.extend(options.split_whitespace().map(|word| word.as_bytes().to_vec()));
    tester.call(&args).to_short_text()
}

#[test]
fn a_restored_key_has_the_given_expiry() {
    let (mut tester, payload) = dumped();
    let now_ms = tester.now_ms;
    assert_eq!(restore(&mut tester, "t", "0", &payload, ""), "BUSYKEY Target key name already exists.");
    assert_eq!(restore(&mut tester, "u", "5000", &payload, ""), "OK");
    assert_eq!(tester.run("PTTL u"), Reply::Integer(5000));
    assert_eq!(restore(&mut tester, "u", &(now_ms + 700).to_string(), &payload, "ABSTTL REPLACE"), "OK");
    assert_eq!(tester.run("PTTL u"), Reply::Integer(700));
    assert_eq!(restore(&mut tester, "u", "0", &payload, "REPLACE"), "OK");
    assert_eq!(tester.run("PTTL u"), Reply::Integer(-1));
    assert_eq!(restore(&mut tester, "u", "1", &payload, "ABSTTL REPLACE"), "OK");
    assert_eq!(tester.run("EXISTS u"), Reply::Integer(0), "a key that has already expired is not restored");
    let end = tester.log_end();
    assert_eq!(restore(&mut tester, "u", "1", &payload, "ABSTTL"), "OK");
    assert_eq!(tester.log_end(), end, "there was nothing to change");
    assert_eq!(restore(&mut tester, "u", "0", &payload, "IDLETIME 5"), "OK");
    assert!(matches!(tester.run("OBJECT IDLETIME u"), Reply::Integer(4..=6)));
}

#[test]
fn a_value_larger_than_a_record_survives_a_restart() {
    const FIELDS: usize = 1_000_000;
    let mut tester = CommandTester::new(Protocol::Resp2);
    for first in (0..FIELDS).step_by(10_000) {
        let pairs = (first..first + 10_000).flat_map(|field| [format!("field:{field}"), "x".repeat(60)]);
        let args = ["HSET".to_owned(), "h".to_owned()].into_iter().chain(pairs);
        tester.call(&args.map(String::into_bytes).collect::<Vec<_>>());
    }
    let encoded = tester.encoded(&[b"DUMP".to_vec(), b"h".to_vec()]);
    let text = encoded.iter().position(|byte| *byte == b'\n').unwrap() + 1;
    tester.run("DEL h");
    assert_eq!(restore(&mut tester, "h", "0", &encoded[text..encoded.len() - 2], ""), "OK");
    let mut tester = tester.restarted();
    assert_eq!(tester.run("HLEN h"), Reply::Integer(FIELDS as i64));
    assert_eq!(tester.run("HGET h field:999999"), Reply::Bulk("x".repeat(60)));
}
