//! The servers on which each case is tried, and how its clients reach them.

use std::io::Read;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use holdfast_harness::client::{Client, encode};
use holdfast_harness::ports::{connections_to, free_port};
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::NAME;
use holdfast_test_support::wait::wait_for;

use crate::BINARY;

/// Timeout for steps that are instant on an idle machine.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// The options of both members. A master that a case keeps busy for seconds is not to be replaced.
const MEMBER: &[&str] = &["--replica-set", NAME];

/// The kinds of servers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// One node of holdfast.
    Lone,
    /// The service port of a replica, which forwards its clients to the master.
    Forwarded,
    /// redis-server.
    Redis,
}

/// A server to try a case on.
pub struct Server {
    /// What it is.
    pub kind: Kind,
    /// The process that runs the commands.
    pub node: Node,
    /// The member that forwards clients to it.
    forwarder: Option<Node>,
    address: SocketAddr,
    _directory: tempfile::TempDir,
}

/// Starts a server of each kind. redis-server is the last one.
pub fn servers(options: &[&str]) -> Vec<Server> {
    servers_of(&[Kind::Lone, Kind::Forwarded, Kind::Redis], options)
}

/// Starts servers of these kinds.
pub fn servers_of(kinds: &[Kind], options: &[&str]) -> Vec<Server> {
    holdfast_test_support::needs::require_programs(&["redis-server"]);
    kinds.iter().map(|kind| Server::start(*kind, options)).collect()
}

/// Makes one member the master and the other its replica. The harness for replica sets knows no passwords.
fn form(master: &Node, replica: &Node, options: &[&str]) {
    let password = options.windows(2).find(|pair| pair[0] == "--requirepass").map(|pair| pair[1]);
    let ask = |node: &Node, args: &[&str]| {
        let mut client = node.client();
        assert!(password.is_none_or(|password| client.call(&["AUTH", password]).is_ok()));
        client.call(args).flat()
    };
    let until = |node: &Node, args: &[&str], expected: &str| {
        wait_for(expected, TIMEOUT, || Some(ask(node, args)).filter(|reply| !reply.contains(expected)));
    };
    until(master, &["CLUSTER", "ADDSLOTSRANGE", "0", "16383"], "OK");
    until(replica, &["CLUSTER", "MEET", "127.0.0.1", &master.port.to_string()], "OK");
    until(replica, &["CLUSTER", "REPLICATE", &ask(master, &["CLUSTER", "MYID"])], "OK");
    until(master, &["INFO", "replication"], "in_sync=1");
}

impl Server {
    /// holdfast gets one worker, so that no other worker can serve the honest client.
    fn start(kind: Kind, options: &[&str]) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let start = |name: &str, own: &[&str]| {
            let (path, options) = (directory.path().join(name), [own, options].concat());
            let mut node = match kind {
                Kind::Redis => Node::from_program(&["redis-server"], &path, &options),
                _ => Node::new(BINARY, &path, &[&["--io-threads", "1"], &options[..]].concat()),
            };
            node.start();
            node
        };
        let node = match kind {
            Kind::Lone => start("node", &[]),
            Kind::Forwarded => start("master", MEMBER),
            Kind::Redis => start("redis", &["--save", "", "--databases", "16"]),
        };
        let mut address = node.address();
        let forwarder = (kind == Kind::Forwarded).then(|| {
            address.set_port(free_port());
            let port = address.port().to_string();
            let replica = start("replica", &[MEMBER, &["--service-port", &port]].concat());
            form(&node, &replica, options);
            wait_for("the service port", TIMEOUT, || {
                let ping = Client::connect(address).and_then(|mut client| client.try_call(&["PING"]));
                ping.err().map(|error| error.to_string())
            });
            replica
        });
        Self { kind, node, forwarder, address, _directory: directory }
    }

    /// Whether it is redis-server.
    pub fn is_redis(&self) -> bool {
        self.kind == Kind::Redis
    }

    /// The server's name in messages.
    pub fn name(&self) -> &'static str {
        match self.kind {
            Kind::Lone => "holdfast",
            Kind::Forwarded => "holdfast through a replica",
            Kind::Redis => "redis-server",
        }
    }

    /// All its processes.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        std::iter::once(&self.node).chain(&self.forwarder)
    }

    /// The resident memory of all its processes.
    pub fn resident_kib(&self) -> u64 {
        self.nodes().map(Node::resident_kib).sum()
    }

    /// A new client.
    pub fn client(&self) -> Client {
        Client::connect(self.address).expect("the port accepts connections")
    }

    /// A raw TCP connection.
    pub fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(self.address).expect("the port accepts connections");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout can be set");
        stream.set_write_timeout(Some(TIMEOUT)).expect("a timeout can be set");
        stream
    }

    /// Waits until only the honest client is connected, also to the member that forwards.
    pub fn wait_until_others_are_gone(&self, honest: &mut Client, after: &str) {
        wait_for(&format!("the other clients of {} to be gone after {after}", self.name()), TIMEOUT, || {
            (honest.info::<u64>("connected_clients") != 1).then(|| honest.call(&["CLIENT", "LIST"]).text())
        });
        if self.kind == Kind::Forwarded {
            wait_for(&format!("the replica to close its sockets after {after}"), TIMEOUT, || {
                let count = connections_to(self.address.port()).open;
                (count != 1).then(|| format!("it has {count}"))
            });
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.nodes().for_each(|node| eprintln!("--- {}\n{}", self.name(), node.log()));
        }
    }
}

/// The same command many times.
pub fn pipeline(args: &[&[u8]], count: usize) -> Vec<u8> {
    encode(args).repeat(count)
}

/// Reads until the connection ends, or until at least `most` bytes have come.
pub fn read_to_end(stream: &mut TcpStream, most: usize) -> Vec<u8> {
    let mut found = Vec::new();
    let mut buffer = vec![0; 1 << 16];
    while found.len() < most {
        match stream.read(&mut buffer) {
            Ok(0) => break,
            Ok(count) => found.extend_from_slice(&buffer[..count]),
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => break,
            Err(error) => panic!("the connection neither ends nor goes on: {error}"),
        }
    }
    found
}
