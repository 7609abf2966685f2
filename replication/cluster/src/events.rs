//! What the cluster core tells its driver: what to do with the log and with clients, and what happened, for
//! the server's log file.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::fmt;

use holdfast_ids::{ClusterId, Epoch, LogPoint, NodeId, ShardId, SlotRange};

use crate::change::{NodeRecord, Refusal};
use crate::durations::Durations;
use crate::join::Target;
use crate::slot_table::range_len;
use crate::view::DownReason;

/// This node's role in its shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// It leads the shard.
    Master,
    /// It follows the shard's master.
    Replica {
        /// The master.
        master: NodeId,
    },
}

/// Something happened. The driver writes every event to the server's log file. `Role`, `Fence`,
/// `PauseWrites`, `ResumeWrites`, `Join`, `Removed`, `Met`, `MeetFailed`, `MoveSlots` and `MigrateReplica`
/// ask it to act, too.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// This node has another shard, epoch, role or master than before (also sent once after the start).
    ///
    /// A master takes no frame of an older epoch, appends an EpochStart when the log's epoch is older,
    /// applies what is logged, and serves. A replica follows `master`; when it rejoins, it sets a diverged
    /// tail aside. When the log is that of another shard, the log and the data are of no use here: a replica
    /// takes a full copy, and a master (a node that was forgotten and founded a cluster again) starts empty.
    ///
    /// Afterwards feed [`crate::Input::Log`] with `fence` at least `epoch`.
    Role {
        /// Its shard.
        shard: ShardId,
        /// The shard's epoch.
        epoch: Epoch,
        /// Its role.
        role: Role,
    },
    /// An election at `epoch` is under way in this node's shard. Accept no more frames of an older epoch, and
    /// send no more acknowledgements of one, neither to a master nor to a client. Once that is certain, feed
    /// [`crate::Input::Log`] with `fence` at least `epoch`.
    Fence {
        /// The shard.
        shard: ShardId,
        /// The election's epoch.
        epoch: Epoch,
    },
    /// Hold clients' writes and everything else that appends to the log (expiry, eviction), but go on
    /// streaming. Then feed [`crate::Input::WritesPaused`].
    PauseWrites {
        /// The shard.
        shard: ShardId,
        /// The handover's epoch.
        epoch: Epoch,
        /// The replica that takes over.
        to: NodeId,
    },
    /// The handover is over. Let the held writes go on, or answer them with MOVED if this node is a replica
    /// by now.
    ResumeWrites {
        /// The shard.
        shard: ShardId,
    },
    /// This node is now a member of another cluster. Leave its own metadata group, drop that group's log, and
    /// become a learner of the new group. Feed nothing but ticks and messages until the new registry arrives.
    Join {
        /// The cluster.
        cluster: ClusterId,
        /// Members to contact.
        seeds: Vec<NodeRecord>,
    },
    /// This node is no longer a member of its cluster: found a cluster of its own again.
    Removed,
    /// A CLUSTER MEET succeeded: both nodes are members of one cluster.
    Met {
        /// The node that was met.
        target: Target,
    },
    /// A CLUSTER MEET failed.
    MeetFailed {
        /// The node that was to be met.
        target: Target,
        /// Why it failed; `None` when the node could be reached but did not answer.
        refusal: Option<Refusal>,
    },
    /// A planned or forced failover to this node was given up.
    HandoverFailed {
        /// The shard.
        shard: ShardId,
    },
    /// This node is a master that cannot write its log. It asks for an election that a certain in-sync
    /// replica is to win.
    CannotWriteLog {
        /// The shard.
        shard: ShardId,
        /// The replica that is to take over.
        to: NodeId,
    },
    /// `cluster-rebalance-masters`: this node, the metadata leader, asks for the handover of a shard to
    /// another machine.
    RebalanceHandover {
        /// The shard.
        shard: ShardId,
        /// The replica that is to take over.
        to: NodeId,
    },
    /// `cluster-rebalance-slots`: this node, the metadata leader, has these slots moved, as by CLUSTER
    /// MIGRATESLOTS.
    MoveSlots {
        /// The slots, all of one shard.
        slots: Vec<SlotRange>,
        /// The master that gets them.
        to: NodeId,
    },
    /// This node is a replica that its master can spare. It is to follow another master, which has no
    /// replica.
    MigrateReplica {
        /// The new master.
        to: NodeId,
    },
    /// Whether clients are served has changed: `None` when they are, otherwise the reason why not.
    Serving(Option<DownReason>),
    /// A node has not answered for the node timeout (PFAIL).
    Suspected(NodeId),
    /// The host of a node refuses connections to the node's bus port: the process has ended.
    ConnectionRefused(NodeId),
    /// This node is a master of slots, and its lease has run out before the voters granted another one.
    LeaseExpired,
    /// The cluster uses this node timeout and lease time from now on.
    Durations(Durations),
    /// A suspected node answers again.
    AnswersAgain(NodeId),
    /// A majority of the voters suspects a node (FAIL). Another node said so, or this node counted the
    /// reports.
    Failed {
        /// The node.
        node: NodeId,
        /// The node that said so; `None` when this node counted the reports.
        by: Option<NodeId>,
    },
    /// A failed node counts as healthy again (FAIL cleared).
    Recovered(NodeId),
    /// An election began.
    ElectionBegan {
        /// The shard.
        shard: ShardId,
        /// The epoch its winner will have.
        epoch: Epoch,
    },
    /// A shard has a new master.
    MasterChanged {
        /// The shard.
        shard: ShardId,
        /// Its new epoch.
        epoch: Epoch,
        /// Its new master.
        master: NodeId,
        /// Its old master.
        was: NodeId,
    },
    /// A shard was given to a member that may lack acknowledged writes (`unclean-failover yes`), because no
    /// member of the in-sync set could be reached.
    UncleanPromotion {
        /// The shard.
        shard: ShardId,
        /// Its new epoch.
        epoch: Epoch,
        /// Its new master.
        master: NodeId,
        /// The end of the new master's log, as last reported.
        kept: Option<LogPoint>,
        /// The members of the in-sync set before, with the ends of their logs as last reported.
        in_sync: Vec<(NodeId, Option<LogPoint>)>,
    },
    /// A node became a member.
    NodeJoined(NodeId),
    /// A node is no longer a member.
    NodeLeft(NodeId),
    /// The metadata group has these voters from now on.
    Voters(BTreeSet<NodeId>),
}

