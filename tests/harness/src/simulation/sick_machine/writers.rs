//! The clients of a run with a sick machine. Each one has a hash, to which every write adds a numbered field.
//! The write also overwrites one long field, so the log grows quickly while the data stay small.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::convert::Infallible;
use std::io;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::super::caller::{Caller, Sent, now};
use super::super::connection::Connection;
use super::super::trace::note;
use crate::client::{Reply, encode};
use crate::history::Tick;

/// The size of a light write. It needs a large packet.
const LIGHT_BYTES: usize = 2000;
/// The pause of a light writer after an acknowledgement, and after a refusal.
const LIGHT_PAUSE: Duration = Duration::from_millis(50);
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// A write is slow if it takes longer than this, with all its retries.
const SLOW_MS: Tick = 300;
/// The bulk writer sends a batch of writes in each period, which makes 2 MB/s.
const BULK_BYTES: usize = 10_000;
const BULK_BATCH: usize = 4;
const BULK_PERIOD: Duration = Duration::from_millis(20);
/// The bulk writer pauses while this many writes are unanswered. A simulated socket would take any amount.
const BULK_UNANSWERED_MAX: usize = 1600;
/// The bulk writer looks for the master again when no reply has come for this long.
const BULK_TIMEOUT: Duration = Duration::from_secs(15);
/// The keys expire after this many seconds: long after the run, unless a wrong clock decides.
const TTL_S: &str = "3600";

/// A client, and what it has seen.
pub(super) struct Writer {
    /// Its hash.
    pub key: Arc<str>,
    /// The numbers of its acknowledged writes.
    pub acknowledged: RefCell<BTreeSet<u64>>,
    /// When the latest acknowledged write was first sent.
    pub last_served: Cell<Tick>,
    /// The slow writes that have ended, each from its first attempt to its acknowledgement.
    slow: RefCell<Vec<Range<Tick>>>,
    /// When the write that is under way was first sent.
    waiting_since: Cell<Option<Tick>>,
    next_number: Cell<u64>,
}

/// Random letters, which no compression makes shorter.
fn padding(rng: &mut fastrand::Rng, bytes: usize) -> String {
    let mut letters = vec![0; bytes];
    rng.fill(&mut letters);
    letters.iter_mut().for_each(|letter| *letter = b'0' + *letter % 64);
    String::from_utf8(letters).expect("the letters are ASCII")
}

impl Writer {
    pub fn new(key: &str) -> Rc<Self> {
        Rc::new(Self {
            key: key.into(),
            acknowledged: RefCell::default(),
            last_served: Cell::new(0),
            slow: RefCell::default(),
            waiting_since: Cell::new(None),
            next_number: Cell::new(0),
        })
    }

    /// The percentage of the time from `from` to the present, `now`, that a light writer has spent in slow
    /// writes.
    pub fn slow_percent(&self, from: Tick, now: Tick) -> u64 {
        let under_way =
            self.waiting_since.get().filter(|since| since + SLOW_MS < now).map(|since| since..now);
        let slow = self.slow.borrow();
        let slow_ms: Tick =
            slow.iter().chain(&under_way).map(|write| write.end.saturating_sub(write.start.max(from))).sum();
        100 * slow_ms / (now - from)
    }

    fn take_number(&self) -> u64 {
        self.next_number.replace(self.next_number.get() + 1)
    }

    /// Repeats one write until it is acknowledged.
    async fn write(&self, caller: &mut Caller) {
        let (number, began) = (self.take_number(), now());
        let (field, padding) = (number.to_string(), padding(&mut caller.rng, LIGHT_BYTES));
        let command = ["HSET", &self.key, &field, "", "padding", &padding];
        self.waiting_since.set(Some(began));
        while !matches!(caller.send(&self.key, &command).await, Sent::Reply(Reply::Integer(_))) {
            sleep(RETRY_PAUSE).await;
        }
        self.waiting_since.set(None);
        self.last_served.set(began);
        self.acknowledged.borrow_mut().insert(number);
        if now() - began > SLOW_MS {
            note(format_args!("client {}: a write took {} ms", self.key, now() - began));
            self.slow.borrow_mut().push(began..now());
        }
    }

    /// Writes one value after the other, for ever.
    pub async fn write_lightly(self: Rc<Self>, mut caller: Caller) {
        self.write(&mut caller).await;
        caller.call_until_answered(&self.key, &["EXPIRE", &self.key, TTL_S]).await;
        loop {
            self.write(&mut caller).await;
            sleep(LIGHT_PAUSE).await;
        }
    }

    /// Pipelines writes for ever.
    pub async fn write_in_bulk(self: Rc<Self>, mut caller: Caller) {
        loop {
            // A single write finds the master.
            self.write(&mut caller).await;
            let master = caller.owner(&self.key);
            let mut connection = caller.connections.remove(&master).expect("the master has just answered");
            let Err(error) = self.pipeline(&mut connection, &mut caller.rng).await;
            note(format_args!("client {}: the pipeline to {master} has ended: {error}", self.key));
        }
    }

    async fn pipeline(&self, connection: &mut Connection, rng: &mut fastrand::Rng) -> io::Result<Infallible> {
        let (mut unanswered, mut answered_at) = (VecDeque::new(), Instant::now());
        while answered_at.elapsed() < BULK_TIMEOUT {
            let mut batch = Vec::new();
            for _ in 0..BULK_BATCH.min(BULK_UNANSWERED_MAX - unanswered.len()) {
                let number = self.take_number();
                unanswered.push_back(number);
                batch.extend(encode(&[
                    "HSET",
                    &self.key,
                    &number.to_string(),
                    "",
                    "padding",
                    &padding(rng, BULK_BYTES),
                ]));
            }
            connection.send(&batch).await?;
            let next_batch = Instant::now() + BULK_PERIOD;
            loop {
                match connection.read_within(next_batch - Instant::now()).await {
                    Ok(Reply::Integer(_)) => self.acknowledged.borrow_mut().extend(unanswered.pop_front()),
                    Ok(refusal) => return Err(io::Error::other(refusal.to_string())),
                    Err(error) if error.kind() == io::ErrorKind::TimedOut => break,
                    Err(error) => return Err(error),
                }
                answered_at = Instant::now();
            }
        }
        Err(io::ErrorKind::TimedOut.into())
    }

    /// Counts the acknowledged writes that the master lacks.
    pub async fn count_lost(self: Rc<Self>, mut caller: Caller) -> usize {
        let acknowledged = self.acknowledged.borrow().clone();
        // A write finds the master. A replica might answer the read with older data.
        caller.call_until_answered(&self.key, &["HSET", &self.key, "padding", ""]).await;
        let fields = caller.call_until_answered(&self.key, &["HKEYS", &self.key]).await.array();
        let present: BTreeSet<u64> = fields.iter().filter_map(|field| field.text().parse().ok()).collect();
        acknowledged.difference(&present).count()
    }
}
