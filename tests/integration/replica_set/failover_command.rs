//! FAILOVER in a replica set.

use holdfast_harness::replica_set::{NAME, ReplicaSet};
use holdfast_test_support::wait::TIMEOUT;

use super::SUITE;
use super::sentinel::sentinel;

#[test]
fn timed_failover_hands_over_to_the_named_replica_and_can_be_aborted() {
    // A paused replica must not be suspected during the test.
    let set = ReplicaSet::formed(
        SUITE,
        "failover-command",
        &["--cluster-node-timeout", "20000", "--replica-lag-max", "2000"],
    );
    let ask = |index: usize, line: &str| set.ask(index, &line.split(' ').collect::<Vec<_>>()).flat();
    let to = |index: usize| format!("FAILOVER TO 127.0.0.1 {}", set.nodes[index].port);
    assert_eq!(ask(0, "SET key kept"), "OK");
    for (line, why) in [
        (&*to(0), "is not a replica"),
        ("FAILOVER TO 127.0.0.1 0", "is not a replica"),
        ("FAILOVER TIMEOUT 0", "greater than 0"),
        ("FAILOVER ABORT", "No failover in progress"),
        ("FAILOVER ABORT NOW", "syntax"),
        (&format!("{} FORCE TIMEOUT 10", to(1)), "CLUSTER FAILOVER FORCE"),
    ] {
        let refusal = ask(0, line);
        assert!(refusal.starts_with("ERR") && refusal.contains(why), "{line}: {refusal}");
    }

    // The metadata group must keep its leader.
    let slow = if set.metadata_leader(0) == Some(2) { 1 } else { 2 };
    let (other, mut as_sentinel) = (3 - slow, sentinel(&set, 0));
    set.pause(slow);
    assert!(ask(0, &format!("{} TIMEOUT 100", to(slow))).contains("within the TIMEOUT"));
    let mut waiting = set.client(0);
    set.wait_until("the master to go on", TIMEOUT, || Some(ask(0, "SET other 1")).filter(|it| it != "OK"));
    // That write has dropped it, and no handover begins to a silent replica that is out of sync.
    set.resume(slow);
    set.wait_until_settled();
    set.pause(slow);
    waiting.send(&to(slow).split(' ').collect::<Vec<_>>()).expect("sent");
    set.wait_until("the second handover to begin", TIMEOUT, || {
        (set.nodes[0].log().matches("Holding writes").count() < 2).then(|| "no writes are held".into())
    });
    assert!(ask(0, "FAILOVER").contains("already in progress"));
    assert!(as_sentinel.call(&["SENTINEL", "FAILOVER", NAME]).is_error_code("INPROG"));
    assert_eq!(ask(0, "FAILOVER ABORT"), "OK");
    assert!(waiting.read().expect("an answer").flat().contains("was aborted"));
    set.resume(slow);
    assert_eq!(set.wait_until_settled(), 0);

    assert_eq!(ask(0, &to(slow)), "OK");
    set.wait_until_promoted(slow);
    set.wait_until_settled();
    // A replica is asked, and the successor is named by its service port.
    assert_eq!(ask(0, &format!("FAILOVER TO 127.0.0.1 {}", set.service_address(other).port())), "OK");
    set.wait_until_promoted(other);
    set.wait_until_settled();
    assert_eq!(ask(other, "FAILOVER"), "OK");
    assert!(!set.is_master(other));
    assert_eq!(ask(set.master(), "GET key"), "kept");
}
