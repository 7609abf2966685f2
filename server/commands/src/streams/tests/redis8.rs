//! What Redis has added or changed since 7.0. The expected replies are those of redis-server 8.8, unless a
//! test says otherwise.

use holdfast_protocol::resp::Protocol;
use holdfast_test_support::reply::Reply;

use crate::testing::CommandTester;

/// A stream `s` with the entries 1 to 5, and a group `g` whose consumer `a` has received the first `read`
/// entries.
fn with_group(read: usize) -> CommandTester {
    let mut tester = CommandTester::new(Protocol::Resp2);
    tester.now_ms = 1000;
    (1..=5).for_each(|ms| drop(tester.run(&format!("XADD s {ms} f v"))));
    tester.run("XGROUP CREATE s g 0");
    tester.run(&format!("XREADGROUP GROUP g a COUNT {read} STREAMS s >"));
    tester
}

fn restarted(tester: CommandTester) -> CommandTester {
    let now_ms = tester.now_ms;
    let mut tester = tester.restarted();
    tester.now_ms = now_ms;
    tester
}

#[track_caller]
fn assert_shows(tester: &mut CommandTester, command: &str, part: &str) {
    let reply = tester.run(command).to_short_text();
    assert!(reply.contains(part), "{reply}");
}

#[test]
fn the_lag_of_a_group_is_right_or_unknown_after_entries_were_removed() {
    let mut tester = with_group(2);
    for (command, progress) in [
        ("XLEN s", "entries-read 2 lag 3"),
        ("XDEL s 3", "entries-read 2 lag nil"),
        ("XREADGROUP GROUP g a COUNT 1 STREAMS s >", "entries-read nil lag nil"),
        ("XREADGROUP GROUP g a STREAMS s >", "entries-read 5 lag 0"),
        ("XADD s 6 f v", "entries-read 5 lag 1"),
        ("XADD s 7 f v", "entries-read 5 lag 2"),
        ("XADD s MAXLEN 2 8 f v", "entries-read 5 lag 2"),
        ("XREADGROUP GROUP g a COUNT 1 STREAMS s >", "entries-read 7 lag 1"),
        ("XTRIM s MAXLEN 0", "entries-read 7 lag 0"),
        ("XGROUP SETID s g $ ENTRIESREAD 77", "entries-read 8 lag 0"),
    ] {
        tester.run(command);
        assert_shows(&mut tester, "XINFO GROUPS s", progress);
    }
}

#[test]
fn the_last_id_cannot_be_set_below_a_deleted_entry() {
    with_group(1).run_dialogue(
        "
        XDEL s 5 => 1
        XSETID s 4 => ERR The ID specified in XSETID is smaller than current max_deleted_entry_id
        XSETID s 5 => OK
        ",
    );
}

#[test]
fn a_plus_reads_the_last_entry() {
    let mut tester = with_group(1);
    tester.run_dialogue(
        "
        XREAD COUNT 3 STREAMS s missing + + => [[s [[5-0 [f v]]]]]
        XDEL s 5 => 1
        XREAD STREAMS s + => [[s [[4-0 [f v]]]]]
        XTRIM s MAXLEN 0 => 4
        XREAD STREAMS s + => nil
        ",
    );
    assert_shows(&mut tester, "XREADGROUP GROUP g a STREAMS s +", "The + ID is meaningless");
    assert_shows(&mut tester, "XREAD STREAMS s s +", "Unbalanced 'xread' list");
}

