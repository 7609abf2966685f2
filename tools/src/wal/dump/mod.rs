//! `holdfast wal dump`: prints records as text or JSON.

/// A mutation as a JSON object.
pub(crate) mod json;

use std::io::Write;
use std::path::Path;

use anyhow::Result;
use clap::Args;
use holdfast_archive::names::TimelineId;
use holdfast_ids::{DatabaseId, Lsn, ShardId, SlotId};
use holdfast_server::platform::time::{self, utc};
use holdfast_storage::log::{MORE_FOLLOWS, QUARANTINE, RecordKind, RecordView};
use holdfast_storage::mutation::{Bin, DeleteReason, Expiry, Fragment, Mutation};
use holdfast_storage::mutations_of;
use holdfast_storage::slots::writers::{ChangeReader, Changes};
use holdfast_storage::types::stream::{Counters, StreamId};

use super::sources::Logs;
use crate::archives::short;
use crate::print::quoted;

/// Which records are printed, and how.
#[derive(Args, Default)]
pub(super) struct Filter {
    /// Only records of this slot
    #[arg(long)]
    pub(super) slot: Option<u16>,
    /// Only records that touch this key
    #[arg(long)]
    pub(super) key: Option<String>,
    /// Start at this LSN. By default, a quarantined log is printed from the LSN at which it was truncated
    #[arg(long)]
    pub(super) from: Option<u64>,
    /// Only records before this LSN
    #[arg(long)]
    pub(super) to: Option<u64>,
    /// From this time on: 2026-11-23, 2026-11-23T22:00:00 (UTC), milliseconds since 1970, or -10m for ten
    /// minutes ago
    #[arg(long, value_parser = time::parse, allow_hyphen_values = true, value_name = "TIME")]
    pub(super) since: Option<u64>,
    /// Before this time, written in the same way
    #[arg(long, value_parser = time::parse, allow_hyphen_values = true, value_name = "TIME")]
    pub(super) until: Option<u64>,
    /// Print one JSON object per line. `mutations` has the name of each change and its fields, always in
    /// full: times in milliseconds since 1970, bytes as text, and bytes that are no UTF-8 as {"hex": "00ff"}
    #[arg(long)]
    pub(super) json: bool,
    /// Print long values in full; --json always does
    #[arg(long)]
    pub(super) full: bool,
}

/// Bytes of a value printed without `--full`.
const SHOWN_BYTES: usize = 128;

pub(super) fn dump(logs: &Logs, filter: &Filter, out: &mut dyn Write) -> Result<()> {
    let truncated = match logs {
        Logs::Directories(directories, _) => {
            directories.first().and_then(|directory| truncation_lsn(directory))
        }
        Logs::Archive(..) => None,
    };
    let mut print = |timeline: TimelineId, record: &RecordView<'_>, reader: &mut ChangeReader| {
        // Show the shard only for an archive, because a node's directory contains only one shard.
        print_record(
            matches!(logs, Logs::Archive(..)).then_some(timeline.shard),
            record,
            reader.read(record)?,
            filter,
            out,
        )
    };
    let from = Lsn(filter.from.or(truncated).unwrap_or(0));
    logs.warn_if_joined(&logs.read(from, filter.since.unwrap_or(0), filter.until, false, &mut print)?);
    Ok(())
}

/// The LSN at which a quarantined log was truncated, from the name of its directory. The log begins earlier,
/// but records before this LSN are still part of the shard's log.
fn truncation_lsn(directory: &Path) -> Option<u64> {
    let is_quarantined = directory.parent()?.file_name()? == QUARANTINE;
    let digits = directory.file_name()?.to_str()?.split('.').next()?;
    if is_quarantined { digits.parse().ok() } else { None }
}

