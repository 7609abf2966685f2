//! Compares HyperLogLogs with those of a real redis-server: they must have the same bytes and the same
//! counts.

use holdfast_protocol::resp::Protocol;
use holdfast_test_support::reply::Reply;
use holdfast_test_support::templates;

use crate::testing::{CommandTester, compare_random, compare_script};

const DUMPS: &[&str] = &["MGET p1 p2 p3 p4", "PFCOUNT p1 p2 p3", "TTL p4", "DBSIZE"];

#[test]
#[ignore = "needs redis-server: .ci/run runs it"]
fn random_sketches_have_the_bytes_and_counts_of_redis() {
    compare_random(templates::SKETCHES, DUMPS, 0..4, 3000);
}

/// A sketch with the encoding byte `form`, and with `registers` after its header.
fn sketch(form: char, registers: &str) -> String {
    format!("HYLL{form}{}{registers}", "\0".repeat(11))
}

#[test]
#[ignore = "needs redis-server: .ci/run runs it"]
fn mistakes_and_damaged_sketches_are_refused_in_redis_words() {
    let too_few = sketch('\u{1}', "\u{7f}\u{7f}");
    let (unknown, without_registers) = (sketch('\u{2}', ""), sketch('\0', ""));
    let script = format!(
        "
        SADD s a
        SET t HYLL
        SET n 12
        PFADD s a
        PFADD t a
        PFADD n a
        PFCOUNT s
        PFCOUNT t
        PFCOUNT n
        PFCOUNT missing
        PFCOUNT missing none
        PFCOUNT missing s
        PFADD p a b c
        PFCOUNT p t
        PFMERGE p t
        PFMERGE p s
        PFMERGE s p
        PFMERGE
        PFADD
        PFMERGE new
        GET new
        PFCOUNT new
        GET new
        PFDEBUG ENCODING missing
        PFDEBUG ENCODING t
        PFDEBUG ENCODING
        PFDEBUG junk p
        PFDEBUG decode p
        PFDEBUG GETREG p
        PFDEBUG ENCODING p
        PFDEBUG DECODE p
        PFCOUNT p
        SET short {too_few}
        PFCOUNT short
        PFCOUNT short p
        PFMERGE p short
        PFADD short a b c d e f g h
        PFDEBUG TODENSE short
        PFDEBUG GETREG short
        GET short
        SET other {unknown}
        PFCOUNT other
        SET dense {without_registers}
        PFCOUNT dense
        "
    );
    compare_script(&script);
}

#[test]
fn a_count_is_computed_once_and_stored_with_the_value() {
    let mut tester = CommandTester::new(Protocol::Resp2);
    tester.run("PFADD p a b c");
    let end = tester.log_end();
    assert_eq!(tester.run("PFCOUNT p"), Reply::Integer(3));
    let kept = tester.log_end();
    assert!(kept > end);
    assert_eq!(tester.run("PFCOUNT p"), Reply::Integer(3));
    assert_eq!(tester.run("PFADD p a b"), Reply::Integer(0));
    assert_eq!(tester.log_end(), kept);
    assert_eq!(tester.run("PFADD p d"), Reply::Integer(1));
    assert_eq!(tester.restarted().run("PFCOUNT p"), Reply::Integer(4));
}

#[test]
fn an_element_of_a_large_sketch_is_logged_in_a_few_bytes() {
    let mut tester = CommandTester::new(Protocol::Resp2);
    for batch in 0..100 {
        let elements: String = (0..100).map(|element| format!(" {}", batch * 100 + element)).collect();
        tester.run(&format!("PFADD p{elements}"));
    }
    let count = tester.run("PFCOUNT p");
    assert!(matches!(count, Reply::Integer(9_800..10_200)), "{count:?}");
    let before = tester.log_end().0;
    let added = (0..).find(|element| tester.run(&format!("PFADD p new{element}")) == Reply::Integer(1));
    assert!(added.is_some() && tester.log_end().0 - before < 300);
}
