//! What this node knows about every other member: when the member was last heard from, and what it last
//! reported. The failure detector and gossip base their decisions on this table. The table itself decides
//! nothing.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use holdfast_ids::{Epoch, LogPoint, NodeId, ShardId};

use super::message::{Header, SyncedLog};
use super::round_trip::UsualRoundTrip;
use super::view::Health;
use crate::registry::Registry;

/// What is known about another member. Times are readings of the core's clock.
#[derive(Clone, Debug)]
pub struct Peer {
    /// When the member entered the table.
    pub known_since_ms: u64,
    /// When the first of the unanswered pings was sent; `None` when all were answered.
    pub ping_sent_ms: Option<u64>,
    /// When the latest ping was sent, answered or not.
    pub last_ping_ms: u64,
    /// When the connection to the member last came up, or the driver was told to replace it.
    pub reconnect_ms: u64,
    /// When the last answered ping was sent. The member received that ping, so it was alive at this time or
    /// later.
    pub answered_ms: Option<u64>,
    /// Send time of the latest ping that the member answered with a lease grant. The lease runs from this
    /// time.
    pub lease_since_ms: Option<u64>,
    /// Send time of the latest ping whose answer confirmed that this node's ACL users are up to date.
    pub users_confirmed_ms: Option<u64>,
    /// When this node last granted the member a lease.
    pub grant_given_ms: Option<u64>,
    /// The usual round-trip time to the member. It is unknown for a member that runs version 1.0, whose pongs
    /// do not say which ping they answer.
    pub round_trip: UsualRoundTrip,
    /// When the member last answered a ping.
    pub pong_ms: Option<u64>,
    /// When a message of any kind last arrived from the member.
    pub heard_ms: Option<u64>,
    /// When a voter last forwarded one of the member's headers. Only the metadata leader receives forwarded
    /// headers.
    pub passed_on_ms: Option<u64>,
    /// The latest sign of life, from the member itself or reported by other nodes. It only postpones the next
    /// ping, and does not count as proof that the member is alive.
    pub sign_of_life_ms: u64,
    /// Since when this node has suspected the member (PFAIL).
    pub suspected_ms: Option<u64>,
    /// When the member's host last refused a connection to the bus port. This is `None` once the member has
    /// answered again.
    pub refused_ms: Option<u64>,
    /// Since when the member has counted as failed (FAIL).
    pub failed_ms: Option<u64>,
    /// The voters that suspect the member, each with the time of its latest report. Some reports may have
    /// expired, and the failure detector counts only the valid ones.
    pub reports: BTreeMap<NodeId, u64>,
    /// The member votes in the metadata group.
    pub votes: bool,
    /// The driver has a connection to the member.
    pub connected: bool,
    /// The header of the member's last message, or `None` before its first message.
    pub header: Option<Header>,
    /// The highest fence (the oldest epoch that the member accepts records from) that the member's current
    /// process has reported for its current shard. The last header may contain a lower fence, because a
    /// header that a voter forwards can overtake the member's own messages.
    pub fence: Option<(ShardId, Epoch)>,
    /// The end of the member's log before its restart, if the log is now shorter. This is cleared when the
    /// log reaches that point again. If it is set, the member's directory is outdated, or the member has lost
    /// the end of its log in a power cut.
    pub lacks: Option<(ShardId, LogPoint)>,
    /// Like `lacks`, but for the durable end of the log. A power cut cannot lose synced records, so if this
    /// is set, the directory is outdated.
    pub lacks_synced: Option<SyncedLog>,
}

impl Peer {
    fn new(now_ms: u64) -> Self {
        Self {
            known_since_ms: now_ms,
            ping_sent_ms: None,
            last_ping_ms: 0,
            reconnect_ms: 0,
            answered_ms: None,
            lease_since_ms: None,
            users_confirmed_ms: None,
            grant_given_ms: None,
            round_trip: UsualRoundTrip::default(),
            pong_ms: None,
            heard_ms: None,
            passed_on_ms: None,
            sign_of_life_ms: 0,
            suspected_ms: None,
            refused_ms: None,
            failed_ms: None,
            reports: BTreeMap::new(),
            votes: false,
            connected: false,
            header: None,
            fence: None,
            lacks: None,
            lacks_synced: None,
        }
    }

    /// Stores the header of a new message, and notes whether the log has shrunk across a restart.
    fn take_header(&mut self, header: &Header) {
        let before = self.header.as_ref().filter(|before| before.incarnation != header.incarnation);
        if let Some(at) = before.and_then(|before| before.positions).filter(|at| at.whole) {
            self.lacks = self.lacks.max(Some((at.shard, at.written)));
            self.lacks_synced = self.lacks_synced.max(at.synced());
        }
        self.fence = header.positions.and_then(|at| {
            let known = self.fence.filter(|(shard, _)| before.is_none() && *shard == at.shard);
            known.max(Some((at.shard, at.fence)))
        });
        if let Some(at) = header.positions {
            let still = |end: &(ShardId, LogPoint)| end.0 == at.shard && at.written < end.1;
            self.lacks = self.lacks.filter(still);
            self.lacks_synced = self.lacks_synced.filter(|synced| at.lacks(*synced));
        }
        self.header = Some(header.clone());
    }

