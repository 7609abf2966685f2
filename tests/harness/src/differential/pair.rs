//! A node on one side and its peers on the other, which get the same commands, one at a time.
//!
//! Where the peers disagree, the node must answer like one of them. A peer whose write differs from the
//! node's is out of step: its data differ from then on. A sequence ends early when all peers are out of step.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use std::{fmt, io};

use holdfast_test_support::reply::Reply;

use super::connection::Connection;
use super::same::{Judge, Question};
use super::step::{Args, CLIENTS, Step, library, shown};
use crate::peers::Peer;
use crate::process::{Binary, Node};

/// Databases that sequences use.
const DATABASES: usize = 3;

/// A command that the node answered like none of its peers.
#[derive(Clone, Debug)]
pub struct Difference {
    /// The number of steps up to this one.
    pub after: usize,
    /// The command, as text.
    pub asked: String,
    /// The command's name. A shorter sequence has to show a difference in the same command.
    pub name: String,
    /// The node's answer.
    pub ours: String,
    /// The peers' answers, a line each.
    pub theirs: String,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\n  holdfast: {}{}", self.asked, self.ours, self.theirs)
    }
}

/// A client with a connection to each server, and the commands that it has queued in a transaction.
struct Client {
    ours: Connection,
    theirs: Vec<Connection>,
    queued: Vec<Question>,
}

/// A peer that runs.
struct Other {
    peer: Peer,
    server: Node,
    is_in_step: bool,
}

/// The servers and their clients.
pub struct Pair {
    node: Node,
    others: Vec<Other>,
    judge: Judge,
    clients: Vec<Client>,
    protocol: u8,
    /// How often each command was answered without an error.
    pub answered: BTreeMap<String, u64>,
    /// How often the node was killed.
    pub restarts: u64,
    /// How many sequences have ended early, because no peer was in step.
    pub cut_short: u64,
}

impl Pair {
    /// Starts the servers. The options are those of the node.
    pub fn start(binary: Binary, peers: &[Peer], directory: &Path, options: &[&str]) -> Self {
        let node = Node::started(binary, &directory.join("ours"), options);
        // `hz` is how often per second redis-server checks the timeouts of blocked clients.
        let options = ["--save", "", "--hz", "500"];
        let start = |peer: &Peer| {
            let mut server = Node::from_program(&peer.command(), &directory.join(peer.to_string()), &options);
            server.start();
            Other { peer: peer.clone(), server, is_in_step: true }
        };
        let (others, answered) = (peers.iter().map(start).collect(), BTreeMap::new());
        let judge = Judge { has_recent_peers: peers.iter().all(Peer::is_recent) };
        Self { node, others, judge, clients: Vec::new(), protocol: 2, answered, restarts: 0, cut_short: 0 }
    }

    /// Runs these steps on empty servers. Returns the first difference between the answers or, after the last
    /// step, between the data.
    ///
    /// # Panics
    /// When a server cannot be prepared, or a peer does not answer.
    pub fn play(&mut self, protocol: u8, steps: &[Step]) -> Option<Difference> {
        self.protocol = protocol;
        self.connect();
        let library = library();
        let load_library = ["FUNCTION", "LOAD", "REPLACE", &library];
        for server in self.others.iter().map(|other| &other.server).chain([&self.node]) {
            let mut client = Connection::open(server.port, 2).expect("the server listens");
            for args in [&["FLUSHALL"][..], &["SCRIPT", "FLUSH"], &load_library] {
                client.call(args).expect("the server answers");
            }
        }
        self.others.iter_mut().for_each(|other| other.is_in_step = true);
        for (index, step) in steps.iter().enumerate() {
            if let Some(difference) = self.step(index + 1, step) {
                return Some(difference);
            }
            if !self.others.iter().any(|other| other.is_in_step) {
                self.cut_short += 1;
                return None;
            }
        }
        self.compare_data(steps.len())
    }

    /// Whether one of the peers has a command of this name.
    ///
    /// # Panics
    /// When a peer does not answer.
    pub fn a_peer_has(&self, name: &str) -> bool {
        let info = |other: &Other| other.server.client().call(&["COMMAND", "INFO", name]).array();
        self.others.iter().any(|other| info(other)[0] != crate::client::Reply::Null)
    }

    fn connect(&mut self) {
        let open = |server: &Node| Connection::open(server.port, self.protocol).expect("the server listens");
        let theirs = || self.others.iter().map(|other| open(&other.server)).collect();
        let client = |_| Client { ours: open(&self.node), theirs: theirs(), queued: Vec::new() };
        self.clients = (0..CLIENTS).map(client).collect();
    }

    fn step(&mut self, after: usize, step: &Step) -> Option<Difference> {
        let (client, question) = match step {
            Step::Restart { saved } => {
                self.restart(*saved);
                return None;
            }
            Step::Call { client, args } => (*client, Question::Call(args.clone())),
            Step::Script { client, calls, .. } => {
                (*client, Question::Several(calls.iter().cloned().map(Question::Call).collect()))
            }
            Step::Expire { client, .. } => (*client, Question::Call(step.request())),
        };
        let difference = self.compare(client, after, &step.request(), question);
        if matches!(step, Step::Expire { .. }) {
            // Sleep instead of polling: a command that looks at the expired key would delete it.
            std::thread::sleep(Duration::from_millis(3));
        }
        difference
    }

