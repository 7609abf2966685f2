//! Compares SORT with a real redis-server, and tests what only holdfast has.

use holdfast_protocol::resp::Protocol;
use holdfast_test_support::templates;

use crate::testing::{CommandTester, compare_random, compare_script};

#[test]
#[ignore = "needs redis-server: .ci/run runs it"]
fn random_sorts_are_answered_as_redis_answers_them() {
    const DUMPS: &[&str] = &["LRANGE n0 0 -1", "LRANGE n1 0 -1"];
    compare_random(templates::SORTS, DUMPS, 0..4, 4000);
}

#[test]
#[ignore = "needs redis-server: .ci/run runs it"]
fn sorts_and_mistakes_are_answered_as_redis_answers_them() {
    compare_script(
        "
        SORT missing
        SORT missing STORE d
        SORT missing LIMIT x 1
        RPUSH l 3 1 2 10 1.5 -7
        SORT l
        SORT l DESC
        SORT l ASC DESC
        SORT l ALPHA
        SORT l LIMIT 1 2
        SORT l LIMIT 4 100
        SORT l LIMIT 100 1
        SORT l LIMIT -5 2
        SORT l LIMIT 1 -1
        SORT l LIMIT 0 0
        SORT l LIMIT 1
        SORT l LIMIT 1 x
        SORT l BY
        SORT l GET
        SORT l STORE
        SORT l NOPE
        SORT_RO l STORE d
        SORT_RO l DESC
        SORT l BY nosort
        SORT l BY nosort DESC LIMIT 1 2
        SORT l BY nosort LIMIT 1 2
        SORT l BY nosort LIMIT 100 2
        SORT l BY nosort LIMIT 4 100
        MSET w_1 30 w_2 20 w_3 10 w_10 x name_1 one name_2 two name_3 three w* star
        SORT l BY w_*
        DEL w_10
        SORT l BY w_*
        SORT l BY w_* DESC GET name_* GET # GET nothing GET missing_*
        SORT l BY w_* LIMIT 2 3 GET name_*
        SORT l GET name_* ALPHA
        HSET h_1 w 5 name uno
        HSET h_2 w 4 name due
        HSET h_3 other 4
        SORT l BY h_*->w GET h_*->name GET h_* GET h_*-> GET h_*->none
        SORT l BY name_*->w
        SORT l GET l*
        SORT l BY w_* GET name_* STORE d
        LRANGE d 0 -1
        SORT d
        SORT d ALPHA DESC
        SORT l STORE l
        LRANGE l 0 -1
        SORT missing STORE l
        EXISTS l
        SORT l STORE missing
        SADD s 3 1 2
        SORT s
        SORT s BY nosort STORE d
        LRANGE d 0 -1
        SORT s BY nosort DESC LIMIT 0 2 STORE d
        LRANGE d 0 -1
        ZADD z 1 30 2 20 3 10
        SORT z
        SORT z BY nosort
        SORT z BY nosort DESC
        SORT z BY nosort DESC LIMIT 0 2
        SORT z BY nosort LIMIT 2 5
        SORT z BY nosort STORE z
        TYPE z
        SET k v
        SORT k
        SORT k LIMIT x 1
        SORT h_1
        SORT h_1 STORE d
        RPUSH words banana apple Cherry
        SORT words
        SORT words ALPHA
        SORT words BY nosort GET #
        MSET v_apple 2 v_banana 10
        SORT words ALPHA BY v_*
        SORT words BY v_* DESC
        RPUSH odd inf -inf 0x10 1e3
        SORT odd
        RPUSH odd nan
        SORT odd
        ",
    );
}

#[test]
fn patterns_find_no_expired_keys() {
    let mut tester = CommandTester::new(Protocol::Resp2);
    tester.run("RPUSH l 1 2");
    tester.run("SET w_1 9 PX 1000");
    tester.run("SET w_2 5");
    tester.run_dialogue("SORT l BY w_* GET w_* => [5 9]");
    tester.now_ms += 2000;
    tester.run_dialogue("SORT l BY w_* GET w_* => [nil 5]");
}

#[test]
fn a_sort_with_too_large_a_result_is_refused_before_any_change() {
    let mut tester = CommandTester::new(Protocol::Resp2);
    tester.run(&format!("RPUSH many {}", "1 ".repeat(70_000)));
    tester.run_dialogue("SORT many LIMIT 0 2 GET # GET # => [1 1 1 1]");
    let gets = " GET #".repeat(1000);
    tester.run_dialogue(&format!(
        "SORT many{gets} STORE many => ERR SORT with several GET options can fetch no more than 67108864 values"
    ));
    tester.run(&format!("SET large_1 {}", "x".repeat(10_000)));
    tester.run_dialogue(
        "SORT many GET large_* STORE many => ERR SORT can store no more than 536870912 bytes of values fetched with GET
        LLEN many => 70000",
    );
}

#[test]
fn a_stored_list_survives_a_restart() {
    let mut tester = CommandTester::new(Protocol::Resp2);
    tester.run("RPUSH l 3 1 2");
    tester.run("SET d string");
    tester.run_dialogue("SORT l STORE d => 3");
    let mut tester = tester.restarted();
    tester.run_dialogue("LRANGE d 0 -1 => [1 2 3]");
}
