//! Runs many cluster cores in one process. Messages take a few milliseconds, and the network can be split in
//! two. Without a metadata group, the registry never changes. No node owns a slot in that case, so that a
//! returning node does not have to be replaced first. With a metadata group, the masters own all slots, and
//! failed masters are replaced. One seed determines the whole run. This world is simpler than the core's own
//! test world, so that it can hold a thousand nodes.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use holdfast_cluster::gossip::random::Random;
use holdfast_cluster::{
    Action, Cluster, Destination, Event, Input, LogReport, Message, MessageKind, NodeRecord, OwnRecord,
    Registry, Send, Settings,
};
use holdfast_ids::{Epoch, LogPoint, Lsn, NodeId, Zone};
use holdfast_net::wire::frame::FRAME_HEADER_SIZE;
use holdfast_net::wire::gossip;
use holdfast_raft::GroupState;

use crate::cluster;
use crate::group::Group;
use crate::links::{Handshakes, Links};

/// Interval between the ticks of each driver.
const TICK_MS: u64 = 100;
/// A message takes from 1 to this many milliseconds.
pub const DELAY_MS_MAX: usize = 4;
/// A connection that ended is dialed again after this time.
const REDIAL_MS: u64 = 10;

const SUSPECTED: u8 = 1;
const FAILED: u8 = 2;

struct Node {
    core: Option<Cluster>,
    record: NodeRecord,
    positions: LogReport,
    /// The side of the cut on which the node is. It reaches only nodes on the same side.
    side: u8,
}

/// What was counted during a measurement.
#[derive(Clone, Default, Debug)]
pub struct Traffic {
    /// Messages by kind, in the order of [`MessageKind::ALL`].
    pub messages: [u64; MessageKind::ALL.len()],
    /// Their bytes on the wire, with the frames.
    pub bytes: u64,
    /// Bytes of the largest message.
    pub largest: u64,
    /// Bytes that each node sent.
    pub bytes_of: Vec<u64>,
    /// Time spent in `Cluster::step`, over all nodes.
    pub cpu: Duration,
    /// Virtual time that the measurement lasted.
    pub window_ms: u64,
}

impl Traffic {
    /// Messages of all kinds.
    pub fn total(&self) -> u64 {
        self.messages.iter().sum()
    }
}

/// All nodes and the network between them.
pub struct World {
    /// The virtual time.
    pub now_ms: u64,
    /// `cluster-node-timeout`.
    pub timeout_ms: u64,
    nodes: Vec<Node>,
    index: HashMap<NodeId, usize>,
    registry: Arc<Registry>,
    rng: Random,
    /// Messages by the millisecond in which they arrive, modulo the length of this vector.
    in_flight: Vec<Vec<(usize, usize, Message)>>,
    /// Nodes by the millisecond in which they tick, modulo [`TICK_MS`].
    ticking: Vec<Vec<usize>>,
    /// How the node of each row sees the node of each column: [`SUSPECTED`], [`FAILED`], or 0 if alive.
    seen_as: Vec<u8>,
    counting: Option<Traffic>,
    /// `None`: the registry never changes.
    group: Option<Group>,
    /// `None`: connections are always up, and nothing takes processor time.
    links: Option<Links>,
    /// When the measurement began, and this thread's CPU time then.
    counting_since: (Instant, Duration),
}

impl World {
    /// `count` nodes, half of them masters with a replica each on another machine, all up.
    pub fn new(count: usize, timeout_ms: u64, seed: u64) -> Self {
        let mut rng = Random::new(seed);
        let records = cluster::records(count, &mut rng);
        let registry = cluster::registry(&records);
        Self::build(records, registry, None, timeout_ms, rng)
    }

    /// The nodes of a cluster with their metadata group, all up.
    pub fn with_group(records: &[NodeRecord], registry: &Registry, timeout_ms: u64, seed: u64) -> Self {
        let group = Group::start(records, registry, timeout_ms, seed);
        Self::build(records.to_vec(), registry.clone(), Some(group), timeout_ms, Random::new(seed))
    }

