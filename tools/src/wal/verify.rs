//! `holdfast wal verify`: checks every CRC, LSN and slot sequence.

use std::io::Write;
use std::path::Path;

use anyhow::Result;
use holdfast_archive::records::Records;
use holdfast_ids::Lsn;
use holdfast_storage::log::reader::{self, SequenceCheck};
use holdfast_storage::log::{RecordKind, RecordView, RecordVisitor, VisitError};
use holdfast_storage::slots::writers::ChangeReader;

use super::explain::explain;
use crate::archives::Archive;
use crate::print::counted;
use crate::progress::WalkProgress;

pub(super) fn verify(directory: &Path, out: &mut dyn Write) -> Result<()> {
    let mut sequences = SequenceCheck::default();
    let (mut records, mut mutations, mut changes) = (0u64, 0u64, ChangeReader::default());
    let segments = reader::open_segments(directory).map_err(|error| explain(directory, error))?;
    let mut progress = WalkProgress::through(&segments);
    let mut check = |record: &RecordView<'_>| -> Result<(), VisitError> {
        progress.reached(record.lsn);
        sequences.record(record)?;
        if record.header.kind == RecordKind::Mutations {
            mutations += changes.read(record)?.mutations.len() as u64;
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
                "{behind} bytes of records behind it were not known to be on the disk; the next start quarantines them"
            )?;
        }
    }
    for path in &found.segments_after_end {
        writeln!(out, "not part of the log any more: {}", path.display())?;
    }
    Ok(())
}

/// Checks the whole log of an archive, and uses the archive's listing to check that no image is missing.
pub(super) fn verify_archive(archive: &Archive, out: &mut dyn Write) -> Result<()> {
    let mut count = 0;
    for (catalog, timeline) in archive
        .catalogs
        .iter()
        .flat_map(|catalog| catalog.timelines.iter().map(move |timeline| (catalog, timeline)))
    {
        timeline.check_end()?;
        let first = timeline.indexes.iter().map(|index| index.from).fold(timeline.first(), Lsn::min);
        let (mut records, mut sequences) = (
            Records::new(&catalog.objects, timeline.id, &timeline.between(first, timeline.end())?),
            SequenceCheck::default(),
        );
        while let Some(record) = records.take()? {
            sequences.record(&record).map_err(|error| anyhow::anyhow!("{}: {error}", records.object()))?;
            count += 1;
        }
        for &name in &timeline.indexes {
            timeline.check_images(&timeline.read_index(&*catalog.objects, name)?)?;
        }
    }
    let records = counted(count, "record");
    Ok(writeln!(
        out,
        "{records}: every CRC, LSN and slot sequence is right, and no object is missing. `holdfast restore --verify` reads the images, too"
    )?)
}
