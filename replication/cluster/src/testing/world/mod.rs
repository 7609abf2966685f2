//! A small simulated cluster for the scenarios: many cores, messages that are delayed or cut off, a metadata
//! group that orders changes at once wherever a majority of the voters is reachable, and logs that are only
//! numbers. Everything follows from one seed.

/// Functions with which scenarios control and inspect the simulated cluster.
mod control;
/// Simulated metadata group and log streams.
mod stand_ins;
/// Simulated driver.
mod actions;

use std::boxed::Box;
use std::collections::{BTreeMap, BTreeSet};
use std::string::ToString;
use std::sync::Arc;
use std::vec::Vec;

use holdfast_ids::{ClusterId, Epoch, LogPoint, NodeId, ShardId};

use crate::gossip::cluster_time::OwnClocks;
use crate::gossip::random::Random;
use crate::in_sync::evidence::{CommitDelays, Verdicts};
use crate::testing::node_number;
use crate::*;

/// The node timeout in every scenario.
pub const TIMEOUT_MS: u64 = 2000;
/// How long the metadata group has no leader after it lost one.
const LEADERLESS_MS: u64 = 300;
const TICK_MS: u64 = 100;
const STREAM_MS: u64 = 10;

/// One node: a core, with stand-ins for its driver and its log.
pub struct Node {
    pub id: NodeId,
    core: Option<Cluster>,
    group: ClusterId,
    /// The registry as of the node's own metadata log. A restarted core begins with it.
    pub applied: Arc<Registry>,
    incarnation: u64,
    /// What its driver has stored for the next start.
    remembered: BTreeMap<NodeId, SyncedLog>,
    pub positions: LogReport,
    pub log: LogPoint,
    /// This many bytes at the end of its log are not on its disk.
    pub unsynced_bytes: u64,
    role: Option<(ShardId, Epoch, Role)>,
    fence: Epoch,
    paused_writes: bool,
    /// It receives nothing from its master's stream.
    pub stalled: bool,
    /// Its pings pass, but its echoes are lost.
    pub loses_large_packets: bool,
    /// As a replica, it waits for its own disk or process instead of for the log.
    pub is_held_up: bool,
    /// As a master, it loses the echoes to its replica and no others, as under a limit for each destination.
    pub loses_echoes_to_replica: bool,
    /// How often its master has asked it to reconnect.
    pub reconnects: u32,
    /// As a replica, it answers its master's echoes, but cannot connect to its master.
    pub cannot_connect_back: bool,
    /// It keeps its old connections, but cannot open or accept new ones. So its proposals are lost unless it
    /// is the leader, and all other proposals are lost if it is the leader.
    pub has_no_new_connections: bool,
    /// Large packets to it are lost, which the echoes of a master do not notice.
    pub receives_no_large_packets: bool,
    /// Its core says that it must not lead the metadata group.
    refuses_lead: bool,
    /// It reports that its replies fill its link.
    pub fills_link: bool,
    /// It reports that it is still building its search indexes.
    pub restores_indexes: bool,
    /// Its connections carry one fetch of an echo, but not more.
    pub loses_long_echoes: bool,
    /// Its machine lets this many more fetches of its echoes through, and then none.
    pub fetches_left: u64,
    /// Replaces `fetches_left` for the destinations that have a limit of their own.
    pub fetches_left_to: BTreeMap<NodeId, u64>,
    /// Its pongs carry the time, which lets the other nodes measure round trips.
    pub has_clock: bool,
    /// Each fetch of its own echoes takes this long.
    pub fetch_ms: u64,
    /// Its messages take this much longer.
    pub message_delay_ms: u64,
    /// Its old connections work, but its firewall refuses new ones.
    pub refuses_connections: bool,
    /// What its log stream reports at each tick.
    pub delays: CommitDelays,
    /// What its core last told its log stream about the replicas.
    pub verdicts: Verdicts,
    /// Its log accepts no records.
    pub disk_is_full: bool,
    stream_up_ms: u64,
    frozen: bool,
    next_tick_ms: u64,
    pub settings: Settings,
    pub no_failover: bool,
    /// It reports no positions, as a replica that has nothing of its shard yet.
    pub has_no_log: bool,
    /// What its slots hold.
    pub contents: SlotContents,
}

