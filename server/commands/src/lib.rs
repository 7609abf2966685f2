//! The data commands. Each handler is a function that gets a [`context::DataContext`], reads locked slots,
//! applies mutations and writes a reply. This crate cannot depend on the node, a client or a socket, so its
//! tests need no server. Modules in layer order, lowest first.

/// What a blocking command consists of.
pub mod blocking;
/// The databases that SELECT can choose.
pub mod databases;
/// FORMAT: how partitioned sorted sets are stored.
pub mod partitioned_set;
/// The contexts that commands work with.
pub mod context;
/// PING and ECHO.
pub mod echo;
/// Positions in a sequence, counted from either end.
pub mod indexes;
/// Removes duplicates from a command's list of keys.
mod distinct;
/// Keeps large results within the memory that a command may use.
pub mod results;
/// Random choice of members.
pub mod sampling;
/// What the commands of the SCAN family share.
pub mod scan;
/// The arguments of LMPOP and ZMPOP.
mod pop_arguments;
/// Commands on keys of any type, and on all keys.
pub mod keys;
/// Strings.
pub mod strings;
/// Strings as arrays of bits.
pub mod bits;
/// HyperLogLog.
pub mod hyperloglog;
/// Hashes.
pub mod hashes;
/// Lists.
pub mod lists;
/// Sets.
pub mod sets;
/// Sorted sets.
pub mod sorted_sets;
/// Positions on the earth, stored in sorted sets.
pub mod geo;
/// SORT.
pub mod sort;
/// Streams.
pub mod streams;
/// Locks with fencing tokens.
pub mod locks;
/// JSON documents.
pub mod json;
/// The extension types, such as those of Redis's modules.
pub mod extension_types;
/// COMMAND.
pub mod command;
/// Runs commands on real slots and a real log, for tests.
#[cfg(test)]
pub mod testing;

// Lets `testing/tester.rs` refer to this crate by its name.
#[cfg(test)]
extern crate self as holdfast_commands;
