//! FORMAT: the registry, its changes and its deltas, as the metadata group's log, snapshots and connections
//! hold them. MessagePack; variants are written by name and fields by position: new ones go to the end. A new
//! variant or field is written only at a format level that includes it, because all members must have the
//! same registry.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use holdfast_cluster::RegistryDelta;
use holdfast_cluster::in_sync::WriteAck;
use holdfast_cluster::registry::Registry;
use holdfast_cluster::registry::change::{Change, Expected, NodeAddress, NodeRecord};
use holdfast_cluster::registry::durations::{ClusterDurations, Durations};
use holdfast_cluster::registry::lineage::Lineage;
use holdfast_cluster::registry::passwords::{Logins, Passwords};
use holdfast_cluster::registry::placement::{AvailabilityZone, Placement};
use holdfast_cluster::registry::relatives::{Ancestor, PairRole, Successor};
use holdfast_cluster::registry::shard_config::{Pending, ShardConfig};
use holdfast_cluster::registry::slot_table::SlotTable;
use holdfast_cluster::registry::stored_users::{StoredUsers, UserRules, UsersChange};
use holdfast_ids::{
    ClusterId, Epoch, FormatLevel, Incarnation, NEEDS_NEWER, NodeId, ShardId, SlotRange, TokenBase, Zone,
};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::pack::{Pack, pack_as};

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
    SetLearners {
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
    #[serde(rename = "BeginRules")]
    RaiseFormatLevel {
        #[serde(with = "super::pack")]
        level: FormatLevel,
    },
    Played {
        #[serde(with = "super::pack")]
        level: FormatLevel,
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
    SkipEpochs {
        #[serde(with = "super::pack")]
        shard: ShardId,
        #[serde(with = "super::pack")]
        above: Epoch,
    },
    Stamped {
        leader: u64,
        clock_ms: u64,
        #[serde(with = "super::pack")]
        change: Box<Change>,
    },
    NoteLoss {
        #[serde(with = "super::pack")]
        after: Epoch,
    },
    SetSettings {
        settings: BTreeMap<String, Option<String>>,
    },
    ReportLogins {
        #[serde(with = "super::pack")]
        node: NodeId,
        logins: Logins,
    },
    InheritPasswords(#[serde(with = "super::pack")] Arc<Passwords>),
    SetSuccessor {
        #[serde(with = "super::pack")]
        from: Option<Successor>,
        #[serde(with = "super::pack")]
        to: Option<Successor>,
    },
    SetPairRole {
        #[serde(with = "super::pack")]
        role: PairRole,
    },
    AdmitNode {
        #[serde(with = "super::pack")]
        node: NodeRecord,
    },
    RemoveReplaced {
        #[serde(with = "super::pack")]
        node: NodeId,
    },
    SetDrained {
        #[serde(with = "super::pack")]
        shard: ShardId,
        is_drained: bool,
    },
    ReportPlacement {
        #[serde(with = "super::pack")]
        node: NodeId,
        #[serde(with = "super::pack")]
        placement: Option<Placement>,
    },
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "UsersChange")]
struct UsersChangeDef {
    based_on: u64,
    users: BTreeMap<String, Option<String>>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "StoredUsers")]
struct StoredUsersDef {
    version: u64,
    #[serde(with = "super::pack")]
    rules: Arc<UserRules>,
    #[serde(with = "super::pack", default)]
    passwords: Arc<Passwords>,
    #[serde(default)]
    passwords_version: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Passwords")]
struct PasswordsDef {
    valid: Logins,
    retired: Vec<(String, String)>,
    configured: Logins,
    #[serde(with = "super::pack")]
    reports: BTreeMap<NodeId, Logins>,
}

impl Pack for Arc<Passwords> {
    fn pack<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        PasswordsDef::serialize(self, to)
    }

    fn unpack<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        PasswordsDef::deserialize(from).map(Arc::new)
    }
}

impl Pack for String {
    fn pack<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.serialize(to)
    }

    fn unpack<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Self::deserialize(from)
    }
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Ancestor")]
struct AncestorDef {
    #[serde(with = "super::pack")]
    cluster: ClusterId,
    #[serde(with = "super::pack")]
    survivors: BTreeSet<NodeId>,
    lost: Vec<(String, u16)>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Successor")]
struct SuccessorDef {
    #[serde(with = "super::pack")]
    cluster: ClusterId,
    #[serde(with = "super::pack")]
    survivors: BTreeSet<NodeId>,
    address: String,
    is_overruled: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "PairRole")]
struct PairRoleDef {
    term: u64,
    is_closed: bool,
    #[serde(with = "super::pack")]
    peer: ClusterId,
    peer_name: String,
}

