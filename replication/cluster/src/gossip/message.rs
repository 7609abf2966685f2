//! The messages that nodes exchange over the gossip connections, as plain data. `replication/net/src/wire`
//! encodes them. Times are sent as ages in milliseconds, so that the nodes' clocks need not agree. Only
//! [`PongClocks`] contains clock readings.

use alloc::string::String;
use alloc::vec::Vec;

use holdfast_ids::{ClusterId, Epoch, Incarnation, LogPoint, Lsn, NodeId, ShardId, SlotRange};

use crate::registry::change::{NodeAddress, NodeRecord};
use crate::registry::obstacle::Obstacle;

/// The positions of a node's log for its shard. The driver reports this node's positions, and the positions
/// of other nodes arrive with every message.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct LogReport {
    /// The shard whose log this is. Positions are ignored when the registry has the node in another shard.
    pub shard: ShardId,
    /// The node rejects log records from masters of epochs below this one. An election raises this value, so
    /// it shows whether the positions were reported before or after an election began.
    pub fence: Epoch,
    /// The log's end as handed to the kernel, and the epoch of its last record.
    pub written: LogPoint,
    /// The end of what is known to be synced to the disk.
    pub durable_lsn: Lsn,
    /// The end of what has been applied, which is what readers see.
    pub applied_lsn: Lsn,
    /// The log and the slot snapshots together hold all of the shard's data. This is false during an
    /// unfinished full copy. A node without all of the data is never promoted.
    pub whole: bool,
    /// `whole` is false only because the node's directory is an outdated copy. In that case `written` still
    /// shows how recent the node's data are.
    pub outdated: bool,
    /// The node's slot snapshots are damaged or outdated, and their data is not in memory. Only the node
    /// itself knows this, because messages do not carry this field.
    pub damaged: bool,
    /// The log is sure to contain everything that this node ever acknowledged, because it has not lost its
    /// end in a restart and was not discarded for a new full copy. If this is false, the log may lack
    /// acknowledged writes.
    pub trusted: bool,
    /// On a replica: how long its log stream from the master has been down. 0 while it is up, and on a
    /// master. `u64::MAX` until a new replica has caught up for the first time, so that it is too stale for
    /// an election.
    pub stream_down_ms: u64,
    /// The node could become master: its log accepts records, no thread that serves clients hangs, and most
    /// voters answer it. Otherwise it wins no election.
    pub can_write: bool,
    /// The node has synced its log before every acknowledgement. So its log contains all acknowledged
    /// records, even if `trusted` is false after a power cut.
    pub synced: bool,
    /// The node would be a poor master, because its process or its disk has often stalled recently, or its
    /// network link has delayed writes.
    pub stalls: bool,
    /// The state of the node's network link. The cluster core sets this field, not the driver.
    pub link: LinkReport,
    /// The node's disk is full, has failed or hangs. This is one of several reasons for `can_write` to be
    /// false.
    pub disk_fails: bool,
}

/// What a node knows about its own network link, and about other passing causes of slow service.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct LinkReport {
    /// The node's replies or full copies have recently saturated its machine's link, which delays all nodes
    /// on that machine.
    pub is_full: bool,
    /// Set while the node is a master whose writes wait for its only replica. That replica then tests its own
    /// link with a third machine. The value is the usual round trip from there to that machine by way of the
    /// master, in ms. A replica that has started on a link that was slow already knows no such reference.
    pub detour_round_trip_ms: Option<u64>,
    /// Several of the node's tests of its link with a third machine have failed lately.
    pub is_unreliable: bool,
    /// The node's process or disk has often paused lately. Unlike [`LogReport::stalls`], this does not
    /// outlast a fault of the link by minutes.
    pub has_pauses: bool,
    /// The node is still building the search indexes that it lost by a start or a full copy, or cannot build
    /// them. No master is moved to it automatically meanwhile. Elections and sick masters ignore this.
    pub restores_indexes: bool,
    /// The node's tests of new connections fail with two other machines.
    pub lacks_new_connections: bool,
}

impl LogReport {
    /// Whether this is a new log that `holdfast salvage` has created, and that contains no record yet.
    pub fn is_salvaged(&self) -> bool {
        self.written == LogPoint::default() && self.durable_lsn > Lsn::ZERO
    }
}

/// The position up to which a node's log was durable, as reported to another node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SyncedLog {
    /// The shard whose log it was.
    pub shard: ShardId,
    /// The durable LSN, paired with the epoch of the log's last written record. That epoch may begin above
    /// the durable LSN.
    pub end: LogPoint,
}

impl LogReport {
    /// The position up to which this log is synced to disk. Returns `None` if the node does not have the
    /// shard's complete data.
    pub fn synced(&self) -> Option<SyncedLog> {
        let end = LogPoint { lsn: self.durable_lsn.min(self.written.lsn), ..self.written };
        self.whole.then_some(SyncedLog { shard: self.shard, end })
    }

