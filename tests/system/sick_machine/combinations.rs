//! The 48 combinations of sickness, place, load and layout that run with real nodes.

use std::collections::BTreeSet;
use std::fmt;

use super::sickness::Sickness;

/// Which machine becomes sick. With three shards every machine has a master and replicas. There, the
/// master's machine is the one that also leads the metadata group.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Place {
    Master,
    Replica,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Load {
    /// One light writer for each shard.
    Light,
    /// A bulk writer beside each light writer.
    Bulk,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Layout {
    ReplicaSet,
    WithWitness,
    ShardsWithOneReplica,
    ShardsWithTwoReplicas,
}

#[derive(Clone, Copy, Debug)]
pub struct Combination {
    pub sickness: Sickness,
    pub place: Place,
    pub load: Load,
    pub layout: Layout,
}

impl fmt::Display for Combination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} | {:?} | {:?} | {:?}", self.sickness, self.place, self.load, self.layout)
    }
}

/// Each sickness meets each layout once, and each pair of place and load once.
fn all() -> Vec<Combination> {
    use Layout::{ReplicaSet, ShardsWithOneReplica, ShardsWithTwoReplicas, WithWitness};
    let layouts = [ReplicaSet, WithWitness, ShardsWithOneReplica, ShardsWithTwoReplicas];
    let pairs =
        [Load::Light, Load::Bulk].map(|load| [(Place::Master, load), (Place::Replica, load)]).concat();
    let mut all = Vec::new();
    for (row, sickness) in Sickness::ALL.into_iter().enumerate() {
        for (column, layout) in layouts.into_iter().enumerate() {
            let (place, load) = pairs[(row + column) % pairs.len()];
            all.push(Combination { sickness, place, load, layout });
        }
    }
    all
}

/// The combinations that `HOLDFAST_TEST_COMBINATIONS` names, such as `1-4,17`, with their numbers. Without
/// that variable, all of them.
pub fn selected() -> Vec<(usize, Combination)> {
    let all = all();
    let wanted = std::env::var("HOLDFAST_TEST_COMBINATIONS").unwrap_or_else(|_| format!("1-{}", all.len()));
    let number = |text: &str| {
        let number = text.parse().ok().filter(|number| (1..=all.len()).contains(number));
        number.unwrap_or_else(|| panic!("HOLDFAST_TEST_COMBINATIONS: use 1 to {}, not {text:?}", all.len()))
    };
    let ranges = wanted.split(',').map(|range| range.split_once('-').unwrap_or((range, range)));
    let numbers = ranges.flat_map(|(first, last)| number(first)..=number(last));
    numbers.map(|number: usize| (number, all[number - 1])).collect()
}

#[test]
fn the_combinations_cover_places_loads_and_layouts_evenly() {
    let cells = Vec::from_iter(all().iter().map(|it| (it.place, it.load, it.layout)));
    let distinct = BTreeSet::from_iter(&cells);
    assert_eq!((cells.len(), distinct.len()), (48, 16));
    assert!(distinct.iter().all(|cell| cells.iter().filter(|other| other == cell).count() == 3));
}
