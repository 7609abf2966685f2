//! `holdfast wal dump`: prints records as text or JSON.

/// A mutation as a JSON object.
pub(crate) mod json;
/// The contents of an encoded value.
mod values;

use std::io::Write;

use anyhow::Result;
use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser as _};
use holdfast_ids::{DatabaseId, Lsn, SlotId};
use holdfast_server::platform::time::{self, utc};
use holdfast_storage::log::{MORE_FOLLOWS, RecordKind};
use holdfast_storage::mutation::{Bin, DeleteReason, Expiry, Fragment, Mutation};
use holdfast_storage::types::extension_types;
use holdfast_storage::types::stream::{Counters, StreamId};
use serde_json::json;

use super::folders::truncation_lsn;
use super::query::{Query, touches};
use super::sources::Logs;
use super::story::{Before, Entry, EpochsOfSlot, Fate, SlotMove, Step, other_shard};
use crate::archives::{key_of, short};
use crate::print::quoted;

/// Which records are printed, and how.
#[derive(Args)]
pub(super) struct Filter {
    /// Only records of this slot
    #[arg(long)]
    slot: Option<u16>,
    /// Only records that touch this key. In double quotes, the key may contain the escapes that holdfast
    /// prints
    // With its full path, clap takes `Vec` for one value and not for a list of values.
    #[arg(long = "key", id = "KEY", value_parser = OsStringValueParser::new().map(|word| key_of(&word)))]
    key: Option<std::vec::Vec<u8>>,
    /// Start at this LSN. By default, a quarantined log is printed from the LSN at which it was truncated
    #[arg(long)]
    from: Option<u64>,
    /// Only records before this LSN
    #[arg(long)]
    to: Option<u64>,
    /// From this time on: 2026-11-23, 2026-11-23T22:00:00 (UTC), milliseconds since 1970, or -10m for ten
    /// minutes ago
    #[arg(long, value_parser = time::parse, allow_hyphen_values = true, value_name = "TIME")]
    since: Option<u64>,
    /// Before this time, written in the same way
    #[arg(long, value_parser = time::parse, allow_hyphen_values = true, value_name = "TIME")]
    until: Option<u64>,
    /// Print one JSON object per line. `mutations` has the name of each change and its fields, always in
    /// full: times in milliseconds since 1970, bytes as text, and bytes that are no UTF-8 as {"hex": "00ff"}
    #[arg(long)]
    json: bool,
    /// Print long values in full, and the notes with which a slot move keeps track of itself; --json always
    /// does
    #[arg(long)]
    full: bool,
}

/// Bytes of a value printed without `--full`.
const SHOWN_BYTES: usize = 128;

pub(super) fn dump(logs: &Logs, filter: &Filter, out: &mut dyn Write) -> Result<()> {
    let (truncated, names_shards) = match logs {
        Logs::Directories(directories) => {
            let cuts = directories.logs.iter().map(|log| truncation_lsn(&log.segments));
            (cuts.min().flatten(), directories.has_several_shards()?)
        }
        Logs::Archive { .. } => (None, true),
    };
    let from = filter.from.map(Lsn);
    let times = filter.since.unwrap_or(0)..filter.until.unwrap_or(u64::MAX);
    // The records before the tail of a quarantined log are read but not printed, because they name writers.
    let query = Query { from: from.unwrap_or_default(), times, key: None, shows_bar: false };
    let lsns = from.or(truncated).unwrap_or_default()..Lsn(filter.to.unwrap_or(u64::MAX));
    let slot_of_key = filter.key.as_ref().map(|key| SlotId::from_key(key));
    let mut epochs = filter.slot.and_then(SlotId::new).or(slot_of_key).map(EpochsOfSlot::new);
    let notes = logs.read(&query, &mut |entry| {
        let is_shown = query.is_in_time(entry) && lsns.contains(&entry.record.lsn);
        let line = || if filter.json { as_json(entry, filter) } else { as_text(entry, names_shards, filter) };
        if let Some(epochs) = &mut epochs {
            let new_epoch = entry.new_epoch.filter(|epoch| is_shown && epoch.before != Before::Nothing);
            epochs
                .take(entry, new_epoch.map(|_| line()))
                .iter()
                .try_for_each(|line| writeln!(out, "{line}"))?;
        }
        if is_shown && filter.matches(entry, slot_of_key) {
            writeln!(out, "{}", line())?;
        }
        Ok(())
    })?;
    epochs.into_iter().flat_map(EpochsOfSlot::finish).try_for_each(|line| writeln!(out, "{line}"))?;
    notes.iter().for_each(|note| eprintln!("note: {note}"));
    Ok(())
}

