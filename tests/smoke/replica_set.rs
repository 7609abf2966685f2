//! A replica set: forwarded clients, handover, election, Sentinel, and repair from another member.

use holdfast_harness::background_writers::BackgroundWriters;
use holdfast_harness::client::Client;
use holdfast_harness::replica_set::{NAME, ReplicaSet};
use holdfast_harness::router::Router;
use holdfast_test_support::files::{files, flip};
use holdfast_test_support::wait::{TIMEOUT, wait_until};

use crate::{SMALL_LOG, SUITE, run, wait_until_ok};

#[test]
fn a_transaction_and_a_blocked_client_move_with_a_handover() {
    let set = ReplicaSet::formed(SUITE, "handover", &SMALL_LOG);
    let (mut client, mut worker) = (set.service_client(2), set.service_client(0));
    client.run_all(&["SET count 1", "MULTI", "INCR count", "LPUSH jobs mail"]);
    worker.send_raw(b"BRPOP jobs 0\r\n").unwrap();
    wait_until("the worker waits", || set.client(0).info::<u32>("blocked_clients") == 1);
    set.hand_over_to(1);
    assert_eq!(client.say("EXEC"), "2 1");
    assert_eq!(worker.read().unwrap().flat(), "jobs mail");
    set.assert_no_errors_logged();
}

#[test]
fn no_acknowledged_write_is_lost_in_an_election_and_sentinel_and_status_tell_of_it() {
    let mut set = ReplicaSet::formed_with_witness(SUITE, "election", &SMALL_LOG);
    wait_until_ok(set.nodes[1].port);
    let service = set.service_address(1);
    let writers = BackgroundWriters::start(&[service.port()], 2, "election");
    writers.wait_for_more(200);
    set.kill9(0);
    assert!(!run(&format!("status --port {}", set.nodes[1].port)).status.success());
    set.wait_until_master(1);
    writers.wait_for_more(200);
    assert_eq!(writers.stop().lost_seen_by(Router::of(&[service], None)), [""; 0]);

    let mut sentinel = Client::connect(set.sentinel_address(2)).unwrap();
    set.wait_until("the Sentinel to name the new master", TIMEOUT, || {
        let named = sentinel.say(&format!("SENTINEL GET-MASTER-ADDR-BY-NAME {NAME}"));
        (named != format!("127.0.0.1 {}", service.port())).then_some(named)
    });
    set.restart(0);
    wait_until_ok(set.nodes[1].port);
    set.assert_equal_digests();
}

#[test]
fn a_damaged_log_is_repaired_from_another_member() {
    let mut set =
        ReplicaSet::formed(SUITE, "repair", &[&SMALL_LOG[..], &["--appendfsync", "always"]].concat());
    let mut client = set.client(0);
    client.run_all(&["SET greeting hello"]);
    // Fill the segment. A bad record at the end of the log could pass for a torn write.
    (0..30).for_each(|_| drop(client.run_all(&[&format!("SET filler {}", "x".repeat(100_000))])));
    set.kill9(1);
    let segment = &files(&set.nodes[1].directory().join("wal"), ".wal")[0];
    let whole = std::fs::read(segment).unwrap();
    flip(segment, whole.windows(5).position(|bytes| bytes == b"hello").unwrap() as u64);
    set.restart(1);
    assert_eq!(set.client(1).info::<u32>("scrub_damage_repaired"), 1);
    assert!(std::fs::read(segment).unwrap() == whole, "the repaired file differs from the old one");
    set.wait_until_settled();
    set.assert_equal_digests();
}