struct Group {
    registry: Registry,
    /// Raft's own voters. They follow the registry's.
    voting: BTreeSet<NodeId>,
    leader: Option<NodeId>,
    leaderless_since_ms: u64,
}

enum Delivery {
    Message { to: NodeId, message: Box<Message> },
    Registry { to: NodeId, registry: Arc<Registry> },
    Done { to: NodeId, job: Job, done: Done },
}

/// The simulated cluster.
pub struct World {
    pub now_ms: u64,
    pub nodes: BTreeMap<NodeId, Node>,
    groups: BTreeMap<ClusterId, Group>,
    in_flight: BTreeMap<(u64, u64), Delivery>,
    cut: BTreeSet<(NodeId, NodeId)>,
    /// Links (from, to) on which a firewall refuses connections.
    rejecting: BTreeSet<(NodeId, NodeId)>,
    /// Nodes whose process has ended while the machine runs, so that connections to them are refused.
    ended_processes: BTreeSet<NodeId>,
    sequence: u64,
    rng: Random,
    pub events: Vec<(u64, NodeId, Event)>,
    actions: Vec<Action>,
    pub answers: Vec<Result<(), AdminError>>,
    /// Per shard: the last position acknowledged to a client.
    pub acknowledged: BTreeMap<ShardId, LogPoint>,
    pub messages: u64,
    pub reports: u64,
    /// Messages of this kind are lost.
    pub lost_kind: Option<MessageKind>,
    /// Half of the messages from and to these nodes are lost, at random.
    pub lossy: BTreeSet<NodeId>,
    /// Nodes that receive no new registries.
    pub without_registries: BTreeSet<NodeId>,
    /// Proposals of this node are lost.
    pub loses_proposals_of: Option<NodeId>,
    /// If set, every proposal whose outcome a core waits for fails with this error and is not applied.
    pub proposals_fail_with: Option<ProposalError>,
}

impl World {
    /// `count` nodes, each alone in a cluster of its own; node `n` is in zone `zone(n)`.
    pub fn lone(count: u8, seed: u64, zone: impl Fn(u8) -> &'static str) -> Self {
        let mut world = Self {
            now_ms: 10_000,
            nodes: BTreeMap::new(),
            groups: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            cut: BTreeSet::new(),
            rejecting: BTreeSet::new(),
            ended_processes: BTreeSet::new(),
            sequence: 0,
            rng: Random::new(seed),
            events: Vec::new(),
            actions: Vec::new(),
            answers: Vec::new(),
            acknowledged: BTreeMap::new(),
            messages: 0,
            reports: 0,
            lost_kind: None,
            lossy: BTreeSet::new(),
            without_registries: BTreeSet::new(),
            loses_proposals_of: None,
            proposals_fail_with: None,
        };
        (1..=count).for_each(|n| world.add_lone(n, zone(n)));
        world
    }

    /// Starts node `n`, alone in a cluster of its own.
    pub fn add_lone(&mut self, n: u8, zone: &str) {
        let cluster = ClusterId([n; 20]);
        self.add_group(cluster, crate::testing::lone(n, zone));
        self.add_node(n, cluster);
        self.start(n);
    }

    /// A cluster with this registry: all nodes are up and have run for two seconds.
    pub fn with(registry: Registry, seed: u64) -> Self {
        Self::with_timeout(registry, seed, |_| TIMEOUT_MS)
    }

    /// Like `with`, but node `n` has the node timeout `timeout_ms(n)`. Runs until the whole cluster uses the
    /// same timeout.
    pub fn with_timeout(registry: Registry, seed: u64, timeout_ms: impl Fn(u8) -> u64) -> Self {
        let mut world = Self::lone(0, seed, |_| "a");
        let cluster = registry.cluster;
        let numbers: Vec<u8> = registry.nodes.keys().map(|id| node_number(*id)).collect();
        world.add_group(cluster, registry);
        for n in &numbers {
            world.add_node(*n, cluster);
            let node = world.nodes.get_mut(&crate::testing::node_id(*n)).unwrap();
            node.settings.node_timeout_ms = timeout_ms(*n);
        }
        let longest_ms = numbers.iter().map(|n| timeout_ms(*n)).max().unwrap_or(0);
        for n in numbers {
            world.start(n);
        }
        world.run(2000.max(longest_ms + 500));
        world.events.clear();
        world.actions.clear();
        world
    }

