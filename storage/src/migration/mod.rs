//! The storage side of a slot migration between two shards, on one node. Incoming data is written as records
//! of this shard's log, like any other change, so that replicas, restarts and slot snapshots need no special
//! handling. Data that has moved to the other shard is deleted in the same way.
//!
//! This module does not decide who owns a slot. It makes sure that clients neither see nor change a slot
//! while its owner is being decided. It deletes a slot's keys only when two conditions hold. First, a note
//! stored with the slot's data says that the slot was migrating ([`crate::slots::notes`]). Second, the
//! caller's callback, which runs while the slot is locked, says that another shard owns the slot.

pub mod missed;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use holdfast_ids::{DatabaseId, Lsn, ShardId, SlotId, SlotSequence};

use crate::apply::ApplyError;
use crate::checkpoint::slot_snapshot_format::{Entry, SlotSnapshotDecoder, SlotSnapshotError};
use crate::log::AppendError;
use crate::mutation::{DecodeError, DeleteReason, Expiry, Fragment, Mutation, decode_body};
use crate::platform::clock;
use crate::platform::sabotage::{self, Switch};
use crate::slots::notes::{ARRIVAL_TOKEN, MOVING, MigrationNote, QUEUED, queued_to};
use crate::slots::writers::WriterNumber;
use crate::slots::{LockedSlots, MigrationPhase, Refusal, Scratch, Slot};
use crate::store::Store;

/// Why a slot cannot migrate.
#[derive(Debug, thiserror::Error)]
pub enum MigrationError {
    /// The slot is migrating already.
    #[error("slot {0} is already being migrated")]
    Busy(SlotId),
    /// The slot does not belong to the migration's source shard.
    #[error("as far as this node knows, slot {0} does not belong to the migration's source shard")]
    NotTheirs(SlotId),
    /// The target still has keys in the slot, because an operator once reassigned the slot to another shard
    /// without moving its keys.
    #[error(
        "the target still has keys in slot {0}, from before the slot was taken from the target, and these keys may be the \
         only copy. Once the target has no slots, you can quarantine the keys with CLUSTER FORGET of its shard's nodes, or \
         delete the keys with FLUSHALL on the target"
    )]
    HasKeys(SlotId),
    /// A long-running command, for example a script, has locked the slot.
    #[error("slot {0} is in use by a long-running command")]
    InUse(SlotId),
    /// This node belongs to a standby cluster or is the target of an import, and both need its slots to stay
    /// in place. Or its cluster has been superseded (replaced by another cluster).
    #[error(
        "slots cannot move while holdfast import runs, or while this cluster is a standby or fenced \
         (replaced by another cluster)"
    )]
    ImportRunning,
    /// This node is not the master of its shard, or a new master is being chosen.
    #[error("this node is no longer the master of its shard")]
    NotMaster,
    /// A change of the slot was refused.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The log accepts no records.
    #[error(transparent)]
    Append(#[from] AppendError),
    /// Keys that may be the only copy cannot be written to `quarantine/`.
    #[error("the old keys of slots that have moved away cannot be quarantined: {0}")]
    Quarantine(std::io::Error),
    /// The received bytes are not a slot snapshot.
    #[error("snapshot of a slot: {0}")]
    SlotSnapshot(#[from] SlotSnapshotError),
    /// Data arrived for a slot that was not announced as part of the migration.
    #[error("received data for slot {0}, which is not part of this migration")]
    Unannounced(SlotId),
    /// Records are missing between the slot's newest record on this node and the received record.
    #[error("slot {slot}: record {found} arrived out of sequence, after record {known}")]
    Gap {
        /// The slot.
        slot: SlotId,
        /// The newest record that this node has.
        known: SlotSequence,
        /// The record that was received.
        found: SlotSequence,
    },
    /// A record cannot be read.
    #[error("slot {slot}: {source}")]
    Body {
        /// The slot.
        slot: SlotId,
        /// Which mutation cannot be read, and why.
        source: DecodeError,
    },
    /// The received data contradict those received before.
    #[error("slot {slot}: {source}")]
    Apply {
        /// The slot.
        slot: SlotId,
        /// How the data contradict the slot's state.
        source: ApplyError,
    },
}

/// The owner of a slot, as far as this node knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SlotOwner {
    /// This node's shard.
    ThisShard,
    /// Another shard.
    Another(ShardId),
    /// No shard.
    NoShard,
    /// This node is migrating the slot right now.
    Undecided,
}

