//! FORMAT: the metadata group's changes and registry, as its log, its snapshots and its connections hold
//! them, and the requests between its members. MessagePack; variants are written by name and fields by
//! position: new ones go to the end. What older members cannot read is written only once the cluster uses
//! rules that have it ([`Registry::rules`]).
//!
//! Every request carries the id of the cluster whose group it is meant for. A member of another group does
//! not process it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Cursor;
use std::sync::Arc;

use holdfast_cluster::change::{Change, Expected, NodeAddress, NodeRecord, Outcome};
use holdfast_cluster::durations::{ClusterDurations, Durations};
use holdfast_cluster::in_sync::WriteAck;
use holdfast_cluster::registry::{NEWEST_RULES, Registry};
use holdfast_cluster::shard_register::{Pending, ShardRegister};
use holdfast_cluster::slot_table::SlotTable;
use holdfast_cluster::stored_users::{StoredUsers, UserRules, UsersChange};
use holdfast_ids::{ClusterId, Epoch, Incarnation, NodeId, ShardId, SlotRange, Zone};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::feed::{Having, News};
use super::pack::{Pack, pack_as};

/// Bytes of a snapshot that are sent at once.
pub const SNAPSHOT_CHUNK_BYTES: u64 = 4 << 20;

openraft::declare_raft_types!(
    /// The metadata group's types for openraft. openraft 0.9, because 0.10 is still an alpha on the package
    /// registry (2026-11).
    pub TypeConfig:
        D = LoggedChange,
        R = LoggedOutcome,
        NodeId = u64,
        Node = RaftMember,
        Entry = openraft::Entry<TypeConfig>,
        SnapshotData = Cursor<Vec<u8>>,
        AsyncRuntime = crate::platform::RaftRuntime,
);

/// openraft's id of a node: the first bytes of the node id. They are random, so no two nodes of a cluster
/// share them.
pub fn raft_id(node: NodeId) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = node.0;
    u64::from_le_bytes([a, b, c, d, e, f, g, h])
}

/// A member in Raft's membership. Its address is in the registry.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct RaftMember {
    #[serde(with = "serde_bytes")]
    id: [u8; 20],
}

impl RaftMember {
    /// The member with this id.
    pub fn new(node: NodeId) -> Self {
        Self { id: node.0 }
    }

    /// Its id.
    pub fn node(&self) -> NodeId {
        NodeId(self.id)
    }
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Expected")]
struct ExpectedDef {
    #[serde(with = "super::pack")]
    epoch: Epoch,
    #[serde(with = "super::pack")]
    master: NodeId,
    #[serde(with = "super::pack")]
    pending: Option<Epoch>,
    generation: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "WriteAck")]
