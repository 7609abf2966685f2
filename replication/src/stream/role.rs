//! Makes this node master or replica, as the cluster core decides. One task carries out the actions one after
//! the other, because some of them wait for the disk. The task reports when each action is done, and where
//! the log ends at that time.

use std::sync::Arc;

use holdfast_cluster::interface::actions::Role;
use holdfast_ids::{Epoch, LogPoint, Lsn, NodeId, ShardId, TokenBase};
use holdfast_net::platform;
use holdfast_net::platform::sabotage::{self, Switch};
use holdfast_storage::log::{AppendError, FsyncPolicy};
use holdfast_storage::store::{RebuildError, StoreError};
use tokio::sync::{mpsc, oneshot, watch};

use super::member::ShardMember;
use super::receiver::{FollowTarget, LogReceiver, ReceiverContext};
use super::replicas::{Replicas, ReplicationRole};
use super::sender::Mastership;

/// A [`holdfast_cluster::Action`] that concerns this node's role, as the driver passes it on. That type
/// documents each variant.
#[derive(Debug)]
pub enum RoleAction {
    /// An election is under way: accept nothing of older epochs.
    Fence {
        /// The shard.
        shard: ShardId,
        /// The election's epoch.
        epoch: Epoch,
    },
    /// Be neither master nor replica until the next role is assigned, because the cluster has not yet
    /// recorded this run of the node.
    StepDown,
    /// Take this role.
    Role {
        /// Its shard.
        shard: ShardId,
        /// The shard's epoch.
        epoch: Epoch,
        /// Its role.
        role: Role,
        /// The starting value for the fencing tokens that this node issues with locks (`HF.LOCK`) as a
        /// master.
        tokens: TokenBase,
    },
    /// Hold all writes for a handover.
    Pause {
        /// The handover's epoch.
        epoch: Epoch,
    },
    /// The handover is over, so resume writes.
    Resume,
    /// Keep the slots closed until [`Self::Reset`] or [`Self::Reopen`], whatever actions come in between:
    /// this node is about to give up its data.
    CloseSlots {
        /// Notified when the slots are closed.
        done: oneshot::Sender<()>,
    },
    /// This node keeps its data after all. If this node is master, its slots open again, but not during a
    /// handover or an election.
    Reopen,
    /// Start again with no data (CLUSTER RESET).
    Reset {
        /// The node's id from now on.
        node: NodeId,
        /// Its new shard.
        shard: ShardId,
        /// Gets the result.
        done: oneshot::Sender<Result<(), String>>,
    },
    /// End the role: the node stops.
    Stop {
        /// Notified when it is done.
        done: oneshot::Sender<()>,
    },
}

/// Reports that an action was carried out.
#[derive(Debug)]
pub enum RoleDone {
    /// Writes are held, and the log ends here.
    Paused {
        /// The handover's epoch.
        epoch: Epoch,
        /// The log's end.
        end: LogPoint,
    },
    /// This node has changed its role, or has stopped accepting older epochs. Its reported log positions now
    /// reflect that.
    Settled,
}

/// Why an action was not carried out.
#[derive(Debug, thiserror::Error)]
pub enum RoleError {
    /// The log cannot be written.
    #[error(transparent)]
    Append(#[from] AppendError),
    /// The data cannot be loaded.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The data cannot be replaced.
    #[error(transparent)]
    Rebuild(#[from] RebuildError),
    /// The slot snapshots are damaged.
    #[error(
        "this node's slot snapshots are damaged: this node cannot become master until it has copied them from another member"
    )]
    Damaged,
    /// The task that did the work has failed.
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    /// The operating system refused a thread or random numbers.
    #[error(transparent)]
    System(#[from] std::io::Error),
}

/// A node that could not take its role, because its log cannot be written, tries again after this time.
pub(crate) const ROLE_AGAIN_MS: u64 = 500;

/// A callback that pauses clients' writes (`true`) or resumes them (`false`).
pub type HoldWrites = Arc<dyn Fn(bool) + Send + Sync>;

/// Carries out the core's actions.
pub struct RoleKeeper {
    context: Arc<ReceiverContext>,
    replicas: Arc<Replicas>,
    mastership: watch::Sender<Option<Mastership>>,
    hold_writes: HoldWrites,
    receiver: Option<LogReceiver>,
    /// The role that could not be taken because the log cannot be written. It is tried again.
    pending_role: Option<(ShardId, Epoch, Role, TokenBase)>,
    /// The epoch of the last handover for which writes were paused, and where the log ended then. The new
    /// master has all of that log.
    last_handover: Option<(Epoch, LogPoint)>,
    /// A CLUSTER RESET is under way: the slots stay closed.
    is_resetting: bool,
    done: mpsc::UnboundedSender<RoleDone>,
}

impl RoleKeeper {
    /// Starts the task, which runs until it gets [`RoleAction::Stop`]. No command may change slots before
    /// this node is master.
    pub fn start(
        context: Arc<ReceiverContext>,
        replicas: Arc<Replicas>,
        mastership: watch::Sender<Option<Mastership>>,
        hold_writes: HoldWrites,
    ) -> (mpsc::UnboundedSender<RoleAction>, mpsc::UnboundedReceiver<RoleDone>) {
        let (actions, requested) = mpsc::unbounded_channel();
        let (done, dones) = mpsc::unbounded_channel();
        context.member.store.slots().close_to_commands();
        let keeper = Self {
            context,
            replicas,
            mastership,
            hold_writes,
            receiver: None,
            pending_role: None,
            last_handover: None,
            is_resetting: false,
            done,
        };
        platform::spawn(keeper.run(requested));
        (actions, dones)
    }

