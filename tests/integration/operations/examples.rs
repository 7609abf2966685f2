//! The programs of `examples/` do their work although the master that has their keys is killed in the middle
//! of it. The script that draws the picture in the README finds every acknowledged write.

use std::path::Path;
use std::process::{Command, Stdio};

use holdfast_harness::cluster::{Suite, slot_of, text_of};
use holdfast_harness::cluster_pool::ClusterPool;
use holdfast_harness::foreign_clients::{ioredis, python};
use holdfast_harness::ports::free_ports;
use holdfast_test_support::needs::cannot_run;
use holdfast_test_support::wait::TIMEOUT;

const TARGET: &str = env!("CARGO_TARGET_TMPDIR");
const SUITE: Suite = crate::suite("examples");
static CLUSTERS: ClusterPool = ClusterPool::new(SUITE, &["--wal-segment-size", "8mb"]);

fn example(name: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples").join(name);
    path.to_str().expect("the repository's path is text").to_owned()
}

/// Runs a program. `count` is a command and a key. When its reply reaches `enough`, the key's master is
/// killed. Returns the lines that the program prints.
fn lines_despite_killed_master(program: &mut Command, count: [&str; 2], enough: i64) -> Vec<String> {
    let mut cluster = CLUSTERS.lend();
    // A replica that has only just come back would not take over.
    cluster.wait_replicas_caught_up();
    let master = cluster.master_of_slot(0, slot_of(count[1]));
    let port = cluster.nodes[(master + 1) % cluster.nodes.len()].port;
    program.arg(port.to_string()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut program = program.spawn().expect("the program can be started");
    let mut client = cluster.client(master);
    cluster.wait_until("the program to be in the middle of its work", TIMEOUT, || {
        let found = client.call(&count).integer();
        let has_ended = program.try_wait().expect("the program can be asked").is_some();
        (found < enough && !has_ended).then(|| format!("{count:?} is {found}"))
    });
    assert!(
        program.try_wait().expect("the program can be asked").is_none(),
        "it ended before the master did"
    );
    cluster.kill9(master);
    let output = program.wait_with_output().expect("the program ends");
    assert!(output.status.success(), "{}\n{}", text_of(&output), cluster.logs());
    print!("{}", text_of(&output));
    String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect()
}

#[test]
fn the_leaderboard_has_every_players_best_score() {
    let python = python(TARGET).unwrap_or_else(cannot_run);
    let mut program = Command::new(python);
    let lines =
        lines_despite_killed_master(program.arg(example("leaderboard.py")), ["ZCARD", "leaderboard"], 100);
    // The program's random numbers have a fixed seed.
    let expected = [
        "1. player 18: 999701",
        "2. player 474: 999679",
        "3. player 219: 999676",
        "player 7 has place 496 of 500",
    ];
    assert_eq!(lines[..expected.len()], expected);
}

#[test]
fn the_job_queue_has_one_result_for_each_job() {
    let modules = ioredis(TARGET).unwrap_or_else(cannot_run);
    let mut program = Command::new("node");
    program.env("NODE_PATH", modules).arg(example("job_queue.js"));
    let lines = lines_despite_killed_master(&mut program, ["HLEN", "{squares}:results"], 100);
    assert_eq!(lines[0], "3000 jobs have a result, their sum is 9004500500");
}

#[test]
fn a_worker_that_has_lost_its_lock_sells_no_ticket() {
    let mut program = Command::new(env!("CARGO_BIN_EXE_fenced-lock"));
    let lines = lines_despite_killed_master(&mut program, ["EXISTS", "{tickets}lock"], 1);
    let token = |line: &str| -> u64 {
        let word = line.split("token ").nth(1).and_then(|rest| rest.split(',').next());
        word.and_then(|word| word.parse().ok()).unwrap_or_else(|| panic!("no token in {line:?}"))
    };
    assert!(token(&lines[1]) > token(&lines[0]), "{lines:?}");
    assert_eq!(lines[2], "bert sells a ticket: 9 are left");
    assert!(
        lines[3].starts_with("anna wakes up and is refused: ") && lines[3].contains("FENCED"),
        "{lines:?}"
    );
}

#[test]
fn timed_the_picture_of_a_failover_shows_no_lost_write() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let picture = directory.path().join("failover.svg");
    let output = Command::new("python3")
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/pictures/failover.py"))
        .args(["--holdfast", SUITE.binary, "--port", &free_ports(6).to_string(), "--out"])
        .arg(&picture)
        .output();
    let output = output.unwrap_or_else(cannot_run);
    assert!(output.status.success(), "{}", text_of(&output));
    let drawn = std::fs::read_to_string(picture).expect("the picture");
    assert!(drawn.contains(" found, 0 lost</text>"), "{drawn}");
}
