//! Applies a log on several threads. Slots are independent of each other, so only the order of each slot's
//! records matters. The thread that reads the log checks the records and collects them in a batch for each
//! group of neighbouring slots. All batches of a group go to the same thread, which applies them slot by
//! slot. This is faster than the log's own order, in which nearly every record would wait for a slot that is
//! not in the processor's cache. When one thread is enough, the reading thread applies the batches itself.
//!
//! A failed replay reports the same error as a replay in log order would, namely the earliest record that
//! cannot be applied.

use std::io;
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};

use holdfast_ids::{Lsn, SLOT_COUNT, SlotId};

use crate::log::format::view_checked_record;
use crate::log::recovery::{RecordVisitor, RejectedRecord};
use crate::log::{RecordKind, RecordView, VisitError};
use crate::platform::locks::Mutex;
use crate::platform::threads::{self, ScopedJoinHandle};
use crate::slots::{ReplayError, Slots};
use crate::types::prefetch::{LINE, prefetch};

/// Number of slots in a group.
const GROUP_SLOTS: usize = 128;
const GROUPS: usize = SLOT_COUNT as usize / GROUP_SLOTS;
/// A batch is applied when it has this many bytes: some fifty small records of each slot.
const BATCH_BYTES: usize = 512 << 10;
/// A batch is also applied when this many bytes of log have been read without adding a record to it. The
/// batch may delete a large value, whose memory the following records need.
const IDLE_BYTES: u64 = 4 << 20;
/// The most records of the next slot that are prefetched while a slot's records are applied.
const PREFETCHED_RECORDS: usize = 64;
/// The most batches that may wait for one thread.
const BATCHES: usize = 4;

/// Records of one group of slots, in the log's order.
#[derive(Default)]
struct Batch {
    bytes: Vec<u8>,
    /// Slot, offset in `bytes` and LSN of each record.
    records: Vec<(SlotId, u32, Lsn)>,
    /// The batch is complete with this many bytes.
    bytes_max: usize,
}

impl Batch {
    fn apply(&self, slots: &Slots, outcome: &Outcome) {
        let mut by_slot: [Vec<(u32, Lsn)>; GROUP_SLOTS] = std::array::from_fn(|_| Vec::new());
        let usual = 2 * self.records.len() / GROUP_SLOTS;
        for &(slot, offset, lsn) in &self.records {
            let places = &mut by_slot[slot.index() % GROUP_SLOTS];
            if places.is_empty() {
                places.reserve(usual);
            }
            places.push((offset, lsn));
        }
        let view = |&(offset, lsn): &(u32, Lsn)| view_checked_record(&self.bytes[offset as usize..], lsn);
        let mut records = Vec::new();
        for (index, places) in by_slot.iter().enumerate() {
            for &(offset, _) in by_slot.get(index + 1).into_iter().flatten().take(PREFETCHED_RECORDS) {
                let record = self.bytes.as_ptr().wrapping_add(offset as usize);
                prefetch(record);
                prefetch(record.wrapping_add(LINE));
            }
            records.clear();
            records.extend(places.iter().map(view));
            match slots.apply_records(&records) {
                Ok(applied) => drop(outcome.applied.fetch_add(applied, Ordering::Relaxed)),
                // Continue with the other slots, because one of them may fail at an earlier record, and the
                // earliest failure is reported.
                Err((lsn, error)) => outcome.refuse(lsn, error),
            }
        }
    }
}

struct Worker<'scope> {
    thread: ScopedJoinHandle<'scope, ()>,
    batches: SyncSender<Batch>,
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
    /// The incomplete batch of each group.
    filling: Vec<Batch>,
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
        // The first batches differ in size. Otherwise all would be complete at once, and the threads would
        // have nothing to do in between.
        let first = |group| Batch { bytes_max: BATCH_BYTES / GROUPS * group, ..Batch::default() };
        let filling = (1..=GROUPS).map(first).collect();
        let mut replay = Replay { slots, workers: Vec::new(), filling, outcome: &outcome };
        let count = threads::at_most(count);
        for _ in 0..if count > 1 { count } else { 0 } {
            let (batches, waiting) = sync_channel::<Batch>(BATCHES);
            let outcome = &outcome;
            let work = move || waiting.iter().for_each(|batch| batch.apply(slots, outcome));
            replay.workers.push(Worker { thread: threads::spawn_scoped(scope, "replay", work)?, batches });
        }
        Ok(feed(&mut replay))
    })
}

impl Replay<'_> {
    /// Takes a record to apply. Returns `false` when an earlier record could not be applied, so that further
    /// records are useless.
    pub(crate) fn push(&mut self, record: &RecordView<'_>) -> bool {
        if record.header.kind == RecordKind::Mutations {
            let slot = record.header.slot;
            let group = record.header.slot.index() / GROUP_SLOTS;
            let batch = &mut self.filling[group];
            batch.records.push((slot, batch.bytes.len() as u32, record.lsn));
            batch.bytes.extend_from_slice(record.bytes);
            // Prefetch explicitly, because the processor's own prefetcher cannot follow sequential writes to
            // this many buffers.
            for lines in 1..=3 {
                prefetch(batch.bytes.as_ptr_range().end.wrapping_add(lines * LINE));
            }
            prefetch(batch.records.as_ptr_range().end.wrapping_byte_add(LINE));
            // The next record is probably as long as this one, so submit the batch now if that record would
            // make the buffer grow.
            if batch.bytes.len() + record.bytes.len() > batch.bytes_max {
                let records = Vec::with_capacity(batch.records.len());
                let next = Batch { bytes: Vec::with_capacity(BATCH_BYTES), records, bytes_max: BATCH_BYTES };
                let complete = std::mem::replace(batch, next);
                self.hand_on_older(Lsn(record.lsn.0.saturating_sub(IDLE_BYTES)));
                self.hand_on(group, complete);
            }
        }
        !self.outcome.has_failed.load(Ordering::Relaxed)
    }

    /// Submits the incomplete batches whose last record begins before `lsn`, so that they are applied.
    fn hand_on_older(&mut self, lsn: Lsn) {
        for group in 0..GROUPS {
            if self.filling[group].records.last().is_some_and(|(.., last)| *last < lsn) {
                let next = Batch { bytes_max: BATCH_BYTES, ..Batch::default() };
                let batch = std::mem::replace(&mut self.filling[group], next);
                self.hand_on(group, batch);
            }
        }
    }

    fn hand_on(&self, group: usize, batch: Batch) {
        match group.checked_rem(self.workers.len()) {
            // This fails only when the thread has panicked. The panic is passed on when the thread is joined.
            Some(index) => drop(self.workers[index].batches.send(batch)),
            None => batch.apply(self.slots, self.outcome),
        }
    }

    /// Waits until all records are applied.
    ///
    /// # Errors
    /// The earliest record that could not be applied, and why.
    pub(crate) fn close(&mut self) -> Result<(), (Lsn, ReplayError)> {
        self.hand_on_older(Lsn(u64::MAX));
        for Worker { thread, batches } in std::mem::take(&mut self.workers) {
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