enum WriteAckDef {
    Local,
    InSync,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Change")]
enum ChangeDef {
    Found {
        #[serde(with = "super::pack")]
        cluster: ClusterId,
        #[serde(with = "super::pack")]
        node: NodeRecord,
    },
    AddNode {
        #[serde(with = "super::pack")]
        node: NodeRecord,
        #[serde(with = "super::pack")]
        epoch: Epoch,
        #[serde(with = "super::pack")]
        claims: Vec<SlotRange>,
    },
    ForgetNode {
        #[serde(with = "super::pack")]
        node: NodeId,
        #[serde(with = "super::pack")]
        by: NodeId,
    },
    ResetNode {
        #[serde(with = "super::pack")]
        node: NodeId,
    },
    UpdateNode {
        #[serde(with = "super::pack")]
        node: NodeId,
        #[serde(with = "super::pack")]
        address: NodeAddress,
        #[serde(with = "super::pack")]
        zone: Zone,
        #[serde(with = "super::pack")]
        incarnation: Incarnation,
        no_failover: bool,
        #[serde(with = "super::pack")]
        follows: Vec<Incarnation>,
    },
    AssignSlots {
        #[serde(with = "super::pack")]
        node: NodeId,
        #[serde(with = "super::pack")]
        slots: Vec<SlotRange>,
    },
    UnassignSlots {
        #[serde(with = "super::pack")]
        slots: Vec<SlotRange>,
    },
    FlushSlots {
        #[serde(with = "super::pack")]
        node: NodeId,
    },
    Replicate {
        #[serde(with = "super::pack")]
        node: NodeId,
        #[serde(with = "super::pack")]
        master: NodeId,
        node_is_empty: bool,
    },
    BeginElection {
        #[serde(with = "super::pack")]
        shard: ShardId,
        #[serde(with = "super::pack")]
        expected: Expected,
        #[serde(with = "super::pack")]
        candidate: Option<NodeId>,
    },
    Promote {
        #[serde(with = "super::pack")]
        shard: ShardId,
        #[serde(with = "super::pack")]
        expected: Expected,
        #[serde(with = "super::pack")]
        master: NodeId,
    },
    BeginHandover {
        #[serde(with = "super::pack")]
        shard: ShardId,
        #[serde(with = "super::pack")]
        expected: Expected,
        #[serde(with = "super::pack")]
        to: NodeId,
    },
    AbortHandover {
        #[serde(with = "super::pack")]
        shard: ShardId,
        #[serde(with = "super::pack")]
        expected: Expected,
    },
    SetInSync {
        #[serde(with = "super::pack")]
        shard: ShardId,
        #[serde(with = "super::pack")]
        expected: Expected,
        #[serde(with = "super::pack")]
        from: BTreeSet<NodeId>,
        #[serde(with = "super::pack")]
        to: BTreeSet<NodeId>,
    },
    SetVoters {
        #[serde(with = "super::pack")]
        from: BTreeSet<NodeId>,
        #[serde(with = "super::pack")]
        to: BTreeSet<NodeId>,
    },
    SetConfigEpoch {
        #[serde(with = "super::pack")]
        node: NodeId,
        #[serde(with = "super::pack")]
        epoch: Epoch,
    },
    BumpEpoch {
        #[serde(with = "super::pack")]
        node: NodeId,
    },
    ConfirmVoters {
        voters_version: u64,
    },
    RetireFormerVoters {
        voters_version: u64,
    },
    SetStandbys {
        #[serde(with = "super::pack")]
        from: Option<BTreeSet<NodeId>>,
        #[serde(with = "super::pack")]
        to: Option<BTreeSet<NodeId>>,
    },
    SetUncleanFailover {
        #[serde(with = "super::pack")]
        shard: ShardId,
        #[serde(with = "super::pack")]
        expected: Expected,
        allowed: bool,
    },
    PromoteUnclean {
        #[serde(with = "super::pack")]
        shard: ShardId,
        #[serde(with = "super::pack")]
        expected: Expected,
        #[serde(with = "super::pack")]
        master: NodeId,
    },
    SetWriteAck {
        #[serde(with = "super::pack")]
        shard: ShardId,
        #[serde(with = "super::pack")]
        expected: Expected,
        #[serde(with = "super::pack")]
        write_ack: WriteAck,
    },
    AcceptLoss {
        #[serde(with = "super::pack")]
        shard: ShardId,
        #[serde(with = "super::pack")]
        expected: Expected,
        #[serde(with = "super::pack")]
        node: NodeId,
    },
    /// It is proposed only when every member knows the rules.
    BeginRules {
        #[serde(deserialize_with = "known_rules")]
        rules: u32,
    },
    ReportDurations {
        #[serde(with = "super::pack")]
        node: NodeId,
        #[serde(with = "super::pack")]
        durations: Durations,
    },
    MoveSlots {
        #[serde(with = "super::pack")]
        slots: Vec<SlotRange>,
        #[serde(with = "super::pack")]
        from: ShardId,
        #[serde(with = "super::pack")]
        source: Expected,
        #[serde(with = "super::pack")]
        to: ShardId,
        #[serde(with = "super::pack")]
        target: Expected,
    },
    LeaveCluster {
        #[serde(with = "super::pack")]
        node: NodeId,
        #[serde(with = "super::pack")]
        shard: ShardId,
        #[serde(with = "super::pack")]
        expected: Expected,
    },
    SetUsers(#[serde(with = "super::pack")] UsersChange),
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "UsersChange")]
struct UsersChangeDef {
    based_on: u64,
    users: BTreeMap<String, Option<String>>,
}

impl Pack for StoredUsers {
    fn pack<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        (self.version, &*self.rules).serialize(to)
    }

