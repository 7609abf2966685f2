//! `--moves`: measures what clients see while a third of the slots moves to another master. Two masters run
//! on this machine, and the first one has all keys: strings, and some sets that are a thousand times larger.
//! Clients read and write keys of all slots, each one request at a time. holdfast moves the slots by CLUSTER
//! MIGRATESLOTS, its peers by `redis-cli --cluster reshard`. The section `front` moves slots with this
//! module, too.

use std::fmt::Write as _;
use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_harness::client::{Client, Reply, encode};
use holdfast_harness::cluster::slot_of;
use holdfast_harness::cluster_view::{self, has_slot};
use holdfast_harness::peers::Family;
use holdfast_harness::router::Router;

use crate::machine::{self, CoreChoice, Cores};
use crate::options::Options;
use crate::programs::{self, Kind};
use crate::servers::{Launch, OPTIONS, Server};

/// Number of slots that move.
pub const SLOTS: u16 = 5461;
/// Number of large sets, and of the members of each.
const LARGE: u64 = 5;
const MEMBERS: u64 = 1_000_000;
/// Number of clients that use the keys while slots move.
const CLIENTS: u64 = 8;
/// How long the two masters may take to form a cluster, and how long the slots may take to move.
const TIMEOUT: Duration = Duration::from_secs(30);
const MOVING: Duration = Duration::from_secs(900);
/// Requests sent at once, and members in one SADD, while the keys are written.
const BATCH: u64 = 1000;

/// Two masters. The first one begins with all slots.
pub struct Pair {
    kind: Kind,
    nodes: [Server; 2],
    ids: [String; 2],
}

/// What the clients measured.
#[derive(Default)]
struct Seen {
    latencies_ns: Vec<u64>,
    errors: u64,
}

/// Measures all servers and returns the table of results.
///
/// # Errors
/// When a server is not installed, does not serve, or does not move its slots.
pub fn run(options: &Options, below: &Path) -> Result<String> {
    let cores = Cores::choose();
    let mut text = format!(
        "* machine: {}\n* {}\n* two masters on this machine, `{}`; {} keys of {} bytes and {LARGE} sets of {MEMBERS} members; {CLIENTS} clients, half of the \
         requests are writes; {SLOTS} slots move\n\n| | seconds | requests/s before | meanwhile | p99 before, ms | meanwhile | longest wait, ms | errors |\n\
         |---|---|---|---|---|---|---|---|\n",
        machine::describe(),
        programs::versions(),
        OPTIONS.join(" ").replace("--save ", "--save \"\""),
        options.keys,
        options.value_size,
    );
    for kind in Kind::all() {
        let (name, pair) = (kind.name(), Pair::start(kind, below, &cores)?);
        pair.fill(options.keys, options.value_size, LARGE)
            .with_context(|| format!("{name}: writing keys"))?;
        let (before, _) = pair.use_while(options, || {
            std::thread::sleep(Duration::from_secs(options.seconds));
            Ok(())
        })?;
        let (meanwhile, took) = pair.use_while(options, || {
            if kind.is_holdfast() { pair.migrate(0..SLOTS) } else { pair.reshard(SLOTS) }
        })?;
        let rate = |seen: &Seen, took: Duration| seen.latencies_ns.len() as f64 / took.as_secs_f64();
        let at = |seen: &Seen, part: f64| {
            seen.latencies_ns
                .get(((seen.latencies_ns.len().max(1) - 1) as f64 * part) as usize)
                .map_or(0.0, |ns| *ns as f64 / 1e6)
        };
        writeln!(
            text,
            "| {name} | {:.1} | {:.0} | {:.0} | {:.2} | {:.2} | {:.1} | {} |",
            took.as_secs_f64(),
            rate(&before, Duration::from_secs(options.seconds)),
            rate(&meanwhile, took),
            at(&before, 0.99),
            at(&meanwhile, 0.99),
            at(&meanwhile, 1.0),
            meanwhile.errors,
        )?;
    }
    Ok(text)
}

