//! Compares the stream commands with a real redis-server, and tests what only holdfast has.

mod redis8;

use holdfast_protocol::resp::Protocol;
use holdfast_storage::platform::clock::thread_cpu_us;
use holdfast_test_support::reply::Reply;
use holdfast_test_support::templates;

use crate::testing::{CommandTester, compare_random, compare_script};

const DUMPS: &[&str] = &[
    "XRANGE y0 - +",
    "XRANGE y1 - +",
    "XREVRANGE y2 + -",
    "XINFO GROUPS y0",
    "XPENDING y0 g1",
    "XPENDING y1 g1",
    "XPENDING y2 g2",
    "XINFO STREAM y0",
    "XINFO STREAM y1",
    "TYPE y0",
];

#[test]
#[ignore = "needs redis-server: .ci/run runs it"]
fn random_stream_commands_are_answered_as_redis_answers_them() {
    compare_random(templates::STREAMS, DUMPS, 0..4, 4000);
}

#[test]
#[ignore = "needs redis-server: .ci/run runs it"]
fn mistakes_are_refused_in_redis_words_and_order() {
    compare_script(
        "
        SADD s a
        XADD s * f v
        XADD y 5-5 f v
        XADD y 5-5 f v
        XADD y 5-4 f v
        XADD y 0-0 f v
        XADD y 5-* f v
        XADD y 4-* f v
        XADD y 7 f v
        XADD y 8-1 f
        XADD y 8-1
        XADD y 8-1 f v g
        XADD y x f v
        XADD y - f v
        XADD y + f v
        XADD missing NOMKSTREAM * f v
        XADD y MAXLEN -1 * f v
        XADD y MAXLEN x * f v
        XADD y MAXLEN 5 MINID 5 * f v
        XADD y MAXLEN 5 LIMIT 5 * f v
        XADD y LIMIT 5 8-8 f v
        XADD y LIMIT 0 8-8 f v
        XADD y MAXLEN ~ 5 LIMIT -1 * f v
        XADD y MAXLEN ~ 1000 LIMIT 5 8-9 f v
        XADD y 18446744073709551615-18446744073709551615 f v
        XADD y * f v
        XADD y 18446744073709551615-* f v
        XTRIM y
        XTRIM y MAXLEN
        XTRIM y LIMIT 5
        XTRIM y FOO 5
        XTRIM missing MAXLEN 0
        XTRIM s MAXLEN 0
        XRANGE y - + COUNT
        XRANGE y - + COUNT 0
        XRANGE missing - + COUNT 0
        XRANGE y - + COUNT -1
        XRANGE y - + FOO 1
        XRANGE y x +
        XRANGE y (18446744073709551615-18446744073709551615 +
        XRANGE y - (0-0
        XRANGE y (- +
        XRANGE y 5 5
        XRANGE y (5 5
        XRANGE s - +
        XLEN s
        XLEN missing
        XDEL missing x
        XDEL y x
        XDEL s 1
        XSETID missing 1
        XSETID y 1
        XSETID y x
        XSETID y 9 ENTRIESADDED -1
        XSETID y 9 MAXDELETEDID 10
        XSETID y 9 FOO 10
        XSETID y 9 ENTRIESADDED
        XREAD STREAMS y
        XREAD COUNT x STREAMS y 0
        XREAD FOO STREAMS y 0
        XREAD STREAMS y >
        XREAD STREAMS s 0
        XREAD STREAMS missing 0
        XREAD BLOCK x STREAMS y 0
        XREAD BLOCK -1 STREAMS y 0
        XREAD GROUP g k STREAMS y 0
        XREAD NOACK COUNT 1 STREAMS y 0
        XREAD COUNT 1 COUNT 2
        XREADGROUP GROUP g k STREAMS y >
        XREADGROUP GROUP g k STREAMS missing >
        XREADGROUP COUNT 1 COUNT 1 STREAMS y >
        XGROUP CREATE missing g $
        XGROUP CREATE y g x
        XGROUP CREATE y g $ FOO
        XGROUP CREATE y g $ ENTRIESREAD -2
        XGROUP CREATE y g 5-5
        XGROUP CREATE y g 0
        XGROUP CREATE y g
        XGROUP CREATE new g $ MKSTREAM
        XINFO STREAM new
        XREADGROUP GROUP g k STREAMS y $
        XREADGROUP GROUP g k COUNT 1 STREAMS y >
        XREADGROUP GROUP g k STREAMS y 18446744073709551615-18446744073709551615
        XGROUP SETID y none 0
        XGROUP SETID y g -
        XGROUP CREATECONSUMER y none k
        XGROUP CREATECONSUMER y g k
        XGROUP CREATECONSUMER y g k2
        XGROUP DELCONSUMER y g none
        XGROUP DESTROY y none
        XGROUP DESTROY missing none
        XGROUP FOO y g
        XGROUP HELP x
        XGROUP
        XACK missing g x
        XACK y none x
        XACK y g x
        XACK y g 1 2
        XACK s g 1
        XPENDING missing g
        XPENDING y none
        XPENDING y g - +
        XPENDING y g - + x
        XPENDING y g x + 1
        XPENDING y g - + 10 none
        XPENDING y g IDLE 0 - + 10
        XPENDING y g IDLE 100000000 - + 10
        XPENDING y g IDLE x - + 10
        XPENDING y g IDLE 0 -
        XPENDING s g
        XCLAIM missing g k 0 1
        XCLAIM y g k x 1
        XCLAIM y g k 0 1 FOO
        XCLAIM y g k 0 1 IDLE x
        XCLAIM y g k 0 1 TIME
        XCLAIM y g k 0 1 RETRYCOUNT x
        XCLAIM y g k 100000000 5-6
        XCLAIM y g k2 0 5-6 JUSTID
        XCLAIM y g k2 0 5-6 5-6
        XCLAIM s g k 0 1
        XAUTOCLAIM missing g k 0 0
        XAUTOCLAIM y none k 0 0
        XAUTOCLAIM y g k x 0
        XAUTOCLAIM y g k 0 x
        XAUTOCLAIM y g k 0 0 COUNT 0
        XAUTOCLAIM y g k 0 0 COUNT
        XAUTOCLAIM y g k 0 0 FOO
        XINFO
        XINFO STREAM missing
        XINFO STREAM s
        XINFO STREAM y FOO
        XINFO STREAM y FULL COUNT
        XINFO STREAM y FULL COUNT x
        XINFO CONSUMERS y none
        XINFO CONSUMERS y
        XINFO GROUPS y
        XINFO GROUPS y g
        OBJECT ENCODING y
        COPY y copy
        XRANGE copy - +
        XINFO GROUPS copy
        RENAME copy elsewhere
        XLEN elsewhere
        ",
    );
}

#[test]
#[ignore = "needs redis-server: .ci/run runs it"]
fn a_trimmed_stream_is_counted_as_redis_counts_it() {
    let mut script = String::new();
    for number in 1..=350 {
        script += &format!("XADD y {number} f v\n");
    }
    for command in [
        "XGROUP CREATE y g 0",
        "XGROUP CREATE y late 200",
        "XREADGROUP GROUP g k COUNT 120 STREAMS y >",
        "XINFO GROUPS y",
        "XTRIM y MAXLEN ~ 249",
        "XTRIM y MAXLEN ~ 10 LIMIT 150",
        "XLEN y",
        "XINFO GROUPS y",
        "XADD y MINID ~ 299 351 f v",
        "XLEN y",
        "XTRIM y MINID 305",
        "XDEL y 310",
        "XINFO GROUPS y",
        "XREADGROUP GROUP late k COUNT 3 STREAMS y >",
        "XREADGROUP GROUP g k COUNT 10 STREAMS y >",
        "XINFO GROUPS y",
        "XTRIM y MAXLEN 0",
        "XINFO GROUPS y",
        "XINFO STREAM y",
        "XADD y * f v",
        "XINFO GROUPS y",
    ] {
        script += command;
        script += "\n";
    }
    // The entry of the last XADD has the current time as its ID, which differs between the two servers. So
    // the last two commands are left out.
    compare_script(
        script.trim_end().trim_end_matches("XINFO GROUPS y").trim_end().trim_end_matches("XADD y * f v"),
    );
}

#[test]
fn a_new_id_is_the_time_or_follows_the_last_id_if_the_clock_is_behind() {
    let mut tester = CommandTester::new(Protocol::Resp2);
    let id = |ms: u64, seq: u64| Reply::Bulk(format!("{ms}-{seq}"));
    let now_ms = tester.now_ms;
    assert_eq!(tester.run("XADD y * f v"), id(now_ms, 0));
    assert_eq!(tester.run("XADD y * f v"), id(now_ms, 1));
    tester.now_ms -= 5000;
    assert_eq!(tester.run("XADD y * f v"), id(now_ms, 2));
    tester.now_ms += 5001;
    assert_eq!(tester.run("XADD y * f v"), id(now_ms + 1, 0));
}

#[test]
fn a_consumer_is_created_by_its_first_command_as_in_redis_7_2() {
    let mut tester = CommandTester::new(Protocol::Resp2);
    tester.run("XGROUP CREATE y g 0 MKSTREAM");
    tester.run("XREADGROUP GROUP g early STREAMS y >");
    tester.now_ms += 700;
    let text = |text: &str| Reply::Bulk(text.into());
    let one = |name, pending, idle, inactive| {
        let fields = [("name", text(name)), ("pending", pending), ("idle", idle), ("inactive", inactive)];
        Reply::Array(fields.into_iter().flat_map(|(name, value)| [text(name), value]).collect())
    };
    let number = Reply::Integer;
    assert_eq!(
        tester.run("XINFO CONSUMERS y g"),
        Reply::Array(vec![one("early", number(0), number(700), number(-1))])
    );
    tester.run("XADD y 1 f v");
    tester.run("XREADGROUP GROUP g early STREAMS y >");
    tester.now_ms += 10;
    assert_eq!(
        tester.run("XINFO CONSUMERS y g"),
        Reply::Array(vec![one("early", number(1), number(10), number(10))])
    );
}

#[test]
fn entries_are_deleted_as_their_groups_references_allow() {
    const READ: &str = "
        DEL s => 1
        XADD s 1-0 f v => 1-0
        XADD s 2-0 f v => 2-0
        XGROUP CREATE s one 0 => OK
        XGROUP CREATE s two 0 => OK
        ";
    let mut tester = CommandTester::new(Protocol::Resp2);
    tester.run_dialogue(
        "
        XDELEX s IDS 2 1-0 2-0 => [-1 -1]
        XACKDEL s g IDS 1 1-0 => [-1]
        XADD s 1-0 f v => 1-0
        XACKDEL s g IDS 1 1-0 => [-1]
        XDELEX s IDS x 1-0 => ERR Number of IDs must be a positive integer
        XDELEX s IDS 0 1-0 => ERR Number of IDs must be a positive integer
        XDELEX s IDS 3 1-0 => ERR The `numids` parameter must match the number of arguments
        XDELEX s IDS 1 1-0 2-0 => ERR syntax error
        XDELEX s KEEPREF ACKED IDS 1 1-0 => ERR syntax error
        XDELEX s KEEPREF KEEPREF 1 => ERR syntax error
        ",
    );
    let read = |tester: &mut CommandTester| {
        tester.run_dialogue(READ);
        tester.run("XREADGROUP GROUP one alice STREAMS s >");
        tester.run("XREADGROUP GROUP two bob STREAMS s >");
    };
    read(&mut tester);
    tester.run_dialogue(
        "
        XDELEX s ACKED IDS 2 1-0 2-0 => [2 2]
        XACKDEL s one ACKED IDS 2 1-0 2-0 => [2 2]
        XLEN s => 2
        XPENDING s one => [0 nil nil nil]
        XACKDEL s two ACKED IDS 3 1-0 1-0 9-0 => [1 -1 -1]
        XLEN s => 1
        ",
    );
    read(&mut tester);
    tester.run_dialogue(
        "
        XACKDEL s one IDS 2 1-0 2-0 => [1 1]
        XLEN s => 0
        XPENDING s two => [2 1-0 2-0 [[bob 2]]]
        XACKDEL s two KEEPREF IDS 2 1-0 2-0 => [1 1]
        ",
    );
    read(&mut tester);
    tester.run_dialogue(
        "
        XDELEX s IDS 1 1-0 DELREF => [1]
        XACKDEL s one DELREF IDS 2 1-0 2-0 => [-1 1]
        XPENDING s two => [0 nil nil nil]
        XGROUP CREATE s late 0 => OK
        XADD s 3-0 f v => 3-0
        XDELEX s ACKED IDS 1 3-0 => [2]
        ",
    );
}

/// A stream of five entries. A group has read four of them and acknowledged the first and the third.
fn half_acknowledged(tester: &mut CommandTester, key: &str) {
    for number in 1..=5 {
        tester.run(&format!("XADD {key} {number} f v"));
    }
    tester.run(&format!("XGROUP CREATE {key} g 0"));
    tester.run(&format!("XREADGROUP GROUP g alice COUNT 4 STREAMS {key} >"));
    assert_eq!(tester.run(&format!("XACK {key} g 1 3")), Reply::Integer(2));
}

#[test]
fn trimming_keeps_or_deletes_the_references_of_groups_as_its_option_says() {
    let mut tester = CommandTester::new(Protocol::Resp2);
    ["keep", "delete", "deleted", "acked"].iter().for_each(|key| half_acknowledged(&mut tester, key));
    tester.run_dialogue(
        "
        XTRIM keep MAXLEN 0 ACKED DELREF => ERR syntax error
        XTRIM keep MAXLEN 2 => 3
        XTRIM keep MAXLEN 0 KEEPREF => 2
        XPENDING keep g => [2 2-0 4-0 [[alice 2]]]
        XTRIM delete MAXLEN 2 DELREF => 3
        XPENDING delete g => [1 4-0 4-0 [[alice 1]]]
        XADD delete DELREF MAXLEN 1 6 f v => 6-0
        XPENDING delete g => [0 nil nil nil]
        XDEL deleted 2 => 1
        XPENDING deleted g => [2 2-0 4-0 [[alice 2]]]
        XTRIM deleted MAXLEN 2 DELREF => 2
        XPENDING deleted g => [1 4-0 4-0 [[alice 1]]]
        XTRIM acked MINID 3 ACKED => 1
        XTRIM acked MAXLEN 0 ACKED => 1
        XRANGE acked - + => [[2-0 [f v]] [4-0 [f v]] [5-0 [f v]]]
        XACK acked g 2 => 1
        XADD acked ACKED MAXLEN 1 6 f v => 6-0
        XRANGE acked - + => [[4-0 [f v]] [5-0 [f v]] [6-0 [f v]]]
        XADD unread 1 f v => 1-0
        XTRIM unread MAXLEN 0 ACKED => 1
        ",
    );
}

#[test]
fn one_command_does_not_look_for_acknowledged_entries_in_a_whole_stream() {
    let mut tester = CommandTester::new(Protocol::Resp2);
    let ids: Vec<String> = (1..=10_100).map(|number: u32| number.to_string()).collect();
    for id in &ids {
        tester.run(&format!("XADD s {id} f v"));
    }
    tester.run("XGROUP CREATE s g 0");
    tester.run("XREADGROUP GROUP g alice STREAMS s >");
    // The first entry is never acknowledged.
    assert_eq!(tester.run(&format!("XACK s g {}", ids[1..].join(" "))), Reply::Integer(10_099));
    tester.run_dialogue(
        "
        XTRIM s MAXLEN 0 ACKED => 9999
        XTRIM s MAXLEN 0 ACKED => 100
        XLEN s => 1
        ",
    );
}

#[test]
fn a_group_that_is_far_behind_does_not_slow_down_trimming() {
    let mut tester = CommandTester::new(Protocol::Resp2);
    tester.run("XGROUP CREATE s g 0 MKSTREAM");
    for number in 1..=10_000 {
        tester.run(&format!("XADD s {number} f v"));
    }
    let began_us = thread_cpu_us();
    for number in 10_001..=10_500 {
        tester.run(&format!("XADD s ACKED MAXLEN 10 {number} f v"));
    }
    // Examining every unread entry would take some milliseconds per command.
    let took_us = thread_cpu_us() - began_us;
    assert!(took_us < 1_000_000, "{took_us} µs");
    assert_eq!(tester.run("XLEN s"), Reply::Integer(10_500));
}
