//! Clusters of real processes. Usually six nodes are formed into three masters with one replica each, using
//! `redis-cli --cluster create`.
//!
//! With `HOLDFAST_TEST_PEER` in the environment, the nodes are processes of that peer: `valkey`, `redis` (the
//! newest), or a program such as `redis-server`. A test that fails on them is probably wrong itself.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use holdfast_ids::SlotId;
use holdfast_test_support::wait::{TIMEOUT, last_complaint};

use crate::client::{Client, Reply};
use crate::cluster_view::{self, complaint, has_slot, info_number};
#[cfg(feature = "full")]
use crate::network::Network;
use crate::peers::{Family, Peer};
use crate::process::{Binary, Node};
use crate::timers::Timers;

/// Where the clusters of a suite run: the binary under test, and a directory for the suite. The directory is
/// emptied before use and stays afterwards, for inspection.
#[derive(Clone, Copy)]
pub struct Suite {
    /// The binary under test: `env!("CARGO_BIN_EXE_holdfast-under-test")`.
    pub binary: Binary,
    /// The directory for temporary files: `env!("CARGO_TARGET_TMPDIR")`.
    pub target: &'static str,
    /// The suite's name.
    pub name: &'static str,
    /// The timers of its nodes. A test's own options override them.
    pub timers: Timers,
}

impl Suite {
    /// A suite with long timers.
    pub const fn new(binary: Binary, target: &'static str, name: &'static str) -> Self {
        Self { binary, target, name, timers: Timers::Long }
    }

    /// The same suite for tests that wait until a node is given up.
    pub const fn with_medium_timers(self) -> Self {
        Self { timers: Timers::Medium, ..self }
    }

    /// The same suite for tests that are about timers. Their names must begin with `timed_`.
    pub const fn with_short_timers(self) -> Self {
        Self { timers: Timers::Short, ..self }
    }

    /// The program that runs as the nodes.
    fn program(self) -> Peer {
        peer().unwrap_or_else(|| Peer::for_this_build(self.binary))
    }

    fn directory(self, name: &str) -> PathBuf {
        Path::new(self.target).join(self.name).join(name)
    }

    /// An empty directory within the suite's.
    pub fn empty_directory(self, name: &str) -> PathBuf {
        let directory = self.directory(name);
        if directory.exists() {
            std::fs::remove_dir_all(&directory).expect("what an earlier run left can be removed");
        }
        std::fs::create_dir_all(&directory).expect("the directory can be made");
        directory
    }
}

/// The program that runs as the nodes instead of holdfast, from `HOLDFAST_TEST_PEER`; `None` when that is not
/// set.
///
/// # Panics
/// When there is no such program.
pub fn peer() -> Option<Peer> {
    let name = std::env::var("HOLDFAST_TEST_PEER").ok().filter(|name| !name.is_empty())?;
    Some(Peer::named(&name).unwrap_or_else(|| panic!("HOLDFAST_TEST_PEER={name}: there is no such server")))
}

/// The nodes of a test, formed to a cluster or not yet.
pub struct ClusterUnderTest {
    /// The nodes, in the order of their start. In a cluster that was formed, the masters come first.
    pub nodes: Vec<Node>,
    directory: PathBuf,
    is_holdfast: bool,
}

/// Only a test that fails keeps its nodes' directories. Each node allocates 64 MB or more for its log, and
/// all tests together would leave 46 GB.
impl Drop for ClusterUnderTest {
    fn drop(&mut self) {
        self.nodes.clear();
        if !std::thread::panicking()
            && self.directory.exists()
            && let Err(error) = std::fs::remove_dir_all(&self.directory)
        {
            eprintln!("{} is left behind: {error}", self.directory.display());
        }
    }
}

impl ClusterUnderTest {
    fn without_nodes(program: &Peer, directory: PathBuf) -> Self {
        if directory.exists() {
            std::fs::remove_dir_all(&directory).expect("what an earlier run left can be removed");
        }
        Self { nodes: Vec::new(), directory, is_holdfast: program.family == Family::Holdfast }
    }

    /// Starts nodes that do not know each other.
    pub fn lone_nodes(suite: Suite, name: &str, count: usize, options: &[&str]) -> Self {
        let mut cluster = Self::without_nodes(&suite.program(), suite.directory(name));
        (0..count).for_each(|_| cluster.add_node(suite, options));
        cluster.nodes.iter_mut().for_each(Node::wait_until_serves);
        cluster
    }

