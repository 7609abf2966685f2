//! Clients that know nothing of holdfast work unchanged with its cluster.

use std::collections::BTreeSet;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use holdfast_harness::client::Reply;
use holdfast_harness::cluster::{Suite, redis_cli, slot_of, text_of};
use holdfast_harness::cluster_pool::ClusterPool;
use holdfast_harness::foreign_clients::{ioredis, python};
use holdfast_harness::mixed_keys::{assert_all_there, connect, write};
use holdfast_harness::router::Router;
use holdfast_test_support::needs::cannot_run;
use holdfast_test_support::wait::{wait_for_more, wait_until};
use redis::Commands;

use crate::tool::succeeded;

const TARGET: &str = env!("CARGO_TARGET_TMPDIR");
const SUITE: Suite = crate::suite("cluster_clients");
static CLUSTERS: ClusterPool = ClusterPool::new(SUITE, &["--wal-segment-size", "8mb"]);
/// Number of keys that each client writes.
const COUNT: u64 = 3000;

fn script(name: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients").join(name);
    path.to_str().expect("the repository's path is text").to_owned()
}

fn assert_runs(command: &mut Command) {
    print!("{}", succeeded(&command.output().expect("the program can be started")));
}

#[test]
fn redis_cli_follows_redirections_through_a_whole_script() {
    let cluster = CLUSTERS.lend();
    let port = cluster.nodes[0].port.to_string();
    let mut child = Command::new("redis-cli")
        .args(["-c", "-p", &port])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("redis-cli is installed (redis-tools)");
    let mut script = String::new();
    for number in 0..COUNT / 3 {
        script.push_str(&format!(
            "SET cli:{number} {number}\nHSET cli:h:{number} f {number}\nINCR cli:{number}\n"
        ));
    }
    // Send one command with this tag first: redis-cli loses a MULTI when it is redirected to another node.
    script.push_str("SET {cli}:a 1\nMULTI\nSET {cli}:a 2\nINCR {cli}:a\nEXEC\nMGET {cli}:a {cli}:none\n");
    child.stdin.take().expect("piped").write_all(script.as_bytes()).expect("redis-cli reads");
    let output = child.wait_with_output().expect("redis-cli ends");
    let text = text_of(&output);
    let lines: Vec<&str> = text.lines().filter(|line| !line.starts_with("-> Redirected")).collect();
    for number in 0..COUNT / 3 {
        let at = number as usize * 3;
        let expected = ["OK".to_owned(), "1".to_owned(), (number + 1).to_string()];
        assert_eq!(lines[at..at + 3], expected, "key {number}");
    }
    assert_eq!(lines[COUNT as usize..], ["OK", "OK", "QUEUED", "QUEUED", "OK", "3", "3", ""]);
}

#[test]
fn cluster_links_has_the_two_links_of_each_node_side_by_side() {
    let cluster = CLUSTERS.lend();
    for node in &cluster.nodes {
        let links = node.client().call(&["CLUSTER", "LINKS"]).array();
        let place = |link: Reply| {
            let fields = link.array();
            (fields[3].text(), fields[1].text() == "from")
        };
        let places: Vec<(String, bool)> = links.into_iter().map(place).collect();
        assert!(places.len() > 2 && places.is_sorted(), "{places:?}");
    }
}

#[test]
fn a_python_program_with_redis_py_works() {
    let python = python(TARGET).unwrap_or_else(cannot_run);
    let cluster = CLUSTERS.lend();
    let (port, count) = (cluster.nodes[1].port.to_string(), COUNT.to_string());
    assert_runs(Command::new(python).args([&script("python_client.py"), &port, &count]));
}

#[test]
fn a_nodejs_program_with_ioredis_works() {
    let modules = ioredis(TARGET).unwrap_or_else(cannot_run);
    let cluster = CLUSTERS.lend();
    let (port, count) = (cluster.nodes[2].port.to_string(), COUNT.to_string());
    let mut command = Command::new("node");
    assert_runs(command.env("NODE_PATH", modules).args([&script("node_client.js"), &port, &count]));
}

