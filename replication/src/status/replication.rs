//! The connections between a master and its replicas, as shown to clients.

use std::net::SocketAddr;

use holdfast_cluster::in_sync::OutOfSyncReason;
use holdfast_ids::{Lsn, NodeId};

/// A replica as its master sees it.
#[derive(Clone, Debug)]
pub struct ReplicaInfo {
    /// The replica.
    pub node: NodeId,
    /// The address of the replica's port for clients.
    pub address: SocketAddr,
    /// Whether the replica receives the log: it is connected and not getting a full copy.
    pub online: bool,
    /// The replica has not acknowledged all of the log, and has made no progress for more than
    /// `replica-lag-max`. It may still be in the in-sync set.
    pub is_late: bool,
    /// The LSN up to which the replica has written its log to the kernel.
    pub written_lsn: Lsn,
    /// The LSN up to which the replica's log is on disk.
    pub durable_lsn: Lsn,
    /// The LSN up to which the replica has applied its log.
    pub applied_lsn: Lsn,
    /// Milliseconds since the replica's last message.
    pub lag_ms: u64,
}

/// What a write has to wait for before it is acknowledged, and the state of each replica.
#[derive(Clone, Debug, Default)]
pub struct SyncState {
    /// What a write waits for at this node. `None` if no write is acknowledged, because this node is not
    /// master now.
    pub own: Option<OwnPart>,
    /// The total time, in ms, for which writes have waited for this node's own log since the node started.
    pub waited_for_disk_ms: u64,
    /// The replicas of the shard, connected or not.
    pub replicas: Vec<ReplicaSync>,
}

/// What a write waits for at the master itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OwnPart {
    /// The record has to be handed to the kernel.
    Log,
    /// The record has to be on the disk.
    Disk,
}

/// A replica's state with respect to the in-sync set.
#[derive(Clone, Debug)]
pub struct ReplicaSync {
    /// The replica.
    pub node: NodeId,
    /// Whether the replica is in the in-sync set.
    pub in_sync: bool,
    /// Whether writes wait for the replica, because it is in the in-sync set or is about to be added.
    pub waited_for: bool,
    /// The state of the replica's connection.
    pub link: LinkState,
    /// The number of bytes of the log that the replica has not acknowledged.
    pub owes_bytes: u64,
    /// Approximate age of the oldest unacknowledged byte, in ms.
    pub owes_ms: u64,
    /// The total time, in ms, for which writes have waited for this replica since this node started.
    pub waited_ms: u64,
    /// Why the replica is out of the in-sync set, and since when (wall clock, ms). This is `None` while it is
    /// in the set.
    pub absent: Option<(OutOfSyncReason, u64)>,
}

/// The state of a replica's connection to its master.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LinkState {
    /// Not connected.
    Connecting,
    /// A full copy is under way.
    Copying,
    /// The replica receives the log.
    Streaming,
}

impl LinkState {
    /// The state's name in the reply of ROLE.
    pub fn name(self) -> &'static str {
        match self {
            Self::Connecting => "connect",
            Self::Copying => "sync",
            Self::Streaming => "connected",
        }
    }

    /// Whether INFO shows `master_link_status:up`.
    pub fn is_up(self) -> bool {
        self == Self::Streaming
    }

    /// Whether INFO shows `master_sync_in_progress:1`.
    pub fn is_copying(self) -> bool {
        self == Self::Copying
    }
}

/// A replica's connection to its master.
#[derive(Clone, Debug)]
pub struct MasterLink {
    /// The address of the master's port for clients.
    pub address: SocketAddr,
    /// The state of the connection.
    pub state: LinkState,
    /// The LSN up to which this node has applied its log.
    pub applied_lsn: Lsn,
    /// Milliseconds since the master's last message.
    pub last_io_ms: u64,
}

/// How this master's replicas caught up with its log, counted since the start (`sync_full` and others in
/// INFO).
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct CatchUps {
    /// Catch-ups by a full copy. An interrupted copy that continues counts once.
    pub full: u64,
    /// Catch-ups by streaming only the missing part of the log.
    pub partial: u64,
    /// Full copies for replicas that had a log of their own from which they could not continue.
    pub partial_refused: u64,
}
