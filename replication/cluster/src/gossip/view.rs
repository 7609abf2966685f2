//! The data behind CLUSTER NODES, SLOTS, SHARDS and INFO, and the routing of a slot's commands: immutable
//! snapshots of the registry and of the nodes' liveness. This module formats no replies and makes no
//! decisions.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

use holdfast_ids::{Cause, Epoch, NodeId, SLOT_COUNT, ShardId, SlotId, SlotRange};

use super::message::{LogReport, MessageCounts};
use crate::registry::Registry;
use crate::registry::change::{NodeAddress, NodeRecord};
use crate::registry::obstacle::Obstacle;
use crate::registry::shard_config::Pending;
use crate::registry::slot_table::range_len;

/// A node's health as this node sees it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Health {
    /// The node answers, or has not had the time to answer yet.
    #[default]
    Fine,
    /// The node has not answered for the node timeout (`fail?`, PFAIL).
    Suspected,
    /// A majority of the voters suspects the node (`fail`, FAIL).
    Failed,
}

/// Whether and when a node was heard. Times are readings of the core's clock (the `now_ms` of `step`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Liveness {
    /// Its health.
    pub health: Health,
    /// When the oldest unanswered ping was sent; 0 when there is none.
    pub ping_sent_ms: u64,
    /// When the node last answered a ping, or 0 if it never did.
    pub pong_received_ms: u64,
    /// The driver has a connection to the node.
    pub connected: bool,
    /// The number of voters that report the node as failing (CLUSTER COUNT-FAILURE-REPORTS).
    pub failure_reports: usize,
    /// The node reports that it cannot vote in the metadata group.
    pub cannot_vote: bool,
    /// The positions of the node's log, as the node last reported them.
    pub positions: Option<LogReport>,
    /// Why an empty node cannot replace this member. In the entry for the local node, this is the reason why
    /// the local node does not join a cluster.
    pub obstacle: Option<Obstacle>,
}

/// A healthy node on the same continent answers a ping within this time.
const OVERDUE_MS: u64 = 200;

impl Liveness {
    /// Whether the node may be stalled, although it is not suspected yet.
    pub fn is_overdue(&self, now_ms: u64) -> bool {
        self.ping_sent_ms > 0 && now_ms > self.ping_sent_ms + OVERDUE_MS
    }
}

/// Why the cluster is down (`cluster_state:fail`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DownReason {
    /// This node is not a member of a cluster yet.
    NotJoined,
    /// No majority of the voters has answered within the node timeout.
    Minority,
    /// After a start or a time in a minority, this node's registry is not yet as new as that of the voters.
    /// This reason is also used while a node that has just started does not know the cluster's time yet.
    CatchingUp,
    /// The voters grant this master no lease, because it is being replaced, or was replaced and does not know
    /// it yet.
    NoLease,
    /// This process was started on a copy of a node's directory, and the original node is running elsewhere.
    Copy,
    /// A slot has no owner (`cluster-require-full-coverage yes`).
    SlotUnassigned,
    /// A slot's master has failed (`cluster-require-full-coverage yes`).
    SlotFailed,
}

impl DownReason {
    /// All reasons.
    pub const ALL: [Self; 7] = [
        Self::NotJoined,
        Self::Minority,
        Self::CatchingUp,
        Self::NoLease,
        Self::Copy,
        Self::SlotUnassigned,
        Self::SlotFailed,
    ];

    /// The name that `cluster_down_reason` in CLUSTER INFO, the log file, `holdfast status` and the documents
    /// use.
    pub const fn name(self) -> &'static str {
        let cause = match self {
            Self::NotJoined => Cause::NotJoined,
            Self::Minority => Cause::Minority,
            Self::CatchingUp => Cause::CatchingUpWithTheGroup,
            Self::NoLease => Cause::NoLease,
            Self::Copy => Cause::CopyOfNode,
            Self::SlotUnassigned => Cause::SlotUnassigned,
            Self::SlotFailed => Cause::SlotFailed,
        };
        cause.name()
    }
}

/// One node, for CLUSTER NODES and SHARDS.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeView {
    /// What the registry knows about the node.
    pub record: NodeRecord,
    /// The entry describes the local node.
    pub myself: bool,
    /// The node's master, or `None` if the node is a master itself.
    pub replica_of: Option<NodeId>,
    /// The node is in its shard's in-sync set.
    pub in_sync: bool,
    /// The node votes in the metadata group.
    pub votes: bool,
    /// Its shard's epoch.
    pub config_epoch: Epoch,
    /// The slots it serves as master.
    pub slots: Vec<SlotRange>,
    /// Whether and when the node was last heard from.
    pub liveness: Liveness,
}

