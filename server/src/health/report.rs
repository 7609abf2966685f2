//! The types of a health report: nodes, shards and problems.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::node_state::NodeState;

/// Describes the data loss that an operator accepts with `accept-loss`, if a member was in sync until a power
/// cut.
pub const POWER_CUT_PRICE: &str =
    "lose about a second of writes, more on slow disks, from before the power cut";
/// The field that a hanging node returns in place of its INFO.
pub const HANGS_FIELD: &str = "info_hangs";
/// A node may name a problem itself, in a field of INFO: `problem_NAME:WHAT | REMEDY`. So a tool also reports
/// the problems that only a later version knows.
pub const PROBLEM_PREFIX: &str = "problem_";
/// Separates the description from the remedy in a `problem_NAME` field of INFO.
pub const BEFORE_REMEDY: &str = " | ";

/// One node.
#[derive(Serialize, Default, Debug)]
pub struct Node {
    /// Its ID.
    pub id: String,
    /// Where clients reach it.
    pub address: String,
    /// The machine (`cluster-zone`) that the node is on.
    pub machine: String,
    /// The queried node has named `machine` as one that has many nodes. So the name is reliable even if this
    /// node does not answer.
    #[serde(skip)]
    pub is_on_large_machine: bool,
    /// The `availability-zone` that the node is in, if it has one.
    pub zone: Option<String>,
    /// `master` or `replica`; in a replica set also `witness`, or `idle` for a member that has no role yet.
    pub role: &'static str,
    /// The node is a member of a replica set.
    #[serde(skip)]
    pub is_of_replica_set: bool,
    /// The node votes and holds no data.
    #[serde(skip)]
    pub is_witness: bool,
    /// Its master's ID, when it is a replica.
    pub master: Option<String>,
    /// The slots that it serves as master.
    pub slots: Vec<String>,
    /// An operator has drained the node's shard, so the shard gets no slots.
    pub is_drained: bool,
    /// Its shard's epoch.
    pub epoch: String,
    /// Whether the node is running.
    pub is_alive: bool,
    /// The node refuses the password. It is assumed to be running only because the queried node can reach it.
    #[serde(skip)]
    pub is_unchecked: bool,
    /// The node has not answered in time, but the queried node does not suspect it. So it may only be slow.
    #[serde(skip)]
    pub is_late: bool,
    /// The node is running and has every acknowledged write of its shard.
    pub is_copy: bool,
    /// The node votes in the metadata group.
    pub votes: bool,
    /// The node reports that it is unable to vote (`cluster_can_vote:0`).
    pub cannot_vote: bool,
    /// The node is a replica that is not promoted automatically, because of `cluster-replica-no-failover`
    /// or because its new connections fail.
    pub is_never_promoted: bool,
    /// The node reports that its new connections fail, so it could not stand in for another node.
    pub lacks_new_connections: bool,
    /// The node is running, serves, and is in sync.
    pub is_well: bool,
    /// The reason why `cluster-auto-join` is stuck: either why no empty node replaces this node, or why this
    /// empty node joins no cluster.
    #[serde(skip)]
    pub obstacle: Option<holdfast_cluster::Obstacle>,
    /// Its state.
    pub state: NodeState,
    /// The node's memory, disk and load. This field and the following ones are `None` when the node does not
    /// answer.
    pub stats: Option<NodeStats>,
    /// Number of keys.
    pub keys: Option<u64>,
    /// LSN at which its log ends.
    pub written_lsn: Option<u64>,
    /// LSN up to which its log is on its disk.
    pub durable_lsn: Option<u64>,
    /// Bytes of the master's log that this replica has not applied yet.
    pub behind_bytes: Option<u64>,
    /// Size of its log on the disk, bytes.
    pub log_bytes: Option<u64>,
    /// What the writes of a master wait for.
    pub writes_wait_for: Option<String>,
    /// A sentence that names the replica or disk for which this master's writes have now been waiting for a
    /// second or more.
    pub present_wait: Option<String>,
    /// The total time for which each replica, and the disk, has delayed this master's writes.
    pub past_waits: Option<String>,
    /// Set if the node was in sync until a power cut, and its shard has not yet confirmed that the node's log
    /// is complete.
    #[serde(skip)]
    pub after_power_cut: Option<AfterPowerCut>,
}