impl Filter {
    /// Whether `--slot` and `--key` let the record pass. The moves of a key's slot concern the key.
    fn matches(&self, entry: &Entry<'_>, slot_of_key: Option<SlotId>) -> bool {
        let slot = entry.record.header.slot;
        let has_key = |key: &[u8]| {
            Fragment::of(entry.record.body).is_some_and(|fragment| fragment.key == key)
                || entry.changes.mutations.iter().any(|(_, mutation)| touches(mutation, slot, key))
                || !entry.moves.is_empty() && slot_of_key == Some(slot)
        };
        self.slot.is_none_or(|wanted| wanted == slot.number() && entry.new_epoch.is_none())
            && self.key.as_ref().is_none_or(|key| has_key(key))
    }
}

/// Converts each mutation of a record, and each change of the database between them.
fn convert<T>(entry: &Entry<'_>, filter: &Filter, convert: impl Fn(&Mutation<'_>) -> T) -> Vec<T> {
    let (mut converted, mut selected) = (Vec::new(), DatabaseId::ZERO);
    // A client's record is one command or transaction, so it is shown whole. A record that a slot move has
    // copied holds many unrelated keys, which would bury the key of `--key`.
    let only_key = filter.key.as_ref().filter(|_| entry.is_copy());
    for &(database, ref mutation) in &entry.changes.mutations {
        if only_key.is_some_and(|key| !touches(mutation, entry.record.header.slot, key)) {
            continue;
        }
        if std::mem::replace(&mut selected, database) != database {
            converted.push(convert(&Mutation::Database { database }));
        }
        converted.push(convert(mutation));
    }
    converted
}

/// The name of a kind of record.
pub(super) fn kind_name(kind: RecordKind) -> &'static str {
    match kind {
        RecordKind::Mutations => "Mutations",
        RecordKind::EpochStart => "EpochStart",
        RecordKind::Metadata => "Metadata",
    }
}

fn as_json(entry: &Entry<'_>, filter: &Filter) -> String {
    let (record, header) = (&entry.record, &entry.record.header);
    let mutations = convert(entry, filter, |mutation| {
        let mut object = json::of(mutation);
        if let Mutation::Restore { value, .. } | Mutation::RestoreMore { value, .. } = mutation {
            object["contents"] = values::json(value);
        }
        object
    });
    let mut line = json!({
        "shard": entry.timeline.shard.to_string(),
        "lsn": record.lsn.0,
        "bytes": record.bytes.len(),
        "kind": kind_name(header.kind),
        "discarded": entry.fate == Fate::Discarded,
        "more_follows": header.flags & MORE_FOLLOWS != 0,
        "slot": header.slot.number(),
        "epoch": header.epoch.number().0,
        "sequence": header.sequence.0,
        "time_ms": header.wall_clock_ms,
        "mutations": mutations,
        "writer": json::of_writer(entry.changes.writer.as_deref()),
    });
    if header.kind == RecordKind::Metadata {
        line["metadata"] = holdfast_raft::descriptions::describe(record.body).into();
    }
    if let Some(epoch) = entry.new_epoch {
        line["master"] = epoch.master.to_string().into();
    }
    if entry.is_copy() {
        line["copied_from"] = entry.arrives_from.map(|shard| shard.to_string()).into();
    }
    if !entry.moves.is_empty() {
        line["slot_moves"] = entry.moves.iter().map(move_as_json).collect();
    }
    line.to_string()
}

fn move_as_json(slot_move: &SlotMove) -> serde_json::Value {
    let step = match slot_move.step {
        Step::BeginsToLeave => "begins_to_leave",
        Step::Left => "left",
        Step::BeginsToArrive => "begins_to_arrive",
        Step::Arrived => "arrived",
        Step::Stays | Step::DoesNotArrive => "cancelled",
    };
    json!({ "step": step, "other_shard": slot_move.other.map(|shard| shard.to_string()) })
}

