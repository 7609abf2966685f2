//! What a master's log stream and its cluster core tell each other about late replicas.
//!
//! The log stream sees only that acknowledgements are late ([`CommitDelays`]), which does not show which
//! machine is at fault. The core knows more: the voters' verdicts, each replica's own reports, and the echoes
//! that test this node's link. From this evidence the core decides which node to blame ([`Verdict`]).

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use holdfast_ids::{Lsn, NodeId};

use super::backlog::LIMIT_BYTES_MIN;

/// An acknowledgement is slow if it takes this much longer than two usual round trips. This is more than one
/// retransmission by TCP (200 ms), so that a single lost packet does not count.
const SLOW_MS: u64 = 250;
/// A backlog up to this size does not extend the time that a replica has to acknowledge it. Back-pressure
/// reduces the backlog to less than this when acknowledgements are slow.
const SMALL_BACKLOG_BYTES: u64 = 4 * LIMIT_BYTES_MIN;
/// A larger backlog gives a replica extra time to acknowledge: as much as a link of 1 MB/s needs to transfer
/// the backlog.
const SLOWEST_BYTES_PER_MS: u64 = 1000;

/// How long a healthy replica may take to acknowledge `owed_bytes`. `tolerated_ms` is `slow-replica-wait`.
pub fn slow_after_ms(usual_round_trip_ms: u64, owed_bytes: u64, tolerated_ms: u64) -> u64 {
    let for_backlog_ms = owed_bytes.saturating_sub(SMALL_BACKLOG_BYTES) / SLOWEST_BYTES_PER_MS;
    SLOW_MS.max(tolerated_ms).saturating_add(2 * usual_round_trip_ms + for_backlog_ms)
}

/// How one replica of the in-sync set has delayed its master's writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplicaDelay {
    /// The replica.
    pub node: NodeId,
    /// For how long the master has waited for the replica's acknowledgement while the replica made no
    /// progress. This is 0 until the delay is long enough to count as slow.
    pub stalled_ms: u64,
    /// The part of `stalled_ms` in which the replica has not even received pieces of a large group of
    /// records.
    pub idle_ms: u64,
    /// The total time of the replica's slow acknowledgements within
    /// [`WINDOW_MS`](super::pauses::WINDOW_MS).
    pub waited_ms: u64,
    /// Like `waited_ms`, but including the acknowledgements that were slow only because of a large backlog.
    /// Those are not the replica's fault, but writes have waited for them.
    pub waited_with_backlog_ms: u64,
    /// The replica's current connection was fast at first, but has now made no progress for longer than the
    /// size of the backlog explains. A new connection may help.
    pub has_connection_degraded: bool,
    /// How much of the master's log the replica has yet to write.
    pub owed_bytes: u64,
}

/// What has delayed this node's writes and acknowledgements.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct CommitDelays {
    /// The total duration of the slow disk operations that have ended since the last report.
    pub disk_pause_ms: u64,
    /// How much this node has sent to other machines in the last second: replies, full copies, and the data
    /// of migrating slots. Requests count too, while many clients upload large ones at once.
    pub sent_bytes_per_second: u64,
    /// The end of this node's log.
    pub log_end: Lsn,
    /// On a master: the replicas of the in-sync set.
    pub replicas: Vec<ReplicaDelay>,
}

impl CommitDelays {
    /// For how long all replicas of the in-sync set have made no progress.
    pub fn all_stalled_ms(&self) -> u64 {
        self.replicas.iter().map(|replica| replica.stalled_ms).min().unwrap_or(0)
    }

    /// How much of the log no replica of the in-sync set has written yet.
    pub fn all_owed_bytes(&self) -> u64 {
        self.replicas.iter().map(|replica| replica.owed_bytes).min().unwrap_or(0)
    }

    /// For how long even the fastest replica of the in-sync set has held writes up lately.
    pub fn all_waited_ms(&self) -> u64 {
        self.replicas.iter().map(|replica| replica.waited_ms).min().unwrap_or(0)
    }
}

/// Whose fault it is if a replica is late.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Blame {
    /// The fault may be the master's own, so the master must not continue without a replica.
    #[default]
    Unproven,
    /// The fault is on the replica's side. The replica may be dropped from the in-sync set when it has been
    /// late for longer than its time limit.
    Proven,
    /// The fault is on the replica's side, and has delayed writes repeatedly. The replica is dropped at once,
    /// and stays out of the in-sync set until it is healthy.
    Chronic,
    /// The replica has lost its disk, and an empty node is waiting to replace it. The replica is dropped from
    /// the in-sync set even if `min-replicas-to-write` needs it, because it cannot be replaced while it is in
    /// the set.
    DiskLost,
}

/// What the core knows about one replica.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Verdict {
    /// Whose fault it is if the replica is late.
    pub blame: Blame,
    /// The replica reports that it stalls often, or that its link to a third machine is unreliable, and the
    /// master itself runs well.
    pub confirms_fault: bool,
    /// The round trip to the replica when all is well; `None` if it is not known.
    pub usual_round_trip_ms: Option<u64>,
    /// The round trip of the latest ping.
    pub latest_round_trip_ms: u64,
}

/// The verdict on each replica of a shard.
pub type Verdicts = BTreeMap<NodeId, Verdict>;