    /// Nodes that do not run yet, so that a test can still choose their programs, addresses and data.
    pub fn stopped_nodes(suite: Suite, name: &str, count: usize, options: &[&str]) -> Self {
        let mut cluster = Self::lone_nodes(suite, name, 0, options);
        (0..count).for_each(|_| cluster.add_stopped_node(&suite.program(), suite.timers, options));
        cluster
    }

    /// Forms a cluster of three masters with a replica each on three machines of `network`: two nodes on each
    /// machine, master and replica of a shard on different ones.
    #[cfg(feature = "full")]
    pub fn formed_on(suite: Suite, name: &str, options: &[&str], network: &Network) -> Self {
        Self::formed_of(&suite.program(), suite.directory(name), suite.timers, options, Some(network))
    }

    /// Forms three masters with a replica each from nodes of `program`. With a `network` they are placed as
    /// in [`Self::formed_on`]; otherwise all run on this machine.
    #[cfg(feature = "full")]
    pub fn formed_of(
        program: &Peer,
        directory: PathBuf,
        timers: Timers,
        options: &[&str],
        network: Option<&Network>,
    ) -> Self {
        let mut cluster = Self::without_nodes(program, directory);
        for index in 0..6 {
            cluster.add_stopped_node(program, timers, options);
            let Some(network) = network else { continue };
            let (namespace, host) = network.machine(index % 3);
            cluster.nodes[index].move_to(namespace, host);
            // Protected mode would refuse clients from other machines.
            cluster.nodes[index].add_options(&["--protected-mode", "no"]);
            if cluster.is_holdfast {
                cluster.nodes[index].add_options(&["--cluster-secret", "a secret of these machines"]);
            }
            cluster.nodes[index].add_options(&["--cluster-announce-ip", &host.to_string()]);
        }
        cluster.restart_all();
        cluster.form();
        cluster
    }

    /// Forms a cluster of three masters with a replica each.
    pub fn formed(suite: Suite, name: &str, options: &[&str]) -> Self {
        let cluster = Self::lone_nodes(suite, name, 6, options);
        cluster.form();
        cluster
    }

    /// Forms a cluster of six nodes in three zones: each zone has one master and the replica of another
    /// zone's master. Returns `(master, replica)`, in the order of the masters' zones.
    pub fn on_three_machines(suite: Suite, name: &str, options: &[&str]) -> (Self, Vec<(usize, usize)>) {
        const ZONES: [&str; 3] = ["a", "b", "c"];
        let mut cluster = Self::lone_nodes(suite, name, 0, options);
        for zone in ZONES {
            cluster.add_node(suite, &[options, &["--cluster-zone", zone]].concat());
        }
        ZONES.iter().for_each(|_| cluster.add_node(suite, options));
        cluster.nodes.iter_mut().for_each(Node::wait_until_serves);
        cluster.form();
        let mut shards = cluster.shards(0);
        shards.sort_unstable();
        // Which node became whose replica is known only after forming.
        for (at, (master, replica)) in shards.iter().enumerate() {
            assert_eq!(*master, at, "the first nodes are the masters");
            cluster.nodes[*replica].add_options(&["--cluster-zone", ZONES[(at + 1) % ZONES.len()]]);
            cluster.stop(*replica);
            cluster.restart(*replica);
        }
        cluster.wait_until_whole();
        cluster.wait_replicas_caught_up();
        (cluster, shards)
    }

    /// The directory that has the directories of all nodes.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The directory of the node with this index. The node need not exist yet.
    pub fn directory_of(&self, index: usize) -> PathBuf {
        self.directory.join(index.to_string())
    }

    /// Starts one more node, without waiting until it answers.
    pub fn add_node(&mut self, suite: Suite, options: &[&str]) {
        self.add_stopped_node(&suite.program(), suite.timers, options);
        self.nodes.last_mut().expect("one was just added").spawn();
    }

    /// Starts one more node, and makes it a replica of a master. Returns its index.
    pub fn add_replica(&mut self, suite: Suite, options: &[&str], master: usize) -> usize {
        self.add_node(suite, options);
        let new = self.nodes.len() - 1;
        self.nodes[new].wait_until_serves();
        let (port, id) = (self.nodes[master].port.to_string(), self.id(master));
        assert!(self.ask(new, &["CLUSTER", "MEET", "127.0.0.1", &port]).is_ok());
        self.wait_until("the replica to join", TIMEOUT, || {
            let reply = self.ask(new, &["CLUSTER", "REPLICATE", &id]);
            (!reply.is_ok()).then(|| reply.to_string())
        });
        new
    }

