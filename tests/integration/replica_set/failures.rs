//! When members die or fall silent, a request either gets its correct answer, or its connection is closed.

use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use holdfast_harness::client::{Client, Reply};
use holdfast_harness::ports::free_port;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_harness::web;
use holdfast_test_support::wait::TIMEOUT;

use super::SUITE;
use super::one_redis::{assert_closed, dialogue, say, send, wait_for_blocked};
use crate::tool::tool;

#[test]
fn timed_no_acknowledged_write_is_lost_and_none_runs_twice_when_the_master_dies_or_falls_silent() {
    let mut set = ReplicaSet::formed(SUITE.with_short_timers(), "failovers", &[]);
    let addresses = [0, 1, 2].map(|member| set.service_address(member));
    let (is_over, next) = (AtomicBool::new(false), AtomicU64::new(0));
    // The pauses set the pace of the load.
    let write = |member: usize| {
        let mut acknowledged = Vec::new();
        while !is_over.load(Ordering::Relaxed) {
            std::thread::sleep(Duration::from_millis(10));
            let Ok(mut client) = Client::connect(addresses[member]) else { continue };
            while !is_over.load(Ordering::Relaxed) {
                let number = next.fetch_add(1, Ordering::Relaxed).to_string();
                match client.try_call(&["RPUSH", "all", &number]) {
                    Ok(Reply::Integer(_)) => acknowledged.push(number),
                    Ok(other) => panic!("a client has got {other}"),
                    Err(_) => break,
                }
                std::thread::sleep(Duration::from_millis(1));
            }
        }
        acknowledged
    };
    let acknowledged: Vec<String> = std::thread::scope(|scope| {
        let writers = [0, 1, 2].map(|member| scope.spawn(move || write(member)));
        for is_killed in [true, false] {
            let master = set.wait_until_settled();
            let other = (master + 1) % 3;
            let mut subscriber = set.service_client(other);
            dialogue(&mut subscriber, &[("SUBSCRIBE news", "subscribe")]);
            let mut health_check = set.client(master);
            dialogue(&mut health_check, &[("ROLE", "master")]);
            let began = Instant::now();
            if is_killed {
                set.kill9(master)
            } else {
                set.pause(master)
            }
            assert_closed(&mut subscriber);
            // These connect while there is no master.
            let (mut gives_up, mut waits) = (set.service_client(other), set.service_client(other));
            send(&mut gives_up, "SET abandoned yes");
            gives_up.disconnect();
            dialogue(&mut waits, &[("SET held yes", "OK")]);
            println!("killed: {is_killed}; the next write came after {:?}", began.elapsed());
            dialogue(&mut waits, &[("EXISTS abandoned", "0")]);
            if is_killed {
                set.restart(master)
            } else {
                send(&mut health_check, "ROLE");
                set.resume(master);
                let role = health_check.read().unwrap().flat();
                assert!(role.starts_with("slave"), "a master that was replaced says {role}");
            }
            set.wait_until_replica(master);
        }
        set.wait_until_settled();
        is_over.store(true, Ordering::Relaxed);
        writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect()
    });
    let all = say(&mut set.service_client(0), "LRANGE all 0 -1");
    let distinct: std::collections::BTreeSet<&str> = all.split(' ').collect();
    assert_eq!(distinct.len(), all.split(' ').count(), "a request has run twice");
    assert!(!acknowledged.is_empty() && acknowledged.iter().all(|number| distinct.contains(&**number)));
}

#[test]
fn timed_forwarded_clients_stay_connected_while_the_master_is_busy_for_longer_than_a_link_may_be_silent() {
    // A sleeping worker counts as hanging, so the master would hand over if a replica could become master.
    let options = ["--cluster-node-timeout", "4000", "--cluster-replica-no-failover", "yes"];
    let set = ReplicaSet::formed(SUITE, "busy", &options);
    let (mut busy, mut blocked) = (set.service_client(1), set.service_client(2));
    send(&mut blocked, "BRPOP jobs 0");
    wait_for_blocked(&set, 0, 1);
    busy.set_timeout(TIMEOUT);
    dialogue(&mut busy, &[("DEBUG SLEEP 11", "OK"), ("LPUSH jobs one", "1")]);
    assert_eq!(blocked.read().expect("the connection is open").flat(), "jobs one");
}