impl Node {
    /// Whether the node's vote would count in an election now. A node that answers the operator may still be
    /// cut off from the other voters.
    pub fn has_working_vote(&self) -> bool {
        let is_cut_off = match &self.state {
            NodeState::Down(reason) => reason.is_one_of(&[holdfast_ids::Cause::Minority]),
            NodeState::UnheardByVoters | NodeState::SecretDiffers => true,
            _ => false,
        };
        self.votes && self.is_alive && !self.is_unchecked && !self.cannot_vote && !is_cut_off
    }

    /// The node's `min-replicas-to-write`, if it has reported its settings. As in Redis,
    /// `min-replicas-max-lag 0` switches that requirement off.
    pub fn required_replicas(&self) -> Option<usize> {
        let settings = &self.stats.as_ref()?.safety.settings;
        let is_off = settings.get("min-replicas-max-lag").is_some_and(|lag| lag == "0");
        if is_off { Some(0) } else { settings.get("min-replicas-to-write")?.parse().ok() }
    }
}

/// What a power cut has left of the log of a member that was in sync.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AfterPowerCut {
    /// The log has every acknowledged write, because each write waited for this member's fsync.
    Synced,
    /// The writes since its last fsync may be missing.
    Unsynced,
}

/// A node's resources and load.
#[derive(Serialize, Default, Debug)]
pub struct NodeStats {
    /// Bytes of memory that count for `maxmemory`.
    pub used_memory: u64,
    /// `maxmemory`; 0 for no limit.
    pub maxmemory: u64,
    /// The memory limit of its process, bytes; 0 for none.
    pub memory_limit: u64,
    /// How much of its data is in memory, and how much is on disk.
    pub data: Data,
    /// The node has failed to open its `service-port`.
    pub cannot_open_service_port: bool,
    /// Databases that its clients can select; `None` on a lone node.
    pub databases: Option<u64>,
    /// Whether it has `write-ack local`.
    pub acknowledges_locally: Option<bool>,
    /// When memory is full, the node evicts keys instead of refusing writes.
    pub evicts_keys: bool,
    /// Free bytes on the disk of its log.
    pub disk_free_bytes: Option<u64>,
    /// Bytes that the next checkpoint may need on the disk of the log.
    pub checkpoint_needs_bytes: Option<u64>,
    /// Checkpoints that have failed since the last one that was completed.
    pub failed_checkpoints: u64,
    /// When its TLS certificate expires, in seconds since 1970.
    pub certificate_ends_at: Option<u64>,
    /// The number of nodes that this node refuses on the bus, or that refuse this node.
    pub refused_nodes: u64,
    /// The number of nodes that may not have this node's new secret or password yet.
    pub nodes_with_old_secret: u64,
    /// Bytes of its log, its slot snapshots and its cold files on the disk.
    pub disk_used_bytes: u64,
    /// Connected clients.
    pub clients: u64,
    /// Commands in the last second.
    pub commands_per_second: u64,
    /// 99th percentile latency of these commands, excluding the wait for the log; microseconds.
    pub command_p99_us: u64,
    /// How long its last fsync took, microseconds.
    pub last_fsync_us: u64,
    /// The folders in which it has quarantined data; empty for none.
    pub quarantine: String,
    /// The file which records that this node was on the discarded side of a fork of the cluster's history.
    /// Empty if there is no such file.
    pub fork_note: String,
    /// How long the node's fsyncs take if they are slow, in milliseconds. 0 if they are not slow.
    pub slow_fsync_ms: u64,
    /// How many scripts and transactions it has rolled back lately.
    pub recent_rollbacks: u64,
    /// The value of `at-least-once-keys` that would cover the queues of the job workers that are blocked on
    /// this node. Empty if their queues are already covered.
    pub at_least_once_advice: String,
    /// Its archive.
    pub archive: Archive,
    /// The node's role in a pair of a source cluster and its standby.
    pub standby: Standby,
    /// The node's settings and passwords, and the related clusters that it has met.
    pub safety: Safety,
}

