//! Computes how far members have acknowledged the log, why a replica is out of the in-sync set, and when to
//! propose a smaller or larger set. These are pure functions of the members' reports. `keeper` holds the
//! state of a master that uses them.

/// A master's part in keeping the in-sync set: the committed LSN, and which changes of the set it asks for.
pub mod keeper;
/// Whether a replica lags, and whether it is steady enough to join the in-sync set.
pub mod steadiness;
/// Decides whether a replica is slow compared with the other replicas.
pub mod pace;
/// Back-pressure: how much of the log may be uncommitted.
pub mod backlog;
/// Measures for how much of the recent past a process, a disk or a replica has stalled.
pub mod pauses;
/// What the log stream and the core tell each other about late replicas.
pub mod evidence;

use alloc::collections::BTreeSet;

use holdfast_ids::{Cause, Lsn, NodeId};

use evidence::Blame;

/// How long an executed write waits for `min-replicas-to-write` to be satisfied. A late replica that is
/// needed to reach that minimum stays in the in-sync set for the same time. Without a limit, one uncommitted
/// record would block the reads of its slot, and every checkpoint and backup, for as long as the replica is
/// away.
pub const MINIMUM_WAIT_MS: u64 = 30_000;

/// When a write is acknowledged (`write-ack`).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub enum WriteAck {
    /// A write is acknowledged when the master has it, as in Redis.
    #[default]
    Local,
    /// A write is acknowledged when every member of the in-sync set has it.
    InSync,
}

/// How far a member has written its log, and how far it has synced the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Ack {
    /// The end of what was handed to the kernel.
    pub written_lsn: Lsn,
    /// The end of what was synced to the disk.
    pub durable_lsn: Lsn,
}

impl Ack {
    /// `durable_lsn` if `durable`, otherwise `written_lsn`.
    pub fn at(&self, durable: bool) -> Lsn {
        if durable { self.durable_lsn } else { self.written_lsn }
    }
}

/// How long a master waits for replicas.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct LagLimits {
    /// `replica-lag-max`: a replica counts as lagging if the master waits for its acknowledgement for longer
    /// than this.
    pub lag_max_ms: u64,
    /// A replica that is disconnected for longer than this counts as lagging, even if it has acknowledged the
    /// whole log.
    pub away_max_ms: u64,
    /// `slow-replica-wait`: a replica counts as slow if it stays behind another replica for longer than this.
    pub slow_wait_ms: u64,
    /// `last-replica-wait`: how long writes wait for a second copy in a shard with several replicas.
    pub last_wait_ms: u64,
    /// `min-replicas-to-write`.
    pub replicas_min: usize,
}

/// A replica as its master sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplicaState {
    /// The replica.
    pub node: NodeId,
    /// For how long the master has been waiting for the replica to acknowledge records. If the replica has
    /// been disconnected for too long, this is the time since it disconnected. It is `u64::MAX` if the
    /// replica is leaving.
    pub lag_ms: u64,
    /// Like `lag_ms`, but counted from the replica's last progress. A replica that works through a backlog
    /// lags without being stalled.
    pub stalled_ms: u64,
    /// Whose fault it is if the replica is late.
    pub blame: Blame,
    /// The replica lacks records that no writing client is waiting for any more, but reads would have to wait
    /// until the replica acknowledges these records. For example, the master has restarted and has not heard
    /// from the replica since.
    pub blocks_reads: bool,
    /// The replica stays behind another replica ([`pace`]).
    pub is_slow: bool,
    /// The replica could be promoted, is streaming, is not slow, and cleared its last backlog in time.
    pub is_fit: bool,
    /// The replica has satisfied `is_fit` for a while.
    pub is_steady: bool,
    /// `cluster-replica-no-failover yes`.
    pub no_failover: bool,
    /// The position up to which the replica has acknowledged the log in the master's current epoch.
    pub acked_lsn: Lsn,
}

impl ReplicaState {
    /// Whether the replica has announced that it is leaving.
    pub fn is_leaving(&self) -> bool {
        self.lag_ms == u64::MAX
    }

    /// Whether the replica may be dropped from the in-sync set although `min-replicas-to-write` needs it.
    /// After such a drop, the master still acknowledges no writes, and the replica can no longer be promoted.
    fn is_out_of_reach(&self, lag_max_ms: u64) -> bool {
        self.blame == Blame::DiskLost
            || self.stalled_ms > MINIMUM_WAIT_MS
            || self.blocks_reads && self.stalled_ms > lag_max_ms
    }