    async fn run(mut self, mut actions: mpsc::UnboundedReceiver<RoleAction>) {
        while let Some(action) = self.next_action(&mut actions).await {
            let what = format!("{action:?}");
            if let RoleAction::Stop { done } = action {
                self.leave_role().await;
                // The task that made the request may have stopped waiting.
                done.send(()).ok();
                return;
            }
            let is_repeated = self.pending_role.is_some();
            if let Err(error) = self.carry_out(action).await
                && !(is_repeated && self.pending_role.is_some())
                && !matches!(error, RoleError::Append(AppendError::Ended))
            {
                // The reported positions do not show the action as done, so the cluster does not rely on it.
                tracing::error!(%error, action = what, "this node could not carry out a decision of the cluster");
            }
        }
        self.leave_role().await;
    }

    /// The next action. If the last role could not be taken and no other action arrives, that role is
    /// retried.
    async fn next_action(&self, actions: &mut mpsc::UnboundedReceiver<RoleAction>) -> Option<RoleAction> {
        let Some((shard, epoch, role, tokens)) = self.pending_role else { return actions.recv().await };
        let again = RoleAction::Role { shard, epoch, role, tokens };
        platform::within_ms(ROLE_AGAIN_MS, actions.recv()).await.unwrap_or(Some(again))
    }

    async fn carry_out(&mut self, action: RoleAction) -> Result<(), RoleError> {
        match action {
            RoleAction::Fence { shard, epoch } => self.fence(shard, epoch).await,
            RoleAction::Role { shard, epoch, role: Role::Master, tokens } => {
                let result = self.take_master_role(shard, epoch, tokens).await;
                // Retry here: the cluster already counts this node as master and does not repeat the action.
                let is_full = matches!(result, Err(RoleError::Append(AppendError::NoSpace)));
                self.pending_role = is_full.then_some((shard, epoch, Role::Master, tokens));
                result
            }
            RoleAction::Role { shard, epoch, role: Role::Replica { master }, .. } => {
                self.follow(FollowTarget { master, shard, epoch }).await
            }
            RoleAction::StepDown => {
                self.pending_role = None;
                self.leave_role().await;
                Ok(())
            }
            RoleAction::Pause { epoch } => self.pause(epoch).await,
            RoleAction::Resume => {
                self.last_handover = None;
                if self.mastership.borrow().is_some() {
                    self.open_slots();
                }
                (self.hold_writes)(false);
                Ok(())
            }
            RoleAction::CloseSlots { done } => {
                self.is_resetting = true;
                self.run_blocking(|member| {
                    member.store.slots().close_to_commands();
                    Ok(())
                })
                .await?;
                // The driver may have stopped.
                done.send(()).ok();
                Ok(())
            }
            RoleAction::Reopen => {
                self.is_resetting = false;
                // During a handover or an election the successor may be master already.
                let fence = self.context.member.fence();
                let is_master = self.mastership.borrow().is_some_and(|own| own.epoch >= fence);
                if is_master && self.last_handover.is_none() {
                    self.open_slots();
                }
                Ok(())
            }
            RoleAction::Reset { node, shard, done } => {
                self.pending_role = None;
                self.is_resetting = false;
                self.leave_role().await;
                // Abort a checkpoint that waits for the former shard's members; it would block the reset.
                self.context.member.store.log().positions().drop_waiting_replies();
                // A handover that was under way ends with the old membership.
                self.last_handover = None;
                (self.hold_writes)(false);
                let result = self.reset_to_empty(node, shard).await.map_err(|error| format!("ERR {error}"));
                done.send(result).ok();
                Ok(())
            }
            RoleAction::Stop { .. } => Ok(()),
        }
    }

    /// Runs work that may wait for the disk on another thread.
    async fn run_blocking<R: Send + 'static>(
        &self,
        work: impl FnOnce(&ShardMember) -> Result<R, RoleError> + Send + 'static,
    ) -> Result<R, RoleError> {
        let member = self.context.member.clone();
        platform::spawn_blocking(move || work(&member)).await?
    }

