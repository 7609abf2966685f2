//! Services, writers that number what they write, and a link that can fail.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime};

use holdfast_harness::client::{Reply, field};
use holdfast_harness::cluster::{ClusterUnderTest, Suite};
use holdfast_harness::process::Node;
use holdfast_harness::router::Router;
use holdfast_test_support::child::KillOnDrop;
use holdfast_test_support::wait::{TIMEOUT, wait_for, wait_for_more};
use serde_json::Value;

use crate::BINARY;
use crate::tool::{holdfast, tool};

pub const SUITE: Suite = crate::suite("standby");
pub const SMALL: [&str; 4] = ["--wal-segment-size", "4mb", "--cluster-databases", "4"];

/// A cluster of this many masters, each with this many replicas.
pub fn cluster(name: &str, masters: usize, replicas: usize) -> ClusterUnderTest {
    cluster_of(SUITE, name, masters, replicas)
}

/// As [`cluster`], with the timers of this suite.
pub fn cluster_of(suite: Suite, name: &str, masters: usize, replicas: usize) -> ClusterUnderTest {
    let cluster = ClusterUnderTest::lone_nodes(suite, name, masters * (1 + replicas), &SMALL);
    tool(&format!("cluster create --replicas {replicas} {}", cluster.addresses().join(" "))).unwrap();
    cluster
}

pub fn lone_node(name: &str, options: &[&str]) -> (Node, String) {
    let node = Node::started(BINARY, &SUITE.empty_directory(name), &[&SMALL[..2], options].concat());
    let address = node.address().to_string();
    (node, address)
}

/// Sends a command for a key until a master takes it. It must be safe to repeat.
pub fn call(router: &mut Router, line: &str) -> Reply {
    let mut answer = None;
    wait_for(line, TIMEOUT, || match router.call(&Vec::from_iter(line.split(' '))) {
        Ok(reply) if reply.is_error_code("CLUSTERDOWN") => Some(reply.flat()),
        Ok(reply) => answer.replace(reply).and(None),
        Err(error) => Some(error.to_string()),
    });
    answer.unwrap()
}

/// A running `holdfast standby follow`.
pub struct Service {
    _process: KillOnDrop,
    screen: tempfile::NamedTempFile,
}

impl Service {
    pub fn follow(from: &str, to: &str, options: &[&str]) -> Self {
        let mut command = Command::new(BINARY);
        command.args(["standby", "follow", "--from", from, "--to", to]).args(options);
        Self::start(command)
    }

    pub fn start(mut command: Command) -> Self {
        let screen = tempfile::NamedTempFile::new().unwrap();
        let file = || screen.as_file().try_clone().unwrap();
        Self { _process: KillOnDrop(command.stdout(file()).stderr(file()).spawn().unwrap()), screen }
    }

    pub fn screen(&self) -> String {
        std::fs::read_to_string(self.screen.path()).unwrap()
    }

    #[track_caller]
    pub fn wait_for(&self, text: &str) -> String {
        wait_for(text, TIMEOUT, || Some(self.screen()).filter(|screen| !screen.contains(text)));
        self.screen()
    }

    /// Waits until the standby reports that it has everything that was acknowledged before this call.
    #[track_caller]
    pub fn wait_until_caught_up(&self, to: &str) {
        let now_ms = now_ms();
        wait_for("the standby to catch up", TIMEOUT, || {
            let status = status(to);
            let is_there = status["is_well"] == true && status["moment_ms"].as_u64() > Some(now_ms);
            (!is_there).then(|| format!("{status}\n{}", self.screen()))
        });
    }
}

pub fn now_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64
}

/// What `holdfast standby status --json` prints, or its error as a text.
pub fn status(to: &str) -> Value {
    let output = holdfast(&["standby", "status", "--json", "--to", to]);
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| String::from_utf8_lossy(&output.stderr).into())
}

/// How many slots the running nodes have copied since the last call, or since their start. Requests do not
/// count: the service may ask in vain for a slot that has just migrated away.
pub fn take_copies(nodes: &[Node]) -> usize {
    let take = |node: &Node| {
        let stats = node.say("INFO stats");
        node.say("CONFIG RESETSTAT");
        field(&stats, "standby_slots_sent").and_then(|it| it.parse::<usize>().ok()).expect(&stats)
    };
    nodes.iter().filter(|node| node.is_running()).map(take).sum()
}

/// Clients that each append 1, 2, 3 … to a list of their own, at whichever cluster takes writes. They never
/// repeat a number.
pub struct Writers {
    is_stopped: Arc<AtomicBool>,
    counts: Vec<Arc<AtomicU64>>,
    threads: Vec<JoinHandle<Vec<(u64, u64)>>>,
}

impl Writers {
    pub const COUNT: usize = 6;

    pub fn start(clusters: &[Vec<u16>]) -> Self {
        let is_stopped = Arc::new(AtomicBool::new(false));
        let counts = Vec::from_iter((0..Self::COUNT).map(|_| Arc::new(AtomicU64::new(0))));
        let start = |(writer, count): (usize, &Arc<AtomicU64>)| {
            let (is_stopped, count) = (is_stopped.clone(), count.clone());
            let mut routers = Vec::from_iter(clusters.iter().map(|ports| Router::new(ports)));
            std::thread::spawn(move || {
                let mut acknowledged = Vec::new();
                for number in (1..).take_while(|_| !is_stopped.load(SeqCst)) {
                    match routers[0].call(&["RPUSH", &format!("writer:{writer}"), &number.to_string()]) {
                        Ok(Reply::Integer(_)) => {
                            acknowledged.push((number, now_ms()));
                            count.fetch_add(1, SeqCst);
                        }
                        _ => routers.rotate_left(1),
                    }
                    std::thread::sleep(Duration::from_millis(8));
                }
                acknowledged
            })
        };
        let threads = counts.iter().enumerate().map(start).collect();
        Self { is_stopped, counts, threads }
    }

