//! Remembers which entries each member has acknowledged to the leader. A member that later lacks these
//! entries has lost its log. Raft does not expect such a loss, so it must not see that member's answer. The
//! member has to leave the group and join it again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use holdfast_storage::platform::locks::Mutex;
use openraft::raft::AppendEntriesResponse;
use openraft::{LogId, Vote};

/// What one member has reported.
struct ReportedProgress {
    /// The leader to which the member reported. Raft also resets its record of progress with each new leader.
    leader: Vote<u64>,
    /// The newest entry that the member has.
    upto: LogId<u64>,
    /// The newest entry that the member knows to be committed.
    committed: Option<LogId<u64>>,
}

#[derive(Default)]
struct Inner {
    reported: BTreeMap<u64, ReportedProgress>,
    lost: BTreeSet<u64>,
}

/// Which entries the members have.
#[derive(Clone, Default)]
pub struct MemberProgress(Arc<Mutex<Inner>>);

impl MemberProgress {
    /// Notes that a member has all entries up to `upto`.
    pub fn note_entries(&self, member: u64, leader: Vote<u64>, upto: Option<LogId<u64>>) {
        let Some(upto) = upto else { return };
        let mut inner = self.0.lock();
        let reported =
            inner.reported.entry(member).or_insert(ReportedProgress { leader, upto, committed: None });
        if reported.leader != leader {
            *reported = ReportedProgress { leader, upto, committed: None };
        }
        reported.upto = reported.upto.max(upto);
    }

    /// Notes the commit index that was sent to a member. The index is capped at the member's last entry.
    pub fn note_committed(&self, member: u64, leader: Vote<u64>, committed: Option<LogId<u64>>) {
        let mut inner = self.0.lock();
        if let Some(reported) = inner.reported.get_mut(&member).filter(|reported| reported.leader == leader) {
            reported.committed = reported.committed.max(committed.min(Some(reported.upto)));
        }
    }

    /// For each member that has reported, the index of the newest entry that it knows to be committed.
    pub fn known_committed(&self) -> BTreeMap<u64, u64> {
        let inner = self.0.lock();
        inner.reported.iter().filter_map(|(&id, reported)| Some((id, reported.committed?.index))).collect()
    }

    /// Handles a member's answer to a request that had the entries after `before` up to `last`. Returns
    /// whether the member has lost its log.
    pub fn on_answer(
        &self,
        member: u64,
        leader: Vote<u64>,
        before: Option<LogId<u64>>,
        last: Option<LogId<u64>>,
        answer: &AppendEntriesResponse<u64>,
    ) -> bool {
        match answer {
            AppendEntriesResponse::Success => self.note_entries(member, leader, last.or(before)),
            AppendEntriesResponse::PartialSuccess(upto) => self.note_entries(member, leader, *upto),
            AppendEntriesResponse::HigherVote(_) => {}
            AppendEntriesResponse::Conflict => {
                let mut inner = self.0.lock();
                let reported = inner.reported.get(&member).filter(|reported| reported.leader == leader);
                if reported.is_some_and(|reported| before <= Some(reported.upto)) {
                    inner.lost.insert(member);
                }
            }
        }
        self.0.lock().lost.contains(&member)
    }

    /// The members that have lost their logs.
    pub fn lost(&self) -> BTreeSet<u64> {
        self.0.lock().lost.clone()
    }

    /// Forgets members that have left the group.
    pub fn forget(&self, gone: &BTreeSet<u64>) {
        let mut inner = self.0.lock();
        inner.reported.retain(|id, _| !gone.contains(id));
        inner.lost.retain(|id| !gone.contains(id));
    }
}

#[cfg(test)]
mod tests {
    use openraft::CommittedLeaderId;

    use super::*;

    fn entry(index: u64) -> Option<LogId<u64>> {
        Some(LogId::new(CommittedLeaderId::new(1, 1), index))
    }

    #[test]
    fn only_a_missing_entry_that_the_member_once_reported_to_this_leader_counts_as_lost() {
        let progress = MemberProgress::default();
        let leader = Vote::new_committed(1, 1);
        let conflict = AppendEntriesResponse::Conflict;
        assert!(!progress.on_answer(2, leader, entry(9), None, &conflict), "never had it");
        assert!(!progress.on_answer(2, leader, entry(3), entry(5), &AppendEntriesResponse::Success));
        progress.note_committed(2, leader, entry(7));
        assert_eq!(progress.known_committed(), BTreeMap::from([(2, 5)]), "it has no entry 7");
        assert!(!progress.on_answer(2, leader, entry(9), None, &conflict), "never had entry 9");
        let newer = Vote::new_committed(2, 1);
        assert!(!progress.on_answer(2, newer, entry(5), None, &conflict), "told another leader");
        assert!(progress.on_answer(2, leader, entry(5), None, &conflict));
        assert_eq!(progress.lost(), BTreeSet::from([2]));
        progress.forget(&BTreeSet::from([2]));
        assert!(!progress.on_answer(2, leader, entry(5), None, &conflict), "let in anew");
    }
}