    /// Lets commands change the slots, unless a CLUSTER RESET is under way.
    fn open_slots(&self) {
        debug_assert!(
            self.mastership.borrow().is_some() && self.receiver.is_none(),
            "only a master opens its slots to commands"
        );
        if !self.is_resetting {
            self.context.member.store.slots().open_to_commands();
        }
    }

    fn are_slots_closed(&self) -> bool {
        !self.context.member.store.slots().are_open_to_commands()
    }

    fn report_settled(&self) {
        self.done.send(RoleDone::Settled).ok();
    }

    async fn leave_role(&mut self) {
        self.mastership.send_replace(None);
        self.replicas.set_role(ReplicationRole::Undecided);
        if let Some(receiver) = self.receiver.take() {
            // A replica's slots are already closed to commands. Closing them again would have to wait until a
            // long record has been applied.
            return receiver.stop().await;
        }
        let member = self.context.member.clone();
        let closed = platform::spawn_blocking(move || member.store.slots().close_to_commands()).await;
        if let Err(error) = closed {
            tracing::error!(%error, "could not close this node's slots to client commands during a change \
                of role");
        }
    }

    async fn fence(&mut self, shard: ShardId, epoch: Epoch) -> Result<(), RoleError> {
        if shard != self.context.member.store.shard_id() {
            return Ok(());
        }
        // An election is under way, so this node must not try again to become master.
        self.pending_role = self.pending_role.filter(|(_, _, role, _)| *role != Role::Master);
        let is_ignored = sabotage::is_on(Switch::FenceIgnored);
        if !is_ignored {
            self.replicas.set_role(ReplicationRole::Undecided);
        }
        let is_replica = self.receiver.is_some();
        self.run_blocking(move |member| {
            if !is_ignored && !is_replica {
                member.store.slots().close_to_commands();
            }
            member.raise_fence(shard, epoch);
            // Write the buffered records, because the reported positions do not count them. If that fails,
            // the election goes on without them: this node has stopped, and another one can become master.
            if let Err(error) = member.write_appended() {
                tracing::warn!(%error, "the log cannot be written: the election considers only the records that were already written");
            }
            Ok(())
        })
        .await?;
        debug_assert!(
            self.context.member.fence() >= epoch && (is_ignored || self.are_slots_closed()),
            "a member accepts no more records of the old epoch when it reports where its log ends"
        );
        self.report_settled();
        self.sync_for_election();
        Ok(())
    }

    /// Syncs the log in the background. A winner that would be alone in the in-sync set is promoted only when
    /// its log is durable.
    fn sync_for_election(&self) {
        let member = self.context.member.clone();
        platform::spawn(async move {
            let log = member.store.log().clone();
            platform::wait_for_simulated_disk(&log).await;
            match platform::spawn_blocking(move || log.sync()).await {
                Ok(Ok(_)) => member.changed.notify_one(),
                Ok(Err(error)) => {
                    tracing::warn!(%error, "the log cannot be synced: this node will not be promoted if it would be the only in-sync member");
                }
                Err(error) => tracing::error!(%error, "syncing the log for an election failed"),
            }
        });
    }

    async fn take_master_role(
        &mut self,
        shard: ShardId,
        epoch: Epoch,
        tokens: TokenBase,
    ) -> Result<(), RoleError> {
        self.leave_role().await;
        let me = self.context.me.identity().node;
        let begun = epoch.begin(0, random_identity()?);
        // The log already has this epoch number if a full disk interrupted an earlier attempt.
        let in_log = move |last: Epoch| if last.number() < epoch { begun } else { last };
        self.run_blocking(move |member| become_master(member, me, shard, in_log, tokens)).await?;
        debug_assert!(
            self.context.member.fence().min(self.context.member.store.log().epoch().number()) >= epoch,
            "a master has fenced older epochs, and has begun its own in the log"
        );
        self.context.member.set_stream(true, 0);
        self.context.status.set_master_link(None);
        self.replicas.set_role(ReplicationRole::Master(me));
        self.mastership.send_replace(Some(Mastership { shard, epoch }));
        self.open_slots();
        self.report_settled();
        Ok(())
    }

