//! The state of one node, as `holdfast status` and the dashboard show it. Only the [`fmt::Display`]
//! implementations in this file know the wording, so a text can change without changing any decision.

use std::fmt;

use holdfast_ids::Cause;
use serde::{Serialize, Serializer};

/// The state of a node. If several things are wrong, the state names the one that causes the others.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub enum NodeState {
    /// A master, a witness or an idle member without any trouble.
    #[default]
    Ok,
    /// A master of a standby cluster.
    Standby,
    /// A replica in the in-sync set.
    InSync,
    /// A replica that receives its master's log, in a shard that keeps no in-sync set (`write-ack local`).
    Follows,
    /// A replica that is being added to the in-sync set.
    Joining,
    /// A replica without a connection to its master.
    LinkDown,
    /// A replica outside the in-sync set. The reason is known only if its master has answered.
    OutOfSync(Option<Absence>),
    /// A replica that is out of sync while its master's own process, disk or link delays the writes.
    BehindSlowMaster,
    /// A replica whose master does not answer.
    MasterGone(Takeover),
    /// A node that has given no report. If it is a replica, its master may say why it is out of sync.
    NoReport(Silence, Option<Absence>),
    /// A node that runs, but cannot collect its report.
    Hangs,
    /// A node that answers the status query, although the voters have marked it as failed.
    UnheardByVoters,
    /// A master that may not serve, because its directory may be older than the acknowledged writes.
    LacksWrites,
    /// A node that does not serve, for the reason that it reports.
    Down(ReportedCause),
    /// A node that does not serve, because the other nodes have a different `cluster-secret`.
    SecretDiffers,
    /// A master on which `CLIENT PAUSE` holds writes.
    WritesPaused,
    /// A master on which `CLIENT PAUSE` holds all commands.
    AllPaused,
    /// A master on which a script has been running for a long time.
    Busy {
        /// For how long the script has been running.
        seconds: u64,
    },
    /// A node that rejects writes.
    TakesNoWrites(WriteStop),
}

/// Why a replica is out of the in-sync set, as its master reports it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Absence {
    /// Why the replica was dropped, or has not been added.
    pub cause: ReportedCause,
    /// For how long the replica has been out of the in-sync set, if the master reports that.
    pub seconds: Option<u64>,
}

/// The cause of a problem, as a node has reported it in INFO.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReportedCause {
    /// A cause that this version knows.
    Known(Cause),
    /// The name of a cause that only a later version knows.
    Unknown(String),
}

/// Whether a replica will take over from its master, when that master does not answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Takeover {
    /// The replica is about to be elected.
    Expected,
    /// The replica will be elected once the metadata group has a leader.
    AwaitsLeader,
    /// No election is possible, because a majority of the voters is missing.
    NoMajority,
    /// The replica is configured never to be promoted, or its new connections fail.
    Forbidden,
    /// The replica lacks acknowledged writes.
    OutOfSync,
}

/// What is known about a node that has given no report.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Silence {
    /// Nothing is known.
    NoAnswer,
    /// The voters have marked the node as failed.
    Failed,
    /// The node is a master that its replica can reach, but the asking node cannot.
    CutOff,
    /// Another node answers at the node's address.
    AnotherNode,
    /// The node runs, and rejects the password.
    OtherPassword,
    /// The queried node cannot reach this node, and the password is rejected at this node's address. An empty
    /// node may have taken that address.
    UnheardAndOtherPassword,
}

/// Why a node rejects writes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WriteStop {
    /// Its log accepts no records.
    Log(ReportedCause),
    /// The node has fewer replicas than `min-replicas-to-write`.
    TooFewReplicas,
    /// The node is the target of a live import.
    Import {
        /// The address of the import's source.
        source: String,
    },
    /// Its cluster is switching over to its standby.
    Switching,
    /// Its cluster is superseded, because its standby was promoted.
    Superseded,
    /// The node has a role in a source/standby pair that only a later version knows. The string is the role's
    /// name.
    UnknownRole(String),
}

impl NodeState {
    /// The state of a node whose files were deleted while it ran.
    pub const FILES_DELETED: Self =
        Self::TakesNoWrites(WriteStop::Log(ReportedCause::Known(Cause::FilesDeleted)));

