//! Receives the records that a master sends: writes them to the log, then applies them to the slots.

use std::sync::Arc;
use std::time::Duration;

use holdfast_ids::Lsn;

use super::open_group::OpenGroup;
use super::state::{Received, Store};
use super::waiting_records::{Batch, Unapplied, WaitingRecords};
use crate::log::format::{RECORD_HEADER_SIZE, RecordFault, claimed_header, decode_record};
use crate::log::{AppendError, RecordKind, group_length, whole_records};
use crate::mutation::{Mutation, check_known};
use crate::platform::{clock, threads};
use crate::slots::ReplayError;
use crate::slots::prefetch_batch::PrefetchBatch;
use crate::types::cold;

/// Why records from the master were not accepted.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    /// The records do not continue the log, or the log cannot be written.
    #[error(transparent)]
    Append(#[from] AppendError),
    /// A newer version of holdfast has written one of the records.
    #[error("the record at LSN {0}: {1}")]
    Newer(Lsn, String),
    /// The records contradict the slots' state.
    #[error(transparent)]
    Replay(#[from] ReplayError),
}

/// How long received records wait for a slot's lock before they are queued, so that the log can accept
/// further records. Hardly any command holds a slot for so long.
const SLOT_TIMEOUT: Duration = Duration::from_millis(20);
/// Maximum number of bytes of records that are applied immediately. Applying more would take longer than
/// clients that write to the master should wait.
const QUICK_BYTES_MAX: usize = 512 << 10;
/// The value of a string is only copied, which is at least this many times as fast as applying other records.
const COPY_SPEEDUP: usize = 8;

/// Checks that this version can apply the records, which begin at `at`. A record that it cannot apply must be
/// neither logged nor acknowledged. Returns whether the records can be applied within a few milliseconds. The
/// log checks the records for damage afterwards.
fn inspect(mut at: Lsn, mut records: &[u8]) -> Result<bool, ReceiveError> {
    let mut are_quick = threads::apply_delay().is_zero();
    let mut weighted_bytes = records.len();
    let mut weigh = |mutation: &Mutation<'_>| {
        are_quick &= !mutation.may_take_long();
        if let Mutation::SetString { value, .. } = mutation {
            weighted_bytes -= value.len() - value.len() / COPY_SPEEDUP;
        }
    };
    while let Some((header, length)) = claimed_header(records)
        && let Some((record, rest)) = records.split_at_checked(length)
    {
        if header.kind == RecordKind::Mutations
            && let Err(error) = check_known(&record[RECORD_HEADER_SIZE..], &mut weigh)
            && decode_record(record, at).is_ok()
        {
            return Err(ReceiveError::Newer(at, error.to_string()));
        }
        (at, records) = (at.advance(length as u64), rest);
    }
    match decode_record(records, at) {
        Err(fault @ RecordFault::Unknown { .. }) => Err(ReceiveError::Newer(at, fault.to_string())),
        _ => Ok(are_quick && weighted_bytes <= QUICK_BYTES_MAX),
    }
}

impl Store {
    /// Writes whole records that the master has sent, and that continue the log, to the log, and then applies
    /// them. Returns the log's new end. If the last record's group continues in the master's next piece, the
    /// records wait for that piece in a file, and the log's end does not move. If applying the records may
    /// take long, or a command holds a slot, the records are queued for [`Self::apply_waiting`]. Queued
    /// records can already be acknowledged.
    ///
    /// # Errors
    /// When the records do not continue the log or cannot be written, in which case none of them was
    /// accepted. Also when they contradict the slots' state, in which case the node needs a new full copy of
    /// the data.
    pub fn append_received(&self, at: Lsn, bytes: &[u8]) -> Result<Lsn, ReceiveError> {
        let are_quick = inspect(at, bytes)?;
        if self.is_backlog_full() {
            self.apply_waiting()?;
        }
        let mut received = self.receiving.lock();
        let Received { open_group: open, waiting } = &mut *received;
        open.take_if(|open| open.end != at);
        if open.is_none() && whole_records(bytes).1 {
            return self.append_groups(at, bytes, are_quick, waiting);
        }
        let end = self.log.end().lsn;
        if open.is_none() && at != end {
            return Err(AppendError::Gap { end, found: at }.into());
        }
        let closing = group_length(bytes);
        let (own, later) = bytes.split_at(closing.unwrap_or(bytes.len()));
        open.get_or_insert_with(|| OpenGroup::new(at)).push(&self.log, own)?;
        let Some(whole) = open.take_if(|_| closing.is_some()) else { return Ok(end) };
        let end = self.append_long_group(whole, waiting)?;
        if later.is_empty() { Ok(end) } else { self.append_groups(end, later, are_quick, waiting) }
    }

    fn append_long_group(
        &self,
        OpenGroup { start, group, .. }: OpenGroup,
        waiting: &mut WaitingRecords,
    ) -> Result<Lsn, ReceiveError> {
        let group = Arc::new(group);
        waiting.announce(start);
        let end = self.log.append_long_from_master(start, group.clone()).inspect_err(|_| waiting.settle())?;
        threads::yield_in_simulation();
        // The records are applied at once under the same condition as in `append_groups`.
        let applies_now = waiting.is_empty() && !self.is_complete();
        let applied =
            if applies_now { self.slots.apply_long_group(&group, start, SLOT_TIMEOUT) } else { Ok(false) };
        if !matches!(applied, Ok(true)) {
            waiting.push(start, Unapplied::Long(group), clock::monotonic_ms());
        }
        waiting.settle();
        applied.inspect_err(|error| waiting.failure = Some(error.clone()))?;
        Ok(end)
    }

