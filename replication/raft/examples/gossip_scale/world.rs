//! Runs many cluster cores in one process. Messages take a few milliseconds, and the network can be split in
//! two. Without a metadata group, the registry never changes. No node owns a slot in that case, so that a
//! returning node does not have to be replaced first. With a metadata group, the masters own all slots, and
//! failed masters are replaced. One seed determines the whole run. This world is simpler than the core's own
//! test world, so that it can hold a thousand nodes.

use std::collections::HashMap;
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
            follows: Vec::new(),
            placement: None,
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
            if let Some(group) = &self.group {
                group.note_ended(other, id);
            }
            self.feed(other, Input::ConnectionRefused(id));
        }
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
                if let Some(group) = &self.group {
                    group.on_gossip(to, &message.header);
                }
                self.feed(to, Input::Received { message: Box::new(message), from_ip: None });
            }
        }
        let news = self.group.as_mut().map(Group::pass_millisecond).unwrap_or_default();
        for (node, GroupState { registry, leader, voting, .. }) in news {
            self.feed(node, Input::Registry(registry));
            self.feed(node, Input::Voting(voting));
            self.feed(node, Input::Leader(leader));
        }
        let phase = (self.now_ms % TICK_MS) as usize;
        for at in 0..self.ticking[phase].len() {
            self.feed(self.ticking[phase][at], Input::Tick);
        }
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
        let at = self.now_ms + 1 + self.rng.below(DELAY_MS_MAX) as u64;
        let slot = (at % self.in_flight.len() as u64) as usize;
        if let Some(to) = self.index.get(&to) {
            self.in_flight[slot].push((from, *to, message));
        }
    }
}

/// This thread's CPU time. If the system does not tell it, the time since the program's start.
fn cpu_time() -> Duration {
    let scheduled = std::fs::read_to_string("/proc/thread-self/schedstat").ok();
    let nanoseconds = scheduled.and_then(|text| text.split(' ').next()?.parse().ok());
    nanoseconds.map_or_else(|| STARTED.elapsed(), Duration::from_nanos)
}

static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);
