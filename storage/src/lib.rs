//! Storage of one holdfast node: slots, data types, the write-ahead log, checkpoints and recovery. This crate
//! uses no sockets and does not know RESP. The modules are listed in layer order, lowest first: a module uses
//! only modules above it in this list.

/// Files, clocks, threads and randomness. Other modules access them only through this one.
pub mod platform;
/// Numbers as Redis parses and prints them.
pub mod number;
/// The extended precision in which INCRBYFLOAT computes.
pub mod long_double;
/// A list that nearly always has one item, stored without heap memory.
mod small_list;
/// Frees the memory of huge collections on threads of their own.
mod deferred_free;
/// The data types of keys' values.
pub mod types;
/// FORMAT: mutations, the changes that a log record holds.
pub mod mutation;
/// The keys of one slot in one database.
pub mod keyspace;
/// Applies mutations to a keyspace.
pub mod apply;
/// Divides a mutation that is too long for one record.
mod split_mutation;
/// The write-ahead log.
pub mod log;
/// FORMAT: a value as Redis's DUMP and RESTORE encode it.
pub mod redis_payload;
/// FORMAT: who has made a record.
pub mod writers;
/// The changes of one command in one slot, encoded as log records.
mod slot_records;
/// Copies a slot as of one moment, step by step, while commands change it.
mod slot_copy;
/// FORMAT: notes that a slot has because it moves between shards.
mod slot_moves;
/// The slots, their locks, and how commands change them.
pub mod slots;
/// Finds expired keys and fields.
pub mod expiry;
/// Prefetches the memory that a batch of requests or records will need.
pub mod prefetch_batch;
/// Limits the disk space of data that were set aside.
mod set_aside_limit;
/// Applies a log on several threads.
mod replay;
/// FORMAT: the data directory: file names, lock, and the header that names node and shard.
pub mod data_dir;
/// FORMAT: the node's small state, in sled: the index of the images.
pub mod node_state;
/// Checkpoints: slot images, their manifest, the pass that makes them, and loading them.
pub mod checkpoint;
/// Images of slots: made while the slot serves commands, and loaded into slots.
mod slot_images;
/// Finds damage on the disk, and repairs it with the help of the other members of the shard.
pub mod repair;
/// A node's data directory with its slots, log and checkpoints. Upper crates use the storage through it.
pub mod store;
/// Moves slots between shards.
pub mod transfer;
pub mod missed_moves;

/// Bytes that earlier versions wrote, for the tests of the formats.
#[cfg(test)]
#[path = "../../tests/formats/samples.rs"]
mod samples;

pub use deferred_free::{deferred_free_counts, reset_deferred_free_counts};
pub use platform::allocator::Allocator;
pub use slot_moves::{FILLING, FOLLOWER, MOVING, MoveNote, is_note};
