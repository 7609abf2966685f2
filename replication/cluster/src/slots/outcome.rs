//! The outcome of a proposed slot migration. The masters of both shards derive the outcome from each new
//! registry, regardless of the answer that they received to the proposal. This is because the answer may have
//! been lost, and the proposal may still be in transit.

use holdfast_ids::{ShardId, SlotRange};

use crate::registry::Registry;
use crate::registry::change::{Change, Expected};

/// What a registry says about a migration that was proposed, or may have been.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MigrationOutcome {
    /// The slots belong to the new shard.
    Done,
    /// The slots do not belong to the new shard, and this proposal can no longer change that.
    Void,
    /// The proposal can still take effect.
    Open,
}

/// The outcome of moving `slots` to the shard `to`, for the master of either shard. `own` is the master's own
/// shard, and the state of that shard's config when the master agreed to the migration. A shard config never
/// returns to an earlier state. So once the config has changed, a proposal that names the earlier state can
/// no longer take effect.
pub fn migration_outcome(
    registry: &Registry,
    slots: &[SlotRange],
    to: ShardId,
    own: &(ShardId, Expected),
) -> MigrationOutcome {
    if slots.iter().flat_map(|range| range.slots()).all(|slot| registry.slots.owner(slot) == Some(to)) {
        return MigrationOutcome::Done;
    }
    let (shard, expected) = own;
    match registry.shards.get(shard) {
        Some(shard_config) if shard_config.expected() == *expected => MigrationOutcome::Open,
        _ => MigrationOutcome::Void,
    }
}

/// A change that invalidates every earlier proposal about the shard and changes nothing else. Returns `None`
/// during an election or handover, because those invalidate earlier proposals as well.
pub fn voiding_change(registry: &Registry, shard: ShardId) -> Option<Change> {
    let shard_config = registry.shards.get(&shard).filter(|shard_config| shard_config.pending.is_none())?;
    let in_sync = shard_config.in_sync.clone();
    Some(Change::SetInSync { shard, expected: shard_config.expected(), from: in_sync.clone(), to: in_sync })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::change::Outcome;
    use crate::testing::{cluster, node_id, shard_id, slots};

    fn proposal(registry: &Registry) -> Change {
        let seen = |n| registry.shards[&shard_id(n)].expected();
        let slots = [slots(0, 9)].into();
        Change::MoveSlots { slots, from: shard_id(1), source: seen(1), to: shard_id(2), target: seen(2) }
    }

    fn outcomes(registry: &Registry, before: &Registry) -> [MigrationOutcome; 2] {
        [1, 2].map(|n| {
            let own = (shard_id(n), before.shards[&shard_id(n)].expected());
            migration_outcome(registry, &[slots(0, 9)], shard_id(2), &own)
        })
    }

    #[test]
    fn slots_move_while_both_shard_configs_are_unchanged() {
        let before = cluster(3, 1);
        let mut registry = before.clone();
        assert_eq!(outcomes(&registry, &before), [MigrationOutcome::Open; 2]);
        let change = proposal(&before);
        assert_eq!(registry.apply(&change), Outcome::Done);
        assert_eq!(registry.slots.owner(slots(0, 9).last), Some(shard_id(2)));
        assert_eq!(registry.slots.owner(slots(10, 10).last), Some(shard_id(1)));
        assert_eq!(outcomes(&registry, &before), [MigrationOutcome::Done; 2]);
        assert!(matches!(registry.apply(&change), Outcome::Refused(_)), "they move only once");
    }

    #[test]
    fn every_change_of_a_shard_config_voids_the_migration() {
        let before = cluster(3, 1);
        let change = proposal(&before);
        for shard in [1, 2] {
            let mut registry = before.clone();
            let voiding = voiding_change(&registry, shard_id(shard)).unwrap();
            assert_eq!(registry.apply(&voiding), Outcome::Done);
            assert!(matches!(registry.apply(&change), Outcome::Refused(_)));
            assert!(outcomes(&registry, &before).contains(&MigrationOutcome::Void));
            // A master that starts again has forgotten that it had closed the slots, or may lack their data.
            let mut registry = before.clone();
            let master = registry.nodes[&node_id(shard)].clone();
            registry.apply(&Change::UpdateNode {
                node: master.id,
                address: master.address,
                zone: master.zone,
                incarnation: master.incarnation.next(),
                no_failover: false,
                follows: alloc::vec::Vec::new(),
            });
            assert!(matches!(registry.apply(&change), Outcome::Refused(_)));
            let mut registry = before.clone();
            let expected = registry.shards[&shard_id(shard)].expected();
            registry.apply(&Change::BeginElection { shard: shard_id(shard), expected, candidate: None });
            assert!(matches!(registry.apply(&change), Outcome::Refused(_)));
            assert_eq!(voiding_change(&registry, shard_id(shard)), None);
        }
    }
}