    /// Sends a request to all servers and compares their answers.
    fn compare(
        &mut self,
        client: usize,
        after: usize,
        request: &Args,
        question: Question,
    ) -> Option<Difference> {
        let Client { ours, theirs, queued } = &mut self.clients[client];
        let name = String::from_utf8_lossy(&request[0]).to_ascii_lowercase();
        // All servers work at the same time.
        theirs.iter_mut().for_each(|peer| peer.send(request).expect("the peer listens"));
        let ours = ours.call(request);
        let receive = |(connection, other): (&mut Connection, &Other)| {
            let reply = connection.receive();
            reply.unwrap_or_else(|error| panic!("{}, {}: {error}", other.peer, shown(request)))
        };
        let theirs: Vec<Reply> = theirs.iter_mut().zip(&self.others).map(receive).collect();
        let question = match name.as_str() {
            "exec" => Question::Several(std::mem::take(queued)),
            _ => question,
        };
        let ours = match ours {
            Ok(ours) if self.judge.same_as_one(&question, &ours, &theirs.iter().collect::<Vec<_>>()) => ours,
            ours => {
                let line = |(other, reply): (&Other, &Reply)| {
                    let remark = if other.is_in_step { "" } else { " (out of step)" };
                    format!("\n  {}{remark}: {reply:?}", other.peer)
                };
                let theirs = self.others.iter().zip(&theirs).map(line).collect();
                let ours = ours.map_or_else(|error| self.end_of_node(&error), |ours| format!("{ours:?}"));
                return Some(Difference { after, asked: shown(request), name, ours, theirs });
            }
        };
        for (other, theirs) in self.others.iter_mut().zip(&theirs) {
            other.is_in_step &= self.judge.keeps_step(&question, &ours, theirs);
        }
        if ours == Reply::Simple("QUEUED".into()) {
            queued.push(question);
            return None;
        }
        if matches!(name.as_str(), "multi" | "discard") {
            queued.clear();
        }
        self.count(&name, &question, &ours);
        None
    }

    /// The error, and the end of the log of a node that closed the connection.
    fn end_of_node(&self, error: &io::Error) -> String {
        let log = self.node.log();
        let end = log.lines().rev().take(20).collect::<Vec<_>>();
        format!("{error}\n{}", end.into_iter().rev().collect::<Vec<_>>().join("\n"))
    }

    fn count(&mut self, name: &str, question: &Question, reply: &Reply) {
        let mut count = |name: &str, reply: &Reply| {
            if !matches!(reply, Reply::Error(_)) {
                *self.answered.entry(name.to_owned()).or_default() += 1;
            }
        };
        count(name, reply);
        if let (Question::Several(questions), Reply::Array(replies)) = (question, reply) {
            for (question, reply) in questions.iter().zip(replies) {
                if let Question::Call(args) = question {
                    count(&String::from_utf8_lossy(&args[0]).to_ascii_lowercase(), reply);
                }
            }
        }
    }

    fn restart(&mut self, saved: bool) {
        if saved {
            let mut client = Connection::open(self.node.port, 2).expect("the node listens");
            client.call(&["SAVE"]).expect("the node answers");
        }
        self.clients.clear();
        self.node.kill();
        self.node.start();
        self.restarts += 1;
        self.connect();
    }

    /// Compares every key of every database.
    fn compare_data(&mut self, after: usize) -> Option<Difference> {
        // Clients may be in a transaction, so use new connections.
        self.protocol = 3;
        self.connect();
        for database in 0..DATABASES {
            let args = |text: &str| text.split(' ').map(|word| word.as_bytes().to_vec()).collect::<Args>();
            let mut ask = |words: Args| {
                let difference = self.compare(0, after, &words, Question::Call(words.clone()));
                difference.map(|difference| Difference {
                    asked: format!("in the end, in database {database}: {}", difference.asked),
                    ..difference
                })
            };
            let found = ask(args(&format!("SELECT {database}"))).or_else(|| ask(args("KEYS *")));
            if found.is_some() {
                return found;
            }
            let keys = self.clients[0].ours.call(&["KEYS", "*"]).expect("the node answers");
            let Reply::Array(keys) = keys else { panic!("KEYS: {keys:?}") };
            for key in keys {
                let Reply::Bulk(key) = key else { panic!("a key is a string: {key:?}") };
                let kind = self.clients[0].ours.call(&["TYPE", &key]).expect("the node answers");
                let questions: &[&str] = match kind.to_short_text().as_str() {
                    "string" => &["GET KEY"],
                    "list" => &["LRANGE KEY 0 -1"],
                    "set" => &["SMEMBERS KEY"],
                    "zset" => &["ZRANGE KEY 0 -1 WITHSCORES"],
                    "hash" => &["HGETALL KEY"],
                    "stream" => &[
                        "XRANGE KEY - +",
                        "XINFO STREAM KEY",
                        "XINFO GROUPS KEY",
                        "XPENDING KEY g1 - + 10000",
                        "XPENDING KEY g2 - + 10000",
                    ],
                    // The key has just expired.
                    _ => &[],
                };
                for question in [&["TYPE KEY", "PEXPIRETIME KEY"], questions].concat() {
                    let mut words = args(question);
                    words
                        .iter_mut()
                        .filter(|word| **word == b"KEY")
                        .for_each(|word| *word = key.clone().into());
                    let difference = self.compare(0, after, &words, Question::Call(words.clone()));
                    if let Some(difference) = difference {
                        let asked = format!("in the end, in database {database}: {}", difference.asked);
                        return Some(Difference { asked, ..difference });
                    }
                }
            }
        }
        None
    }
}
