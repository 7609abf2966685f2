//! Changes of whole databases: flushes and swaps. Their cost is proportional to the number of slots that
//! contain keys.

use std::sync::atomic::Ordering::Relaxed;

use holdfast_ids::{DatabaseId, SlotId};

use super::{LockedSlots, Refusal};
use crate::apply::Applied;
use crate::mutation::Mutation;
use crate::platform::sabotage::{self, Switch};
use crate::slots::migration_phase::MigrationPhase;

impl LockedSlots<'_> {
    /// Removes all keys of the selected database. For database 0, the search indexes are removed too. Like
    /// [`Self::flush_all`] and [`Self::swap`], this requires that the command holds all slots, or [may hold
    /// any](Self::may_hold_any).
    pub fn flush(&mut self) -> Result<(), Refusal> {
        let selected = self.database;
        let indexes = if selected == DatabaseId::ZERO { DatabaseId::INDEXES } else { selected };
        let flushed = [selected, indexes];
        for id in self.hold_to_replace(&flushed[..1 + usize::from(indexes != selected)])? {
            self.flush_slot(id)?;
            if indexes != selected && id == SlotId::default() {
                self.flush_databases(id, |database| database == indexes)?;
            }
        }
        Ok(())
    }

    /// Removes all keys of all databases that clients can select, and the unfinished values.
    pub fn flush_all(&mut self) -> Result<(), Refusal> {
        let all: Vec<_> = (0..=DatabaseId::UNFINISHED.0).map(DatabaseId).collect();
        for id in self.hold_to_replace(&all)? {
            self.flush_all_databases(id)?;
        }
        Ok(())
    }

    /// Swaps what two databases hold.
    pub fn swap(&mut self, one: DatabaseId, other: DatabaseId) -> Result<(), Refusal> {
        if one != other {
            for id in self.hold_to_replace(&[one, other])? {
                self.swap_databases(id, one, other)?;
            }
        }
        Ok(())
    }

    /// Keeps other commands out of all slots, and locks the slots in which these databases have keys or
    /// in-flight elements. Returns these slots, or [`Refusal::Closed`] if one of them cannot be changed now.
    fn hold_to_replace(&mut self, databases: &[DatabaseId]) -> Result<Vec<SlotId>, Refusal> {
        self.exclude_others();
        let slots = self.slots;
        let counted = databases.iter().chain([&DatabaseId::IN_FLIGHT]);
        let mut ids: Vec<_> = counted.flat_map(|database| slots.counts(*database).keys.occupied()).collect();
        // The reply reveals that the other slots have no keys, so it must wait for the records that emptied
        // them.
        self.note_shown_lsn(slots.emptied_lsn());
        if self.has_changes {
            // The key counts do not include the keys that this command has added yet, so add the held slots.
            ids.extend(self.ids());
        }
        ids.sort_unstable();
        ids.dedup();
        if !ids.iter().all(|id| self.hold(*id)) || !self.may_change {
            return Err(Refusal::Closed);
        }
        for database in databases {
            slots.counts(*database).replacements.fetch_add(1, Relaxed);
        }
        Ok(ids)
    }

    /// Removes all keys of the selected database from a held slot.
    pub fn flush_slot(&mut self, id: SlotId) -> Result<Applied, Refusal> {
        let position = self.position(id).expect("a command touches only the slots it holds");
        if !self.is_arriving_among_others(position) {
            self.make_all_pops_final(position, self.database)?;
        }
        // Applying the mutation would create the database in the slot.
        let has_nothing = self.may_change && self.held[position].slot.keyspace(self.database).is_empty();
        if has_nothing || self.is_arriving_among_others(position) {
            return Ok(Applied::default());
        }
        self.mutate_at(position, &Mutation::FlushSlot)
    }

    /// Whether the slot's keys still belong to another shard and the command holds other slots, too. The
    /// command then treats the slot as empty.
    fn is_arriving_among_others(&self, position: usize) -> bool {
        self.held[position].slot.migration_phase == MigrationPhase::Arriving && self.held.len() > 1
    }

    /// Removes all keys from a held slot, in all databases that clients can select.
    pub fn flush_all_databases(&mut self, id: SlotId) -> Result<(), Refusal> {
        self.flush_databases(id, |database| database <= DatabaseId::IN_FLIGHT)
    }

    /// Removes from a held slot all data that a migration carries to another shard.
    pub(crate) fn flush_moving_data(&mut self, id: SlotId) -> Result<(), Refusal> {
        self.slot_mut(id).joiner = Default::default();
        if !sabotage::is_on(Switch::LeftoversKept) {
            self.flush_databases(id, |database| database != DatabaseId::SYSTEM)?;
        }
        Ok(())
    }

    fn flush_databases(
        &mut self,
        id: SlotId,
        is_flushed: impl Fn(DatabaseId) -> bool,
    ) -> Result<(), Refusal> {
        let position = self.position(id).expect("a command touches only the slots it holds");
        if self.is_arriving_among_others(position) {
            return Ok(());
        }
        let databases = self.held[position].slot.databases().map(|(id, _)| id);
        let databases: Vec<DatabaseId> = databases.filter(|id| is_flushed(*id)).collect();
        for database in databases {
            self.in_database(database, |data| {
                data.make_all_pops_final(position, database)?;
                data.mutate_at(position, &Mutation::FlushSlot)
            })?;
        }
        Ok(())
    }

    /// Swaps what two databases hold in a held slot.
    pub fn swap_databases(&mut self, id: SlotId, one: DatabaseId, other: DatabaseId) -> Result<(), Refusal> {
        let position = self.position(id).expect("a command touches only the slots it holds");
        if !self.is_arriving_among_others(position) {
            if one != other {
                self.make_all_pops_final(position, one)?;
                self.make_all_pops_final(position, other)?;
            }
            self.mutate_at(position, &Mutation::SwapDatabases { one, other })?;
        }
        Ok(())
    }
}