    async fn follow(&mut self, target: FollowTarget) -> Result<(), RoleError> {
        self.leave_role().await;
        let role = Role::Replica { master: target.master };
        self.pending_role = Some((target.shard, target.epoch, role, TokenBase::default()));
        let log = self.context.member.store.log().clone();
        let is_handed_over = self.last_handover.take() == Some((target.epoch, log.end()));
        if !is_handed_over || !self.replicas.is_successor_enough_for(log.end().lsn) {
            // The new master's log may lack records of this node's log, or too few other logs may have them.
            // Replies that wait for these records are never sent.
            if !sabotage::is_on(Switch::RepliesSentAfterDemotion) {
                log.positions().drop_waiting_replies();
            }
        }
        self.run_blocking(move |member| {
            member.write_appended()?;
            // Data of another shard are not discarded here, but only after the new master has accepted this
            // replica (receiver/mod.rs).
            member.raise_fence(target.shard, target.epoch);
            Ok(())
        })
        .await?;
        self.replicas.set_role(ReplicationRole::Replica);
        self.context.member.set_stream(false, platform::now_ms());
        self.receiver = Some(LogReceiver::start(self.context.clone(), target));
        self.pending_role = None;
        self.report_settled();
        Ok(())
    }

    async fn pause(&mut self, epoch: Epoch) -> Result<(), RoleError> {
        (self.hold_writes)(true);
        let end = self
            .run_blocking(|member| {
                member.store.slots().close_to_commands();
                let end = member.write_appended()?;
                let log = member.store.log();
                if log.fsync_policy() == FsyncPolicy::Always || member.store.directory().acks_wait_for_sync()
                {
                    // Sync here: these records are acknowledged as soon as the successor is master, and it
                    // may not have synced them yet.
                    log.sync()?;
                }
                Ok(end)
            })
            .await?;
        debug_assert!(self.are_slots_closed(), "no command writes after the end that a successor must reach");
        self.replicas.count_as_acknowledged(end.lsn);
        self.last_handover = Some((epoch, end));
        self.done.send(RoleDone::Paused { epoch, end: end.numbered() }).ok();
        Ok(())
    }

    async fn reset_to_empty(&mut self, node: NodeId, shard: ShardId) -> Result<(), RoleError> {
        self.run_blocking(move |member| {
            if let Err(error) = member.write_appended() {
                tracing::warn!(%error, "the log cannot be written: this node is quarantining its data to \
                    start empty, and the quarantined files will lack the newest records");
            }
            if let Err(error) = member.store.apply_waiting() {
                tracing::warn!(%error, "the newest records could not be applied before this node's data \
                    were quarantined: they are in the quarantined log, but not in the quarantined slot \
                    snapshots");
            }
            member.store.leave_shard(node, shard)?;
            member.store.mark_complete()?;
            member.raise_fence(shard, Epoch::ZERO);
            member.set_trusted();
            Ok(())
        })
        .await?;
        self.context.member.set_stream(true, 0);
        Ok(())
    }
}

/// The identity of a new epoch ([`Epoch::identity`]).
pub(crate) fn random_identity() -> std::io::Result<u32> {
    let mut bytes = [0; 4];
    platform::random::fill(&mut bytes)?;
    Ok(u32::from_le_bytes(bytes))
}

/// Prepares the data and the log for this node to become master of `shard`. `epoch_after` receives the log's
/// epoch, and returns the epoch in which to continue. The slots must be closed. May wait for the disk.
pub(crate) fn become_master(
    member: &ShardMember,
    me: NodeId,
    shard: ShardId,
    epoch_after: impl FnOnce(Epoch) -> Epoch,
    tokens: TokenBase,
) -> Result<(), RoleError> {
    let store = &member.store;
    if store.shard_id() != shard {
        tracing::warn!(%shard, was = %store.shard_id(), "this node is the master of another shard now, and starts with no data");
        store.restart_as_empty_member(me, shard, Lsn::ZERO, Vec::new())?;
    }
    if store.use_outdated()? {
        tracing::warn!(
            "becoming master with data from before this node's last start, because an operator has accepted \
             the loss of the newer writes"
        );
    }
    if store.is_damaged() {
        return Err(RoleError::Damaged);
    }
    if !store.is_complete() && store.log().end().lsn > Lsn::ZERO {
        tracing::error!(
            "this node is a master, but its data are incomplete: a full copy from \
            another node did not finish"
        );
        store.keep_unfinished_copy()?;
    } else if !store.is_complete() {
        store.mark_complete()?;
    }
    let epoch = epoch_after(store.log().epoch());
    member.raise_fence(shard, epoch.number());
    // Apply the records only after older epochs have been blocked (the fence). Until then, a task may still
    // append records of the old master, even though its connection has ended.
    if !sabotage::is_on(Switch::PromotedBeforeApply) {
        store.apply_all()?;
        debug_assert!(
            !store.has_waiting_records() || sabotage::is_on(Switch::FenceIgnored),
            "a node has applied all its records when it becomes master"
        );
    }
    member.write_appended()?;
    if store.log().epoch() < epoch {
        store.log().start_epoch(epoch, me, platform::wall_clock_ms())?;
    }
    store.log().set_token_base(tokens);
    member.set_trusted();
    Ok(())
}