fn as_text(entry: &Entry<'_>, names_shard: bool, filter: &Filter) -> String {
    let (record, header) = (&entry.record, &entry.record.header);
    let shard = if names_shard { format!("{} ", short(entry.timeline.shard)) } else { String::new() };
    let (start, mark) = (format!("{shard}{} {}", record.lsn, utc(header.wall_clock_ms)), entry.fate.mark());
    if header.kind == RecordKind::Metadata {
        return format!("{start} {}", holdfast_raft::descriptions::describe(record.body));
    }
    if let Some(epoch) = entry.new_epoch {
        return format!("{start} {} {mark}--- {epoch}", entry.place());
    }
    let slot = format!("slot {}", header.slot);
    let mut lines = Vec::from_iter(
        entry.moves.iter().map(|step| format!("{start} {} {mark}--- {}", entry.place(), step.text(&slot))),
    );
    // The other mutations of a slot move's own record only keep track of the move.
    if !entry.moves.is_empty() && entry.is_migration() && !entry.is_copy() && !filter.full {
        return lines.join("\n");
    }
    let texts = convert(entry, filter, |mutation| describe(mutation, filter.full));
    let what = if !texts.is_empty() {
        texts.join("; ")
    } else if Fragment::of(record.body).is_some() {
        "a fragment of a long change that spans several records; the last fragment shows the change, \
         unless --from skips the first fragment"
            .to_owned()
    } else {
        kind_name(header.kind).to_owned()
    };
    let more = if header.flags & MORE_FOLLOWS != 0 { " (more follows)" } else { "" };
    let by = match &entry.changes.writer {
        Some(writer) => format!(" by {writer}"),
        None if entry.is_copy() => format!(" copied from {}", other_shard(entry.arrives_from)),
        None if entry.is_migration() => " by a slot move".to_owned(),
        None => String::new(),
    };
    lines.push(format!(
        "{start} {slot} epoch {} seq {}{more} {mark}{what}{by}",
        header.epoch, header.sequence
    ));
    lines.join("\n")
}

