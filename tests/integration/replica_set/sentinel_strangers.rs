//! `sentinel-port` needs no password, so strangers reach it. They must get nothing but addresses, and must
//! not hurt the node.

use std::io::Write;
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use holdfast_harness::certificates::make_certificates;
use holdfast_harness::client::{Client, encode};
use holdfast_harness::cluster::text_of;
use holdfast_harness::network::Network;
use holdfast_harness::ports::free_port;
use holdfast_harness::replica_set::{NAME, ReplicaSet};
use holdfast_test_support::needs::cannot_run;
use holdfast_test_support::wait::TIMEOUT;

use super::SUITE;
use super::sentinel::sentinel;

const FAILOVER: [&str; 3] = ["SENTINEL", "FAILOVER", NAME];
const MASTER: [&str; 3] = ["SENTINEL", "MASTER", NAME];

fn await_close(set: &ReplicaSet, client: &mut Client, who: &str) {
    client.set_timeout(TIMEOUT);
    let error = std::iter::repeat_with(|| client.read()).find_map(Result::err).expect("it never ends");
    assert_ne!(error.kind(), std::io::ErrorKind::WouldBlock, "{who} stays connected\n{}", set.logs());
}

#[test]
fn strangers_get_addresses_and_nothing_else() {
    let set = ReplicaSet::formed(SUITE, "sentinel-strangers", &["--maxclients", "100"]);
    check_limits(&set);
    check_logins(&set);
    set.assert_no_errors_logged();
}

fn check_limits(set: &ReplicaSet) {
    let address = set.sentinel_address(0);
    let endless = [&b"*1000000\r\n"[..], &b"$1\r\nx\r\n".repeat(1000)].concat();
    let browser = b"POST / HTTP/1.1\r\nHost: x\r\n\r\nSENTINEL FAILOVER main\r\n";
    let mut random = fastrand::Rng::with_seed(1);
    let noise: Vec<u8> = (0..5000).map(|_| random.u8(..)).chain(*b"\r\n*x\r\n").collect();
    for bytes in [&endless[..], &[b'x'; 5000], b"*1\r\n$100000000\r\n", browser, &noise] {
        let mut stranger = sentinel(set, 0);
        stranger.send_raw(bytes).expect("sent");
        await_close(set, &mut stranger, &String::from_utf8_lossy(&bytes[..8]));
    }
    assert!(set.is_master(0), "a web page has caused a handover");

    let mut subscriber = sentinel(set, 0);
    assert!(subscriber.call(&["PSUBSCRIBE", &"*".repeat(129)]).is_error_code("ERR"));
    for number in 0..65 {
        assert_eq!(subscriber.call(&["SUBSCRIBE", &number.to_string()]).is_error_code("ERR"), number == 64);
    }

    // This client asks and never reads. The node stops reading, too, and then closes the connection.
    let mut deaf = TcpStream::connect(address).expect("a connection");
    deaf.set_write_timeout(Some(Duration::from_secs(60))).expect("a socket option");
    let questions = encode(&["SENTINEL", "MASTERS"]).repeat(1000);
    let error =
        (0..2000).find_map(|_| deaf.write_all(&questions).err()).expect("it takes questions without end");
    assert_ne!(error.kind(), std::io::ErrorKind::WouldBlock, "a client that does not read stays connected");

    // More idle connections than `maxclients` must lock out neither Sentinel queries nor data clients.
    let crowd: Vec<Client> = (0..150).map(|_| sentinel(set, 0)).collect();
    assert!(sentinel(set, 0).call(&MASTER).flat().contains("flags master"));
    assert!(set.ask(0, &["SET", "key", "value"]).is_ok());
    set.wait_until("the oldest connections to be closed", TIMEOUT, || {
        let open = crowd.iter().filter(|client| !client.is_closed()).count();
        (open > 50).then(|| format!("{open} are open"))
    });
    assert!(!crowd[149].is_closed());
}

