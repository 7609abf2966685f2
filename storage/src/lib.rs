//! Storage of one holdfast node: slots, data types, the write-ahead log, checkpoints and recovery. This crate
//! uses no sockets and does not know RESP. This file lists the modules in layer order, lowest first: each
//! uses only those before it.

/// Files, clocks, threads and randomness. Other modules access them only through this one.
pub mod platform;
/// Numbers as Redis parses and prints them.
pub mod number;
/// Reads MessagePack to which a later version has added fields.
pub mod message_pack;
/// The data types of keys' values.
pub mod types;
/// FORMAT: mutations, the changes that a log record holds.
pub mod mutation;
/// The keys of one slot in one database.
pub mod keyspace;
/// Applies mutations to a keyspace.
mod apply;
/// The write-ahead log.
pub mod log;
/// FORMAT: Redis's encoding of values (DUMP, RESTORE) and of RDB files.
pub mod rdb;
/// The slots, their locks, and how commands change them.
pub mod slots;
/// FORMAT: the data directory: file names, lock, and the header that names node and shard.
pub mod data_dir;
/// FORMAT: the node's metadata that is kept in the embedded database sled, namely the index of the slot
/// snapshots.
pub mod node_state;
/// Checkpoints: slot snapshots, their manifest, the pass that makes them, and loading them.
pub mod checkpoint;
/// Finds damage on the disk, and repairs it with the help of the other members of the shard.
pub mod repair;
/// A node's data directory with its slots, log and checkpoints. Start reading here.
pub mod store;
/// The storage side of slot migration between shards.
pub mod migration;
/// The storage side of a standby in another region.
pub mod standby;

pub use platform::allocator::Allocator;
pub use slots::notes::{
    IMPORT_NOTE, MOVING, MigrationNote, PSYNC_NOTE, QUEUED, SCRIPTS, SCRIPTS_EVALUATED, SCRIPTS_FLUSHED,
    SCRIPTS_PUBLISHED, STANDBY_MARK, is_note,
};
pub use types::deferred_free::{deferred_free_counts, reset_deferred_free_counts};
