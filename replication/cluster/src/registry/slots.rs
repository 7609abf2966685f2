//! Registry changes that concern the ownership of slots.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use holdfast_ids::{NodeId, ShardId, SlotId, SlotRange};

use super::change::{Outcome, Refusal};
use super::{Registry, ShardState};

pub(super) fn each(ranges: &[SlotRange]) -> BTreeSet<SlotId> {
    ranges.iter().flat_map(|range| range.slots()).collect()
}

impl Registry {
    /// The slots that the shard owns and that have come to it by a migration, in ascending order.
    pub fn moved_in(&self, shard: ShardId) -> Vec<SlotId> {
        self.moved(shard).filter(|slot| self.slots.owner(*slot) == Some(shard)).collect()
    }

    /// The slots that have come to the shard or left it by a migration, in ascending order.
    pub fn moved(&self, shard: ShardId) -> impl Iterator<Item = SlotId> + '_ {
        self.shards
            .get(&shard)
            .into_iter()
            .flat_map(|shard_config| &shard_config.moved)
            .flat_map(|range| range.slots())
    }

    /// Whether the slot has left the shard by a migration, so that another shard has got its keys.
    pub fn has_moved_out(&self, shard: ShardId, slot: SlotId) -> bool {
        let has_it = |range: &SlotRange| (range.first..=range.last).contains(&slot);
        let has_moved =
            self.shards.get(&shard).is_some_and(|shard_config| shard_config.moved.iter().any(has_it));
        has_moved && self.slots.owner(slot).is_some_and(|owner| owner != shard)
    }

    /// Whether an operator has drained the shard of this node.
    pub fn is_drained(&self, node: NodeId) -> bool {
        self.shard_of(node).is_some_and(|(_, shard_config)| shard_config.is_drained)
    }

    pub(super) fn set_drained(&mut self, shard: ShardId, is_drained: bool) -> Result<Outcome, Refusal> {
        let shard_config = self.shards.get_mut(&shard).ok_or(Refusal::UnknownShard(shard))?;
        if core::mem::replace(&mut shard_config.is_drained, is_drained) == is_drained {
            return Ok(Outcome::Unchanged);
        }
        // A migration that was refused because of the mark must stay void after the mark is removed.
        shard_config.begin_generation();
        Ok(Outcome::Done)
    }

    /// Changes the owner of `slots` without migrating their keys. Also removes the slots from every shard's
    /// `moved` list, because keys that a shard still holds in these slots may now be the only copy. Taking a
    /// slot from its owner raises the cluster's epoch, so that [`Registry::token_base`] shows that writes may
    /// have been lost.
    pub(super) fn set_by_hand(&mut self, slots: &[SlotRange], owner: Option<ShardId>) {
        if slots.iter().flat_map(|range| range.slots()).any(|slot| self.slots.owner(slot).is_some()) {
            self.current_epoch = self.current_epoch.next();
        }
        self.slots.set(slots, owner);
        for shard_config in self.shards.values_mut().filter(|shard_config| !shard_config.moved.is_empty()) {
            shard_config.moved = SlotRange::fold(&each(&shard_config.moved) - &each(slots));
        }
    }

    pub(super) fn assign(&mut self, node: NodeId, slots: &[SlotRange]) -> Result<Outcome, Refusal> {
        let shard = self.record(node)?.shard;
        if !self.is_master(node) {
            return Err(Refusal::SlotsNeedMaster);
        }
        let busy = slots.iter().flat_map(|r| r.slots()).find(|&slot| self.slots.owner(slot).is_some());
        if let Some(slot) = busy {
            return Err(Refusal::SlotBusy(slot));
        }
        self.set_by_hand(slots, Some(shard));
        Ok(Outcome::Done)
    }

    pub(super) fn unassign(&mut self, slots: &[SlotRange]) -> Result<Outcome, Refusal> {
        let free = slots.iter().flat_map(|r| r.slots()).find(|&slot| self.slots.owner(slot).is_none());
        if let Some(slot) = free {
            return Err(Refusal::SlotUnassigned(slot));
        }
        self.set_by_hand(slots, None);
        Ok(Outcome::Done)
    }

    pub(super) fn move_slots(
        &mut self,
        slots: &[SlotRange],
        source: ShardState<'_>,
        target: ShardState<'_>,
    ) -> Result<Outcome, Refusal> {
        let from = source.shard;
        let to = target.shard;
        for ShardState { shard, expected } in [source, target] {
            if self.shard_config(shard, expected)?.pending.is_some() {
                return Err(Refusal::ElectionUnderWay(shard));
            }
        }
        if self.shards[&to].is_drained {
            return Err(Refusal::TargetDrained);
        }
        let elsewhere = |slot: &SlotId| self.slots.owner(*slot) != Some(from);
        if let Some(slot) = slots.iter().flat_map(|range| range.slots()).find(elsewhere) {
            return Err(Refusal::SlotElsewhere(slot));
        }
        self.slots.set(slots, Some(to));
        for shard in [from, to].into_iter().filter(|_| from != to) {
            if let Some(shard_config) = self.shards.get_mut(&shard) {
                shard_config.moved = SlotRange::fold(&each(&shard_config.moved) | &each(slots));
            }
        }
        Ok(if from == to || slots.is_empty() { Outcome::Unchanged } else { Outcome::Done })
    }

    pub(super) fn flush(&mut self, node: NodeId) -> Result<Outcome, Refusal> {
        let shard = self.record(node)?.shard;
        if !self.is_master(node) {
            return Err(Refusal::SlotsNeedMaster);
        }
        let slots: Vec<_> = self.slots.of_shard(shard).collect();
        if slots.is_empty() {
            return Ok(Outcome::Unchanged);
        }
        self.set_by_hand(&slots, None);
        Ok(Outcome::Done)
    }
}

