//! To its clients a replica set is one plain Redis, on the service port of every member.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::process::{Command, Stdio};

use holdfast_harness::certificates::make_certificates;
use holdfast_harness::client::{Client, Reply, encode};
use holdfast_harness::cluster::text_of;
use holdfast_harness::cluster_view::info_number;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::wait::TIMEOUT;

use super::SUITE;

/// Sends a command whose arguments are separated by spaces. Within an argument `~~` stands for a space.
pub fn say(client: &mut Client, command: &str) -> String {
    send(client, command);
    client.read().unwrap_or_else(|error| panic!("{command}: {error}")).flat()
}

/// Like `say`, without waiting for the reply.
pub fn send(client: &mut Client, command: &str) {
    let words: Vec<String> = command.split(' ').map(|word| word.replace("~~", " ")).collect();
    client.send(&words).expect("the connection is open");
}

/// Each reply must begin with the text beside its command.
pub fn dialogue(client: &mut Client, lines: &[(&str, &str)]) {
    for (command, expected) in lines {
        let reply = say(client, command);
        assert!(reply.starts_with(expected), "{command}: {reply}");
    }
}

/// The connection must end before anything more comes.
pub fn assert_closed(client: &mut Client) {
    let error = client.read().expect_err("the connection is closed");
    assert_ne!(error.kind(), std::io::ErrorKind::WouldBlock, "the connection stays open");
}

/// Waits until a member has this many blocked clients.
pub fn wait_for_blocked(set: &ReplicaSet, member: usize, count: u64) {
    set.wait_until("blocked clients", TIMEOUT, || {
        let found = info_number(set.nodes[member].address(), "blocked_clients").ok();
        (found != Some(count)).then(|| format!("{found:?}, not {count}"))
    });
}

#[test]
fn a_write_without_a_reply_may_wait_for_replicas_after_all_earlier_replies_were_sent() {
    let set = ReplicaSet::formed(SUITE, "unwanted-reply", &[]);
    for member in 0..3 {
        let (mut writes, mut reads) = (set.service_client(member), set.service_client(member));
        writes.send_raw(format!("PING\r\nCLIENT REPLY SKIP\r\nSET key {member}\r\n").as_bytes()).unwrap();
        assert!(writes.read().unwrap().is_pong());
        // The master shows the value only when the write is committed.
        set.wait_until("the write to be committed", TIMEOUT, || {
            Some(say(&mut reads, "GET key")).filter(|value| *value != member.to_string())
        });
        dialogue(&mut writes, &[("ECHO next", "next"), ("SET key later", "OK")]);
    }
}

#[test]
fn a_client_gets_no_reply_that_it_has_switched_off_and_no_message_from_before_it_subscribed() {
    let set = ReplicaSet::formed(SUITE, "unwanted", &["--client-output-buffer-limit", "normal 1mb 0 0"]);
    for member in [0, 1] {
        let mut client = set.service_client(member);
        for (pipeline, replies) in [
            ("SETRANGE large 3000000 x|CLIENT REPLY SKIP|GET large|PING", "3000001|PONG"),
            ("CLIENT REPLY OFF|MULTI|SUBSCRIBE news|DISCARD|CLIENT REPLY ON", "OK"),
            ("SET k v|PUBLISH news old|SUBSCRIBE news", "OK|0|subscribe news 1"),
            ("UNSUBSCRIBE", "unsubscribe news 0"),
        ] {
            client.send_raw((pipeline.replace('|', "\r\n") + "\r\n").as_bytes()).unwrap();
            replies.split('|').for_each(|reply| assert_eq!(client.read().expect(pipeline).flat(), reply));
        }
    }
}

#[test]
fn every_member_forwards_to_one_plain_redis() {
    let set = ReplicaSet::formed(SUITE, "plain", &[]);
    for member in 0..3 {
        let mut client = set.service_client(member);
        dialogue(
            &mut client,
            &[
                ("FLUSHALL", "OK"),
                ("MSET a 1 b 2", "OK"),
                ("MULTI", "OK"),
                ("RENAME a c", "QUEUED"),
                ("SELECT 15", "QUEUED"),
                ("RPUSH list b c", "QUEUED"),
                ("EXEC", "OK OK 2"),
                ("SWAPDB 15 3", "OK"),
                ("SELECT 3", "OK"),
                ("MSET w_b 2 w_c 1", "OK"),
                ("SORT list BY w_*", "c b"),
                ("EVAL #!lua~~flags=no-cluster\nreturn~~redis.call('MGET','w_b','w_c') 0", "2 1"),
                ("EVAL return~~#redis.call('KEYS','*') 0", "3"),
                ("ROLE", "master"),
                ("CLUSTER NODES", "ERR This instance has cluster support disabled"),
                ("WAIT 2 0", "2"),
            ],
        );
        let (info, hello) = (say(&mut client, "INFO"), say(&mut client, "HELLO 2"));
        for field in ["redis_mode:standalone", "cluster_enabled:0", "role:master"] {
            assert!(info.contains(field), "{field}");
        }
        assert!(hello.contains("mode standalone role master"), "{hello}");
        let line = say(&mut client, "CLIENT INFO");
        assert!(line.contains(&format!("laddr={} ", set.service_address(member))), "{line}");
    }
    dialogue(&mut set.client(1), &[("MGET b c", "2 1"), ("SET a 1", "READONLY"), ("ROLE", "slave")]);
    blocked_clients_subscribers_and_caches_are_forwarded(&set);
    a_client_that_does_not_read_holds_up_no_other(&set);
    set.assert_no_errors_logged();
}

