//! Registry sync without sockets, in virtual time. Members of the group learn the changes in their order;
//! nodes outside it ask the members for news. Messages take some milliseconds, get lost or arrive twice, and
//! members die, return, or run an older version.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use holdfast_cluster::gossip::random::Random;
use holdfast_cluster::{Change, Durations, NodeAddress, NodeRecord, Outcome, Registry};
use holdfast_ids::{ClusterId, Epoch, Incarnation, NodeId, ShardId, SlotId, SlotRange, Zone};
use openraft::{CommittedLeaderId, LogId};

use super::schedule::{Next, Situation, SyncSchedule};
use super::source::SyncSource;
use crate::messages::sync::{Having, News};
use crate::publisher::{Decided, GroupState};
use crate::settings::Settings;

/// The first nodes are members of the group: voters, then learners.
const VOTERS: usize = 3;
const MEMBERS: usize = 5;
const NODES: usize = 12;
const NODE_TIMEOUT_MS: u64 = 5000;
/// A message takes from 1 to this many milliseconds.
const DELAY_MS_MAX: usize = 5;

fn id(node: usize) -> NodeId {
    NodeId([node as u8 + 1; 20])
}

fn record(node: usize) -> NodeRecord {
    NodeRecord {
        id: id(node),
        address: NodeAddress {
            ip: "10.0.0.1".into(),
            hostname: String::new(),
            port: 7000 + node as u16,
            bus_port: 17_000 + node as u16,
            replica_set: None,
        },
        zone: Zone(format!("z{}", node % VOTERS)),
        shard: ShardId([node as u8 + 1; 20]),
        incarnation: Incarnation(1),
        no_failover: false,
    }
}

fn founded() -> Registry {
    let mut registry = Registry::default();
    let mut done = |change: Change| {
        let outcome = registry.apply(&change);
        assert!(!matches!(outcome, Outcome::Refused(_)), "{change:?}: {outcome:?}");
    };
    done(Change::Found { cluster: ClusterId([7; 20]), node: record(0) });
    for node in 0..NODES {
        done(Change::AddNode { node: record(node), epoch: Epoch(node as u64 + 2), claims: Vec::new() });
        let durations = Durations { node_timeout_ms: NODE_TIMEOUT_MS, lease_ms: 900 };
        done(Change::ReportDurations { node: id(node), durations });
    }
    let nodes = |range: std::ops::Range<usize>| range.map(id).collect::<BTreeSet<_>>();
    done(Change::SetVoters { from: nodes(0..1), to: nodes(0..VOTERS) });
    done(Change::SetLearners { from: None, to: Some(nodes(VOTERS..MEMBERS)) });
    registry
}

struct Node {
    is_up: bool,
    /// The node runs an older version without registry sync.
    is_older: bool,
    decided: Decided,
    synced: SyncSchedule,
    sync_source: SyncSource,
    /// Nodes that wait for news, with what they have and until when they wait.
    waiting: Vec<(usize, Having, u64)>,
}

enum Parcel {
    /// From Raft, which loses nothing.
    Decided(Decided),
    Question(Having),
    News(Box<News>),
    /// The asked node runs an older version, or is down.
    Failure,
    Gossip(u64),
}

struct World {
    now_ms: u64,
    nodes: Vec<Node>,
    in_flight: BTreeMap<(u64, u64), (usize, usize, Parcel)>,
    sequence: u64,
    random: Random,
    registry: Registry,
    /// All registries by their version.
    past: BTreeMap<u64, Arc<Registry>>,
    leader: usize,
    /// When Raft's newest message reaches each member. Its messages do not overtake each other.
    raft_ms: Vec<u64>,
    /// Percentage of questions, answers and gossip that are lost, and that arrive twice.
    lost: usize,
    twice: usize,
    gossips: bool,
    /// Injected fault: each delta lacks a record.
    leaves_out: bool,
    questions: usize,
}

