//! Measures how long a shard is without a master after `kill -9`: until the successor acknowledges its first
//! write. Three masters and three replicas run on this machine, with the default node timeout. The machine
//! may be busy, so this test only asserts that no failover waited for the node timeout. That a second and a
//! half is enough is asserted in simulated time (`replication/cluster/src/scenes.rs`).
//!
//! The table of docs/safety-redis-comparison.md is made by
//! `HOLDFAST_TEST_ROUNDS=10 cargo test -p holdfast-tests --test failover_time --
//! --nocapture`. With `HOLDFAST_TEST_PEER=valkey` or `redis` the nodes are that peer's.
//! `HOLDFAST_TEST_NODE_TIMEOUT=2000` sets another node timeout.

use holdfast_tests::cluster::{ClusterUnderTest, Suite, peer};
use holdfast_tests::failover_clock::{PATIENCE, time_without_master};

const SUITE: Suite = Suite {
    binary: env!("CARGO_BIN_EXE_holdfast-under-test"),
    target: env!("CARGO_TARGET_TMPDIR"),
    name: "failover_time",
};

#[derive(Clone, Copy, PartialEq, Debug)]
enum Case {
    OrdinaryMaster,
    MasterThatLeadsTheMetadataGroup,
    TwoMastersAtOnce,
}

fn number(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

/// Chooses the masters to kill, and returns them with their replicas. If the leader of the metadata group is
/// to be killed and is a replica, it is made the master of its shard first.
fn choose(cluster: &ClusterUnderTest, case: Case) -> Option<Vec<(usize, usize)>> {
    let shards = cluster.shards(0);
    let leader = cluster.metadata_leader(0);
    match case {
        Case::TwoMastersAtOnce => Some(shards[..2].to_vec()),
        Case::OrdinaryMaster => {
            Some(vec![*shards.iter().find(|(master, _)| Some(*master) != leader).expect("three masters")])
        }
        Case::MasterThatLeadsTheMetadataGroup => {
            let leader = leader?;
            if let Some(shard) = shards.iter().find(|(master, _)| *master == leader) {
                return Some(vec![*shard]);
            }
            let (master, _) =
                *shards.iter().find(|(_, replica)| *replica == leader).expect("it is in a shard");
            assert!(cluster.ask(leader, &["CLUSTER", "FAILOVER"]).is_ok());
            cluster.wait_until_promoted(leader);
            cluster.wait_until_whole();
            Some(vec![(leader, master)])
        }
    }
}

#[test]
fn a_killed_masters_successor_acknowledges_writes_long_before_the_node_timeout() {
    let rounds = number("HOLDFAST_TEST_ROUNDS", 1);
    let timeout_ms = number("HOLDFAST_TEST_NODE_TIMEOUT", 15_000);
    let name = peer().map_or_else(|| "holdfast".to_owned(), |peer| peer.to_string());
    let mut cluster =
        ClusterUnderTest::formed(SUITE, &name, &["--cluster-node-timeout", &timeout_ms.to_string()]);
    let mut table = format!(
        "| {name}, {rounds} rounds, cluster-node-timeout {timeout_ms} ms | median | smallest | largest | none within {PATIENCE:?} |\n\
         |---|---|---|---|---|\n"
    );
    for case in [Case::OrdinaryMaster, Case::MasterThatLeadsTheMetadataGroup, Case::TwoMastersAtOnce] {
        let (mut times, mut missing) = (Vec::new(), 0);
        for _ in 0..rounds {
            let Some(victims) = choose(&cluster, case) else { break };
            match time_without_master(&mut cluster, &victims, libc::SIGKILL) {
                Some(time) => times.push(time.as_millis() as u64),
                None => missing += 1,
            }
            println!("{case:?}: {:?} ms", times.last());
            if missing > 1 && times.is_empty() {
                break;
            }
        }
        times.sort_unstable();
        if peer().is_none() {
            assert_eq!(missing, 0, "{case:?}: a shard stays without a master\n{}", cluster.logs());
            let is_soon = times.iter().all(|time| *time < (timeout_ms / 2).max(5000));
            assert!(is_soon, "{case:?}: {times:?} ms\n{}", cluster.logs());
        }
        table.push_str(&match times[..] {
            [] => format!("| {case:?} | | | | {missing} |\n"),
            [first, ..] => {
                let last = times[times.len() - 1];
                let median = (times[times.len() / 2] + times[(times.len() - 1) / 2]) / 2;
                format!("| {case:?} | {median} ms | {first} ms | {last} ms | {missing} |\n")
            }
        });
    }
    println!("Time from kill -9 to the first write that the successor acknowledges:\n\n{table}");
}
