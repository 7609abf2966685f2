//! Measures how long a shard is without a master: until the successor acknowledges its first write.

use std::time::{Duration, Instant};

use holdfast_harness::client::Client;
use holdfast_harness::cluster::ClusterUnderTest;

/// How long to wait for a new master before giving up.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Writes to the key until the node acknowledges it, and returns the time since `since`. `None` when that
/// takes a minute.
fn time_until_write(port: u16, key: &str, since: Instant) -> Option<Duration> {
    let mut client = Client::connect(port).expect("the successor answers");
    client.set_timeout(TIMEOUT);
    while since.elapsed() < TIMEOUT {
        match client.try_call(&["SET", key, "written"]) {
            Ok(reply) if reply.is_ok() => return Some(since.elapsed()),
            Ok(_) => std::thread::sleep(Duration::from_millis(1)),
            Err(_) => client = Client::connect(port).expect("the successor answers"),
        }
    }
    None
}

/// Sends `signal` to the master of each `(master, replica)` in `victims`. Returns the time until every
/// replica has acknowledged a write; `None` when one does not take over. Afterwards the cluster is whole
/// again.
///
/// # Panics
/// When a successor does not answer, or the cluster does not become whole.
pub fn time_without_master(
    cluster: &mut ClusterUnderTest,
    victims: &[(usize, usize)],
    signal: i32,
) -> Option<Duration> {
    for &(master, replica) in victims {
        cluster.wait_caught_up(master, replica);
    }
    let keys: Vec<(u16, String)> = victims
        .iter()
        .map(|&(master, replica)| (cluster.nodes[replica].port, cluster.key_served_by(master, "failover")))
        .collect();
    let since = Instant::now();
    victims.iter().for_each(|&(master, _)| cluster.nodes[master].signal(signal));
    let times: Vec<Option<Duration>> = std::thread::scope(|scope| {
        let threads: Vec<_> =
            keys.iter().map(|(port, key)| scope.spawn(move || time_until_write(*port, key, since))).collect();
        threads.into_iter().map(|thread| thread.join().expect("no panic")).collect()
    });
    victims.iter().for_each(|&(master, _)| cluster.kill9(master));
    cluster.restart_all();
    cluster.wait_until_whole();
    times.into_iter().collect::<Option<Vec<_>>>()?.into_iter().max()
}
