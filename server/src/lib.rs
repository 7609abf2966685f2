//! What holdfast's clients use: the Redis protocol, configuration, commands, connections. The modules are in
//! layer order, lowest first. A module uses only modules above it in this list.

/// Clocks, sleep, sockets, the configuration file, facts about the process.
pub mod platform;
/// The Redis serialization protocol: requests in, replies out.
pub mod resp;
/// Patterns with `*`, `?` and character classes.
pub mod glob;
/// redis.conf and the command line.
pub mod config;
/// The table of commands, and what is common to all commands.
pub mod command_table;
/// Users and their rights (ACL).
pub mod users;
/// The databases that SELECT can choose.
pub mod databases;
/// What replication and the cluster take from the configuration.
pub mod bus_settings;
/// The addresses that the bus listens on.
pub mod bus_address;
/// How many files the process may have open.
pub mod file_limit;
/// Huge pages, only for a node with large data.
mod huge_pages;
/// Passwords: where requests and options contain them, and how they are hidden.
pub mod secrets;
/// Prints and parses times.
pub mod time;
/// Judges what the nodes of a cluster report: are we safe?
pub mod health;

/// The node's own log.
pub mod logging;
/// Counters that INFO shows.
pub mod stats;
/// Messages that wait for a client's own task.
pub mod mailbox;
/// The connected clients.
pub mod clients;
/// Clients' connections between two members of a replica set.
pub mod forwarding;
/// A client's socket, or its channel from another member.
pub mod client_stream;
/// Where `service-port` leads.
pub mod service_state;
/// Memory of all clients together, and its limit.
pub mod client_memory;
/// Subscriptions, and the messages for subscribers.
pub mod pubsub;
/// A client as a line of CLIENT LIST.
pub mod client_line;
/// Messages that no client's request caused.
pub mod key_event_queue;
/// Messages about keys (`notify-keyspace-events`).
pub mod key_events;
/// FORMAT: how partitioned sorted sets are stored.
pub mod partitioned_set;
/// Client-side caches (CLIENT TRACKING).
pub mod tracking;
/// What one call of a command has cost.
pub mod cost;
/// Commands that took long, or were large (SLOWLOG, COMMANDLOG).
pub mod command_log;
/// What the commands of each slot have cost (CLUSTER SLOT-STATS).
pub mod slot_costs;
/// The keys that cost most (HOTKEYS).
pub mod hot_keys;
/// Logs commands that change the node, with the client that sent them.
pub mod audit;
/// Events that took long (LATENCY).
pub mod latency;
/// Slots that are marked as migrating or importing (CLUSTER SETSLOT).
pub mod slot_marks;
/// Holding commands back: CLIENT PAUSE and handovers.
pub mod pause;
/// Asks the node to stop.
pub mod shutdown;
/// The known Lua scripts, and those that run.
pub mod scripts;
/// FORMAT: libraries of functions, stored and dumped.
pub mod library_format;
/// Libraries of functions (FUNCTION LOAD).
pub mod function_libraries;
/// FORMAT: Redis servers that follow this node, and where each is in the log.
pub mod followers;
/// The numbers by which records name their writers.
pub mod writer_numbers;
/// How far the archive is.
pub mod archive_state;
/// One client's state.
pub mod session;
/// MONITOR.
pub mod monitors;
/// Whether this node serves a slot, or which redirection the client gets.
pub mod route;
/// The node: state that all workers share.
pub mod node;
/// Gives the archive the users and the configuration.
pub mod archived_setup;
/// Uploads to the archive, and makes backups.
pub mod archiving;
/// Checks that a client's user may run a command, or log in.
pub mod permission;
/// Stores changes of the users.
pub mod user_changes;
/// Handovers in a replica set that an operator asks for.
pub mod handover;
/// What such followers are sent: a file, then the log as commands.
pub mod feed;
/// Clients that are blocked until there is something to take.
pub mod blocking;
/// The handlers of the commands.
pub mod commands;
/// Finds the handler of a command.
pub mod dispatch;
/// One command with its arguments, and how it runs under the locks of its slots.
pub mod call;
/// Limits what the commands of one transaction or script add together.
pub mod group_limit;
/// Runs Lua scripts and functions.
pub mod scripting;
/// Eviction of keys above `maxmemory`.
pub mod eviction;
/// MIGRATE: sends keys to another server.
pub mod migrate;
/// FORMAT: HF.FILL, by which an import fills this node.
pub mod fill;
/// Sends replies in order, and holds each back until the log has what it shows.
pub mod reply_gate;
/// The one path of a request: admitted, slots locked, called, committed, gated.
pub mod request;
/// Partitioned sorted sets. Only `worker_loop` names this module.
pub mod partitioned;
/// What a worker lends to its connections.
pub mod worker;
/// What a node reads from a certificate.
mod certificate;
/// One client's connection.
pub mod connection;
/// `service-port`: leads to the master of a replica set.
pub mod service;
/// Runs a worker and its connections.
pub mod worker_loop;
/// TLS for clients' connections.
pub mod tls;
/// The data port.
pub mod listener;
/// `sentinel-port`: a member of a replica set answers as a Sentinel.
mod sentinel;
/// Background work: expiry, checkpoints, the scrub, limits.
pub mod housekeeping;
/// Stops a node without costing its clients a write.
pub mod graceful_stop;
/// Notifies systemd.
pub mod systemd;
/// `metrics-port`: metrics, health checks and the page.
mod watching;
/// Starts and stops the node.
pub mod start;
/// A node inside a test.
#[cfg(test)]
mod test_node;
/// For tests that cannot run on this machine.
#[cfg(test)]
#[path = "../../tests/src/skip.rs"]
mod skip;
/// Bytes that earlier versions wrote, for the tests of the formats.
#[cfg(test)]
#[path = "../../tests/formats/samples.rs"]
mod samples;
/// A whole node in a simulated world.
#[cfg(feature = "simulation")]
pub mod simulation;

pub use start::main;

/// The Redis version that clients are told, unless `announced-version` names another. Commands and replies
/// are at least those of this version. redis-py and Jedis refuse their caches below 7.4.
pub const REDIS_VERSION: &str = "7.4.0";
