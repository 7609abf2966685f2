//! `cluster-rebalance-masters`: when a machine has returned and its nodes are in sync, masters move until
//! they are spread evenly over the machines again. A machine is identified by `cluster-zone`, or by default
//! by its address. With `cluster-preferred-zone`, masters move into that availability zone first, and are
//! not moved out of it. This module is pure: the metadata leader proposes the result, and each handover works
//! as for CLUSTER FAILOVER. No data is copied, because each shard stays on the same machines.
//!
//! Masters never move back and forth. Each handover moves a master into the preferred zone, or to a machine
//! with at least two fewer masters, or is one step in a chain of handovers that does so. No handover begins
//! before the shard has been unchanged, and the new master's machine has been healthy, for a while. Other
//! shards and machines do not matter. The waiting time doubles after a failed handover, and when a new master
//! soon fails or steps down, because each failure of a flapping machine means another failover for clients.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use holdfast_ids::{NodeId, ShardId, Zone};

use crate::registry::Registry;
use crate::registry::change::Change;
use crate::registry::shard_config::ShardConfig;

/// At most this many handovers are under way at once. Each one pauses the writes of its shard, and makes
/// clients reload the table of slots.
pub const HANDOVERS_MAX: usize = 8;
/// For how many node timeouts a shard has to be unchanged, and a machine healthy, before a handover begins.
pub const CALM_TIMEOUTS: u64 = 3;
/// Each failed handover doubles the calm period (`CALM_TIMEOUTS`), at most this many times.
const DOUBLINGS_MAX: u32 = 6;

/// A master that a handover installed must stay healthy for this long before the count of failed handovers is
/// reset.
const HEALTHY_MS: u64 = 600_000;

/// What the metadata leader remembers from one call to the next.
#[derive(Clone, Debug, Default)]
pub struct Rebalance {
    /// The shards that could hand over, each with its generation, and since when it has been in this state.
    calm_shards: BTreeMap<ShardId, (u64, u64)>,
    /// The machines whose nodes are all healthy and in sync, and since when.
    fit_machines: BTreeMap<Zone, u64>,
    /// The handovers that were proposed and have not ended, each with its shard's generation at that time.
    begun: Vec<(Move, u64)>,
    begun_ms: u64,
    /// The nodes that recent handovers made master, and since when they have been master.
    brought: BTreeMap<NodeId, u64>,
    failures: u32,
    /// When the last failure was noticed, if there was one since the last handovers began.
    failed_ms: Option<u64>,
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
    /// The handovers to propose now. `is_healthy` tells whether a node is healthy and under no suspicion.
    pub fn step(
        &mut self,
        registry: &Registry,
        is_healthy: impl Fn(NodeId) -> bool,
        now_ms: u64,
        timeout_ms: u64,
    ) -> Vec<Change> {
        let usual_calm_ms = CALM_TIMEOUTS * timeout_ms;
        self.note_outcomes(registry, now_ms, usual_calm_ms);
        self.watch_new_masters(registry, &is_healthy, now_ms);
        self.watch_shards(registry, &is_healthy, now_ms);
        self.watch_machines(registry, &is_healthy, now_ms, usual_calm_ms);
        let is_long_ago = |since_ms: u64| now_ms.saturating_sub(since_ms) >= usual_calm_ms << self.failures;
        if !self.begun.is_empty() || !self.failed_ms.is_none_or(is_long_ago) {
            return Vec::new();
        }
        let may_begin = |Move { shard, to }| {
            let fit_since_ms = registry.nodes.get(&to).and_then(|node| self.fit_machines.get(&node.zone));
            self.calm_shards.get(&shard).is_some_and(|(_, since_ms)| is_long_ago(*since_ms))
                && fit_since_ms.is_some_and(|since_ms| is_long_ago(*since_ms))
        };
        let moves = next_moves(registry, may_begin);
        if !moves.is_empty() {
            self.begun_ms = now_ms;
            self.failed_ms = None;
        }
        let begin = |next: Move| {
            let expected = registry.shards.get(&next.shard)?.expected();
            self.brought.remove(&expected.master);
            self.begun.push((next, expected.generation));
            Some(Change::BeginHandover { shard: next.shard, expected, to: next.to })
        };
        moves.into_iter().filter_map(begin).collect()
    }

