//! PUBLISH and SUBSCRIBE. What clients receive is compared with redis-server. In a cluster, the subscribers
//! of every node get a message, but never one about a write that is not acknowledged.

use std::io::{BufRead, BufReader, Write};
use std::net::{Shutdown, TcpStream};
use std::time::{Duration, Instant};

use holdfast_harness::client::{Client, Reply};
use holdfast_harness::cluster::{ClusterUnderTest, Suite};
use holdfast_harness::process::Node;
use holdfast_test_support::wait::{TIMEOUT, wait_until};

use crate::slot_migration::migrations::move_slots;

const SUITE: Suite = crate::suite("pubsub");

/// Everything that the clients of the scenario receive, in order.
fn received_messages(node: &Node) -> Vec<String> {
    let mut received = Vec::new();
    let mut subscriber = node.client();
    let mut other = node.client();
    let mut call = |name: &str, client: &mut Client, args: &str, replies: usize| {
        client.send(&args.split(' ').collect::<Vec<_>>()).expect("sent");
        for _ in 0..replies {
            received.push(format!("{name} {args}: {}", client.read().expect("an answer")));
        }
    };
    call("subscriber", &mut subscriber, "SUBSCRIBE a b a", 3);
    call("subscriber", &mut subscriber, "PSUBSCRIBE a* z?", 2);
    call("other", &mut other, "PUBLISH a 1", 1);
    call("subscriber", &mut subscriber, "PING", 3);
    call("subscriber", &mut subscriber, "PING x", 1);
    call("subscriber", &mut subscriber, "GET k", 1);
    call("other", &mut other, "PUBLISH nobody 1", 1);
    call("other", &mut other, "PUBSUB CHANNELS", 0);
    drop(other.read());
    for args in [
        "PUBSUB CHANNELS a*",
        "PUBSUB NUMSUB a b none",
        "PUBSUB NUMPAT",
        "PUBSUB NUMSUB",
        "PUBSUB",
        "PUBSUB WHAT",
        "PUBLISH a",
    ] {
        call("other", &mut other, args, 1);
    }
    call("subscriber", &mut subscriber, "PUNSUBSCRIBE", 0);
    // The two patterns may end in any order.
    let mut ended: Vec<String> = (0..2).map(|_| subscriber.read().expect("an answer").to_string()).collect();
    ended.iter_mut().for_each(|line| line.truncate(line.find("Integer").unwrap_or(0)));
    ended.sort_unstable();
    received.extend(ended);
    let mut call = |name: &str, client: &mut Client, args: &str, replies: usize| {
        client.send(&args.split(' ').collect::<Vec<_>>()).expect("sent");
        for _ in 0..replies {
            received.push(format!("{name} {args}: {}", client.read().expect("an answer")));
        }
    };
    for (args, replies) in [("MULTI", 1), ("PUBLISH b 2", 1), ("SET k v", 1), ("PUBLISH b 3", 1), ("EXEC", 1)]
    {
        call("other", &mut other, args, replies);
    }
    call("subscriber", &mut subscriber, "UNSUBSCRIBE a", 3);
    call("subscriber", &mut subscriber, "UNSUBSCRIBE none", 1);
    call("subscriber", &mut subscriber, "UNSUBSCRIBE", 1);
    call("subscriber", &mut subscriber, "UNSUBSCRIBE", 1);
    call("subscriber", &mut subscriber, "GET k", 1);
    call("other", &mut other, "PUBLISH b 4", 1);
    call("subscriber", &mut subscriber, "SUBSCRIBE a", 1);
    call("subscriber", &mut subscriber, "RESET", 1);
    call("other", &mut other, "PUBLISH a 5", 1);
    // With RESP3 a subscriber may send any command.
    drop(subscriber.call(&["HELLO", "3"]));
    call("subscriber", &mut subscriber, "SUBSCRIBE c", 1);
    call("subscriber", &mut subscriber, "GET k", 1);
    call("subscriber", &mut subscriber, "PING", 1);
    call("other", &mut other, "PUBLISH c 6", 1);
    received.push(subscriber.read().expect("a message").to_string());
    drop(subscriber);
    received
}

