//! Which members a balancer may send clients to.

use std::net::SocketAddr;
use std::sync::mpsc;
use std::time::Duration;

use holdfast_harness::network::Network;
use holdfast_harness::ports::free_port;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_harness::web;
use holdfast_test_support::needs::cannot_run;
use holdfast_test_support::wait::TIMEOUT;

use super::SUITE;
use crate::operations::settings::restart_with;
use crate::tool::{assert_has, tool};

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

#[test]
fn a_member_is_not_ready_while_only_its_own_path_to_the_master_loses_large_packets() {
    let network = Network::create().unwrap_or_else(cannot_run);
    let options = ["--protected-mode", "no", "--cluster-secret", "a secret of these machines"];
    let mut set = ReplicaSet::stopped(SUITE.with_medium_timers(), "large-packets", 3, &options);
    for (machine, node) in set.nodes.iter_mut().enumerate() {
        let (namespace, host) = network.machine(machine);
        node.move_to(namespace, host);
    }
    let metrics = start(&mut set);
    let wait_until_only_unready = |member: usize| {
        set.wait_until("a member to be unready", TIMEOUT, || {
            let answers = PATHS.map(|path| web::get_quickly(metrics[member], path).unwrap());
            let says_why = |(status, text): &(u16, String)| *status == 503 && text.contains("large messages");
            (!answers.iter().all(says_why)).then(|| format!("{answers:?}"))
        });
        assert_eq!(why_unready(&[metrics[0], metrics[3 - member]]), None);
    };

    network.lose_large_packets(1, 0).unwrap_or_else(cannot_run);
    wait_until_only_unready(1);
    let text = tool(&format!("status --node {}", set.addresses()[0])).unwrap_err();
    assert_has(&text, &[&format!("{}: this node cannot forward", set.addresses()[1])]);

    // Now no member reaches the master, so the master seems to be at fault.
    network.lose_large_packets(0, 2).unwrap();
    set.wait_until("all to be ready", TIMEOUT, || why_unready(&metrics));

    network.pass_large_packets(0).unwrap();
    wait_until_only_unready(2);
    network.pass_large_packets(2).unwrap();
    set.wait_until("all to be ready again", TIMEOUT, || why_unready(&metrics));
}

#[test]
fn a_rolling_update_stops_at_a_member_that_cannot_search_unless_none_can() {
    let mut set = ReplicaSet::stopped(SUITE, "rollout-without-search", 3, &[]);
    let metrics = start(&mut set);
    assert_eq!(set.service_client(0).say("FT.CREATE shop SCHEMA kind TAG"), "OK");
    set.wait_until_settled();
    let [a, b, c] = [0, 1, 2].map(|member| set.nodes[member].address());
    let check_restart = || tool(&format!("cluster check-restart {b} {a} {c}"));
    let is_waiting =
        |at| web::get_quickly(at, "/rollout").is_ok_and(|(_, said)| said.contains("unable to search"));

    restart_with(&mut set.nodes[2], &["--search-indexes", "no"]);
    set.wait_until("the update to stop", TIMEOUT, || (!is_waiting(metrics[2])).then(String::new));
    set.wait_until_settled();
    assert_eq!(web::get_quickly(metrics[2], "/readyz").unwrap().0, 200);
    assert_has(&check_restart().unwrap_err(), &[&format!("while {c} is not healthy")]);

    for member in [1, 0] {
        restart_with(&mut set.nodes[member], &["--search-indexes", "no"]);
        set.wait_until_settled();
    }
    set.wait_until("all to be ready", TIMEOUT, || why_unready(&metrics).or_else(|| check_restart().err()));
}