    /// Forgets the handovers that have ended. A handover that has neither begun nor ended within `limit_ms`
    /// counts as failed: its proposal may have been lost, or its shard may be dead.
    fn note_outcomes(&mut self, registry: &Registry, now_ms: u64, limit_ms: u64) {
        let is_overdue = now_ms.saturating_sub(self.begun_ms) >= limit_ms;
        for (next, generation) in core::mem::take(&mut self.begun) {
            let Some(shard_config) = registry.shards.get(&next.shard) else { continue };
            if shard_config.master == next.to {
                self.brought.insert(next.to, now_ms);
            } else if is_overdue || shard_config.pending.is_none() && shard_config.generation != generation {
                self.note_failure(now_ms);
            } else {
                self.begun.push((next, generation));
            }
        }
    }

    fn watch_new_masters(&mut self, registry: &Registry, is_healthy: impl Fn(NodeId) -> bool, now_ms: u64) {
        let count = self.brought.len();
        self.brought.retain(|master, _| is_healthy(*master) && registry.is_master(*master));
        if self.brought.len() < count {
            self.note_failure(now_ms);
        } else if self.brought.values().max().is_some_and(|at_ms| now_ms.saturating_sub(*at_ms) >= HEALTHY_MS)
        {
            self.brought.clear();
            self.failures = 0;
        }
    }

    /// Failures count only once until the next handovers begin, because they usually have the same cause.
    fn note_failure(&mut self, now_ms: u64) {
        if self.failed_ms.replace(now_ms).is_none() {
            self.failures = (self.failures + 1).min(DOUBLINGS_MAX);
        }
    }

    /// A shard is calm if exactly its healthy members are in sync. So a dead replica does not keep a master
    /// from moving, but a replica that is catching up does, because a handover would interrupt it.
    fn watch_shards(&mut self, registry: &Registry, is_healthy: impl Fn(NodeId) -> bool, now_ms: u64) {
        let is_calm = |config: &ShardConfig| {
            config.pending.is_none()
                && config.members().all(|member| is_healthy(member) == config.in_sync.contains(&member))
        };
        let with_time = |(shard, config): (&ShardId, &ShardConfig)| {
            let known =
                self.calm_shards.get(shard).filter(|(generation, _)| *generation == config.generation);
            (*shard, known.copied().unwrap_or((config.generation, now_ms)))
        };
        self.calm_shards =
            registry.shards.iter().filter(|(_, config)| is_calm(config)).map(with_time).collect();
    }

    /// One sick node disqualifies its whole machine, because the cause may be the machine's disk or link.
    /// After a handover, the other replicas of that shard get `rejoin_ms` to be in sync again.
    fn watch_machines(
        &mut self,
        registry: &Registry,
        is_healthy: impl Fn(NodeId) -> bool,
        now_ms: u64,
        rejoin_ms: u64,
    ) {
        let is_recent = |since_ms: &u64| now_ms.saturating_sub(*since_ms) < rejoin_ms;
        let mut machines: BTreeMap<&Zone, bool> = BTreeMap::new();
        for node in registry.nodes.values().filter(|node| !node.zone.0.is_empty()) {
            let keeps_up = registry.shards.get(&node.shard).is_some_and(|config| {
                config.in_sync.contains(&node.id) || self.brought.get(&config.master).is_some_and(is_recent)
            });
            *machines.entry(&node.zone).or_insert(true) &= keeps_up && is_healthy(node.id);
        }
        self.fit_machines.retain(|machine, _| machines.get(machine) == Some(&true));
        for (machine, is_fit) in machines {
            if is_fit && !self.fit_machines.contains_key(machine) {
                self.fit_machines.insert(machine.clone(), now_ms);
            }
        }
    }
}

/// Whether slots may move: all nodes are healthy, all replicas are in sync, and no election or handover is
/// under way.
pub fn may_move(registry: &Registry, is_healthy: impl Fn(NodeId) -> bool) -> bool {
    registry.nodes.values().all(|node| !node.zone.0.is_empty() && is_healthy(node.id))
        && registry.shards.values().all(|shard_config| {
            shard_config.pending.is_none()
                && shard_config.members().all(|member| shard_config.in_sync.contains(&member))
        })
}

