//! What an operator does: forms the cluster as `holdfast up` does, looks at it, sends commands.

use std::net::SocketAddr;
use std::time::Duration;

use holdfast_ids::SlotId;
use holdfast_server::lifecycle::simulation::SHARDS_FOLLOW_FORMAT_LEVEL;
use tokio::time::sleep;

use super::connection::Connection;
use super::layout::Layout;
use super::nodes::PORT;
use super::run::Simulation;
use super::trace::note;
use crate::client::Reply;

/// How long one command may take.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);
/// How long forming the cluster may take.
const FORMING: Duration = Duration::from_secs(60);

/// One line of CLUSTER NODES.
#[derive(Clone, Debug)]
pub struct Line {
    /// The node's id.
    pub id: String,
    /// Its address for clients.
    pub address: SocketAddr,
    /// Flags, comma separated.
    pub flags: String,
    /// Its master's id, `-` for a master.
    pub master: String,
    /// The rest: times, epoch, link state, slots.
    pub rest: Vec<String>,
}

impl Line {
    fn parse(line: &str) -> Option<Self> {
        let mut words = line.split(' ');
        let id = words.next()?.to_owned();
        let address = words.next()?.split('@').next()?.parse().ok()?;
        let (flags, master) = (words.next()?.to_owned(), words.next()?.to_owned());
        Some(Self { id, address, flags, master, rest: words.map(str::to_owned).collect() })
    }

    /// Whether it is a master.
    pub fn is_master(&self) -> bool {
        self.flags.contains("master")
    }

    /// Whether the node that reports this line takes it for failed, or does not know it fully yet.
    pub fn is_failing(&self) -> bool {
        self.flags.contains("fail") || self.flags.contains("handshake") || self.flags.contains("noaddr")
    }

    /// Whether it has the slot of a key.
    pub fn serves(&self, key: &str) -> bool {
        let slot = SlotId::from_key(key.as_bytes()).number();
        self.ranges().into_iter().any(|(first, last)| first <= slot && slot <= last)
    }

    /// Its slots, the first and the last of each range.
    pub fn ranges(&self) -> Vec<(u16, u16)> {
        let range = |word: &String| {
            let (first, last) = word.split_once('-').unwrap_or((word, word));
            Some((first.parse().ok()?, last.parse().ok()?))
        };
        self.rest.iter().skip(4).filter_map(range).collect()
    }

    /// Whether it has slots.
    pub fn has_slots(&self) -> bool {
        self.rest.len() > 4
    }
}

/// Sends a command on a new connection.
///
/// # Errors
/// When the node does not answer, or answers with an error.
pub async fn ask(address: SocketAddr, args: Vec<String>) -> Result<Reply, String> {
    let mut connection = Connection::open(address, TIMEOUT).await.map_err(|error| error.to_string())?;
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    match connection.call(&args).await {
        Ok(Reply::Error(text)) => Err(text),
        Ok(reply) => Ok(reply),
        Err(error) => Err(error.to_string()),
    }
}

pub(super) fn args(text: &str) -> Vec<String> {
    text.split(' ').map(str::to_owned).collect()
}

/// CLUSTER NODES as a node sees it.
///
/// # Errors
/// As [`ask`].
pub async fn lines(address: SocketAddr) -> Result<Vec<Line>, String> {
    match ask(address, args("CLUSTER NODES")).await? {
        Reply::Bulk(text) => Ok(String::from_utf8_lossy(&text).lines().filter_map(Line::parse).collect()),
        other => Err(format!("CLUSTER NODES: {other}")),
    }
}

/// Checks whether the cluster is whole, as this node sees it: with `count` nodes, and `replicas_min` for each
/// master.
///
/// # Errors
/// What is missing.
pub async fn complaint(address: SocketAddr, count: usize, replicas_min: usize) -> Result<(), String> {
    let lines = lines(address).await?;
    if lines.len() != count {
        return Err(format!("it knows {} nodes", lines.len()));
    }
    if let Some(line) = lines.iter().find(|line| line.is_failing()) {
        return Err(format!("{} is {}", line.address, line.flags));
    }
    let Reply::Bulk(text) = ask(address, args("CLUSTER INFO")).await? else { return Err("no info".into()) };
    let text = String::from_utf8_lossy(&text).into_owned();
    for wanted in ["cluster_state:ok", "cluster_slots_assigned:16384"] {
        if !text.contains(wanted) {
            return Err(format!("it does not say {wanted}"));
        }
    }
    let me = lines.iter().find(|line| line.flags.contains("myself"));
    if me.is_some_and(|me| me.flags.contains("witness")) {
        return Ok(());
    }
    let Reply::Bulk(text) = ask(address, args("INFO replication")).await? else {
        return Err("no info".into());
    };
    let text = String::from_utf8_lossy(&text).into_owned();
    if text.contains("role:slave") && !text.contains("master_link_status:up") {
        return Err("it does not follow its master".into());
    }
    if text.contains("role:master") {
        let replicas = lines.iter().filter(|line| me.is_some_and(|me| line.master == me.id)).count();
        let in_sync = text.matches("in_sync=1").count();
        if in_sync < replicas.max(replicas_min) {
            return Err(format!("{in_sync} of its {replicas} replicas are in sync"));
        }
    }
    Ok(())
}

