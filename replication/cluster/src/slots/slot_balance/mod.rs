//! `cluster-rebalance-slots`: when one master has many more slots than the others, it gives some of them to
//! the master with the fewest, a few at a time. This module is pure. The metadata leader decides, and the
//! slots move as they do with CLUSTER MIGRATESLOTS. The balance is measured in slots, because nodes do not
//! tell each other how many bytes they hold.
//!
//! No migration undoes another one, because a master gives away only slots above its share, and receives no
//! more than its share. No migration begins while slots move for another reason, for example because a master
//! is being drained. A master without slots receives none: either it was drained, or it is new and
//! `holdfast cluster add` has to give it the function libraries first. A shard whose drain has not finished
//! neither gives nor receives slots. Slots never move to a shard that keeps fewer copies than their current
//! shard.

use alloc::vec::Vec;
use core::cmp::Reverse;

use holdfast_ids::{NodeId, ShardId, SlotId, SlotRange};

use super::copies::Copies;
use super::slot_plan::{PlannedMigration, plan};
use crate::election::rebalance::may_move;
use crate::registry::Registry;
use crate::registry::slot_table::SlotTable;

/// The maximum number of slots that `cluster-rebalance-slots` moves in one migration.
pub const SLOTS_AT_ONCE: usize = 16;

/// What the metadata leader remembers from one call to the next.
#[derive(Clone, Debug, Default)]
pub struct SlotBalance {
    /// The slots' owners at the last call.
    seen: SlotTable,
    /// The slots' owners as they will be when the last migration is done.
    expected: Option<SlotTable>,
    /// No migration begins before this time.
    wait_until_ms: u64,
}

impl SlotBalance {
    /// The slots that have to move now, if any, and the shard that gets them. `is_healthy` tells whether a
    /// node is healthy and under no suspicion. A migration begins when the cluster has been healthy for
    /// `calm_ms`, and no other slots have moved.
    pub fn step(
        &mut self,
        registry: &Registry,
        is_healthy: impl Fn(NodeId) -> bool,
        now_ms: u64,
        calm_ms: u64,
    ) -> Option<(Vec<SlotRange>, ShardId)> {
        if registry.slots != self.seen {
            self.seen = registry.slots.clone();
            let is_own = self.expected.take().is_some_and(|expected| expected == self.seen);
            self.wait_until_ms = if is_own { now_ms } else { now_ms.saturating_add(calm_ms) };
        }
        if !may_move(registry, is_healthy) {
            self.wait_until_ms = now_ms.saturating_add(calm_ms);
        }
        // If `calm_ms` was lowered, the shorter delay applies at once.
        self.wait_until_ms = self.wait_until_ms.min(now_ms.saturating_add(calm_ms));
        if now_ms < self.wait_until_ms {
            return None;
        }
        // If the migration fails, or none is needed, the next check is after this time.
        self.wait_until_ms = now_ms.saturating_add(calm_ms);
        let (slots, to) = next_migration(registry)?;
        let mut expected = registry.slots.clone();
        expected.set(&slots, Some(to));
        self.expected = Some(expected);
        Some((slots, to))
    }
}

/// The next slots to move towards an even distribution, and the shard that gets them. Returns `None` while no
/// master has more than 10 % above the mean number of slots, or if each planned migration would leave its
/// slots with fewer copies.
pub fn next_migration(registry: &Registry) -> Option<(Vec<SlotRange>, ShardId)> {
    let mut shards: Vec<(ShardId, Vec<u16>)> = Vec::new();
    let takes_part = |shard: &ShardId| registry.slots.owns_any(*shard) && !registry.shards[shard].is_drained;
    for shard in registry.shards.keys().copied().filter(takes_part) {
        let slots = registry.slots.of_shard(shard).flat_map(SlotRange::slots);
        shards.push((shard, slots.map(SlotId::number).collect()));
    }
    // Sort so that the first migration goes from the shard with the most slots to that with the fewest.
    shards.sort_by_key(|(_, slots)| Reverse(slots.len()));
    let most = shards.first()?.1.len();
    let total: usize = shards.iter().map(|(_, slots)| slots.len()).sum();
    if most * shards.len() * 10 <= total * 11 {
        return None;
    }
    let masters: Vec<(&[u16], f64)> = shards.iter().map(|(_, slots)| (slots.as_slice(), 1.0)).collect();
    let copies = |index: usize| {
        let members = || registry.shards[&shards[index].0].members();
        Copies::on(
            members().filter_map(|member| registry.nodes.get(&member)).map(|node| node.zone.0.as_str()),
        )
        .in_zones(members().filter_map(|member| Some(registry.availability_zone(member)?.0.as_str())))
    };
    let keeps_copies = |one: &PlannedMigration| !copies(one.to).are_fewer_than(copies(one.from));
    let first = plan(&masters).into_iter().find(keeps_copies)?;
    let slots = first.slots.into_iter().take(SLOTS_AT_ONCE).filter_map(SlotId::new);
    Some((SlotRange::fold(slots), shards[first.to].0))
}

#[cfg(test)]
mod tests;
