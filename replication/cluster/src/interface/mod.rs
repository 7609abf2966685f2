//! The inputs and outputs of `Cluster::step`. The crate's front page lists the driver's duties.

/// Admin requests to the core, and their errors.
pub mod requests;
/// Actions that the core gives its driver.
pub mod actions;
/// Cluster events, for the log file.
pub mod events;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use holdfast_ids::{Epoch, Incarnation, LogPoint, NodeId, Zone};

use crate::gossip::message::{LogReport, Message, NodeLocation, SyncedLog};
use crate::gossip::view::View;
use crate::in_sync::WriteAck;
use crate::in_sync::evidence::CommitDelays;
use crate::in_sync::keeper::InSyncChange;
use crate::membership::join::Target;
use crate::registry::Registry;
use crate::registry::change::{Change, NodeAddress};
use crate::registry::placement::Placement;
use actions::{Action, Done, Job};
use events::Event;
use requests::{AdminRequest, Answer, Ticket};

/// The configuration directives that the core depends on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Settings {
    /// `cluster-node-timeout` as this node is configured. The cluster uses the longest value of its members
    /// ([`crate::registry::durations`]).
    pub node_timeout_ms: u64,
    /// `cluster-lease-time` as this node is configured. The cluster uses the longest value here, too.
    pub lease_ms: u64,
    /// `cluster-require-full-coverage`.
    pub require_full_coverage: bool,
    /// `cluster-replica-validity-factor`; with 0 a replica may win an election however long its stream has
    /// been down.
    pub replica_validity_factor: u64,
    /// `write-ack`: when this node acknowledges writes as a master. The shard config records it, and
    /// elections use the recorded value.
    pub write_ack: WriteAck,
    /// `replica-lag-max`.
    pub replica_lag_max_ms: u64,
    /// `slow-replica-wait`.
    pub slow_replica_wait_ms: u64,
    /// `last-replica-wait`.
    pub last_replica_wait_ms: u64,
    /// `min-replicas-to-write`.
    pub replicas_min: usize,
    /// `cluster-rebalance-masters`. Only the setting of the metadata leader has an effect.
    pub rebalance_masters: bool,
    /// `cluster-rebalance-slots-delay`: for how long the cluster has to be healthy, and no other slots may
    /// have moved, before slots move by themselves. `None`: no automatic rebalancing
    /// (`cluster-rebalance-slots no`). Only the setting of the metadata leader has an effect.
    pub rebalance_slots_after_ms: Option<u64>,
    /// `cluster-migration-barrier`: how many replicas a master keeps when one of them moves to a master that
    /// has none. `None`: none of them moves (`cluster-allow-replica-migration no`).
    pub migration_barrier: Option<usize>,
    /// `unclean-failover`. A master proposes to copy its value of this setting into its shard config.
    pub unclean_failover: bool,
    /// `cluster-auto-join`.
    pub auto_join: bool,
    /// According to this node's configuration files, clients need no password. The value at the start is
    /// used, because an unauthorized client could set a password later.
    pub is_open: bool,
    /// Whether a log that has become shorter across a restart counts as possibly lacking acknowledged writes.
    /// Only simulations turn this off, to show that a different rule, which also protects against such logs,
    /// is needed.
    pub compares_logs: bool,
    /// Whether the last living in-sync member of a shard with slots is refused when it wants to leave. Only
    /// simulations turn this off, to show that the rule is needed.
    pub keeps_last_copy: bool,
    /// Whether a master needs evidence that the replicas are at fault before it continues without them. Only
    /// simulations turn this off, to show that the rule is needed.
    pub needs_evidence: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            node_timeout_ms: 4000,
            lease_ms: 900,
            require_full_coverage: true,
            replica_validity_factor: 10,
            write_ack: WriteAck::Local,
            replica_lag_max_ms: 2000,
            slow_replica_wait_ms: 50,
            last_replica_wait_ms: 10_000,
            replicas_min: 0,
            rebalance_masters: false,
            rebalance_slots_after_ms: None,
            migration_barrier: None,
            unclean_failover: false,
            auto_join: false,
            is_open: false,
            compares_logs: true,
            keeps_last_copy: true,
            needs_evidence: true,
        }
    }
}

