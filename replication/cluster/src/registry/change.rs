//! The changes that can be proposed to the metadata group, their outcomes, and the reasons for a refusal.
//! Data only; the rules are in `registry` and `shard_config`.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use holdfast_ids::{ClusterId, Epoch, FormatLevel, Incarnation, NodeId, ShardId, SlotId, SlotRange, Zone};

use super::durations::Durations;
pub use super::node_address::{NodeAddress, SetMember};
use super::obstacle::Obstacle;
use super::stored_users::UsersChange;
use crate::in_sync::WriteAck;

/// What the registry knows about a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeRecord {
    /// The node's id.
    pub id: NodeId,
    /// Its addresses and ports.
    pub address: NodeAddress,
    /// Nodes in the same zone can fail together: usually those of one machine.
    pub zone: Zone,
    /// The shard that the node belongs to.
    pub shard: ShardId,
    /// Identifies the node's current process start.
    pub incarnation: Incarnation,
    /// The node never becomes master by election (`cluster-replica-no-failover yes`).
    pub no_failover: bool,
}

/// The state of a shard config as a proposer has seen it. A compare-and-set change takes effect only if all
/// of these values are still current.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Expected {
    /// The shard's epoch.
    pub epoch: Epoch,
    /// The shard's master.
    pub master: NodeId,
    /// The epoch of the election or handover under way, if any.
    pub pending: Option<Epoch>,
    /// The shard config's generation ([`crate::ShardConfig::generation`]).
    pub generation: u64,
}

