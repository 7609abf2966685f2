//! `tls-replication yes`: nodes need a certificate of the operator's authority besides the secret, and a
//! single node can be shut out while the cluster runs.

use std::path::Path;
use std::process::{Command, Stdio};

use holdfast_harness::cluster::{ClusterUnderTest, Suite, text_of};
use holdfast_harness::cluster_view;
use holdfast_harness::ports::free_port;
use holdfast_harness::proxy::{self, Proxy};
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::wait::{TIMEOUT, wait_for};
use tempfile::TempDir;

use crate::tool::succeeded;

const SUITE: Suite = crate::suite("bus_certificates");
const USUAL: [&str; 4] = ["--wal-segment-size", "8mb", "--cluster-secret", "a secret"];

fn shell(directory: &Path, script: &str) {
    let output = Command::new("bash").args(["-euc", script]).current_dir(directory).output();
    succeeded(&output.expect("bash is installed"));
}

/// An authority, its certificates for three nodes and a client, and one of another authority.
fn certificates() -> TempDir {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let script = r#"
        new() { openssl req -x509 -days 2 -newkey ed25519 -nodes -keyout $1.key -out $1.crt -subj /CN=$1 "${@:2}"; }
        signed() { new $1 -CA $2.crt -CAkey $2.key -addext basicConstraints=CA:FALSE -addext extendedKeyUsage=$3; }
        new ca; new other
        for node in 0 1 2; do signed $node ca serverAuth; done
        signed client ca clientAuth
        signed foreign other serverAuth
        printf '[ca]\ndefault_ca=it\n[it]\ndatabase=index\ncrlnumber=number\ndefault_md=default\ndefault_crl_days=2\n' > ca.conf
        touch index; echo 01 > number
        cp ca.crt trusted.pem"#;
    shell(directory.path(), script);
    directory
}

/// The options of a node that has the certificate with this name.
fn with_certificate(files: &TempDir, name: &str) -> Vec<String> {
    let path = |name: &str| files.path().join(name).display().to_string();
    let (certificate, key) = (path(&format!("{name}.crt")), path(&format!("{name}.key")));
    let options = ["--tls-cert-file", &certificate, "--tls-key-file", &key];
    let options = [&options[..], &["--tls-ca-cert-file"]].concat();
    options.into_iter().map(str::to_owned).chain([path("trusted.pem")]).collect()
}

fn start(cluster: &mut ClusterUnderTest, index: usize, files: &[String], more: &[&str]) {
    cluster.nodes[index].add_options(&files.iter().map(String::as_str).collect::<Vec<_>>());
    cluster.nodes[index].add_options(more);
    cluster.restart(index);
}

fn meet(cluster: &ClusterUnderTest, from: usize, to: usize) -> String {
    let port = cluster.nodes[to].port;
    let (port, bus_port) = (port.to_string(), (port + 10_000).to_string());
    cluster.ask(from, &["CLUSTER", "MEET", "127.0.0.1", &port, &bus_port]).to_string()
}

/// Waits until each of these nodes has a gossip connection to and from each other one, and no more.
fn wait_until_linked(cluster: &ClusterUnderTest, nodes: &[usize]) {
    cluster.wait_until("the nodes to be linked", TIMEOUT, || {
        nodes.iter().find_map(|&node| {
            let links = cluster.ask(node, &["CLUSTER", "LINKS"]);
            (links.clone().array().len() != 2 * (nodes.len() - 1)).then(|| format!("node {node}: {links}"))
        })
    });
}

#[test]
fn a_node_needs_both_the_secret_and_a_nodes_certificate_of_the_authority() {
    let files = certificates();
    let mut cluster = ClusterUnderTest::stopped_nodes(SUITE.with_medium_timers(), "strangers", 2, &USUAL);
    start(&mut cluster, 0, &with_certificate(&files, "0"), &["--tls-replication", "yes"]);
    // With tls-port a node shows its certificate, and accepts any.
    let tls_port = free_port().to_string();
    for (name, secret) in [("", "a secret"), ("foreign", "a secret"), ("client", "a secret"), ("1", "wrong")]
    {
        match name {
            "" => cluster.restart(1),
            _ => {
                let more = ["--tls-port", &tls_port, "--cluster-secret", secret];
                start(&mut cluster, 1, &with_certificate(&files, name), &more);
            }
        }
        let replies = std::thread::scope(|scope| {
            let dialed = scope.spawn(|| meet(&cluster, 0, 1));
            [meet(&cluster, 1, 0), dialed.join().expect("the node answers")]
        });
        let advice = if secret == "wrong" { "cluster-secret" } else { "certificate" };
        assert!(replies.iter().all(|reply| reply.contains(advice)), "{name}: {replies:?}");
        assert_eq!(cluster_view::nodes(cluster.nodes[0].port).expect("it answers").len(), 1, "{name}");
        cluster.kill9(1);
    }
    start(&mut cluster, 1, &[], &["--cluster-secret", "a secret"]);
    meet(&cluster, 1, 0);
    wait_until_linked(&cluster, &[0, 1]);
}

#[test]
fn a_proxy_needs_a_certificate_of_the_authority_too() {
    let files = certificates();
    let own = with_certificate(&files, "0");
    let own = own.iter().map(String::as_str).chain(["--tls-replication", "yes"]);
    let set =
        ReplicaSet::master_and_spare(SUITE, "proxies", &Vec::from_iter(own.chain(proxy::MEMBER_OPTIONS)));
    let [accepted, foreign, without] = [Some("1"), Some("foreign"), None].map(|name| {
        let options = name.map(|name| with_certificate(&files, name)).unwrap_or_default();
        Proxy::spawn(SUITE, &set, 0, proxy::SECRET, &Vec::from_iter(options.iter().map(String::as_str)))
    });
    accepted.wait_for_metric("ready", 1);
    assert!(accepted.client().call(&["SET", "key", "value"]).is_ok());
    for refused in [foreign, without] {
        wait_for("advice", TIMEOUT, || Some(refused.log()).filter(|log| !log.contains("certificate")));
        assert_eq!(refused.get("/readyz").0, 503);
    }
}

