//! Data that go to other servers: an export, an import, and a standby.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use holdfast_harness::cluster::text_of;
use holdfast_harness::process::Node;
use holdfast_test_support::child::KillOnDrop;
use holdfast_test_support::wait::{TIMEOUT, wait_for, wait_until};

use crate::{SUITE, holdfast, lone_node, run};

/// A live import needs a Redis as its source, so it is in the second tier.
#[test]
fn data_leave_as_an_rdb_file_and_are_imported_from_it() {
    let (source, target) = (lone_node(&[]), lone_node(&[]));
    source.client().run_all(&["SET greeting hello", "RPUSH jobs a b"]);
    // As `redis-cli --rdb` does. Empty lines keep the connection alive until the file's length is known.
    let mut stream = BufReader::new(TcpStream::connect(source.address()).unwrap());
    stream.get_mut().write_all(b"SYNC\r\n").unwrap();
    let head = stream.by_ref().lines().map(Result::unwrap).find(|line| !line.is_empty()).unwrap();
    let mut rdb = vec![0; head.strip_prefix('$').expect(&head).parse().expect(&head)];
    stream.read_exact(&mut rdb).unwrap();
    let file = source.directory().join("export.rdb");
    std::fs::write(&file, rdb).unwrap();
    holdfast(&format!("import --from {} --to {}", file.display(), target.address()));
    assert_eq!([target.say("GET greeting"), target.say("RPUSH jobs c")], ["hello", "3"]);
}

/// Starts the service, and waits until the standby could take over.
fn follow(source: &Node, standby: &Node) -> KillOnDrop {
    let (from, to) = (source.address().to_string(), standby.address().to_string());
    let mut command = Command::new(SUITE.binary);
    command.args(["standby", "follow", "--from", &from, "--to", &to]).stdout(Stdio::null());
    let service = KillOnDrop(command.stderr(Stdio::null()).spawn().unwrap());
    wait_for("the standby to be ready", TIMEOUT, || {
        let status = run(&format!("standby status --to {to}"));
        (!status.status.success()).then(|| text_of(&status))
    });
    service
}

#[test]
fn a_switch_gives_the_standby_every_write_and_turns_the_source_into_its_standby() {
    let (source, standby) = (lone_node(&[]), lone_node(&[]));
    source.client().run_all(&["RPUSH orders copied"]);
    let _service = follow(&source, &standby);
    assert!(standby.say("RPUSH orders refused").starts_with("READONLY"));
    source.client().run_all(&["RPUSH orders followed"]);
    holdfast(&format!("standby switch --max-pause 60s --to {}", standby.address()));
    standby.client().run_all(&["RPUSH orders switched"]);
    assert!(source.say("RPUSH orders refused").starts_with("READONLY"));
    wait_until("the old source follows", || source.say("LRANGE orders 0 -1") == "copied followed switched");
}

#[test]
fn the_standby_of_a_lost_source_is_promoted() {
    let (source, standby) = (lone_node(&[]), lone_node(&[]));
    source.client().run_all(&["RPUSH orders copied"]);
    drop((follow(&source, &standby), source));
    holdfast(&format!("standby promote --yes --to {}", standby.address()));
    assert_eq!(standby.say("RPUSH orders promoted"), "2");
}
