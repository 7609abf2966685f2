//! The libraries' own tests, through the service port of a replica. Some of them need what holdfast leaves
//! out, or a language model. So each suite has the number of tests that must pass.

use std::path::PathBuf;
use std::process::Command;

use holdfast_harness::cluster::text_of;
use holdfast_harness::foreign_clients::{node_modules_with, python_with};
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::needs::cannot_run;

use super::{SUITE, wait_for_search};

pub(super) const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/documents");
const PYTHON_PACKAGES: &str = "redis==8.2.1 redisvl==0.30.0 redis-om==1.2.0 fakeredis[json,bf]==2.42.1 langgraph==1.3.6 \
    langgraph-checkpoint-redis==0.5.2 langgraph-checkpoint-conformance==0.0.2 pytest==9.2.0 pytest-asyncio==1.5.0 \
    pytest-mock==3.17.0 pytest-timeout==2.4.0 email-validator==2.4.0 pybreaker==1.4.1 valkey==6.2.0";
const NODE_PACKAGES: &str = "redis@4.7.1 vitest@4.1.12 @langchain/core@1.5.1 @langchain/langgraph-checkpoint@1.2.3 \
    @langchain/langgraph-checkpoint-redis@1.0.11 @langchain/langgraph-checkpoint-validation@1.1.1";

/// The arguments of `suites.py`, and how many tests must pass.
type Suite = (&'static str, u32);

const SHORT: [Suite; 3] = [
    ("redis tests/test_json.py --protocol=3", 50),
    // Two more of these tests also need cuckoo filters.
    ("redis tests/test_bloom.py -k test_bf_", 5),
    ("- checkpointer.py", 60),
];
const LONG: [Suite; 5] = [
    ("redis tests/test_asyncio/test_bloom.py -k test_bf_", 10),
    ("fakeredis test/test_stack/test_bloomfilter.py -m real -k not·_cf", 31),
    ("fakeredis test/test_stack -m real -k json", 202),
    ("redis-om tests_sync --ignore=tests_sync/test_cli_migrate.py", 280),
    (
        "redisvl tests/integration --ignore=tests/integration/test_mcp -k not·vectorizers·and·not·rerankers·and·not·cluster·and·not·migrat",
        488,
    ),
];

/// A Python with the libraries.
pub(super) fn python() -> PathBuf {
    let packages = Vec::from_iter(PYTHON_PACKAGES.split(' '));
    python_with("documents", env!("CARGO_TARGET_TMPDIR"), &packages).unwrap_or_else(cannot_run)
}

fn replica_set(name: &str) -> ReplicaSet {
    let set = ReplicaSet::formed(SUITE, name, &[]);
    wait_for_search(&set);
    set
}

/// The number of passed tests that the output of a suite reports.
pub(super) fn passed_count(text: &str) -> Option<u32> {
    text.rmatch_indices(" passed").find_map(|(at, _)| text[..at].rsplit([' ', '\n']).next()?.parse().ok())
}

/// Runs a suite. Returns its output if fewer tests pass than `least`.
fn shortfall(command: &mut Command, least: u32) -> Option<String> {
    let text = text_of(&command.env("NO_COLOR", "1").output().unwrap());
    let passed = passed_count(&text);
    println!("{passed:?} of at least {least}: {:?}", command.get_args());
    (passed < Some(least)).then(|| format!("{command:?}: {passed:?} instead of {least}\n{text}"))
}

fn run_python_suites(name: &str, suites: &[Suite]) {
    let (python, set) = (python(), replica_set(name));
    let run = |(arguments, least): &Suite| {
        set.client(0).run_all(&["FLUSHALL"]);
        let mut command = Command::new(&python);
        command.arg("-B").arg(format!("{FOLDER}/suites.py")).arg(set.service_address(1).port().to_string());
        shortfall(command.args(arguments.split(' ').map(|word| word.replace('·', " "))), *least)
    };
    let failures = Vec::from_iter(suites.iter().filter_map(run));
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert!(set.nodes.iter().all(|node| node.say("PING") == "PONG"));
}

#[test]
fn the_suites_of_json_of_bloom_filters_and_of_checkpointers_pass() {
    run_python_suites("short-suites", &SHORT);
}

#[test]
#[ignore = "it takes minutes: .ci/stress runs it"]
fn timed_the_other_suites_in_python_pass() {
    run_python_suites("long-suites", &LONG);
}

#[test]
#[ignore = "it takes minutes: .ci/stress runs it"]
fn timed_the_suite_of_checkpointers_in_javascript_passes() {
    let packages = Vec::from_iter(NODE_PACKAGES.split(' '));
    let modules =
        node_modules_with("documents", env!("CARGO_TARGET_TMPDIR"), &packages).unwrap_or_else(cannot_run);
    let (set, folder) = (replica_set("javascript-suite"), modules.parent().unwrap());
    std::fs::copy(format!("{FOLDER}/checkpointer.test.mjs"), folder.join("checkpointer.test.mjs")).unwrap();
    let mut vitest = Command::new(modules.join(".bin/vitest"));
    vitest.current_dir(folder).args(["run", "--globals", "--testTimeout=30000", "--hookTimeout=60000"]);
    vitest.env("REDIS_URL", format!("redis://{}", set.service_address(1)));
    shortfall(&mut vitest, 718).inspect(|failure| panic!("{failure}"));
}
