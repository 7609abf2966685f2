//! The commands, grouped by what they work on. Each command is a function that takes a context and writes a
//! reply. The modules are in layer order, lowest first.

/// The contexts that commands work with.
pub mod context;
/// Positions in a sequence, counted from either end.
pub mod indexes;
/// Keys that a command names several times.
pub mod distinct;
/// Random choice of members.
pub mod sampling;
/// What the commands of the SCAN family share.
pub mod scan;
/// The arguments of LMPOP and ZMPOP.
pub mod pop_arguments;
/// Replies to HELP.
pub mod help;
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
/// Commands about the connection itself.
pub mod connection;
/// Locks with fencing tokens.
pub mod locks;
/// Publish and subscribe.
pub mod pubsub;
/// CLIENT TRACKING, CACHING, TRACKINGINFO and GETREDIR.
pub mod tracking;
/// The filters of CLIENT LIST and CLIENT KILL.
pub mod client_filter;
/// CLIENT, except the subcommands about tracking.
pub mod client;
/// ACL.
pub mod acl;
/// CONFIG.
pub mod config;
/// MEMORY, except USAGE, and the figures of INFO memory.
pub mod memory;
/// The fields of INFO replication.
pub mod info_replication;
/// HF.ARCHIVE.
pub mod archive;
/// INFO.
pub mod info;
/// TIME.
pub mod time;
/// MODULE.
pub mod module;
/// SAVE BGSAVE BGREWRITEAOF LASTSAVE SHUTDOWN.
pub mod checkpoints;
/// ROLE, REPLICAOF, REPLCONF, PSYNC and SYNC.
pub mod replication;
/// FAILOVER.
pub mod failover;
/// WAIT and WAITAOF.
pub mod wait;
/// SLOWLOG and COMMANDLOG.
pub mod command_log;
/// HOTKEYS.
pub mod hot_keys;
/// DEBUG.
pub mod debug;
/// LATENCY.
pub mod latency;
/// CLUSTER.
pub mod cluster;
/// COMMAND.
pub mod command;
#[cfg(test)]
pub(crate) mod testing;
