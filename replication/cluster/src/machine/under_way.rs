//! Operations that the core has begun and not finished. Each operation is advanced by the file of the same
//! name in `machine/`.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Range;

use holdfast_ids::NodeId;

use crate::election::echoes::Echoes;
use crate::election::link_load::LinkLoad;
use crate::in_sync::evidence::CommitDelays;
use crate::in_sync::pauses::Pauses;
use crate::interface::GroupPart;
use crate::interface::actions::Job;
use crate::interface::requests::{AdminError, Ticket};
use crate::registry::change::Change;
use crate::registry::obstacle::Obstacle;

/// Which node leaves, and what it leaves.
#[derive(Clone, Copy, Debug)]
pub enum Goal {
    /// This node leaves its cluster. With `hard` it takes a new id.
    Reset { hard: bool },
    /// Another node leaves the cluster.
    Forget { node: NodeId },
    /// This node joins another shard, and keeps nothing of its data.
    Replicate { master: NodeId, node_is_empty: bool },
    /// This replica, which is about to stop, leaves the in-sync set.
    LeaveInSyncSet,
    /// This node, which is about to stop, gives up its vote.
    PassVoteOn,
}

/// What a departure waits for.
#[derive(Clone, Debug)]
pub enum Stage {
    /// Waits for the time of the next attempt.
    Pause { until_ms: u64 },
    /// Waits until the slots are closed to commands. `is_master` says whether this node was master before the
    /// slots were closed.
    ClosingSlots { is_master: bool },
    /// Waits for the node `asked` to answer on a new connection. `others` are further nodes that may hold the
    /// data.
    Probing { asked: NodeId, others: Vec<NodeId> },
    /// Waits until the metadata group no longer needs the vote of the leaving node.
    MovingVote,
    /// Waits until the master has dropped this replica from the in-sync set.
    LeavingInSyncSet,
    /// Waits until another node has replaced this node as a voter.
    PassingVote,
    /// Waits for the outcome of the removal.
    Removing,
    /// Asks other members whether the cluster has already forgotten this node. If it has not, the reset ends
    /// with this error.
    AskingWhetherForgotten(AdminError),
    /// Waits until this node has founded a cluster of its own.
    StartingAgain,
}

/// A departure in progress: a node is leaving its cluster, its shard, the in-sync set or the voters.
#[derive(Debug)]
pub struct Departure {
    pub goal: Goal,
    /// The request that gets the answer; `None` when the core has begun this by itself.
    pub ticket: Option<Ticket>,
    pub since_ms: u64,
    pub stage: Stage,
    /// The driver's job that the departure waits for.
    pub job: Option<Job>,
    /// The change that removes this node in a reset. The change takes effect only if the shard config is
    /// still the same as before the checks.
    pub removal: Option<Change>,
    /// `removal` was proposed, and may still take effect.
    pub is_undecided: bool,
}

/// Whether the core has asked the driver to close the slots.
#[derive(Clone, Copy, Default, Debug)]
pub struct ClosedSlots {
    /// `Work::CloseSlots` was requested, and `Action::OpenSlots` has not been requested since.
    pub is_requested: bool,
    pub to_join: ToJoin,
}

/// Progress of closing the slots before this node asks to join another cluster.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum ToJoin {
    #[default]
    Open,
    Closing(Job),
    ClosedAndEmpty,
}

impl ClosedSlots {
    pub fn is_closing_to_join(&self, job: Job) -> bool {
        self.to_join == ToJoin::Closing(job)
    }
}

/// Evidence that this node is in no cluster.
#[derive(Clone, Copy, Debug)]
pub struct Membership {
    pub group: GroupPart,
    pub outside_since_ms: Option<u64>,
    pub leaderless_since_ms: Option<u64>,
    /// Other members are being asked whether this node was forgotten.
    pub question: Option<Job>,
    /// The driver was told to found a cluster, and has not answered yet.
    pub is_founding: bool,
}

impl Default for Membership {
    fn default() -> Self {
        let group = GroupPart::HearsLeader;
        Self { group, outside_since_ms: None, leaderless_since_ms: None, question: None, is_founding: false }
    }
}

/// State of a master's proposals for the in-sync set.
#[derive(Clone, Copy, Default, Debug)]
pub struct InSyncSet {
    /// A change that is proposed and not decided yet.
    pub proposal: Option<Job>,
    /// When this node last was the master of slots without a lease.
    pub without_lease_ms: u64,
    /// Grows while this master has no lease, up to `last-replica-wait`, and shrinks at the same rate while it
    /// has a lease again.
    pub outage_ms: u64,
    /// When `outage_ms` was updated.
    pub checked_ms: u64,
}

/// What a node knows about the cause of slow writes.
#[derive(Clone, Default, Debug)]
pub struct Diagnosis {
    /// The log stream's latest report.
    pub delays: CommitDelays,
    pub echoes: Echoes,
    pub link_load: LinkLoad,
    /// The driver's job for the running echo (a test of this node's network link).
    pub echo_job: Option<Job>,
    /// The echoes (tests of the network path) to the replicas of the in-sync set.
    pub replica_echoes: Echoes,
    /// The driver's job for the running echo to a replica.
    pub replica_echo_job: Option<Job>,
    /// This master's only replica was blamed for frequent waits when it was last in the in-sync set.
    pub was_replica_often_slow: bool,
    /// When this node last had a lease, or needed none.
    pub leased_ms: u64,
    /// When this master noticed that it has no lease, if it still has none.
    pub lapse_began_ms: Option<u64>,
    /// The times in which this master had no lease, and so served nothing.
    pub lease_lapses: Pauses,
    /// The metadata leader, if the leader is on an unhealthy machine and this node should take over from it.
    pub relieves_leader: Option<NodeId>,
}

/// The tests of whether this node can open and accept connections.
#[derive(Clone, Default, Debug)]
pub struct NewConnections {
    /// The driver's job for the running test.
    pub job: Option<Job>,
    /// The other node of the latest test.
    pub partner: Option<NodeId>,
    /// The earliest time for the next test.
    pub next_test_ms: u64,
    /// The nodes whose tests have failed since the last test that passed, each with the times of its first
    /// and of its latest failure.
    pub failed: BTreeMap<NodeId, Range<u64>>,
    /// When the latest test began.
    pub test_began_ms: u64,
    /// How long the latest test that failed has taken.
    pub failed_test_ms: u64,
    /// New connections fail with two other machines.
    pub do_fail: bool,
    /// While `do_fail` is set: by this time, the other machines would have reported the same fault.
    pub reports_due_ms: u64,
    /// A voter on another machine reports that its new connections fail.
    pub do_fail_elsewhere: bool,
    /// New connections fail only on this node's machine, so the node steps down.
    pub is_to_blame: bool,
    /// Until this time, the node sends no gossip.
    pub silent_until_ms: Option<u64>,
}

/// What a node remembers about automatic joins, its own and those of others.
#[derive(Clone, Debug, Default)]
pub struct AutoJoin {
    /// The reason why this process has stopped asking to join a cluster.
    pub stopped_by: Option<Obstacle>,
    /// The latest reasons why a node could not join, each with its time. They concern this node itself, and
    /// empty nodes that have the same host and port as a member.
    pub obstacles: BTreeMap<NodeId, (Obstacle, u64)>,
    /// The obstacles that this node has logged. Seeds may differ in their answers, so each is logged once.
    pub logged: BTreeSet<Obstacle>,
}
