//! A cluster or a replica set on three machines, whose nodes come and go.

use std::path::PathBuf;

use holdfast_harness::cluster_view;
use holdfast_harness::process::Node;
use holdfast_protocol::node_line::NodeLine;

use crate::BINARY;
use crate::operations::long_lived::pair::soon;
use crate::tool::tool;

pub const MACHINES: [&str; 3] = ["a", "b", "c"];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Layout {
    Sharded,
    ReplicaSet,
}

pub struct Member {
    pub node: Node,
    pub machine: &'static str,
}

impl Member {
    pub fn address(&self) -> String {
        self.node.address().to_string()
    }
}

pub struct Site {
    pub layout: Layout,
    /// The nodes, including those that are about to join or have just been removed.
    pub members: Vec<Member>,
    folder: PathBuf,
}

impl Site {
    /// Starts the empty nodes of two shards, or of a replica set.
    pub fn start(folder: PathBuf, layout: Layout) -> Self {
        let mut site = Self { layout, members: Vec::new(), folder };
        site.start_nodes(if layout == Layout::Sharded { &["a", "b", "c", "a"] } else { &MACHINES });
        site
    }

    /// Starts an empty node with the shipped timers on each of these machines, and returns their addresses.
    pub fn start_nodes(&mut self, machines: &[&'static str]) -> Vec<String> {
        let first = self.members.len();
        for &machine in machines {
            let mode =
                if self.layout == Layout::Sharded { "cluster-enabled yes" } else { "replica-set main" };
            let options = format!(
                "--{mode} --cluster-zone {machine} --cluster-auto-join yes --cluster-announce-ip 127.0.0.1 \
                 --cluster-secret the-secret-of-all-sites --wal-segment-size 2mb --io-threads 1"
            );
            let directory = (0..).map(|number| self.folder.join(format!("{number}"))).find(|it| !it.exists());
            let options = Vec::from_iter(options.split(' '));
            let node = Node::from_program(&[BINARY, "server"], &directory.unwrap(), &options);
            self.members.push(Member { node, machine });
        }
        self.start_stopped_nodes();
        self.addresses().split_off(first)
    }

    pub fn start_stopped_nodes(&mut self) {
        let seeds = self.addresses().join(" ");
        for Member { node, .. } in self.members.iter_mut().filter(|member| !member.node.is_running()) {
            node.add_options(&["--cluster-seeds", &seeds]);
            node.spawn();
        }
        self.members.iter_mut().for_each(|member| member.node.wait_until_serves());
    }

    pub fn addresses(&self) -> Vec<String> {
        self.members.iter().map(Member::address).collect()
    }

    pub fn ports(&self) -> Vec<u16> {
        self.members.iter().map(|member| member.node.port).collect()
    }

    pub fn kill_machine(&mut self, machine: &str) {
        self.members.iter_mut().filter(|member| member.machine == machine).for_each(|it| it.node.kill());
    }

    /// Gives the stopped nodes empty disks. Their old directories are kept for a failed test.
    pub fn replace_disks(&self) {
        for Member { node, .. } in self.members.iter().filter(|member| !member.node.is_running()) {
            let directory = node.directory();
            let old =
                (0..).map(|number| directory.with_extension(format!("old{number}"))).find(|it| !it.exists());
            std::fs::rename(directory, old.unwrap()).and_then(|()| std::fs::create_dir(directory)).unwrap();
        }
    }

    /// The members, according to the oldest node that knows others.
    pub fn lines(&self) -> Vec<NodeLine> {
        let views = self.members.iter().filter_map(|member| cluster_view::nodes(member.node.address()).ok());
        views.into_iter().find(|lines| lines.len() > 1).unwrap_or_default()
    }

    /// The members of each shard, with the master first.
    pub fn shards(&self) -> Vec<Vec<NodeLine>> {
        let mut lines = self.lines();
        lines.sort_by_key(|line| self.members.iter().position(|member| member.node.port == line.port));
        let shard = |master: &NodeLine| {
            let replicas = lines.iter().filter(|line| line.master.as_ref() == Some(&master.id));
            Vec::from_iter([master].into_iter().chain(replicas).cloned())
        };
        lines.iter().filter(|line| line.master.is_none()).map(shard).collect()
    }

    /// Waits until any machine may fail.
    pub fn wait_until_safe(&self) {
        soon("any machine to be able to fail", || {
            let lines = self.lines();
            let asked =
                lines.iter().find(|line| line.has("myself")).ok_or("no node knows another")?.address();
            let text = tool(&format!("status --node {asked}"));
            // No replica of a new shard can take over before it is in sync. The manual says to remove the
            // master.
            let is_stuck = |master: &&NodeLine| {
                let mut replicas =
                    lines.iter().filter(|line| line.master.as_ref() == Some(&master.id)).peekable();
                master.has("fail")
                    && master.slots.is_empty()
                    && replicas.peek().is_some()
                    && !replicas.any(|line| line.has("insync"))
            };
            if let Some(master) = lines.iter().find(is_stuck) {
                tool(&format!("cluster remove {} --node {asked}", master.id))?;
            }
            let text = text?;
            let is_safe =
                text.contains("any 1 machine may fail") && lines.iter().all(|line| !line.has("fail"));
            is_safe.then_some(()).ok_or(text)
        });
    }
}
