//! Compares the commands on bits with a real redis-server.

use holdfast_protocol::resp::Protocol;
use holdfast_test_support::reply::Reply;
use holdfast_test_support::templates;

use crate::testing::{CommandTester, compare_random, compare_script};

const DUMPS: &[&str] = &["MGET t0 t1 t2 t3", "TTL t0", "TTL t1", "TTL t2", "DBSIZE"];

#[test]
#[ignore = "needs redis-server: .ci/run runs it"]
fn random_commands_on_bits_are_answered_as_redis_answers_them() {
    compare_random(templates::BITS, DUMPS, 0..4, 4000);
}

#[test]
#[ignore = "needs redis-server: .ci/run runs it"]
fn mistakes_are_refused_in_redis_words_and_order() {
    compare_script(
        "
        SADD s a
        SET n 12345
        SET t foobar
        SET e ''
        SETBIT t -1 1
        SETBIT t x 2
        SETBIT t 4294967296 1
        SETBIT t 9223372036854775807 1
        SETBIT t #1 1
        SETBIT t 1 2
        SETBIT t 1 -1
        SETBIT t 1 x
        SETBIT s x 1
        SETBIT s 1 1
        SETBIT n 2 0
        GET n
        SETBIT missing1 100 0
        STRLEN missing1
        GETBIT t -1
        GETBIT t 4294967296
        GETBIT t 4294967295
        GETBIT s 1
        GETBIT n 3
        GETBIT missing 3
        BITCOUNT s
        BITCOUNT t x 1
        BITCOUNT t 1 x
        BITCOUNT t 1 x BITS
        BITCOUNT t 1 2 BITS
        BITCOUNT t 1 2 BIT BIT
        BITCOUNT n
        BITCOUNT e
        BITCOUNT t 5 30 BIT
        BITCOUNT t 0 -5 BYTE
        BITCOUNT t -100 -50
        BITCOUNT t -9223372036854775808 9223372036854775807 BIT
        BITPOS t 2
        BITPOS t x
        BITPOS s 2
        BITPOS s 1
        BITPOS missing 0 2
        BITPOS missing 1 2
        BITPOS t 0 x
        BITPOS t 0 1 x
        BITPOS t 0 1 x BITS
        BITPOS t 0 1 2 BITS
        BITPOS t 0 1 2 BIT BIT
        BITPOS e 0
        BITPOS e 1
        BITPOS e 0 0
        BITPOS e 0 0 -1
        BITPOS t 1 -5 -100
        SETBIT ones 0 1
        BITFIELD ones SET u63 1 -1 SET u8 56 255
        BITPOS ones 0
        BITPOS ones 0 0
        BITPOS ones 0 2
        BITPOS ones 0 0 -1
        BITPOS ones 0 0 -1 BIT
        BITPOS ones 0 3 9 BIT
        BITPOS ones 0 8
        BITPOS ones 1 8
        BITOP NAND t t
        BITOP NOT d t t
        BITOP NOT d
        BITOP AND d
        BITOP AND d t s
        BITOP AND s t t
        GET s
        BITOP AND d t missing
        GET d
        BITOP OR d missing none
        EXISTS d
        BITOP OR t missing none
        EXISTS t
        BITOP NOT d n
        GET d
        BITOP XOR n n n
        GET n
        ",
    );
}

