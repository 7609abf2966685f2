//! Disaster recovery (`holdfast cluster recover`): builds a new registry when a majority of the voters is
//! permanently lost and an operator has named the surviving nodes. This module is pure. The caller works
//! offline, and has the registry of only one survivor.
//!
//! The result cannot be as safe as a majority's decision, because nobody knows what the lost nodes decided
//! later, or which writes they acknowledged without a survivor. The survivors become a cluster with a new id,
//! so that a lost node that returns is not recognized as a member. Every shard gets an epoch that the lost
//! nodes cannot have reached. Where possible, each shard's master is a survivor from the shard's last known
//! in-sync set.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use holdfast_ids::{ClusterId, Epoch, NodeId, ShardId, SlotRange};

use super::relatives::Ancestor;
use super::shard_config::ShardConfig;
use super::voters::desired_learners;
use crate::registry::Registry;

/// The amount by which a recovery raises the epochs and the registry's version. The lost nodes may have
/// raised them further after the survivor last heard from those nodes.
pub const EPOCH_LEAP: u64 = 1 << 20;

/// What happens to a shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ShardOutcome {
    /// The shard's master survives and stays master.
    Stays {
        /// The master.
        master: NodeId,
    },
    /// A replica from the in-sync set takes over. It has every acknowledged write, unless the lost nodes
    /// dropped it from the set later.
    TakenOver {
        /// The lost master.
        from: NodeId,
        /// The new master.
        by: NodeId,
    },
    /// Only replicas outside the in-sync set are left. The writes that were acknowledged after these replicas
    /// were dropped from the set are lost.
    TakenOverOutOfSync {
        /// The lost master.
        from: NodeId,
        /// The new master.
        by: NodeId,
    },
    /// No member is left. The shard's data is lost, and its slots have no owner.
    Lost,
}

/// A shard of the old registry, and what happens to it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecoveredShard {
    /// The shard.
    pub shard: ShardId,
    /// Its slots.
    pub slots: Vec<SlotRange>,
    /// Members that are left.
    pub left: BTreeSet<NodeId>,
    /// What happens to the shard.
    pub outcome: ShardOutcome,
}

/// The result of [`recover`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Recovered {
    /// The registry that the new metadata group begins with. Its only voter is `me`; the new group chooses
    /// more voters itself.
    pub registry: Registry,
    /// All shards of the old registry.
    pub shards: Vec<RecoveredShard>,
}

/// Builds a registry from the registry `known` that contains only the nodes in `kept`, with `cluster` as the
/// new id. `me` is the survivor that begins the new metadata group.
///
/// # Panics
/// When `kept` lacks `me`, or has a node that `known` does not have.
pub fn recover(known: &Registry, me: NodeId, kept: &BTreeSet<NodeId>, cluster: ClusterId) -> Recovered {
    assert!(kept.contains(&me) && kept.iter().all(|node| known.nodes.contains_key(node)));
    let mut registry = known.clone();
    registry.cluster = cluster;
    let lost = known.voters.difference(kept).filter_map(|voter| known.nodes.get(voter));
    let lost = lost.map(|node| (node.address.ip.clone(), node.address.bus_port)).collect();
    registry.ancestors.push(Ancestor { cluster: known.cluster, survivors: kept.clone(), lost });
    registry.version += EPOCH_LEAP;
    registry.nodes.retain(|node, _| kept.contains(node));
    registry.placements.retain(|node, _| kept.contains(node));
    registry.replacements.retain(|old, new| kept.contains(old) && kept.contains(new));
    registry.voters = BTreeSet::from([me]);
    // No promotion may wait for a majority of the former voters, which may be lost.
    registry.former_voters.clear();
    registry.voters_version = 0;
    registry.durations.keep_only(&registry.nodes);
    registry.shards = BTreeMap::new();
    registry.forgotten = known.nodes.keys().copied().filter(|node| !kept.contains(node)).collect();
    let mut epoch = Epoch(known.current_epoch.0 + EPOCH_LEAP);
    let mut shards = Vec::new();
    for (&shard, shard_config) in &known.shards {
        let left: BTreeSet<NodeId> = shard_config.members().filter(|member| kept.contains(member)).collect();
        let slots: Vec<SlotRange> = known.slots.of_shard(shard).collect();
        let outcome = outcome_of(shard_config, &left, me);
        match master_after(outcome) {
            Some(master) => {
                epoch = epoch.next();
                registry.shards.insert(shard, shard_config_after(shard_config, master, &left, epoch));
            }
            None => registry.slots.set(&slots, None),
        }
        shards.push(RecoveredShard { shard, slots, left, outcome });
    }
    registry.current_epoch = epoch;
    registry.token_base.epoch = epoch;
    if known.learners.is_some() {
        registry.learners = desired_learners(&registry, |_| true);
    }
    debug_assert!(
        known.consistency().is_err() || registry.consistency().is_ok(),
        "recovery keeps the registry consistent"
    );
    Recovered { registry, shards }
}

