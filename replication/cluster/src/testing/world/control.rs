//! Functions with which scenarios control and inspect the simulated cluster.

use std::vec::Vec;

use holdfast_ids::{Incarnation, LogPoint, Lsn, SlotRange};

use super::{Node, World};
use crate::testing::{node_number, record};
use crate::*;

impl World {
    /// Starts node `n`, for the first time or again.
    pub fn start(&mut self, n: u8) {
        let id = crate::testing::node_id(n);
        let seed = self.rng.next_u64();
        let now_ms = self.now_ms;
        self.ended_processes.remove(&id);
        let node = self.nodes.get_mut(&id).unwrap();
        node.incarnation += 1;
        let registry = node.applied.clone();
        let zone = registry.nodes.get(&id).map(|n| n.zone.clone()).unwrap_or_default();
        let replica_set = registry.nodes.get(&id).and_then(|n| n.address.replica_set.clone());
        let myself = OwnRecord {
            address: NodeAddress { replica_set, ..record(n, "a").address },
            zone,
            placement: registry.placements.get(&id).cloned(),
            incarnation: Incarnation(node.incarnation),
            no_failover: node.no_failover,
            follows: Vec::new(),
        };
        node.role = None;
        node.paused_writes = false;
        node.stream_up_ms = now_ms;
        node.core = Some(Cluster::new(id, myself, node.settings, registry, seed));
        node.next_tick_ms = now_ms;
        let remembered = core::mem::take(&mut node.remembered);
        self.feed(id, Input::Remembered(remembered));
    }

    /// Kills the process of node `n`. Its machine goes on and refuses connections to the node.
    pub fn kill_process(&mut self, n: u8) {
        self.kill(n);
        self.ended_processes.insert(crate::testing::node_id(n));
    }

    /// Switches off the machine of node `n`. The node's log survives.
    pub fn kill(&mut self, n: u8) {
        let node = self.nodes.get_mut(&crate::testing::node_id(n)).unwrap();
        if let Some(core) = node.core.take() {
            node.remembered = core.to_remember();
        }
    }

    /// Whether node `n` is not running.
    pub fn is_down(&self, n: u8) -> bool {
        self.nodes[&crate::testing::node_id(n)].core.is_none()
    }

    /// Freezes node `n`, so that it neither ticks nor receives anything, or lets it go on.
    pub fn freeze(&mut self, n: u8, frozen: bool) {
        self.nodes.get_mut(&crate::testing::node_id(n)).unwrap().frozen = frozen;
    }

    /// Cuts or repairs the links between two groups of nodes.
    pub fn partition(&mut self, one: &[u8], other: &[u8], cut: bool) {
        for (a, b) in one.iter().flat_map(|a| other.iter().map(move |b| (*a, *b))) {
            self.cut_one_way(a, b, cut);
            self.cut_one_way(b, a, cut);
        }
    }

    /// Lets a firewall in front of `to` refuse connections and drop messages from `from`, or lets them pass
    /// again.
    pub fn reject(&mut self, from: u8, to: u8, reject: bool) {
        self.cut_one_way(from, to, reject);
        let link = (crate::testing::node_id(from), crate::testing::node_id(to));
        if reject {
            self.rejecting.insert(link);
        } else {
            self.rejecting.remove(&link);
        }
    }

    /// Cuts or repairs the link from `from` to `to`, in this direction only.
    pub fn cut_one_way(&mut self, from: u8, to: u8, cut: bool) {
        let link = (crate::testing::node_id(from), crate::testing::node_id(to));
        if cut {
            self.cut.insert(link);
        } else {
            self.cut.remove(&link);
        }
    }

    /// Tells all nodes that they have connections to each other.
    pub fn link_all(&mut self) {
        let ids: Vec<_> = self.nodes.keys().copied().collect();
        for (id, node) in ids.iter().flat_map(|id| ids.iter().map(move |node| (*id, *node))) {
            self.feed(id, Input::Link { node, connected: true });
        }
    }

    /// Passes an operator's input to node `n`.
    pub fn command(&mut self, n: u8, input: Input) {
        if let Input::Settings(settings) = &input {
            self.nodes.get_mut(&crate::testing::node_id(n)).unwrap().settings = *settings;
        }
        self.feed(crate::testing::node_id(n), input);
    }

    /// Proposes an operator's change at node `n`.
    pub fn propose(&mut self, n: u8, change: Change) -> Outcome {
        self.try_propose(n, change).unwrap_or_else(|| panic!("no majority reachable from node {n}"))
    }

