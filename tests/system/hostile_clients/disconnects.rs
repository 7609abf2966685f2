//! Clients that disconnect while they wait, close one side of their connection, or are slow.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use holdfast_harness::client::{Client, encode};
use holdfast_test_support::wait::wait_for;

use super::servers::{Kind, TIMEOUT, pipeline, read_to_end, servers};

#[test]
fn a_blocked_client_that_disconnects_is_removed() {
    for server in servers(&[]) {
        let mut honest = server.client();
        let crowd = |bytes: &[u8]| -> Vec<TcpStream> {
            let mut streams: Vec<TcpStream> = (0..20).map(|_| server.connect()).collect();
            streams.iter_mut().for_each(|stream| stream.write_all(bytes).expect("the node reads"));
            streams
        };
        let wait_until_blocked = |honest: &mut Client| {
            wait_for(&format!("20 blocked clients of {}", server.name()), TIMEOUT, || {
                Some(honest.info::<u64>("blocked_clients"))
                    .filter(|count| *count < 20)
                    .map(|count| count.to_string())
            });
        };
        let waiting = crowd(&encode(&["WAIT", "2", "0"]));
        wait_until_blocked(&mut honest);
        drop(waiting);
        server.wait_until_others_are_gone(&mut honest, "WAIT");

        // The end of these connections comes after more data than the node's sockets buffer.
        let mut waiting = crowd(&encode(&["WAIT", "2", "0"]));
        wait_until_blocked(&mut honest);
        let much = pipeline(&[b"PING"], 500_000);
        for stream in &mut waiting {
            stream.set_nonblocking(true).expect("a socket option");
            // Send as much as the socket takes.
            stream.write_all(&much).ok();
        }
        drop(waiting);
        server.wait_until_others_are_gone(&mut honest, "WAIT with a pipeline behind it");

        let half_closed = crowd(&encode(&["WAIT", "2", "9000000000000000000"]));
        wait_until_blocked(&mut honest);
        half_closed.iter().for_each(|stream| stream.shutdown(Shutdown::Write).expect("connected"));
        server.wait_until_others_are_gone(&mut honest, "the end of their side during WAIT");
        drop(half_closed);

        assert!(honest.call(&["CLIENT", "PAUSE", "600000", "WRITE"]).is_ok());
        let paused = crowd(&encode(&["SET", "paused", "1"]));
        wait_until_blocked(&mut honest);
        drop(paused);
        server.wait_until_others_are_gone(&mut honest, "a write during CLIENT PAUSE");
        assert!(honest.call(&["CLIENT", "UNPAUSE"]).is_ok());
        assert_eq!(honest.call(&["EXISTS", "paused"]).integer(), 0, "{}", server.name());

        assert!(honest.call(&[b"SET", &b"large"[..], &vec![b'v'; 20 << 20]]).is_ok());
        let unread = crowd(&encode(&["GET", "large"]));
        for stream in &unread {
            // With a timeout on the socket, the kernel does not restart the call after a signal.
            while let Err(error) = stream.peek(&mut [0]) {
                assert_eq!(error.kind(), std::io::ErrorKind::Interrupted, "the reply does not begin");
            }
        }
        drop(unread);
        server.wait_until_others_are_gone(&mut honest, "a reply that they did not read");
        let unread = crowd(&encode(&["GET", "large"]));
        unread.iter().for_each(|stream| stream.shutdown(Shutdown::Write).expect("connected"));
        server.wait_until_others_are_gone(&mut honest, "the end of their side with a reply unread");
    }
}

#[test]
fn a_client_that_closed_its_side_before_it_was_blocked_is_removed() {
    const LARGE: usize = 1 << 20;
    for server in servers(&[]) {
        let mut honest = server.client();
        assert!(honest.call(&[b"SET", &b"large"[..], &vec![b'v'; LARGE]]).is_ok());
        for waits in [["WAIT", "2", "0"], ["BLPOP", "list", "0"]] {
            let mut client = server.connect();
            // More replies than the sockets buffer.
            let requests = [pipeline(&[b"GET", b"large"], 30), encode(&waits)].concat();
            client.write_all(&requests).expect("the node reads");
            client.shutdown(Shutdown::Write).expect("connected");
            // The client is slow: the node waits for room, and reads the end before there is any.
            std::thread::sleep(Duration::from_millis(50));
            let replies = read_to_end(&mut client, usize::MAX);
            // Redis drops what it has not sent.
            assert!(server.is_redis() || replies.len() > 30 * LARGE, "{waits:?}: {} bytes", replies.len());
        }
    }
}

#[test]
fn a_client_that_closes_its_sending_side_still_gets_its_replies() {
    // `printf … | nc` does the same.
    for server in servers(&["--appendfsync", "always", "--appendonly", "yes"]) {
        for round in 0..50 {
            let mut stream = server.connect();
            stream.write_all(&encode(&["INCR", "counter"])).expect("the node reads");
            stream.shutdown(Shutdown::Write).expect("connected");
            let reply = read_to_end(&mut stream, usize::MAX);
            // Redis drops the reply when it sees the end in the same turn of its event loop.
            if !server.is_redis() {
                assert_eq!(String::from_utf8_lossy(&reply), format!(":{}\r\n", round + 1));
            }
        }
    }
}

#[test]
fn a_client_with_a_request_under_way_does_not_time_out() {
    for server in servers(&["--timeout", "4"]) {
        let mut slow = server.connect();
        slow.write_all(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$10\r\n").expect("the node reads");
        let mut waiting = server.connect();
        waiting.write_all(&encode(&["WAIT", "2", "7000"])).expect("the node reads");
        let mut wrong = server.client();
        // Each pause is shorter than the timeout, and all together are longer.
        for _ in 0..10 {
            std::thread::sleep(Duration::from_millis(700));
            slow.write_all(b"v").unwrap_or_else(|error| panic!("{}: {error}", server.name()));
            assert!(wrong.call(&["NO-COMMAND"]).is_error_code("ERR"), "{}", server.name());
        }
        slow.write_all(b"\r\n").expect("the node reads");
        let replicas = if server.kind == Kind::Forwarded { b":1\r\n" } else { b":0\r\n" };
        for (stream, expected) in [(&mut slow, b"+OK\r\n".as_slice()), (&mut waiting, replicas)] {
            let mut answer = vec![0; expected.len()];
            stream.read_exact(&mut answer).unwrap_or_else(|error| panic!("{}: {error}", server.name()));
            assert_eq!(answer, expected, "{}", server.name());
        }
    }
}
