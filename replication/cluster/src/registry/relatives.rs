//! What a registry knows about other clusters with the same data: the ancestors from which this cluster was
//! recovered with `holdfast cluster recover`, the successor that was recovered from it, and the other cluster
//! in a pair of source and standby. These relatives determine whether the cluster accepts writes.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use holdfast_ids::{ClusterId, NodeId};

/// A cluster from which this one was recovered.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ancestor {
    /// Its id.
    pub cluster: ClusterId,
    /// The members of the ancestor that were kept in the recovery.
    pub survivors: BTreeSet<NodeId>,
    /// The hosts and bus ports of the ancestor's voters that were lost.
    pub lost: Vec<(String, u16)>,
}

/// A cluster that was recovered from this one, and has taken its place.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Successor {
    /// Its id.
    pub cluster: ClusterId,
    /// The members of this cluster that have moved to the successor.
    pub survivors: BTreeSet<NodeId>,
    /// The address at which clients reach one of the successor's nodes.
    pub address: String,
    /// An operator has allowed this cluster to accept writes although it has a successor.
    pub is_overruled: bool,
}

/// The cluster's role in a pair of a source and its standby.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct PairRole {
    /// A number that increases with each switch to, or promotion of, the standby.
    pub term: u64,
    /// The cluster rejects writes, because it is a standby or the other cluster has replaced it.
    pub is_closed: bool,
    /// The other cluster.
    pub peer: ClusterId,
    /// The other cluster, as the operator has named it.
    pub peer_name: String,
}

impl PairRole {
    /// Whether this role replaces `other`. A cluster starts to accept writes only in a new term, so masters
    /// may report their roles in any order and with any delay.
    pub fn is_after(&self, other: &Self) -> bool {
        (self.term, self.is_closed) > (other.term, other.is_closed)
    }
}
