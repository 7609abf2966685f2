//! Clients that follow MOVED, read and write registers, counters and sets with values of their own, and
//! record what they saw.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use holdfast_ids::SlotId;
use tokio::time::sleep;

use super::applications::{Application, Applications};
use super::caller::{Caller, Progress, Sent, TIMEOUT, is_refusal, now};
use super::run::Simulation;
use crate::client::Reply;
use crate::history::{Answer, Call, Ledger, Outcome, Recorder, Tick, Value, value};

/// The clients' settings, and the records of what they did and saw.
pub struct Load {
    /// The record of registers and counters.
    pub recorder: Recorder,
    /// The record of sets.
    pub ledger: Ledger,
    /// The clients' progress.
    pub progress: Rc<Progress>,
    /// What the clients of applications saw.
    pub applications: Applications,
    shape: Shape,
}

/// How many clients, on how many keys.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    /// Number of clients.
    pub clients: u32,
    /// Number of registers.
    pub registers: usize,
    /// How many registers share a hash tag.
    pub registers_per_slot: usize,
    /// Number of counters.
    pub counters: usize,
    /// The longest pause between two operations of a client, ms.
    pub pause_ms: u64,
    /// Number of clients that only read.
    pub readers: u32,
    /// How long a client waits for a reply before it gives the operation up.
    pub timeout: Duration,
    /// Size of large values that are written now and then, in bytes; 0 for none.
    pub padding: usize,
    /// Applications that run beside the clients.
    pub applications: &'static [Application],
}

impl Default for Shape {
    fn default() -> Self {
        Self {
            clients: 5,
            registers: 6,
            registers_per_slot: 1,
            counters: 3,
            pause_ms: 30,
            readers: 0,
            timeout: TIMEOUT,
            padding: 0,
            applications: &[],
        }
    }
}

impl Load {
    /// The clients' settings.
    pub fn shape(&self) -> Shape {
        self.shape
    }
}

impl Shape {
    fn registers(self) -> impl Iterator<Item = Arc<str>> {
        (0..self.registers).map(move |number| match self.registers_per_slot {
            1 => Arc::from(format!("r{number}")),
            shared => Arc::from(format!("{{r{}}}{number}", number / shared)),
        })
    }

    fn counters(self) -> impl Iterator<Item = Arc<str>> {
        (0..self.counters).map(|number| Arc::from(format!("i{number}")))
    }

    /// The slots of everything that clients write.
    fn slots(self) -> Vec<SlotId> {
        let lists = (0..self.clients).flat_map(|number| [list(number), large(number)]);
        let applications = self.applications.iter().map(|application| application.tag());
        let keys =
            self.registers().chain(self.counters()).chain(self.sets()).chain(lists).chain(applications);
        let slots: BTreeSet<SlotId> = keys.map(|key| SlotId::from_key(key.as_bytes())).collect();
        slots.into_iter().collect()
    }

    fn sets(self) -> impl Iterator<Item = Arc<str>> {
        (0..self.clients).map(|number| Arc::from(format!("s{number}")))
    }
}

/// The key of a client's list. Only the digests check its content: they would show a record that was applied
/// twice.
fn list(client: u32) -> Arc<str> {
    Arc::from(format!("l{client}"))
}

/// A client's key for large values.
fn large(client: u32) -> Arc<str> {
    Arc::from(format!("p{client}"))
}

impl Simulation {
    /// Starts the clients and the applications.
    pub fn start_load(&mut self, shape: Shape) -> Rc<Load> {
        self.watched = shape.slots();
        let load = Rc::new(Load {
            recorder: Recorder::new(),
            ledger: Ledger::new(),
            progress: Rc::default(),
            applications: Applications::default(),
            shape,
        });
        load.progress.running.set(shape.clients as usize);
        let addresses = self.addresses();
        for id in 0..shape.clients {
            let rng = fastrand::Rng::with_seed(self.rng.u64(..));
            let client = Client::new(id, addresses.clone(), load.clone(), rng);
            self.start_client(id as usize, client.run());
        }
        self.start_applications(&load.applications, shape.applications, &load.progress);
        load
    }

    /// Stops the clients, then reads everything once more. Returns the content of the sets.
    ///
    /// # Errors
    /// What could not be read.
    pub fn stop_load(&mut self, load: &Rc<Load>) -> Result<BTreeMap<Arc<str>, BTreeSet<u64>>, String> {
        load.progress.stop.set(true);
        for _ in 0..60_000 {
            if load.progress.running.get() == 0 {
                break;
            }
            self.step();
        }
        assert_eq!(load.progress.running.get(), 0, "every client ends in time");
        let rng = fastrand::Rng::with_seed(self.rng.u64(..));
        let client = Client::new(u32::MAX, self.addresses(), load.clone(), rng);
        self.run_as_operator(Duration::from_secs(60), client.read_everything())
            .unwrap_or_else(|| Err("the last reads take too long".into()))
    }
}

