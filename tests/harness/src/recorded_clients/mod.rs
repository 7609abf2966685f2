//! Clients whose every operation is recorded: reads, writes, increments, appends and compare-and-set (by
//! WATCH/MULTI/EXEC) on a few keys, and additions to sets. After a while they change to new keys, so that no
//! history grows long.
//!
//! About a third of the clients refreshes the slot map repeatedly. The others keep using the node that they
//! know, as long as it answers. A fifth of the clients only reads, and keeps using the node that it knows
//! even while that node does not answer. So a master that was replaced while it was paused or cut off has
//! readers when it comes back. This is how stale reads are found.

/// What the clients saw.
mod observed;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use holdfast_ids::SLOT_COUNT;
use holdfast_test_support::wait::wait_until;
pub use observed::Observed;

use crate::client::{Client, Reply};
use crate::cluster::slot_of;
use crate::history::{Answer, Call, Findings, Outcome, Verdict, check, value};
use crate::pace::Pace;

/// How long a reply may take before the client gives up. The outcome is unknown then.
const TIMEOUT: Duration = Duration::from_millis(1_500);
/// How long clients use the same keys.
const KEYS_LIVE: Duration = Duration::from_secs(10);
/// The pause after each operation while the [`Pace`] is slow.
const PAUSE: Duration = Duration::from_millis(100);
const REGISTERS: u32 = 6;
const COUNTERS: u32 = 2;
const APPENDED: u32 = 2;
/// Number of the client that reads all keys at the end.
const LAST: u32 = 1_000_000;

/// Running clients.
pub struct RecordedClients {
    /// What they saw.
    pub observed: Arc<Observed>,
    addresses: Vec<SocketAddr>,
    stop: Arc<AtomicBool>,
    pace: Arc<Pace>,
    threads: Vec<JoinHandle<()>>,
}

impl RecordedClients {
    /// Starts `count` clients of the nodes at these addresses.
    pub fn start(addresses: &[SocketAddr], count: u32, seed: u64) -> Self {
        Self::start_waiting(addresses, count, seed, false)
    }

    /// As [`Self::start`]. With `waits`, `WAIT 1` follows each addition to a set, and the addition counts as
    /// acknowledged only when a replica has it.
    pub fn start_waiting(addresses: &[SocketAddr], count: u32, seed: u64, waits: bool) -> Self {
        let observed = Arc::new(Observed::new());
        let client = |id| RecordedClient {
            waits,
            ..RecordedClient::new(id, count, addresses.to_vec(), seed ^ u64::from(id), observed.clone())
        };
        let clients = (0..count).map(client).collect();
        Self::run(clients, addresses, observed, Duration::ZERO)
    }

    /// Starts `writers` clients that read and write, and `readers` that only read. Their keys have these hash
    /// tags. They slow down a second after each [`Self::wait_for_more`] or [`Self::hurry`].
    pub fn start_on_tags(
        addresses: &[SocketAddr],
        (writers, readers): (u32, u32),
        tags: &[String],
        seed: u64,
    ) -> Self {
        let observed = Arc::new(Observed::new());
        let client = |id| {
            let (addresses, seed) = (addresses.to_vec(), seed ^ u64::from(id));
            let mut client = RecordedClient::new(id, writers, addresses, seed, observed.clone());
            client.only_reads = id >= writers;
            client.asks_for_map = id.is_multiple_of(3);
            client.tags = tags.to_vec();
            client
        };
        let clients = (0..writers + readers).map(client).collect();
        Self::run(clients, addresses, observed, PAUSE)
    }

    fn run(
        clients: Vec<RecordedClient>,
        addresses: &[SocketAddr],
        observed: Arc<Observed>,
        pause: Duration,
    ) -> Self {
        let (stop, pace) = (Arc::new(AtomicBool::new(false)), Arc::new(Pace::new()));
        let threads = clients.into_iter().map(|mut client| {
            let (stop, pace) = (stop.clone(), pace.clone());
            std::thread::spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    client.act();
                    pace.rest(pause);
                }
            })
        });
        let threads = threads.collect();
        Self { observed, addresses: addresses.to_vec(), stop, pace, threads }
    }

    /// Lets the clients run at full speed for a second.
    pub fn hurry(&self) {
        self.pace.hurry();
    }

    /// Waits until this many more requests are answered.
    ///
    /// # Panics
    /// When that takes too long.
    pub fn wait_for_more(&self, count: u64) {
        let goal = self.observed.answered() + count;
        holdfast_test_support::wait::wait_for(
            "the clients to get answers",
            holdfast_test_support::wait::TIMEOUT,
            || {
                self.hurry();
                let answered = self.observed.answered();
                (answered < goal).then(|| format!("{answered} of {goal}"))
            },
        );
    }

    /// Stops the clients, reads all keys once more, and judges what was recorded. The cluster must be healed
    /// by then.
    ///
    /// # Panics
    /// When the cluster does not answer.
    pub fn judge(self) -> (Verdict, Findings) {
        self.stop.store(true, Ordering::Relaxed);
        self.threads.into_iter().for_each(|thread| thread.join().expect("a client does not panic"));
        let mut last = RecordedClient::new(LAST, 1, self.addresses, 0, self.observed.clone());
        let history = self.observed.recorder.history();
        let keys: BTreeSet<Arc<str>> = history.operations.iter().map(|one| one.key.clone()).collect();
        keys.iter().for_each(|key| last.read_finally(key));
        let names = self.observed.ledger.names();
        let contents: BTreeMap<Arc<str>, BTreeSet<u64>> =
            names.iter().map(|name| (name.clone(), last.read_set_finally(name))).collect();
        (check(&self.observed.recorder.history()), self.observed.ledger.judge(&contents))
    }
}

