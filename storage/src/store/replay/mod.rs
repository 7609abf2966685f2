//! Applies a log on several threads. All records of a slot go to the same thread, in the log's order. Slots
//! are independent of each other, so no other order matters. The thread that reads the log checks the records
//! and sends them to the others in batches, with few batches in flight. When one thread is enough, the
//! reading thread applies the records itself.
//!
//! The error is the same as with one thread: the earliest record that cannot be applied.

use std::io;
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use holdfast_ids::Lsn;
use parking_lot::Mutex;

use crate::log::format::view_checked_record;
use crate::log::recovery::{RecordVisitor, RejectedRecord};
use crate::log::{RecordView, VisitError};
use crate::platform::threads::{self, ScopedJoinHandle};
use crate::slots::prefetch_batch::PrefetchBatch;
use crate::slots::{ReplayError, Slots};

/// A batch is sent when it has this many bytes.
const BATCH_BYTES: usize = 64 << 10;
/// The most batches that may wait for one thread.
const BATCHES: usize = 4;

/// Records for one thread, one after the other.
#[derive(Default)]
struct Batch {
    bytes: Vec<u8>,
    /// The LSN of each record.
    lsns: Vec<Lsn>,
}

struct Worker<'scope> {
    thread: ScopedJoinHandle<'scope, ()>,
    batches: SyncSender<Batch>,
    filling: Batch,
}

impl Worker<'_> {
    fn send_batch(&mut self) {
        // This fails only when the thread has panicked. The panic is passed on when the thread is joined.
        let _ = self.batches.send(std::mem::take(&mut self.filling));
    }
}

#[derive(Default)]
struct Outcome {
    has_failed: AtomicBool,
    earliest: Mutex<Option<(Lsn, ReplayError)>>,
    applied: AtomicU64,
}

impl Outcome {
    fn refuse(&self, lsn: Lsn, error: ReplayError) {
        let mut earliest = self.earliest.lock();
        if earliest.as_ref().is_none_or(|(known, _)| lsn < *known) {
            *earliest = Some((lsn, error));
        }
        self.has_failed.store(true, Ordering::Relaxed);
    }
}

/// Takes the records of a log in order and applies them, on this thread or others.
pub(crate) struct Replay<'scope> {
    slots: &'scope Slots,
    /// Empty when the reading thread applies the records itself.
    workers: Vec<Worker<'scope>>,
    outcome: &'scope Outcome,
}

/// Calls `feed` with a [`Replay`] that applies records on `count` threads. All records are applied once
/// `feed` has called [`Replay::close`].
///
/// # Errors
/// When the threads cannot be started; `feed` was not called then.
pub(crate) fn on_threads<R>(
    slots: &Slots,
    count: usize,
    feed: impl FnOnce(&mut Replay<'_>) -> R,
) -> io::Result<R> {
    let outcome = Outcome::default();
    threads::scope(|scope| {
        let mut replay = Replay { slots, workers: Vec::new(), outcome: &outcome };
        let count = threads::at_most(count);
        for _ in 0..if count > 1 { count } else { 0 } {
            let (batches, waiting) = sync_channel(BATCHES);
            let outcome = &outcome;
            let thread = threads::spawn_scoped(scope, "replay", move || apply(slots, &waiting, outcome))?;
            replay.workers.push(Worker { thread, batches, filling: Batch::default() });
        }
        Ok(feed(&mut replay))
    })
}

fn apply(slots: &Slots, waiting: &Receiver<Batch>, outcome: &Outcome) {
    let mut applied = 0;
    let mut prefetch = PrefetchBatch::default();
    for batch in waiting {
        let mut rest = &batch.bytes[..];
        let mut not_prefetched = rest.len();
        for &lsn in &batch.lsns {
            if rest.len() <= not_prefetched {
                not_prefetched = rest.len() - prefetch.records(rest, slots);
            }
            let record = view_checked_record(rest, lsn);
            match slots.apply_record(&record) {
                Ok(is_new) => applied += u64::from(is_new),
                // Skips all later records of this thread. Draining the channel keeps the reading thread from
                // blocking on it.
                Err(error) => {
                    outcome.refuse(lsn, error);
                    return waiting.iter().for_each(drop);
                }
            }
            rest = &rest[record.bytes.len()..];
        }
    }
    outcome.applied.fetch_add(applied, Ordering::Relaxed);
}

impl Replay<'_> {
    /// Takes a record to apply. Returns `false` when an earlier record could not be applied, so that further
    /// records are useless.
    pub(crate) fn push(&mut self, record: &RecordView<'_>) -> bool {
        if self.workers.is_empty() {
            return self.apply_here(record);
        }
        let index = record.header.slot.index() % self.workers.len();
        let worker = &mut self.workers[index];
        worker.filling.bytes.extend_from_slice(record.bytes);
        worker.filling.lsns.push(record.lsn);
        if worker.filling.bytes.len() >= BATCH_BYTES {
            worker.send_batch();
        }
        !self.outcome.has_failed.load(Ordering::Relaxed)
    }

    fn apply_here(&self, record: &RecordView<'_>) -> bool {
        if self.outcome.has_failed.load(Ordering::Relaxed) {
            return false;
        }
        match self.slots.apply_record(record) {
            Ok(is_new) => drop(self.outcome.applied.fetch_add(u64::from(is_new), Ordering::Relaxed)),
            Err(error) => self.outcome.refuse(record.lsn, error),
        }
        !self.outcome.has_failed.load(Ordering::Relaxed)
    }

    /// Waits until all records are applied.
    ///
    /// # Errors
    /// The earliest record that could not be applied, and why.
    pub(crate) fn close(&mut self) -> Result<(), (Lsn, ReplayError)> {
        let mut workers = std::mem::take(&mut self.workers);
        workers.iter_mut().for_each(Worker::send_batch);
        for Worker { thread, batches, .. } in workers {
            drop(batches);
            thread.join().unwrap_or_else(|panic| resume_unwind(panic));
        }
        self.outcome.earliest.lock().take().map_or(Ok(()), Err)
    }

    /// Number of records that were applied; complete after [`Self::close`].
    pub(crate) fn applied(&self) -> u64 {
        self.outcome.applied.load(Ordering::Relaxed)
    }
}

impl RecordVisitor for Replay<'_> {
    fn record(&mut self, record: &RecordView<'_>) -> Result<(), VisitError> {
        if self.push(record) { Ok(()) } else { Err("an earlier record cannot be applied".into()) }
    }

    fn finish(&mut self) -> Result<(), RejectedRecord> {
        self.close().map_err(|(lsn, source)| RejectedRecord { lsn, source: source.into() })
    }
}

#[cfg(test)]
mod tests;
