//! The servers that are compared: a replica set, and the first peer with replicas, Sentinels or HAProxy.

use std::net::SocketAddr;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result};
use holdfast_harness::client::Client;
use holdfast_harness::cluster::Suite;
use holdfast_harness::network::Network;
use holdfast_harness::ports::free_port;
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::{NAME, ReplicaSet};
use holdfast_harness::timers::SHORT_NODE_TIMEOUT;
use holdfast_test_support::child::KillOnDrop;
use holdfast_test_support::wait::{TIMEOUT, wait_for};

use crate::programs::Kind;
use crate::sections::context::SectionContext;
use crate::servers::OPTIONS;

/// A formed replica set with the benchmark's options. Its first member is the master. On a network, each
/// member has a machine, and the node timeout is [`SHORT_NODE_TIMEOUT`] instead of the default.
pub fn replica_set(context: &SectionContext<'_>, members: usize, network: Option<&Network>) -> ReplicaSet {
    let set = unformed(context, members, network);
    if members == 2 {
        // Only one of two members votes, so `form` would wait in vain for a second voter.
        assert!(set.ask(0, &["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]).is_ok());
        set.join(1);
        set.wait_caught_up(0, 1);
    } else {
        set.form();
    }
    (0..members).for_each(|index| drop(set.service_client(index)));
    set
}

/// The running members of a [`replica_set`], before they have met.
pub fn unformed(context: &SectionContext<'_>, members: usize, network: Option<&Network>) -> ReplicaSet {
    let target = context.below.to_string_lossy().into_owned().leak();
    let suite = Suite::new(&Kind::Holdfast.program().program, target, "replica-set").with_short_timers();
    let options = [OPTIONS, &["--io-threads", "1", "--checkpoint-log-size", "64gb"]].concat();
    let mut set = ReplicaSet::stopped(suite, "members", members, &options);
    let default_timeout = holdfast_server::config::Config::default().cluster_node_timeout.to_string();
    for (index, node) in set.nodes.iter_mut().enumerate() {
        match network {
            None => node.add_options(&["--cluster-node-timeout", &default_timeout]),
            Some(network) => {
                move_to(node, network, index);
                node.add_options(&["--cluster-secret", "a secret of these machines"]);
            }
        }
    }
    set.restart_all();
    set
}

fn move_to(node: &mut Node, network: &Network, machine: usize) {
    let (namespace, host) = network.machine(machine);
    node.move_to(namespace, host);
    node.add_options(&["--protected-mode", "no"]);
}

/// Repeats a command until its reply has this text.
pub fn wait_for_text(address: SocketAddr, args: &[&str], text: &str) {
    wait_for(text, TIMEOUT, || match Client::connect(address).and_then(|mut client| client.try_call(args)) {
        Ok(reply) => Some(reply.flat()).filter(|reply| !reply.contains(text)),
        Err(error) => Some(error.to_string()),
    });
}

/// A master of this peer, followed by its replicas.
pub fn peers(context: &SectionContext<'_>, kind: Kind, count: usize, network: Option<&Network>) -> Vec<Node> {
    let options =
        [OPTIONS, &["--auto-aof-rewrite-percentage", "0", "--repl-diskless-sync-delay", "0"]].concat();
    let mut nodes: Vec<Node> = Vec::new();
    for index in 0..count {
        let directory = context.below.join(format!("peer-{}", free_port()));
        let mut node = Node::from_program(&kind.program().command(), &directory, &options);
        network.inspect(|network| move_to(&mut node, network, index));
        if let Some(master) = nodes.first().map(Node::address) {
            node.add_options(&["--replicaof", &master.ip().to_string(), &master.port().to_string()]);
        }
        node.start();
        nodes.push(node);
    }
    for replica in &nodes[1..] {
        wait_for_text(replica.address(), &["INFO", "replication"], "master_link_status:up");
    }
    nodes
}

/// A Sentinel of the first peer on each of three machines. They wait as long for a silent master as the
/// members of a replica set on a network do.
///
/// # Errors
/// When their configuration cannot be written.
pub fn sentinels(master: &Node, network: &Network) -> Result<Vec<Node>> {
    let (host, port, timeout_ms) = (master.address().ip(), master.port, SHORT_NODE_TIMEOUT.as_millis());
    let text = format!(
        "sentinel monitor {NAME} {host} {port} 2\nsentinel down-after-milliseconds {NAME} {timeout_ms}\n\
         sentinel failover-timeout {NAME} 10000\n"
    );
    let mut nodes = Vec::new();
    for machine in 0..3 {
        let directory = master.directory().join(format!("sentinel-{machine}"));
        let mut node = Node::from_program(&Kind::FIRST_PEER.program().command(), &directory, &["--sentinel"]);
        let config = directory.join("sentinel.conf");
        std::fs::write(&config, &text).context("cannot write a Sentinel's configuration")?;
        node.set_config(&config.to_string_lossy());
        move_to(&mut node, network, machine);
        node.start();
        nodes.push(node);
    }
    nodes.iter().for_each(|node| wait_for_text(node.address(), &["INFO"], "slaves=2,sentinels=3"));
    Ok(nodes)
}

/// HAProxy with one thread in front of one server; killed when dropped.
pub struct Haproxy {
    /// Its process.
    pub child: KillOnDrop,
    /// Its port, on 127.0.0.1.
    pub port: u16,
}

impl Haproxy {
    /// Starts it, and waits until it forwards.
    ///
    /// # Errors
    /// When it is not installed.
    pub fn before(server: &Node) -> Result<Self> {
        let (port, config) = (free_port(), server.directory().join("haproxy.cfg"));
        let text = format!(
            "global\n nbthread 1\n maxconn 200\nlisten all\n mode tcp\n timeout connect 10s\n timeout client 1h\n \
             timeout server 1h\n bind 127.0.0.1:{port}\n server master {}\n",
            server.address()
        );
        std::fs::write(&config, text).context("cannot write HAProxy's configuration")?;
        let child = Command::new("haproxy").args(["-db", "-f"]).arg(config).stdin(Stdio::null()).spawn();
        let haproxy = Self {
            child: child.map(KillOnDrop).context("HAProxy cannot be started; install haproxy")?,
            port,
        };
        wait_for_text(([127, 0, 0, 1], port).into(), &["PING"], "PONG");
        Ok(haproxy)
    }
}