    /// Whether there is evidence that a delay of this replica is the replica's fault, and not the master's.
    pub fn is_to_blame(&self) -> bool {
        self.is_leaving() || self.blame != Blame::Unproven
    }
}

/// Why a replica is out of the in-sync set, or about to leave it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OutOfSyncReason {
    /// The replica left on its own, because it stopped.
    Left,
    /// The replica has no connection to the master.
    LinkDown,
    /// The replica is receiving a full copy.
    Copying,
    /// The replica's disk accepts no more writes, or syncs too slowly (`appendfsync always`).
    Disk,
    /// The replica is connected, but has sent nothing since its unacknowledged records went out. It is
    /// paused, or its disk or the network hangs.
    Silent,
    /// The replica sends acknowledgements, but falls behind.
    Lag,
    /// Nothing is wrong with the replica any more, but it must keep up for a moment before it rejoins the
    /// set.
    CatchingUp,
}

impl OutOfSyncReason {
    /// The name that INFO replication, the log file, `holdfast status` and the documents use.
    pub const fn name(self) -> &'static str {
        let cause = match self {
            Self::Left => Cause::Left,
            Self::LinkDown => Cause::LinkDown,
            Self::Copying => Cause::FullCopy,
            Self::Disk => Cause::Disk,
            Self::Silent => Cause::Silent,
            Self::Lag => Cause::Lag,
            Self::CatchingUp => Cause::CatchingUp,
        };
        cause.name()
    }
}

/// The condition of a replica, as its master sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Condition {
    /// The replica has a connection to the master.
    pub is_connected: bool,
    /// A full copy is being sent over this connection.
    pub is_copying: bool,
    /// The replica has reported that its log accepts records.
    pub can_write: bool,
    /// For how long the master has been waiting for the replica's acknowledgement, or `None` if no
    /// acknowledgement is outstanding.
    pub owes_ms: Option<u64>,
    /// The replica has written the records to its log but has not synced them, and the master is waiting for
    /// that sync.
    pub owes_sync_only: bool,
    /// Milliseconds since the replica's last message.
    pub silent_ms: u64,
}

/// What keeps a replica in this condition out of the in-sync set. Of several causes the most direct one is
/// returned.
pub fn out_of_sync_reason(condition: &Condition) -> OutOfSyncReason {
    match condition.owes_ms {
        _ if !condition.can_write => OutOfSyncReason::Disk,
        _ if !condition.is_connected => OutOfSyncReason::LinkDown,
        _ if condition.is_copying => OutOfSyncReason::Copying,
        None => OutOfSyncReason::CatchingUp,
        Some(_) if condition.owes_sync_only => OutOfSyncReason::Disk,
        Some(owes_ms) if condition.silent_ms >= owes_ms => OutOfSyncReason::Silent,
        Some(_) => OutOfSyncReason::Lag,
    }
}

/// A change of the in-sync set that the master asks for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SetChange {
    /// The new in-sync set, without the replicas that lag. Writes keep waiting for those replicas until this
    /// change is committed.
    Shrink(BTreeSet<NodeId>),
    /// The new in-sync set, including the replicas that have caught up. Writes wait for those replicas even
    /// before the master proposes this change.
    Grow(BTreeSet<NodeId>),
    /// Proposes the unchanged set, which invalidates earlier proposals that may still be in transit.
    Confirm,
    /// Record in the shard config which `write-ack` this master uses.
    WriteAck(WriteAck),
}

