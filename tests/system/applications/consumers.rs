//! A producer of 1,000 jobs a second, and 30 consumers that do nothing but BRPOP. No job is sent twice, so
//! every repeat is the server's.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use holdfast_harness::client::{Client, Reply};
use holdfast_test_support::wait::{TIMEOUT, wait_for};

const KEY: &str = "queue:plain";
const CONSUMERS: usize = 30;

#[derive(Default)]
struct Ledger {
    sent: u64,
    /// Jobs that are acknowledged and not received.
    owed: BTreeSet<u64>,
    connections: u64,
    /// The connection that has got each job last.
    received: BTreeMap<u64, u64>,
    /// How many of each connection's jobs were delivered again, since the last judgement.
    repeats: BTreeMap<u64, u64>,
    all_repeats: u64,
}

/// They run until this is dropped.
pub struct Consumers {
    ledger: Arc<Mutex<Ledger>>,
    has_ended: Arc<AtomicBool>,
}

impl Consumers {
    /// Starts all clients, on this port of 127.0.0.1.
    pub fn start(port: u16) -> Self {
        let this = Self { ledger: Arc::default(), has_ended: Arc::default() };
        for number in 0..=CONSUMERS {
            let (ledger, has_ended) = (this.ledger.clone(), this.has_ended.clone());
            std::thread::spawn(move || {
                while !has_ended.load(Relaxed) {
                    let run = if number == 0 { produce } else { consume };
                    // Every connection ends with an error, at the latest when the servers stop.
                    Client::connect(port).and_then(|client| run(client, &ledger)).ok();
                    std::thread::sleep(Duration::from_millis(50));
                }
            });
        }
        this
    }

    /// How many jobs were received.
    pub fn count(&self) -> usize {
        lock(&self.ledger).received.len()
    }

    /// Waits until a job arrives that is sent from now on.
    pub fn await_new_jobs(&self) {
        let sent = lock(&self.ledger).sent + 100;
        wait_for("new jobs", TIMEOUT, || {
            lock(&self.ledger).received.range(sent..).next().is_none().then(String::new)
        });
    }

    /// Waits for all jobs that are acknowledged by now, and asserts that at most one job of each connection
    /// was repeated since the last call. Returns the number of all repeats so far.
    pub fn judge(&self) -> u64 {
        self.await_new_jobs();
        let sent = lock(&self.ledger).sent;
        wait_for("the acknowledged jobs", TIMEOUT, || {
            let lost: Vec<_> = lock(&self.ledger).owed.range(..sent).take(20).copied().collect();
            (!lost.is_empty()).then(|| format!("{lost:?}"))
        });
        let mut ledger = lock(&self.ledger);
        let repeats = std::mem::take(&mut ledger.repeats);
        assert!(repeats.values().all(|count| *count == 1), "repeats by connection: {repeats:?}");
        ledger.all_repeats
    }
}

impl Drop for Consumers {
    fn drop(&mut self) {
        self.has_ended.store(true, Relaxed);
    }
}

fn lock(ledger: &Mutex<Ledger>) -> MutexGuard<'_, Ledger> {
    ledger.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

fn produce(mut client: Client, ledger: &Mutex<Ledger>) -> io::Result<()> {
    const BATCH: u64 = 10;
    loop {
        let (began, first) = (Instant::now(), lock(ledger).sent);
        lock(ledger).sent += BATCH;
        let jobs = first..first + BATCH;
        let push: Vec<_> = ["LPUSH", KEY]
            .map(String::from)
            .into_iter()
            .chain(jobs.clone().map(|job| job.to_string()))
            .collect();
        if let Reply::Integer(_) = client.try_call(&push)? {
            let Ledger { owed, received, .. } = &mut *lock(ledger);
            owed.extend(jobs.filter(|job| !received.contains_key(job)));
        }
        std::thread::sleep(Duration::from_millis(BATCH).saturating_sub(began.elapsed()));
    }
}

fn consume(mut client: Client, ledger: &Mutex<Ledger>) -> io::Result<()> {
    let connection = {
        let mut ledger = lock(ledger);
        ledger.connections += 1;
        ledger.connections
    };
    loop {
        let Reply::Array(reply) = client.try_call(&["BRPOP", KEY, "2"])? else { continue };
        let (job, mut ledger) = (reply[1].text().parse().expect("a number"), lock(ledger));
        ledger.owed.remove(&job);
        if let Some(earlier) = ledger.received.insert(job, connection) {
            *ledger.repeats.entry(earlier).or_default() += 1;
            ledger.all_repeats += 1;
        }
    }
}