/// What happens to a slot's keys after a migration has ended. This depends on the slot's owner and on its
/// note, which is the migration state stored with the slot's data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum MigrationCleanup {
    /// The slot's keys stay, and its migration note is deleted.
    Keep,
    /// The slot's keys and its migration note are deleted.
    Drop,
    /// The slot's keys and its migration note stay, because the slot's owner may not be decided yet.
    Wait,
}

fn cleanup_for(noted: Option<MigrationNote>, owner: SlotOwner) -> MigrationCleanup {
    match (noted, owner) {
        (_, SlotOwner::Undecided) => MigrationCleanup::Wait,
        (Some(MigrationNote::Out(to)), SlotOwner::Another(shard)) if to == shard => MigrationCleanup::Drop,
        // The slot did not move to the shard named in the note. If a third shard owns the slot now, an
        // operator assigned it by hand, and the third shard does not have these keys.
        (Some(MigrationNote::Out(_)), _) => MigrationCleanup::Keep,
        // The rest of the slot's data never arrived, so the keys are dropped. This also applies if an
        // operator has assigned the slot to this shard in the meantime.
        (Some(MigrationNote::In(_)), _) => MigrationCleanup::Drop,
        (Some(MigrationNote::Whole(_)), SlotOwner::ThisShard) | (None, _) => MigrationCleanup::Keep,
        (Some(MigrationNote::Whole(from)), SlotOwner::Another(shard)) if from == shard => {
            MigrationCleanup::Drop
        }
        // This shard may have owned the slot in between, and may have the only copy of these keys.
        (Some(MigrationNote::Whole(_)), SlotOwner::Another(_)) => MigrationCleanup::Keep,
        (Some(MigrationNote::Whole(_)), SlotOwner::NoShard) => MigrationCleanup::Wait,
    }
}

/// Slots that come in from another shard; the target's side of a migration.
pub struct IncomingSlots {
    from: ShardId,
    /// For each slot, the sequence number of the source shard's newest record that has been applied on this
    /// node.
    newest: BTreeMap<SlotId, SlotSequence>,
    /// Whether the slots' migration notes say [`MigrationNote::Whole`], so that the received data is kept if
    /// this shard gets the slots.
    is_kept: bool,
    decoder: SlotSnapshotDecoder,
    scratch: Scratch,
}

impl IncomingSlots {
    /// Deletes the keys that an earlier migration has left in the slots, and hides the incoming ones from
    /// clients. `is_theirs` says whether a slot belongs to `from`. It is called while the slot is locked,
    /// because the request to migrate may arrive late, after the slot has already moved to this shard.
    ///
    /// # Errors
    /// When one of the slots is migrating already, does not belong to `from`, or has other keys here, or this
    /// node cannot write.
    pub fn begin(
        store: &Store,
        from: ShardId,
        slots: &[SlotId],
        is_theirs: &dyn Fn(SlotId) -> bool,
    ) -> Result<Self, MigrationError> {
        let decoder = SlotSnapshotDecoder::new();
        let scratch = Scratch::default();
        let mut arrival = Self { from, newest: BTreeMap::new(), is_kept: false, decoder, scratch };
        for &slot in slots {
            let begun = store.slots().begin_arrival(slot, |held| match held.migration_phase() {
                _ if store.slots().is_import_target() => Err(MigrationError::ImportRunning),
                MigrationPhase::None if !is_theirs(slot) => Err(MigrationError::NotTheirs(slot)),
                MigrationPhase::None
                    if held.holds_keys()
                        && MigrationNote::of(held.keyspace(DatabaseId::SYSTEM)).is_none()
                        && !sabotage::is_on(Switch::LeftoversKept) =>
                {
                    Err(MigrationError::HasKeys(slot))
                }
                MigrationPhase::None => Ok(()),
                _ => Err(MigrationError::Busy(slot)),
            });
            if let Err(error) = begun {
                arrival.leave(store);
                return Err(error);
            }
            arrival.newest.insert(slot, SlotSequence::ZERO);
        }
        for &slot in slots {
            let begun = change(store, slot, &mut arrival.scratch, |set| {
                set.flush_moving_data(slot)?;
                // Delete any migration that was queued when this shard last owned the slot, so that it does
                // not send the slot away again.
                delete_note(set, slot, QUEUED)?;
                note_migration(set, slot, MigrationNote::In(from))
            });
            if let Err(error) = begun {
                arrival.leave(store);
                return Err(error);
            }
        }
        Ok(arrival)
    }

