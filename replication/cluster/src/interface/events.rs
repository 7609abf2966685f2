//! Cluster events, for the node's log file.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::fmt;

use holdfast_ids::{Epoch, LogPoint, NodeId, ShardId};

use crate::election::may_begin::Doubt;
use crate::gossip::view::DownReason;
use crate::in_sync::OutOfSyncReason;
use crate::membership::join::Target;
use crate::registry::change::Refusal;
use crate::registry::durations::Durations;
use crate::registry::obstacle::Obstacle;

/// What delays a master's writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Culprit {
    /// The master's process stalls.
    OwnProcess,
    /// The master's disk stalls.
    OwnDisk,
    /// The master's link loses or delays large messages.
    OwnLink,
    /// The master's machine cannot open or accept new connections, or they lose large packets.
    NewConnections,
    /// No replica answers, and large messages do not pass between the master and the voters on other
    /// machines. The fault may be on either side.
    PathToVoters,
    /// The master's replies or full copies saturate its network link. Another master would have the same
    /// load.
    FullLink,
    /// Large values or migrating slots take long to reach the replicas, and the other writes wait behind
    /// them.
    Backlog,
    /// The connection that carries the log to a replica is slow, although new connections between the two
    /// machines are fast. The fault may be on either side.
    Connection,
    /// This replica's acknowledgements are late, but no evidence shows which of the two machines is at fault.
    PathToReplica(NodeId),
    /// This replica, or the network link to it, delays the writes.
    Replica(NodeId),
}

impl Culprit {
    /// What an operator should examine, on the machine of the master or of the replica.
    pub const fn remedy(self) -> &'static str {
        match self {
            Self::OwnProcess => "check this machine's CPU limit, steal time and swap",
            Self::OwnDisk => {
                "check which other programs use this machine's disk, and whether its provider throttles it"
            }
            Self::OwnLink => "check this machine's network for packet loss, delay and a wrong MTU",
            Self::NewConnections => {
                "check this machine's firewall, MTU and connection-tracking table, and the node's limit of open files"
            }
            Self::PathToVoters => {
                "check the network of this machine and of the other voters, and start the replica if it is \
                 stopped. To continue with one copy of the data instead: CONFIG SET last-replica-wait 0"
            }
            Self::FullLink => {
                "check whether slots are migrating. To find clients that fetch or send large values, run COMMANDLOG GET 10 large-reply, or large-request"
            }
            Self::Backlog => {
                "check whether slots are migrating. To find clients that write large values, run COMMANDLOG GET 10 large-request"
            }
            Self::Connection => {
                "check both machines, and the network between them, for a firewall or a traffic shaper that limits single connections"
            }
            Self::PathToReplica(_) => {
                "check the network of both machines for packet loss, a low bandwidth and traffic limits, and then the replica's processor and disk"
            }
            Self::Replica(_) => "check that replica's processor, disk and network",
        }
    }
}

/// Why a master's writes have been slow lately.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SlowWrites {
    /// What delays the writes.
    pub culprit: Culprit,
    /// The percentage of the last 20 s during which writes have waited.
    pub percent: u64,
}