fn print_record(
    shard: Option<ShardId>,
    record: &RecordView<'_>,
    changes: Changes<'_>,
    filter: &Filter,
    out: &mut dyn Write,
) -> Result<()> {
    let header = &record.header;
    let wanted = filter.slot.is_none_or(|slot| slot == header.slot.number())
        && filter.to.is_none_or(|to| record.lsn.0 < to)
        && filter.since.is_none_or(|since_ms| header.wall_clock_ms >= since_ms)
        && filter.until.is_none_or(|until_ms| header.wall_clock_ms < until_ms);
    if !wanted {
        return Ok(());
    }
    let mut texts = Vec::new();
    let mut mutations = Vec::new();
    let fragment = Fragment::of(record.body);
    let mut touches_key =
        filter.key.as_ref().is_none_or(|key| fragment.is_some_and(|it| it.key == key.as_bytes()));
    let mut selected = DatabaseId::ZERO;
    for (database, mutation) in changes.mutations {
        touches_key |= filter.key.as_ref().is_some_and(|key| touches(&mutation, header.slot, key.as_bytes()));
        let select = (std::mem::replace(&mut selected, database) != database)
            .then_some(Mutation::Database { database });
        for mutation in select.iter().chain([&mutation]) {
            if filter.json {
                mutations.push(json::of(mutation));
            } else {
                texts.push(describe(mutation, filter.full));
            }
        }
    }
    if !touches_key {
        return Ok(());
    }
    let time = utc(header.wall_clock_ms);
    let metadata =
        (header.kind == RecordKind::Metadata).then(|| holdfast_raft::descriptions::describe(record.body));
    if filter.json {
        let mut line = serde_json::json!({
            "lsn": record.lsn.0,
            "bytes": record.bytes.len(),
            "kind": format!("{:?}", header.kind),
            "more_follows": header.flags & MORE_FOLLOWS != 0,
            "slot": header.slot.number(),
            "epoch": header.epoch.number().0,
            "sequence": header.sequence.0,
            "time_ms": header.wall_clock_ms,
            "mutations": mutations,
            "writer": json::of_writer(changes.writer.as_deref()),
        });
        if let Some(shard) = shard {
            line["shard"] = shard.to_string().into();
        }
        if let Some(text) = metadata {
            line["metadata"] = text.into();
        }
        writeln!(out, "{line}")?;
        return Ok(());
    }
    if let Some(text) = metadata {
        return Ok(writeln!(out, "{} {time} {text}", record.lsn)?);
    }
    let more = if header.flags & MORE_FOLLOWS != 0 { " (more follows)" } else { "" };
    let what = match fragment {
        _ if !texts.is_empty() => texts.join("; "),
        Some(_) => {
            "a fragment of a long change that spans several records; the last fragment shows the change, \
             unless --from skips the first fragment"
                .to_owned()
        }
        None => format!("{:?}", header.kind),
    };
    let lsn = record.lsn;
    let slot = header.slot;
    let epoch = header.epoch;
    let sequence = header.sequence;
    let shard = shard.map(|shard| format!("{} ", short(shard))).unwrap_or_default();
    let by = changes.writer.map(|writer| format!(" by {writer}")).unwrap_or_default();
    writeln!(out, "{shard}{lsn} {time} slot {slot} epoch {epoch} seq {sequence}{more} {what}{by}")?;
    Ok(())
}

#[deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]
pub(super) fn touches(mutation: &Mutation<'_>, slot: SlotId, key: &[u8]) -> bool {
    match mutation {
        Mutation::Rename { from, to } | Mutation::Copy { from, to } => **from == *key || **to == *key,
        Mutation::FlushSlot | Mutation::SwapDatabases { .. } => slot == SlotId::from_key(key),
        Mutation::Move { key: moved, .. } => **moved == *key,
        Mutation::Database { .. } => false,
        mutations_of!(Replacing, Expiry, MoreItems, String, Hash, List, Set, SortedSet, Stream, Json) => {
            mutation.key() == Some(key)
        }
    }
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
            format!("{} ({} bytes){}", bin(key), value.len(), expiry(at))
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
        Mutation::RestoreMore { key, value } => format!("{} ({} bytes)", bin(key), value.len()),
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
