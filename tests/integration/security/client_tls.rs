//! Clients under TLS, with `redis-cli --tls`. What they send and receive arrives complete, and clients
//! without a valid certificate are refused.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use holdfast_harness::certificates::make_certificates;
use holdfast_harness::cluster::text_of;
use holdfast_harness::ports::free_port;
use holdfast_harness::process::Node;
use holdfast_test_support::wait::wait_until;

use crate::BINARY;

/// A node with a certificate, and the files that belong to it.
struct TlsNode {
    node: Node,
    tls_port: String,
    directory: tempfile::TempDir,
}

fn start_tls_node(options: &[&str]) -> TlsNode {
    let directory = tempfile::tempdir().expect("a temporary directory");
    make_certificates(directory.path());
    let path = |name: &str| directory.path().join(name).display().to_string();
    let (tls_port, certificate, key, authority) =
        (free_port().to_string(), path("node.crt"), path("node.key"), path("ca.crt"));
    let tls = ["--tls-port", &tls_port, "--tls-cert-file", &certificate, "--tls-key-file", &key];
    let options =
        [&tls[..], &["--tls-ca-cert-file", &authority, "--wal-segment-size", "64mb"], options].concat();
    let node = Node::started(BINARY, &directory.path().join("data"), &options);
    TlsNode { node, tls_port, directory }
}