/// The change of the in-sync set to propose now, if any. Replicas that lag are dropped first, and then
/// replicas that are ready are added. A replica is ready if it is steady and lags by at most half of
/// `lag_max_ms`. A ready replica may still lack acknowledged writes. Under constant load it always lacks
/// some, until writes begin to wait for it. Writes already wait for the replicas in `joining`, so these may
/// lag by the full `lag_max_ms`, like members of the set.
///
/// A replica that is leaving is always dropped. Any other replica is dropped only if `replicas_min` other
/// replicas remain, or if it is out of reach. It is out of reach if it has lost its disk, or has made no
/// progress for [`MINIMUM_WAIT_MS`] (for `lag_max_ms` if it blocks reads). The first row that applies then
/// decides when it is dropped:
///
/// | the rest of the in-sync set | the replica is dropped |
/// |---|---|
/// | contains a replica that keeps up | when it is slow, or after `lag_max_ms` |
/// | contains a replica that makes progress | after `last_wait_ms` |
/// | contains no such replica | after `last_wait_ms` without progress, if all replicas are to blame |
///
/// The table does not apply to a shard's only replica. That replica is dropped after `lag_max_ms` without
/// progress if it is to blame, and at once if it has delayed writes repeatedly ([`Blame::Chronic`]).
///
/// If all replicas in the set are late, or if there are too few of them for `replicas_min`, any fit replica
/// is added first.
pub fn next_set(
    current: &BTreeSet<NodeId>,
    joining: &BTreeSet<NodeId>,
    replicas: &[ReplicaState],
    limits: &LagLimits,
) -> Option<SetChange> {
    let LagLimits { lag_max_ms, last_wait_ms, .. } = *limits;
    let is_late = |replica: &ReplicaState| replica.is_slow || replica.lag_ms > lag_max_ms;
    let keeps_up = |replica: &ReplicaState| {
        let times = if joining.contains(&replica.node) { 1 } else { 2 };
        replica.is_fit && replica.lag_ms.saturating_mul(times) <= lag_max_ms
    };
    let grow = |is_urgent: bool| {
        let ready = replicas.iter().filter(|replica| keeps_up(replica) && (is_urgent || replica.is_steady));
        let larger: BTreeSet<NodeId> =
            ready.map(|replica| replica.node).chain(current.iter().copied()).collect();
        (larger.len() > current.len()).then_some(SetChange::Grow(larger))
    };
    let members = || replicas.iter().filter(|replica| current.contains(&replica.node));
    let needs_all = replicas.len() > 1 && !members().any(keeps_up);
    let has_too_few = members().filter(|replica| replica.is_fit).count() < limits.replicas_min;
    if (has_too_few || needs_all && members().all(is_late))
        && let Some(change) = grow(true)
    {
        return Some(change);
    }
    let limit_ms = lag_max_ms.max(last_wait_ms);
    let makes_progress =
        |replica: &ReplicaState| replica.blame == Blame::Unproven && replica.stalled_ms <= lag_max_ms / 2;
    let mut smaller = current.clone();
    for replica in members() {
        let others = || members().filter(|other| other.node != replica.node && smaller.contains(&other.node));
        let is_dropped = if replica.is_leaving() {
            // Without this replica, writes would still wait for a second copy, and no member could replace
            // the master.
            others().next().is_some() || replicas.iter().all(ReplicaState::is_to_blame)
        } else if others().count() < limits.replicas_min && !replica.is_out_of_reach(lag_max_ms) {
            false
        } else if others().any(keeps_up) {
            // A brief delay must neither cause NOREPLICAS errors nor remove the only replica that could take
            // over.
            let fast = || others().filter(|other| keeps_up(other));
            let is_spare = fast().count() >= limits.replicas_min
                && fast().any(|other| !other.no_failover || replica.no_failover);
            replica.lag_ms > lag_max_ms || replica.is_slow && is_spare
        } else if others().any(makes_progress) {
            replica.lag_ms > limit_ms
        } else if replicas.len() > 1 {
            replicas.iter().all(ReplicaState::is_to_blame) && replica.stalled_ms > limit_ms
        } else {
            replica.blame == Blame::Chronic || replica.is_to_blame() && replica.stalled_ms > lag_max_ms
        };
        if is_dropped {
            smaller.remove(&replica.node);
        }
    }
    if smaller.len() < current.len() { Some(SetChange::Shrink(smaller)) } else { grow(false) }
}

