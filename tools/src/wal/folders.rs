//! Finds the logs in the folders that an operator names.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use holdfast_ids::{ClusterId, Lsn};
use holdfast_storage::log::QUARANTINE;

/// Logs are searched this many levels below a named folder, for example in an unpacked copy of a machine's
/// files. The limit also ends a loop of symbolic links.
const DEPTH_MAX: usize = 12;

/// A log that was found.
pub(super) struct LogFolder {
    /// The node's directory. It equals `segments` if the log was not found through a node's directory.
    pub root: PathBuf,
    /// The folder with the segments.
    pub segments: PathBuf,
}

/// The entries of a folder, sorted by name. A path that is missing or is not a folder has no entries. Any
/// other error is reported, because a node's log that is left out unnoticed would falsify the result.
pub(super) fn entries(folder: &Path) -> Result<Vec<PathBuf>> {
    let listed = std::fs::read_dir(folder)
        .and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect::<std::io::Result<Vec<_>>>());
    let mut paths = match listed {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Vec::new(),
        listed => listed.with_context(|| format!("cannot read {}", folder.display()))?,
    };
    paths.sort();
    Ok(paths)
}

pub(super) fn has_segments(folder: &Path) -> Result<bool> {
    Ok(entries(folder)?.iter().any(|path| path.extension().is_some_and(|extension| extension == "wal")))
}

/// Returns the log of `place`. If `place` has no log of its own, returns the logs in the folders below it.
pub(super) fn logs_at(place: &Path) -> Result<Vec<LogFolder>> {
    let mut logs = Vec::new();
    collect_logs(place, DEPTH_MAX, &mut logs)?;
    ensure!(
        !logs.is_empty(),
        "{} holds no log: no file that ends in .wal is in the directory, in its wal/, or in the folders below it",
        place.display()
    );
    Ok(logs)
}

fn collect_logs(folder: &Path, depth: usize, logs: &mut Vec<LogFolder>) -> Result<()> {
    for segments in [folder.to_owned(), folder.join("wal")] {
        if has_segments(&segments)? {
            logs.push(LogFolder { root: folder.to_owned(), segments });
            return Ok(());
        }
    }
    let is_emptied_log = folder.ends_with("wal") && folder.join(QUARANTINE).is_dir();
    // A node whose log is gone must not be passed over, and its `metadata/` must not be taken for its log.
    // The same goes for the quarantine in an emptied `wal/`.
    ensure!(
        !(folder.join("node").is_file() || folder.join("images").is_dir() || is_emptied_log),
        "{} belongs to a node, but holds no log: the node's wal/ contains no file that ends in .wal",
        folder.display()
    );
    let entries = entries(folder)?;
    if let Some(link) = entries.iter().find(|inner| inner.is_symlink() && !inner.exists()) {
        anyhow::bail!(
            "{} is a broken link, and may stand for a node: name the nodes' directories",
            link.display()
        );
    }
    // Only root can read `lost+found`, which exists at the top of many disks.
    for inner in entries.iter().filter(|inner| inner.is_dir() && !inner.ends_with("lost+found")) {
        ensure!(
            depth > 0,
            "{} is more than {DEPTH_MAX} folders deep, and may hold a log: name the nodes' directories",
            inner.display()
        );
        collect_logs(inner, depth - 1, logs)?;
    }
    Ok(())
}

/// Whether `folder` holds an archive or a backup. Those have a folder for each cluster.
pub(super) fn is_archive(folder: &Path) -> Result<bool> {
    let is_of_cluster = |inner: &PathBuf| {
        name_of(inner).parse::<ClusterId>().is_ok()
            && ["complete", "restore-points"].iter().any(|name| inner.join(name).is_dir())
    };
    Ok(entries(folder)?.iter().any(is_of_cluster))
}

fn name_of(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// Whether this is a log of the metadata group, which each node writes by itself.
pub(super) fn is_metadata(log: &Path) -> bool {
    name_of(log).starts_with("metadata")
}

/// If `log` holds records that a node has quarantined, returns the folder that contains the quarantine. Only
/// the folder right above `log` counts, because an operator may keep a whole data directory below a folder of
/// the same name.
pub(super) fn quarantined_from(log: &Path) -> Option<PathBuf> {
    let log = std::path::absolute(log).ok()?;
    Some(log.parent().filter(|parent| parent.ends_with(QUARANTINE))?.parent()?.to_owned())
}

/// The LSN at which a node has truncated its log, from the name of the quarantined tail. The quarantined log
/// begins earlier, but the records before this LSN were not removed from the node's log.
pub(super) fn truncation_lsn(log: &Path) -> Option<Lsn> {
    quarantined_from(log)?;
    name_of(log).split('.').next()?.parse().ok().map(Lsn)
}

/// The quarantined logs of `log` that can hold discarded records: its truncated tails, and the logs that a
/// full copy has replaced.
pub(super) fn quarantines_of(log: &Path) -> Result<Vec<PathBuf>> {
    let mut all = entries(&log.join(QUARANTINE))?;
    all.retain(|path| truncation_lsn(path).is_some() || name_of(path).starts_with("replaced-"));
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_is_not_quarantined_because_its_data_directory_was_put_aside() {
        let paths = ["db/wal/quarantine/00000000000000000050", "quarantine/db/wal"].map(Path::new);
        assert_eq!(paths.map(|path| quarantined_from(path).is_some()), [true, false]);
        assert_eq!(paths.map(truncation_lsn), [Some(Lsn(50)), None]);
    }
}