fn blocked_clients_subscribers_and_caches_are_forwarded(set: &ReplicaSet) {
    let [mut gone, mut waits, mut caches, mut other] = [1, 2, 1, 2].map(|member| set.service_client(member));
    send(&mut gone, "BRPOP jobs 0");
    wait_for_blocked(set, 0, 1);
    gone.disconnect();
    wait_for_blocked(set, 0, 0);
    send(&mut waits, "BRPOP jobs 0");
    wait_for_blocked(set, 0, 1);
    dialogue(
        &mut caches,
        &[("HELLO 3", ""), ("CLIENT TRACKING ON", "OK"), ("GET b", "2"), ("SUBSCRIBE news", "")],
    );
    dialogue(&mut other, &[("LPUSH jobs one", "1"), ("SET b 3", "OK")]);
    assert_eq!(waits.read().unwrap().flat(), "jobs one");
    assert_eq!(caches.read().unwrap().flat(), "invalidate b");
    assert_eq!(say(&mut other, "PUBLISH news hello"), "1");
    assert_eq!(caches.read().unwrap().flat(), "message news hello");

    let mut half_closed = TcpStream::connect(set.service_address(1)).unwrap();
    half_closed.write_all(b"SET last word\r\nGET last\r\n").unwrap();
    half_closed.shutdown(Shutdown::Write).unwrap();
    let mut replies = String::new();
    half_closed.read_to_string(&mut replies).unwrap();
    assert_eq!(replies, "+OK\r\n$4\r\nword\r\n");
}

fn a_client_that_does_not_read_holds_up_no_other(set: &ReplicaSet) {
    let value: Vec<u8> = (0..=250).cycle().take(1 << 20).collect();
    // More than there are workers, so that one shares the link of the slow client.
    let mut others: Vec<Client> = (0..16).map(|_| set.service_client(1)).collect();
    let mut slow = set.service_client(1);
    assert!(slow.call(&[&b"SET"[..], b"large", &value]).is_ok());
    let before_kib = set.nodes[1].resident_kib();
    slow.send_raw(&encode(&["GET", "large"]).repeat(100)).unwrap();
    for _ in 0..20 {
        others.iter_mut().for_each(|other| assert!(other.call(&["SET", "k", "v"]).is_ok()));
    }
    assert!(
        set.nodes[1].resident_kib() < before_kib + (40 << 10),
        "the replies pile up on the forwarding member"
    );
    for _ in 0..100 {
        assert!(slow.read().unwrap() == Reply::Bulk(value.clone()));
    }
}

#[test]
fn tls_certificates_permissions_and_the_clients_address_reach_the_master() {
    let files = tempfile::tempdir().unwrap();
    make_certificates(files.path());
    let path = |name: &str| files.path().join(name).display().to_string();
    let (certificate, key, authority) = (path("node.crt"), path("node.key"), path("ca.crt"));
    let options = ["--tls-cert-file", &certificate, "--tls-key-file", &key, "--tls-ca-cert-file", &authority];
    let mut set = ReplicaSet::stopped(SUITE, "tls", 3, &options);
    for node in &mut set.nodes {
        let port = holdfast_harness::ports::free_port().to_string();
        node.add_options(&["--tls-port", &port, "--tls-auth-clients-user", "CN"]);
    }
    set.restart_all();
    set.form();
    dialogue(&mut set.client(0), &[("ACL SETUSER client on ~own:* +@all", "OK")]);
    assert!(set.service_client(1).try_call(&["PING"]).is_err(), "the port speaks only TLS");
    let cli = || {
        let mut cli = Command::new("redis-cli");
        cli.args(["--tls", "--cacert", "ca.crt", "--cert", "client.crt", "--key", "client.key", "-p"]);
        cli.arg(set.service_address(1).port().to_string()).current_dir(files.path());
        cli
    };
    let ask = |args: &[&str]| {
        text_of(&cli().args(args).output().expect("redis-cli is installed")).trim().to_owned()
    };
    assert_eq!((ask(&["ACL", "WHOAMI"]), ask(&["SET", "own:1", "v"])), ("client".into(), "OK".into()));
    assert!(ask(&["SET", "other", "v"]).starts_with("NOPERM"));
    let log = say(&mut set.client(0), "ACL LOG");
    assert!(log.contains(&format!("laddr={} ", set.service_address(1))), "{log}");

    // redis-cli would reconnect silently, but its client id would change.
    let mut moving = cli().stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let (mut input, mut output) =
        (moving.stdin.take().unwrap(), BufReader::new(moving.stdout.take().unwrap()));
    let mut answer = |command: &str| {
        writeln!(input, "{command}").unwrap();
        output.by_ref().lines().next().unwrap().unwrap()
    };
    let id = answer("CLIENT ID");
    for successor in [1, 2] {
        set.wait_until_settled();
        set.hand_over_to(successor);
        assert_eq!(["GET own:1", "ACL WHOAMI", "CLIENT ID"].map(&mut answer), ["v", "client", &id]);
    }
    drop(input);
    assert!(moving.wait().unwrap().success());
}