    /// Like `propose`, but returns `None` when no majority of the voters is reachable.
    pub fn try_propose(&mut self, n: u8, change: Change) -> Option<Outcome> {
        let id = crate::testing::node_id(n);
        let group = self.nodes[&id].group;
        self.can_commit(id, group).then(|| self.commit(group, change))
    }

    /// Fills the disk of node `n`, so that its log accepts no records, or frees it again.
    pub fn fill_disk(&mut self, n: u8, is_full: bool) {
        let id = crate::testing::node_id(n);
        if let Some(node) = self.nodes.get_mut(&id) {
            node.disk_is_full = is_full;
        }
        self.report_positions(id);
    }

    /// Lets node `n` try one write. Returns whether the write was acknowledged (`write-ack local`).
    pub fn write(&mut self, n: u8) -> bool {
        let id = crate::testing::node_id(n);
        let Some(node) = self.nodes.get_mut(&id) else { return false };
        let (Some(core), Some((shard, epoch, Role::Master))) = (&node.core, node.role) else { return false };
        let view = core.view();
        let fenced = node.fence > epoch;
        let has_lease = self.now_ms < core.lease_until_ms(self.now_ms);
        if node.frozen
            || node.disk_is_full
            || node.paused_writes
            || fenced
            || !has_lease
            || view.routes.down.is_some()
            || view.routes.held_for.is_some()
        {
            return false;
        }
        node.log = LogPoint { epoch, lsn: node.log.lsn.advance(100) };
        self.acknowledged.insert(shard, node.log);
        true
    }

    /// Removes the last `bytes` bytes from the log of node `n`.
    pub fn truncate_log(&mut self, n: u8, bytes: u64) {
        let node = self.nodes.get_mut(&crate::testing::node_id(n)).unwrap();
        node.log.lsn = Lsn(node.log.lsn.0.saturating_sub(bytes));
    }

    // ---- what the tests look at ----

    /// The core of node `n`.
    pub fn core(&self, n: u8) -> &Cluster {
        self.nodes[&crate::testing::node_id(n)].core.as_ref().expect("node is up")
    }

    /// Node `n`'s view.
    pub fn view(&self, n: u8) -> &View {
        self.core(n).view()
    }

    /// The registry of the metadata group that node `n` belongs to.
    pub fn registry(&self, n: u8) -> &Registry {
        &self.groups[&self.nodes[&crate::testing::node_id(n)].group].registry
    }

    /// Whether Raft's voters are those of the registry.
    pub fn has_group_followed(&self, n: u8) -> bool {
        let group = &self.groups[&self.nodes[&crate::testing::node_id(n)].group];
        group.voting == group.registry.voters
    }

    /// The leader of the metadata group that node `n` belongs to.
    pub fn leader(&self, n: u8) -> u8 {
        node_number(self.groups[&self.nodes[&crate::testing::node_id(n)].group].leader.expect("a leader"))
    }

    /// The master of the shard that node `n` founded, in the registry of the group of node `seen_by`.
    pub fn master_of(&self, n: u8, seen_by: u8) -> u8 {
        node_number(self.registry(seen_by).shards[&crate::testing::shard_id(n)].master)
    }

    /// Whether every running node considers the cluster fine.
    pub fn all_ok(&self) -> bool {
        let mut routes = self.nodes.values().filter_map(|n| Some(&n.core.as_ref()?.view().routes));
        routes.all(|routes| routes.why_not_serving().is_none())
    }

    /// The running nodes that consider themselves master of `slot` and may serve it.
    pub fn serving(&self, slot: SlotRange) -> Vec<u8> {
        let serves = |node: &&Node| {
            let Some(core) = &node.core else { return false };
            let routes = &core.view().routes;
            let is_fenced = node.role.is_some_and(|(_, epoch, _)| node.fence > epoch);
            self.now_ms < core.lease_until_ms(self.now_ms)
                && !(node.frozen || node.paused_writes || is_fenced)
                && routes.serves(slot.first)
        };
        self.nodes.values().filter(serves).map(|node| node_number(node.id)).collect()
    }

    /// When a matching event first happened at any node.
    pub fn first(&self, is: impl Fn(&Event) -> bool) -> Option<u64> {
        self.events.iter().find(|(_, _, event)| is(event)).map(|(at, _, _)| *at)
    }

    /// Whether any core has issued a matching action.
    pub fn has_action(&self, is: impl Fn(&Action) -> bool) -> bool {
        self.actions.iter().any(is)
    }

    /// The end of node `n`'s log.
    pub fn log_of(&self, n: u8) -> LogPoint {
        self.nodes[&crate::testing::node_id(n)].log
    }
}
