//! One node: restarts, the offline tool, limits, users, TLS and metrics.

use std::io::{Read, Write};
use std::net::TcpStream;

use holdfast_harness::cluster::text_of;
use holdfast_harness::ports::free_port;
use holdfast_harness::sample_data;
use holdfast_test_support::files::{files, flip};
use holdfast_test_support::wait::wait_until;

use crate::{asking, holdfast, lone_node, run};

#[test]
fn data_of_all_types_are_there_after_a_kill_from_the_log_and_from_a_checkpoint() {
    let mut node = lone_node(&[]);
    sample_data::write_all(asking(node.client()));
    let written = sample_data::read_all(asking(node.client()));
    for command in ["PING", "SAVE"] {
        node.client().run_all(&[command]);
        node.kill();
        node.start();
        assert_eq!(sample_data::differences(&written, asking(node.client())), [""; 0], "after {command}");
    }
}

#[test]
fn the_offline_tool_reads_the_log_and_names_a_damaged_byte() {
    let mut node = lone_node(&[]);
    node.client().run_all(&["SET greeting hello", "SET other value"]);
    assert!(node.terminate().success());
    let directory = node.directory().display();
    assert!(holdfast(&format!("wal dump {directory}")).contains("greeting"));
    holdfast(&format!("wal verify {directory}"));

    let segment = &files(&node.directory().join("wal"), ".wal")[0];
    let offset = std::fs::read(segment).unwrap().windows(5).position(|bytes| bytes == b"hello").unwrap();
    flip(segment, offset as u64);
    let verified = run(&format!("wal verify {directory}"));
    let name = segment.file_name().unwrap().to_str().unwrap();
    assert!(!verified.status.success() && text_of(&verified).contains(name), "{}", text_of(&verified));
}

#[test]
fn a_full_node_refuses_writes_or_evicts_as_its_policy_says() {
    let node = lone_node(&[]);
    let mut client = node.client();
    let limit = client.info::<u64>("used_memory") + (4 << 20);
    client.run_all(&[&format!("CONFIG SET maxmemory {limit}")]);
    let value = "x".repeat(100_000);
    let refused = (0..200).find(|number| client.say(&format!("SET a{number} {value}")).starts_with("OOM"));
    assert!(refused.is_some_and(|number| number > 10), "{refused:?}");
    client.run_all(&["CONFIG SET maxmemory-policy allkeys-lru"]);
    (0..20).for_each(|number| drop(client.run_all(&[&format!("SET b{number} {value}")])));
    assert!(client.info::<u64>("evicted_keys") > 0);
}

#[test]
fn a_user_keeps_its_permissions_through_a_restart() {
    let mut node = lone_node(&[]);
    node.client().run_all(&["ACL SETUSER shop on >secret ~shop:* +get +set"]);
    node.kill();
    node.start();
    let mut shop = node.client();
    assert!(shop.say("AUTH shop guess").starts_with("WRONGPASS"));
    shop.run_all(&["AUTH shop secret", "SET shop:cart full"]);
    assert!(shop.say("GET payroll").starts_with("NOPERM") && shop.say("FLUSHALL").starts_with("NOPERM"));
}

/// The files in `tls` protect nothing. They are committed because making them needs openssl.
#[test]
fn the_tls_port_serves_only_clients_with_a_certificate() {
    let file = |name: &str| format!("{}/smoke/tls/{name}", env!("CARGO_MANIFEST_DIR"));
    let (port, [authority, certificate, key]) = (free_port(), ["ca.crt", "node.crt", "node.key"].map(file));
    let files = ["--tls-ca-cert-file", &authority, "--tls-cert-file", &certificate, "--tls-key-file", &key];
    let _node = lone_node(&[&files[..], &["--tls-port", &port.to_string()]].concat());
    let read = |path: &str| std::fs::read(path).unwrap();
    let ping = |client_tls| {
        let certificates = redis::TlsCertificates { client_tls, root_cert: Some(read(&authority)) };
        let client = redis::Client::build_with_tls(format!("rediss://127.0.0.1:{port}"), certificates)?;
        redis::cmd("PING").query::<String>(&mut client.get_connection()?)
    };
    let own = redis::ClientTlsConfig { client_cert: read(&certificate), client_key: read(&key) };
    assert_eq!(ping(Some(own)).unwrap(), "PONG");
    assert!(ping(None).is_err());
}

#[test]
fn the_metrics_port_counts_keys_and_has_a_dashboard() {
    let port = free_port();
    let node = lone_node(&["--metrics-port", &port.to_string()]);
    node.client().run_all(&["MSET a 1 b 2 c 3"]);
    let get = |path: &str| {
        let (mut stream, mut page) = (TcpStream::connect(("127.0.0.1", port)).unwrap(), String::new());
        write!(stream, "GET {path} HTTP/1.0\r\nHost: 127.0.0.1\r\n\r\n").unwrap();
        stream.read_to_string(&mut page).unwrap();
        page
    };
    wait_until("the keys are counted", || get("/metrics").contains("redis_db_keys{db=\"db0\"} 3"));
    assert!(get("/").contains("<html"));
}
