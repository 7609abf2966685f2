//! Detects that a node is waiting for a majority that is not running. A rolling update must continue in that
//! case, because the other nodes may be crashing and may need the update in order to start at all.

use std::io::ErrorKind;

use holdfast_cluster::gossip::view::DownReason;
use tokio::task::JoinSet;

use crate::cluster::bus_settings;
use crate::node::Node;
use crate::platform;

/// How long a host may take to refuse a connection.
const ANSWER_MS: u64 = 1000;

/// Whether this node cannot reach a majority, and at least half of its `cluster-seeds` refuse connections to
/// their bus port. A seed that does not answer at all does not count as stopped, because a network partition
/// may separate this node from a majority that still serves clients.
pub async fn is_stopped(node: &Node) -> bool {
    let is_leaderless = |cluster: &holdfast_replication::Handle| {
        let view = cluster.view();
        // A metadata leader that has lost its voters still reports itself as the leader.
        let is_minority = matches!(view.routes.why_not_serving(), Some(DownReason::Minority));
        (is_minority || view.leader.is_none()) && view.stats.slots_assigned > 0
    };
    let config = node.config.snapshot().clone();
    let (true, Ok(bus_port)) = (node.cluster.as_ref().is_some_and(is_leaderless), config.bus_port()) else {
        return false;
    };
    let mut tries = JoinSet::new();
    for (host, port) in bus_settings::announced(&config, bus_port).seeds {
        platform::spawn_in(&mut tries, async move {
            let connected = platform::within_ms(ANSWER_MS, platform::connect(&host, port)).await;
            matches!(connected, Some(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
        });
    }
    let refuses = tries.join_all().await;
    !refuses.is_empty() && 2 * refuses.iter().filter(|refuses| **refuses).count() >= refuses.len()
}
