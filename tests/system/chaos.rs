//! Random faults while clients write: nodes are killed, paused, handed over, or lose their power. After each
//! fault the cluster must become whole by itself, masters and replicas must have equal digests, and
//! everything that was acknowledged in any round so far must be there. Acknowledged writes may be missing
//! only when both copies of a shard lose their power: those of the last moments, which were on no disk yet.
//!
//! `HOLDFAST_TEST_ROUNDS` sets the number of rounds, `HOLDFAST_TEST_SEED` the seed. Without either, the seed
//! is always the same.

use std::time::{Duration, Instant};

use holdfast_harness::background_writers::{BackgroundWriters, Lost, Written};
use holdfast_harness::cluster::{ClusterUnderTest, Suite, slot_of};
use holdfast_harness::cluster_view::{self, has_slot};
use holdfast_harness::router::Router;
use holdfast_harness::timers::SHORT_NODE_TIMEOUT;
use holdfast_harness::zeroed_log::zero_log_tail;
use holdfast_protocol::node_line::NodeLine;
use holdfast_test_support::long_run::setting;

const SUITE: Suite = crate::suite("cluster_chaos").with_short_timers();
/// A small log, so that checkpoints, retention and full copies take part.
const OPTIONS: &[&str] =
    &["--wal-segment-size", "1mb", "--wal-retain-size", "2mb", "--checkpoint-log-size", "1mb"];

/// The seed of the run that guards the main branch. Its rounds are: a killed shard, a master without power, a
/// paused master, and all nodes without power.
const USUAL_SEED: u64 = 1;
const USUAL_ROUNDS: u64 = 4;
/// With `appendfsync everysec`, a write is on the disk at most this long after its acknowledgement: a second
/// until the sync begins, and the rest for the sync on a busy machine.
const ON_DISK_AFTER: Duration = Duration::from_secs(3);

/// The fault of one round.
#[derive(Clone, Copy, Debug)]
enum Fault {
    KillMaster,
    KillReplica,
    KillShard,
    KillAll,
    PauseMaster,
    PauseReplica,
    HandOver,
    /// As a kill, but what was not on the disk is lost.
    PowerCutMaster,
    PowerCutReplica,
    PowerCutShard,
    PowerCutAll,
}

const FAULTS: [Fault; 11] = [
    Fault::KillMaster,
    Fault::KillReplica,
    Fault::KillShard,
    Fault::KillAll,
    Fault::PauseMaster,
    Fault::PauseReplica,
    Fault::HandOver,
    Fault::PowerCutMaster,
    Fault::PowerCutReplica,
    Fault::PowerCutShard,
    Fault::PowerCutAll,
];

/// Both copies of a shard, or of all shards, have lost what was not on their disks.
struct BothWithoutPower {
    at: Instant,
    /// The shard's master; `None` for all shards.
    master: Option<NodeLine>,
}

impl BothWithoutPower {
    fn may_explain(&self, lost: &Lost) -> bool {
        let is_hit = self.master.as_ref().is_none_or(|master| has_slot(master, slot_of(&lost.key)));
        is_hit && lost.acknowledged <= self.at && self.at - lost.acknowledged < ON_DISK_AFTER
    }
}

