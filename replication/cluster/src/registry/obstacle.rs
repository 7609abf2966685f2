//! The reasons why an empty node does not join automatically, and their remedies.

use core::fmt;

/// Why an empty node with `cluster-auto-join` does not join.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Obstacle {
    /// None of the seeds that answer is in a cluster with slots.
    NoAnswer,
    /// This process has been a member and was removed. Joining again automatically would undo the removal.
    WasRemoved,
    /// The cluster has another `replica-set`.
    OtherName,
    /// The node was started without a password, but the cluster has one. Any client may have changed the
    /// node's settings, or could read the node's copy of the data.
    NoPassword,
    /// The seed cannot reach a majority of the voters.
    NoMajority,
    /// A member with the same host and port is still running.
    NameInUse,
    /// A member with the same host and port does not respond, but it does not count as failed yet, or its
    /// shard is about to continue without it.
    NotFailed,
    /// The node would replace a member with the same host and port, but only one of the two is a witness.
    OtherKind,
    /// The empty node must not replace the member with the same host and port, because that member may hold
    /// the only copy of an acknowledged write: it is in the in-sync set of a shard that owns slots.
    OnlyCopy,
    /// The cluster is sharded and has no member with the same host and port, so only an operator knows which
    /// role the node should have.
    NoNamesake,
    /// The shard has no master that has all data and answers, or the metadata group has no leader.
    NoMaster,
}

impl Obstacle {
    /// All obstacles, each with its name in CLUSTER INFO.
    const NAMES: [(Self, &'static str); 11] = [
        (Self::NoAnswer, "no_seed_serves"),
        (Self::WasRemoved, "was_removed"),
        (Self::OtherName, "other_replica_set"),
        (Self::NoPassword, "no_password"),
        (Self::NoMajority, "no_majority"),
        (Self::NameInUse, "name_in_use"),
        (Self::NotFailed, "not_failed"),
        (Self::OtherKind, "other_kind"),
        (Self::OnlyCopy, "only_copy"),
        (Self::NoNamesake, "no_namesake"),
        (Self::NoMaster, "no_master"),
    ];

    /// The obstacle's name in CLUSTER INFO.
    pub fn name(self) -> &'static str {
        Self::NAMES.iter().find(|(obstacle, _)| *obstacle == self).map_or("", |(_, name)| name)
    }

    /// The obstacle with this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::NAMES.iter().find(|(_, its)| *its == name).map(|(obstacle, _)| *obstacle)
    }

    /// What an operator can do about the obstacle.
    pub const fn remedy(self) -> &'static str {
        match self {
            Self::NoAnswer => {
                "start the other members, and check cluster-seeds, cluster-secret, and that this node's \
                 holdfast is not older than the members' version. Only if there is no cluster yet, run \
                 holdfast cluster create"
            }
            Self::WasRemoved => "stop the node, or restart it to let it join again",
            Self::OtherName => {
                "give this node the same replica-set setting as the members, or change its cluster-seeds"
            }
            Self::NoMajority => {
                "start the members that do not answer, with their disks. If most members are permanently lost, run holdfast cluster recover (docs/operations/runbook/majority-lost.md)"
            }
            Self::NameInUse => {
                "if this persists, stop one of the two nodes. To add the empty node as an extra member, restart it with another cluster-announce-hostname"
            }
            Self::NoPassword => "restart this node with the cluster's requirepass, or with its `user` lines",
            Self::OtherKind => {
                "give this node the same `witness` setting as the old member, or first remove the old member: holdfast cluster remove"
            }
            Self::OnlyCopy => {
                "start the shard's other members, or bring the old disk back. If the newest writes are permanently lost, run holdfast cluster accept-loss for a remaining member (docs/operations/runbook/newest-writes-lost.md)"
            }
            Self::NoNamesake => "choose this node's role with: holdfast cluster add",
            Self::NotFailed | Self::NoMaster => {
                "wait a few seconds; if this persists, run holdfast status against a member"
            }
        }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoAnswer => "no node in cluster-seeds has answered as a member of a cluster that has slots",
            Self::WasRemoved => "the node was removed from its cluster while it was running",
            Self::OtherName => "the nodes in cluster-seeds have a different replica-set setting",
            Self::NoMajority => "a majority of the cluster's voters is not available",
            Self::NameInUse => "a member with the same host and port is still running",
            Self::NoPassword => "the node was started without a password, and the cluster has one",
            Self::NotFailed => {
                "the cluster has not marked the old member as failed yet, so the new node cannot replace it"
            }
            Self::OtherKind => {
                "the new node cannot replace the old member, because one of them is a witness (it only \
                 votes) and the other is a data node"
            }
            Self::OnlyCopy => {
                "the old member may have the only copy of a write, so the new node must not replace it"
            }
            Self::NoNamesake => {
                "no member of the sharded cluster has the same host and port, so there is no member for the \
                 new node to replace"
            }
            Self::NoMaster => "the old member's shard has no working master, or the voters have no leader",
        })
    }
}