/// The result of a call.
enum Reached {
    Answered(Reply),
    /// It was not executed and never will be.
    Refused,
    /// There was no answer. It may have been executed or not.
    Lost,
}

struct RecordedClient {
    id: u32,
    /// Number of clients that write.
    count: u32,
    addresses: Vec<SocketAddr>,
    asks_for_map: bool,
    only_reads: bool,
    waits: bool,
    /// Hash tags of the keys; empty if the keys have none.
    tags: Vec<String>,
    asked: Instant,
    /// When this client last got an answer.
    answered: Instant,
    /// The node that is believed to serve each slot.
    map: Vec<Option<SocketAddr>>,
    connections: HashMap<SocketAddr, Client>,
    rng: fastrand::Rng,
    observed: Arc<Observed>,
    number: u64,
}

impl RecordedClient {
    fn new(id: u32, count: u32, addresses: Vec<SocketAddr>, seed: u64, observed: Arc<Observed>) -> Self {
        Self {
            id,
            count,
            addresses,
            asks_for_map: id.is_multiple_of(3) && id % 5 != 4,
            only_reads: id % 5 == 4 && id != LAST,
            waits: false,
            tags: Vec::new(),
            asked: Instant::now(),
            answered: Instant::now(),
            map: vec![None; SLOT_COUNT.into()],
            connections: HashMap::new(),
            rng: fastrand::Rng::with_seed(seed),
            observed,
            number: 0,
        }
    }

    /// Executes and records one random operation, then pauses for a moment.
    fn act(&mut self) {
        if self.asks_for_map && self.asked.elapsed() > Duration::from_millis(300) {
            self.fetch_slot_map();
        }
        let key_set = self.observed.now() / KEYS_LIVE.as_micros() as u64;
        self.number += 1;
        let text = value(format!("{}.{}", self.id, self.number));
        let register = self.rng.u32(..REGISTERS);
        let register = self.key('r', key_set, register);
        let counter = self.rng.u32(..COUNTERS);
        let counter = self.key('c', key_set, counter);
        let appended = self.rng.u32(..APPENDED);
        let appended = self.key('a', key_set, appended);
        let what =
            if self.only_reads { [0, 0, 0, 12, 15, 19][self.rng.usize(..6)] } else { self.rng.u32(..20) };
        match what {
            0..=5 => _ = self.record(&register, Call::Get),
            6..=8 => _ = self.record(&register, Call::Set(text)),
            9..=10 => self.compare_and_set(&register, &text),
            11 => _ = self.record(&register, Call::Del),
            12 => _ = self.record(&counter, Call::Get),
            13..=14 => _ = self.record(&counter, Call::Incr(1)),
            15 => _ = self.record(&appended, Call::Get),
            16 => _ = self.record(&appended, Call::Append(text)),
            17..=18 => self.add(&self.key('s', key_set, self.id)),
            _ => {
                let owner = self.rng.u32(..self.count);
                self.read_set(&self.key('s', key_set, owner));
            }
        }
        // The pace of the load.
        std::thread::sleep(Duration::from_micros(self.rng.u64(500..8_000)));
    }

    fn key(&self, kind: char, key_set: u64, number: u32) -> Arc<str> {
        let key = format!("{kind}{key_set}:{number}");
        match self.tags.len() {
            0 => key.into(),
            count => format!("{{{}}}{key}", self.tags[number as usize % count]).into(),
        }
    }

