//! A master's state for its replicas. It decides which part of the log is kept for them, which writes may be
//! acknowledged to clients, which replicas should be in the in-sync set, and what clients are shown.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use holdfast_cluster::in_sync::backlog::BacklogLimit;
use holdfast_cluster::in_sync::evidence::Verdicts;
use holdfast_cluster::in_sync::keeper::{CommitTerms, InSyncChange, InSyncKeeper};
use holdfast_cluster::in_sync::steadiness::{Drops, ReplicaFacts};
use holdfast_cluster::in_sync::{LagLimits, OutOfSyncReason, ReplicaState, SetChange, WriteAck};
use holdfast_cluster::registry::shard_config::ShardConfig;
use holdfast_ids::{CommitLimit, Lsn, NodeId};
use holdfast_net::links::address_book::AddressBook;
use holdfast_net::platform;
use holdfast_net::platform::sabotage::{self, Switch};
use holdfast_storage::log::FsyncPolicy;
use holdfast_storage::platform::locks::Mutex;
use holdfast_storage::store::{NeededByReplicas, Store};
use tokio::sync::{Notify, watch};

use crate::status::Status;
use crate::status::replication::ReplicaInfo;

/// When a replica that was dropped for being slow counts as well again.
mod probation;
/// What a master knows of one replica.
mod replica;
/// Back-pressure: tells pipelining clients when to wait.
mod backlog;
/// Measures how long each replica takes for its acknowledgements.
mod delays;
/// How many replicas must have a write before it is acknowledged.
mod minimum;
/// Asserts the rules for acknowledging writes and for changing the in-sync set.
mod invariants;
/// Determines which replica the writes are waiting for.
mod waits;
/// Status of the replicas and the in-sync set, for clients.
mod status;

pub use replica::ReplicaProgress;
use replica::{Replica, Stage};

/// A replica that announces its departure counts as leaving for this long.
const LEAVES_MS: u64 = 10_000;

/// This node's role, as far as acknowledging writes is concerned.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplicationRole {
    /// Nothing may be acknowledged: the cluster is deciding which node is master.
    Undecided,
    /// This node is a replica itself. Its clients are shown everything that its log holds.
    Replica,
    /// This node is the master. Holds this node's id.
    Master(NodeId),
}

struct State {
    role: ReplicationRole,
    /// The `write-ack` in force.
    write_ack: WriteAck,
    /// Set when `write-ack local` has been configured but is not in effect yet. It takes effect once the log
    /// is committed up to this LSN under the stricter rule.
    relax_at: Option<Lsn>,
    replicas: BTreeMap<NodeId, Replica>,
    /// The other members of this node's shard in the registry.
    members: BTreeSet<NodeId>,
    /// The in-sync set, and the changes of it that this node asked for as master.
    keeper: InSyncKeeper,
    /// Replicas that this node, as master, asked to have dropped from the set, and why.
    leaving: BTreeMap<NodeId, OutOfSyncReason>,
    /// Replicas that were dropped since this node became master, why, and when (wall clock, ms).
    absent: BTreeMap<NodeId, (OutOfSyncReason, u64)>,
    drops: Drops,
    backlog_limit: BacklogLimit,
    /// The value of `slow-replica-wait` when the last change of the in-sync set was planned.
    slow_wait_ms: u64,
    /// `min-replicas-to-write`.
    replicas_min: usize,
    /// The previous value of `replicas_min`, after it was raised. It is kept until the in-sync set is large
    /// enough for the new value.
    earlier_minimum: Option<usize>,
    /// See [`CommitTerms::released_lsn`]. This is `None` until this node is master, and again once it
    /// replicates another node.
    released_lsn: Option<Lsn>,
    /// The position at which commits are waiting for `min-replicas-to-write`, and since when they have been
    /// waiting there.
    stuck_at: Option<(Lsn, u64)>,
    /// Writes wait until the in-sync set has a replica, whatever `replicas_min` is. This is set if the shard
    /// has several replicas, and `last-replica-wait` has not run out since a replica was last in sync or
    /// since this node became master.
    keeps_two_copies: bool,
    /// For how long writes have waited for each replica, and for this node's own log.
    waited_ms: BTreeMap<NodeId, u64>,
    waited_for_disk_ms: u64,
    /// See [`Replicas::in_sync_flag`].
    in_sync_flags: BTreeMap<NodeId, Arc<AtomicBool>>,
    next_connection: u64,
    /// The LSN from which each slot migration needs the log, by the migration's number.
    migrations_need: BTreeMap<u64, Lsn>,
}

