//! `--moves`: measures what clients see while a third of the slots moves to another master. Two masters run
//! on this machine, and the first one has all keys: strings, and some sets that are a thousand times larger.
//! Clients read and write keys of all slots, each one request at a time. holdfast moves the slots by CLUSTER
//! MIGRATESLOTS, redis-server by `redis-cli --cluster reshard`.

use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_tests::client::{Client, Reply, encode};
use holdfast_tests::process::Node;
use holdfast_tests::router::Router;

use crate::machine;
use crate::options::Options;
use crate::servers::{NODE_VERB, OPTIONS};

/// Number of slots that move.
const SLOTS: u16 = 5461;
/// Number of large sets, and of the members of each.
const LARGE: u64 = 5;
const MEMBERS: u64 = 1_000_000;
/// Number of clients that use the keys while slots move.
const CLIENTS: u64 = 8;
/// How long the two masters may take to form a cluster, and how long the slots may take to move.
const PATIENCE: Duration = Duration::from_secs(30);
const MOVING: Duration = Duration::from_secs(900);
/// Requests sent at once, and members in one SADD, while the keys are written.
const BATCH: u64 = 1000;

struct Pair {
    name: &'static str,
    nodes: [Node; 2],
    ids: [String; 2],
}

/// What the clients measured.
#[derive(Default)]
struct Seen {
    latencies_ns: Vec<u64>,
    errors: u64,
}

/// Measures both servers and returns the table of results.
///
/// # Errors
/// When a server is not installed, does not serve, or does not move its slots.
pub fn run(options: &Options, below: &Path) -> Result<String> {
    let myself = std::env::current_exe().context("cannot find my own binary")?;
    let myself = myself.to_str().context("the path of this binary is not UTF-8")?;
    let mut text = format!(
        "* machine: {}\n* two masters on this machine, `{}`; {} keys of {} bytes and {LARGE} sets of {MEMBERS} members; {CLIENTS} clients, half of the \
         requests are writes; {SLOTS} slots move\n\n| | seconds | requests/s before | meanwhile | p99 before, ms | meanwhile | longest wait, ms | errors |\n\
         |---|---|---|---|---|---|---|---|\n",
        machine::describe(),
        OPTIONS.join(" ").replace("--save ", "--save \"\""),
        options.keys,
        options.value_size,
    );
    for (name, program) in [("holdfast", &[myself, NODE_VERB][..]), ("redis-server", &["redis-server"])] {
        let pair = Pair::start(name, program, below)?;
        pair.fill(options).with_context(|| format!("{name}: writing keys"))?;
        let (before, _) = pair.use_while(options, || {
            std::thread::sleep(Duration::from_secs(options.seconds));
            Ok(())
        })?;
        let (meanwhile, took) = pair.use_while(options, || pair.move_slots())?;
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
    fn start(name: &'static str, program: &[&str], below: &Path) -> Result<Self> {
        let node = |role: &str| {
            let mut node = Node::of_program(program, &below.join(format!("{name} {role}")), &[]);
            node.add_options(OPTIONS);
            node.add_options(&["--cluster-enabled", "yes"]);
            node.start();
            node
        };
        let nodes = [node("source"), node("target")];
        let ask =
            |index: usize, words: &[&str]| -> Result<Reply> { Ok(nodes[index].client().try_call(words)?) };
        ensure!(
            ask(0, &["CLUSTER", "ADDSLOTSRANGE", "0", "16383"])?.is_ok(),
            "{name} does not take its slots"
        );
        ensure!(ask(1, &["CLUSTER", "SET-CONFIG-EPOCH", "2"])?.is_ok(), "{name} does not take an epoch");
        ask(1, &["CLUSTER", "MEET", "127.0.0.1", &nodes[0].port.to_string()])?;
        let deadline = Instant::now() + PATIENCE;
        let is_formed = |index: usize| -> Result<bool> {
            let text = ask(index, &["CLUSTER", "INFO"])?.text();
            Ok(text.contains("cluster_state:ok") && text.contains("cluster_known_nodes:2"))
        };
        while !(is_formed(0)? && is_formed(1)?) {
            ensure!(Instant::now() < deadline, "{name}: the two do not form a cluster");
            std::thread::sleep(Duration::from_millis(50));
        }
        let ids = [ask(0, &["CLUSTER", "MYID"])?.text(), ask(1, &["CLUSTER", "MYID"])?.text()];
        Ok(Self { name, nodes, ids })
    }

    fn fill(&self, options: &Options) -> Result<()> {
        let mut client = Client::connect(self.nodes[0].port)?;
        let value = "x".repeat(options.value_size as usize);
        let mut send = |requests: Vec<Vec<u8>>| -> Result<()> {
            client.send_raw(&requests.concat())?;
            requests.iter().try_for_each(|_| match client.read()? {
                Reply::Error(text) => bail!("answered {text}"),
                _ => Ok(()),
            })
        };
        for first in (0..options.keys).step_by(BATCH as usize) {
            let keys = first..(first + BATCH).min(options.keys);
            send(keys.map(|key| encode(&["SET", &format!("key:{key}"), &value])).collect())?;
        }
        for set in 0..LARGE {
            for first in (0..MEMBERS).step_by(BATCH as usize) {
                let mut words = vec!["SADD".to_owned(), format!("large:{set}")];
                words.extend((first..first + BATCH).map(|member| format!("member:{member}")));
                send(vec![encode(&words)])?;
            }
        }
        Ok(())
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

    fn move_slots(&self) -> Result<()> {
        let last = (SLOTS - 1).to_string();
        if self.name == "redis-server" {
            let address = self.nodes[0].address().to_string();
            let count = SLOTS.to_string();
            let words = [
                "--cluster",
                "reshard",
                &address,
                "--cluster-from",
                &self.ids[0],
                "--cluster-to",
                &self.ids[1],
            ];
            let more = ["--cluster-slots", &count, "--cluster-yes", "--cluster-pipeline", "100"];
            let output = Command::new("redis-cli").args(words).args(more).output()?;
            ensure!(output.status.success(), "redis-cli: {}", String::from_utf8_lossy(&output.stdout));
            return Ok(());
        }
        let mut client = Client::connect(self.nodes[0].port)?;
        let reply =
            client.try_call(&["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", "0", &last, "NODE", &self.ids[1]])?;
        ensure!(reply.is_ok(), "answered {reply}");
        let deadline = Instant::now() + MOVING;
        loop {
            let moves = client.try_call(&["CLUSTER", "GETSLOTMIGRATIONS"])?.flat();
            match () {
                () if moves.contains("success") => return Ok(()),
                () if moves.contains("failed") || Instant::now() > deadline => bail!("{moves}"),
                () => std::thread::sleep(Duration::from_millis(5)),
            }
        }
    }
}
