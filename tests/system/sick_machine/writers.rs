//! Writers that add 0, 1, 2 and so on to a set, and retry each number until it is acknowledged.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail, ensure};
use holdfast_test_support::wait::{TIMEOUT, last_complaint};
use parking_lot::Mutex;

use super::combinations::Load;
use super::store::NumberSet;

/// A write that takes longer than this, with its retries, is slow.
const SLOW: Duration = Duration::from_millis(300);
const RETRY_PAUSE: Duration = Duration::from_millis(20);

#[derive(Default)]
struct Progress {
    must_stop: AtomicBool,
    /// For each number, the time from its first attempt to its acknowledgement.
    writes: Mutex<Vec<Range<Instant>>>,
    failures: Mutex<Vec<(Instant, String)>>,
}

/// A writer in the background. It stops when this is dropped.
pub struct Writer {
    pub load: Load,
    progress: Arc<Progress>,
    thread: Option<JoinHandle<Box<dyn NumberSet>>>,
}

impl Writer {
    /// Starts a writer that begins at most one write in each `interval`.
    pub fn start(mut set: Box<dyn NumberSet>, load: Load, interval: Duration) -> Self {
        let progress = Arc::new(Progress::default());
        let shared = progress.clone();
        let thread = std::thread::spawn(move || {
            let (mut number, mut began) = (0, Instant::now());
            while !shared.must_stop.load(Ordering::Relaxed) {
                if let Err(error) = set.add(number) {
                    shared.failures.lock().push((Instant::now(), format!("{error:#}")));
                    std::thread::sleep(RETRY_PAUSE);
                    continue;
                }
                shared.writes.lock().push(began..Instant::now());
                std::thread::sleep(interval.saturating_sub(began.elapsed()));
                (number, began) = (number + 1, Instant::now());
            }
            set
        });
        Self { load, progress, thread: Some(thread) }
    }

    /// Waits until `count` writes that began after `since` are acknowledged. Returns when the first one was.
    pub fn wait_for_writes(&self, count: usize, since: Instant) -> Result<Instant> {
        let mut first = since;
        let complaint = last_complaint(TIMEOUT, || {
            let writes = self.progress.writes.lock();
            let recent = &writes[writes.partition_point(|write| write.start < since)..];
            first = recent.first().map_or(since, |write| write.end);
            let last_failure = || self.progress.failures.lock().last().map(|(_, text)| text.clone());
            (recent.len() < count).then(|| last_failure().unwrap_or_default())
        });
        match complaint {
            Some(failure) => bail!("writes are not served after {TIMEOUT:?}; the last failure: {failure}"),
            None => Ok(first),
        }
    }

    /// The share of `window` that this writer has spent in slow writes.
    pub fn slow_share(&self, window: &Range<Instant>) -> f64 {
        let writes = self.progress.writes.lock();
        let slow = writes.iter().filter(|write| write.end - write.start > SLOW);
        let overlaps = slow
            .map(|write| write.end.min(window.end).saturating_duration_since(write.start.max(window.start)));
        overlaps.sum::<Duration>().div_duration_f64(window.end - window.start)
    }

    /// The slow writes and the failed attempts, one on each line, with their times in seconds after `origin`.
    pub fn timeline(&self, origin: Instant) -> String {
        let (writes, failures) = (self.progress.writes.lock().clone(), self.progress.failures.lock().clone());
        let slow = writes.iter().filter(|write| write.end - write.start > SLOW);
        let slow = slow.map(|write| (write.start, format!("a write took {:.2?}", write.end - write.start)));
        let mut events = Vec::from_iter(slow.chain(failures));
        events.sort();
        let line = |(at, text): &(Instant, String)| format!("{:7.2} {text}\n", (*at - origin).as_secs_f64());
        format!(
            "{:?} writer, {} writes\n{}",
            self.load,
            writes.len(),
            String::from_iter(events.iter().map(line))
        )
    }

    /// Stops the writer, and checks that its set contains every acknowledged number.
    pub fn check(&mut self) -> Result<()> {
        self.progress.must_stop.store(true, Ordering::Relaxed);
        let thread = self.thread.take().expect("a writer is checked once");
        let mut set = thread.join().map_err(|_| anyhow!("a writer has panicked"))?;
        let acknowledged = self.progress.writes.lock().len() as u64;
        let mut found = BTreeSet::new();
        // The write finds the master, so that no replica answers the read.
        let mut read = || set.add(acknowledged).and_then(|()| set.read()).map(|numbers| found = numbers);
        if let Some(failure) = last_complaint(TIMEOUT, || read().err().map(|error| format!("{error:#}"))) {
            bail!("a set cannot be read: {failure}");
        }
        let lost = (0..acknowledged).filter(|number| !found.contains(number)).count();
        ensure!(lost == 0, "{lost} of {acknowledged} acknowledged writes are lost");
        Ok(())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.progress.must_stop.store(true, Ordering::Relaxed);
    }
}
