//! `holdfast wal history`: each change of one key, through all shards that have owned the key's slot, with
//! the failovers of those shards and the moves of the slot.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::Write;

use anyhow::Result;
use clap::Args;
use holdfast_commands::partitioned_set::Directory;
use holdfast_ids::{DatabaseId, ShardId, SlotId};
use holdfast_server::platform::time::utc;
use holdfast_storage::mutation::Mutation;
use holdfast_storage::slots::writers::Writer;

use super::dump::describe;
use super::history_lines::{Lines, Moves, Order};
use super::query::Query;
use super::sources::{Reading, Span};
use super::story::{Before, DISCARDED, Entry, EpochsOfSlot, Fate, is_data, other_shard};
use crate::archives::key_of;
use crate::print::{counted, quoted};

/// Arguments of `holdfast wal history`.
#[derive(Args)]
pub(super) struct HistoryArguments {
    /// The key, in any database. In double quotes, as in '"a\xff"', the key may contain the escapes that
    /// holdfast prints
    #[arg(id = "KEY")]
    key: OsString,
    /// Show at most this many lines, the newest ones
    #[arg(long, default_value_t = 1000)]
    limit: usize,
    /// Print long values in full
    #[arg(long)]
    full: bool,
    #[command(flatten)]
    span: Span,
    #[command(flatten)]
    reading: Reading,
}

/// The writer of a change, for display.
pub(super) fn who(writer: Option<&Writer>) -> String {
    writer.map_or("the node itself, or not known".to_owned(), Writer::to_string)
}

/// Gives each line its position in the output.
#[derive(Default)]
struct Clock {
    latest_ms: BTreeMap<ShardId, u64>,
    made: u64,
}

impl Clock {
    fn line(&mut self, entry: &Entry<'_>, what: &str) -> (Order, String) {
        let at_ms = entry.record.header.wall_clock_ms;
        // Keep log order within a shard, even where its clock went back.
        let latest_ms = self.latest_ms.entry(entry.timeline.shard).or_default();
        *latest_ms = at_ms.max(*latest_ms);
        self.made += 1;
        let place = entry.place();
        let lsn = entry.record.lsn;
        let mark = entry.fate.mark();
        (Order::new(*latest_ms, self.made), format!("{}  {place} LSN {lsn}  {mark}{what}", utc(at_ms)))
    }
}

pub(super) fn history(arguments: &HistoryArguments, out: &mut dyn Write) -> Result<()> {
    let key = &key_of(&arguments.key)[..];
    let slot = SlotId::from_key(key);
    let span = arguments.span.times(&arguments.reading.input)?;
    let query = Query { key: Some(key), ..span.query()? };
    let mut lines = Lines::new(arguments.limit);
    let mut moves = Moves::new(arguments.limit);
    let mut partitioned = None;
    let mut clock = Clock::default();
    let mut epochs = EpochsOfSlot::new(slot);
    let mut discarded = 0;
    let notes = arguments.reading.open()?.read(&query, &mut |entry| {
        let is_in_time = query.is_in_time(entry);
        let new_epoch = entry.new_epoch.filter(|epoch| is_in_time && epoch.before != Before::Nothing);
        let line = new_epoch.map(|epoch| clock.line(entry, &format!("--- {epoch}")));
        epochs.take(entry, line).into_iter().for_each(|line| lines.add(line));
        if entry.record.header.slot != slot {
            return Ok(());
        }
        moves.follow(entry, is_in_time);
        partitioned = query.changes_of_key(entry).find_map(|(_, it)| directory_in(it)).or(partitioned);
        if !is_in_time {
            return Ok(());
        }
        for slot_move in &entry.moves {
            lines.add(clock.line(entry, &format!("--- {}", slot_move.text(&format!("slot {slot}")))));
        }
        for (database, mutation) in query.changes_of_key(entry) {
            // A slot move empties the slot before it copies the data, and after it. That deletes no key.
            if entry.is_migration() && !is_data(*database, mutation) {
                continue;
            }
            let line = clock.line(entry, &change_text(entry, *database, mutation, arguments.full));
            moves.take(entry, *database, mutation, line).into_iter().for_each(|line| lines.add(line));
            discarded += u64::from(entry.fate == Fate::Discarded);
        }
        Ok(())
    })?;
    epochs.finish().into_iter().for_each(|line| lines.add(line));
    let repeated = moves.finish(&mut lines);
    lines.shown.values().try_for_each(|line| writeln!(out, "{line}"))?;
    let shown = if lines.count > lines.shown.len() as u64 {
        format!(", of which --limit shows {}", lines.shown.len())
    } else {
        String::new()
    };
    writeln!(
        out,
        "{} for {} {}{shown}; --since looks further back, and `wal diff --pattern` finds keys",
        counted(lines.count, "line"),
        quoted(key),
        span.text()
    )?;
    if repeated > 0 {
        let changes = counted(repeated, "change");
        writeln!(
            out,
            "note: a slot move has also copied {changes} that clients made during the move. Each is shown once, at the shard that received it from the client, and after the copied value"
        )?;
    }
    if let Some(Directory { id, .. }) = partitioned {
        writeln!(
            out,
            "note: this is a partitioned sorted set, and the changes of its members are not shown here. They are \
             in other slots: search the output of `holdfast wal dump` for part:{id}"
        )?;
    }
    if discarded > 0 {
        let changes = counted(discarded, "change");
        writeln!(
            out,
            "note: a failover has discarded {changes} of this key. A change marked {DISCARDED} has no effect"
        )?;
    }
    Ok(notes.iter().try_for_each(|what| writeln!(out, "note: {what}"))?)
}

/// The directory of a partitioned sorted set, if this change creates one.
fn directory_in(mutation: &Mutation<'_>) -> Option<Directory> {
    let Mutation::SortedSetAdd { entries, .. } = mutation else { return None };
    Directory::for_member(&entries.iter().next()?.1)
}

fn change_text(entry: &Entry<'_>, database: DatabaseId, mutation: &Mutation<'_>, full: bool) -> String {
    let what = if *mutation == Mutation::FlushSlot {
        "FLUSHALL or FLUSHDB".to_owned()
    } else {
        describe(mutation, full)
    };
    let place =
        if database == DatabaseId::ZERO { String::new() } else { format!(" in database {}", database.0) };
    if entry.is_migration() {
        format!("{what}{place}  copied from {}", other_shard(entry.arrives_from))
    } else {
        format!("{what}{place}  by {}", who(entry.changes.writer.as_deref()))
    }
}
