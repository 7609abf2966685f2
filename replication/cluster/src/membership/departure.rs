//! Checks whether a node may leave. Its departure must not remove the last copy of a shard's data, or a vote
//! that the metadata group needs for a majority. `machine/departures.rs` applies these rules step by step.

use holdfast_ids::NodeId;

use crate::gossip::message::LogReport;
use crate::registry::Registry;
use crate::registry::change::Change;
use crate::registry::shard_config::ShardConfig;

/// The config of the shard of `node`, if `node` is an in-sync replica and the shard owns slots.
pub fn shard_config_of_copy(registry: &Registry, node: NodeId) -> Option<&ShardConfig> {
    let (shard, shard_config) = registry.shard_of(node)?;
    let counts =
        shard_config.master != node && shard_config.in_sync.contains(&node) && registry.slots.owns_any(shard);
    counts.then_some(shard_config)
}

/// Whether a member has reported in the shard's current epoch that it holds all data. Reports from older
/// epochs are ignored, because a master's restart begins a new epoch, and the master may have lost the end of
/// its log in the restart. In that case it does not act as master, and an election finds the member with the
/// longer log.
pub fn has_everything(reported: Option<LogReport>, shard_config: &ShardConfig) -> bool {
    reported.is_some_and(|at| at.whole && at.trusted && at.fence >= shard_config.epoch)
}

/// Whether `node` is a replica in the in-sync set. Only the replica's master may propose to drop it, because
/// a master that is left alone in the set must first have every acknowledged write on its own disk.
pub fn is_replica_in_sync(registry: &Registry, node: NodeId) -> bool {
    registry
        .shard_of(node)
        .is_some_and(|(_, shard_config)| shard_config.master != node && shard_config.in_sync.contains(&node))
}

/// The change that removes a node from its cluster now. The change has no effect if the shard config changes
/// first.
pub fn removal(registry: &Registry, node: NodeId) -> Change {
    match registry.shard_of(node) {
        Some((shard, shard_config)) => {
            Change::LeaveCluster { node, shard, expected: shard_config.expected() }
        }
        None => Change::ResetNode { node },
    }
}

/// Whether a change that [`removal`] returned earlier can still be made.
pub fn can_be_made(change: &Change, registry: &Registry) -> bool {
    match change {
        Change::LeaveCluster { shard, expected, .. } => {
            registry.shards.get(shard).is_some_and(|shard_config| shard_config.expected() == *expected)
        }
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use std::vec::Vec;

    use holdfast_ids::Epoch;

    use super::*;
    use crate::testing::{apply_ok, lone, node_id, record, slots};

    #[test]
    fn only_the_copy_of_a_replica_in_sync_with_slots_counts() {
        let (master, replica) = (node_id(1), node_id(2));
        let mut registry = lone(1, "a");
        apply_ok(
            &mut registry,
            Change::AddNode { node: record(2, "a"), epoch: Epoch(2), claims: Vec::new() },
        );
        apply_ok(&mut registry, Change::Replicate { node: replica, master, node_is_empty: true });
        assert_eq!(shard_config_of_copy(&registry, replica), None, "it is not in sync yet");
        let (shard, shard_config) = registry.shard_of(master).unwrap();
        let (expected, from) = (shard_config.expected(), shard_config.in_sync.clone());
        apply_ok(&mut registry, Change::SetInSync { shard, expected, from, to: [master, replica].into() });
        assert_eq!(shard_config_of_copy(&registry, replica), None, "no slots, no keys");
        apply_ok(&mut registry, Change::AssignSlots { node: master, slots: [slots(0, 9)].into() });
        assert!(shard_config_of_copy(&registry, replica).is_some());
        assert_eq!(shard_config_of_copy(&registry, master), None, "a master with keys does not leave anyway");
    }

    #[test]
    fn a_master_that_has_started_again_counts_as_another_copy_only_once_it_serves() {
        let mut shard_config = ShardConfig::new(node_id(1), Epoch(4));
        shard_config.replicas.insert(node_id(2));
        let report = |fence, trusted| {
            Some(LogReport { fence: Epoch(fence), whole: true, trusted, ..LogReport::default() })
        };
        assert!(has_everything(report(4, true), &shard_config));
        assert!(!has_everything(None, &shard_config), "nothing is known of it");
        assert!(shard_config.begin_epoch_after_restart(node_id(1), Epoch(5)));
        assert!(!has_everything(report(4, true), &shard_config), "it said that before it started again");
        assert!(!has_everything(report(5, false), &shard_config), "its log may have lost its end");
        assert!(has_everything(report(5, true), &shard_config));
    }
}