    /// Whether receiving the master's next message may take long, even if the message is short. That is the
    /// case if it may complete a large group of records, or if too many records are waiting to be applied.
    pub fn may_take_long(&self) -> bool {
        let received = self.receiving.lock();
        received.open_group.is_some() || received.waiting.is_full()
    }

    /// Whether so many records wait that [`Self::append_received`] would first apply them all.
    pub fn is_backlog_full(&self) -> bool {
        self.receiving.lock().waiting.is_full()
    }

    /// Drops the first part of a group of records, because the connection to its master has ended.
    pub fn forget_open_group(&self) {
        self.receiving.lock().open_group = None;
    }

    fn append_groups(
        &self,
        at: Lsn,
        bytes: &[u8],
        are_quick: bool,
        waiting: &mut WaitingRecords,
    ) -> Result<Lsn, ReceiveError> {
        waiting.announce(at);
        let end = self.log.append_from_master(at, bytes).inspect_err(|_| waiting.settle())?;
        threads::yield_in_simulation();
        // Records are applied in the order of the log. During a full copy they are always applied at once,
        // because the log's position alone decides when the copy is complete.
        let applies_now = waiting.is_empty() && (!self.is_complete() || are_quick);
        let applied = if applies_now { self.apply(at, bytes, 0, SLOT_TIMEOUT) } else { Ok(0) };
        let length = *applied.as_ref().unwrap_or(&0);
        if length < bytes.len() {
            // Queue the records even after an error: the log has them, and the slots do not.
            waiting.push_groups(at, bytes, length, self.log.positions().written_lsn(), clock::monotonic_ms());
        }
        waiting.settle();
        applied.inspect_err(|error| waiting.failure = Some(error.clone()))?;
        Ok(end)
    }

    /// Whether received records are not in the slots yet.
    pub fn has_waiting_records(&self) -> bool {
        !self.receiving.lock().waiting.is_empty()
    }

    /// Applies the waiting records, each as soon as its slot is free. Meanwhile further records from
    /// the master can be appended. Call this on a thread that may wait.
    ///
    /// # Errors
    /// When the records contradict the state. The node must then copy its data anew.
    pub fn apply_waiting(&self) -> Result<(), ReplayError> {
        let _applying = self.applying.lock();
        loop {
            let first = self.receiving.lock().waiting.first().cloned();
            let Some(Batch { at, records, .. }) = first else { return Ok(()) };
            if let Some(error) = &self.receiving.lock().waiting.failure {
                return Err(error.clone());
            }
            let applied = match &records {
                Unapplied::InMemory(bytes, applied) => {
                    self.apply(at, bytes, *applied, Duration::MAX).map(drop)
                }
                Unapplied::InLog(length) => self.apply_from_log(at, *length),
                Unapplied::Long(group) => self.slots.apply_long_group(group, at, Duration::MAX).map(drop),
            };
            applied.inspect_err(|error| self.receiving.lock().waiting.failure = Some(error.clone()))?;
            self.receiving.lock().waiting.remove_first(clock::monotonic_ms());
        }
    }

    fn apply_from_log(&self, at: Lsn, length: usize) -> Result<(), ReplayError> {
        let mut bytes = Vec::with_capacity(length);
        while bytes.len() < length {
            let lsn = at.advance(bytes.len() as u64);
            let unreadable = |why: String| ReplayError::Unreadable { lsn, why };
            let end = self.log.read_records(lsn, length - bytes.len(), &mut bytes);
            if end.map_err(|error| unreadable(error.to_string()))? == lsn {
                return Err(unreadable(
                    "the log ends at this LSN, although more records were \
                    expected"
                        .into(),
                ));
            }
        }
        self.apply(at, &bytes, 0, Duration::MAX).map(drop)
    }

    /// Applies records of the log, which begin at `at`, from `offset` on. Ends early when a slot stays locked
    /// for longer than `timeout`, or when cold data make the work take that long. Returns the offset that it
    /// has reached.
    fn apply(
        &self,
        at: Lsn,
        records: &[u8],
        mut offset: usize,
        timeout: Duration,
    ) -> Result<usize, ReplayError> {
        let mut prefetch = PrefetchBatch::default();
        let mut prefetched = 0;
        // Any record may have to wait for a cold file. That must not delay the next acknowledgement.
        let began_us = (cold::store().is_on() && self.is_complete()).then(clock::monotonic_us);
        let is_late =
            |began_us: u64| Duration::from_micros(clock::monotonic_us().saturating_sub(began_us)) > timeout;
        while offset < records.len() && !began_us.is_some_and(is_late) {
            if offset >= prefetched {
                prefetched = offset + prefetch.records(&records[offset..], &self.slots);
            }
            // The log has verified these records.
            let lsn = at.advance(offset as u64);
            match self.slots.apply_group(&records[offset..], lsn, timeout)? {
                Some(length) => offset += length,
                None => break,
            }
        }
        Ok(offset)
    }
}
