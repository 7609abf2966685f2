//! Two durations that the whole cluster shares through the registry: how long a node may be silent before it
//! is suspected, and how long a lease lasts. Every member reports the values it is configured with, and the
//! cluster uses the longest. So a rolling restart that changes a value changes it once for the whole cluster,
//! not node by node.
//!
//! A change of the lease's length goes through the same steps as a change of voters, although the voters stay
//! the same. As long as any master may still hold a lease of the former length, masters use the shorter of
//! the two lengths, and a successor waits for the longer one.
//!
//! Members that run the previous version cannot read these values. Until every member has reported its
//! values, each node uses its own configured node timeout, and a lease lasts eight tenths of that timeout, as
//! in the previous version.

use alloc::collections::BTreeMap;

use holdfast_ids::NodeId;

/// A lease lasts at most this many tenths of the node timeout. In the previous version it lasted exactly that
/// long.
const LEASE_TENTHS: u64 = 8;

/// The node timeout and the lease time, either as configured on one node or as used by the whole cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Durations {
    /// `cluster-node-timeout`: a node that is silent for longer is suspected.
    pub node_timeout_ms: u64,
    /// `cluster-lease-time`: how long a master may serve after a grant by the voters.
    pub lease_ms: u64,
}

impl Durations {
    fn longest(self, other: Self) -> Self {
        Self {
            node_timeout_ms: self.node_timeout_ms.max(other.node_timeout_ms),
            lease_ms: self.lease_ms.max(other.lease_ms),
        }
    }

    fn lease(self) -> u64 {
        self.lease_ms.min(lease_by_timeout(self.node_timeout_ms))
    }
}

fn lease_by_timeout(node_timeout_ms: u64) -> u64 {
    node_timeout_ms * LEASE_TENTHS / 10
}

/// How long a voter must wait after granting a lease of this length until the lease has certainly run out.
/// The voter measures by its own clock; clock rates may differ by less than an eighth.
pub fn expired_after_ms(lease_ms: u64) -> u64 {
    lease_ms + lease_ms.div_ceil(8)
}

/// The registry's record of the node timeout and the lease time.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ClusterDurations {
    /// What each member is configured with; members that have not reported yet are missing.
    pub reported: BTreeMap<NodeId, Durations>,
    /// What the cluster uses; `None` until every member has reported.
    pub in_force: Option<Durations>,
    /// The lease's length before its last change; `None` as soon as no master can hold a lease of that length
    /// any more.
    pub former_lease_ms: Option<u64>,
}

impl ClusterDurations {
    /// The cluster's node timeout. Until every member has reported it is `own_ms`, this node's configured
    /// value.
    pub fn node_timeout_ms(&self, own_ms: u64) -> u64 {
        self.in_force.map_or(own_ms, |durations| durations.node_timeout_ms)
    }

    /// How long a master may use a lease. During a change of the length, this is the shorter of the old and
    /// the new length.
    pub fn lease_ms(&self, node_timeout_ms: u64) -> u64 {
        let lease_ms = self.in_force.map_or_else(|| lease_by_timeout(node_timeout_ms), Durations::lease);
        self.former_lease_ms.map_or(lease_ms, |former_ms| lease_ms.min(former_ms))
    }

    /// Makes the longest reported values the cluster's values, once each of `members` has reported. Returns
    /// whether the lease time has changed. `may_change_lease` says that no master can hold a lease of a
    /// former length any more. While it is false, values that would change the lease time are not applied
    /// yet.
    pub fn update_in_force<R>(&mut self, members: &BTreeMap<NodeId, R>, may_change_lease: bool) -> bool {
        self.reported.retain(|node, _| members.contains_key(node));
        let longest = self.reported.values().copied().reduce(Durations::longest);
        let Some(longest) = longest.filter(|_| self.reported.len() == members.len()) else { return false };
        let before_ms =
            self.in_force.map_or_else(|| lease_by_timeout(longest.node_timeout_ms), Durations::lease);
        // A cluster of one node need not wait for old leases to expire, because no other node could replace
        // the master.
        let is_other = before_ms != longest.lease() && members.len() > 1;
        if is_other && !may_change_lease {
            return false;
        }
        self.in_force = Some(longest);
        if is_other {
            self.former_lease_ms = Some(before_ms);
        }
        is_other
    }

    /// Keeps only `members`, after a recovery. Their values take effect at once: none of them is running, so
    /// no master can hold a lease of a former length.
    pub fn keep_only<R>(&mut self, members: &BTreeMap<NodeId, R>) {
        self.update_in_force(members, true);
        self.former_lease_ms = None;
    }