    fn build(
        records: Vec<NodeRecord>,
        registry: Registry,
        group: Option<Group>,
        timeout_ms: u64,
        mut rng: Random,
    ) -> Self {
        let count = records.len();
        let registry = Arc::new(registry);
        let index = records.iter().enumerate().map(|(at, record)| (record.id, at)).collect();
        let mut ticking = vec![Vec::new(); TICK_MS as usize];
        for at in 0..count {
            ticking[rng.below(TICK_MS as usize)].push(at);
        }
        let node = |record| Node { core: None, record, positions: LogReport::default(), side: 0 };
        let nodes = records.into_iter().map(node).collect();
        let mut world = Self {
            now_ms: 1_000_000,
            timeout_ms,
            nodes,
            index,
            registry,
            rng,
            in_flight: vec![Vec::new(); DELAY_MS_MAX + 1],
            ticking,
            seen_as: vec![0; count * count],
            counting: None,
            group,
            links: None,
            counting_since: (Instant::now(), Duration::ZERO),
        };
        (0..count).for_each(|node| world.start(node));
        world
    }

    /// Whether `node` is a voter.
    pub fn votes(&self, node: usize) -> bool {
        self.registry.voters.contains(&self.nodes[node].record.id)
    }

    /// Number of voters.
    pub fn voters(&self) -> usize {
        self.registry.voters.len()
    }

    /// A random number below `bound`.
    pub fn random_below(&mut self, bound: usize) -> usize {
        self.rng.below(bound)
    }

    /// Starts a node.
    pub fn start(&mut self, node: usize) {
        let seed = self.rng.next_u64();
        let Node { core, record, positions, .. } = &mut self.nodes[node];
        let myself = OwnRecord {
            address: record.address.clone(),
            zone: record.zone.clone(),
            incarnation: record.incarnation,
            no_failover: false,
            follows: vec![self.registry.nodes[&record.id].incarnation],
            placement: self.registry.placements.get(&record.id).cloned(),
        };
        let settings = Settings { node_timeout_ms: self.timeout_ms, ..Settings::default() };
        *core = Some(Cluster::new(record.id, myself, settings, self.registry.clone(), seed));
        *positions = LogReport {
            shard: self.registry.nodes[&record.id].shard,
            written: LogPoint { epoch: Epoch(300), lsn: Lsn(123_456_789_012) },
            durable_lsn: Lsn(123_456_700_000),
            applied_lsn: Lsn(123_456_789_012),
            whole: true,
            trusted: true,
            can_write: true,
            ..LogReport::default()
        };
        let row = node * self.nodes.len();
        let count = self.nodes.len();
        self.seen_as[row..row + count].fill(0);
        self.report_positions(node);
        if let Some(leader) = self.group.as_ref().map(Group::leader) {
            self.feed(node, Input::Leader(Some(leader)));
        }
    }

    fn report_positions(&mut self, node: usize) {
        self.feed(node, Input::Log(self.nodes[node].positions));
    }

    /// Kills a node.
    pub fn kill(&mut self, node: usize) {
        self.nodes[node].core = None;
    }

    /// Ends a node's process. Its host refuses the others' connections as soon as they dial again.
    pub fn end_process(&mut self, node: usize) {
        self.kill(node);
        if let Some(group) = &mut self.group {
            group.kill(node);
        }
        self.run(REDIAL_MS);
        let id = self.nodes[node].record.id;
        for other in 0..self.nodes.len() {
            self.process(other, Input::ConnectionRefused(id));
        }
    }

