//! Compares the string commands with a real redis-server, and tests what only holdfast has.

use holdfast_protocol::resp::Protocol;
use holdfast_test_support::reply::Reply;
use holdfast_test_support::templates;

use crate::testing::{CommandTester, compare_random, compare_script};

const DUMPS: &[&str] = &["MGET t0 t1 t2 t3", "EXPIRETIME t0", "TTL t1", "TTL t2", "TTL t3", "DBSIZE"];

#[test]
#[ignore = "needs redis-server: .ci/run runs it"]
fn random_string_commands_are_answered_as_redis_answers_them() {
    compare_random(templates::STRINGS, DUMPS, 0..4, 4000);
}

#[test]
fn the_buffer_of_a_large_reply_is_hardly_larger_than_the_reply() {
    let mut tester = CommandTester::new(Protocol::Resp2);
    tester.call(&[b"SET".to_vec(), b"t".to_vec(), vec![b'v'; 100_000]]);
    let words: Vec<_> = "MGET t t t t t t t t t".split(' ').map(|word| word.as_bytes().to_vec()).collect();
    let reply = tester.encoded(&words);
    assert!(reply.len() > 900_000);
    assert!(reply.capacity() < reply.len() + 1000, "{} for {}", reply.capacity(), reply.len());
}

#[test]
#[ignore = "needs redis-server: .ci/run runs it"]
fn mistakes_are_refused_in_redis_words_and_order() {
    compare_script(
        "
        SADD s a
        SET t v
        SET t v EX
        SET t v EX 0
        SET t v EX -1
        SET t v EX x
        SET t v EX 9223372036854775807
        SET t v PX 9223372036854775807
        SET t v EX 9223372036854775
        SET t v EXAT -5
        SET t v EX 10 PX 10
        SET t v EX 10 EX 20
        TTL t
        SET t v EX 10 KEEPTTL
        SET t v KEEPTTL EX 10
        SET t v KEEPTTL KEEPTTL
        SET t v NX XX
        SET t v XX NX
        SET t v NX NX
        SET t v NX GET
        SET t v XX GET
        SET missing v XX GET
        SET missing v XX
        SET missing v PERSIST
        SET s v GET
        SET s v NX GET
        SET s v GET EX 0
        SET t v junk
        SET t
        SET
        GET
        GET t t
        GET s
        GETSET s v
        GETSET missing1 v
        GETDEL s
        GETDEL missing
        GETEX s
        GETEX missing EX 0
        GETEX t EX 0
        GETEX t EX
        GETEX t NX
        GETEX t KEEPTTL
        GETEX t PERSIST EX 10
        GETEX t EX 10 PERSIST
        GETEX t EXAT 1
        GET t
        SETEX t 0 v
        SETEX t x v
        PSETEX t -1 v
        MSET a
        MSET a b c
        MSETNX a b c
        MSETNX a 1 s 2
        MSET a 1 a 2
        MGET a s missing a
        SET l 9223372036854775807
        INCR l
        DECRBY l -1
        DECRBY l -9223372036854775808
        INCRBY l x
        INCRBY s x
        INCRBY s 1
        INCRBY l 1.5
        INCRBY missing2 -9223372036854775808
        DECR missing2
        SET f 1.5
        INCR f
        INCRBYFLOAT f x
        INCRBYFLOAT s x
        INCRBYFLOAT f inf
        INCRBYFLOAT f -inf
        INCRBYFLOAT f nan
        INCRBYFLOAT f 1e400
        GET f
        SET f 1
        INCRBYFLOAT f 1e4932
        INCRBYFLOAT f 1e4932
        INCRBYFLOAT f 1e-4951
        SET f junk
        INCRBYFLOAT f junk
        INCRBYFLOAT missing3 -0
        INCRBYFLOAT missing3 3.0e3
        INCRBYFLOAT missing3 -0x10
        SET e ''
        INCR e
        INCRBYFLOAT e 1
        APPEND missing4 ''
        EXISTS missing4
        APPEND missing4 12
        APPEND missing5 12
        INCR missing5
        APPEND s x
        SETRANGE s x y
        SETRANGE s 0 ''
        SETRANGE missing6 5 ''
        EXISTS missing6
        SETRANGE missing6 -1 ''
        SETRANGE missing6 536870911 ab
        SETRANGE missing6 536870912 ''
        SETRANGE missing6 9223372036854775807 ab
        SETRANGE missing6 5 ab
        GET missing6
        SETRANGE t 536870911 ab
        GETRANGE missing 0 x
        GETRANGE missing 0 1
        GETRANGE s 0 1
        SET r Hello
        GETRANGE r 0 -100
        GETRANGE r -100 -99
        GETRANGE r -1 -3
        GETRANGE r -3 -1
        GETRANGE r 3 1
        GETRANGE r 9223372036854775807 -9223372036854775808
        GETRANGE r -9223372036854775808 9223372036854775807
        SUBSTR r 1 2
        STRLEN s
        STRLEN missing
        LCS a s
        LCS s s x
        LCS r missing LEN IDX
        LCS r missing junk
        LCS r missing MINMATCHLEN
        LCS r missing MINMATCHLEN x
        LCS r missing
        LCS r missing IDX
        LCS r missing LEN
        MSET k1 ohmytext k2 mynewtext
        LCS k1 k2
        LCS k1 k2 LEN
        LCS k1 k2 IDX
        LCS k1 k2 IDX MINMATCHLEN 4
        LCS k1 k2 IDX MINMATCHLEN -4 WITHMATCHLEN
        LCS k1 k2 IDX MINMATCHLEN 4 WITHMATCHLEN
        LCS k1 k1 WITHMATCHLEN
        ",
    );
}