/// One change of the registry, as it is stored in the metadata group's log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// The first change of every cluster: `node` founds it as its only member, its only voter, and the master
    /// of its own shard (named in the record).
    Found {
        /// The new cluster's id.
        cluster: ClusterId,
        /// The founder.
        node: NodeRecord,
    },
    /// An empty node joins (CLUSTER MEET) as the master of its own shard (named in its record). It keeps the
    /// slots that it had claimed while alone, except those that another shard owns.
    AddNode {
        /// The node.
        node: NodeRecord,
        /// The epoch of the joining node's shard, from `CLUSTER SET-CONFIG-EPOCH`. If another shard has the
        /// same epoch, a new one is assigned instead.
        epoch: Epoch,
        /// The slots that were assigned to the joining node while it was alone.
        claims: Vec<SlotRange>,
    },
    /// CLUSTER FORGET: removes a node from the cluster.
    ForgetNode {
        /// The node to remove.
        node: NodeId,
        /// The node that received the command. It may forget neither itself nor its master.
        by: NodeId,
    },
    /// Removes a node from the cluster unconditionally, even if the change is committed long after it was
    /// proposed. If the node is a master, one of its replicas takes its place. If it has no replica, its
    /// slots become unassigned.
    ResetNode {
        /// The node that leaves; it holds no keys.
        node: NodeId,
    },
    /// CLUSTER RESET: like [`Self::ResetNode`], but takes effect only if the node's shard config has not
    /// changed since the node closed its slots to commands. This lets the node tell when the proposal can no
    /// longer take effect. The node acknowledges no writes until then.
    LeaveCluster {
        /// The node that leaves; it holds no keys, or it is a replica.
        node: NodeId,
        /// Its shard.
        shard: ShardId,
        /// The shard config when the node had closed its slots.
        expected: Expected,
    },
    /// A node reports its address, zone, flags and incarnation, after a start or a change of its
    /// configuration.
    UpdateNode {
        /// The node.
        node: NodeId,
        /// Its present address.
        address: NodeAddress,
        /// Its present zone.
        zone: Zone,
        /// The number of the node's current process start. It must be the recorded start, or a later start on
        /// the same data directory.
        incarnation: Incarnation,
        /// Its present `cluster-replica-no-failover`.
        no_failover: bool,
        /// The earlier process starts on the node's data directory ([`crate::StartClaim::follows`]).
        follows: Vec<Incarnation>,
    },
    /// CLUSTER ADDSLOTS, ADDSLOTSRANGE: assigns all of the slots or none.
    AssignSlots {
        /// The master whose shard gets the slots.
        node: NodeId,
        /// Slots without an owner.
        slots: Vec<SlotRange>,
    },
    /// CLUSTER DELSLOTS, DELSLOTSRANGE: unassigns all of the slots or none.
    UnassignSlots {
        /// Slots that have an owner.
        slots: Vec<SlotRange>,
    },
    /// Moves slots from a source shard to a target shard that has received all of their data. The change
    /// takes effect only if neither shard's config has changed since the two masters agreed. So the migration
    /// fails if one of the masters has restarted or was replaced. This is necessary because only the former
    /// process knew that it had closed the slots, or that it held their data.
    MoveSlots {
        /// The slots; all of them move or none.
        slots: Vec<SlotRange>,
        /// The source shard, which owns the slots.
        from: ShardId,
        /// The source shard's config when its master had closed the slots.
        source: Expected,
        /// The target shard.
        to: ShardId,
        /// The target shard's config when its master had all of the data.
        target: Expected,
    },
    /// CLUSTER FLUSHSLOTS: unassigns all slots of a shard.
    FlushSlots {
        /// The shard's master.
        node: NodeId,
    },
    /// CLUSTER REPLICATE: a node becomes a replica of another shard's master.
    Replicate {
        /// The node that becomes a replica.
        node: NodeId,
        /// Its new master.
        master: NodeId,
        /// The node holds no keys. This matters only for a master; a replica's copy is dropped.
        node_is_empty: bool,
    },
    /// Begins an election, after which the members reject records of the shard's current epoch. The outcome
    /// names the new epoch, at which the members report their log positions.
    BeginElection {
        /// The shard.
        shard: ShardId,
        /// The shard config as the proposer saw it.
        expected: Expected,
        /// The only node that may win (CLUSTER FAILOVER FORCE); `None`: any member.
        candidate: Option<NodeId>,
    },
    /// Ends an election or a handover: `master` becomes the shard's master at the pending epoch.
    Promote {
        /// The shard.
        shard: ShardId,
        /// The shard config as the proposer saw it; `pending` names the epoch that becomes the shard's.
        expected: Expected,
        /// The new master.
        master: NodeId,
    },
    /// CLUSTER FAILOVER: asks the master to pause writes until `to` has caught up or the handover is aborted.
    BeginHandover {
        /// The shard.
        shard: ShardId,
        /// The shard config as the proposer saw it.
        expected: Expected,
        /// The replica that takes over.
        to: NodeId,
    },
    /// Cancels a handover that took too long. The old master resumes writes once this change is committed.
    AbortHandover {
        /// The shard.
        shard: ShardId,
        /// The shard config as the proposer saw it; `pending` names the handover.
        expected: Expected,
    },
    /// Replaces the in-sync set by a smaller or larger one. Setting the same set again invalidates earlier
    /// proposals about the set.
    SetInSync {
        /// The shard.
        shard: ShardId,
        /// The shard config as the proposer saw it.
        expected: Expected,
        /// The set as the proposer saw it.
        from: BTreeSet<NodeId>,
        /// The new set.
        to: BTreeSet<NodeId>,
    },
    /// Replaces the voters, which order the changes in the metadata group and decide whether a node has
    /// failed.
    SetVoters {
        /// The voters as the proposer saw them.
        from: BTreeSet<NodeId>,
        /// The new voters: members of the cluster, an odd number.
        to: BTreeSet<NodeId>,
    },
    /// Replaces the learners: the members of the metadata group that do not vote.
    SetLearners {
        /// The learners as the proposer saw them.
        from: Option<BTreeSet<NodeId>>,
        /// The new learners; `None`: every node of the cluster becomes a member of the group.
        to: Option<BTreeSet<NodeId>>,
    },
    /// Records that enough members know the newest voters, so that a master that does not know these voters
    /// gets no lease from the former voters. From then on, Raft's own membership is changed to match the
    /// registry.
    ConfirmVoters {
        /// The change of voters that is being confirmed
        /// ([`Registry::voters_version`](crate::Registry::voters_version)).
        voters_version: u64,
    },
    /// Clears `Registry::former_voters`, because no master can hold a lease from them any more.
    RetireFormerVoters {
        /// The change of voters that is finished by this
        /// ([`Registry::voters_version`](crate::Registry::voters_version)).
        voters_version: u64,
    },
    /// Records the `write-ack` setting of the shard's master. It decides which members may be promoted.
    SetWriteAck {
        /// The shard.
        shard: ShardId,
        /// The shard config as the proposer saw it.
        expected: Expected,
        /// The master's `write-ack`.
        write_ack: WriteAck,
    },
    /// CLUSTER FAILOVER TAKEOVER ACCEPT-LOSS: begins an election that `node` may win although it lacks
    /// acknowledged writes.
    AcceptLoss {
        /// The shard.
        shard: ShardId,
        /// The shard config as the proposer saw it.
        expected: Expected,
        /// The only node that may win.
        node: NodeId,
    },
    /// Sets the shard's `unclean-failover` to what its master is configured with.
    SetUncleanFailover {
        /// The shard.
        shard: ShardId,
        /// The shard config as the proposer saw it.
        expected: Expected,
        /// Whether a member outside the in-sync set may be promoted when no member of the set can be reached.
        allowed: bool,
    },
    /// Ends an election as [`Change::Promote`] does, but with a winner that may lack acknowledged writes. The
    /// winner alone is in sync afterwards. Refused when the shard's `unclean-failover` is `no`, unless an
    /// operator has accepted the loss.
    PromoteUnclean {
        /// The shard.
        shard: ShardId,
        /// The shard config as the proposer saw it; `pending` names the epoch that becomes the shard's.
        expected: Expected,
        /// The new master.
        master: NodeId,
    },
    /// A node reports the node timeout and lease time it is configured with, after a start or a change of its
    /// configuration.
    ReportDurations {
        /// The node.
        node: NodeId,
        /// Its `cluster-node-timeout` and `cluster-lease-time`.
        durations: Durations,
    },
    /// A node reports its availability zone, after a start or a change of its configuration.
    ReportPlacement {
        /// The node.
        node: NodeId,
        /// `None` if the node has no `availability-zone`.
        placement: Option<super::placement::Placement>,
    },
    /// CLUSTER SET-CONFIG-EPOCH: allowed only on a node that knows no other node.
    SetConfigEpoch {
        /// The node.
        node: NodeId,
        /// The new epoch of the node's shard.
        epoch: Epoch,
    },
    /// Raises a shard's epoch above an epoch that one of its members has already used.
    SkipEpochs {
        /// The shard.
        shard: ShardId,
        /// The epoch that the member has already used.
        above: Epoch,
    },
    /// Records that a shard continues with a log that `holdfast salvage` has rescued, and so may have lost
    /// writes. Raises [`Registry::token_base`](crate::Registry::token_base).
    NoteLoss {
        /// Nothing changes if a loss has been noted after this epoch.
        after: Epoch,
    },
    /// Sets some of [`Registry::settings`](crate::Registry::settings).
    SetSettings {
        /// The new values of the settings, by name. `None` removes a setting.
        settings: BTreeMap<String, Option<String>>,
    },
    /// A member reports which passwords its configuration files contain ([`super::passwords`]).
    ReportLogins {
        /// The member.
        node: NodeId,
        /// The hashes of the passwords, for each user.
        logins: super::passwords::Logins,
    },
    /// When a lone node grows into a cluster, copies that node's record of valid and retired passwords into
    /// the registry.
    InheritPasswords(alloc::sync::Arc<super::passwords::Passwords>),
    /// Marks the cluster as superseded because it was recovered elsewhere, or removes that mark.
    SetSuccessor {
        /// The successor (the cluster that has replaced this one) that the proposer saw. The change has no
        /// effect unless the registry still has this value.
        from: Option<super::relatives::Successor>,
        /// The successor that the registry should have from now on.
        to: Option<super::relatives::Successor>,
    },
    /// A master reports this cluster's role in a pair of a source cluster and its standby.
    SetPairRole {
        /// The reported role. The change has no effect if the registry already has a later role.
        role: super::relatives::PairRole,
    },
    /// A wrapper that the metadata leader puts around each proposed change before it writes the change to the
    /// group's log.
    Stamped {
        /// The leader's random number ([`super::lineage`]).
        leader: u64,
        /// The leader's clock, in ms since 1970.
        clock_ms: u64,
        /// The change.
        change: Box<Change>,
    },
    /// CLUSTER BUMPEPOCH: gives the node's shard a new epoch, unless it has the highest one already.
    BumpEpoch {
        /// The node.
        node: NodeId,
    },
    /// A change that exists only in the future holdfast version that upgrade tests simulate. It has no
    /// effect, except that it counts as a change.
    Played {
        /// [`FormatLevel::PLAYED`].
        level: FormatLevel,
    },
    /// Finishes an upgrade. Proposed once every member has reported that it supports the new format level.
    RaiseFormatLevel {
        /// The new format level. A level below the current one changes nothing.
        level: FormatLevel,
    },
    /// ACL SETUSER, DELUSER and LOAD.
    SetUsers(UsersChange),
    /// `cluster-auto-join`: an empty node joins in the place that
    /// [`Registry::vacancy_for`](crate::Registry::vacancy_for) returns.
    AdmitNode {
        /// The node.
        node: NodeRecord,
    },
    /// Removes a member that does not respond and has been replaced, if it is still
    /// [superfluous](crate::Registry::superfluous).
    RemoveReplaced {
        /// The member.
        node: NodeId,
    },
    /// HF.SHARD DRAIN and UNDRAIN: sets [`crate::ShardConfig::is_drained`].
    SetDrained {
        /// The shard.
        shard: ShardId,
        /// The new value.
        is_drained: bool,
    },
}