/// A guard that keeps the log from being deleted while a slot migration needs it.
pub struct KeptLog(Arc<Replicas>, u64);

impl Drop for KeptLog {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.migrations_need.remove(&self.1);
        self.0.update(&mut state);
    }
}

/// The replicas of this node.
pub struct Replicas {
    /// The sockets on which the replicas' acknowledgements arrive.
    pub sockets: platform::SharedSockets,
    store: Arc<Store>,
    status: Arc<Status>,
    book: AddressBook,
    state: Mutex<State>,
    sync_requests: watch::Sender<()>,
    /// Notified when a write may be waiting.
    writes_wait: Notify,
    /// A copy of [`BacklogLimit::bytes`], which workers read without the lock.
    backlog_bytes_max: AtomicU64,
}

impl Replicas {
    /// Creates the state with no replicas and an undecided role, so nothing is acknowledged yet.
    pub fn new(store: Arc<Store>, status: Arc<Status>, book: AddressBook) -> Arc<Self> {
        let state = State {
            role: ReplicationRole::Undecided,
            write_ack: WriteAck::Local,
            relax_at: None,
            replicas: BTreeMap::new(),
            members: BTreeSet::new(),
            keeper: InSyncKeeper::default(),
            leaving: BTreeMap::new(),
            absent: BTreeMap::new(),
            drops: Drops::default(),
            backlog_limit: BacklogLimit::default(),
            slow_wait_ms: u64::MAX,
            replicas_min: 0,
            earlier_minimum: None,
            released_lsn: None,
            stuck_at: None,
            keeps_two_copies: false,
            waited_ms: BTreeMap::new(),
            waited_for_disk_ms: 0,
            in_sync_flags: BTreeMap::new(),
            next_connection: 0,
            migrations_need: BTreeMap::new(),
        };
        let this = Self {
            sockets: platform::SharedSockets::default(),
            store,
            status,
            book,
            backlog_bytes_max: AtomicU64::new(state.backlog_limit.bytes()),
            state: Mutex::new(state),
            sync_requests: watch::Sender::default(),
            writes_wait: Notify::new(),
        };
        this.update(&mut this.state.lock());
        Arc::new(this)
    }

    /// Sets `write-ack`. A stricter rule is in effect when this returns. A weaker rule takes effect only when
    /// every write that began under the stricter rule is committed under that rule, so that no write loses
    /// its guarantee while its client waits.
    pub fn set_write_ack(&self, write_ack: WriteAck) {
        let mut state = self.state.lock();
        let relaxes = state.write_ack == WriteAck::InSync && write_ack == WriteAck::Local;
        if relaxes && state.role != ReplicationRole::Replica {
            if state.relax_at.is_none() {
                state.relax_at = Some(self.store.log().end().lsn);
            }
        } else {
            (state.write_ack, state.relax_at) = (write_ack, None);
        }
        self.update(&mut state);
    }

