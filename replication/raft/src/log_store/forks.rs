//! Finds a fork in a leader's entries.

use openraft::LogId;
use openraft::raft::AppendEntriesRequest;

use super::LogStore;
use crate::messages::TypeConfig;

impl LogStore {
    /// Whether a leader has another entry where this log has a committed one. In Raft only a deposed leader
    /// can.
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
