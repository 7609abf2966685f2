//! Checks that a shard with three or more members keeps two copies of what it acknowledges. The check sees
//! only the ends of the logs and the bytes that leave for clients, not the master's view of its replicas.
//!
//! A master may continue alone only if each of its replicas has had a fault of its own since the cluster was
//! last fully healthy. In addition, either no new write was acknowledged for `last-replica-wait`, or the
//! master was started after the cluster was last fully healthy. For example, a master that has waited for a
//! minute has no excuse if only its own link is broken.
//!
//! A restarted master may show the data that it has loaded, because reads do not wait for replicas that are
//! outside the in-sync set. Such a reply acknowledges nothing: the reply to a write, including one that is
//! recovered from a session note, depends on a later record.
//!
//! A scenario can also forbid certain nodes to continue alone at all, in shards of any size.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use holdfast_ids::Lsn;

use super::findings::Finding;
use super::layout::Layout;
use super::running_node::store_of;

/// The default of `last-replica-wait`, less a margin for a fast clock.
const SHORTEST_WAIT: Duration = Duration::from_secs(9);

struct Shard {
    /// The highest LSN that each member's log has reached. A copy counts even if a fault destroys it later.
    logged: BTreeMap<usize, Lsn>,
    /// The members that must not go on alone yet, even if all other members are faulty.
    bound: BTreeSet<usize>,
    /// A moment, and the end of the longest log at that moment.
    mark: (Duration, Lsn),
    /// A write that was logged after this moment has been acknowledged.
    followed_at: Duration,
}

/// The state of the check. By default it checks no shard.
#[derive(Default)]
pub struct TwoCopies {
    shards: BTreeMap<usize, Shard>,
    /// The highest LSN that each node's replies have depended on in this step.
    replies: BTreeMap<usize, Lsn>,
    /// The nodes that have had a fault since the cluster was last whole.
    faulty: BTreeSet<usize>,
    /// The end of the log of each node whose process has ended since the cluster was last whole.
    loaded: BTreeMap<usize, Lsn>,
    /// The nodes that have no excuse for a write on one copy.
    forbidden: BTreeSet<usize>,
    has_seen_one_copy: bool,
}

impl TwoCopies {
    /// Notes that all nodes are in their shards and in sync.
    pub fn note_whole(&mut self, layout: Layout, now: Duration) {
        self.faulty.clear();
        self.loaded.clear();
        for home in 0..layout.shards() {
            let has_data = |node: &usize| layout.home(*node) == home && !layout.is_witness(*node);
            let members: BTreeSet<usize> = (0..layout.nodes()).filter(has_data).collect();
            if layout != Layout::TwoRegions {
                let logged = members.iter().map(|node| (*node, Lsn::ZERO)).collect();
                let new = Shard { logged, bound: BTreeSet::new(), mark: (now, Lsn::ZERO), followed_at: now };
                self.shards.entry(home).or_insert(new).bound = members;
            }
        }
    }

    /// From now on, these nodes must never acknowledge a write that no other member has.
    pub fn forbid_one_copy(&mut self, nodes: &[usize]) {
        self.forbidden.extend(nodes);
    }

    /// Whether some node has acknowledged a write on one copy, with an excuse.
    pub fn has_seen_one_copy(&self) -> bool {
        self.has_seen_one_copy
    }

    /// Notes that the process, disk or network connection of these nodes has a fault.
    pub fn note_faulty(&mut self, nodes: &[usize]) {
        self.faulty.extend(nodes);
    }

    /// Notes a fault of the network between two groups of nodes. If one group is a single node, the fault is
    /// only that node's. Otherwise the voters may rightly blame either group.
    pub fn note_divided(&mut self, one: &[usize], other: &[usize]) {
        match (one, other) {
            ([node], [_, _, ..]) | ([_, _, ..], [node]) => self.note_faulty(&[*node]),
            _ => self.note_faulty(&[one, other].concat()),
        }
    }

    /// Notes that a node's process has ended.
    pub fn end_process(&mut self, node: usize) {
        self.faulty.insert(node);
        for shard in self.shards.values_mut() {
            shard.bound.remove(&node);
            self.loaded.extend(shard.logged.get(&node).map(|end| (node, *end)));
        }
    }

    /// Notes that a reply that depends on `lsn` has left a node.
    pub fn note_reply(&mut self, node: usize, lsn: Lsn) {
        self.replies.entry(node).and_modify(|known| *known = lsn.max(*known)).or_insert(lsn);
    }

    /// Checks the replies of one step. Returns the number of nodes whose replies needed a second copy.
    ///
    /// # Errors
    /// Which node has acknowledged a write that no other member had.
    pub fn check(&mut self, now: Duration) -> Result<u64, String> {
        let (replies, mut checked) = (std::mem::take(&mut self.replies), 0);
        for Shard { logged, bound, mark, followed_at } in self.shards.values_mut() {
            for (node, end) in logged.iter_mut() {
                if let Some(store) = store_of(*node) {
                    *end = store.log().positions().written_lsn().max(*end);
                }
            }
            let waited = now - *followed_at;
            if waited >= SHORTEST_WAIT {
                bound.clear();
            }
            for (node, lsn) in replies.iter().filter(|(node, _)| logged.contains_key(*node)) {
                let has_healthy_replica =
                    logged.keys().any(|other| other != node && !self.faulty.contains(other));
                let needs_two = self.forbidden.contains(node)
                    || logged.len() >= 3 && (has_healthy_replica || bound.contains(node));
                let is_loaded = self.loaded.get(node).is_some_and(|end| lsn <= end);
                if !is_loaded && !logged.iter().any(|(other, end)| other != node && end >= lsn) {
                    if needs_two {
                        return Err(format!("{}: n{node}, LSN {lsn}, after {waited:?}", Finding::OneCopy));
                    }
                    self.has_seen_one_copy = true;
                }
                checked += u64::from(needs_two);
                if *lsn > mark.1 {
                    *followed_at = mark.0;
                    *mark = (now, logged.values().copied().fold(*lsn, Ord::max));
                }
            }
        }
        Ok(checked)
    }
}
