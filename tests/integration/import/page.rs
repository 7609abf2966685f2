//! Every command of docs/operations/import-live.md, as it is printed there.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::process::Command;

use holdfast_harness::book::pages;
use holdfast_harness::certificates::make_certificates;
use holdfast_harness::cluster::text_of;
use holdfast_harness::operations::Operator;
use holdfast_harness::ports::free_port;
use holdfast_harness::process::Node;
use holdfast_test_support::wait::wait_for;

use super::support::{Import, TIMEOUT, directory, lone_node, newest_peer, server, wait_for_answer};
use crate::BINARY;

const PAGES: [&str; 3] = ["operations/import-live", "operations/import-offline", "operations/export"];

/// Runs the commands of [`PAGES`], and records which ones it has run.
struct Reader {
    operator: Operator,
    directory: std::path::PathBuf,
    used: RefCell<BTreeSet<&'static str>>,
    /// The page's addresses, and those of this test.
    addresses: Vec<(&'static str, String)>,
}

impl Reader {
    /// A shell that runs the document's only command that contains `part`.
    fn shell(&self, part: &str) -> Command {
        let [line] = commands().filter(|line| line.contains(part)).collect::<Vec<_>>()[..] else {
            panic!("{part:?} is not in one command")
        };
        self.used.borrow_mut().insert(line);
        let replaced = self
            .addresses
            .iter()
            .filter(|(from, _)| line.contains(from))
            .map(|(from, to)| (*from, to.as_str()));
        let mut shell = self.operator.shell(line, &replaced.collect::<Vec<_>>());
        shell.current_dir(&self.directory).env("HOLDFAST_FROM_PASSWORD", "secret");
        shell
    }

    fn run(&self, part: &str) -> String {
        let output = self.shell(part).output().unwrap();
        assert!(output.status.success() && !text_of(&output).contains("ERR"), "{part}: {}", text_of(&output));
        text_of(&output)
    }

    fn switch(&self, mut running: Import) -> String {
        running.wait_for("ready:");
        wait_for("the switch", TIMEOUT, || {
            let output = self.shell("import --switch").output().unwrap();
            (!output.status.success()).then(|| text_of(&output))
        });
        running.end(true)
    }
}

fn commands() -> impl Iterator<Item = &'static str> {
    commands_in(pages(&PAGES))
}

/// The page that `sentinels.rs` follows.
pub fn recipe() -> &'static str {
    pages(&["operations/import-sentinel"])
}

pub fn commands_in(text: &str) -> impl Iterator<Item = &str> {
    text.split("```sh\n").skip(1).flat_map(|block| block.split("```").next().unwrap().lines())
}

#[test]
fn every_command_of_the_page_works() {
    let peer = newest_peer();
    let directory = directory("page", "files");
    make_certificates(&directory);
    let file = |name: &str| directory.join(name).display().to_string();
    let (certificate, key, authority) = (file("node.crt"), file("node.key"), file("ca.crt"));
    let tls = [
        "--tls-cert-file",
        &certificate,
        "--tls-key-file",
        &key,
        "--tls-ca-cert-file",
        &authority,
        "--tls-replication",
        "yes",
    ];
    let [master_port, replica_port, sentinel_port] = [(); 3].map(|()| free_port().to_string());
    let source = server(
        &peer,
        "page-master",
        &[&tls[..], &["--tls-port", &master_port, "--appendonly", "yes"]].concat(),
    );
    let replica = server(
        &peer,
        "page-replica",
        &[&tls[..], &["--tls-port", &replica_port, "--replicaof", "127.0.0.1", &master_port]].concat(),
    );
    let target = lone_node("page");
    let at = |node: &Node| format!("-h 127.0.0.1 -p {}", node.port);
    let addresses = vec![
        ("10.0.0.5:6379", source.address().to_string()),
        ("10.0.0.1:7000", target.address().to_string()),
        ("-h 10.0.0.5", at(&source)),
        ("-h 10.0.0.1 -p 7000", at(&target)),
        ("REPLICAOF 10.0.0.1 7000", format!("REPLICAOF 127.0.0.1 {}", target.port)),
        ("10.0.0.7:26379,10.0.0.8:26379", format!("127.0.0.1:1,127.0.0.1:{sentinel_port}")),
        ("/var/lib/redis", source.directory().display().to_string()),
        ("./point-clients-at-holdfast", "touch pointed".to_owned()),
    ];
    let reader = Reader {
        operator: Operator::with(BINARY).reading(pages(&PAGES)),
        directory: directory.clone(),
        used: RefCell::default(),
        addresses,
    };
    let empty_target = || assert_eq!([target.say("GET k"), target.say("FLUSHALL")], ["v", "OK"]);
    assert_eq!(source.say("SET k v"), "OK");
    wait_for_answer(&replica, "INFO replication", "master_link_status:up");
    wait_for_answer(&source, "SAVE", "OK");

    reader.run("SETUSER mover");
    reader.run("repl-backlog-size");
    for part in ["dump.rdb --to", "appendonlydir", "--replace"] {
        reader.run(part);
        empty_target();
    }
    let mut rehearsal = Import::of(&mut reader.shell("--follow --with-users"));
    rehearsal.wait_for("compared 100 %, 0 differ");
    assert!(target.say("ACL USERS").contains("mover"));
    reader.run("--cancel");
    rehearsal.end(false);

    // With users, TLS and a Sentinel, which replaces the master meanwhile.
    let monitor = format!("sentinel monitor main 127.0.0.1 {master_port} 1\n");
    std::fs::write(file("sentinel.conf"), monitor).unwrap();
    assert_eq!(replica.say("ACL SETUSER mover on >secret ~* +@all"), "OK");
    let mut sentinel = Node::from_program(
        &peer.command(),
        &directory.join("sentinel"),
        &[&tls[..], &["--tls-port", &sentinel_port, "--sentinel"]].concat(),
    );
    sentinel.set_config(&file("sentinel.conf"));
    sentinel.start();
    let mut running = Import::of(&mut reader.shell("sentinel://"));
    running.wait_for("ready:");
    wait_for_answer(&sentinel, "SENTINEL FAILOVER main", "OK");
    wait_for_answer(&sentinel, "SENTINEL GET-MASTER-ADDR-BY-NAME main", &replica_port);
    wait_for_answer(&source, "INFO replication", "master_link_status:up");
    assert_eq!(replica.say("SET later v"), "OK");
    reader.switch(running);
    assert!(target.say("GET later") == "v" && replica.say("SET k w").starts_with("NOREPLICAS"));
    drop((sentinel, replica));
    reader.run("REPLICAOF NO ONE");
    assert!(source.say("SET k w").starts_with("NOREPLICAS"), "the replica was write-blocked, too");
    reader.run("min-replicas-to-write 0");
    reader.run("CONFIG REWRITE");
    empty_target();

    reader.switch(Import::of(&mut reader.shell("--keep-source")));
    assert!(directory.join("pointed").exists() && target.say("SET new v") == "OK");
    wait_for_answer(&source, "MGET k new", "v v");
    reader.run("REPLICAOF NO ONE");
    assert_eq!(source.say("SET new w"), "OK");
    reader.run("REPLICAOF 10.0.0.1");
    wait_for_answer(&source, "MGET k new", "v v");
    assert!(reader.run("INFO replication").contains("psync_replica0"));
    reader.run("--rdb");
    assert_eq!(*reader.used.borrow(), commands().collect());
}
