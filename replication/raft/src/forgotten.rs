//! Asks other members whether the cluster has forgotten this node. If the node was offline for a long time,
//! the metadata group has removed it from Raft's membership. No leader sends anything to the node then, so
//! the node's own registry still lists it as a member.

use std::time::Duration;

use holdfast_cluster::Registry;
use holdfast_ids::NodeId;
use holdfast_net::platform;
use tokio::task::JoinSet;

use super::run::Run;
use crate::messages::{Answer, Question, RaftMember};

/// At most this many members are asked at once.
const ASKED_MAX: usize = 16;

/// Whether `registry` is at least as new as the asking node's and does not contain that node any more.
pub fn has_forgotten(registry: &Registry, node: NodeId, version: u64) -> bool {
    registry.is_founded() && registry.version >= version && !registry.nodes.contains_key(&node)
}

/// Asks other members in `registry`, voters first, whether this node was forgotten since. A single "yes" is
/// enough, because a registry contains only committed changes.
pub async fn ask_members(run: &Run, registry: &Registry) -> bool {
    let me = run.identity.node;
    let others = registry.nodes.keys().filter(|node| !registry.voters.contains(node));
    let asked = registry.voters.iter().chain(others).filter(|&&node| node != me).take(ASKED_MAX);
    let within = Duration::from_millis(run.settings.lease_ms());
    let mut asking = JoinSet::new();
    for &node in asked {
        let mut client = run.clients.client_for(&RaftMember::new(node));
        let question = Question::WasForgotten { node: me, version: registry.version };
        platform::spawn_in(&mut asking, async move {
            matches!(client.ask(question, within).await, Ok(Answer::WasForgotten(true)))
        });
    }
    while let Some(answer) = asking.join_next().await {
        if answer.is_ok_and(|was_forgotten| was_forgotten) {
            return true;
        }
    }
    false
}