    fn add_stopped_node(&mut self, program: &Peer, timers: Timers, options: &[&str]) {
        let directory = self.directory_of(self.nodes.len());
        // When an option is given twice, the last one wins.
        let options = &[&["--cluster-enabled", "yes"], timers.options(), options].concat()[..];
        let node = match program.family {
            Family::Holdfast => Node::from_program(&program.command(), &directory, options),
            Family::Valkey | Family::Redis => {
                let theirs = options.as_chunks::<2>().0.iter().filter(|pair| is_known_to_redis(pair[0]));
                let options: Vec<&str> = theirs.flatten().copied().collect();
                let mut node = Node::from_program(&program.command(), &directory, &options);
                node.add_options(&["--appendonly", "yes", "--save", "", "--enable-debug-command", "yes"]);
                node.add_options(&["--repl-diskless-sync-delay", "0"]);
                node
            }
        };
        self.nodes.push(node);
    }

    /// Forms the cluster with redis-cli, as an operator does, and waits until it is whole.
    pub fn form(&self) {
        let addresses = self.addresses();
        let mut args = vec!["--cluster", "create"];
        args.extend(addresses.iter().map(String::as_str));
        args.extend(["--cluster-replicas", "1", "--cluster-yes"]);
        let output = redis_cli(&args);
        assert!(output.status.success(), "{}\n{}", text_of(&output), self.logs());
        self.wait_until_whole();
    }

