//! Remembers which rejected hellos have been logged, so that a peer that retries every second does not fill
//! the log. The number of entries is bounded, because a rejected peer may claim any node id.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use holdfast_ids::NodeId;

/// At most this many addresses are remembered. Refusals from further addresses are not reported.
const ADDRESSES_MAX: usize = 1024;
/// At most this many claimed node ids are remembered for each address.
const NAMES_MAX: usize = 16;

/// Refused peers that were logged. A peer is an address with the node id that it claimed; `None` if it sent
/// no id.
#[derive(Debug, Default)]
pub struct Refusals {
    logged: BTreeMap<IpAddr, BTreeSet<Option<NodeId>>>,
    /// Nodes that showed another secret than this node's.
    with_other_secret: BTreeSet<NodeId>,
}

impl Refusals {
    /// Notes that a peer was refused. Returns whether this should be logged.
    pub fn note_refused(&mut self, address: IpAddr, claimed: Option<NodeId>) -> bool {
        if !self.logged.contains_key(&address) && self.logged.len() >= ADDRESSES_MAX {
            return false;
        }
        let names = self.logged.entry(address).or_default();
        (names.len() < NAMES_MAX || names.contains(&claimed)) && names.insert(claimed)
    }

    /// Notes that the node showed another `cluster-secret` than this node's.
    pub fn note_other_secret(&mut self, node: NodeId) {
        if self.with_other_secret.len() < ADDRESSES_MAX {
            self.with_other_secret.insert(node);
        }
    }

    /// The nodes that used a different `cluster-secret` when they last connected. The ids are not verified,
    /// because a rejected peer can claim any id.
    pub fn nodes_with_other_secret(&self) -> impl Iterator<Item = NodeId> {
        self.with_other_secret.iter().copied()
    }

    /// Forgets a peer because it has been accepted. If the peer is refused again, the refusal is logged
    /// again.
    pub fn forget(&mut self, address: IpAddr, node: NodeId) {
        self.with_other_secret.remove(&node);
        if let Some(names) = self.logged.get_mut(&address) {
            names.remove(&Some(node));
            if names.is_empty() {
                self.logged.remove(&address);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    #[test]
    fn a_refused_peer_is_reported_once_until_it_is_accepted() {
        let mut refusals = Refusals::default();
        let (one, two) = (NodeId([1; 20]), NodeId([2; 20]));
        assert!(refusals.note_refused(HERE, Some(one)));
        assert!(!refusals.note_refused(HERE, Some(one)));
        assert!(refusals.note_refused(HERE, Some(two)), "another node of the same machine");
        assert!(refusals.note_refused(HERE, None));
        assert_eq!(refusals.nodes_with_other_secret().count(), 0, "no node has shown another secret");
        refusals.note_other_secret(one);
        assert!(refusals.nodes_with_other_secret().eq([one]));
        refusals.forget(HERE, one);
        assert_eq!(refusals.nodes_with_other_secret().count(), 0);
        assert!(
            !refusals.note_refused(HERE, Some(two)),
            "another node's success changes nothing for this one"
        );
        assert!(refusals.note_refused(HERE, Some(one)));
    }

    #[test]
    fn a_peer_that_claims_many_ids_is_reported_only_a_few_times() {
        let mut refusals = Refusals::default();
        let name = |n: u32| {
            let mut id = [0; 20];
            id[..4].copy_from_slice(&n.to_le_bytes());
            Some(NodeId(id))
        };
        assert_eq!((0..1000).filter(|&n| refusals.note_refused(HERE, name(n))).count(), NAMES_MAX);
        let from = |n: u32| IpAddr::from(n.to_be_bytes());
        assert_eq!((0..5000).filter(|&n| refusals.note_refused(from(n), None)).count(), ADDRESSES_MAX - 1);
    }
}
