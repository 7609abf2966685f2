//! Reads and writes the notes of [`super::format`], and applies steps. Every function that takes
//! [`LockedSlots`] requires slot 0 to be among the locked slots.

use std::collections::BTreeMap;

use holdfast_ids::{DatabaseId, ShardId, SlotId};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::digest::BegunDigest;
use super::format::{
    Id, Needs, Opened, Phase, Progress, Role, SlotState, Step, UnknownFormat, decode, encode, take_item,
};
use crate::keyspace::Keyspace;
use crate::migration::{MigrationError, apply_body};
use crate::mutation::{
    DecodeError, DeleteReason, Expiry, Fragment, ListEnd, Mutation, SmallList, decode_body,
};
use crate::slots::notes::{ARRIVAL_TOKEN, IMPORT_NOTE, MOVING, MigrationNote, STANDBY_MARK};
use crate::slots::{LockedSlots, Refusal, Slots};
use crate::types::ValueRef;

const PREFIX: &[u8] = b":standby ";
const ROLE: &[u8] = b":standby role";
const OPENED: &[u8] = b":standby opened";
const NEEDS: &[u8] = b":standby needs";
const PROGRESS: &[u8] = b":standby progress";
const SLOTS: &[u8] = b":standby slots";
const REPLACED: &[u8] = b":standby replaced";
const STAGED: &str = ":standby staged ";
/// A longer batch is sent and stored in pieces of this length before it is applied, because the size of a
/// request is limited.
pub const PIECE_BYTES: usize = 8 << 20;
/// Maximum nesting of staged (stored) steps. A batch that is too long for one request is staged, and may
/// itself apply the steps that are staged for a slot.
const UNSTAGE_DEPTH_MAX: usize = 2;

