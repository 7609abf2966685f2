//! Compares the hash commands with a real redis-server, and tests those that only holdfast has.

use std::collections::BTreeMap;

use holdfast_protocol::resp::Protocol;
use holdfast_test_support::reply::Reply;
use holdfast_test_support::templates;

use crate::testing::{CommandTester, compare_random, compare_script};

const DUMPS: &[&str] = &["HGETALL h0", "HGETALL h1", "HGETALL h2", "HGETALL h3", "DBSIZE"];

#[test]
#[ignore = "needs redis-server: .ci/run runs it"]
fn random_hash_commands_are_answered_as_redis_answers_them() {
    compare_random(templates::HASHES, DUMPS, 0..4, 4000);
}

#[test]
#[ignore = "needs redis-server: .ci/run runs it"]
fn large_hashes_are_answered_as_redis_answers_them() {
    compare_random(templates::LARGE_HASHES, DUMPS, 1..2, 1500);
}

#[test]
#[ignore = "needs redis-server: .ci/run runs it"]
fn mistakes_are_refused_in_redis_words_and_order() {
    compare_script(
        "
        SET t v
        HSET h
        HSET h f
        HSET h f v g
        HMSET h f v g
        HSET t f v
        HMSET t f v
        HSET h f v f w g x
        HMSET h f v i 12 fl 1.5 e ''
        HSETNX t f v
        HSETNX h f v
        HSETNX h n v
        HGET t f
        HGET missing f
        HMGET t f
        HMGET missing f g
        HGETALL t
        HGETALL missing
        HKEYS missing
        HVALS t
        HLEN t
        HSTRLEN h i
        HSTRLEN h missing
        HSTRLEN t f
        HEXISTS t f
        HDEL t f
        HDEL missing f
        HDEL h n n n
        HINCRBY t f x
        HINCRBY t f 1
        HINCRBY h f 1
        HINCRBY h e 1
        HINCRBY h fl 1
        HINCRBY h i 9223372036854775807
        HINCRBY h i 1
        HINCRBY h new -9223372036854775808
        HINCRBY h new -1
        HINCRBYFLOAT t f x
        HINCRBYFLOAT t f 1
        HINCRBYFLOAT h f 1
        HINCRBYFLOAT h e 1
        HINCRBYFLOAT h fl inf
        HINCRBYFLOAT h fl nan
        HINCRBYFLOAT h fl 1e4932
        HINCRBYFLOAT h fl 1e4932
        HINCRBYFLOAT h new2 0.1
        HINCRBYFLOAT h new2 0.2
        HSCAN h x
        HSCAN t 0
        HSCAN missing 0 COUNT 0
        HSCAN h 0 COUNT 0
        HSCAN h 0 COUNT x
        HSCAN h 0 COUNT
        HSCAN h 0 TYPE string
        HSCAN h 0 MATCH
        HSCAN h 0 MATCH f*
        HSCAN h 18446744073709551616
        HRANDFIELD missing
        HRANDFIELD t
        HRANDFIELD missing 5
        HRANDFIELD missing -5
        HRANDFIELD h 0
        HRANDFIELD h x
        HRANDFIELD h 5 WITHVALUE
        HRANDFIELD h 5 WITHVALUES x
        HRANDFIELD h -9223372036854775808
        HRANDFIELD h 9223372036854775807
        HRANDFIELD h 9223372036854775807 WITHVALUES
        HRANDFIELD h -9223372036854775807 WITHVALUES
        DEL h
        HSET h f v
        HRANDFIELD h
        HRANDFIELD h -3
        HRANDFIELD h -3 WITHVALUES
        HRANDFIELD h 3 WITHVALUES
        ",
    );
}

fn tester_with_hash(fields: usize) -> CommandTester {
    let mut tester = CommandTester::new(Protocol::Resp3);
    for field in 0..fields {
        tester.run(&format!("HSET h f{field} v{field}"));
    }
    tester
}

fn elements(mut reply: Reply) -> Vec<Reply> {
    reply.elements().expect("an aggregate").clone()
}

