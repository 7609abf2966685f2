//! The inputs and outputs of `Cluster::step`. The crate's front page lists the driver's duties.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use holdfast_ids::{Epoch, Incarnation, LogPoint, NodeId, Zone};

use crate::change::{Change, NodeAddress, Refusal};
use crate::events::Event;
use crate::in_sync::WriteAck;
use crate::join::Target;
use crate::message::{LogReport, Message, SyncedLog, Whereabouts};
use crate::registry::Registry;
use crate::view::View;

/// The configuration directives that the core depends on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Settings {
    /// `cluster-node-timeout` as this node is configured. The cluster uses the longest value of its members
    /// ([`crate::durations`]).
    pub node_timeout_ms: u64,
    /// `cluster-lease-time` as this node is configured. The cluster uses the longest value here, too.
    pub lease_ms: u64,
    /// `cluster-require-full-coverage`.
    pub require_full_coverage: bool,
    /// `cluster-replica-validity-factor`; with 0 a replica may win an election however long its stream has
    /// been down.
    pub replica_validity_factor: u64,
    /// `write-ack`: when this node acknowledges writes as a master. Its driver has the shard's register
    /// record it, and elections follow the register.
    pub write_ack: WriteAck,
    /// `cluster-rebalance-masters`. Only the setting of the metadata leader has an effect.
    pub rebalance_masters: bool,
    /// `cluster-rebalance-slots-delay`: for how long the cluster has to be well, and no other slots may have
    /// moved, before slots move by themselves. `None`: they do not (`cluster-rebalance-slots no`). Only the
    /// setting of the metadata leader has an effect.
    pub rebalance_slots_after_ms: Option<u64>,
    /// `cluster-migration-barrier`: how many replicas a master keeps when one of them moves to a master that
    /// has none. `None`: none of them moves (`cluster-allow-replica-migration no`).
    pub migration_barrier: Option<usize>,
    /// `unclean-failover`. A master has this setting copied to its shard's register.
    pub unclean_failover: bool,
    /// A log that is shorter than before its node's last start may lack acknowledged writes. Off only where a
    /// simulation shows that another rule against such logs is needed.
    pub compares_logs: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            node_timeout_ms: 4000,
            lease_ms: 900,
            require_full_coverage: true,
            replica_validity_factor: 10,
            write_ack: WriteAck::Local,
            rebalance_masters: false,
            rebalance_slots_after_ms: None,
            migration_barrier: None,
            unclean_failover: false,
            compares_logs: true,
        }
    }
}

/// What this node reports about itself. The core has the registry updated when it differs
/// (`Change::UpdateNode`).
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct OwnRecord {
    /// Its addresses and ports. While `ip` is empty the registry keeps the one it has.
    pub address: NodeAddress,
    /// `cluster-zone`; when it is empty, the address is the zone.
    pub zone: Zone,
    /// The number of this start.
    pub incarnation: Incarnation,
    /// `cluster-replica-no-failover`.
    pub no_failover: bool,
    /// The starts that this one follows ([`crate::StartClaim::follows`]).
    pub follows: Vec<Incarnation>,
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
    /// TAKEOVER ACCEPT-LOSS: this node leads although it lacks acknowledged writes, because no member that
    /// may have them can be reached.
    AcceptLoss {
        /// Nothing happens. The answer says whether it would.
        only_asks: bool,
    },
    /// This node is a master that is about to stop. It asks its best replica to take over, preferably one
    /// that is in sync.
    MasterStops,
}