/// Why steps were not applied.
#[derive(Debug, thiserror::Error)]
pub enum StepError {
    /// They cannot be read.
    #[error(transparent)]
    Format(#[from] UnknownFormat),
    /// A record cannot be read, or contradicts the slot's data.
    #[error(transparent)]
    Record(#[from] MigrationError),
    /// The steps would take the node's memory usage above its limit.
    #[error("OOM The standby's keys do not fit into its maxmemory: raise maxmemory")]
    Memory,
    /// The log's disk has no space for the staged steps.
    #[error("the log's disk has no space for the staged changes")]
    Space,
    /// A change was refused.
    #[error(transparent)]
    Refused(#[from] Refusal),
}

impl StepError {
    /// Whether the steps are valid, and only need a newer program or a finished upgrade.
    pub fn is_newer(&self) -> bool {
        match self {
            Self::Record(MigrationError::Body { source, .. }) => source.is_newer,
            Self::Record(MigrationError::Apply { source, .. }) => source.is_newer(),
            _ => false,
        }
    }
}

/// The standby-related state that a shard stores in slot 0, without the states of the individual slots.
#[derive(Clone, Default, Debug)]
pub struct Notes {
    /// Its role.
    pub role: Role,
    /// The point at which the shard began to accept writes after a switch or a promotion.
    pub opened: Option<Opened>,
    /// How far the shard has replicated the source.
    pub progress: Progress,
    /// What each standby cluster still needs of the shard's log, by cluster id.
    pub needs: BTreeMap<Id, Needs>,
}

fn string<T: DeserializeOwned>(notes: &Keyspace, key: &[u8]) -> Result<Option<T>, UnknownFormat> {
    let Some(ValueRef::String(value)) = notes.peek(key, 0) else { return Ok(None) };
    decode(value.bytes(&mut itoa::Buffer::new())).map(Some)
}

fn hash<K: Ord, T: DeserializeOwned>(
    notes: &Keyspace,
    key: &[u8],
    name: impl Fn(&[u8]) -> Option<K>,
) -> Result<BTreeMap<K, T>, UnknownFormat> {
    let Some(ValueRef::Hash(hash)) = notes.peek(key, 0) else { return Ok(BTreeMap::new()) };
    hash.iter().map(|(field, value)| Ok((name(field).ok_or(UnknownFormat)?, decode(value)?))).collect()
}

impl Notes {
    /// Reads the notes from slot 0's keys in the system database.
    ///
    /// # Errors
    /// When a newer version has written the notes.
    pub fn read(notes: &Keyspace) -> Result<Self, UnknownFormat> {
        Ok(Self {
            role: string(notes, ROLE)?.unwrap_or_default(),
            opened: string(notes, OPENED)?,
            progress: string(notes, PROGRESS)?.unwrap_or_default(),
            needs: hash(notes, NEEDS, |field| field.try_into().ok().map(Id))?,
        })
    }

    /// Whether the shard is a standby that lacks slots, or has partly applied transactions.
    pub fn is_partial_copy(&self) -> bool {
        self.role.standing.phase == Phase::Following && !self.progress.is_whole()
    }

    /// As [`Self::read`], under the lock of slot 0.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn of(data: &LockedSlots<'_>) -> Result<Self, UnknownFormat> {
        Self::read(data.notes(SlotId::default()))
    }
}

/// The states of the slots, by their numbers.
///
/// # Errors
/// When a newer version has written the notes.
pub fn slot_states(data: &LockedSlots<'_>) -> Result<BTreeMap<u16, SlotState>, UnknownFormat> {
    slot_states_in(data.notes(SlotId::default()))
}

pub(super) fn slot_states_in(notes: &Keyspace) -> Result<BTreeMap<u16, SlotState>, UnknownFormat> {
    hash(notes, SLOTS, |field| str::from_utf8(field).ok()?.parse().ok())
}

/// The mutation of slot 0 that stores the encoded [`SlotState`] of `slot`.
pub(super) fn slot_note(slot: SlotId, state: Vec<u8>) -> Mutation<'static> {
    Mutation::HashSet {
        key: SLOTS.into(),
        pairs: SmallList::one((slot.to_string().into_bytes().into(), state.into())),
    }
}

fn note(data: &mut LockedSlots<'_>, mutation: &Mutation<'_>) -> Result<(), Refusal> {
    data.select(DatabaseId::SYSTEM);
    data.mutate_in(SlotId::default(), mutation)?;
    Ok(())
}

fn set(data: &mut LockedSlots<'_>, key: &[u8], value: &impl Serialize) -> Result<(), Refusal> {
    note(data, &Mutation::SetString { key: key.into(), value: encode(value).into(), expiry: Expiry::Clear })
}

fn set_field(data: &mut LockedSlots<'_>, key: &[u8], field: &[u8], value: &[u8]) -> Result<(), Refusal> {
    note(data, &Mutation::HashSet { key: key.into(), pairs: SmallList::one((field.into(), value.into())) })
}

fn delete(data: &mut LockedSlots<'_>, key: &[u8]) -> Result<(), Refusal> {
    note(data, &Mutation::Delete { key: key.into(), reason: DeleteReason::Command })
}

fn delete_all(data: &mut LockedSlots<'_>, is_deleted: impl Fn(&[u8]) -> bool) -> Result<(), Refusal> {
    let mut keys = Vec::new();
    data.notes(SlotId::default()).for_each(|key, _, _| keys.extend(is_deleted(key).then(|| key.to_vec())));
    // Sort the keys, because the order of a hash table differs from run to run, and the simulation needs the
    // same log each time.
    keys.sort_unstable();
    keys.iter().try_for_each(|key| delete(data, key))
}

/// Notes what a standby needs of the log; with `None`, that it needs nothing any more.
pub fn set_needs(data: &mut LockedSlots<'_>, standby: Id, needs: Option<Needs>) -> Result<(), Refusal> {
    match needs {
        Some(needs) => set_field(data, NEEDS, &standby.0, &encode(&needs)),
        None => {
            let fields = SmallList::one(standby.0[..].into());
            note(data, &Mutation::HashDelete { key: NEEDS.into(), fields })
        }
    }
}

/// Stores the role, and opens or closes the node to writes accordingly. All slots must be held, so that no
/// command is under way.
pub fn set_role(data: &mut LockedSlots<'_>, role: &Role) -> Result<(), Refusal> {
    role_notes(role).iter().try_for_each(|mutation| note(data, mutation))
}

/// The mutations of slot 0 that store `role` as the node's role.
pub(super) fn role_notes(role: &Role) -> [Mutation<'static>; 2] {
    let string = |key: &'static [u8], value: Vec<u8>| Mutation::SetString {
        key: key.into(),
        value: value.into(),
        expiry: Expiry::Clear,
    };
    let closed = |why: String| string(IMPORT_NOTE, format!("{STANDBY_MARK}this node is {why}").into_bytes());
    let peer = role.peer_name.escape_debug();
    let write_block = match role.standing.phase {
        _ if role.standing.takes_writes() => {
            Mutation::Delete { key: IMPORT_NOTE.into(), reason: DeleteReason::Command }
        }
        Phase::Open => closed(format!("switching over to its standby {peer}")),
        Phase::Following => closed(format!("a standby of {peer}")),
        Phase::Superseded => closed(format!("fenced, because {peer} was promoted")),
    };
    [string(ROLE, encode(role)), write_block]
}

