//! The types of a health report: nodes, shards and problems.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::node_state::NodeState;

/// What `accept-loss` costs when a member was in sync until a power cut.
pub const POWER_CUT_PRICE: &str =
    "lose about a second of writes, more on slow disks, from before the power cut";
/// The field that a hanging node returns in place of its INFO.
pub const HANGS_FIELD: &str = "info_hangs";
/// A node may name a problem itself, in a field of INFO: `problem_NAME:WHAT | REMEDY`. So a tool also reports
/// the problems that only a later version knows.
pub const PROBLEM_PREFIX: &str = "problem_";
/// Separates the two parts of such a field.
pub const BEFORE_REMEDY: &str = " | ";

/// One node.
#[derive(Serialize, Default, Debug)]
pub struct Node {
    /// Its ID.
    pub id: String,
    /// Where clients reach it.
    pub address: String,
    /// The machine (`cluster-zone`) that it is on.
    pub machine: String,
    /// `master` or `replica`; in a replica set also `witness`, or `idle` for a member that has no role yet.
    pub role: &'static str,
    /// It is a member of a replica set.
    #[serde(skip)]
    pub is_of_replica_set: bool,
    /// It votes and holds no data.
    #[serde(skip)]
    pub is_witness: bool,
    /// Its master's ID, when it is a replica.
    pub master: Option<String>,
    /// The slots that it serves as master.
    pub slots: Vec<String>,
    /// Its shard's epoch.
    pub epoch: String,
    /// It runs.
    pub is_alive: bool,
    /// It refuses the password. It is taken to run only because the asked node hears it.
    #[serde(skip)]
    pub is_unchecked: bool,
    /// It has not answered in time, but the asked node does not suspect it. So it may only be slow.
    #[serde(skip)]
    pub is_late: bool,
    /// It runs and has every acknowledged write of its shard.
    pub is_copy: bool,
    /// It votes in the metadata group.
    pub votes: bool,
    /// The node reports that it is unable to vote (`cluster_can_vote:0`).
    pub cannot_vote: bool,
    /// It is a replica that is not promoted (`cluster-replica-no-failover`).
    pub is_never_promoted: bool,
    /// It runs, serves, and is in sync.
    pub is_well: bool,
    /// Why an empty node does not take its place, or why it joins no cluster (`cluster-auto-join`).
    #[serde(skip)]
    pub obstacle: Option<holdfast_cluster::Obstacle>,
    /// Its state.
    pub state: NodeState,
    /// Its memory, disk and so on; `None` here and below when the node does not answer.
    pub stats: Option<NodeStats>,
    /// Number of keys.
    pub keys: Option<u64>,
    /// LSN at which its log ends.
    pub written_lsn: Option<u64>,
    /// LSN up to which its log is on its disk.
    pub durable_lsn: Option<u64>,
    /// Bytes of log that its master has and it has not applied yet.
    pub behind_bytes: Option<u64>,
    /// Size of its log on the disk, bytes.
    pub log_bytes: Option<u64>,
    /// What the writes of a master wait for.
    pub writes_wait_for: Option<String>,
    /// The replica that has held up this master's writes for a second or more, as a sentence.
    pub present_wait: Option<String>,
    /// For how long each replica and the disk have held up this master's writes in all.
    pub past_waits: Option<String>,
    /// It was in sync until a power cut, and its shard has not confirmed its log since.
    #[serde(skip)]
    pub after_power_cut: Option<AfterPowerCut>,
}

/// What a power cut has left of the log of a member that was in sync.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AfterPowerCut {
    /// Every acknowledged write, because each one waited for this member's fsync.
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
    /// The node has failed to open its `service-port`.
    pub cannot_open_service_port: bool,
    /// Databases that its clients can select; `None` on a lone node.
    pub databases: Option<u64>,
    /// Whether it has `write-ack local`.
    pub acknowledges_locally: Option<bool>,
    /// When memory is full it evicts keys, and refuses no writes.
    pub evicts_keys: bool,
    /// Free bytes on the disk of its log.
    pub disk_free_bytes: Option<u64>,
    /// Bytes that its next checkpoint may need there.
    pub checkpoint_needs_bytes: Option<u64>,
    /// Checkpoints that have failed since the last one that was completed.
    pub failed_checkpoints: u64,
    /// When its TLS certificate expires, in seconds since 1970.
    pub certificate_ends_at: Option<u64>,
    /// Nodes that it refuses on the bus, or that refuse it.
    pub refused_nodes: u64,
    /// Nodes that may not have its new secret or password yet.
    pub nodes_with_old_secret: u64,
    /// Bytes of its log and its slot snapshots on the disk.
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
    /// The file that says that it has lost a fork of the cluster's history; empty for none.
    pub fork_note: String,
    /// How long its fsyncs take if they are slow, milliseconds; else 0.
    pub slow_fsync_ms: u64,
    /// How many scripts and transactions it has rolled back lately.
    pub recent_rollbacks: u64,
    /// The `at-least-once-keys` that its waiting workers need; empty if their queues are covered.
    pub at_least_once_advice: String,
    /// Its archive.
    pub archive: Archive,
    /// Its part in a pair of clusters.
    pub standby: Standby,
    /// Its settings, passwords and relatives.
    pub safety: Safety,
}