/// A cluster event. The driver logs it and keeps it for the status, but does not act on it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// This node is no longer a member of its cluster.
    Removed,
    /// This node has found out that its cluster has forgotten it.
    ForgottenWhileAway,
    /// The shard config names this node as master, but the node asks for an election before it acts as
    /// master.
    ElectionFirst {
        /// The shard.
        shard: ShardId,
        /// Why.
        doubt: Doubt,
    },
    /// This master proposes to drop a replica from the in-sync set.
    ReplicaLeavesSet {
        /// The replica.
        node: NodeId,
        /// Why.
        why: OutOfSyncReason,
    },
    /// This master proposes to add a replica to the in-sync set.
    ReplicaJoinsSet(NodeId),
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
    /// This node has `cluster-auto-join`, but cannot join for this reason.
    NotJoining(Obstacle),
    /// An empty node has joined automatically, to replace a member that does not answer.
    Replacing {
        /// The member that does not respond. It is removed when the new node is in sync.
        old: NodeId,
        /// The new member.
        new: NodeId,
    },
    /// A planned or forced failover to this node was given up.
    HandoverFailed {
        /// The shard.
        shard: ShardId,
    },
    /// This node is a master that cannot write its log. It asks for an election with the in-sync replica `to`
    /// as the only candidate.
    CannotWriteLog {
        /// The shard.
        shard: ShardId,
        /// The replica that is to take over.
        to: NodeId,
    },
    /// This node is a master that is slow for reasons of its own. It asks for a handover.
    HandsOverWhenSlow {
        /// The shard.
        shard: ShardId,
        /// The replica that is to take over.
        to: NodeId,
        /// The part of this node that is slow.
        culprit: Culprit,
    },
    /// This node is a master whose log does not reach its replicas in time, although they are healthy. It
    /// asks for an election with the in-sync replica `to` as the only candidate.
    StepsDown {
        /// The shard.
        shard: ShardId,
        /// The replica that is to take over.
        to: NodeId,
    },
    /// Two other machines cannot connect with this node, and no machine can.
    NewConnectionsFail,
    /// A new connection has worked, after [`Self::NewConnectionsFail`].
    NewConnectionsWork,
    /// This node is a master that can neither commit writes nor propose an election. It stops its gossip, so
    /// that the voters replace it.
    FallsSilent,
    /// `cluster-rebalance-masters`: this node, the metadata leader, asks for the handover of a shard to
    /// another machine.
    RebalanceHandover {
        /// The shard.
        shard: ShardId,
        /// The replica that is to take over.
        to: NodeId,
    },
    /// This node is a replica that its master does not need. It will move to another master, which has no
    /// replica.
    MigrateReplica {
        /// The new master.
        to: NodeId,
    },
    /// Whether clients are served has changed: `None` when they are, otherwise the reason why not.
    Serving(Option<DownReason>),
    /// Clients are not served yet, for a reason that is normal just after a start or in a new cluster.
    NotServingYet(DownReason),
    /// A node has not answered for the node timeout (PFAIL).
    Suspected(NodeId),
    /// The host of a node refuses connections to the node's bus port: the process has ended.
    ConnectionRefused(NodeId),
    /// This node is a master of slots, and its lease has run out before the voters granted another one.
    LeaseExpired,
    /// The clock of this node's machine differs from the cluster's time by a second or more.
    ClockIsOff {
        /// How far the clock is ahead. It is negative for a clock that is behind.
        ahead_ms: i64,
    },
    /// This node has started, and does not serve yet: the only two clocks that it knows disagree.
    AwaitsThirdClock,
    /// The clock of this node's machine is no longer off.
    ClockIsRightAgain,
    /// The cluster uses this node timeout and lease time from now on.
    Durations(Durations),
    /// A suspected node answers again.
    AnswersAgain(NodeId),
    /// A majority of the voters suspects a node (FAIL). Either another node has announced this, or this node
    /// has counted the voters' reports itself.
    Failed {
        /// The node.
        node: NodeId,
        /// The node that announced the failure, or `None` if this node counted the reports itself.
        by: Option<NodeId>,
    },
    /// A failed node counts as healthy again (FAIL cleared).
    Recovered(NodeId),
    /// An election began.
    ElectionBegan {
        /// The shard.
        shard: ShardId,
        /// The epoch that the winner of the election will have.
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
        /// The members of the previous in-sync set, with the ends of their logs as last reported.
        in_sync: Vec<(NodeId, Option<LogPoint>)>,
    },
    /// A node became a member.
    NodeJoined(NodeId),
    /// A node is no longer a member.
    NodeLeft(NodeId),
    /// The metadata group has these voters from now on.
    Voters(BTreeSet<NodeId>),
}

