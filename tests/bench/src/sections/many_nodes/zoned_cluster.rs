//! A cluster of holdfast or of a peer in three zones, in which each master has one replica.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_harness::cluster::text_of;
use holdfast_harness::cluster_view;
use holdfast_harness::process::Node;
use holdfast_protocol::node_line::NodeLine;

use crate::machine::cpu_seconds;
use crate::programs::Kind;
use crate::servers::OPTIONS;

const ZONES: usize = 3;
/// holdfast is told that the nodes run on this many machines.
const MACHINES: usize = 12;
/// How long the cluster may take to reach a state.
const TIMEOUT: Duration = Duration::from_secs(180);
/// The pause between two questions about the cluster's state. Answering costs the nodes processor time.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The nodes are killed, and their directories are removed, when this is dropped.
pub struct ZonedCluster {
    kind: Kind,
    /// The node with index `i` is in zone `i % 3`.
    nodes: Vec<Node>,
    directory: tempfile::TempDir,
}

impl ZonedCluster {
    /// Starts `count` empty nodes in a new directory inside `below`.
    ///
    /// # Errors
    /// When the directory cannot be created.
    pub fn start(kind: Kind, count: usize, below: &Path) -> Result<Self> {
        let directory = tempfile::tempdir_in(below).context("cannot create the cluster's directory")?;
        let mut cluster = Self { kind, nodes: Vec::new(), directory };
        cluster.nodes = (0..count).map(|index| cluster.stopped_node(index)).collect();
        cluster.start_stopped_nodes();
        Ok(cluster)
    }

    /// Each zone has its own address, because `redis-cli --cluster create` knows no other failure domain.
    fn stopped_node(&self, index: usize) -> Node {
        let zone = index % ZONES;
        let host = Ipv4Addr::new(127, 0, 0, 1 + zone as u8);
        let own_options = if self.kind.is_holdfast() {
            format!(
                "--wal-segment-size 2mb --cluster-secret the-secret-of-many-nodes \
                 --availability-zone zone{zone} --cluster-zone machine{}",
                index % MACHINES
            )
        } else {
            format!("--bind-source-addr {host} --protected-mode no")
        };
        let options = format!("--cluster-enabled yes --cluster-announce-ip {host} {own_options}");
        let options = [OPTIONS, &Vec::from_iter(options.split(' '))].concat();
        let directory = self.directory.path().join(index.to_string());
        let mut node = Node::from_program(&self.kind.program().command(), &directory, &options);
        node.set_address(host, node.port);
        node
    }

    /// Starts all stopped nodes at once, and waits until they answer.
    pub fn start_stopped_nodes(&mut self) {
        self.nodes.iter_mut().filter(|node| !node.is_running()).for_each(Node::spawn);
        self.nodes.iter_mut().for_each(Node::wait_until_serves);
    }

    /// Kills all nodes of the first zone with SIGKILL.
    pub fn kill_zone(&mut self) {
        self.nodes.iter_mut().step_by(ZONES).for_each(Node::kill);
    }

