//! One run from one seed: the cluster, its clients, and the faults, simulated in steps of a millisecond.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::net::IpAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use holdfast_ids::{LogPoint, ShardId, SlotId};
use holdfast_storage::platform::simulation::disk::{Disk, Faults, machine_disk};
use holdfast_storage::platform::simulation::{InstalledWorld, install};
use tokio::sync::mpsc;
use turmoil::Sim;

use super::archive::Archive;
use super::conditions::Conditions;
use super::coverage::Coverage;
use super::layout::Layout;
use super::network::{LATENCY, Network};
use super::nodes::NodeHost;
use super::sick_links::{LinkSickness, SickLinks};
use super::snapshot::DiskSnapshot;
use super::trace::{NodeLog, Trace, has_panicked, note};
use super::world::SimulatedWorld;

/// Names of the hosts on which clients run.
pub const CLIENT_HOSTS: [&str; 2] = ["c0", "c1"];
/// Name of the operator's host. The network never has faults there.
const OPERATOR: &str = "operator";

/// How often nodes with the same log position are compared, in ms.
const COMPARED_MS: u128 = 50;

/// Average time between two pauses of a node on a busy machine, in ms.
const STARVED_EVERY_MS: u64 = 2000;

type Job = Pin<Box<dyn Future<Output = ()>>>;

/// A cluster in a simulated world.
pub struct Simulation {
    /// The seed that determines the whole run.
    pub seed: u64,
    /// How the nodes are spread over shards and machines.
    pub layout: Layout,
    /// How slow disks, links and processors are.
    pub conditions: Conditions,
    /// The nodes.
    pub nodes: Vec<Rc<NodeHost>>,
    /// Random numbers for everything outside the nodes.
    pub rng: fastrand::Rng,
    /// The trace of the run.
    pub trace: Rc<Trace>,
    /// The faults of the network.
    pub network: Network,
    /// Counts of faults, effects and checks.
    pub coverage: Coverage,
    /// Slots whose data are compared, all the time, between nodes with the same log position.
    pub watched: Vec<SlotId>,
    /// Nodes that lose a message now and then.
    pub flickering: Vec<usize>,
    /// Nodes that are killed and started again, over and over.
    pub restarting: Vec<usize>,
    /// Processes that were started on copies of nodes' directories, running or not.
    pub copies: Vec<Rc<NodeHost>>,
    /// Older copies of nodes' directories.
    pub backups: BTreeMap<usize, DiskSnapshot>,
    /// Slots that a node was told to take from their owner: the node, the first and the last slot.
    pub given_up: Vec<(usize, u16, u16)>,
    /// Number of commands of a [`crate::simulation::operator_errors::OperatorError`] that are not answered
    /// yet.
    pub unanswered: Rc<Cell<usize>>,
    /// Whether a round of faults is under way.
    pub in_fault_round: bool,
    /// The log position of each shard when its members were last compared.
    pub compared: BTreeMap<ShardId, LogPoint>,
    /// The nodes' clock, random numbers and tasks.
    pub world: Rc<SimulatedWorld>,
    /// The archive, if the nodes have one.
    pub archive: Option<Archive>,
    jobs: Vec<mpsc::UnboundedSender<Job>>,
    without_power: BTreeSet<usize>,
    sim: Sim<'static>,
    _log: tracing::subscriber::DefaultGuard,
    // Must be dropped last: the nodes may use it while they are dropped.
    _installed: InstalledWorld,
}

