//! Sidekiq, Celery, RQ and BullMQ on one replica set, all at the same time. Each runs twice: behind one
//! address, and with Sentinels. Their programs are in `tests/clients/replica_set`, and note these events:
//!
//! | event | meaning |
//! |---|---|
//! | `queued` | the library has said that the job is stored |
//! | `failed` | it has reported an error instead |
//! | `fetched` | a worker has got the job that the sender stored, not a copy that the library put back |
//! | `began` | a worker begins with the job |

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use holdfast_harness::balancer::Balancer;
use holdfast_harness::cluster::Suite;
use holdfast_harness::network::Network;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::needs::cannot_run;
use holdfast_test_support::wait::TIMEOUT;

use super::SUITE;
use super::consumers::Consumers;
use super::programs::{Application, Steady};

struct Library {
    name: &'static str,
    install: fn() -> Application,
    sender: &'static str,
    worker: &'static [&'static str],
    /// The most jobs that may be lost when a member fails. They are on their way to the worker, and the
    /// library does not fetch them again within the test.
    lost_max: usize,
    /// The event that occurs once for each time that the server delivers a job.
    delivery_event: &'static str,
}

static LIBRARIES: [Library; 4] = [
    // Each of its threads waits in BRPOP.
    Library {
        name: "Sidekiq",
        install: Application::in_ruby,
        sender: "with_sidekiq.rb",
        worker: &["-S", "sidekiq", "--require", "./with_sidekiq.rb"],
        lost_max: 10,
        delivery_event: "began",
    },
    Library {
        name: "Celery",
        install: Application::in_python,
        sender: "with_celery.py",
        worker: &["-m", "celery", "-A", "with_celery", "worker"],
        lost_max: 1,
        // When a connection closes, Celery itself puts back the tasks that it has not acknowledged yet,
        // even one that has begun.
        delivery_event: "fetched",
    },
    // A lost job stays in a list, where RQ finds it after some minutes.
    Library {
        name: "RQ",
        install: Application::in_python,
        sender: "with_rq.py",
        worker: &["with_rq.py", "work"],
        lost_max: 1,
        delivery_event: "began",
    },
    Library {
        name: "BullMQ",
        install: Application::in_javascript,
        sender: "with_bullmq.js",
        worker: &["with_bullmq.js", "work"],
        lost_max: 0,
        delivery_event: "began",
    },
];

/// What an application has noted.
#[derive(Default)]
struct Ledger {
    queued: Vec<u64>,
    failed: usize,
    deliveries: BTreeMap<u64, usize>,
    runs: BTreeMap<u64, usize>,
}

/// A library with a program that sends jobs, and a worker.
struct Queue {
    name: String,
    library: &'static Library,
    sender: Steady,
    worker: Steady,
    application: Application,
    workers_ended: usize,
    /// The totals as of the last call of `judge`.
    judged: Outcome,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
struct Outcome {
    lost: usize,
    delivered_twice: usize,
    run_twice: usize,
    failed_enqueues: usize,
    workers_ended: usize,
}

impl Queue {
    /// Reads the ledger. Also restarts the worker if it has ended, as service managers do.
    fn ledger(&mut self) -> Ledger {
        assert!(!self.sender.has_ended(), "the sender of {} has ended", self.name);
        if self.worker.has_ended() {
            self.workers_ended += 1;
            self.worker = self.application.start_steady(self.library.worker);
        }
        let mut ledger = Ledger::default();
        for line in self.application.ledger().lines() {
            let (event, number) = line.split_once(' ').expect("an event and a number");
            let number = number.parse().expect("a number");
            match event {
                "queued" => ledger.queued.push(number),
                "failed" => ledger.failed += 1,
                "began" => *ledger.runs.entry(number).or_default() += 1,
                _ => assert_eq!(event, self.library.delivery_event),
            }
            if event == self.library.delivery_event {
                *ledger.deliveries.entry(number).or_default() += 1;
            }
        }
        ledger
    }

