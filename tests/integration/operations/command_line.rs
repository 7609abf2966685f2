//! One way to name a node, and `holdfast cli`.

use std::process::Command;

use holdfast_harness::certificates::make_certificates;
use holdfast_harness::cluster::{ClusterUnderTest, Suite, text_of};
use holdfast_harness::local_cluster::LocalCluster;
use holdfast_harness::ports::free_ports;
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_harness::terminal::Terminal;
use holdfast_harness::timers::MEDIUM_TIMERS;
use holdfast_test_support::wait::{TIMEOUT, wait_for};

use crate::BINARY;
use crate::tool::{assert_has, holdfast_answering, succeeded, tool};

const SUITE: Suite = crate::suite("command-line");

#[test]
fn every_command_takes_any_port_of_any_member_in_every_form() {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("file://{}", folder.path().display());
    let set = ReplicaSet::formed_with_witness(SUITE, "ports", &["--archive", &format!("{url}/archive")]);
    let master = set.wait_until_settled();
    set.client(master).run_all(&["SET key value", "ACL SETUSER admin on >p@ss ~* &* +@all"]);
    let other = (master + 1) % 3;
    let ports = [set.nodes[other].address(), set.service_address(other), set.sentinel_address(2)];
    for (round, address) in ports.into_iter().enumerate() {
        let as_url = format!("redis://admin:p%40ss@{address}/0");
        wait_for("status", TIMEOUT, || tool(&format!("status --node {address}")).err());
        assert_has(&crate::tool::ok_status(&["--host", &address.to_string()]), &["witness"]);
        assert_has(&tool(&format!("cluster rebalance --node {as_url}")).unwrap_err(), &["nothing to move"]);
        tool(&format!("backup {url}/{round} --node {as_url}")).unwrap();
        tool(&format!("restore-point p{round} --port {}", address.port())).unwrap();
        set.client(master).run_all(&["DEL key"]);
        assert_has(&tool(&format!("restore --until p{round} --into {as_url}")).unwrap(), &["1 key"]);
        let by_variable =
            Command::new(BINARY).args(["wal", "history", "key"]).env("HOLDFAST_NODE", &as_url).output();
        assert_has(&succeeded(&by_variable.unwrap()), &["SetString"]);
        assert_has(
            &tool(&format!("standby promote --dry-run --node {as_url}")).unwrap_err(),
            &["is not a standby"],
        );
    }
}

#[test]
fn the_variable_does_not_choose_whose_data_are_restored() {
    let folder = tempfile::tempdir().unwrap();
    let [shop, blog] = ["shop", "blog"].map(|name| {
        let node =
            Node::temporary(BINARY, &["--archive", &format!("file://{}/{name}", folder.path().display())]);
        node.client().run_all(&[&format!("SET {name} 1")]);
        tool(&format!("restore-point before --node {}", node.address())).unwrap();
        node
    });
    blog.client().run_all(&["FLUSHALL"]);
    let into_one = tool(&format!("restore --until before --into redis://{}/3", blog.address()));
    assert_has(&into_one.unwrap_err(), &["--database 3"]);
    let mut restore = Command::new(BINARY);
    restore.args(["restore", "--until", "before", "--into", &blog.address().to_string()]);
    succeeded(&restore.env("HOLDFAST_NODE", shop.address().to_string()).output().unwrap());
    assert_eq!(blog.say("KEYS *"), "blog");
}

#[test]
fn the_cli_follows_moved_but_not_within_a_transaction() {
    let cluster = ClusterUnderTest::formed(SUITE, "moved", &[]);
    let [(first, _), (second, _), _] = cluster.shards(0)[..] else { panic!("three shards") };
    let (node, key) = (&cluster.addresses()[first], cluster.key_served_by(second, "k"));
    assert_eq!(tool(&format!("cli --node {node} incrby {key} -5")).unwrap(), "-5\n");
    assert_has(&tool(&format!("cli --node {node} lpop {key}")).unwrap_err(), &["WRONGTYPE"]);
    let output =
        holdfast_answering(&["cli", "--node", node], &format!("multi\nincr {key}\nexec\nget {key}\n"));
    assert_has(&text_of(&output), &["OK\nMOVED", "EXECABORT", "\n-5\n"]);
    assert!(!output.status.success());
}