/// Records that the node now begins to accept writes. If the node was a standby, its replication progress is
/// kept, because the progress shows which writes only the other cluster has.
pub fn open(data: &mut LockedSlots<'_>, opened: &Opened, was_standby: bool) -> Result<(), Refusal> {
    delete_all(data, |key| {
        key == SLOTS || key.starts_with(STAGED.as_bytes()) || key == PROGRESS && !was_standby
    })?;
    set(data, OPENED, opened)
}

fn take_step<'s>(steps: &mut &'s [u8]) -> Result<(Step, SlotId, &'s [u8]), UnknownFormat> {
    let (kind, slot, bytes) = take_item(steps)?;
    Ok((Step::of(kind).ok_or(UnknownFormat)?, SlotId::new(slot).ok_or(UnknownFormat)?, bytes))
}

/// The slots that must be held for these steps, ascending.
///
/// # Errors
/// When the steps cannot be read.
pub fn slots_of(mut steps: &[u8]) -> Result<Vec<SlotId>, UnknownFormat> {
    let mut slots = vec![SlotId::default()];
    while !steps.is_empty() {
        match take_step(&mut steps)? {
            (Step::Apply | Step::Flush | Step::Compare, slot, _) => slots.push(slot),
            (Step::Unstage, ..) => return Ok(SlotId::all().collect()),
            _ => {}
        }
    }
    slots.sort_unstable();
    slots.dedup();
    Ok(slots)
}

/// Checks that a node whose data take `used` bytes may apply these steps. Steps that add no data always pass,
/// so that the standby service can still store its status and delete keys.
///
/// # Errors
/// [`StepError::Memory`].
pub fn check_memory(mut steps: &[u8], used: u64, maxmemory: u64) -> Result<(), StepError> {
    let mut adds = false;
    let mut loads_slot = false;
    while let Ok((step, _, bytes)) = take_step(&mut steps) {
        adds |= matches!(step, Step::Apply | Step::Stage | Step::Unstage);
        loads_slot |= step == Step::Flush || step == Step::Stage && !bytes.starts_with(&Id::default().0);
    }
    // Allow more than `maxmemory`, because the source may be right at the same limit, and one of its commands
    // may then copy or rename its largest key.
    let limit = maxmemory.saturating_add(if loads_slot { maxmemory / 4 } else { maxmemory });
    if adds && maxmemory > 0 && used > limit { Err(StepError::Memory) } else { Ok(()) }
}

/// Whether a standby has logged this mutation to say that it flushes the slot only to load it again.
pub fn is_replacement(database: DatabaseId, mutation: &Mutation<'_>) -> bool {
    database == DatabaseId::SYSTEM && mutation.key() == Some(REPLACED)
}

fn flush(data: &mut LockedSlots<'_>, slot: SlotId) -> Result<(), Refusal> {
    if data.slot(slot).holds_keys() {
        data.select(DatabaseId::SYSTEM);
        data.mutate_in(slot, &Mutation::SetInteger { key: REPLACED.into(), value: 1 })?;
        data.mutate_in(slot, &Mutation::Delete { key: REPLACED.into(), reason: DeleteReason::Command })?;
        data.flush_moving_data(slot)?;
    }
    Ok(())
}

