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
//!   propose and which messages to send. It never changes the registry. The driver passes in each new
//!   registry.
//!
//! **Gossip suspects, the metadata group decides**: nothing in `step` changes which node owns a slot or is
//! master. Only a committed change does.
//!
//! # The driver's duties
//!
//! The driver (the bus thread) owns the sockets and the clock. It drives one [`Cluster`] as follows:
//! 1. Start: call `Cluster::new(me, myself, settings, registry, seed)` with the registry from the metadata
//!    log, then pass in a `Tick`. On a fresh data directory, first let the node's own single-voter metadata
//!    group commit [`Change::Found`].
//! 2. Pass in `Tick` every 100 ms, [`Input::Received`] for each gossip message, [`Input::Registry`] whenever
//!    the metadata state machine has applied something, and [`Input::Leader`] when Raft's leader changes.
//!    Pass in the [`Input::Log`] of this node's log every 100 ms, and at once after an election fence was
//!    raised or a role was changed. Pass in [`Input::Delays`] before each tick, [`Input::HoldsKeys`] when its
//!    value changes, and [`Input::OwnRecord`] when this node learns its own address (the local address of a
//!    bus connection is sufficient). `now_ms` is a monotonic clock that starts well above 0 (0 means "never"
//!    in [`Liveness`]). Call [`Cluster::set_own_clocks`] before each step.
//! 3. Act on [`Outputs`] field by field: publish the view, log the events, carry out the [`Action`]s,
//!    propose the changes, send the messages, and answer the requests. A message to a node goes to that
//!    node's address in the registry. A message that cannot be sent is dropped. Changes are proposed through
//!    the metadata leader, and are forwarded if the leader is another node.
//! 4. Pass in admin requests as [`Input::Asked`]. The display text of an [`AdminError`] is the text of the
//!    error reply.
//!
//! # Where each decision is made
//!
//! | question | module |
//! |---|---|
//! | Who may win an election? | [`election::promotion`] |
//! | May a node begin to act as master after a start? | [`election::may_begin`]; for a restored older directory: `machine/older_directories.rs` |
//! | May this node serve now? | [`election::lease`] |
//! | Are this node's ACL users current? When is an ACL change answered? | [`machine::users_lease`] |
//! | Who is in sync? | [`in_sync::steadiness`], [`in_sync`], [`in_sync::keeper`]; when a change is proposed: `machine/in_sync_set.rs` |
//! | Which node is at fault when writes are slow? From which roles does a faulty node step down? | `machine/diagnosis.rs`, `machine/retreat.rs` |
//! | Who may leave, or be forgotten? | [`membership::departure`], step by step in `machine/departures.rs` |
//! | What time is it? | [`gossip::cluster_time`] |
//! | Who may join? | [`membership::join`] |
//! | Is this process the node that it claims to be? | [`membership::starts`] |
//!
//! # Raft's membership
//!
//! [`Registry::voters`] says which nodes should vote. The metadata leader's core keeps the voters spread over
//! zones and machines, and moves votes away from nodes that cannot vote any more. In a large cluster it also
//! chooses [`Registry::learners`], and only voters and learners are in the group.
//!
//! Raft's own membership follows the registry. Whenever an applied registry differs from Raft's membership,
//! the leader's adapter makes every node of [`Registry::is_in_group`] at least a learner. The adapter changes
//! Raft's voters to those of the registry as soon as [`Registry::group_may_follow`] is true. The core learns
//! Raft's voters through `Input::Voting`, and waits until they match the registry before it retires former
//! voters or lets a voter leave.
//!
//! # A failover, step by step
//!
//! 1. A voter's pings go unanswered for the node timeout. The voter reports [`Event::Suspected`] and tells
//!    the other voters at once.
//! 2. A majority of voters suspects the node. The result is [`Event::Failed`], which the voters broadcast.
//! 3. The metadata leader's core proposes [`Change::BeginElection`].
//! 4. Once that change is committed, every member of the shard gets [`Action::Fence`]. The member's driver
//!    stops accepting frames of the old epoch, and passes in a `LogReport` with `fence` set to the new epoch.
//!    Gossip carries these log positions to the leader.
//! 5. When all live members have answered, or after a time limit, the leader proposes [`Change::Promote`] for
//!    the member with the freshest log. The leader first waits until the old master can no longer serve
//!    ([`election::lease`]).
//! 6. Once the promotion is committed, every member of the shard gets [`Action::Role`].
//!
//! All state of a failover is in the registry and in the log positions that members repeat with each message,
//! so a new metadata leader can finish a failover that another one began.
//!
//! # A planned failover
//!
//! 1. [`AdminRequest::Failover`] on the replica results in [`Change::BeginHandover`].
//! 2. The master gets [`Action::PauseWrites`], answers with [`Input::WritesPaused`] and tells the replica
//!    where its log ends.
//! 3. When the replica has applied the log up to that end, as its `LogReport` shows, it proposes
//!    [`Change::Promote`].
//! 4. Both nodes get [`Action::Role`], and the old master gets [`Action::ResumeWrites`].
//!
//! If the handover takes too long, [`Change::AbortHandover`] and the promotion compete to change the same
//! shard config, and writes resume only after the abort has been committed.
//!
//! # Not here
//!
//! This crate does not contain the encoding of messages (`replication/net/src/wire`), Raft
//! (`replication/raft`) or the log.
extern crate alloc;
#[cfg(test)]
extern crate std;

/// How far replicas have acknowledged the log, and which of them should be in the in-sync set.
pub mod in_sync;
/// The metadata state machine: members, slots, shard configs and voters; `apply(Change) → Outcome`.
pub mod registry;
/// Messages between nodes, failure detection, and the view that clients get.
pub mod gossip;
/// Decides which member is a shard's master: leases, elections and handovers.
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
    Body, Header, JoinRequest, LinkReport, LogReport, MeetRefusal, Message, MessageCounts, MessageKind,
    NodeLocation, NodeReport, SyncedLog,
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
pub use registry::placement::{AvailabilityZone, Placement};
pub use registry::shard_config::{Pending, ShardConfig};
pub use registry::slot_table::SlotTable;
pub use registry::start_claim::StartClaim;