#[test]
fn the_prompt_keeps_its_history_and_its_database_and_repeats_nothing() {
    let (node, home) = (Node::temporary(BINARY, &[]), tempfile::tempdir().unwrap());
    let start = || {
        let mut cli = Command::new(BINARY);
        cli.args(["cli", "--port", &node.port.to_string()]).env("HOME", home.path());
        Terminal::start(cli)
    };
    let mut terminal = start();
    terminal.answer("> ", "multi\r");
    terminal.answer("(TX)> ", "select 3\r");
    terminal.answer("QUEUED", "");
    terminal.answer("(TX)> ", "exec\r");
    terminal.answer("[3]> ", "auth hunter2\r");
    terminal.answer("(error)", "");
    terminal.answer("[3]> ", "multi\r");
    terminal.answer("(TX)> ", "incr ");
    node.client().run_all(&["CLIENT KILL TYPE normal"]);
    terminal.answer("incr", "count\r");
    terminal.answer("may or may not have run", "");
    terminal.answer("> ", "incr count\r");
    terminal.answer("not sent", "");
    terminal.answer("> ", "discard\r");
    terminal.answer("[3]> ", "incr count\r");
    terminal.answer("(integer) 1", "");
    terminal.answer("> ", "quit\r");
    terminal.screen();
    assert_eq!(node.client().run_all(&["SELECT 3", "GET count"]).text(), "1");

    let mut terminal = start();
    terminal.answer("> ", "\x1b[A\r");
    terminal.answer("(integer) 1", "");
    terminal.answer("> ", "quit\r");
    terminal.screen();
    assert!(!std::fs::read_to_string(home.path().join(".holdfast_history")).unwrap().contains("hunter2"));
}

#[test]
fn the_cli_runs_no_command_in_another_place_than_the_user_means() {
    let node = Node::temporary(BINARY, &[]);
    let port = node.port.to_string();
    assert_eq!(tool(&format!("cli -h 127.0.0.1 -p {port} set key 1")).unwrap(), "OK\n");
    assert_has(&tool(&format!("cli -p {port} del key -n 3")).unwrap_err(), &["put -n before"]);
    let script = |lines| holdfast_answering(&["cli", "-p", &port], lines);
    assert_has(&text_of(&script("select 99\nflushdb\n")), &["were not sent"]);
    assert!(!script("multi\nlpop key\nexec\n").status.success());
    assert!(succeeded(&script("unsubscribe a b\nget key\nexit\ndel key\n")).ends_with("b\n0\n1\n"));
}

#[test]
fn a_url_in_the_wrong_place_is_refused_without_its_password() {
    for command in ["status", "cluster check-restart", "cluster accept-loss"] {
        let error = tool(&format!("{command} redis://:hunter2@127.0.0.1:1")).unwrap_err();
        assert!(error.contains("redis://127.0.0.1:1") && !error.contains("hunter2"), "{error}");
    }
}

#[test]
fn up_replaces_a_lost_directory_and_status_sees_that_over_tls() {
    let (mut local, folder) = (LocalCluster::new(BINARY), tempfile::tempdir().unwrap());
    local.first_port = free_ports(12);
    make_certificates(folder.path());
    let (up, port, files) =
        (format!("up --detach --dir {}", local.dir), local.first_port, folder.path().display());
    let tls = format!(
        "--tls-port +9 --tls-auth-clients no --tls-cert-file {files}/node.crt --tls-key-file {files}/node.key"
    );
    let welcome = tool(&format!(
        "{up} --replica-set --port {port} -- {tls} --wal-segment-size 8mb {}",
        MEDIUM_TIMERS.join(" ")
    ));
    let welcome = welcome.unwrap();
    assert!(welcome.contains("rediss://") && !welcome.contains("proxy"), "{welcome}");
    let service = format!("--port {} --cacert {files}/ca.crt", port + 4);
    wait_for("a write", TIMEOUT, || tool(&format!("cli {service} set key value")).err());
    local.kill(port);
    std::fs::remove_dir_all(format!("{}/{port}", local.dir)).unwrap();
    assert_has(&tool(&up).unwrap_err(), &["--replace-lost"]);
    assert_has(&tool(&format!("{up} --replace-lost")).unwrap(), &["3 nodes on"]);
    // The test's certificates expire soon, so status is not OK.
    wait_for("three copies", TIMEOUT, || {
        Some(tool(&format!("status {service}")).unwrap_or_else(|text| text))
            .filter(|text| !text.contains("copies   3"))
    });
    assert_eq!(tool(&format!("cli --port {port} get key")).unwrap(), "value\n");
}