struct Client {
    id: u32,
    load: Rc<Load>,
    caller: Caller,
    next_value: u64,
}

impl Client {
    fn new(id: u32, addresses: Vec<SocketAddr>, load: Rc<Load>, rng: fastrand::Rng) -> Self {
        let caller = Caller::new(addresses, load.shape.timeout, rng);
        Self { id, load, caller, next_value: 0 }
    }

    async fn run(mut self) {
        let registers: Vec<Arc<str>> = self.load.shape.registers().collect();
        let counters: Vec<Arc<str>> = self.load.shape.counters().collect();
        let mut pending: Option<(u64, Tick, bool)> = None;
        while !self.load.progress.stop.get() {
            sleep(Duration::from_millis(self.caller.rng.u64(..=self.load.shape.pause_ms))).await;
            let register = registers[self.caller.rng.usize(..registers.len())].clone();
            let counter = counters[self.caller.rng.usize(..counters.len())].clone();
            let is_reader = self.id < self.load.shape.readers;
            let done = match self.caller.rng.u32(..100) {
                _ if is_reader => self.get(&register).await.is_some(),
                0..30 => self.get(&register).await.is_some(),
                30..50 => self.set(&register).await,
                50..60 => self.get(&counter).await.is_some(),
                60..75 => self.increment(&counter).await,
                75..80 => self.compare_and_set(&register).await,
                80..84 => self.compare_and_set_by_script(&register).await,
                84..90 => self.push().await,
                _ => self.add(&mut pending).await,
            };
            if done {
                self.load.progress.count_answer();
            } else {
                sleep(Duration::from_millis(self.caller.rng.u64(20..200))).await;
            }
        }
        if let Some((element, invoked, _)) = pending {
            let set = Arc::from(format!("s{}", self.id));
            self.load.ledger.added(&set, element, invoked, now(), &Outcome::Unknown);
        }
        self.load.progress.end_client();
    }

    fn value(&mut self) -> Value {
        self.next_value += 1;
        value(format!("{}.{}", self.id, self.next_value))
    }

    async fn get(&mut self, key: &Arc<str>) -> Option<Option<Value>> {
        let token = self.load.recorder.begin(self.id, key, Call::Get, now());
        let seen = match self.caller.send(key, &["GET", key]).await {
            Sent::Reply(Reply::Null) => None,
            Sent::Reply(Reply::Bulk(bytes)) => Some(value(String::from_utf8_lossy(&bytes))),
            other => {
                self.failed(token, other);
                return None;
            }
        };
        self.load.recorder.answered(token, Answer::Value(seen.clone()), now());
        Some(seen)
    }

    async fn set(&mut self, key: &Arc<str>) -> bool {
        let new = self.value();
        let token = self.load.recorder.begin(self.id, key, Call::Set(new.clone()), now());
        match self.caller.send(key, &["SET", key, &new]).await {
            Sent::Reply(reply) if reply.is_ok() => {
                self.load.recorder.answered(token, Answer::Done, now());
                true
            }
            other => self.failed(token, other),
        }
    }

    async fn increment(&mut self, key: &Arc<str>) -> bool {
        let token = self.load.recorder.begin(self.id, key, Call::Incr(1), now());
        match self.caller.send(key, &["INCR", key]).await {
            Sent::Reply(Reply::Integer(number)) => {
                self.load.recorder.answered(token, Answer::Integer(number), now());
                true
            }
            other => self.failed(token, other),
        }
    }

    /// Sets a register by WATCH, GET, MULTI, SET and EXEC.
    async fn compare_and_set(&mut self, key: &Arc<str>) -> bool {
        if !matches!(self.caller.send(key, &["WATCH", key]).await, Sent::Reply(reply) if reply.is_ok()) {
            return false;
        }
        let owner = self.caller.owner(key);
        let expected = self.get(key).await;
        // The value is usable only if it was read on the connection that watches the key.
        let Some(expected) = expected.filter(|_| self.caller.owner(key) == owner) else {
            self.caller.connections.remove(&owner);
            return false;
        };
        let Some(mut connection) = self.caller.connections.remove(&owner) else { return false };
        let new = self.value();
        let queued = matches!(connection.call(&["MULTI"]).await, Ok(reply) if reply.is_ok())
            && matches!(connection.call(&["SET", key, &new]).await, Ok(Reply::Simple(text)) if text == "QUEUED");
        if !queued {
            return false;
        }
        let call = Call::CompareAndSet { expected, new };
        let token = self.load.recorder.begin(self.id, key, call, now());
        let sent = match connection.call(&["EXEC"]).await {
            Ok(reply) => {
                self.caller.connections.insert(owner, connection);
                Sent::Reply(reply)
            }
            Err(_) => Sent::Unknown,
        };
        match sent {
            Sent::Reply(Reply::Array(replies)) if replies.iter().all(Reply::is_ok) => {
                self.load.recorder.answered(token, Answer::Done, now());
                true
            }
            Sent::Reply(Reply::Null) => {
                self.load.recorder.end(token, Outcome::Failed, now());
                true
            }
            other => self.failed(token, other),
        }
    }