#[cfg(test)]
mod tests {
    use holdfast_ids::FormatLevel;

    use crate::registry::Registry;
    use crate::registry::change::{Change, Outcome, Refusal};
    use crate::testing::{apply_ok, cluster, node_id, record, shard_id, slots};

    fn set_drained(n: u8, is_drained: bool) -> Change {
        Change::SetDrained { shard: shard_id(n), is_drained }
    }

    #[test]
    fn no_slots_migrate_to_a_drained_shard_until_the_mark_is_removed() {
        let migration = |registry: &Registry| {
            let [source, target] = [1, 2].map(|n| registry.shards[&shard_id(n)].expected());
            let slots = [slots(0, 9)].into();
            Change::MoveSlots { slots, from: shard_id(1), source, to: shard_id(2), target }
        };
        let mut registry = cluster(2, 0);
        assert_eq!(set_drained(2, true).format_level(), FormatLevel::DRAINED_SHARDS);
        apply_ok(&mut registry, set_drained(2, true));
        let refused = migration(&registry);
        assert_eq!(registry.apply(&refused), Outcome::Refused(Refusal::TargetDrained));
        apply_ok(&mut registry, set_drained(2, false));
        assert!(matches!(registry.apply(&refused), Outcome::Refused(_)), "the old proposal stays void");
        apply_ok(&mut registry, set_drained(1, true));
        assert_eq!(registry.apply(&migration(&registry)), Outcome::Done, "slots may leave a drained shard");
    }

    #[test]
    fn the_node_that_replaces_a_drained_master_without_replicas_is_drained_too() {
        let mut registry = cluster(2, 0);
        apply_ok(&mut registry, Change::FlushSlots { node: node_id(2) });
        apply_ok(&mut registry, set_drained(2, true));
        let mut node = record(9, "a");
        node.address = registry.nodes[&node_id(2)].address.clone();
        apply_ok(&mut registry, Change::AdmitNode { node });
        assert!(registry.is_master(node_id(9)) && registry.is_drained(node_id(9)));
    }

    #[test]
    fn taking_slots_from_their_owner_counts_as_a_loss() {
        let mut registry = cluster(2, 0);
        let before = registry.token_base.epoch;
        apply_ok(&mut registry, Change::UnassignSlots { slots: [slots(5, 6)].into() });
        assert!(registry.token_base.epoch > before);
    }
}
