//! `holdfast wal ls`: lists the segments of a log.

use std::io::Write;
use std::path::Path;

use anyhow::Result;
use holdfast_storage::log::{RecordView, VisitError};

use super::folders::entries;
use super::read_log::{self, Pass};
use crate::print::{Colour, Painter, human_bytes, table};

pub(super) fn ls(directory: &Path, past_damage: bool, out: &mut dyn Write) -> Result<()> {
    let mut only_read = |_: &RecordView<'_>| -> Result<(), VisitError> { Ok(()) };
    let found = read_log::read(directory, Pass { past_damage, ..Pass::default() }, &mut only_read)?;
    let plain = |text: String| (text, Colour::Plain);
    let rows: Vec<_> = found
        .segments
        .iter()
        .map(|segment| {
            let first = segment.header.first_lsn;
            let end = segment.end_lsn;
            let epoch = found
                .history
                .iter()
                .rev()
                .find(|(_, start)| *start < end)
                .map_or(0, |(epoch, _)| epoch.number().0);
            vec![
                plain(segment.path.file_name().unwrap_or_default().to_string_lossy().into_owned()),
                plain(first.to_string()),
                plain(end.to_string()),
                plain(human_bytes(end.since(first))),
                plain(segment.records.to_string()),
                plain(epoch.to_string()),
                plain(if segment.sealed_end.is_some() { "sealed" } else { "open" }.to_owned()),
                plain(segment.watermark.durable_lsn.to_string()),
            ]
        })
        .collect();
    let head = ["segment", "first lsn", "end lsn", "size", "records", "epoch", "state", "durable watermark"];
    write!(out, "{}", table(Painter::for_stdout(), &head, &rows))?;
    if let Some(first) = found.segments.first() {
        writeln!(out, "the log belongs to shard {}", first.header.shard)?;
    }
    for (epoch, start) in &found.history {
        let identity = epoch.identity().map(|identity| format!(", with identity {identity:08x}"));
        writeln!(out, "epoch {epoch} begins at LSN {start}{}", identity.unwrap_or_default())?;
    }
    if let Some(torn) = &found.torn {
        writeln!(
            out,
            "the log ends at LSN {}: after it {torn} (this is above the durable watermark, the position \
             up to which the log was synced, so it is not damage)",
            found.end_lsn
        )?;
    }
    let quarantined = directory.join(holdfast_storage::log::QUARANTINE);
    for path in entries(&quarantined)? {
        writeln!(out, "quarantined: {}", path.display())?;
    }
    Ok(())
}
