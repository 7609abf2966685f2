//! `cluster-auto-join`: where an empty node may join without a person, and when the member that it replaces
//! may be removed. These are the rules that protect data. The registry applies them again when a change is
//! committed, so a delayed proposal does no harm. `machine/auto_join.rs` adds which nodes answer.
//!
//! Two nodes are namesakes if they announce the same host and port. A node that has lost its disk is a
//! namesake of the member that it was.

use alloc::vec::Vec;
use core::fmt;

use holdfast_ids::{Epoch, NodeId, ShardId};

use super::Registry;
use super::change::{NodeAddress, NodeRecord, Obstacle, Outcome, Refusal};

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

    /// The shard in which an empty node with this address becomes a replica. `None`: it holds no data, as a
    /// witness or a master without slots.
    ///
    /// # Errors
    /// Why it may not join now.
    pub fn vacancy_for(&self, address: &NodeAddress) -> Result<Option<ShardId>, Obstacle> {
        if address.set_name() != self.set_name() {
            return Err(Obstacle::OtherName);
        }
        let namesakes = self.namesakes(address);
        if namesakes.iter().any(|node| self.nodes[node].address.is_witness() != address.is_witness()) {
            return Err(Obstacle::OtherKind);
        }
        if !namesakes.iter().all(|node| self.can_spare(*node)) {
            return Err(Obstacle::OnlyCopy);
        }
        let shard = match (self.set_name(), namesakes.first()) {
            (Some(_), _) if address.is_witness() => return Ok(None),
            (Some(_), _) => self.slots.ranges().first().ok_or(Obstacle::NoMaster)?.1,
            (None, Some(old)) if self.is_master(*old) => return Ok(None),
            (None, Some(old)) => self.nodes[old].shard,
            (None, None) => return Err(Obstacle::NoNamesake),
        };
        let is_led = self.shards.get(&shard).is_some_and(|shard_config| shard_config.pending.is_none());
        if is_led { Ok(Some(shard)) } else { Err(Obstacle::NoMaster) }
    }

    /// Whether the cluster loses no acknowledged write with this member's disk.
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
        }
        self.replacements.extend(namesakes.into_iter().map(|old| (old, node.id)));
        Ok(joined)
    }

    /// The members that may be removed if they are silent, each with the namesake that stays. That can be the
    /// older one, if its disk has come back.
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

    /// Drops the replacements that `node` has a part in, because it leaves or has another name. If it was to
    /// replace several members, those are still each other's namesakes.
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

impl Obstacle {
    /// All obstacles, each with its name in CLUSTER INFO.
    const NAMES: [(Self, &'static str); 10] = [
        (Self::NoAnswer, "no_seed_serves"),
        (Self::WasRemoved, "was_removed"),
        (Self::OtherName, "other_replica_set"),
        (Self::NoMajority, "no_majority"),
        (Self::NameInUse, "name_in_use"),
        (Self::NotFailed, "not_failed"),
        (Self::OtherKind, "other_kind"),
        (Self::OnlyCopy, "only_copy"),
        (Self::NoNamesake, "no_namesake"),
        (Self::NoMaster, "no_master"),
    ];

    /// Its name in CLUSTER INFO.
    pub fn name(self) -> &'static str {
        Self::NAMES.iter().find(|(obstacle, _)| *obstacle == self).map_or("", |(_, name)| name)
    }

    /// The obstacle with this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::NAMES.iter().find(|(_, its)| *its == name).map(|(obstacle, _)| *obstacle)
    }

    /// What a person can do about it.
    pub const fn remedy(self) -> &'static str {
        match self {
            Self::NoAnswer => {
                "start the other members, and check cluster-seeds and cluster-secret. Only if there is no cluster yet: holdfast cluster create"
            }
            Self::WasRemoved => "stop it. To let it join again, restart it",
            Self::OtherName => "give it the replica-set of the members, or other cluster-seeds",
            Self::NoMajority => {
                "start the members that do not answer, with their disks. If most are lost for good: holdfast cluster recover (docs/operations.md#the-majority-is-lost)"
            }
            Self::NameInUse => {
                "if it lasts, stop one of the two. For a further member, restart the empty one with another cluster-announce-hostname"
            }
            Self::NotFailed => "nothing: that takes cluster-node-timeout",
            Self::OtherKind => "give it the `witness` that the member had, or first: holdfast cluster remove",
            Self::OnlyCopy => {
                "if it lasts, bring the old disk back. If that is lost for good, so are its newest writes: holdfast cluster accept-loss (docs/operations.md#a-shards-newest-writes-are-lost)"
            }
            Self::NoNamesake => "choose its part: holdfast cluster add",
            Self::NoMaster => "if it lasts, ask a member: holdfast status",
        }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoAnswer => "no node of cluster-seeds answers for a cluster that has slots",
            Self::WasRemoved => "it was removed from its cluster while it ran",
            Self::OtherName => "the nodes of cluster-seeds have another replica-set",
            Self::NoMajority => "the cluster has no majority of its voters",
            Self::NameInUse => "a member with the same host and port answers",
            Self::NotFailed => "the member with the same host and port does not count as failed yet",
            Self::OtherKind => "only one of the old member and the new node is a witness",
            Self::OnlyCopy => "the old member may have the only copy of a write",
            Self::NoNamesake => "no member of the sharded cluster has the same host and port",
            Self::NoMaster => "the shard has no master that serves",
        })
    }
}
