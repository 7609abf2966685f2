//! Clients that ask for more than they read, or want no replies.

use std::io::{Read, Write};

use holdfast_harness::client::encode;
use holdfast_harness::process::Node;
use holdfast_test_support::wait::wait_until;

use super::servers::{pipeline, read_to_end, servers};
use crate::BINARY;

/// Waits until the server has begun to reply or has closed the connection. Reads nothing.
fn wait_until_served(client: &std::net::TcpStream) {
    client.peek(&mut [0]).ok();
}

#[test]
fn a_pipeline_of_large_replies_is_answered_completely_while_others_are_served() {
    const COUNT: usize = 20_000;
    let value = vec![b'v'; 6000];
    for server in servers(&[]) {
        let mut honest = server.client();
        assert!(honest.call(&[b"SET", &b"large"[..], &value]).is_ok());
        let before_kib = server.resident_kib();
        let mut stream = server.connect();
        stream.write_all(&pipeline(&[b"GET", b"large"], COUNT)).expect("the node takes all requests");
        // No reply was read yet. The node must not make replies that do not fit into its buffers.
        assert_eq!(honest.call(&["ECHO", "served"]).text(), "served");
        if !server.is_redis() {
            let grown_kib = server.resident_kib().saturating_sub(before_kib);
            assert!(grown_kib < 32 * 1024, "120 MB of unread replies take {grown_kib} KiB");
        }
        let reply = [&b"$6000\r\n"[..], &value, b"\r\n"].concat();
        let mut found = vec![0; reply.len()];
        for number in 0..COUNT {
            stream.read_exact(&mut found).unwrap_or_else(|error| {
                panic!("{}: reply {number} of {COUNT} does not come: {error}", server.name())
            });
            assert!(found == reply, "{}: reply {number} is wrong", server.name());
        }
        if !server.is_redis() {
            let grown_kib = server.resident_kib().saturating_sub(before_kib);
            assert!(grown_kib < 32 * 1024, "what was sent still takes {grown_kib} KiB");
        }
        assert_eq!(honest.call(&["ECHO", "served"]).text(), "served");
    }
}

#[test]
fn a_client_may_send_all_its_requests_before_it_reads_the_first_reply() {
    const COUNT: usize = 3000;
    let value = vec![b'v'; 10_000];
    for server in servers(&[]) {
        let mut stream = server.connect();
        // More data than the buffers of both kernels take, in either direction.
        let requests = pipeline(&[b"ECHO", &value], COUNT);
        stream.write_all(&requests).unwrap_or_else(|error| {
            panic!("{}: the node reads no more while its replies are not read: {error}", server.name())
        });
        let mut found = vec![0; COUNT * (value.len() + 10)];
        stream.read_exact(&mut found).expect("every reply comes");
        assert!(found.ends_with(b"v\r\n"));
    }
}

#[test]
fn replies_beyond_client_output_buffer_limit_end_the_connection() {
    for server in servers(&["--client-output-buffer-limit", "normal", "4mb", "0", "0"]) {
        let mut honest = server.client();
        assert!(honest.call(&[b"SET", &b"large"[..], &vec![b'v'; 5 << 20]]).is_ok());
        assert!(honest.call(&[b"SET", &b"small"[..], &vec![b'v'; 3 << 20]]).is_ok());
        let ask = |key: &str| {
            let mut stream = server.connect();
            stream.write_all(&encode(&["GET", key])).expect("the node reads");
            read_to_end(&mut stream, 3 << 20).len()
        };
        assert!(ask("small") >= 3 << 20, "{}: a reply below the limit comes", server.name());
        assert!(ask("large") < 3 << 20, "{}: a reply above the hard limit does not", server.name());

        // An unread reply stays above the soft limit until the time allowed there is over.
        assert!(honest.call(&["CONFIG", "SET", "client-output-buffer-limit", "normal 0 1mb 1"]).is_ok());
        assert!(honest.call(&[b"SET", &b"large"[..], &vec![b'v'; 40 << 20]]).is_ok());
        let mut slow = server.connect();
        slow.write_all(&encode(&["GET", "large"])).expect("the node reads");
        wait_until_served(&slow);
        server.wait_until_others_are_gone(&mut honest, "more than a second above the soft limit");
        if server.is_redis() {
            continue;
        }
        // The limit for all clients together.
        let limits =
            ["CONFIG", "SET", "client-output-buffer-limit", "normal 0 0 0", "maxmemory-clients", "8mb"];
        assert!(honest.call(&limits).is_ok());
        let mut slow = server.connect();
        slow.write_all(&encode(&["GET", "large"])).expect("the node reads");
        wait_until_served(&slow);
        server.wait_until_others_are_gone(&mut honest, "a reply above maxmemory-clients");
        let log = server.node.log();
        for limit in
            ["hard client-output-buffer-limit", "soft client-output-buffer-limit", "maxmemory-clients"]
        {
            assert!(log.contains(limit), "{limit}: {log}");
        }
    }
}

#[test]
fn client_reply_skip_suppresses_only_the_next_reply_even_of_a_blocked_command() {
    for server in servers(&[]) {
        let mut client = server.client();
        let ask = [
            &["CLIENT", "REPLY", "SKIP"][..],
            &["WAIT", "2", "10"],
            &["ECHO", "first"],
            &["CLIENT", "REPLY", "SKIP"],
            &["ECHO", "silent"],
            &["ECHO", "second"],
            &["CLIENT", "REPLY", "OFF"],
            &["WAIT", "2", "10"],
            &["ECHO", "silent"],
            &["CLIENT", "REPLY", "ON"],
        ];
        client.send_raw(&ask.map(encode).concat()).expect("sent");
        let found: Vec<String> = (0..3).map(|_| client.read().expect("a reply").text()).collect();
        assert_eq!(found, ["first", "second", "OK"], "{}", server.name());
    }
}

#[test]
fn writes_under_client_reply_off_are_logged() {
    let mut node = Node::temporary(BINARY, &[]);
    let mut silenced = node.client();
    let requests = [encode(&["CLIENT", "REPLY", "OFF"]), encode(&["SET", "k", "v"])];
    silenced.send_raw(&requests.concat()).expect("sent");
    // No other client writes, or reads the key, because that would also write the log.
    let mut watcher = node.client();
    wait_until("the write to be logged", || {
        let info = watcher.call(&["INFO", "log"]).text();
        info.contains("log_written_lsn:") && !info.contains("log_written_lsn:0")
    });
    node.kill();
    node.start();
    assert_eq!(node.client().call(&["GET", "k"]).text(), "v");
}