/// The comparisons that [`Step::Compare`] has begun: the slot, its digest, and that of the source.
#[derive(Default)]
pub struct Comparisons(Vec<(SlotId, BegunDigest, u64)>);

impl Comparisons {
    /// Whether [`Self::differing`] returns at once.
    pub fn are_known(&self) -> bool {
        self.0.iter().all(|(_, digest, _)| digest.is_known())
    }

    /// Finishes the comparisons, and returns the numbers of the slots that differ. The caller must hold no
    /// slot.
    pub fn differing(self, slots: &Slots) -> Vec<u16> {
        let each = self.0.into_iter();
        each.filter_map(|(id, own, source)| (own.finish(slots)? != source).then_some(id.number())).collect()
    }
}

/// Applies steps to the slots that [`slots_of`] has returned. If `comparisons` is not given,
/// [`Step::Compare`] does nothing. The caller must finish the comparisons, even after an error.
///
/// # Errors
/// At the first step that fails. The caller must roll back those before it.
pub fn apply(
    data: &mut LockedSlots<'_>,
    steps: &[u8],
    mut comparisons: Option<&mut Comparisons>,
) -> Result<(), StepError> {
    apply_within(data, steps, 0, &mut comparisons)
}

fn apply_within(
    data: &mut LockedSlots<'_>,
    mut steps: &[u8],
    depth: usize,
    comparisons: &mut Option<&mut Comparisons>,
) -> Result<(), StepError> {
    while !steps.is_empty() {
        let (step, slot, bytes) = take_step(&mut steps)?;
        let staged = || {
            let (shard, rest) = bytes.split_first_chunk().ok_or(UnknownFormat)?;
            let key = format!("{STAGED}{slot} {}", ShardId(*shard));
            Ok::<_, UnknownFormat>((key.into_bytes(), rest))
        };
        match step {
            Step::Apply => apply_body(data, slot, bytes)?,
            Step::Flush => flush(data, slot)?,
            Step::Compare => {
                let source = u64::from_le_bytes(bytes.try_into().map_err(|_| UnknownFormat)?);
                if let Some(Comparisons(all)) = comparisons {
                    all.push((slot, BegunDigest::of(slot, data.slot_mut(slot)), source));
                }
            }
            Step::Stage => {
                let (key, piece) = staged()?;
                let values = SmallList::one(lz4_flex::block::compress_prepend_size(piece).into());
                note(data, &Mutation::ListPush { key: key.into(), end: ListEnd::Right, values })?;
            }
            Step::Unstage if depth == UNSTAGE_DEPTH_MAX => return Err(UnknownFormat.into()),
            Step::Unstage => unstage(data, &staged()?.0, depth + 1, comparisons)?,
            Step::Discard => delete(data, &staged()?.0)?,
            Step::SetSlot => {
                decode::<SlotState>(bytes)?;
                note(data, &slot_note(slot, bytes.to_vec()))?;
            }
            Step::SetProgress => {
                let heard_ms = data.now_ms();
                set(data, PROGRESS, &Progress { heard_ms, ..decode(bytes)? })?;
            }
            Step::Reset => delete_all(data, |key| key.starts_with(PREFIX) && key != ROLE)?,
        }
    }
    Ok(())
}