/// The limits in tests.
#[cfg(test)]
const LIMITS: &LagLimits = &LagLimits {
    lag_max_ms: 1000,
    away_max_ms: 3000,
    slow_wait_ms: 50,
    last_wait_ms: 10_000,
    replicas_min: 0,
};

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::node_id;

    #[test]
    fn the_most_direct_reason_is_given() {
        let well = Condition {
            is_connected: true,
            is_copying: false,
            can_write: true,
            owes_ms: None,
            owes_sync_only: false,
            silent_ms: 10,
        };
        let late = Condition { owes_ms: Some(3000), ..well };
        let cases = [
            (well, "catching_up"),
            (late, "lag"),
            (Condition { silent_ms: 3000, ..late }, "silent"),
            (Condition { owes_sync_only: true, ..late }, "disk"),
            (Condition { can_write: false, silent_ms: 3000, ..late }, "disk"),
            (Condition { is_copying: true, ..late }, "full_copy"),
            (Condition { is_connected: false, silent_ms: 3000, ..late }, "link_down"),
        ];
        for (condition, name) in cases {
            assert_eq!(out_of_sync_reason(&condition).name(), name, "{condition:?}");
        }
    }

    fn set(members: &[u8]) -> BTreeSet<NodeId> {
        members.iter().copied().map(node_id).collect()
    }

    fn replica(n: u8, lag_ms: u64, is_steady: bool) -> ReplicaState {
        ReplicaState {
            node: node_id(n),
            lag_ms,
            stalled_ms: lag_ms,
            blame: Blame::Proven,
            blocks_reads: false,
            is_slow: false,
            is_fit: true,
            no_failover: false,
            is_steady,
            acked_lsn: Lsn(50),
        }
    }

    fn slow(n: u8, lag_ms: u64) -> ReplicaState {
        ReplicaState { is_slow: true, is_fit: false, ..replica(n, lag_ms, false) }
    }

    fn next(members: &[u8], replicas: &[ReplicaState]) -> Option<SetChange> {
        next_set(&set(members), &set(&[]), replicas, LIMITS)
    }

    #[test]
    fn a_dropped_replica_must_be_faster_to_be_added_again() {
        assert_eq!(next(&[1, 2], &[replica(2, 1000, true)]), None);
        assert_eq!(next(&[1, 2], &[replica(2, 1001, true)]), Some(SetChange::Shrink(set(&[1]))));
        assert_eq!(next(&[1], &[replica(2, 1001, true)]), None);
        assert_eq!(
            next(&[1], &[replica(2, 501, true)]),
            None,
            "a replica that was dropped must be faster to come back"
        );
        assert_eq!(next(&[1], &[replica(2, 500, true)]), Some(SetChange::Grow(set(&[1, 2]))));
        assert_eq!(next(&[1], &[replica(2, 0, false)]), None);
        assert_eq!(next(&[1], &[replica(2, u64::MAX, true)]), None, "it is leaving");
        let next_with_joining =
            |lag_ms| next_set(&set(&[1]), &set(&[2]), &[replica(2, lag_ms, true)], LIMITS);
        assert_eq!(
            next_with_joining(1000),
            Some(SetChange::Grow(set(&[1, 2]))),
            "writes wait for it as for a member"
        );
        assert_eq!(next_with_joining(1001), None);
    }

    #[test]
    fn a_slow_replica_is_dropped_only_while_another_one_in_the_set_keeps_up() {
        let beside = |other| next(&[1, 2, 3], &[slow(2, 60), other]);
        assert_eq!(beside(replica(3, 0, true)), Some(SetChange::Shrink(set(&[1, 3]))));
        assert_eq!(beside(replica(3, 501, true)), None);
        assert_eq!(beside(ReplicaState { no_failover: true, ..replica(3, 0, true) }), None);
        let needs_both = LagLimits { replicas_min: 2, ..*LIMITS };
        assert_eq!(
            next_set(&set(&[1, 2, 3]), &set(&[]), &[slow(2, 60), replica(3, 0, true)], &needs_both),
            None
        );
        assert_eq!(beside(ReplicaState { is_fit: false, ..replica(3, 0, false) }), None);
    }

    #[test]
    fn a_replica_that_min_replicas_to_write_needs_has_no_penalty() {
        let replicas = [ReplicaState { is_fit: false, ..replica(2, 0, false) }, replica(3, 0, false)];
        let with = |replicas_min| {
            next_set(&set(&[1, 2]), &set(&[]), &replicas, &LagLimits { replicas_min, ..*LIMITS })
        };
        assert_eq!([0, 1].map(with), [None, Some(SetChange::Grow(set(&[1, 2, 3])))]);
    }

    #[test]
    fn a_replica_that_min_replicas_to_write_needs_stays_in_the_set_for_a_while_unless_it_leaves() {
        let next_with_minimum = |replicas_min, members: &[u8], replicas: &[ReplicaState]| {
            next_set(&set(members), &set(&[]), replicas, &LagLimits { replicas_min, ..*LIMITS })
        };
        let (dead, leaving) = (replica(2, MINIMUM_WAIT_MS, false), replica(2, u64::MAX, false));
        assert_eq!(next_with_minimum(1, &[1, 2], &[dead]), None);
        assert_eq!(next_with_minimum(1, &[1, 2], &[leaving]), Some(SetChange::Shrink(set(&[1]))));
        for out_of_reach in
            [replica(2, MINIMUM_WAIT_MS + 1, false), ReplicaState { blocks_reads: true, ..dead }]
        {
            assert_eq!(next_with_minimum(1, &[1, 2], &[out_of_reach]), Some(SetChange::Shrink(set(&[1]))));
        }
        let beside_healthy = [dead, replica(3, 0, true)];
        assert_eq!(next_with_minimum(2, &[1, 2, 3], &beside_healthy), None);
        assert_eq!(next_with_minimum(1, &[1, 2, 3], &beside_healthy), Some(SetChange::Shrink(set(&[1, 3]))));
        let both_dead = [dead, replica(3, MINIMUM_WAIT_MS, false)];
        assert_eq!(next_with_minimum(1, &[1, 2, 3], &both_dead), Some(SetChange::Shrink(set(&[1, 3]))));
    }

    #[test]
    fn the_only_replica_is_dropped_only_if_it_is_to_blame_and_makes_no_progress() {
        let alone = Some(SetChange::Shrink(set(&[1])));
        let late = replica(2, 60_000, false);
        assert_eq!(next(&[1, 2], &[late]), alone);
        assert_eq!(next(&[1, 2], &[ReplicaState { blame: Blame::Unproven, ..late }]), None);
        assert_eq!(next(&[1, 2], &[ReplicaState { stalled_ms: 10, ..late }]), None);
        assert_eq!(next(&[1, 2], &[ReplicaState { blame: Blame::Chronic, ..replica(2, 0, true) }]), alone);
    }

    #[test]
    fn the_last_of_several_replicas_is_dropped_only_if_all_are_to_blame() {
        let dead = |n| replica(n, 60_000, false);
        let unproven = |n| ReplicaState { blame: Blame::Unproven, ..dead(n) };
        assert_eq!(next(&[1, 2, 3], &[unproven(2), unproven(3)]), None);
        assert_eq!(next(&[1, 2], &[dead(2), unproven(3)]), None, "3 may yet catch up");
        assert_eq!(next(&[1, 2], &[dead(2), dead(3)]), Some(SetChange::Shrink(set(&[1]))));
        let catching_up = ReplicaState { stalled_ms: 10, lag_ms: 900, ..unproven(3) };
        assert_eq!(next(&[1, 2, 3], &[unproven(2), catching_up]), Some(SetChange::Shrink(set(&[1, 3]))));
    }

    #[test]
    fn a_replica_whose_disk_is_lost_is_dropped_although_min_replicas_to_write_needs_it() {
        let lost = ReplicaState { blame: Blame::DiskLost, ..replica(2, 2000, false) };
        let limits = LagLimits { replicas_min: 1, ..*LIMITS };
        assert_eq!(next_set(&set(&[1, 2]), &set(&[]), &[lost], &limits), Some(SetChange::Shrink(set(&[1]))));
    }

    #[test]
    fn the_last_of_several_replicas_changes_places_or_is_waited_for_longer() {
        let penalized = replica(3, 0, false);
        assert_eq!(next(&[1, 2], &[replica(2, 0, true), penalized]), None);
        for last in [slow(2, 60), replica(2, u64::MAX, true)] {
            assert_eq!(next(&[1, 2], &[last, penalized]), Some(SetChange::Grow(set(&[1, 2, 3]))));
            assert_eq!(next(&[1, 2, 3], &[last, penalized]), Some(SetChange::Shrink(set(&[1, 3]))));
        }
        let both_owe = |ms| next(&[1, 2, 3], &[replica(2, ms, true), replica(3, ms, true)]);
        assert_eq!([10_000, 10_001].map(both_owe), [None, Some(SetChange::Shrink(set(&[1])))]);
    }

    #[test]
    fn the_last_replica_stays_in_the_set_when_it_leaves_while_another_one_may_be_healthy() {
        let leaving = replica(2, u64::MAX, false);
        for (blame, expected) in [(Blame::Unproven, None), (Blame::Proven, Some(1))] {
            let outside = ReplicaState { blame, ..replica(3, 60_000, false) };
            let current = [1, 2].map(node_id).into();
            let size =
                next_set(&current, &BTreeSet::new(), &[leaving, outside], LIMITS).map(
                    |change| match change {
                        SetChange::Shrink(to) => to.len(),
                        other => panic!("{other:?}"),
                    },
                );
            assert_eq!(size, expected);
        }
    }
}
