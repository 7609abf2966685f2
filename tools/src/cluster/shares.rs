//! Decides which slots move, so that each master has its share of the bytes, and as far as possible also its
//! share of the slots. This module is pure.
//!
//! In most clusters all slots are about equally large. Equal numbers of slots then also hold equal numbers of
//! bytes, and the slots stay in a few long ranges. Only if that is not so are slots chosen by their sizes.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use holdfast_cluster::slots::slot_plan::{self, PlannedMigration};

/// A master's bytes may differ from its share by this part of the mean share. Without such a tolerance, every
/// run of `rebalance` would move slots, because sizes change all the time.
const TOLERANCE: f64 = 0.05;
/// A difference below this many bytes is never a reason to choose slots by their sizes.
const TOLERANCE_BYTES_MIN: f64 = (1 << 20) as f64;

/// A master's slots in ascending order, and its weight.
pub(super) type Owner<'s> = (&'s [u16], f64);

/// The migrations after which each master has its share. `sizes` has the bytes of every slot of the cluster.
/// At least one weight has to be above 0. No slot moves twice.
pub(super) fn plan(masters: &[Owner<'_>], sizes: &[u64]) -> Vec<PlannedMigration> {
    let by_count = slot_plan::plan(masters);
    let mut balance = Balance::of(masters, sizes);
    let mut predicted = balance.clone();
    for PlannedMigration { from, to, slots } in &by_count {
        slots.iter().for_each(|slot| predicted.move_slot(*slot, *from, *to));
    }
    if predicted.is_even() {
        return by_count;
    }
    let is_even = balance.is_even();
    for (from, (_, weight)) in masters.iter().enumerate() {
        // Only a master that was above its share from the start gives slots away, so that no master has to
        // receive bytes before it has made room for them.
        if *weight == 0.0 || !is_even && balance.excess_before[from] > 0.0 {
            balance.give_away(from);
        }
    }
    balance.spread_empty_slots();
    let mut migrations: BTreeMap<(usize, usize), Vec<u16>> = BTreeMap::new();
    for (slot, route) in balance.moves {
        migrations.entry(route).or_default().push(slot);
    }
    migrations.into_iter().map(|((from, to), slots)| PlannedMigration { from, to, slots }).collect()
}

/// A plan in the making.
#[derive(Clone)]
struct Balance<'p> {
    masters: &'p [Owner<'p>],
    sizes: &'p [u64],
    /// By how many bytes a master may miss its share.
    tolerance: f64,
    /// The bytes that each master has above its share now. The number is negative below the share.
    excess_before: Vec<f64>,
    /// The same, after `moves`.
    excess: Vec<f64>,
    /// The source and the target of each slot that moves.
    moves: BTreeMap<u16, (usize, usize)>,
}

