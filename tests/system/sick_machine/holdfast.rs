//! holdfast on three machines, with the timers that it ships with. Clients write to the masters directly.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use holdfast_harness::client::{Client, Reply, encode};
use holdfast_harness::cluster::text_of;
use holdfast_harness::cluster_view;
use holdfast_harness::network::MACHINES;
use holdfast_harness::process::Node;
use holdfast_harness::router::redirected_to;
use holdfast_test_support::wait::wait_until;

use super::combinations::{Combination, Layout, Load};
use super::machines::Machines;
use super::sickness::Sickness;
use super::store::{
    BULK_VALUE_BYTES, BULK_VALUES, CONNECT_TIMEOUT, LIGHT_BYTES, NumberSet, Store, reply_timeout,
};

/// Hash tags in the first, second and last third of the slots.
const TAGS: [&str; 3] = ["b", "c", "a"];

pub struct Holdfast {
    /// The node with the index `i` runs on the machine `i % MACHINES`.
    nodes: Vec<Node>,
    shards: usize,
}

impl Holdfast {
    /// The address of the machine's first node.
    pub fn address_on(&self, machine: usize) -> SocketAddr {
        self.nodes[machine].address()
    }
}

impl Store for Holdfast {
    const NAME: &str = "holdfast";

    fn start(machines: &Machines, combination: Combination) -> Result<Self> {
        let (shards, count, options, create_options): (_, _, _, &[&str]) = match combination.layout {
            Layout::ReplicaSet | Layout::WithWitness => (1, 3, ["--replica-set", "main"], &[]),
            Layout::ShardsWithOneReplica => (3, 6, ["--cluster-enabled", "yes"], &["--replicas", "1"]),
            Layout::ShardsWithTwoReplicas => (3, 9, ["--cluster-enabled", "yes"], &["--replicas", "2"]),
        };
        let mut nodes = Vec::new();
        for index in 0..count {
            let machine = index % MACHINES;
            let directory = machines.disk(machine).join(format!("node-{index}"));
            let mut node = Node::from_program(&[crate::BINARY, "server"], &directory, &options);
            std::os::unix::fs::symlink(machines.log(&format!("node-{index}")), directory.join("stdout.log"))?;
            let (namespace, host) = machines.network.machine(machine);
            node.move_to(namespace, host);
            node.add_options(&["--protected-mode", "no", "--cluster-secret", "a secret of these machines"]);
            node.add_options(&["--cluster-announce-ip", &host.to_string()]);
            node.add_options(&["--cluster-zone", &format!("machine-{machine}")]);
            if combination.layout == Layout::WithWitness && machine == 2 {
                node.add_options(&["--witness", "yes"]);
            }
            if combination.sickness == Sickness::WrongClock {
                node.use_fake_clock();
            }
            node.spawn();
            nodes.push(node);
        }
        nodes.iter_mut().for_each(Node::wait_until_serves);
        let addresses = nodes.iter().map(|node| node.address().to_string());
        let created = Command::new(crate::BINARY)
            .args(["cluster", "create"])
            .args(create_options)
            .args(addresses)
            .output()?;
        ensure!(created.status.success(), "holdfast cluster create: {}", text_of(&created));
        std::fs::write(machines.log("create"), text_of(&created))?;
        // A new cluster begins with the formats of 1.0.0, which have no echoes.
        for node in &nodes {
            wait_until("the newest format level", || {
                let mut client = node.client();
                client.info::<u32>("format_level") == client.info::<u32>("format_level_newest")
            });
        }
        Ok(Self { nodes, shards })
    }

    fn leading_machine(&self) -> Result<usize> {
        let first = self.nodes[0].address();
        let leader = cluster_view::cluster_info(first, "cluster_metadata_leader")?;
        let lines = cluster_view::nodes(first)?;
        let leading = match self.shards {
            1 => lines.iter().find(|line| !line.slots.is_empty()),
            _ => lines.iter().find(|line| Some(&line.id) == leader.as_ref()),
        };
        let port = leading.context("no node leads")?.port;
        Ok(self.nodes.iter().position(|node| node.port == port).context("a stranger leads")? % MACHINES)
    }

