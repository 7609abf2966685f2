//! `cluster-rebalance-masters`: when a machine has returned and its nodes are in sync, masters move until
//! they are spread evenly over the machines again. A machine is identified by `cluster-zone`, or by default
//! by its address. This module is pure: the metadata leader proposes the result, and the handover works as
//! for CLUSTER FAILOVER. No data is copied, because each shard stays on the same machines.
//!
//! Masters never move back and forth. Each handover moves a master to a machine with at least two fewer
//! masters, or is one step in a chain of handovers that does so. No handover begins before the whole cluster
//! has been healthy and unchanged for a while. This waiting time doubles after a failed handover, and when a
//! new master fails soon, because each failure of a flapping machine means another failover for its clients.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use holdfast_ids::{NodeId, ShardId, Zone};

use crate::registry::Registry;
use crate::registry::change::Change;

/// For how many node timeouts the cluster has to be healthy and unchanged before a handover begins.
pub const CALM_TIMEOUTS: u64 = 3;
/// Each failed handover doubles the calm period (`CALM_TIMEOUTS`), at most this many times.
const DOUBLINGS_MAX: u32 = 6;

/// A master that a handover installed must stay healthy for this long before the count of failed handovers is
/// reset.
const HEALTHY_MS: u64 = 600_000;

/// What the metadata leader remembers from one call to the next.
#[derive(Clone, Debug, Default)]
pub struct Rebalance {
    /// The registry's version at the last call, and since when the cluster has been healthy and unchanged.
    calm: Option<(u64, u64)>,
    /// The handover that was begun last.
    begun: Option<Move>,
    /// The node that the last handover made master, and since when it has been master.
    brought: Option<(NodeId, u64)>,
    failures: u32,
}

/// A replica that is to become master.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Move {
    /// The shard.
    pub shard: ShardId,
    /// The replica that takes over.
    pub to: NodeId,
}

impl Rebalance {
    /// The handover to propose now, if any. `is_healthy` tells whether a node is healthy and under no
    /// suspicion.
    pub fn step(
        &mut self,
        registry: &Registry,
        is_healthy: impl Fn(NodeId) -> bool,
        now_ms: u64,
        timeout_ms: u64,
    ) -> Option<Change> {
        self.watch_new_master(&is_healthy, now_ms);
        if !may_move(registry, is_healthy) {
            self.calm = None;
            return None;
        }
        let since_ms = match self.calm {
            Some((version, since_ms)) if version == registry.version => since_ms,
            _ => {
                self.note_outcome(registry, now_ms);
                self.calm = Some((registry.version, now_ms));
                now_ms
            }
        };
        let calm_ms = (CALM_TIMEOUTS * timeout_ms) << self.failures;
        if now_ms.saturating_sub(since_ms) < calm_ms {
            return None;
        }
        let next = next_move(registry)?;
        let expected = registry.shards.get(&next.shard)?.expected();
        self.begun = Some(next);
        // If the proposal is lost, the cluster must again be healthy and unchanged for the whole waiting time
        // before the next proposal.
        self.calm = Some((registry.version, now_ms));
        Some(Change::BeginHandover { shard: next.shard, expected, to: next.to })
    }

    fn note_outcome(&mut self, registry: &Registry, now_ms: u64) {
        let Some(Move { shard, to }) = self.begun.take() else { return };
        if registry.shards.get(&shard).is_some_and(|shard_config| shard_config.master == to) {
            self.brought = Some((to, now_ms))
        } else {
            self.note_failure()
        }
    }

    fn watch_new_master(&mut self, is_healthy: impl Fn(NodeId) -> bool, now_ms: u64) {
        let Some((master, since_ms)) = self.brought else { return };
        if !is_healthy(master) {
            self.brought = None;
            self.note_failure();
        } else if now_ms.saturating_sub(since_ms) >= HEALTHY_MS {
            self.brought = None;
            self.failures = 0;
        }
    }

    fn note_failure(&mut self) {
        self.failures = (self.failures + 1).min(DOUBLINGS_MAX);
    }
}

/// Whether masters or slots may move: all nodes are healthy, all replicas are in sync, and no election or
/// handover is under way.
pub fn may_move(registry: &Registry, is_healthy: impl Fn(NodeId) -> bool) -> bool {
    registry.nodes.values().all(|node| !node.zone.0.is_empty() && is_healthy(node.id))
        && registry.shards.values().all(|shard_config| {
            shard_config.pending.is_none()
                && shard_config.members().all(|member| shard_config.in_sync.contains(&member))
        })
}

/// The next handover on the way to an even spread; `None` when no handover makes the spread more even.
///
/// Two machines are connected when one has the master of a shard and the other has a replica of it. The
/// search finds the shortest path from a machine to one with at least two masters fewer. The last step of
/// that path is done first, so that no machine in the middle of the path temporarily gets an extra master.
pub fn next_move(registry: &Registry) -> Option<Move> {
    let zone_of = |node: NodeId| registry.nodes.get(&node).map(|record| &record.zone);
    let mut masters: BTreeMap<&Zone, usize> = registry.nodes.values().map(|node| (&node.zone, 0)).collect();
    let mut steps: BTreeMap<&Zone, Vec<(&Zone, Move)>> = BTreeMap::new();
    for (&shard, shard_config) in registry.shards.iter().filter(|(shard, _)| registry.slots.owns_any(**shard))
    {
        let from = zone_of(shard_config.master)?;
        *masters.entry(from).or_default() += 1;
        for &to in &shard_config.replicas {
            let may_be_master = registry.nodes.get(&to).is_some_and(|record| !record.no_failover);
            match zone_of(to).filter(|zone| may_be_master && *zone != from) {
                Some(zone) => steps.entry(from).or_default().push((zone, Move { shard, to })),
                None => continue,
            }
        }
    }
    let paths = masters.iter().filter_map(|(&from, &count)| shortest_path(from, count, &masters, &steps));
    paths.min_by_key(|path| (path.length, core::cmp::Reverse(path.gain))).map(|path| path.last)
}

struct Path {
    length: usize,
    gain: usize,
    last: Move,
}

/// The shortest path from the machine `from`, which has `count` masters, to a machine with at least two
/// fewer. If several such machines are equally near, the one with the fewest masters is chosen.
fn shortest_path(
    from: &Zone,
    count: usize,
    masters: &BTreeMap<&Zone, usize>,
    steps: &BTreeMap<&Zone, Vec<(&Zone, Move)>>,
) -> Option<Path> {
    let mut seen = BTreeSet::from([from]);
    let mut queue = VecDeque::from([(from, 0)]);
    let mut best: Option<Path> = None;
    while let Some((zone, length)) = queue.pop_front() {
        if best.as_ref().is_some_and(|best| best.length <= length) {
            break;
        }
        for &(next, last) in steps.get(zone).into_iter().flatten() {
            if !seen.insert(next) {
                continue;
            }
            queue.push_back((next, length + 1));
            let gain = count.saturating_sub(masters.get(next).copied().unwrap_or(0));
            if gain >= 2 && best.as_ref().is_none_or(|best| best.gain < gain) {
                best = Some(Path { length: length + 1, gain, last });
            }
        }
    }
    best
}

#[cfg(test)]
mod tests;
