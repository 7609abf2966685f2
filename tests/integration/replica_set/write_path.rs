//! Which of the master's threads a write depends on.

use std::time::{Duration, Instant};

use holdfast_harness::client::encode;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::wait::{TIMEOUT, wait_for};

use super::SUITE;

#[test]
fn a_worker_sends_a_small_write_and_takes_its_acknowledgements_without_another_thread() {
    let set = ReplicaSet::formed(SUITE, "one-thread", &[]);
    let (mut client, sleeps) = (set.service_client(0), || set.nodes[0].sleeps_of_threads("stream")[0]);
    // Under `local` no reply waits for the log, but WAIT needs the same acknowledgements.
    for (write_ack, lines) in [("in-sync", &["INCR counter"][..]), ("local", &["INCR counter", "WAIT 2 0"])] {
        set.client(0).run_all(&[&format!("CONFIG SET write-ack {write_ack}")]);
        let requests = Vec::from_iter(lines.iter().flat_map(|line| encode(&Vec::from_iter(line.split(' ')))));
        let (before, began) = (sleeps(), Instant::now());
        for _ in 0..1000 {
            client.send_raw(&requests).unwrap();
            lines.iter().for_each(|_| assert!(client.read().unwrap().integer() > 0));
        }
        // Its timers wake that thread, too. One compares the replicas every 10 ms.
        let (allowed, woken) = (300 + began.elapsed().as_millis() as u64 / 6, sleeps() - before);
        assert!(
            woken < allowed,
            "{write_ack}: 1000 writes have woken the thread of the streams {woken} times"
        );
    }
}

#[test]
fn writes_go_on_while_the_worker_that_has_sent_the_last_one_is_busy() {
    // A sleeping worker counts as hanging, so the master would hand over if a replica could become master.
    let set = ReplicaSet::formed(
        SUITE,
        "busy-sender",
        &["--io-threads", "2", "--cluster-replica-no-failover", "yes"],
    );
    let mut clients = Vec::from_iter((0..4).map(|_| set.client(0)));
    let mut busy = clients.remove(0);
    busy.run_all(&["SET k v", "SET k v"]);
    busy.send(&["DEBUG", "SLEEP", "1000"]).unwrap();
    // Find a client of the other worker: it still answers when the busy one has had time to begin.
    std::thread::sleep(Duration::from_millis(100));
    for client in &mut clients {
        client.send(&["PING"]).unwrap();
        client.set_timeout(Duration::from_millis(10));
    }
    let mut free = None;
    wait_for("a client of the other worker", TIMEOUT, || {
        free = clients.iter_mut().position(|client| client.read().is_ok());
        free.is_none().then(|| "none answers".to_owned())
    });
    let client = &mut clients[free.unwrap()];
    client.set_timeout(TIMEOUT);
    // The thread of the streams sends the large value.
    for bytes in [1, 100_000].repeat(20) {
        assert!(client.call(&["SET", "k", &"x".repeat(bytes)]).is_ok());
    }
    assert!(client.say("WAITAOF 0 2 0").ends_with('2'));
}
