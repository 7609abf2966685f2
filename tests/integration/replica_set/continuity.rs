//! What outlives a change of master besides the data: cursors, waits, scripts, settings and open
//! transactions.

use std::collections::BTreeSet;

use holdfast_harness::client::Client;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::wait::TIMEOUT;

use super::SUITE;
use super::one_redis::{assert_closed, dialogue, say, send, wait_for_blocked};

/// Adds the next page to `seen`, and returns the next cursor.
fn scan(client: &mut Client, command: &str, cursor: &str, seen: &mut Vec<String>) -> String {
    let mut reply = client.call_line(&format!("{command} {cursor} COUNT 300")).array();
    seen.extend(reply.pop().unwrap().array().iter().map(|element| element.text()));
    reply[0].text()
}

#[test]
fn a_scan_goes_on_with_a_shared_secret_and_begins_again_without_one() {
    for options in [&["--cluster-secret", "a secret"][..], &[]] {
        let set = ReplicaSet::formed(SUITE, &format!("scans-{}", options.len()), options);
        let mut client = set.service_client(2);
        let names: Vec<String> = (0..1000).map(|number| format!("{{t}}{number}")).collect();
        client.run_all(&[
            &format!("MSET {} 1", names.join(" 1 ")),
            &format!("SADD {{t}}set {}", names.join(" ")),
        ]);
        let mut scans = ["SSCAN {t}set", "SCAN"].map(|command| {
            let mut seen = Vec::new();
            (command, scan(&mut client, command, "0", &mut seen), seen)
        });
        set.hand_over_to(1);
        for (command, cursor, seen) in &mut scans {
            while cursor != "0" {
                *cursor = scan(&mut client, command, cursor, seen);
            }
            let distinct: BTreeSet<_> = seen.iter().collect();
            assert!(names.iter().all(|name| distinct.contains(name)), "{command} has skipped elements");
            assert!(options.is_empty() || distinct.len() == seen.len(), "{command} has begun again");
        }
    }
}

#[test]
fn blocked_clients_go_on_waiting_in_their_order_whatever_their_key_holds() {
    let set = ReplicaSet::formed(SUITE, "waits", &[]);
    let mut waiting = [0, 1, 2, 3, 4, 5].map(|number| {
        let mut client = set.service_client(2 - number % 3);
        send(&mut client, "BLPOP key 0");
        wait_for_blocked(&set, 0, number as u64 + 1);
        client
    });
    let mut other = set.service_client(0);
    dialogue(&mut other, &[("SET key text", "OK")]);
    set.hand_over_to(1);
    wait_for_blocked(&set, 1, 6);
    dialogue(&mut other, &[("DEL key", "1"), ("RPUSH key 0 1 2 3 4 5", "6")]);
    for (number, client) in waiting.iter_mut().enumerate() {
        assert_eq!(client.read().unwrap().flat(), format!("key {number}"));
    }
}

#[test]
fn loaded_scripts_their_flush_and_settings_outlive_an_election() {
    let mut set = ReplicaSet::formed(SUITE.with_medium_timers(), "election", &[]);
    let mut client = set.service_client(1);
    let flushed = say(&mut client, "SCRIPT LOAD return~~1");
    for replica in [1, 2] {
        assert_eq!(say(&mut set.client(replica), "SCRIPT LOAD return~~1"), flushed);
    }
    dialogue(
        &mut client,
        &[("SCRIPT FLUSH", "OK"), ("CONFIG SET notify-keyspace-events Ex maxmemory 1gb", "OK")],
    );
    // A replica has no lease, and needs none for a script that reads without naming a key.
    dialogue(&mut set.client(2), &[("EVAL return(redis.call('exists','none')) 0", "0")]);
    dialogue(&mut set.client(2), &[("CONFIG SET at-least-once-keys jobs:*", "OK")]);
    dialogue(&mut client, &[("CONFIG SET min-replicas-to-write 5", "OK"), ("SET key value", "NOREPLICAS")]);
    let kept = say(&mut client, "SCRIPT LOAD return~~2");
    set.kill9(0);
    let mut client = set.service_client(set.master());
    dialogue(
        &mut client,
        &[(&format!("EVALSHA {kept} 0"), "2"), (&format!("EVALSHA {flushed} 0"), "NOSCRIPT")],
    );
    for (name, value) in
        [("notify-keyspace-events", "xE"), ("at-least-once-keys", "jobs:*"), ("maxmemory", "1073741824")]
    {
        assert_eq!(say(&mut client, &format!("CONFIG GET {name}")), format!("{name} {value}"));
    }
}

#[test]
fn a_new_pattern_in_one_file_holds_for_all_members_and_an_old_one_takes_nothing_back() {
    let mut set = ReplicaSet::formed(SUITE, "patterns", &["--at-least-once-keys", "old"]);
    let await_value = |set: &ReplicaSet, value: &str| {
        set.wait_until("all members to have the value", TIMEOUT, || {
            (0..3)
                .map(|member| set.ask(member, &["CONFIG", "GET", "at-least-once-keys"]).flat())
                .find(|it| !it.ends_with(value))
        });
    };
    set.nodes[1].add_options(&["--at-least-once-keys", "new"]);
    for member in [1, 2] {
        set.stop(member);
        set.restart(member);
        await_value(&set, "new");
        set.wait_until_settled();
    }
    assert!(set.nodes[2].log().contains("the value that is stored for all nodes overrides"));
}

#[test]
fn waitaof_does_not_wait_for_the_replicas_next_periodic_sync() {
    let set = ReplicaSet::formed(SUITE, "waitaof", &[]);
    let (mut client, began) = (set.service_client(0), std::time::Instant::now());
    // With a sync a second, these rounds could not end within the longest wait of a test.
    for _ in 0..=TIMEOUT.as_secs() + 10 {
        dialogue(&mut client, &[("SET key value", "OK"), ("WAITAOF 1 2 0", "1 2")]);
        assert!(began.elapsed() < TIMEOUT);
    }
}

#[test]
fn timed_a_member_that_stops_lets_an_open_transaction_end() {
    for member in [0, 1] {
        let set = ReplicaSet::formed(SUITE, &format!("open-transaction-{member}"), &[]);
        let (mut idle, mut client) = (set.service_client(member), set.service_client(member));
        dialogue(&mut client, &[("WATCH key", "OK")]);
        dialogue(&mut idle, &[("PING", "PONG")]);
        set.nodes[member].signal(libc::SIGTERM);
        assert_closed(&mut idle);
        dialogue(&mut client, &[("MULTI", "OK"), ("INCR key", "QUEUED"), ("EXEC", "1")]);
        assert_closed(&mut client);
    }
}