    /// The slots of this migration.
    pub fn slots(&self) -> impl Iterator<Item = SlotId> + '_ {
        self.newest.keys().copied()
    }

    /// Loads a chunk of a slot's snapshot.
    ///
    /// # Errors
    /// When the chunk is damaged, out of order, or cannot be written.
    pub fn take_snapshot(&mut self, store: &Store, chunk: &[u8]) -> Result<(), MigrationError> {
        let header = crate::checkpoint::slot_snapshot_format::ChunkHeader::decode(chunk)?;
        let slot = header.stamp.slot;
        let sequence = header.stamp.sequence;
        if !self.newest.contains_key(&slot) {
            return Err(MigrationError::Unannounced(slot));
        }
        if header.index == 0 {
            // The snapshot may begin anew, because the slot was emptied while the snapshot was made.
            self.decoder.restart();
        }
        let decoder = &mut self.decoder;
        change(store, slot, &mut self.scratch, |set| {
            if header.index == 0 {
                set.flush_moving_data(slot)?;
            }
            let mut failed = None;
            decoder.push_chunk(chunk, |_, entry| {
                // Skip the source shard's internal data in this slot (function libraries, notes), which do
                // not move with the slot.
                if failed.is_none() && entry.database != DatabaseId::SYSTEM {
                    failed = load(set, slot, entry).err();
                }
            })?;
            failed.map_or(Ok(()), Err)
        })?;
        if header.last {
            self.newest.insert(slot, sequence);
            self.decoder.restart();
        }
        Ok(())
    }

    /// Applies the body of a record of the source shard's log. Skips a record that the slot's snapshot
    /// covers.
    ///
    /// # Errors
    /// When the record does not follow directly on the slot's newest one, or cannot be written.
    pub fn take_record(
        &mut self,
        store: &Store,
        slot: SlotId,
        sequence: SlotSequence,
        body: &[u8],
    ) -> Result<(), MigrationError> {
        let known = *self.newest.get(&slot).ok_or(MigrationError::Unannounced(slot))?;
        if sequence <= known {
            return Ok(());
        }
        if sequence != known.next() {
            return Err(MigrationError::Gap { slot, known, found: sequence });
        }
        change(store, slot, &mut self.scratch, |set| apply_body(set, slot, body))?;
        self.newest.insert(slot, sequence);
        Ok(())
    }

    /// Call this when all of the slots' data has arrived, except for the latest writes. From now on, the data
    /// is kept if this shard gets the slots, even if a power cut prevents the rest from arriving. New fencing
    /// tokens of the slots will be higher than those in `tokens`.
    ///
    /// # Errors
    /// When the notes cannot be written.
    pub fn nearly_complete(&mut self, store: &Store, tokens: &[(SlotId, i64)]) -> Result<(), MigrationError> {
        for &(slot, given) in tokens {
            if !self.newest.contains_key(&slot) {
                return Err(MigrationError::Unannounced(slot));
            }
            change(store, slot, &mut self.scratch, |set| Ok(set.raise_tokens(slot, given)?))?;
        }
        let slots: Vec<SlotId> = self.slots().filter(|_| !self.is_kept).collect();
        let tokens: BTreeMap<SlotId, i64> = tokens.iter().copied().filter(|_| !self.is_kept).collect();
        for slot in slots {
            let whole = MigrationNote::Whole(self.from);
            change(store, slot, &mut self.scratch, |set| {
                if let Some(&value) = tokens.get(&slot) {
                    write_note(set, slot, &Mutation::SetInteger { key: ARRIVAL_TOKEN.into(), value })?;
                    delete_note(set, slot, ARRIVAL_TOKEN)?;
                }
                note_migration(set, slot, whole)
            })?;
        }
        self.is_kept = true;
        Ok(())
    }

    /// Call this when all of the slots' data has arrived. Commands for the slots wait from now on. Returns
    /// the LSN up to which the log has to be committed before this shard may take over the slots.
    ///
    /// # Errors
    /// When the notes cannot be written.
    pub fn complete(&mut self, store: &Store, tokens: &[(SlotId, i64)]) -> Result<Lsn, MigrationError> {
        self.nearly_complete(store, tokens)?;
        self.hold(store);
        write_log(store)
    }

    /// Makes commands for the slots wait from now on, while the cluster decides whether this shard becomes
    /// their owner.
    pub fn hold(&self, store: &Store) {
        self.slots()
            .for_each(|slot| store.slots().set_migration_phase(slot, MigrationPhase::ArrivedUndecided));
    }

    /// Ends [`Self::hold`], because the source serves the slots again or the decision about their owner takes
    /// too long. Clients are redirected to the source.
    pub fn reopen(&self, store: &Store) {
        self.slots().for_each(|slot| store.slots().set_migration_phase(slot, MigrationPhase::Arriving));
    }

    /// Ends the migration when it is certain that the slots stay with the source, and deletes the data that
    /// was received.
    ///
    /// # Errors
    /// When this node cannot write. [`finish_old_migrations`] deletes the data later.
    pub fn discard(&mut self, store: &Store) -> Result<(), MigrationError> {
        let slots: Vec<SlotId> = self.slots().collect();
        let dropped = slots.iter().try_for_each(|&slot| {
            change(store, slot, &mut self.scratch, |set| {
                set.flush_moving_data(slot)?;
                delete_note(set, slot, MOVING)
            })
        });
        self.leave(store);
        dropped
    }

    /// Opens the slots to commands. Call this when they belong to this shard and requests are routed
    /// accordingly.
    pub fn open(&self, store: &Store) {
        self.slots().for_each(|slot| store.slots().open_arrived(slot));
    }

    /// Ends the migration of slots that stay with the source. Any keys that could not be deleted here stay
    /// hidden by the slots' migration notes.
    fn leave(&self, store: &Store) {
        self.slots().for_each(|slot| store.slots().set_migration_phase(slot, MigrationPhase::None));
    }
}

