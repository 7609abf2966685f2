//! The applications, with the hash tag of each one's keys and its name in reports.

use std::sync::Arc;

use super::super::findings::Finding;

/// One of the applications.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Application {
    /// BLMOVE and BLPOP, served by RPUSH.
    Queue,
    /// EVAL, EVALSHA.
    Scripts,
    /// XADD, XREADGROUP, XACK, XAUTOCLAIM.
    Events,
    /// HF.LOCK, HF.FENCED, HF.UNLOCK.
    Locks,
    /// SUBSCRIBE, PUBLISH, messages about keys.
    Messages,
    /// HF.ZPARTITION, and commands for sorted sets.
    PartitionedSet,
    /// The same, for sets that are deleted and made again.
    DeletedSets,
}

impl Application {
    /// The applications that run while random faults happen.
    pub const ALL: &'static [Self] =
        &[Self::Queue, Self::Scripts, Self::Events, Self::Locks, Self::Messages, Self::PartitionedSet];

    /// Two applications that run together.
    pub fn pick_two(rng: &mut fastrand::Rng) -> &'static [Self] {
        let first = rng.usize(..Self::ALL.len() - 1);
        &Self::ALL[first..first + 2]
    }

    /// The hash tag of its keys.
    pub fn tag(self) -> Arc<str> {
        Arc::from(match self {
            Self::Queue => "queue",
            Self::Scripts => "books",
            Self::Events => "events",
            Self::Locks => "locks",
            Self::Messages => "news",
            Self::PartitionedSet => "board",
            Self::DeletedSets => "season",
        })
    }

    /// The name of the report's counter of items that were checked for this application.
    pub(super) fn counted(self) -> &'static str {
        match self {
            Self::Queue => "jobs-handed-out",
            Self::Scripts => "entries-of-scripts",
            Self::Events => "events-delivered",
            Self::Locks => "tokens-given",
            Self::Messages => "messages-heard",
            Self::PartitionedSet => "members-used",
            Self::DeletedSets => "sets-ended",
        }
    }

    /// The finding that is reported when something is wrong.
    pub(super) fn finding(self) -> Finding {
        match self {
            Self::Queue => Finding::Jobs,
            Self::Scripts => Finding::Scripts,
            Self::Events => Finding::Events,
            Self::Locks => Finding::Tokens,
            Self::Messages => Finding::Messages,
            Self::PartitionedSet | Self::DeletedSets => Finding::PartitionedSet,
        }
    }
}

/// The violations that were found, and how many things were checked.
pub(super) type Verdict = (Vec<String>, usize);