/// Applies the steps that are staged in the list `key`. Each piece is removed first, so that a large value is
/// not in memory twice.
fn unstage(
    data: &mut LockedSlots<'_>,
    key: &[u8],
    depth: usize,
    comparisons: &mut Option<&mut Comparisons>,
) -> Result<(), StepError> {
    let mut steps = Vec::new();
    let mut count = 0;
    let mut bytes = 0;
    if let Some(ValueRef::List(pieces)) = data.notes(SlotId::default()).peek(key, 0) {
        count = pieces.len();
        // A piece begins with its uncompressed length.
        for length in pieces.iter().filter_map(|piece| piece.first_chunk::<4>().copied()) {
            bytes += u32::from_le_bytes(length) as usize;
        }
    }
    if !data.has_room_to_continue(bytes) {
        return Err(StepError::Space);
    }
    for _ in 0..count {
        let Some(ValueRef::List(pieces)) = data.notes(SlotId::default()).peek(key, 0) else {
            return Err(UnknownFormat.into());
        };
        let piece = pieces
            .at_end(ListEnd::Left)
            .and_then(|piece| lz4_flex::block::decompress_size_prepended(piece).ok());
        steps.append(&mut piece.ok_or(UnknownFormat)?);
        note(data, &Mutation::ListPop { key: key.into(), end: ListEnd::Left, count: 1 })?;
        // A piece may end inside a step.
        let mut rest = &steps[..];
        while take_item(&mut rest).is_ok() {}
        let whole = steps.len() - rest.len();
        apply_within(data, &steps[..whole], depth, comparisons)?;
        data.count_memory(slots_of(&steps[..whole])?.into_iter());
        if !data.has_memory_for(PIECE_BYTES) {
            // Abort the slot's copies in progress, because a checkpoint's copy may retain the memory of the
            // removed pieces.
            data.slot_mut(SlotId::default()).end_copies();
            data.has_memory_for(PIECE_BYTES).then_some(()).ok_or(StepError::Memory)?;
        }
        steps.drain(..whole);
    }
    if steps.is_empty() { Ok(()) } else { Err(UnknownFormat.into()) }
}

/// What a record of a migration says about its slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MigrationEvent {
    /// The slot begins to come in from this shard. The records that follow have all of its data.
    Begins(Id),
    /// All of the slot's data has arrived, except for the latest writes. Holds the value that the slot's
    /// fencing tokens had reached.
    NearlyWhole(i64),
    /// The slot is migrating away, so this shard owns it.
    Leaving,
    /// The migration has ended, whether it succeeded or not.
    Ends,
    /// The record is none of the events above.
    Other,
}

impl MigrationEvent {
    /// The event in the body of a record whose writer is a migration.
    ///
    /// # Errors
    /// When the body cannot be read.
    pub fn of(body: &[u8]) -> Result<Self, DecodeError> {
        if Fragment::of(body).is_some() {
            return Ok(Self::Other);
        }
        let mut event = Self::Other;
        let mut is_system = false;
        decode_body(body, |mutation| match mutation {
            Mutation::Database { database } => is_system = database == DatabaseId::SYSTEM,
            _ if !is_system => {}
            Mutation::SetInteger { key, value } if *key == *ARRIVAL_TOKEN => event = Self::NearlyWhole(value),
            Mutation::Delete { key, .. } if *key == *MOVING => event = Self::Ends,
            Mutation::SetString { key, value, .. } if *key == *MOVING => match MigrationNote::parse(&value) {
                Some(MigrationNote::In(from)) => event = Self::Begins(Id(from.0)),
                Some(MigrationNote::Out(_)) => event = Self::Leaving,
                _ => {}
            },
            _ => {}
        })?;
        Ok(event)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slots::Scratch;
    use crate::standby::format::Standing;
    use crate::store::testing::open;

    /// A write may have been admitted just before a switch, and get its slot just after it.
    #[test]
    fn a_standby_or_a_frozen_source_refuses_changes_of_keys_under_the_locks() {
        let temp = tempfile::tempdir().unwrap();
        let (store, id) = (open(temp.path()), SlotId::from_key(b"key"));
        let standing = Standing { is_switching: true, ..Standing::default() };
        let mut scratch = Scratch::default();
        let mut slots = store.lock(&[SlotId::default()], 1, &mut scratch);
        set_role(&mut slots, &Role { standing, ..Role::default() }).unwrap();
        slots.commit().unwrap();
        for (mut scratch, refusal) in [(scratch, Some(Refusal::ImportTarget)), (Scratch::for_import(), None)]
        {
            let mut slots = store.lock(&[id], 1, &mut scratch);
            let result = slots.mutate(&Mutation::SetInteger { key: b"key".as_slice().into(), value: 1 });
            assert_eq!((result.err(), slots.has_changes()), (refusal, refusal.is_none()));
            slots.commit().unwrap();
        }
    }
}