    /// The furthest point up to which the member's log is known to have been durable.
    pub fn synced(&self) -> Option<SyncedLog> {
        let reported = self.header.as_ref().and_then(|header| header.positions?.synced());
        self.lacks_synced.or(reported)
    }

    /// The member's health as this node sees it.
    pub fn health(&self) -> Health {
        match (self.failed_ms, self.suspected_ms) {
            (Some(_), _) => Health::Failed,
            (None, Some(_)) => Health::Suspected,
            (None, None) => Health::Fine,
        }
    }

    /// Whether the member is suspected (PFAIL) or failed (FAIL).
    pub fn is_unhealthy(&self) -> bool {
        self.suspected_ms.or(self.failed_ms).is_some()
    }

    /// Whether the member has failed and has not answered for the node timeout. A member that failed only a
    /// moment ago, because its process ended, may soon be back or be replaced.
    pub fn is_lost(&self, now_ms: u64, timeout_ms: u64) -> bool {
        self.health() == Health::Failed && !self.answered_within(now_ms, timeout_ms)
    }

    /// Whether the member may be a voter of the metadata group. A non-voter qualifies if it answers this
    /// node, or if other nodes hear it. In the second case, only the link between this node and the member
    /// may be cut, and the nodes on the other side of that cut need a voter. A voter keeps its vote until it
    /// reports that it cannot vote, a majority agrees that its process has ended, or `is_lost` is true.
    pub fn can_vote(&self, now_ms: u64, timeout_ms: u64) -> bool {
        let says_so = self.header.as_ref().is_none_or(|header| header.can_vote);
        let has_ended = self.failed_ms.is_some() && self.refused_ms.is_some();
        let is_there = match self.health() {
            _ if self.votes => true,
            Health::Fine => self.pong_ms.is_some(),
            Health::Suspected => {
                self.refused_ms.is_none() && now_ms.saturating_sub(self.sign_of_life_ms) <= timeout_ms / 2
            }
            Health::Failed => false,
        };
        says_so && is_there && !has_ended && !self.is_lost(now_ms, timeout_ms)
    }

    /// Whether the member answered a ping that was sent within the last `within_ms`.
    pub fn answered_within(&self, now_ms: u64, within_ms: u64) -> bool {
        self.answered_ms.is_some_and(|sent| now_ms.saturating_sub(sent) <= within_ms)
    }

    /// Whether any message arrived from the member within the last `within_ms`.
    pub fn heard_within(&self, now_ms: u64, within_ms: u64) -> bool {
        self.heard_ms.is_some_and(|heard| now_ms.saturating_sub(heard) <= within_ms)
    }

    /// Whether a message arrived from the member within the last `within_ms`, and its host has refused no
    /// connection since the member last answered.
    pub fn runs(&self, now_ms: u64, within_ms: u64) -> bool {
        self.heard_within(now_ms, within_ms) && self.refused_ms.is_none()
    }

    /// Whether a voter has forwarded one of the member's headers within the last `within_ms`.
    pub fn was_passed_on_within(&self, now_ms: u64, within_ms: u64) -> bool {
        self.passed_on_ms.is_some_and(|passed_on| now_ms.saturating_sub(passed_on) <= within_ms)
    }
}

/// All other members.
#[derive(Clone, Debug, Default)]
pub struct NodeTable {
    /// The members' ids, ascending.
    ids: Vec<NodeId>,
    /// The first bytes of each id in `ids`. Gossip looks up many ids, and this small part of the table stays
    /// in the CPU cache.
    prefixes: Vec<u64>,
    /// The entries, in the order of `ids`.
    peers: Vec<Peer>,
    /// Indexes of the members that were suspected or failed at the last [`NodeTable::update_unhealthy`]. Some
    /// may have recovered since.
    unhealthy: Vec<usize>,
    i_vote: bool,
}

impl NodeTable {
    /// Makes the table hold exactly the members of `registry` other than `me`.
    pub fn follow(&mut self, registry: &Registry, me: NodeId, now_ms: u64) {
        if !registry.nodes.keys().filter(|id| **id != me).eq(&self.ids) {
            let mut known: BTreeMap<NodeId, Peer> = self.ids.drain(..).zip(self.peers.drain(..)).collect();
            self.ids = registry.nodes.keys().filter(|id| **id != me).copied().collect();
            let peer = |id| known.remove(id).unwrap_or_else(|| Peer::new(now_ms));
            self.peers = self.ids.iter().map(peer).collect();
            self.prefixes = self.ids.iter().map(prefix).collect();
        }
        for (id, peer) in self.ids.iter().zip(&mut self.peers) {
            peer.votes = registry.voters.contains(id);
        }
        self.i_vote = registry.voters.contains(&me);
        self.update_unhealthy();
    }