#[test]
fn subscribers_get_the_same_messages_as_with_redis() {
    let ours = Node::temporary(SUITE.binary, &["--io-threads", "2"]);
    let theirs = Node::redis_server();
    let (ours, theirs) = (received_messages(&ours), received_messages(&theirs));
    for (ours, theirs) in ours.iter().zip(&theirs) {
        assert_eq!(ours, theirs, "holdfast, redis-server");
    }
    assert_eq!(ours.len(), theirs.len());
}

#[test]
fn messages_of_one_client_and_its_scripts_keep_their_order() {
    let node = Node::temporary(SUITE.binary, &["--io-threads", "2", "--appendfsync", "always"]);
    let (mut subscriber, mut other) = (node.client(), node.client());
    subscriber.call(&["SUBSCRIBE", "c"]);
    let mut expected = Vec::new();
    for number in 0..500 {
        // Some messages have to wait until a write is on the disk, others do not.
        if number % 3 == 0 {
            other.send(&["SET", "k", "v"]).expect("sent");
        }
        let text = number.to_string();
        match number % 2 {
            0 => other.send(&["PUBLISH", "c", &text]).expect("sent"),
            _ => {
                other.send(&["EVAL", "return redis.call('publish', 'c', ARGV[1])", "0", &text]).expect("sent")
            }
        }
        expected.push(text);
    }
    let received: Vec<String> = (0..500)
        .map(|_| subscriber.read().expect("a message").array().pop().expect("its text").text())
        .collect();
    assert_eq!(received, expected);
}

#[test]
fn a_subscriber_that_does_not_read_is_disconnected_and_takes_limited_memory() {
    let node = Node::temporary(SUITE.binary, &[]);
    let (mut slow, mut subscriber, mut other) = (node.client(), node.client(), node.client());
    slow.call(&["SUBSCRIBE", "c"]);
    subscriber.call(&["SUBSCRIBE", "c"]);
    let message = "x".repeat(1 << 20);
    let deadline = Instant::now() + TIMEOUT;
    while other.call(&["PUBLISH", "c", &message]).integer() == 2 {
        assert_eq!(subscriber.read().expect("a message").array()[2].text().len(), message.len());
        assert!(Instant::now() < deadline, "the slow client is still connected");
    }
    assert!(node.resident_kib() < 300 << 10, "{} KiB", node.resident_kib());
}

#[test]
fn messages_reach_all_nodes_but_not_before_earlier_writes_are_acknowledged() {
    let options = ["--client-query-buffer-limit", "16mb"];
    let cluster = ClusterUnderTest::formed(SUITE, "cluster", &options);
    let (master, replica) = cluster.shards(0)[1];
    cluster.wait_caught_up(master, replica);
    let mut subscribers: Vec<Client> = (0..6).map(|node| cluster.client(node)).collect();
    subscribers.iter_mut().for_each(|client| drop(client.call(&["SUBSCRIBE", "news"])));
    let text = |message: Reply| message.array()[2].text();
    let mut other = cluster.client(master);
    other.set_timeout(TIMEOUT);
    assert_eq!(other.call(&["PUBLISH", "news", "first"]).integer(), 1);
    for client in &mut subscribers {
        assert_eq!(text(client.read().expect("a message")), "first");
    }
    let key = cluster.key_served_by(master, "told");
    cluster.pause(replica);
    other.send(&["SET", &key, "v"]).expect("sent");
    other.send(&["PUBLISH", "news", "it is set"]).expect("sent");
    for client in [master, (replica + 1) % 6] {
        subscribers[client].set_timeout(Duration::from_millis(300));
        assert!(
            subscribers[client].read().is_err(),
            "a message tells of a write that the replica does not have"
        );
        subscribers[client].set_timeout(TIMEOUT);
    }
    // Messages that are held back have the same memory limit as requests that have not run yet.
    let (mut flood, message) = (cluster.client(master), "x".repeat(1 << 20));
    flood.send(&["SET", &key, "v"]).expect("sent");
    // The connection is closed only when its held reply has left, so its sender waits until then.
    let flood =
        std::thread::spawn(move || (0..400).any(|_| flood.send(&["PUBLISH", "quiet", &message]).is_err()));
    cluster.wait_until("the limit to be reached", TIMEOUT, || {
        let count: u64 = cluster.client(master).info("client_query_buffer_limit_disconnections");
        (count == 0 && !flood.is_finished()).then(String::new)
    });
    let resident_mib = cluster.nodes[master].resident_kib() >> 10;
    cluster.resume(replica);
    let is_disconnected = flood.join().expect("it does not panic");
    assert!(is_disconnected && resident_mib < 200, "{is_disconnected}, {resident_mib} MiB");
    assert!(other.read().expect("an answer").is_ok());
    assert_eq!(text(subscribers[master].read().expect("a message")), "it is set");
}

