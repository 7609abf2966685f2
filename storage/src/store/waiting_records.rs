//! The master's records that are in this node's log but have not been applied to its slots yet, because
//! applying them takes a long time or because a client's command holds one of the slots. The log accepts
//! further records meanwhile, so that the master does not wait.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_ids::Lsn;

use crate::log::long_group::LongGroup;
use crate::slots::ReplayError;

/// See [`WaitingRecords::bytes_max`].
const BYTES_MAX: usize = 1 << 30;
/// Records beyond this many waiting bytes are read from the log again, in batches of about this size.
const IN_MEMORY_BYTES_MAX: usize = 8 << 20;
const BATCH_BYTES: usize = 1 << 20;
/// When records have been queued for longer than this, the log stops accepting further records. The queue has
/// to stay short, because a promotion must apply all queued records first.
const QUEUED_MS_MAX: u64 = 10_000;

/// The LSN of the first record that is in the log but not applied to the slots. Any thread can read it
/// without waiting for records that are being written or applied.
#[derive(Clone)]
pub(super) struct UnappliedFrom(Arc<AtomicU64>);

impl UnappliedFrom {
    /// The value when all records of the log are applied.
    const NOWHERE: Lsn = Lsn(u64::MAX);

    pub(super) fn get(&self) -> Lsn {
        Lsn(self.0.load(Ordering::Acquire))
    }

    fn set(&self, lsn: Lsn) {
        self.0.store(lsn.0, Ordering::Release);
    }
}

/// The records of a [`Batch`].
#[derive(Clone)]
pub(super) enum Unapplied {
    /// The records are in memory. The number says how many of their bytes have already been applied to the
    /// slots.
    InMemory(Arc<[u8]>, usize),
    /// The records are only in the log, where they take this many bytes.
    InLog(usize),
    Long(Arc<LongGroup>),
}

/// Records that were received together.
#[derive(Clone)]
pub(super) struct Batch {
    /// LSN at which the records begin. The last record always ends a group.
    pub(super) at: Lsn,
    pub(super) records: Unapplied,
    length: usize,
    queued_at_ms: u64,
}

/// All waiting records, in the order of the log.
pub(super) struct WaitingRecords {
    batches: VecDeque<Batch>,
    bytes: usize,
    /// How long the first batch has waited for the batches before it, not counting the slowest of those. The
    /// slowest is left out because short records behind a single long one are applied quickly, and pausing
    /// the log would get this node removed from the in-sync set.
    queued_ms: u64,
    /// The longest time that applying one batch has taken since the queue was empty, and the time at which
    /// the last batch was finished.
    slowest_ms: u64,
    removed_at_ms: u64,
    /// When more bytes than this wait behind the first batch, the log accepts nothing until some are applied.
    pub(super) bytes_max: usize,
    /// The start of the first batch or, without one, of the records that are being written or applied.
    pub(super) unapplied_from: UnappliedFrom,
    /// Why the first batch could not be applied. A part of a record may be in the slots, so it is not tried
    /// again.
    pub(super) failure: Option<ReplayError>,
}

impl Default for WaitingRecords {
    fn default() -> Self {
        let unapplied_from = UnappliedFrom(Arc::new(AtomicU64::new(UnappliedFrom::NOWHERE.0)));
        Self {
            batches: VecDeque::new(),
            bytes: 0,
            queued_ms: 0,
            slowest_ms: 0,
            removed_at_ms: 0,
            bytes_max: BYTES_MAX,
            unapplied_from,
            failure: None,
        }
    }
}

impl WaitingRecords {
    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Whether so many records are waiting that the log must stop accepting further records.
    pub(super) fn is_full(&self) -> bool {
        self.bytes - self.first().map_or(0, |batch| batch.length) > self.bytes_max
            || self.queued_ms > QUEUED_MS_MAX
    }

    /// Announces records that are about to be written to the log at `at`, so that they count as not applied
    /// yet. Call [`Self::settle`] once they are applied or queued here.
    pub(super) fn announce(&self, at: Lsn) {
        if self.batches.is_empty() {
            self.unapplied_from.set(at);
        }
    }

