//! The master's part in maintaining its shard's in-sync set: which members its writes wait for, and which
//! changes it proposes to the metadata group. The shard config defines which members are in the set. A
//! proposal with an unknown outcome can take effect at any time until the shard config's generation changes.
//! Until then, the master must allow for the possibility that the proposal has already taken effect.

use alloc::collections::{BTreeMap, BTreeSet};

use holdfast_ids::{CommitLimit, Lsn, NodeId};

use crate::in_sync::{Ack, LagLimits, OutOfSyncReason, ReplicaState, SetChange, WriteAck, next_set};

/// The values that decide how far the log counts as committed, besides the in-sync set and the members'
/// acknowledgements.
#[derive(Clone, Copy, Debug)]
pub struct CommitTerms {
    /// The master.
    pub me: NodeId,
    /// The shard has replicas, in the in-sync set or not.
    pub has_replicas: bool,
    /// With `appendfsync always`, a member counts as holding a write only once the write is on the member's
    /// disk.
    pub durable: bool,
    /// How many replicas the in-sync set must have before a write is acknowledged.
    pub replicas_min: usize,
    /// The log up to this position stays committed while the in-sync set has too few replicas, so that its
    /// data can still be read.
    pub released_lsn: Lsn,
}

/// A change of the in-sync set to propose to the metadata group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InSyncChange {
    /// The new `write-ack` for the shard config, or `None` if this change concerns the members of the in-sync
    /// set.
    pub write_ack: Option<WriteAck>,
    /// The in-sync set as this node knows it.
    pub from: BTreeSet<NodeId>,
    /// The wanted in-sync set. It is the same as `from` if the change only serves to invalidate older
    /// proposals.
    pub to: BTreeSet<NodeId>,
    /// The generation of the shard config as this node knows it.
    pub generation: u64,
    /// Why replicas are to be dropped.
    pub why_dropped: BTreeMap<NodeId, OutOfSyncReason>,
}

/// What a master knows of its shard's in-sync set, and of its own proposals that can still take effect.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct InSyncKeeper {
    /// The in-sync set, as this node last saw it.
    pub in_sync: BTreeSet<NodeId>,
    /// The shard config's generation, as this node last saw it.
    pub generation: u64,
    /// Replicas that this node has asked to have added to the set. They may be members of the set already.
    pub joining: BTreeSet<NodeId>,
    /// This node has planned a proposal that makes it the only member of the in-sync set. The proposal may
    /// have taken effect already.
    pub may_be_alone: bool,
    /// The shard config's `write_ack`, as this node last saw it.
    pub write_ack: WriteAck,
    /// This node has proposed `write-ack local` for the shard config. The proposal may have taken effect
    /// already.
    pub may_be_local: bool,
    /// The end of all writes acknowledged to clients, by this master or an earlier one.
    pub acknowledged_lsn: Lsn,
}

impl InSyncKeeper {
    /// This node begins an epoch as master, and its log ends at `end`, with the record that begins the epoch.
    /// Everything that was acknowledged in earlier epochs is below `end`.
    pub fn begin_epoch(&mut self, end: Lsn) {
        self.acknowledged_lsn = end;
    }

    /// Notes that writes up to `lsn` may have been acknowledged to clients.
    pub fn note_acknowledged(&mut self, lsn: Lsn) {
        self.acknowledged_lsn = self.acknowledged_lsn.max(lsn);
    }

    /// Applies the shard config as this node sees it now.
    pub fn follow(&mut self, in_sync: &BTreeSet<NodeId>, write_ack: WriteAck, generation: u64) {
        if self.generation != generation {
            // Earlier proposals can no longer take effect.
            self.joining.clear();
            self.may_be_alone = false;
            self.may_be_local = false;
        }
        self.in_sync.clone_from(in_sync);
        self.write_ack = write_ack;
        self.generation = generation;
    }

    /// Whether elections are sure to promote only members of the in-sync set. If not, a failover could lose
    /// writes, so a master with `write-ack in-sync` acknowledges no writes.
    pub fn binds_elections(&self) -> bool {
        self.write_ack == WriteAck::InSync && !self.may_be_local
    }