#[test]
fn random_fields_are_different_and_each_comes_up() {
    for (fields, count) in [(10, 3), (10, 6), (1000, 5), (1000, 600)] {
        let mut tester = tester_with_hash(fields);
        let mut seen = BTreeMap::new();
        for _ in 0..(20 * fields / count) {
            let pairs = elements(tester.run(&format!("HRANDFIELD h {count} WITHVALUES")));
            let mut distinct = pairs.clone();
            distinct.sort();
            distinct.dedup();
            assert_eq!((pairs.len(), distinct.len()), (count, count));
            distinct.into_iter().for_each(|pair| *seen.entry(pair).or_insert(0) += 1);
        }
        // Each field is expected 20 times. The probability that one never comes is 2·10⁻⁹.
        assert_eq!(seen.len(), fields, "{count} of {fields}");
    }
}

#[test]
fn a_scan_shows_every_field_with_its_value() {
    let mut tester = tester_with_hash(3000);
    let (mut cursor, mut seen) = ("0".to_owned(), BTreeMap::new());
    loop {
        let page = elements(tester.run(&format!("HSCAN h {cursor} COUNT 100")));
        let [Reply::Bulk(next), Reply::Array(pairs)] = page.as_slice() else { panic!("{page:?}") };
        for pair in pairs.chunks(2) {
            seen.insert(pair[0].clone(), pair[1].clone());
        }
        cursor.clone_from(next);
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(seen.len(), 3000);
    assert_eq!(seen[&Reply::Bulk("f7".to_owned())], Reply::Bulk("v7".to_owned()));
}

#[test]
fn a_command_that_changes_nothing_logs_nothing() {
    let mut tester = CommandTester::new(Protocol::Resp2);
    tester.run("HSET h f v");
    let end = tester.assert_logs_nothing(&[
        "HSETNX h f w",
        "HDEL h missing",
        "HDEL missing f",
        "HINCRBY h f 1",
        "HINCRBYFLOAT h f 1",
        "HSET h f",
        "HRANDFIELD h",
        "HGETALL h",
    ]);
    tester.run("HDEL h f");
    assert!(tester.log_end() > end);
}

#[test]
fn fields_expire_each_at_its_time() {
    let mut tester = CommandTester::new(Protocol::Resp3);
    tester.run_dialogue(
        "
        HSET h a 1 b 2 c 3 => 3
        HEXPIRE h 10 FIELDS 3 a b missing => [1 1 -2]
        HEXPIRE missing 10 FIELDS 1 a => [-2]
        HTTL h FIELDS 4 a b c missing => [10 10 -1 -2]
        HPTTL missing FIELDS 1 a => [-2]
        HEXPIRETIME h FIELDS 1 a => [1700000010]
        HPEXPIRETIME h FIELDS 1 a => [1700000010000]
        HEXPIRE h 5 GT FIELDS 2 a c => [0 0]
        HEXPIRE h 5 NX FIELDS 2 a c => [0 1]
        HEXPIRE h 20 XX FIELDS 1 a => [1]
        HPERSIST h FIELDS 3 c c missing => [1 -1 -2]
        HPERSIST h FIELDS 1 c => [-1]
        OBJECT ENCODING h => hashtable
        HINCRBY h a 5 => 6
        HTTL h FIELDS 1 a => [20]
        HINCRBYFLOAT h a 1.5 => 7.5
        HTTL h FIELDS 1 a => [20]
        HSET h a 7 => 0
        HTTL h FIELDS 1 a => [-1]
        ",
    );
    tester.now_ms += 10_000;
    // Field b has expired, but is not deleted yet.
    tester.run_dialogue(
        "
        HLEN h => 2
        HGET h b => nil
        HMGET h a b => [7 nil]
        HEXISTS h b => 0
        HKEYS h => [a c]
        HVALS h => [7 3]
        HGETALL h => [a 7 c 3]
        HSCAN h 0 => [0 [a 7 c 3]]
        HSTRLEN h b => 0
        HTTL h FIELDS 1 b => [-2]
        HEXPIRE h 10 FIELDS 1 b => [-2]
        HPERSIST h FIELDS 1 b => [-2]
        HDEL h b => 0
        HSETEX h PX 5 FIELDS 1 b 3 => 1
        ",
    );
    tester.now_ms += 5;
    tester.run_dialogue(
        "
        HINCRBY h b 1 => 1
        HTTL h FIELDS 1 b => [-1]
        HPEXPIREAT h 1 FIELDS 3 a a c => [2 -2 2]
        HGETALL h => [b 1]
        HEXPIRE h 0 FIELDS 1 b => [2]
        EXISTS h => 0
        HSETEX h PX 5 FIELDS 1 a 1 => 1
        EXPIRE h 100 => 1
        ",
    );
    tester.now_ms += 5;
    tester.run_dialogue(
        "
        HRANDFIELD h => nil
        HSET h b 2 => 1
        TTL h => -1
        HGETALL h => [b 2]
        ",
    );
}

#[test]
fn a_field_that_is_named_twice_is_seen_changed_the_second_time() {
    CommandTester::new(Protocol::Resp3).run_dialogue(
        "
        HSET h a 1 b 2 => 2
        HEXPIRE h 10 NX FIELDS 2 a a => [1 0]
        HEXPIRE h 20 GT FIELDS 2 a a => [1 0]
        HEXPIRE h 20 XX FIELDS 3 b a a => [0 1 1]
        HEXPIRE h 20 FIELDS 2 b b => [1 1]
        HGETEX h PX 5 FIELDS 2 a a => [1 1]
        HGETEX h PXAT 1 FIELDS 2 a a => [1 nil]
        HGETDEL h FIELDS 2 b b => [2 nil]
        EXISTS h => 0
        ",
    );
}

#[test]
fn one_field_among_thousands_that_have_expired_is_found_at_once() {
    let mut tester = tester_with_hash(20_000);
    let fields: Vec<String> = (0..19_999).map(|field| format!("f{field}")).collect();
    tester.run(&format!("HPEXPIRE h 5 FIELDS 19999 {}", fields.join(" ")));
    tester.now_ms += 5;
    assert_eq!(tester.run("HRANDFIELD h").to_short_text(), "f19999");
    assert_eq!(elements(tester.run("HRANDFIELD h -20000")).len(), 20_000);
    assert_eq!(tester.run("HRANDFIELD h 20000 WITHVALUES").to_short_text(), "[[f19999 v19999]]");
    // If each field were compared with all those before it, this would take minutes.
    tester.now_ms -= 5;
    let deleted = elements(tester.run(&format!("HPEXPIRE h 0 FIELDS 19999 {}", fields.join(" "))));
    assert!(deleted.iter().all(|reply| *reply == Reply::Integer(2)));
}

#[test]
fn a_scan_can_leave_out_the_values() {
    CommandTester::new(Protocol::Resp2).run_dialogue(
        "
        HSET h a 1 => 1
        HSCAN h 0 NOVALUES => [0 [a]]
        HSCAN h 0 NOSCORES => ERR NOSCORES option can only be used in ZSCAN
        SCAN 0 NOVALUES => ERR NOVALUES option can only be used in HSCAN
        ",
    );
}

#[test]
fn no_word_may_stand_before_fields_if_the_command_has_no_options() {
    CommandTester::new(Protocol::Resp2).run_dialogue(
        "
        HSET h a 1 => 1
        HGETDEL h junk FIELDS 1 a => ERR Mandatory argument FIELDS is missing or not at the right position
        HTTL h junk FIELDS 1 a => ERR Mandatory argument FIELDS is missing or not at the right position
        HPERSIST h junk FIELDS 1 a => ERR Mandatory argument FIELDS is missing or not at the right position
        ",
    );
}

#[test]
fn fields_are_set_read_and_taken_with_their_expiry() {
    let mut tester = CommandTester::new(Protocol::Resp3);
    tester.run_dialogue(
        "
        HSETEX h FXX FIELDS 1 a 1 => 0
        HSETEX h XX FIELDS 1 a 1 => 0
        HSETEX h FNX EX 100 FIELDS 2 a 1 b 2 => 1
        HSETEX h FNX FIELDS 2 b 3 c 3 => 0
        HSETEX h NX FIELDS 1 c 3 => 0
        HSETEX h KEEPTTL FIELDS 2 a 4 c 4 => 1
        HTTL h FIELDS 3 a b c => [100 100 -1]
        HSETEX h FXX EXAT 1700000200 FIELDS 1 a 5 => 1
        HTTL h FIELDS 1 a => [200]
        HGETEX h FIELDS 2 a missing => [5 nil]
        HGETEX h EX 30 FIELDS 2 a missing => [5 nil]
        HTTL h FIELDS 2 a missing => [30 -2]
        HGETEX h PERSIST FIELDS 1 a => [5]
        HTTL h FIELDS 1 a => [-1]
        HGETEX h PX 0 FIELDS 1 a => [5]
        HEXISTS h a => 0
        HGETEX missing EX 1 FIELDS 2 a b => [nil nil]
        HGETDEL h FIELDS 3 b b missing => [2 nil nil]
        HGETDEL h FIELDS 1 c => [4]
        EXISTS h => 0
        HGETDEL h FIELDS 1 c => [nil]
        HSETEX h EX 0 FIELDS 1 a 1 => 1
        EXISTS h => 0
        SET s v => OK
        HEXPIRE s 1 FIELDS 1 a => WRONGTYPE Operation against a key holding the wrong kind of value
        HGETEX s FIELDS 1 a => WRONGTYPE Operation against a key holding the wrong kind of value
        HEXPIRE h -1 FIELDS 1 a => ERR invalid expire time in 'hexpire' command
        HEXPIRE h x FIELDS 1 a => ERR value is not an integer or out of range
        HEXPIRE h 1 NX XX FIELDS 1 a => ERR NX and XX, GT or LT options at the same time are not compatible
        HEXPIRE h 1 FIELDS 2 a => ERR numfields should be greater than 0 and match the provided number of fields
        HEXPIRE h 1 FIELDS 0 a => ERR numfields should be greater than 0 and match the provided number of fields
        HSETEX h EX 1 FIELDS 1 a 1 b => ERR numfields should be greater than 0 and match the provided number of fields
        HSETEX h EX 1 PX 1 FIELDS 1 a 1 => ERR syntax error
        HSETEX h FNX FXX FIELDS 1 a 1 => ERR syntax error
        HSETEX late FNX FIELDS 1 EX 1 EX 60 => 1
        HEXPIRE late 90 FIELDS 1 EX NX => [0]
        HTTL late FIELDS 1 EX => [60]
        HGETEX late FIELDS 1 EX PERSIST => [1]
        HTTL late FIELDS 1 EX => [-1]
        HTTL late FIELDS 1 EX NX => ERR numfields should be greater than 0 and match the provided number of fields
        HSETEX late EX FIELDS 1 a 1 60 => ERR numfields should be greater than 0 and match the provided number of fields
        HSETEX late EX 1 FIELDS 1 a 1 PX 2 => ERR syntax error
        DEL late => 1
        HSETEX h EX -1 FIELDS 1 a 1 => ERR invalid expire time in 'hsetex' command
        HGETEX h KEEPTTL FIELDS 1 a => ERR syntax error
        HTTL h 1 a b => ERR Mandatory argument FIELDS is missing or not at the right position
        HSETEX h EX 100 FIELDS 2 a 1 b 2 => 1
        HEXPIRE h 200 FIELDS 1 b => [1]
        COPY h copy => 1
        RENAME h other => OK
        ",
    );
    let now_ms = tester.now_ms;
    let mut tester = tester.restarted();
    tester.now_ms = now_ms;
    tester.run_dialogue(
        "
        HTTL copy FIELDS 2 a b => [100 200]
        HTTL other FIELDS 2 a b => [100 200]
        ",
    );
}
