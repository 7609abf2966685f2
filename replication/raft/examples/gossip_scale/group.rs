//! Runs a cluster's metadata group, and the registry sync of all nodes outside the group, in virtual time.
//! Every node runs its real code (`member.rs`) on a simulated machine. The network between the machines is
//! simulated, too.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use holdfast_cluster::membership::join::seeds;
use holdfast_cluster::{Change, Header, NodeRecord, Registry};
use holdfast_ids::{Epoch, NodeId};
use holdfast_raft::GroupState;
use holdfast_storage::platform::simulation::{InstalledWorld, disk, install};
use tokio::sync::mpsc;
use turmoil::Sim;

use crate::member::{self, Past, Request, Start};
use crate::system::System;
use crate::world::DELAY_MS_MAX;

/// No event takes longer than this many node timeouts.
const TIMEOUT: u64 = 10;
/// Longer than any measurement.
const SIMULATION_TIME: Duration = Duration::from_secs(1 << 30);
/// Messages that may wait in a connection.
const CONNECTION_QUEUE: usize = 4096;

type Task = Pin<Box<dyn Future<Output = ()>>>;

/// What was sent since the last event began.
#[derive(Clone, Copy, Default, Debug)]
pub struct Sent {
    /// Messages between nodes: requests, answers, and the hellos of new connections.
    pub messages: u64,
    /// Their bytes, with the frames.
    pub bytes: u64,
    /// Bytes that the leader sent.
    pub bytes_of_leader: u64,
}

/// One node, seen from outside.
struct Member {
    id: NodeId,
    /// `None` if the node was killed.
    requests: Option<mpsc::UnboundedSender<Request>>,
    /// What the group has decided, as far as this node knows.
    state: GroupState,
}

/// The group and registry sync.
pub struct Group {
    sim: Sim<'static>,
    /// For each machine, a channel that starts tasks on it.
    machines: BTreeMap<IpAddr, mpsc::UnboundedSender<Task>>,
    members: Vec<Member>,
    /// What nodes have learned in the present millisecond.
    news: Rc<RefCell<Vec<(usize, GroupState)>>>,
    /// A pending join: the joining node, and the member through which it joins. Cleared when that member sees
    /// the admission.
    joining: Option<(usize, usize)>,
    node_timeout_ms: u64,
    system: Rc<System>,
    /// Must be dropped last: the nodes use it while they are dropped.
    _installed: InstalledWorld,
}

impl Group {
    /// Restarts all nodes of a stopped cluster whose last registry was `registry`. Returns when all of them
    /// know the new leader.
    ///
    /// # Panics
    /// When they elect none.
    pub fn start(records: &[NodeRecord], registry: &Registry, node_timeout_ms: u64, seed: u64) -> Self {
        fastrand::seed(seed);
        let system = System::new(seed);
        let _installed = install(system.clone());
        let sim = turmoil::Builder::new()
            .rng_seed(seed)
            .simulation_duration(SIMULATION_TIME)
            .tick_duration(Duration::from_millis(1))
            .min_message_latency(Duration::from_millis(1))
            .max_message_latency(Duration::from_millis(DELAY_MS_MAX as u64))
            .tcp_capacity(CONNECTION_QUEUE)
            .build();
        let mut group = Self {
            sim,
            machines: BTreeMap::new(),
            members: Vec::new(),
            news: Rc::default(),
            joining: None,
            node_timeout_ms,
            system,
            _installed,
        };
        let past = Rc::new(Past::new(registry));
        for record in records {
            group.start_node(record.clone(), Some(past.clone()));
        }
        group.run_until("a new leader", |group| group.all_know(|state| state.leader.is_some()));
        group
    }

    /// Starts a node on its machine. Returns its number.
    fn start_node(&mut self, record: NodeRecord, past: Option<Rc<Past>>) -> usize {
        let at = self.members.len();
        self.members.push(Member { id: record.id, requests: None, state: GroupState::default() });
        self.run_node(at, record, past);
        at
    }

    /// Starts a node that was killed again, with the state that it has on its disk.
    pub fn restart(&mut self, node: usize, record: NodeRecord) {
        self.run_node(node, record, None);
    }