fn tester() -> CommandTester {
    CommandTester::new(Protocol::Resp2)
}

#[test]
fn a_key_with_a_past_expiry_is_deleted_in_the_log_too() {
    let mut tester = tester();
    tester.run("SET t v");
    assert_eq!(tester.run("SET t w PXAT 5"), Reply::Simple("OK".to_owned()));
    assert_eq!(tester.run("EXISTS t"), Reply::Integer(0));
    assert_eq!(tester.run("DBSIZE"), Reply::Integer(0));
}

#[test]
fn a_counter_keeps_its_expiry_and_a_fresh_value_does_not() {
    let mut tester = tester();
    tester.run("SET t 5 EX 100");
    tester.run("INCR t");
    tester.run("INCRBYFLOAT t 1.5");
    tester.run("APPEND t 5");
    assert_eq!(tester.run("TTL t"), Reply::Integer(100));
    assert_eq!(tester.run("GET t"), Reply::Bulk("7.55".to_owned()));
    tester.run("GETSET t 5");
    assert_eq!(tester.run("TTL t"), Reply::Integer(-1));
}

#[test]
fn an_expired_key_counts_as_missing_for_every_writer() {
    let mut tester = tester();
    tester.run("MSET a 5 b 5 c 5");
    for key in ["a", "b", "c"] {
        tester.run(&format!("PEXPIRE {key} 10"));
    }
    tester.now_ms += 10;
    assert_eq!(tester.run("INCR a"), Reply::Integer(1));
    assert_eq!(tester.run("APPEND b x"), Reply::Integer(1));
    assert_eq!(tester.run("SETNX c x"), Reply::Integer(1));
    tester.now_ms += 1000;
    assert_eq!(tester.run("EXISTS a b c"), Reply::Integer(3));
}

#[test]
fn a_command_that_changes_nothing_logs_nothing() {
    let mut tester = CommandTester::new(Protocol::Resp2);
    tester.run("SET t v");
    tester.run("SADD s a");
    let end = tester.assert_logs_nothing(&[
        "SET t w NX",
        "SET missing w XX",
        "SET missing v PXAT 5",
        "SETNX t w",
        "GETEX t",
        "GETEX t PERSIST",
        "GETEX missing EX 5",
        "GETDEL missing",
        "MSETNX u 1 t 2",
        "APPEND t ''",
        "SETRANGE missing 5 ''",
        "INCR t",
        "INCRBYFLOAT t 1",
        "SET s v GET",
    ]);
    tester.run("GETEX t EX 5");
    assert!(tester.log_end() > end);
}