/// What this node reports about itself. If the registry has different values, the core proposes to update the
/// registry (`Change::UpdateNode`).
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct OwnRecord {
    /// The node's addresses and ports. While `ip` is empty, the registry keeps the IP address that it already
    /// has.
    pub address: NodeAddress,
    /// `cluster-zone`; when it is empty, the address is the zone.
    pub zone: Zone,
    /// The node's availability zone, if it has one (`Change::ReportPlacement`).
    pub placement: Option<Placement>,
    /// Identifies this process start.
    pub incarnation: Incarnation,
    /// `cluster-replica-no-failover`.
    pub no_failover: bool,
    /// The earlier process starts on this data directory ([`crate::StartClaim::follows`]).
    pub follows: Vec<Incarnation>,
}

/// Whether this node is in a metadata group, and whether that group has a leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GroupPart {
    /// This node is in no metadata group.
    None,
    /// This node has not heard from a leader lately.
    Leaderless,
    /// This node leads the group, or has heard from its leader lately.
    HearsLeader,
}

/// One input of the core.
#[derive(Clone, PartialEq, Debug)]
pub enum Input {
    /// Time has passed. To be passed in every 100 ms or so, and no later than [`Outputs::wake_at_ms`].
    Tick,
    /// A message arrived.
    Received {
        /// The message.
        message: Box<Message>,
        /// The address from which the connection came. Used as the sender's address if the sender does not
        /// know its own.
        from_ip: Option<String>,
    },
    /// The gossip connection to a node came up or went down. CLUSTER NODES shows it, and
    /// [`Outputs::reconnect`] names only nodes with a connection.
    Link {
        /// The node.
        node: NodeId,
        /// Whether the connection is up now.
        connected: bool,
    },
    /// The members that were found at other addresses than those in the registry. Passed in every second.
    Moved(Vec<NodeLocation>),
    /// An address of `cluster-seeds`. Passed in every few seconds while [`crate::Cluster::seeks_cluster`].
    Seed(Target),
    /// The host of a node refused a connection to the node's bus port. Passed in each time this happens.
    ConnectionRefused(NodeId),
    /// A message could not be sent to a [`Destination::Address`], because the connection failed.
    Unreached {
        /// The address.
        target: Target,
        /// The reason, as text for messages.
        why: String,
        /// Another attempt would fail in the same way, because no process listens at the address, or because
        /// the node at the address rejects this node.
        is_final: bool,
    },
    /// The driver could not carry out [`Action::Join`], for this reason. The core repeats the action.
    JoinFailed(String),
    /// This node has founded a cluster of its own.
    Founded {
        /// This node's id from now on.
        node: NodeId,
        /// The new cluster's registry.
        registry: Arc<Registry>,
    },
    /// The driver could not carry out [`Action::StartAgain`] or [`Action::Found`], for this reason.
    NotFounded(String),
    /// Whether this node is in a metadata group, and whether that group has a leader. Passed in before each
    /// tick.
    Group(GroupPart),
    /// This process was started on a copy of the directory of a running node. From now on, the process takes
    /// no part in the cluster.
    IsCopy,
    /// The registry, with the newest change applied. Versions may be skipped. A registry that is older than
    /// the current one is ignored.
    Registry(Arc<Registry>),
    /// The leader of the metadata group, as far as this node's Raft knows.
    Leader(Option<NodeId>),
    /// The nodes whose votes count in the metadata group's Raft. They follow the registry's voters.
    Voting(Arc<BTreeSet<NodeId>>),
    /// Whether this node can vote in the metadata group. It cannot when its Raft has stopped, or its disk
    /// hangs.
    CanVote(bool),
    /// The positions of this node's own log. Passed in after a fence or a role change was carried out, before
    /// each registry, and about every 100 ms.
    Log(LogReport),
    /// What has delayed this node's writes. Passed in before each tick.
    Delays(CommitDelays),
    /// Writes are paused for the handover at `epoch`. The log ends at `end`, and does not grow while writes
    /// are paused.
    WritesPaused {
        /// The handover's epoch, from [`Action::PauseWrites`].
        epoch: Epoch,
        /// The log's end.
        end: LogPoint,
    },
    /// The other nodes' log positions that this node saved before its restart, which are the last result of
    /// [`crate::Cluster::to_remember`]. Passed in before any message.
    Remembered(BTreeMap<NodeId, SyncedLog>),
    /// Whether this node holds any key. A node that does joins no other cluster.
    HoldsKeys(bool),
    /// A client, or the server, asks for something.
    Asked(Ticket, AdminRequest),
    /// The driver has done the work of an [`Action::Do`].
    Done(Job, Done),
    /// The answer to [`Action::PlanInSyncSet`].
    InSyncPlan(InSyncChange),
    /// This node's address, zone or flags changed (CONFIG SET, or the node learned its own address).
    OwnRecord(OwnRecord),
    /// A directive changed (CONFIG SET).
    Settings(Settings),
}