/// The outcome of a committed change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The change took effect.
    Done,
    /// There was nothing to change.
    Unchanged,
    /// The node is a member now, or was one already.
    Joined {
        /// Its shard's epoch.
        epoch: Epoch,
        /// Claimed slots that the node did not get, because other shards own them.
        dropped: Vec<SlotRange>,
    },
    /// The change took effect. The value is the epoch of the election or handover that began or ended, or the
    /// epoch that was set.
    Epoch(Epoch),
    /// The change was refused, and the registry is as before.
    Refused(Refusal),
}

impl Outcome {
    /// The outcome as a result: a refusal becomes the error.
    pub fn into_result(self) -> Result<Self, Refusal> {
        match self {
            Self::Refused(refusal) => Err(refusal),
            done => Ok(done),
        }
    }
}

/// Why a change or a command was refused; nothing was changed. Displays as the text of the error reply, which
/// is Redis's own where Redis has one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// The cluster has no such node.
    UnknownNode(NodeId),
    /// The cluster has no such shard.
    UnknownShard(ShardId),
    /// The cluster was founded already.
    AlreadyFounded,
    /// The cluster is not founded yet.
    NotFounded,
    /// Another shard already has the shard id of the joining node.
    ShardIdTaken(ShardId),
    /// CLUSTER FORGET of the node itself.
    ForgetMyself,
    /// CLUSTER FORGET of the node's master.
    ForgetMyMaster,
    /// CLUSTER FORGET of a master with slots.
    ForgetServingMaster(NodeId),
    /// The slot has an owner.
    SlotBusy(SlotId),
    /// The slot has no owner.
    SlotUnassigned(SlotId),
    /// The slot does not belong to the shard that it was to be taken from.
    SlotElsewhere(SlotId),
    /// Slots were to migrate to a shard that an operator has drained.
    TargetDrained,
    /// Slots were to be assigned to a replica.
    SlotsNeedMaster,
    /// CLUSTER REPLICATE with the node itself as its new master.
    ReplicateMyself,
    /// CLUSTER REPLICATE with a replica as the new master.
    ReplicateReplica,
    /// CLUSTER REPLICATE given to a master that has keys or slots.
    ReplicatorNotEmpty,
    /// A node reported a process start (incarnation) that is not a later start on the same directory as the
    /// recorded one.
    StaleIncarnation {
        /// The recorded incarnation.
        recorded: Incarnation,
    },
    /// The shard config has changed since the proposer read it.
    ShardConfigChanged {
        /// The shard.
        shard: ShardId,
        /// The current values of the shard config.
        now: Expected,
    },
    /// An election or handover is under way in the shard.
    ElectionUnderWay(ShardId),
    /// The node does not belong to the shard.
    NotAMember(NodeId),
    /// The in-sync set has changed since the proposer read it, or the new one lacks the master or has nodes
    /// from outside the shard.
    InSyncSetChanged,
    /// The shard's `unclean-failover` is `no`, or no election is under way.
    UncleanNotAllowed(ShardId),
    /// The voters have changed since the proposer read them, or the previous change of voters is not
    /// finished.
    VotersChanged,
    /// An even or empty set of voters, or a voter that is not a member.
    BadVoters,
    /// The learners have changed since the proposer read them, or a new one is not a member.
    LearnersChanged,
    /// The users have changed since the proposer read them.
    UsersChanged,
    /// CLUSTER SET-CONFIG-EPOCH on a node that knows other nodes.
    ConfigEpochNotAlone,
    /// CLUSTER SET-CONFIG-EPOCH a second time.
    ConfigEpochSet,
    /// CLUSTER FAILOVER given to a master.
    FailoverNeedsReplica,
    /// CLUSTER FAILOVER while the master is suspected or has failed.
    FailoverMasterDown,
    /// CLUSTER FAILOVER given to a replica that cannot write its log.
    FailoverCannotWrite,
    /// CLUSTER FAILOVER FORCE or TAKEOVER given to a replica outside the in-sync set.
    FailoverOutOfSync {
        /// The addresses of the members that have every acknowledged write.
        in_sync: Vec<String>,
    },
    /// CLUSTER FAILOVER TAKEOVER ACCEPT-LOSS while a member that may have every acknowledged write can take
    /// over, or may be alive.
    LossNotNeeded {
        /// The addresses of these members.
        members: Vec<String>,
    },
    /// CLUSTER FAILOVER TAKEOVER ACCEPT-LOSS given to a member while another member has a fresher log.
    FresherMember {
        /// The address of the fresher member.
        address: String,
    },
    /// CLUSTER FAILOVER TAKEOVER ACCEPT-LOSS given to the present master.
    NothingToAccept,
    /// A master is to hand over its shard and has no healthy replica, or the node is not a master.
    NoReplicaTakesOver(ShardId),
    /// A majority of the voters cannot be reached, so the registry cannot be changed.
    NoMajority,
    /// CLUSTER MEET between two clusters that each have more than one node, or keys.
    MergeRefused,
    /// CLUSTER MEET with a cluster that has a living member with this node's id.
    IdTaken,
    /// CLUSTER MEET while this node fails to join the cluster that has admitted it.
    Joining,
    /// CLUSTER MEET: the cluster has admitted this node, which has not become a member in time.
    NotJoined,
    /// CLUSTER MEET with a node that could not be reached, for this reason.
    NotReached(String),
    /// A node and a cluster differ in the name of their replica set. `None` stands for a sharded cluster.
    OtherReplicaSet {
        /// The node's `replica-set`.
        of_node: Option<String>,
        /// The `replica-set` of the cluster's members.
        of_members: Option<String>,
    },
    /// Slots of a replica set were to be divided, moved or removed.
    ReplicaSetKeepsSlots,
    /// The change would give a witness slots, make it a replica, or give it a replica.
    WitnessHoldsNoData,
    /// A member declared itself a witness, although its shard has slots or other members.
    WitnessWithData,
    /// CLUSTER REPLICATE in a replica set named a member other than the set's master.
    ReplicateOtherMember,
    /// An empty node may not join automatically, for this reason.
    NoVacancy(Obstacle),
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ERR ")?;
        match self {
            Self::UnknownNode(node) => write!(f, "Unknown node {node}"),
            Self::UnknownShard(shard) => write!(f, "Unknown shard {shard}"),
            Self::AlreadyFounded => f.write_str("The cluster is founded already"),
            Self::NotFounded => f.write_str("The cluster is not founded yet"),
            Self::ShardIdTaken(shard) => write!(f, "Shard id {shard} is taken"),
            Self::ForgetMyself => f.write_str("I tried hard but I can't forget myself..."),
            Self::ForgetMyMaster => f.write_str("Can't forget my master!"),
            Self::ForgetServingMaster(node) => {
                write!(f, "Can't forget {node}: it is the master of slots; move them or fail over first")
            }
            Self::SlotBusy(slot) => write!(f, "Slot {slot} is already busy"),
            Self::SlotUnassigned(slot) => write!(f, "Slot {slot} is already unassigned"),
            Self::SlotElsewhere(slot) => write!(f, "Slot {slot} does not belong to the source shard"),
            Self::TargetDrained => f.write_str(
                "The target shard is drained, so it accepts no slots. To use that shard again, run \
                 `holdfast cluster drain --undo`",
            ),
            Self::SlotsNeedMaster => f.write_str("Slots can only be assigned to a master"),
            Self::ReplicateMyself => f.write_str("Can't replicate myself"),
            Self::ReplicateReplica => f.write_str("I can only replicate a master, not a replica."),
            Self::ReplicatorNotEmpty => {
                f.write_str("To set a master the node must be empty and without assigned slots.")
            }
            Self::StaleIncarnation { recorded } => {
                write!(f, "Another start of this node is known (incarnation {recorded}), and the current \
                    start is not a successor of that start: this process may be running on an old copy of \
                    the node's directory")
            }
            Self::ShardConfigChanged { shard, now } => {
                write!(f, "Shard {shard} has changed: its epoch is now {} and its master is {}", now.epoch, now.master)
            }
            Self::ElectionUnderWay(shard) => {
                write!(f, "An election or handover is under way in shard {shard}, try again")
            }
            Self::NotAMember(node) => write!(f, "Node {node} is not a member of the shard"),
            Self::InSyncSetChanged => f.write_str("The in-sync set has changed since the request was made"),
            Self::UncleanNotAllowed(shard) => {
                write!(f, "Shard {shard} promotes only members of its in-sync set, because other members \
                    may lack acknowledged writes")
            }
            Self::VotersChanged => f.write_str("The set of voters has changed since the request was made"),
            Self::BadVoters => f.write_str("The number of voters must be odd"),
            Self::LearnersChanged => f.write_str("The cluster's members, or the non-voting members of the \
                metadata group, have changed since the request was made"),
            Self::UsersChanged => f.write_str("Other clients are changing the users (ACL) at the same time; \
                try again"),
            Self::ConfigEpochNotAlone => f.write_str(
                "The user can assign a config epoch only when the node does not know any other node.",
            ),
            Self::ConfigEpochSet => f.write_str("Node config epoch is already non-zero"),
            Self::FailoverNeedsReplica => f.write_str("You should send CLUSTER FAILOVER to a replica"),
            Self::FailoverMasterDown => {
                f.write_str("Master is down or failed, please use CLUSTER FAILOVER FORCE")
            }
            Self::FailoverCannotWrite => f.write_str(
                "This replica cannot write its log: its disk is full, hangs or has failed. Free space on \
                 the disk, or choose another replica",
            ),
            Self::FailoverOutOfSync { in_sync } => write!(
                f,
                "This replica is out of sync: it may lack acknowledged writes and cannot take over. The members in sync are {}. If \
                 their data are permanently lost, `holdfast cluster accept-loss` promotes this replica",
                in_sync.join(", ")
            ),
            Self::LossNotNeeded { members } => write!(
                f,
                "No write has to be lost: {} may still hold all acknowledged writes, and will take over as \
                 soon as possible. If the data of such a member are lost, stop that member, and try again \
                 when it is marked as failed",
                members.join(", ")
            ),
            Self::FresherMember { address } => {
                write!(f, "{address} has more recent writes than this node: promote that member instead")
            }
            Self::NothingToAccept => f.write_str("This node is already the master of its shard: there is no loss to accept"),
            Self::NoReplicaTakesOver(shard) => {
                write!(f, "No replica of shard {shard} can take over: none is healthy")
            }
            Self::NoMajority => f.write_str("No majority of the voters is reachable, so the cluster cannot \
                elect a master or change its configuration"),
            Self::MergeRefused => f.write_str(
                "Two clusters can't be merged: one of the two nodes must be alone and hold no keys",
            ),
            Self::IdTaken => f.write_str(
                "Another node of that cluster has the same id: one of the two runs on a copy of the other's directory. Start the copy with an empty \
                 directory",
            ),
            Self::NotJoined => f.write_str(
                "The cluster has admitted this node, but this node has not received the cluster's state. \
                 Check that the cluster's nodes can reach this node's bus port. The join is retried \
                 automatically",
            ),
            Self::Joining => f.write_str(
                "This node has been admitted to another cluster and cannot leave its own metadata group, \
                 which it must do to complete the join. See this node's log for the reason. The join is \
                 retried automatically",
            ),
            Self::NotReached(why) => write!(f, "The node cannot be met: {why}"),
            Self::OtherReplicaSet { of_node, of_members } => write!(
                f,
                "A node with {} cannot be in one cluster with nodes that have {}. Give all members the same \
                 replica-set setting",
                directive(of_node.as_deref()),
                directive(of_members.as_deref())
            ),
            Self::ReplicaSetKeepsSlots => f.write_str(
                "The master of a replica set has all slots: they cannot be divided, moved or removed. To \
                 use several masters, create a sharded cluster and move the data with `holdfast standby`",
            ),
            Self::WitnessHoldsNoData => {
                f.write_str("A witness only votes: it gets no slots, is not a replica, and has no replicas")
            }
            Self::NoVacancy(obstacle) => write!(f, "The node cannot join automatically: {obstacle}"),
            Self::WitnessWithData => f.write_str("A member with data cannot become a witness"),
            Self::ReplicateOtherMember => {
                f.write_str("In a replica set every replica follows the master that has the slots: specify \
                    that master's id")
            }
        }
    }
}

impl core::error::Error for Refusal {}

/// Formats a node's `replica-set` setting for use in messages.
pub fn directive(set_name: Option<&str>) -> String {
    set_name.map_or_else(|| "no `replica-set`".into(), |name| format!("`replica-set {name}`"))
}