/// Carries out a fault, and starts the nodes that have ended because of it. Returns where acknowledged writes
/// may be lost.
fn carry_out(
    cluster: &mut ClusterUnderTest,
    fault: Fault,
    rng: &mut fastrand::Rng,
) -> Option<BothWithoutPower> {
    let mut without_power = None;
    let nodes = cluster_view::nodes(cluster.nodes[0].address()).expect("node 0 answers");
    let shards = cluster.shards(0);
    let (master, replica) = shards[rng.usize(..shards.len())];
    let away = Duration::from_millis(rng.u64(10..2 * SHORT_NODE_TIMEOUT.as_millis() as u64));
    // Returns the time at which the last of these nodes was dead.
    let mut cut_power = |cluster: &mut ClusterUnderTest, nodes: &[usize]| {
        nodes.iter().for_each(|node| cluster.nodes[*node].signal(libc::SIGKILL));
        nodes.iter().for_each(|node| cluster.kill9(*node));
        let at = Instant::now();
        for &node in nodes {
            println!("  {} bytes lost at node {node}", zero_log_tail(cluster.nodes[node].directory(), rng));
        }
        at
    };
    match fault {
        Fault::PowerCutMaster => _ = cut_power(cluster, &[master]),
        Fault::PowerCutReplica => _ = cut_power(cluster, &[replica]),
        Fault::PowerCutShard => {
            let at = cut_power(cluster, &[master, replica]);
            let port = cluster.nodes[master].port;
            let master = nodes.into_iter().find(|node| node.port == port);
            without_power = Some(BothWithoutPower { at, master });
        }
        Fault::PowerCutAll => {
            let at = cut_power(cluster, &[0, 1, 2, 3, 4, 5]);
            without_power = Some(BothWithoutPower { at, master: None });
        }
        Fault::KillMaster => cluster.kill9(master),
        Fault::KillReplica => cluster.kill9(replica),
        Fault::KillShard => {
            cluster.kill9(master);
            cluster.kill9(replica);
        }
        Fault::KillAll => cluster.kill9_all(),
        Fault::PauseMaster | Fault::PauseReplica => {
            let node = if matches!(fault, Fault::PauseMaster) { master } else { replica };
            cluster.pause(node);
            std::thread::sleep(away);
            cluster.resume(node);
            return None;
        }
        Fault::HandOver => {
            let reply = cluster.ask(replica, &["CLUSTER", "FAILOVER"]);
            assert!(reply.is_ok(), "{reply}");
        }
    }
    std::thread::sleep(away);
    cluster.restart_all();
    without_power
}

#[test]
fn timed_the_cluster_recovers_from_random_faults_without_losing_acknowledged_writes() {
    let rounds = setting("HOLDFAST_TEST_ROUNDS").unwrap_or(USUAL_ROUNDS);
    let seed = if rounds == USUAL_ROUNDS { USUAL_SEED } else { fastrand::u64(..) };
    let seed = setting("HOLDFAST_TEST_SEED").unwrap_or(seed);
    println!("HOLDFAST_TEST_SEED={seed}");
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut cluster = ClusterUnderTest::formed(SUITE, "shared", OPTIONS);
    let mut expected: Vec<Written> = Vec::new();
    let mut faults = Vec::new();
    for round in 0..rounds {
        // Use every fault once, in an order that follows from the seed, before one is repeated.
        if faults.is_empty() {
            faults = FAULTS.to_vec();
            rng.shuffle(&mut faults);
        }
        let fault = faults.pop().expect("there are faults");
        println!("round {round}: {fault:?}");
        let writers = BackgroundWriters::start(&cluster.ports(), 4, &format!("round{round}"));
        writers.wait_for_more(rng.u64(1..2000));
        let without_power = carry_out(&mut cluster, fault, &mut rng);
        cluster.wait_until_whole();
        writers.wait_for_more(200);
        let written = writers.stop();
        let unexpected: Vec<&String> =
            written.errors.keys().filter(|text| !text.contains("CLUSTERDOWN")).collect();
        assert!(
            unexpected.is_empty(),
            "round {round}, {fault:?}, seed {seed}: {unexpected:#?}\n{}",
            cluster.logs()
        );
        cluster.assert_equal_digests();
        print!(
            "  {} writes were acknowledged, the longest pause was {:?}",
            written.count, written.longest_gap
        );
        expected.push(written);
        let mut lost_count = 0;
        for (of, written) in expected.iter_mut().enumerate() {
            let lost = written.lost_numbers(Router::new(&cluster.ports()));
            // An acknowledged write is on two machines. It can be lost only when both lose their power
            // together, and only if it was not on their disks yet.
            let may_be_lost = |lost: &&Lost| without_power.as_ref().is_some_and(|cut| cut.may_explain(lost));
            let wrongly: Vec<&Lost> = lost.iter().filter(|lost| !may_be_lost(lost)).take(20).collect();
            let cut_at = without_power.as_ref().map(|cut| cut.at);
            assert!(
                wrongly.is_empty(),
                "round {round}, {fault:?}, seed {seed}: written in round {of} and lost: {wrongly:#?}\nboth without power: {cut_at:?}\n{}",
                cluster.logs()
            );
            written.forget(&lost);
            lost_count += lost.len();
        }
        println!(", {lost_count} lost");
        cluster.assert_no_errors_logged();
    }
}