#[test]
fn a_rust_program_with_the_redis_crate_works() {
    let cluster = CLUSTERS.lend();
    let mut connection = connect(&cluster.addresses()[3..4]);
    write(&mut connection, "rust", 0..COUNT);
    assert_all_there(&mut connection, "rust", 0..COUNT);
    let () = connection.mset(&[("{rust}:a", 1), ("{rust}:b", 2)]).expect("one slot");
    let both: Vec<u32> = connection.mget(&["{rust}:a", "{rust}:b"]).expect("one slot");
    assert_eq!(both, [1, 2]);
    // The crate's cluster connection does not support transactions, so send this one to the slot's node.
    let master = cluster.master_of_slot(0, slot_of("{rust}"));
    let url = format!("redis://{}", cluster.addresses()[master]);
    let mut node = redis::Client::open(url).and_then(|client| client.get_connection()).expect("it answers");
    let mut transaction = redis::pipe();
    transaction.atomic().incr("{rust}:a", 1).hset("{rust}:h", "f", "v").get("{rust}:a");
    let replies: (u32, u32, u32) = transaction.query(&mut node).expect("one slot");
    assert_eq!(replies, (2, 1, 2));
}

#[test]
fn a_command_over_two_slots_is_refused_and_one_over_a_hash_tag_is_not() {
    let cluster = CLUSTERS.lend();
    let port = cluster.nodes[0].port.to_string();
    let two = text_of(&redis_cli(&["-c", "-p", &port, "MSET", "a", "1", "b", "2"]));
    assert!(two.starts_with("CROSSSLOT Keys in request don't hash to the same slot"), "{two}");
    let tagged = text_of(&redis_cli(&["-c", "-p", &port, "MSET", "{t}a", "1", "{t}b", "2"]));
    assert_eq!(tagged.trim(), "OK");
}

/// Runs a program that uses the cluster while each shard's master hands over to its replica.
fn assert_runs_through_handovers(command: &mut Command) {
    let cluster = CLUSTERS.lend();
    command.arg(cluster.nodes[0].port.to_string()).stdin(Stdio::piped());
    let mut program =
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it can be started");
    let mut router = Router::new(&cluster.ports());
    // The program writes its keys in turn, so between two changes of one key it has used all shards.
    let mut wait_for_a_round = || {
        let mut values = BTreeSet::new();
        wait_until("the program has written all its keys", || {
            if let Ok(Reply::Bulk(value)) = router.call(&["GET", "handover:0"]) {
                values.insert(value);
            }
            values.len() > 2 || program.try_wait().expect("it can be asked").is_some()
        });
    };
    wait_for_a_round();
    for (_, replica) in cluster.shards(0) {
        assert!(cluster.ask(replica, &["CLUSTER", "FAILOVER"]).is_ok());
        cluster.wait_until_promoted(replica);
        wait_for_a_round();
    }
    // This closes the program's standard input, which makes it exit.
    let output = program.wait_with_output().expect("it ends");
    let text = text_of(&output);
    assert!(output.status.success(), "{text}\n{}", cluster.logs());
    print!("{text}");
}

#[test]
fn a_python_program_notices_no_handover() {
    let python = python(TARGET).unwrap_or_else(cannot_run);
    assert_runs_through_handovers(Command::new(python).arg(script("python_through_handovers.py")));
}

#[test]
fn a_nodejs_program_notices_no_handover() {
    let modules = ioredis(TARGET).unwrap_or_else(cannot_run);
    assert_runs_through_handovers(
        Command::new("node").env("NODE_PATH", modules).arg(script("node_through_handovers.js")),
    );
}

#[test]
fn a_rust_program_notices_no_handover() {
    let cluster = CLUSTERS.lend();
    let (stop, count) = (AtomicBool::new(false), AtomicU64::new(0));
    std::thread::scope(|scope| {
        let program = scope.spawn(|| {
            let mut connection = connect(&cluster.addresses());
            while !stop.load(Ordering::Relaxed) {
                let number = count.fetch_add(1, Ordering::Relaxed);
                let key = format!("rust:handover:{}", number % 500);
                let () = connection.set(&key, number).expect("a write");
                let found: u64 = connection.get(&key).expect("a read");
                assert_eq!(found, number);
            }
        });
        for (_, replica) in cluster.shards(0) {
            assert!(cluster.ask(replica, &["CLUSTER", "FAILOVER"]).is_ok());
            cluster.wait_until_promoted(replica);
            wait_for_more(&count, 500);
        }
        stop.store(true, Ordering::Relaxed);
        program.join().expect("the program")
    });
}