    /// From now on, connections need handshakes, and the nodes of a machine share its processors.
    pub fn add_links(&mut self, handshakes: Handshakes) {
        let ids = Vec::from_iter(self.nodes.iter().map(|node| node.record.id));
        let mut machines: BTreeMap<&Zone, Vec<usize>> = BTreeMap::new();
        self.nodes
            .iter()
            .enumerate()
            .for_each(|(at, node)| machines.entry(&node.record.zone).or_default().push(at));
        let mut links =
            Links::new(handshakes, ids.clone(), machines.into_values().collect(), self.rng.next_u64());
        for (at, id) in ids.iter().enumerate() {
            links.set_essential(at, self.registry.essential_peers(*id));
            ids.iter().for_each(|node| self.feed(at, Input::Link { node: *node, connected: true }));
        }
        self.links = Some(links);
    }

    /// The gossip connections.
    ///
    /// # Panics
    /// Before [`Self::add_links`].
    pub fn links(&self) -> &Links {
        self.links.as_ref().expect("a world with links")
    }

    /// Ends a node's process. The other nodes notice that through their connections.
    pub fn kill_with_links(&mut self, node: usize) {
        self.kill(node);
        self.group.iter_mut().for_each(|group| group.kill(node));
        self.links.iter_mut().for_each(|links| links.kill(node));
    }

    /// Starts a new process of a node that [`Self::kill_with_links`] has ended.
    pub fn restart_with_links(&mut self, node: usize) {
        let record = &mut self.nodes[node].record;
        record.incarnation = record.incarnation.later(0);
        self.group.iter_mut().for_each(|group| group.restart(node, record.clone()));
        if let Some(links) = &mut self.links {
            links.start(node);
            links.set_essential(node, self.registry.essential_peers(record.id));
        }
        self.start(node);
    }

    /// Whether `node` runs, and considers itself a master of slots.
    pub fn is_master(&self, node: usize) -> bool {
        let Node { core, record, .. } = &self.nodes[node];
        core.as_ref().is_some_and(|core| core.registry().serves_slots(record.id))
    }

    /// Whether the master `node` would answer a client now.
    pub fn serves(&self, node: usize) -> bool {
        self.nodes[node].core.as_ref().is_some_and(|core| {
            self.now_ms < core.lease_until_ms(self.now_ms) && core.view().routes.why_not_serving().is_none()
        })
    }

    /// The metadata group.
    ///
    /// # Panics
    /// In a world without one.
    pub fn group(&self) -> &Group {
        self.group.as_ref().expect("a world with a group")
    }

    /// Cuts whole machines off: at most `share` per cent of the nodes, with fewer than half of the voters.
    /// Returns the number of nodes cut off.
    pub fn cut_off(&mut self, share: usize) -> usize {
        let voters_max = (self.registry.voters.len() - 1) / 2;
        let mut zones: Vec<Zone> = self.nodes.iter().map(|node| node.record.zone.clone()).collect();
        zones.sort();
        zones.dedup();
        let (mut cut, mut voters) = (0, 0);
        for zone in zones {
            let there: Vec<usize> =
                (0..self.nodes.len()).filter(|&at| self.nodes[at].record.zone == zone).collect();
            let voting = there.iter().filter(|&&at| self.votes(at)).count();
            if voters + voting > voters_max || (cut + there.len()) * 100 > share * self.nodes.len() {
                continue;
            }
            there.iter().for_each(|&at| self.nodes[at].side = 1);
            cut += there.len();
            voters += voting;
        }
        cut
    }

    /// Repairs the cut.
    pub fn repair_cut(&mut self) {
        self.nodes.iter_mut().for_each(|node| node.side = 0);
    }

    /// Begins a measurement.
    pub fn count_from_now(&mut self) {
        self.counting_since = (Instant::now(), cpu_time());
        self.counting = Some(Traffic { bytes_of: vec![0; self.nodes.len()], ..Traffic::default() });
    }

