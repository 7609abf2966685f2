//! Finds out whether this member can forward its clients to the master.
//!
//! Pings do not show that, because they are small. Clients do not show it either, because a balancer sends
//! none to a member that is not ready. So each member sends two-way echoes to the master, all the time.
//!
//! If the echoes of another member fail as well, the fault is probably the master's. Then this member stays
//! ready: the master will be replaced, and a balancer must not remove all other members just before that.

use std::convert::Infallible;
use std::sync::Arc;

use holdfast_cluster::gossip::view::View;
use holdfast_ids::{FormatLevel, NodeId};
use holdfast_net::links::echo;
use holdfast_net::wire::frame::FrameKind;
use holdfast_replication::Handle;

use crate::cluster::{member_stats, route};
use crate::node::Node;
use crate::node::service_state::MasterPath;
use crate::platform;

/// Time between two echoes, while they pass.
const PERIOD_MS: u64 = 2000;
/// An echo, or a question to another member, fails after this time.
const ANSWER_MS: u64 = 3000;
/// The path counts as broken when echoes have failed for this long, or for the node timeout if that is
/// longer. If the master stands still, the other members' last echoes have failed or are too old by then.
const FAILING_MS_MAX: u64 = 2 * ANSWER_MS;
/// An echo that has passed counts for this long.
const VALID_MS: u64 = 2 * PERIOD_MS;

/// Runs as long as the node does. Does nothing outside a replica set.
pub async fn test_path_to_master(node: Arc<Node>) {
    let Some(set) = node.replica_set() else { return };
    let mut views = set.view_changes();
    loop {
        let master = master_to_test(&set.view());
        let testing = async {
            match master {
                Some(master) => send_echoes(&node, set, master).await,
                None => std::future::pending().await,
            }
        };
        let another_master = async {
            while master_to_test(&set.view()) == master {
                views.changed().await.ok()?;
            }
            Some(())
        };
        tokio::select! {
            biased;
            changed = another_master => if changed.is_none() { return },
            never = testing => match never {},
        }
        *node.service.master_path.lock() = MasterPath::Unknown;
    }
}

/// The master, unless it is this node, is being replaced, or may be of a version without echoes.
fn master_to_test(view: &View) -> Option<NodeId> {
    let shard = route::route_of_set(&view.routes)?;
    let is_in_office = !shard.electing && !shard.failed;
    (is_in_office && shard.master != view.routes.me && view.registry.format_level >= FormatLevel::ECHOES)
        .then_some(shard.master)
}

async fn send_echoes(node: &Node, set: &Handle, master: NodeId) -> Infallible {
    let mut failing_since_ms = None;
    loop {
        let began_ms = platform::monotonic_ms();
        let exchange = async {
            let Ok(connection) = set.dial_server(master, FrameKind::Echo).await else { return false };
            echo::comes_back(connection).await
        };
        let path = if platform::within_ms(ANSWER_MS, exchange).await == Some(true) {
            failing_since_ms = None;
            MasterPath::Works { until_ms: platform::monotonic_ms() + VALID_MS }
        } else {
            let failing_ms_max = FAILING_MS_MAX.max(node.config.snapshot().cluster_node_timeout);
            let is_lasting =
                platform::monotonic_ms() >= *failing_since_ms.get_or_insert(began_ms) + failing_ms_max;
            // One echo can take that long if this process was paused.
            if is_lasting && failing_since_ms != Some(began_ms) && !fails_elsewhere(set, master).await {
                MasterPath::Broken
            } else {
                MasterPath::Unknown
            }
        };
        let before = std::mem::replace(&mut *node.service.master_path.lock(), path);
        if path == MasterPath::Broken && before != path {
            tracing::warn!(%master, "this member is not ready: large messages do not pass between it and the master");
        }
        platform::sleep_ms((began_ms + PERIOD_MS).saturating_sub(platform::monotonic_ms())).await;
    }
}

/// Whether other members report on their paths to the master, and none of those paths works.
async fn fails_elsewhere(set: &Handle, master: NodeId) -> bool {
    let view = set.view();
    let mut has_report = false;
    for other in view.nodes.iter().filter(|other| !other.myself && other.record.id != master) {
        let ask = async {
            let mut connection = set.dial_server(other.record.id, FrameKind::NodeStats).await.ok()?;
            member_stats::ask(&mut connection).await?.remove(MasterPath::FIELD)
        };
        match platform::within_ms(ANSWER_MS, ask).await.flatten().as_deref() {
            Some("1") => return false,
            Some(_) => has_report = true,
            None => {}
        }
    }
    has_report
}