#[test]
fn claim_takes_the_longest_idle_entries_before_new_ones() {
    let mut tester = with_group(3);
    tester.now_ms += 100;
    tester.run_dialogue(
        "
        XCLAIM s g a 0 3 IDLE 500 JUSTID => [3-0]
        XDEL s 1 => 1
        XREADGROUP GROUP g b CLAIM 100 COUNT 1 STREAMS s > => [[s [[3-0 [f v] 500 1]]]]
        XREADGROUP GROUP g b CLAIM 101 COUNT 1 STREAMS s > => [[s [[4-0 [f v] 0 0]]]]
        XREADGROUP GROUP g c CLAIM 100 NOACK STREAMS s > => [[s [[2-0 [f v] 100 1] [5-0 [f v] 0 0]]]]
        XREADGROUP GROUP g c CLAIM 1 STREAMS s > => nil
        XREADGROUP GROUP g c CLAIM -1 STREAMS s > => ERR min-idle-time must be a positive integer
        XREAD CLAIM 1 STREAMS s 0 => ERR The CLAIM option is only supported by XREADGROUP. You called XREAD instead.
        ",
    );
    restarted(tester).run_dialogue(
        "
        XPENDING s g - + 9 => [[1-0 a 100 1] [2-0 c 0 2] [3-0 b 0 2] [4-0 b 0 1]]
        XREADGROUP GROUP g c CLAIM 0 STREAMS s 0 => [[s [[2-0 [f v]]]]]
        ",
    );
}

#[test]
fn released_entries_have_no_consumer_and_are_claimed_in_the_order_of_their_release() {
    let mut tester = with_group(4);
    tester.run_dialogue(
        "
        XNACK s g FAIL IDS 3 3 3 5 => 2
        XNACK s g SILENT IDS 1 2 => 1
        XNACK s g FATAL IDS 1 1 => 1
        XNACK s g FAIL IDS 2 5 9 RETRYCOUNT 7 FORCE => 1
        XNACK s none FAIL IDS 1 1 => NOGROUP No such key 's' or consumer group 'none'
        XNACK s g OFTEN IDS 1 1 => ERR mode must be SILENT, FAIL, or FATAL
        XNACK s g FAIL IDS 2 1 => ERR number of IDs doesn't match numids
        XNACK s g FAIL IDS 1 1 2 => ERR Unrecognized XNACK option '2'
        ",
    );
    tester.assert_logs_nothing(&["XNACK s g FAIL IDS 1 9 FORCE"]);
    let mut tester = restarted(tester);
    assert_shows(&mut tester, "XINFO STREAM s FULL", "pel-count 5 nacked-count 4");
    tester.run_dialogue(
        "
        XPENDING s g => [5 1-0 5-0 [[a 1]]]
        XPENDING s g IDLE 5000 - + 9 => [[1-0  -1 9223372036854775807] [2-0  -1 0] [3-0  -1 1] [5-0  -1 7]]
        COPY s copy => 1
        XREADGROUP GROUP g b CLAIM 9 COUNT 2 STREAMS copy > => [[copy [[3-0 [f v] 1000 1] [2-0 [f v] 1000 0]]]]
        XCLAIM s g b 5000 1 4 => [[1-0 [f v]]]
        XACK s g 2 => 1
        XAUTOCLAIM s g b 5000 0 COUNT 1 JUSTID => [4-0 [3-0] []]
        XPENDING s g - + 9 b => [[1-0 b 0 9223372036854775807] [3-0 b 0 1]]
        ",
    );
}

/// Redis 8.8 dumps released entries in a newer format, which older versions cannot read.
#[test]
fn a_dump_gives_released_entries_to_a_consumer_without_a_name() {
    let mut tester = with_group(2);
    tester.run("XNACK s g FAIL IDS 1 2");
    let dump = tester.encoded(&[b"DUMP".to_vec(), b"s".to_vec()]);
    let start = dump.iter().position(|byte| *byte == b'\n').unwrap() + 1;
    let restore = [b"RESTORE", &b"t"[..], b"0", &dump[start..dump.len() - 2]].map(<[u8]>::to_vec);
    assert_eq!(tester.call(&restore), Reply::Simple("OK".into()));
    tester.run_dialogue("XPENDING t g - + 9 => [[1-0 a 0 1] [2-0  1000 1]]");
}

