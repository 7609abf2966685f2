//! `holdfast wal history`: each change of one key, through all shards that have owned the key's slot, with
//! the failovers of those shards and the moves of the slot.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::Write;

use anyhow::Result;
use clap::Args;
use holdfast_ids::{DatabaseId, ShardId, SlotId};
use holdfast_server::platform::time::utc;
use holdfast_storage::mutation::Mutation;
use holdfast_storage::slots::writers::Writer;

use super::dump::describe;
use super::query::Query;
use super::sources::{Reading, Span};
use super::story::{Before, DISCARDED, Entry, EpochsOfSlot, Fate, Step, is_data, other_shard};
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

/// The position of a line in the output: its time, and then the order in which the lines were made.
type Order = (u64, u64);

/// The newest lines of a history.
struct Lines {
    limit: usize,
    shown: BTreeMap<Order, String>,
    count: u64,
}

impl Lines {
    fn new(limit: usize) -> Self {
        Self { limit, shown: BTreeMap::new(), count: 0 }
    }

    fn append(&mut self, other: Self) {
        self.count += other.count - other.shown.len() as u64;
        other.shown.into_iter().for_each(|line| self.add(line));
    }

    fn add(&mut self, (order, line): (Order, String)) {
        self.count += 1;
        self.shown.insert(order, line);
        if self.shown.len() > self.limit {
            self.shown.pop_first();
        }
    }
}

/// The moves of the slot from one shard to another. Clients continue to write at the source during a move,
/// and the target repeats those writes a little later. Shown twice, they would make the key seem to go back
/// to earlier values.
struct Route {
    /// The number of moves whose beginning is in the target's log.
    begun_at_target: u64,
    /// The number of moves that the source's log shows from their beginning to their end.
    whole_at_source: u64,
    /// The writes that the target has repeated.
    repeated: Lines,
}

/// The routes of the slot, by source and target.
struct Routes {
    limit: usize,
    all: BTreeMap<(ShardId, ShardId), Route>,
}

impl Routes {
    fn between(&mut self, source: ShardId, target: ShardId) -> &mut Route {
        let new = || Route { begun_at_target: 0, whole_at_source: 0, repeated: Lines::new(self.limit) };
        self.all.entry((source, target)).or_insert_with(new)
    }

    fn count_moves(&mut self, entry: &Entry<'_>) {
        let own = entry.timeline.shard;
        for slot_move in &entry.moves {
            match (slot_move.step, slot_move.other) {
                (Step::BeginsToArrive, Some(source)) => self.between(source, own).begun_at_target += 1,
                (Step::Left | Step::Stays, Some(target)) => self.between(own, target).whole_at_source += 1,
                _ => {}
            }
        }
    }

    /// Adds the repeated writes to `lines`, unless the source's log shows them. Returns how many are left
    /// out.
    fn finish(self, lines: &mut Lines) -> u64 {
        let mut left_out = 0;
        for route in self.all.into_values() {
            if route.whole_at_source >= route.begun_at_target {
                left_out += route.repeated.count;
            } else {
                lines.append(route.repeated);
            }
        }
        left_out
    }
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
        ((*latest_ms, self.made), format!("{}  {place} LSN {lsn}  {mark}{what}", utc(at_ms)))
    }
}

pub(super) fn history(arguments: &HistoryArguments, out: &mut dyn Write) -> Result<()> {
    let key = &key_of(&arguments.key)[..];
    let slot = SlotId::from_key(key);
    let query = Query { key: Some(key), ..arguments.span.query()? };
    let mut lines = Lines::new(arguments.limit);
    let mut routes = Routes { limit: arguments.limit, all: BTreeMap::new() };
    let mut clock = Clock::default();
    let mut epochs = EpochsOfSlot::new(slot);
    let mut discarded = 0;
    let notes = arguments.reading.open()?.read(&query, &mut |entry| {
        let is_in_time = query.is_in_time(entry);
        let new_epoch = entry.new_epoch.filter(|epoch| is_in_time && epoch.before != Before::Nothing);
        let line = new_epoch.map(|epoch| clock.line(entry, &format!("--- {epoch}")));
        epochs.take(entry, line).into_iter().for_each(|line| lines.add(line));
        if entry.record.header.slot != slot || !is_in_time {
            return Ok(());
        }
        routes.count_moves(entry);
        for slot_move in &entry.moves {
            lines.add(clock.line(entry, &format!("--- {}", slot_move.text(&format!("slot {slot}")))));
        }
        for (database, mutation) in query.changes_of_key(entry) {
            // A slot move empties the slot before it copies the data, and after it. That deletes no key.
            if entry.is_migration() && !is_data(*database, mutation) {
                continue;
            }
            let line = clock.line(entry, &change_text(entry, *database, mutation, arguments.full));
            let is_value = matches!(mutation, Mutation::Restore { .. } | Mutation::RestoreMore { .. });
            match entry.arrives_from {
                Some(source) if entry.is_migration() && entry.fate == Fate::Kept && !is_value => {
                    let route = routes.between(source, entry.timeline.shard);
                    // The move may have begun before `--since`.
                    route.begun_at_target = route.begun_at_target.max(1);
                    route.repeated.add(line);
                }
                _ => lines.add(line),
            }
            discarded += u64::from(entry.fate == Fate::Discarded);
        }
        Ok(())
    })?;
    epochs.finish().into_iter().for_each(|line| lines.add(line));
    let repeated = routes.finish(&mut lines);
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
        arguments.span.text()
    )?;
    if repeated > 0 {
        let changes = counted(repeated, "change");
        writeln!(
            out,
            "note: a slot move has also copied {changes} that clients made during the move. Each is shown once, at the shard that received it from the client"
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
