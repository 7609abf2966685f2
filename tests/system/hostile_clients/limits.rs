//! Limits that clients cannot pass: memory and file descriptors.

use std::net::TcpStream;
use std::time::Duration;

use holdfast_harness::client::{Client, Reply};
use holdfast_harness::process::Node;
use holdfast_test_support::wait::wait_for;

use super::servers::{Kind, servers, servers_of};
use crate::BINARY;

#[test]
fn large_values_and_transactions_stay_within_maxmemory() {
    const LIMIT: u64 = 20 << 20;
    for server in servers(&["--maxmemory", "20mb", "--maxmemory-policy", "allkeys-random"]) {
        let mut client = server.client();
        let check = |client: &mut Client, after: &str| {
            // A longer wait would let the eviction that runs once a second do the work of the writes.
            wait_for(
                &format!("{} to evict after {after}", server.name()),
                Duration::from_millis(2100),
                || {
                    let bytes = client.info::<u64>("used_memory");
                    (bytes >= LIMIT * 3 / 2).then(|| format!("{bytes} bytes"))
                },
            );
        };
        // Each of the large values takes as much memory as thousands of the small ones.
        for first in (0..200_000).step_by(10_000) {
            let pairs: Vec<String> =
                (first..first + 10_000).flat_map(|key| [format!("small{key}"), "v".to_owned()]).collect();
            let args: Vec<&str> = ["MSET"].into_iter().chain(pairs.iter().map(String::as_str)).collect();
            assert!(client.call(&args).is_ok(), "{}", server.name());
        }
        let large = "v".repeat(1 << 20);
        for number in 0..60 {
            assert!(client.call(&["SET", &format!("large{number}"), &large]).is_ok(), "{}", server.name());
        }
        check(&mut client, "large values");
        for number in 0..60 {
            assert!(client.call(&["MULTI"]).is_ok());
            assert_eq!(client.call(&["SET", &format!("queued{number}"), &large]).text(), "QUEUED");
            assert_eq!(client.call(&["EXEC"]).array().len(), 1, "{}", server.name());
        }
        check(&mut client, "transactions");
    }
}

#[test]
fn memory_of_queued_commands_is_counted_and_limited() {
    for server in servers_of(&[Kind::Lone, Kind::Forwarded], &["--client-query-buffer-limit", "1mb"]) {
        let value = "v".repeat(100_000);
        let mut client = server.client();
        assert!(client.call(&["MULTI"]).is_ok());
        for _ in 0..5 {
            assert_eq!(client.call(&["SET", "k", &value]).text(), "QUEUED");
        }
        let listed = server.client().call(&["CLIENT", "LIST"]).text();
        let field = |name: &str| -> Vec<u64> {
            let words =
                listed.split_whitespace().filter_map(|word| word.strip_prefix(name)?.strip_prefix('='));
            words.filter_map(|number| number.parse().ok()).collect()
        };
        assert!(field("multi-mem").iter().any(|&bytes| bytes >= 500_000), "{listed}");
        assert!(field("tot-mem").iter().any(|&bytes| bytes >= 500_000), "{listed}");
        let refused = (0..10)
            .map(|_| client.call(&["SET", "k", &value]))
            .find(|reply| matches!(reply, Reply::Error(_)));
        let refused = refused.expect("a transaction is bounded").to_string();
        assert!(refused.contains("client-query-buffer-limit (1048576 bytes)"), "{refused}");
        assert!(client.call(&["EXEC"]).is_error_code("EXECABORT"));
        assert_eq!(client.call(&["EXISTS", "k"]).integer(), 0);
        // One key a request: a single request above the limit may close the connection before it is parsed.
        let refused = (0..12)
            .map(|number| client.call(&["WATCH", &format!("{value}{number}")]))
            .find(|reply| matches!(reply, Reply::Error(_)));
        let refused = refused.expect("watched keys are bounded").to_string();
        assert!(refused.contains("client-query-buffer-limit (1048576 bytes)"), "{refused}");
    }
}

#[test]
fn connections_leave_enough_file_descriptors_for_the_log() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let program = ["prlimit", "--nofile=200:200", BINARY, "server"];
    let mut node = Node::from_program(&program, directory.path(), &["--wal-segment-size", "1mb"]);
    node.start();
    let mut honest = node.client();
    let silent: Vec<TcpStream> = (0..250).filter_map(|_| TcpStream::connect(node.address()).ok()).collect();
    // These writes need several segments of the log.
    let value = "v".repeat(100_000);
    for number in 0..50 {
        let reply = honest.call(&["SET", &format!("k{number}"), &value]);
        assert!(reply.is_ok(), "{reply} with {} silent connections", silent.len());
    }
}