    /// Executes and records an operation that is one command. Returns what a GET saw; `None` for other
    /// commands, or without an answer.
    fn record(&mut self, key: &Arc<str>, call: Call) -> Option<Option<crate::history::Value>> {
        let args: Vec<String> = match &call {
            Call::Get => vec!["GET".into(), key.to_string()],
            Call::Set(new) => vec!["SET".into(), key.to_string(), new.to_string()],
            Call::Incr(by) => vec!["INCRBY".into(), key.to_string(), by.to_string()],
            Call::Append(tail) => vec!["APPEND".into(), key.to_string(), tail.to_string()],
            Call::Del => vec!["DEL".into(), key.to_string()],
            Call::CompareAndSet { .. } => unreachable!("that is several commands"),
        };
        let token = self.observed.recorder.begin(self.id, key, call, self.observed.now());
        let reached = self.call(slot_of(key), &args);
        let outcome = outcome_of(reached);
        self.observed.recorder.end(token, outcome.clone(), self.observed.now());
        match outcome {
            Outcome::Answered(Answer::Value(seen)) => Some(seen),
            _ => None,
        }
    }

    /// Executes WATCH, GET, MULTI, SET and EXEC on one connection, and records the GET and the EXEC.
    fn compare_and_set(&mut self, key: &Arc<str>, new: &crate::history::Value) {
        let slot = slot_of(key);
        if !matches!(self.call(slot, &["WATCH", key]), Reached::Answered(Reply::Simple(_))) {
            return;
        }
        let Some(watched_at) = *self.server_of(slot) else { return };
        let seen = self.record(key, Call::Get);
        let is_still_there = *self.server_of(slot) == Some(watched_at);
        let (Some(expected), true) = (seen, is_still_there) else {
            // The slot is now served by another node, so the WATCH is useless. Closing its connection ends
            // it.
            self.connections.remove(&watched_at);
            return;
        };
        let call = Call::CompareAndSet { expected, new: new.clone() };
        let token = self.observed.recorder.begin(self.id, key, call, self.observed.now());
        let outcome = match self.transaction(watched_at, key, new) {
            Ok(Reply::Array(_)) => Outcome::Answered(Answer::Done),
            Ok(Reply::Null) => Outcome::Failed,
            Ok(Reply::Error(text)) if is_refusal(&text) => Outcome::Failed,
            Ok(_) => Outcome::Unknown,
            Err(was_sent) => {
                self.connections.remove(&watched_at);
                self.forget(slot);
                if was_sent { Outcome::Unknown } else { Outcome::Failed }
            }
        };
        self.observed.recorder.end(token, outcome, self.observed.now());
    }

    /// Returns the reply to EXEC. The error tells whether EXEC may have been executed.
    fn transaction(&mut self, at: SocketAddr, key: &str, new: &str) -> Result<Reply, bool> {
        let client = self.connections.get_mut(&at).ok_or(false)?;
        let multi = client.try_call(&["MULTI"]).map_err(|_| false)?;
        let set = client.try_call(&["SET", key, new]).map_err(|_| false)?;
        if !multi.is_ok() || set != Reply::Simple("QUEUED".into()) {
            // The caller closes the connection, which discards the queued commands.
            return Err(false);
        }
        let reply = client.try_call(&["EXEC"]).map_err(|_| true)?;
        if let Reply::Error(text) = &reply {
            self.observed.note_error(text);
        }
        match &reply {
            Reply::Array(replies) if !matches!(replies[..], [ref one] if one.is_ok()) => Err(true),
            _ => Ok(reply),
        }
    }

    fn add(&mut self, set: &Arc<str>) {
        let (element, begun) = (self.number, self.observed.now());
        let reached = self.call(slot_of(set), &["SADD", set, &element.to_string()]);
        let mut outcome = outcome_of(reached);
        if self.waits && matches!(outcome, Outcome::Answered(_)) && !self.has_reached_replica(slot_of(set)) {
            outcome = Outcome::Unknown;
        }
        self.observed.ledger.added(set, element, begun, self.observed.now(), &outcome);
    }

    /// Sends `WAIT 1` on the connection that has just written to this slot. On any other connection, WAIT
    /// would not cover that write.
    fn has_reached_replica(&mut self, slot: u16) -> bool {
        let Some(at) = *self.server_of(slot) else { return false };
        let Some(client) = self.connections.get_mut(&at) else { return false };
        let reply = client.try_call(&["WAIT", "1", "500"]);
        if reply.is_err() {
            self.connections.remove(&at);
        }
        matches!(reply, Ok(Reply::Integer(1..)))
    }

    fn read_set(&mut self, set: &Arc<str>) {
        let begun = self.observed.now();
        if let Reached::Answered(reply @ Reply::Array(_)) = self.call(slot_of(set), &["SMEMBERS", set]) {
            self.observed.ledger.read(set, begun, self.observed.now(), numbers(reply));
        }
    }

    fn read_finally(&mut self, key: &Arc<str>) {
        wait_until(&format!("{key} can be read after the run"), || self.record(key, Call::Get).is_some());
    }

