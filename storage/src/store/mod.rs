//! [`Store`]: a node's data directory with its slots, log and checkpoints. Higher-level crates open and use
//! these parts through the store. The modules are listed in layer order, lowest first.
//!
//! [`Store`]: crate::store::Store

/// Whether the node has its shard's data.
mod data_state;
/// Buffers a large group of records that a master sends in several messages, until the group is complete.
mod open_group;
/// Records from a master that are in the log, and wait for a slot's lock.
mod waiting_records;
/// Why the data of a directory cannot be used.
mod error;
/// Whether writes may take more of the disk.
mod disk_use;
/// The open data of a node, and its settings.
mod state;
/// Makes writes wait while a checkpoint needs the rest of the disk.
mod disk_space;
/// Takes the records that a master sends.
mod receive;
/// Applies a log on several threads.
pub(crate) mod replay;
/// Truncates the log and loads the slots again.
mod truncate;
/// Rolls back the changes of a transaction or script.
mod roll_back;
/// What a checkpoint pass needs of the store.
mod checkpoint_source;
/// When checkpoints are made, and which part of the log is released afterwards.
mod checkpoints;
/// Erases deleted values from the disk.
mod erase;
/// Finds and repairs damage.
mod repair;
/// Notices files that were deleted while the node runs.
mod missing_files;
/// Full copies of a master's data.
mod full_copy;
/// Replaces a damaged slot snapshot by another member's.
mod replace_slot_snapshot;
/// All data as of one moment.
mod dataset_snapshot;
/// Opens the data of a directory.
mod open;
/// Writes keys into a new data directory.
mod new_directory;

pub use checkpoints::CheckpointStats;
pub use dataset_snapshot::{DatasetSnapshot, DatasetSnapshotError, SnapshotValue, TemporaryFile};
pub use error::{Damage, StoreError};
pub use full_copy::{CopyError, ReceivedSlotSnapshot, SendSlotSnapshotError};
pub use missing_files::MissingFile;
pub use new_directory::NewDirectory;
pub use open::Restart;
pub use receive::ReceiveError;
pub use replace_slot_snapshot::ReplaceSlotSnapshotError;
pub use state::{NeededByReplicas, Store, StoreConfig};
pub use truncate::RebuildError;

#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
