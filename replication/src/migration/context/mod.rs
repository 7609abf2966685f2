//! What the source and the target of a migration share: the registry, whether this node is master, proposals
//! and their outcome, and the cleanup of interrupted migrations.

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_cluster::registry::Registry;
use holdfast_cluster::registry::change::{Change, Expected, Outcome};
use holdfast_cluster::slots::outcome::{MigrationOutcome, migration_outcome, voiding_change};
use holdfast_ids::{Epoch, Lsn, NodeId, ShardId, SlotId, SlotRange};
use holdfast_net::links::SharedIdentity;
use holdfast_net::links::address_book::AddressBook;
use holdfast_net::platform;
use holdfast_raft::GroupState;
use holdfast_storage::log::AppendError;
use holdfast_storage::migration::missed::{LackingSlots, finish_missed_migrations};
use holdfast_storage::migration::{MigrationError, SlotOwner, finish_old_migrations};
use holdfast_storage::platform::locks::Mutex;
use tokio::sync::{Notify, watch};

use crate::requests::{Request, RequestFailure, WeakRequests};
use crate::status::Status;
use crate::stream::member::ShardMember;
use crate::stream::replicas::Replicas;
use crate::stream::sender::Mastership;

/// Polling interval for conditions that hold almost at once.
const LOOK_AGAIN_MS: u64 = 1;
/// Pause between two attempts to invalidate a pending proposal, and between two attempts to clean up after an
/// interrupted migration.
pub(super) const PAUSE_MS: u64 = 50;
/// Limit on waits for something that should happen soon. The peer waits one node timeout for an answer.
pub(super) const TIMEOUT_MS: u64 = 3000;
/// Pause between two checks while nothing has changed.
const IDLE_MS: u64 = 60_000;
/// Pause after old keys could not be quarantined, because each attempt writes all of the keys again.
const QUARANTINE_RETRY_MS: u64 = 10_000;

/// After the metadata group has decided a proposal, the group is assumed to be available for this long.
const JUST_DECIDED_MS: u64 = 1000;

/// A proposal of this node that the metadata group has decided.
#[derive(Clone, Copy)]
pub struct Decision {
    asked_ms: u64,
    answered_ms: u64,
    leader: Option<NodeId>,
}

/// What slot migrations need from this node.
pub struct MigrationContext {
    /// The identity that this node presents in handshakes.
    pub me: SharedIdentity,
    /// This node's data.
    pub member: Arc<ShardMember>,
    /// This node's replicas. They determine how far the log is committed. They also keep the log that a
    /// migration needs.
    pub replicas: Arc<Replicas>,
    /// The status through which the server sees the migrations.
    pub status: Arc<Status>,
    /// The addresses of the other nodes.
    pub book: AddressBook,
    /// The shard whose master this node is.
    pub mastership: watch::Receiver<Option<Mastership>>,
    /// What the metadata group has decided.
    pub group_state: watch::Receiver<GroupState>,
    /// The driver's queue of requests.
    pub requests: WeakRequests,
    /// `cluster-node-timeout`
    pub node_timeout_ms: u64,
    /// The slots that this node is moving away now. Their migration state must not be treated as left over
    /// from an interrupted migration.
    pub leaving_slots: Mutex<BTreeSet<SlotId>>,
    /// Notified when a migration has ended, with or without success.
    pub migration_ended: Notify,
    /// How often clients have cancelled all migrations.
    pub cancellations: watch::Sender<u64>,
    /// The last proposal for a migration; `None` until it is decided.
    pub last_decision: Mutex<Option<Decision>>,
}

/// The master with this address has too few replicas to take part in a migration now.
#[derive(Debug, thiserror::Error)]
#[error("{0} has fewer replicas than min-replicas-to-write: bring its replicas back, or lower that setting")]
pub struct TooFewReplicas(String);

impl MigrationContext {
    /// Checks that the records of a migration could be committed now.
    ///
    /// # Errors
    /// When too few replicas follow this master. Reads of the slots would then have to wait for the
    /// migration's records.
    pub fn check_replicas(&self) -> Result<(), TooFewReplicas> {
        if self.member.store.log().positions().lacks_replicas() {
            return Err(TooFewReplicas(self.name_of(self.me.identity().node)));
        }
        Ok(())
    }

    /// The newest registry. While this node has not received one, the result is an empty registry for which
    /// `is_founded` is false.
    pub fn registry(&self) -> Arc<Registry> {
        self.group_state.borrow().registry.clone()
    }

    /// This node's shard with its shard config. Returns `None` if this node's term as master (`mastership`)
    /// has ended, or if an election or handover is under way.
    pub fn shard_as_master(&self, mastership: Mastership) -> Option<(ShardId, Expected)> {
        let registry = self.registry();
        let (shard, shard_config) = registry.shard_of(self.me.identity().node)?;
        let is_so = *self.mastership.borrow() == Some(mastership)
            && mastership == Mastership { shard, epoch: shard_config.epoch }
            && shard_config.master == self.me.identity().node
            && shard_config.pending.is_none();
        is_so.then(|| (shard, shard_config.expected()))
    }

