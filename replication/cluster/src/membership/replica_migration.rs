//! `cluster-allow-replica-migration`: a master that owns slots and has no live replica receives one from a
//! shard that has enough replicas. This module is pure. Every replica decides for itself, and all replicas
//! that see the same state choose the same replica. The chosen replica moves as it would with CLUSTER
//! REPLICATE, so its master removes it from the in-sync set first.

use core::cmp::Reverse;

use holdfast_ids::NodeId;

use crate::registry::Registry;
use crate::registry::shard_config::ShardConfig;

/// How long a master must have been without a replica before another replica moves to it. A replica that is
/// merely restarting is back within this time.
pub const WITHOUT_REPLICA_MS: u64 = 10_000;

/// What a replica remembers from one call to the next.
#[derive(Clone, Debug, Default)]
pub struct ReplicaMigration {
    /// The master that this node would move to, and since when.
    wanted: Option<(NodeId, u64)>,
}

impl ReplicaMigration {
    /// The master that this node has to follow from now on; `None`: it stays with its own.
    pub fn step(&mut self, to: Option<NodeId>, now_ms: u64) -> Option<NodeId> {
        let since_ms = match (self.wanted, to) {
            (Some((master, since_ms)), Some(to)) if master == to => since_ms,
            _ => now_ms,
        };
        self.wanted = to.map(|to| (to, since_ms));
        // If the move fails, the node waits for the full `WITHOUT_REPLICA_MS` before it tries again.
        self.wanted.take_if(|_| now_ms.saturating_sub(since_ms) >= WITHOUT_REPLICA_MS).map(|(to, _)| to)
    }
}

/// The master without a replica that `me` should move to; `None` when there is no such master, or when
/// another replica should go. `is_up_to_date` tells whether a replica is alive and has what its master
/// acknowledged. The master that gives a replica away keeps at least `barrier` up-to-date replicas.
pub fn new_master_for(
    registry: &Registry,
    me: NodeId,
    is_alive: impl Fn(NodeId) -> bool,
    is_up_to_date: impl Fn(&ShardConfig, NodeId) -> bool,
    barrier: usize,
) -> Option<NodeId> {
    let quiet = || registry.shards.iter().filter(|(_, shard_config)| shard_config.pending.is_none());
    let lacks_replica = |shard_config: &ShardConfig| {
        is_alive(shard_config.master) && !shard_config.replicas.iter().any(|replica| is_alive(*replica))
    };
    let without_replica = quiet()
        .filter(|(shard, shard_config)| registry.slots.owns_any(**shard) && lacks_replica(shard_config));
    let to = without_replica.map(|(_, shard_config)| shard_config.master).min()?;
    let spare = |shard_config: &ShardConfig| {
        shard_config
            .replicas
            .iter()
            .copied()
            .filter(|replica| is_up_to_date(shard_config, *replica))
            .collect::<alloc::vec::Vec<_>>()
    };
    let zone = |node: NodeId| registry.nodes.get(&node).map(|record| &record.zone);
    let may_go = quiet().flat_map(|(_, shard_config)| {
        let spares = spare(shard_config);
        let count = spares.len();
        let can_be_spared = spares
            .into_iter()
            .filter(move |replica| count > barrier && !is_needed_for_zones(registry, shard_config, *replica));
        can_be_spared.map(move |replica| (replica, shard_config, count))
    });
    // Avoid two copies of a shard on one machine or in one zone, in the new shard and in the old one.
    let goes = may_go.min_by_key(|&(replica, shard_config, count)| {
        let others = || shard_config.members().filter(move |other| *other != replica);
        let is_second_copy = others().any(|other| zone(other) == zone(replica));
        let is_second_in_zone = others().any(|other| registry.share_availability_zone(other, replica));
        let joins = (zone(replica) == zone(to), registry.share_availability_zone(replica, to));
        (joins, !is_second_copy, !is_second_in_zone, Reverse(count), shard_config.master, replica)
    });
    let goes = goes.map(|(replica, ..)| replica);
    (goes == Some(me)).then_some(to)
}

