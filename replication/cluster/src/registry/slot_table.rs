//! Records which shard owns which slots. Ownership is stored as the fewest possible ranges in slot order, so
//! that two tables with the same ownership compare equal. The table does not refer to nodes; the shard config
//! names the node that serves a shard.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use holdfast_ids::{ShardId, SlotId, SlotRange};

/// Slot ownership as sorted, disjoint, maximal ranges.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct SlotTable {
    ranges: Vec<(SlotRange, ShardId)>,
}

impl SlotTable {
    /// A table from ranges in any order; where two overlap the later one wins.
    pub fn from_ranges(ranges: impl IntoIterator<Item = (SlotRange, ShardId)>) -> Self {
        let mut table = Self::default();
        ranges.into_iter().for_each(|(range, shard)| table.assign(range, Some(shard)));
        table
    }

    /// The ranges, ascending.
    pub fn ranges(&self) -> &[(SlotRange, ShardId)] {
        &self.ranges
    }

    /// The shard that owns `slot`.
    pub fn owner(&self, slot: SlotId) -> Option<ShardId> {
        let index = self.ranges.partition_point(|(range, _)| range.last < slot);
        self.ranges.get(index).filter(|(range, _)| range.first <= slot).map(|&(_, shard)| shard)
    }

    /// The ranges `shard` owns, ascending.
    pub fn of_shard(&self, shard: ShardId) -> impl Iterator<Item = SlotRange> + '_ {
        self.ranges.iter().filter(move |(_, owner)| *owner == shard).map(|&(range, _)| range)
    }

    /// Whether `shard` owns any slot.
    pub fn owns_any(&self, shard: ShardId) -> bool {
        self.ranges.iter().any(|(_, owner)| *owner == shard)
    }

    /// How many slots have an owner.
    pub fn assigned(&self) -> usize {
        self.ranges.iter().map(|(range, _)| range_len(*range)).sum()
    }

    /// Gives all of `slots` to `owner`; `None` leaves them without an owner.
    pub fn set(&mut self, slots: &[SlotRange], owner: Option<ShardId>) {
        slots.iter().for_each(|range| self.assign(*range, owner));
    }

    /// The slots that do not have the same owner in both tables.
    pub fn differences(&self, other: &Self) -> Vec<SlotRange> {
        if self == other {
            return Vec::new();
        }
        SlotRange::fold(SlotId::all().filter(|slot| self.owner(*slot) != other.owner(*slot)))
    }

    /// Returns this table restricted to `slots`, and the ranges in `slots` that have no owner.
    pub fn part(&self, slots: impl Iterator<Item = SlotRange>) -> (Self, Vec<SlotRange>) {
        let slots: BTreeSet<SlotId> = slots.flat_map(SlotRange::slots).collect();
        let (owned, free): (Vec<_>, Vec<_>) = slots.into_iter().partition(|slot| self.owner(*slot).is_some());
        let owned = owned.into_iter().filter_map(|slot| {
            let range = SlotRange { first: slot, last: slot };
            Some((range, self.owner(slot)?))
        });
        (Self::from_ranges(owned), SlotRange::fold(free))
    }

    /// Returns a copy of this table in which the slots that `newer` lists have their owners from `newer`, and
    /// the `freed` slots have no owner.
    pub fn overlaid(&self, newer: &Self, freed: &[SlotRange]) -> Self {
        let mut table = self.clone();
        table.set(freed, None);
        newer.ranges.iter().for_each(|&(range, shard)| table.assign(range, Some(shard)));
        table
    }

    /// Sets the owner of `range`. Only the stored ranges that overlap or touch `range` are replaced, so the
    /// cost does not depend on the number of slots in `range`.
    fn assign(&mut self, range: SlotRange, owner: Option<ShardId>) {
        let start = range.first.index();
        let end = range.last.index() + 1;
        let from = self.ranges.partition_point(|(old, _)| old.last.index() + 1 < start);
        let to = self.ranges.partition_point(|(old, _)| old.first.index() <= end);
        let touched = &self.ranges[from..to];
        let before = touched.first().filter(|(old, _)| old.first < range.first).and_then(|&(old, shard)| {
            Some((SlotRange { last: SlotId::new(range.first.number() - 1)?, ..old }, shard))
        });
        let after = touched.last().filter(|(old, _)| old.last > range.last).and_then(|&(old, shard)| {
            Some((SlotRange { first: SlotId::new(range.last.number() + 1)?, ..old }, shard))
        });
        let mut pieces: Vec<(SlotRange, ShardId)> = Vec::new();
        for (piece, shard) in [before, owner.map(|shard| (range, shard)), after].into_iter().flatten() {
            match pieces.last_mut() {
                Some((last, of_last)) if owner.is_some() && *of_last == shard => last.last = piece.last,
                _ => pieces.push((piece, shard)),
            }
        }
        self.ranges.splice(from..to, pieces);
    }
}

/// Number of slots in a range.
pub fn range_len(range: SlotRange) -> usize {
    range.last.index() + 1 - range.first.index()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(first: u16, last: u16) -> SlotRange {
        SlotRange { first: SlotId::new(first).unwrap(), last: SlotId::new(last).unwrap() }
    }

    #[test]
    fn equal_ownership_is_equal_data_however_it_came_about() {
        let (a, b) = (ShardId([1; 20]), ShardId([2; 20]));
        let mut piecewise = SlotTable::default();
        piecewise.set(&[range(5, 9)], Some(a));
        piecewise.set(&[range(0, 4)], Some(a));
        piecewise.set(&[range(7, 7)], Some(b));
        piecewise.set(&[range(100, 200)], Some(b));
        piecewise.set(&[range(150, 200)], None);
        let at_once = SlotTable::from_ranges([(range(0, 9), a), (range(7, 7), b), (range(100, 149), b)]);
        assert_eq!(piecewise, at_once);
        assert_eq!(at_once.ranges().len(), 4);
        assert_eq!(at_once.assigned(), 60);
    }

    #[test]
    fn any_three_assignments_give_each_slot_its_last_owner_in_the_fewest_ranges() {
        let owners = [None, Some(ShardId([1; 20])), Some(ShardId([2; 20]))];
        let ranges = (0..5).flat_map(|first| (first..5).map(move |last| range(first, last)));
        let all = Vec::from_iter(ranges.flat_map(|range| owners.map(|owner| (range, owner))));
        for number in 0..all.len().pow(3) {
            let (mut table, mut model) = (SlotTable::default(), [None; 6]);
            for (range, owner) in [0, 1, 2].map(|digit| all[number / all.len().pow(digit) % all.len()]) {
                table.set(&[range], owner);
                model[range.first.index()..=range.last.index()].fill(owner);
            }
            assert!(SlotId::all().zip(model).all(|(slot, owner)| table.owner(slot) == owner), "{table:?}");
            assert_eq!(table.ranges().len(), model.chunk_by(Option::eq).filter(|it| it[0].is_some()).count());
        }
    }

    #[test]
    fn the_owner_is_found_at_the_edges_of_ranges() {
        let (a, b) = (ShardId([1; 20]), ShardId([2; 20]));
        let table =
            SlotTable::from_ranges([(range(10, 20), a), (range(21, 30), b), (range(16383, 16383), b)]);
        let owner = |n| table.owner(SlotId::new(n).unwrap());
        assert_eq!(
            [9, 10, 20, 21, 30, 31, 16383].map(owner),
            [None, Some(a), Some(a), Some(b), Some(b), None, Some(b)]
        );
        assert!(table.owns_any(a));
        assert_eq!(table.of_shard(b).count(), 2);
    }
}
