//! `holdfast proxy`: its clients stay connected whatever happens to a member.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use holdfast_harness::proxy::{MEMBER_OPTIONS, Proxy};
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::wait::{TIMEOUT, wait_for};

use super::SUITE;
use super::one_redis::{assert_closed, dialogue, say, send, wait_for_blocked};
use super::pops::await_reply;

/// Runs each of `faults` while a client counts through the proxy. Each reply must be the next number.
fn count_through(proxy: &Proxy, faults: impl FnOnce(&dyn Fn())) {
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, SeqCst);
        }
    }
    let (count, stops) = (AtomicU64::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let counter = scope.spawn(|| {
            let mut client = proxy.client();
            while !stops.load(SeqCst) {
                let reply = client.try_call(&["INCR", "counter"]);
                let reply = reply.unwrap_or_else(|error| panic!("{error}\n{}", proxy.log()));
                assert_eq!(reply.flat(), (count.fetch_add(1, SeqCst) + 1).to_string());
            }
        });
        let await_progress = || {
            let wanted = count.load(SeqCst) + 20;
            wait_for("the counter to rise", TIMEOUT, || {
                assert!(!counter.is_finished());
                (count.load(SeqCst) < wanted).then(|| proxy.log())
            });
        };
        let _stop = Stop(&stops);
        await_progress();
        faults(&await_progress);
    });
}

#[test]
fn sessions_outlive_a_handover_a_crash_and_a_silent_master() {
    let options = [&MEMBER_OPTIONS[..], &["--user", "app on >pw ~* &* +@all"]].concat();
    let mut set = ReplicaSet::formed(SUITE.with_medium_timers(), "proxy-failures", &options);
    // The proxy is given only the member that crashes.
    let proxy = Proxy::started(SUITE, &set, 1, &[]);
    let (mut idle, mut blocked, mut subscriber) = (proxy.client(), proxy.client(), proxy.client());
    dialogue(&mut idle, &[("AUTH app pw", "OK"), ("SELECT 3", "OK")]);
    let id = say(&mut idle, "CLIENT ID");
    dialogue(&mut idle, &[("MULTI", "OK"), ("ACL WHOAMI", "QUEUED"), ("INCR kept", "QUEUED")]);
    dialogue(&mut subscriber, &[("SUBSCRIBE news", "subscribe")]);
    send(&mut blocked, "BRPOP jobs 0");
    wait_for_blocked(&set, 0, 1);
    count_through(&proxy, |await_progress| {
        set.hand_over_to(1);
        await_progress();
        dialogue(&mut proxy.client(), &[("PUBLISH news moved", "1")]);
        assert_eq!(subscriber.read().unwrap().flat(), "message news moved");
        set.wait_until_settled();
        wait_for_blocked(&set, 1, 1);
        set.kill9(1);
        await_progress();
        assert_closed(&mut subscriber);
        set.restart(1);
        let master = set.wait_until_settled();
        proxy.wait_for_metric("answering_members", 3);
        wait_for_blocked(&set, master, 1);
        set.pause(master);
        await_progress();
        set.resume(master);
        await_progress();
    });
    dialogue(&mut idle, &[("EXEC", "app 1"), ("CLIENT ID", &id), ("EXISTS counter", "0")]);
    dialogue(&mut proxy.client(), &[("RPUSH jobs last", "1")]);
    assert_eq!(blocked.read().unwrap().flat(), "jobs last");
    proxy.wait_for_metric("abandoned_connections_total", 0);
}

#[test]
fn sessions_outlive_a_master_that_loses_its_majority_and_then_continues() {
    let options = [&MEMBER_OPTIONS[..], &["--cluster-replica-no-failover", "yes"]].concat();
    let set = ReplicaSet::formed(SUITE.with_medium_timers(), "proxy-minority", &options);
    let proxy = Proxy::started(SUITE, &set, 0, &[]);
    let [mut idle, mut blocked, mut producer] = [(); 3].map(|()| proxy.client());
    dialogue(&mut idle, &[("SELECT 3", "OK"), ("INCR kept", "1")]);
    send(&mut blocked, "BRPOP jobs 0");
    wait_for_blocked(&set, 0, 1);
    let mut observer = set.client(0);
    count_through(&proxy, |await_progress| {
        (1..3).for_each(|member| set.pause(member));
        // The job is popped, but its reply cannot be sent. So the pop is undone when the session is
        // suspended.
        send(&mut producer, "LPUSH jobs first");
        proxy.wait_for_metric("ready", 0);
        (1..3).for_each(|member| set.resume(member));
        await_progress();
    });
    assert_eq!([&mut producer, &mut blocked].map(|it| it.read().unwrap().flat()), ["1", "jobs first"]);
    dialogue(&mut idle, &[("INCR kept", "2"), ("SELECT 0", "OK"), ("LLEN jobs", "0")]);
    assert!(observer.info::<u64>("resumed_sessions") >= 4);
    proxy.wait_for_metric("master_changes_total", 0);
}

