//! Which members a balancer may send clients to.

use std::net::SocketAddr;
use std::sync::mpsc;
use std::time::Duration;

use holdfast_harness::ports::free_port;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_harness::web;
use holdfast_test_support::wait::TIMEOUT;

use super::SUITE;

const PATHS: [&str; 3] = ["/readyz", "/rollout", "/writable"];
const CHECK_PERIOD: Duration = Duration::from_millis(3);

/// Starts and forms the replica set, and returns each member's `metrics-port` once all members are ready.
fn start(set: &mut ReplicaSet) -> [SocketAddr; 3] {
    let addresses = [0, 1, 2].map(|member| {
        let address = SocketAddr::new(set.nodes[member].address().ip(), free_port());
        set.nodes[member].add_options(&["--metrics-bind", &address.ip().to_string()]);
        set.nodes[member].add_options(&["--metrics-port", &address.port().to_string()]);
        address
    });
    set.restart_all();
    set.form();
    set.wait_until("all to be ready", TIMEOUT, || why_unready(&addresses));
    addresses
}

/// The first answer to a health check at these addresses that is not 200.
fn why_unready(addresses: &[SocketAddr]) -> Option<String> {
    let mut checks = addresses.iter().flat_map(|at| PATHS.map(|path| (*at, path)));
    checks.find_map(|(at, path)| match web::get_quickly(at, path) {
        Ok((200, _)) => None,
        answer => Some(format!("{at}{path}: {answer:?}")),
    })
}

/// Runs `change`, and asserts that the members at these addresses are ready all the time.
fn assert_ready_during(addresses: &[SocketAddr], change: impl FnOnce()) {
    // Dropping the sender ends the checks, also when `change` panics.
    let (running, end) = mpsc::channel::<()>();
    let unready = std::thread::scope(|scope| {
        let checks = scope.spawn(move || {
            let continues = || end.recv_timeout(CHECK_PERIOD) == Err(mpsc::RecvTimeoutError::Timeout);
            std::iter::from_fn(|| continues().then(|| why_unready(addresses))).flatten().next()
        });
        change();
        drop(running);
        checks.join().unwrap()
    });
    assert_eq!(unready, None);
}

#[test]
fn neither_a_handover_nor_an_election_makes_a_member_unready() {
    let mut set = ReplicaSet::stopped(SUITE, "ready-in-failover", 3, &[]);
    let metrics = start(&mut set);
    assert_ready_during(&metrics, || {
        set.hand_over_to(2);
        set.wait_until_settled();
    });
    assert_ready_during(&metrics[..2], || {
        set.kill9(2);
        set.wait_until("a master", TIMEOUT, || {
            (!set.is_master(0) && !set.is_master(1)).then(|| "none".into())
        });
        set.wait_until_settled();
    });
}
