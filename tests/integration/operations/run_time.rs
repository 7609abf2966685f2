//! CONFIG SET of the directives that the node does not read at every use.

use std::net::{SocketAddr, TcpListener, TcpStream};

use holdfast_harness::certificates::make_certificates;
use holdfast_harness::client::Client;
use holdfast_harness::cluster::Suite;
use holdfast_harness::ports::free_port;
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::wait::{TIMEOUT, wait_for, wait_until};

use crate::BINARY;
use crate::tool::{assert_has, tool};

const SUITE: Suite = crate::suite("run-time");

#[test]
fn a_running_node_gets_another_port_tls_and_another_log_format() {
    let (node, folder) = (Node::temporary(BINARY, &[]), tempfile::tempdir().unwrap());
    let (mut client, [port, tls_port]) = (node.client(), [(); 2].map(|()| free_port()));
    let taken = TcpListener::bind(("127.0.0.1", port)).unwrap();
    assert_has(&client.say(&format!("CONFIG SET hz 20 port {port}")), &["cannot listen"]);
    assert_eq!(node.say("CONFIG GET hz"), "hz 10");
    drop(taken);
    assert_has(&client.say("CONFIG SET port 0"), &["no client could connect"]);
    // Only the move itself finds out that an address is taken.
    let refused = client.call(&["CONFIG", "SET", "hz", "20", "bind", "127.0.0.1 127.0.0.2 127.0.0.2"]);
    assert_has(&refused.flat(), &["cannot listen"]);
    assert_eq!(node.say("CONFIG GET hz"), "hz 10");
    assert_has(&client.say("CONFIG SET port 0 tls-port +3"), &["a distance from port"]);
    client.run_all(&["CONFIG SET log-format legacy", "MULTI", &format!("CONFIG SET port {port}")]);
    assert_has(&client.say("EXEC"), &["outside MULTI"]);
    client.run_all(&["CONFIG SET log-format json", &format!("CONFIG SET port {port}")]);
    assert_eq!(Client::connect(port).unwrap().say("PING"), "PONG");
    assert!(TcpStream::connect(node.address()).is_err());
    let log = node.log();
    assert!(log.lines().rfind(|line| line.contains("ready to accept")).unwrap().starts_with('{'), "{log}");

    make_certificates(folder.path());
    let file = |name: &str| format!("{}/{name}", folder.path().display());
    let set = |certificate: &str| {
        let files = format!("tls-cert-file {} tls-key-file {}", file(certificate), file("node.key"));
        format!("CONFIG SET tls-port {tls_port} tls-auth-clients no {files}")
    };
    let ping = || tool(&format!("cli --node rediss://127.0.0.1:{tls_port} --cacert {} ping", file("ca.crt")));
    assert_has(&client.say(&set("missing.crt")), &["cannot read"]);
    assert!(ping().is_err());
    client.run_all(&[&set("node.crt")]);
    assert_eq!(ping().unwrap(), "PONG\n");
    assert_has(&client.say("CONFIG SET tls-cert-file /dev/null"), &["not a regular file"]);
    client.run_all(&[&format!("CONFIG SET port {tls_port} tls-port {port}")]);
    assert_eq!(Client::connect(tls_port).unwrap().say("PING"), "PONG");
    client.run_all(&[&format!("CONFIG SET port 0 tls-port {tls_port}")]);
    assert_eq!(ping().unwrap(), "PONG\n");
    client.run_all(&[&format!("CONFIG SET tls-auth-clients yes tls-ca-cert-file {}", file("ca.crt"))]);
    assert!(ping().is_err());
}

#[test]
fn a_running_member_changes_its_addresses_and_its_part_in_failovers() {
    let set = ReplicaSet::formed(SUITE, "member", &[]);
    let master = set.wait_until_settled();
    let (replica, port) = ((master + 1) % 3, free_port());
    let mut client = set.client(replica);
    let ports =
        [set.nodes[replica].port, set.service_address(replica).port(), set.sentinel_address(replica).port()];
    let is_open = |port| TcpStream::connect(SocketAddr::from(([127, 0, 0, 2], port))).is_ok();
    for (bind, is_wanted) in [("127.0.0.1 127.0.0.2", true), ("127.0.0.1", false)] {
        assert!(client.call(&["CONFIG", "SET", "bind", bind]).is_ok());
        wait_until("all three ports to follow", || ports.map(is_open) == [is_wanted; 3]);
    }
    assert!(!set.nodes[replica].log().contains("service-port cannot be opened"));
    assert_has(&client.say("CONFIG SET bind 127.0.0.2"), &["know this node as 127.0.0.1"]);
    assert_has(&set.service_client(master).say(&format!("CONFIG SET port {port}")), &["own port"]);
    client.run_all(&[
        "CONFIG SET cluster-replica-validity-factor 0 cluster-require-full-coverage no repl-timeout 9",
        "CONFIG SET replica-priority 0",
    ]);
    let is_listed = |part: &str| {
        wait_for(part, TIMEOUT, || {
            Some(set.nodes[master].say("CLUSTER NODES")).filter(|all| !all.contains(part))
        });
    };
    is_listed("nofailover");
    client.run_all(&[&format!("CONFIG SET port {port}")]);
    is_listed(&format!(":{port}@{}", ports[0] + 10_000));
    assert_eq!(client.say("CONFIG GET cluster-port"), format!("cluster-port {}", ports[0] + 10_000));
    wait_for("status", TIMEOUT, || tool(&format!("status --port {port}")).err());
}
