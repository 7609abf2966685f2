//! HOTKEYS: finds the keys whose commands take most time or most bytes, in bounded memory.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_ids::SlotId;
use holdfast_storage::platform::locks::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use super::cost::Cost;
use crate::platform;

/// Maximum number of keys in a ranking. A key with more than 2 / `CANDIDATES_MAX` of the total weight always
/// stays in the ranking.
const CANDIDATES_MAX: usize = 2048;
/// Bytes that are kept of a key's name.
const NAME_BYTES_MAX: usize = 1024;

/// The heaviest keys, by the algorithm of Misra and Gries: when the table is full, all keys lose the median
/// weight, and those with nothing left are removed.
#[derive(Default)]
pub struct Ranking(HashMap<u64, Candidate>);

struct Candidate {
    name: Box<[u8]>,
    /// The key's total weight since it entered the table. This is a lower bound of its true weight.
    measured: u64,
    /// `measured`, minus the medians that were subtracted each time the table was full.
    left: u64,
}

impl Ranking {
    fn add(&mut self, key: &[u8], weight: u64) {
        let name = || key[..key.len().min(NAME_BYTES_MAX)].into();
        let candidate =
            self.0.entry(xxh3_64(key)).or_insert_with(|| Candidate { name: name(), measured: 0, left: 0 });
        candidate.measured += weight;
        candidate.left += weight;
        if self.0.len() == CANDIDATES_MAX {
            let mut weights: Vec<u64> = self.0.values().map(|candidate| candidate.left).collect();
            let median = *weights.select_nth_unstable(CANDIDATES_MAX / 2).1;
            self.0.retain(|_, candidate| {
                candidate.left = candidate.left.saturating_sub(median);
                candidate.left > 0
            });
        }
    }

    /// The heaviest keys and their weights, the heaviest first.
    pub fn top(&self, count: usize) -> Vec<(&[u8], u64)> {
        let mut all: Vec<_> =
            self.0.values().map(|candidate| (&*candidate.name, candidate.measured)).collect();
        all.sort_unstable_by_key(|&(name, weight)| (Reverse(weight), name));
        all.truncate(count);
        all
    }
}

/// The options of HOTKEYS START.
pub struct Options {
    /// Whether keys are ranked by time.
    pub by_time: bool,
    /// Whether keys are ranked by bytes.
    pub by_bytes: bool,
    /// How many keys are shown.
    pub count: usize,
    /// After how long the search ends by itself.
    pub duration_ms: Option<u64>,
    /// One in this many commands is sampled, at random.
    pub sample_ratio: u32,
    /// The slots whose keys are ranked, in ascending order. An empty list means all slots.
    pub slots: Vec<SlotId>,
}

/// The total cost of a number of commands.
#[derive(Clone, Copy, Default)]
pub struct Total {
    /// How long they ran.
    pub nanoseconds: u64,
    /// Bytes of their requests and replies.
    pub bytes: u64,
}

impl Total {
    fn add(&mut self, more: Self) {
        self.nanoseconds += more.nanoseconds;
        self.bytes += more.bytes;
    }
}

/// The clocks at the beginning or the end of a search.
#[derive(Clone, Copy)]
pub struct Clocks {
    /// The monotonic clock.
    pub now_ms: u64,
    /// The process's time in user mode.
    pub user_ms: u64,
    /// The process's time in the kernel.
    pub system_ms: u64,
}

impl Clocks {
    /// Reads the process's times.
    pub fn at(now_ms: u64) -> Self {
        let (system, user) = platform::cpu_seconds();
        Self { now_ms, user_ms: (user * 1000.0) as u64, system_ms: (system * 1000.0) as u64 }
    }
}

/// One search for hot keys. Only commands with keys count.
pub struct Search {
    /// The options with which the search was started.
    pub options: Options,
    /// When the search began (wall clock, ms).
    pub began_at_ms: u64,
    /// The clocks when the search began.
    pub began: Clocks,
    /// The clocks when the search ended, or `None` while it runs.
    pub ended: Option<Clocks>,
    /// The total cost of the commands in all slots.
    pub all: Total,
    /// The total cost of the commands in the selected slots.
    pub selected: Total,
    /// The total cost of the sampled commands in the selected slots.
    pub sampled: Total,
    /// The keys, ranked by the time that their commands took.
    pub by_time: Ranking,
    /// The keys, ranked by the bytes of their commands' requests and replies.
    pub by_bytes: Ranking,
    rng: fastrand::Rng,
}