    /// As [`Self::compare_and_set`], by a script.
    async fn compare_and_set_by_script(&mut self, key: &Arc<str>) -> bool {
        const SCRIPT: &str = "if (redis.call('GET', KEYS[1]) or '') ~= ARGV[1] then return 0 end
            redis.call('SET', KEYS[1], ARGV[2])
            return 1";
        let Some(expected) = self.get(key).await else { return false };
        let new = self.value();
        let seen = expected.clone().unwrap_or_else(|| value(""));
        let call = Call::CompareAndSet { expected, new: new.clone() };
        let token = self.load.recorder.begin(self.id, key, call, now());
        match self.caller.send(key, &["EVAL", SCRIPT, "1", key, &seen, &new]).await {
            Sent::Reply(Reply::Integer(1)) => {
                self.load.recorder.answered(token, Answer::Done, now());
                true
            }
            Sent::Reply(Reply::Integer(0)) => {
                self.load.recorder.end(token, Outcome::Failed, now());
                true
            }
            other => self.failed(token, other),
        }
    }

    /// Appends to the client's own list, and writes a large value.
    async fn push(&mut self) -> bool {
        let (list, large, new) = (list(self.id), large(self.id), self.value());
        let padding = "x".repeat(self.load.shape.padding);
        let mut is_done = self.change(&list, &["RPUSH", &list, &new]).await;
        if !padding.is_empty() {
            is_done &= self.change(&large, &["SET", &large, &padding]).await;
        }
        is_done
    }

    async fn change(&mut self, key: &Arc<str>, args: &[&str]) -> bool {
        match self.caller.send(key, args).await {
            Sent::Reply(Reply::Error(text)) => {
                self.unexpected(&text);
                false
            }
            Sent::Reply(_) => true,
            Sent::NotExecuted | Sent::Unknown => false,
        }
    }

    /// Adds the next element to the client's own set, or repeats one that was not acknowledged.
    async fn add(&mut self, pending: &mut Option<(u64, Tick, bool)>) -> bool {
        let set: Arc<str> = Arc::from(format!("s{}", self.id));
        let (element, invoked, _) = *pending.get_or_insert_with(|| {
            self.next_value += 1;
            (self.next_value, now(), false)
        });
        match self.caller.send(&set, &["SADD", &set, &element.to_string()]).await {
            Sent::Reply(Reply::Integer(_)) => {
                let outcome = Outcome::Answered(Answer::Done);
                self.load.ledger.added(&set, element, invoked, now(), &outcome);
                *pending = None;
                true
            }
            Sent::Reply(Reply::Error(text)) => {
                self.unexpected(&text);
                false
            }
            Sent::Reply(_) | Sent::NotExecuted | Sent::Unknown => false,
        }
    }

    fn failed(&self, token: crate::history::OpenOperation, sent: Sent) -> bool {
        let outcome = match sent {
            Sent::NotExecuted => Outcome::Failed,
            Sent::Unknown => Outcome::Unknown,
            Sent::Reply(Reply::Error(text)) if is_refusal(&text) => Outcome::Failed,
            Sent::Reply(reply) => {
                self.unexpected(&reply.to_string());
                Outcome::Unknown
            }
        };
        self.load.recorder.end(token, outcome, now());
        false
    }

    fn unexpected(&self, text: &str) {
        self.load.progress.unexpected(&self.id.to_string(), text);
    }

    async fn read_everything(mut self) -> Result<BTreeMap<Arc<str>, BTreeSet<u64>>, String> {
        let shape = self.load.shape;
        for key in shape.registers().chain(shape.counters()) {
            while self.get(&key).await.is_none() {
                sleep(Duration::from_millis(100)).await;
            }
        }
        let mut sets = BTreeMap::new();
        for key in shape.sets() {
            let members = loop {
                match self.caller.send(&key, &["SMEMBERS", &key]).await {
                    Sent::Reply(Reply::Array(members)) => break members,
                    _ => sleep(Duration::from_millis(100)).await,
                }
            };
            let number = |member: &Reply| member.text().parse::<u64>().map_err(|error| error.to_string());
            sets.insert(key, members.iter().map(number).collect::<Result<_, _>>()?);
        }
        Ok(sets)
    }
}