    /// A node's name for messages: its address, or its id if the address is not known.
    pub fn name_of(&self, node: NodeId) -> String {
        let registry = self.registry();
        registry.nodes.get(&node).map_or_else(|| node.to_string(), |record| record.address.shown())
    }

    /// Proposes a change to the metadata group. Returns when this node's routing of commands reflects the
    /// change.
    pub async fn propose(&self, change: Change) -> Result<Outcome, RequestFailure> {
        *self.last_decision.lock() = None;
        let (asked_ms, leader) = (platform::now_ms(), self.group_state.borrow().leader);
        let outcome =
            self.requests.send(Request::Core(holdfast_cluster::AdminRequest::Change(change))).await?;
        *self.last_decision.lock() = Some(Decision { asked_ms, answered_ms: platform::now_ms(), leader });
        Ok(outcome)
    }

    /// Whether the metadata group decided this node's last proposal recently, under its present leader, and
    /// took at most `within_ms`. If so, the group is known to be responsive, and the test in
    /// [`Self::group_decides`] can be skipped.
    pub fn has_just_decided(&self, within_ms: u64) -> bool {
        let last = *self.last_decision.lock();
        last.is_some_and(|last| {
            last.answered_ms.saturating_sub(last.asked_ms) <= within_ms
                && platform::now_ms().saturating_sub(last.answered_ms) <= JUST_DECIDED_MS
                && last.leader == self.group_state.borrow().leader
        })
    }

    /// Tests with a no-op proposal whether the metadata group decides within `within_ms`. It does not while
    /// it has no leader, or when this node cannot reach the leader.
    pub async fn group_decides(&self, within_ms: u64) -> bool {
        // The cluster already has this format level, so the proposal changes nothing, however late it is
        // decided.
        let change = Change::RaiseFormatLevel { level: self.registry().format_level };
        matches!(platform::within_ms(within_ms, self.propose(change)).await, Some(Ok(_)))
    }

    /// Proposes `change`, which gives the slots to the shard `to`. Returns when their owner is decided and
    /// this node's routing reflects that. `own` is as for [`Self::have_moved`].
    ///
    /// # Errors
    /// When the slots have not moved, and `change` cannot move them any more.
    pub async fn give_slots(
        &self,
        change: Change,
        slots: &[SlotRange],
        to: ShardId,
        own: &(ShardId, Expected),
    ) -> Result<(), RequestFailure> {
        let answer = self.propose(change).await;
        // Only the registry tells whether the slots have moved, whatever the answer is. A change can be
        // committed long before this node has the new registry, if this node's disk or its sync source hangs.
        // And a refused change may have been committed by an earlier attempt.
        let have_moved = self.have_moved(slots, to, own).await;
        self.wait_for_routes().await;
        // If the change was committed but a third shard owns the slots now, they have moved again since. That
        // is a success too.
        if have_moved { Ok(()) } else { answer.map(drop) }
    }

    /// Whether the slots have moved to the shard `to`. Waits until no proposal can change the answer any
    /// more. `own` is this node's shard with its shard config at the time when this node agreed to the
    /// migration.
    pub async fn have_moved(&self, slots: &[SlotRange], to: ShardId, own: &(ShardId, Expected)) -> bool {
        loop {
            let registry = self.registry();
            let now = if registry.is_founded() {
                migration_outcome(&registry, slots, to, own)
            } else {
                MigrationOutcome::Open
            };
            match now {
                MigrationOutcome::Done => return true,
                MigrationOutcome::Void => return false,
                MigrationOutcome::Open => {}
            }
            if let Some(change) = voiding_change(&registry, own.0)
                && let Err(error) = self.propose(change).await
            {
                tracing::debug!(%error, "the outcome of the slot migration is not known yet");
            }
            platform::sleep_ms(PAUSE_MS).await;
        }
    }

    /// Waits until this node routes commands by the current registry, or by a newer one.
    pub async fn wait_for_routes(&self) {
        let newest = self.registry();
        let is_older = || {
            let view = self.status.view();
            view.registry.cluster == newest.cluster && view.registry.version < newest.version
        };
        platform::wait_until(LOOK_AGAIN_MS, || !is_older()).await;
    }

    /// Waits until the log is committed up to `lsn`. Returns `false` if this node is not master any more.
    pub async fn wait_until_committed(&self, lsn: Lsn, mastership: Mastership) -> bool {
        let positions = self.member.store.log().positions();
        while positions.committed_lsn() < lsn {
            if *self.mastership.borrow() != Some(mastership) {
                return false;
            }
            platform::within_ms(LOOK_AGAIN_MS, self.status.replicas_changed()).await;
        }
        true
    }