    fn unpack<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        <(u64, UserRules)>::deserialize(from).map(|(version, rules)| Self { version, rules: Arc::new(rules) })
    }
}

/// Refuses changes and registries of newer rules than this build knows. It would apply them differently from
/// the other members.
fn known_rules<'de, D: Deserializer<'de>>(from: D) -> Result<u32, D::Error> {
    let rules = u32::deserialize(from)?;
    if rules <= NEWEST_RULES {
        return Ok(rules);
    }
    Err(D::Error::custom(format!(
        "the cluster uses metadata rules {rules}, this version knows up to {NEWEST_RULES}: start the newer version"
    )))
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Durations")]
struct DurationsDef {
    node_timeout_ms: u64,
    lease_ms: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "ClusterDurations")]
struct ClusterDurationsDef {
    #[serde(with = "super::pack")]
    reported: BTreeMap<NodeId, Durations>,
    #[serde(with = "super::pack")]
    in_force: Option<Durations>,
    former_lease_ms: Option<u64>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Pending")]
enum PendingDef {
    Election {
        #[serde(with = "super::pack")]
        epoch: Epoch,
        #[serde(with = "super::pack")]
        candidate: Option<NodeId>,
        accepts_loss: bool,
    },
    Handover {
        #[serde(with = "super::pack")]
        epoch: Epoch,
        #[serde(with = "super::pack")]
        to: NodeId,
    },
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "ShardRegister")]
struct ShardRegisterDef {
    #[serde(with = "super::pack")]
    epoch: Epoch,
    #[serde(with = "super::pack")]
    master: NodeId,
    #[serde(with = "super::pack")]
    replicas: BTreeSet<NodeId>,
    #[serde(with = "super::pack")]
    in_sync: BTreeSet<NodeId>,
    #[serde(with = "super::pack")]
    incarnations: BTreeMap<NodeId, Incarnation>,
    #[serde(with = "super::pack")]
    pending: Option<Pending>,
    #[serde(with = "super::pack")]
    write_ack: WriteAck,
    unclean_failover: bool,
    #[serde(with = "super::pack")]
    unclean_epoch: Epoch,
    generation: u64,
    #[serde(with = "super::pack", default)]
    moved: Vec<SlotRange>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Registry")]
struct RegistryDef {
    #[serde(with = "super::pack")]
    cluster: ClusterId,
    version: u64,
    #[serde(with = "super::pack")]
    nodes: BTreeMap<NodeId, NodeRecord>,
    #[serde(with = "super::pack")]
    shards: BTreeMap<ShardId, ShardRegister>,
    #[serde(with = "super::pack")]
    slots: SlotTable,
    #[serde(with = "super::pack")]
    voters: BTreeSet<NodeId>,
    #[serde(with = "super::pack")]
    current_epoch: Epoch,
    #[serde(with = "super::pack")]
    forgotten: Vec<NodeId>,
    #[serde(with = "super::pack")]
    former_voters: BTreeSet<NodeId>,
    voters_confirmed: bool,
    voters_version: u64,
    #[serde(deserialize_with = "known_rules")]
    rules: u32,
    #[serde(with = "super::pack")]
    durations: ClusterDurations,
    #[serde(with = "super::pack")]
    standbys: Option<BTreeSet<NodeId>>,
    #[serde(with = "super::pack")]
    users: StoredUsers,
}

pack_as! {
    Expected => ExpectedDef,
    WriteAck => WriteAckDef,
    Change => ChangeDef,
    UsersChange => UsersChangeDef,
    Pending => PendingDef,
    Durations => DurationsDef,
    ClusterDurations => ClusterDurationsDef,
    ShardRegister => ShardRegisterDef,
    Registry => RegistryDef,
}

impl Pack for SlotTable {
    fn pack<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.ranges().to_vec().pack(to)
    }

    fn unpack<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Vec::unpack(from).map(Self::from_ranges)
    }
}

/// A change as the group's log holds it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LoggedChange(#[serde(with = "super::pack")] pub Change);