/// Slots that go to another shard; the source's side of a migration.
pub struct OutgoingSlots {
    slots: Vec<SlotId>,
    /// How many of `slots`, counted from the first, are closed to commands. Only these slots are locked when
    /// the slots are reopened, because a long-running command may hold the others.
    closed: AtomicUsize,
}

impl OutgoingSlots {
    /// Notes that the slots are migrating. Clients continue to use them. Also returns the LSN up to which the
    /// log has to be committed before the slots may be handed over, so that a successor of this master knows
    /// of the migration.
    ///
    /// # Errors
    /// When one of the slots is migrating already, or this node cannot write.
    pub fn begin(store: &Store, to: ShardId, slots: Vec<SlotId>) -> Result<(Self, Lsn), MigrationError> {
        let mut scratch = Scratch::default();
        for &slot in &slots {
            if store.slots().with(slot, |held| held.migration_phase() != MigrationPhase::None) {
                return Err(MigrationError::Busy(slot));
            }
            change(store, slot, &mut scratch, |set| {
                if store.slots().is_import_target() {
                    Err(MigrationError::ImportRunning)
                } else {
                    note_migration(set, slot, MigrationNote::Out(to))
                }
            })?;
        }
        Ok((Self { slots, closed: AtomicUsize::new(0) }, write_log(store)?))
    }

