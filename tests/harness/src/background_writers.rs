//! Writers that continue while nodes fail, and remember what was acknowledged to them. Each key is a set that
//! belongs to one writer. The writer adds ascending numbers, and repeats a number until it is acknowledged.
//! At the end, each set must contain all its acknowledged numbers. So no later write hides the loss of an
//! earlier one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime};

use holdfast_test_support::wait::wait_until;

use crate::client::Reply;
use crate::pace::Pace;
use crate::router::Router;

const KEYS_PER_WRITER: u64 = 60;
/// The pause after each write while the [`Pace`] is slow.
const PAUSE: Duration = Duration::from_millis(10);

/// What a test and its writers tell each other.
struct Control {
    stop: AtomicBool,
    pace: Pace,
}

/// What the writers have written, and the errors that they saw.
#[derive(Default, Debug)]
pub struct Written {
    /// Key → the numbers acknowledged, each with the moment of its acknowledgement.
    pub acknowledged: BTreeMap<String, BTreeMap<u64, Instant>>,
    /// Number of acknowledged writes.
    pub count: u64,
    /// Error replies other than redirections, with the number of each.
    pub errors: BTreeMap<String, u64>,
    /// How often a connection failed.
    pub failures: u64,
    /// The texts of these failures, each with its count and the time (UTC) of its first occurrence.
    pub failure_texts: BTreeMap<String, (u64, String)>,
    /// The most redirections that one write needed.
    pub longest_chain: usize,
    /// The longest time between two acknowledgements to one writer.
    pub longest_gap: Duration,
}

/// An acknowledged number that is missing in its set.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Lost {
    /// The set.
    pub key: String,
    /// The number.
    pub number: u64,
    /// When it was acknowledged.
    pub acknowledged: Instant,
}

/// Running writers.
pub struct BackgroundWriters {
    control: Arc<Control>,
    /// The number of acknowledged writes of each writer.
    acknowledged: Vec<Arc<AtomicU64>>,
    writers: Vec<JoinHandle<Written>>,
}

impl BackgroundWriters {
    /// Starts writers on keys that begin with `prefix`.
    pub fn start(ports: &[u16], writers: usize, prefix: &str) -> Self {
        Self::start_with(|| Router::new(ports), writers, prefix)
    }

    /// As [`Self::start`], with clients made by `router`.
    pub fn start_with(router: impl Fn() -> Router, writers: usize, prefix: &str) -> Self {
        let control = Arc::new(Control { stop: false.into(), pace: Pace::new() });
        let acknowledged: Vec<Arc<AtomicU64>> = (0..writers).map(|_| Arc::default()).collect();
        let writers = acknowledged.iter().enumerate().map(|(writer, acknowledged)| {
            let (control, acknowledged, prefix) =
                (control.clone(), acknowledged.clone(), format!("{prefix}:{writer}"));
            let router = router();
            std::thread::spawn(move || write(router, &prefix, &control, &acknowledged))
        });
        let writers = writers.collect();
        Self { control, acknowledged, writers }
    }

    /// Waits until this many more writes are acknowledged, an equal share to each writer. A writer knows the
    /// masters of all its keys after 60 writes. Before that it asks any node, also one that the test has
    /// stopped, so the fast writers must not make up for a slow one.
    ///
    /// # Panics
    /// When that takes longer than two minutes.
    pub fn wait_for_more(&self, count: u64) {
        let share = count.div_ceil(self.acknowledged.len() as u64);
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let wanted: Vec<u64> = self.acknowledged.iter().map(|counter| read(counter) + share).collect();
        wait_until(&format!("{share} more writes of each writer"), || {
            self.control.pace.hurry();
            self.acknowledged.iter().zip(&wanted).all(|(counter, &wanted)| read(counter) >= wanted)
        });
    }