/// The outcome of a change, as the node that asked for it receives it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum LoggedOutcome {
    /// It took effect.
    Done,
    /// There was nothing to change.
    Unchanged,
    /// The node is a member now.
    Joined {
        /// Its shard's epoch.
        epoch: u64,
        /// Slots that the node claimed and that other shards own.
        #[serde(with = "super::pack")]
        dropped: Vec<SlotRange>,
    },
    /// An election or handover is under way at this epoch, or an epoch was set or bumped to it.
    Epoch(u64),
    /// Nothing was changed. Holds the text of the error reply.
    Refused(String),
}

impl From<Outcome> for LoggedOutcome {
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Done => Self::Done,
            Outcome::Unchanged => Self::Unchanged,
            Outcome::Joined { epoch, dropped } => Self::Joined { epoch: epoch.0, dropped },
            Outcome::Epoch(epoch) => Self::Epoch(epoch.0),
            Outcome::Refused(refusal) => Self::Refused(refusal.to_string()),
        }
    }
}

impl LoggedOutcome {
    /// The outcome as the core has it.
    ///
    /// # Errors
    /// The text of the error reply, when the change was refused.
    pub fn into_result(self) -> Result<Outcome, String> {
        match self {
            Self::Done => Ok(Outcome::Done),
            Self::Unchanged => Ok(Outcome::Unchanged),
            Self::Joined { epoch, dropped } => Ok(Outcome::Joined { epoch: Epoch(epoch), dropped }),
            Self::Epoch(epoch) => Ok(Outcome::Epoch(Epoch(epoch))),
            Self::Refused(text) => Err(text),
        }
    }
}

/// The registry, for a snapshot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PackedRegistry(#[serde(with = "super::pack")] pub Registry);

/// What one member asks another one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Question {
    /// Raft: entries to append, or a heartbeat.
    Append(AppendEntriesRequest<TypeConfig>),
    /// Raft: asks for a vote.
    Vote(VoteRequest<u64>),
    /// Raft: a piece of a snapshot.
    Snapshot(InstallSnapshotRequest<TypeConfig>),
    /// A change that the asked member is to propose if it leads.
    Propose(LoggedChange),
    /// Whether the asker may stand for election, because the asked member has not heard from a leader lately
    /// either.
    MayStand,
    /// The newest rules that the asked member knows ([`Registry::rules`]).
    NewestRules,
    /// Whether the cluster has forgotten the node since the registry had this version.
    WasForgotten {
        /// The node that asks.
        #[serde(with = "super::pack")]
        node: NodeId,
        /// Version of the newest registry that it has.
        version: u64,
    },
    /// What has changed since the asker's registry. The answer comes when something has changed, or after a
    /// while.
    News(Having),
}

/// A question with the group that it is meant for.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Request {
    /// The cluster whose group is asked.
    #[serde(with = "super::pack")]
    pub cluster: ClusterId,
    /// The question.
    pub question: Question,
}

/// The answer to a [`Question`].
#[derive(Debug, Serialize, Deserialize)]
pub enum Answer {
    /// To [`Question::Append`].
    Append(AppendEntriesResponse<u64>),
    /// To [`Question::Vote`].
    Vote(VoteResponse<u64>),
    /// To [`Question::Snapshot`].
    Snapshot(InstallSnapshotResponse<u64>),
    /// To [`Question::Propose`]: the change is committed.
    Proposed {
        /// The change's outcome.
        outcome: LoggedOutcome,
        /// Index of its log entry.
        index: u64,
    },
    /// To [`Question::MayStand`].
    MayStand(bool),
    /// To [`Question::Propose`]: the asked member does not lead. Nothing was proposed.
    NotLeader,
    /// The asked node belongs to another group.
    OtherCluster,
    /// The request failed, or its outcome is not known.
    Failed(String),
    /// To [`Question::NewestRules`].
    NewestRules(u32),
    /// To [`Question::WasForgotten`].
    WasForgotten(bool),
    /// To [`Question::News`].
    News(Box<News>),
    /// To [`Question::News`]: every node of this cluster is a member of the metadata group and gets the
    /// registry from its leader. A node that is behind is told all the same.
    NotFed,
}

#[cfg(test)]
#[path = "metadata_tests.rs"]
mod tests;