    /// Applies a new shard config. Log is kept for the other members of the shard, even while they are away.
    pub fn set_members(&self, members: BTreeSet<NodeId>, shard_config: &ShardConfig) {
        let ShardConfig { in_sync, write_ack, generation, .. } = shard_config;
        let mut state = self.state.lock();
        state.replicas.retain(|node, _| members.contains(node));
        let dropped: Vec<NodeId> = state.keeper.in_sync.difference(in_sync).copied().collect();
        for &node in &dropped {
            // A dropped replica has to stream steadily for a while again before it may rejoin the in-sync
            // set.
            if let Some(replica) = state.replicas.get_mut(&node) {
                replica.pace.slow_at_ms = platform::now_ms();
                if members.len() == 1 {
                    replica.on_only_replica_dropped(platform::now_ms());
                }
            }
        }
        for (_, replica) in state.replicas.iter_mut().filter(|(node, _)| in_sync.contains(node)) {
            replica.delays.probation = None;
        }
        state.in_sync_flags.retain(|node, flag| {
            flag.store(in_sync.contains(node), Ordering::SeqCst);
            Arc::strong_count(flag) > 1
        });
        state.waited_ms.retain(|node, _| members.contains(node));
        let is_master = matches!(state.role, ReplicationRole::Master(_));
        state.keeps_two_copies =
            members.len() > 1 && (state.keeps_two_copies || in_sync.len() > 1 || !is_master);
        state.note_set_change(&dropped, &members, in_sync);
        state.keeper.follow(in_sync, *write_ack, *generation);
        state.members = members;
        self.update(&mut state);
    }

    /// A flag that says whether `node` is in the in-sync set. The flag is cleared before anything is
    /// committed without that node.
    pub fn in_sync_flag(&self, node: NodeId) -> Arc<AtomicBool> {
        let mut state = self.state.lock();
        let is_in_sync = state.keeper.in_sync.contains(&node);
        state.in_sync_flags.entry(node).or_insert_with(|| Arc::new(is_in_sync.into())).clone()
    }

    /// Asks every replica to sync the log up to its present end.
    pub fn request_sync(&self) {
        self.sync_requests.send_replace(());
    }

    /// Changes with each [`Self::request_sync`].
    pub fn sync_requests(&self) -> watch::Receiver<()> {
        self.sync_requests.subscribe()
    }

    /// Sets this node's role. Unless it is `Undecided`, replicas' earlier acknowledgements are forgotten.
    pub fn set_role(&self, role: ReplicationRole) {
        let mut state = self.state.lock();
        state.role = role;
        if role == ReplicationRole::Replica && state.relax_at.take().is_some() {
            // Switch at once: clients that are still waiting will never get a reply, so no write needs the
            // stricter rule any more.
            state.write_ack = WriteAck::Local;
        }
        let end = self.store.log().end().lsn;
        state.released_lsn = match role {
            // A master that is elected again may still hold the replies to uncommitted writes.
            ReplicationRole::Master(_) => Some(state.released_lsn.map_or(end, |released| released.min(end))),
            ReplicationRole::Undecided => state.released_lsn,
            ReplicationRole::Replica => None,
        };
        state.earlier_minimum.take_if(|_| role == ReplicationRole::Replica);
        if role != ReplicationRole::Undecided {
            state.replicas.clear();
            let is_forgotten = sabotage::is_on(Switch::EarlierEpochsForgotten);
            state.keeper.begin_epoch(if is_forgotten { Lsn::ZERO } else { end });
            state.leaving.clear();
            state.absent.clear();
            state.backlog_limit = BacklogLimit::default();
        }
        self.update(&mut state);
    }

    /// Notes that another node is the master. This node acknowledges nothing until it has taken its new role.
    pub fn lose_mastership(&self) {
        let mut state = self.state.lock();
        if matches!(state.role, ReplicationRole::Master(_)) {
            state.role = ReplicationRole::Undecided;
            self.update(&mut state);
        }
    }

    /// Counts everything up to `end` as acknowledged, because clients get their answers as soon as another
    /// node is master after a handover.
    pub fn count_as_acknowledged(&self, end: Lsn) {
        self.state.lock().keeper.note_acknowledged(end);
    }