impl World {
    /// A world in which all nodes have the current registry.
    fn new(seed: u64) -> Self {
        let registry = founded();
        let node = |at: usize| Node {
            is_up: true,
            is_older: false,
            decided: Decided::default(),
            synced: SyncSchedule::new(id(at), Settings::new(NODE_TIMEOUT_MS), seed * 100 + at as u64),
            sync_source: SyncSource::default(),
            waiting: Vec::new(),
        };
        let mut world = Self {
            now_ms: 1_000_000,
            nodes: (0..NODES).map(node).collect(),
            in_flight: BTreeMap::new(),
            sequence: 0,
            random: Random::new(seed),
            past: BTreeMap::from([(registry.version, Arc::new(registry.clone()))]),
            registry,
            leader: 0,
            raft_ms: vec![0; MEMBERS],
            lost: 0,
            twice: 0,
            gossips: true,
            leaves_out: false,
            questions: 0,
        };
        let newest = world.newest();
        world.nodes.iter_mut().for_each(|node| node.decided = newest.clone());
        world.run(20);
        world
    }

    fn newest(&self) -> Decided {
        let state = GroupState {
            registry: self.past[&self.registry.version].clone(),
            leader: Some(id(self.leader)),
            voting: Arc::new(self.registry.voters.clone()),
            ..GroupState::default()
        };
        let entry = LogId::new(CommittedLeaderId::new(1, 1), self.registry.version);
        Decided { state, entry: Some(entry) }
    }

    /// Commits `change` in the group. With `None` only the leader changes.
    fn commit(&mut self, change: Option<Change>) {
        if let Some(change) = change {
            self.registry.apply(&change);
            self.past.entry(self.registry.version).or_insert_with(|| Arc::new(self.registry.clone()));
        }
        let newest = self.newest();
        for member in 0..MEMBERS {
            let at_ms = self.now_ms + 1 + self.random.below(DELAY_MS_MAX) as u64;
            self.raft_ms[member] = self.raft_ms[member].max(at_ms);
            self.sequence += 1;
            let parcel = (self.leader, member, Parcel::Decided(newest.clone()));
            self.in_flight.insert((self.raft_ms[member], self.sequence), parcel);
        }
    }

    fn commit_any(&mut self) {
        let node = id(self.random.below(NODES));
        let other = id(self.random.below(NODES));
        let first = self.random.below(16_000) as u16;
        let slots = vec![SlotRange {
            first: SlotId::new(first).unwrap(),
            last: SlotId::new(first + self.random.below(300) as u16).unwrap(),
        }];
        let change = match self.random.below(7) {
            0 => Change::BumpEpoch { node },
            1 | 2 => Change::AssignSlots { node, slots },
            3 => Change::UnassignSlots { slots },
            4 => Change::Replicate { node, master: other, node_is_empty: true },
            // Nodes that are not simulated join and leave.
            5 => {
                let node = record(NODES + self.random.below(4));
                Change::AddNode { node, epoch: Epoch::ZERO, claims: slots }
            }
            _ => Change::ResetNode { node: id(NODES + self.random.below(4)) },
        };
        self.commit(Some(change));
    }

    fn send(&mut self, from: usize, to: usize, parcel: impl Fn() -> Parcel) {
        let copies = match self.random.below(100) {
            drawn if drawn < self.lost => 0,
            drawn if drawn < self.lost + self.twice => 2,
            _ => 1,
        };
        for _ in 0..copies {
            // A message that arrives twice may be late by much more.
            let late_ms = if copies == 2 { self.random.below(300) } else { 0 };
            let at_ms = self.now_ms + 1 + self.random.below(DELAY_MS_MAX) as u64 + late_ms as u64;
            self.sequence += 1;
            self.in_flight.insert((at_ms, self.sequence), (from, to, parcel()));
        }
    }

    fn run(&mut self, ms: u64) {
        for _ in 0..ms {
            self.now_ms += 1;
            while self.in_flight.first_key_value().is_some_and(|((at_ms, _), _)| *at_ms <= self.now_ms) {
                let Some((_, (from, to, parcel))) = self.in_flight.pop_first() else { break };
                self.deliver(from, to, parcel);
            }
            for at in 0..NODES {
                self.answer_waiting(at);
                self.decide(at);
            }
            if self.gossips && self.now_ms.is_multiple_of(2) {
                let (from, to) = (self.random.below(NODES), self.random.below(NODES));
                let version = self.nodes[from].decided.state.registry.version;
                if self.nodes[from].is_up {
                    self.send(from, to, || Parcel::Gossip(version));
                }
            }
        }
    }

