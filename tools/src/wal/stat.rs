//! `holdfast wal stat`: counts records and bytes by kind of change, slot and time.

use std::collections::BTreeMap;
use std::io::Write;

use anyhow::Result;
use holdfast_server::platform::time::utc;
use holdfast_storage::log::RecordKind;
use holdfast_storage::mutation::Fragment;

use super::dump::kind_name;
use super::query::Query;
use super::sources::Logs;
use super::story::{Entry, Fate};
use crate::print::human_bytes;

#[derive(Clone, Copy, Default)]
struct Sum {
    count: u64,
    bytes: u64,
}

impl Sum {
    fn add(&mut self, bytes: usize) {
        self.count += 1;
        self.bytes += bytes as u64;
    }
}

/// Number of slots shown: those with the most bytes.
const SLOTS_SHOWN: usize = 10;
/// Milliseconds that one row of the time chart stands for.
const BUCKET_MS: u64 = 60_000;

pub(super) fn stat(logs: &Logs, out: &mut dyn Write) -> Result<()> {
    let mut kinds: BTreeMap<String, Sum> = BTreeMap::new();
    let mut slots: BTreeMap<String, Sum> = BTreeMap::new();
    let mut times: BTreeMap<u64, Sum> = BTreeMap::new();
    let mut count = |entry: &Entry<'_>| {
        let record = &entry.record;
        let bytes = record.bytes.len();
        if entry.fate == Fate::Discarded {
            kinds.entry("discarded by a failover".to_owned()).or_default().add(bytes);
            return Ok(());
        }
        times.entry(record.header.wall_clock_ms / BUCKET_MS).or_default().add(bytes);
        if record.header.kind == RecordKind::Mutations {
            slots.entry(format!("slot {}", record.header.slot)).or_default().add(bytes);
            let mut names: Vec<_> =
                entry.changes.mutations.iter().map(|(_, mutation)| mutation.name()).collect();
            if Fragment::of(record.body).is_some() {
                names = vec!["Fragment"];
            }
            let share = bytes / names.len().max(1);
            names.into_iter().for_each(|name| kinds.entry(name.to_owned()).or_default().add(share));
        } else {
            kinds.entry(kind_name(record.header.kind).to_owned()).or_default().add(bytes);
        }
        Ok(())
    };
    logs.read(&Query::ALL, &mut count)?.iter().for_each(|note| eprintln!("note: {note}"));
    chart(out, "by change", kinds.into_iter().collect())?;
    let mut slots: Vec<(String, Sum)> = slots.into_iter().collect();
    slots.sort_by_key(|(_, sum)| std::cmp::Reverse(sum.bytes));
    let hidden = slots.len().saturating_sub(SLOTS_SHOWN);
    slots.truncate(SLOTS_SHOWN);
    chart(out, "by slot", slots)?;
    if hidden > 0 {
        writeln!(out, "  and {hidden} more slots")?;
    }
    chart(
        out,
        "by minute (UTC)",
        times.into_iter().map(|(bucket, sum)| (utc(bucket * BUCKET_MS), sum)).collect(),
    )
}

fn chart(out: &mut dyn Write, title: &str, rows: Vec<(String, Sum)>) -> Result<()> {
    const BAR: u64 = 40;
    let most = rows.iter().map(|(_, sum)| sum.bytes).max().unwrap_or(0).max(1);
    let width = rows.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    writeln!(out, "{title}")?;
    for (name, sum) in rows {
        let bar = "#".repeat((sum.bytes * BAR / most) as usize);
        writeln!(out, "  {name:width$} {:>10} {:>10}  {bar}", sum.count, human_bytes(sum.bytes))?;
    }
    Ok(())
}