#[test]
fn a_message_that_is_sent_again_adds_no_entry_until_its_name_has_expired() {
    let mut tester = with_group(1);
    tester.run_dialogue(
        "
        XADD s IDMP p one * f v => 1000-0
        XADD s IDMP q one * f v => 1000-1
        XADD s IDMPAUTO p * a 1 b 2 => 1000-2
        XADD s IDMPAUTO p * a 1b '' 2 => 1000-3
        XTRIM s MAXLEN 1 => 8
        XADD s IDMP p one 9999 f v => ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs
        XADD s IDMP p '' * f v => ERR syntax error, IDMP requires a non-empty idempotent ID
        XADD s IDMPAUTO p IDMP p one * f v => ERR syntax error, IDMP/IDMPAUTO specified multiple times
        ",
    );
    let mut tester = restarted(tester);
    tester.now_ms += 99_999;
    tester.assert_logs_nothing(&["XADD s IDMP p one MAXLEN 0 * other value"]);
    tester.run_dialogue("XADD s IDMPAUTO p * b 2 a 1 => 1000-2");
    let stats = "pids-tracked 2 iids-tracked 4 iids-added 4 iids-duplicates 2";
    assert_shows(&mut tester, "XINFO STREAM s", stats);
    tester.now_ms += 1;
    tester.run_dialogue(
        "
        XADD s IDMP p one * f v => 101000-0
        XADD s IDMP p one * f v => 101000-0
        ",
    );
}

#[test]
fn a_stream_has_its_own_retention_and_forgets_all_messages_when_that_changes() {
    let mut tester = with_group(1);
    tester.run_dialogue(
        "
        XCFGSET missing IDMP-MAXSIZE 2 => ERR no such key
        XCFGSET s => ERR At least one parameter must be specified
        XCFGSET s IDMP-DURATION 0 => ERR IDMP-DURATION must be between 1 and 86400 seconds
        XCFGSET s IDMP-MAXSIZE 2 IDMP-MAXSIZE 2 => ERR IDMP-MAXSIZE specified multiple times
        XCFGSET s IDMP-MAXSIZE 2 => OK
        XIDMPRECORD s p one 9 => ERR No such message in stream
        XIDMPRECORD s p one 1 => OK
        XIDMPRECORD s p one 1 => OK
        XIDMPRECORD s p one 2 => ERR IID already exists for this producer with a different stream ID
        XADD s IDMP p two * f v => 1000-0
        XCFGSET s IDMP-MAXSIZE 2 => OK
        XADD s IDMP p one * f v => 1-0
        XADD s IDMP p three * f v => 1000-1
        XADD s IDMP p one * f v => 1000-2
        XCFGSET s IDMP-DURATION 7 => OK
        XADD s IDMP p one * f v => 1000-3
        ",
    );
    let stats = "idmp-duration 7 idmp-maxsize 2 pids-tracked 1 iids-tracked 1 iids-added 5";
    assert_shows(&mut restarted(tester), "XINFO STREAM s FULL", stats);
}

#[test]
fn acked_trims_newer_entries_in_place_of_pending_ones_and_the_lag_stays_known() {
    let mut tester = with_group(4);
    tester.run_dialogue(
        "
        XACK s g 2 3 4 => 3
        XTRIM s MAXLEN 4 ACKED => 1
        XTRIM s MINID ~ 4 ACKED => 1
        XTRIM s MAXLEN ~ 0 ACKED => 1
        XRANGE s - + => [[1-0 [f v]] [5-0 [f v]]]
        ",
    );
    assert_shows(&mut tester, "XINFO GROUPS s", "entries-read 4 lag 1");
    tester.run_dialogue("XTRIM s MAXLEN ~ 1 DELREF => 1");
}

#[test]
fn a_consumer_that_reads_with_noack_does_not_count_as_active() {
    let mut tester = with_group(1);
    tester.run("XREADGROUP GROUP g b NOACK STREAMS s >");
    assert_shows(&mut tester, "XINFO CONSUMERS s g", "b pending 0 idle 0 inactive -1");
}

#[test]
fn xdelex_and_xackdel_check_their_arguments_and_references_in_redis_order() {
    with_group(2).run_dialogue(
        "
        XDELEX missing IDS 1 x => [-1]
        XACKDEL s none IDS 1 x => [-1]
        SET text v => OK
        XDELEX text a b c => WRONGTYPE Operation against a key holding the wrong kind of value
        XDEL s 2 => 1
        XDELEX s ACKED IDS 1 1 IDS 3 0-5 2 9 => [-1 2 2]
        ",
    );
}
