//! `holdfast wal history`: each change of one key, through all shards that have owned the key's slot.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::Write;

use anyhow::Result;
use clap::Args;
use holdfast_ids::{DatabaseId, Lsn, SlotId};
use holdfast_server::platform::time::utc;
use holdfast_storage::mutation::Mutation;
use holdfast_storage::slots::writers::{Writer, WriterNumber};

use super::dump::{describe, touches};
use super::sources::Span;
use crate::archives::{key_of, short};
use crate::print::{counted, quoted};

/// Arguments of `holdfast wal history`.
#[derive(Args)]
pub(super) struct HistoryArguments {
    /// The key, in any database. In double quotes, as in '"a\xff"', the key may contain the escapes that
    /// holdfast prints
    #[arg(id = "KEY")]
    key: OsString,
    /// Show at most this many changes, the newest ones
    #[arg(long, default_value_t = 1000)]
    limit: usize,
    /// Print long values in full
    #[arg(long)]
    full: bool,
    #[command(flatten)]
    span: Span,
}

/// The writer of a change, for display.
pub(super) fn who(writer: Option<&Writer>) -> String {
    writer.map_or("the node itself, or not known".to_owned(), Writer::to_string)
}

pub(super) fn history(arguments: &HistoryArguments, out: &mut dyn Write) -> Result<()> {
    let key = &key_of(&arguments.key)[..];
    let span = &arguments.span;
    let slot = SlotId::from_key(key);
    let mut lines = BTreeMap::new();
    let mut count = 0;
    let mut latest = BTreeMap::new();
    let lacking =
        span.open()?.read(Lsn::ZERO, span.since, span.until, true, &mut |timeline, record, reader| {
            let shard = timeline.shard;
            let changes = reader.read(record)?;
            if record.header.slot != slot || !span.has(record) {
                return Ok(());
            }
            let what: Vec<String> = match WriterNumber::of(&record.header) {
                WriterNumber::MOVED_HERE => vec!["its slot has moved to this shard".into()],
                WriterNumber::MOVED_AWAY => vec!["its slot has moved to another shard".into()],
                WriterNumber::MOVING => Vec::new(),
                _ => {
                    let own = changes.mutations.iter().filter(|(database, mutation)| {
                        mutation.is_seen_by_clients(*database) && touches(mutation, slot, key)
                    });
                    let text = |(database, mutation): &(DatabaseId, Mutation<'_>)| {
                        let what = if *mutation == Mutation::FlushSlot {
                            "FLUSHALL or FLUSHDB".to_owned()
                        } else {
                            describe(mutation, arguments.full)
                        };
                        let place = if *database == DatabaseId::ZERO {
                            String::new()
                        } else {
                            format!(" in database {}", database.0)
                        };
                        format!("{what}{place}  by {}", who(changes.writer.as_deref()))
                    };
                    own.map(text).collect()
                }
            };
            // Keep log order within a shard, even where its clock went back.
            let order_ms = latest.entry(shard).or_insert(0);
            *order_ms = record.header.wall_clock_ms.max(*order_ms);
            for what in what {
                count += 1;
                lines.insert(
                    (*order_ms, count),
                    format!(
                        "{}  shard {} LSN {}  {what}",
                        utc(record.header.wall_clock_ms),
                        short(shard),
                        record.lsn
                    ),
                );
                if lines.len() > arguments.limit {
                    lines.pop_first();
                }
            }
            Ok(())
        })?;
    lines.values().try_for_each(|line| writeln!(out, "{line}"))?;
    let shown = if count > lines.len() as u64 {
        format!(", of which --limit shows {}", lines.len())
    } else {
        String::new()
    };
    writeln!(
        out,
        "{} for {} {}{shown}; --since looks further back, and `wal diff --pattern` finds keys",
        counted(count, "line"),
        quoted(key),
        span.text()
    )?;
    Ok(lacking.iter().try_for_each(|what| writeln!(out, "note: {what}"))?)
}
