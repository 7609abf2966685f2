//! The tests of redis-py and node-redis for search and JSON, through the service port of a replica. Every
//! test must pass, unless `expected_failures.txt` says why it cannot.

use std::process::Command;

use holdfast_harness::cluster::text_of;
use holdfast_harness::foreign_clients::{node_modules_with, sources_from_git};
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::needs::cannot_run;

use super::libraries::{FOLDER, passed_count, python};
use super::{SUITE, wait_for_search};

const EXPECTED_FAILURES: &str = include_str!("../../clients/documents/expected_failures.txt");
const NODE_PACKAGES: [&str; 3] = ["@redis/client@6.2.1", "mocha@11.8.2", "tsx@4.23.18"];
/// The packages of node-redis do not contain its tests, so they are taken from its repository.
const NODE_REDIS_REPOSITORY: &str = "https://github.com/redis/node-redis";
const NODE_REDIS_TAG: &str = "redis@6.2.1";

/// The suites skip FT.HYBRID unless the server has the version of Redis that introduced it.
const REDIS_8: [&str; 2] = ["--announced-version", "8.4.0"];

/// The arguments of `suites.py`, and how many tests must pass, if the server has its default version.
const PYTHON_SUITES: [(&str, u32); 2] =
    [("redis tests/test_search.py --protocol=2", 98), ("redis tests/test_search.py --protocol=3", 91)];
const PYTHON_SUITES_OF_REDIS_8: [(&str, u32); 5] = [
    ("redis tests/test_json.py --protocol=2", 52),
    ("redis tests/test_json.py --protocol=3", 52),
    ("redis tests/test_search.py --protocol=2", 129),
    ("redis tests/test_search.py --protocol=3", 123),
    ("redisvl tests/integration/test_hybrid.py", 12),
];

fn replica_set(name: &str, options: &[&str]) -> ReplicaSet {
    let set = ReplicaSet::formed(SUITE, name, options);
    wait_for_search(&set);
    set
}

/// Runs a suite, of which at least `least` tests must pass. Returns a line for each unexpected result.
fn surprises(command: &mut Command, least: u32) -> Vec<String> {
    let text = text_of(&command.env("NO_COLOR", "1").env("COLUMNS", "300").output().unwrap());
    let expected = EXPECTED_FAILURES.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let is_expected = |line: &str| {
        let test = line.split([' ', '[']).nth(1).unwrap_or_default();
        expected.clone().any(|name| test.split("::").any(|part| part == name))
    };
    let failures = text.lines().filter(|line| line.starts_with("FAILED ") || line.starts_with("ERROR "));
    let mut surprises = Vec::from_iter(failures.filter(|line| !is_expected(line)).map(str::to_owned));
    let passed = passed_count(&text);
    println!("{passed:?} of at least {least}: {:?}", command.get_args());
    if passed < Some(least) {
        surprises.push(format!("{command:?}: fewer than {least} tests have passed\n{text}"));
    }
    surprises
}

fn run_python_suites(set: &ReplicaSet, suites: &[(&str, u32)]) {
    let mut found = Vec::new();
    for (arguments, least) in suites {
        set.client(0).run_all(&["FLUSHALL"]);
        let mut command = Command::new(python());
        command.arg("-B").arg(format!("{FOLDER}/suites.py")).arg(set.service_address(1).port().to_string());
        found.extend(surprises(command.args(arguments.split(' ')), *least));
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
#[ignore = "it takes minutes: .ci/stress runs it"]
fn timed_the_tests_of_redis_py_pass() {
    run_python_suites(&replica_set("redis-py", &[]), &PYTHON_SUITES);
    run_python_suites(&replica_set("redis-py-8", &REDIS_8), &PYTHON_SUITES_OF_REDIS_8);
}

#[test]
#[ignore = "it needs node-redis's repository: .ci/stress runs it"]
fn timed_the_tests_of_node_redis_pass() {
    let modules = node_modules_with("node-redis-tests", env!("CARGO_TARGET_TMPDIR"), &NODE_PACKAGES);
    let modules = modules.unwrap_or_else(cannot_run);
    let folder = modules.parent().unwrap();
    let repository = std::env::var("NODE_REDIS_REPOSITORY").unwrap_or(NODE_REDIS_REPOSITORY.to_owned());
    sources_from_git(&folder.join("node-redis"), &repository, NODE_REDIS_TAG)
        .map_err(|why| format!("{why}. Set NODE_REDIS_REPOSITORY to a clone of {NODE_REDIS_REPOSITORY}"))
        .unwrap_or_else(cannot_run);
    let set = replica_set("node-redis", &REDIS_8);
    let mut found = Vec::new();
    for (package, protocol, least) in [("json", 2, 30), ("json", 3, 30), ("search", 2, 57), ("search", 3, 57)]
    {
        let mut command = Command::new("node");
        command.current_dir(folder).arg(format!("{FOLDER}/node_redis.cjs"));
        command.args([&set.service_address(1).port().to_string(), &protocol.to_string(), package]);
        found.extend(surprises(&mut command, least));
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}
