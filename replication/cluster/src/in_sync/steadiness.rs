//! Whether a replica lags, and whether it has been steady for long enough to join the in-sync set.

use alloc::collections::BTreeMap;

use holdfast_ids::{Lsn, NodeId};

use crate::in_sync::ReplicaState;

/// A replica may join the in-sync set when it has been streaming for this long, or longer if it has been
/// dropped often.
const STEADY_MS: u64 = 300;
/// For a flapping replica `STEADY_MS` doubles at most this many times. Each drop makes writes wait for
/// `replica-lag-max`.
const STEADY_DOUBLED_MAX: u32 = 4;
/// A drop is forgotten when the replica was not dropped again for this long.
const DROPS_MS: u64 = 60_000;
/// A replica may join the in-sync set if its last acknowledgement took at most this fraction of
/// `replica-lag-max`. Three quarters, because a replica with `appendfsync everysec` takes a second when the
/// master waits for its disk.
const ACK_SHARE_OF_LAG_MAX: (u64, u64) = (3, 4);

/// What a master's log stream knows of a replica.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaFacts {
    /// The replica.
    pub node: NodeId,
    /// It has announced that it leaves.
    pub is_leaving: bool,
    /// For how long it has had no connection; `None` while it has one.
    pub away_ms: Option<u64>,
    /// For how long it has been streaming with complete data; `None` while it is not.
    pub streaming_ms: Option<u64>,
    /// For how long it has owed an acknowledgement; 0 if it owes none.
    pub owes_ms: u64,
    /// How long its last outstanding acknowledgement took; `None` before the first on this connection.
    pub last_ack_took_ms: Option<u64>,
    /// The replica could win an election. If not, adding it to the set would not make the data safer.
    pub may_be_promoted: bool,
    /// Up to where it has acknowledged the log in the master's present epoch.
    pub acked_lsn: Lsn,
}

/// For each replica: how often it was dropped in a row, and when last. Voluntary departures do not count.
#[derive(Clone, Default, Debug)]
pub struct Drops(BTreeMap<NodeId, (u32, u64)>);

impl Drops {
    /// Notes that a replica was dropped.
    pub fn note(&mut self, node: NodeId, now_ms: u64) {
        self.0.retain(|_, (_, last_ms)| now_ms.saturating_sub(*last_ms) < DROPS_MS);
        let (count, last_ms) = self.0.entry(node).or_default();
        (*count, *last_ms) = (*count + 1, now_ms);
    }

    /// Computes a replica's state. One that is away for over `away_max_ms` lags even if it owes nothing.
    pub fn judge(&self, replica: &ReplicaFacts, lag_max_ms: u64, away_max_ms: u64) -> ReplicaState {
        let ReplicaFacts { node, acked_lsn, .. } = *replica;
        let drops = self.0.get(&node).map_or(0, |(count, _)| *count);
        let steady_ms = STEADY_MS << drops.saturating_sub(2).min(STEADY_DOUBLED_MAX);
        let is_in_time = |ms| ms * ACK_SHARE_OF_LAG_MAX.1 <= lag_max_ms * ACK_SHARE_OF_LAG_MAX.0;
        let is_steady = replica.may_be_promoted
            && replica.streaming_ms >= Some(steady_ms)
            && replica.last_ack_took_ms.is_some_and(is_in_time);
        let is_gone = replica.is_leaving || replica.away_ms > Some(away_max_ms);
        ReplicaState { node, lag_ms: if is_gone { u64::MAX } else { replica.owes_ms }, is_steady, acked_lsn }
    }
}
