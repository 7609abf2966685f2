//! The holdfast server: configuration, connections, and the path of a request. This file lists the
//! modules in layer order, lowest first: each uses only those before it.

/// Clocks, sleep, sockets, the configuration file, facts about the process.
pub mod platform;
/// redis.conf and the command line.
pub mod config;
/// The node's own log.
mod logging;
/// Counters and costs, for INFO, LATENCY, HOTKEYS and CLUSTER SLOT-STATS.
mod stats;
/// Evaluates the health of a cluster from its nodes' reports.
pub mod health;
/// Users and their permissions (ACL).
pub mod acl;
/// The server's side of the cluster: routing, handovers, and the settings of the bus.
mod cluster;
/// Uploads the log to the archive, and makes backups.
mod archive;
/// Serves psync replicas: an RDB file, then the log as commands.
mod psync;
/// Clients and their state: sessions, subscriptions, caches, pauses and logs of commands.
pub mod client;
/// The node: state that all workers share.
pub mod node;
/// Clients that wait in a blocking command, such as BLPOP.
mod blocking;
/// Returns popped elements to their lists if their client has not received them.
mod delivery;
/// Handlers of the commands about the node, the cluster and connections.
mod admin;
/// One command with its arguments, and how it runs under the locks of its slots.
mod call;
/// Runs Lua scripts and functions.
mod scripting;
/// HF.IMPORT and HF.STANDBY, by which this master follows another server.
mod follow;
/// The path of every request: admit, lock slots, run, commit, hold the reply for the log. Start reading here.
pub mod request;
/// Partitioned sorted sets. Only `lifecycle::worker_loop` refers to this module.
pub mod partitioned;
/// The data port: listeners, TLS and connections.
pub mod net;
/// `service-port` and `sentinel-port`, which make a replica set look like one Redis.
mod replica_set;
/// `metrics-port`: metrics, health checks and the dashboard.
mod metrics;
/// Starts and stops the node, and runs its threads and background tasks.
pub mod lifecycle;
/// `holdfast proxy`: the forwarding half of a member, which runs beside an application.
pub mod proxy;

pub use lifecycle::start::main;

/// The Redis version that is reported to clients, unless `announced-version` names another. holdfast supports
/// at least the commands and replies of this version. redis-py and Jedis refuse to enable client-side caching
/// below 7.4.
pub const REDIS_VERSION: &str = "7.4.0";
