//! The benchmark command measures all servers in turn and prints the table. The measurements are of no
//! interest here, because the runs are far too short.

use std::process::Command;

use holdfast_harness::peers;
use holdfast_test_support::needs::require_programs;

fn bench(options: &[&str]) -> String {
    require_programs(&["redis-benchmark"]);
    let short = ["--rounds", "1", "--requests", "400", "--clients", "4", "--keys", "100"];
    let output =
        Command::new(env!("CARGO_BIN_EXE_holdfast-bench")).args(short).args(options).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
    text
}

fn assert_rows(text: &str, rows: &[&str]) {
    for row in rows {
        assert!(text.contains(&format!("| {row} |")), "no row {row}:\n{text}");
    }
}

#[test]
fn every_test_of_redis_benchmark_runs_on_all_servers() {
    let directory = tempfile::tempdir().unwrap();
    let out = directory.path().join("table.md");
    let text = bench(&["--pipeline", "16", "--out", out.to_str().unwrap()]);
    assert_rows(&text, &["PING_INLINE | 16", "SET | 16", "ZPOPMIN | 16", "LRANGE_600 | 16", "MSET | 16"]);
    assert_eq!(std::fs::read_to_string(out).unwrap(), text);
    assert_rows(&text, &["median of the tests | 16"]);
    peers::newest().iter().for_each(|peer| assert_rows(&text, &[&format!("CPU per request: {peer}")]));
}

#[test]
fn another_build_of_holdfast_can_be_the_peer() {
    let other = env!("CARGO_BIN_EXE_holdfast-bench");
    let text = bench(&["--peer", other, "--tests", "set", "--pipeline", "1"]);
    assert_rows(&text, &["SET | 1", &format!("rate: {other} | the better")]);
}

#[test]
fn only_the_chosen_rows_of_the_front_table_are_measured() {
    let text = bench(&["--section", "front", "--rows", "empty", "--scale", "0.002"]);
    assert_rows(&text, &["workload | holdfast", "… its disk space"]);
    assert!(!text.contains("BLPOP") && !text.contains("not measured"), "{text}");
}

#[test]
fn the_servers_can_be_measured_as_cluster_nodes() {
    let text = bench(&["--pipeline", "1", "--tests", "set,mset,lrange_100", "--cluster"]);
    assert_rows(&text, &["SET | 1", "MSET | 1", "LRANGE_100 | 1"]);
    assert!(text.contains("cluster nodes that own all slots"), "{text}");
}

/// Every section, in parts that run side by side. Most of the time they wait for redis-server, which
/// takes two seconds until it serves as a cluster node.
const PARTS: [&[&str]; 9] = [
    &["single", "pipelined", "workers", "always", "always-reads"],
    &["in-sync", "restart", "checkpoint", "replica", "cold"],
    &["growth", "shapes", "applications", "partitioned", "import"],
    &["front"],
    &["replica-set"],
    &["large"],
    &["documents"],
    &["many-nodes"],
    &["eviction"],
];

fn sections_run(part: usize) {
    let directory = tempfile::tempdir().unwrap();
    let docs = directory.path().join("docs");
    let names = PARTS[part].join(",");
    let options = ["--section", &names, "--scale", "0.002", "--docs", docs.to_str().unwrap()];
    // The other rows of `front` wait for minutes, or have a timeout that is too short for a busy machine.
    let rows = ["--rows", "loss,writes,memory,empty,start,reshard,blpop"];
    let rows = match names.as_str() {
        "front" => &rows[..],
        // The others start two dozen servers.
        "large" => &["--rows", "list"],
        // The others install faiss, or wait for a failover.
        "documents" => &["--rows", "whole,field,indexed"],
        "many-nodes" => &["--rows", "6"],
        // Each policy starts five servers.
        "eviction" => &["--rows", "volatile-lru"],
        _ => &[],
    };
    let text = bench(&[&options[..], &["--peer", "redis"], rows].concat());
    assert!(text.contains(" rows: ") && !text.contains("not measured"), "{text}");
    let document = std::fs::read_to_string(docs.join("report.md")).unwrap();
    assert!(document.contains(text.trim_end()), "{document}");
    for plot in document.lines().filter_map(|line| line.strip_prefix("![")?.split_once("](")) {
        let svg = std::fs::read_to_string(docs.join(plot.1.trim_end_matches(')'))).unwrap();
        assert!(svg.starts_with("<svg") && svg.trim_end().ends_with("</svg>"), "{}: {svg}", plot.1);
    }
}

#[test]
fn sections_of_redis_benchmark_and_of_fsync_run_at_a_tiny_size() {
    sections_run(0);
}

#[test]
fn sections_of_replicas_restart_and_checkpoint_run_at_a_tiny_size() {
    sections_run(1);
}

#[test]
fn sections_of_collections_and_connections_run_at_a_tiny_size() {
    sections_run(2);
}

#[test]
fn the_front_table_is_measured_at_a_tiny_size() {
    sections_run(3);
}

#[test]
fn a_replica_set_is_measured_at_a_tiny_size() {
    sections_run(4);
}

#[test]
fn large_keys_are_measured_at_a_tiny_size() {
    sections_run(5);
}

#[test]
fn documents_are_measured_at_a_tiny_size() {
    sections_run(6);
}

#[test]
fn a_cluster_in_three_zones_is_measured_at_a_tiny_size() {
    sections_run(7);
}

#[test]
fn eviction_is_measured_at_a_tiny_size() {
    sections_run(8);
}

#[test]
fn every_benchmark_section_is_tested() {
    let output =
        Command::new(env!("CARGO_BIN_EXE_holdfast-bench")).args(["--section", "none"]).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success());
    let (_, names) = stderr.trim_end().split_once("there are ").unwrap();
    let mut names: Vec<&str> = names.split(", ").collect();
    let mut here = PARTS.concat();
    names.sort_unstable();
    here.sort_unstable();
    assert_eq!(names, here);
}
