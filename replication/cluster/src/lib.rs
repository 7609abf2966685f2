#![no_std]
//! holdfast's cluster core: gossip, failure detection, the metadata state machine and promotion, written as
//! plain state machines. It uses no socket, clock, file, task or random source: the caller passes the time
//! and a random seed as arguments.
//!
//! There are two state machines:
//! * [`Registry::apply`] is the metadata group's state machine. Every node applies the same [`Change`]s in
//!   the order of the group's log, so all nodes hold the same registry. The node that proposed a change gets
//!   its [`Outcome`].
//! * [`Cluster::step`] is one node's part in the cluster. It watches the other nodes and returns what to
//!   propose and which messages to send. It never changes the registry; the driver passes each new one to it.
//!
//! **Gossip suspects, the metadata group decides**: nothing in `step` changes which node owns or leads
//! anything. Only a committed change does.
//!
//! # The driver's duties
//!
//! The driver (the bus thread) owns the sockets and the clock. Around one [`Cluster`] it does this:
//! 1. Start: call `Cluster::new(me, myself, settings, registry, seed)` with the registry from the metadata
//!    log, then pass in a `Tick`. On a fresh data directory, first let the node's own single-voter metadata
//!    group commit [`Change::Found`].
//! 2. Pass in `Tick` every 100 ms, [`Input::Received`] for each gossip message, [`Input::Registry`] whenever
//!    the metadata state machine has applied something, and [`Input::Leader`] when Raft's leader changes.
//!    Pass in the [`Input::Log`] of this node's log every 100 ms, and at once after a fence or role was
//!    carried out. Pass in [`Input::Delays`] before each tick, [`Input::HoldsKeys`] when it changes, and
//!    [`Input::OwnRecord`] when this node learns its own address (the local address of a bus connection will
//!    do). `now_ms` is a monotonic clock that starts well above 0 (0 means "never" in [`Liveness`]). Call
//!    [`Cluster::set_own_clocks`] before each step.
//! 3. Act on [`Outputs`] field by field: publish the view, log the events, carry out the [`Action`]s,
//!    propose, send, answer. A message to a node goes to the address that the registry has for it; a message
//!    that cannot be sent is dropped. Changes are proposed through the metadata leader (forwarded if that is
//!    another node).
//! 4. Pass in admin requests as [`Input::Asked`]. The display text of an [`AdminError`] is the text of the
//!    error reply.
//!
//! # Where each decision is made
//!
//! | question | module |
//! |---|---|
//! | Who may win an election? | [`election::promotion`] |
//! | May a master begin to lead after a start? | [`election::may_begin`]; for a restored older directory: `machine/older_directories.rs` |
//! | May this node serve now? | [`election::lease`] |
//! | Are this node's ACL users current? When is an ACL change answered? | [`machine::users_lease`] |
//! | Who is in sync? | [`in_sync::steadiness`], [`in_sync`], [`in_sync::keeper`]; when it is proposed: `machine/in_sync_set.rs` |
//! | Whose fault are slow writes? What does a sick node give up? | `machine/diagnosis.rs`, `machine/retreat.rs` |
//! | Who may leave, or be forgotten? | [`membership::departure`], step by step in `machine/departures.rs` |
//! | What time is it? | [`gossip::cluster_time`] |
//! | Who may join? | [`membership::join`] |
//! | Is this process the node that it claims to be? | [`membership::starts`] |
//!
//! # Raft's membership
//!
//! [`Registry::voters`] says which nodes should vote, and the metadata leader's core keeps them spread over
//! the machines and passes votes on from nodes that cannot vote any more. In a large cluster it also chooses
//! [`Registry::learners`], and only voters and learners are in the group. Raft's own membership follows:
//! whenever an applied registry differs from it, the leader's adapter makes every node of
//! [`Registry::is_in_group`] at least a learner. It changes Raft's voters to those of the registry as soon as
//! [`Registry::group_may_follow`]. The core learns Raft's voters through `Input::Voting`, and waits for them
//! to follow before it retires former voters or lets a voter leave.
//!
//! # A failover, step by step
//!
//! 1. A voter's pings go unanswered for the node timeout. The voter reports [`Event::Suspected`] and tells
//!    the other voters at once.
//! 2. A majority of voters suspects the node: [`Event::Failed`], which the voters broadcast.
//! 3. The metadata leader's core proposes [`Change::BeginElection`].
//! 4. Once that is committed, every member of the shard gets [`Action::Fence`]. Its driver stops taking
//!    frames of the old epoch and passes in a `LogReport` with `fence` at the new one. Gossip carries these
//!    positions to the leader.
//! 5. When all living members have answered, or after a time limit, the leader proposes [`Change::Promote`]
//!    of the freshest member. It waits until the old master can no longer serve ([`election::lease`]).
//! 6. Once that is committed, every member of the shard gets [`Action::Role`].
//!
//! Everything needed to go on is in the registry and in the positions that members repeat with each message,
//! so a new metadata leader can finish a failover that another one began.
//!
//! # A planned failover
//!
//! 1. [`AdminRequest::Failover`] on the replica leads to [`Change::BeginHandover`].
//! 2. The master gets [`Action::PauseWrites`], answers with [`Input::WritesPaused`] and tells the replica
//!    where its log ends.
//! 3. When the replica has applied the log up to that end, as its `LogReport` shows, it proposes
//!    [`Change::Promote`].
//! 4. Both get [`Action::Role`], and the old master gets [`Action::ResumeWrites`].
//!
//! When this takes too long, [`Change::AbortHandover`] and the promotion compete for one shard config, and
//! writes resume only after the abort was committed.
//!
//! # Not here
//!
//! The encoding of messages (`replication/net/src/wire`), Raft (`replication/raft`), the log.
extern crate alloc;
#[cfg(test)]
extern crate std;

