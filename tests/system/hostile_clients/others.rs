//! What one client's work does to the others: it delays none of them, and if it ends the node, no
//! acknowledged write is lost.

use std::time::Duration;

use holdfast_harness::client::{Reply, encode};
use holdfast_harness::process::Node;
use holdfast_test_support::wait::{TIMEOUT, wait_until};

use super::servers::pipeline;
use crate::BINARY;

#[test]
fn other_clients_are_served_while_a_long_buffered_pipeline_runs() {
    const COUNT: usize = 2_000_000;
    let node = Node::temporary(BINARY, &["--io-threads", "1"]);
    let (mut honest, mut busy) = (node.client(), node.client());
    let first = [encode(&["CLIENT", "REPLY", "OFF"]), encode(&["WAIT", "1", "1500"])].concat();
    busy.send_raw(&[first, pipeline(&[b"INCR", b"count"], COUNT)].concat()).expect("it is read meanwhile");
    // However fast this machine is, other clients must see intermediate results while the commands run.
    let mut seen = std::collections::BTreeSet::new();
    while !seen.contains(&COUNT.to_string()) {
        if let Reply::Bulk(count) = honest.call(&["GET", "count"]) {
            seen.insert(String::from_utf8_lossy(&count).into_owned());
        }
    }
    assert!(seen.len() > 20, "others were served {} times while {COUNT} commands ran", seen.len());
}

#[test]
fn a_transaction_without_keys_waits_for_no_slot() {
    const LOOKS: usize = 2000;
    let node = Node::temporary(BINARY, &["--io-threads", "2"]);
    let mut client = node.client();
    let elements: Vec<&str> =
        ["RPUSH", "list"].into_iter().chain(std::iter::repeat_n("element", 100_000)).collect();
    assert_eq!(client.call(&elements).integer(), 100_000);
    // One transaction holds the list's slot for a long time. Each new client belongs to another worker.
    let (mut holds, mut plain) = (node.client(), node.client());
    holds
        .send_raw(&[encode(&["MULTI"]), pipeline(&[b"LPOS", b"list", b"none"], LOOKS)].concat())
        .expect("sent");
    for _ in 0..=LOOKS {
        holds.read().expect("OK and QUEUED");
    }
    // The slow log shows the commands of a transaction while it still runs.
    assert!(plain.call(&["CONFIG", "SET", "slowlog-log-slower-than", "0"]).is_ok());
    assert!(plain.call(&["SLOWLOG", "RESET"]).is_ok());
    holds.send(&["EXEC"]).expect("sent");
    wait_until("the transaction runs", || plain.call(&["SLOWLOG", "GET"]).flat().contains("LPOS"));
    for _ in 0..3 {
        assert!(plain.call(&["MULTI"]).is_ok());
        for args in [&["PING"][..], &["ECHO", "x"], &["TIME"], &["CLIENT", "ID"], &["INFO"]] {
            assert_eq!(plain.call(args).text(), "QUEUED");
        }
        assert_eq!(plain.call(&["EXEC"]).array().len(), 5);
    }
    holds.set_timeout(Duration::from_millis(1));
    assert!(holds.read().is_err(), "EXEC of commands without keys waited for a slot");
}

#[test]
fn a_name_server_that_does_not_answer_delays_no_other_client() {
    // The node's name server is an address where this test listens and never answers.
    const SILENT: &str = "127.0.0.53:53";
    let directory = tempfile::tempdir().expect("a temporary directory");
    let settings = directory.path().join("resolv.conf");
    std::fs::write(&settings, "nameserver 127.0.0.53\n").expect("a file can be written");
    let has_own_view =
        ["unshare", "--mount", "mount", "--bind", &settings.to_string_lossy(), "/etc/resolv.conf"];
    let tried = std::process::Command::new(has_own_view[0]).args(&has_own_view[1..]).status();
    let (Ok(silent), true) = (std::net::UdpSocket::bind(SILENT), tried.is_ok_and(|status| status.success()))
    else {
        return holdfast_test_support::needs::cannot_run("the node cannot get a name server of its own");
    };
    let script = format!("mount --bind {} /etc/resolv.conf && exec \"$0\" \"$@\"", settings.display());
    let program = ["unshare", "--mount", "sh", "-c", &script, BINARY, "server"];
    let mut node = Node::from_program(&program, &directory.path().join("data"), &["--io-threads", "1"]);
    node.start();
    let (mut asks, mut honest) = (node.client(), node.client());
    assert!(asks.call(&["SET", "key", "value"]).is_ok());
    asks.send(&["MIGRATE", "target.example", "7000", "key", "0", "60000"]).expect("sent");
    silent.set_read_timeout(Some(TIMEOUT)).expect("a timeout can be set");
    silent.recv_from(&mut [0; 512]).expect("the node asks the name server");
    assert!(honest.call(&["PING"]).is_pong());
    asks.set_timeout(Duration::from_millis(1));
    assert!(asks.read().is_err(), "the name server answers, or PING waited for it");
}

#[test]
fn a_panic_stops_the_node_and_loses_no_acknowledged_write() {
    let mut node = Node::temporary(BINARY, &[]);
    assert!(node.client().call(&["SET", "k", "acknowledged"]).is_ok());
    let mut client = node.client();
    // The SET that the same client sent after the panic must never run.
    client.send_raw(&[encode(&["DEBUG", "PANIC"]), encode(&["SET", "k", "wrong"])].concat()).expect("sent");
    assert!(client.read().is_err(), "a reply came after the panic");
    let status = node.wait();
    assert!(!status.success(), "{status}");
    let log = node.log();
    assert!(log.contains("a thread panicked: the node stops at once"), "{log}");
    assert!(log.contains("DEBUG PANIC") && log.contains("debug.rs"), "message and place are logged: {log}");
    node.start();
    assert_eq!(node.client().call(&["GET", "k"]).text(), "acknowledged");
}