impl<'p> Balance<'p> {
    fn of(masters: &'p [Owner<'p>], sizes: &'p [u64]) -> Self {
        let bytes = |slots: &[u16]| slots.iter().map(|slot| sizes[usize::from(*slot)] as f64).sum::<f64>();
        let total: f64 = masters.iter().map(|(slots, _)| bytes(slots)).sum();
        let weights: f64 = masters.iter().map(|(_, weight)| weight).sum();
        let excess =
            Vec::from_iter(masters.iter().map(|(slots, weight)| bytes(slots) - total * weight / weights));
        let tolerance = (total / masters.len() as f64 * TOLERANCE).max(TOLERANCE_BYTES_MIN);
        Self { masters, sizes, tolerance, excess_before: excess.clone(), excess, moves: BTreeMap::new() }
    }

    fn size(&self, slot: u16) -> f64 {
        self.sizes[usize::from(slot)] as f64
    }

    fn is_even(&self) -> bool {
        self.excess.iter().all(|excess| excess.abs() <= self.tolerance)
    }

    fn move_slot(&mut self, slot: u16, from: usize, to: usize) {
        self.excess[from] -= self.size(slot);
        self.excess[to] += self.size(slot);
        self.moves.insert(slot, (from, to));
    }

    /// The master that is furthest below its share.
    fn neediest(&self) -> usize {
        let targets = (0..self.masters.len()).filter(|index| self.masters[*index].1 > 0.0);
        targets.min_by(|a, b| self.excess[*a].total_cmp(&self.excess[*b])).expect("a weight is above 0")
    }

    /// Moves slots with keys away from a master until it is down to its share.
    fn give_away(&mut self, from: usize) {
        let (own, weight) = self.masters[from];
        let mut slots = Vec::from_iter(own.iter().rev().copied().filter(|slot| self.size(*slot) > 0.0));
        // Large slots go first, while the targets still have room for them. The others go in the order of
        // their numbers, and to one target after the other, which keeps the ranges long.
        let is_large = |slot: u16| self.size(slot) > self.tolerance / 2.0;
        slots.sort_by_key(|&slot| Reverse(if is_large(slot) { self.sizes[usize::from(slot)] } else { 0 }));
        let mut to = self.neediest();
        for slot in slots {
            let size = self.size(slot);
            if self.excess[to] + size > 0.0 {
                to = self.neediest();
            }
            // A slot that is nearly as large as the gap would only turn the gap around.
            let narrows_the_gap = self.excess[from] > 0.0 && size * 1.1 < self.excess[from] - self.excess[to];
            if weight == 0.0 || narrows_the_gap {
                self.move_slot(slot, from, to);
            }
        }
    }

    /// Evens out the numbers of slots by moving only slots without keys, so that future keys are spread, too.
    fn spread_empty_slots(&mut self) {
        let mut owned = vec![Vec::new(); self.masters.len()];
        for (index, (slots, _)) in self.masters.iter().enumerate() {
            for slot in *slots {
                owned[self.moves.get(slot).map_or(index, |(_, to)| *to)].push(*slot);
            }
        }
        // A source gives away the slots at the end of its list.
        owned.iter_mut().for_each(|slots| slots.sort_by_key(|slot| (self.size(*slot) == 0.0, *slot)));
        let owners = owned.iter().zip(self.masters).map(|(slots, (_, weight))| (&slots[..], *weight));
        for PlannedMigration { from, to, slots } in slot_plan::plan(&Vec::from_iter(owners)) {
            for slot in slots {
                if self.size(slot) == 0.0 {
                    self.move_slot(slot, from, to);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Carries out the plan, and returns each master's slots.
    fn balanced(before: &[Vec<u16>], weights: &[f64], sizes: &[u64]) -> Vec<Vec<u16>> {
        let masters = Vec::from_iter(before.iter().map(Vec::as_slice).zip(weights.iter().copied()));
        let mut after = before.to_vec();
        for PlannedMigration { from, to, slots } in plan(&masters, sizes) {
            assert!(slots.is_sorted() && slots.iter().all(|slot| before[from].binary_search(slot).is_ok()));
            after[from].retain(|slot| slots.binary_search(slot).is_err());
            after[to].extend(slots);
        }
        after.iter_mut().for_each(|slots| slots.sort_unstable());
        assert_eq!(after.concat().len(), 16_384);
        after
    }

    fn mib(owned: &[Vec<u16>], sizes: &[u64]) -> Vec<u64> {
        let bytes = |slots: &Vec<u16>| slots.iter().map(|slot| sizes[usize::from(*slot)]).sum::<u64>();
        owned.iter().map(|slots| bytes(slots) / MIB).collect()
    }

    fn two_and_a_new_one() -> [Vec<u16>; 3] {
        [(0..8192).collect(), (8192..16_384).collect(), Vec::new()]
    }

    #[test]
    fn slots_of_equal_size_move_as_whole_ranges() {
        for size in [0, MIB] {
            let after = balanced(&two_and_a_new_one(), &[1.0, 1.0, 2.0], &vec![size; 16_384]);
            assert_eq!(after[2], Vec::from_iter((4096..8192).chain(12_288..16_384)));
        }
    }

    #[test]
    fn a_new_master_gets_its_share_of_the_bytes_and_a_second_run_moves_nothing() {
        // All keys are in the lowest slots, which a plan by numbers never moves.
        let mut sizes = vec![0; 16_384];
        sizes[..90].fill(MIB);
        let after = balanced(&two_and_a_new_one(), &[1.0; 3], &sizes);
        assert_eq!(mib(&after, &sizes), [30, 30, 30]);
        assert!(after.iter().all(|slots| slots.len().abs_diff(5461) <= 1));
        assert_eq!(balanced(&after, &[1.0; 3], &sizes), after);
    }

    #[test]
    fn a_drained_master_keeps_nothing_and_its_large_slot_gets_the_room_that_it_needs() {
        let mut sizes = vec![0; 16_384];
        sizes[0] = 50 * MIB;
        sizes[1..51].fill(MIB);
        let after = balanced(&two_and_a_new_one(), &[0.0, 1.0, 1.0], &sizes);
        assert_eq!((after[0].len(), mib(&after, &sizes)), (0, vec![0, 50, 50]));
    }

    #[test]
    fn a_slot_that_is_larger_than_a_share_stays_where_it_is() {
        let mut sizes = vec![0; 16_384];
        sizes[8191] = 100 * MIB;
        let after = balanced(&two_and_a_new_one(), &[1.0; 3], &sizes);
        assert_eq!(mib(&after, &sizes), [100, 0, 0]);
        assert_eq!(balanced(&after, &[1.0; 3], &sizes), after);
    }
}
