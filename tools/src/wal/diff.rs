//! `holdfast wal diff`: what has changed between two points in time, and who did it. It is the first tool to
//! use after a data loss, so the largest deletions come first.

use std::collections::{BTreeMap, HashMap};
use std::io::Write;
use std::ops::Range;

use anyhow::Result;
use clap::Args;
use holdfast_archive::catalog::Catalog;
use holdfast_archive::names::TimelineId;
use holdfast_ids::{DatabaseId, Lsn};
use holdfast_protocol::glob;
use holdfast_server::platform::time::utc;
use holdfast_storage::log::RecordView;
use holdfast_storage::mutation::{DeleteReason, Mutation};
use holdfast_storage::slots::writers::Changes;

use super::changes_of_shards::ChangesOfShards;
use super::history::who;
use super::removals::{ROWS_MAX, ROWS_SHOWN, Remedy, Removals, Who, print_deleted_users};
use super::sources::{Input, Logs, Reading, Span};
use super::story::{DISCARDED, Fate};
use crate::accident::{Place, writer_word};
use crate::print::{Colour, Painter, counted, grouped, quoted, shell_word, table};

/// Approximate memory limit for per-key counts. Deleted keys are still recorded until twice this limit is
/// reached.
const KEYS_BYTES_MAX: usize = 256 << 20;
/// Bytes that a counted key takes besides its name.
const KEY_BYTES: usize = 128;

/// Arguments of `holdfast wal diff`.
#[derive(Args)]
pub(super) struct DiffArguments {
    /// Only keys that match this pattern, as SCAN's MATCH
    #[arg(long)]
    pattern: Option<String>,
    /// Show at most this many keys: deleted ones first, then those that changed last
    #[arg(long, default_value_t = 20)]
    limit: usize,
    #[command(flatten)]
    span: Span,
    #[command(flatten)]
    reading: Reading,
}

#[derive(Default)]
struct OfWriter {
    changes: u64,
    deleted: u64,
    /// The times of this writer's first and last deletion.
    deleted_ms: Option<(u64, u64)>,
    /// The range of LSNs that covers this writer's deletions, in each timeline.
    places: BTreeMap<TimelineId, Range<Lsn>>,
}

struct OfKey {
    changes: u64,
    at_ms: u64,
    kind: &'static str,
    writer: Who,
}

#[derive(Default)]
struct Diff {
    removals: Removals,
    writers: BTreeMap<Who, OfWriter>,
    keys: HashMap<Vec<u8>, OfKey>,
    keys_bytes: usize,
    /// Number of changes whose keys were not recorded, because of `KEYS_BYTES_MAX`.
    uncounted: u64,
}

const DELETED: &str = "deleted";

pub(super) fn diff(arguments: &DiffArguments, out: &mut dyn Write) -> Result<()> {
    let span = arguments.span.times(&arguments.reading.input)?;
    let query = span.query()?;
    let (mut diff, mut discarded) = (Diff::default(), Diff::default());
    let mut shards = ChangesOfShards::default();
    let logs = arguments.reading.open()?;
    let lacking = logs.read(&query, &mut |entry| {
        if query.is_in_time(entry) {
            shards.add(entry);
            // Discarded changes are counted apart, because they have changed nothing and cannot be undone.
            let diff = if entry.fate == Fate::Kept { &mut diff } else { &mut discarded };
            if !entry.is_migration() {
                diff.add(entry.timeline, &entry.record, &entry.changes, arguments.pattern.as_deref());
            }
        }
        Ok(())
    })?;
    let remedy = match &logs {
        Logs::Archive { catalog, is_running } => {
            Remedy(Some(options_for(&arguments.reading.input, catalog, *is_running)?))
        }
        Logs::Directories(_) => Remedy(None),
    };
    diff.removals.print(&remedy, Fate::Kept, out)?;
    shards.print(arguments.limit.max(ROWS_SHOWN), out)?;
    diff.print_writers(&remedy, arguments.pattern.as_deref(), out)?;
    if let Logs::Archive { catalog, .. } = &logs {
        print_deleted_users(catalog, query.times.clone(), &remedy, out)?;
    }
    diff.print_keys(arguments.limit, Fate::Kept, out)?;
    discarded.removals.print(&Remedy(None), Fate::Discarded, out)?;
    if !discarded.keys.is_empty() {
        let more = if discarded.uncounted > 0 { "more than " } else { "" };
        let keys = counted(discarded.keys.len() as u64, "key");
        writeln!(
            out,
            "A failover has discarded changes of {more}{keys}. A change marked {DISCARDED} has no effect."
        )?;
        discarded.print_keys(arguments.limit, Fate::Discarded, out)?;
    }
    let more = if diff.uncounted > 0 { "more than " } else { "" };
    writeln!(
        out,
        "{more}{} keys have changed {}; to see others, use --since, --until, --pattern or --limit",
        grouped(diff.keys.len() as u64),
        span.text()
    )?;
    Ok(lacking.iter().try_for_each(|what| writeln!(out, "note: {what}"))?)
}

