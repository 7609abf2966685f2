//! Admin requests that clients and the server send to the core, and the errors that these requests can
//! return.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use holdfast_ids::NodeId;

use crate::membership::join::Target;
use crate::registry::change::{Change, Outcome, Refusal};

/// The number that the driver assigns to an [`AdminRequest`]. Each request gets exactly one answer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Ticket(pub u64);

/// The answer to an [`AdminRequest`].
pub type Answer = Result<Outcome, AdminError>;

/// An admin request. It is answered when it is done or has failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AdminRequest {
    /// Propose this change to the metadata group. A change that removes a copy of the data (CLUSTER FORGET,
    /// CLUSTER REPLICATE) is proposed only when the cluster does not need that copy.
    Change(Change),
    /// CLUSTER MEET. The core retries until a time limit, or until an error shows that retrying is useless.
    Meet(Target),
    /// CLUSTER FAILOVER, or a master's request to be replaced. The answer says whether the failover begins.
    Failover(Failover),
    /// CLUSTER RESET.
    Reset {
        /// This node takes a new id.
        hard: bool,
    },
    /// This replica is about to stop, so its master should drop it from the in-sync set. Then no write has to
    /// wait for the replica.
    LeaveInSyncSet,
    /// This node is about to stop, so it must not become a master any more.
    AnnounceStop,
    /// This node is about to stop, so another node should become a voter in its place, if one can.
    PassVoteOn,
    /// Wait until no node uses ACL users older than `version` any more.
    AwaitUsers {
        /// The version of the users that the metadata group has committed.
        version: u64,
    },
}

/// The kinds of CLUSTER FAILOVER.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Failover {
    /// Without an argument: the master hands over, and no write is lost.
    Graceful,
    /// FORCE: the master is not asked. Under `write-ack in-sync` the replica wins only if it is in the
    /// in-sync set. Under `local`, writes that the master acknowledged and the replica lacks are lost.
    Force,
    /// TAKEOVER: the same as FORCE. It needs a majority of the voters, too.
    Takeover,
    /// TAKEOVER ACCEPT-LOSS: this node becomes master although it lacks acknowledged writes, because no
    /// member that may have them can be reached.
    AcceptLoss {
        /// Dry run: nothing changes, and the answer says whether the failover would begin.
        only_asks: bool,
    },
    /// This node is a master that is about to stop. It asks its best replica to take over, preferably one
    /// that is in sync.
    MasterStops,
}

/// Why a change was not made, as far as this node knows. Displays as the text of the error reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ProposalError {
    /// The registry refuses it, for this reason.
    Refused(String),
    /// No metadata leader was found in time. The change was not made, and will not be made later.
    NoLeader,
    /// Raft has stopped on this node. The change was not proposed.
    Stopped(String),
    /// The change may have been made, or may still be made.
    OutcomeUnknown(String),
}

impl fmt::Display for ProposalError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(why) => f.write_str(why),
            Self::NoLeader => f.write_str("CLUSTERDOWN The metadata group has no leader"),
            Self::Stopped(why) => write!(f, "CLUSTERDOWN The metadata group has stopped on this node: {why}"),
            Self::OutcomeUnknown(why) => write!(f, "CLUSTERDOWN The outcome is not known: {why}"),
        }
    }
}

impl core::error::Error for ProposalError {}

/// Why an [`AdminRequest`] has failed. Displays as the text of the error reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AdminError {
    /// The state of the cluster does not allow the request.
    Refused(Refusal),
    /// The metadata group has not made the change.
    NotMade(ProposalError),
    /// CLUSTER MEET: no node answers at the target address.
    NoAnswer(Target),
    /// This node was reset, or removed from its cluster, before the request was done.
    StartedAgain,
    /// CLUSTER RESET while another one is under way.
    ResetUnderWay,
    /// CLUSTER RESET of a master with keys.
    ResetWithKeys,
    /// CLUSTER RESET while slots move to or from this node.
    ResetWhileSlotsMove,
    /// The node that is to leave is the last living in-sync member of a shard that has slots.
    LastCopy(NodeId),
    /// CLUSTER REPLICATE of a replica whose master does not answer.
    MasterDoesNotAnswer,
    /// This replica is still in the in-sync set, because its master has not dropped it.
    StillInSync,
    /// The metadata group would lose its majority if the node `of` left.
    VoteNeeded {
        /// The node that is to leave.
        of: NodeId,
        /// The other voters that do not answer.
        silent: Vec<NodeId>,
    },
    /// This node cannot confirm that all other nodes have the new ACL users.
    UsersNotConfirmed,
    /// The driver could not carry out an action, for this reason.
    Failed(String),
}

impl From<Refusal> for AdminError {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl fmt::Display for AdminError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(refusal) => refusal.fmt(f),
            Self::NotMade(error) => error.fmt(f),
            Self::NoAnswer(Target { ip, bus_port }) => write!(
                f,
                "ERR {ip}:{bus_port} does not answer. Check that a node is running at that address, that its bus port can be reached \
                 from this node, and that both nodes have the same cluster-secret. The logs of both nodes contain details. If \
                 CLUSTER NODES lists the other node anyway, that node announces an unreachable address: correct its \
                 cluster-announce-ip"
            ),
            Self::StartedAgain => f.write_str("ERR This node was reset, or removed from its cluster, while the command was running"),
            Self::ResetUnderWay => f.write_str("ERR CLUSTER RESET is under way already"),
            Self::ResetWithKeys => f.write_str("ERR CLUSTER RESET can't be called with master nodes containing keys"),
            Self::ResetWhileSlotsMove => {
                f.write_str("ERR CLUSTER RESET can't be called while slots move to or from this node")
            }
            Self::LastCopy(node) => write!(
                f,
                "ERR Node {node} is the last living member in sync of a shard with slots, so the keys in \
                 those slots would be lost if the node were removed. Try again when the shard's master \
                 answers, or when the node is master and its slots have moved. If the master's data are \
                 permanently lost, first run `holdfast cluster accept-loss` for the remaining member"
            ),
            Self::MasterDoesNotAnswer => f.write_str(
                "ERR This replica's master does not answer, so this replica's data may be the last copy. \
                 Try again when the shard has a master that serves",
            ),
            Self::StillInSync => f.write_str(
                "ERR This replica is in sync, and its master does not answer: the writes that both nodes have acknowledged may be on \
                 no other disk. Try again when the shard has a master that serves",
            ),
            Self::VoteNeeded { of, silent } => {
                write!(f, "ERR The metadata group needs the vote of node {of}: ")?;
                let Some((first, others)) = silent.split_first() else {
                    return f.write_str("no other node can vote yet");
                };
                write!(
                    f,
                    "other voters do not answer. Start them again, or first remove them with CLUSTER FORGET: {first}"
                )?;
                others.iter().try_for_each(|voter| write!(f, ", {voter}"))
            }
            Self::UsersNotConfirmed => f.write_str(
                "CLUSTERDOWN The users are changed, but not all nodes have confirmed the change in time: \
                 some nodes may still apply the old ACL rules",
            ),
            Self::Failed(why) => write!(f, "ERR {why}"),
        }
    }
}