/// Whether the shard is in several availability zones, but would be in only one without `replica`. A replica
/// that has moved does not move back, so a slow restart in another shard would confine this shard for good.
fn is_needed_for_zones(registry: &Registry, shard_config: &ShardConfig, replica: NodeId) -> bool {
    let others = || shard_config.members().filter(|other| *other != replica);
    let is_beside_master = |node| registry.share_availability_zone(node, shard_config.master);
    registry.availability_zone(replica).is_some()
        && !is_beside_master(replica)
        && others().all(is_beside_master)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::change::Change;
    use crate::testing::{apply_ok, cluster, node_id, place};

    /// Shard 1 has two replicas, shard 2 has one, and shard 3 has none.
    fn with_a_spare() -> Registry {
        let mut registry = cluster(3, 1);
        // The replica of master 3 moves to master 1.
        apply_ok(
            &mut registry,
            Change::Replicate { node: node_id(6), master: node_id(1), node_is_empty: true },
        );
        registry
    }

    fn to(registry: &Registry, me: u8, barrier: usize) -> Option<NodeId> {
        new_master_for(registry, node_id(me), |_| true, |_, _| true, barrier)
    }

    #[test]
    fn one_spare_replica_moves_to_the_master_without_one() {
        let registry = with_a_spare();
        let going = (1..=6).filter(|&me| to(&registry, me, 1).is_some()).count();
        assert_eq!(going, 1);
        assert!([4, 6].into_iter().any(|me| to(&registry, me, 1) == Some(node_id(3))));
        assert!(
            (1..=6).all(|me| to(&registry, me, 2).is_none()),
            "its master keeps as many replicas as the barrier says"
        );
    }

    #[test]
    fn a_replica_goes_to_another_machine_than_its_new_master_and_leaves_no_machine_with_two_copies() {
        let mut registry = with_a_spare();
        let mut goes_with = |zones: [(u8, &str); 6]| {
            for (node, zone) in zones {
                registry.nodes.get_mut(&node_id(node)).unwrap().zone.0 = zone.into();
            }
            let going: alloc::vec::Vec<u8> = (1..=6).filter(|&me| to(&registry, me, 1).is_some()).collect();
            going
        };
        // Master 1 has the replicas 4 and 6, and master 3 has none.
        assert_eq!(goes_with([(1, "a"), (2, "b"), (3, "c"), (4, "c"), (5, "c"), (6, "b")]), [6]);
        assert_eq!(goes_with([(1, "a"), (2, "b"), (3, "c"), (4, "b"), (5, "c"), (6, "a")]), [6]);
        assert_eq!(goes_with([(1, "a"), (2, "b"), (3, "c"), (4, "a"), (5, "c"), (6, "b")]), [4]);
    }

    #[test]
    fn a_replica_goes_to_another_availability_zone_and_leaves_its_shard_in_two_zones() {
        // Master 1 has the replicas 4 and 6, and master 3 has none.
        for (zones, goes) in [("abcccb", 6), ("abcbca", 6), ("abcacb", 4), ("abaacb", 4)] {
            let mut registry = with_a_spare();
            place(&mut registry, zones);
            assert_eq!(to(&registry, goes, 1), Some(node_id(3)), "{zones}");
        }
    }

    #[test]
    fn no_replica_moves_when_none_is_missing_or_can_be_spared() {
        let registry = cluster(3, 1);
        assert!((1..=6).all(|me| to(&registry, me, 1).is_none()), "every master has one");
        let registry = with_a_spare();
        // Only one of the two replicas has what its master acknowledged.
        let is_up_to_date = |_: &ShardConfig, node| node == node_id(4);
        let goes = |me| new_master_for(&registry, node_id(me), |_| true, is_up_to_date, 1);
        assert!((1..=6).all(|me| goes(me).is_none()));
        let dead = |node| node != node_id(3);
        let goes = |me| new_master_for(&registry, node_id(me), dead, |_, _| true, 1);
        assert!((1..=6).all(|me| goes(me).is_none()), "no replica goes to a dead master");
    }

    #[test]
    fn a_replica_moves_only_after_a_while() {
        let mut replica_migration = ReplicaMigration::default();
        assert_eq!(replica_migration.step(Some(node_id(3)), 5), None);
        assert_eq!(replica_migration.step(Some(node_id(3)), WITHOUT_REPLICA_MS), None);
        assert_eq!(replica_migration.step(None, WITHOUT_REPLICA_MS + 1), None, "its replica is back");
        assert_eq!(replica_migration.step(Some(node_id(3)), WITHOUT_REPLICA_MS + 5), None);
        assert_eq!(replica_migration.step(Some(node_id(3)), 2 * WITHOUT_REPLICA_MS + 5), Some(node_id(3)));
        assert_eq!(replica_migration.step(Some(node_id(3)), 2 * WITHOUT_REPLICA_MS + 6), None);
    }
}
