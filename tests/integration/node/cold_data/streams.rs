//! The middle of a large stream is on disk.

use holdfast_harness::process::Node;

use super::{MB, for_each_number};
use crate::BINARY;
use crate::tool::assert_has;

const OPTIONS: [&str; 4] = ["--maxmemory", "8mb", "--maxdata", "60mb"];

#[test]
fn a_group_reads_a_stream_of_five_times_maxmemory_after_a_crash() {
    let mut node = Node::temporary(BINARY, &OPTIONS);
    let mut client = node.client();
    client.run_all(&["XGROUP CREATE events group 0 MKSTREAM"]);
    for_each_number(&mut client, 5000, "redis.call('XADD', 'events', i, 'event', v)");
    client.run_all(&["SAVE"]);
    for_each_number(&mut client, 5000, "redis.call('XADD', 'events', 5000 + i, 'event', v)");
    node.kill();
    node.start();
    let mut client = node.client();
    assert!(client.info::<u64>("used_data_cold") > 38 * MB);
    let read = "local entry = redis.call('XREADGROUP', 'GROUP', 'group', 'worker', 'COUNT', 1, 'STREAMS', 'events', '>')[1][2][1]
        assert(tonumber(entry[2][2]:sub(1, 8)) == (i - 1) % 5000 + 1) redis.call('XACK', 'events', 'group', entry[1])";
    for_each_number(&mut client, 10_000, read);
    assert!(client.info::<u64>("used_memory") < 8 * MB);
    let reads = client.info::<u64>("cold_reads");
    client.run_all(&[
        "XLEN events",
        "COPY events {events}copy",
        "DEL {events}copy",
        "XTRIM events MINID 9900",
    ]);
    assert!(client.info::<u64>("cold_reads") <= reads + 2);
    assert_eq!(client.say("XLEN events"), "101");
}

#[test]
fn a_read_of_more_entries_than_fit_into_memory_is_refused_and_delivers_nothing() {
    let node = Node::temporary(BINARY, &OPTIONS);
    let mut client = node.client();
    client.run_all(&[
        "XGROUP CREATE events group 0 MKSTREAM",
        "XGROUP CREATE small group 0 MKSTREAM",
        "XADD small 1 a b",
    ]);
    for_each_number(&mut client, 10_000, "redis.call('XADD', 'events', i, 'event', v)");
    for too_long in [
        "XRANGE events - +",
        "XREVRANGE events + - COUNT 9000",
        "XREAD STREAMS events 0",
        "XREADGROUP GROUP group worker NOACK STREAMS small events > >",
        "XINFO STREAM events FULL COUNT 0",
        "DUMP events",
    ] {
        assert_has(&client.say(too_long), &["OOM", "in smaller parts"]);
    }
    assert_has(&client.say("XREADGROUP GROUP group worker STREAMS small >"), &["1-0"]);
    for_each_number(
        &mut client,
        100,
        "redis.call('XREADGROUP', 'GROUP', 'group', 'worker', 'COUNT', 100, 'STREAMS', 'events', '>')",
    );
    let ids = Vec::from_iter((1..=10_000).map(|id| id.to_string())).join(" ");
    for too_long in [
        "XREADGROUP GROUP group worker STREAMS events 0",
        "XREADGROUP GROUP group other CLAIM 0 STREAMS events >",
        "XAUTOCLAIM events group other 0 0 COUNT 10000",
        &format!("XCLAIM events group other 0 {ids}"),
    ] {
        assert_has(&client.say(too_long), &["OOM", "in smaller parts"]);
    }
    assert_eq!(
        client.say("XPENDING events group - + 1 other"),
        client.say("XPENDING events group - + 1 nobody")
    );
}
