//! Finds the log in a node's directory and reads it, past damage if the user wants that.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use holdfast_ids::Lsn;
use holdfast_storage::log::reader::{self, LostPart};
use holdfast_storage::log::recovery::FoundLog;
use holdfast_storage::log::{OpenError, RecordVisitor};

use super::explain::explain;

/// Reads the log. Damage is an error, unless `past_damage` is set: then it is reported on standard error and
/// skipped.
pub(super) fn read(
    directory: &Path,
    from: Lsn,
    past_damage: bool,
    visitor: &mut dyn RecordVisitor,
) -> Result<FoundLog> {
    if !past_damage {
        let read = reader::read(directory, from, visitor);
        let is_damage = matches!(
            read,
            Err(OpenError::Corrupt { .. } | OpenError::Missing { .. } | OpenError::MissingNewest { .. })
        );
        let read = read.map_err(|error| explain(directory, error));
        return if is_damage {
            read.context("the log is damaged; --past-damage reads what comes after the damage")
        } else {
            read
        };
    }
    let mut lost = |lost: LostPart| {
        let LostPart { path, offset, from_lsn, to_lsn, what } = lost;
        let bytes = to_lsn.since(from_lsn);
        eprintln!(
            "LOST: LSN {from_lsn} to {to_lsn} ({bytes} bytes), {} at offset {offset}: {what}",
            path.display()
        );
    };
    Ok(reader::read_past_damage(directory, from, visitor, &mut lost)?)
}

/// The folder with the segments: the directory itself, or its `wal/`.
pub(super) fn log_directory(dir: &Path) -> Result<PathBuf> {
    let has_segments = |path: &Path| {
        let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
        entries.into_iter().any(|entry| entry.path().extension().is_some_and(|extension| extension == "wal"))
    };
    for candidate in [dir.to_owned(), dir.join("wal")] {
        if has_segments(&candidate) {
            return Ok(candidate);
        }
    }
    bail!(
        "{} holds no log: neither the directory nor its wal/ contains a file that ends in .wal",
        dir.display()
    )
}
