//! What the records of one shard mean: which of them begin an epoch or a step of a slot move, and which were
//! discarded. All views use these events, so that they describe an event in the same words.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::Result;
use holdfast_archive::names::TimelineId;
use holdfast_ids::{DatabaseId, Lsn, NodeId, ShardId, SlotId};
use holdfast_storage::log::{RecordKind, RecordView};
use holdfast_storage::mutation::Mutation;
use holdfast_storage::slots::Slot;
use holdfast_storage::slots::writers::{ChangeReader, Changes, WriterNumber};
use holdfast_storage::{MOVING, MigrationNote};

use crate::archives::short;

/// The word that marks a discarded record in every view.
pub(super) const DISCARDED: &str = "DISCARDED";

/// Whether a record is part of its shard's history.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Fate {
    Kept,
    /// The master of a later epoch did not have the record, so the record has no effect on the data.
    Discarded,
}

impl Fate {
    /// The text that precedes the description of a record.
    pub fn mark(self) -> String {
        match self {
            Self::Kept => String::new(),
            Self::Discarded => format!("{DISCARDED} "),
        }
    }
}

/// The beginning of an epoch. A log does not record why its master changed, so a failover cannot be told from
/// a handover.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct NewEpoch {
    pub master: NodeId,
    pub before: Before,
    /// The number of discarded records that were read directly before the epoch.
    pub discarded: u64,
}

/// What precedes an epoch.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) enum Before {
    /// The epoch begins the shard's log.
    Nothing,
    /// The beginning of the previous epoch was not read.
    #[default]
    Unknown,
    Master(NodeId),
}

impl fmt::Display for NewEpoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |node: NodeId| node.to_string()[..8].to_owned();
        let master = name(self.master);
        match self.before {
            Before::Nothing => write!(f, "node {master} begins the log as master"),
            Before::Unknown => {
                write!(f, "failover, handover or restart: node {master} is master from here on")
            }
            Before::Master(old) if old == self.master => {
                write!(f, "restart or re-election: node {master} continues as master")
            }
            Before::Master(old) => {
                write!(f, "failover or handover: node {master} replaces node {} as master", name(old))
            }
        }
    }
}

/// A step of a slot move, as the log of one of the two shards shows it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Step {
    BeginsToLeave,
    Left,
    /// The move to the other shard was cancelled.
    Stays,
    BeginsToArrive,
    Arrived,
    /// The move from the other shard was cancelled, and the data that had been copied is deleted.
    DoesNotArrive,
}

/// A step of the move of a record's slot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct SlotMove {
    pub step: Step,
    /// The other shard. It is not known if the beginning of the move was not read.
    pub other: Option<ShardId>,
}

impl SlotMove {
    /// Describes the step. `slots` names one slot or several.
    pub fn text(self, slots: &str) -> String {
        let other = other_shard(self.other);
        match self.step {
            Step::BeginsToLeave => format!("slot move: {slots} began to move to {other}"),
            Step::Left => format!("slot move: {slots} moved to {other}"),
            Step::Stays => format!("slot move: the move of {slots} to {other} was cancelled"),
            Step::BeginsToArrive => format!("slot move: {slots} began to arrive from {other}"),
            Step::Arrived => format!("slot move: {slots} arrived from {other}"),
            Step::DoesNotArrive => format!("slot move: the move of {slots} from {other} was cancelled"),
        }
    }
}

pub(super) fn other_shard(shard: Option<ShardId>) -> String {
    shard.map_or("another shard".to_owned(), |shard| format!("shard {}", short(shard)))
}

/// A record, with what it means.
pub(super) struct Entry<'e> {
    /// For a record from a directory, only the timeline's shard is known.
    pub timeline: TimelineId,
    pub record: RecordView<'e>,
    pub fate: Fate,
    pub changes: Changes<'e>,
    pub new_epoch: Option<NewEpoch>,
    /// The steps of slot moves that precede or accompany the record's changes.
    pub moves: Vec<SlotMove>,
    /// The shard from which the record's slot is arriving, if that is known.
    pub arrives_from: Option<ShardId>,
}

impl Entry<'_> {
    /// Whether a slot move has written the record, and not a client.
    pub fn is_migration(&self) -> bool {
        WriterNumber::of(&self.record.header).is_migration()
    }

    /// Whether the record holds data that a slot move has copied from another shard.
    pub fn is_copy(&self) -> bool {
        self.is_migration()
            && self.changes.mutations.iter().any(|(database, mutation)| is_data(*database, mutation))
    }

    /// The shard and the epoch in which the record was written.
    pub fn place(&self) -> String {
        format!("shard {} epoch {}", short(self.timeline.shard), self.record.header.epoch)
    }
}

/// Whether a mutation of a slot move carries data. The other mutations are notes, or empty the slot.
pub(super) fn is_data(database: DatabaseId, mutation: &Mutation<'_>) -> bool {
    database != DatabaseId::SYSTEM && *mutation != Mutation::FlushSlot
}

/// What the records so far say about a shard.
#[derive(Clone, Default)]
struct State {
    master: Before,
    moving: BTreeMap<SlotId, MigrationNote>,
}

/// Interprets the records of one shard. They must be given in the order of their epochs and LSNs.
#[derive(Default)]
pub(super) struct Story {
    reader: ChangeReader,
    kept: State,
    /// While discarded records are read: their number, and the state that they lead to. That state must not
    /// affect the records that were kept.
    discarded: Option<(u64, State)>,
}