    /// Returns the outcome since the last `judge`, and the total. Only the first `count` acknowledged jobs
    /// can count as lost.
    fn outcome(&mut self, count: usize) -> (Outcome, Outcome) {
        let (ledger, before) = (self.ledger(), self.judged);
        assert!(!ledger.deliveries.is_empty(), "{} notes no deliveries", self.name);
        let all = Outcome {
            lost: ledger.queued[..count].iter().filter(|number| !ledger.runs.contains_key(number)).count(),
            delivered_twice: ledger.deliveries.values().filter(|times| **times > 1).count(),
            run_twice: ledger.runs.values().filter(|runs| **runs > 1).count(),
            failed_enqueues: ledger.failed,
            workers_ended: self.workers_ended,
        };
        let new = Outcome {
            lost: all.lost.saturating_sub(before.lost),
            delivered_twice: all.delivered_twice - before.delivered_twice,
            run_twice: all.run_twice - before.run_twice,
            failed_enqueues: all.failed_enqueues - before.failed_enqueues,
            workers_ended: all.workers_ended - before.workers_ended,
        };
        (new, all)
    }
}

fn behind_balancer(suite: Suite, name: &str, options: &[&str]) -> ReplicaSet {
    let mut set = ReplicaSet::stopped(suite, name, 3, options);
    Balancer::prepare(&mut set);
    set.restart_all();
    set.form();
    set
}

/// A replica set behind a balancer, and queues that use it.
pub struct Trial {
    queues: Vec<Queue>,
    pub balancer: Balancer,
    pub set: ReplicaSet,
}

impl Trial {
    /// Sidekiq and Celery with a backlog, on the shipped `at-least-once-keys`.
    pub fn at_least_once(name: &str, more: &[&str]) -> Self {
        let shipped = include_str!("../../../configs/replica-set/holdfast.conf");
        let patterns =
            shipped.lines().find_map(|line| line.strip_prefix("#at-least-once-keys ")).expect("patterns");
        let options = [&["--at-least-once-keys", patterns, "--cluster-node-timeout", "4000"], more].concat();
        let set = behind_balancer(SUITE.with_short_timers(), name, &options);
        Self::begin(set, &LIBRARIES[..2], Some("BACKLOG"))
    }

    /// `variable` is set for the applications.
    fn begin(set: ReplicaSet, libraries: &'static [Library], variable: Option<&'static str>) -> Self {
        let balancer = Balancer::over(&set);
        let sentinels: Vec<_> = (0..3).map(|index| set.sentinel_address(index).to_string()).collect();
        let mut queues = Vec::new();
        for (way, sentinels) in [("one address", String::new()), ("Sentinel", sentinels.join(" "))] {
            for library in libraries {
                let mut application = (library.install)();
                application.set_variable("PORTS", balancer.port());
                application.set_variable("SENTINELS", &sentinels);
                application.set_variable("DATABASE", queues.len());
                variable.into_iter().for_each(|name| application.set_variable(name, "yes"));
                queues.push(Queue {
                    name: format!("{} by {way}", library.name),
                    library,
                    sender: application.start_steady(&[library.sender]),
                    worker: application.start_steady(library.worker),
                    application,
                    workers_ended: 0,
                    judged: Outcome::default(),
                });
            }
        }
        let mut trial = Self { queues, balancer, set };
        trial.await_new_jobs();
        // While sixteen programs start, a library may run into a timeout of its own.
        trial.judge("the start", |_, outcome| outcome.lost == 0);
        trial
    }

    /// How long each queue takes to run a job that it sends from now on; `None` if longer than `timeout`.
    fn times_to_new_jobs(&mut self, timeout: Duration) -> Vec<Option<Duration>> {
        // The next job may be on its way already.
        let old: Vec<_> = self.queues.iter_mut().map(|queue| queue.ledger().queued.len() + 1).collect();
        let (began, mut times) = (Instant::now(), vec![None; old.len()]);
        while times.contains(&None) && began.elapsed() < timeout {
            std::thread::sleep(Duration::from_millis(100));
            for ((queue, old), time) in self.queues.iter_mut().zip(&old).zip(&mut times) {
                let ledger = queue.ledger();
                if ledger.queued.iter().skip(*old).any(|number| ledger.runs.contains_key(number)) {
                    time.get_or_insert(began.elapsed());
                }
            }
        }
        times
    }

    /// Waits until all queues work, and returns how long each has taken.
    fn await_new_jobs(&mut self) -> Vec<Option<Duration>> {
        let times = self.times_to_new_jobs(TIMEOUT);
        let stuck = self.queues.iter().zip(&times).filter(|(_, time)| time.is_none());
        let stuck: Vec<_> = stuck.map(|(queue, _)| &queue.name).collect();
        assert!(stuck.is_empty(), "{stuck:?} stand still\n{}", self.set.logs());
        times
    }

    fn print_times(&self, fault: &str, times: &[Option<Duration>]) {
        for (queue, time) in self.queues.iter().zip(times) {
            println!("{fault}, {}: works again after {time:.1?}", queue.name);
        }
    }