    /// Whether the node runs, serves, and is in sync.
    pub fn is_well(&self) -> bool {
        matches!(self, Self::Ok | Self::Standby | Self::InSync | Self::Follows)
    }

    /// Whether the node is a replica that may only be reconnecting, as it does after a planned failover.
    pub fn may_be_reconnecting(&self) -> bool {
        match self {
            Self::LinkDown | Self::Joining => true,
            Self::OutOfSync(Some(absence)) => absence.seconds.is_some_and(|seconds| seconds <= 1),
            _ => false,
        }
    }
}

impl ReportedCause {
    /// The cause with this name in INFO.
    pub fn named(name: &str) -> Self {
        let known = Cause::ALL.into_iter().find(|cause| cause.name() == name);
        known.map_or_else(|| Self::Unknown(name.to_owned()), Self::Known)
    }

    /// Whether this is one of `causes`.
    pub fn is_one_of(&self, causes: &[Cause]) -> bool {
        matches!(self, Self::Known(cause) if causes.contains(cause))
    }
}

impl fmt::Display for NodeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ok => f.write_str("ok"),
            Self::Standby => f.write_str("standby"),
            Self::InSync => f.write_str("in sync"),
            Self::Follows => f.write_str("follows"),
            Self::Joining => f.write_str("joining"),
            Self::LinkDown => f.write_str("link down"),
            Self::OutOfSync(None) => f.write_str("OUT OF SYNC"),
            Self::OutOfSync(Some(absence)) => write!(f, "{absence}"),
            Self::BehindSlowMaster => f.write_str("OUT OF SYNC: its master is slow"),
            Self::MasterGone(takeover) => write!(f, "master gone: {takeover}"),
            Self::NoReport(silence, None) => write!(f, "{silence}"),
            Self::NoReport(silence, Some(absence)) => write!(f, "{silence}; {absence}"),
            Self::Hangs => f.write_str("HANGS: probably its disk"),
            Self::UnheardByVoters => f.write_str("FAILED: most voters do not hear it"),
            Self::LacksWrites => f.write_str("DOWN: may lack its shard's newest writes"),
            Self::Down(cause) => write!(f, "DOWN: {cause}"),
            Self::SecretDiffers => f.write_str("DOWN: its cluster-secret differs"),
            Self::WritesPaused => f.write_str("PAUSED: writes wait"),
            Self::AllPaused => f.write_str("PAUSED: all commands wait"),
            Self::Busy { seconds } => write!(f, "BUSY: a script has run for {seconds} s"),
            Self::TakesNoWrites(stop) => write!(f, "TAKES NO WRITES: {stop}"),
        }
    }
}

impl fmt::Display for Absence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "OUT OF SYNC: {}", self.cause)?;
        self.seconds.map_or(Ok(()), |seconds| write!(f, " for {seconds} s"))
    }
}

impl fmt::Display for ReportedCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Known(cause) => cause.name(),
            Self::Unknown(name) => name,
        })
    }
}

impl fmt::Display for Takeover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Expected => "WILL TAKE OVER",
            Self::AwaitsLeader => "THE VOTERS HAVE NO LEADER",
            Self::NoMajority => "NO MAJORITY",
            Self::Forbidden => "MAY NOT TAKE OVER",
            Self::OutOfSync => "OUT OF SYNC",
        })
    }
}

impl fmt::Display for Silence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoAnswer => "NO ANSWER",
            Self::Failed => "FAILED",
            Self::CutOff => "CUT OFF from this node; its replica hears it",
            Self::AnotherNode => "GONE: another node has its address",
            Self::OtherPassword => "NOT CHECKED: it refuses this password",
            Self::UnheardAndOtherPassword => "NOT HEARD, and a node at its address refuses this password",
        })
    }
}

impl fmt::Display for WriteStop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Log(cause) => write!(f, "{cause}"),
            Self::TooFewReplicas => f.write_str("too few replicas"),
            Self::Import { source } => write!(f, "import from {source}"),
            Self::Switching => f.write_str("switching"),
            Self::Superseded => f.write_str("fenced"),
            Self::UnknownRole(name) => f.write_str(name),
        }
    }
}

/// `holdfast status --json` shows a state as its display text.
impl Serialize for NodeState {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}