/// One shard, for CLUSTER SHARDS and SLOTS.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShardView {
    /// The shard's id.
    pub id: ShardId,
    /// Its slots.
    pub slots: Vec<SlotRange>,
    /// Indexes into [`View::nodes`], the master first.
    pub members: Vec<usize>,
}

/// Where to send the commands for a shard's slots.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShardRoute {
    /// The shard.
    pub shard: ShardId,
    /// Its epoch.
    pub epoch: Epoch,
    /// Its master.
    pub master: NodeId,
    /// The master's address.
    pub address: NodeAddress,
    /// This node is a member of the shard.
    pub mine: bool,
    /// An election is under way: the master acknowledges nothing until it is over.
    pub electing: bool,
    /// The member to which a handover is under way.
    pub successor: Option<NodeId>,
    /// Its master has failed.
    pub failed: bool,
}

/// The owner of a slot, as seen from this node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Owner<'a> {
    /// This node, as the master of the shard.
    Me(&'a ShardRoute),
    /// This node's shard owns the slot, and this node is a replica in that shard.
    MyMaster(&'a ShardRoute),
    /// Another shard.
    Other(&'a ShardRoute),
    /// The slot has no owner.
    Unassigned,
}

/// The part of the view that every command reads.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Routes {
    /// This node.
    pub me: NodeId,
    /// Why this node refuses requests; `None` means `cluster_state:ok`.
    pub down: Option<DownReason>,
    /// Why this node delays requests instead of serving them. The requests wait until the voters answer, or
    /// until `down` is set.
    pub held_for: Option<DownReason>,
    /// The shards.
    pub shards: Vec<ShardRoute>,
    /// A handover to this node is under way. The old master may already know that the handover is complete,
    /// and may have redirected clients to this node.
    pub taking_over: bool,
    /// Index in `shards` of the shard whose slots this node serves now, as its master.
    served: Option<u16>,
    /// For each slot the index of its owner in `shards`, or [`Routes::NO_OWNER`].
    pub slot_owner: Box<[u16; SLOT_COUNT as usize]>,
}

impl Routes {
    /// In [`Routes::slot_owner`]: the slot has no owner.
    pub const NO_OWNER: u16 = u16::MAX;

    /// The routes that follow from `registry` and from the masters' `health`.
    pub fn new(
        me: NodeId,
        registry: &Registry,
        health: impl Fn(NodeId) -> Health,
        down: Option<DownReason>,
    ) -> Self {
        let my_shard = registry.nodes.get(&me).map(|node| node.shard);
        let mut index = BTreeMap::new();
        let shards = registry.shards.iter().zip(0u16..).map(|((&shard, shard_config), i)| {
            index.insert(shard, i);
            let address =
                registry.nodes.get(&shard_config.master).map(|n| n.address.clone()).unwrap_or_default();
            ShardRoute {
                shard,
                epoch: shard_config.epoch,
                master: shard_config.master,
                address,
                mine: my_shard == Some(shard),
                electing: matches!(shard_config.pending, Some(Pending::Election { .. })),
                successor: match shard_config.pending {
                    Some(Pending::Handover { to, .. }) => Some(to),
                    _ => None,
                },
                failed: health(shard_config.master) == Health::Failed,
            }
        });
        let shards: Vec<ShardRoute> = shards.collect();
        let is_served = |route: &ShardRoute| route.master == me && !route.electing && down.is_none();
        let served = shards.iter().zip(0u16..).find(|(route, _)| is_served(route)).map(|(_, i)| i);
        let mut slot_owner = Box::new([Self::NO_OWNER; SLOT_COUNT as usize]);
        for (range, shard) in registry.slots.ranges() {
            let owner = index.get(shard).copied().unwrap_or(Self::NO_OWNER);
            slot_owner[range.first.index()..=range.last.index()].fill(owner);
        }
        let pending = my_shard.and_then(|shard| registry.shards.get(&shard)?.pending);
        let taking_over = matches!(pending, Some(Pending::Handover { to, .. }) if to == me);
        Self { me, down, held_for: None, shards, taking_over, served, slot_owner }
    }

    /// Returns these routes, changed for a node that delays all requests and therefore serves no slot.
    #[must_use]
    pub fn holding_requests(self, why: DownReason) -> Self {
        Self { held_for: Some(why), served: None, ..self }
    }

    /// Why this node serves no requests, whether it rejects them or delays them. Health checks use this.
    pub fn why_not_serving(&self) -> Option<DownReason> {
        self.down.or(self.held_for)
    }

    /// Whether this node serves `slot` now, as its master. Every command asks this first. If not,
    /// [`Self::owner`], `down` and `held_for` say why.
    #[inline]
    pub fn serves(&self, slot: SlotId) -> bool {
        self.served == Some(self.slot_owner[slot.index()])
    }

    /// The owner of `slot`.
    pub fn owner(&self, slot: SlotId) -> Owner<'_> {
        match self.shards.get(usize::from(self.slot_owner[slot.index()])) {
            None => Owner::Unassigned,
            Some(route) if route.master == self.me => Owner::Me(route),
            Some(route) if route.mine => Owner::MyMaster(route),
            Some(route) => Owner::Other(route),
        }
    }
}