fn check_logins(set: &ReplicaSet) {
    let mut admin = set.client(0);
    for rules in
        ["app on >app +@all -@admin ~*", "operator on >operator +failover", "default resetpass >root"]
    {
        let args: Vec<&str> = ["ACL", "SETUSER"].into_iter().chain(rules.split(' ')).collect();
        assert!(admin.call(&args).is_ok());
    }
    let mut client = sentinel(set, 0);
    assert!(client.call(&MASTER).flat().contains("flags master"));
    assert!(client.call(&FAILOVER).is_error_code("NOAUTH"));
    assert!(client.call(&["AUTH", "that of the old Sentinels"]).is_ok());
    assert!(client.call(&FAILOVER).is_error_code("WRONGPASS"));
    assert!(client.call(&FAILOVER).is_error_code("NOAUTH"));
    assert!(client.call(&["AUTH", "app", "app"]).is_ok());
    assert!(client.call(&FAILOVER).is_error_code("NOPERM"));
    assert!(admin.call(&["ROLE"]).flat().starts_with("master"));

    assert!(admin.call(&["CONFIG", "SET", "sentinel-auth", "yes"]).is_ok());
    let mut stranger = sentinel(set, 0);
    for args in [&MASTER[..], &["INFO"], &["HELLO", "3"], &["PSUBSCRIBE", "*"]] {
        assert!(stranger.call(args).is_error_code("NOAUTH"), "{args:?}");
    }
    assert!(stranger.call(&["AUTH", "wrong"]).is_error_code("WRONGPASS"));
    assert!(client.call(&MASTER).flat().contains("flags master"));
    assert_eq!(admin.call(&["ACL", "DELUSER", "app"]).integer(), 1);
    assert!(client.try_call(&MASTER).is_err(), "a deleted user is still answered");

    assert!(stranger.call(&["HELLO", "3", "AUTH", "operator", "operator"]).flat().contains("proto 3"));
    assert!(stranger.call(&FAILOVER).is_ok());
    for rules in [["off", ">operator"], ["on", "<operator"]] {
        assert!(admin.call(&[&["ACL", "SETUSER", "operator"][..], &rules].concat()).is_ok());
        assert!(stranger.call(&FAILOVER).is_error_code("NOAUTH"), "the login outlasts {rules:?}");
    }
    assert!(admin.call(&["CONFIG", "SET", "login-timeout", "1"]).is_ok());
    await_close(set, &mut Client::connect(set.sentinel_address(0)).expect("a connection"), "a stranger");
}

#[test]
fn protected_mode_keeps_other_machines_off_the_sentinel_port() {
    let network = Network::create().unwrap_or_else(cannot_run);
    let mut set = ReplicaSet::stopped(SUITE, "sentinel-protected", 1, &["--protected-mode", "no"]);
    let (namespace, host) = network.machine(0);
    set.nodes[0].move_to(namespace, host);
    set.nodes[0].add_options(&["--cluster-secret", "a secret of these machines"]);
    set.restart_all();
    assert!(sentinel(&set, 0).call(&["PING"]).is_pong());
    assert!(set.ask(0, &["CONFIG", "SET", "protected-mode", "yes"]).is_ok());
    let mut stranger = Client::connect(set.sentinel_address(0)).expect("a connection");
    stranger.set_timeout(TIMEOUT);
    assert!(stranger.read().expect("the reason").is_error_code("DENIED"));
}

#[test]
fn the_sentinel_port_speaks_only_tls_if_the_member_has_a_tls_port() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    make_certificates(directory.path());
    let mut set = ReplicaSet::stopped(SUITE, "sentinel-tls", 1, &["--tls-port", &free_port().to_string()]);
    for (option, name) in [("cert", "node.crt"), ("key", "node.key"), ("ca-cert", "ca.crt")] {
        let path = directory.path().join(name).display().to_string();
        set.nodes[0].add_options(&[&format!("--tls-{option}-file"), &path]);
    }
    set.restart_all();
    let port = set.sentinel_address(0).port().to_string();
    set.wait_until("an answer under TLS", TIMEOUT, || {
        let tls = ["--tls", "--cacert", "ca.crt", "--cert", "client.crt", "--key", "client.key"];
        let mut cli = Command::new("redis-cli");
        let output = cli.args(tls).args(["-p", &port, "ROLE"]).current_dir(directory.path()).output();
        Some(text_of(&output.expect("redis-cli is installed"))).filter(|text| !text.starts_with("sentinel"))
    });
    assert!(Client::connect(set.sentinel_address(0)).expect("a connection").try_call(&["PING"]).is_err());
}
