//! The registry as Raft's state machine. Committed changes are applied in order, and each new registry is
//! published. The registry is kept in memory. The group's log on disk holds the newest snapshot and the
//! entries after that snapshot.

use std::io::Cursor;
use std::sync::Arc;

use holdfast_cluster::{Change, Expected, Registry, ShardConfig};
use holdfast_ids::ShardId;
use holdfast_net::platform::sabotage::{self, Switch};
use holdfast_net::wire::body::{self, BodyError};
use openraft::storage::RaftStateMachine;
use openraft::{
    AnyError, EntryPayload, LogId, OptionalSend, RaftSnapshotBuilder, Snapshot, SnapshotMeta, StorageError,
    StorageIOError, StoredMembership,
};

use super::log_store::{LogStore, StoredSnapshot};
use super::publisher::Publisher;
use crate::messages::{LoggedChange, LoggedOutcome, PackedRegistry, RaftMember, TypeConfig};

type Entry = openraft::Entry<TypeConfig>;

/// The registry, with the last entry applied to it.
#[derive(Clone, Default)]
struct Applied {
    registry: Arc<Registry>,
    last: Option<LogId<u64>>,
    membership: StoredMembership<u64, RaftMember>,
}

impl Applied {
    fn of(snapshot: &StoredSnapshot) -> Result<Self, BodyError> {
        let PackedRegistry(registry) = body::decode(&snapshot.registry)?;
        let SnapshotMeta { last_log_id, last_membership, .. } = snapshot.meta.clone();
        Ok(Self { registry: Arc::new(registry), last: last_log_id, membership: last_membership })
    }
}

/// Applies committed changes. Each run of Raft has its own.
pub struct StateMachine {
    store: LogStore,
    applied: Applied,
    publisher: Publisher,
}

impl StateMachine {
    /// Starts from the newest snapshot. Raft then applies what was committed after it.
    ///
    /// # Errors
    /// When the snapshot cannot be decoded.
    pub fn new(store: LogStore, publisher: Publisher) -> Result<Self, BodyError> {
        let applied = store.snapshot().as_ref().map(Applied::of).transpose()?.unwrap_or_default();
        publisher.set_registry(&applied.registry, applied.last);
        Ok(Self { store, applied, publisher })
    }
}

/// Normally returns `change` unmodified. Tests can enable a deliberate bug,
/// [`Switch::ShardConfigsNotCompared`]. This function then puts the current shard configs into a `MoveSlots`,
/// so that a stale request looks like a new one.
fn with_present_shard_configs(change: Change, registry: &Registry) -> Change {
    match change {
        Change::Stamped { leader, clock_ms, change } => {
            let change = Box::new(with_present_shard_configs(*change, registry));
            Change::Stamped { leader, clock_ms, change }
        }
        Change::MoveSlots { slots, from, source, to, target }
            if sabotage::is_on(Switch::ShardConfigsNotCompared) =>
        {
            let present = |shard: ShardId, seen: Expected| {
                registry.shards.get(&shard).map_or(seen, ShardConfig::expected)
            };
            let source = present(from, source);
            let target = present(to, target);
            Change::MoveSlots { slots, from, source, to, target }
        }
        change => change,
    }
}

fn read_error(error: &(impl std::error::Error + 'static)) -> StorageError<u64> {
    StorageIOError::read_snapshot(None, AnyError::new(error)).into()
}

fn write_error(error: &(impl std::error::Error + 'static)) -> StorageError<u64> {
    StorageIOError::write_snapshot(None, AnyError::new(error)).into()
}

fn to_raft_snapshot(snapshot: StoredSnapshot) -> Snapshot<TypeConfig> {
    Snapshot { meta: snapshot.meta, snapshot: Box::new(Cursor::new(snapshot.registry)) }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogId<u64>>, StoredMembership<u64, RaftMember>), StorageError<u64>> {
        Ok((self.applied.last, self.applied.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<LoggedOutcome>, StorageError<u64>>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut outcomes = Vec::new();
        let before = self.applied.registry.version;
        for entry in entries {
            self.applied.last = Some(entry.log_id);
            outcomes.push(match entry.payload {
                EntryPayload::Normal(LoggedChange(change)) => {
                    let registry = Arc::make_mut(&mut self.applied.registry);
                    let change = with_present_shard_configs(change, registry);
                    registry.apply(&change).into()
                }
                EntryPayload::Membership(membership) => {
                    self.applied.membership = StoredMembership::new(Some(entry.log_id), membership);
                    LoggedOutcome::Done
                }
                EntryPayload::Blank => LoggedOutcome::Unchanged,
            });
        }
        if self.applied.registry.version != before || self.publisher.is_skipping() {
            self.publisher.set_registry(&self.applied.registry, self.applied.last);
        }
        Ok(outcomes)
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder { store: self.store.clone(), applied: self.applied.clone() }
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Cursor<Vec<u8>>>, StorageError<u64>> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta<u64, RaftMember>,
        snapshot: Box<Cursor<Vec<u8>>>,
    ) -> Result<(), StorageError<u64>> {
        let snapshot = StoredSnapshot { meta: meta.clone(), registry: snapshot.into_inner() };
        let applied = Applied::of(&snapshot).map_err(|error| {
            self.store.fail();
            read_error(&error)
        })?;
        self.store.save_snapshot(snapshot).await.map_err(|error| write_error(&error))?;
        self.publisher.set_registry(&applied.registry, applied.last);
        self.applied = applied;
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<TypeConfig>>, StorageError<u64>> {
        Ok(self.store.snapshot().map(to_raft_snapshot))
    }
}

/// Makes a snapshot of the registry as it was when the builder was made.
pub struct SnapshotBuilder {
    store: LogStore,
    applied: Applied,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    async fn build_snapshot(&mut self) -> Result<Snapshot<TypeConfig>, StorageError<u64>> {
        let Applied { registry, last, membership } = &self.applied;
        let snapshot = StoredSnapshot::new(registry, *last, membership.clone());
        let snapshot = snapshot.map_err(|error| write_error(&error))?;
        self.store.save_snapshot(snapshot.clone()).await.map_err(|error| write_error(&error))?;
        Ok(to_raft_snapshot(snapshot))
    }
}
