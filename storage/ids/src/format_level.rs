//! The format level: one version number for everything that a node may write, on disk and on the bus. The
//! rules are in docs/internals/formats.md.

use core::fmt;
use core::sync::atomic::{AtomicBool, Ordering};

/// The end of every error message about data that a later version has written.
pub const NEEDS_NEWER: &str = "nothing is damaged, but this needs a newer holdfast";
/// The error text for a feature that needs a higher format level than the cluster has.
pub const UPGRADE_UNFINISHED: &str =
    "this feature is disabled until the upgrade is finished: first run `holdfast upgrade finish`";

/// A version number for all the formats that a cluster or a standalone node writes. A program can read all
/// levels up to [`Self::newest`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct FormatLevel(pub u16);

static IS_LATER_PLAYED: AtomicBool = AtomicBool::new(false);

impl FormatLevel {
    /// The formats of version 1.0.
    pub const FIRST: Self = Self(1);
    /// Version 1.1: JSON documents, and with them the definitions of indexes.
    pub const DOCUMENTS: Self = Self(2);
    /// Version 1.1: the registry holds the members' availability zones.
    pub const AVAILABILITY_ZONES: Self = Self(2);
    /// Version 1.1: the messages with which nodes test the network path to a master (echoes).
    pub const ECHOES: Self = Self(2);
    /// Version 1.1: a node ends the subscriptions to shard channels whose slots have left its shard, so
    /// messages of these channels need not go to other shards.
    pub const SHARD_MESSAGES: Self = Self(2);
    /// Version 1.1: the registry marks the shards that an operator has drained.
    pub const DRAINED_SHARDS: Self = Self(2);
    /// Version 1.1: the mutation and the encoded values of extension types.
    pub const EXTENSION_TYPES: Self = Self(2);
    /// Version 1.1: the session notes in the log, and the messages with which a forwarded session is resumed
    /// after an election.
    pub const RESUMED_SESSIONS: Self = Self(2);
    /// Version 1.1: the members of a replica set accept proxies.
    pub const PROXIES: Self = Self(2);
    /// Version 1.1: the directive `maxdata`. An older member would ignore it, and run out of memory.
    pub const MAXDATA: Self = Self(2);
    const NEWEST: Self = Self::DOCUMENTS;
    /// The level of the later version that tests simulate.
    pub const PLAYED: Self = Self(Self::NEWEST.0 + 1);

    /// The newest level that this program knows.
    pub fn newest() -> Self {
        if Self::is_later_played() { Self::PLAYED } else { Self::NEWEST }
    }

    /// Makes this process act as a later version, with a new opcode, a new field of gossip and a new change
    /// of the registry. Only the tests' own program calls this function. It has no effect in a release build.
    pub fn play_later() {
        IS_LATER_PLAYED.store(true, Ordering::Relaxed);
    }

    /// Whether [`Self::play_later`] is in effect.
    #[inline(always)]
    pub fn is_later_played() -> bool {
        cfg!(debug_assertions) && IS_LATER_PLAYED.load(Ordering::Relaxed)
    }
}

impl fmt::Display for FormatLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