/// One input of the core.
#[derive(Clone, PartialEq, Debug)]
pub enum Input {
    /// Time has passed. To be fed every 100 ms or so, and no later than [`Outputs::wake_at_ms`].
    Tick,
    /// A message arrived.
    Received {
        /// The message.
        message: Box<Message>,
        /// The address from which the connection came. It replaces an address that the sender does not know
        /// itself.
        from_ip: Option<String>,
    },
    /// The gossip connection to a node came up or went down. CLUSTER NODES shows it, and
    /// [`Outputs::reconnect`] names only nodes with a connection.
    Link {
        /// The node.
        node: NodeId,
        /// It is up.
        connected: bool,
    },
    /// The members that were found at other addresses than those in the registry. Fed every second.
    Moved(Vec<Whereabouts>),
    /// The host of a node refused a connection to the node's bus port. Fed each time this happens.
    ConnectionRefused(NodeId),
    /// A message could not be sent to a [`Destination::Address`], because the connection failed.
    Unreached {
        /// The address.
        target: Target,
        /// Why, for people.
        why: String,
        /// Another attempt would fail in the same way: no process listens there, or the node there refuses
        /// this one.
        is_final: bool,
    },
    /// The driver could not do what [`Event::Join`] asked for. The event comes again.
    JoinFailed,
    /// This process was started on a copy of the directory of a node that runs. It takes part in nothing from
    /// now on.
    IsCopy,
    /// The registry after the newest change applied. Versions may be skipped; an older one is ignored.
    Registry(Arc<Registry>),
    /// The leader of the metadata group, as far as this node's Raft knows.
    Leader(Option<NodeId>),
    /// The nodes whose votes count in the metadata group's Raft. They follow the registry's voters.
    Voting(Arc<BTreeSet<NodeId>>),
    /// Whether this node can vote in the metadata group. It cannot when its Raft has stopped, and should not
    /// when it is about to stop.
    CanVote(bool),
    /// Where this node's own log stands. Fed after a fence or role was carried out, and every 100 ms or so.
    Log(LogReport),
    /// Writes are held for the handover at `epoch`: the log ends at `end` and stays there.
    WritesPaused {
        /// The handover's epoch, from [`Event::PauseWrites`].
        epoch: Epoch,
        /// The log's end.
        end: LogPoint,
    },
    /// What [`crate::Cluster::to_remember`] gave last before this start. Fed before any message.
    Remembered(BTreeMap<NodeId, SyncedLog>),
    /// Whether this node holds any key. A node that does joins no other cluster.
    HoldsKeys(bool),
    /// CLUSTER MEET. Answered at once; the core goes on trying for the node timeout, or until no attempt can
    /// succeed.
    Meet(Target),
    /// CLUSTER FAILOVER on this node, or a master's request to be replaced. The answer says whether the
    /// failover begins.
    Failover(Failover),
    /// This node's address, zone or flags changed (CONFIG SET, or the node learned its own address).
    OwnRecord(OwnRecord),
    /// A directive changed (CONFIG SET).
    Settings(Settings),
}

/// The receiver of a message.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Destination {
    /// A member, at the address that the registry has for it.
    Node(NodeId),
    /// An address at which no member is known yet.
    Address(Target),
}

/// A message to send. A lost message does no harm, so the driver should not wait or queue long for one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Send {
    /// The receiver.
    pub to: Destination,
    /// The message.
    pub message: Message,
}

/// What the driver has to do now, in the order of the fields.
#[derive(Clone, Default, Debug)]
pub struct Outputs {
    /// A new snapshot to publish; `None` while the previous one still holds.
    pub view: Option<Arc<View>>,
    /// What the driver has to carry out, and news for the log file.
    pub events: Vec<Event>,
    /// Changes to propose to the metadata group through its leader. The registry shows whether they were
    /// accepted. A refusal means that another proposal came first. A second later the core proposes again
    /// what is still needed.
    pub propose: Vec<Change>,
    /// Gossip connections to drop and dial anew before anything is sent: they may be dead without an error.
    pub reconnect: Vec<NodeId>,
    /// Where members say that they, or others, are. A hello with the member's id has to prove it.
    pub found: Vec<Whereabouts>,
    /// Messages to send.
    pub send: Vec<Send>,
    /// The answer to [`Input::Meet`] or [`Input::Failover`].
    pub answer: Option<Result<(), Refusal>>,
    /// Until when this node may serve as master, by the driver's clock. The server compares it with the time
    /// at which a read was done.
    pub lease_until_ms: u64,
    /// Most voters do not answer this node. It should not lead the metadata group then, because it would
    /// notice no failure.
    pub is_cut_off: bool,
    /// The latest time for the next [`Input::Tick`].
    pub wake_at_ms: u64,
}
