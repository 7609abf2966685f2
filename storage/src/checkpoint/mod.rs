//! Checkpoints consist of slot snapshots, which allow the log below them to be removed, and the manifest,
//! which says where the snapshots are. The steps on disk always happen in this order: the snapshots are
//! synced, the log becomes durable and committed as far as the snapshots reach, the manifest becomes durable,
//! and then the log is removed.

/// FORMAT: slot snapshots, for checkpoints, full copies, slot migration and backups.
pub mod slot_snapshot_format;
/// FORMAT: slot snapshot files, which hold many snapshots, one after the other.
pub mod slot_snapshot_files;
/// The manifest: which snapshot of each slot is the newest, and where it is. It can be rebuilt from the
/// snapshot files.
pub mod manifest;
/// Loads snapshots into the slots, on several threads.
pub mod load;
/// Moves the slot snapshots that are still needed out of files that hold mostly outdated snapshots.
pub(crate) mod rewrite;
/// Limits the processor time of a checkpoint, so that commands are not delayed.
pub(crate) mod pace;
/// The checkpoint pass: makes snapshots of all dirty slots, and finds out how much of the log they cover.
pub mod pass;
/// Receives slot snapshots from another node and stores them in this node's snapshot files.
pub mod receive;
/// Snapshots of slots: made while the slot serves commands, and loaded into slots.
pub(crate) mod slot_snapshots;