    /// Whether writes wait for this member, because it is in the in-sync set or may be added at any moment.
    pub fn waits_for(&self, node: NodeId) -> bool {
        self.in_sync.contains(&node) || self.joining.contains(&node)
    }

    /// Whether the master is the only member of the in-sync set, or may become the only member at any moment.
    /// In that case a write must be on the master's own disk before it is acknowledged. This also holds while
    /// a replica is about to be added to the set.
    pub fn is_alone(&self, me: NodeId) -> bool {
        self.may_be_alone || self.in_sync.iter().all(|node| *node == me)
    }

    /// How many replicas the in-sync set has. A replica that is only about to be added does not count,
    /// because no election could promote it.
    pub fn replica_count(&self, me: NodeId) -> usize {
        self.in_sync.iter().filter(|node| **node != me).count()
    }

    /// The position up to which `write-ack in-sync` allows writes to be acknowledged. `acked` returns what a
    /// member has acknowledged in the master's current epoch.
    pub fn commit_limit(&self, terms: &CommitTerms, acked: impl Fn(NodeId) -> Ack) -> CommitLimit {
        if !self.binds_elections() {
            return CommitLimit::Written { others: Lsn::ZERO };
        }
        let others = self.in_sync.union(&self.joining).filter(|member| **member != terms.me);
        let mut others = others.map(|member| acked(*member).at(terms.durable)).fold(Lsn(u64::MAX), Lsn::min);
        if self.replica_count(terms.me) < terms.replicas_min {
            others = others.min(terms.released_lsn);
        }
        // If the in-sync set contains no replica, a write that is not on the disk yet exists only in the
        // memory of one machine. So wait for the disk.
        if terms.durable || (terms.has_replicas && self.is_alone(terms.me)) {
            CommitLimit::Durable { others }
        } else {
            CommitLimit::Written { others }
        }
    }

    /// Plans to record `write-ack local` in the shard config, so that any member may be promoted. Otherwise
    /// an election would wait for members of a set that the master does not maintain.
    pub fn plan_local(&mut self) -> Option<SetChange> {
        let is_news = self.write_ack != WriteAck::Local;
        self.may_be_local |= is_news;
        is_news.then_some(SetChange::WriteAck(WriteAck::Local))
    }

    /// The change of the in-sync set to propose now, if any. From this call on, [`Self::commit_limit`] takes
    /// the change into account. The caller must apply the new commit limit before it calls [`Self::may_ask`].
    pub fn plan(&mut self, replicas: &[ReplicaState], limits: &LagLimits) -> Option<SetChange> {
        if !self.binds_elections() {
            return Some(SetChange::WriteAck(WriteAck::InSync));
        }
        let change = next_set(&self.in_sync, &self.joining, replicas, limits);
        match &change {
            Some(SetChange::Shrink(to)) => self.may_be_alone |= to.len() == 1,
            Some(SetChange::Grow(to)) => self.joining.extend(to.difference(&self.in_sync)),
            Some(SetChange::Confirm | SetChange::WriteAck(_)) => {}
            None if self.joining.is_empty() && !self.may_be_alone => {}
            // A proposal that is no longer wanted may still take effect, so writes still wait for a replica
            // or for the disk. Confirming the current set raises the shard config's generation, which
            // invalidates that proposal.
            None => return Some(SetChange::Confirm),
        }
        change
    }

    /// Whether the master may propose `change` yet. `replicas` must be the replicas with which the change was
    /// planned.
    ///
    /// * If the master is to become the only member of the in-sync set, all acknowledged writes must first be
    ///   on its disk, because afterwards no other member is sure to hold them.
    /// * If a replica is to be added, it must first hold all acknowledged writes. Some of these may have been
    ///   acknowledged before writes began to wait for that replica.
    pub fn may_ask(&self, change: &SetChange, replicas: &[ReplicaState], durable_lsn: Lsn) -> bool {
        match change {
            SetChange::Shrink(to) if to.len() == 1 => durable_lsn >= self.acknowledged_lsn,
            change => self.has_all(change, replicas),
        }
    }