    /// Stops the writers and returns what they have written.
    pub fn stop(self) -> Written {
        self.control.stop.store(true, Ordering::Relaxed);
        let mut all = Written::default();
        for writer in self.writers {
            let one = writer.join().expect("a writer does not panic");
            all.acknowledged.extend(one.acknowledged);
            all.count += one.count;
            all.failures += one.failures;
            all.longest_chain = all.longest_chain.max(one.longest_chain);
            all.longest_gap = all.longest_gap.max(one.longest_gap);
            for (text, (count, first)) in one.failure_texts {
                all.failure_texts.entry(text).or_insert((0, first)).0 += count;
            }
            one.errors.into_iter().for_each(|(text, count)| *all.errors.entry(text).or_default() += count);
        }
        all
    }
}

/// Pauses after an error, to leave the processor to the nodes that recover.
fn write(mut router: Router, prefix: &str, control: &Control, acknowledged: &AtomicU64) -> Written {
    let mut written = Written::default();
    let mut last = Instant::now();
    let mut number = 0_u64;
    while !control.stop.load(Ordering::Relaxed) {
        control.pace.rest(PAUSE);
        let key = format!("{prefix}:{}", number % KEYS_PER_WRITER);
        match router.call(&["SADD", &key, &number.to_string()]) {
            Ok(Reply::Integer(_)) => {
                written.longest_gap = written.longest_gap.max(last.elapsed());
                last = Instant::now();
                written.acknowledged.entry(key).or_default().insert(number, last);
                written.count += 1;
                acknowledged.fetch_add(1, Ordering::Relaxed);
                number += 1;
            }
            Ok(reply) => {
                control.pace.hurry();
                *written.errors.entry(reply.to_string()).or_default() += 1;
                std::thread::sleep(Duration::from_millis(10));
            }
            Err(error) => {
                control.pace.hurry();
                written.failures += 1;
                let first = || (0, wall_clock());
                written.failure_texts.entry(error.to_string()).or_insert_with(first).0 += 1;
                std::thread::sleep(Duration::from_millis(10));
            }
        }
    }
    written.longest_chain = router.longest_chain;
    written
}

/// The present time (UTC) with milliseconds, to find the moment in the nodes' logs.
fn wall_clock() -> String {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let (seconds, ms) = (since.as_secs(), since.subsec_millis());
    format!("{:02}:{:02}:{:02}.{ms:03}", seconds / 3600 % 24, seconds / 60 % 60, seconds % 60)
}

impl Written {
    /// The sets in which acknowledged numbers are missing, one line each.
    pub fn lost(&self, ports: &[u16]) -> Vec<String> {
        self.lost_seen_by(Router::new(ports))
    }

    /// As [`Self::lost`], read with this client.
    pub fn lost_seen_by(&self, router: Router) -> Vec<String> {
        let mut missing: BTreeMap<String, Vec<u64>> = BTreeMap::new();
        for lost in self.lost_numbers(router) {
            missing.entry(lost.key).or_default().push(lost.number);
        }
        let line = |(key, numbers): (String, Vec<u64>)| {
            let (count, total) = (numbers.len(), self.acknowledged[&key].len());
            format!("{key}: {count} of {total} acknowledged numbers, the first is {}", numbers[0])
        };
        missing.into_iter().map(line).collect()
    }

    /// Every acknowledged number that is missing in its set.
    ///
    /// # Panics
    /// When the cluster does not answer.
    pub fn lost_numbers(&self, mut router: Router) -> Vec<Lost> {
        let mut lost = Vec::new();
        for (key, numbers) in &self.acknowledged {
            let found = router.call(&["SMEMBERS", key]).expect("the cluster answers").array();
            let found: BTreeSet<u64> =
                found.iter().map(|member| member.text().parse().expect("a number")).collect();
            let missing = numbers.iter().filter(|(number, _)| !found.contains(number));
            lost.extend(missing.map(|(&number, &acknowledged)| Lost {
                key: key.clone(),
                number,
                acknowledged,
            }));
        }
        lost
    }

    /// Removes these numbers from the acknowledged ones, so that they are no longer expected.
    pub fn forget(&mut self, lost: &[Lost]) {
        for Lost { key, number, .. } in lost {
            if let Some(numbers) = self.acknowledged.get_mut(key) {
                numbers.remove(number);
            }
        }
    }
}
