//! Plans which slots must move so that each master owns its share. `holdfast cluster rebalance` carries out
//! the whole plan, whereas `cluster-rebalance-slots` moves only the plan's first slots. This module is pure.

use alloc::vec::Vec;
use core::cmp::Reverse;

/// Slots that go from one master to another. `from` and `to` are indexes in the list of masters.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PlannedMigration {
    /// The master that has the slots.
    pub from: usize,
    /// The master that gets the slots.
    pub to: usize,
    /// The slots' numbers, ascending.
    pub slots: Vec<u16>,
}

/// The fewest migrations after which each master has its share. `masters` has each master's slots, ascending,
/// and its weight. A source gives away its highest slots. At least one weight has to be above 0.
pub fn plan(masters: &[(&[u16], f64)]) -> Vec<PlannedMigration> {
    let total: usize = masters.iter().map(|(slots, _)| slots.len()).sum();
    let weights: f64 = masters.iter().map(|(_, weight)| weight).sum();
    let mut shares: Vec<usize> =
        masters.iter().map(|(_, weight)| (total as f64 * weight / weights) as usize).collect();
    // Slots that are left over by rounding go to masters with more than their share, so that these slots need
    // not move.
    let mut order: Vec<usize> = (0..masters.len()).filter(|&index| masters[index].1 > 0.0).collect();
    order.sort_by_key(|&index| Reverse(masters[index].0.len().saturating_sub(shares[index])));
    let left = total - shares.iter().sum::<usize>();
    order.iter().cycle().take(left).for_each(|&index| shares[index] += 1);
    let mut migrations: Vec<PlannedMigration> = Vec::new();
    let mut missing_slots: Vec<(usize, usize)> = (0..masters.len())
        .map(|index| (index, shares[index].saturating_sub(masters[index].0.len())))
        .filter(|(_, missing)| *missing > 0)
        .collect();
    for (from, (slots, _)) in masters.iter().enumerate() {
        let mut rest = &slots[shares[from].min(slots.len())..];
        while let (Some((to, missing)), false) = (missing_slots.last_mut(), rest.is_empty()) {
            let (slots, after) = rest.split_at(rest.len().min(*missing));
            migrations.push(PlannedMigration { from, to: *to, slots: slots.to_vec() });
            *missing -= slots.len();
            rest = after;
            if *missing == 0 {
                missing_slots.pop();
            }
        }
    }
    migrations
}
