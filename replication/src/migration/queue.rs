//! Runs at the source: queues requests for single slots, and moves all queued slots in one migration. The
//! rules are in [`holdfast_cluster::slots::migration_queue`].
//!
//! A queued migration is stored as a note in its slot, and the note is committed before the client is
//! answered. So the shard's next master, or this master after a restart, finds the note and continues the
//! migration. A failed migration is retried with the target shard's current master.

use std::sync::Arc;

use holdfast_cluster::registry::change::Outcome;
use holdfast_cluster::slots::migration_queue::{
    Admission, MigrationQueue, NextStep, QueueError, QueuedMigration, SlotRequest,
};
use holdfast_ids::{Lsn, ShardId, SlotId, SlotRange};
use holdfast_net::platform;
use holdfast_storage::migration::{MigrationError, delete_queued, note_queued, noted_queue};
use holdfast_storage::store::Store;
use tokio::sync::{Mutex, MutexGuard, watch};

use super::context::MigrationContext;
use super::source::{MigrationRunner, SourceError};
use crate::requests::RequestFailure;
use crate::status::migrations::{MigrationName, MigrationRequest, new_migration_name};
use crate::stream::sender::Mastership;

/// A migration begins after this long without a new request.
const QUIET_MS: u64 = 50;
/// A migration also begins when requests have kept arriving for this long.
const GATHERING_MS_MAX: u64 = 500;
/// The pause after a failed migration. It doubles with each further failure.
const RETRY_MS_MIN: u64 = 250;
const RETRY_MS_MAX: u64 = 4000;

/// Keeps [`Status::queue`](crate::status::Status::queue) consistent with the notes in the slots, and runs the
/// queued migrations.
pub struct QueueKeeper {
    context: Arc<MigrationContext>,
    queue: MigrationRunner,
    /// The term as master during which the queue was loaded from the migrations that are stored in the slots.
    /// This mutex is held while the queue is changed.
    read_in: Mutex<Option<Mastership>>,
}

/// Lock guard for changing the queue.
struct Locked<'a> {
    mastership: Mastership,
    _guard: MutexGuard<'a, Option<Mastership>>,
}

fn refused(error: impl Into<SourceError>) -> RequestFailure {
    RequestFailure::Refused(format!("ERR {}", error.into()))
}

fn not_taken(error: QueueError) -> RequestFailure {
    RequestFailure::Refused(error.to_string())
}

fn no_longer_master() -> RequestFailure {
    let text = "ERR the slot's owner is no longer the master of its shard: CLUSTER NODES shows whether the slot moves";
    RequestFailure::OutcomeUnknown(text.into())
}

impl QueueKeeper {
    /// The queue is empty until this node is master of a shard.
    pub fn new(context: Arc<MigrationContext>, queue: MigrationRunner) -> Self {
        Self { context, queue, read_in: Mutex::new(None) }
    }

    fn queue(&self) -> &watch::Sender<MigrationQueue> {
        &self.context.status.queue
    }

    /// Serves a request for a slot of this node. Returns [`Outcome::Done`] if the slot has moved, and
    /// [`Outcome::Unchanged`] if its queued migration is committed.
    ///
    /// # Errors
    /// When the request is refused, or a migration has failed.
    pub async fn serve(&self, request: SlotRequest) -> Result<Outcome, RequestFailure> {
        let slot = request.slot;
        let locked = self.lock().await?;
        let mastership = locked.mastership;
        let registry = self.context.registry();
        let mut admitted = Ok(Admission::MoveFirst);
        self.queue().send_if_modified(|queue| {
            admitted = queue.admit(&registry, mastership.shard, request);
            false
        });
        let to = match admitted.map_err(not_taken)? {
            Admission::Taken(to) => to,
            Admission::Take(to) => self.take(&locked, slot, to).await.map(|()| to)?,
            Admission::MoveFirst => {
                drop(locked);
                return self.move_first(mastership, request).await.map(|()| Outcome::Done);
            }
        };
        drop(locked);
        let answer = |queue: &MigrationQueue| queue.answer(&self.context.registry(), slot, to);
        self.wait_for(mastership, answer).await?.map_err(not_taken)?;
        let has_moved = self.context.registry().slots.owner(slot) == Some(to);
        Ok(if has_moved { Outcome::Done } else { Outcome::Unchanged })
    }

