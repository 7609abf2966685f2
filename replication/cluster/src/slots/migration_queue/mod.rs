//! The migration queue. `redis-cli --cluster reshard` requests one slot after the other. The source master
//! queues each request, answers it, and moves all queued slots in one migration. This module is pure, and the
//! source master makes its decisions with it.
//!
//! Queuing a slot does not change its owner. The source serves the slot until the migration hands it over, as
//! in any migration. The rules in this module only keep an early answer from misleading the client:
//!
//! | rule | why |
//! |---|---|
//! | The first slot of a series of requests, or a single slot, moves before the answer. | A single command is complete when it is answered, and a target that rejects slots is reported at once. |
//! | The answer waits while too much is queued. | When `redis-cli` exits, only a short queue is left to move. |
//! | The answer for a shard's last slot waits until all slots have moved. | The emptied master can be removed, or made a replica, at once. |
//! | After a failure, the next request is rejected. | The tool stops, and shows the reason. |

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use holdfast_ids::{NodeId, ShardId, SlotId, SlotRange};

use crate::registry::Registry;

/// The answers to clients' migration requests are delayed while more slots than this are queued, or while the
/// queued slots take more than `QUEUED_BYTES_MAX` of memory.
const QUEUED_SLOTS_MAX: usize = 512;
const QUEUED_BYTES_MAX: u64 = 32 << 20;

/// A client wants a slot to move.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SlotRequest {
    /// The slot.
    pub slot: SlotId,
    /// The master that is to get the slot.
    pub to: NodeId,
    /// The slot's position, from 1, in the series of slots that the client has marked as MIGRATING or
    /// IMPORTING between the two masters. 0 for a slot that was not marked.
    pub position: u64,
}

/// An accepted request to migrate one slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QueuedMigration {
    /// The shard that is to get the slot, whichever node is its master by then.
    pub to: ShardId,
    /// Bytes of memory that the slot took when it was queued.
    pub bytes: u64,
}

/// What the source does with a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Admission {
    /// Commit a queued migration to this shard.
    Take(ShardId),
    /// The migration to this shard is queued already.
    Taken(ShardId),
    /// Move the slot before answering.
    MoveFirst,
}

/// Why a request is refused, or its answer is an error.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum QueueError {
    /// The last migration of queued slots failed for this reason.
    Failing(String),
    /// Queued migrations were dropped, and their slots have not moved.
    Dropped,
    /// The slot is queued for another shard.
    Elsewhere(SlotId),
}

impl fmt::Display for QueueError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Failing(why) => write!(
                f,
                "ERR queued slots have not moved yet: {why}. Their master retries automatically. To cancel, send CLUSTER \
                 CANCELSLOTMIGRATIONS to that master"
            ),
            Self::Dropped => f.write_str(
                "ERR queued slots have not moved: the migration was cancelled, or its target has left the cluster",
            ),
            Self::Elsewhere(slot) => write!(f, "ERR slot {slot} is already being migrated to another master"),
        }
    }
}

/// The source's next step for its migration queue.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NextStep {
    /// The queue is empty.
    Wait,
    /// Delete these queued migrations: they are done, or no longer possible.
    Delete(Vec<SlotId>),
    /// Move these slots.
    Move {
        /// All slots that are queued for one shard.
        slots: Vec<SlotRange>,
        /// That shard's master.
        to: NodeId,
    },
}

/// A master's queued migrations.
#[derive(Clone, Default, Debug)]
pub struct MigrationQueue {
    queue: BTreeMap<SlotId, QueuedMigration>,
    /// Why the last migration has failed, while its slots are still queued.
    failure: Option<String>,
    /// Queued migrations were dropped, and the client that requested them has not been told.
    has_dropped: bool,
}

impl MigrationQueue {
    /// Creates the queue from the migrations that a node finds when it becomes master.
    pub fn new(queue: BTreeMap<SlotId, QueuedMigration>) -> Self {
        Self { queue, ..Self::default() }
    }

    /// The queued migrations, by slot.
    pub fn all(&self) -> &BTreeMap<SlotId, QueuedMigration> {
        &self.queue
    }

    /// Whether the last migration has failed.
    pub fn is_failing(&self) -> bool {
        self.failure.is_some()
    }

    /// Whether the next migration should wait until more slots are queued. The migration begins when the
    /// queue is half full, so that the client can fill the other half meanwhile.
    pub fn is_gathering(&self) -> bool {
        (1..QUEUED_SLOTS_MAX / 2).contains(&self.queue.len()) && self.bytes() < QUEUED_BYTES_MAX / 2
    }