    /// Waits until the log is on this node's disk up to its end, whatever `appendfsync` is. The replicas'
    /// disks are not waited for: after a power cut of all members no replica becomes master before it has
    /// asked this node.
    ///
    /// # Errors
    /// When the disk cannot be written.
    pub async fn sync_log(&self) -> Result<(), AppendError> {
        let log = self.member.store.log().clone();
        platform::wait_for_simulated_disk(&log).await;
        match platform::spawn_blocking(move || log.sync()).await {
            Ok(synced) => synced.map(drop),
            Err(error) => {
                tracing::error!(%error, "syncing the log for a slot migration failed");
                Err(AppendError::Ended)
            }
        }
    }

    /// Ends interrupted migrations, and migrations whose records were lost in an unclean failover. Returns
    /// the number of slots that interrupted migrations have left empty.
    fn finish_migrations(&self) -> Result<usize, MigrationError> {
        let store = &self.member.store;
        let registry = self.registry();
        let emptied = finish_old_migrations(store, &|slot| self.owner_of(slot))?;
        let shard = store.shard_id();
        let unclean_epoch =
            registry.shards.get(&shard).map_or(Epoch::ZERO, |shard_config| shard_config.unclean_epoch);
        if unclean_epoch > Epoch::ZERO {
            let lost = LackingSlots::among(store, &registry.moved_in(shard)).not_received;
            if unclean_epoch == store.log().epoch().number() && !lost.is_empty() {
                tracing::warn!(
                    slots = SlotRange::list(lost),
                    "these slots have moved to this shard while this node was out of sync, and this node \
                     became master without receiving them: the keys in these slots are lost"
                );
            }
            let slots = registry.moved(shard).filter(|slot| registry.has_moved_out(shard, *slot));
            let missed =
                finish_missed_migrations(store, slots, &|slot| self.registry().has_moved_out(shard, slot))?;
            if let Some((slots, file)) = missed {
                tracing::warn!(
                    slots = SlotRange::list(slots),
                    file = %file.display(),
                    "these slots have moved to other shards while this node was out of sync: this node's old keys in these slots are \
                     quarantined. To recover the keys, run holdfast restore --quarantine"
                );
            }
        }
        Ok(emptied)
    }

    /// Ends interrupted migrations, whenever this node becomes master, a slot's owner changes, or a migration
    /// has ended.
    pub async fn end_interrupted_migrations(self: Arc<Self>) {
        let mut mastership = self.mastership.clone();
        let mut group_state = self.group_state.clone();
        let mut seen = None;
        let mut is_due = false;
        loop {
            let current = *mastership.borrow_and_update();
            let slots = group_state.borrow_and_update().registry.slots.clone();
            let now = current.map(|current| (current, slots));
            is_due |= now != seen;
            if is_due && now.is_some() {
                let context = self.clone();
                let work = move || context.finish_migrations();
                match platform::spawn_blocking(work).await {
                    Ok(Ok(emptied)) => {
                        is_due = false;
                        if emptied > 0 {
                            tracing::info!(
                                slots = emptied,
                                "keys of slots that belong to another shard were dropped"
                            );
                        }
                    }
                    Ok(Err(error @ MigrationError::Quarantine(_))) => {
                        tracing::error!(%error, "slots cannot move back to this node until its disk has \
                            space: the node must first quarantine the old keys that it still holds in these \
                            slots. Free disk space");
                        platform::sleep_ms(QUARANTINE_RETRY_MS).await;
                    }
                    Ok(Err(error)) => {
                        tracing::debug!(%error, "the keys of slots that have moved could not be dropped yet; this will be retried")
                    }
                    Err(error) => tracing::error!(%error, "the task that cleans up after slot \
                        migrations failed"),
                }
            }
            seen = now;
            let again_ms = if is_due && seen.is_some() { PAUSE_MS * 4 } else { IDLE_MS };
            tokio::select! {
                changed = mastership.changed() => if changed.is_err() { return },
                changed = group_state.changed() => if changed.is_err() { return },
                () = self.migration_ended.notified() => is_due = true,
                () = platform::sleep_ms(again_ms) => {}
            }
        }
    }

    /// The owner of a slot in the newest registry. Undecided while this node is moving the slot away.
    pub fn owner_of(&self, slot: SlotId) -> SlotOwner {
        let registry = self.registry();
        match registry.slots.owner(slot) {
            _ if !registry.is_founded() || self.leaving_slots.lock().contains(&slot) => SlotOwner::Undecided,
            None => SlotOwner::NoShard,
            Some(shard) if shard == self.member.store.shard_id() => SlotOwner::ThisShard,
            Some(shard) => SlotOwner::Another(shard),
        }
    }
}

#[cfg(test)]
pub(super) mod tests;
