//! Real servers, writers for them, and a running import.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread::JoinHandle;
use std::time::Duration;

use holdfast_harness::client::{Client, Reply};
use holdfast_harness::cluster::{ClusterUnderTest, Suite};
use holdfast_harness::differential::generator::Sequence;
use holdfast_harness::differential::step::{CLIENTS, Step, library, shown};
use holdfast_harness::peers::{self, Peer};
use holdfast_harness::process::Node;
use holdfast_harness::router::Router;
use holdfast_test_support::child::KillOnDrop;
use holdfast_test_support::needs::require_programs;
use holdfast_test_support::wait::wait_for;

use super::contents::Details;
use crate::BINARY;
use crate::tool::holdfast;

pub const SUITE: Suite = crate::suite("moving");
pub const TIMEOUT: Duration = Duration::from_secs(90);
/// Options for a source server. It starts a replica's full sync without a delay.
pub const SOURCE_OPTIONS: &[&str] =
    &["--save", "", "--repl-diskless-sync-delay", "0", "--repl-backlog-size", "64mb"];
/// A slow machine needs more than the default second to compare source and target at the switch.
pub const LONG_PAUSE: [&str; 2] = ["--max-pause", "20s"];

/// Debian's Redis, and the newest Redis and Valkey, as far as they are installed.
pub fn all_peers() -> Vec<Peer> {
    require_programs(&["redis-server"]);
    let mut all: Vec<Peer> = peers::installed_redis().into_iter().chain(peers::newest()).collect();
    all.dedup();
    all
}

/// The last of [`all_peers`].
pub fn newest_peer() -> Peer {
    all_peers().pop().expect("redis-server tells its version")
}

pub fn details(peer: &Peer) -> Details {
    Details { expiry_of_fields: peer.is_recent(), counters: false }
}

/// An empty directory for one server or one import of a test.
pub fn directory(test: &str, name: impl std::fmt::Display) -> PathBuf {
    SUITE.empty_directory(&format!("{test}-{name}").replace(' ', "-"))
}

/// A running Redis or Valkey with a configuration file that it can rewrite.
pub fn server(peer: &Peer, test: &str, options: &[&str]) -> Node {
    let directory = directory(test, peer);
    let config = directory.join("redis.conf");
    std::fs::write(&config, "").expect("the directory can be written");
    let mut server = Node::from_program(&peer.command(), &directory, &[SOURCE_OPTIONS, options].concat());
    server.set_config(config.to_str().expect("the path is text"));
    server.start();
    server
}

pub fn lone_node(test: &str) -> Node {
    Node::started(
        BINARY,
        &directory(test, "holdfast"),
        &["--wal-segment-size", "8mb", "--cluster-secret", "a secret"],
    )
}

pub fn target_cluster(test: &str) -> ClusterUnderTest {
    ClusterUnderTest::formed(SUITE, test, &["--cluster-databases", "16", "--wal-segment-size", "8mb"])
}

pub fn masters(cluster: &ClusterUnderTest) -> Vec<&Node> {
    cluster
        .running()
        .into_iter()
        .filter(|index| cluster.is_master(*index))
        .map(|index| &cluster.nodes[index])
        .collect()
}

pub fn wait_for_answer(node: &Node, command: &str, part: &str) {
    wait_for(part, TIMEOUT, || {
        // A Sentinel closes all connections of a server whose role it changes.
        let reply = node.client().try_call(&Vec::from_iter(command.split(' ')));
        let answer = reply.map_or_else(|error| error.to_string(), |reply| reply.flat());
        Some(answer).filter(|answer| !answer.contains(part)).map(|answer| answer + &node.log())
    });
}

/// Sends the random sequence for `seed`, made of commands that `peer` supports. Skips steps that match a
/// pattern in `left_out`.
pub fn play(node: &Node, peer: &Peer, seed: u64, left_out: &[&str]) {
    let mut clients: Vec<Client> = (0..CLIENTS).map(|_| node.client()).collect();
    clients[0].call(&["FUNCTION", "LOAD", "REPLACE", &library()]);
    for step in Sequence::from_seed(seed, std::slice::from_ref(peer)).steps {
        let (Step::Call { client, .. } | Step::Script { client, .. } | Step::Expire { client, .. }) = step
        else {
            continue;
        };
        let calls = if let Step::Script { calls, .. } = &step { calls.clone() } else { vec![step.request()] };
        let is_left_out = |args: &Vec<Vec<u8>>| {
            let text = format!("{} ", shown(args).to_lowercase());
            // Redis does not tell its replicas when a BITFIELD that fails has lengthened a string.
            left_out
                .iter()
                .chain(&["hello", "bitfield*fail"])
                .any(|parts| parts.split('*').all(|part| text.contains(part)))
        };
        if !calls.iter().any(is_left_out) {
            clients[client].call(&step.request());
        }
    }
}

/// For how many writes after each wait a [`Writer`] also moves numbers between masters. Each move costs an
/// import several safe writes in a row, so on a slow machine it would never catch up with endless moves.
const WRITES_WITH_MOVES: u64 = 1000;

/// A client that numbers what it writes: to a counter, a list and a stream. It moves numbers through a
/// queue, too, whose keys are at different masters of a cluster.
pub struct Writer {
    is_stopped: Arc<AtomicBool>,
    /// The count of acknowledged writes at which the moves end.
    moves_until: Arc<AtomicU64>,
    pub acknowledged: Arc<AtomicU64>,
    thread: JoinHandle<()>,
}