#[test]
fn shard_channel_messages_reach_all_nodes_of_the_shard() {
    let cluster = ClusterUnderTest::formed(SUITE, "sharded", &[]);
    let master = cluster.shards(0)[0].0;
    let replica = cluster.replica_of(0, master);
    let other = (0..6).find(|&node| node != master && node != replica).expect("there are six");
    let channel = cluster.key_served_by(master, "channel");
    let refused = cluster.ask(other, &["SSUBSCRIBE", &channel]);
    assert!(refused.is_error_code("MOVED"), "{refused}");
    let mut subscribers = [master, replica].map(|node| cluster.client(node));
    for subscriber in &mut subscribers {
        let joined = subscriber.call(&["SSUBSCRIBE", &channel]).array();
        assert_eq!((joined[0].text().as_str(), joined[2].integer()), ("ssubscribe", 1));
    }
    assert!(cluster.ask(other, &["SPUBLISH", &channel, "x"]).is_error_code("MOVED"));
    for sender in [master, replica] {
        assert_eq!(cluster.ask(sender, &["SPUBLISH", &channel, "said"]), Reply::Integer(1));
        for subscriber in &mut subscribers {
            let received: Vec<String> =
                subscriber.read().expect("a message").array().iter().map(Reply::text).collect();
            assert_eq!(received, ["smessage", &channel, "said"]);
        }
    }
    // A transaction with a channel needs no READONLY on a replica.
    let mut queues = cluster.client(replica);
    queues.call(&["MULTI"]);
    queues.call(&["SPUBLISH", &channel, "queued"]);
    assert_eq!(queues.call(&["EXEC"]).array(), [Reply::Integer(1)]);
    for subscriber in &mut subscribers {
        assert_eq!(subscriber.read().expect("a message").array()[2].text(), "queued");
    }
    queues.call(&["MULTI"]);
    queues.call(&["SSUBSCRIBE", &channel]);
    assert_eq!(queues.call(&["EXEC"]).array().remove(0).array()[0].text(), "ssubscribe");
    // PUBLISH to a channel of the same name does not reach the subscribers of the shard channel.
    cluster.ask(master, &["PUBLISH", &channel, "aside"]);
    cluster.ask(master, &["SPUBLISH", &channel, "last"]);
    for subscriber in &mut subscribers {
        assert_eq!(subscriber.read().expect("a message").array()[2].text(), "last");
    }
}

#[test]
fn a_shard_subscription_ends_when_its_slot_moves() {
    let cluster = ClusterUnderTest::formed(SUITE, "moved", &[]);
    let (master, replica) = cluster.shards(0)[0];
    let target = cluster.shards(0)[1].0;
    let [moving, staying] = ["moving", "staying"].map(|name| cluster.key_served_by(master, name));
    let mut subscribers = [master, replica].map(|node| cluster.client(node));
    subscribers[1].call(&["HELLO", "3"]);
    for subscriber in &mut subscribers {
        subscriber.call(&["SSUBSCRIBE", &moving]);
        subscriber.call(&["SSUBSCRIBE", &staying]);
    }
    let slot = cluster.ask(master, &["CLUSTER", "KEYSLOT", &moving]).integer() as u16;
    move_slots(&cluster, master, target, slot, slot);
    for subscriber in &mut subscribers {
        assert_eq!(subscriber.read().expect("a notice").flat(), format!("sunsubscribe {moving} 1"));
    }
    assert_eq!(cluster.ask(master, &["PUBSUB", "SHARDCHANNELS"]).flat(), staying);
    assert_eq!(cluster.ask(master, &["SPUBLISH", &staying, "still"]), Reply::Integer(1));
    for subscriber in &mut subscribers {
        assert_eq!(subscriber.read().expect("a message").flat(), format!("smessage {staying} still"));
    }
}