/// Returns the command-line options that make another command use the same archive and cluster. The node that
/// was asked is included as that command's target only if the node belongs to that cluster.
fn options_for(input: &Input, catalog: &Catalog, is_running: bool) -> Result<String> {
    let options = &input.options;
    let mut args = Vec::new();
    if let Some(url) = input.url()? {
        args.extend([("archive", url), ("cluster", catalog.cluster.to_string()[..8].to_owned())]);
    }
    args.extend(options.keys.archive_key_file.clone().map(|file| ("archive-key-file", file)));
    args.extend(options.without.iter().map(|shard| ("without", shard.clone())));
    let node = if is_running { options.node.address() } else { "HOST:PORT".into() };
    let args: String = args.iter().map(|(name, value)| format!(" --{name} {}", shell_word(value))).collect();
    Ok(format!("{args}{} --into {}", options.login().options(""), shell_word(&node)))
}

fn print_table(out: &mut dyn Write, head: &[&str], rows: impl Iterator<Item = Vec<String>>) -> Result<()> {
    let rows: Vec<Vec<_>> =
        rows.map(|row| row.into_iter().map(|cell| (cell, Colour::Plain)).collect()).collect();
    if !rows.is_empty() {
        writeln!(out, "{}", table(Painter::for_stdout(), head, &rows))?;
    }
    Ok(())
}

impl Diff {
    fn add(
        &mut self,
        timeline: TimelineId,
        record: &RecordView<'_>,
        changes: &Changes<'_>,
        pattern: Option<&str>,
    ) {
        self.removals.add(timeline, record, changes);
        let at_ms = record.header.wall_clock_ms;
        let writer = &changes.writer;
        for (database, mutation) in
            changes.mutations.iter().filter(|(database, it)| it.is_seen_by_clients(*database))
        {
            let kind = match mutation {
                Mutation::Delete { reason: DeleteReason::Command, .. } => DELETED,
                Mutation::Delete { reason: DeleteReason::Expired, .. } => "expired",
                Mutation::Delete { reason: DeleteReason::Evicted, .. } => "evicted",
                Mutation::Rename { .. } => "renamed",
                Mutation::Move { .. } => "moved",
                Mutation::Copy { .. } => "",
                _ => mutation.name(),
            };
            let own = mutation
                .key()
                .filter(|_| !kind.is_empty() && database.is_selectable())
                .map(|key| ((*database, key), kind));
            let keys = own.into_iter().chain(mutation.destination(*database).map(|to| (to, mutation.name())));
            for ((database, key), kind) in keys
                .filter(|((_, key), _)| pattern.is_none_or(|pattern| glob::matches(pattern.as_bytes(), key)))
            {
                let change = OfKey { changes: 1, at_ms, kind, writer: writer.clone() };
                self.add_key(database, key, change, (timeline, record.lsn..record.end()));
            }
        }
    }