/// What a restart of a node, or a failover to it, would bring to light.
#[derive(Serialize, Default, Debug)]
pub struct Safety {
    /// The settings that must be its master's, by name.
    #[serde(skip)]
    pub settings: BTreeMap<String, String>,
    /// The directives that have a stored value.
    pub stored: Vec<String>,
    /// Those of them whose line in its file was edited since.
    #[serde(rename = "edited_in_vain")]
    pub overridden_file_settings: Vec<String>,
    /// Its files lack the valid password of a user.
    pub passwords_differ: bool,
    /// Its files have a retired password.
    pub has_retired_password: bool,
    /// It has `requirepass-previous`.
    pub has_previous_password: bool,
    /// A digest of the permissions in its files; empty if stored users apply.
    #[serde(skip)]
    pub permissions: String,
    /// It has `users-from-file`.
    pub prefers_files: bool,
    /// The nodes of related clusters that it has met, each as `RELATION@ADDRESS`.
    pub related: Vec<String>,
    /// Where the cluster is that has superseded this one; empty for none.
    pub recovered_at: String,
    /// A file that is missing or damaged; empty for none.
    pub damage: String,
    /// How much it has read for the index that is least far, in percent, while it builds one.
    pub index_built_percent: Option<u64>,
    /// The version of its program.
    pub version: String,
    /// The format level that it writes.
    pub format_level: u64,
    /// The level that a program needs for its directory. It is higher after a time in another cluster.
    pub directory_format_level: u64,
    /// The newest format level that its program knows.
    pub newest_format_level: u64,
    /// It has stopped following, because a later version has written its master's log.
    pub needs_newer_program: bool,
    /// The problems that it names itself ([`PROBLEM_PREFIX`]), each with its remedy.
    #[serde(skip)]
    pub problems: Vec<(String, String)>,
}

/// A node's part in a pair of a source and its standby.
#[derive(Serialize, Default, Debug)]
pub struct Standby {
    /// `standby`, `switching` or `fenced`; empty while it takes writes.
    pub role: String,
    /// The other cluster's address, if it has such a role.
    pub peer: String,
    /// At a standby: the age of the oldest write that it may lack; `None` during the first copy.
    pub behind_ms: Option<u64>,
    /// At a standby: bytes of log that it lacked when it last heard the source.
    pub behind_bytes: u64,
    /// At a standby: what its service reports.
    pub trouble: String,
    /// At a superseded node: where the writes are that only it has; empty for none, `None` if it is not
    /// known.
    pub unsent_writes: Option<String>,
    /// At a promoted cluster: its old source, until that is known to reject writes.
    pub unfenced_source: String,
    /// At a source: the cluster id of the standby that is furthest behind; empty without a standby.
    pub slowest: String,
    /// Seconds since that standby was noted to be reading.
    pub silent_s: u64,
    /// Bytes of log that it needs.
    pub backlog_bytes: u64,
    /// The limit for `backlog_bytes`; 0 when the log that it needs is gone.
    pub backlog_max_bytes: u64,
}

/// A node's archive.
#[derive(Serialize, Default, Debug)]
pub struct Archive {
    /// Its URL; empty for none.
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
    /// How much of `maxmemory` is used; `None` without a limit.
    pub fn memory_percent(&self) -> Option<u64> {
        (self.used_memory * 100).checked_div(self.maxmemory)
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
    /// The number of these machines that have a node which may become master.
    pub leading_machines: usize,
}

/// How applications reach a replica set.
#[derive(Serialize, Clone, PartialEq, Eq, Debug)]
pub struct ReplicaSet {
    /// Its `replica-set`.
    pub name: String,
    /// The members' `service-port`s.
    pub service_addresses: Vec<String>,
    /// Those of them that forward to the master now.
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