    fn bytes(&self) -> u64 {
        self.queue.values().map(|queued| queued.bytes).sum()
    }

    /// Decides what the master of the shard `own` does with a request.
    ///
    /// # Errors
    /// When the request is refused.
    pub fn admit(
        &mut self,
        registry: &Registry,
        own: ShardId,
        request: SlotRequest,
    ) -> Result<Admission, QueueError> {
        let SlotRequest { slot, to, position } = request;
        let to = registry.shard_of(to).map(|(shard, _)| shard).filter(|shard| *shard != own);
        // Do not queue an invalid request. Run the migration at once, which reports what is wrong with the
        // request.
        let Some(to) = to.filter(|_| registry.slots.owner(slot) == Some(own)) else {
            return Ok(Admission::MoveFirst);
        };
        // `redis-cli` sends each slot's request to every master. Only the source and the target have its
        // migration state, so only they see a `position` above 0.
        let has_dropped = position > 0 && core::mem::take(&mut self.has_dropped);
        match self.queue.get(&slot) {
            _ if has_dropped && position > 1 => Err(QueueError::Dropped),
            Some(queued) if queued.to != to => Err(QueueError::Elsewhere(slot)),
            Some(_) => Ok(Admission::Taken(to)),
            None if position <= 1 => Ok(Admission::MoveFirst),
            None => self.failure.clone().map_or(Ok(Admission::Take(to)), |why| Err(QueueError::Failing(why))),
        }
    }

    /// Adds a queued migration that is committed.
    pub fn add(&mut self, slot: SlotId, queued: QueuedMigration) {
        self.queue.insert(slot, queued);
    }

    /// The answer to the client that requested moving `slot` to the shard `to`; `None` while it has to wait.
    pub fn answer(&self, registry: &Registry, slot: SlotId, to: ShardId) -> Option<Result<(), QueueError>> {
        if let Some(why) = &self.failure {
            return Some(Err(QueueError::Failing(why.clone())));
        }
        let owner = registry.slots.owner(slot);
        if !self.queue.contains_key(&slot) {
            return Some(if owner == Some(to) { Ok(()) } else { Err(QueueError::Dropped) });
        }
        // If the slot already has its new owner, keep waiting, because the old owner is still deleting the
        // keys.
        let own = owner.filter(|owner| *owner != to)?;
        let mut own_slots = registry.slots.of_shard(own).flat_map(SlotRange::slots);
        let keeps_a_slot = own_slots.any(|slot| !self.queue.contains_key(&slot));
        (keeps_a_slot && self.queue.len() <= QUEUED_SLOTS_MAX && self.bytes() <= QUEUED_BYTES_MAX)
            .then_some(Ok(()))
    }

    /// What the master of the shard `own` does next.
    pub fn next_step(&self, registry: &Registry, own: ShardId) -> NextStep {
        let is_over = |slot: SlotId, queued: &QueuedMigration| {
            registry.slots.owner(slot) != Some(own)
                || queued.to == own
                || !registry.shards.contains_key(&queued.to)
        };
        let over = self.queue.iter().filter(|(slot, queued)| is_over(**slot, queued));
        let over: Vec<SlotId> = over.map(|(slot, _)| *slot).collect();
        if !over.is_empty() {
            return NextStep::Delete(over);
        }
        let Some(first) = self.queue.values().next() else { return NextStep::Wait };
        let slots = self.queue.iter().filter(|(_, queued)| queued.to == first.to).map(|(slot, _)| *slot);
        NextStep::Move { slots: SlotRange::fold(slots), to: registry.shards[&first.to].master }
    }

    /// Notes how the last migration has ended. `failure` is the reason why it failed, or `None` if it
    /// succeeded.
    pub fn note_migration(&mut self, failure: Option<String>) {
        self.failure = failure.filter(|_| !self.queue.is_empty());
    }

    /// Removes queued migrations, whether or not their slots have moved.
    pub fn remove(&mut self, registry: &Registry, slots: &[SlotId]) {
        for slot in slots {
            let queued = self.queue.remove(slot);
            self.has_dropped |= queued.is_some_and(|queued| registry.slots.owner(*slot) != Some(queued.to));
        }
        if self.queue.is_empty() {
            self.failure = None;
        }
    }
}

#[cfg(test)]
mod tests;