impl Event {
    /// Whether the event is logged as a warning, which means that something is wrong. A healthy cluster
    /// starts and stops without any warning.
    pub fn is_warning(&self) -> bool {
        match self {
            Self::ReplicaLeavesSet { why, .. } => *why != OutOfSyncReason::Left,
            // Some obstacles to joining resolve themselves, in a new cluster or during a failover, and need
            // no warning.
            Self::NotJoining(obstacle) => {
                !matches!(obstacle, Obstacle::NoAnswer | Obstacle::NotFailed | Obstacle::NoMaster)
            }
            Self::Failed { .. }
            | Self::Replacing { .. }
            | Self::UncleanPromotion { .. }
            | Self::LeaseExpired
            | Self::ClockIsOff { .. }
            | Self::AwaitsThirdClock
            | Self::CannotWriteLog { .. }
            | Self::HandsOverWhenSlow { .. }
            | Self::StepsDown { .. }
            | Self::NewConnectionsFail
            | Self::FallsSilent
            | Self::MeetFailed { .. }
            | Self::HandoverFailed { .. }
            | Self::ForgottenWhileAway
            | Self::ElectionFirst { .. }
            | Self::Serving(Some(_)) => true,
            _ => false,
        }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Removed => f.write_str("This node is no longer a member of its cluster"),
            Self::ForgottenWhileAway => {
                f.write_str("this node was forgotten by its cluster while it was unreachable")
            }
            Self::ElectionFirst { shard, doubt: Doubt::Damaged } => write!(
                f,
                "This node's slot snapshots are damaged: another in-sync member must become the master of shard {shard}"
            ),
            Self::ElectionFirst { shard, doubt: Doubt::Untrusted } => write!(
                f,
                "Requesting an election in shard {shard} before serving: this node's log may have lost its \
                 end (the newest writes), because the machine was restarted or the node's directory was \
                 copied"
            ),
            Self::ReplicaLeavesSet { node, why: OutOfSyncReason::Left } => {
                write!(f, "Replica {node} asks to leave the in-sync set")
            }
            Self::ReplicaLeavesSet { node, why } => {
                write!(
                    f,
                    "a replica lags, and will be removed from the in-sync set replica={node} why={:?}",
                    why.name()
                )
            }
            Self::ReplicaJoinsSet(node) => {
                write!(f, "Replica {node} has caught up, and will be added to the in-sync set")
            }
            Self::NotServingYet(down) => write!(f, "The cluster does not serve yet ({})", down.name()),
            Self::Met { target } => {
                write!(
                    f,
                    "CLUSTER MEET with {}:{}: that node is a member of this cluster",
                    target.ip, target.bus_port
                )
            }
            Self::MeetFailed { target, refusal: Some(refusal) } => {
                write!(f, "CLUSTER MEET with {}:{} failed: {refusal}", target.ip, target.bus_port)
            }
            Self::MeetFailed { target, refusal: None } => {
                write!(f, "CLUSTER MEET with {}:{} failed: no answer", target.ip, target.bus_port)
            }
            Self::NotJoining(obstacle) => {
                write!(f, "This empty node does not join yet: {obstacle}. What to do: {}", obstacle.remedy())
            }
            Self::Replacing { old, new } => write!(
                f,
                "The empty node {new} takes the place of {old}, which does not answer. The old node will be \
                 removed when the new node is in sync"
            ),
            Self::HandoverFailed { shard } => write!(f, "The failover of shard {shard} was aborted"),
            Self::CannotWriteLog { shard, to } => {
                write!(
                    f,
                    "This node cannot write its log: handing shard {shard} over to {to}, which is in sync"
                )
            }
            Self::HandsOverWhenSlow { shard, to, culprit } => write!(
                f,
                "Handing shard {shard} over to {to}: this node has delayed the shard's writes during the last 20 s. What to do: {}",
                culprit.remedy()
            ),
            Self::StepsDown { shard, to } => write!(
                f,
                "Stepping down as the master of shard {shard} in favour of {to}: this node's log does not \
                 reach the replicas in time, although the replicas are healthy. Check this machine's \
                 network (packet loss, MTU), disk and processor"
            ),
            Self::NewConnectionsFail => write!(
                f,
                "Giving up the roles of master and of metadata leader: new connections between this node \
                 and two other machines fail, or lose large packets. What to do: {}",
                Culprit::NewConnections.remedy()
            ),
            Self::NewConnectionsWork => f.write_str("New connections of this node work again"),
            Self::FallsSilent => f.write_str(
                "Stopping gossip, so that the voters replace this master: it can commit no writes, and it \
                 cannot open the connection with which it would ask for an election",
            ),
            Self::RebalanceHandover { shard, to } => write!(
                f,
                "cluster-rebalance-masters: handing shard {shard} over to {to}, to spread the masters \
                 evenly over the machines, or to move a master into cluster-preferred-zone"
            ),
            Self::MigrateReplica { to } => write!(
                f,
                "cluster-allow-replica-migration: {to} has no replica, and this node's master has more \
                 replicas than it needs: this node becomes a replica of {to}"
            ),
            Self::Serving(None) => f.write_str("Cluster state changed: ok"),
            Self::Serving(Some(down)) => write!(f, "Cluster state changed: fail ({})", down.name()),
            Self::Suspected(node) => write!(f, "Node {node} does not answer (PFAIL)"),
            Self::ConnectionRefused(node) => {
                write!(
                    f,
                    "The process of node {node} has ended: its host refuses connections to its bus port \
                     (PFAIL)"
                )
            }
            Self::ClockIsOff { ahead_ms } => write!(
                f,
                "Ignoring this machine's clock, because it differs from the cluster's time: check NTP on all machines ahead_ms={ahead_ms}"
            ),
            Self::AwaitsThirdClock => f.write_str(
                "Not serving yet, because this machine's clock and another voter's disagree, and keys could \
                 expire too early. Start the third voter, whose clock decides which time is right, or \
                 correct the wrong clock. The wait lasts five minutes at most",
            ),
            Self::ClockIsRightAgain => {
                f.write_str("This machine's clock agrees with the cluster's time again")
            }
            Self::LeaseExpired => f.write_str(
                "This master's lease has run out: reads wait until a majority of the voters answers again \
                 and confirms that this node is still the master",
            ),
            Self::Durations(Durations { node_timeout_ms, lease_ms }) => write!(
                f,
                "The cluster uses cluster-node-timeout {node_timeout_ms} and cluster-lease-time {lease_ms}, \
                 the highest values that any of its nodes is configured with"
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
                write!(
                    f,
                    "The master of shard {shard} is now {master} at epoch {epoch}; the previous master was \
                     {was}"
                )
            }
            Self::UncleanPromotion { shard, epoch, master, kept, in_sync } => {
                write!(
                    f,
                    "UNCLEAN FAILOVER: the master of shard {shard} at epoch {epoch} is {master}, which was not in sync"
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
