//! Decides whether a replica lags, and whether it has been steady for long enough to join the in-sync set.

use alloc::collections::BTreeMap;

use holdfast_ids::{Lsn, NodeId};

use crate::in_sync::evidence::Blame;
use crate::in_sync::{LagLimits, ReplicaState};

/// A replica may join the in-sync set when it has been streaming for this long, or longer if it has been
/// dropped often.
const STEADY_MS: u64 = 300;
/// `STEADY_MS` doubles at most this many times for a replica that is dropped from the in-sync set again and
/// again. The time is increased because writes have to wait before each drop.
const STEADY_DOUBLED_MAX: u32 = 4;
/// A replica that was dropped for being slow repeatedly may rejoin the in-sync set when it has shown no fault
/// for this long. Each time it is dropped again, the time doubles, at most `PROBATION_DOUBLED_MAX` times.
const PROBATION_MS: u64 = 10_000;
const PROBATION_DOUBLED_MAX: u32 = 2;
/// The master forgets that it has dropped a replica from the in-sync set when the replica has not been
/// dropped again for this long.
const DROPS_MS: u64 = 60_000;
/// A replica may join the in-sync set if its last acknowledgement took at most this fraction of
/// `replica-lag-max`. The fraction is as high as three quarters, because a replica with `appendfsync
/// everysec` takes a second when the master waits for the replica's disk.
const ACK_SHARE_OF_LAG_MAX: (u64, u64) = (3, 4);

/// What a master's log stream knows of a replica.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaFacts {
    /// The replica.
    pub node: NodeId,
    /// The replica has announced that it is leaving.
    pub is_leaving: bool,
    /// For how long the replica has had no connection, or `None` while it has one.
    pub away_ms: Option<u64>,
    /// For how long the replica has been streaming with complete data and without being slow, or `None` while
    /// it is not streaming.
    pub streaming_ms: Option<u64>,
    /// The replica stays behind another replica.
    pub is_slow: bool,
    /// For how long the master has been waiting for the replica's acknowledgement, or 0 if no acknowledgement
    /// is outstanding.
    pub owes_ms: u64,
    /// For how much of `owes_ms` the replica has made no progress.
    pub stalled_ms: u64,
    /// Whose fault it is if the replica is late.
    pub blame: Blame,
    /// See [`ReplicaState::blocks_reads`].
    pub blocks_reads: bool,
    /// The time since the replica last showed a fault. This is only set if the replica was dropped for being
    /// slow repeatedly.
    pub probation_ms: Option<u64>,
    /// How long the replica's last acknowledgement took, or `None` before the first one on this connection.
    pub last_ack_took_ms: Option<u64>,
    /// The replica could win an election. If not, adding it to the set would not make the data safer.
    pub may_be_promoted: bool,
    /// `cluster-replica-no-failover yes`.
    pub no_failover: bool,
    /// The position up to which the replica has acknowledged the log in the master's current epoch.
    pub acked_lsn: Lsn,
}

impl ReplicaFacts {
    /// For how long the master has been waiting for the replica's acknowledgement, or the replica has had no
    /// connection.
    pub fn missed_ms(&self) -> u64 {
        self.owes_ms.max(self.away_ms.unwrap_or(0))
    }
}

/// For each replica: how many times in a row it was dropped from the in-sync set, and when it was last
/// dropped. It does not count when a replica leaves the set voluntarily.
#[derive(Clone, Default, Debug)]
pub struct Drops(BTreeMap<NodeId, (u32, u64)>);

impl Drops {
    /// Notes that a replica was dropped.
    pub fn note(&mut self, node: NodeId, now_ms: u64) {
        self.0.retain(|_, (_, last_ms)| now_ms.saturating_sub(*last_ms) < DROPS_MS);
        let (count, last_ms) = self.0.entry(node).or_default();
        *count += 1;
        *last_ms = now_ms;
    }