    fn running(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.is_running())
    }

    /// The addresses of the running nodes.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.running().map(Node::address).collect()
    }

    /// The processor time that the running processes have used since they started, in seconds.
    ///
    /// # Errors
    /// When a node has ended by itself.
    pub fn cpu_seconds(&self) -> Result<f64> {
        self.running().map(|node| cpu_seconds(node.pid())).sum()
    }

    /// The process id of the node that this line of CLUSTER NODES describes.
    pub fn pid_of(&self, line: &NodeLine) -> u32 {
        self.running().find(|node| node.port == line.port).expect("the line names a running node").pid()
    }

    /// All members, as the last node sees them. That node is not in the zone that gets killed.
    ///
    /// # Errors
    /// When the node does not answer.
    pub fn lines(&self) -> Result<Vec<NodeLine>> {
        Ok(cluster_view::nodes(self.nodes.last().context("there are no nodes")?.address())?)
    }

    /// Forms the cluster with the command that the server's manual names, and waits until it is in sync.
    ///
    /// # Errors
    /// When the command fails, or the cluster does not get in sync.
    pub fn form(&self) -> Result<()> {
        let addresses = self.addresses().into_iter().map(|address| address.to_string());
        let holdfast = self.kind.is_holdfast();
        let mut command = Command::new(if holdfast { &self.kind.program().program } else { "redis-cli" });
        command.args([if holdfast { "cluster" } else { "--cluster" }, "create"]).args(addresses);
        if !holdfast {
            command.args(["--cluster-replicas", "1", "--cluster-yes"]);
        }
        let output = command.stdin(Stdio::null()).output().context("cannot run the command that forms it")?;
        ensure!(output.status.success(), "the cluster was not formed: {}", text_of(&output));
        self.wait_until_in_sync()
    }

    /// Waits until no node suspects another one, and each replica has its master's data.
    ///
    /// # Errors
    /// When that takes too long.
    pub fn wait_until_in_sync(&self) -> Result<()> {
        // A node that is content is not asked again, so that all servers answer about as many questions.
        for node in &self.nodes {
            wait(|| cluster_view::complaint(node.address(), self.nodes.len()))?;
        }
        let is_behind = |line: &NodeLine| line.master.is_some() && !line.has("insync");
        wait(|| match self.lines() {
            Ok(lines) if self.kind.is_holdfast() => {
                lines.into_iter().find(is_behind).map(|line| format!("{} is not in sync", line.address()))
            }
            Ok(_) => None,
            Err(error) => Some(error.to_string()),
        })
    }

    /// Waits until running nodes serve all slots, and each of these nodes knows it.
    ///
    /// # Errors
    /// When that takes too long.
    pub fn wait_until_served(&self) -> Result<()> {
        let is_running = |line: &NodeLine| self.running().any(|node| node.port == line.port);
        let complaint = |node: &Node| -> Result<Option<String>> {
            let lines = cluster_view::nodes(node.address())?;
            if let Some(dead) = lines.iter().find(|line| !line.slots.is_empty() && !is_running(line)) {
                return Ok(Some(format!("the dead node {} still has slots", dead.address())));
            }
            let state = cluster_view::cluster_info(node.address(), "cluster_state")?.unwrap_or_default();
            Ok((state != "ok").then(|| format!("{} reports cluster_state:{state}", node.address())))
        };
        self.running()
            .try_for_each(|node| wait(|| complaint(node).unwrap_or_else(|error| Some(error.to_string()))))
    }
}

fn wait(mut complaint: impl FnMut() -> Option<String>) -> Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    while let Some(missing) = complaint() {
        if Instant::now() > deadline {
            bail!("waited {} s in vain: {missing}", TIMEOUT.as_secs());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// The bytes that this machine's open TCP connections have received, summed up by their local port. The
/// kernel counts them, so the result does not depend on what a server reports about itself.
///
/// # Errors
/// When `ss` of iproute2 is missing.
pub fn received_bytes_by_port() -> Result<BTreeMap<u16, u64>> {
    let arguments = ["--tcp", "--info", "--numeric", "--no-header", "--oneline", "state", "established"];
    let output = Command::new("ss").args(arguments).output().context("cannot run ss; install iproute2")?;
    ensure!(output.status.success(), "ss failed: {}", text_of(&output));
    let mut received = BTreeMap::new();
    for line in String::from_utf8_lossy(&output.stdout).lines() {
        let mut words = line.split_whitespace();
        let port = words.nth(2).and_then(|local| local.rsplit_once(':')?.1.parse::<u16>().ok());
        let bytes = words.find_map(|word| word.strip_prefix("bytes_received:")?.parse::<u64>().ok());
        *received.entry(port.with_context(|| format!("ss printed no port: {line}"))?).or_default() +=
            bytes.unwrap_or(0);
    }
    Ok(received)
}