    /// Lets time pass until all running nodes have the newest registry. Returns how long that took.
    fn run_until_equal(&mut self, ms_max: u64) -> u64 {
        let since_ms = self.now_ms;
        let newest = self.newest().state;
        while self.nodes.iter().any(|node| node.is_up && node.decided.state != newest) {
            let versions: Vec<_> =
                self.nodes.iter().map(|node| node.decided.state.registry.version).collect();
            assert!(self.now_ms - since_ms < ms_max, "{versions:?} instead of {}", self.registry.version);
            self.run(1);
        }
        self.now_ms - since_ms
    }

    fn deliver(&mut self, from: usize, to: usize, parcel: Parcel) {
        if !self.nodes[to].is_up {
            // Half of the hosts refuse connections, the others are silent.
            if matches!(parcel, Parcel::Question(_)) && to.is_multiple_of(2) {
                self.send(to, from, || Parcel::Failure);
            }
            return;
        }
        let (now_ms, is_older) = (self.now_ms, self.nodes[to].is_older);
        let node = &mut self.nodes[to];
        match parcel {
            Parcel::Decided(decided) => node.decided = decided,
            Parcel::Question(_) if is_older => self.send(to, from, || Parcel::Failure),
            Parcel::Question(having) => {
                let pause_ms = Settings::new(NODE_TIMEOUT_MS).sync_pause_ms();
                node.waiting.retain(|(asker, ..)| *asker != from);
                node.waiting.push((from, having, now_ms + pause_ms));
            }
            Parcel::News(mut news) => {
                if let Some(delta) = news.delta.as_mut().filter(|delta| self.leaves_out && delta.since > 0) {
                    delta.changed.shards.pop_first();
                }
                let before = node.decided.state.registry.version;
                if let Some(decided) = node.synced.on_news(id(from), &node.decided, *news) {
                    node.decided = decided;
                }
                let registry = &node.decided.state.registry;
                assert!(registry.version >= before, "no node falls back");
                assert_eq!(**registry, *self.past[&registry.version], "equal versions, equal contents");
            }
            Parcel::Failure => node.synced.on_failure(now_ms),
            Parcel::Gossip(version) if version > node.decided.state.registry.version => {
                node.synced.on_gossip(now_ms, id(from), version);
            }
            Parcel::Gossip(_) => {}
        }
    }

    fn answer_waiting(&mut self, at: usize) {
        for (asker, having, until_ms) in std::mem::take(&mut self.nodes[at].waiting) {
            let node = &mut self.nodes[at];
            let news = node.sync_source.news_for(&having, &node.decided);
            let is_over = self.now_ms >= until_ms;
            match news.or_else(|| is_over.then(|| node.sync_source.no_news(&node.decided))) {
                Some(news) => self.send(at, asker, || Parcel::News(Box::new(news.clone()))),
                None => node.waiting.push((asker, having, until_ms)),
            }
        }
    }

    fn decide(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        // Members get everything from Raft.
        if at < MEMBERS || !node.is_up {
            return;
        }
        let situation = Situation { newest: &node.decided, version_of_raft: 0, seeds: &[] };
        if let Next::Ask(target) = node.synced.next(self.now_ms, &situation) {
            let having = node.synced.having(&node.decided.state.registry);
            let target = (0..NODES).find(|other| id(*other) == target).expect("a node of this world");
            self.questions += 1;
            self.send(at, target, || Parcel::Question(having.clone()));
        }
    }

    fn stop(&mut self, node: usize) {
        self.nodes[node].is_up = false;
        self.nodes[node].waiting.clear();
    }

    fn start(&mut self, node: usize) {
        self.nodes[node].is_up = true;
        if node < MEMBERS {
            self.nodes[node].decided = self.newest();
        }
    }
}