#[test]
fn a_revoked_node_loses_its_open_connections_and_the_others_go_on() {
    let files = certificates();
    let mut cluster = ClusterUnderTest::stopped_nodes(SUITE.with_medium_timers(), "revoked", 3, &USUAL);
    for node in 0..3 {
        let mut options = with_certificate(&files, &node.to_string());
        if node == 2 {
            // The node that is shut out does not help: its own list of authorities stays as it is.
            options.extend(["--tls-ca-cert-file".into(), files.path().join("ca.crt").display().to_string()]);
        }
        start(&mut cluster, node, &options, &["--tls-replication", "yes"]);
    }
    assert!(cluster.ask(0, &["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]).is_ok());
    let master = cluster.id(0);
    for node in [1, 2] {
        meet(&cluster, node, 0);
        cluster.wait_until("the node to be a replica", TIMEOUT, || {
            let reply = cluster.ask(node, &["CLUSTER", "REPLICATE", &master]);
            (!reply.is_ok()).then(|| reply.to_string())
        });
    }
    let write = |key: &str| {
        cluster.wait_until("a write", TIMEOUT, || {
            let reply = cluster.ask(0, &["SET", key, "v"]);
            (!reply.is_ok()).then(|| reply.to_string())
        });
    };
    let wait_for_keys = |node: usize, count: i64| {
        cluster.wait_until("the replica to have the keys", TIMEOUT, || {
            let keys = cluster.ask(node, &["DBSIZE"]);
            (keys.integer() != count).then(|| keys.to_string())
        });
    };
    write("before");
    wait_for_keys(2, 1);
    wait_until_linked(&cluster, &[0, 1, 2]);

    // An older revocation list comes first in the file, as when lists are appended.
    let script = "ca() { openssl ca -config ca.conf -cert ca.crt -keyfile ca.key \"$@\"; }
        ca -gencrl -out old.crl; ca -revoke 2.crt; ca -gencrl -out new.crl
        cat ca.crt old.crl new.crl > new.pem; mv new.pem trusted.pem";
    shell(files.path(), script);
    wait_until_linked(&cluster, &[0, 1]);
    write("after");
    wait_for_keys(1, 2);
    assert_eq!(cluster.ask(2, &["DBSIZE"]).integer(), 1, "the log stream is still open");
    cluster.wait_until("the reason in the log", TIMEOUT, || {
        (!cluster.nodes[0].log().contains("Revoked")).then(String::new)
    });
}

#[test]
fn a_revocation_list_counts_for_clients_too() {
    let (files, tls_port) = (certificates(), free_port().to_string());
    let mut cluster = ClusterUnderTest::stopped_nodes(SUITE, "clients", 1, &USUAL);
    start(&mut cluster, 0, &with_certificate(&files, "0"), &["--tls-port", &tls_port]);
    let is_served = || {
        let login = ["--tls", "--cacert", "ca.crt", "--cert", "client.crt", "--key", "client.key"];
        let mut ping = Command::new("redis-cli");
        let output = ping.args(login).args(["-p", &tls_port, "PING"]).current_dir(files.path()).output();
        text_of(&output.expect("redis-cli is installed")).contains("PONG")
    };
    assert!(is_served());
    let script = "ca() { openssl ca -config ca.conf -cert ca.crt -keyfile ca.key \"$@\"; }
        ca -revoke client.crt; ca -gencrl -out new.crl; cat new.crl >> trusted.pem";
    shell(files.path(), script);
    cluster.wait_until("the client to be refused", TIMEOUT, || is_served().then(String::new));
}

#[test]
fn tls_cluster_checks_certificates_if_there_is_an_authority_and_else_says_that_it_does_not() {
    let files = certificates();
    let mut cluster = ClusterUnderTest::stopped_nodes(SUITE, "tls-cluster", 3, &USUAL);
    let options = with_certificate(&files, "0");
    for (node, options) in [(0, &options[..]), (1, &options[..4])] {
        let tls_port = free_port().to_string();
        let more = ["--tls-port", &tls_port, "--tls-cluster", "yes", "--tls-auth-clients", "no"];
        start(&mut cluster, node, options, &more);
        assert_eq!(cluster.nodes[node].log().contains("certificates are not checked"), node == 1);
    }
    cluster.restart(2);
    assert!(meet(&cluster, 2, 0).contains("certificate"));
    meet(&cluster, 2, 1);
    wait_until_linked(&cluster, &[1, 2]);
}

#[test]
fn openssl_finds_tls_1_3_on_the_bus_and_nothing_older() {
    let cluster = ClusterUnderTest::lone_nodes(SUITE, "versions", 1, &USUAL);
    let bus = format!("127.0.0.1:{}", cluster.nodes[0].port + 10_000);
    let connects = |version| {
        let mut openssl = Command::new("openssl");
        let output = openssl.args(["s_client", "-connect", &bus, version]).stdin(Stdio::null()).output();
        text_of(&output.expect("openssl is installed")).contains("subject=CN")
    };
    cluster.wait_until("a handshake", TIMEOUT, || (!connects("-tls1_3")).then(String::new));
    assert!(!connects("-tls1_2"));
}
