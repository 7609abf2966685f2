//! One region of the pair: nodes with the shipped files, TLS, a password, a secret and an encrypted archive.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use holdfast_harness::client::{Client, Reply};
use holdfast_harness::ports::free_ports;
use holdfast_harness::process::Node;

use crate::BINARY;

/// The password of the users `admin` and `standby`.
pub const PASSWORD: &str = "secret";
/// The first `requirepass`, which an old template has for ever.
pub const FIRST_PASSWORD: &str = "default-0";

/// Sends a command to a node's plain port, as `user`.
pub fn ask_as(port: u16, user: &str, password: &str, line: &str) -> Result<Reply, String> {
    let ask = || {
        let mut client = Client::connect_to(([127, 0, 0, 1], port).into(), Duration::from_secs(20))?;
        let login = client.try_call(&["AUTH", user, password])?;
        if login.is_ok() { client.try_call(&Vec::from_iter(line.split(' '))) } else { Ok(login) }
    };
    match ask().map_err(|error| format!("{port}: {error}"))? {
        error @ Reply::Error(_) => Err(format!("{port}: {}", error.flat())),
        reply => Ok(reply),
    }
}

/// As [`ask_as`], as the administrator.
pub fn ask(port: u16, line: &str) -> Result<Reply, String> {
    ask_as(port, "admin", PASSWORD, line)
}

pub struct Region {
    pub nodes: Vec<Node>,
    pub is_sharded: bool,
    /// What the operator has added to each node's file.
    pub lines: BTreeMap<&'static str, String>,
    /// The settings that the operator has stored.
    pub stored: BTreeMap<&'static str, String>,
    pub folder: PathBuf,
}

impl Region {
    /// Starts empty nodes. `root` has the certificates and the archive's key.
    pub fn start(root: &Path, name: &str, is_sharded: bool) -> Self {
        let folder = root.join(name);
        let nodes =
            (0..if is_sharded { 6 } else { 3 }).map(|index| Self::node(&folder.join(index.to_string())));
        let (nodes, path) = (Vec::from_iter(nodes), |name: &str| root.join(name).display().to_string());
        let seeds = Vec::from_iter(nodes.iter().map(|node| node.address().to_string())).join(" ");
        let mut lines = BTreeMap::from([
            ("cluster-seeds", seeds),
            ("cluster-secret", format!("the-secret-of-{name}")),
            ("archive", format!("file://{}/archive", folder.display())),
            ("archive-key-file", path("archive.key")),
            ("tls-cert-file", path("node.crt")),
            ("tls-key-file", path("node.key")),
            ("requirepass", FIRST_PASSWORD.to_owned()),
        ]);
        let fixed = "cluster-announce-ip 127.0.0.1,metrics-port 0,tls-port +3,tls-cluster yes,tls-auth-clients no,\
            wal-segment-size 1mb,archive-delay 1,io-threads 2,service-port +1,sentinel-port +2";
        let fixed = fixed.split(',').filter(|line| !is_sharded || !line.starts_with("se"));
        lines.extend(
            fixed.filter_map(|line| line.split_once(' ')).map(|(name, value)| (name, value.to_owned())),
        );
        let mut region = Self { nodes, is_sharded, lines, stored: BTreeMap::new(), folder };
        region.all().for_each(|index| region.start_with(index, ""));
        region
    }

    /// A node with the shipped timers, whose file is beside its directory.
    pub fn node(directory: &Path) -> Node {
        let mut node = Node::from_program(&[BINARY, "server"], directory, &[]);
        node.port = free_ports(4);
        node.set_config(directory.with_extension("conf").to_str().unwrap());
        node
    }

    pub fn all(&self) -> std::ops::Range<usize> {
        0..self.nodes.len()
    }

    /// Writes the node's file, with `more` at its end, and starts it.
    pub fn start_with(&mut self, index: usize, more: &str) {
        self.write_file(index, more);
        self.nodes[index].start();
    }

    pub fn write_file(&self, index: usize, more: &str) {
        let machine = ["a", "b", "c"][index % 3];
        let shipped =
            if self.is_sharded { &format!("three-machines/{machine}") } else { "replica-set/holdfast" };
        let mut text = std::fs::read_to_string(format!("../configs/{shipped}.conf")).unwrap();
        text.extend(self.lines.iter().map(|(name, value)| format!("{name} {value}\n")));
        let node = &self.nodes[index];
        std::fs::write(
            node.directory().with_extension("conf"),
            format!("{text}cluster-zone {machine}\n{more}\n"),
        )
        .unwrap();
    }

    /// Moves the directory of a stopped node away, and returns where.
    pub fn move_away(&self, index: usize) -> PathBuf {
        let directory = self.nodes[index].directory();
        let old = (0..)
            .map(|number| directory.with_extension(format!("old{number}")))
            .find(|it| !it.exists())
            .unwrap();
        std::fs::rename(directory, &old).and_then(|()| std::fs::create_dir(directory)).unwrap();
        old
    }

    /// Ends all nodes at one moment, so that none is dropped from the in-sync set first.
    pub fn kill_all(&mut self) {
        self.nodes.iter().for_each(|node| node.signal(libc::SIGSTOP));
        self.nodes.iter_mut().for_each(Node::kill);
    }

    pub fn ports(&self) -> Vec<u16> {
        self.nodes.iter().map(|node| node.port).collect()
    }

    /// The address of a node's TLS port.
    pub fn tls(&self, index: usize) -> String {
        format!("127.0.0.1:{}", self.nodes[index].port + 3)
    }

    /// The nodes that say `master`, or `slave`.
    pub fn with_role(&self, role: &str) -> Vec<usize> {
        let has_it =
            |index: &usize| ask(self.nodes[*index].port, "ROLE").is_ok_and(|it| it.flat().starts_with(role));
        self.all().filter(has_it).collect()
    }
}
