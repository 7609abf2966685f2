//! What Raft reports of its own state.

use std::collections::BTreeSet;

use holdfast_ids::NodeId;
use openraft::RaftMetrics;

use crate::messages::RaftMember;

/// Raft's report of its own state.
pub type Metrics = RaftMetrics<u64, RaftMember>;

/// The node that leads the group.
pub fn leader_of(metrics: &Metrics) -> Option<NodeId> {
    let leader = metrics.current_leader?;
    Some(metrics.membership_config.membership().get_node(&leader)?.node())
}

/// Raft's current voters. During a membership change, these are the old voters.
pub fn voting(metrics: &Metrics) -> BTreeSet<NodeId> {
    let membership = metrics.membership_config.membership();
    let voters = membership.get_joint_config().first().into_iter().flatten();
    voters.filter_map(|id| Some(membership.get_node(id)?.node())).collect()
}