/// A mutation as one line, values as redis-cli prints them.
#[deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]
pub(super) fn describe(mutation: &Mutation<'_>, full: bool) -> String {
    let bin = |bytes: &[u8]| {
        if full || bytes.len() <= SHOWN_BYTES {
            quoted(bytes)
        } else {
            format!("{}… ({} bytes)", quoted(&bytes[..SHOWN_BYTES]), bytes.len())
        }
    };
    let bins = |list: &[Bin<'_>]| list.iter().map(|item| bin(item)).collect::<Vec<_>>().join(" ");
    let path = |place: &[u8]| {
        holdfast_json::Place::parse(place).map_or_else(|| bin(place), |it| bin(it.to_path().as_bytes()))
    };
    let ids = |ids: &[StreamId]| ids.iter().map(StreamId::to_string).collect::<Vec<_>>().join(" ");
    let expiry = |expiry: &Expiry| match expiry {
        Expiry::Clear => String::new(),
        Expiry::Keep => " keeps its expiry".to_owned(),
        Expiry::At(at_ms) => format!(" expires {}", utc(*at_ms)),
    };
    let rest = match mutation {
        Mutation::SetString { key, value, expiry: at } => {
            format!("{} {}{}", bin(key), bin(value), expiry(at))
        }
        Mutation::SetInteger { key, value } => format!("{} {value}", bin(key)),
        Mutation::JsonPut { key, place, value } | Mutation::JsonAppend { key, place, text: value } => {
            format!("{} at {} {}", bin(key), path(place), bin(value))
        }
        Mutation::JsonRemove { key, place } => format!("{} at {}", bin(key), path(place)),
        Mutation::JsonSplice { key, place, start, removed, values } => {
            format!("{} at {} from {start} removes {removed} inserts {}", bin(key), path(place), bin(values))
        }
        Mutation::Extension { key, type_number, operation } => {
            let described = extension_types::with_number(*type_number).and_then(|registration| {
                Some(format!("{} {}", registration.info.name, (registration.describe)(operation).ok()?))
            });
            let unknown = || format!("type {type_number} {}", bin(operation));
            format!("{} {}", bin(key), described.unwrap_or_else(unknown))
        }
        Mutation::SpliceString { key, offset, bytes } => format!("{} at {offset} {}", bin(key), bin(bytes)),
        Mutation::Delete { key, reason } => match reason {
            DeleteReason::Command => bin(key),
            DeleteReason::Expired => format!("{} (expired)", bin(key)),
            DeleteReason::Evicted => format!("{} (evicted)", bin(key)),
        },
        Mutation::ExpireAt { key, at_ms } => format!("{} {}", bin(key), utc(*at_ms)),
        Mutation::Persist { key } => bin(key),
        Mutation::Rename { from, to } | Mutation::Copy { from, to } => format!("{} {}", bin(from), bin(to)),
        Mutation::Restore { key, value, expiry: at } => {
            format!("{} {}{}", bin(key), values::text(value, full, &bin), expiry(at))
        }
        Mutation::Move { key, to_database } => format!("{} to database {}", bin(key), to_database.0),
        Mutation::FlushSlot => String::new(),
        Mutation::HashSet { key, pairs } => {
            let pairs: Vec<String> =
                pairs.iter().map(|(field, value)| format!("{} {}", bin(field), bin(value))).collect();
            format!("{} {}", bin(key), pairs.join(" "))
        }
        Mutation::HashDelete { key, fields } | Mutation::FieldsExpired { key, fields } => {
            format!("{} {}", bin(key), bins(fields))
        }
        Mutation::FieldsExpireAt { key, at_ms: 0, fields } => format!("{} never {}", bin(key), bins(fields)),
        Mutation::FieldsExpireAt { key, at_ms, fields } => {
            format!("{} {} {}", bin(key), utc(*at_ms), bins(fields))
        }
        Mutation::ListPush { key, end, values } => format!("{} {end:?} {}", bin(key), bins(values)),
        Mutation::ListPop { key, end, count } => format!("{} {end:?} {count}", bin(key)),
        Mutation::ListSet { key, index, value } | Mutation::ListInsert { key, index, value } => {
            format!("{} {index} {}", bin(key), bin(value))
        }
        Mutation::ListRemove { key, indexes } => format!("{} {indexes:?}", bin(key)),
        Mutation::ListRemoveEqual { key, end, count, value } => {
            format!("{} {end:?} up to {count} of {}", bin(key), bin(value))
        }
        Mutation::SortedSetRemoveRange { key, start, count } => {
            format!("{} {count} members from rank {start}", bin(key))
        }
        Mutation::ListTrim { key, start, length } => format!("{} from {start} length {length}", bin(key)),
        Mutation::SetAdd { key, members }
        | Mutation::SetRemove { key, members }
        | Mutation::SortedSetRemove { key, members } => {
            format!("{} {}", bin(key), bins(members))
        }
        Mutation::SortedSetAdd { key, entries } => {
            let entries: Vec<String> =
                entries.iter().map(|(score, member)| format!("{score} {}", bin(member))).collect();
            format!("{} {}", bin(key), entries.join(" "))
        }
        Mutation::Database { database } => format!("{} from here on", database.0),
        Mutation::SwapDatabases { one, other } => format!("{} {}", one.0, other.0),
        Mutation::RestoreMore { key, value } => format!("{} {}", bin(key), values::text(value, full, &bin)),
        Mutation::StreamAdd { key, id, fields } => {
            let fields: Vec<String> =
                fields.iter().map(|(field, value)| format!("{} {}", bin(field), bin(value))).collect();
            format!("{} {id} {}", bin(key), fields.join(" "))
        }
        Mutation::StreamDelete { key, ids: gone } => format!("{} {}", bin(key), ids(gone)),
        Mutation::StreamTrim { key, count } => format!("{} {count} entries", bin(key)),
        Mutation::StreamSet { key, counters: Counters { last_id, added, max_deleted } } => {
            format!("{} last {last_id}, {added} added, deleted up to {max_deleted}", bin(key))
        }
        Mutation::GroupSet { key, group, last_id, .. } => {
            format!("{} {} has read up to {last_id}", bin(key), bin(group))
        }
        Mutation::GroupDelete { key, group } => format!("{} {}", bin(key), bin(group)),
        Mutation::ConsumerSet { key, group, consumer, .. }
        | Mutation::ConsumerDelete { key, group, consumer } => {
            format!("{} {} {}", bin(key), bin(group), bin(consumer))
        }
        Mutation::Deliver { key, group, consumer, upto, .. } => {
            format!("{} {} {} up to {upto}", bin(key), bin(group), bin(consumer))
        }
        Mutation::Claim { key, group, consumer, entries, .. } => {
            let claimed: Vec<StreamId> = entries.iter().map(|(id, _)| *id).collect();
            format!("{} {} {} {}", bin(key), bin(group), bin(consumer), ids(&claimed))
        }
        Mutation::Release { key, group, entries } => {
            let released: Vec<StreamId> = entries.iter().map(|(id, _)| *id).collect();
            format!("{} {} {}", bin(key), bin(group), ids(&released))
        }
        Mutation::IdempotencySet { key, duration_s, names_max } => {
            format!("{} for {duration_s} s, {names_max} of each producer", bin(key))
        }
        Mutation::IdempotencyAdd { key, producer, name, id, .. } => {
            format!("{} {} {} is {id}", bin(key), bin(producer), bin(name))
        }
        Mutation::IdempotencyExpired { key, count } => format!("{} {count} messages", bin(key)),
        Mutation::AcknowledgeBefore { key, group, first } => format!("{} {} {first}", bin(key), bin(group)),
        Mutation::Acknowledge { key, group, ids: done } => {
            format!("{} {} {}", bin(key), bin(group), ids(done))
        }
    };
    format!("{} {rest}", mutation.name()).trim_end().to_owned()
}