    fn add_group(&mut self, cluster: ClusterId, registry: Registry) {
        let group = Group { voting: registry.voters.clone(), registry, leader: None, leaderless_since_ms: 0 };
        self.groups.insert(cluster, group);
    }

    fn add_node(&mut self, n: u8, group: ClusterId) {
        let id = crate::testing::node_id(n);
        let node = Node {
            id,
            core: None,
            group,
            applied: Arc::new(self.groups.get(&group).map(|g| g.registry.clone()).unwrap_or_default()),
            incarnation: 0,
            remembered: BTreeMap::new(),
            positions: LogReport { trusted: true, ..LogReport::default() },
            log: LogPoint::default(),
            unsynced_bytes: 0,
            role: None,
            fence: Epoch::ZERO,
            paused_writes: false,
            stalled: false,
            loses_large_packets: false,
            is_held_up: false,
            loses_echoes_to_replica: false,
            reconnects: 0,
            cannot_connect_back: false,
            has_no_new_connections: false,
            receives_no_large_packets: false,
            refuses_lead: false,
            fills_link: false,
            restores_indexes: false,
            loses_long_echoes: false,
            fetches_left: u64::MAX,
            fetches_left_to: BTreeMap::new(),
            has_clock: false,
            fetch_ms: 0,
            message_delay_ms: 0,
            refuses_connections: false,
            delays: CommitDelays::default(),
            verdicts: Verdicts::new(),
            disk_is_full: false,
            stream_up_ms: self.now_ms,
            frozen: false,
            next_tick_ms: self.now_ms + self.rng.below(TICK_MS as usize) as u64,
            settings: Settings { node_timeout_ms: TIMEOUT_MS, ..Settings::default() },
            no_failover: false,
            has_no_log: false,
            contents: SlotContents::default(),
        };
        self.nodes.insert(id, node);
    }

    /// Lets `ms` pass.
    pub fn run(&mut self, ms: u64) {
        let until = self.now_ms + ms;
        self.run_until(ms, |world| world.now_ms >= until);
    }

    /// Lets time pass until `done` holds, at most `ms`. Returns how long it took; `None` when it did not
    /// happen.
    pub fn run_until(&mut self, ms: u64, done: impl Fn(&Self) -> bool) -> Option<u64> {
        let start = self.now_ms;
        while !done(self) {
            if self.now_ms >= start + ms {
                return None;
            }
            self.now_ms += 1;
            self.pass_millisecond();
        }
        Some(self.now_ms - start)
    }

    fn pass_millisecond(&mut self) {
        self.elect_leaders();
        while let Some(entry) = self.in_flight.first_entry()
            && entry.key().0 <= self.now_ms
        {
            match entry.remove() {
                Delivery::Message { to, message } => {
                    self.feed(to, Input::Received { message, from_ip: Some("127.0.0.1".to_string()) });
                }
                Delivery::Registry { to, registry } => self.feed(to, Input::Registry(registry)),
                Delivery::Done { to, job, done } => self.feed(to, Input::Done(job, done)),
            }
        }
        if self.now_ms.is_multiple_of(STREAM_MS) {
            self.stream();
        }
        let due: Vec<NodeId> =
            self.nodes.values().filter(|n| n.next_tick_ms <= self.now_ms).map(|n| n.id).collect();
        for id in due {
            self.nodes.get_mut(&id).unwrap().next_tick_ms = self.now_ms + TICK_MS;
            self.catch_up(id);
            self.report_refused_connections(id);
            self.feed(id, Input::Delays(self.nodes[&id].delays.clone()));
            self.report_positions(id);
            self.feed(id, Input::Tick);
        }
    }

