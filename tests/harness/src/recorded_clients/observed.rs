//! What the clients of a run saw: their history, errors, and how long they waited.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::history::{Ledger, Recorder, Tick};

/// What all clients of a run share.
pub struct Observed {
    /// Operations on registers.
    pub recorder: Recorder,
    /// Additions to sets.
    pub ledger: Ledger,
    errors: Mutex<BTreeMap<String, u64>>,
    answered: AtomicU64,
    longest_wait_us: AtomicU64,
    began: Instant,
}

impl Observed {
    pub(super) fn new() -> Self {
        Self {
            recorder: Recorder::new(),
            ledger: Ledger::new(),
            errors: Mutex::default(),
            answered: AtomicU64::new(0),
            longest_wait_us: AtomicU64::new(0),
            began: Instant::now(),
        }
    }

    /// The error replies so far, each with its count. MOVED is not included.
    pub fn errors(&self) -> BTreeMap<String, u64> {
        self.errors.lock().clone()
    }

    pub(super) fn note_error(&self, text: &str) {
        if !text.starts_with("MOVED ") {
            *self.errors.lock().entry(text.to_owned()).or_default() += 1;
        }
    }

    /// Notes that a client got an answer. `waited` is the time since its previous answer.
    pub(super) fn note_answer(&self, waited: Duration) {
        self.longest_wait_us.fetch_max(waited.as_micros() as u64, Ordering::Relaxed);
        self.answered.fetch_add(1, Ordering::Relaxed);
    }

    /// Number of requests that were answered without an error.
    pub fn answered(&self) -> u64 {
        self.answered.load(Ordering::Relaxed)
    }

    /// The longest time that a client was without an answer since this was last called.
    pub fn take_longest_wait(&self) -> Duration {
        Duration::from_micros(self.longest_wait_us.swap(0, Ordering::Relaxed))
    }

    /// Microseconds since the start of the run.
    pub fn now(&self) -> Tick {
        self.began.elapsed().as_micros() as Tick
    }
}
