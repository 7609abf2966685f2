//! Finds the databases of a slot that have expired keys or fields. The caller deletes these through
//! mutations.

use holdfast_ids::DatabaseId;

use crate::keyspace::Keyspace;
use crate::slots::{MigrationPhase, Slot};

/// The slot's databases that have expired keys or fields. Empty while the slot migrates, because nothing
/// expires then.
pub fn due_databases(slot: &Slot, now_ms: u64) -> impl Iterator<Item = DatabaseId> {
    let is_here = slot.migration_phase() == MigrationPhase::None;
    let is_due = move |keys: &Keyspace| is_here && keys.is_due(now_ms);
    slot.databases().filter(move |(_, keys)| is_due(keys)).map(|(database, _)| database)
}