/// The size of a node's data, of which a part may be in cold files.
#[derive(Serialize, Default, Debug)]
pub struct Data {
    /// `maxdata`; 0 if it is not set.
    pub maxdata: u64,
    /// Bytes that are in memory, and cannot be moved to the disk.
    pub fixed_bytes: u64,
    /// Bytes that are in memory, and move to the disk when memory is short.
    pub movable_bytes: u64,
    /// Bytes that are in cold files.
    pub cold_bytes: u64,
    /// Data stay in memory because they cannot be written to a cold file.
    pub are_cold_writes_failing: bool,
}

impl Data {
    /// The bytes that count towards `maxdata`.
    pub fn used_bytes(&self) -> u64 {
        self.fixed_bytes + self.movable_bytes + self.cold_bytes
    }

    /// How much of `maxdata` is used; `None` if it is not set.
    pub fn percent(&self) -> Option<u64> {
        (self.used_bytes() * 100).checked_div(self.maxdata)
    }
}

/// The problems that a restart of a node, or a failover to the node, would reveal.
#[derive(Serialize, Default, Debug)]
pub struct Safety {
    /// The settings that must have the same values as on the node's master, by name.
    #[serde(skip)]
    pub settings: BTreeMap<String, String>,
    /// The directives that have a stored value.
    pub stored: Vec<String>,
    /// The directives with a stored value whose line in the node's file was edited after the value was
    /// stored.
    #[serde(rename = "edited_in_vain")]
    pub overridden_file_settings: Vec<String>,
    /// Whether the node's configuration files lack the currently valid password of some user.
    pub passwords_differ: bool,
    /// Whether the node's configuration files contain a password that has been retired.
    pub has_retired_password: bool,
    /// Whether `requirepass-previous` is set on the node.
    pub has_previous_password: bool,
    /// A digest of the permissions in its files; empty if stored users apply.
    #[serde(skip)]
    pub permissions: String,
    /// Whether `users-from-file` is set on the node.
    pub prefers_files: bool,
    /// The nodes of related clusters, such as a recovered copy of this cluster, that this node has come into
    /// contact with. Each is written as `RELATION@ADDRESS`.
    pub related: Vec<String>,
    /// The address of the cluster that has superseded this one. Empty if there is none.
    pub recovered_at: String,
    /// A file that is missing or damaged; empty for none.
    pub damage: String,
    /// While the node builds indexes: the progress of the least advanced index, in percent.
    pub index_built_percent: Option<u64>,
    /// The node is still building the indexes that it lost by a start or a full copy.
    pub is_restoring_indexes: bool,
    /// The node has `search-indexes no` although there are indexes, or it cannot build one of them.
    pub cannot_search: bool,
    /// The version of its program.
    pub version: String,
    /// The format level that it writes.
    pub format_level: u64,
    /// The format level that a program must support to open the node's directory. It is higher than
    /// `format_level` if the node was in another cluster with a higher level.
    pub directory_format_level: u64,
    /// The newest format level that its program knows.
    pub newest_format_level: u64,
    /// The node has stopped replicating, because a later version has written its master's log.
    pub needs_newer_program: bool,
    /// The problems that the node reports itself ([`PROBLEM_PREFIX`]), each with its remedy.
    #[serde(skip)]
    pub problems: Vec<(String, String)>,
}