    fn add_key(
        &mut self,
        database: DatabaseId,
        key: &[u8],
        change: OfKey,
        (timeline, lsns): (TimelineId, Range<Lsn>),
    ) {
        let has_room = self.writers.len() < ROWS_MAX || self.writers.contains_key(&change.writer);
        let of_writer = self.writers.entry(change.writer.clone().filter(|_| has_room)).or_default();
        of_writer.changes += 1;
        if change.kind == DELETED {
            let (first_ms, last_ms) = of_writer.deleted_ms.unwrap_or((u64::MAX, 0));
            of_writer.deleted_ms = Some((first_ms.min(change.at_ms), last_ms.max(change.at_ms)));
            of_writer.deleted += 1;
            of_writer.places.entry(timeline).or_insert(lsns.clone()).end = lsns.end;
        }
        let name = [&[database.0], key].concat();
        match self.keys.get_mut(&name) {
            Some(known) if known.at_ms > change.at_ms => known.changes += 1,
            Some(known) => *known = OfKey { changes: known.changes + 1, ..change },
            None if self.keys_bytes < KEYS_BYTES_MAX << usize::from(change.kind == DELETED) => {
                self.keys_bytes += name.len() + KEY_BYTES;
                self.keys.insert(name, change);
            }
            None => self.uncounted += 1,
        }
    }

    fn print_writers(&self, remedy: &Remedy, pattern: Option<&str>, out: &mut dyn Write) -> Result<()> {
        let mut writers: Vec<_> = self.writers.iter().collect();
        writers.sort_by_key(|(_, of)| std::cmp::Reverse((of.deleted, of.changes)));
        let row = |(writer, of): (&Who, &OfWriter)| {
            let (first, last) =
                of.deleted_ms.map_or(("-".into(), "-".into()), |(first, last)| (utc(first), utc(last)));
            vec![who(writer.as_deref()), grouped(of.changes), grouped(of.deleted), first, last]
        };
        print_table(
            out,
            &["writer", "changes", "keys deleted", "first deletion", "last deletion"],
            writers.iter().copied().take(ROWS_SHOWN).map(row),
        )?;
        writers.retain(|(_, of)| of.deleted > 0 && remedy.0.is_some());
        for (writer, of) in writers.iter().take(ROWS_SHOWN) {
            let places =
                of.places.iter().map(|(timeline, lsns)| format!(" {}", Place::new(*timeline, lsns.clone())));
            let places = places.collect::<String>();
            let word = writer_word(writer.as_deref());
            let pattern = pattern.map(|pattern| format!(" {}", shell_word(&format!("--pattern={pattern}"))));
            writeln!(out, "{} deleted by {}", counted(of.deleted, "key"), who(writer.as_deref()))?;
            remedy.print(
                &format!("undo deletions{places} --writer {word}{}", pattern.unwrap_or_default()),
                out,
            )?;
        }
        if !writers.is_empty() {
            writeln!(out)?;
        }
        Ok(())
    }

    fn print_keys(&self, limit: usize, fate: Fate, out: &mut dyn Write) -> Result<()> {
        let mut keys: Vec<_> = self.keys.iter().collect();
        keys.sort_unstable_by_key(|(name, of)| (of.kind != DELETED, std::cmp::Reverse(of.at_ms), *name));
        let row = |(name, of): (&Vec<u8>, &OfKey)| {
            let place = if name[0] == 0 { String::new() } else { format!(" in database {}", name[0]) };
            let key = quoted(&name[1..name.len().min(200)]) + &place;
            vec![key, grouped(of.changes), utc(of.at_ms), fate.mark() + of.kind, who(of.writer.as_deref())]
        };
        print_table(out, &["key", "changes", "last", "what", "by"], keys.into_iter().take(limit).map(row))
    }
}
