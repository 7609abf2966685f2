//! `cluster-auto-join`: decides where an empty node may join without an operator, and when the member that it
//! replaces may be removed. These are the rules that protect data. The registry applies them again when a
//! change is committed, so a delayed proposal does no harm. `machine/auto_join.rs` additionally considers
//! which nodes are responding.
//!
//! Two nodes are *namesakes* if they announce the same host and port. A node that has lost its disk is a
//! namesake of the member that it used to be.

use alloc::vec::Vec;

use holdfast_ids::{Epoch, NodeId, ShardId};

use super::Registry;
use super::change::{NodeAddress, NodeRecord, Outcome, Refusal};
use super::obstacle::Obstacle;

impl NodeAddress {
    fn is_namesake_of(&self, other: &Self) -> bool {
        fn host(address: &NodeAddress) -> &str {
            if address.hostname.is_empty() { &address.ip } else { &address.hostname }
        }
        self.port == other.port && host(self).eq_ignore_ascii_case(host(other))
    }
}

impl Registry {
    /// The members that announce the host and port of `address`.
    pub fn namesakes(&self, address: &NodeAddress) -> Vec<NodeId> {
        self.nodes.values().filter(|node| node.address.is_namesake_of(address)).map(|node| node.id).collect()
    }

    /// The shard in which an empty node with this address becomes a replica. `None` means that the node will
    /// hold no data, because it joins as a witness or as a master without slots.
    ///
    /// # Errors
    /// The reason why the node may not join now.
    pub fn vacancy_for(&self, address: &NodeAddress) -> Result<Option<ShardId>, Obstacle> {
        if address.set_name() != self.set_name() {
            return Err(Obstacle::OtherName);
        }
        let namesakes = self.namesakes(address);
        if namesakes.iter().any(|node| self.nodes[node].address.is_witness() != address.is_witness()) {
            return Err(Obstacle::OtherKind);
        }
        if let Some(&needed) = namesakes.iter().find(|node| !self.can_spare(**node)) {
            let has_writes = self.shard_of(needed).is_some_and(|(shard, shard_config)| {
                self.slots.owns_any(shard) && shard_config.in_sync.contains(&needed)
            });
            return Err(if has_writes { Obstacle::OnlyCopy } else { Obstacle::NoMaster });
        }
        let shard = match (self.set_name(), namesakes.first()) {
            (Some(_), _) if address.is_witness() => return Ok(None),
            (Some(_), _) => self.slots.ranges().first().ok_or(Obstacle::NoMaster)?.1,
            (None, Some(old)) if self.is_master(*old) => return Ok(None),
            (None, Some(old)) => self.nodes[old].shard,
            (None, None) => return Err(Obstacle::NoNamesake),
        };
        let has_master = self.shards.get(&shard).is_some_and(|shard_config| shard_config.pending.is_none());
        if has_master { Ok(Some(shard)) } else { Err(Obstacle::NoMaster) }
    }

    /// Whether the cluster can lose this member's disk without losing an acknowledged write.
    fn can_spare(&self, node: NodeId) -> bool {
        self.shard_of(node).is_some_and(|(shard, shard_config)| {
            shard_config.can_spare(node) || shard_config.replicas.is_empty() && !self.slots.owns_any(shard)
        })
    }

    pub(super) fn admit(&mut self, node: &NodeRecord) -> Result<Outcome, Refusal> {
        if self.nodes.contains_key(&node.id) {
            return Ok(Outcome::Unchanged);
        }
        let shard = self.vacancy_for(&node.address).map_err(Refusal::NoVacancy)?;
        let namesakes = self.namesakes(&node.address);
        let joined = self.add_node(node, Epoch::ZERO, &[])?;
        if let Some(shard) = shard {
            self.replicate(node.id, self.shards[&shard].master, true)?;
        } else if namesakes.iter().any(|old| self.is_drained(*old)) {
            // The node founds a new shard in the place of a drained one, which must not get slots this way.
            self.set_drained(node.shard, true)?;
        }
        self.replacements.extend(namesakes.into_iter().map(|old| (old, node.id)));
        Ok(joined)
    }

    /// The members that may be removed if they do not respond, each with its namesake (the member with the
    /// same host and port) that stays. The one that stays can be the older member, if its disk has come back.
    pub fn superfluous(&self) -> impl Iterator<Item = (NodeId, NodeId)> + '_ {
        let pairs = self.replacements.iter().flat_map(|(&old, &new)| [(old, new), (new, old)]);
        pairs.filter(|&(goes, stays)| {
            // If a voter left during a change of voters, that change might never end.
            let keeps_voters =
                !self.voters.contains(&goes) || self.former_voters.is_empty() && self.voters.len() > 1;
            let is_in_sync = self.shard_of(stays).is_some_and(|(_, its)| its.counts_as_in_sync(stays));
            self.can_spare(goes) && is_in_sync && keeps_voters
        })
    }

    pub(super) fn remove_replaced(&mut self, node: NodeId) -> Result<Outcome, Refusal> {
        if self.superfluous().all(|(goes, _)| goes != node) {
            return Ok(Outcome::Unchanged);
        }
        self.remove(node);
        self.note_forgotten(node);
        Ok(Outcome::Done)
    }

    /// Removes the recorded replacements that involve `node`, because the node is leaving or now has another
    /// host or port. If the node was to replace several members, those members still share their host and
    /// port with each other.
    pub(super) fn end_replacements_of(&mut self, node: NodeId) {
        self.replacements.remove(&node);
        let ended = self.replacements.extract_if(.., |_, new| *new == node);
        if let [first, others @ ..] = &ended.map(|(old, _)| old).collect::<Vec<_>>()[..] {
            self.replacements.extend(others.iter().map(|old| (*old, *first)));
        }
    }

    pub(super) fn follow_name(&mut self, node: NodeId, before: &NodeAddress) {
        if self.nodes.get(&node).is_some_and(|record| !record.address.is_namesake_of(before)) {
            self.end_replacements_of(node);
        }
    }
}