impl Pair {
    /// Starts both masters, and waits until they are one cluster.
    ///
    /// # Errors
    /// When they do not become one.
    pub fn start(kind: Kind, below: &Path, cores: &Cores) -> Result<Self> {
        let node = || Server::start_alone(&Launch::of(kind).at(CoreChoice::BothCores), below, cores);
        let (name, nodes) = (kind.name(), [node()?, node()?]);
        let ask = |index: usize, args: &[&str]| nodes[index].ask(args);
        ensure!(
            ask(0, &["CLUSTER", "ADDSLOTSRANGE", "0", "16383"])?.is_ok(),
            "{name} does not take its slots"
        );
        ensure!(ask(1, &["CLUSTER", "SET-CONFIG-EPOCH", "2"])?.is_ok(), "{name} does not take an epoch");
        ask(1, &["CLUSTER", "MEET", "127.0.0.1", &nodes[0].port.to_string()])?;
        let deadline = Instant::now() + TIMEOUT;
        let is_formed = |index: usize| -> Result<bool> {
            let text = ask(index, &["CLUSTER", "INFO"])?.text();
            Ok(text.contains("cluster_state:ok") && text.contains("cluster_known_nodes:2"))
        };
        while !(is_formed(0)? && is_formed(1)?) {
            ensure!(Instant::now() < deadline, "{name}: the two do not form a cluster");
            std::thread::sleep(Duration::from_millis(50));
        }
        let ids = [ask(0, &["CLUSTER", "MYID"])?.text(), ask(1, &["CLUSTER", "MYID"])?.text()];
        Ok(Self { kind, nodes, ids })
    }

    /// Writes `keys` strings and `large_sets` large sets, and waits until no checkpoint or rewrite runs.
    ///
    /// # Errors
    /// When the first master refuses.
    pub fn fill(&self, keys: u64, value_size: u64, large_sets: u64) -> Result<()> {
        let mut client = Client::connect(self.nodes[0].port)?;
        let value = "x".repeat(value_size as usize);
        let mut send = |requests: Vec<Vec<u8>>| -> Result<()> {
            client.send_raw(&requests.concat())?;
            requests.iter().try_for_each(|_| match client.read()? {
                Reply::Error(text) => bail!("answered {text}"),
                _ => Ok(()),
            })
        };
        for first in (0..keys).step_by(BATCH as usize) {
            let keys = first..(first + BATCH).min(keys);
            send(keys.map(|key| encode(&["SET", &format!("key:{key}"), &value])).collect())?;
        }
        for set in 0..large_sets {
            for first in (0..MEMBERS).step_by(BATCH as usize) {
                let mut args = vec!["SADD".to_owned(), format!("large:{set}")];
                args.extend((first..first + BATCH).map(|member| format!("member:{member}")));
                send(vec![encode(&args)])?;
            }
        }
        self.nodes[0].wait_until_settled()
    }

    /// Lets clients use the keys while `work` runs. Returns what they measured, and how long `work` took.
    fn use_while(&self, options: &Options, work: impl FnOnce() -> Result<()>) -> Result<(Seen, Duration)> {
        let is_over = AtomicBool::new(false);
        let ports = [self.nodes[0].port, self.nodes[1].port];
        let value = "y".repeat(options.value_size as usize);
        let client = |seed: u64| {
            let (mut router, mut rng, mut seen) =
                (Router::new(&ports), fastrand::Rng::with_seed(seed), Seen::default());
            while !is_over.load(Ordering::Relaxed) {
                let key = format!("key:{}", rng.u64(..options.keys.max(1)));
                let sent = Instant::now();
                let reply = if rng.bool() {
                    router.call(&["GET", &key])
                } else {
                    router.call(&["SET", &key, &value])
                };
                seen.errors += u64::from(!matches!(reply, Ok(Reply::Bulk(_) | Reply::Simple(_))));
                seen.latencies_ns.push(sent.elapsed().as_nanos() as u64);
            }
            seen
        };
        std::thread::scope(|scope| {
            let client = &client;
            let clients: Vec<_> = (0..CLIENTS).map(|seed| scope.spawn(move || client(seed))).collect();
            let began = Instant::now();
            let worked = work();
            let took = began.elapsed();
            is_over.store(true, Ordering::Relaxed);
            let mut all = Seen::default();
            for client in clients {
                let seen = client.join().expect("a client does not panic");
                all.latencies_ns.extend(seen.latencies_ns);
                all.errors += seen.errors;
            }
            all.latencies_ns.sort_unstable();
            worked.map(|()| (all, took))
        })
    }