    fn processes_on(&self, machine: usize) -> Vec<u32> {
        self.nodes.iter().skip(machine).step_by(MACHINES).map(Node::pid).collect()
    }

    fn set_clock(&self, machine: usize, ahead_s: i64) -> Result<()> {
        self.nodes.iter().skip(machine).step_by(MACHINES).for_each(|node| node.set_clock(ahead_s));
        Ok(())
    }

    fn sets(&self, load: Load, _sick_machine: usize) -> Vec<Box<dyn NumberSet>> {
        let set = |tag: &&str| -> Box<dyn NumberSet> {
            let nodes = self.nodes.iter().map(Node::address).collect();
            Box::new(Set { key: format!("{{{tag}}}{load:?}"), load, nodes, target: 0, client: None })
        };
        TAGS[..self.shards].iter().map(set).collect()
    }
}

struct Set {
    key: String,
    load: Load,
    nodes: Vec<SocketAddr>,
    /// The index of the node that is taken for the master.
    target: usize,
    client: Option<Client>,
}

impl Set {
    /// Sends a pipeline, and returns its last reply. After a failure, the next call goes to the node that a
    /// redirection has named, or else to the next node.
    fn call(&mut self, pipeline: &[Vec<u8>]) -> Result<Reply> {
        let address = self.nodes[self.target];
        let result = self.exchange(address, pipeline);
        let mut next = (self.target + 1) % self.nodes.len();
        let failure = match result {
            Ok(Reply::Error(text)) => {
                let named =
                    redirected_to(&text).and_then(|(_, to)| self.nodes.iter().position(|it| *it == to));
                next = named.unwrap_or(next);
                text
            }
            Ok(reply) => return Ok(reply),
            Err(error) => error.to_string(),
        };
        (self.target, self.client) = (next, None);
        bail!("{address}: {failure}")
    }

    /// Returns the first error reply, or else the last reply.
    fn exchange(&mut self, address: SocketAddr, pipeline: &[Vec<u8>]) -> std::io::Result<Reply> {
        let client = match &mut self.client {
            Some(client) => client,
            None => self.client.insert(Client::connect_to(address, CONNECT_TIMEOUT)?),
        };
        client.set_timeout(reply_timeout(self.load));
        client.set_send_timeout(reply_timeout(self.load));
        client.send_raw(&pipeline.concat())?;
        let mut reply = Reply::Null;
        for _ in pipeline {
            reply = client.read()?;
            if matches!(reply, Reply::Error(_)) {
                break;
            }
        }
        Ok(reply)
    }
}

impl NumberSet for Set {
    fn add(&mut self, number: u64) -> Result<()> {
        let mut pipeline = Vec::new();
        match self.load {
            Load::Light => pipeline.push(encode(&["SADD", &self.key, &format!("{number:LIGHT_BYTES$}")])),
            Load::Bulk => {
                let value = format!("{number:8}").repeat(BULK_VALUE_BYTES / 8);
                let keys = (0..BULK_VALUES).map(|index| format!("{}:{index}", self.key));
                pipeline.extend(keys.map(|key| encode(&["SET", &key, &value])));
                // The log has one order. So a node that has the number has the values, too.
                pipeline.push(encode(&["SADD", &self.key, &number.to_string()]));
            }
        }
        if number == 0 {
            // A node that believes a wrong clock would delete the set.
            pipeline.push(encode(&["EXPIRE", &self.key, "3600"]));
        }
        self.call(&pipeline).map(drop)
    }

    fn read(&mut self) -> Result<BTreeSet<u64>> {
        let members = self.call(&[encode(&["SMEMBERS", &self.key])])?.array();
        members.iter().map(|member| Ok(member.text().trim_start().parse()?)).collect()
    }
}
