//! What an operator sees of writes that wait for a replica, or for a master that stands still.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use holdfast_harness::ports::free_port;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::wait::TIMEOUT;

use super::SUITE;
use crate::tool::{assert_has, tool};

#[test]
fn a_wait_for_the_last_replica_shows_in_status_latency_and_metrics() {
    let (mut set, port) = (ReplicaSet::stopped(SUITE, "slow-writes", 3, &[]), free_port());
    set.nodes[0].add_options(&["--metrics-port", &port.to_string(), "--latency-monitor-threshold", "100"]);
    // The witness keeps the majority while the replica stands still.
    set.nodes[2].add_options(&["--witness", "yes"]);
    set.restart_all();
    set.form();
    let (mut client, addresses) = (set.client(0), set.addresses());
    client.run_all(&["SET key 1", "LATENCY RESET", "CONFIG RESETSTAT"]);

    set.nodes[1].signal(libc::SIGSTOP);
    client.send(&["SET", "key", "2"]).unwrap();
    let wanted = format!(" s for {}, the last replica in sync", addresses[1]);
    set.wait_until("status to name the replica", TIMEOUT, || {
        let (Ok(text) | Err(text)) = tool(&format!("status --wide --node {}", addresses[0]));
        (!text.contains(&wanted) || !text.contains("\nwaited ")).then_some(text)
    });
    set.nodes[1].signal(libc::SIGCONT);
    assert!(client.read().unwrap().is_ok());

    assert_has(&client.say("LATENCY LATEST"), &["commit-wait"]);
    let (mut socket, mut metrics) = (TcpStream::connect(("127.0.0.1", port)).unwrap(), String::new());
    socket.write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").unwrap();
    socket.read_to_string(&mut metrics).unwrap();
    for name in ["holdfast_commit_wait_seconds_sum", "holdfast_waited_for_replica_seconds_total"] {
        let line = metrics.lines().find(|line| line.starts_with(name)).expect(name);
        assert!(line.rsplit_once(' ').unwrap().1.parse::<f64>().unwrap() > 0.1, "{line}");
    }
    // The alert HoldfastWritesWait names this bucket.
    assert_has(&metrics, &["holdfast_commit_wait_seconds_bucket{le=\"0.135266\"}"]);
}

#[test]
fn status_announces_no_takeover_for_a_master_that_the_voters_have_not_given_up() {
    let set = ReplicaSet::formed(SUITE, "late-master", &[]);
    set.pause(0);
    let text = tool(&format!("status --node {}", set.addresses()[1])).unwrap_err();
    set.resume(0);
    assert_has(&text, &["NO ANSWER", "it may only be slow"]);
    assert!(!text.contains("master gone"), "{text}");
}

#[test]
fn status_waits_for_a_slow_master_that_no_node_suspects() {
    let set = ReplicaSet::formed(SUITE, "slow-answer", &[]);
    set.pause(0);
    let text = std::thread::scope(|scope| {
        let status = scope.spawn(|| tool(&format!("status --node {}", set.addresses()[1])));
        // This is longer than the first attempt may take.
        std::thread::sleep(std::time::Duration::from_millis(1500));
        set.resume(0);
        status.join().unwrap().unwrap_or_else(|text| text)
    });
    assert!(!text.contains("NO ANSWER"), "{text}");
}
