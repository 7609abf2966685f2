//! The slot migrations in which this node takes part, or took part, as shown to clients (CLUSTER
//! GETSLOTMIGRATIONS).

use holdfast_ids::{NodeId, SlotRange};
use holdfast_net::platform;
use holdfast_storage::platform::locks::Mutex;

/// How far a slot migration has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MigrationStage {
    /// The migration is queued behind others.
    Waiting,
    /// The source connects to the target.
    Connecting,
    /// The slots are copied.
    Copying,
    /// Writes made during the copy are sent.
    CatchingUp,
    /// The slots are closed for a moment, for the last records and the change of owner.
    HandingOver,
    /// The slots belong to the other shard.
    Success,
    /// The migration failed; the slots did not change their owner.
    Failed,
    /// A client cancelled the migration; the slots did not change their owner.
    Cancelled,
}

impl MigrationStage {
    /// The stage's name in the reply of CLUSTER GETSLOTMIGRATIONS.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Connecting => "connecting",
            Self::Copying => "snapshotting",
            Self::CatchingUp => "streaming-buffer",
            Self::HandingOver => "failover",
            Self::Success => "success",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
        }
    }

    /// Whether the migration has ended.
    pub const fn is_over(self) -> bool {
        matches!(self, Self::Success | Self::Failed | Self::Cancelled)
    }
}

/// The name of a slot migration, the same on both nodes.
pub type MigrationName = [u8; 20];

/// A random name for a new migration.
pub fn new_migration_name() -> MigrationName {
    std::array::from_fn(|_| fastrand::u8(..))
}

/// A slot migration in which this node takes part, or took part.
#[derive(Clone, Debug)]
pub struct Migration {
    /// The name, which is the same on both nodes.
    pub name: MigrationName,
    /// Whether this node is the source of the migration.
    pub is_source: bool,
    /// The slots.
    pub slots: Vec<SlotRange>,
    /// The source master.
    pub from: NodeId,
    /// The target master.
    pub to: NodeId,
    /// When the migration was created (wall clock, ms).
    pub created_at_ms: u64,
    /// When its stage last changed (wall clock, ms).
    pub updated_at_ms: u64,
    /// How far the migration has come.
    pub stage: MigrationStage,
    /// Why the migration failed. This is empty if it did not fail.
    pub last_error: String,
}

impl Migration {
    /// A migration that begins now.
    pub fn new(
        name: MigrationName,
        is_source: bool,
        slots: Vec<SlotRange>,
        from: NodeId,
        to: NodeId,
    ) -> Self {
        let now_ms = platform::wall_clock_ms();
        let created_at_ms = now_ms;
        let updated_at_ms = now_ms;
        let stage = MigrationStage::Waiting;
        let last_error = String::new();
        Self { name, is_source, slots, from, to, created_at_ms, updated_at_ms, stage, last_error }
    }
}

/// When more migrations than this are remembered, the oldest finished ones are dropped.
const MIGRATIONS_SHOWN: usize = 1000;

/// The slot migrations, oldest first.
#[derive(Default)]
pub struct MigrationList(Mutex<Vec<Migration>>);

impl MigrationList {
    /// All migrations.
    pub fn list(&self) -> Vec<Migration> {
        self.0.lock().clone()
    }

    /// Adds a migration that begins.
    pub fn add(&self, begun: Migration) {
        Self::add_to(&mut self.0.lock(), begun);
    }

    /// As [`Self::add`], for a migration whose source has connected to this node. Returns `false`, and adds
    /// nothing, if a client has cancelled the migration while it waited for its source.
    pub fn add_arrival(&self, begun: Migration) -> bool {
        let mut migrations = self.0.lock();
        let is_cancelled = |old: &Migration| old.name == begun.name && old.stage == MigrationStage::Cancelled;
        let may_begin = !migrations.iter().any(is_cancelled);
        if may_begin {
            Self::add_to(&mut migrations, begun);
        }
        may_begin
    }

    /// Cancels the migrations to this node whose source has not connected yet.
    pub fn cancel_waiting_arrivals(&self) {
        let mut migrations = self.0.lock();
        for waiting in
            migrations.iter_mut().filter(|one| !one.is_source && one.stage == MigrationStage::Waiting)
        {
            waiting.stage = MigrationStage::Cancelled;
            waiting.updated_at_ms = platform::wall_clock_ms();
        }
    }

    fn add_to(migrations: &mut Vec<Migration>, begun: Migration) {
        migrations.retain(|old| old.name != begun.name);
        let mut too_many = (migrations.len() + 1).saturating_sub(MIGRATIONS_SHOWN);
        migrations.retain(|old| {
            let goes = too_many > 0 && old.stage.is_over();
            too_many -= usize::from(goes);
            !goes
        });
        migrations.push(begun);
    }

    /// Notes that a migration has reached a stage. A finished migration keeps its final stage and error,
    /// because the task that notices the end first knows the reason, while other tasks only see that the
    /// migration has stopped.
    pub fn set_stage(&self, name: MigrationName, stage: MigrationStage, last_error: &str) {
        let mut migrations = self.0.lock();
        if let Some(known) = migrations.iter_mut().rev().find(|known| known.name == name)
            && !known.stage.is_over()
        {
            known.stage = stage;
            known.updated_at_ms = platform::wall_clock_ms();
            last_error.clone_into(&mut known.last_error);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_migration_that_is_over_stays_as_it_ended_until_it_begins_again() {
        let (migrations, name) = (MigrationList::default(), [7; 20]);
        let begun = || Migration::new(name, false, Vec::new(), NodeId([1; 20]), NodeId([2; 20]));
        migrations.add(begun());
        migrations.set_stage(name, MigrationStage::Copying, "");
        migrations.set_stage(name, MigrationStage::Cancelled, "");
        migrations.set_stage(name, MigrationStage::Failed, "the source says that it was refused");
        let shown =
            |migrations: &MigrationList| migrations.list().pop().map(|shown| (shown.stage, shown.last_error));
        assert_eq!(shown(&migrations), Some((MigrationStage::Cancelled, String::new())));
        migrations.add(begun());
        migrations.set_stage(name, MigrationStage::Success, "");
        assert_eq!(shown(&migrations), Some((MigrationStage::Success, String::new())));
    }

    #[test]
    fn a_migration_that_was_cancelled_before_its_source_connected_does_not_begin() {
        let migrations = MigrationList::default();
        let one = |name: u8, is_source| {
            Migration::new([name; 20], is_source, Vec::new(), NodeId([1; 20]), NodeId([2; 20]))
        };
        migrations.add(one(1, false));
        migrations.add(one(2, true));
        assert!(migrations.add_arrival(one(3, false)));
        migrations.set_stage([3; 20], MigrationStage::Copying, "");
        migrations.cancel_waiting_arrivals();
        let stages: Vec<MigrationStage> = migrations.list().iter().map(|one| one.stage).collect();
        assert_eq!(stages, [MigrationStage::Cancelled, MigrationStage::Waiting, MigrationStage::Copying]);
        assert!(!migrations.add_arrival(one(1, false)), "its source must be told that it was cancelled");
        assert!(
            migrations.add_arrival(one(3, false)),
            "the next part of a migration comes on another connection"
        );
    }
}

/// A request to migrate slots.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MigrationRequest {
    /// The migration's name, by which nodes show it.
    pub name: MigrationName,
    /// The slots, all of one shard.
    pub slots: Vec<SlotRange>,
    /// The master that is to get them.
    pub to: NodeId,
}