    /// Ends the measurement and returns what was counted.
    pub fn counted(&mut self) -> Traffic {
        let mut counted = self.counting.take().unwrap_or_default();
        // `step` was timed by the wall clock. On a busy machine this thread ran for only a share of that
        // time, so scale by that share.
        let (since, cpu) = self.counting_since;
        let share = (cpu_time() - cpu).as_secs_f64() / since.elapsed().as_secs_f64().max(1e-9);
        counted.cpu = counted.cpu.mul_f64(share.min(1.0));
        counted
    }

    /// How many running nodes know that `node` has failed.
    pub fn nodes_that_know_failure(&self, node: usize) -> usize {
        let knows = |row: &usize| self.seen_as[row * self.nodes.len() + node] & FAILED != 0;
        (0..self.nodes.len()).filter(|row| self.nodes[*row].core.is_some()).filter(knows).count()
    }

    /// How many nodes run.
    pub fn running_nodes(&self) -> usize {
        self.nodes.iter().filter(|node| node.core.is_some()).count()
    }

    /// Whether every running node on the near side of the cut knows that all on the far side have failed.
    pub fn all_know_cut_failed(&self) -> bool {
        let count = self.nodes.len();
        let far = |at: usize| self.nodes[at].side != 0;
        let knows = |row: usize| {
            (0..count).filter(|col| far(*col)).all(|col| self.seen_as[row * count + col] & FAILED != 0)
        };
        (0..count).filter(|row| self.nodes[*row].core.is_some() && !far(*row)).all(knows)
    }

    /// Number of running nodes that see some running node as suspected or failed.
    pub fn nodes_with_wrong_suspicions(&self) -> usize {
        let running = |at: usize| self.nodes[at].core.is_some();
        let count = self.nodes.len();
        let doubts = |row: &usize| (0..count).any(|col| running(col) && self.seen_as[row * count + col] != 0);
        (0..count).filter(|row| running(*row)).filter(doubts).count()
    }

    /// Lets time pass.
    pub fn run(&mut self, ms: u64) {
        for _ in 0..ms {
            self.pass_millisecond();
        }
    }

    /// Lets time pass until `done`, which is checked every 10 ms. Returns the time that it took, or `None`
    /// after `at_most_ms`.
    pub fn run_until(&mut self, at_most_ms: u64, done: impl Fn(&Self) -> bool) -> Option<u64> {
        let since_ms = self.now_ms;
        while self.now_ms - since_ms < at_most_ms {
            if done(self) {
                return Some(self.now_ms - since_ms);
            }
            self.run(10);
        }
        None
    }

    fn pass_millisecond(&mut self) {
        self.now_ms += 1;
        if let Some(counted) = &mut self.counting {
            counted.window_ms += 1;
        }
        let slot = (self.now_ms % self.in_flight.len() as u64) as usize;
        for (from, to, message) in std::mem::take(&mut self.in_flight[slot]) {
            if self.nodes[from].side == self.nodes[to].side {
                self.queue(to, Input::Received { message: Box::new(message), from_ip: None });
            }
        }
        let progress = self.links.as_mut().map(Links::pass_millisecond).unwrap_or_default();
        progress.sent.into_iter().for_each(|(from, to, message)| self.transmit(from, to, message));
        progress.inputs.into_iter().for_each(|(node, input)| self.process(node, input));
        let news = self.group.as_mut().map(Group::pass_millisecond).unwrap_or_default();
        for (node, GroupState { registry, leader, voting, .. }) in news {
            if let Some(links) = &mut self.links {
                links.set_essential(node, registry.essential_peers(self.nodes[node].record.id));
            }
            self.feed(node, Input::Registry(registry));
            self.feed(node, Input::Voting(voting));
            self.feed(node, Input::Leader(leader));
        }
        let phase = (self.now_ms % TICK_MS) as usize;
        for at in 0..self.ticking[phase].len() {
            self.queue(self.ticking[phase][at], Input::Tick);
        }
    }

    /// Lets a node process an input as soon as the node has processor time.
    fn queue(&mut self, node: usize, input: Input) {
        match &mut self.links {
            Some(links) => links.queue(node, input),
            None => self.process(node, input),
        }
    }