impl Search {
    /// A search that begins now.
    pub fn new(options: Options, now_ms: u64) -> Self {
        Self {
            options,
            began_at_ms: platform::wall_clock_ms(),
            began: Clocks::at(now_ms),
            ended: None,
            all: Total::default(),
            selected: Total::default(),
            sampled: Total::default(),
            by_time: Ranking::default(),
            by_bytes: Ranking::default(),
            rng: platform::rng(),
        }
    }

    /// Counts a command. Its keys get equal shares of its cost.
    fn count(&mut self, keys: &[&[u8]], cost: Total) {
        let Some(first) = keys.first() else { return };
        self.all.add(cost);
        let slots = &self.options.slots;
        if !slots.is_empty() && slots.binary_search(&SlotId::from_key(first)).is_err() {
            return;
        }
        self.selected.add(cost);
        if self.rng.u32(..self.options.sample_ratio) != 0 {
            return;
        }
        self.sampled.add(cost);
        for key in keys {
            if self.options.by_time {
                self.by_time.add(key, cost.nanoseconds / keys.len() as u64);
            }
            if self.options.by_bytes {
                self.by_bytes.add(key, cost.bytes / keys.len() as u64);
            }
        }
    }
}

/// The node's running or newest search.
#[derive(Default)]
pub struct HotKeys {
    /// Whether a search runs. Commands read it without the lock.
    is_on: AtomicBool,
    search: Mutex<Option<Search>>,
}

impl HotKeys {
    /// Whether a search runs.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Lets `work` read, begin, end or remove the search. A search whose duration is over is ended first.
    pub fn with<R>(&self, now_ms: u64, work: impl FnOnce(&mut Option<Search>) -> R) -> R {
        let mut search = self.search.lock();
        if let Some(search @ Search { ended: None, .. }) = &mut *search {
            let end_ms = search.options.duration_ms.map(|duration_ms| search.began.now_ms + duration_ms);
            search.ended = end_ms.filter(|&end_ms| end_ms <= now_ms).map(Clocks::at);
        }
        let result = work(&mut search);
        let is_on = search.as_ref().is_some_and(|search| search.ended.is_none());
        if is_on != self.is_on() {
            self.is_on.store(is_on, Ordering::Relaxed);
        }
        result
    }

    /// Ends the search if its duration is over.
    pub fn end_if_due(&self, now_ms: u64) {
        self.with(now_ms, |_| ());
    }

    /// Counts a command with these keys, if a search runs.
    pub fn count(&self, keys: &[&[u8]], cost: &Cost<'_>, now_ms: u64) {
        let cost = Total { nanoseconds: cost.nanoseconds, bytes: cost.request_bytes() + cost.reply_bytes };
        self.with(now_ms, |search| {
            if let Some(search @ Search { ended: None, .. }) = search {
                search.count(keys, cost);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_becomes_hot_late_is_found_among_many_in_bounded_memory() {
        let mut ranking = Ranking::default();
        (0..2000_u32).for_each(|number| ranking.add(&number.to_le_bytes(), 20));
        for number in 2000..60_000_u32 {
            ranking.add(&number.to_le_bytes(), 1);
            if number % 100 == 0 {
                ranking.add(&[b'h'; 5000], 1);
            }
            assert!(ranking.0.len() < CANDIDATES_MAX);
        }
        let (name, weight) = ranking.top(1)[0];
        assert_eq!(name, [b'h'; NAME_BYTES_MAX]);
        assert!((500..=580).contains(&weight), "{weight}");
    }

    #[test]
    fn a_search_samples_at_its_ratio_and_ends_after_its_duration() {
        let (hot, duration_ms) = (HotKeys::default(), Some(1000));
        let options = Options {
            by_time: true,
            by_bytes: false,
            count: 1,
            duration_ms,
            sample_ratio: 10,
            slots: vec![],
        };
        hot.with(0, |search| *search = Some(Search::new(options, 0)));
        let cost = Cost { args: &[b"GET", b"k"], nanoseconds: 1, reply_bytes: 0 };
        (0..10_000).for_each(|_| hot.count(&[b"k"], &cost, 999));
        assert!(hot.is_on());
        hot.count(&[b"k"], &cost, 1500);
        assert!(!hot.is_on());
        let search = hot.with(1500, Option::take).unwrap();
        assert_eq!((search.all.nanoseconds, search.ended.unwrap().now_ms), (10_000, 1000));
        assert!((700..1300).contains(&search.sampled.nanoseconds));
        assert_eq!(search.by_time.top(1), [(&b"k"[..], search.sampled.nanoseconds)]);
    }
}