    /// The LSN up to which writes were acknowledged to clients. A log is complete only if it reaches this
    /// LSN.
    pub fn acknowledged_lsn(&self) -> Lsn {
        let acknowledged_lsn = self.state.lock().keeper.acknowledged_lsn;
        acknowledged_lsn.max(self.store.log().positions().committed_lsn())
    }

    /// Notes that the log up to `end` is sent to a replica now. Returns [`Self::acknowledged_lsn`].
    pub fn on_send(&self, node: NodeId, end: Lsn) -> Lsn {
        let mut state = self.state.lock();
        if let Some(replica) = state.replicas.get_mut(&node) {
            let now_ms = platform::now_ms();
            replica.pace.on_send(end, now_ms);
            if replica.unacked.is_none() {
                replica.begin_to_owe(end, now_ms);
            }
        }
        self.writes_wait.notify_one();
        state.keeper.acknowledged_lsn.max(self.store.log().positions().committed_lsn())
    }

    /// See [`holdfast_cluster::in_sync::pace::Pace::on_send_piece`].
    pub fn on_send_piece(&self, node: NodeId, piece: std::ops::Range<Lsn>) {
        if let Some(replica) = self.state.lock().replicas.get_mut(&node) {
            replica.on_send_piece(piece, platform::now_ms());
        }
    }

    /// Whether this node currently holds a lease, which is the voters' time-limited permission to serve as
    /// master. If so, no other node has been master of the shard since this node's epoch began.
    pub fn has_lease(&self) -> bool {
        platform::now_ms() < self.status.lease_until_ms()
    }

    /// The change of the in-sync set to propose now, if any. If the change adds a replica, writes wait for
    /// that replica from this call on, until [`Replicas::set_members`] delivers a newer shard config. Under
    /// `write-ack local` the set is not maintained, and the change records that in the shard config.
    pub fn plan_in_sync_change(&self, limits: &LagLimits, verdicts: &Verdicts) -> Option<InSyncChange> {
        let mut state = self.state.lock();
        if !matches!(state.role, ReplicationRole::Master(_)) {
            return None;
        }
        if state.write_ack == WriteAck::Local {
            let change = state.keeper.plan_local()?;
            return Some(state.keeper.proposal(change));
        }
        self.end_overdue_wait(&mut state, platform::now_ms());
        self.update(&mut state);
        for (node, replica) in &mut state.replicas {
            let verdict = verdicts.get(node).copied().unwrap_or_default();
            replica.on_verdict(platform::now_ms(), verdict, limits.slow_wait_ms);
            // Allow time for two syncs: a record may arrive just after the replica has started a sync, and
            // then has to wait for the next one.
            let syncs = if self.is_durable() || replica.progress.waits_for_sync { 2 } else { 0 };
            replica.delays.sync_allowance_ms = syncs * self.store.log().last_sync_ms();
        }
        let facts = state
            .members
            .iter()
            .filter_map(|node| Some(self.facts(&state, *node, state.replicas.get(node)?)));
        let is_wait_over = facts.clone().all(|facts| facts.missed_ms() >= limits.last_wait_ms);
        let replicas: Vec<ReplicaState> = facts.map(|facts| state.drops.judge(&facts, limits)).collect();
        let may_go_alone =
            is_wait_over && replicas.iter().all(ReplicaState::is_to_blame) && state.replicas_min == 0;
        if may_go_alone && state.keeper.in_sync.len() == 1 && std::mem::take(&mut state.keeps_two_copies) {
            tracing::warn!(
                waited_ms = limits.last_wait_ms,
                "no replica has followed within last-replica-wait: this master continues alone, and \
                 acknowledges new writes although only its own disk holds them"
            );
        }
        for judged in &replicas {
            if let Some(replica) = state.replicas.get_mut(&judged.node) {
                replica.is_late = judged.stalled_ms > limits.lag_max_ms;
            }
        }
        state.slow_wait_ms = limits.slow_wait_ms;
        let positions = self.store.log().positions();
        if positions.committed_lsn() < self.store.log().end().lsn {
            self.writes_wait.notify_one();
        }
        state.keeper.note_acknowledged(positions.committed_lsn());
        let change = state.keeper.plan(&replicas, limits);
        // Enforce the plan's commit rule first, so that `may_ask` sees everything acknowledged under the old
        // rule.
        self.update(&mut state);
        let may_ask = |change: &SetChange| state.keeper.may_ask(change, &replicas, positions.durable_lsn());
        let wanted = state.keeper.proposal(change.filter(may_ask)?);
        if cfg!(debug_assertions) {
            state.check_proposal(&wanted, positions.durable_lsn());
        }
        let InSyncChange { from, to, generation, .. } = &wanted;
        if to.len() < from.len() {
            let why =
                |node: &NodeId| Some((*node, self.out_of_sync_reason(*node, state.replicas.get(node)?)));
            state.leaving = from.difference(to).filter_map(why).collect();
            if sabotage::is_on(Switch::ShrinkBeforeCommit) {
                state.keeper.follow(to, WriteAck::InSync, *generation);
                self.update(&mut state);
            }
        }
        Some(InSyncChange { why_dropped: state.leaving.clone(), ..wanted })
    }

