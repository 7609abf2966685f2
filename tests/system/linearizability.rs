//! Linearizability under faults. Six nodes run on three machines (network namespaces; root only). Clients
//! read, write, increment and compare-and-set, while anything may happen: kill -9, SIGSTOP, cuts between
//! machines in one direction or both, masters that are cut off from the others but not from clients,
//! disconnected and slow machines, handovers. What the clients saw must be what one register per key would
//! have shown them, and no acknowledged write may be missing.
//!
//! * `HOLDFAST_TEST_SECONDS` (20 and 60): the length of a run. `HOLDFAST_TEST_RUNS` (1): the
//!   number of runs. `HOLDFAST_TEST_SEED`: the seed from which the faults are planned. It is printed, and
//!   plans the same faults again. Without any of the three, the seed is always the same; a longer run takes a
//!   random one.
//! * `HOLDFAST_TEST_FAULTS=partitions`: the only faults are masters that are cut off for longer than a
//!   failover takes.
//! * `HOLDFAST_TEST_PEER=redis-server`: the nodes are Redis's own. Violations are reported, and the test does
//!   not fail.

use std::net::SocketAddr;
use std::time::Duration;

use holdfast_harness::cluster::{ClusterUnderTest, Suite, peer};
use holdfast_harness::fault_plan::{Mix, carry_out, plan};
use holdfast_harness::history::{ConflictKind, Findings, Verdict};
use holdfast_harness::network::Network;
use holdfast_harness::recorded_clients::RecordedClients;
use holdfast_test_support::long_run::setting;
use holdfast_test_support::needs::cannot_run;

const SUITE: Suite = crate::suite("cluster_linearizability").with_short_timers();
const OPTIONS: &[&str] = &["--wal-segment-size", "8mb"];
const CLIENTS: u32 = 10;
/// Register operations that a cluster must answer per second, faults included.
const ANSWERED_PER_SECOND_MIN: u64 = 100;

/// One run: its faults, and what the clients saw.
struct Run {
    seed: u64,
    trace: Vec<String>,
    verdict: Verdict,
    findings: Findings,
}

impl Run {
    fn of(seed: u64, length: Duration, network: &Network) -> (Self, ClusterUnderTest) {
        let is_asked = std::env::var("HOLDFAST_TEST_FAULTS").is_ok_and(|mix| mix == "partitions");
        let steps = plan(seed, length, if is_asked { Mix::Partitions } else { Mix::All });
        let kind = if is_asked { "partitions" } else { "machines" };
        let name = peer().map_or(kind.to_owned(), |program| format!("{kind}-{program}"));
        let mut cluster = ClusterUnderTest::formed_on(SUITE, &name, OPTIONS, network);
        let addresses: Vec<SocketAddr> = cluster.nodes.iter().map(|node| node.address()).collect();
        let clients = RecordedClients::start(&addresses, CLIENTS, seed);
        let mut trace = Vec::new();
        carry_out(&steps, length, &mut cluster, network, |line| {
            let at = clients.observed.now();
            println!("{:>8.3} s  {line}", at as f64 / 1e6);
            trace.push(format!("{at:>10}  {line}"));
        });
        cluster.wait_until_whole();
        let (verdict, findings) = clients.judge();
        (Self { seed, trace, verdict, findings }, cluster)
    }

    fn is_violated(&self) -> bool {
        self.verdict.conflicts().next().is_some() || !self.findings.is_clean()
    }

    /// Asserts that enough operations were answered: a cluster that refuses everything breaks no promise
    /// about what it acknowledged.
    fn assert_that_the_cluster_served(&self, length: Duration) {
        let (operations, answered) = (self.verdict.operations, self.verdict.answered);
        println!("{answered} of {operations} register operations were answered");
        let least = ANSWERED_PER_SECOND_MIN * length.as_secs();
        assert!(answered as u64 >= least, "only {answered} operations answered, of {operations}");
        assert!(answered * 2 > operations, "most operations failed: {answered} answered, of {operations}");
        assert!(self.findings.acknowledged as u64 > length.as_secs(), "{}", self.findings);
    }

    /// A line of the table in docs/internals/safety-redis-comparison.md.
    fn row(&self) -> String {
        let of =
            |kind: ConflictKind| self.verdict.conflicts().filter(|conflict| conflict.kind == kind).count();
        let findings = &self.findings;
        format!(
            "| {} | {} | {} of {} | {} | {} | {} of {} | {} | {} |",
            self.seed,
            self.verdict.operations,
            self.verdict.conflicts().count(),
            self.verdict.keys,
            of(ConflictKind::OldValue),
            of(ConflictKind::LostUpdate) + of(ConflictKind::NeverWritten) + of(ConflictKind::FailedWriteSeen),
            findings.lost.len(),
            findings.acknowledged,
            findings.stale_reads.len(),
            findings.taken_back.len() + findings.invented.len(),
        )
    }
}

const HEAD: &str = "| seed | register operations | keys not linearizable | … by an old value | … by a lost update | acknowledged set additions lost | \
                    stale set reads | set reads taken back |\n|---|---|---|---|---|---|---|---|";

#[test]
fn timed_random_faults_break_no_linearizability_and_lose_no_acknowledged_write() {
    judge_runs(60, 1);
}

/// This seed kills one master and cuts another one off.
#[test]
fn timed_a_killed_master_and_one_that_is_cut_off_break_no_linearizability() {
    judge_runs(20, 466);
}

/// One run of this length and with this seed, unless the environment asks for others.
fn judge_runs(usual_seconds: u64, usual_seed: u64) {
    let network = Network::create().unwrap_or_else(cannot_run);
    let length = Duration::from_secs(setting("HOLDFAST_TEST_SECONDS").unwrap_or(usual_seconds));
    let is_usual =
        ["HOLDFAST_TEST_SECONDS", "HOLDFAST_TEST_RUNS"].iter().all(|name| std::env::var(name).is_err());
    let seed = if is_usual { usual_seed } else { fastrand::u64(..1_000_000_000) };
    let first = setting("HOLDFAST_TEST_SEED").unwrap_or(seed);
    let mut rows = Vec::new();
    let mut violated = 0_u32;
    for seed in first..first + setting("HOLDFAST_TEST_RUNS").unwrap_or(1) {
        println!("HOLDFAST_TEST_SEED={seed} HOLDFAST_TEST_SECONDS={}", length.as_secs());
        let (run, cluster) = Run::of(seed, length, &network);
        println!("{HEAD}\n{}", run.row());
        if run.is_violated() {
            println!("{}\n{}{}", run.trace.join("\n"), run.verdict, run.findings);
            println!("{}", if peer().is_none() { cluster.logs() } else { String::new() });
        }
        rows.push(run.row());
        violated += u32::from(run.is_violated());
        let unjudged = run.verdict.failures.len() - run.verdict.conflicts().count();
        if peer().is_none() {
            assert_eq!(unjudged, 0, "keys were not judged: {}", run.verdict);
            run.assert_that_the_cluster_served(length);
        } else if unjudged > 0 {
            println!("{unjudged} keys could not be judged");
        }
    }
    println!("{HEAD}\n{}\n\n{violated} of {} runs violated", rows.join("\n"), rows.len());
    assert!(
        violated == 0 || peer().is_some(),
        "see above what is violated, with the seed, the faults and the nodes' logs"
    );
}
