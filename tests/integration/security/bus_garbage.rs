//! Strangers at the bus port: garbage, half frames, oversized lengths, bytes that drip in, peers with the
//! wrong secret. The connection is closed, memory stays bounded, and neither other nodes nor clients notice
//! anything. Also: on which addresses the bus listens without a secret.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use holdfast_harness::client::Client;
use holdfast_harness::cluster::{ClusterUnderTest, Suite, text_of};
use holdfast_harness::cluster_view;
use holdfast_harness::ports::free_port;
use holdfast_harness::process::Node;
use holdfast_test_support::wait::{TIMEOUT, wait_for_more};

const SUITE: Suite = crate::suite("bus_garbage");
const GROWTH_MAX_KIB: u64 = 64 * 1024;

/// Two nodes that know each other. The first one has all slots.
fn pair(name: &str) -> ClusterUnderTest {
    let cluster = ClusterUnderTest::lone_nodes(SUITE, name, 2, &["--wal-segment-size", "8mb"]);
    assert!(cluster.ask(0, &["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]).is_ok());
    let port = cluster.nodes[0].port.to_string();
    assert!(cluster.ask(1, &["CLUSTER", "MEET", "127.0.0.1", &port]).is_ok());
    wait_until_in_touch(&cluster);
    cluster
}

fn wait_until_in_touch(cluster: &ClusterUnderTest) {
    cluster.wait_until("both nodes to be in touch", TIMEOUT, || complaint(cluster));
}

/// Why the two nodes are not in touch; `None` when each sees the other one and a working cluster.
fn complaint(cluster: &ClusterUnderTest) -> Option<String> {
    cluster.ports().into_iter().find_map(|port| {
        let text =
            cluster_view::ask(port, &["CLUSTER", "NODES"]).map(|reply| reply.text()).unwrap_or_default();
        let well = text.lines().count() == 2 && !text.contains("fail") && !text.contains("disconnected");
        let state = cluster_view::cluster_info(port, "cluster_state").ok().flatten();
        (!well || state.as_deref() != Some("ok")).then(|| format!("{port}: {state:?}\n{text}"))
    })
}

fn bus(cluster: &ClusterUnderTest, index: usize) -> TcpStream {
    let stream =
        TcpStream::connect(("127.0.0.1", cluster.nodes[index].port + 10_000)).expect("the bus listens");
    stream.set_nodelay(true).expect("an option can be set");
    stream.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout can be set");
    stream
}

/// Waits until the node closes the connection.
fn assert_closed(stream: &mut TcpStream, what: &str) {
    let mut buffer = [0; 4096];
    loop {
        match stream.read(&mut buffer) {
            Ok(0) => return,
            Ok(_) => {}
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => return,
            Err(error) => panic!("{what}: the connection stays open: {error}"),
        }
    }
}

/// A TLS record of this content type.
fn record(kind: u8, body: &[u8]) -> Vec<u8> {
    [&[kind, 3, 3], &(body.len() as u16).to_be_bytes()[..], body].concat()
}

fn assert_unaffected(cluster: &ClusterUnderTest, client: &mut Client) {
    assert!(client.call(&["SET", "k", "v"]).is_ok());
    assert_eq!(client.call(&["GET", "k"]).text(), "v");
    if let Some(complaint) = complaint(cluster) {
        panic!("{complaint}\n{}", cluster.logs());
    }
}

#[test]
fn garbage_on_the_bus_closes_only_its_own_connection() {
    let cluster = pair("garbage");
    let mut client = cluster.client(0);
    let before = cluster.nodes[0].resident_kib();
    let mut rng = fastrand::Rng::with_seed(3);
    let random: Vec<u8> = (0..100_000).map(|_| rng.u8(..)).collect();
    let cases: Vec<(&str, Vec<u8>)> = vec![
        ("random bytes", random),
        ("a RESP command", b"*1\r\n$4\r\nPING\r\n".to_vec()),
        ("a message of Redis's own bus", [b"RCmb".as_slice(), &[0; 2300]].concat()),
        ("a length of nothing", vec![0; 64]),
        ("an oversized length", [u32::MAX.to_le_bytes().as_slice(), &[1, 1, 0, 0, 0, 0]].concat()),
        ("a record of type 77", record(77, b"abc")),
        ("data before the handshake", record(23, b"abc")),
        ("a handshake that is none", record(22, &[&[1, 0, 0, 96][..], &[0xc1; 96]].concat())),
        ("a handshake beyond its limit", record(22, &[1, 0xff, 0xff, 0xff])),
        ("a record beyond its limit", record(22, &[0x90; 50_000])),
        ("half a record", record(22, &[0x90; 500])[..200].to_vec()),
    ];
    for round in 0..5 {
        for (what, bytes) in &cases {
            let mut stream = bus(&cluster, 0);
            // The node may close the connection while the test still sends. That is what is wanted.
            let _closed_early = stream.write_all(bytes);
            if round == 0 {
                assert_closed(&mut stream, what);
            }
        }
        assert_unaffected(&cluster, &mut client);
    }
    let grown = cluster.nodes[0].resident_kib().saturating_sub(before);
    assert!(grown < GROWTH_MAX_KIB, "garbage cost {grown} KiB");
}

#[test]
fn claimed_lengths_cost_no_memory_and_silent_peers_are_disconnected() {
    let cluster = pair("claims");
    let mut client = cluster.client(0);
    let before = cluster.nodes[0].resident_kib();
    let mut peers: Vec<TcpStream> = (0..200).map(|_| bus(&cluster, 0)).collect();
    for (number, stream) in peers.iter_mut().enumerate() {
        let length: u32 = [1030, 60_000, 1 << 20, (1 << 24) - 1][number % 4];
        let _closed_early = stream.write_all(&record(22, &(1 << 24 | length).to_be_bytes()));
    }
    assert_unaffected(&cluster, &mut client);
    let grown = cluster.nodes[0].resident_kib().saturating_sub(before);
    assert!(grown < GROWTH_MAX_KIB, "claims cost {grown} KiB");
    peers.iter_mut().for_each(|stream| assert_closed(stream, "a peer that went silent"));
    assert_unaffected(&cluster, &mut client);
}

#[test]
fn a_flood_of_silent_connections_keeps_no_node_out_of_the_cluster() {
    let mut cluster = pair("silent");
    let port = cluster.nodes[0].port;
    let (stop, opened) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let flood = std::thread::spawn({
        let (stop, opened) = (stop.clone(), opened.clone());
        move || {
            let mut silent = std::collections::VecDeque::new();
            while !stop.load(Ordering::Relaxed) {
                silent.push_back(TcpStream::connect(("127.0.0.1", port + 10_000)).expect("the bus listens"));
                if silent.len() > 1000 {
                    silent.pop_front();
                }
                opened.fetch_add(1, Ordering::Relaxed);
                // The pace of the flood.
                std::thread::sleep(Duration::from_millis(1));
            }
        }
    });
    // Node 1 is started again and has to make all its connections while the flood goes on.
    wait_for_more(&opened, 1000);
    cluster.kill9(1);
    cluster.restart(1);
    wait_until_in_touch(&cluster);
    assert_unaffected(&cluster, &mut cluster.client(0));
    stop.store(true, Ordering::Relaxed);
    flood.join().expect("the flood ends");
}

#[test]
fn a_peer_that_sends_its_hello_byte_by_byte_is_disconnected() {
    let cluster = pair("drip");
    let mut client = cluster.client(0);
    let bytes = record(22, &[0x90; 900]);
    let mut stream = bus(&cluster, 0);
    let started = Instant::now();
    for (sent, byte) in bytes.into_iter().enumerate() {
        if stream.write_all(&[byte]).is_err() {
            break;
        }
        // At this pace, 400 bytes take twice the time limit for a hello.
        assert!(sent < 400, "the connection is still open");
        std::thread::sleep(Duration::from_millis(50));
    }
    assert_closed(&mut stream, "a hello of drips");
    println!("dripping was cut off after {:?}", started.elapsed());
    assert_unaffected(&cluster, &mut client);
}

#[test]
fn a_wrong_secret_is_refused_and_logged_only_once() {
    for (name, secret) in [("wrong secret", Some("other")), ("no secret", None)] {
        let with = |secret| ["--wal-segment-size", "8mb", "--loglevel", "debug", "--cluster-secret", secret];
        let insider = ClusterUnderTest::lone_nodes(
            SUITE.with_medium_timers(),
            &format!("{name}, insider"),
            1,
            &with("right"),
        );
        let options = with(secret.unwrap_or_default());
        let options = if secret.is_some() { &options[..] } else { &options[..4] };
        let outsider = ClusterUnderTest::lone_nodes(
            SUITE.with_medium_timers(),
            &format!("{name}, outsider"),
            1,
            options,
        );
        let port = insider.nodes[0].port.to_string();
        let count = |log: &str, level: &str, text: &str| {
            log.lines().filter(|line| line.contains(level) && line.contains(text)).count()
        };
        let refused = "a connection to the bus is refused";
        insider.wait_until("three attempts", TIMEOUT, || {
            // The command may answer OK, as Redis does, or report that the meeting failed.
            let _reply = outsider.ask(0, &["CLUSTER", "MEET", "127.0.0.1", &port]);
            let attempts = count(&insider.nodes[0].log(), "", refused);
            (attempts < 3).then(|| format!("{attempts} attempts were seen"))
        });
        let log = insider.nodes[0].log();
        assert_eq!(count(&log, "WARN", refused), 1, "{name}\n{log}");
        let log = outsider.nodes[0].log();
        assert!(count(&log, "WARN", "cannot connect to another node's cluster bus") <= 1, "{name}\n{log}");
        for node in [&insider, &outsider] {
            let known = cluster_view::nodes(node.nodes[0].port).expect("it answers");
            assert!(known.iter().filter(|line| !line.has("handshake")).count() == 1, "{known:?}");
        }
    }
}

#[test]
fn without_a_secret_the_bus_listens_on_loopback_only() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    // All of 127.0.0.0/8 is this machine, but only a wildcard listens on 127.0.0.2.
    let listens = |host: &str, port: u16| TcpStream::connect((host, port)).is_ok();
    for (name, options, is_open) in [
        ("cluster", &["--cluster-enabled", "yes"][..], false),
        ("cluster with a secret", &["--cluster-enabled", "yes", "--cluster-secret", "s"], true),
    ] {
        let options = [&["--wal-segment-size", "1mb", "--bind", "*"], options].concat();
        let node = Node::started(SUITE.binary, &directory.path().join(name), &options);
        assert!(listens("127.0.0.2", node.port), "{name}: clients are served on all addresses");
        assert!(listens("127.0.0.1", node.port + 10_000), "{name}: {}", node.log());
        assert_eq!(listens("127.0.0.2", node.port + 10_000), is_open, "{name}: {}", node.log());
        assert_eq!(node.log().contains("secret"), !is_open, "{name}: advice in the log: {}", node.log());
    }
}

#[test]
fn a_cluster_node_for_other_machines_does_not_start_without_a_secret() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let port = free_port().to_string();
    let output = Command::new(SUITE.binary)
        .args([
            "server",
            "--cluster-enabled",
            "yes",
            "--cluster-announce-ip",
            "192.0.2.11",
            "--port",
            &port,
            "--dir",
        ])
        .arg(directory.path())
        .output()
        .expect("the binary under test can be started");
    let text = text_of(&output);
    assert!(!output.status.success(), "{text}");
    assert!(text.contains("openssl rand -hex 32") && text.contains("cluster-secret SECRET"), "{text}");
}

#[test]
fn the_cluster_secret_can_be_set_and_changed_while_the_cluster_serves() {
    let mut cluster = pair("new secret");
    for (secret, previous) in [("first", "none"), ("second", "first")] {
        let both = ["--cluster-secret", secret, "--cluster-secret-previous", previous];
        for options in [&both[..], &["--cluster-secret-previous", ""]] {
            for node in [1, 0] {
                cluster.nodes[node].add_options(options);
                cluster.stop(node);
                cluster.restart(node);
                wait_until_in_touch(&cluster);
            }
        }
    }
    assert_unaffected(&cluster, &mut cluster.client(0));
}

/// The status screen with this password: whether all is well, and the text.
fn status(cluster: &ClusterUnderTest, password: &str) -> (bool, String) {
    let port = cluster.nodes[0].port.to_string();
    let mut command = Command::new(SUITE.binary);
    command.args(["status", "--port", &port]).env("HOLDFAST_PASSWORD", password);
    let output = command.output().expect("the binary under test can be started");
    (output.status.success(), text_of(&output))
}

fn client_with(cluster: &ClusterUnderTest, index: usize, password: &str) -> Client {
    let mut client = cluster.client(index);
    if !password.is_empty() {
        assert!(client.call(&["AUTH", password]).is_ok(), "{password:?}");
    }
    client
}

/// Waits until both nodes, which have these passwords, work together.
fn wait_until_in_touch_with(cluster: &ClusterUnderTest, passwords: [&str; 2]) {
    cluster.wait_until("both nodes to be in touch", TIMEOUT, || {
        (0..2).find_map(|index| {
            let mut client = client_with(cluster, index, passwords[index]);
            let nodes = client.call(&["CLUSTER", "NODES"]).text();
            let info = client.call(&["CLUSTER", "INFO"]).text();
            let well = !nodes.contains("fail") && !nodes.contains("disconnected");
            (!well || !info.contains("cluster_state:ok")).then_some(nodes + &info)
        })
    });
}

#[test]
fn without_a_cluster_secret_the_password_guards_the_bus_and_can_be_changed_on_one_node_after_the_other() {
    let mut cluster = pair("password");
    let id = cluster.id(0);
    assert!(cluster.ask(1, &["CLUSTER", "REPLICATE", &id]).is_ok());
    let mut passwords = ["", ""];
    // Set a first password and then a second one by restarts, and a third one at run time.
    for (password, by_restart) in [("first", true), ("second", true), ("third", false)] {
        for node in [1, 0] {
            if by_restart {
                cluster.nodes[node].add_options(&["--requirepass", password]);
                cluster.stop(node);
                cluster.restart(node);
            } else {
                let mut client = client_with(&cluster, node, passwords[node]);
                assert!(client.call(&["CONFIG", "SET", "requirepass", password]).is_ok());
            }
            passwords[node] = password;
            wait_until_in_touch_with(&cluster, passwords);
            let written = client_with(&cluster, 0, passwords[0]).call(&["SET", "k", password]);
            assert!(written.is_ok() || written.is_error_code("MOVED"), "{written}");
            let asked_with = passwords[0];
            cluster.wait_until("an alert just while the passwords differ", TIMEOUT, || {
                let (is_well, text) = status(&cluster, asked_with);
                (is_well != (passwords[0] == passwords[1])).then_some(text)
            });
        }
    }
    // A user of this machine who does not know the password cannot join.
    let stranger = ClusterUnderTest::lone_nodes(
        SUITE.with_medium_timers(),
        "stranger",
        1,
        &["--wal-segment-size", "8mb"],
    );
    let port = cluster.nodes[0].port.to_string();
    let _may_be_refused = stranger.ask(0, &["CLUSTER", "MEET", "127.0.0.1", &port]);
    cluster.wait_until("the stranger to be refused", TIMEOUT, || {
        let log = cluster.nodes[0].log();
        (!log.contains("no cluster-secret from")).then_some(log)
    });
    assert_eq!(client_with(&cluster, 0, "third").call(&["CLUSTER", "NODES"]).text().lines().count(), 2);
}