#[test]
fn messages_published_before_reset_arrive_before_its_reply() {
    let node = Node::temporary(SUITE.binary, &["--io-threads", "2"]);
    let message = "x".repeat(10_000);
    for end in [&["RESET"][..], &["UNSUBSCRIBE", "news"]] {
        let (mut subscriber, mut publisher) = (node.client(), node.client());
        subscriber.call(&["SUBSCRIBE", "news"]);
        for _ in 0..500 {
            publisher.call(&["PUBLISH", "news", &message]);
        }
        subscriber.send(end).expect("sent");
        subscriber.send(&["ECHO", "after"]).expect("sent");
        let mut messages = 0;
        loop {
            match subscriber.read().expect("an answer") {
                Reply::Array(args) if args[0].text() == "message" => messages += 1,
                Reply::Array(_) | Reply::Simple(_) => break,
                other => panic!("{other}"),
            }
        }
        assert_eq!((messages, subscriber.read().expect("an answer").text().as_str()), (500, "after"));
    }
    // A client also gets what it has published itself, even if it sends everything at once.
    for end in [&["RESET"][..], &["UNSUBSCRIBE", "news"]] {
        let mut client = node.client();
        let mut packet = Vec::new();
        for args in [&["HELLO", "3"][..], &["SUBSCRIBE", "news"], &["PUBLISH", "news", "own"], end] {
            write!(packet, "*{}\r\n", args.len()).expect("written");
            args.iter().for_each(|word| write!(packet, "${}\r\n{word}\r\n", word.len()).expect("written"));
        }
        client.send_raw(&packet).expect("sent");
        // HELLO's reply, the subscription, the number of receivers, the message, and the end.
        let answers: Vec<String> = (0..5).map(|_| client.read().expect("an answer").flat()).collect();
        assert!(answers[2..4].contains(&"message news own".to_owned()), "{answers:?}");
    }
    // No message may appear inside the reply of a transaction.
    let (mut subscriber, mut publisher) = (node.client(), node.client());
    subscriber.call(&["HELLO", "3"]);
    subscriber.call(&["SUBSCRIBE", "news"]);
    for args in [&["MULTI"][..], &["ECHO", "a"], &["UNSUBSCRIBE", "news"], &["ECHO", "b"]] {
        subscriber.call(args);
    }
    subscriber.send(&["EXEC"]).expect("sent");
    publisher.call(&["PUBLISH", "news", "late"]);
    let replies = loop {
        let reply = subscriber.read().expect("an answer").array();
        if reply[0].text() == "a" {
            break reply;
        }
    };
    assert_eq!((replies.len(), replies[2].text().as_str()), (3, "b"));
}

#[test]
fn a_subscriber_that_is_far_behind_gets_the_reply_to_its_request() {
    let node = Node::temporary(SUITE.binary, &[]);
    let publish = "for i = 1, 1500 do redis.call('PUBLISH', 'news', ('x'):rep(5000)) end";
    // Whether the request arrives while the connection waits for the socket depends on the kernel.
    for is_half_closed in [false, true].repeat(4) {
        let mut subscriber = TcpStream::connect(node.address()).unwrap();
        subscriber.set_read_timeout(Some(TIMEOUT)).unwrap();
        subscriber.write_all(b"SUBSCRIBE news\r\n").unwrap();
        wait_until("the subscription", || node.say("PUBSUB NUMSUB news") == "news 1");
        node.client().call(&["EVAL", publish, "0"]);
        wait_until("a full socket", || !node.say("CLIENT LIST TYPE pubsub").contains(" omem=0 "));
        subscriber.write_all(b"UNSUBSCRIBE\r\n").unwrap();
        if is_half_closed {
            subscriber.shutdown(Shutdown::Write).unwrap();
        }
        let mut lines = BufReader::new(subscriber).lines();
        assert!(lines.any(|line| line.unwrap() == "unsubscribe"), "half closed: {is_half_closed}");
    }
}