#[test]
fn a_member_without_a_majority_names_the_recovery() {
    let mut set = ReplicaSet::formed(SUITE.with_medium_timers(), "no-majority", &[]);
    (0..2).for_each(|index| set.kill9(index));
    set.wait_until("status to name it", TIMEOUT, || {
        let text = tool(&format!("status --port {}", set.nodes[2].port)).unwrap_or_else(|it| it);
        (!text.contains("holdfast cluster recover") || !text.contains("no_majority")).then_some(text)
    });
    let mut spare = ReplicaSet::stopped(SUITE.with_medium_timers(), "no-majority-spare", 1, &[]);
    spare.restart_all();
    let refusal =
        tool(&format!("cluster add {} --port {}", spare.addresses()[0], set.nodes[2].port)).unwrap_err();
    assert!(refusal.contains("hears no majority"), "{refusal}");
}

#[test]
fn timed_a_member_that_is_cut_off_closes_its_port_and_its_clients_are_given_nothing() {
    let mut set = ReplicaSet::stopped(SUITE.with_short_timers(), "cut_off", 3, &[]);
    let metrics = free_port();
    set.nodes[0].add_options(&["--metrics-port", &metrics.to_string()]);
    set.restart_all();
    dialogue(
        &mut set.client(0),
        &[("GET k", "MASTERDOWN This replica set is not formed"), ("ROLE", "slave")],
    );
    for script in ["return redis.call('GET', 'k')", "return redis.call('INCR', 'k')"] {
        let refusal = set.client(0).call(&["EVAL", script, "0"]);
        assert!(refusal.is_error_code("MASTERDOWN"), "an undeclared key: {refusal}");
    }
    assert!(TcpStream::connect(set.service_address(0)).is_err());
    set.form();
    let (mut forwarded, mut own) = (set.service_client(1), set.service_client(0));
    send(&mut forwarded, "BRPOP jobs 0");
    wait_for_blocked(&set, 0, 1);
    set.pause(1);
    wait_for_blocked(&set, 0, 0);
    dialogue(&mut own, &[("LPUSH jobs one", "1"), ("LLEN jobs", "1")]);
    assert_eq!(web::get(metrics, "/readyz").0, 200);

    set.pause(2);
    let mut operator = set.client(0);
    send(&mut operator, "ACL SETUSER nobody");
    // The reply to this write would wait for ever, because both replicas are paused.
    send(&mut own, "SET k v");
    assert_closed(&mut own);
    set.wait_until("the port to close", TIMEOUT, || {
        TcpStream::connect(set.service_address(0)).ok().map(|_| "open".into())
    });
    assert_eq!(web::get(metrics, "/readyz").0, 503);
    dialogue(&mut set.client(0), &[("ROLE", "slave"), ("GET k", "MASTERDOWN"), ("KEYS *", "MASTERDOWN")]);
    assert!(say(&mut set.client(0), "INFO replication").contains("role:slave"));
    operator.set_timeout(TIMEOUT);
    let refusal = operator.read().unwrap();
    assert!(refusal.is_error_code("MASTERDOWN"), "{refusal}");

    [1, 2].into_iter().for_each(|member| set.resume(member));
    set.wait_until("the port to serve again", TIMEOUT, || {
        let reply = set.service_client(0).try_call(&["LLEN", "jobs"]).ok();
        (reply != Some(Reply::Integer(1))).then(|| format!("{reply:?}"))
    });
}

#[test]
fn timed_a_subscriber_that_returns_soon_after_an_election_hears_of_the_keys_that_were_due() {
    let mut set = ReplicaSet::formed_with_witness(SUITE, "due", &["--notify-keyspace-events", "Ex"]);
    dialogue(&mut set.service_client(0), &[("DEBUG SET-ACTIVE-EXPIRE 0", "OK"), ("SET due 1 PX 1", "OK")]);
    set.kill9(0);
    set.wait_until_promoted(1);
    let mut subscriber = set.service_client(1);
    dialogue(&mut subscriber, &[("SET first write", "OK")]);
    // Without the delay, the new master would search for expired keys three times meanwhile.
    std::thread::sleep(Duration::from_millis(300));
    dialogue(&mut subscriber, &[("SUBSCRIBE __keyevent@0__:expired", "subscribe")]);
    assert_eq!(subscriber.read().unwrap().array()[2].text(), "due");
}