    async fn take(&self, locked: &Locked<'_>, slot: SlotId, to: ShardId) -> Result<(), RequestFailure> {
        self.context
            .check_replicas()
            .map_err(|error| RequestFailure::Refused(format!("NOREPLICAS {error}")))?;
        let (queued, end) = self
            .with_store(move |store| {
                let bytes = store.slots().with(slot, |slot| slot.data_bytes() as u64);
                Ok((QueuedMigration { to, bytes }, note_queued(store, slot, to)?))
            })
            .await?;
        self.wait_until_committed(locked, end).await?;
        self.queue().send_modify(|queue| queue.add(slot, queued));
        Ok(())
    }

    /// Moves one slot without queuing it. First waits for the slots that are already queued, because this
    /// slot may be the shard's last one.
    async fn move_first(&self, mastership: Mastership, request: SlotRequest) -> Result<(), RequestFailure> {
        let earlier: Vec<SlotId> = self.queue().borrow().all().keys().copied().collect();
        let are_over = |queue: &MigrationQueue| {
            (queue.is_failing() || !earlier.iter().any(|slot| queue.all().contains_key(slot))).then_some(())
        };
        self.wait_for(mastership, are_over).await?;
        let slots = SlotRange::fold([request.slot]);
        self.queue.add(MigrationRequest { name: new_migration_name(), slots, to: request.to }).await
    }

    /// Deletes the queued migrations of `slots`, and returns when the deletion is committed. A migration that
    /// has already begun continues.
    ///
    /// # Errors
    /// When this node is not master of its shard.
    pub async fn withdraw(&self, slots: Vec<SlotId>) -> Result<(), RequestFailure> {
        let locked = self.lock().await?;
        let end = self.delete(&locked, slots).await?;
        self.wait_until_committed(&locked, end).await
    }

    async fn delete(&self, _locked: &Locked<'_>, slots: Vec<SlotId>) -> Result<Lsn, RequestFailure> {
        let noted = slots.clone();
        let end = self.with_store(move |store| delete_queued(store, &noted)).await?;
        self.queue().send_modify(|queue| queue.remove(&self.context.registry(), &slots));
        Ok(end)
    }

    /// Runs the queued migrations whenever this node is master of a shard, until the driver has stopped.
    pub async fn run(self: Arc<Self>) {
        let mut mastership = self.context.mastership.clone();
        let mut queue = self.queue().subscribe();
        // A migration keeps its name when it is tried again, so that it is listed once.
        let mut name = None;
        let mut retry_ms = RETRY_MS_MIN;
        while mastership.has_changed().is_ok() {
            mastership.mark_unchanged();
            queue.mark_unchanged();
            match self.step(&mut name).await {
                Ok(true) => (name, retry_ms) = (None, RETRY_MS_MIN),
                Ok(false) => {
                    name = None;
                    retry_ms = RETRY_MS_MIN;
                    tokio::select! {
                        biased;
                        _ = mastership.changed() => {}
                        _ = queue.changed() => {}
                    }
                }
                Err(failure) => {
                    let why = failure.to_string().trim_start_matches("ERR ").to_owned();
                    self.queue().send_modify(|queue| queue.note_migration(Some(why)));
                    let are_withdrawn = queue.wait_for(|queue| !queue.is_failing());
                    platform::within_ms(retry_ms, async { are_withdrawn.await.is_ok() }).await;
                    retry_ms = (2 * retry_ms).min(RETRY_MS_MAX);
                }
            }
        }
    }

