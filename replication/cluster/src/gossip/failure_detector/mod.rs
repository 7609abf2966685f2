//! Detects failed nodes: suspicion (PFAIL), voters' reports and how long they stay valid, failure by a
//! majority of voters (FAIL), and how each is cleared. The detector only marks nodes; the metadata group
//! decides which node takes over.

use alloc::vec::Vec;

use holdfast_ids::NodeId;

use super::node_table::{NodeTable, Peer};
use super::view::{Health, Liveness};
use crate::registry::Registry;
use crate::registry::durations::expired_after_ms;

/// A voter's report that it suspects a node is valid for this many node timeouts.
pub const REPORT_VALIDITY_TIMEOUTS: u64 = 2;
/// When a failed master of slots answers again and has no successor after this many node timeouts, its FAIL
/// is cleared.
pub const FAIL_UNDO_TIMEOUTS: u64 = 2;

/// The common arguments of all rules: the observing node, the registry, and the time.
#[derive(Clone, Copy)]
pub struct Detector<'a> {
    /// This node.
    pub me: NodeId,
    /// The registry.
    pub registry: &'a Registry,
    /// The present time, by the core's clock.
    pub now_ms: u64,
    /// The cluster's node timeout.
    pub timeout_ms: u64,
}

impl Detector<'_> {
    /// How long a lease is valid for this node, measured from when it sent the ping.
    pub fn lease_ms(&self) -> u64 {
        self.registry.durations.lease_ms(self.timeout_ms)
    }

    /// The time after a voter's last grant at which that lease has certainly expired.
    pub fn lease_expired_after_ms(&self) -> u64 {
        expired_after_ms(self.registry.durations.longest_lease_ms(self.timeout_ms))
    }

    /// Notes that the host of `node` refuses connections to the node's bus port, which suggests that the
    /// process has ended. Returns whether the node is newly suspected. A host or network that is down refuses
    /// no connections, so such failures are still detected by the node timeout. A firewall may refuse
    /// connections to a running node. Therefore a refusal only makes an election begin sooner and decides
    /// nothing else.
    pub fn on_connection_refused(&self, table: &mut NodeTable, node: NodeId) -> bool {
        // Ignore a node that has not been heard since this node started, because that node may still be
        // starting too.
        let Some(peer) = table.get_mut(node).filter(|peer| peer.heard_ms.is_some()) else {
            return false;
        };
        peer.refused_ms = Some(self.now_ms);
        let is_news = peer.suspected_ms.is_none();
        peer.suspected_ms.get_or_insert(self.now_ms);
        table.update_unhealthy();
        is_news
    }

    /// Marks the nodes that have left a ping unanswered for the node timeout as suspected, and returns them.
    /// A node is suspected even if other messages arrive from it. A node sends its answers and its own
    /// messages over the same connection, so if only the answers are missing, that node does not receive this
    /// node's pings. A failed node stays suspected.
    pub fn mark_suspected(&self, table: &mut NodeTable) -> Vec<NodeId> {
        let mut suspects = Vec::new();
        for (id, peer) in table.iter_mut() {
            let Some(ping_sent) = peer.ping_sent_ms else { continue };
            if peer.suspected_ms.is_none() && self.now_ms.saturating_sub(ping_sent) > self.timeout_ms {
                peer.suspected_ms = Some(self.now_ms);
                suspects.push(id);
            }
        }
        table.update_unhealthy();
        suspects
    }

    /// `node` answered a ping, which ends any suspicion. Returns whether it was suspected.
    pub fn on_pong(&self, table: &mut NodeTable, node: NodeId) -> bool {
        let Some(peer) = table.get_mut(node) else { return false };
        if let Some(sent) = peer.ping_sent_ms.take() {
            peer.answered_ms = Some(sent);
        }
        peer.pong_ms = Some(self.now_ms);
        peer.refused_ms = None;
        peer.suspected_ms.take().is_some()
    }

    /// Records whether the voter `reporter` suspects the node that `peer` describes. Returns whether a
    /// majority of the voters may now suspect that node.
    pub fn on_report(&self, peer: &mut Peer, reporter: NodeId, suspected: bool) -> bool {
        if suspected {
            let before = peer.reports.insert(reporter, self.now_ms);
            return peer.failed_ms.is_none()
                && before.is_none_or(|said_ms| !self.is_valid(reporter, said_ms));
        }
        if !peer.reports.is_empty() {
            peer.reports.remove(&reporter);
        }
        false
    }

    /// The number of other voters that have an unexpired report that they suspect the node that `peer`
    /// describes.
    pub fn count_reports(&self, peer: &Peer) -> usize {
        peer.reports.iter().filter(|(reporter, said_ms)| self.is_valid(**reporter, **said_ms)).count()
    }

    /// The liveness of `node` for the view; default values when it is not in the table.
    pub fn liveness(&self, table: &NodeTable, node: NodeId) -> Liveness {
        table
            .get(node)
            .map(|peer| Liveness {
                obstacle: None,
                health: peer.health(),
                ping_sent_ms: peer.ping_sent_ms.unwrap_or(0),
                pong_received_ms: peer.pong_ms.unwrap_or(0),
                connected: peer.connected,
                failure_reports: self.count_reports(peer),
                cannot_vote: peer.header.as_ref().is_some_and(|header| !header.can_vote),
                positions: peer.header.as_ref().and_then(|header| header.positions),
            })
            .unwrap_or_default()
    }

    fn is_valid(&self, reporter: NodeId, said_ms: u64) -> bool {
        let age_ms = self.now_ms.saturating_sub(said_ms);
        self.registry.voters.contains(&reporter) && age_ms <= REPORT_VALIDITY_TIMEOUTS * self.timeout_ms
    }

    /// Marks as failed, and returns, the nodes that both this node and a majority of the voters suspect. If
    /// this node is a voter, it counts towards that majority.
    pub fn mark_failed(&self, table: &mut NodeTable) -> Vec<NodeId> {
        let mine = usize::from(self.registry.voters.contains(&self.me) && self.is_answered(table));
        let mut failed = Vec::new();
        let suspected = |(index, peer): (usize, &Peer)| peer.failed_ms.is_none().then_some(index);
        for index in table.unhealthy().filter_map(suspected).collect::<Vec<_>>() {
            let Some((id, peer)) = table.at_mut(index) else { continue };
            peer.reports.retain(|reporter, said_ms| self.is_valid(*reporter, *said_ms));
            if mine + peer.reports.len() >= self.registry.majority() {
                peer.failed_ms = Some(self.now_ms);
                failed.push(id);
            }
        }
        failed
    }

    /// Handles another member's message that a majority of the voters suspects `node`. Returns whether this
    /// node did not know that yet.
    pub fn on_fail_message(&self, table: &mut NodeTable, node: NodeId) -> bool {
        match table.get_mut(node) {
            Some(peer) if peer.failed_ms.is_none() => {
                peer.failed_ms = Some(self.now_ms);
                table.update_unhealthy();
                true
            }
            _ => false,
        }
    }

    /// Clears the FAIL of nodes that have answered since they failed, and returns them. A master of slots
    /// must also have no election or handover under way, and must either have no living replica or have been
    /// FAIL for longer than [`FAIL_UNDO_TIMEOUTS`].
    pub fn mark_recovered(&self, table: &mut NodeTable) -> Vec<NodeId> {
        let back = |peer: &Peer, failed_ms| {
            peer.suspected_ms.is_none() && peer.pong_ms.is_some_and(|pong| pong > failed_ms)
        };
        let recovered: Vec<NodeId> = table
            .iter()
            .filter_map(|(id, peer)| Some((id, peer, peer.failed_ms?)))
            .filter(|(id, peer, failed_ms)| {
                back(peer, *failed_ms) && self.may_recover(table, *id, *failed_ms)
            })
            .map(|(id, _, _)| id)
            .collect();
        recovered.iter().for_each(|id| self.clear(table, *id));
        recovered
    }

    fn may_recover(&self, table: &NodeTable, node: NodeId, failed_ms: u64) -> bool {
        if !self.registry.serves_slots(node) {
            return true;
        }
        let Some((_, shard_config)) = self.registry.shard_of(node) else { return true };
        let has_living_replica = shard_config.replicas.iter().any(|id| table.health(*id) != Health::Failed);
        let long_ago = self.now_ms.saturating_sub(failed_ms) > FAIL_UNDO_TIMEOUTS * self.timeout_ms;
        shard_config.pending.is_none() && (long_ago || !has_living_replica)
    }

    /// The metadata group has just made `node` a master, so it is alive: clears its FAIL. Returns whether it
    /// had one.
    pub fn clear_failed(&self, table: &mut NodeTable, node: NodeId) -> bool {
        let was_failed = table.get(node).is_some_and(|peer| peer.failed_ms.is_some());
        if was_failed {
            self.clear(table, node);
        }
        was_failed
    }

    fn clear(&self, table: &mut NodeTable, node: NodeId) {
        if let Some(peer) = table.get_mut(node) {
            peer.failed_ms = None;
            peer.suspected_ms = None;
            peer.refused_ms = None;
            peer.reports.clear();
            if let Some(ping_sent) = &mut peer.ping_sent_ms {
                *ping_sent = self.now_ms;
            }
        }
    }

    /// Restarts the timeouts of unanswered pings, after this node was paused and may have missed answers.
    pub fn restart_ping_timeouts(&self, table: &mut NodeTable) {
        for (_, peer) in table.iter_mut() {
            if let Some(ping_sent) = &mut peer.ping_sent_ms {
                *ping_sent = self.now_ms;
            }
        }
    }

    /// Whether a majority of the voters, this node included if it is one, answered pings that were sent
    /// within the node timeout. Answers are needed because a node whose own messages get lost may be replaced
    /// without noticing.
    pub fn has_majority(&self, table: &NodeTable) -> bool {
        self.is_majority(self.voters_answering(table).count())
    }

    /// Whether a majority of the voters answered pings that were sent within half the node timeout. If not,
    /// this node may be the one that is cut off from the network. In that case it reports no suspicions, and
    /// it should not lead the metadata group. The limit is only half the node timeout, so that this node
    /// notices being cut off before it suspects any other node.
    pub fn is_answered(&self, table: &NodeTable) -> bool {
        self.is_majority(self.voters_answering_within(table, self.timeout_ms / 2).count())
    }

    /// Whether a majority of the voters may still answer, because this node does not suspect them.
    pub fn may_have_majority(&self, table: &NodeTable) -> bool {
        let voters = self.registry.voters.iter().filter_map(|voter| table.get(*voter));
        self.is_majority(voters.filter(|peer| peer.suspected_ms.is_none()).count())
    }

    fn is_majority(&self, other_voters: usize) -> bool {
        let mine = usize::from(self.registry.voters.contains(&self.me));
        !self.registry.voters.is_empty() && other_voters + mine >= self.registry.majority()
    }

    /// The other voters that answered pings sent within the node timeout.
    pub fn voters_answering<'t>(&'t self, table: &'t NodeTable) -> impl Iterator<Item = &'t Peer> {
        self.voters_answering_within(table, self.timeout_ms)
    }

    fn voters_answering_within<'t>(
        &'t self,
        table: &'t NodeTable,
        within_ms: u64,
    ) -> impl Iterator<Item = &'t Peer> {
        let voters = self.registry.voters.iter().filter_map(|voter| table.get(*voter));
        voters.filter(move |peer| peer.answered_within(self.now_ms, within_ms))
    }
}

#[cfg(test)]
mod tests;