    /// Builds the proposal for `change`. `why_dropped` is left empty.
    pub fn proposal(&self, change: SetChange) -> InSyncChange {
        let from = self.in_sync.clone();
        debug_assert!(
            match &change {
                SetChange::Shrink(to) => to.is_subset(&from) && !to.is_empty(),
                SetChange::Grow(to) => to.is_superset(&from),
                SetChange::Confirm | SetChange::WriteAck(_) => true,
            },
            "one change either adds members or drops some, and never all"
        );
        let (to, write_ack) = match change {
            SetChange::Shrink(to) | SetChange::Grow(to) => (to, None),
            SetChange::Confirm => (from.clone(), None),
            SetChange::WriteAck(write_ack) => (from.clone(), Some(write_ack)),
        };
        InSyncChange { write_ack, from, to, generation: self.generation, why_dropped: BTreeMap::new() }
    }

    /// Whether every replica that is to be added has all acknowledged writes.
    fn has_all(&self, change: &SetChange, replicas: &[ReplicaState]) -> bool {
        let SetChange::Grow(to) = change else { return true };
        let comes =
            |replica: &&ReplicaState| to.contains(&replica.node) && !self.in_sync.contains(&replica.node);
        replicas.iter().filter(comes).all(|replica| replica.acked_lsn >= self.acknowledged_lsn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::in_sync::LIMITS;
    use crate::in_sync::evidence::Blame;
    use crate::testing::node_id;

    fn set(members: &[u8]) -> BTreeSet<NodeId> {
        members.iter().copied().map(node_id).collect()
    }

    fn keeper(members: &[u8]) -> InSyncKeeper {
        let mut keeper = InSyncKeeper::default();
        keeper.follow(&set(members), WriteAck::InSync, 7);
        keeper
    }

    fn ack(written: u64, durable: u64) -> Ack {
        Ack { written_lsn: Lsn(written), durable_lsn: Lsn(durable) }
    }

    fn rule(keeper: &InSyncKeeper, has_replicas: bool, durable: bool) -> CommitLimit {
        let terms =
            CommitTerms { me: node_id(1), has_replicas, durable, replicas_min: 0, released_lsn: Lsn(0) };
        keeper.commit_limit(&terms, |node| if node == node_id(2) { ack(80, 40) } else { ack(90, 30) })
    }

    fn replica(n: u8, lag_ms: u64, is_steady: bool) -> ReplicaState {
        ReplicaState {
            node: node_id(n),
            lag_ms,
            stalled_ms: lag_ms,
            blame: Blame::Proven,
            blocks_reads: false,
            is_slow: false,
            is_fit: is_steady,
            no_failover: false,
            is_steady,
            acked_lsn: Lsn(80),
        }
    }

    const NO_OTHERS: Lsn = Lsn(u64::MAX);

    #[test]
    fn a_write_is_committed_when_every_in_sync_member_has_it() {
        let all = keeper(&[1, 2, 3]);
        assert_eq!(rule(&all, true, false), CommitLimit::Written { others: Lsn(80) });
        assert_eq!(rule(&all, true, true), CommitLimit::Durable { others: Lsn(30) });
        assert_eq!(rule(&keeper(&[1, 3]), true, false), CommitLimit::Written { others: Lsn(90) });
    }

    #[test]
    fn nothing_new_is_committed_until_the_set_has_the_minimum_of_replicas() {
        let terms = CommitTerms {
            me: node_id(1),
            has_replicas: true,
            durable: false,
            replicas_min: 1,
            released_lsn: Lsn(20),
        };
        let limit = |keeper: &InSyncKeeper| keeper.commit_limit(&terms, |_| ack(80, 80));
        let mut keeper = keeper(&[1]);
        assert_eq!(limit(&keeper), CommitLimit::Durable { others: Lsn(20) });
        keeper.plan(&[replica(2, 0, true)], LIMITS);
        assert_eq!(limit(&keeper), CommitLimit::Durable { others: Lsn(20) }, "2 could not be promoted yet");
        keeper.follow(&set(&[1, 2]), WriteAck::InSync, 8);
        assert_eq!(limit(&keeper), CommitLimit::Written { others: Lsn(80) });
    }

    #[test]
    fn a_master_that_lost_all_its_replicas_commits_only_what_is_durable() {
        assert_eq!(rule(&keeper(&[1]), true, false), CommitLimit::Durable { others: NO_OTHERS });
        assert_eq!(
            rule(&keeper(&[1]), false, false),
            CommitLimit::Written { others: NO_OTHERS },
            "it never had a replica"
        );
        assert_eq!(rule(&keeper(&[1]), false, true), CommitLimit::Durable { others: NO_OTHERS });
    }

    #[test]
    fn under_in_sync_nothing_is_acknowledged_while_an_election_may_promote_any_member() {
        let nothing = CommitLimit::Written { others: Lsn::ZERO };
        let mut keeper = keeper(&[1, 2]);
        assert_eq!(keeper.plan_local(), Some(SetChange::WriteAck(WriteAck::Local)));
        // The master switches back to `in-sync`, but its proposal of `local` may still take effect at any
        // time.
        assert_eq!(rule(&keeper, true, false), nothing);
        let again = Some(SetChange::WriteAck(WriteAck::InSync));
        assert_eq!(keeper.plan(&[replica(2, 0, true)], LIMITS), again);
        keeper.follow(&set(&[1, 2]), WriteAck::Local, 8);
        assert_eq!((rule(&keeper, true, false), keeper.plan_local()), (nothing, None));
        assert_eq!(keeper.plan(&[replica(2, 0, true)], LIMITS), again);
        keeper.follow(&set(&[1, 2]), WriteAck::InSync, 9);
        assert_eq!(rule(&keeper, true, false), CommitLimit::Written { others: Lsn(80) });
        assert_eq!(keeper.plan(&[replica(2, 0, true)], LIMITS), None);
    }

    #[test]
    fn a_replica_that_lacks_writes_of_an_earlier_epoch_is_not_added() {
        let mut keeper = keeper(&[1]);
        let replicas = [replica(2, 0, true)];
        keeper.begin_epoch(Lsn(81));
        let grow = keeper.plan(&replicas, LIMITS).unwrap();
        assert!(!keeper.may_ask(&grow, &replicas, Lsn(81)));
        keeper.begin_epoch(Lsn(80));
        assert!(keeper.may_ask(&grow, &replicas, Lsn(81)));
    }

    #[test]
    fn a_replica_that_stays_outside_does_not_hold_up_one_that_is_added() {
        let mut keeper = keeper(&[1]);
        let replicas = [replica(2, 0, true), ReplicaState { acked_lsn: Lsn(1), ..replica(3, 0, false) }];
        keeper.begin_epoch(Lsn(80));
        let grow = keeper.plan(&replicas, LIMITS).unwrap();
        assert!(keeper.may_ask(&grow, &replicas, Lsn(81)));
    }

    #[test]
    fn under_constant_load_writes_wait_for_a_replica_and_then_it_is_added() {
        let mut keeper = keeper(&[1]);
        let mut replicas = [replica(2, 900, true)];
        // The replica's acknowledgement is always a moment old, and the master has acknowledged more writes
        // since.
        keeper.note_acknowledged(Lsn(90));
        assert_eq!(keeper.plan(&replicas, LIMITS), None, "it is too slow to be waited for");
        replicas[0].lag_ms = 400;
        let grow = keeper.plan(&replicas, LIMITS).unwrap();
        assert!(!keeper.may_ask(&grow, &replicas, Lsn(90)));
        assert_eq!(
            rule(&keeper, true, false),
            CommitLimit::Durable { others: Lsn(80) },
            "nothing new is acknowledged"
        );
        (replicas[0].acked_lsn, replicas[0].lag_ms) = (Lsn(90), 900);
        assert_eq!(keeper.plan(&replicas, LIMITS), Some(grow.clone()));
        assert!(keeper.may_ask(&grow, &replicas, Lsn(90)));
    }

    #[test]
    fn a_joining_replica_is_waited_for_but_does_not_count_as_a_second_member() {
        let mut keeper = keeper(&[1]);
        assert_eq!(keeper.plan(&[replica(2, 0, true)], LIMITS), Some(SetChange::Grow(set(&[1, 2]))));
        assert_eq!(rule(&keeper, true, false), CommitLimit::Durable { others: Lsn(80) });
        keeper.follow(&set(&[1, 2]), WriteAck::InSync, 8);
        assert_eq!(rule(&keeper, true, false), CommitLimit::Written { others: Lsn(80) });
    }

    #[test]
    fn writes_wait_for_each_proposed_replica_until_the_generation_changes() {
        let mut keeper = keeper(&[1]);
        keeper.plan(&[replica(2, 0, true)], LIMITS);
        keeper.plan(&[replica(2, 0, false), replica(3, 0, true)], LIMITS);
        assert!(keeper.waits_for(node_id(2)) && keeper.waits_for(node_id(3)));
        assert_eq!(
            keeper.plan(&[replica(2, 5000, false)], LIMITS),
            Some(SetChange::Confirm),
            "none is ready"
        );
        keeper.follow(&set(&[1]), WriteAck::InSync, 8);
        assert!(!keeper.waits_for(node_id(2)) && !keeper.waits_for(node_id(3)));
        assert_eq!(keeper.plan(&[replica(2, 5000, false)], LIMITS), None);
    }

    #[test]
    fn a_master_becomes_the_only_member_when_all_acknowledged_writes_are_durable() {
        let mut keeper = keeper(&[1, 2]);
        keeper.note_acknowledged(Lsn(80));
        let alone = keeper.plan(&[replica(2, 1001, false)], LIMITS).unwrap();
        assert_eq!(alone, SetChange::Shrink(set(&[1])));
        assert_eq!(rule(&keeper, true, false), CommitLimit::Durable { others: Lsn(80) });
        assert!(!keeper.may_ask(&alone, &[], Lsn(79)));
        assert!(keeper.may_ask(&alone, &[], Lsn(80)));
        // The replica has caught up while the proposal was on its way. Only a new generation shows that it
        // will not be applied.
        assert_eq!(keeper.plan(&[replica(2, 0, true)], LIMITS), Some(SetChange::Confirm));
        keeper.follow(&set(&[1, 2]), WriteAck::InSync, 8);
        assert_eq!(rule(&keeper, true, false), CommitLimit::Written { others: Lsn(80) });
        // While the set keeps another replica, writes do not wait for a disk.
        keeper.follow(&set(&[1, 2, 3]), WriteAck::InSync, 9);
        let two = keeper.plan(&[replica(2, 1001, false)], LIMITS).unwrap();
        assert!(keeper.may_ask(&two, &[], Lsn(0)));
        assert_eq!(rule(&keeper, true, false), CommitLimit::Written { others: Lsn(80) });
    }

    #[test]
    fn a_replica_that_lacks_acknowledged_writes_is_not_added() {
        let mut keeper = keeper(&[1]);
        keeper.note_acknowledged(Lsn(80));
        let mut replicas = [replica(2, 0, true)];
        let grow = keeper.plan(&replicas, LIMITS).unwrap();
        assert!(keeper.may_ask(&grow, &replicas, Lsn(0)));
        // A write was synced, and acknowledged, before the new commit rule was in force.
        keeper.note_acknowledged(Lsn(90));
        assert!(!keeper.may_ask(&grow, &replicas, Lsn(90)));
        assert_eq!(keeper.plan(&replicas, LIMITS), Some(grow.clone()), "it is waited for meanwhile");
        replicas[0].acked_lsn = Lsn(90);
        assert!(keeper.may_ask(&grow, &replicas, Lsn(90)));
    }
}
