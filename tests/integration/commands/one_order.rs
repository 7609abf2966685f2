//! Replies, messages, key events, invalidations, the ends of subscriptions and administrators' commands fit
//! one order, however many workers a node has. `HOLDFAST_TEST_MINUTES` makes the check longer.
//!
//! Each write takes the next number from a counter and announces it. So a listener can tell from what it has
//! heard what must come next.

use std::time::{Duration, Instant};

use holdfast_harness::client::{Client, encode};
use holdfast_harness::peers;
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::long_run::setting;
use holdfast_test_support::needs::cannot_run;
use holdfast_test_support::wait::{TIMEOUT, wait_for};

const WRITE: &str = "local n = redis.call('INCR', 'count') redis.call('SET', n, 1) redis.call('DEL', n) redis.call('PUBLISH', 'numbers', n)";
const EVENTS: [&str; 2] = ["--notify-keyspace-events", "Eg"];

struct Listener {
    client: Client,
    /// While it is subscribed: the numbers of the last key event and of the last message.
    heard: Option<(u64, u64)>,
    /// The value of the counter in its cache.
    cached: Option<u64>,
}

impl Listener {
    /// Sends commands, the last of which answers with the counter. Checks all that comes up to that reply.
    fn read_counter(&mut self, lines: &[&str]) -> u64 {
        let requests = lines.iter().flat_map(|line| encode(&Vec::from_iter(line.split(' '))));
        self.client.send_raw(&Vec::from_iter(requests)).unwrap();
        loop {
            let frame = self.client.read().unwrap().flat();
            let (heard, cached) = (self.heard, self.cached);
            let demand =
                |holds: bool| assert!(holds, "`{frame}` after {heard:?}, with {cached:?} in the cache");
            let is_current = |number: u64| heard.is_none_or(|heard| heard == (number, number));
            match Vec::from_iter(frame.split(' '))[..] {
                ["OK" | "QUEUED"] => {}
                ["invalidate", _] => demand(self.cached.take().is_none_or(is_current)),
                ["pmessage", _, channel, number] => {
                    let (number, is_event) =
                        (number.parse::<u64>().unwrap(), u64::from(channel != "numbers"));
                    demand(heard == Some((number - is_event, number - 1)) && cached.is_none());
                    self.heard = Some((number, number - is_event));
                }
                ref reply => {
                    let number = reply[0].parse().expect(&frame);
                    demand(is_current(number) && cached.is_none_or(|cached| cached == number));
                    return *self.cached.insert(number);
                }
            }
        }
    }

    fn listen(mut client: Client, has_cache: bool, end: Instant) {
        client.run_all(&["HELLO 3", if has_cache { "CLIENT TRACKING ON" } else { "PING" }]);
        let mut it = Self { client, heard: None, cached: None };
        while Instant::now() < end {
            if fastrand::u8(..8) > 0 {
                it.read_counter(&["GET count"]);
            } else {
                let change = if it.heard.is_some() { "PUNSUBSCRIBE *" } else { "PSUBSCRIBE *" };
                let number = it.read_counter(&["MULTI", "GET count", change, "EXEC"]);
                it.heard = it.heard.xor(Some((number, number)));
            }
            it.cached.take_if(|_| !has_cache);
        }
    }
}

/// Stops writers that are in the middle of their work, in each way in turn. After the answer nothing changes.
fn administer(connect: &impl Fn(usize) -> Client, end: Instant) {
    /// It waits for its slot, and then takes a while before it writes a key that it has not named.
    const SLOW: &str = "for i = 1, 5e4 do end redis.call('INCR', 'named') redis.call('INCR', 'unnamed')";
    let (mut own, work) = (connect(0), encode(&["EVAL", SLOW, "1", "named"]).repeat(200));
    let ways: [&[&str]; 6] = [
        &["CLIENT PAUSE 600000 WRITE"],
        &["CLIENT KILL USER writer"],
        &["ACL SETUSER writer -eval"],
        &["ACL DELUSER writer"],
        &["CONFIG SET min-replicas-to-write 9"],
        &["MULTI", "CLIENT PAUSE 600000 WRITE", "GET named", "EXEC"],
    ];
    for (round, way) in
        ways.iter().cycle().enumerate().take_while(|(round, _)| *round < ways.len() || Instant::now() < end)
    {
        own.run_all(&["ACL SETUSER writer on nopass ~* +@all", "MSET named 0 unnamed 0"]);
        let mut writers = [1, 2, 3].map(connect);
        writers.iter_mut().for_each(|writer| drop(writer.run_all(&["AUTH writer any"])));
        writers.iter_mut().for_each(|writer| writer.send_raw(&work).unwrap());
        while own.say("GET unnamed") == "0" {}
        let answer = way.iter().fold(String::new(), |_, line| own.say(line));
        let seen = answer.strip_prefix("OK ").map_or_else(|| own.say("GET unnamed"), str::to_owned);
        own.run_all(&["ACL SETUSER writer", "CLIENT KILL USER writer"]);
        assert!(way[0].starts_with("ACL DEL") || !own.say("CLIENT LIST").contains("user=writer"));
        assert_eq!(own.say("GET named"), seen, "{way:?}");
        own.run_all(&["CLIENT UNPAUSE", "CONFIG SET min-replicas-to-write 0"]);
        for length in [round, round + 1000] {
            own.run_all(&[
                "MULTI",
                "CONFIG SET timeout 0",
                "EXEC",
                &format!("CONFIG SET slowlog-max-len {length}"),
            ]);
            assert_eq!(own.say("CONFIG GET slowlog-max-len"), format!("slowlog-max-len {length}"));
        }
    }
}