#[test]
#[ignore = "needs redis-server: .ci/run runs it"]
fn fields_are_refused_and_overflow_as_in_redis() {
    compare_script(
        "
        SADD s a
        BITFIELD missing
        EXISTS missing
        BITFIELD missing GET u8 100
        EXISTS missing
        BITFIELD s
        BITFIELD s GET u8 0
        BITFIELD s SET u8 0 1
        BITFIELD s SET u8 0 x
        BITFIELD f GET u8
        BITFIELD f GET u64 0
        BITFIELD f GET i65 0
        BITFIELD f GET i0 0
        BITFIELD f GET U8 0
        BITFIELD f GET 8 0
        BITFIELD f GET u8 -1
        BITFIELD f GET u8 #-1
        BITFIELD f GET u8 #x
        BITFIELD f GET u8 #536870912
        BITFIELD f GET u8 #536870911
        BITFIELD f GET u8 4294967296
        BITFIELD f GET u8 4294967295
        BITFIELD f SET u8 0
        BITFIELD f SET u8 0 1 OVERFLOW
        BITFIELD f OVERFLOW
        BITFIELD f OVERFLOW NONE
        BITFIELD f OVERFLOW FAIL
        BITFIELD f INCRBY u8 0 1 JUNK
        BITFIELD f INCRBY u8 0 1.5
        EXISTS f
        BITFIELD f OVERFLOW FAIL SET u8 16 256
        GET f
        BITFIELD f SET u8 #5 0
        GET f
        BITFIELD f INCRBY u2 100 1 OVERFLOW SAT INCRBY u2 102 1
        BITFIELD f INCRBY u2 100 1 OVERFLOW SAT INCRBY u2 102 1
        BITFIELD f INCRBY u2 100 1 OVERFLOW SAT INCRBY u2 102 1
        BITFIELD f INCRBY u2 100 1 OVERFLOW SAT INCRBY u2 102 1
        BITFIELD f OVERFLOW FAIL INCRBY u2 102 1 GET u4 100
        BITFIELD f OVERFLOW SAT SET i8 0 -9223372036854775808 GET i8 0 SET i8 0 -200 GET i8 0 SET u8 0 -1 GET u8 0
        BITFIELD f SET i64 3 -9223372036854775808 INCRBY i64 3 -1 OVERFLOW SAT INCRBY i64 3 1 INCRBY i64 3 -5
        BITFIELD f SET u8 0 1 SET u8 4000 2 GET u8 2000 SET u8 0 3 GET u8 0
        STRLEN f
        BITFIELD_RO f GET u8 0 GET u8 4000
        BITFIELD_RO f SET u8 0 1
        BITFIELD_RO f SET u8 0 x
        BITFIELD_RO f OVERFLOW SAT
        BITFIELD_RO s GET u8 0
        BITFIELD_RO missing GET u8 0
        ",
    );
}

#[test]
fn setting_a_bit_to_its_present_value_logs_nothing() {
    let mut tester = CommandTester::new(Protocol::Resp2);
    tester.run("SETBIT t 9 1");
    let end = tester.assert_logs_nothing(&[
        "SETBIT t 9 1",
        "SETBIT t 3 0",
        "BITFIELD t SET u8 8 64 GET u8 900",
        "BITOP OR none no",
    ]);
    tester.run("SETBIT t 16 0");
    assert!(tester.log_end() > end);
}

#[test]
fn bitop_compares_the_first_key_with_the_others_or_finds_single_bits() {
    CommandTester::new(Protocol::Resp2).run_dialogue(
        "
        MSET a c b a c A => OK
        BITOP ANDOR d a b c => 1
        GET d => a
        BITOP DIFF d a c a => 1
        BITCOUNT d => 0
        BITOP DIFF1 d none c => 1
        GET d => A
        BITOP ONE d a c c c => 1
        BITCOUNT d => 2
        BITOP diff d a => ERR BITOP DIFF must be called with at least two source keys.
        ",
    );
}

#[test]
fn a_count_needs_no_end_and_arguments_are_checked_before_the_key() {
    CommandTester::new(Protocol::Resp2).run_dialogue(
        "
        SET a abc => OK
        BITCOUNT a 1 => 7
        BITCOUNT a -1 => 4
        BITCOUNT a 9 => 0
        BITCOUNT none x => ERR value is not an integer or out of range
        BITCOUNT a -1 -2 x => ERR syntax error
        BITPOS none 1 x => ERR value is not an integer or out of range
        ",
    );
}

#[test]
fn distant_fields_are_logged_apart_and_near_ones_together() {
    let mut tester = CommandTester::new(Protocol::Resp2);
    tester.run("SETBIT t 80000000 1");
    let logged = |tester: &mut CommandTester, key: &str| {
        let before = tester.log_end().0;
        let fields: String = (0..100).map(|field| format!(" SET u8 {} 7", field * 8000)).collect();
        assert_eq!(tester.run(&format!("BITFIELD {key}{fields}")).to_short_text().len(), 201);
        tester.log_end().0 - before
    };
    assert!(logged(&mut tester, "t") < 4000);
    assert!(logged(&mut tester, &"k".repeat(10_000)) < 150_000);
    assert_eq!(tester.run("BITCOUNT t"), Reply::Integer(301));
}