    /// Closes the slots: commands for them wait from now on. Returns the end of the log, which contains all
    /// records of the slots. Also returns, for each slot, a number above all fencing tokens that were issued
    /// for that slot.
    ///
    /// # Errors
    /// When long-running commands hold the slots, or the log cannot be written. The slots are then open
    /// again.
    pub fn close(&self, store: &Store) -> Result<(Lsn, Vec<(SlotId, i64)>), MigrationError> {
        /// Total time to wait for all slots that commands are using. Meanwhile, commands for the slots that
        /// are already closed are blocked.
        const LOCKS_TIMEOUT: Duration = Duration::from_millis(20);
        let began_ns = clock::monotonic_ns();
        for &slot in self.slots.iter().filter(|_| !sabotage::is_on(Switch::MovingSlotsServed)) {
            let waited = Duration::from_nanos(clock::monotonic_ns().saturating_sub(began_ns));
            let left = LOCKS_TIMEOUT.saturating_sub(waited);
            if !store.slots().try_set_migration_phase(slot, MigrationPhase::Leaving, left) {
                self.open(store);
                return Err(MigrationError::InUse(slot));
            }
            self.closed.fetch_add(1, Ordering::Relaxed);
        }
        let end = store.log().end().lsn;
        if let Err(error) = store.log().write_up_to(end) {
            self.open(store);
            return Err(error.into());
        }
        Ok((end, self.tokens(store)))
    }

    /// For each slot, a number that is higher than all fencing tokens issued for the slot so far.
    pub fn tokens(&self, store: &Store) -> Vec<(SlotId, i64)> {
        let base = store.log().token_base();
        self.slots.iter().map(|&id| (id, store.slots().with(id, |slot| slot.next_token(base)))).collect()
    }

    /// Ends the migration. Call this when its result is known and requests are routed accordingly. Calls
    /// `is_gone` for each slot while the slot is held, and deletes the slot's keys when it returns `true`.
    /// Other slots stay as they are.
    ///
    /// # Errors
    /// When this node cannot write. The slots are open nevertheless, and [`finish_old_migrations`] does the
    /// rest later.
    pub fn end(&self, store: &Store, is_gone: &dyn Fn(SlotId) -> bool) -> Result<(), MigrationError> {
        let mut scratch = Scratch::default();
        let ended = self.slots.iter().try_for_each(|&slot| {
            change_as(store, slot, &mut scratch, |set| {
                let is_gone = is_gone(slot);
                if is_gone {
                    set.flush_moving_data(slot)?;
                }
                delete_note(set, slot, MOVING)?;
                Ok(if is_gone { WriterNumber::MOVED_AWAY } else { WriterNumber::MOVING })
            })
        });
        self.open(store);
        ended?;
        store.log().write_up_to(store.log().end().lsn)?;
        Ok(())
    }

    /// Opens the slots to commands again.
    pub fn open(&self, store: &Store) {
        let closed = self.closed.swap(0, Ordering::Relaxed);
        self.slots[..closed]
            .iter()
            .for_each(|&slot| store.slots().set_migration_phase(slot, MigrationPhase::None));
    }
}