impl TlsNode {
    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn redis_cli(&self, options: &[&str], args: &[&str], input: &[u8]) -> Output {
        let mut child = Command::new("redis-cli")
            .args(["--tls", "--cacert", "ca.crt", "-p", &self.tls_port])
            .args(options)
            .args(args)
            .current_dir(self.directory.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("redis-cli is installed (redis-tools)");
        let mut stdin = child.stdin.take().expect("piped");
        let input = input.to_vec();
        let writing = std::thread::spawn(move || {
            // redis-cli closes its input when the node refuses it.
            stdin.write_all(&input).ok();
        });
        let output = child.wait_with_output().expect("redis-cli ends");
        writing.join().expect("the input is written");
        output
    }

    fn reply_to(&self, args: &[&str]) -> String {
        text_of(&self.redis_cli(&[], args, b"")).trim().to_owned()
    }
}

#[test]
fn large_requests_and_replies_arrive_complete_under_tls() {
    let tls_node = start_tls_node(&["--tls-auth-clients", "no"]);
    assert_eq!(tls_node.reply_to(&["SET", "k", "v"]), "OK");
    assert_eq!(tls_node.node.client().call(&["GET", "k"]).text(), "v", "the plain port serves the same data");

    // More data than sockets and TLS sessions can buffer: in one command, in one reply, and in many.
    let large = b"abcdefghijklmnopqrstuvw".repeat(870_000);
    let output = tls_node.redis_cli(&["-x"], &["SET", "large"], &large);
    assert_eq!(text_of(&output).trim(), "OK");
    let output = tls_node.redis_cli(&[], &["GET", "large"], b"");
    assert!(output.stdout.trim_ascii_end() == large, "{} bytes came", output.stdout.len());
    let commands: Vec<u8> = (0..50_000).flat_map(|n| format!("SET key:{n} {n}\r\n").into_bytes()).collect();
    let output = tls_node.redis_cli(&["--pipe"], &[], &commands);
    assert!(text_of(&output).contains("errors: 0, replies: 50000"), "{}", text_of(&output));
    let ranges = "GETRANGE large 0 999999\n".repeat(100);
    let output = tls_node.redis_cli(&[], &[], ranges.as_bytes());
    assert_eq!(output.stdout.len(), 100 * 1_000_001);
}

#[test]
fn the_close_of_a_tls_client_confirms_its_pop() {
    let guarded = ["--at-least-once-keys", "jobs", "--at-least-once-confirm-time", "0"];
    let tls_node = start_tls_node(&[&["--tls-auth-clients", "no"][..], &guarded].concat());
    let mut other = tls_node.node.client();
    other.say("RPUSH jobs a b");
    assert_eq!(tls_node.reply_to(&["LPOP", "jobs"]), "a");
    wait_until("the pop is settled", || other.info::<u64>("elements_in_flight") == 0);
    assert_eq!(tls_node.reply_to(&["LRANGE", "jobs", "0", "-1"]), "b");
}

#[test]
fn clients_without_a_valid_certificate_are_refused() {
    let tls_node = start_tls_node(&[]);
    let ping = |options: &[&str]| text_of(&tls_node.redis_cli(options, &["PING"], b""));
    assert_eq!(ping(&["--cert", "client.crt", "--key", "client.key"]).trim(), "PONG");
    for refused in [&[][..], &["--cert", "stranger.crt", "--key", "stranger.key"]] {
        let text = ping(refused);
        assert!(!text.contains("PONG"), "{refused:?}: {text}");
    }
    // Plain text on the TLS port must not be answered.
    let mut plain =
        TcpStream::connect(("127.0.0.1", tls_node.tls_port.parse().expect("a port"))).expect("it listens");
    plain.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout can be set");
    plain.write_all(b"*1\r\n$4\r\nPING\r\n").expect("it can be sent");
    let mut answer = Vec::new();
    // The node may also reset the connection.
    plain.read_to_end(&mut answer).ok();
    assert!(!answer.windows(4).any(|bytes| bytes == b"PONG"), "{answer:?}");
    assert_eq!(ping(&["--cert", "client.crt", "--key", "client.key"]).trim(), "PONG");
    assert!(tls_node.path("data").exists());
}

#[test]
fn with_tls_cluster_a_node_announces_its_tls_port() {
    let tls_node =
        start_tls_node(&["--tls-auth-clients", "no", "--cluster-enabled", "yes", "--tls-cluster", "yes"]);
    let nodes = tls_node.reply_to(&["CLUSTER", "NODES"]);
    assert!(nodes.contains(&format!(":{}@{}", tls_node.tls_port, tls_node.node.port + 10_000)), "{nodes}");
}

#[test]
fn invalid_tls_directives_are_refused_with_the_reason() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    make_certificates(directory.path());
    let start = |options: &[&str]| {
        let output = Command::new(BINARY)
            .args(["server", "--port", "0", "--tls-port", &free_port().to_string(), "--dir", "data"])
            .args(options)
            .current_dir(directory.path())
            .output()
            .expect("the binary under test can be started");
        assert!(!output.status.success(), "{options:?}");
        text_of(&output)
    };
    let files = ["--tls-cert-file", "node.crt", "--tls-key-file", "node.key"];
    let with = |options: &[&'static str]| start(&[&files[..], options].concat());
    assert!(start(&[]).contains("tls-cert-file is not"));
    assert!(with(&[]).contains("set tls-ca-cert-file"));
    assert!(
        with(&["--tls-auth-clients", "no", "--tls-protocols", "TLSv1.1"]).contains("TLSv1.2 and TLSv1.3")
    );
    assert!(with(&["--tls-auth-clients", "no", "--tls-key-file", "client.key"]).contains("tls-key-file"));
    assert!(
        with(&["--tls-auth-clients", "no", "--tls-cert-file", "missing"]).contains("cannot read missing")
    );
}

#[test]
fn holdfast_import_reads_and_writes_under_tls_as_named_users() {
    let users = ["--requirepass", "not known", "--user", "mover", "on", ">secret", "~*", "+@all"];
    let (from, to) = (start_tls_node(&users), start_tls_node(&users));
    let logged_in = |tls_node: &TlsNode| {
        let mut client = tls_node.node.client();
        assert!(client.call(&["AUTH", "mover", "secret"]).is_ok());
        client
    };
    assert!(logged_in(&from).call(&["SET", "k", "v"]).is_ok());
    let mut command = Command::new(BINARY);
    command.args([
        "import",
        "--from",
        &format!("127.0.0.1:{}", from.tls_port),
        "--to",
        &format!("127.0.0.1:{}", to.tls_port),
    ]);
    for (prefix, tls_node) in [("--from-", &from), ("--", &to)] {
        command.args([format!("{prefix}user=mover"), format!("{prefix}password=secret")]);
        for (option, file) in [("cacert", "ca.crt"), ("cert", "client.crt"), ("key", "client.key")] {
            command.arg(format!("{prefix}{option}")).arg(tls_node.path(file));
        }
    }
    let output = command.output().expect("holdfast runs");
    assert!(output.status.success(), "{}", text_of(&output));
    assert_eq!(logged_in(&to).call(&["GET", "k"]).text(), "v");
}

#[test]
fn a_certificate_logs_its_client_in_as_the_user_that_it_names() {
    for (kind, name) in [("CN", "client"), ("URI", "spiffe://shop/client")] {
        let tls_node = start_tls_node(&["--tls-auth-clients-user", kind, "--requirepass", "pw"]);
        let mut admin = tls_node.node.client();
        assert!(admin.call(&["AUTH", "pw"]).is_ok());
        let whoami = |owner: &str| {
            let options = ["--cert", &format!("{owner}.crt"), "--key", &format!("{owner}.key")];
            text_of(&tls_node.redis_cli(&options, &["ACL", "WHOAMI"], b"")).trim().to_owned()
        };
        assert!(admin.call(&["ACL", "SETUSER", name, "on", "+acl|whoami"]).is_ok());
        assert_eq!(whoami("client"), name);
        assert!(whoami("node").starts_with("NOAUTH"));
        whoami("stranger");
        holdfast_test_support::wait::wait_for(
            "the refusal in the log",
            holdfast_test_support::wait::TIMEOUT,
            || Some(tls_node.node.log()).filter(|log| !log.contains("the TLS handshake has failed")),
        );
        assert!(admin.call(&["ACL", "SETUSER", name, "off"]).is_ok());
        assert!(whoami("client").starts_with("NOAUTH"));
        assert!(admin.call(&["INFO", "stats"]).text().contains("acl_access_denied_tls_cert:2"));
    }
}

#[test]
fn a_handshake_that_does_not_end_is_closed_although_no_password_is_needed() {
    let tls_node = start_tls_node(&["--tls-auth-clients", "no", "--login-timeout", "2"]);
    let mut plain = tls_node.node.client();
    let mut stranger = TcpStream::connect(format!("127.0.0.1:{}", tls_node.tls_port)).expect("it listens");
    stranger.set_read_timeout(Some(holdfast_test_support::wait::TIMEOUT)).expect("a socket");
    stranger.write_all(&[22, 3, 1]).expect("it takes the beginning of a record");
    stranger.read_to_end(&mut Vec::new()).expect("the node closes it");
    assert!(plain.call(&["PING"]).is_pong());
}

#[test]
fn clients_may_kill_each_other_while_their_sessions_have_unread_data() {
    let tls_node = start_tls_node(&["--tls-auth-clients", "no"]);
    let commands = format!("{}CLIENT KILL TYPE normal\r\n", "PING\r\n".repeat(3000)).repeat(20);
    std::thread::scope(|scope| {
        for _ in 0..6 {
            scope.spawn(|| tls_node.redis_cli(&["--pipe"], &[], commands.as_bytes()));
        }
    });
    assert_eq!(tls_node.reply_to(&["PING"]), "PONG");
}