    /// Computes a replica's state. A replica that is disconnected for more than `away_max_ms` counts as
    /// lagging, even if it has acknowledged the whole log.
    pub fn judge(&self, replica: &ReplicaFacts, limits: &LagLimits) -> ReplicaState {
        let LagLimits { lag_max_ms, away_max_ms, .. } = *limits;
        let ReplicaFacts { node, blame, blocks_reads, acked_lsn, is_slow, no_failover, .. } = *replica;
        let drops = self.0.get(&node).map_or(0, |(count, _)| *count);
        let steady_ms = STEADY_MS << drops.saturating_sub(2).min(STEADY_DOUBLED_MAX);
        let is_in_time = |ms| ms * ACK_SHARE_OF_LAG_MAX.1 <= lag_max_ms * ACK_SHARE_OF_LAG_MAX.0;
        let is_fit = replica.may_be_promoted
            && replica.streaming_ms.is_some()
            && !is_slow
            && replica.last_ack_took_ms.is_some_and(is_in_time);
        let probation_ms = PROBATION_MS << drops.saturating_sub(2).min(PROBATION_DOUBLED_MAX);
        let is_steady = is_fit
            && replica.streaming_ms >= Some(steady_ms)
            && replica.probation_ms.is_none_or(|ms| ms >= probation_ms);
        let absence_ms = match replica.away_ms {
            _ if replica.is_leaving => Some(u64::MAX),
            Some(away_ms) if away_ms > away_max_ms => Some(replica.missed_ms().max(lag_max_ms + 1)),
            _ => None,
        };
        let lag_ms = absence_ms.unwrap_or(replica.owes_ms);
        let stalled_ms = absence_ms.unwrap_or(replica.stalled_ms);
        ReplicaState {
            node,
            lag_ms,
            stalled_ms,
            blame,
            blocks_reads,
            is_slow,
            is_fit,
            is_steady,
            no_failover,
            acked_lsn,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::in_sync::LIMITS;
    use crate::testing::node_id;

    fn steady() -> ReplicaFacts {
        ReplicaFacts {
            node: node_id(2),
            is_leaving: false,
            away_ms: None,
            streaming_ms: Some(STEADY_MS),
            is_slow: false,
            owes_ms: 5,
            stalled_ms: 5,
            blame: Blame::Unproven,
            blocks_reads: false,
            probation_ms: None,
            last_ack_took_ms: Some(750),
            may_be_promoted: true,
            no_failover: false,
            acked_lsn: Lsn(80),
        }
    }

    #[test]
    fn a_replica_is_steady_when_it_streams_answers_in_time_and_could_win_an_election() {
        let is_steady = |facts| Drops::default().judge(&facts, LIMITS).is_steady;
        assert!(is_steady(steady()));
        assert!(!is_steady(ReplicaFacts { is_slow: true, ..steady() }));
        assert!(!is_steady(ReplicaFacts { streaming_ms: Some(STEADY_MS - 1), ..steady() }));
        assert!(!is_steady(ReplicaFacts { last_ack_took_ms: Some(751), ..steady() }));
        assert!(!is_steady(ReplicaFacts { may_be_promoted: false, ..steady() }));
        assert!(!is_steady(ReplicaFacts { probation_ms: Some(PROBATION_MS - 1), ..steady() }));
        assert!(is_steady(ReplicaFacts { probation_ms: Some(PROBATION_MS), ..steady() }));
    }

    #[test]
    fn a_replica_that_has_left_or_is_away_for_long_lags_although_it_owes_nothing() {
        let lag_ms = |facts| Drops::default().judge(&facts, LIMITS).lag_ms;
        assert_eq!(lag_ms(ReplicaFacts { away_ms: Some(3000), ..steady() }), 5);
        assert_eq!(lag_ms(ReplicaFacts { away_ms: Some(3001), ..steady() }), 3001);
        assert_eq!(lag_ms(ReplicaFacts { is_leaving: true, ..steady() }), u64::MAX);
    }

    #[test]
    fn a_replica_that_is_dropped_again_and_again_has_to_stream_longer_each_time() {
        let mut drops = Drops::default();
        let mut needed_ms = |now_ms| {
            drops.note(node_id(2), now_ms);
            let facts = |ms| ReplicaFacts { streaming_ms: Some(ms), ..steady() };
            (0..10_000).find(|ms| drops.judge(&facts(*ms), LIMITS).is_steady).unwrap()
        };
        assert_eq!([0, 1, 2, 3, 4, 5, 6].map(&mut needed_ms), [300, 300, 600, 1200, 2400, 4800, 4800]);
        assert_eq!(needed_ms(6 + DROPS_MS), 300);
    }
}
