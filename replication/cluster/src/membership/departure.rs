//! What the cluster cannot spare of a node that is to leave: the last copy of a shard's data, and a vote
//! without which the metadata group has no majority. `machine/departures.rs` takes a node through these
//! rules.

use holdfast_ids::NodeId;

use crate::gossip::message::LogReport;
use crate::registry::Registry;
use crate::registry::change::Change;
use crate::registry::shard_config::ShardRegister;

/// The register of a replica's shard, if the replica has a copy that counts: the shard has slots, and the
/// replica is in sync.
pub fn register_of_copy(registry: &Registry, node: NodeId) -> Option<&ShardRegister> {
    let (shard, register) = registry.shard_of(node)?;
    let counts =
        register.master != node && register.in_sync.contains(&node) && registry.slots.owns_any(shard);
    counts.then_some(register)
}

/// Whether a member has reported under the shard's present epoch that it has all data. When a master starts
/// again, a new epoch begins. Its log may have lost its end in the restart. Then it does not lead, and an
/// election finds the member that has more.
pub fn has_everything(reported: Option<LogReport>, register: &ShardRegister) -> bool {
    reported.is_some_and(|at| at.whole && at.trusted && at.fence >= register.epoch)
}

/// Whether `node` is a replica in the in-sync set. Only its master may have it dropped: if the master is
/// alone in the set then, everything that it has acknowledged must be on its disk first.
pub fn is_replica_in_sync(registry: &Registry, node: NodeId) -> bool {
    registry
        .shard_of(node)
        .is_some_and(|(_, register)| register.master != node && register.in_sync.contains(&node))
}

/// The change with which a node leaves its cluster now. It is void once the shard's register has changed.
pub fn removal(registry: &Registry, node: NodeId) -> Change {
    match registry.shard_of(node) {
        Some((shard, register)) => Change::LeaveCluster { node, shard, expected: register.expected() },
        None => Change::ResetNode { node },
    }
}

/// Whether a change that [`removal`] returned earlier can still be made.
pub fn can_be_made(change: &Change, registry: &Registry) -> bool {
    match change {
        Change::LeaveCluster { shard, expected, .. } => {
            registry.shards.get(shard).is_some_and(|register| register.expected() == *expected)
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
        assert_eq!(register_of_copy(&registry, replica), None, "it is not in sync yet");
        let (shard, register) = registry.shard_of(master).unwrap();
        let (expected, from) = (register.expected(), register.in_sync.clone());
        apply_ok(&mut registry, Change::SetInSync { shard, expected, from, to: [master, replica].into() });
        assert_eq!(register_of_copy(&registry, replica), None, "no slots, no keys");
        apply_ok(&mut registry, Change::AssignSlots { node: master, slots: [slots(0, 9)].into() });
        assert!(register_of_copy(&registry, replica).is_some());
        assert_eq!(register_of_copy(&registry, master), None, "a master with keys does not leave anyway");
    }

    #[test]
    fn a_master_that_has_started_again_counts_as_another_copy_only_once_it_leads() {
        let mut register = ShardRegister::new(node_id(1), Epoch(4));
        register.replicas.insert(node_id(2));
        let report = |fence, trusted| {
            Some(LogReport { fence: Epoch(fence), whole: true, trusted, ..LogReport::default() })
        };
        assert!(has_everything(report(4, true), &register));
        assert!(!has_everything(None, &register), "nothing is known of it");
        assert!(register.begin_epoch_after_restart(node_id(1), Epoch(5)));
        assert!(!has_everything(report(4, true), &register), "it said that before it started again");
        assert!(!has_everything(report(5, false), &register), "its log may have lost its end");
        assert!(has_everything(report(5, true), &register));
    }
}
