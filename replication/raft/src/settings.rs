//! Raft's intervals and time limits. Those that include disk syncs grow with the sync time of this node's
//! disk.

use holdfast_ids::ClusterId;
use openraft::{Config, SnapshotPolicy};

use super::disk_time::DiskTime;
use super::error::GroupError;
use crate::messages::SNAPSHOT_CHUNK_BYTES;

/// Time limit in ms for a vote request, and for sending a chunk of a snapshot. The limit is high, because
/// neither request is retried.
pub const LONG_REQUEST_MS: u64 = 20_000;
/// On a slow disk the leader gives Raft this many changes at a time: the leader syncs one change while the
/// other members sync the previous one.
pub const CHANGES_AT_ONCE: usize = 2;
/// The leader may be silent for the duration of this many syncs: `CHANGES_AT_ONCE` changes, one change of
/// membership, and one sync that the member makes before it answers.
const SILENT_SYNCS: u64 = CHANGES_AT_ONCE as u64 + 2;
/// A change may wait for this many syncs: its own two, and those of the changes before it.
const COMMIT_SYNCS: u64 = 8;
/// Raft's own lease lasts this much longer than a heartbeat, ms.
const RAFT_LEASE_MORE_MS: u64 = 50;
/// At most this many entries are sent at once.
pub const ENTRIES_AT_ONCE: u64 = 64;

/// The settings that differ between deployments and tests.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The cluster's node timeout. A new leader should be elected well before it has passed.
    pub node_timeout_ms: u64,
    /// The number of entries after which a new snapshot is made.
    pub snapshot_after: u64,
    /// Number of entries that are kept although a snapshot contains them, for members that are a little
    /// behind.
    pub keep: u64,
}

impl Settings {
    /// The default settings for this node timeout.
    pub fn new(node_timeout_ms: u64) -> Self {
        Self { node_timeout_ms, snapshot_after: 4000, keep: 1000 }
    }

    /// Interval between the leader's heartbeats, ms.
    pub fn heartbeat_ms(&self) -> u64 {
        (self.node_timeout_ms / 12).clamp(50, 500)
    }

    /// A leader that hears from no majority steps down after this time, in ms. This is also the time limit
    /// for small requests.
    pub fn lease_ms(&self) -> u64 {
        (self.node_timeout_ms / 5).clamp(200, 2500)
    }

    /// How long a member waits after the leader's last message before it considers the leader gone, ms,
    /// unless the leader's process is known to have ended. A member stands for election only when a majority
    /// has not heard from a leader for that long either (`elections.rs`). In all, a new leader is elected
    /// within about half the node timeout.
    pub fn timeout_ms(&self) -> u64 {
        self.lease_ms() * 3 / 2
    }

    /// After a leader fell silent, members stand for election one after the other, each this much later than
    /// the one before it, ms.
    pub fn turn_ms(&self) -> u64 {
        (self.node_timeout_ms / 50).clamp(10, 150)
    }

    /// How long, in ms, Raft's members refuse to vote for another candidate after a leader's last message.
    /// This is a little more than the heartbeat interval, because openraft accepts only a time that is longer
    /// than that interval. [`Self::timeout_ms`] decides how long members really wait for a silent leader.
    pub fn raft_lease_ms(&self) -> u64 {
        self.heartbeat_ms() + RAFT_LEASE_MORE_MS
    }

    /// A member that serves registry sync answers a waiting node at least this often, in ms, so that the node
    /// hears often enough that there is a leader.
    pub fn sync_pause_ms(&self) -> u64 {
        self.lease_ms()
    }

    /// A node abandons a request for registry sync after this time, in ms.
    pub fn sync_timeout_ms(&self) -> u64 {
        2 * self.sync_pause_ms()
    }

    /// The extra time, in ms, for which a leader may be silent if the disk is slow.
    pub fn slow_silence_ms(disk: &DiskTime) -> u64 {
        SILENT_SYNCS * disk.sync_ms()
    }

    /// Time limit for a member's answer to entries or to a heartbeat, ms. A member whose disk is slower than
    /// that is asked again, and has the entries by then.
    pub fn append_ms(&self, disk: &DiskTime) -> u64 {
        self.lease_ms() + 2 * disk.sync_ms()
    }

    /// Time limit for connecting to a member, with the hello, ms.
    pub fn connect_ms(&self) -> u64 {
        self.node_timeout_ms.max(2000)
    }

    /// Time limit for finding a leader, and again for committing a change, ms.
    pub fn commit_ms(&self, disk: &DiskTime) -> u64 {
        self.node_timeout_ms.max(1000) + COMMIT_SYNCS * disk.sync_ms()
    }

    /// These settings in openraft's form.
    ///
    /// # Errors
    /// Never in practice: the values fit each other.
    pub fn raft_config(&self, cluster: ClusterId) -> Result<Config, GroupError> {
        Config {
            cluster_name: cluster.to_string(),
            heartbeat_interval: self.heartbeat_ms(),
            election_timeout_min: self.heartbeat_ms() + 1,
            election_timeout_max: self.raft_lease_ms(),
            install_snapshot_timeout: LONG_REQUEST_MS,
            max_payload_entries: ENTRIES_AT_ONCE,
            replication_lag_threshold: self.keep,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.snapshot_after),
            snapshot_max_chunk_size: SNAPSHOT_CHUNK_BYTES,
            max_in_snapshot_log_to_keep: self.keep,
            // `elections.rs` starts the elections.
            enable_elect: false,
            ..Config::default()
        }
        .validate()
        .map_err(GroupError::raft)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_leader_is_elected_well_before_the_node_timeout_has_passed() {
        for node_timeout_ms in [1, 100, 500, 1000, 2000, 5000, 15_000, 60_000, 10_000_000] {
            let settings = Settings::new(node_timeout_ms);
            let config = settings.raft_config(ClusterId::default()).unwrap();
            let earliest = settings.timeout_ms();
            assert!(config.heartbeat_interval * 3 <= earliest, "{node_timeout_ms}: {earliest}");
            // Members check for a silent leader at least twice per heartbeat. Raft acts at its ticks, which
            // are one and a half heartbeats apart.
            let latest = earliest + config.heartbeat_interval * 2;
            assert!(
                config.election_timeout_max * 2 <= latest,
                "{node_timeout_ms}: Raft's own times have passed by then"
            );
            assert!(latest <= (node_timeout_ms / 2).max(450), "{node_timeout_ms}: {latest}");
            assert!(settings.sync_pause_ms() < earliest, "a fed node hears of the leader in time");
        }
    }
}
