//! Prints the last lines of `cargo test --workspace`: the tests that it has left out. Cargo passes over a
//! test program that needs a feature without a word. This is in `tools` because cargo runs that package last.

use std::path::Path;

/// Each folder or file whose tests need a feature, and what they are. tidy compares this with the manifests.
const LEFT_OUT: [(&str, &str); 9] = [
    ("tests/integration", "each feature's corners, beside redis-server and real client libraries"),
    ("tests/system", "power cuts, network faults, systemd, containers and applications; needs root"),
    ("tests/simulation", "whole clusters under random faults, in simulated time"),
    ("storage/tests/simulated_store", "storage on failing disks"),
    ("replication/raft/tests/simulated_sync.rs", "the registry's sync, simulated"),
    ("replication/raft/examples/gossip_scale", "gossip of eighty nodes, simulated"),
    ("tests/threads/tests/thread_orders.rs", "the log's lock-free parts, in every order of steps"),
    ("tests/harness", "the checkers that those tests use"),
    ("tests/bench", "the benchmark"),
];

fn count_tests(path: &Path) -> usize {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| count_tests(&entry.expect("a readable folder").path())).sum(),
        Err(_) => {
            String::from_utf8_lossy(&std::fs::read(path).expect("a readable file")).matches("#[test]").count()
        }
    }
}

fn main() {
    // Test runners ask each program for its tests. This one has none.
    if std::env::args().any(|argument| argument == "--list") {
        return;
    }
    println!(
        "\n`cargo test --workspace` is the first tier. It leaves out the ignored tests above, and these:"
    );
    for (path, what) in LEFT_OUT {
        let count = count_tests(&Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path));
        println!("{count:>5} in {path}: {what}");
    }
    println!("To run them: .ci/run, as root. Before a release, also: .ci/stress\n");
}