/// The receiver of a message.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Destination {
    /// A member, at the address that the registry has for it.
    Node(NodeId),
    /// An address at which no member is known yet.
    Address(Target),
}

/// A message to send. A lost message does no harm, so the driver should not wait or queue long for one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Send {
    /// The receiver.
    pub to: Destination,
    /// The message.
    pub message: Message,
}

/// What the driver has to do now, in the order of the fields.
#[derive(Clone, Default, Debug)]
pub struct Outputs {
    /// How far the cluster's time is ahead of [`OwnClocks::uptime_ms`](crate::OwnClocks::uptime_ms). `None`
    /// means that the machine's own clock is used.
    pub time_offset_ms: Option<i64>,
    /// A new snapshot of the cluster's state to publish, or `None` if the previous one is still valid.
    pub view: Option<Arc<View>>,
    /// Events for the log file.
    pub events: Vec<Event>,
    /// What the driver has to carry out.
    pub actions: Vec<Action>,
    /// Changes to propose to the metadata group through its leader. The registry shows whether they were
    /// accepted. A refusal means that another proposal came first. After a second the core repeats any change
    /// that is still needed.
    pub propose: Vec<Change>,
    /// Gossip connections to close and open again before anything is sent, because they may be dead although
    /// they have reported no error.
    pub reconnect: Vec<NodeId>,
    /// Addresses that members report for themselves or others. The driver must verify each one with a
    /// handshake (hello).
    pub found: Vec<NodeLocation>,
    /// Messages to send.
    pub send: Vec<Send>,
    /// Answers to [`Input::Asked`], of this step or an earlier one.
    pub answers: Vec<(Ticket, Answer)>,
    /// Until when this node may serve as master, by the driver's clock. The server answers a read only if it
    /// has executed the read before this time.
    pub lease_until_ms: u64,
    /// Until when this node may treat the ACL users in its registry as current, by the driver's clock.
    pub users_known_until_ms: u64,
    /// This node must not lead the metadata group. Either most voters do not answer it, so it would notice no
    /// failure, or other nodes cannot connect to it, so no proposal would reach it.
    pub must_not_lead: bool,
    /// This node should take over as the leader of the metadata group.
    pub wants_lead: bool,
    /// The latest time for the next [`Input::Tick`].
    pub wake_at_ms: u64,
}

impl Outputs {
    pub(crate) fn answer(&mut self, ticket: Option<Ticket>, answer: Answer) {
        self.answers.extend(ticket.map(|ticket| (ticket, answer)));
    }
}