    /// Does the next step. Returns `false` if there is nothing to do.
    async fn step(&self, name: &mut Option<MigrationName>) -> Result<bool, RequestFailure> {
        self.gather().await;
        let Ok(locked) = self.lock().await else { return Ok(false) };
        let (slots, to) = match self.next_step(&locked) {
            NextStep::Wait => return Ok(false),
            NextStep::Delete(slots) => return self.delete(&locked, slots).await.map(|_| true),
            NextStep::Move { slots, to } => (slots, to),
        };
        // Add the migration under the lock, so that a client that withdraws the queue next finds and cancels
        // it.
        let moved = self.queue.add(MigrationRequest {
            name: *name.get_or_insert_with(new_migration_name),
            slots,
            to,
        });
        drop(locked);
        match moved.await {
            Ok(()) => self.queue().send_modify(|queue| queue.note_migration(None)),
            // A client may have cancelled the migration at the target.
            Err(RequestFailure::Cancelled) => {
                let all = self.queue().borrow().all().keys().copied().collect();
                self.withdraw(all).await?;
            }
            Err(failure) => return Err(failure),
        }
        // Delete finished entries before gathering new requests: clients may be waiting for that.
        let locked = self.lock().await?;
        if let NextStep::Delete(slots) = self.next_step(&locked) {
            self.delete(&locked, slots).await?;
        }
        Ok(true)
    }

    fn next_step(&self, locked: &Locked<'_>) -> NextStep {
        self.queue().borrow().next_step(&self.context.registry(), locked.mastership.shard)
    }

    /// Waits briefly while requests keep arriving: one migration costs as much as queuing dozens of slots.
    async fn gather(&self) {
        let mut queue = self.queue().subscribe();
        let began_ms = platform::now_ms();
        while queue.borrow_and_update().is_gathering()
            && platform::now_ms().saturating_sub(began_ms) < GATHERING_MS_MAX
        {
            if platform::within_ms(QUIET_MS, queue.changed()).await.is_none() {
                return;
            }
        }
    }

    /// Locks the queue. If this node has begun a new term as master since the queue was last loaded, the
    /// queue is first reloaded from the slots.
    async fn lock(&self) -> Result<Locked<'_>, RequestFailure> {
        let mut guard = self.read_in.lock().await;
        let mastership = *self.context.mastership.borrow();
        if *guard != mastership {
            let noted = match mastership {
                Some(_) => self.with_store(|store| Ok(read_queue(store))).await?,
                None => MigrationQueue::default(),
            };
            self.queue().send_replace(noted);
            *guard = mastership;
        }
        Ok(Locked { mastership: mastership.ok_or_else(|| refused(SourceError::NotMaster))?, _guard: guard })
    }

    /// Waits until `look` finds something in the queue, or until this node stops being master.
    async fn wait_for<T>(
        &self,
        mastership: Mastership,
        look: impl Fn(&MigrationQueue) -> Option<T>,
    ) -> Result<T, RequestFailure> {
        // Watching the queue is enough: it is reloaded or cleared whenever the mastership changes.
        let mut queue = self.queue().subscribe();
        loop {
            let found = look(&queue.borrow_and_update());
            if *self.context.mastership.borrow() != Some(mastership) {
                return Err(no_longer_master());
            }
            if let Some(found) = found {
                return Ok(found);
            }
            queue.changed().await.map_err(|_| no_longer_master())?;
        }
    }

    async fn wait_until_committed(&self, locked: &Locked<'_>, lsn: Lsn) -> Result<(), RequestFailure> {
        let is_committed = self.context.wait_until_committed(lsn, locked.mastership).await;
        // If another node has been master in the meantime, the log up to this LSN may contain different
        // records.
        let is_master = *self.context.mastership.borrow() == Some(locked.mastership);
        if is_committed && is_master { Ok(()) } else { Err(no_longer_master()) }
    }

    /// Runs work that locks slots, on a thread that may block.
    async fn with_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Store) -> Result<T, MigrationError> + Send + 'static,
    ) -> Result<T, RequestFailure> {
        let store = self.context.member.store.clone();
        platform::spawn_blocking(move || work(&store)).await.map_err(refused)?.map_err(refused)
    }
}

fn read_queue(store: &Store) -> MigrationQueue {
    let queued = |(slot, to)| {
        (slot, QueuedMigration { to, bytes: store.slots().with(slot, |slot| slot.data_bytes() as u64) })
    };
    MigrationQueue::new(noted_queue(store).into_iter().map(queued).collect())
}
