//! Reads one log, past damage if the user wants that.

use std::path::Path;

use anyhow::Result;
use holdfast_ids::Lsn;
use holdfast_storage::log::reader::{self, LostPart};
use holdfast_storage::log::recovery::{FoundLog, read_all};
use holdfast_storage::log::{OpenError, RecordView, VisitError};

use super::explain::explain;
use crate::progress::WalkProgress;

/// How a log is read.
#[derive(Clone, Copy, Default)]
pub(super) struct Pass {
    /// Records below this LSN are not visited.
    pub from: Lsn,
    /// Segments that end at or below this LSN need not be read.
    pub needed_from: Lsn,
    /// Damage is reported on standard error and skipped. Otherwise damage is an error.
    pub past_damage: bool,
    pub shows_bar: bool,
}

/// Opens the segments of a log without reading their records.
pub(super) fn open(directory: &Path) -> Result<FoundLog> {
    reader::open_segments(directory).map_err(|error| explain(directory, error))
}

/// Reads the log.
pub(super) fn read(
    directory: &Path,
    pass: Pass,
    visit: &mut dyn FnMut(&RecordView<'_>) -> Result<(), VisitError>,
) -> Result<FoundLog> {
    let mut found = open(directory)?;
    let begun = found.segments.partition_point(|segment| segment.header.first_lsn <= pass.needed_from);
    found.segments.drain(..begun.saturating_sub(1));
    let mut progress = pass.shows_bar.then(|| WalkProgress::through(&found));
    let mut visitor = |record: &RecordView<'_>| {
        progress.iter_mut().for_each(|progress| progress.reached(record.lsn));
        visit(record)
    };
    if !pass.past_damage {
        return read_all(found, pass.from, &mut visitor).map_err(|error| with_advice(directory, error));
    }
    let mut lost = |lost: LostPart| {
        let LostPart { path, offset, from_lsn, to_lsn, what } = lost;
        let bytes = to_lsn.since(from_lsn);
        eprintln!(
            "LOST: LSN {from_lsn} to {to_lsn} ({bytes} bytes), {} at offset {offset}: {what}",
            path.display()
        );
    };
    Ok(reader::read_past_damage(directory, pass.from, &mut visitor, &mut lost)?)
}

/// Explains an error of the log in `directory`, and says how to read past damage.
pub(super) fn with_advice(directory: &Path, error: OpenError) -> anyhow::Error {
    let is_damage = matches!(
        error,
        OpenError::Corrupt { .. } | OpenError::Missing { .. } | OpenError::MissingNewest { .. }
    );
    let error = explain(directory, error);
    if is_damage {
        error.context("the log is damaged; --past-damage reads what comes after the damage")
    } else {
        error
    }
}