    /// Whether this log lacks records that were once synced to disk. A power cut cannot lose synced records,
    /// so in that case the node's directory is an outdated copy.
    pub fn lacks(&self, synced: SyncedLog) -> bool {
        self.shard == synced.shard
            && self.written.epoch <= synced.end.epoch
            && self.written.lsn < synced.end.lsn
    }

    /// How fresh this member's data are, for comparisons: where its log ends, and among equals how much of
    /// the log it has applied. A member that has applied more can become master sooner.
    pub fn freshness(&self) -> (LogPoint, Lsn) {
        // Records can be applied before they are written, so cap `applied_lsn` at the written LSN.
        (self.written, self.applied_lsn.min(self.written.lsn))
    }
}

/// Where the bus of a member was found.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeLocation {
    /// The member.
    pub node: NodeId,
    /// The member's IP address. When the sender of a message describes itself, this may also be a host name,
    /// or empty.
    pub ip: String,
    /// The port of its bus.
    pub bus_port: u16,
}

/// The part that all messages have in common, which describes the sender and its view of the cluster.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Header {
    /// The sender's cluster. Messages of another cluster are dropped, except those about joining.
    pub cluster: ClusterId,
    /// The sender.
    pub sender: NodeId,
    /// Identifies the sender's current process start.
    pub incarnation: Incarnation,
    /// Version of the sender's registry ([`crate::Registry::version`]).
    pub registry_version: u64,
    /// The sender's shard's epoch (Redis's configEpoch).
    pub epoch: Epoch,
    /// The highest epoch the sender knows (Redis's currentEpoch).
    pub current_epoch: Epoch,
    /// The sender is its shard's master, as far as it knows.
    pub is_master: bool,
    /// The sender can vote in the metadata group: its Raft runs, and it is not about to stop.
    pub can_vote: bool,
    /// The positions of the sender's log, or `None` while the sender does not know them yet.
    pub positions: Option<LogReport>,
    /// On a ping: a token that the answer carries back. Only the ping's sender can interpret it.
    pub ping_token: u64,
    /// On a pong: the token of the answered ping, if the sender grants the receiver a lease. The lease begins
    /// at the time when that ping was sent ([`crate::election::lease`]).
    pub grants: Option<u64>,
    /// On a pong: the durable log position that the receiver reported before its restart. This is set only if
    /// the receiver's log is now shorter than that position.
    pub remembers: Option<LogPoint>,
    /// Version of the ACL users on the sender ([`crate::registry::stored_users`]).
    pub users_version: u64,
    /// On a pong: the token of the answered ping, if the sender is a voter and confirms that the receiver's
    /// ACL users are at least as new as its own ([`crate::machine::users_lease`]).
    pub confirms_users: Option<u64>,
    /// On a pong: the sender's clocks. Version 1.0 sends none.
    pub clocks: Option<PongClocks>,
}

/// The time at which a node answered a ping, in milliseconds since 1970 ([`super::cluster_time`]).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PongClocks {
    /// The token of the answered ping.
    pub ping_token: u64,
    /// The time by the clock of the sender's machine.
    pub machine_ms: u64,
    /// The median of the voters' clocks, if the sender knows at least three of them.
    pub median_ms: Option<u64>,
}

/// What a node reports about another one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NodeReport {
    /// The node.
    pub node: NodeId,
    /// Milliseconds since the sender last heard from the node; `u64::MAX` when it never did.
    pub idle_ms: u64,
    /// The sender suspects the node (PFAIL) or counts it as failed (FAIL).
    pub suspected: bool,
}

/// What a node says about itself when it wants to form one cluster with another node (CLUSTER MEET).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JoinRequest {
    /// The sender's node record. The shard in the record is the one that the sender has founded.
    pub node: NodeRecord,
    /// The epoch of the sender's shard.
    pub epoch: Epoch,
    /// The slots that are assigned to the sender.
    pub claims: Vec<SlotRange>,
    /// The sender is its cluster's only node and holds no keys, so it can give up its cluster and join
    /// another one.
    pub may_join: bool,
    /// Identifies this CLUSTER MEET. The answer contains the same token.
    pub token: u64,
    /// The join is automatic and was not requested by an operator: the sender has `cluster-auto-join`, and
    /// was told that the cluster has a place for it.
    pub is_automatic: bool,
}

/// What an empty node with `cluster-auto-join` says about itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Enquiry {
    /// The address of the enquiring node.
    pub address: NodeAddress,
    /// Whether clients of the enquiring node need no password ([`crate::Settings::is_open`]).
    pub is_open: bool,
    /// For how long the enquiring node has been running.
    pub ran_ms: u64,
}

/// Why a Meet is refused.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MeetRefusal {
    /// Neither node can leave its cluster, because each of them holds keys or has other members in its
    /// cluster.
    TwoClusters,
    /// A living member has the id of the node that asked.
    IdTaken,
    /// The refusing node has this `replica-set`, and the other node's differs.
    OtherReplicaSet(Option<String>),
    /// The node asked to join automatically, but the cluster no longer has a place for it, for this reason.
    NoVacancy(Obstacle),
}

