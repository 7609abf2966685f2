//! `holdfast wal verify`: checks every CRC, LSN and slot sequence, and in a node's directory everything else
//! that the node needs in order to start.

use std::io::Write;
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_archive::records::Records;
use holdfast_ids::{Lsn, NEEDS_NEWER};
use holdfast_net::wire::password_file;
use holdfast_server::platform::time::utc;
use holdfast_storage::checkpoint::{manifest, slot_snapshot_files};
use holdfast_storage::data_dir::DataDir;
use holdfast_storage::log::reader::{self, SequenceCheck};
use holdfast_storage::log::{RecordKind, RecordView, RecordVisitor, VisitError};
use holdfast_storage::mutation::check_known;
use holdfast_storage::node_state::SlotSnapshotRows;
use holdfast_storage::slots::writers::ChangeReader;

use super::explain::explain;
use super::folders::logs_at;
use crate::archives::{Archive, check_restorable};
use crate::print::counted;
use crate::progress::WalkProgress;

/// Checks the log in `directory`, and if `root` is a node's directory also its slot snapshots and its
/// metadata.
pub(super) fn verify(root: &Path, directory: &Path, out: &mut dyn Write) -> Result<()> {
    if root == directory {
        verify_log(directory, out)?;
        let is_of_node = directory.parent().is_some_and(|root| root.join("images").exists());
        let hint =
            if is_of_node { ": name the node's directory to check its slot snapshots, too" } else { "" };
        return Ok(writeln!(out, "only this log was checked{hint}")?);
    }
    // Check the log first, because its errors are more informative. A running node's log may later grow
    // beyond the end found here, but never shrinks.
    let mut end = verify_log(directory, out)?;
    let (data, snapshots) = verify_snapshots(root).map_err(|error| {
        if format!("{error:#}").contains(NEEDS_NEWER) {
            error
        } else {
            error.context(format!(
                "the node would not find all of its keys at startup; holdfast salvage {} says what is lost",
                root.display()
            ))
        }
    })?;
    let identity = data.identity();
    let rows = || snapshots.rows.values();
    ensure!(
        !identity.incomplete,
        "this directory has only a part of its shard's keys, because copying them to this node did not finish"
    );
    let needed = rows().map(|row| row.lsn).fold(identity.covered_lsn, Lsn::max);
    if end < needed {
        end = verify_log(directory, &mut std::io::sink())?;
    }
    ensure!(
        end >= needed,
        "the log ends at LSN {end}, but the slot snapshots reach to LSN {needed}: the end of the log is missing"
    );
    let first = reader::open_segments(directory)?.segments.first().map(|segment| segment.header.first_lsn);
    let covered = DataDir::open_read_only(root)?.identity().covered_lsn;
    ensure!(
        first <= Some(covered),
        "the beginning of the log is missing: to start, the node needs the log from LSN {covered} on"
    );
    if identity.in_group {
        let read =
            logs_at(&data.metadata()).and_then(|logs| verify_log(&logs[0].segments, &mut std::io::sink()));
        read.context("the keys are intact, but the node cannot start as a member without its metadata")?;
    } else {
        password_file::load(root).map_err(anyhow::Error::msg)?;
    }
    let slots = counted(rows().len() as u64, "slot");
    let keys = counted(rows().map(|row| row.keys).sum(), "key");
    Ok(writeln!(out, "the snapshots of {slots} with {keys} are valid, and the log continues from them")?)
}

/// Verifies the slot snapshots. A running node replaces snapshot files, so an error counts only if no file
/// was added or removed meanwhile.
fn verify_snapshots(root: &Path) -> Result<(DataDir, SlotSnapshotRows)> {
    const TRIES: usize = 5;
    for _ in 0..TRIES {
        let data = DataDir::open_read_only(root)?;
        let before = slot_snapshot_files::list(&data.snapshots(), false).ok();
        match manifest::verify(&data) {
            Err(_) if slot_snapshot_files::list(&data.snapshots(), false).ok() != before => {}
            verified => return Ok((data, verified?)),
        }
    }
    bail!(
        "the node's slot snapshots keep changing during the check: stop the node, or check a disk snapshot of its directory"
    )
}

/// Verifies the log, and returns the LSN at which it ends.
fn verify_log(directory: &Path, out: &mut dyn Write) -> Result<Lsn> {
    let mut sequences = SequenceCheck::default();
    let mut records = 0u64;
    let mut mutations = 0u64;
    let mut changes = ChangeReader::default();
    let mut last_write_ms = None;
    let segments = reader::open_segments(directory).map_err(|error| explain(directory, error))?;
    let mut progress = WalkProgress::through(&segments);
    let mut check = |record: &RecordView<'_>| -> Result<(), VisitError> {
        progress.reached(record.lsn);
        sequences.record(record)?;
        if record.header.kind == RecordKind::Mutations {
            check_known(record.body, |_| ())?;
            mutations += changes.read(record)?.mutations.len() as u64;
            last_write_ms = Some(record.header.wall_clock_ms);
        } else if record.header.kind == RecordKind::Metadata {
            holdfast_raft::offline::check_readable(record.body)?;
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
    if let Some(at) = last_write_ms.map(utc) {
        writeln!(
            out,
            "its last write is from {at}. This check cannot detect an outdated copy of a log, so make sure that this is the time you expect"
        )?;
    }
    if let Some(torn) = &found.torn {
        let behind = found.cut_end.since(found.end_lsn);
        writeln!(
            out,
            "after it: {torn}. This is a torn tail, not damage: the last write is incomplete, \
             which is normal after a crash or while the node is running"
        )?;
        if behind > 0 {
            writeln!(
                out,
                "{behind} bytes of records after the torn tail were not known to be on the disk; the next \
                 start quarantines them (moves them aside)"
            )?;
        }
    }
    for path in &found.segments_after_end {
        writeln!(out, "not part of the log any more: {}", path.display())?;
    }
    Ok(found.end_lsn)
}

/// Checks the whole log in an archive. Also checks, from the archive's listing, that no object is missing.
pub(super) fn verify_archive(archive: &Archive, out: &mut dyn Write) -> Result<()> {
    let mut count = 0;
    for (catalog, timeline) in archive
        .catalogs
        .iter()
        .flat_map(|catalog| catalog.timelines.iter().map(move |timeline| (catalog, timeline)))
    {
        timeline.check_end()?;
        let first = timeline.indexes.iter().map(|index| index.from).fold(timeline.first(), Lsn::min);
        let mut records =
            Records::new(&catalog.objects, timeline.id, &timeline.between(first, timeline.end())?);
        let mut sequences = SequenceCheck::default();
        while let Some(record) = records.take()? {
            let known = if record.header.kind == RecordKind::Mutations {
                check_known(record.body, |_| ())
            } else {
                Ok(())
            };
            sequences
                .record(&record)
                .and_then(|()| Ok(known?))
                .map_err(|error| anyhow::anyhow!("{}: {error}", records.object()))?;
            count += 1;
        }
        for &name in &timeline.indexes {
            timeline.check_slot_snapshots(&timeline.read_index(&*catalog.objects, name)?)?;
        }
    }
    archive.catalogs.iter().try_for_each(check_restorable)?;
    let records = counted(count, "record");
    Ok(writeln!(
        out,
        "{records}: every CRC, LSN and slot sequence is right, and no object is missing for the newest point in time or for any backup. `holdfast restore --verify` reads the slot snapshots, and checks older points in time"
    )?)
}
