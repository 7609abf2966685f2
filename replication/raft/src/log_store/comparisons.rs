//! Compares the committed entries with a proposed change. Also compares them with a leader's entries, to
//! detect a fork.

use holdfast_cluster::Change;
use openraft::raft::AppendEntriesRequest;
use openraft::{EntryPayload, LogId};

use super::{Entry, LogStore};
use crate::messages::TypeConfig;

impl LogStore {
    /// Whether `change` is in none of the entries after `after` up to `last`. `false` if the log cannot tell,
    /// because a snapshot has replaced some of them.
    pub fn lacks(&self, change: &Change, after: Option<LogId<u64>>, last: LogId<u64>) -> bool {
        let entries = &self.inner.state.lock().entries;
        let is_other = |entry: &Entry| !matches!(&entry.payload, EntryPayload::Normal(it) if it.0 == *change);
        let first = after.map_or(0, |after| after.index + 1);
        entries.get(&last.index).is_some_and(|entry| entry.log_id == last)
            && (first..=last.index).all(|index| entries.get(&index).is_some_and(is_other))
    }

    /// Whether a leader has a different entry at an index where this log has a committed entry. In Raft, this
    /// is only possible for a deposed leader.
    pub fn is_contradicted_by(&self, append: &AppendEntriesRequest<TypeConfig>) -> bool {
        let state = self.inner.state.lock();
        let Some(committed) = state.committed.max(state.purged) else { return false };
        let own = |index| state.entries.get(&index).map(|entry| entry.log_id);
        let differs = |id: LogId<u64>| {
            let own = own(id.index).or(state.purged.filter(|purged| purged.index == id.index));
            id.index <= committed.index && own.is_some_and(|own| own != id)
        };
        let mut ids = append.prev_log_id.into_iter().chain(append.entries.iter().map(|entry| entry.log_id));
        state.vote.is_some_and(|vote| append.vote.leader_id >= vote.leader_id) && ids.any(differs)
    }
}