/// The next handovers on the way to the preferred zone and to an even spread: at most [`HANDOVERS_MAX`], and
/// at most one for each shard. Only handovers for which `may_begin` is true are considered.
pub fn next_moves(registry: &Registry, may_begin: impl Fn(Move) -> bool) -> Vec<Move> {
    let mut masters: BTreeMap<&Zone, usize> = registry.nodes.values().map(|node| (&node.zone, 0)).collect();
    let mut steps = Vec::new();
    for (&shard, config) in registry.shards.iter().filter(|(shard, _)| registry.slots.owns_any(**shard)) {
        let Some(master) = registry.nodes.get(&config.master) else { continue };
        *masters.entry(&master.zone).or_default() += 1;
        let is_in_preferred = registry.is_preferred(master.id);
        for replica in config.replicas.iter().filter_map(|replica| registry.nodes.get(replica)) {
            let handover = Move { shard, to: replica.id };
            let leads_to_preferred = registry.is_preferred(replica.id);
            if !replica.no_failover && (leads_to_preferred || !is_in_preferred) && may_begin(handover) {
                let enters_preferred = leads_to_preferred && !is_in_preferred;
                steps.push(Step { from: &master.zone, to: &replica.zone, handover, enters_preferred });
            }
        }
    }
    let mut moves = Vec::new();
    while moves.len() < HANDOVERS_MAX
        && let Some(next) = next_step(&masters, &steps)
    {
        masters.entry(next.from).and_modify(|count| *count -= 1);
        masters.entry(next.to).and_modify(|count| *count += 1);
        steps.retain(|step| step.handover.shard != next.handover.shard);
        moves.push(next.handover);
    }
    moves
}

/// A possible handover, with the machines of the old and the new master.
#[derive(Clone, Copy)]
struct Step<'r> {
    from: &'r Zone,
    to: &'r Zone,
    handover: Move,
    enters_preferred: bool,
}

/// The most useful of `steps`; `None` when no handover brings a master into the preferred zone or makes the
/// spread more even. `masters` has each machine's number of masters.
///
/// Two machines are connected when one has the master of a shard and the other has a replica of it. The
/// search finds the shortest path from a machine to one with at least two masters fewer. The last step of
/// that path is done first, so that no machine in the middle of the path temporarily gets an extra master.
fn next_step<'r>(masters: &BTreeMap<&'r Zone, usize>, steps: &[Step<'r>]) -> Option<Step<'r>> {
    let entering = steps.iter().filter(|step| step.enters_preferred);
    if let Some(step) = entering.min_by_key(|step| masters.get(step.to)) {
        return Some(*step);
    }
    let mut steps_from: BTreeMap<&Zone, Vec<Step<'r>>> = BTreeMap::new();
    steps.iter().for_each(|step| steps_from.entry(step.from).or_default().push(*step));
    let paths = masters.iter().filter_map(|(&from, &count)| shortest_path(from, count, masters, &steps_from));
    paths.min_by_key(|path| (path.length, core::cmp::Reverse(path.gain))).map(|path| path.last)
}

struct Path<'r> {
    length: usize,
    gain: usize,
    last: Step<'r>,
}

/// The shortest path from the machine `from`, which has `count` masters, to a machine with at least two
/// fewer. If several such machines are equally near, the one with the fewest masters is chosen.
fn shortest_path<'r>(
    from: &'r Zone,
    count: usize,
    masters: &BTreeMap<&Zone, usize>,
    steps: &BTreeMap<&Zone, Vec<Step<'r>>>,
) -> Option<Path<'r>> {
    let mut seen = BTreeSet::from([from]);
    let mut queue = VecDeque::from([(from, 0)]);
    let mut best: Option<Path<'r>> = None;
    while let Some((zone, length)) = queue.pop_front() {
        if best.as_ref().is_some_and(|best| best.length <= length) {
            break;
        }
        for &last @ Step { to: next, .. } in steps.get(zone).into_iter().flatten() {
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