/// A node's role and progress in a pair of clusters, which consists of a source and its standby.
#[derive(Serialize, Default, Debug)]
pub struct Standby {
    /// `standby`, `switching` or `fenced`; empty while it takes writes.
    pub role: String,
    /// The other cluster's address, if `role` is not empty.
    pub peer: String,
    /// At a standby: the age of the oldest write that it may lack; `None` during the first copy.
    pub behind_ms: Option<u64>,
    /// At a standby: bytes of log that it lacked when it last heard the source.
    pub behind_bytes: u64,
    /// At a standby: the problem that the standby service (`holdfast standby follow`) has reported, if any.
    pub trouble: String,
    /// At a node whose cluster was replaced by its standby: the location of the writes that never reached the
    /// standby. Empty if there are none, and `None` if that is not known.
    pub unsent_writes: Option<String>,
    /// At a promoted standby: the address of the old source, for as long as that source may still accept
    /// writes.
    pub unfenced_source: String,
    /// At a source: the cluster id of the standby that is furthest behind; empty without a standby.
    pub slowest: String,
    /// Seconds since the slowest standby was last recorded as reading.
    pub silent_s: u64,
    /// Bytes of log that the slowest standby needs.
    pub backlog_bytes: u64,
    /// The limit for `backlog_bytes`. It is 0 when the log that the standby needs has been deleted.
    pub backlog_max_bytes: u64,
}

/// A node's archive.
#[derive(Serialize, Default, Debug)]
pub struct Archive {
    /// The URL of the archive. Empty if there is no archive.
    pub url: String,
    /// `off`, `ok`, or one of the troubles that docs/reference/archive.md lists.
    pub state: String,
    /// How far the archive lags behind the acknowledged writes, in seconds.
    pub behind_s: u64,
    /// From this time on every point in time of the node's shard can be restored, ms since 1970. Only masters
    /// report this.
    pub restorable_from_ms: Option<u64>,
    /// Times before this cannot be restored, although `archive-keep` covers them; ms since 1970.
    pub lost_until_ms: Option<u64>,
    /// Its `archive-delay`, seconds.
    pub delay_s: u64,
    /// Its `archive-keep`, days.
    pub keep_days: u64,
    /// Its `archive-backlog`, as it is set.
    pub backlog_setting: String,
    /// What is wrong, if the state is not `ok`.
    pub error: String,
    /// Bytes of log that the node retains for the archive.
    pub backlog_bytes: u64,
    /// The limit for `backlog_bytes`.
    pub backlog_max_bytes: u64,
}

impl NodeStats {
    /// The memory in use, in bytes. With `maxdata` this leaves out the values that can move to disk, because
    /// they always fill most of the memory.
    pub fn needed_memory(&self) -> u64 {
        if self.data.maxdata > 0 { self.data.fixed_bytes } else { self.used_memory }
    }

    /// How much of `maxmemory` is [needed](Self::needed_memory); `None` without a limit.
    pub fn memory_percent(&self) -> Option<u64> {
        (self.needed_memory() * 100).checked_div(self.maxmemory)
    }
}

/// The copies of a shard that has slots.
#[derive(Serialize, Clone, PartialEq, Eq, Debug)]
pub struct Shard {
    /// Its slots.
    pub slots: Vec<String>,
    /// Living nodes that have everything that was acknowledged.
    pub copies: usize,
    /// The machines that these nodes are on.
    pub machines: BTreeSet<String>,
    /// The number of machines in `machines` that have a node which may become master.
    pub leading_machines: usize,
}

/// How applications reach a replica set.
#[derive(Serialize, Clone, PartialEq, Eq, Debug)]
pub struct ReplicaSet {
    /// Its `replica-set`.
    pub name: String,
    /// The members' `service-port`s.
    pub service_addresses: Vec<String>,
    /// The members' `service-port` addresses that currently forward to the master.
    pub open_addresses: Vec<String>,
    /// The members' addresses that answer as a Sentinel.
    pub sentinel_addresses: Vec<String>,
}

/// Something that needs attention.
#[derive(Serialize, Clone, PartialEq, Eq, Debug)]
pub struct Problem {
    /// The node's address; `None` when it concerns several nodes.
    pub node: Option<String>,
    /// What is wrong.
    pub what: String,
    /// What to do, one step a line.
    pub remedy: Vec<String>,
}

/// A number of bytes in a readable unit: 1.5 KiB, 3.2 MiB.
pub fn human_bytes(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    let mut value = bytes as f64;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    if unit == 0 { format!("{bytes} B") } else { format!("{value:.1} {}", UNITS[unit]) }
}