#[test]
fn every_change_and_every_new_leader_reaches_all_nodes_at_once_without_gossip() {
    let mut world = World::new(1);
    world.gossips = false;
    world.questions = 0;
    for round in 0..50 {
        if round % 10 == 9 {
            world.leader = (world.leader + 1) % VOTERS;
            world.commit(None);
        } else {
            world.commit_any();
        }
        let took_ms = world.run_until_equal(1000);
        assert!(took_ms <= 4 * DELAY_MS_MAX as u64, "{took_ms} ms in round {round}");
    }
    let synced = NODES - MEMBERS;
    assert!(world.questions <= 60 * synced, "{} questions for 50 changes", world.questions);
    // While nothing changes, each node asks once in a pause.
    world.questions = 0;
    world.run(10 * Settings::new(NODE_TIMEOUT_MS).sync_pause_ms());
    assert!((8 * synced..=10 * synced).contains(&world.questions), "{} questions", world.questions);
}

#[test]
fn nodes_that_stay_behind_change_their_source() {
    let mut world = World::new(2);
    // Two silent members and one that refuses connections: most nodes have to change their sync source.
    [1, 3, 4].into_iter().for_each(|member| world.stop(member));
    world.commit_any();
    let took_ms = world.run_until_equal(5000);
    assert!(took_ms <= 600, "{took_ms} ms");
}

#[test]
fn without_any_member_of_the_group_the_newest_registry_still_spreads() {
    let mut world = World::new(3);
    world.commit_any();
    // The members stop when one node has the change.
    while world
        .nodes
        .iter()
        .skip(MEMBERS)
        .all(|node| node.decided.state.registry.version < world.registry.version)
    {
        world.run(1);
    }
    (0..MEMBERS).for_each(|member| world.stop(member));
    world.in_flight.clear();
    world.run(10_000);
    let version = world.registry.version;
    assert!(world.nodes.iter().skip(MEMBERS).all(|node| node.decided.state.registry.version == version));
}

#[test]
fn all_nodes_come_to_the_same_registry_through_losses_deaths_and_older_members() {
    for seed in 1..=30 {
        let mut world = World::new(seed);
        (world.lost, world.twice) = (20, 10);
        let older = world.random.below(MEMBERS);
        world.nodes[older].is_older = true;
        for _ in 0..100 {
            world.commit_any();
            let pause_ms = world.random.below(60) as u64;
            world.run(pause_ms);
            let node = world.random.below(NODES);
            match world.random.below(10) {
                0 if node != world.leader => world.stop(node),
                1 | 2 => world.start(node),
                _ => {}
            }
        }
        (0..NODES)
            .filter(|node| !world.nodes[*node].is_up)
            .collect::<Vec<_>>()
            .into_iter()
            .for_each(|node| world.start(node));
        (world.lost, world.twice) = (0, 0);
        let took_ms = world.run_until_equal(5000);
        assert!(took_ms <= 3000, "seed {seed}: {took_ms} ms");
    }
}

#[test]
fn a_delta_that_lacks_a_change_is_noticed_and_everything_is_taken_anew() {
    let mut world = World::new(4);
    for leaves_out in [false, true] {
        world.leaves_out = leaves_out;
        for round in 0..20 {
            world.commit(Some(Change::BumpEpoch { node: id(round % 2) }));
            world.run_until_equal(1000);
        }
        let noticed = if leaves_out { 20 } else { 0 };
        assert!(world.nodes[MEMBERS..].iter().all(|node| node.synced.times_wrong() == noticed));
    }
}

#[test]
fn a_node_that_starts_with_a_wrong_registry_of_the_newest_version_gets_the_right_one() {
    let mut world = World::new(5);
    let right = world.nodes[NODES - 1].decided.state.registry.clone();
    let mut wrong = Registry::clone(&right);
    wrong.shards.pop_first();
    let node = &mut world.nodes[NODES - 1];
    node.decided.state.registry = Arc::new(wrong);
    node.synced = SyncSchedule::new(id(NODES - 1), Settings::new(NODE_TIMEOUT_MS), 1);
    world.run_until_equal(1000);
    assert_eq!(world.nodes[NODES - 1].decided.state.registry, right);
}