    fn run_node(&mut self, at: usize, record: NodeRecord, past: Option<Rc<Past>>) {
        let ip: IpAddr = record.address.ip.parse().expect("a machine's address");
        let (sender, requests) = mpsc::unbounded_channel();
        self.members[at].requests = Some(sender);
        let directory = format!("{}/{ip}/{at}", disk::ROOT).into();
        let start = Start { record, directory, past, node_timeout_ms: self.node_timeout_ms };
        let news = self.news.clone();
        let report = move |state| news.borrow_mut().push((at, state));
        let run = self.system.clone().run_node(at, member::run(start, requests, report));
        self.machine(ip).send(Box::pin(run)).expect("the machine runs");
    }

    fn machine(&mut self, ip: IpAddr) -> &mpsc::UnboundedSender<Task> {
        let Self { machines, sim, .. } = self;
        machines.entry(ip).or_insert_with(|| {
            let (sender, mut tasks) = mpsc::unbounded_channel::<Task>();
            sim.client(ip, async move {
                while let Some(task) = tasks.recv().await {
                    tokio::task::spawn_local(task);
                }
                Ok(())
            });
            sender
        })
    }

    /// The node that leads.
    ///
    /// # Panics
    /// When no node knows a leader.
    pub fn leader(&self) -> NodeId {
        self.members.iter().find_map(|member| member.state.leader).expect("the group has a leader")
    }

    /// Whether `is_so` holds for the `GroupState` of every running node.
    pub fn all_know(&self, is_so: impl Fn(&GroupState) -> bool) -> bool {
        let mut running = self.members.iter().filter(|member| member.requests.is_some());
        running.all(|member| is_so(&member.state))
    }

    /// What was sent since the last call.
    pub fn take_sent(&self) -> Sent {
        let leader = self.leader();
        let mut sent = Sent::default();
        for (node, frames) in self.system.take_sent() {
            sent.messages += frames.count;
            sent.bytes += frames.bytes;
            sent.bytes_of_leader += if self.members[node].id == leader { frames.bytes } else { 0 };
        }
        sent
    }

    /// Kills a node.
    pub fn kill(&mut self, node: usize) {
        self.members[node].requests = None;
    }

    /// A node proposes a change.
    pub fn propose(&self, node: usize, change: Change) {
        self.request(node, Request::Propose(change));
    }

    /// Starts `node` and joins it to this cluster. The member `through` proposes its admission, and then
    /// gives it the seed nodes.
    pub fn join(&mut self, through: usize, node: NodeRecord) {
        let joining = self.start_node(node.clone(), None);
        self.joining = Some((joining, through));
        self.propose(through, Change::AddNode { node, epoch: Epoch::ZERO, claims: Vec::new() });
    }

    /// Gossip arrived at a node. It may show that the sender has a newer registry.
    pub fn on_gossip(&self, node: usize, header: &Header) {
        if header.registry_version > self.members[node].state.registry.version {
            self.request(node, Request::Gossip(Box::new(header.clone())));
        }
    }

    /// A node notices that the process of another one has ended.
    pub fn note_ended(&self, node: usize, ended: NodeId) {
        self.request(node, Request::Ended(ended));
    }

    fn request(&self, node: usize, request: Request) {
        if let Some(requests) = &self.members[node].requests {
            requests.send(request).ok();
        }
    }

    /// Lets a millisecond pass. Returns what nodes have learned.
    ///
    /// # Panics
    /// When a machine has failed.
    pub fn pass_millisecond(&mut self) -> Vec<(usize, GroupState)> {
        self.sim.step().expect("the machines run");
        let news = self.news.take();
        for (node, state) in &news {
            self.members[*node].state = state.clone();
        }
        self.welcome();
        news
    }

    /// Lets the joining node begin as soon as the member through which it joins knows that it was admitted.
    fn welcome(&mut self) {
        let Some((joining, through)) = self.joining else { return };
        let registry = &self.members[through].state.registry;
        if registry.nodes.contains_key(&self.members[joining].id) {
            self.request(joining, Request::Join(registry.cluster, seeds(registry)));
            self.joining = None;
        }
    }

    /// Lets time pass until `is_done`. Returns how many milliseconds that took.
    ///
    /// # Panics
    /// When it takes longer than ten node timeouts.
    pub fn run_until(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) -> u64 {
        let mut ms = 0;
        while !is_done(self) {
            assert!(ms < TIMEOUT * self.node_timeout_ms, "waited in vain for {what}");
            self.pass_millisecond();
            ms += 1;
        }
        ms
    }
}