    fn is_up(&self, id: NodeId) -> bool {
        self.nodes.get(&id).is_some_and(|node| node.core.is_some() && !node.frozen)
    }

    fn connected(&self, a: NodeId, b: NodeId) -> bool {
        a == b || (!self.cut.contains(&(a, b)) && !self.cut.contains(&(b, a)))
    }

    /// Tells the core of refused connections. The real links dial missing nodes again and again, beginning as
    /// soon as a connection ends.
    fn report_refused_connections(&mut self, id: NodeId) {
        let refused = |other: &&NodeId| {
            let is_gone = self.ended_processes.contains(other) && self.connected(id, **other);
            is_gone || self.rejecting.contains(&(id, **other))
        };
        let refusing: Vec<NodeId> = self.nodes.keys().filter(refused).copied().collect();
        for other in refusing {
            self.feed(id, Input::ConnectionRefused(other));
        }
    }

    fn feed(&mut self, id: NodeId, input: Input) {
        if !self.is_up(id) || (matches!(input, Input::Registry(_)) && self.without_registries.contains(&id)) {
            return;
        }
        let now_ms = self.now_ms;
        let node = self.nodes.get_mut(&id).unwrap();
        if let Input::Registry(registry) = &input {
            if registry.cluster != node.group {
                return;
            }
            if registry.cluster != node.applied.cluster || registry.version > node.applied.version {
                node.applied = registry.clone();
            }
        }
        let core = node.core.as_mut().unwrap();
        if node.has_clock {
            core.set_own_clocks(OwnClocks { machine_ms: now_ms, uptime_ms: now_ms });
        }
        let out = core.step(now_ms, input);
        node.next_tick_ms = node.next_tick_ms.min(out.wake_at_ms);
        node.refuses_lead = out.must_not_lead;
        self.answers.extend(out.answers.into_iter().map(|(_, answer)| answer.map(drop)));
        self.events.extend(out.events.into_iter().map(|event| (now_ms, id, event)));
        for action in out.actions {
            self.carry_out(id, action);
        }
        for change in out.propose {
            if self.can_propose(id) {
                self.commit(self.nodes[&id].group, change);
            }
        }
        for Send { to, message } in out.send {
            self.post(id, to, message);
        }
    }

    fn can_propose(&self, id: NodeId) -> bool {
        let group = self.nodes[&id].group;
        let can_connect =
            |leader| id == leader || [id, leader].iter().all(|end| !self.nodes[end].has_no_new_connections);
        let is_reached =
            |leader| can_connect(leader) && self.reaches_leader(id, leader) && self.can_commit(leader, group);
        self.loses_proposals_of != Some(id) && self.groups[&group].leader.is_some_and(is_reached)
    }

    fn post(&mut self, from: NodeId, to: Destination, message: Message) {
        let (to, target) = match to {
            Destination::Node(id) => (id, None),
            Destination::Address(target) => {
                (crate::testing::node_id((target.bus_port - 17000) as u8), Some(target))
            }
        };
        self.messages += 1;
        if let Body::Ping(reports) | Body::Pong(reports) = &message.body {
            self.reports += reports.len() as u64;
        }
        if self.ended_processes.contains(&to)
            && let Some(target) = target
        {
            return self.feed(from, Input::Unreached { target, why: "refused".to_string(), is_final: true });
        }
        if self.cut.contains(&(from, to)) || self.lost_kind == Some(message.body.kind()) {
            return;
        }
        if [from, to].iter().any(|node| self.lossy.contains(node)) && self.rng.below(2) == 0 {
            return;
        }
        let delay_ms = self.nodes.get(&from).map_or(0, |node| node.message_delay_ms);
        self.deliver_after(delay_ms, Delivery::Message { to, message: Box::new(message) });
    }

    fn deliver(&mut self, delivery: Delivery) {
        self.deliver_after(0, delivery);
    }

    fn deliver_after(&mut self, delay_ms: u64, delivery: Delivery) {
        self.sequence += 1;
        let at = self.now_ms + delay_ms + 1 + self.rng.below(4) as u64;
        self.in_flight.insert((at, self.sequence), delivery);
    }
}
