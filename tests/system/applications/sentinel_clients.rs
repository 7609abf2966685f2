//! Client libraries that ask Sentinels for the master. Each counts with INCR, and notes the answers.

use holdfast_harness::replica_set::{NAME, ReplicaSet};
use holdfast_test_support::wait::TIMEOUT;

use super::SUITE;
use super::programs::Application;

type Install = fn() -> Application;

const LIBRARIES: [(&str, Install, &[&str]); 5] = [
    ("redis-py", Application::in_python, &["count.py"]),
    ("ioredis", Application::in_javascript, &["count.js", "ioredis"]),
    ("node-redis", Application::with_node_redis, &["count.js", "node-redis"]),
    ("redis-rb", Application::in_ruby, &["count.rb"]),
    ("Predis", Application::in_php, &["count.php"]),
];

fn counts(application: &Application) -> Vec<u64> {
    let count = |line: &str| line.strip_prefix("counted ")?.parse().ok();
    application.ledger().lines().map(|line| count(line).expect("a count")).collect()
}

#[test]
fn client_libraries_follow_a_handover_and_an_election_by_sentinel() {
    let mut set = ReplicaSet::formed(SUITE, "sentinel-clients", &[]);
    let sentinels: Vec<_> = (0..3).map(|index| set.sentinel_address(index).to_string()).collect();
    let mut clients = Vec::new();
    for (database, (name, install, args)) in LIBRARIES.into_iter().enumerate() {
        let mut application = install();
        application.set_variable("SENTINELS", sentinels.join(" "));
        application.set_variable("DATABASE", database);
        clients.push((name, application.start_steady(args), application));
    }
    let urls = sentinels.iter().map(|address| format!("redis://{address}")).collect();
    let mut redis_rs = redis::sentinel::Sentinel::build(urls).expect("the addresses are valid");
    let mut counts_of_redis_rs = Vec::new();
    let mut all_count_on = |set: &ReplicaSet| {
        let before: Vec<_> = clients.iter().map(|(.., application)| counts(application).len()).collect();
        for ((name, _, application), before) in clients.iter().zip(before) {
            // The first answer may have been on its way already.
            set.wait_until(name, TIMEOUT, || {
                (counts(application).len() < before + 2).then(|| "it stands still".into())
            });
            let counts = counts(application);
            assert!(counts.is_sorted_by(|one, next| one < next), "{name} has lost a write: {counts:?}");
        }
        set.wait_until("redis-rs", TIMEOUT, || {
            let master = redis_rs.master_for(NAME, None).and_then(|master| master.get_connection());
            let count =
                master.and_then(|mut master| redis::cmd("INCR").arg("of-redis-rs").query::<u64>(&mut master));
            count.map(|count| counts_of_redis_rs.push(count)).err().map(|error| error.to_string())
        });
    };
    all_count_on(&set);
    // The old master would forward its clients, so it is stopped. It is also the first Sentinel that they
    // ask.
    set.stop(0);
    all_count_on(&set);
    set.restart(0);
    let master = set.wait_until_settled();
    set.kill9(master);
    all_count_on(&set);
    assert_eq!(counts_of_redis_rs, [1, 2, 3]);
}