/// The content of a message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Body {
    /// Asks whether the receiver is alive, and reports on other nodes. Answered by a [`Body::Pong`].
    Ping(Vec<NodeReport>),
    /// Answers a ping, and reports on other nodes.
    Pong(Vec<NodeReport>),
    /// A majority of the voters suspects the node that this message names (FAIL).
    Fail {
        /// The node.
        node: NodeId,
    },
    /// CLUSTER MEET: proposes to form one cluster. The sender joins the receiver's cluster if it can;
    /// otherwise it asks the receiver to join its own.
    Meet(JoinRequest),
    /// The receiver is now a member of the sender's cluster.
    Welcome {
        /// The token of the Meet.
        token: u64,
        /// Members that the receiver can contact, voters first.
        seeds: Vec<NodeRecord>,
    },
    /// Neither node can join the other's cluster.
    MeetRefused {
        /// The token of the Meet.
        token: u64,
        /// The reason.
        why: MeetRefusal,
    },
    /// The master has paused writes for the handover at this epoch, and its log ends at `end`.
    HandoverReady {
        /// The shard.
        shard: ShardId,
        /// The handover's epoch.
        epoch: Epoch,
        /// The end of the master's log. No write beyond it is acknowledged before the handover ends.
        end: LogPoint,
    },
    /// A voter knows of an election and grants the old master no more leases ([`crate::election::lease`]).
    LeaseWithheld {
        /// The shard.
        shard: ShardId,
        /// The election's epoch.
        epoch: Epoch,
        /// Milliseconds since the voter last granted the old master a lease.
        idle_ms: u64,
    },
    /// The sender's address, and the addresses of members that it found somewhere other than the registry
    /// says.
    Addresses(Vec<NodeLocation>),
    /// During an election, a voter forwards the newest header of a member whose messages do not reach the
    /// metadata leader.
    PassedOn(Header),
    /// An empty node asks a seed node whether it could join the cluster. The question changes no state.
    Enquiry(Enquiry),
    /// Answers an enquiry.
    Vacancy {
        /// Where to send the Meet.
        seed: NodeLocation,
        /// The reason why a request to join would be refused, if there is one.
        obstacle: Option<Obstacle>,
    },
}

/// A message between two nodes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Message {
    /// Describes the sender and its view of the cluster.
    pub header: Header,
    /// The content.
    pub body: Body,
}

/// The kinds of messages, for counting.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum MessageKind {
    /// [`Body::Ping`]
    Ping,
    /// [`Body::Pong`]
    Pong,
    /// [`Body::Meet`], [`Body::Welcome`], [`Body::MeetRefused`], [`Body::Enquiry`], [`Body::Vacancy`]
    Meet,
    /// [`Body::Fail`]
    Fail,
    /// [`Body::HandoverReady`]
    Handover,
    /// [`Body::LeaseWithheld`], [`Body::PassedOn`]
    Lease,
    /// [`Body::Addresses`]
    Addresses,
}

impl MessageKind {
    /// All kinds, in the order of [`MessageCounts`].
    pub const ALL: [Self; 7] =
        [Self::Ping, Self::Pong, Self::Meet, Self::Fail, Self::Handover, Self::Lease, Self::Addresses];

    /// The name in CLUSTER INFO's `cluster_stats_messages_<name>_sent`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ping => "ping",
            Self::Pong => "pong",
            Self::Meet => "meet",
            Self::Fail => "fail",
            Self::Handover => "mfstart",
            // Use the name of Redis's most similar message, in which a voter agrees that a master may be
            // replaced.
            Self::Lease => "auth-ack",
            Self::Addresses => "update",
        }
    }
}

impl Body {
    /// The kind under which the message is counted.
    pub fn kind(&self) -> MessageKind {
        match self {
            Self::Ping(_) => MessageKind::Ping,
            Self::Pong(_) => MessageKind::Pong,
            Self::Meet(_)
            | Self::Welcome { .. }
            | Self::MeetRefused { .. }
            | Self::Enquiry(_)
            | Self::Vacancy { .. } => MessageKind::Meet,
            Self::Fail { .. } => MessageKind::Fail,
            Self::HandoverReady { .. } => MessageKind::Handover,
            Self::LeaseWithheld { .. } | Self::PassedOn(_) => MessageKind::Lease,
            Self::Addresses(_) => MessageKind::Addresses,
        }
    }
}

/// The number of messages of each kind.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct MessageCounts([u64; MessageKind::ALL.len()]);

impl MessageCounts {
    /// Counts one message.
    pub fn count(&mut self, kind: MessageKind) {
        self.0[kind as usize] += 1;
    }

    /// How many messages of this kind were counted.
    pub fn of(&self, kind: MessageKind) -> u64 {
        self.0[kind as usize]
    }

    /// The counts above zero, with the names that CLUSTER INFO shows.
    pub fn by_name(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        MessageKind::ALL.into_iter().map(|kind| (kind.name(), self.of(kind))).filter(|(_, count)| *count > 0)
    }

    /// How many messages of all kinds were counted.
    pub fn total(&self) -> u64 {
        self.0.iter().sum()
    }
}