    fn facts(&self, state: &State, node: NodeId, replica: &Replica) -> ReplicaFacts {
        let now_ms = platform::now_ms();
        let stage_ms = now_ms.saturating_sub(replica.since_ms);
        let is_streaming = replica.stage == Stage::Streaming && replica.completes_copy_at.is_none();
        // Two checks keep a replica out of the in-sync set if it has lagged since before this epoch: the time
        // of its last acknowledgement, and the acknowledged LSN of earlier epochs. The test's sabotage switch
        // must disable both.
        let is_forgotten = sabotage::is_on(Switch::EarlierEpochsForgotten);
        ReplicaFacts {
            node,
            is_leaving: replica.is_leaving(now_ms),
            away_ms: (replica.stage == Stage::Away).then_some(stage_ms),
            streaming_ms: is_streaming.then(|| stage_ms.min(now_ms.saturating_sub(replica.pace.slow_at_ms))),
            is_slow: replica.pace.is_slow() && !is_forgotten,
            owes_ms: replica.unacked.map_or(0, |(_, since_ms)| now_ms.saturating_sub(since_ms)),
            stalled_ms: replica.stalled_ms(now_ms),
            blame: replica.delays.blame,
            blocks_reads: Some(acked_lsn(replica, self.is_durable())) < state.released_lsn,
            probation_ms: replica.delays.probation.as_ref().map(|probation| probation.well_ms(now_ms)),
            last_ack_took_ms: if is_forgotten { Some(0) } else { replica.last_ack_took_ms },
            no_failover: self.status.view().node(node).is_some_and(|it| it.record.no_failover),
            may_be_promoted: self.status.may_be_promoted(node),
            acked_lsn: acked_lsn(replica, self.is_durable()),
        }
    }

    /// Notes that a replica is connected and continues at `written`. Returns the connection's number.
    pub fn begin_streaming(&self, node: NodeId, written: Lsn) -> u64 {
        self.begin_at(node, written, None)
    }

    /// Notes that a replica is connected and continues at `truncation_lsn` after it has truncated its log
    /// there. Returns the connection's number.
    pub fn begin_truncating(&self, node: NodeId, truncation_lsn: Lsn) -> u64 {
        self.begin_at(node, truncation_lsn, Some(truncation_lsn))
    }

    fn begin_at(&self, node: NodeId, written: Lsn, truncates_at: Option<Lsn>) -> u64 {
        self.status.count_catch_up(|catch_ups| catch_ups.partial += 1);
        let progress = ReplicaProgress { written, ..ReplicaProgress::default() };
        self.begin(node, Stage::Streaming, progress, truncates_at)
    }

