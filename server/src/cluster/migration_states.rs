//! The migration states of slots (CLUSTER SETSLOT … MIGRATING, IMPORTING), as `redis-cli --cluster reshard`
//! sets them. A state moves no data and changes nothing for clients. It tells MIGRATE where to move the slot,
//! and CLUSTER NODES shows it. This module also tracks the migrations that CLUSTER NODES waits for.

use std::collections::BTreeMap;

use holdfast_cluster::gossip::view::{Owner, View};
use holdfast_ids::{NodeId, ShardId, SlotId};
use holdfast_storage::platform::locks::Mutex;

/// CLUSTER NODES waits for a migration for at most this long after the OK that started it.
const EXPECTED_MS: u64 = 5000;

/// The migration state of a slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MigrationState {
    /// The slot is to come from that node.
    Importing(NodeId),
    /// The slot is to go to that node.
    Migrating(NodeId),
}

impl MigrationState {
    /// As CLUSTER NODES shows it: `[93->-id]`, `[77-<-id]`.
    pub fn as_shown(self, slot: SlotId) -> String {
        match self {
            Self::Migrating(to) => format!("[{slot}->-{to}]"),
            Self::Importing(from) => format!("[{slot}-<-{from}]"),
        }
    }
}

/// A migration state that a client has set.
#[derive(Clone, Copy, Debug)]
pub struct StateChange {
    /// The new state.
    pub migration_state: MigrationState,
    /// How many times in a row the client's connection has set this state, including this time.
    pub position: u64,
}

impl StateChange {
    /// Describes a client's change to `migration_state`. `last` is the client's previous change, which is
    /// used to count how many times in a row the client has set the same state.
    pub fn after(last: Option<Self>, migration_state: MigrationState) -> Self {
        Self {
            migration_state,
            position: last
                .filter(|last| last.migration_state == migration_state)
                .map_or(1, |last| last.position + 1),
        }
    }
}

/// A slot migration whose request this node has already answered with OK, although the migration may not be
/// complete yet.
#[derive(Clone, Copy)]
pub struct ExpectedMigration {
    slot: SlotId,
    from: ShardId,
    until_ms: u64,
}

impl ExpectedMigration {
    /// Whether the view does not show the migration yet, and it is still worth waiting.
    pub fn is_awaited(&self, view: &View, now_ms: u64) -> bool {
        now_ms < self.until_ms && view.registry.slots.owner(self.slot) == Some(self.from)
    }
}

/// This node's migration states. They are lost when its process ends.
#[derive(Default)]
pub struct MigrationStates {
    migration_states: Mutex<BTreeMap<SlotId, StateChange>>,
    expected: Mutex<BTreeMap<SlotId, ExpectedMigration>>,
}

impl MigrationStates {
    /// Sets a slot's migration state.
    pub fn migration_state(&self, slot: SlotId, marked: StateChange) {
        self.migration_states.lock().insert(slot, marked);
    }

    /// A slot's migration state.
    pub fn of(&self, slot: SlotId) -> Option<StateChange> {
        self.migration_states.lock().get(&slot).copied()
    }

    /// Removes a slot's migration state, and returns it.
    pub fn take(&self, slot: SlotId) -> Option<StateChange> {
        self.migration_states.lock().remove(&slot)
    }

    /// All migration states.
    pub fn all(&self) -> BTreeMap<SlotId, MigrationState> {
        self.migration_states.lock().iter().map(|(slot, marked)| (*slot, marked.migration_state)).collect()
    }

    /// Notes that a client was told that the slot leaves the shard `from`. Times are of the monotonic clock.
    pub fn expect_migration(&self, slot: SlotId, from: ShardId, now_ms: u64) {
        self.expected.lock().insert(slot, ExpectedMigration { slot, from, until_ms: now_ms + EXPECTED_MS });
    }

    /// The migrations from [`Self::expect_migration`] that are still awaited.
    pub fn expected_migrations(&self, view: &View, now_ms: u64) -> Vec<ExpectedMigration> {
        self.expected.lock().values().filter(|one| one.is_awaited(view, now_ms)).copied().collect()
    }

    /// Removes the states of migrations that have completed or can no longer complete, so that a slot that
    /// returns later has no stale state. A master that has become a replica loses all states, because they
    /// would stop every reshard and a replica refuses SETSLOT.
    pub fn remove_outdated(&self, view: &View, now_ms: u64) {
        let is_mine = |slot| matches!(view.owner(slot), Owner::Me(_));
        let is_replica = view.myself().is_some_and(|me| me.replica_of.is_some());
        self.migration_states.lock().retain(|&slot, marked| match marked.migration_state {
            _ if is_replica => false,
            MigrationState::Migrating(_) => is_mine(slot),
            MigrationState::Importing(_) => !is_mine(slot),
        });
        self.expected.lock().retain(|_, one| one.is_awaited(view, now_ms));
    }
}
