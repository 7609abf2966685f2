//! How a command changes its slots: each mutation is applied at once, and all are logged together at the end.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_ids::{DatabaseId, FormatLevel, Lsn, SlotId};
use holdfast_json::{Edit, Place};
use smallvec::SmallVec;

use super::{FIRST_SLOTS, HeldSlots, KEPT_BYTES_OF_REST, LockedSlots, Refusal, Uncommitted};
use crate::apply::{Applied, ApplyError, apply, json};
use crate::keyspace::Keyspace;
use crate::log::long_group::LongGroup;
use crate::log::{AppendError, Log, LogHealth};
use crate::mutation::Mutation;
use crate::platform::sabotage::{self, Switch};
use crate::slots::indexer;
use crate::slots::notes::TokenNote;
use crate::slots::observer::KeyEventListener;
use crate::slots::records::{SlotRecords, Stamp};
use crate::slots::slot::Slot;
use crate::slots::writers::WriterNumber;
use crate::types::cold;

// Every write returns this type, so the type must stay small.
const _: () = assert!(size_of::<Result<Applied, Refusal>>() <= 24);

/// Marks a branch that refuses a change as unlikely.
#[cold]
fn refuse(why: Refusal) -> Result<(), Refusal> {
    Err(why)
}

impl LockedSlots<'_> {
    /// Applies the mutation and, if it changed something, adds it to the command's record.
    ///
    /// # Errors
    /// When the mutation is refused, for example because the log's disk has no space for the record. The
    /// caller must make no further change, and must not report success.
    ///
    /// # Panics
    /// When the mutation contradicts the state. That is a bug: a command must read the state before it
    /// decides on a mutation.
    pub fn mutate(&mut self, mutation: &Mutation<'_>) -> Result<Applied, Refusal> {
        let key = mutation.key().expect("a mutation of a key; see flush_slot");
        let position = self.position_of_key(key);
        self.mutate_at(position, mutation)
    }

    /// As [`Self::mutate`], for a key that is kept in slot `id` regardless of its hash
    /// ([`DatabaseId::SYSTEM`]).
    pub fn mutate_in(&mut self, id: SlotId, mutation: &Mutation<'_>) -> Result<Applied, Refusal> {
        let position = self.position(id).expect("a command touches only the slots it holds");
        self.mutate_at(position, mutation)
    }

    /// As [`Self::mutate`], for changes of the JSON document at `key`. It makes all of them, or none if the
    /// log's disk has no space for all.
    pub fn edit_json(&mut self, key: &[u8], edits: &[(Place, Edit<'_>)]) -> Result<(), Refusal> {
        let mutations = edits.iter().map(|(place, edit)| json::mutation_of(key, place, edit));
        self.has_room_for(mutations.clone().map(|mutation| mutation.bytes_max()).sum())?;
        let position = self.position_of_key(key);
        for (mutation, (place, edit)) in mutations.zip(edits) {
            self.mutate_by(position, &mutation, |keys| json::apply_edit(keys, key, place, edit))?;
        }
        Ok(())
    }

    /// Deletes fields of a hash because they have expired, and counts them.
    pub fn expire_fields<'f>(
        &mut self,
        key: &'f [u8],
        fields: impl Iterator<Item = &'f [u8]>,
    ) -> Result<(), Refusal> {
        let fields = fields.map(Into::into).collect();
        let applied = self.mutate(&Mutation::FieldsExpired { key: key.into(), fields })?;
        self.slots.expired_fields.fetch_add(applied.changed as u64, Ordering::Relaxed);
        Ok(())
    }

    pub(super) fn mutate_at(&mut self, position: usize, mutation: &Mutation<'_>) -> Result<Applied, Refusal> {
        self.mutate_by(position, mutation, |keys| apply(keys, mutation))
    }

    /// As [`Self::mutate_at`]. The closure `change` applies the mutation, and must have exactly its effect.
    pub(super) fn mutate_by(
        &mut self,
        position: usize,
        mutation: &Mutation<'_>,
        change: impl FnOnce(&mut Keyspace) -> Result<Applied, ApplyError>,
    ) -> Result<Applied, Refusal> {
        self.change_by::<true>(position, mutation, change)
    }

    /// As [`Self::mutate_by`]. If `RECORDS` is `false`, the caller has already checked that the change is
    /// allowed, and has added it to the command's records.
    #[inline]
    pub(super) fn change_by<const RECORDS: bool>(
        &mut self,
        position: usize,
        mutation: &Mutation<'_>,
        change: impl FnOnce(&mut Keyspace) -> Result<Applied, ApplyError>,
    ) -> Result<Applied, Refusal> {
        let bytes = mutation.bytes_max();
        if RECORDS {
            self.admits_mutation(mutation, bytes)?;
        }
        match self.apply_admitted::<RECORDS>(position, mutation, bytes, change) {
            Ok(applied) => {
                // Skip this for mutations from another node, because that node's records already contain the
                // effects on earlier pops of the key.
                if self.held[position].slot.may_have_watchers() && applied.changed > 0 {
                    self.follow_pops(position, mutation)?;
                }
                Ok(applied)
            }
            Err(error) => panic!("a command made a mutation that contradicts the state: {error}"),
        }
    }

    /// As [`Self::mutate_in`], for a mutation from another node. A mutation that contradicts the state is
    /// returned as the inner error, instead of causing a panic.
    pub(crate) fn try_mutate_in(
        &mut self,
        id: SlotId,
        mutation: &Mutation<'_>,
    ) -> Result<Result<Applied, ApplyError>, Refusal> {
        let position = self.position(id).expect("a command touches only the slots it holds");
        if self.awaits_upgrade(mutation.format_level()) {
            return Ok(Err(ApplyError::UpgradeUnfinished(mutation.name())));
        }
        let bytes = mutation.bytes_max();
        self.admits(bytes)?;
        let applied = self.apply_admitted::<true>(position, mutation, bytes, |keys| apply(keys, mutation));
        if cold::store().is_on() {
            // One group of records may load a whole slot, or change more cold values than fit into memory.
            self.count_memory([id].into_iter());
        }
        Ok(applied)
    }

    /// Whether data of the format level `needed` must not be logged yet, because the previous version of
    /// holdfast could not read it and the upgrade is not finished.
    #[inline(always)]
    pub fn awaits_upgrade(&self, needed: FormatLevel) -> bool {
        needed > FormatLevel::FIRST
            && needed > self.slots.format_level()
            && !sabotage::is_on(Switch::UpgradeNotAwaited)
    }

    /// Checks that the command may make changes whose records take this many bytes.
    #[inline]
    pub(super) fn admits(&mut self, bytes: usize) -> Result<(), Refusal> {
        self.check_open()?;
        self.has_room_for(bytes)
    }

    /// As [`Self::admits`], and checks that the mutation does not need a higher format level.
    #[inline]
    fn admits_mutation(&mut self, mutation: &Mutation<'_>, bytes: usize) -> Result<(), Refusal> {
        self.check_open()?;
        // The first comparison nearly always decides, so the mutation rarely has to be examined.
        if self.slots.format_level() < FormatLevel::newest() && self.awaits_upgrade(mutation.format_level()) {
            return refuse(Refusal::UpgradeUnfinished);
        }
        self.has_room_for(bytes)
    }

    /// Checks that this command may change the selected database.
    #[inline]
    pub(super) fn check_open(&self) -> Result<(), Refusal> {
        if !self.may_change {
            return refuse(Refusal::Closed);
        }
        // Check this while the slots are locked. Otherwise a write that was admitted just before a switch to
        // the standby cluster would be lost.
        if self.is_import_target() && !self.scratch.is_of_import && self.database != DatabaseId::SYSTEM {
            return refuse(Refusal::ImportTarget);
        }
        Ok(())
    }

    /// Applies a mutation that has passed the checks of [`Self::admits_mutation`], and that takes at most
    /// `bytes` in a record.
    fn apply_admitted<const RECORDS: bool>(
        &mut self,
        position: usize,
        mutation: &Mutation<'_>,
        bytes: usize,
        change: impl FnOnce(&mut Keyspace) -> Result<Applied, ApplyError>,
    ) -> Result<Applied, ApplyError> {
        let held = &mut self.held[position];
        self.scratch.uncommitted.before_change(&held.slot);
        let applied = match self
            .listener
            .filter(|_| self.database.is_selectable() || self.database == DatabaseId::PARTS)
        {
            None => held.slot.apply_by(self.database, mutation, change)?,
            Some(listener) => apply_and_notify(&mut held.slot, self.database, mutation, change, listener)?,
        };
        self.scratch.uncommitted.after_change(held.id, &held.slot);
        if applied.changed > 0 {
            self.has_changes = true;
            self.may_refuse = false;
            if RECORDS {
                self.scratch.record(self.log, (position, self.database), mutation, bytes);
            }
            if mutation.is_seen_by_clients(self.database) && !held.slot.migration_phase.is_hidden() {
                self.slots.observer().inspect(|observer| observer.changed(held.id, mutation));
            }
            if held.slot.may_have_watchers() {
                self.note_changed_keys(position, mutation);
            }
        }
        Ok(applied)
    }

    /// Notes the keys with blocked clients that the mutation has changed ([`Self::take_changed_key`]).
    #[cold]
    fn note_changed_keys(&mut self, position: usize, mutation: &Mutation<'_>) {
        let selected = [self.database];
        let databases = match mutation {
            Mutation::SwapDatabases { one, other } => &[*one, *other][..],
            Mutation::Move { to_database, .. } => &[self.database, *to_database][..],
            _ => &selected,
        };
        for &database in databases {
            let changed_keys = self.held[position].slot.take_changed_keys(database);
            self.scratch.changed_keys.extend(changed_keys.into_iter().map(|key| (database, key)));
        }
    }

    /// Whether this command may change its slots
    /// ([`Slots::close_to_commands`](super::Slots::close_to_commands)). The answer is valid until the locks
    /// are released.
    pub fn may_change(&self) -> bool {
        self.may_change
    }

    /// Whether a command that only reads may store a result that it has computed: commands may change these
    /// slots, and the log accepts records and can commit them.
    pub fn may_store_results(&self) -> bool {
        self.may_change
            && !self.slots.refuses_writes()
            && self.log.health() == LogHealth::Good
            && !self.log.positions().lacks_replicas()
    }

    /// Whether the command has changed anything so far.
    pub fn has_changes(&self) -> bool {
        self.has_changes
    }

    /// Sets the number that identifies who made the changes, such as a client or a migration. Call this after
    /// the last change.
    #[inline]
    pub fn set_writer(&mut self, number: WriterNumber) {
        if self.has_changes {
            self.scratch.uncommitted.writer = number;
        }
    }

    /// Logs a note that says which client the writer number in the records stands for
    /// ([`crate::slots::writers::Writer::note_key`]). Call this after the last change.
    pub fn note_writer(&mut self, key: &[u8]) {
        let changed =
            self.held.iter().zip(&mut self.scratch.records).filter(|(_, records)| !records.is_empty());
        // The group begins with the records of its lowest slot.
        if let Some((_, first)) = changed.min_by_key(|(held, _)| held.id) {
            first.push_writer(key, self.log.record_size());
        }
    }

    /// Logs an encoded [session note](crate::slots::session_notes) in the same group of records as the
    /// changes so far. Does nothing if there are no changes.
    #[inline]
    pub fn note_session(&mut self, key: &[u8]) {
        let mut records = self.scratch.records.iter().take(self.held.len());
        if let Some(position) = records.position(|records| !records.is_empty()) {
            let note = crate::slots::writers::note(key);
            self.scratch.record(self.log, (position, DatabaseId::SYSTEM), &note, note.bytes_max());
        }
    }

    /// Returns a fencing token greater than any that a master of any shard has issued for the slot of `key`
    /// ([`holdfast_ids::TokenBase`]). The token is derived from the sequence number of the slot's next
    /// record, which the caller has to write. That record has to be durable before a client sees the token.
    pub fn fencing_token(&mut self, key: &[u8]) -> Result<i64, Refusal> {
        let position = self.position_of_key(key);
        self.raise_tokens(self.held[position].id, 0)?;
        Ok(self.held[position].slot.next_token(self.log.token_base()))
    }

    /// Ensures that all future fencing tokens of a locked slot are greater than `given`.
    pub fn raise_tokens(&mut self, id: SlotId, given: i64) -> Result<(), Refusal> {
        let position = self.position(id).expect("a command touches only the slots it holds");
        let note = TokenNote::of(self.notes(id));
        let sequence = self.held[position].slot.sequence;
        // The offset that is stored for the slot's tokens must not include the elapsed time, or a later token
        // base would count that time again.
        let base = self.log.token_base().at(if given > 0 { self.now_ms } else { 0 });
        let raised = note.above(sequence, base, given);
        if raised != note {
            self.in_database(DatabaseId::SYSTEM, |data| data.mutate_at(position, &raised.mutation()))?;
        }
        Ok(())
    }

    /// As [`Self::mutate`], followed by [`Self::report_needless`] if the mutation changed nothing.
    pub fn mutate_or_report(&mut self, mutation: &Mutation<'_>) -> Result<(), Refusal> {
        if self.mutate(mutation)?.changed == 0 {
            self.report_needless(mutation);
        }
        Ok(())
    }

    /// Notifies watching clients, client-side caches and the key event listener about a mutation that is
    /// neither applied nor logged, because it would change nothing. In Redis such a command still counts as a
    /// write.
    pub fn report_needless(&mut self, mutation: &Mutation<'_>) {
        let Some(key) = mutation.key() else { return };
        let position = self.position_of_key(key);
        let held = &mut self.held[position];
        held.slot.change_watchers(self.database, |watchers| watchers.set_flags(key));
        if let Some(observer) = self.slots.observer().filter(|_| mutation.is_seen_by_clients(self.database)) {
            observer.changed(held.id, mutation);
            // If the command has made changes, the commit notifies the observer instead.
            if !self.has_changes {
                observer.changes_reported();
            }
        }
        self.listener.inspect(|listener| listener.changed(self.database, mutation, false, true));
    }

    /// Tells the listener that the command has published a message.
    pub fn report_published(&self) {
        self.listener.inspect(|listener| listener.published());
    }

    /// Drops the command's records, after `restore` has given the changed slots their old contents.
    ///
    /// # Errors
    /// The error of `restore`. The records are kept in that case.
    pub(crate) fn undo_changes<E>(
        &mut self,
        restore: impl FnOnce(&mut BTreeMap<SlotId, &mut Slot>) -> Result<(), E>,
    ) -> Result<(), E> {
        let held = self.held.iter_mut().zip(&self.scratch.records).filter(|(_, records)| !records.is_empty());
        let mut changed: BTreeMap<_, _> = held.map(|(held, _)| (held.id, &mut *held.slot)).collect();
        let places: Vec<_> =
            changed.values().map(|slot| (slot.newest_lsn, slot.unsnapshotted_from())).collect();
        // Loading marks a slot as completely replaced, which would rebuild its search indexes. A rollback
        // must not cause that, so save the slots' previous marks.
        let touched: Vec<_> = changed.values_mut().map(|slot| slot.touched.take()).collect();
        let restored = restore(&mut changed);
        changed.values_mut().zip(touched).for_each(|(slot, touched)| slot.touched = touched);
        restored?;
        let ids = Vec::from_iter(changed.into_keys());
        self.roll_back_indexes();
        for (id, (newest_lsn, unsnapshotted_from)) in ids.into_iter().zip(places) {
            let slots = self.slots;
            let slot = self.slot_mut(id);
            // Restore the saved value: the replay set `newest_lsn` to the end of the slot's last record, not
            // to the end of that record's group.
            slot.newest_lsn = newest_lsn;
            if let Some(lsn) = unsnapshotted_from {
                slot.mark_snapshotted(slot.sequence, lsn);
                slot.note_record_from(lsn);
            }
            slots.update_totals(id, slot);
        }
        self.scratch.records.fill_with(SlotRecords::default);
        self.has_changes = false;
        self.scratch.uncommitted = Uncommitted::default();
        self.slots.observer().inspect(|observer| observer.changes_reported());
        Ok(())
    }

    /// Appends the command's records to the log, all or nothing, and releases the slots. Returns the LSN for
    /// which the reply has to wait: it covers the held slots and those that were visited, whether or not this
    /// command changed them.
    ///
    /// # Errors
    /// When the log cannot take the records. Memory then has changes that the log does not have, and the node
    /// must stop serving.
    pub fn commit(mut self) -> Result<Lsn, AppendError> {
        self.commit_and_hold()
    }

    /// As [`Self::commit`], but the slots stay locked until this is dropped.
    ///
    /// # Errors
    /// As [`Self::commit`].
    #[inline(always)]
    pub fn commit_and_hold(&mut self) -> Result<Lsn, AppendError> {
        if self.has_changes {
            self.append_records()?;
        }
        Ok(self.newest_lsn().max(self.visited_lsn.get()))
    }

    fn append_records(&mut self) -> Result<(), AppendError> {
        let stamp = Stamp {
            epoch: self.log.epoch(),
            wall_clock_ms: self.now_ms,
            writer: self.scratch.uncommitted.writer,
        };
        let held = &mut self.held;
        let records = &mut *self.scratch.records;
        let appended = match &mut *records {
            [records, ..] if held.len() == 1 && records.count() == 1 => {
                let held = &mut held[0];
                held.slot.sequence = held.slot.sequence.next();
                let record = records.finish_one(held.id, held.slot.sequence, stamp);
                let length = record.len() as u64;
                self.log.append(record).map(|end| Lsn(end.0 - length)..end)
            }
            records => append_group(self.log, held, records, stamp, &mut self.scratch.uncommitted),
        };
        // After a failed append these changes are never committed. No reply may show them, so replies wait
        // for an LSN that is never reached.
        let (first_lsn, newest_lsn) =
            appended.as_ref().map_or((Lsn::ZERO, Lsn(u64::MAX)), |added| (added.start, added.end));
        if held.len() > 1 && held.iter().any(|held| held.slot.touched.is_some()) {
            // If the command holds only one slot, `update_totals` publishes the changes to the indexes.
            indexer::publish(
                self.slots.indexer(),
                held.iter_mut().map(|held| &mut *held.slot),
                Some(newest_lsn),
            );
        }
        let together = self.slots.totals.change_together(held.len());
        for (held, records) in held.iter_mut().zip(records).filter(|(_, records)| !records.is_empty()) {
            held.slot.newest_lsn = newest_lsn;
            held.slot.note_record_from(first_lsn);
            if let Some(recent) = &mut held.slot.recent_changes {
                recent.logged(newest_lsn, self.log.positions().reached(recent.level));
            }
            records.clear();
            self.slots.update_totals(held.id, &mut held.slot);
        }
        drop(together);
        if held.len() > FIRST_SLOTS {
            let rest = &mut self.scratch.records[FIRST_SLOTS..held.len()];
            rest.iter_mut().for_each(|records| records.keep_at_most(KEPT_BYTES_OF_REST));
        }
        self.has_changes = false;
        self.scratch.uncommitted = Uncommitted::default();
        self.slots.observer().inspect(|observer| observer.changes_reported());
        appended.map(drop)
    }
}