/// The statistics for CLUSTER INFO that are not stored in the registry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ClusterStats {
    /// Slots with an owner.
    pub slots_assigned: usize,
    /// Slots whose master is fine.
    pub slots_ok: usize,
    /// Slots whose master is suspected.
    pub slots_pfail: usize,
    /// Slots whose master has failed.
    pub slots_fail: usize,
    /// How many masters have slots.
    pub size: usize,
    /// The epoch of this node's shard.
    pub my_epoch: Epoch,
    /// Messages sent, by kind.
    pub sent: MessageCounts,
    /// Messages received, by kind.
    pub received: MessageCounts,
}

/// A snapshot of everything that operators and clients can ask about the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct View {
    /// The registry from which the snapshot was made.
    pub registry: Arc<Registry>,
    /// Where commands go. Shared with the previous view if the routes have not changed.
    pub routes: Arc<Routes>,
    /// The nodes, ascending by id.
    pub nodes: Vec<NodeView>,
    /// The shards, ascending by id.
    pub shards: Vec<ShardView>,
    /// Stats for CLUSTER INFO.
    pub stats: ClusterStats,
    /// The leader of the metadata group, if this node knows one.
    pub leader: Option<NodeId>,
    /// The core's `now_ms` when the snapshot was taken. It converts the times in the snapshot to wall-clock
    /// times.
    pub taken_ms: u64,
}

impl View {
    /// A member of this shard that holds the shard's data and has not failed. The master is preferred.
    pub fn living_holder(&self, shard: ShardId) -> Option<&NodeView> {
        let has_data = |node: &&NodeView| {
            node.liveness.health != Health::Failed && node.liveness.positions.is_none_or(|at| at.whole)
        };
        let members = self.nodes.iter().filter(|node| node.record.shard == shard);
        members.filter(has_data).min_by_key(|node| node.replica_of.is_some())
    }

    /// Makes a snapshot. The two counts are the messages sent and received.
    pub fn new(
        registry: &Arc<Registry>,
        routes: &Arc<Routes>,
        liveness: impl Fn(NodeId) -> Liveness,
        (sent, received): (MessageCounts, MessageCounts),
        leader: Option<NodeId>,
        now_ms: u64,
    ) -> Self {
        let mut slots: BTreeMap<ShardId, Vec<SlotRange>> = BTreeMap::new();
        for &(range, shard) in registry.slots.ranges() {
            slots.entry(shard).or_default().push(range);
        }
        let nodes: Vec<NodeView> = registry
            .nodes
            .values()
            .filter_map(|n| node_view(registry, routes.me, n, &slots, &liveness))
            .collect();
        let index: BTreeMap<NodeId, usize> = nodes.iter().zip(0..).map(|(n, i)| (n.record.id, i)).collect();
        let shards = registry.shards.iter().map(|(&id, shard_config)| ShardView {
            id,
            slots: slots.get(&id).cloned().unwrap_or_default(),
            members: shard_config.members().filter_map(|member| index.get(&member).copied()).collect(),
        });
        let shards = shards.collect();
        let mut stats = ClusterStats { sent, received, ..ClusterStats::default() };
        for node in nodes.iter().filter(|node| !node.slots.is_empty()) {
            let count: usize = node.slots.iter().map(|range| range_len(*range)).sum();
            stats.size += 1;
            stats.slots_assigned += count;
            match node.liveness.health {
                Health::Fine => stats.slots_ok += count,
                Health::Suspected => stats.slots_pfail += count,
                Health::Failed => stats.slots_fail += count,
            }
        }
        stats.my_epoch = registry.shard_of(routes.me).map(|(_, r)| r.epoch).unwrap_or_default();
        let registry = registry.clone();
        let routes = routes.clone();
        Self { registry, routes, nodes, shards, stats, leader, taken_ms: now_ms }
    }

    /// The view before any message was received. `me` need not be a member of `registry`.
    pub fn initial(me: NodeId, registry: &Arc<Registry>) -> Self {
        let routes = Arc::new(Routes::new(me, registry, |_| Health::Fine, Some(DownReason::NotJoined)));
        Self::new(registry, &routes, |_| Liveness::default(), Default::default(), None, 0)
    }

    /// Whether `cluster_state` is ok.
    pub fn cluster_is_up(&self) -> bool {
        self.routes.down.is_none()
    }

