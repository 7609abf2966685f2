//! The reasons why the data of a directory cannot be used.

use std::path::PathBuf;

use holdfast_ids::Lsn;

use crate::checkpoint::load::LoadError;
use crate::checkpoint::manifest::ManifestError;
use crate::checkpoint::pass::PassError;
use crate::checkpoint::slot_snapshot_files::SlotSnapshotFileError;
use crate::data_dir::DataDirError;
use crate::log::format::HeaderFault;
use crate::log::{AppendError, OpenError};
use crate::slots::ReplayError;

/// Why a store could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The data directory cannot be used.
    #[error(transparent)]
    Directory(#[from] DataDirError),
    /// The index of the slot snapshots cannot be used.
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    /// The slot snapshots cannot be loaded.
    #[error(transparent)]
    Load(#[from] LoadError),
    /// The log cannot be opened.
    #[error(transparent)]
    Log(#[from] OpenError),
    /// The log was opened, but cannot be written.
    #[error(transparent)]
    Append(#[from] AppendError),
    /// The log is missing as a whole, although the rest of the directory shows that there was one.
    #[error(
        "{path} is empty, but this node has had a log; refusing to start without its last records. Restore the directory (is \
         its file system mounted?); or, where another node has the data, move the node's whole directory away, start the \
         node empty and add it as a new replica",
        path = path.display()
    )]
    LogLost {
        /// The log's directory.
        path: PathBuf,
    },
    /// The newest part of the log is missing.
    #[error(
        "the log in {path} ends at LSN {end}, but the slot snapshots hold changes up to LSN {snapshotted}: the log's newest part is \
         missing. Restore the missing segments; or, if another node has the data, move the node's whole directory away, \
         start the node empty and add it as a new replica",
        path = path.display()
    )]
    LogEndsEarly {
        /// The log's directory.
        path: PathBuf,
        /// The end of the log.
        end: Lsn,
        /// The newest LSN that the slot snapshots cover.
        snapshotted: Lsn,
    },
    /// Snapshots of the slots could not be made.
    #[error(transparent)]
    Checkpoint(#[from] PassError),
    /// A thread could not be started.
    #[error("cannot start a thread to replay the log: {0}")]
    Thread(#[source] std::io::Error),
}

/// Damage that prevented a start and can be repaired with the help of another member of the shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Damage {
    /// The log is damaged: use [`crate::repair::at_start::repair_log`].
    Log,
    /// Slot snapshots are damaged, missing or truncated, or a valid log does not match them: use
    /// [`super::Store::open_damaged`].
    SlotSnapshots,
}

impl StoreError {
    /// What is damaged on the disk; `None` when the error has another cause.
    pub fn damage(&self) -> Option<Damage> {
        match self {
            Self::Load(error) if error.is_newer() => None,
            Self::Log(OpenError::Corrupt { .. })
            | Self::Log(OpenError::Header { source: HeaderFault::Damaged(_), .. }) => Some(Damage::Log),
            Self::Load(LoadError::File(
                SlotSnapshotFileError::Header { .. } | SlotSnapshotFileError::SlotSnapshot { .. },
            ))
            | Self::Manifest(
                ManifestError::SlotSnapshotsLost { .. }
                | ManifestError::Rebuild {
                    source: SlotSnapshotFileError::Header { .. } | SlotSnapshotFileError::SlotSnapshot { .. },
                },
            ) => Some(Damage::SlotSnapshots),
            Self::Log(OpenError::Visitor { source, .. }) => match source.downcast_ref::<ReplayError>() {
                Some(error) if error.is_newer() => None,
                None | Some(ReplayError::Body { .. } | ReplayError::Unreadable { .. }) => None,
                Some(ReplayError::Gap { .. } | ReplayError::Apply { .. }) => Some(Damage::SlotSnapshots),
            },
            _ => None,
        }
    }
}
