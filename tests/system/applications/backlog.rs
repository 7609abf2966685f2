//! BullMQ and Sidekiq get over a backlog on a replica set with the default settings: they pause, resume and
//! trim it, and the master is killed during the trim. `HOLDFAST_TEST_JOBS` sets its size, from 20,000 on.

use std::time::{Duration, Instant};

use holdfast_harness::balancer::Balancer;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::long_run::setting;

use super::SUITE;
use super::programs::Application;

const STEP_TIMEOUT: Duration = Duration::from_secs(1200);

fn get_over_backlog(mut application: Application, program: &str) {
    let jobs = setting("HOLDFAST_TEST_JOBS").unwrap_or(2_000_000);
    // The harness's other short timers are the defaults.
    let mut set =
        ReplicaSet::stopped(SUITE.with_short_timers(), program, 3, &["--cluster-node-timeout", "4000"]);
    Balancer::prepare(&mut set);
    set.restart_all();
    set.form();
    let (balancer, killed, began) = (Balancer::over(&set), set.directory().join("killed"), Instant::now());
    application.set_variable("PORTS", balancer.port());
    application.set_variable("SENTINELS", "");
    application.set_variable("DATABASE", 0);
    application.set_variable("JOBS", jobs);
    application.set_variable("KILLED", killed.display());
    let mut running = application.start_steady(&[program]);
    let mut wait_for = |set: &ReplicaSet, event: &str| {
        set.wait_until(event, STEP_TIMEOUT, || {
            let (has_ended, has_happened) = (running.has_ended(), application.ledger().contains(event));
            assert!(has_happened || !has_ended, "{program} has failed\n{}", set.logs());
            (!has_happened).then(String::new)
        });
        println!("{program}, {jobs} jobs: {event} after {:.0?}", began.elapsed());
    };
    wait_for(&set, "trims");
    // The moment of the fault: no trim is faster than this.
    std::thread::sleep(Duration::from_micros(jobs / 10));
    set.kill9(0);
    std::fs::write(killed, "").expect("the directory exists");
    set.restart(0);
    wait_for(&set, "done");
    let master = set.wait_until_settled();
    for node in &set.nodes {
        let log = node.log();
        assert!(!log.contains("was rolled back") && !log.contains("hangs"), "{log}");
        assert!(log.matches("An election").count() <= 1, "{log}");
    }
    set.wait_until("equal digests", STEP_TIMEOUT, || {
        let digests = [0, 1, 2].map(|index| set.nodes[index].say("DEBUG DIGEST"));
        digests
            .iter()
            .any(|digest| *digest != digests[master] || digest.starts_with("ERR"))
            .then(|| format!("{digests:?}"))
    });
}

#[test]
#[ignore = "takes minutes: .ci/stress runs it"]
fn timed_bullmq_gets_over_a_backlog() {
    get_over_backlog(Application::in_javascript(), "backlog.js");
}

#[test]
#[ignore = "takes minutes: .ci/stress runs it"]
fn timed_sidekiq_gets_over_a_backlog() {
    get_over_backlog(Application::in_ruby(), "backlog.rb");
}