impl Pack for Arc<BTreeMap<String, String>> {
    fn pack<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        (**self).serialize(to)
    }

    fn unpack<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        BTreeMap::deserialize(from).map(Arc::new)
    }
}

impl Pack for FormatLevel {
    fn pack<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(to)
    }

    /// Rejects a format level that this program does not know, because the program would apply changes
    /// differently from the other nodes.
    fn unpack<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        match (Self(u16::deserialize(from)?), Self::newest()) {
            (level, newest) if level <= newest => Ok(level),
            (level, newest) => Err(D::Error::custom(format!(
                "the cluster has format level {level}, but this holdfast version supports only levels up to \
                 {newest}: {NEEDS_NEWER}"
            ))),
        }
    }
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
#[serde(remote = "ShardConfig")]
struct ShardConfigDef {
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
    /// Written only if it is set, so that a registry at the first format level keeps its bytes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_drained: bool,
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
    shards: BTreeMap<ShardId, ShardConfig>,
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
    #[serde(with = "super::pack")]
    format_level: FormatLevel,
    #[serde(with = "super::pack")]
    durations: ClusterDurations,
    #[serde(with = "super::pack")]
    learners: Option<BTreeSet<NodeId>>,
    #[serde(with = "super::pack")]
    users: StoredUsers,
    #[serde(with = "super::pack", default)]
    lineage: Lineage,
    #[serde(with = "super::pack", default)]
    token_base: TokenBase,
    #[serde(with = "super::pack", default)]
    settings: Arc<BTreeMap<String, String>>,
    #[serde(with = "super::pack", default)]
    replacements: BTreeMap<NodeId, NodeId>,
    #[serde(with = "super::pack", default)]
    ancestors: Vec<Ancestor>,
    #[serde(with = "super::pack", default)]
    successor: Option<Successor>,
    #[serde(with = "super::pack", default)]
    pair_role: PairRole,
    // Omitted while it is empty, so that a registry of the first format level has the bytes of version 1.0.
    // Fields are written by position, so a later field may be written only if this one is written too.
    #[serde(with = "super::pack", default, skip_serializing_if = "BTreeMap::is_empty")]
    placements: BTreeMap<NodeId, Placement>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "AvailabilityZone")]
struct AvailabilityZoneDef(String);

#[derive(Serialize, Deserialize)]
#[serde(remote = "Placement")]
struct PlacementDef {
    #[serde(with = "AvailabilityZoneDef")]
    zone: AvailabilityZone,
    is_preferred: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Lineage")]
struct LineageDef(Vec<(u64, u64)>);

#[derive(Serialize, Deserialize)]
#[serde(remote = "TokenBase")]
struct TokenBaseDef {
    #[serde(with = "super::pack")]
    epoch: Epoch,
    clock_ms: u64,
}

pack_as! {
    Expected => ExpectedDef,
    WriteAck => WriteAckDef,
    Change => ChangeDef,
    UsersChange => UsersChangeDef,
    Pending => PendingDef,
    Durations => DurationsDef,
    ClusterDurations => ClusterDurationsDef,
    ShardConfig => ShardConfigDef,
    Lineage => LineageDef,
    TokenBase => TokenBaseDef,
    StoredUsers => StoredUsersDef,
    Ancestor => AncestorDef,
    Successor => SuccessorDef,
    PairRole => PairRoleDef,
    Placement => PlacementDef,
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

#[derive(Serialize, Deserialize)]
#[serde(remote = "RegistryDelta")]
struct RegistryDeltaDef {
    since: u64,
    #[serde(with = "super::pack")]
    changed: Registry,
    #[serde(with = "super::pack")]
    removed_nodes: BTreeSet<NodeId>,
    #[serde(with = "super::pack")]
    removed_shards: BTreeSet<ShardId>,
    #[serde(with = "super::pack")]
    freed_slots: Vec<SlotRange>,
}

pack_as! {
    RegistryDelta => RegistryDeltaDef,
}

/// What two nodes tell each other on a connection of the kind `Relatives`.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Introduction {
    /// The sender's cluster.
    #[serde(with = "super::pack")]
    pub cluster: ClusterId,
    /// Where clients reach the sender.
    pub address: String,
    /// The version of the sender's registry.
    pub version: u64,
    /// The metadata leaders that have produced the sender's registry.
    #[serde(with = "super::pack")]
    pub lineage: Lineage,
    /// The clusters from which the sender's cluster was recovered.
    #[serde(with = "super::pack")]
    pub ancestors: Vec<Ancestor>,
    /// The sender is the only member in its registry.
    pub is_alone: bool,
    /// The sender rejects writes, because another cluster has superseded its cluster.
    pub is_superseded: bool,
}