impl Simulation {
    /// The nodes' addresses for clients.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.address()).collect()
    }

    /// Sends a command, from the operator's host.
    ///
    /// # Errors
    /// When it fails.
    pub fn ask(&mut self, node: usize, command: &str) -> Result<Reply, String> {
        let (address, args) = (self.nodes[node].address(), args(command));
        self.run_as_operator(TIMEOUT * 3, ask(address, args))
            .unwrap_or_else(|| Err("no answer in time".into()))
    }

    /// Sends a command and notes the reply in the trace. Returns its text.
    pub fn send_command(&mut self, node: usize, command: &str) -> Option<String> {
        let reply = self.ask(node, command);
        note(format_args!("{command} at n{node}: {reply:?}"));
        reply.ok().map(|reply| reply.text())
    }

    /// Forms one cluster of the lone nodes: assigns slots, introduces the nodes to each other, and attaches
    /// replicas.
    ///
    /// # Panics
    /// When that fails or takes too long.
    pub fn form(&mut self) {
        let (addresses, layout) = (self.addresses(), self.layout);
        let formed = self.run_as_operator(FORMING, async move { form(&addresses, layout).await });
        formed.expect("the cluster is formed in time").expect("the cluster is formed");
        self.wait_until_whole(FORMING).expect("the cluster is whole after it was formed");
    }

    /// Waits until every node sees all nodes, none failed, all slots served, and every replica follows, in
    /// sync.
    ///
    /// # Errors
    /// What is missing when the time is over.
    pub fn wait_until_whole(&mut self, timeout: Duration) -> Result<(), String> {
        let addresses = self.addresses();
        let missing = std::rc::Rc::new(std::cell::RefCell::new(String::new()));
        let last = missing.clone();
        let whole = self.run_as_operator(timeout, async move {
            'again: loop {
                sleep(Duration::from_millis(100)).await;
                for address in &addresses {
                    if let Err(text) = complaint(*address, addresses.len(), 1).await {
                        *last.borrow_mut() = format!("{address}: {text}");
                        continue 'again;
                    }
                }
                return;
            }
        });
        whole.ok_or_else(|| missing.borrow().clone())
    }

    /// CLUSTER NODES as this node sees it; empty when it does not answer.
    pub fn lines_of(&mut self, node: usize) -> Vec<Line> {
        let address = self.nodes[node].address();
        self.run_as_operator(TIMEOUT, lines(address)).and_then(Result::ok).unwrap_or_default()
    }

    /// The ranges of slots that a node has as a master, by its own view.
    pub fn ranges_of(&mut self, node: usize) -> Vec<(u16, u16)> {
        let own = self.lines_of(node).into_iter().find(|line| line.flags.contains("myself"));
        own.map(|own| own.ranges()).unwrap_or_default()
    }

    /// The nodes that vote in the metadata group, as this node sees it; empty when it does not answer.
    pub fn voters(&mut self, node: usize) -> Vec<usize> {
        let (lines, addresses) = (self.lines_of(node), self.addresses());
        let Ok(Reply::Bulk(text)) = self.ask(node, "CLUSTER INFO") else { return Vec::new() };
        let text = String::from_utf8_lossy(&text).into_owned();
        let voters = text.lines().find_map(|line| line.strip_prefix("cluster_metadata_voters:"));
        let voters = voters.unwrap_or_default();
        let voters = lines.iter().filter(|line| voters.contains(&line.id));
        voters.filter_map(|line| addresses.iter().position(|address| *address == line.address)).collect()
    }

    /// The index of each shard's master and replicas, as the first node that answers sees it.
    pub fn shards(&mut self) -> Vec<(usize, Vec<usize>)> {
        let addresses = self.addresses();
        let up: Vec<usize> = (0..self.nodes.len())
            .filter(|&node| self.nodes[node].is_up() && !self.nodes[node].is_paused())
            .collect();
        for node in up {
            let address = addresses[node];
            let Some(Ok(lines)) = self.run_as_operator(TIMEOUT, lines(address)) else { continue };
            let index = |line: &Line| addresses.iter().position(|address| *address == line.address);
            let masters = lines.iter().filter(|line| line.is_master() && line.has_slots());
            return masters
                .filter_map(|master| {
                    let replicas = lines.iter().filter(|line| line.master == master.id).filter_map(index);
                    Some((index(master)?, replicas.collect()))
                })
                .collect();
        }
        Vec::new()
    }
}

async fn form(addresses: &[SocketAddr], layout: Layout) -> Result<(), String> {
    let masters = layout.shards();
    for (index, address) in addresses[..masters].iter().enumerate() {
        while ask(*address, args("PING")).await.is_err() {
            sleep(Duration::from_millis(50)).await;
        }
        let bound = |index: usize| (16_384 * index + masters / 2) / masters;
        let (first, last) = (bound(index), bound(index + 1) - 1);
        ask(*address, args(&format!("CLUSTER ADDSLOTSRANGE {first} {last}"))).await?;
    }
    if SHARDS_FOLLOW_FORMAT_LEVEL.get() && !layout.is_replica_set() {
        ask(addresses[0], args("HF.FINISHUPGRADE")).await?;
    }
    for address in &addresses[1..] {
        while ask(*address, args("PING")).await.is_err() {
            sleep(Duration::from_millis(50)).await;
        }
        let known = format!("CLUSTER MEET {} {PORT}", addresses[0].ip());
        ask(*address, args(&known)).await?;
    }
    for address in addresses {
        while lines(*address).await.map_or(0, |lines| lines.len()) < addresses.len() {
            sleep(Duration::from_millis(50)).await;
        }
    }
    let known = lines(addresses[0]).await?;
    for (index, address) in addresses[masters..].iter().enumerate() {
        let master = known.iter().find(|line| line.address == addresses[layout.home(masters + index)]);
        let master = master.ok_or("a master is unknown")?;
        let attached = ask(*address, args(&format!("CLUSTER REPLICATE {}", master.id))).await;
        // A witness refuses this. If it did not, a checker would find its keys.
        if !layout.is_witness(masters + index) {
            attached?;
        }
    }
    Ok(())
}