    /// The longest lease that any master may hold.
    pub fn longest_lease_ms(&self, node_timeout_ms: u64) -> u64 {
        let lease_ms = self.in_force.map_or_else(|| lease_by_timeout(node_timeout_ms), Durations::lease);
        self.former_lease_ms.map_or(lease_ms, |former_ms| lease_ms.max(former_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::Registry;
    use crate::registry::change::Change;
    use crate::testing::{apply_ok, cluster, lone, node_id};

    fn report(registry: &mut Registry, n: u8, node_timeout_ms: u64, lease_ms: u64) {
        apply_ok(
            registry,
            Change::ReportDurations { node: node_id(n), durations: Durations { node_timeout_ms, lease_ms } },
        );
    }

    fn retire(registry: &mut Registry) {
        let voters_version = registry.voters_version;
        apply_ok(registry, Change::RetireFormerVoters { voters_version });
    }

    #[test]
    fn the_longest_durations_are_in_force_once_every_member_has_reported() {
        let mut registry = cluster(3, 0);
        report(&mut registry, 1, 15_000, 900);
        report(&mut registry, 2, 5000, 1000);
        assert_eq!(registry.durations.node_timeout_ms(7000), 7000);
        assert_eq!(registry.durations.lease_ms(7000), 5600, "as in the previous version");
        report(&mut registry, 3, 5000, 900);
        assert_eq!(registry.durations.in_force, Some(Durations { node_timeout_ms: 15_000, lease_ms: 1000 }));
        assert_eq!(
            (registry.durations.lease_ms(7000), registry.durations.longest_lease_ms(7000)),
            (1000, 12_000)
        );
        retire(&mut registry);
        assert_eq!(registry.durations.longest_lease_ms(7000), 1000);
    }

    #[test]
    fn while_the_length_changes_masters_count_on_the_shorter_lease_and_successors_wait_for_the_longer() {
        let mut registry = cluster(2, 0);
        (1..=2).for_each(|n| report(&mut registry, n, 15_000, 900));
        retire(&mut registry);
        for (reported_ms, between, after) in [(3000, (900, 3000), 3000), (600, (600, 3000), 600)] {
            report(&mut registry, 1, 15_000, reported_ms);
            report(&mut registry, 2, 15_000, reported_ms);
            let durations = |registry: &Registry| {
                (registry.durations.lease_ms(1), registry.durations.longest_lease_ms(1))
            };
            let seen = durations(&registry);
            // In the second round the longer value of node 2 keeps the lease long until node 2 reports 600,
            // too.
            assert_eq!(seen, between);
            assert!(
                registry.voters_version + 1 >= registry.version,
                "voters grant no lease to a master that does not know the change"
            );
            retire(&mut registry);
            assert_eq!(durations(&registry), (after, after));
        }
    }

    #[test]
    fn a_second_change_waits_for_the_first() {
        let mut registry = cluster(2, 0);
        (1..=2).for_each(|n| report(&mut registry, n, 15_000, 900));
        assert_eq!(registry.durations.longest_lease_ms(1), 12_000);
        report(&mut registry, 1, 15_000, 5000);
        assert_eq!(registry.durations.lease_ms(1), 900);
        retire(&mut registry);
        assert_eq!((registry.durations.lease_ms(1), registry.durations.longest_lease_ms(1)), (900, 5000));
        retire(&mut registry);
        assert_eq!(registry.durations.lease_ms(1), 5000);
    }

    #[test]
    fn a_members_durations_count_from_its_report_until_it_leaves() {
        let mut registry = cluster(3, 0);
        (1..=3).for_each(|n| report(&mut registry, n, 5000 * u64::from(n), 900));
        retire(&mut registry);
        assert_eq!(registry.durations.node_timeout_ms(1), 15_000);
        apply_ok(&mut registry, Change::FlushSlots { node: node_id(3) });
        apply_ok(&mut registry, Change::ForgetNode { node: node_id(3), by: node_id(1) });
        assert_eq!(registry.durations.node_timeout_ms(1), 10_000);
        let node = crate::testing::record(9, "a");
        apply_ok(&mut registry, Change::AddNode { node, epoch: holdfast_ids::Epoch(9), claims: [].into() });
        assert_eq!(registry.durations.node_timeout_ms(1), 10_000);
    }

    #[test]
    fn a_lease_is_never_longer_than_the_node_timeout_allows() {
        let mut registry = lone(1, "a");
        report(&mut registry, 1, 500, 900);
        assert_eq!((registry.durations.lease_ms(1), registry.durations.longest_lease_ms(1)), (400, 400));
        assert!(registry.former_voters.is_empty());
        assert_eq!((expired_after_ms(800), expired_after_ms(801)), (900, 902));
    }
}