    /// Notes that a replica is connected and gets a full copy, then the log from `start_lsn`. Returns the
    /// connection's number.
    pub fn begin_copying(&self, node: NodeId, start_lsn: Lsn) -> u64 {
        self.begin(node, Stage::Copying(start_lsn), ReplicaProgress::default(), Some(Lsn::ZERO))
    }

    /// Adds `bytes` to the count of bytes sent to replicas.
    pub fn count_sent(&self, bytes: usize) {
        self.status.stream_sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Counts a full copy for a replica whose own log ends at `their_end`.
    pub fn count_full_copy(&self, their_end: Lsn) {
        self.status.count_catch_up(|catch_ups| {
            catch_ups.full += 1;
            catch_ups.partial_refused += u64::from(their_end > Lsn::ZERO);
        });
    }

    fn begin(&self, node: NodeId, stage: Stage, progress: ReplicaProgress, truncates_at: Option<Lsn>) -> u64 {
        let mut state = self.state.lock();
        state.next_connection += 1;
        let connection = state.next_connection;
        let now_ms = platform::now_ms();
        let before = state.replicas.get(&node);
        let unacked = before.and_then(|replica| replica.unacked);
        let completes_copy_at =
            before.and_then(|replica| replica.completes_copy_at).filter(|_| stage == Stage::Streaming);
        // Keep the position up to which the replica's log already counted as a copy of the data. It advances
        // only when the replica acknowledges on this new connection.
        let counted = before.map_or(Lsn::ZERO, |replica| replica.counted.min(progress.written));
        let mut replica = Replica {
            stage,
            progress,
            counted,
            unacked,
            completes_copy_at,
            truncates_at,
            connection,
            delays: before.map(Replica::delays_for_next_connection).unwrap_or_default(),
            is_late: before.is_some_and(|replica| replica.is_late),
            known_ms: before.map_or(now_ms, |replica| replica.known_ms),
            ..Replica::away(now_ms)
        };
        // Start a measurement: the replica's answer to the master's first message gives the round-trip time.
        replica.pace.on_send(Lsn::ZERO, now_ms);
        state.replicas.insert(node, replica);
        self.update(&mut state);
        connection
    }

    /// Notes an acknowledgement. One that claims to have synced or applied more than it has written is
    /// ignored. One that is lower than an earlier one replaces it, so that writes wait for the replica again.
    pub fn on_ack(&self, node: NodeId, connection: u64, progress: ReplicaProgress) {
        let (end, is_durable) = (self.store.log().positions().written_lsn(), self.is_durable());
        self.change(node, connection, |replica| {
            replica.heard_ms = platform::now_ms();
            if replica.truncates_at.is_some_and(|lsn| progress.written > lsn) {
                return;
            }
            if progress.durable.max(progress.applied) > progress.written {
                return;
            }
            replica.truncates_at = None;
            if let Stage::Copying(start_lsn) = replica.stage
                && progress.written >= start_lsn
            {
                (replica.stage, replica.since_ms) = (Stage::Streaming, replica.heard_ms);
                replica.completes_copy_at = Some(end);
            }
            replica.completes_copy_at = replica.completes_copy_at.filter(|&end| progress.written < end);
            replica.progress = progress;
            let synced = progress.durable.max(replica.counted).min(progress.written);
            replica.counted = if progress.waits_for_sync { synced } else { progress.written };
            let acked = acked_lsn(replica, is_durable);
            replica.pace.on_ack(acked, replica.heard_ms);
            replica.note_progress(acked, replica.heard_ms);
        });
    }

    /// Notes that a replica announced its departure, so that it is dropped from the in-sync set. If it is
    /// still here after `LEAVES_MS` (the cluster refused its departure), it may join the set again.
    pub fn on_leave(&self, node: NodeId, connection: u64) {
        self.change(node, connection, |replica| replica.leaves_until_ms = platform::now_ms() + LEAVES_MS);
    }

    /// Notes that a connection ended.
    pub fn on_disconnect(&self, node: NodeId, connection: u64) {
        self.change(node, connection, |replica| {
            (replica.stage, replica.since_ms) = (Stage::Away, platform::now_ms());
        });
    }

    fn change(&self, node: NodeId, connection: u64, change: impl FnOnce(&mut Replica)) {
        let mut state = self.state.lock();
        if let Some(replica) = state.replicas.get_mut(&node)
            && replica.connection == connection
        {
            change(replica);
            self.update(&mut state);
        }
    }

    /// Milliseconds since the replica's last message on this connection. Returns `None` if the node is no
    /// longer a replica, or has a newer connection.
    pub fn silent_ms(&self, node: NodeId, connection: u64) -> Option<u64> {
        let state = self.state.lock();
        let replica = state.replicas.get(&node).filter(|replica| replica.connection == connection)?;
        Some(platform::now_ms().saturating_sub(replica.heard_ms))
    }

    /// Keeps the log from `lsn` on for a slot migration, as it is kept for a full copy.
    pub fn keep_log_from(self: &Arc<Self>, lsn: Lsn) -> KeptLog {
        let mut state = self.state.lock();
        state.next_connection += 1;
        let number = state.next_connection;
        state.migrations_need.insert(number, lsn);
        self.update(&mut state);
        KeptLog(self.clone(), number)
    }

    /// Whether writes are committed only when the replicas have synced them.
    pub fn commit_waits_for_disks(&self) -> bool {
        self.is_durable() && self.state.lock().write_ack == WriteAck::InSync
    }

    fn is_durable(&self) -> bool {
        self.store.log().fsync_policy() == FsyncPolicy::Always || self.store.directory().acks_wait_for_sync()
    }

    /// Derives the commit limit, the log retention and the replicas' status from the state.
    fn update(&self, state: &mut State) {
        debug_assert!(
            state.relax_at.is_none() || state.write_ack == WriteAck::InSync,
            "the stricter rule holds until its writes are committed"
        );
        self.note_unacked(state);
        self.update_commit(state);
        if state.relax_at.is_some_and(|end| self.store.log().positions().committed_lsn() >= end) {
            (state.write_ack, state.relax_at) = (WriteAck::Local, None);
            self.update_commit(state);
        }
        let copying = state.replicas.values().filter_map(|replica| match replica.stage {
            Stage::Copying(start_lsn) => Some(start_lsn),
            Stage::Streaming => replica.completes_copy_at.map(|_| replica.progress.written),
            Stage::Away => None,
        });
        let for_full_copy = copying.chain(state.migrations_need.values().copied()).min();
        // For a replica that has reported no position, keep as much log as the limit allows.
        let position =
            |node: &NodeId| state.replicas.get(node).map_or(Lsn::ZERO, |replica| replica.progress.written);
        // A new replica may connect before it appears in this node's registry.
        let for_lagging_replicas = state.members.iter().chain(state.replicas.keys()).map(position).min();
        self.store.set_needed_by_replicas(NeededByReplicas { for_full_copy, for_lagging_replicas });
        let now_ms = platform::now_ms();
        let infos = state.replicas.iter().filter(|(_, replica)| replica.stage != Stage::Away);
        let infos = infos.filter_map(|(&node, replica)| {
            Some(ReplicaInfo {
                node,
                address: self.book.of(node)?.data,
                online: replica.stage == Stage::Streaming,
                is_late: replica.is_late,
                written_lsn: replica.progress.written,
                durable_lsn: replica.progress.durable,
                applied_lsn: replica.progress.applied,
                lag_ms: now_ms.saturating_sub(replica.heard_ms),
            })
        });
        self.status.set_replicas(infos.collect());
    }

    /// Notes, for each replica, since when it has had unacknowledged log bytes.
    fn note_unacked(&self, state: &mut State) {
        if !matches!(state.role, ReplicationRole::Master(_)) {
            return;
        }
        let now_ms = platform::now_ms();
        for &node in &state.members {
            state.replicas.entry(node).or_insert_with(|| Replica::away(now_ms));
        }
        let (end, is_durable) = (self.store.log().positions().written_lsn(), self.is_durable());
        for (node, replica) in &mut state.replicas {
            let acked = acked_lsn(replica, is_durable);
            if let Some((_, since_ms)) = replica.unacked.as_mut().filter(|_| replica.stage != Stage::Away) {
                *since_ms = replica.pace.grace_until_ms().min(now_ms).max(*since_ms);
            }
            if let Some((_, since_ms)) = replica.unacked.filter(|(target, _)| acked >= *target) {
                let took_ms = now_ms.saturating_sub(since_ms);
                replica.last_ack_took_ms = Some(took_ms);
                // If the master's link loses packets, several replicas keep replacing each other in the
                // in-sync set. Their slow acknowledgements must count even while they are out of the set, or
                // the master would never notice its own fault.
                let does_count = state.members.len() > 1 || state.keeper.waits_for(*node);
                replica.note_ack_time(now_ms, took_ms, state.slow_wait_ms, does_count);
            }
            if acked >= end {
                replica.is_late &= replica.stage == Stage::Away;
                (replica.unacked, replica.last_ack_took_ms) = (None, Some(0));
            } else if replica.unacked.is_none_or(|(target, _)| acked >= target) {
                replica.begin_to_owe(end, now_ms);
            }
        }
    }

    fn update_commit(&self, state: &mut State) {
        let log = self.store.log();
        let everything = Lsn(u64::MAX);
        state.end_earlier_minimum_if_due();
        if state.lacks_copies() {
            state.release_up_to(log.positions().committed_lsn());
        }
        let (commit, by_disk) = match (state.role, state.write_ack) {
            (ReplicationRole::Undecided, _) => (CommitLimit::Nothing, false),
            (ReplicationRole::Master(_), WriteAck::Local) if self.is_durable() => {
                (CommitLimit::Durable { others: everything }, false)
            }
            (ReplicationRole::Replica, _) | (ReplicationRole::Master(_), WriteAck::Local) => {
                (CommitLimit::default(), false)
            }
            (ReplicationRole::Master(me), WriteAck::InSync) => {
                let has_replicas = !state.members.is_empty();
                let terms = CommitTerms {
                    me,
                    has_replicas,
                    durable: self.is_durable(),
                    replicas_min: state.replicas_needed(),
                    released_lsn: state.released_lsn.unwrap_or_default(),
                };
                let acked = |node| state.replicas.get(&node).map(Replica::acked).unwrap_or_default();
                let limit = state.keeper.commit_limit(&terms, acked);
                (limit, matches!(limit, CommitLimit::Durable { .. }) && state.keeper.is_alone(me))
            }
        };
        let commit = match commit {
            CommitLimit::Written { .. } | CommitLimit::Durable { .. }
                if sabotage::is_on(Switch::AckBeforeReplica) =>
            {
                CommitLimit::Written { others: everything }
            }
            commit => commit,
        };
        log.set_sync_at_once(by_disk || self.store.directory().acks_wait_for_sync());
        let told = log.positions().set_commit_limit(commit);
        state.keeper.note_acknowledged(told);
        state.release_up_to(told);
        log.positions().set_lacks_replicas(state.lacks_good_replicas());
        if cfg!(debug_assertions) {
            state.check_committed(log.positions());
        }
    }

    /// Re-evaluates the state after outside changes: the log's `appendfsync`, and the passing of time.
    pub fn refresh(&self) {
        let mut state = self.state.lock();
        self.update(&mut state);
        self.measure_backlog(&mut state);
    }
}

fn acked_lsn(replica: &Replica, is_durable: bool) -> Lsn {
    replica.acked().at(is_durable)
}