    /// Passes an input to the node's part in the metadata group, and to its core.
    fn process(&mut self, node: usize, input: Input) {
        match (&self.group, &input) {
            (Some(group), Input::Received { message, .. }) => group.on_gossip(node, &message.header),
            (Some(group), Input::ConnectionRefused(ended)) => group.note_ended(node, *ended),
            _ => {}
        }
        self.feed(node, input);
    }

    fn feed(&mut self, node: usize, input: Input) {
        let Some(core) = self.nodes.get_mut(node).and_then(|node| node.core.as_mut()) else { return };
        let began = self.counting.is_some().then(Instant::now);
        let out = core.step(self.now_ms, input);
        if let (Some(began), Some(counted)) = (began, &mut self.counting) {
            counted.cpu += began.elapsed();
        }
        for event in out.events {
            self.note_event(node, &event);
        }
        for action in out.actions {
            self.carry_out(node, &action);
        }
        if let Some(group) = &self.group {
            out.propose.into_iter().for_each(|change| group.propose(node, change));
        }
        if let Some(links) = &mut self.links {
            out.reconnect.iter().for_each(|peer| links.close(node, self.index[peer]));
        }
        for Send { to, message } in out.send {
            self.send(node, to, message);
        }
    }

    /// Carries out the actions of an election.
    fn carry_out(&mut self, node: usize, action: &Action) {
        let (Action::Fence { epoch, .. } | Action::Role { epoch, .. }) = action else { return };
        if self.group.is_some() {
            let positions = &mut self.nodes[node].positions;
            positions.fence = positions.fence.max(*epoch);
            // A fenced node syncs its log. A winner that is alone in the in-sync set needs that to be
            // promoted.
            positions.durable_lsn = positions.written.lsn;
            self.report_positions(node);
        }
    }

    fn note_event(&mut self, node: usize, event: &Event) {
        let (about, keep, add) = match event {
            Event::Suspected(about) => (about, FAILED, SUSPECTED),
            Event::Failed { node: about, .. } => (about, SUSPECTED, FAILED),
            Event::AnswersAgain(about) => (about, FAILED, 0),
            Event::Recovered(about) => (about, 0, 0),
            _ => return,
        };
        if let Some(about) = self.index.get(about) {
            let seen_as = &mut self.seen_as[node * self.nodes.len() + about];
            *seen_as = *seen_as & keep | add;
        }
    }

    fn send(&mut self, from: usize, to: Destination, message: Message) {
        let Destination::Node(to) = to else { return };
        if let Some(counted) = &mut self.counting {
            let body = gossip::encode(message.clone()).expect("messages can be written");
            let size = (FRAME_HEADER_SIZE + body.len()) as u64;
            counted.messages[message.body.kind() as usize] += 1;
            counted.bytes += size;
            counted.bytes_of[from] += size;
            counted.largest = counted.largest.max(size);
        }
        let Some(&to) = self.index.get(&to) else { return };
        let ready = match &mut self.links {
            Some(links) => links.send(from, to, message),
            None => Some(message),
        };
        if let Some(message) = ready {
            self.transmit(from, to, message);
        }
    }

    fn transmit(&mut self, from: usize, to: usize, message: Message) {
        let at = self.now_ms + 1 + self.rng.below(DELAY_MS_MAX) as u64;
        let slot = (at % self.in_flight.len() as u64) as usize;
        self.in_flight[slot].push((from, to, message));
    }
}

/// This thread's CPU time. If the system does not tell it, the time since the program's start.
fn cpu_time() -> Duration {
    let scheduled = std::fs::read_to_string("/proc/thread-self/schedstat").ok();
    let nanoseconds = scheduled.and_then(|text| text.split(' ').next()?.parse().ok());
    nanoseconds.map_or_else(|| STARTED.elapsed(), Duration::from_nanos)
}

static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);
