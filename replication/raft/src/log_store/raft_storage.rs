//! Implements openraft's two storage traits for the log.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};

use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{AnyError, LogId, LogState, OptionalSend, RaftLogReader, StorageError, StorageIOError, Vote};

use super::{Entry, LogStore, Record};
use crate::messages::TypeConfig;

/// At most this many entries are read at once.
const ENTRIES_AT_ONCE: u64 = 64;

fn read_error(error: impl std::error::Error + 'static) -> StorageError<u64> {
    StorageIOError::read_logs(AnyError::new(&error)).into()
}

fn write_error(error: io::Error) -> StorageError<u64> {
    StorageIOError::write_logs(AnyError::new(&error)).into()
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, StorageError<u64>> {
        let is_empty = match (range.start_bound(), range.end_bound()) {
            (Bound::Included(start), Bound::Excluded(end)) => start >= end,
            (Bound::Included(start), Bound::Included(end)) => start > end,
            _ => false,
        };
        if is_empty {
            return Ok(Vec::new());
        }
        let state = self.inner.state.lock();
        Ok(state.entries.range(range).map(|(_, entry)| entry.clone()).collect())
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, StorageError<u64>> {
        self.try_get_log_entries(start..end.min(start + ENTRIES_AT_ONCE)).await
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, StorageError<u64>> {
        let state = self.inner.state.lock();
        if let Some(hole) = state.first_hole() {
            return Err(read_error(io::Error::other(format!("entry {hole} is missing"))));
        }
        Ok(LogState { last_purged_log_id: state.purged, last_log_id: state.last_log_id() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<u64>) -> Result<(), StorageError<u64>> {
        // Sync only a new vote. A lost `committed` flag is restored by the leader's next request.
        let is_new = self.vote().is_none_or(|stored| stored.leader_id != vote.leader_id);
        self.write(vec![Record::Vote(*vote)], is_new).await.map_err(write_error)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote<u64>>, StorageError<u64>> {
        Ok(self.inner.state.lock().vote)
    }

    async fn save_committed(&mut self, committed: Option<LogId<u64>>) -> Result<(), StorageError<u64>> {
        if committed.is_some_and(|committed| committed.index < self.inner.state.lock().skips_until) {
            return Ok(());
        }
        if self.inner.disk.is_slow() {
            // Store the commit index, which is only a hint, together with the next entry. If it were written
            // now, it would be synced and would delay that entry.
            self.inner.state.lock().apply(Record::Committed(committed));
            return Ok(());
        }
        self.write(vec![Record::Committed(committed)], false).await.map_err(write_error)
    }

    async fn read_committed(&mut self) -> Result<Option<LogId<u64>>, StorageError<u64>> {
        let state = self.inner.state.lock();
        // After a truncation, the stored commit index may point beyond the entries. It is ignored in that
        // case.
        Ok(state.committed.filter(|committed| state.last_log_id().is_some_and(|last| *committed <= last)))
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: LogFlushed<TypeConfig>,
    ) -> Result<(), StorageError<u64>>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let hint = self.inner.disk.is_slow().then(|| Record::Committed(self.inner.state.lock().committed));
        let records = hint.into_iter().chain(entries.into_iter().map(Record::Entry)).collect();
        let result = self.write(records, true).await;
        let flushed = result.as_ref().copied().map_err(|error| io::Error::other(error.to_string()));
        callback.log_io_completed(flushed);
        result.map_err(write_error)
    }

    async fn truncate(&mut self, from: LogId<u64>) -> Result<(), StorageError<u64>> {
        self.write(vec![Record::Truncate(from.index)], true).await.map_err(write_error)
    }

    async fn purge(&mut self, upto: LogId<u64>) -> Result<(), StorageError<u64>> {
        self.wait_for_snapshot(upto).await.map_err(write_error)?;
        self.write(vec![Record::Purge(upto)], false).await.map_err(write_error)?;
        self.rewrite().await.map_err(write_error)
    }
}