/// Ends migrations that an earlier master did not finish, for all slots that are not migrating now. `owner`
/// is called while the slot is held. Its answer must reflect every change of ownership that has led this node
/// to open a slot to commands. Returns the number of slots that were emptied.
///
/// # Errors
/// When this node cannot write. Some migrations may be ended then; the next call continues.
pub fn finish_old_migrations(
    store: &Store,
    owner: &dyn Fn(SlotId) -> SlotOwner,
) -> Result<usize, MigrationError> {
    let mut scratch = Scratch::default();
    let mut emptied = 0;
    let is_over = |slot: &Slot| {
        slot.migration_phase() == MigrationPhase::None
            && slot.keyspace(DatabaseId::SYSTEM).contains(MOVING, 0)
    };
    for id in SlotId::all() {
        if !store.slots().with(id, |slot| is_over(slot)) {
            continue;
        }
        change_as(store, id, &mut scratch, |set| {
            set.select(DatabaseId::SYSTEM);
            let noted = MigrationNote::of(set.notes(id));
            let owner = owner(id);
            let cleanup = cleanup_for(noted, owner);
            if cleanup == MigrationCleanup::Wait || set.migration_phase(id) != MigrationPhase::None {
                return Ok(WriterNumber::MOVING);
            }
            if cleanup == MigrationCleanup::Drop {
                assert!(
                    matches!(owner, SlotOwner::Another(_)) || matches!(noted, Some(MigrationNote::In(_))),
                    "a slot's keys are deleted only if another shard owns it, or if they have not all arrived"
                );
                set.flush_moving_data(id)?;
                emptied += 1;
            }
            delete_note(set, id, MOVING)?;
            Ok(match (noted, cleanup, owner) {
                (Some(MigrationNote::Out(_)), MigrationCleanup::Drop, _) => WriterNumber::MOVED_AWAY,
                (Some(MigrationNote::Whole(_)), _, SlotOwner::ThisShard) => WriterNumber::MOVED_HERE,
                _ => WriterNumber::MOVING,
            })
        })?;
    }
    store.log().write_up_to(store.log().end().lsn)?;
    Ok(emptied)
}

/// Queues the slot's migration to the shard `to`. Returns the LSN up to which the log has to be committed so
/// that every later master finds the queued migration.
///
/// # Errors
/// When this node cannot write.
pub fn note_queued(store: &Store, slot: SlotId, to: ShardId) -> Result<Lsn, MigrationError> {
    let value = to.to_string().into_bytes().into();
    let note = Mutation::SetString { key: QUEUED.into(), value, expiry: Expiry::Clear };
    change(store, slot, &mut Scratch::default(), |set| write_note(set, slot, &note))?;
    write_log(store)
}

/// Deletes the notes that [`note_queued`] has written. Returns the LSN up to which the log has to be
/// committed for the deletion to be permanent.
///
/// # Errors
/// When this node cannot write. Some of the notes may be deleted then.
pub fn delete_queued(store: &Store, slots: &[SlotId]) -> Result<Lsn, MigrationError> {
    let mut scratch = Scratch::default();
    for &slot in slots {
        change(store, slot, &mut scratch, |set| delete_note(set, slot, QUEUED))?;
    }
    write_log(store)
}

/// Returns the slots whose migration was queued with [`note_queued`], each with its target shard.
pub fn noted_queue(store: &Store) -> Vec<(SlotId, ShardId)> {
    let queued =
        |id| store.slots().with(id, |slot| Some((id, queued_to(slot.keyspace(DatabaseId::SYSTEM))?)));
    SlotId::all().filter_map(queued).collect()
}

/// Writes all records that were appended. Returns the end of the log.
pub(crate) fn write_log(store: &Store) -> Result<Lsn, MigrationError> {
    let end = store.log().end().lsn;
    store.log().write_up_to(end)?;
    Ok(end)
}