fn master_after(outcome: ShardOutcome) -> Option<NodeId> {
    match outcome {
        ShardOutcome::Stays { master } => Some(master),
        ShardOutcome::TakenOver { by, .. } | ShardOutcome::TakenOverOutOfSync { by, .. } => Some(by),
        ShardOutcome::Lost => None,
    }
}

fn outcome_of(shard_config: &ShardConfig, left: &BTreeSet<NodeId>, me: NodeId) -> ShardOutcome {
    let from = shard_config.master;
    if left.contains(&from) {
        return ShardOutcome::Stays { master: from };
    }
    let pick = |of: &BTreeSet<NodeId>| if of.contains(&me) { Some(me) } else { of.first().copied() };
    let in_sync: BTreeSet<NodeId> = left.intersection(&shard_config.in_sync).copied().collect();
    match (pick(&in_sync), pick(left)) {
        (Some(by), _) => ShardOutcome::TakenOver { from, by },
        (None, Some(by)) => ShardOutcome::TakenOverOutOfSync { from, by },
        (None, None) => ShardOutcome::Lost,
    }
}

/// Builds the shard's config after the recovery. An election or handover in progress is cancelled, because
/// the new epoch is above the epoch that was reserved for it.
fn shard_config_after(
    shard_config: &ShardConfig,
    master: NodeId,
    left: &BTreeSet<NodeId>,
    epoch: Epoch,
) -> ShardConfig {
    let mut in_sync: BTreeSet<NodeId> = left.intersection(&shard_config.in_sync).copied().collect();
    in_sync.insert(master);
    ShardConfig {
        epoch,
        master,
        replicas: left.iter().copied().filter(|node| *node != master).collect(),
        incarnations: BTreeMap::new(),
        in_sync,
        pending: None,
        write_ack: shard_config.write_ack,
        unclean_failover: shard_config.unclean_failover,
        unclean_epoch: shard_config.unclean_epoch,
        generation: shard_config.generation,
        // The old list of migrated slots may be wrong, because the lost voters may have committed later
        // migrations.
        moved: Vec::new(),
        is_drained: shard_config.is_drained,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::change::Change;
    use crate::registry::durations::Durations;
    use crate::testing::world::World;
    use crate::testing::{apply_ok, cluster, node_id, shard_id};

    const NEW: ClusterId = ClusterId([99; 20]);

    fn kept(numbers: &[u8]) -> BTreeSet<NodeId> {
        numbers.iter().map(|n| node_id(*n)).collect()
    }

    /// Masters 1 to 3 with the replicas 4 to 6, all in sync.
    fn known() -> Registry {
        let mut registry = cluster(3, 1);
        for shard_config in registry.shards.values_mut() {
            shard_config.in_sync = shard_config.members().collect();
        }
        registry
    }

    #[test]
    fn surviving_masters_stay_in_sync_replicas_take_over_and_the_other_shards_are_lost() {
        let known = known();
        let Recovered { registry, shards } = recover(&known, node_id(6), &kept(&[1, 6]), NEW);
        let outcomes: Vec<ShardOutcome> = shards.iter().map(|shard| shard.outcome).collect();
        let taken = ShardOutcome::TakenOver { from: node_id(3), by: node_id(6) };
        assert_eq!(outcomes, [ShardOutcome::Stays { master: node_id(1) }, ShardOutcome::Lost, taken]);
        assert_eq!(registry.slots.assigned(), 16384 - 5461);
        assert_eq!(registry.slots.of_shard(shard_id(2)).count(), 0);
        assert_eq!(registry.nodes.keys().copied().collect::<BTreeSet<_>>(), kept(&[1, 6]));
        assert_eq!((registry.cluster, registry.voters.clone()), (NEW, kept(&[6])));
        assert_eq!(registry.shards[&shard_id(1)].in_sync, kept(&[1]));
        assert!(registry.forgotten.contains(&node_id(2)) && !registry.forgotten.contains(&node_id(1)));
    }

    #[test]
    fn every_shard_gets_its_own_epoch_above_all_possible_ones() {
        let mut known = known();
        let expected = known.shards[&shard_id(1)].expected();
        apply_ok(&mut known, Change::BeginElection { shard: shard_id(1), expected, candidate: None });
        let Recovered { registry, .. } = recover(&known, node_id(1), &kept(&[1, 2, 4, 6]), NEW);
        let epochs: BTreeSet<Epoch> =
            registry.shards.values().map(|shard_config| shard_config.epoch).collect();
        assert_eq!(epochs.len(), 3);
        assert!(epochs.iter().all(|epoch| epoch.0 > known.current_epoch.0 + EPOCH_LEAP));
        assert_eq!(registry.current_epoch, *epochs.last().unwrap());
        assert!(registry.shards.values().all(|shard_config| shard_config.pending.is_none()));
    }

    #[test]
    fn the_node_timeout_and_lease_time_of_lost_nodes_are_in_force_no_longer() {
        let mut known = known();
        for n in 1..=6 {
            let node_timeout_ms = if n == 2 { 60_000 } else { 15_000 };
            let durations = Durations { node_timeout_ms, lease_ms: 300 * u64::from(n) };
            apply_ok(&mut known, Change::ReportDurations { node: node_id(n), durations });
            let voters_version = known.voters_version;
            apply_ok(&mut known, Change::RetireFormerVoters { voters_version });
        }
        assert_eq!(known.durations.node_timeout_ms(1), 60_000);
        let survivors = recover(&known, node_id(1), &kept(&[1, 3]), NEW).registry.durations;
        assert_eq!(survivors.in_force, Some(Durations { node_timeout_ms: 15_000, lease_ms: 900 }));
        assert_eq!((survivors.longest_lease_ms(1), survivors.lease_ms(1)), (900, 900));
    }

    #[test]
    fn a_replica_outside_the_in_sync_set_becomes_master_only_where_no_other_is_left() {
        let mut known = cluster(1, 3); // Master 1, replicas 2 to 4.
        known.shards.get_mut(&shard_id(1)).unwrap().in_sync = kept(&[1, 3]);
        let outcome = |left: &[u8], me| recover(&known, node_id(me), &kept(left), NEW).shards[0].outcome;
        assert_eq!(outcome(&[2, 3, 4], 2), ShardOutcome::TakenOver { from: node_id(1), by: node_id(3) });
        assert_eq!(
            outcome(&[2, 4], 4),
            ShardOutcome::TakenOverOutOfSync { from: node_id(1), by: node_id(4) }
        );
        let behind = recover(&known, node_id(4), &kept(&[2, 4]), NEW).registry;
        assert_eq!(behind.shards[&shard_id(1)].in_sync, kept(&[4]));
    }

    #[test]
    fn the_survivors_serve_again_and_spread_their_voters() {
        let Recovered { mut registry, .. } = recover(&known(), node_id(1), &kept(&[1, 3, 5, 6]), NEW);
        assert_eq!(registry.slots.assigned(), 16384);
        let w = World::with(registry.clone(), 5);
        assert!(w.all_ok());
        assert_eq!(w.registry(1).voters.len(), 3);
        assert_eq!(w.master_of(2, 1), 5);
        // Slots can be unassigned and assigned again.
        let slots: Vec<_> = registry.slots.of_shard(shard_id(3)).collect();
        apply_ok(&mut registry, Change::UnassignSlots { slots: slots.clone() });
        apply_ok(&mut registry, Change::AssignSlots { node: node_id(1), slots });
    }
}
