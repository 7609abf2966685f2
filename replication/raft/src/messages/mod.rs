//! FORMAT: the entries of the metadata group's log, and the requests between its members. MessagePack;
//! variants are written by name and fields by position: new ones go to the end. The registry and its changes
//! are encoded by `wire/registry.rs`.
//!
//! Every request carries the id of the cluster whose group it is meant for. A member of another group does
//! not process it.

/// FORMAT: what nodes outside the metadata group ask for, and what has changed in the registry.
pub(crate) mod sync;

use std::io::Cursor;

use holdfast_cluster::registry::lineage::Lineage;
use holdfast_cluster::{Change, Outcome, Registry};
use holdfast_ids::{ClusterId, Epoch, NodeId, SlotRange};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use serde::{Deserialize, Serialize};

use sync::{Having, News};

/// Bytes of a snapshot that are sent at once.
pub const SNAPSHOT_CHUNK_BYTES: u64 = 4 << 20;

openraft::declare_raft_types!(
    /// The metadata group's types for openraft. The project uses openraft 0.9, because 0.10 is still an alpha
    /// release (2026-11).
    pub TypeConfig:
        D = LoggedChange,
        R = LoggedOutcome,
        NodeId = u64,
        Node = RaftMember,
        Entry = openraft::Entry<TypeConfig>,
        SnapshotData = Cursor<Vec<u8>>,
        AsyncRuntime = crate::runtime::RaftRuntime,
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
    /// The Raft member for `node`.
    pub fn new(node: NodeId) -> Self {
        Self { id: node.0 }
    }

    /// Its id.
    pub fn node(&self) -> NodeId {
        NodeId(self.id)
    }
}

/// A change as the group's log holds it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LoggedChange(#[serde(with = "holdfast_net::wire::pack")] pub Change);

impl LoggedChange {
    /// The change without the stamp (the leader's random number and clock) that the leader wrapped around it.
    pub fn unstamped(&self) -> &Change {
        match &self.0 {
            Change::Stamped { change, .. } => change,
            change => change,
        }
    }
}

/// The outcome of a change, as the node that asked for it receives it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum LoggedOutcome {
    /// The change took effect.
    Done,
    /// There was nothing to change.
    Unchanged,
    /// The node is a member now.
    Joined {
        /// Its shard's epoch.
        epoch: u64,
        /// Slots that the node claimed and that other shards own.
        #[serde(with = "holdfast_net::wire::pack")]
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
    /// Converts to the core's `Outcome`.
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
pub struct PackedRegistry(#[serde(with = "holdfast_net::wire::pack")] pub Registry);

/// What one member asks another one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Question {
    /// Raft: entries to append, or a heartbeat.
    Append(AppendEntriesRequest<TypeConfig>),
    /// Raft: asks for a vote.
    Vote(VoteRequest<u64>),
    /// Raft: a chunk of a snapshot.
    Snapshot(InstallSnapshotRequest<TypeConfig>),
    /// A change that the asked member is to propose if it leads.
    Propose(LoggedChange),
    /// Asks whether the sender may stand for election. The answer is yes if the asked member has not heard
    /// from a leader recently either, and has no entry newer than the given one, which is the sender's last
    /// entry.
    MayStand(Option<openraft::LogId<u64>>),
    /// Whether the cluster has forgotten `node` since registry version `version`.
    WasForgotten {
        /// The node that asks.
        #[serde(with = "holdfast_net::wire::pack")]
        node: NodeId,
        /// The version of the newest registry that the asking node has.
        version: u64,
    },
    /// Asks what has changed since the sender's version of the registry. The answer comes when something has
    /// changed, or after a timeout.
    News(Having),
    /// Asks the leader whether the sender may take over as leader now. The value is the sender's last entry.
    MayTakeOver(Option<openraft::LogId<u64>>),
}

/// A question with the group that it is meant for.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Request {
    /// The cluster whose group is asked.
    #[serde(with = "holdfast_net::wire::pack")]
    pub cluster: ClusterId,
    /// The question.
    pub question: Question,
    /// The asking node's history, which lets the asked node detect a fork (two diverged histories).
    pub side: Side,
}

/// The information that shows whether the histories of two nodes have diverged (forked), and if so, which
/// side wins.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub struct Side {
    /// The version of the node's registry.
    pub version: u64,
    /// The metadata leaders that have produced the node's registry.
    #[serde(with = "holdfast_net::wire::pack")]
    pub lineage: Lineage,
    /// The node is the leader and has a majority, or it has heard from a leader recently.
    pub has_leader: bool,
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
        /// The index of the change's log entry.
        index: u64,
    },
    /// To [`Question::MayStand`] and [`Question::MayTakeOver`].
    MayStand(bool),
    /// To [`Question::Propose`]: the asked member does not lead. The change has no effect, now or later.
    NotLeader,
    /// The asked node belongs to another group.
    OtherCluster,
    /// The request failed, or its outcome is not known.
    Failed(String),
    /// To [`Question::WasForgotten`].
    WasForgotten(bool),
    /// To [`Question::News`].
    News(Box<News>),
    /// The answer to [`Question::News`] if every node of this cluster is a member of the metadata group, and
    /// so gets the registry from the leader. A node whose registry is behind still gets the changes instead
    /// of this answer.
    NoSync,
    /// The asked node is on the other side of a fork, which the value describes. It did not process the
    /// request.
    Forked(Side),
}

#[cfg(test)]
mod tests;