#[test]
fn a_key_is_set_or_deleted_when_its_value_is_as_expected() {
    CommandTester::new(Protocol::Resp3).run_dialogue(
        "
        SET k new IFEQ old => nil
        SET k new IFNE old => OK
        SET k newer IFEQ old => nil
        SET k newer IFEQ new GET => new
        SET k newest IFNE newer => nil
        DIGEST missing => nil
        SET n 12 => OK
        SET e '' => OK
        DIGEST e => 2d06800538d394c2
        SET n 13 IFDEQ 0000000000000001 => nil
        SET n 13 IFDNE 0000000000000001 => OK
        SET n 14 IFDEQ 1 => ERR must be exactly 16 hexadecimal characters
        SET missing 1 IFDEQ 1 => nil
        SET e 1 IFDEQ 2D06800538D394C2 => OK
        SET n 14 IFEQ 13 IFEQ 12 => nil
        SET n 14 NX IFEQ 13 => ERR syntax error
        SET n 14 IFEQ 13 XX => ERR syntax error
        SET n 14 IFEQ 13 IFNE 14 => ERR syntax error
        SET n 14 IFEQ => ERR syntax error
        DELEX n IFEQ 14 => 0
        DELEX n IFNE 13 => 0
        DELEX n IFEQ => ERR wrong number of arguments for 'delex' command
        DELEX n EX 13 => ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE
        DELEX n IFEQ 13 => 1
        DELEX n IFNE 13 => 0
        DELIFEQ k new => 0
        DELIFEQ k newer => 1
        HSET h f v => 1
        SET h v IFEQ v => WRONGTYPE Operation against a key holding the wrong kind of value
        DELIFEQ h v => WRONGTYPE Operation against a key holding the wrong kind of value
        DELEX h IFNE v => ERR Key should be of string type if conditions are specified
        DELEX h => 1
        DELEX h => 0
        ",
    );
}

#[test]
fn keys_that_expire_together_are_set_all_or_none() {
    CommandTester::new(Protocol::Resp3).run_dialogue(
        "
        MSETEX 2 a 1 b 2 EX 100 => 1
        MSETEX 2 b 3 c 3 NX => 0
        MSETEX 2 b 3 c 3 XX => 0
        MSETEX 2 a 4 b 4 KEEPTTL XX => 1
        TTL a => 100
        MGET a b c => [4 4 nil]
        MSETEX 2 c 5 c 6 NX => 1
        MGET c => [6]
        TTL c => -1
        MSETEX 0 a 1 => ERR invalid numkeys value
        MSETEX 2 a 1 b => ERR wrong number of key-value pairs
        MSETEX 1 a 1 b 2 => ERR syntax error
        MSETEX 1 a 1 GET => ERR syntax error
        MSETEX 1 a 1 EX 0 => ERR invalid expire time in 'msetex' command
        ",
    );
}

#[test]
fn a_counter_stays_within_its_bounds_and_has_the_given_expiry() {
    CommandTester::new(Protocol::Resp3).run_dialogue(
        "
        INCREX c => [1 1]
        INCREX c BYINT 9 EX 100 ENX => [10 9]
        TTL c => 100
        INCREX c EX 500 ENX => [11 1]
        TTL c => 100
        INCREX c BYINT 5 UBOUND 12 => [11 0]
        INCREX c BYINT 5 UBOUND 12 EX 500 => [11 0]
        TTL c => 100
        INCREX c BYINT 5 UBOUND 12 SATURATE => [12 1]
        INCREX c BYINT -50 LBOUND 0 SATURATE PERSIST => [0 -12]
        TTL c => -1
        SET c 50 => OK
        INCREX c BYINT 1 UBOUND 20 SATURATE => [20 -30]
        SET c 9223372036854775807 => OK
        INCREX c => [9223372036854775807 0]
        INCREX c BYINT 5 SATURATE => [9223372036854775807 0]
        INCREX c BYINT -1 LBOUND -9223372036854775808 => [9223372036854775806 -1]
        INCREX new XX => ERR syntax error
        INCREX c EX 5 EX 5 => ERR syntax error
        INCREX i BYFLOAT 1 LBOUND -inf UBOUND inf => [1 1]
        EXISTS new => 0
        INCREX i BYFLOAT 1 LBOUND inf => ERR LBOUND can't be greater than UBOUND
        INCREX c BYFLOAT 0.1 => [9223372036854775806 0]
        INCREX f BYFLOAT 2.5 => [2.5 2.5]
        INCREX f BYFLOAT 3 UBOUND 4.25 SATURATE => [4.25 1.75]
        INCREX f => ERR value is not an integer or out of range
        INCREX f BYINT 1 BYFLOAT 1 => ERR syntax error
        INCREX f BYFLOAT 1 LBOUND 2 UBOUND 1 => ERR LBOUND can't be greater than UBOUND
        INCREX c ENX => ERR ENX flag requires an expiration
        INCREX c ENX PERSIST => ERR syntax error
        INCREX c BYINT x => ERR Increment is not an integer or out of range
        INCREX c EX 0 => ERR invalid expire time in 'increx' command
        ",
    );
}
