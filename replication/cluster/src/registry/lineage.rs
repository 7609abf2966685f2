//! Records which leaders of the metadata group have produced a registry, so that a fork between two
//! registries can be detected.
//!
//! Raft assumes that no voter loses its state. But a voter whose disk was rolled back to an earlier state can
//! form a majority with a voter that was offline. Together they decide again what was already decided, under
//! the same terms, indexes and versions. To detect this, each leader stamps its changes with a random number,
//! and the registry remembers where each stamp began.

use alloc::vec::Vec;

/// The number of leaders that are remembered. Each request between members of the metadata group carries all
/// of them.
const LEADERS_MAX: usize = 24;

/// For each of the most recent metadata leaders, oldest first: the registry version that the leader's first
/// change produced, and the leader's random number.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Lineage(pub Vec<(u64, u64)>);

impl Lineage {
    /// Notes that the metadata leader with the random number `leader` has produced the registry version
    /// `version`.
    pub(super) fn note(&mut self, version: u64, leader: u64) {
        if self.0.last().is_none_or(|last| last.1 != leader) {
            self.0.push((version, leader));
            self.0.drain(..self.0.len().saturating_sub(LEADERS_MAX));
        }
    }

    /// Whether two registries of one cluster, with these versions, have diverged, so that neither is an
    /// earlier state of the other. Also returns `false` if they are too far apart to tell.
    pub fn has_forked(&self, version: u64, other: &Self, other_version: u64) -> bool {
        let common = version.min(other_version);
        let maker = |of: &Self| of.0.iter().rfind(|(first, _)| *first <= common).copied();
        maker(self).zip(maker(other)).is_some_and(|(own, others)| own != others)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn made_by(leaders: &[u64]) -> Lineage {
        let mut lineage = Lineage::default();
        (1..).zip(leaders).for_each(|(version, leader)| lineage.note(version, *leader));
        lineage
    }

    #[test]
    fn two_registries_have_forked_unless_one_begins_with_all_changes_of_the_other() {
        // All sequences of up to four changes by three leaders.
        let of_length =
            |length| (0..3_u64.pow(length)).map(move |n| (0..length).map(move |at| n / 3_u64.pow(at) % 3));
        let all: Vec<Vec<u64>> = (0..=4).flat_map(of_length).map(Iterator::collect).collect();
        for (one, other) in all.iter().flat_map(|one| all.iter().map(move |other| (one, other))) {
            let forks_at = one.iter().zip(other).position(|(one, other)| one != other);
            // A leader cannot lead on both sides of a fork.
            if forks_at.is_some_and(|at| one[at..].iter().any(|leader| other[at..].contains(leader))) {
                continue;
            }
            let found = made_by(one).has_forked(one.len() as u64, &made_by(other), other.len() as u64);
            assert_eq!(found, forks_at.is_some(), "{one:?} and {other:?}");
        }
    }

    #[test]
    fn only_an_epoch_that_may_lose_writes_counts_in_the_tokens() {
        use crate::registry::change::Change;
        use crate::testing::{apply_ok, cluster, node_id, shard_id};
        let (mut registry, shard) = (cluster(1, 1), shard_id(1));
        let (first, above) = (registry.token_base.epoch, registry.current_epoch.next());
        apply_ok(&mut registry, Change::SkipEpochs { shard, above });
        assert!(registry.shards[&shard].epoch > above && registry.token_base.epoch == first);
        let expected = registry.shards[&shard].expected();
        apply_ok(&mut registry, Change::AcceptLoss { shard, expected, node: node_id(2) });
        let (expected, before) = (registry.shards[&shard].expected(), registry.shards[&shard].epoch);
        apply_ok(&mut registry, Change::PromoteUnclean { shard, expected, master: node_id(2) });
        assert!(registry.token_base.epoch > before);
        let after = registry.current_epoch;
        for _ in 0..2 {
            registry.apply(&Change::NoteLoss { after });
            assert_eq!(registry.token_base.epoch, after.next());
        }
    }

    #[test]
    fn a_registry_from_before_the_remembered_leaders_has_not_forked() {
        let leaders: Vec<u64> = (0..100).collect();
        assert_eq!(made_by(&leaders).0.len(), LEADERS_MAX);
        assert!(!made_by(&leaders).has_forked(100, &made_by(&leaders[..3]), 3));
    }
}