    /// Whether this node is a voter, so that its reports of failures count.
    pub fn i_vote(&self) -> bool {
        self.i_vote
    }

    /// Updates the list of suspected and failed members. To be called after a member became suspected or
    /// failed.
    pub fn update_unhealthy(&mut self) {
        let indexes = self.peers.iter().enumerate().filter(|(_, peer)| peer.is_unhealthy());
        self.unhealthy = indexes.map(|(index, _)| index).collect();
    }

    /// The suspected and failed members, with their indexes in the table.
    pub fn unhealthy(&self) -> impl Iterator<Item = (usize, &Peer)> {
        let known = self.unhealthy.iter().filter_map(|&index| Some((index, self.peers.get(index)?)));
        known.filter(|(_, peer)| peer.is_unhealthy())
    }

    /// The entry at an index; `None` past the end of the table.
    pub fn at(&self, index: usize) -> Option<(NodeId, &Peer)> {
        Some((*self.ids.get(index)?, self.peers.get(index)?))
    }

    /// Mutable version of `at`.
    pub fn at_mut(&mut self, index: usize) -> Option<(NodeId, &mut Peer)> {
        Some((*self.ids.get(index)?, self.peers.get_mut(index)?))
    }

    /// How many members are suspected or failed, or were when the list was last updated.
    pub fn count_unhealthy(&self) -> usize {
        self.unhealthy.len()
    }

    /// The entry of `node`; `None` for this node itself and for nodes that are not members.
    pub fn get(&self, node: NodeId) -> Option<&Peer> {
        self.index_of(node).map(|at| &self.peers[at])
    }

    /// Mutable version of `get`.
    pub fn get_mut(&mut self, node: NodeId) -> Option<&mut Peer> {
        self.index_of(node).map(|at| &mut self.peers[at])
    }

    fn index_of(&self, node: NodeId) -> Option<usize> {
        let prefix = prefix(&node);
        let first = self.prefixes.partition_point(|other| *other < prefix);
        let alike = self.prefixes[first..].iter().take_while(|other| **other == prefix).count();
        (first..first + alike).find(|at| self.ids[*at] == node)
    }

    /// All entries, by id.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &Peer)> {
        self.ids.iter().copied().zip(&self.peers)
    }

    /// Mutable version of `iter`.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (NodeId, &mut Peer)> {
        self.ids.iter().copied().zip(&mut self.peers)
    }

    /// All ids, ascending. The index of an id is also the index of its entry.
    pub fn ids(&self) -> &[NodeId] {
        &self.ids
    }

    /// Records a message from the header's sender. The header replaces the previous one as a whole, including
    /// fields that are no longer set.
    pub fn record_message(&mut self, header: &Header, now_ms: u64) {
        let Some(peer) = self.get_mut(header.sender) else { return };
        peer.heard_ms = Some(now_ms);
        peer.sign_of_life_ms = peer.sign_of_life_ms.max(now_ms);
        peer.take_header(header);
    }

    /// Records a member's header that a voter has forwarded. A forwarded header does not show that this node
    /// and that member can reach each other.
    pub fn record_passed_on(&mut self, header: &Header, now_ms: u64) {
        let Some(peer) = self.get_mut(header.sender) else { return };
        peer.passed_on_ms = Some(now_ms);
        peer.take_header(header);
    }

    /// Records that a ping was sent to `node`.
    pub fn on_ping_sent(&mut self, node: NodeId, now_ms: u64) {
        let Some(peer) = self.get_mut(node) else { return };
        peer.ping_sent_ms.get_or_insert(now_ms);
        peer.last_ping_ms = now_ms;
    }

    /// The health of `node`; [`Health::Fine`] when it is not in the table (this node itself never is).
    pub fn health(&self, node: NodeId) -> Health {
        self.get(node).map(Peer::health).unwrap_or_default()
    }
}

fn prefix(id: &NodeId) -> u64 {
    id.0.iter().take(8).fold(0, |prefix, byte| prefix << 8 | u64::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{cluster, node_id};

    #[test]
    fn nodes_whose_ids_begin_with_the_same_bytes_are_distinguished() {
        let mut registry = cluster(3, 1);
        let mut alike = node_id(2);
        alike.0[19] = 1;
        let mut table = NodeTable::default();
        table.follow(&registry, node_id(1), 5);
        table.get_mut(node_id(2)).unwrap().heard_ms = Some(7);
        assert!(table.get(alike).is_none());
        let mut record = registry.nodes[&node_id(2)].clone();
        record.id = alike;
        registry.nodes.insert(alike, record);
        registry.nodes.remove(&node_id(6));
        table.follow(&registry, node_id(1), 9);
        let known = |id| table.get(id).map(|peer| (peer.known_since_ms, peer.heard_ms));
        assert_eq!(known(node_id(2)), Some((5, Some(7))));
        assert_eq!(known(alike), Some((9, None)));
        assert_eq!((known(node_id(1)), known(node_id(6))), (None, None));
        assert_eq!(table.ids().len(), table.iter().count());
    }
}