/// Changes a slot that is migrating. Commits what was changed even when `work` fails, so that memory and log
/// agree.
fn change(
    store: &Store,
    slot: SlotId,
    scratch: &mut Scratch,
    work: impl FnOnce(&mut LockedSlots<'_>) -> Result<(), MigrationError>,
) -> Result<(), MigrationError> {
    change_as(store, slot, scratch, |set| work(set).map(|()| WriterNumber::MOVING))
}

/// As [`change`]. `work` returns the record's `WriterNumber`, which tells readers of the log why the change
/// was made.
pub(crate) fn change_as(
    store: &Store,
    slot: SlotId,
    scratch: &mut Scratch,
    work: impl FnOnce(&mut LockedSlots<'_>) -> Result<WriterNumber, MigrationError>,
) -> Result<(), MigrationError> {
    let mut set = store.lock_moving(slot, clock::wall_clock_ms(), scratch);
    if !set.may_change() {
        return Err(MigrationError::NotMaster);
    }
    let worked = work(&mut set);
    set.set_writer(*worked.as_ref().unwrap_or(&WriterNumber::MOVING));
    set.commit()?;
    worked.map(drop)
}

/// Applies the body of another shard's record. Skips changes to the internal system database, because each
/// shard has its own.
pub(crate) fn apply_body(set: &mut LockedSlots<'_>, slot: SlotId, body: &[u8]) -> Result<(), MigrationError> {
    let mut failed = None;
    let mut database = DatabaseId::ZERO;
    let body =
        set.slot_mut(slot).joiner.join(body).map_err(|source| MigrationError::Body { slot, source })?;
    let read = decode_body(&body, |mutation| match mutation {
        Mutation::Database { database: next } => database = next,
        _ if failed.is_some() || database == DatabaseId::SYSTEM => {}
        Mutation::SwapDatabases { one, other } if one.max(other) == DatabaseId::SYSTEM => {}
        mutation => {
            set.select(database);
            failed = apply_mutation(set, slot, &mutation).err();
        }
    });
    read.map_err(|source| MigrationError::Body { slot, source })?;
    failed.map_or(Ok(()), Err)
}

fn write_note(
    set: &mut LockedSlots<'_>,
    slot: SlotId,
    mutation: &Mutation<'_>,
) -> Result<(), MigrationError> {
    set.select(DatabaseId::SYSTEM);
    let noted = apply_mutation(set, slot, mutation);
    set.select(DatabaseId::ZERO);
    noted
}

fn apply_mutation(
    set: &mut LockedSlots<'_>,
    slot: SlotId,
    mutation: &Mutation<'_>,
) -> Result<(), MigrationError> {
    let applied = set.try_mutate_in(slot, mutation)?;
    applied.map(drop).map_err(|source| MigrationError::Apply { slot, source })
}

/// Writes the note with the slot's migration state.
fn note_migration(
    set: &mut LockedSlots<'_>,
    slot: SlotId,
    moving: MigrationNote,
) -> Result<(), MigrationError> {
    let value = moving.text().into_bytes().into();
    write_note(set, slot, &Mutation::SetString { key: MOVING.into(), value, expiry: Expiry::Clear })
}

pub(crate) fn delete_note(set: &mut LockedSlots<'_>, slot: SlotId, key: &[u8]) -> Result<(), MigrationError> {
    write_note(set, slot, &Mutation::Delete { key: key.into(), reason: DeleteReason::Command })
}

fn load(set: &mut LockedSlots<'_>, slot: SlotId, entry: Entry<'_>) -> Result<(), MigrationError> {
    set.select(entry.database);
    apply_mutation(set, slot, &restoring(entry))
}

/// The mutation that loads an entry of a slot snapshot.
pub fn restoring(entry: Entry<'_>) -> Mutation<'_> {
    let key = entry.key.into();
    let value = entry.value.into();
    if entry.is_more {
        Mutation::RestoreMore { key, value }
    } else {
        Mutation::Restore { key, value, expiry: entry.expiry_ms.map_or(Expiry::Clear, Expiry::At) }
    }
}

/// Whether a record's body changes clients' data. Every shard has its own system database.
pub fn changes_keys(body: &[u8]) -> bool {
    if let Some(fragment) = Fragment::of(body) {
        return fragment.database != DatabaseId::SYSTEM;
    }
    let mut database = DatabaseId::ZERO;
    let mut changes = false;
    let read = decode_body(body, |mutation| match mutation {
        Mutation::Database { database: next } => database = next,
        _ => changes |= database != DatabaseId::SYSTEM,
    });
    // A body that cannot be decoded counts as a change, so that it is not skipped. Applying the body then
    // reports the error.
    read.is_err() || changes
}

#[cfg(test)]
mod tests;