    /// Waits until each has written more.
    pub fn wait_for_more(&self) {
        self.counts.iter().for_each(|count| wait_for_more(count, 3));
    }

    /// Returns each writer's acknowledged numbers, with their times.
    pub fn stop(self) -> Vec<Vec<(u64, u64)>> {
        self.is_stopped.store(true, SeqCst);
        self.threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    }
}

/// The writers' lists in this cluster. Each is in order, and has no number twice.
pub fn lists(ports: &[u16]) -> Vec<Vec<u64>> {
    let mut router = Router::new(ports);
    let list = |writer| {
        let numbers = call(&mut router, &format!("LRANGE writer:{writer} 0 -1")).array();
        let numbers = Vec::from_iter(numbers.iter().map(|number| number.text().parse::<u64>().unwrap()));
        assert!(numbers.is_sorted_by(|one, next| one < next), "writer {writer}: {numbers:?}");
        numbers
    };
    (0..Writers::COUNT).map(list).collect()
}

/// Asserts that the lists have every number that was acknowledged before this time.
#[track_caller]
pub fn assert_has_all(lists: &[Vec<u64>], acknowledged: &[Vec<(u64, u64)>], before_ms: u64) {
    for (list, acknowledged) in lists.iter().zip(acknowledged) {
        let lost = acknowledged
            .iter()
            .find(|(number, at_ms)| *at_ms < before_ms && list.binary_search(number).is_err());
        assert!(lost.is_none() && !list.is_empty(), "{lost:?} is lost");
    }
}

/// The beginning of a request that changes a role.
const CHANGE: &[u8] = b"*5\r\n$10\r\nHF.STANDBY\r\n$6\r\nCHANGE";

type Action = Box<dyn FnOnce() + Send>;

/// Stops the n-th request that begins with these bytes, on either link.
struct Trap {
    begins: &'static [u8],
    left: usize,
    /// The node carries the request out, but its answer is lost.
    is_delivered: bool,
    sprung: mpsc::Sender<()>,
}

/// Relays to single addresses, which share a trap.
#[derive(Default, Clone)]
pub struct Link {
    trap: Arc<Mutex<Option<Trap>>>,
    before_change: Arc<Mutex<Option<Action>>>,
    streams: Arc<Mutex<Vec<TcpStream>>>,
}

impl Link {
    /// Returns the address of a new relay.
    pub fn to(&self, far: SocketAddr) -> String {
        let (listener, link) = (TcpListener::bind("127.0.0.1:0").unwrap(), self.clone());
        let address = listener.local_addr().unwrap().to_string();
        std::thread::spawn(move || {
            for near in listener.incoming().flatten() {
                let Ok(far) = TcpStream::connect(far) else { continue };
                let is_stopped = Arc::new(AtomicBool::new(false));
                for (from, to) in [(&near, &far), (&far, &near)] {
                    let (from, to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
                    let (link, is_stopped) = (link.clone(), is_stopped.clone());
                    link.streams.lock().unwrap().push(to.try_clone().unwrap());
                    std::thread::spawn(move || link.forward(from, to, &is_stopped));
                }
            }
        });
        address
    }

    fn forward(&self, mut from: TcpStream, mut to: TcpStream, is_stopped: &AtomicBool) {
        let mut bytes = vec![0; 1 << 16];
        to.set_nodelay(true).ok();
        while let Ok(length @ 1..) = from.read(&mut bytes) {
            let action = self.before_change.lock().unwrap().take_if(|_| bytes[..length].starts_with(CHANGE));
            if let Some(action) = action {
                action();
            }
            let sprung = self.trap.lock().unwrap().take_if(|trap| {
                trap.left -= usize::from(bytes[..length].starts_with(trap.begins));
                trap.left == 0
            });
            if let Some(trap) = &sprung {
                is_stopped.store(true, SeqCst);
                trap.sprung.send(()).ok();
            }
            let is_passed = sprung.map_or(!is_stopped.load(SeqCst), |trap| trap.is_delivered);
            if is_passed && to.write_all(&bytes[..length]).is_err() {
                break;
            }
        }
        to.shutdown(Shutdown::Both).ok();
    }

    /// Holds the next change of a role back until `action` has run.
    pub fn before_next_change(&self, action: impl FnOnce() + Send + 'static) {
        let action: Action = Box::new(action);
        *self.before_change.lock().unwrap() = Some(action);
    }

    /// Sets the trap for a change of a role.
    pub fn stop_change(&self, number: usize, is_delivered: bool) -> mpsc::Receiver<()> {
        self.stop(CHANGE, number, is_delivered)
    }

    /// Sets the trap. The receiver gets a message when it has sprung.
    pub fn stop(&self, begins: &'static [u8], number: usize, is_delivered: bool) -> mpsc::Receiver<()> {
        let (sprung, receiver) = mpsc::channel();
        *self.trap.lock().unwrap() = Some(Trap { begins, left: number, is_delivered, sprung });
        receiver
    }

    /// Ends all connections.
    pub fn cut(&self) {
        self.streams.lock().unwrap().drain(..).for_each(|stream| drop(stream.shutdown(Shutdown::Both)));
    }
}

/// Runs each `holdfast restore --quarantine` on this screen, into the cluster at `into`.
pub fn bring_back(screen: &str, into: &str) -> String {
    let commands = screen.lines().filter_map(|line| line.split_once("its keys back: holdfast "));
    commands.map(|(_, command)| tool(&command.replace("HOST:PORT", into)).unwrap()).collect()
}