    /// `host:port` of every node.
    pub fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.address().to_string()).collect()
    }

    /// The data port of every node.
    pub fn ports(&self) -> Vec<u16> {
        self.nodes.iter().map(|node| node.port).collect()
    }

    /// A key `{prefix:number}` in a slot that this master serves. The whole key is a hash tag: other keys
    /// that contain it are in the same slot.
    pub fn key_served_by(&self, master: usize, prefix: &str) -> String {
        let nodes = cluster_view::nodes(self.nodes[master].address()).expect("the master answers");
        let myself = nodes.iter().find(|node| node.has("myself")).expect("a node sees itself");
        let mut keys = (0..10_000).map(|number| format!("{{{prefix}:{number}}}"));
        keys.find(|key| has_slot(myself, slot_of(key))).expect("the master serves slots")
    }

    /// The indices of the nodes that run.
    pub fn running(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|&index| self.nodes[index].is_running()).collect()
    }

    /// Waits until every running node sees all nodes, none failed, all slots served, and every replica
    /// follows.
    pub fn wait_until_whole(&self) {
        let count = self.nodes.len();
        self.wait_until("the cluster to be whole", TIMEOUT, || {
            self.running().into_iter().find_map(|index| {
                let port = self.nodes[index].port;
                complaint(self.nodes[index].address(), count).map(|text| format!("{port} {text}"))
            })
        });
    }

    /// Waits until every running node names three voters or more. The first node names them before the others
    /// do, and until then they cannot elect a leader without it.
    pub fn wait_for_three_voters(&self) {
        self.wait_until("three voters", TIMEOUT, || {
            let lacking = |index: usize| {
                let voters =
                    cluster_view::cluster_info(self.nodes[index].address(), "cluster_metadata_voters");
                let count = voters.ok().flatten().map_or(0, |ids| ids.split(',').count());
                (count < 3).then(|| format!("node {index} names {count}"))
            };
            self.running().into_iter().find_map(lacking)
        });
    }

    /// Waits until `complaint` returns `None`. When that takes longer than `timeout`, panics with the end of
    /// the nodes' logs.
    pub fn wait_until(&self, what: &str, timeout: Duration, complaint: impl FnMut() -> Option<String>) {
        if let Some(missing) = last_complaint(timeout, complaint) {
            panic!("waited {timeout:?} for {what}: {missing}\n{}", self.logs());
        }
    }

    /// The last 30 lines of every node's log.
    pub fn logs(&self) -> String {
        let mut text = String::new();
        for (index, node) in self.nodes.iter().enumerate() {
            let log = node.log();
            let lines: Vec<&str> = log.lines().collect();
            let tail = lines[lines.len().saturating_sub(30)..].join("\n  ");
            text.push_str(&format!("--- node {index} on port {}\n  {tail}\n", node.port));
        }
        text
    }

    /// Asserts that no node has logged an error or panicked: a cluster is designed to handle the faults of
    /// these tests, so they are not errors.
    pub fn assert_no_errors_logged(&self) {
        if !self.is_holdfast {
            return;
        }
        for (index, node) in self.nodes.iter().enumerate() {
            let log = node.log();
            let errors: Vec<&str> =
                log.lines().filter(|line| line.contains(" ERROR ") || line.contains("panicked at")).collect();
            assert!(errors.is_empty(), "node {index} on port {} says: {errors:#?}", node.port);
        }
    }

    /// A connection to a node.
    pub fn client(&self, index: usize) -> Client {
        self.nodes[index].client()
    }

    /// Sends a command to a node, on a new connection.
    pub fn ask(&self, index: usize, args: &[&str]) -> Reply {
        self.client(index).call(args)
    }

    /// Kills a node with SIGKILL.
    pub fn kill9(&mut self, index: usize) {
        self.nodes[index].kill();
    }

    /// Kills all running nodes at once, with SIGKILL.
    pub fn kill9_all(&mut self) {
        for index in self.running() {
            self.nodes[index].signal(libc::SIGKILL);
        }
        self.running().into_iter().for_each(|index| self.nodes[index].kill());
    }

    /// Stops a node with SIGTERM and waits for its end.
    pub fn stop(&mut self, index: usize) {
        let status = self.nodes[index].terminate();
        assert!(status.success(), "node {index} ended with {status}:\n{}", self.nodes[index].log());
    }

    /// Pauses a node with SIGSTOP: its connections stay open, but it does not answer.
    pub fn pause(&self, index: usize) {
        self.nodes[index].signal(libc::SIGSTOP);
    }

    /// Lets a paused node go on, with SIGCONT.
    pub fn resume(&self, index: usize) {
        self.nodes[index].signal(libc::SIGCONT);
    }

    /// Starts a stopped node and waits until it answers.
    pub fn restart(&mut self, index: usize) {
        self.nodes[index].start();
    }

    /// Starts all stopped nodes at once, and waits until they answer.
    pub fn restart_all(&mut self) {
        self.nodes.iter_mut().filter(|node| !node.is_running()).for_each(Node::spawn);
        self.nodes.iter_mut().for_each(Node::wait_until_serves);
    }

    /// The index of the node on a port.
    pub fn index_of(&self, port: u16) -> usize {
        self.nodes.iter().position(|node| node.port == port).expect("a node of this cluster")
    }

    /// The index of the node that serves a slot, according to the node `witness`.
    pub fn master_of_slot(&self, witness: usize, slot: u16) -> usize {
        let nodes = cluster_view::nodes(self.nodes[witness].address()).expect("the witness answers");
        let master = nodes.iter().find(|node| node.master.is_none() && has_slot(node, slot));
        self.index_of(master.expect("every slot is served").port)
    }

    /// The index of a master's replica, according to the node `witness`. Waits for one that has not failed:
    /// the news that a node is back may be overtaken by the news that it had failed.
    pub fn replica_of(&self, witness: usize, master: usize) -> usize {
        let mut port = None;
        self.wait_until("a replica that has not failed", TIMEOUT, || {
            let nodes = cluster_view::nodes(self.nodes[witness].address()).expect("the witness answers");
            let id = &nodes.iter().find(|node| node.port == self.nodes[master].port).expect("it is known").id;
            let replica = nodes.iter().find(|node| node.master.as_ref() == Some(id) && !node.has("fail"));
            port = replica.map(|replica| replica.port);
            port.is_none().then(|| format!("master {master} has none"))
        });
        self.index_of(port.expect("it was waited for"))
    }

    /// `(master, replica)` of every shard, according to the node `witness`.
    pub fn shards(&self, witness: usize) -> Vec<(usize, usize)> {
        let nodes = cluster_view::nodes(self.nodes[witness].address()).expect("the witness answers");
        let masters = nodes.iter().filter(|node| !node.slots.is_empty());
        masters
            .map(|node| self.index_of(node.port))
            .map(|index| (index, self.replica_of(witness, index)))
            .collect()
    }

    /// The node that leads the metadata group, as the node `witness` knows it; `None` for Redis, which has no
    /// such group.
    pub fn metadata_leader(&self, witness: usize) -> Option<usize> {
        let leader =
            cluster_view::cluster_info(self.nodes[witness].address(), "cluster_metadata_leader").ok()??;
        (0..self.nodes.len()).find(|&index| self.id(index) == leader)
    }

    /// Waits until every running node sees the node as master of its shard's slots, and the cluster as
    /// serving.
    pub fn wait_until_promoted(&self, promoted: usize) {
        let port = self.nodes[promoted].port;
        self.wait_until(&format!("all to see {port} as master"), TIMEOUT, || {
            self.running().into_iter().find_map(|index| {
                let own = self.nodes[index].address();
                let nodes = cluster_view::nodes(own).unwrap_or_default();
                let sees = nodes.iter().any(|node| node.port == port && !node.slots.is_empty());
                let state =
                    cluster_view::cluster_info(own, "cluster_state").ok().flatten().unwrap_or_default();
                (!sees || state != "ok").then(|| format!("{own}: sees it: {sees}, cluster_state:{state}"))
            })
        });
    }

    /// Whether a node says it is a master.
    pub fn is_master(&self, index: usize) -> bool {
        self.ask(index, &["ROLE"]).array()[0].text() == "master"
    }

    /// Waits until a node says it is a master.
    pub fn wait_until_master(&self, index: usize) {
        self.wait_until("a master", TIMEOUT, || {
            (!self.is_master(index)).then(|| format!("node {index} is none"))
        });
    }

    /// Waits until a node no longer says it is a master.
    pub fn wait_until_replica(&self, index: usize) {
        self.wait_until("a replica", TIMEOUT, || {
            self.is_master(index).then(|| format!("node {index} is master"))
        });
    }

    /// A node's id.
    pub fn id(&self, index: usize) -> String {
        self.ask(index, &["CLUSTER", "MYID"]).text()
    }

    /// Waits until every replica has applied what its master had written when this was called.
    pub fn wait_replicas_caught_up(&self) {
        for (master, replica) in self.shards(self.running()[0]) {
            self.wait_caught_up(master, replica);
        }
    }

    /// Waits until a replica has applied what its master had written when this was called, and is in sync, so
    /// that it may take over.
    pub fn wait_caught_up(&self, master: usize, replica: usize) {
        let offset = |index: usize, name: &str| info_number(self.nodes[index].address(), name);
        let goal = offset(master, "master_repl_offset").expect("the master answers");
        self.wait_until(&format!("replica {replica} to reach {goal}"), TIMEOUT, || {
            match offset(replica, "slave_repl_offset") {
                Ok(position) if position >= goal => None,
                position => Some(format!("it is at {position:?}")),
            }
        });
        if !self.is_holdfast {
            return;
        }
        let port = format!("port={},", self.nodes[replica].port);
        self.wait_until(&format!("replica {replica} to be in sync"), TIMEOUT, || {
            let info = self.ask(master, &["INFO", "replication"]).text();
            let line = info.lines().find(|line| line.contains(&port)).unwrap_or_default().to_owned();
            (!line.contains("in_sync=1")).then_some(line)
        });
    }

    /// A digest of all data of a node.
    pub fn digest(&self, index: usize) -> String {
        self.ask(index, &["DEBUG", "DIGEST"]).text()
    }

    /// Asserts that every replica has the same data as its master.
    pub fn assert_equal_digests(&self) {
        self.wait_replicas_caught_up();
        for (master, replica) in self.shards(self.running()[0]) {
            let digests = (self.digest(master), self.digest(replica));
            assert_eq!(digests.0, digests.1, "master {master}, replica {replica}\n{}", self.logs());
        }
    }
}

fn is_known_to_redis(option: &str) -> bool {
    let ours = [
        "--cluster-secret",
        "--cluster-lease-time",
        "--replica-lag-max",
        "--slow-replica-wait",
        "--wal-",
        "--checkpoint-",
    ];
    !ours.iter().any(|ours| option.starts_with(ours))
}

/// The slot of a key.
pub fn slot_of(key: &str) -> u16 {
    SlotId::from_key(key.as_bytes()).number()
}

/// Runs redis-cli.
pub fn redis_cli(args: &[&str]) -> Output {
    Command::new("redis-cli").args(args).output().expect("redis-cli is installed (redis-tools)")
}

/// What a program printed, on both streams.
pub fn text_of(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}
