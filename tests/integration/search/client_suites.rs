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
fn replica_set(name: &str) -> ReplicaSet {
    let set = ReplicaSet::formed(SUITE, name, &["--announced-version", "8.4.0"]);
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
    println!("{:?}: {}", command.get_args(), text.trim_end().lines().last().unwrap_or_default());
    if passed_count(&text) < Some(least) {
        surprises.push(format!("{command:?}: fewer than {least} tests have passed\n{text}"));
    }
    surprises
}

#[test]
#[ignore = "it takes minutes: .ci/stress runs it"]
fn timed_the_tests_of_redis_py_pass() {
    let (python, set) = (python(), replica_set("redis-py"));
    let mut found = Vec::new();
    for (file, protocol, least) in [("json", 2, 0), ("json", 3, 0), ("search", 2, 0), ("search", 3, 0)] {
        let mut command = Command::new(&python);
        command.arg("-B").arg(format!("{FOLDER}/suites.py")).arg(set.service_address(1).port().to_string());
        command.args(["redis", &format!("tests/test_{file}.py"), &format!("--protocol={protocol}")]);
        found.extend(surprises(&mut command, least));
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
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
    let set = replica_set("node-redis");
    let mut found = Vec::new();
    for (package, protocol, least) in [("json", 2, 0), ("json", 3, 0), ("search", 2, 0), ("search", 3, 0)] {
        let mut command = Command::new("node");
        command.current_dir(folder).arg(format!("{FOLDER}/node_redis.cjs"));
        command.args([&set.service_address(1).port().to_string(), &protocol.to_string(), package]);
        found.extend(surprises(&mut command, least));
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}