/// How far replicas have acknowledged the log, and which of them should be in the in-sync set.
pub mod in_sync;
/// The metadata state machine: members, slots, shard configs and voters; `apply(Change) → Outcome`.
pub mod registry;
/// Messages between nodes, failure detection, and the view that clients get.
pub mod gossip;
/// Decides which member leads a shard: leases, elections and handovers.
pub mod election;
/// Nodes that join, restart and leave.
pub mod membership;
/// The inputs, outputs and settings of the core.
pub mod interface;
/// Slot migration: plans, the queue, and outcomes.
pub mod slots;
/// `Cluster::step(now, Input) → Outputs`.
pub mod machine;

#[cfg(test)]
mod testing;
#[cfg(test)]
mod scenarios;

pub use gossip::cluster_time::OwnClocks;
pub use gossip::message::{
    Body, Header, JoinRequest, LogReport, MeetRefusal, Message, MessageCounts, MessageKind, NodeReport,
    SyncedLog, Whereabouts,
};
pub use gossip::view::{
    ClusterStats, DownReason, Health, Liveness, NodeView, Owner, Routes, ShardRoute, ShardView, View,
};
pub use in_sync::keeper::InSyncKeeper;
pub use in_sync::{Ack, SetChange, WriteAck};
pub use interface::actions::{Action, Done, Job, Role, SlotContents, Work};
pub use interface::events::Event;
pub use interface::requests::{AdminError, AdminRequest, Failover, ProposalError, Ticket};
pub use interface::{Destination, GroupPart, Input, Outputs, OwnRecord, Send, Settings};
pub use machine::Cluster;
pub use membership::join::Target;
pub use membership::starts::{KnownStart, Verdict};
pub use registry::Registry;
pub use registry::change::{Change, Expected, NodeAddress, NodeRecord, Outcome, Refusal, SetMember};
pub use registry::delta::{RegistryDelta, RegistryHistory};
pub use registry::durations::Durations;
pub use registry::obstacle::Obstacle;
pub use registry::shard_config::{Pending, ShardConfig};
pub use registry::slot_table::SlotTable;
pub use registry::start_claim::StartClaim;