    /// Moves the first master's first `count` slots, which must begin at 0, by `redis-cli --cluster reshard`.
    ///
    /// # Errors
    /// When redis-cli fails, or the slots do not arrive.
    pub fn reshard(&self, count: u16) -> Result<()> {
        let mut command = Command::new("redis-cli");
        command.args(["--cluster", "reshard", &format!("127.0.0.1:{}", self.nodes[0].port)]);
        command.args(["--cluster-from", &self.ids[0], "--cluster-to", &self.ids[1]]);
        command.args(["--cluster-slots", &count.to_string(), "--cluster-yes", "--cluster-pipeline", "100"]);
        let output = command.output().context("redis-cli cannot be started")?;
        let text = String::from_utf8_lossy(&output.stdout);
        ensure!(output.status.success(), "redis-cli: {:?}", text.lines().rev().take(5).collect::<Vec<_>>());
        self.wait_until_served(0..count)
    }

    /// Moves these slots by the server's own command, which Valkey has since 9.0 and Redis since 8.4.
    ///
    /// # Errors
    /// When the command is refused, or the slots do not arrive.
    pub fn migrate(&self, slots: Range<u16>) -> Result<()> {
        let (first, last) = (slots.start.to_string(), (slots.end - 1).to_string());
        let reply = match self.kind.program().family {
            Family::Redis => self.nodes[1].ask(&["CLUSTER", "MIGRATION", "IMPORT", &first, &last])?,
            Family::Holdfast | Family::Valkey => {
                let args = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", &first, &last, "NODE", &self.ids[1]];
                self.nodes[0].ask(&args)?
            }
        };
        ensure!(!matches!(reply, Reply::Error(_)), "answered {reply}");
        self.wait_until_served(slots)
    }

    /// Waits until both masters report that the second master owns all `slots`, and that master serves a key
    /// of the last slot. A tool or a command may return before that.
    fn wait_until_served(&self, slots: Range<u16>) -> Result<()> {
        let deadline = Instant::now() + MOVING;
        let mut keys = (0_u32..).map(|number| number.to_string());
        let key = keys.find(|key| slot_of(key) == slots.end - 1).expect("every slot has such a key");
        let knows = |witness: &Server| -> Result<bool> {
            let nodes = cluster_view::nodes(witness.port)?;
            let target = nodes.iter().find(|node| node.id == self.ids[1]).context("the target is unknown")?;
            Ok(slots.clone().rev().all(|slot| has_slot(target, slot)))
        };
        let answers = || Ok::<_, anyhow::Error>(self.nodes[1].ask(&["GET", &key])? == Reply::Null);
        while !(answers()? && knows(&self.nodes[1])? && knows(&self.nodes[0])?) {
            if self.kind.program().family != Family::Redis {
                let moves = self.nodes[0].ask(&["CLUSTER", "GETSLOTMIGRATIONS"])?.flat();
                ensure!(!moves.contains("failed"), "{moves}");
            }
            ensure!(Instant::now() < deadline, "the slots have not arrived after {MOVING:?}");
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    /// Checks that the second master has as many keys as [`Self::fill`] has put into the first `slots` slots.
    ///
    /// # Errors
    /// When it has not.
    pub fn check_arrived(&self, keys: u64, slots: u16) -> Result<()> {
        let moved = (0..keys).filter(|key| slot_of(&format!("key:{key}")) < slots).count();
        let count = self.nodes[1].ask(&["DBSIZE"])?;
        ensure!(count == Reply::Integer(moved as i64), "the new master has {count} keys, not {moved}");
        Ok(())
    }
}
