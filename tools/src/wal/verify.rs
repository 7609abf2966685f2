//! `holdfast wal verify`: checks every CRC, LSN and slot sequence.

use std::io::Write;
use std::path::Path;

use anyhow::Result;
use holdfast_ids::Lsn;
use holdfast_storage::log::reader::{self, SequenceCheck};
use holdfast_storage::log::{RecordKind, RecordView, RecordVisitor, VisitError};
use holdfast_storage::mutation::decode_body;

use super::explain::explain;
use crate::print::counted;
use crate::progress::WalkProgress;

pub(super) fn verify(directory: &Path, out: &mut dyn Write) -> Result<()> {
    let mut sequences = SequenceCheck::default();
    let (mut records, mut mutations) = (0u64, 0u64);
    let segments = reader::open_segments(directory).map_err(|error| explain(directory, error))?;
    let mut progress = WalkProgress::through(&segments);
    let mut check = |record: &RecordView<'_>| -> Result<(), VisitError> {
        progress.reached(record.lsn);
        sequences.record(record)?;
        if record.header.kind == RecordKind::Mutations {
            mutations += decode_body(record.body, |_| {})? as u64;
        }
        records += 1;
        Ok(())
    };
    let found = reader::read(directory, Lsn::ZERO, &mut check).map_err(|error| explain(directory, error))?;
    drop(progress);
    writeln!(
        out,
        "{}, {}, {} in {}: every CRC, LSN and slot sequence is right up to LSN {}",
        counted(found.segments.len() as u64, "segment"),
        counted(records, "record"),
        counted(mutations, "mutation"),
        counted(sequences.newest().len() as u64, "slot"),
        found.end_lsn,
    )?;
    if let Some(torn) = &found.torn {
        let behind = found.cut_end.since(found.end_lsn);
        writeln!(out, "after it: {torn}. This is a torn tail, no damage")?;
        if behind > 0 {
            writeln!(
                out,
                "{behind} bytes of records behind it were not known to be on the disk; the next start sets them aside"
            )?;
        }
    }
    for path in &found.segments_after_end {
        writeln!(out, "not part of the log any more: {}", path.display())?;
    }
    Ok(())
}