impl Writer {
    /// Starts writing to the servers at `ports`. With `is_cluster`, each command uses keys of only one slot.
    pub fn start(ports: &[u16], is_cluster: bool) -> Self {
        const WRITE: &str = "local n = redis.call('INCR', KEYS[1]) redis.call('RPUSH', KEYS[2], n) \
            redis.call('XADD', KEYS[3], '*', 'n', n) redis.call('PEXPIRE', KEYS[1], 1000000 + n) return n";
        let (is_stopped, acknowledged) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let (stop, count, mut router) = (is_stopped.clone(), acknowledged.clone(), Router::new(ports));
        router.set_timeout(TIMEOUT);
        let moves_until = Arc::new(AtomicU64::new(WRITES_WITH_MOVES));
        let until = moves_until.clone();
        let thread = std::thread::spawn(move || {
            for round in (0u64..).take_while(|_| !stop.load(SeqCst)) {
                let tag = if is_cluster { format!("{{{}}}", round % 9) } else { String::new() };
                let [counter, list, stream] =
                    ["counter", "list", "stream"].map(|name| format!("{name}{tag}"));
                let Ok(Reply::Integer(number)) = router.call(&["EVAL", WRITE, "3", &counter, &list, &stream])
                else {
                    std::thread::sleep(Duration::from_millis(20));
                    continue;
                };
                let has_moves = count.fetch_add(1, SeqCst) < until.load(SeqCst);
                if has_moves && !is_cluster && round % 8 == 0 {
                    let number = number.to_string();
                    for args in [
                        &["LPUSH", "a", &number][..],
                        &["RPOPLPUSH", "a", "b"],
                        &["SET", "c", &number],
                        &["RENAME", "c", "d"],
                    ] {
                        router.call(args).ok();
                    }
                }
                // The pace of the load.
                std::thread::sleep(Duration::from_millis(1));
            }
        });
        Self { is_stopped, moves_until, acknowledged, thread }
    }

    pub fn wait_for_more(&self) {
        let wanted = self.acknowledged.load(SeqCst) + 100;
        self.moves_until.store(wanted + WRITES_WITH_MOVES, SeqCst);
        wait_for("more writes", TIMEOUT, || (self.acknowledged.load(SeqCst) < wanted).then(String::new));
    }

    /// Returns how many numbers were acknowledged.
    pub fn stop(self) -> u64 {
        self.is_stopped.store(true, SeqCst);
        self.thread.join().expect("the writer ends");
        self.acknowledged.load(SeqCst)
    }
}

/// Runs `holdfast import` to its end.
pub fn import(to: &Node, args: &[&str]) -> Output {
    holdfast(&[&["import", "--to", to.address().to_string().as_str()], args].concat())
}

/// A running `holdfast import --follow`. It is killed when this is dropped.
pub struct Import {
    child: KillOnDrop,
    screen: tempfile::NamedTempFile,
}

impl Import {
    pub fn start(from: &str, to: &Node, args: &[&str]) -> Self {
        let mut command = Command::new(BINARY);
        Self::of(
            command
                .args(["import", "--follow", "--from", from, "--to", &to.address().to_string()])
                .args(args),
        )
    }

    pub fn of(command: &mut Command) -> Self {
        let screen = tempfile::NamedTempFile::new().expect("a temporary file");
        let output = || File::options().append(true).open(screen.path()).expect("it is there");
        let child = command
            .stdin(Stdio::null())
            .stdout(output())
            .stderr(output())
            .spawn()
            .expect("it can be started");
        Self { child: KillOnDrop(child), screen }
    }

    pub fn signal(&self, name: &str) {
        Command::new("sh")
            .args(["-c", &format!("kill -{name} {}", self.child.0.id())])
            .output()
            .expect("a shell");
    }

    pub fn has_ended(&mut self) -> bool {
        self.child.0.try_wait().expect("it can be asked").is_some()
    }

    pub fn screen(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(self.screen.path()).expect("it is there")).into_owned()
    }

    pub fn wait_for(&mut self, text: &str) {
        wait_for(text, TIMEOUT, || {
            let (has_ended, screen) = (self.has_ended(), self.screen());
            assert!(screen.contains(text) || !has_ended, "it has ended without {text:?}:\n{screen}");
            (!screen.contains(text)).then_some(screen)
        });
    }

    /// Asks for the switch until it is made. A stream may be catching up after a failure.
    pub fn switch(mut self, to: &Node) -> String {
        self.wait_for("ready:");
        wait_for("the switch", TIMEOUT, || {
            let output = import(to, &["--switch"]);
            let text = holdfast_harness::cluster::text_of(&output) + &self.screen();
            assert!(!text.contains("differs") && !text.contains("keys at the source"), "{text}");
            (!output.status.success()).then_some(text)
        });
        self.end(true)
    }

    /// Waits until the import ends. Returns its output.
    pub fn end(mut self, succeeds: bool) -> String {
        wait_for("its end", TIMEOUT, || (!self.has_ended()).then(|| self.screen()));
        assert_eq!(self.child.0.wait().expect("it has ended").success(), succeeds, "{}", self.screen());
        self.screen()
    }
}
