//! Quarantines the data of a whole directory, in the form of a separate data directory. This happens when the
//! node was removed from its cluster, or when a copy from a master replaces data from before the node's last
//! start. This data is never deleted because of a size limit, and it can be read without a cluster.

use std::path::{Path, PathBuf};

use super::header::{DataDirError, io_error, write_header};
use super::{DataDir, SNAPSHOTS, WAL};
use crate::log::truncate::unused_directory;
use crate::platform::files;

/// Name of the directories in `quarantine/`.
const NAME: &str = "node";
/// Name of an empty directory that is moved first, to test that `images/` can be renamed into `quarantine/`.
const PROBE: &str = "probe";

/// A data directory that was quarantined.
#[derive(Debug)]
pub struct KeptDirectory(PathBuf);

impl DataDir {
    /// Creates a data directory in `quarantine/` that belongs to the same node. The caller then moves the
    /// slot snapshots and the log into it with `take_snapshots` and `take_log`.
    ///
    /// # Errors
    /// When the directory cannot be written, or when the snapshots are on a separate file system and so
    /// cannot be moved into it. Nothing is changed in either case.
    pub fn begin_kept(&self) -> Result<KeptDirectory, DataDirError> {
        let quarantined = self.quarantine_dir();
        let probe = self.snapshots().join(PROBE);
        let moved = quarantined.join(PROBE);
        files::create_dir_all(&probe).map_err(io_error("create", &probe))?;
        files::rename(&probe, &moved).map_err(io_error("move", &probe))?;
        files::remove_directory(&moved).map_err(io_error("remove", &moved))?;
        let path =
            unused_directory(&quarantined, NAME).map_err(io_error("make a directory in", &quarantined))?;
        write_header(&path, &self.identity())?;
        Ok(KeptDirectory(path))
    }
}

impl KeptDirectory {
    /// Path of the quarantined directory.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Moves all slot snapshots of `directory` into this quarantined directory.
    ///
    /// # Errors
    /// When the snapshots cannot be moved.
    pub fn take_snapshots(&self, directory: &DataDir) -> Result<(), DataDirError> {
        let from = directory.snapshots();
        move_durably(&from, &self.0.join(SNAPSHOTS))?;
        files::create_dir_all(&from).map_err(io_error("create", &from))?;
        files::sync_directory(directory.root()).map_err(io_error("sync", directory.root()))
    }

    /// Moves the log at `old` into this quarantined directory. `old` is `None` if the log was empty.
    ///
    /// # Errors
    /// When the log cannot be moved.
    pub fn take_log(&self, old: Option<&Path>) -> Result<(), DataDirError> {
        old.map_or(Ok(()), |old| move_durably(old, &self.0.join(WAL)))
    }
}

fn move_durably(from: &Path, to: &Path) -> Result<(), DataDirError> {
    files::rename(from, to).map_err(io_error("move", from))?;
    let parent = to.parent().unwrap_or(to);
    files::sync_directory(parent).map_err(io_error("sync", parent))
}