impl Story {
    pub fn read<'e>(
        &'e mut self,
        timeline: TimelineId,
        record: &RecordView<'e>,
        fate: Fate,
    ) -> Result<Entry<'e>> {
        let changes = self.reader.read(record)?;
        let (state, discarded) = match fate {
            Fate::Kept => (&mut self.kept, self.discarded.take().map_or(0, |(count, _)| count)),
            Fate::Discarded => {
                let (count, state) = self.discarded.get_or_insert_with(|| (0, self.kept.clone()));
                *count += 1;
                (state, 0)
            }
        };
        let new_epoch = match (record.header.kind, record.body.try_into().map(NodeId)) {
            (RecordKind::EpochStart, Ok(master)) => {
                let before = std::mem::replace(&mut state.master, Before::Master(master));
                let before = if record.lsn == Lsn::ZERO && discarded == 0 { Before::Nothing } else { before };
                Some(NewEpoch { master, before, discarded })
            }
            _ => None,
        };
        let moves = state.follow_moves(record, &changes)?;
        let arrives_from = match state.moving.get(&record.header.slot) {
            Some(MigrationNote::In(from) | MigrationNote::Whole(from)) => Some(*from),
            Some(MigrationNote::Out(_)) | None => None,
        };
        Ok(Entry { timeline, record: *record, fate, changes, new_epoch, moves, arrives_from })
    }
}

impl State {
    /// Returns the steps of slot moves that this record shows.
    fn follow_moves(&mut self, record: &RecordView<'_>, changes: &Changes<'_>) -> Result<Vec<SlotMove>> {
        use MigrationNote::{In, Out, Whole};
        let (slot, writer) = (record.header.slot, WriterNumber::of(&record.header));
        let mut moves = Vec::new();
        if !writer.is_migration() {
            return Ok(moves);
        }
        let before = self.moving.get(&slot).copied();
        let other = before.map(|(In(shard) | Out(shard) | Whole(shard))| shard);
        let mut add = |step, other| moves.push(SlotMove { step, other });
        let is_note = |(database, mutation): &&(DatabaseId, Mutation<'_>)| {
            *database == DatabaseId::SYSTEM && mutation.key() == Some(MOVING)
        };
        let noted =
            changes.mutations.iter().rfind(is_note).map(|(_, mutation)| note_of(mutation)).transpose()?;
        match (writer, noted, before) {
            (WriterNumber::MOVED_AWAY, ..) => add(Step::Left, other),
            (WriterNumber::MOVED_HERE, ..) => add(Step::Arrived, other),
            (_, Some(Some(Out(to))), _) => {
                // A slot can leave again before its arrival was recorded.
                if let Some(Whole(_)) = before {
                    add(Step::Arrived, other);
                }
                add(Step::BeginsToLeave, Some(to));
            }
            (_, Some(Some(In(from))), _) => add(Step::BeginsToArrive, Some(from)),
            (_, Some(None), Some(Out(_))) => add(Step::Stays, other),
            (_, Some(None), Some(In(_) | Whole(_))) => add(Step::DoesNotArrive, other),
            _ => {}
        }
        match noted {
            Some(Some(note)) => _ = self.moving.insert(slot, note),
            Some(None) => _ = self.moving.remove(&slot),
            None => {}
        }
        Ok(moves)
    }
}

/// The migration note that a slot has after this mutation of the note. `None` if the note is deleted.
fn note_of(mutation: &Mutation<'_>) -> Result<Option<MigrationNote>> {
    if let Mutation::Delete { .. } = mutation {
        return Ok(None);
    }
    let mut slot = Slot::default();
    slot.replay_mutation(DatabaseId::SYSTEM, mutation)?;
    Ok(MigrationNote::of(slot.keyspace(DatabaseId::SYSTEM)))
}

/// Chooses the new epochs that concern one slot: those of the shards that had the slot at that time. `T` is
/// the line that shows an epoch.
pub(super) struct EpochsOfSlot<T> {
    slot: SlotId,
    has_slot: BTreeMap<ShardId, bool>,
    /// The epochs of the shards that have shown no record of the slot yet. The first such record tells
    /// whether the shard had the slot before.
    undecided: BTreeMap<ShardId, Vec<T>>,
}

impl<T> EpochsOfSlot<T> {
    /// Only the newest undecided epochs of a shard are kept.
    const UNDECIDED_MAX: usize = 1000;

    pub fn new(slot: SlotId) -> Self {
        Self { slot, has_slot: BTreeMap::new(), undecided: BTreeMap::new() }
    }

    /// Takes the next entry, with its line if it begins an epoch. Returns the lines that are now known to
    /// concern the slot.
    pub fn take(&mut self, entry: &Entry<'_>, line: Option<T>) -> Vec<T> {
        let (shard, header) = (entry.timeline.shard, &entry.record.header);
        if header.kind != RecordKind::Mutations || header.slot != self.slot {
            return match (line, self.has_slot.get(&shard)) {
                (Some(line), Some(true)) => vec![line],
                (Some(line), None) => {
                    let lines = self.undecided.entry(shard).or_default();
                    lines.drain(..lines.len().saturating_sub(Self::UNDECIDED_MAX));
                    lines.push(line);
                    Vec::new()
                }
                _ => Vec::new(),
            };
        }
        let step = entry.moves.last().map(|last| last.step);
        let has_slot = self.has_slot.entry(shard).or_insert(step != Some(Step::BeginsToArrive));
        let had_slot = *has_slot;
        if let Some(step) = step.filter(|_| entry.fate == Fate::Kept) {
            *has_slot = !matches!(step, Step::Left | Step::DoesNotArrive);
        }
        self.undecided.remove(&shard).filter(|_| had_slot).unwrap_or_default()
    }

    /// If no shard has shown a record of the slot, any shard may have had the slot, so all epochs are
    /// returned.
    pub fn finish(self) -> Vec<T> {
        if self.has_slot.is_empty() { self.undecided.into_values().flatten().collect() } else { Vec::new() }
    }
}