    /// The owner of `slot`.
    pub fn owner(&self, slot: SlotId) -> Owner<'_> {
        self.routes.owner(slot)
    }

    /// The node with this id; `None` when it is not a member.
    pub fn node(&self, id: NodeId) -> Option<&NodeView> {
        self.nodes.binary_search_by_key(&id, |node| node.record.id).ok().map(|i| &self.nodes[i])
    }

    /// This node; `None` while it is not a member of a cluster.
    pub fn myself(&self) -> Option<&NodeView> {
        self.node(self.routes.me)
    }

    /// The replicas of a master, for CLUSTER REPLICAS.
    pub fn replicas_of(&self, master: NodeId) -> impl Iterator<Item = &NodeView> {
        self.nodes.iter().filter(move |node| node.replica_of == Some(master))
    }
}

fn node_view(
    registry: &Registry,
    me: NodeId,
    node: &NodeRecord,
    slots: &BTreeMap<ShardId, Vec<SlotRange>>,
    liveness: impl Fn(NodeId) -> Liveness,
) -> Option<NodeView> {
    let shard_config = registry.shards.get(&node.shard)?;
    let is_master = shard_config.master == node.id;
    Some(NodeView {
        record: node.clone(),
        myself: node.id == me,
        replica_of: (!is_master).then_some(shard_config.master),
        in_sync: shard_config.in_sync.contains(&node.id),
        votes: registry.voters.contains(&node.id),
        config_epoch: shard_config.epoch,
        slots: if is_master { slots.get(&node.shard).cloned().unwrap_or_default() } else { vec![] },
        liveness: liveness(node.id),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{cluster, node_id, shard_id};

    fn owner_number(routes: &Routes, slot: u16) -> Owner<'_> {
        routes.owner(SlotId::new(slot).unwrap())
    }

    #[test]
    fn a_slot_is_owned_by_this_node_its_master_another_shard_or_none() {
        let mut registry = cluster(3, 1);
        registry.slots.set(&[crate::testing::slots(16383, 16383)], None);
        let as_master = Routes::new(node_id(1), &registry, |_| Health::Fine, None);
        let as_replica = Routes::new(node_id(4), &registry, |_| Health::Fine, None);
        assert!(matches!(owner_number(&as_master, 0), Owner::Me(_)));
        assert!(matches!(owner_number(&as_replica, 0), Owner::MyMaster(r) if r.master == node_id(1)));
        assert!(matches!(owner_number(&as_master, 6000), Owner::Other(r) if r.address.port == 7002));
        assert_eq!(owner_number(&as_master, 16383), Owner::Unassigned);
    }

    #[test]
    fn a_master_serves_its_slots_while_the_cluster_is_up_and_no_election_is_under_way() {
        let mut registry = cluster(3, 1);
        let serves = |registry: &Registry, me, down, slot| {
            Routes::new(node_id(me), registry, |_| Health::Fine, down).serves(SlotId::new(slot).unwrap())
        };
        assert!(serves(&registry, 1, None, 0));
        assert!(!serves(&registry, 1, None, 6000), "the slot of another shard");
        assert!(!serves(&registry, 4, None, 0), "a replica");
        assert!(!serves(&registry, 1, Some(DownReason::NoLease), 0));
        registry.slots.set(&[crate::testing::slots(16383, 16383)], None);
        assert!(!serves(&registry, 3, None, 16383), "a slot without an owner");
        assert!(!serves(&registry, 9, None, 16383), "a node without a shard");
        let shard_config = registry.shards.get_mut(&shard_id(1)).unwrap();
        shard_config.pending =
            Some(Pending::Election { epoch: Epoch(9), candidate: None, accepts_loss: false });
        assert!(!serves(&registry, 1, None, 0), "an election is under way");
    }

    #[test]
    fn stats_count_slots_by_their_masters_health() {
        let registry = Arc::new(cluster(3, 1));
        let health = |id| match id {
            id if id == node_id(1) => Health::Failed,
            id if id == node_id(2) => Health::Suspected,
            id if id == node_id(6) => Health::Failed,
            _ => Health::Fine,
        };
        let routes = Arc::new(Routes::new(node_id(3), &registry, health, Some(DownReason::SlotFailed)));
        let liveness = |id| Liveness { health: health(id), ..Liveness::default() };
        let view = View::new(&registry, &routes, liveness, Default::default(), None, 5);
        let f = view.stats;
        assert_eq!((f.slots_assigned, f.slots_ok, f.slots_pfail, f.slots_fail), (16384, 5462, 5461, 5461));
        assert_eq!(f.size, 3);
        assert!(view.routes.shards[0].failed);
        assert_eq!(view.myself().unwrap().slots.len(), 1);
        assert_eq!(view.replicas_of(node_id(3)).next().unwrap().record.id, node_id(6));
        assert_eq!(view.shards[2].id, shard_id(3));
        assert_eq!(view.nodes[view.shards[2].members[0]].record.id, node_id(3));
    }
}
