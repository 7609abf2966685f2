//! Commands about the node, the cluster and connections. Each command is a function that takes a context and
//! writes a reply. The modules are in layer order, lowest first.

/// The context of these commands.
pub mod context;
/// MODULE, FT.CURSOR, and the indexes in INFO.
pub mod search;
/// Commands about the connection itself.
pub mod connection;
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
/// MEMORY, except USAGE, and the stats of INFO memory.
pub mod memory;
/// The fields of INFO replication.
pub mod info_replication;
/// The sections of INFO about commands and errors.
pub mod info_commands;
/// HF.ARCHIVE.
pub mod archive;
/// The section of INFO about cold data.
mod info_cold;
/// INFO.
pub mod info;
/// TIME.
pub mod time;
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
/// MIGRATE: sends keys to another server.
pub mod migrate;
