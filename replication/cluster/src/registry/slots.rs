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
    use crate::registry::change::Change;
    use crate::testing::{apply_ok, cluster, slots};

    #[test]
    fn taking_slots_from_their_owner_counts_as_a_loss() {
        let mut registry = cluster(2, 0);
        let before = registry.token_base.epoch;
        apply_ok(&mut registry, Change::UnassignSlots { slots: [slots(5, 6)].into() });
        assert!(registry.token_base.epoch > before);
    }
}