impl fmt::Display for Event {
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
            Self::ResumeWrites { shard } => write!(f, "Writes go on: the handover of shard {shard} is over"),
            Self::Join { cluster, .. } => write!(f, "Joining cluster {cluster}"),
            Self::Removed => f.write_str("This node is no longer a member of its cluster"),
            Self::Met { target } => {
                write!(f, "CLUSTER MEET with {}:{}: it is a member", target.ip, target.bus_port)
            }
            Self::MeetFailed { target, refusal: Some(refusal) } => {
                write!(f, "CLUSTER MEET with {}:{} failed: {refusal}", target.ip, target.bus_port)
            }
            Self::MeetFailed { target, refusal: None } => {
                write!(f, "CLUSTER MEET with {}:{} failed: no answer", target.ip, target.bus_port)
            }
            Self::HandoverFailed { shard } => write!(f, "The failover of shard {shard} was given up"),
            Self::CannotWriteLog { shard, to } => {
                write!(
                    f,
                    "This node cannot write its log: handing shard {shard} over to {to}, which is in sync"
                )
            }
            Self::RebalanceHandover { shard, to } => write!(
                f,
                "cluster-rebalance-masters: having shard {shard} handed over to {to}, so that no machine has more masters than it needs"
            ),
            Self::MoveSlots { slots, to } => write!(
                f,
                "cluster-rebalance-slots: having {} slots moved to {to} from the master with the most",
                slots.iter().map(|range| range_len(*range)).sum::<usize>()
            ),
            Self::MigrateReplica { to } => write!(
                f,
                "cluster-allow-replica-migration: {to} has no replica, and this node's master has more than it needs: following {to}"
            ),
            Self::Serving(None) => f.write_str("Cluster state changed: ok"),
            Self::Serving(Some(down)) => write!(f, "Cluster state changed: fail ({})", down.name()),
            Self::Suspected(node) => write!(f, "Node {node} does not answer (PFAIL)"),
            Self::ConnectionRefused(node) => {
                write!(
                    f,
                    "The process of node {node} has ended: its host refuses connections to its bus (PFAIL)"
                )
            }
            Self::LeaseExpired => f.write_str(
                "This master's lease has run out: reads wait until a majority of the voters answers it again",
            ),
            Self::Durations(Durations { node_timeout_ms, lease_ms }) => write!(
                f,
                "The cluster uses cluster-node-timeout {node_timeout_ms} and cluster-lease-time {lease_ms}, the longest that its nodes are configured with"
            ),
            Self::AnswersAgain(node) => write!(f, "Node {node} answers again"),
            Self::Failed { node, by: None } => {
                write!(f, "Marking node {node} as failing: a majority of the voters suspects it (FAIL)")
            }
            Self::Failed { node, by: Some(by) } => write!(f, "Node {node} failed (FAIL), reported by {by}"),
            Self::Recovered(node) => write!(f, "Clear FAIL state for node {node}: it is reachable again"),
            Self::ElectionBegan { shard, epoch } => {
                write!(f, "An election for shard {shard} begins at epoch {epoch}")
            }
            Self::MasterChanged { shard, epoch, master, was } => {
                write!(f, "Shard {shard} is led by {master} at epoch {epoch}, no longer by {was}")
            }
            Self::UncleanPromotion { shard, epoch, master, kept, in_sync } => {
                write!(
                    f,
                    "UNCLEAN FAILOVER: shard {shard} is led at epoch {epoch} by {master}, which was not in sync"
                )?;
                write!(f, "; acknowledged writes beyond its log's end")?;
                kept.iter().try_for_each(|at| write!(f, " ({at})"))?;
                f.write_str(" are lost; in sync were:")?;
                in_sync.iter().try_for_each(|(node, end)| match end {
                    Some(end) => write!(f, " {node} (last reported log end {end})"),
                    None => write!(f, " {node}"),
                })
            }
            Self::NodeJoined(node) => write!(f, "Node {node} joined the cluster"),
            Self::NodeLeft(node) => write!(f, "Node {node} left the cluster"),
            Self::Voters(voters) => {
                write!(f, "The metadata group's voters are now:")?;
                voters.iter().try_for_each(|voter| write!(f, " {voter}"))
            }
        }
    }
}
