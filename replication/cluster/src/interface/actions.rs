//! Actions that the cluster core gives its driver. The driver carries out every action, in order and
//! unconditionally.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use holdfast_ids::{ClusterId, Epoch, Incarnation, NodeId, ShardId, SlotRange};

use super::requests::ProposalError;
use crate::election::echoes::{Echo, EchoOutcome};
use crate::in_sync::LagLimits;
use crate::in_sync::evidence::Verdicts;
use crate::registry::change::{Change, NodeRecord, Outcome};
use crate::registry::slot_table::range_len;

/// This node's role in its shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// This node is the shard's master.
    Master,
    /// This node replicates the shard's master.
    Replica {
        /// The master.
        master: NodeId,
    },
}

/// One action for the driver. Displays as a line for the node's log file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// This node's shard, epoch, role or master has changed. The action is also sent once after the start.
    ///
    /// A master rejects frames of older epochs, appends an EpochStart record if its log is still in an older
    /// epoch, applies its log, and serves. A replica replicates from `master`. If the end of the replica's
    /// log has diverged from the master's log, the replica quarantines that end.
    ///
    /// If the log belongs to another shard, the log and the data are useless. A replica then takes a full
    /// copy, and a master starts empty. Such a master is a node that was forgotten and has founded a new
    /// cluster.
    ///
    /// Afterwards pass in [`crate::Input::Log`] with `fence` at least `epoch`.
    Role {
        /// Its shard.
        shard: ShardId,
        /// The shard's epoch.
        epoch: Epoch,
        /// Its role.
        role: Role,
    },
    /// An election at `epoch` is under way in this node's shard. Accept no more frames of an older epoch, and
    /// acknowledge no more writes of an older epoch, to a master or to a client. Once that is certain, pass
    /// in [`crate::Input::Log`] with `fence` at least `epoch`.
    Fence {
        /// The shard.
        shard: ShardId,
        /// The election's epoch.
        epoch: Epoch,
    },
    /// Pause clients' writes and everything else that appends to the log (expiry, eviction), but keep sending
    /// the log to the replicas. Then pass in [`crate::Input::WritesPaused`].
    PauseWrites {
        /// The shard.
        shard: ShardId,
        /// The handover's epoch.
        epoch: Epoch,
        /// The replica that takes over.
        to: NodeId,
    },
    /// The handover is over. Resume the paused writes, or answer them with MOVED if this node is a replica by
    /// now.
    ResumeWrites {
        /// The shard.
        shard: ShardId,
    },
    /// This node is now a member of another cluster. Leave the old metadata group, drop that group's log, and
    /// become a learner of the new group. Pass in nothing but ticks and messages until the new registry
    /// arrives, or [`crate::Input::JoinFailed`].
    Join {
        /// The cluster.
        cluster: ClusterId,
        /// Members to contact.
        seeds: Vec<NodeRecord>,
    },
    /// `cluster-rebalance-slots`: this node, the metadata leader, requests a migration of these slots, as
    /// CLUSTER MIGRATESLOTS does.
    MoveSlots {
        /// The slots, all of one shard.
        slots: Vec<SlotRange>,
        /// The master that gets them.
        to: NodeId,
    },
    /// Quarantine this node's data, and then found a new cluster with a new shard, as for [`Self::Found`].
    StartAgain {
        /// Also take a new node id.
        hard: bool,
    },
    /// Create ("found") a new cluster of which this node is the only member. Pass in
    /// [`crate::Input::Founded`] or [`crate::Input::NotFounded`] next.
    Found,
    /// Let the log stream plan the next change of the in-sync set. If there is one, pass in
    /// [`crate::Input::InSyncPlan`].
    PlanInSyncSet(LagLimits, Verdicts),
    /// Tell the master that this replica wants to be dropped from the in-sync set.
    AskToLeaveInSyncSet,
    /// Undo [`Work::CloseSlots`]. The slots of a node that is not master stay closed.
    OpenSlots,
    /// Do this work in the background, and pass in [`crate::Input::Done`] with its result.
    Do(Job, Work),
}

/// The core's id for a piece of work that it has requested.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Job(pub u64);

/// Work that takes a while, and whose result the core needs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Work {
    /// Propose this change to the metadata group: [`Done::Decided`].
    Propose(Change),
    /// Make a new connection to this node: [`Done::Probed`].
    Probe(NodeId),
    /// Send an echo (a test of the network link) from the thread that sends the log. The result is
    /// [`Done::Echoed`].
    Echo(Echo),
    /// Make the slots reject commands until [`Action::OpenSlots`] or [`Action::StartAgain`], even if this
    /// node's role changes meanwhile. The result is [`Done::SlotsClosed`] or [`Done::Failed`].
    CloseSlots,
    /// Ask other members whether the cluster has forgotten this node: [`Done::Forgotten`].
    AskWhetherForgotten,
}

/// The result of [`Work`]. The driver must pass in the newest registry before it passes in this result.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Done {
    /// The outcome of the proposal, or the reason why it failed or its outcome is unknown.
    Decided(Result<Outcome, ProposalError>),
    /// The incarnation (the number of the process start) of the node that answered, or `None` if the node did
    /// not answer.
    Probed(Option<Incarnation>),
    /// The result of the echo, which tests this node's network link.
    Echoed(EchoOutcome),
    /// The slots are closed.
    SlotsClosed(SlotContents),
    /// Whether a member says that this node was forgotten.
    Forgotten(bool),
    /// The work could not be done, for this reason.
    Failed(String),
}

/// What the slots contained when they were closed to commands.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct SlotContents {
    /// At least one slot has a key.
    pub hold_keys: bool,
    /// At least one slot is migrating to or from this node.
    pub are_moving: bool,
}

impl Action {
    /// Whether the action is logged. Other actions are not logged because they are too frequent, or because
    /// they are steps of an operation that is logged as a whole.
    pub fn is_news(&self) -> bool {
        use Action::{Fence, Join, MoveSlots, PauseWrites, ResumeWrites, Role};
        matches!(
            self,
            Role { .. }
                | Fence { .. }
                | PauseWrites { .. }
                | ResumeWrites { .. }
                | Join { .. }
                | MoveSlots { .. }
        )
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Role { shard, epoch, role: Role::Master } => {
                write!(f, "This node is the master of shard {shard} at epoch {epoch}")
            }
            Self::Role { shard, epoch, role: Role::Replica { master } } => {
                write!(f, "This node is a replica of {master} in shard {shard} at epoch {epoch}")
            }
            Self::Fence { shard, epoch } => write!(f, "Shard {shard} is choosing a master for epoch {epoch}"),
            Self::PauseWrites { shard, epoch, to } => {
                write!(f, "Holding writes: handing shard {shard} over to {to} at epoch {epoch}")
            }
            Self::ResumeWrites { shard } => {
                write!(f, "Writes continue: the handover of shard {shard} is over")
            }
            Self::Join { cluster, .. } => write!(f, "Joining cluster {cluster}"),
            Self::MoveSlots { slots, to } => write!(
                f,
                "cluster-rebalance-slots: moving {} slots to {to} from the master with the most slots",
                slots.iter().map(|range| range_len(*range)).sum::<usize>()
            ),
            other => write!(f, "{other:?}"),
        }
    }
}