/// Runs `meanwhile` twice a second.
fn write_and_listen(
    connect: &impl Fn(usize) -> Client,
    has_caches: bool,
    time: Duration,
    mut meanwhile: impl FnMut(),
) {
    let end = Instant::now() + time;
    std::thread::scope(|scope| {
        let mut restless = connect(0);
        // In RESP2 a message after the confirmation would be taken for the next reply.
        scope.spawn(move || {
            while Instant::now() < end {
                assert_eq!(restless.say("SUBSCRIBE numbers"), "subscribe numbers 1");
                restless.send(&["UNSUBSCRIBE"]).unwrap();
                while restless.read().unwrap().flat().starts_with("message ") {}
            }
        });
        for number in 0..8 {
            let (mut writer, listener) = (connect(number), connect(number));
            scope.spawn(move || Listener::listen(listener, has_caches, end));
            scope.spawn(move || {
                while Instant::now() < end {
                    assert_eq!(writer.call(&["EVAL", WRITE, "1", "count"]).flat(), "Null");
                }
            });
        }
        while Instant::now() < end {
            std::thread::sleep(Duration::from_millis(500));
            meanwhile();
        }
    });
}

/// Checks without caches and then with them, because a node gathers messages only while it has none. A
/// subscriber of `other` must get all messages in the same order.
fn check(connect: impl Fn(usize) -> Client, other: &Node, time: Duration) {
    administer(&connect, Instant::now() + time / 3);
    let (mut own, mut subscriber) = (connect(0), other.client());
    own.run_all(&["SET count 0"]);
    subscriber.run_all(&["SUBSCRIBE numbers"]);
    let heard = std::thread::spawn(move || {
        let mut next =
            |number: &u64| subscriber.read().unwrap().flat() == format!("message numbers {number}");
        (1..).take_while(&mut next).count()
    });
    for has_caches in [false, true] {
        write_and_listen(&connect, has_caches, time / 3, || ());
    }
    own.run_all(&["PUBLISH numbers end"]);
    assert_eq!(heard.join().unwrap().to_string(), own.say("GET count"));
}

#[test]
fn all_that_clients_observe_fits_one_order() {
    let options = [&EVENTS[..], &["--io-threads", "8"]].concat();
    let time = Duration::from_secs(setting("HOLDFAST_TEST_MINUTES").map_or(5, |minutes| minutes * 20));
    let node = Node::temporary(crate::BINARY, &options);
    check(|_| node.client(), &node, time);
    let set = ReplicaSet::formed(crate::suite("one-order"), "set", &options);
    let replica = (set.wait_until_settled() + 1) % 3;
    check(|number| set.service_client(number % 3), &set.nodes[replica], time);
    // A handover empties caches, and a member's own port does not wait for subscribers.
    write_and_listen(&|number| set.service_client(number % 3), false, time, || {
        set.hand_over_to((set.master() + 1) % 3);
    });
}

#[test]
fn valkey_passes_the_same_check() {
    let Some(valkey) = peers::valkey() else { return cannot_run("Valkey is not installed") };
    let node = Node::temporary_peer(&valkey, &EVENTS);
    check(|_| node.client(), &node, Duration::from_secs(2));
}

#[test]
fn a_client_does_not_hear_what_it_has_published_before_it_subscribed() {
    let node = Node::temporary(crate::BINARY, &[]);
    let mut other = node.client();
    other.run_all(&["SSUBSCRIBE c"]);
    for (lines, replies) in [("CLIENT REPLY SKIP\nSPUBLISH c x\nMULTI\n", 3), ("MULTI\nSPUBLISH c x\n", 4)] {
        let mut client = node.client();
        client.send_raw(format!("{lines}SSUBSCRIBE c\nEXEC\n").as_bytes()).unwrap();
        (0..replies).for_each(|_| drop(client.read().unwrap()));
        assert_eq!(other.read().unwrap().flat(), "smessage c x");
        assert_eq!(client.say("SUNSUBSCRIBE"), "sunsubscribe c 0", "{lines}");
    }
}

#[test]
fn administrators_and_a_client_that_has_closed_its_side_are_answered_after_a_running_script() {
    let node = Node::temporary(crate::BINARY, &["--io-threads", "8"]);
    for lines in [
        "GET k\n",
        "CLIENT KILL TYPE normal SKIPME no\n",
        "HELLO 3\nCLIENT TRACKING ON\nMULTI\nCLIENT PAUSE 1 WRITE\nEXEC\n",
    ] {
        let (mut busy, mut own) = (node.client(), node.client());
        let logged = own.info::<u64>("master_repl_offset");
        busy.send(&["EVAL", "for i = 1, 6e7 do end redis.call('INCR', 'k')", "1", "k"]).unwrap();
        wait_for("the script", TIMEOUT, || {
            let has_begun = own.info::<u64>("longest_running_script_ms") > 50
                || own.info::<u64>("master_repl_offset") > logged;
            (!has_begun).then(String::new)
        });
        let mut piped = std::net::TcpStream::connect(node.address()).unwrap();
        std::io::Write::write_all(&mut piped, lines.as_bytes()).unwrap();
        piped.shutdown(std::net::Shutdown::Write).unwrap();
        assert_ne!(std::io::read_to_string(piped).unwrap(), "", "{lines}");
        assert_eq!(node.client().info::<u64>("longest_running_script_ms"), 0, "{lines}");
    }
}