    /// Asserts that `is_allowed` holds for what has happened to each queue since the last call. Jobs get time
    /// to run until it does.
    fn judge(&mut self, fault: &str, is_allowed: impl Fn(&Library, Outcome) -> bool) {
        let counts: Vec<_> = self.queues.iter_mut().map(|queue| queue.ledger().queued.len()).collect();
        self.await_new_jobs();
        let (began, mut wrong) = (Instant::now(), Vec::new());
        for (queue, count) in self.queues.iter_mut().zip(counts) {
            let (new, all) = loop {
                let (new, all) = queue.outcome(count);
                let may_catch_up =
                    is_allowed(queue.library, Outcome { lost: 0, ..new }) && began.elapsed() < TIMEOUT;
                if is_allowed(queue.library, new) || !may_catch_up {
                    break (new, all);
                }
                std::thread::sleep(Duration::from_millis(100));
            };
            queue.judged = all;
            println!("{fault}, {}: {count} jobs so far, {new:?}", queue.name);
            if !is_allowed(queue.library, new) {
                wrong.push((queue.name.clone(), new));
            }
        }
        assert!(wrong.is_empty(), "{fault}: {wrong:?}\n{}", self.set.logs());
    }

    /// A library may send a job again whose answer it has not got, and so run it twice.
    fn judge_failure(&mut self, fault: &str) {
        self.judge(fault, |library, outcome| outcome.lost <= library.lost_max);
    }