    /// Notes that the slots have the whole log except the waiting records.
    pub(super) fn settle(&self) {
        self.unapplied_from.set(self.first().map_or(UnappliedFrom::NOWHERE, |batch| batch.at));
    }

    /// Queues whole groups of records, of which the first `applied` bytes have already been applied to the
    /// slots. The log can be read up to `written`, which on a full disk may be before the end of these
    /// records.
    pub(super) fn push_groups(&mut self, at: Lsn, bytes: &[u8], applied: usize, written: Lsn, now_ms: u64) {
        let is_readable = written >= at.advance(bytes.len() as u64);
        if self.is_empty() || !is_readable || self.bytes + bytes.len() <= IN_MEMORY_BYTES_MAX {
            return self.push(at, Unapplied::InMemory(bytes.into(), applied), now_ms);
        }
        // Do not extend the first batch, because another thread may be applying it.
        match self.batches.range_mut(1..).next_back() {
            Some(Batch { records: Unapplied::InLog(in_log), length, .. }) if *length < BATCH_BYTES => {
                [in_log, length, &mut self.bytes].into_iter().for_each(|count| *count += bytes.len());
            }
            _ => self.push(at, Unapplied::InLog(bytes.len()), now_ms),
        }
    }

    pub(super) fn push(&mut self, at: Lsn, records: Unapplied, now_ms: u64) {
        let length = match &records {
            Unapplied::InMemory(bytes, _) => bytes.len(),
            Unapplied::InLog(length) => *length,
            // Cap the counted size, because a single long group must never fill the queue.
            Unapplied::Long(group) => (group.len() as usize).min(BYTES_MAX / 4),
        };
        self.bytes += length;
        self.batches.push_back(Batch { at, records, length, queued_at_ms: now_ms });
    }

    /// The records that are applied next.
    pub(super) fn first(&self) -> Option<&Batch> {
        self.batches.front()
    }

    /// Removes the first batch, because the slots have all of it.
    pub(super) fn remove_first(&mut self, now_ms: u64) {
        let began_ms = self.first().map_or(now_ms, |batch| batch.queued_at_ms.max(self.removed_at_ms));
        self.slowest_ms =
            if self.batches.len() > 1 { self.slowest_ms.max(now_ms.saturating_sub(began_ms)) } else { 0 };
        self.removed_at_ms = now_ms;
        self.bytes -= self.batches.pop_front().map_or(0, |batch| batch.length);
        self.queued_ms =
            self.first().map_or(0, |next| now_ms.saturating_sub(next.queued_at_ms + self.slowest_ms));
        self.settle();
    }

    /// Drops all waiting records, because the slots are loaded anew.
    pub(super) fn clear(&mut self) {
        self.batches = VecDeque::new();
        self.bytes = 0;
        self.queued_ms = 0;
        self.slowest_ms = 0;
        self.failure = None;
        self.settle();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_queue_takes_little_memory_but_keeps_what_the_log_could_not_write() {
        let (mut waiting, written) = (WaitingRecords::default(), Lsn(99_999 << 12));
        (0..100_000).for_each(|number| waiting.push_groups(Lsn(number << 12), &[0; 1 << 12], 0, written, 0));
        assert!(!waiting.is_full() && waiting.batches.len() < 2500, "{}", waiting.batches.len());
        assert!(matches!(waiting.batches.back().unwrap().records, Unapplied::InMemory(..)));
    }

    #[test]
    fn the_log_waits_for_a_queue_that_is_old_but_not_for_one_long_record() {
        let mut waiting = WaitingRecords::default();
        for (at, now_ms) in [(0, 0), (1, 0), (2, 0), (3, 60_000)] {
            waiting.push(Lsn(at), Unapplied::InMemory([0].into(), 0), now_ms);
        }
        for (is_full, now_ms) in [(false, 40_000), (false, 60_000), (true, 60_000), (false, 60_000)] {
            assert_eq!(waiting.is_full(), is_full);
            waiting.remove_first(now_ms);
        }
    }
}
