//! Checks that a shard is served by one node at a time, in the order of the epochs. Masters report which
//! commands they have executed, and when. Only commands that were acknowledged to a client are checked. A
//! reply may be late, because its node may have been paused before sending it. So the check uses the time of
//! execution.

use std::collections::BTreeMap;
use std::fmt;

use super::operation::Tick;

/// One command that a master executed and acknowledged.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Served {
    /// The shard, or the slot.
    pub shard: String,
    /// The epoch under which it was executed.
    pub epoch: u64,
    /// Index of the node that executed it.
    pub node: usize,
    /// When it was executed.
    pub at: Tick,
}

/// The time from the first to the last command that a node served in one epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Period {
    /// The epoch.
    pub epoch: u64,
    /// The node.
    pub node: usize,
    /// When the first command was executed.
    pub first: Tick,
    /// When the last command was executed.
    pub last: Tick,
}

impl fmt::Display for Period {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { epoch, node, first, last } = self;
        write!(f, "n{node} in epoch {epoch} from {first} to {last}")
    }
}

/// The periods of each shard, by epoch.
#[derive(Clone, Default, Debug)]
pub struct Periods(BTreeMap<String, Vec<Period>>);

impl Periods {
    /// The periods of these commands, which may come in any order.
    pub fn of(served: impl IntoIterator<Item = Served>) -> Self {
        let mut periods: BTreeMap<String, BTreeMap<(u64, usize), Period>> = BTreeMap::new();
        for Served { shard, epoch, node, at } in served {
            let new = Period { epoch, node, first: at, last: at };
            let period = periods.entry(shard).or_default().entry((epoch, node)).or_insert(new);
            period.first = period.first.min(at);
            period.last = period.last.max(at);
        }
        Self(periods.into_iter().map(|(shard, of)| (shard, of.into_values().collect())).collect())
    }

    /// Number of periods.
    pub fn count(&self) -> usize {
        self.0.values().map(Vec::len).sum()
    }

    /// Reports epochs with two masters, and masters that served before an older epoch was over. Two commands
    /// of the same tick may have been executed one after the other, so they are no conflict.
    pub fn conflicts(&self) -> Vec<String> {
        let mut found = Vec::new();
        for (shard, periods) in &self.0 {
            for (index, newer) in periods.iter().enumerate() {
                for older in &periods[..index] {
                    if older.epoch == newer.epoch {
                        found.push(format!("shard {shard}: two masters of one epoch: {older}, {newer}"));
                    } else if older.last > newer.first {
                        found.push(format!("shard {shard}: {older}, and meanwhile {newer}"));
                    }
                }
            }
        }
        found
    }
}