    fn read_set_finally(&mut self, set: &str) -> BTreeSet<u64> {
        let mut found = None;
        wait_until(&format!("{set} can be read after the run"), || {
            if let Reached::Answered(reply @ Reply::Array(_)) = self.call(slot_of(set), &["SMEMBERS", set]) {
                found = Some(numbers(reply));
            }
            found.is_some()
        });
        found.expect("it was waited for")
    }

    /// Sends a command to the node that is believed to serve the slot, and follows redirections.
    fn call<W: AsRef<str>>(&mut self, slot: u16, args: &[W]) -> Reached {
        let args: Vec<&str> = args.iter().map(AsRef::as_ref).collect();
        for _ in 0..4 {
            let random_node = self.addresses[self.rng.usize(..self.addresses.len())];
            let at = *self.server_of(slot).get_or_insert(random_node);
            if let std::collections::hash_map::Entry::Vacant(vacant) = self.connections.entry(at) {
                let Ok(mut client) = Client::connect_to(at, TIMEOUT) else {
                    self.forget(slot);
                    return Reached::Refused;
                };
                client.set_timeout(TIMEOUT);
                vacant.insert(client);
            }
            let client = self.connections.get_mut(&at).expect("just made");
            let replied = client.try_call(&args);
            match &replied {
                Ok(Reply::Error(text)) => self.observed.note_error(text),
                Ok(_) => {
                    self.observed.note_answer(self.answered.elapsed());
                    self.answered = Instant::now();
                }
                Err(_) => {}
            }
            match replied {
                Ok(Reply::Error(text)) => match moved_to(&text) {
                    Some(to) => *self.server_of(slot) = Some(to),
                    None if is_refusal(&text) => {
                        self.forget(slot);
                        return Reached::Refused;
                    }
                    None => return Reached::Answered(Reply::Error(text)),
                },
                Ok(reply) => return Reached::Answered(reply),
                Err(_) => {
                    self.connections.remove(&at);
                    if !self.only_reads {
                        self.forget(slot);
                    }
                    return Reached::Lost;
                }
            }
        }
        Reached::Refused
    }

    fn server_of(&mut self, slot: u16) -> &mut Option<SocketAddr> {
        &mut self.map[usize::from(slot)]
    }

    /// Forgets which node serves the slot, so that the next call tries a random one, after a pause.
    fn forget(&mut self, slot: u16) {
        *self.server_of(slot) = None;
        std::thread::sleep(Duration::from_millis(self.rng.u64(5..40)));
    }

    /// Asks a random node for the map of slots.
    fn fetch_slot_map(&mut self) {
        self.asked = Instant::now();
        let random_node = self.addresses[self.rng.usize(..self.addresses.len())];
        let look = || -> io::Result<Reply> {
            let timeout = Duration::from_millis(200);
            let mut client = Client::connect_to(random_node, timeout)?;
            client.set_timeout(timeout);
            client.try_call(&["CLUSTER", "SLOTS"])
        };
        let Ok(Reply::Array(ranges)) = look() else { return };
        for range in ranges {
            let parts = range.array();
            let [first, last, master, ..] = &parts[..] else { continue };
            let master = master.clone().array();
            let Ok(ip) = master[0].text().parse::<std::net::IpAddr>() else { continue };
            let at = SocketAddr::new(ip, master[1].integer() as u16);
            self.map[first.integer() as usize..=last.integer() as usize].fill(Some(at));
        }
    }
}

fn numbers(reply: Reply) -> BTreeSet<u64> {
    reply.array().iter().map(|member| member.text().parse().expect("a number was added")).collect()
}

fn moved_to(error: &str) -> Option<SocketAddr> {
    error.strip_prefix("MOVED ")?.split(' ').nth(1)?.parse().ok()
}

/// Whether an error says that nothing was executed.
fn is_refusal(error: &str) -> bool {
    let code = error.split(' ').next().unwrap_or_default();
    [
        "MOVED",
        "CLUSTERDOWN",
        "READONLY",
        "LOADING",
        "MASTERDOWN",
        "TRYAGAIN",
        "NOREPLICAS",
        "EXECABORT",
        "OOM",
    ]
    .contains(&code)
}

fn outcome_of(reached: Reached) -> Outcome {
    match reached {
        Reached::Refused => Outcome::Failed,
        Reached::Lost => Outcome::Unknown,
        Reached::Answered(reply) => match reply {
            Reply::Simple(_) => Outcome::Answered(Answer::Done),
            Reply::Integer(number) => Outcome::Answered(Answer::Integer(number)),
            Reply::Bulk(bytes) => {
                Outcome::Answered(Answer::Value(Some(value(String::from_utf8_lossy(&bytes)))))
            }
            Reply::Null => Outcome::Answered(Answer::Value(None)),
            // The error does not say whether the command was executed.
            _ => Outcome::Unknown,
        },
    }
}
