//! Sidekiq builds a backlog of five times the members' real memory limit, and BullMQ one of five times their
//! `maxmemory`. Each drains its backlog through a proxy while members are killed, wiped and restarted.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use holdfast_harness::memory_limit::MemoryLimit;
use holdfast_harness::proxy::{MEMBER_OPTIONS, Proxy};
use holdfast_harness::replica_set::ReplicaSet;

use super::programs::Application;
use super::{BINARY, SUITE};

const MAXMEMORY_BYTES: usize = 64 << 20;
/// The memory that the manual asks for with this `maxmemory`.
const MEMORY_BYTES: usize = 2 * MAXMEMORY_BYTES + (128 << 20);
const JOB_BYTES: usize = 8000;
const STEP_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, Debug)]
enum Fault {
    KillMaster,
    KillReplica,
    WipeMaster,
    RollingRestart,
}

impl Fault {
    /// Causes the fault, and waits until all members are in sync again.
    fn apply(self, set: &mut ReplicaSet) {
        let master = set.wait_until_settled();
        let members = match self {
            Self::KillMaster | Self::WipeMaster => vec![master],
            Self::KillReplica => vec![(master + 1) % 3],
            Self::RollingRestart => vec![0, 1, 2],
        };
        for member in members {
            match self {
                Self::RollingRestart => set.stop(member),
                _ => set.kill9(member),
            }
            if matches!(self, Self::WipeMaster) {
                std::fs::rename(set.directory_of(member), set.directory().join("wiped")).unwrap();
                std::fs::create_dir(set.directory_of(member)).unwrap();
            }
            set.restart(member);
            wait_until_well(set);
        }
    }
}

fn holdfast(arguments: &[&str]) -> Result<(), String> {
    let output = std::process::Command::new(BINARY).args(arguments).output().unwrap();
    output.status.success().then_some(()).ok_or_else(|| holdfast_harness::cluster::text_of(&output))
}

/// Waits until `holdfast status` succeeds for every member. That never happens if the kernel has killed one.
fn wait_until_well(set: &ReplicaSet) {
    for address in set.addresses() {
        set.wait_until("all members to be well", STEP_TIMEOUT, || {
            holdfast(&["status", "--node", &address]).err()
        });
    }
}

/// Forms a replica set with `maxdata`, whose members have real memory limits and rejoin by themselves.
fn limited_set(name: &str) -> (Vec<MemoryLimit>, ReplicaSet) {
    let mut set = ReplicaSet::stopped(SUITE.with_short_timers(), name, 3, &MEMBER_OPTIONS[2..]);
    let (seeds, mut limits) = (set.addresses(), Vec::new());
    for node in &mut set.nodes {
        node.add_options(&[
            "--maxmemory",
            &MAXMEMORY_BYTES.to_string(),
            "--maxdata",
            "2gb",
            "--cluster-node-timeout",
            "4000",
        ]);
        node.add_options(&["--cluster-auto-join", "yes", "--cluster-seeds", &seeds.join(" ")]);
        node.add_options(&["--cluster-secret", "0123456789abcdef0123456789abcdef"]);
        // The members share one disk and its pauses, so that the usual limits would be too short.
        node.add_options(&["--replica-lag-max", "2000", "--slow-replica-wait", "1000"]);
        limits.push(MemoryLimit::put_on(node, MEMORY_BYTES as u64));
    }
    set.restart_all();
    holdfast(&["cluster", "create", &seeds[0], &seeds[1], &seeds[2]]).unwrap();
    (limits, set)
}

/// A job queue under test.
struct Queue {
    name: &'static str,
    application: Application,
    /// The arguments of the program that sends the jobs, and of the one that runs them.
    sender: &'static [&'static str],
    worker: &'static [&'static str],
    /// The list of the waiting jobs.
    key: &'static str,
    backlog_bytes: usize,
}

#[test]
#[ignore = "takes minutes, and 15 GB of disk: .ci/stress runs it"]
fn timed_sidekiq_runs_each_job_of_a_backlog_larger_than_memory_once() {
    drain_through_faults(Queue {
        name: "cold-sidekiq",
        application: Application::in_ruby(),
        sender: &["./cold_backlog.rb"],
        worker: &["-S", "sidekiq", "--require", "./cold_backlog.rb"],
        key: "queue:default",
        backlog_bytes: 5 * MEMORY_BYTES,
    });
}

#[test]
#[ignore = "takes minutes, and 5 GB of disk: .ci/stress runs it"]
fn timed_bullmq_runs_each_job_of_a_backlog_larger_than_maxmemory_once() {
    drain_through_faults(Queue {
        name: "cold-bullmq",
        application: Application::in_javascript(),
        sender: &["cold_backlog.js"],
        worker: &["cold_backlog.js", "work"],
        key: "bull:jobs:wait",
        backlog_bytes: 5 * MAXMEMORY_BYTES,
    });
}

fn drain_through_faults(Queue { name, mut application, sender, worker, key, backlog_bytes }: Queue) {
    let (jobs, began) = (backlog_bytes / JOB_BYTES, Instant::now());
    let (_limits, mut set) = limited_set(name);
    let (proxy, allowed) = (Proxy::started(SUITE, &set, 0, &[]), set.directory().join("allowed"));
    application.set_variable("PORTS", proxy.address.port());
    application.set_variable("SENTINELS", "");
    application.set_variable("DATABASE", 0);
    application.set_variable("JOBS", jobs);
    application.set_variable("JOB_BYTES", JOB_BYTES);
    application.set_variable("ALLOWED", allowed.display());
    let mut sender = application.start_steady(sender);
    set.wait_until("the sender to end", STEP_TIMEOUT, || (!sender.has_ended()).then(String::new));
    assert_eq!(proxy.client().say(&format!("LLEN {key}")), jobs.to_string());
    println!("{jobs} jobs are queued after {:.0?}", began.elapsed());

    let wait_for_jobs = |set: &ReplicaSet, goal: usize| {
        set.wait_until(&format!("{goal} jobs to run"), STEP_TIMEOUT, || {
            let count = application.ledger().lines().count();
            (count < goal).then(|| format!("{count} have run"))
        });
    };
    std::fs::write(&allowed, "0").unwrap();
    let _worker = application.start_steady(worker);
    let kills =
        [Fault::KillMaster, Fault::KillMaster, Fault::KillMaster, Fault::KillMaster, Fault::KillReplica];
    let faults = [&[Fault::WipeMaster][..], &kills, &[Fault::RollingRestart], &kills].concat();
    let jobs_per_fault = jobs.div_ceil(faults.len());
    for (index, fault) in faults.into_iter().enumerate() {
        std::fs::write(&allowed, ((index + 1) * jobs_per_fault).to_string()).unwrap();
        // The fault is to happen while the worker pops jobs.
        wait_for_jobs(&set, index * jobs_per_fault + 500);
        fault.apply(&mut set);
        println!("{fault:?} is over after {:.0?}", began.elapsed());
    }
    wait_for_jobs(&set, jobs);
    assert_eq!(proxy.client().say(&format!("LLEN {key}")), "0");
    let ledger = application.ledger();
    assert_eq!([ledger.lines().count(), BTreeSet::from_iter(ledger.lines()).len()], [jobs; 2]);
    wait_until_well(&set);
}