/// Applies a mutation and tells the listener what it has changed.
#[cold]
fn apply_and_notify(
    slot: &mut Slot,
    database: DatabaseId,
    mutation: &Mutation<'_>,
    change: impl FnOnce(&mut Keyspace) -> Result<Applied, ApplyError>,
    listener: &dyn KeyEventListener,
) -> Result<Applied, ApplyError> {
    let keys_before = slot.keyspace(database).len();
    listener.will_change(slot.keyspace(database), mutation);
    let applied = slot.apply_by(database, mutation, change)?;
    if applied.changed > 0 {
        let keys = slot.keyspace(database);
        let is_there = mutation.key().is_some_and(|key| keys.entry_and_size(key).is_some());
        listener.has_changed(keys, mutation);
        listener.changed(database, mutation, keys.len() > keys_before, is_there);
    }
    Ok(applied)
}

/// Appends the records of several slots, or several records of one, as a group, in ascending order of the
/// slots. Returns where in the log they are.
#[cold]
fn append_group(
    log: &Log,
    held: &mut HeldSlots<'_>,
    records: &mut [SlotRecords],
    stamp: Stamp,
    uncommitted: &mut Uncommitted,
) -> Result<Range<Lsn>, AppendError> {
    let mut changed: SmallVec<_, 16> =
        held.iter_mut().zip(records).filter(|(_, records)| !records.is_empty()).collect();
    changed.sort_unstable_by_key(|(held, _)| held.id);
    let mut left: usize = changed.iter().map(|(_, records)| records.count()).sum();
    if let Some(spilled) = uncommitted.spilled.take() {
        let mut group = LongGroup { file: spilled.0, records: Vec::with_capacity(left) };
        for (held, records) in &mut changed {
            records.finish_into(&mut group, held.id, &mut held.slot.sequence, stamp, &mut left);
        }
        debug_assert_eq!(left, 0, "the last record of a command ends its group");
        return log.append_long(Arc::new(group));
    }
    for (held, records) in &mut changed {
        records.finish(held.id, &mut held.slot.sequence, stamp, &mut left);
    }
    debug_assert_eq!(left, 0, "the last record of a command ends its group");
    let mut length = 0;
    let finished = changed.iter_mut().flat_map(|(_, records)| records.finished());
    let finished = finished.inspect(|record| length += record.len() as u64);
    let end = log.append_group(finished)?;
    Ok(Lsn(end.0 - length)..end)
}
