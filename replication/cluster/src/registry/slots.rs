//! Changes of the slots' owners.

use alloc::vec::Vec;

use holdfast_ids::{NodeId, SlotId, SlotRange};

use super::{Registry, ShardState};
use crate::change::{Outcome, Refusal};

impl Registry {
    pub(super) fn assign(&mut self, node: NodeId, slots: &[SlotRange]) -> Result<Outcome, Refusal> {
        let shard = self.record(node)?.shard;
        if !self.is_master(node) {
            return Err(Refusal::SlotsNeedMaster);
        }
        let busy = slots.iter().flat_map(|r| r.slots()).find(|&slot| self.slots.owner(slot).is_some());
        if let Some(slot) = busy {
            return Err(Refusal::SlotBusy(slot));
        }
        self.slots.set(slots, Some(shard));
        Ok(Outcome::Done)
    }

    pub(super) fn unassign(&mut self, slots: &[SlotRange]) -> Result<Outcome, Refusal> {
        let free = slots.iter().flat_map(|r| r.slots()).find(|&slot| self.slots.owner(slot).is_none());
        if let Some(slot) = free {
            return Err(Refusal::SlotUnassigned(slot));
        }
        self.slots.set(slots, None);
        Ok(Outcome::Done)
    }

    pub(super) fn move_slots(
        &mut self,
        slots: &[SlotRange],
        source: ShardState<'_>,
        target: ShardState<'_>,
    ) -> Result<Outcome, Refusal> {
        let (from, to) = (source.shard, target.shard);
        for ShardState { shard, expected } in [source, target] {
            if self.register(shard, expected)?.pending.is_some() {
                return Err(Refusal::ElectionUnderWay(shard));
            }
        }
        let elsewhere = |slot: &SlotId| self.slots.owner(*slot) != Some(from);
        if let Some(slot) = slots.iter().flat_map(|range| range.slots()).find(elsewhere) {
            return Err(Refusal::SlotElsewhere(slot));
        }
        self.slots.set(slots, Some(to));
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
        self.slots.set(&slots, None);
        Ok(Outcome::Done)
    }
}