impl Simulation {
    /// A simulation of nodes that are not started yet, each with its options, and of hosts for clients.
    pub fn new(seed: u64, layout: Layout, options: &[Vec<String>]) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        fastrand::seed(rng.u64(..));
        let trace = Trace::start();
        let log = tracing::subscriber::set_default(NodeLog::new(tracing::Level::INFO));
        let world = SimulatedWorld::new(rng.u64(..), layout.nodes(), trace.clone());
        let installed = install(world.clone());
        let mut sim = turmoil::Builder::new()
            .rng_seed(rng.u64(..))
            .epoch(std::time::UNIX_EPOCH + Duration::from_secs(1_767_225_600))
            .simulation_duration(Duration::from_secs(1 << 30))
            .tick_duration(Duration::from_millis(1))
            .min_message_latency(LATENCY.0)
            .max_message_latency(LATENCY.1)
            .tcp_capacity(4096)
            .enable_random_order()
            .build();
        let node = |index: usize| NodeHost::new(index, layout.machine(index), &options[index]);
        let nodes: Vec<Rc<NodeHost>> = (0..layout.nodes()).map(node).collect();
        let mut jobs = Vec::new();
        for host in CLIENT_HOSTS.into_iter().chain([OPERATOR]) {
            let (sender, receiver) = mpsc::unbounded_channel::<Job>();
            jobs.push(sender);
            let receiver = Rc::new(RefCell::new(Some(receiver)));
            sim.host(host, move || {
                let receiver = receiver.clone();
                async move {
                    let mut receiver = receiver.borrow_mut().take().expect("a host of clients starts once");
                    while let Some(job) = receiver.recv().await {
                        tokio::task::spawn_local(job);
                    }
                    Ok(())
                }
            });
        }
        let network = Network::default();
        let without_power = BTreeSet::new();
        let (_log, _installed) = (log, installed);
        Self {
            seed,
            layout,
            conditions: Conditions::default(),
            nodes,
            rng,
            trace,
            network,
            coverage: Coverage::default(),
            watched: Vec::new(),
            flickering: Vec::new(),
            restarting: Vec::new(),
            copies: Vec::new(),
            backups: BTreeMap::new(),
            given_up: Vec::new(),
            unanswered: Rc::default(),
            in_fault_round: false,
            compared: BTreeMap::new(),
            world,
            archive: None,
            jobs,
            without_power,
            sim,
            _log,
            _installed,
        }
    }

    /// Starts all nodes for the first time.
    pub fn start_all(&mut self) {
        self.nodes.clone().iter().for_each(|node| self.start_host(node));
    }

    /// Starts a node on a new host.
    pub fn start_host(&mut self, node: &Rc<NodeHost>) {
        let run = node.clone();
        self.sim.host(node.name.as_str(), move || run.clone().run());
        node.ip.set(Some(self.sim.lookup(node.name.as_str())));
    }

    /// Starts a program on a new host, which has no disk.
    pub fn start_program<F: Future<Output = ()> + 'static>(
        &mut self,
        host: &str,
        program: impl Fn() -> F + 'static,
    ) {
        self.sim.host(host, move || {
            let run = program();
            async move {
                run.await;
                Ok(())
            }
        });
    }

    /// Kills the program of such a host, or starts it again.
    pub fn set_running(&mut self, host: &str, is_running: bool) {
        note(format_args!("FAULT {} {host}", if is_running { "over: start" } else { "kill -9" }));
        if is_running { self.sim.bounce(host) } else { self.sim.crash(host) }
    }

    /// Makes each message between two hosts take this long.
    pub fn set_distance(&mut self, a: &str, b: &str, way: Duration) {
        self.sim.set_link_latency(a, b, way);
    }

    /// Simulated time since the beginning.
    pub fn elapsed(&self) -> Duration {
        self.sim.elapsed()
    }

    /// Simulates one millisecond.
    ///
    /// # Panics
    /// When a node or a client has panicked, or when two nodes with the same log position hold different
    /// data.
    pub fn step(&mut self) {
        self.trace.set_now_us(self.sim.elapsed().as_micros() as u64);
        self.network.lose_packets(&self.sim, &mut self.rng);
        self.starve_nodes();
        self.sim.step().expect("hosts tell of their end by themselves");
        self.world.take_early_byte().inspect(|finding| panic!("{finding}"));
        assert!(!has_panicked(), "something panicked in the simulation");
        match self.world.two_copies.borrow_mut().check(self.sim.elapsed()) {
            Ok(0) => {}
            Ok(checked) => self.coverage.add("second-copies", checked),
            Err(finding) => panic!("{finding}"),
        }
        if let Some(archive) = &mut self.archive {
            archive.read_clocks(self.nodes.len());
        }
        if self.elapsed().as_millis().is_multiple_of(COMPARED_MS) {
            let watched = std::mem::take(&mut self.watched);
            self.check_equal_positions(&watched).unwrap_or_else(|finding| panic!("{finding}"));
            self.watched = watched;
            let (at, nodes) = (self.elapsed().as_millis() as u64, self.nodes.iter());
            if let Some(archive) = self.archive.as_mut().filter(|_| !self.watched.is_empty()) {
                // A process on a copy of a directory may have taken its node's place, and be a master now.
                let stores = nodes.clone().chain(&self.copies).filter_map(|node| node.store());
                archive.note(at, self.watched[0], nodes.len(), stores);
            }
        }
    }

    /// Puts these conditions in force.
    pub fn set_conditions(&mut self, conditions: Conditions) {
        note(format_args!("FAULT from now on: {conditions:?}"));
        self.conditions = conditions;
        for node in 0..self.nodes.len() {
            let directory = self.nodes[node].directory();
            let machine = directory.parent().expect("a node's directory is on a machine");
            self.disk(node).set_faults(machine, Faults { sync_delay: conditions.sync, ..Faults::default() });
            (0..node).for_each(|other| self.set_node_latency(node, other, LATENCY.1));
        }
    }

    /// Takes the processor from a node now and then.
    fn starve_nodes(&mut self) {
        let (now, is_busy) = (self.sim.elapsed(), !self.conditions.pause.is_zero());
        for node in &self.nodes {
            node.end_starving(now);
            if let Some((stands, runs)) = node.stutter.get()
                && (now.as_millis() as u64).is_multiple_of(stands + runs)
            {
                node.starved_until.set(Some(now + Duration::from_millis(stands)));
            }
            if is_busy && node.starved_until.get().is_none() && self.rng.u64(..STARVED_EVERY_MS) == 0 {
                node.starved_until.set(Some(now + self.conditions.pause.mul_f64(self.rng.f64())));
            }
        }
    }

    /// Simulates this much time.
    pub fn run_for(&mut self, time: Duration) {
        let end = self.elapsed() + time;
        while self.elapsed() < end {
            self.step();
        }
    }

    /// Simulates a random time, in ms.
    pub fn run_for_a_moment(&mut self, millis: std::ops::Range<u64>) {
        let millis = self.rng.u64(millis);
        self.run_for(Duration::from_millis(millis));
    }

    /// Lets time pass until `is_so` returns true, for at most `timeout`.
    pub fn run_until(&mut self, timeout: Duration, is_so: impl Fn(&Self) -> bool) {
        let end = self.elapsed() + timeout;
        while self.elapsed() < end && !is_so(self) {
            self.step();
        }
    }

    /// Starts a client's task on one of the clients' hosts.
    pub fn start_client(&self, index: usize, task: impl Future<Output = ()> + 'static) {
        self.jobs[index % CLIENT_HOSTS.len()].send(Box::pin(task)).expect("the clients' hosts run");
    }

    /// Runs a task of the operator, while simulated time passes. `None` when it takes longer than `timeout`.
    pub fn run_as_operator<T: 'static>(
        &mut self,
        timeout: Duration,
        work: impl Future<Output = T> + 'static,
    ) -> Option<T> {
        let result = Rc::new(RefCell::new(None));
        let place = result.clone();
        let job = async move {
            let done = tokio::time::timeout(timeout, work).await.ok();
            *place.borrow_mut() = Some(done);
        };
        self.jobs[CLIENT_HOSTS.len()].send(Box::pin(job)).expect("the operator's host runs");
        loop {
            self.step();
            if let Some(done) = result.borrow_mut().take() {
                return done;
            }
        }
    }

    /// The disk of a node's machine.
    pub fn disk(&self, node: usize) -> std::sync::Arc<Disk> {
        machine_disk(&self.nodes[node].machine)
    }

    /// Kills a node with SIGKILL. The kernel closes its connections, and everything that it wrote is still
    /// there.
    pub fn kill(&mut self, node: usize) {
        self.kill_host(&self.nodes[node].clone());
    }

    /// As [`Self::kill`], for any host.
    pub fn kill_host(&mut self, host: &NodeHost) {
        note(format_args!("FAULT kill -9 {}", host.name));
        machine_disk(&host.machine).kill(&host.directory());
        self.sim.crash(host.name.as_str());
        host.set_down();
        self.world.end_process(host.index);
    }

    /// Cuts the power of a machine. All its nodes die without closing connections. Of what was not synced, a
    /// random part is lost.
    pub fn cut_power(&mut self, machine: usize) {
        let nodes = self.layout.on(machine);
        note(format_args!("FAULT power cut of m{machine}, nodes {nodes:?}"));
        for &node in &nodes {
            self.set_isolated(node, true);
            let name = self.nodes[node].name.clone();
            self.sim.crash(name.as_str());
            self.nodes[node].set_down();
            self.world.end_process(node);
            self.without_power.insert(node);
        }
        let lost = self.disk(nodes[0]).cut_power(&mut self.rng);
        self.coverage.add("sectors-lost", lost.lost.into());
        self.coverage.add("sectors-torn", lost.torn.into());
    }

    /// Destroys a machine. From now on it is silent: other nodes get no error when they connect to it.
    pub fn destroy(&mut self, machine: usize) {
        self.network.sick_links = None;
        self.cut_power(machine);
        let (destroyed, others) = self.hosts_on_and_off(machine);
        destroyed.iter().for_each(|a| others.iter().for_each(|b| self.sim.hold(*a, *b)));
    }

    /// Makes the links between a machine and the other machines sick, until the machine is destroyed.
    pub fn sicken_links(&mut self, machine: usize, sickness: LinkSickness) {
        let (sick, healthy) = self.hosts_on_and_off(machine);
        self.network.sick_links = Some(SickLinks::begin(&self.sim, sickness, &sick, &healthy));
    }

    /// The addresses of the nodes on a machine, and those of all other nodes.
    fn hosts_on_and_off(&self, machine: usize) -> (Vec<IpAddr>, Vec<IpAddr>) {
        let on: Vec<IpAddr> =
            self.layout.on(machine).iter().map(|node| self.nodes[*node].address().ip()).collect();
        let off = self.nodes.iter().map(|node| node.address().ip()).filter(|ip| !on.contains(ip)).collect();
        (on, off)
    }

    /// Cuts a node off from all nodes and clients, or ends that.
    pub fn set_isolated(&mut self, node: usize, is_cut: bool) {
        self.world.two_copies.borrow_mut().note_faulty(&[node]);
        let me = self.nodes[node].name.clone();
        for other in self.hosts() {
            if other != me {
                for (from, to) in [(&me, &other), (&other, &me)] {
                    if is_cut {
                        self.network.cut(&self.sim, from, to);
                    } else {
                        self.network.end_cut(&self.sim, from, to);
                    }
                }
            }
        }
    }

    /// Cuts the link from one host to another, or restores it.
    pub fn set_cut(&mut self, from: &str, to: &str, is_cut: bool) {
        if is_cut {
            self.network.cut(&self.sim, from, to);
        } else {
            self.network.end_cut(&self.sim, from, to);
        }
    }

    /// Makes the link between two hosts lose half of all packets, or ends that.
    pub fn set_lossy(&mut self, a: &str, b: &str, is_lossy: bool) {
        self.network.set_lossy(a, b, is_lossy);
    }

    /// Sets how long a message between two hosts may take.
    pub fn set_latency(&mut self, a: &str, b: &str, longest: Duration) {
        self.sim.set_link_max_message_latency(a, b, longest);
    }

    /// Sets how long a message between two nodes may take, in addition to the latency between their machines.
    pub fn set_node_latency(&mut self, a: usize, b: usize, longest: Duration) {
        let is_far = self.layout.machine(a) != self.layout.machine(b);
        let way = if is_far { self.conditions.round_trip / 2 } else { Duration::ZERO };
        let (a, b) = (self.nodes[a].name.as_str(), self.nodes[b].name.as_str());
        self.sim.set_link_latency(a, b, way + LATENCY.0);
        self.sim.set_link_max_message_latency(a, b, way + longest);
    }

    /// Holds the messages between two hosts back, or delivers them.
    pub fn set_held(&mut self, a: &str, b: &str, is_held: bool) {
        if is_held {
            self.network.hold(&self.sim, a, b);
        } else {
            self.network.end_hold(&self.sim, a, b);
        }
    }

    /// Names of all hosts of nodes and clients.
    pub fn hosts(&self) -> Vec<String> {
        let clients = CLIENT_HOSTS.iter().map(|host| (*host).to_owned());
        self.nodes.iter().map(|node| node.name.clone()).chain(clients).collect()
    }

    /// Starts a node that is down.
    pub fn restart(&mut self, node: usize) {
        if self.nodes[node].is_up() {
            return;
        }
        note(format_args!("FAULT over: start n{node}"));
        if self.without_power.remove(&node) {
            self.set_isolated(node, false);
        }
        let host = self.nodes[node].clone();
        host.restarts.update(|count| count + 1);
        // A node that ended by itself still has its files open.
        self.disk(node).kill(&host.directory());
        self.world.end_process(node);
        self.sim.bounce(host.name.as_str());
    }

    /// Pauses a node (SIGSTOP), or lets it go on (SIGCONT).
    pub fn set_paused(&mut self, node: usize, paused: bool) {
        note(format_args!("FAULT {} n{node}", if paused { "SIGSTOP" } else { "SIGCONT" }));
        self.world.two_copies.borrow_mut().note_faulty(&[node]);
        self.nodes[node].set_paused(paused);
    }

    /// Makes a node's checkpoints, copies and truncations rest up to this long after each step; `None` ends
    /// that.
    pub fn set_job_pause(&mut self, node: usize, rest: Option<Duration>) {
        self.world.set_job_pause(node, rest);
    }

    /// Sets the faults of a node's disk; `None` ends them.
    pub fn set_disk_faults(&mut self, node: usize, faults: Option<Faults>) {
        let directory = self.nodes[node].directory();
        match faults {
            Some(faults) => {
                let sync_delay = faults.sync_delay.max(self.conditions.sync);
                self.disk(node).set_faults(&directory, Faults { sync_delay, ..faults });
            }
            None => self.disk(node).clear_faults(&directory),
        }
    }

    /// A checksum of the trace and of the disks. Two runs with the same fingerprint have behaved identically.
    pub fn fingerprint(&self) -> u32 {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(self.trace.text().as_bytes());
        for node in 0..self.nodes.len() {
            hasher.update(&self.disk(node).fingerprint().to_le_bytes());
        }
        hasher.finalize()
    }
}