    fn kill_the_master(&mut self) {
        let master = self.set.wait_until_settled();
        self.set.kill9(master);
        let times = self.await_new_jobs();
        self.print_times("kill -9", &times);
        self.judge_failure("kill -9");
        self.set.restart(master);
    }
}

impl Drop for Trial {
    fn drop(&mut self) {
        self.queues.iter_mut().for_each(|queue| queue.worker.ask_to_end());
    }
}

/// A member that stops gives its clients fixed times to confirm their jobs (docs/design/timeouts.md).
#[test]
fn timed_job_queues_go_on_through_handovers_a_rolling_restart_and_a_kill() {
    let mut trial = Trial::begin(behind_balancer(SUITE, "queues", &[]), &LIBRARIES, None);
    for round in 1..=20 {
        trial.set.hand_over_to(round % 3);
        trial.set.wait_until_promoted(round % 3);
        // Jobs are sent and fetched between two handovers.
        trial.await_new_jobs();
    }
    trial.judge("20 handovers", |_, outcome| outcome == Outcome::default());
    let master = trial.set.wait_until_settled();
    for member in (0..3).map(|step| (master + step) % 3) {
        trial.set.stop(member);
        trial.set.restart(member);
        trial.set.wait_until_settled();
        trial.await_new_jobs();
    }
    trial.judge("a rolling restart", |library, outcome| {
        // A request can race with the close of its connection. RQ's worker ends then, and may be in the
        // middle of taking a job.
        let stranded_max = if library.name == "RQ" { outcome.workers_ended } else { 0 };
        outcome.lost <= stranded_max && outcome.delivered_twice == 0
    });
    trial.kill_the_master();
}

impl Trial {
    /// The acknowledged jobs that have not run, and how many more Celery has left in its own hash `unacked`.
    fn missing_jobs(&mut self, counts: &[usize]) -> (Vec<(String, u64)>, usize) {
        let (mut missing, mut stranded, mut client) = (Vec::new(), 0, self.set.service_client(0));
        for (database, (queue, count)) in self.queues.iter_mut().zip(counts).enumerate() {
            let unacked = client.run_all(&[&format!("SELECT {database}"), "HVALS unacked"]).flat();
            let ledger = queue.ledger();
            for number in ledger.queued[..*count].iter().filter(|number| !ledger.runs.contains_key(number)) {
                if unacked.contains(&format!(r#""argsrepr": "({number},)""#)) {
                    stranded += 1
                } else {
                    missing.push((queue.name.clone(), *number))
                }
            }
        }
        (missing, stranded)
    }

    /// Waits until all jobs so far have run. Returns how many the server has delivered twice.
    pub fn assert_no_job_lost(&mut self, after: &str) -> usize {
        let counts: Vec<_> = self.queues.iter_mut().map(|queue| queue.ledger().queued.len()).collect();
        let mut stranded = 0;
        holdfast_test_support::wait::wait_for(&format!("the jobs after {after}"), TIMEOUT, || {
            std::thread::sleep(Duration::from_millis(200));
            let missing;
            (missing, stranded) = self.missing_jobs(&counts);
            (!missing.is_empty()).then(|| format!("{missing:?}"))
        });
        let totals = self.queues.iter_mut().map(|queue| queue.outcome(0).1);
        let (delivered_twice, run_twice): (Vec<_>, Vec<_>) =
            totals.map(|total| (total.delivered_twice, total.run_twice)).unzip();
        println!(
            "after {after}: {counts:?} jobs, none lost, {delivered_twice:?} delivered twice, \
             {run_twice:?} ran twice, {stranded} in Celery's unacked"
        );
        delivered_twice.into_iter().sum()
    }
}

/// Sidekiq and Celery with a backlog, and plain consumers, on lists of `at-least-once-keys`. In a power cut a
/// member stands still, and then its process ends.
fn lose_no_job(name: &str, kills: usize, power_cuts: usize) {
    // With rare checkpoints each restart would replay the log of all earlier rounds.
    let mut trial = Trial::at_least_once(name, &["--checkpoint-log-size", "16mb"]);
    let consumers = Consumers::start(trial.balancer.port());
    for successor in [1, 2] {
        trial.set.hand_over_to(successor);
        trial.set.wait_until_promoted(successor);
        consumers.await_new_jobs();
    }
    for member in [2, 0, 1] {
        trial.set.stop(member);
        trial.set.restart(member);
        trial.set.wait_until_settled();
        trial.await_new_jobs();
    }
    trial.queues.iter_mut().for_each(|queue| queue.worker.ask_to_end());
    trial.set.wait_until("the workers to end", TIMEOUT, {
        let mut workers: Vec<_> = trial.queues.iter_mut().map(|queue| &mut queue.worker).collect();
        move || (!workers.iter_mut().all(|worker| worker.has_ended())).then(String::new)
    });
    assert_eq!(trial.assert_no_job_lost("planned changes"), 0, "{}", trial.set.logs());
    assert_eq!(consumers.judge(), 0, "{}", trial.set.logs());
    for round in 0..kills + power_cuts {
        let master = trial.set.wait_until_settled();
        // The first two rounds are sure to hit the master.
        let member = if round < 2 { master } else { fastrand::usize(..3) };
        if round % (kills / power_cuts + 1) == 1 {
            trial.set.pause(member);
            // The length of the fault: until the others have given the member up.
            std::thread::sleep(Duration::from_secs(5));
        }
        trial.set.kill9(member);
        consumers.await_new_jobs();
        trial.set.restart(member);
        trial.set.wait_until_settled();
        consumers.judge();
        trial.queues.iter_mut().for_each(|queue| drop(queue.ledger()));
        if round % 25 == 24 {
            trial.assert_no_job_lost(&format!("{} faults", round + 1));
        }
    }
    trial.assert_no_job_lost("all faults");
    println!("plain consumers: {} jobs, none lost, {} repeats", consumers.count(), consumers.judge());
}

#[test]
fn timed_no_job_is_lost_when_members_die_and_none_is_repeated_when_they_stop() {
    lose_no_job("at-least-once", 2, 1);
}

#[test]
#[ignore = "takes a quarter of an hour: .ci/stress runs it"]
fn timed_no_job_is_lost_in_200_kills_and_50_power_cuts() {
    lose_no_job("at-least-once-long", 200, 50);
}

/// With `has_timeouts` the queues must go on while the machine is silent. With their defaults some wait until
/// it is back.
fn through_faults_of_the_network(has_timeouts: bool) {
    const SILENCE: Duration = Duration::from_secs(30);
    let network = Network::create().unwrap_or_else(cannot_run);
    let options =
        ["--protected-mode", "no", "--cluster-secret", "a secret", "--cluster-node-timeout", "4000"];
    let mut set = ReplicaSet::stopped(
        SUITE.with_short_timers(),
        &format!("queues-network-{has_timeouts}"),
        3,
        &options,
    );
    for (index, node) in set.nodes.iter_mut().enumerate() {
        let (namespace, host) = network.machine(index);
        node.move_to(namespace, host);
        node.add_options(&["--cluster-announce-ip", &host.to_string()]);
    }
    Balancer::prepare(&mut set);
    set.restart_all();
    set.form();
    let mut trial = Trial::begin(set, &LIBRARIES, has_timeouts.then_some("TIMEOUTS"));

    // The silent machine has the master, and the first Sentinel in the applications' lists.
    network.unplug(0).expect("the kernel allows it");
    let times = trial.times_to_new_jobs(if has_timeouts { TIMEOUT } else { SILENCE });
    trial.print_times("a silent machine", &times);
    for (queue, time) in trial.queues.iter().zip(&times) {
        let may_wait = !has_timeouts && queue.name.ends_with("by Sentinel");
        assert!(time.is_some() || may_wait, "{} stands still", queue.name);
    }
    network.end_all_faults().expect("the kernel allows it");
    trial.judge_failure("a silent machine");

    network.cut_off(trial.set.wait_until_settled()).expect("the kernel allows it");
    let times = trial.await_new_jobs();
    trial.print_times("a cut", &times);
    network.end_all_faults().expect("the kernel allows it");
    trial.judge_failure("a cut");
}

#[test]
#[ignore = "takes minutes: .ci/stress runs it"]
fn timed_job_queues_keep_their_jobs_through_a_silent_machine_and_a_cut() {
    through_faults_of_the_network(false);
}

#[test]
#[ignore = "takes minutes: .ci/stress runs it"]
fn timed_job_queues_with_timeouts_go_on_while_a_machine_is_silent() {
    through_faults_of_the_network(true);
}
