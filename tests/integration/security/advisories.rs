//! Inputs of the kinds that have broken Redis or Valkey. SECURITY.md lists the advisories; those about Lua
//! are in `scripts::safety`.

use holdfast_harness::client::Client;
use holdfast_harness::cluster::text_of;
use holdfast_harness::process::Node;
use holdfast_test_support::wait::{TIMEOUT, wait_for};

use crate::BINARY;
use crate::tool::holdfast;

/// Runs `attack` against a node, which must serve a new client afterwards.
fn survives(attack: impl FnOnce(&Node, &mut Client)) {
    let node = Node::temporary(BINARY, &[]);
    attack(&node, &mut node.client());
    assert!(node.client().call(&["SET", "after", "it"]).is_ok());
}

#[test]
fn a_key_rule_without_permissions_is_refused() {
    survives(|_, client| {
        for rule in ["%", "%~", "%~key", "(%)", "(%~ +get)", "%X~key"] {
            assert!(client.call(&["ACL", "SETUSER", "app", rule]).is_error_code("ERR"), "{rule}");
        }
        // A rule without a pattern may be accepted or refused, but ACL LIST must still work.
        for rule in ["%R", "%RW", "(%W)"] {
            client.call(&["ACL", "SETUSER", "app", rule]);
            assert!(client.call(&["ACL", "LIST"]).flat().contains("default"));
        }
    });
}

#[test]
fn a_very_long_pattern_needs_no_deep_stack() {
    survives(|_, client| {
        let (key, pattern) = ("a".repeat(100_000), "*?".repeat(100_000));
        assert!(client.call(&["SET", &key, "x"]).is_ok());
        client.call(&["KEYS", &pattern]);
        client.call(&["COMMAND", "LIST", "FILTERBY", "PATTERN", &pattern]);
    });
}

#[test]
fn the_offline_tool_takes_a_very_long_path() {
    let output = holdfast(&["wal", "verify", &"a/".repeat(10_000)]);
    assert!(output.status.code().is_some_and(|code| code != 0 && code != 101), "{}", text_of(&output));
}

#[test]
fn runs_of_a_sparse_hyperloglog_cannot_pass_its_end() {
    survives(|_, client| {
        // 140,000 runs of 16,384 empty registers overflow an index of 32 bits. A value follows them.
        let header = b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80";
        let sketch = [&header[..], &[0x7f, 0xff].repeat(140_000), &[0x80]].concat();
        assert!(client.call(&[&b"SET"[..], b"sketch", &sketch]).is_ok());
        for args in
            [&["PFCOUNT", "sketch"][..], &["PFCOUNT", "sketch", "other"], &["PFMERGE", "other", "sketch"]]
        {
            assert!(client.call(args).is_error_code("INVALIDOBJ"), "{args:?}");
        }
    });
}

#[test]
fn connections_that_are_reset_before_they_are_accepted_keep_no_client_out() {
    survives(|node, _| {
        node.signal(libc::SIGSTOP);
        for _ in 0..200 {
            let stream = std::net::TcpStream::connect(node.address()).expect("the backlog takes it");
            rustix::net::sockopt::set_socket_linger(&stream, Some(std::time::Duration::ZERO))
                .expect("a socket");
        }
        node.signal(libc::SIGCONT);
    });
}

#[test]
fn xackdel_takes_many_ids() {
    survives(|_, client| {
        assert!(client.call(&["XGROUP", "CREATE", "jobs", "workers", "0", "MKSTREAM"]).is_ok());
        let start = ["XACKDEL", "jobs", "workers", "IDS", "5000"].map(str::to_owned);
        let args: Vec<String> = start.into_iter().chain((1..=5000).map(|ms| format!("{ms}-0"))).collect();
        assert_eq!(client.call(&args).array().len(), 5000);
    });
}

#[test]
fn a_request_may_follow_an_empty_one() {
    survives(|_, client| {
        client.send_raw(b"*0\r\nPING\r\n*-1\r\n*1\r\n$4\r\nPING\r\n").expect("it is connected");
        assert!([(); 2].iter().all(|()| client.read().is_ok_and(|reply| reply.is_pong())));
    });
}

#[test]
fn a_blocked_client_may_be_evicted_while_it_is_served() {
    survives(|node, client| {
        assert!(client.call(&["CLIENT", "NO-EVICT", "ON"]).is_ok());
        let mut blocked = node.client();
        blocked.send(&["XREAD", "BLOCK", "0", "STREAMS", "jobs", "$"]).expect("it is connected");
        wait_for("the client to block", TIMEOUT, || {
            Some(client.call(&["INFO", "clients"]).text()).filter(|info| !info.contains("blocked_clients:1"))
        });
        let large = "x".repeat(4 << 20);
        for args in [
            &["MULTI"][..],
            &["XADD", "jobs", "*", "job", &large],
            &["CONFIG", "SET", "maxmemory-clients", "1"],
        ] {
            client.call(args);
        }
        assert!(client.call(&["EXEC"]).array()[1].is_ok());
        assert!(client.call(&["CONFIG", "SET", "maxmemory-clients", "0"]).is_ok());
        assert_eq!(client.call(&["XLEN", "jobs"]).integer(), 1);
    });
}