#[test]
fn timed_a_master_that_runs_one_long_command_keeps_the_proxys_clients_and_its_script_can_be_killed() {
    let options = ["--cluster-node-timeout", "1000", "--io-threads", "1"];
    let set = ReplicaSet::master_and_spare(SUITE, "proxy-busy", &[&MEMBER_OPTIONS[..], &options].concat());
    let proxy = Proxy::spawn(SUITE, &set, 0, holdfast_harness::proxy::SECRET, &[]);
    proxy.wait_for_metric("ready", 1);
    let (mut client, mut other) = (proxy.client(), proxy.client());
    dialogue(&mut other, &[("PING", "PONG")]);
    // A link is given up after the node timeout plus 5 s of silence.
    dialogue(&mut set.client(0), &[("DEBUG SLEEP 7.5", "OK")]);
    dialogue(&mut client, &[("PING", "PONG")]);
    send(&mut client, "EVAL while~~true~~do~~end 0");
    await_reply(&mut other, "SCRIPT KILL", "OK");
    assert!(client.read().unwrap().flat().contains("killed"));
}

#[test]
fn jobs_are_confirmed_through_the_proxy_and_return_if_the_proxy_dies() {
    let guarded = ["--at-least-once-keys", "jobs", "--at-least-once-confirm-time", "0"];
    let options = [&MEMBER_OPTIONS[..], &guarded].concat();
    let mut set = ReplicaSet::formed(SUITE.with_medium_timers(), "proxy-jobs", &options);
    let proxy = Proxy::started(SUITE, &set, 0, &[]);
    let (mut confirms, mut holds) = (proxy.client(), proxy.client());
    dialogue(&mut confirms, &[("RPUSH jobs a b c", "3"), ("LPOP jobs", "a"), ("PING", "PONG")]);
    dialogue(&mut holds, &[("LPOP jobs", "b")]);
    dialogue(&mut confirms, &[("LPOP jobs", "c")]);
    set.kill9(0);
    let mut observer = set.client(set.master());
    // The third job is confirmed at the new master, and the second stays in flight.
    dialogue(&mut confirms, &[("LLEN jobs", "0")]);
    wait_for("one job in flight", TIMEOUT, || {
        Some(observer.info::<u64>("elements_in_flight")).filter(|count| *count != 1).map(|it| it.to_string())
    });
    dialogue(&mut confirms, &[("LLEN jobs", "0")]);
    drop(proxy);
    await_reply(&mut observer, "LRANGE jobs 0 -1", "b");
}

#[test]
fn a_stopping_proxy_lets_a_transaction_end_and_removes_its_socket() {
    let set = ReplicaSet::master_and_spare(SUITE, "proxy-stop", &MEMBER_OPTIONS);
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("socket");
    let options = ["--unixsocket", path.to_str().unwrap(), "--maxclients", "3"];
    let mut proxy = Proxy::spawn(SUITE, &set, 0, holdfast_harness::proxy::SECRET, &options);
    proxy.wait_for_metric("ready", 1);
    assert_eq!([proxy.get("/healthz").0, proxy.get("/readyz").0], [200, 200]);
    let (mut on_socket, mut reply) = (UnixStream::connect(&path).unwrap(), [0; 7]);
    on_socket.write_all(b"PING\r\n").and_then(|()| on_socket.read_exact(&mut reply)).unwrap();
    assert_eq!(&reply, b"+PONG\r\n");
    let (mut in_transaction, mut blocked) = (proxy.client(), proxy.client());
    dialogue(&mut in_transaction, &[("MULTI", "OK"), ("INCR key", "QUEUED")]);
    send(&mut blocked, "BRPOP jobs 0");
    wait_for_blocked(&set, 0, 1);
    assert!(proxy.client().read().unwrap().flat().contains("max number of clients"));
    proxy.begin_to_stop();
    assert_closed(&mut blocked);
    dialogue(&mut in_transaction, &[("EXEC", "1")]);
    assert_closed(&mut in_transaction);
    drop((blocked, in_transaction, on_socket));
    assert!(proxy.wait().success() && !path.exists());
}

#[test]
fn a_proxy_with_a_wrong_secret_is_alive_but_not_ready_and_says_why() {
    let options = [&MEMBER_OPTIONS[..], &["--proxy-secret-previous", "old"]].concat();
    let set = ReplicaSet::master_and_spare(SUITE, "proxy-secrets", &options);
    let [old, wrong] = ["old", "for members"].map(|secret| Proxy::spawn(SUITE, &set, 0, secret, &[]));
    old.wait_for_metric("ready", 1);
    wait_for("advice", TIMEOUT, || Some(wrong.log()).filter(|log| !log.contains("proxy-secret")));
    assert_eq!([wrong.get("/healthz").0, wrong.get("/readyz").0], [200, 503]);
    assert!(!wrong.log().contains("for members"));
}

#[test]
fn a_proxy_that_is_given_a_port_for_clients_names_the_bus_port() {
    let set = ReplicaSet::master_and_spare(SUITE, "proxy-wrong-port", &MEMBER_OPTIONS);
    let address = set.service_address(0).to_string();
    let proxy = Proxy::spawn(SUITE, &set, 0, holdfast_harness::proxy::SECRET, &["--member", &address]);
    wait_for("advice", TIMEOUT, || Some(proxy.log()).filter(|log| !log.contains("bus port")));
}
